//! Application of log entries to the state: deterministic, infallible, and without effect for values that are
//! already set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use super::changes::{Changes, CommandOutcome, ObjectOutcome, ObjectResult, Outcome};
use super::command::{
    Batch, Command, Delete, NodeKey, ObjectKey, Presence, Put, Registration, Revision, WorkloadKey,
};
use super::store_key::StoreKey;
use super::{State, history};
use crate::config::{Kind, Object, Spec};
use crate::merge::accessors;
use crate::model::service::{Endpoint, Locality, Service, SourceId};

impl State {
    /// Applies a log entry.
    ///
    /// The same entries in the same order result in the same state on every member. An entry that sets only
    /// existing values changes nothing but the revision.
    pub fn apply(&mut self, revision: Revision, batch: &Batch) -> (Changes, Outcome) {
        self.revision = revision;
        let mut entry = Entry {
            state: self,
            revision,
            time_ms: batch.time_ms,
            changes: Changes::default(),
            history_changes: Vec::new(),
        };
        let commands = batch.commands.iter().map(|command| entry.apply(command)).collect();
        let changes = entry.finish(batch);
        (changes, Outcome { commands })
    }
}

/// The log entry that is being applied.
struct Entry<'a> {
    state: &'a mut State,
    revision: Revision,
    /// Time of the proposal in milliseconds since 1970.
    time_ms: i64,
    changes: Changes,
    history_changes: Vec<history::Change>,
}

impl Entry<'_> {
    fn apply(&mut self, command: &Command) -> CommandOutcome {
        match command {
            Command::Change { puts, deletes } => CommandOutcome::Objects(self.change(puts, deletes)),
            Command::SetCreationTime { key, created } => applied(self.set_creation_time(key, *created)),
            Command::SetNodeLocality { key, locality } => applied(self.set_node_locality(key, locality)),
            Command::PutService { service } => applied(self.put_service(service)),
            Command::RemoveService { host, source } => applied(self.remove_service(host, source)),
            Command::ReplaceEndpoints { host, source, endpoints } => {
                applied(self.replace_endpoints(host, source, endpoints))
            }
            Command::RegisterWorkload { registration } => self.register(registration),
            Command::WorkloadHealth { key, session, healthy, reason } => {
                self.health(key, session, *healthy, reason)
            }
            Command::WorkloadPresence { key, session, presence } => self.presence(key, session, *presence),
            Command::RemoveWorkload { key, session } => self.remove_workload(key, session),
            Command::PutMesh { config } => applied(self.put_mesh(config)),
            Command::PutJwks { url, jwks } => applied(self.set_jwks(url, Some(jwks))),
            Command::RemoveJwks { url } => applied(self.set_jwks(url, None)),
            Command::SetHistoryLimit { entries } => {
                let age_ms = self.state.history.age_ms();
                applied(self.set_history_retention(*entries, age_ms))
            }
            Command::SetHistoryRetention { entries, age_ms } => {
                applied(self.set_history_retention(*entries, *age_ms))
            }
        }
    }

    /// Creation time in seconds since 1970 for objects created by this entry.
    fn created(&self) -> i64 {
        self.time_ms.div_euclid(1000)
    }

    fn finish(mut self, batch: &Batch) -> Changes {
        let index = &self.state.kubernetes_index;
        let including: Vec<_> =
            self.changes.hosts.iter().flat_map(|host| index.hosts_including(host)).collect();
        self.changes.hosts.extend(including);
        if !self.history_changes.is_empty() {
            self.changes.dirty_keys.insert(StoreKey::History(self.revision));
            let evicted = self.state.history.push(history::Entry {
                revision: self.revision,
                time_ms: batch.time_ms,
                author: batch.author.clone(),
                changes: self.history_changes,
            });
            self.changes.dirty_keys.extend(evicted.into_iter().map(StoreKey::History));
        }
        self.changes.dirty_keys.insert(StoreKey::Meta);
        self.changes
    }

    // ---- objects ------------------------------------------------------------------

    fn change(&mut self, puts: &[Put], deletes: &[Delete]) -> Vec<ObjectOutcome> {
        let conflicts: Vec<_> = puts
            .iter()
            .map(|put| (ObjectKey::of(&put.object), put.expected, Some(&put.object)))
            .chain(deletes.iter().map(|delete| (delete.key.clone(), delete.expected, None)))
            .map(|(key, expected, value)| {
                let conflict = expected.and_then(|expected| self.conflict(&key, expected, value));
                (key, conflict)
            })
            .collect();
        if conflicts.iter().any(|(_, conflict)| conflict.is_some()) {
            let outcome = |(key, conflict): (_, Option<_>)| ObjectOutcome {
                key,
                result: conflict.unwrap_or(ObjectResult::NotApplied),
            };
            return conflicts.into_iter().map(outcome).collect();
        }
        // If a change contains an object several times, a put is skipped unless it is the last operation.
        let last_positions: BTreeMap<ObjectKey, usize> =
            conflicts.into_iter().enumerate().map(|(position, (key, _))| (key, position)).collect();
        let mut outcomes = Vec::with_capacity(puts.len() + deletes.len());
        for (position, put) in puts.iter().enumerate() {
            let key = ObjectKey::of(&put.object);
            let result = match last_positions.get(&key) {
                Some(last) if *last != position => ObjectResult::NotApplied,
                Some(_) | None => self.put_object(&key, &put.object),
            };
            outcomes.push(ObjectOutcome { key, result });
        }
        for delete in deletes {
            let result = self.delete_object(&delete.key);
            outcomes.push(ObjectOutcome { key: delete.key.clone(), result });
        }
        outcomes
    }

    /// Returns a conflict if the object is not at the revision `expected`, unless it already has the
    /// requested value.
    fn conflict(
        &self,
        key: &ObjectKey,
        expected: Revision,
        value: Option<&Arc<Object>>,
    ) -> Option<ObjectResult> {
        let found = self.state.objects.get(key);
        let actual = Revision(found.map_or(0, |object| object.revision));
        let same = match (found, value) {
            (Some(found), Some(value)) => found.has_same_content(value),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        (actual != expected && !same).then_some(ObjectResult::Conflict { expected, found: actual })
    }

    fn put_object(&mut self, key: &ObjectKey, object: &Arc<Object>) -> ObjectResult {
        let old = self.state.objects.get(key).cloned();
        if let Some(old) = old.as_ref().filter(|old| old.has_same_content(object)) {
            return ObjectResult::Unchanged(Revision(old.revision));
        }
        let mut new = Object::clone(object);
        new.created = old.as_ref().map_or(self.created(), |old| old.created);
        new.revision = self.revision.0;
        new.generation = match &old {
            Some(old) if old.raw == new.raw => old.generation,
            Some(old) => old.generation.saturating_add(1),
            None => 1,
        };
        let result = if old.is_some() { ObjectResult::Configured } else { ObjectResult::Created };
        self.replace_object(key, old, Some(Arc::new(new)));
        result
    }

    fn set_creation_time(&mut self, key: &ObjectKey, created: i64) -> bool {
        let Some(old) = self.state.objects.get(key).filter(|old| old.created != created) else {
            return false;
        };
        let mut new = Object::clone(old);
        new.created = created;
        self.changes.hosts.extend(accessors::hosts(&new));
        self.state.objects.insert(key.clone(), Arc::new(new));
        self.changes.objects.insert(key.clone());
        self.changes.dirty_keys.insert(StoreKey::Object(key.clone()));
        true
    }

    fn delete_object(&mut self, key: &ObjectKey) -> ObjectResult {
        let Some(old) = self.state.objects.get(key).cloned() else { return ObjectResult::NotFound };
        self.replace_object(key, Some(old), None);
        ObjectResult::Deleted
    }

    fn replace_object(&mut self, key: &ObjectKey, old: Option<Arc<Object>>, new: Option<Arc<Object>>) {
        self.history_changes.push(history::Change {
            what: key.to_string(),
            before: old.clone().map(history::Value::Object),
            after: new.clone().map(history::Value::Object),
        });
        match &new {
            Some(object) => self.state.objects.insert(key.clone(), Arc::clone(object)),
            None => drop(self.state.objects.remove(key)),
        }
        self.changes.objects.insert(key.clone());
        self.changes.dirty_keys.insert(StoreKey::Object(key.clone()));
        if key.kind == Kind::ServiceEntry {
            self.update_declared_hosts(key, old.as_deref(), new.as_deref());
        }
        if key.kind == Kind::WorkloadEntry {
            let entries = [old, new];
            let labels = entries.iter().flatten().filter_map(|object| accessors::workload_labels(object));
            // An entry hides the registration with the same name, which becomes visible again without it.
            let workload_key = WorkloadKey { namespace: key.namespace.clone(), name: key.name.clone() };
            let hidden_labels =
                self.state.workloads.get(&workload_key).map(|registration| registration.labels.clone());
            for labels in labels.chain(hidden_labels).collect::<Vec<_>>() {
                self.mark_selecting_hosts(&key.namespace, &labels);
            }
        }
    }

    /// Updates the indexes, virtual addresses and changed hosts after a change to a `ServiceEntry`.
    fn update_declared_hosts(&mut self, key: &ObjectKey, old: Option<&Object>, new: Option<&Object>) {
        self.state.index_service_entry(key, old, new);
        let hosts = |object: Option<&Object>| object.map(accessors::hosts).unwrap_or_default();
        let (before, after) = (hosts(old), hosts(new));
        for host in before.union(&after) {
            self.update_vip(host);
            self.changes.hosts.insert(host.clone());
        }
    }

    /// Marks the hosts that select workloads with these labels as changed.
    fn mark_selecting_hosts(&mut self, namespace: &str, labels: &accessors::Labels) {
        let keys = self.state.service_entries_with_selector_in(namespace);
        for object in keys.filter_map(|key| self.state.objects.get(key)) {
            if accessors::selects(object, labels) {
                self.changes.hosts.extend(accessors::hosts(object));
            }
        }
        self.changes.hosts.extend(self.state.kubernetes_index.hosts_selecting(namespace, labels));
    }

    /// Allocates a virtual address index while the host is declared, and releases it otherwise.
    fn update_vip(&mut self, host: &str) {
        let exists = self.state.service_entry_keys_of(host).next().is_some()
            || self.state.services_of(host).next().is_some();
        let changed = if exists { self.state.vips.allocate(host) } else { self.state.vips.release(host) };
        if changed {
            self.changes.dirty_keys.insert(StoreKey::Vip(host.to_owned()));
        }
    }

    // ---- services and endpoints of sources ----------------------------------------

    fn put_service(&mut self, service: &Arc<Service>) -> bool {
        let mut new = Service::clone(service);
        new.hostname.make_ascii_lowercase();
        let host = new.hostname.clone();
        let key = (host.clone(), new.source.clone());
        let old = self.state.services.get(&key);
        if new.created == 0 {
            new.created = old.map_or(self.created(), |old| old.created);
        }
        new.vip_index = 0;
        if old.is_some_and(|old| **old == new) {
            return false;
        }
        self.changes.dirty_keys.insert(StoreKey::Service(key.0.clone(), key.1.clone()));
        if let Some(old) = old {
            self.state.kubernetes_index.remove(old);
        }
        let new = Arc::new(new);
        self.state.kubernetes_index.insert(&new);
        self.state.services.insert(key, new);
        self.update_vip(&host);
        self.changes.hosts.insert(host);
        true
    }

    fn remove_service(&mut self, host: &str, source: &SourceId) -> bool {
        let host = host.to_ascii_lowercase();
        let key = (host.clone(), source.clone());
        let removed = self.state.services.remove(&key);
        let service = removed.inspect(|service| self.state.kubernetes_index.remove(service)).is_some();
        let endpoints = self.state.endpoints.remove(&key).is_some();
        if service {
            self.changes.dirty_keys.insert(StoreKey::Service(key.0.clone(), key.1.clone()));
            self.update_vip(&host);
        }
        if endpoints {
            self.changes.dirty_keys.insert(StoreKey::Endpoints(key.0, key.1));
        }
        if service || endpoints {
            self.changes.hosts.insert(host);
        }
        service || endpoints
    }

    fn replace_endpoints(&mut self, host: &str, source: &SourceId, endpoints: &[Endpoint]) -> bool {
        let host = host.to_ascii_lowercase();
        let unique: BTreeSet<Endpoint> = endpoints.iter().cloned().collect();
        let new: Arc<[Endpoint]> = unique.into_iter().collect();
        let key = (host.clone(), source.clone());
        let old = self.state.endpoints.get(&key);
        if old.map_or(new.is_empty(), |old| **old == *new) {
            return false;
        }
        self.changes.dirty_keys.insert(StoreKey::Endpoints(key.0.clone(), key.1.clone()));
        if new.is_empty() {
            self.state.endpoints.remove(&key);
        } else {
            self.state.endpoints.insert(key, new);
        }
        self.changes.hosts.insert(host);
        true
    }

    fn set_node_locality(&mut self, key: &NodeKey, locality: &Locality) -> bool {
        let new = Some(locality).filter(|locality| **locality != Locality::default());
        if self.state.nodes.get(key) == new {
            return false;
        }
        match new {
            Some(locality) => self.state.nodes.insert(key.clone(), locality.clone()),
            None => drop(self.state.nodes.remove(key)),
        }
        self.changes.nodes.insert(key.clone());
        self.changes.dirty_keys.insert(StoreKey::Node(key.clone()));
        true
    }

    // ---- registered workloads -----------------------------------------------------

    /// Registers a workload. Until it is removed, only the service account that created it can replace it.
    fn register(&mut self, registration: &Arc<Registration>) -> CommandOutcome {
        let key = registration.key();
        let old = self.state.workloads.get(&key).cloned();
        if old.as_ref().is_some_and(|old| old.service_account != registration.service_account) {
            return CommandOutcome::Fenced;
        }
        if old.as_ref().is_some_and(|old| *old == *registration) {
            return applied(false);
        }
        self.state.workloads.insert(key.clone(), Arc::clone(registration));
        self.record_workload_change(key, old.as_deref(), Some(registration));
        applied(true)
    }

    fn health(&mut self, key: &WorkloadKey, session: &str, healthy: bool, reason: &str) -> CommandOutcome {
        self.update_registration(key, session, |old| Registration {
            healthy,
            reason: reason.to_owned(),
            presence: Presence::Heard,
            lost_ms: 0,
            ..old.clone()
        })
    }

    fn presence(&mut self, key: &WorkloadKey, session: &str, presence: Presence) -> CommandOutcome {
        let now = self.time_ms;
        self.update_registration(key, session, |old| {
            let lost_ms = match (old.presence, presence) {
                (_, Presence::Heard) => 0,
                (before, after) if before == after => old.lost_ms,
                // Holding a workload does not change when it was lost.
                (Presence::Silent, Presence::Unknown) => old.lost_ms,
                (_, Presence::Silent | Presence::Unknown | Presence::Released) => now,
            };
            Registration { presence, lost_ms, ..old.clone() }
        })
    }

    /// Updates a registration if it belongs to `session`.
    fn update_registration(
        &mut self,
        key: &WorkloadKey,
        session: &str,
        change: impl FnOnce(&Registration) -> Registration,
    ) -> CommandOutcome {
        let Some(old) = self.state.workloads.get(key).filter(|w| w.session == session).cloned() else {
            return CommandOutcome::Fenced;
        };
        let new = change(&old);
        if new == *old {
            return CommandOutcome::Applied { changed: false };
        }
        self.record_workload_change(key.clone(), Some(&old), Some(&new));
        self.state.workloads.insert(key.clone(), Arc::new(new));
        CommandOutcome::Applied { changed: true }
    }

    fn remove_workload(&mut self, key: &WorkloadKey, session: &str) -> CommandOutcome {
        match self.state.workloads.get(key) {
            None => return CommandOutcome::Applied { changed: false },
            Some(workload) if workload.session != session => return CommandOutcome::Fenced,
            Some(_) => {}
        }
        let old = self.state.workloads.remove(key);
        self.record_workload_change(key.clone(), old.as_deref(), None);
        CommandOutcome::Applied { changed: true }
    }

    fn record_workload_change(
        &mut self,
        key: WorkloadKey,
        old: Option<&Registration>,
        new: Option<&Registration>,
    ) {
        self.changes.dirty_keys.insert(StoreKey::Workload(key.clone()));
        let namespace = key.namespace.clone();
        self.mark_hosts_of_entry(&key);
        if !same_endpoint(old, new) {
            for labels in [old, new].into_iter().flatten().map(|registration| &registration.labels) {
                self.mark_selecting_hosts(&namespace, labels);
            }
        }
        self.changes.workloads.insert(key);
    }

    /// Marks the hosts that select the `WorkloadEntry` object with the same name, because the registration
    /// determines its health.
    fn mark_hosts_of_entry(&mut self, key: &WorkloadKey) {
        let entry =
            ObjectKey { kind: Kind::WorkloadEntry, namespace: key.namespace.clone(), name: key.name.clone() };
        if let Some(labels) = self.state.objects.get(&entry).and_then(|o| accessors::workload_labels(o)) {
            self.mark_selecting_hosts(&key.namespace, &labels);
        }
    }

    // ---- settings -----------------------------------------------------------------

    fn put_mesh(&mut self, config: &Value) -> bool {
        if self.state.mesh.as_deref() == Some(config) {
            return false;
        }
        let config = Arc::new(config.clone());
        let before = self.state.mesh.replace(Arc::clone(&config));
        self.history_changes.push(history::Change {
            what: history::MESH.to_owned(),
            before: before.map(history::Value::Json),
            after: Some(history::Value::Json(config)),
        });
        self.changes.mesh = true;
        self.changes.dirty_keys.insert(StoreKey::Mesh);
        true
    }

    /// Replaces the key set of a URL. The objects that use it count as changed, so that their proxies are
    /// updated.
    fn set_jwks(&mut self, url: &str, jwks: Option<&Arc<str>>) -> bool {
        if self.state.jwks.get(url) == jwks {
            return false;
        }
        match jwks {
            Some(jwks) => self.state.jwks.insert(url.to_owned(), Arc::clone(jwks)),
            None => drop(self.state.jwks.remove(url)),
        }
        let uses = |object: &Object| {
            let Spec::RequestAuthentication(policy) = &*object.spec else { return false };
            policy.jwt_rules.iter().any(|rule| rule.key_url().as_deref() == Some(url))
        };
        let objects = self.state.objects_of(Kind::RequestAuthentication);
        let users: Vec<_> = objects.filter(|(_, object)| uses(object)).map(|(key, _)| key.clone()).collect();
        self.changes.objects.extend(users);
        self.changes.dirty_keys.insert(StoreKey::Jwks(url.to_owned()));
        true
    }

    fn set_history_retention(&mut self, entries: u32, age_ms: u64) -> bool {
        let history = &mut self.state.history;
        if (history.limit(), history.age_ms()) == (entries, age_ms) {
            return false;
        }
        let evicted = history.set_retention(entries, age_ms);
        self.changes.dirty_keys.extend(evicted.into_iter().map(StoreKey::History));
        true
    }
}

impl State {
    /// Updates the derived indexes after a change to a `ServiceEntry`.
    pub(super) fn index_service_entry(
        &mut self,
        key: &ObjectKey,
        old: Option<&Object>,
        new: Option<&Object>,
    ) {
        for host in old.map(accessors::hosts).unwrap_or_default() {
            self.entries_by_host.remove(&(host, key.clone()));
        }
        for host in new.map(accessors::hosts).unwrap_or_default() {
            self.entries_by_host.insert((host, key.clone()), ());
        }
        if new.is_some_and(accessors::has_selector) {
            self.entries_with_selector.insert(key.clone(), ());
        } else {
            self.entries_with_selector.remove(key);
        }
    }
}

fn applied(changed: bool) -> CommandOutcome {
    CommandOutcome::Applied { changed }
}

/// Returns true if both registrations result in the same endpoint.
fn same_endpoint(a: Option<&Registration>, b: Option<&Registration>) -> bool {
    let (Some(a), Some(b)) = (a, b) else { return false };
    let normalized = |r: &Registration| Registration {
        session: String::new(),
        instance: String::new(),
        group: String::new(),
        annotations: Default::default(),
        lease_ms: 0,
        healthy: r.serves(),
        presence: Presence::Heard,
        lost_ms: 0,
        reason: String::new(),
        ..r.clone()
    };
    normalized(a) == normalized(b)
}
