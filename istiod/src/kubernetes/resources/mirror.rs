//! Comparison of a cluster's resources with their copies in the mesh, without IO.
//!
//! An annotation marks the copies, so that a new leader recognizes them. Uncertain observations change
//! nothing:
//!
//! - A kind that cannot be read keeps its objects.
//! - An invalid resource keeps its last valid version.
//! - Objects that are missing from a list, without an event of their deletion, stay for a while if they
//!   are more than half of their kind. If the cluster has no resources at all, they stay until it has one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use registry::config::{Kind, Object, SOURCE_ANNOTATION};
use registry::snapshot::Snapshot;
use registry::state::{Command, Delete, ObjectKey, Put, Revision};
use serde_json::Value;

use super::resource::{self, Content, Resource};
use crate::kubernetes::selector;

/// Maximum number of objects that one command puts.
const MAX_PUTS: usize = 500;

/// Settings of a [`Mirror`].
#[derive(Debug, Clone)]
pub struct Settings {
    /// Name of the cluster, which marks the copies.
    pub cluster: String,
    /// Namespace of the control plane.
    pub namespace: String,
    /// Revision of the control plane, as in the label `istio.io/rev`.
    pub revision: String,
    pub trust_domain: String,
    /// Time for which objects stay after most of their kind vanished, so that they can be applied again.
    pub hold: Duration,
    /// Names of all clusters that are sources of objects. Copies from any other cluster may be replaced.
    pub config_clusters: BTreeSet<String>,
}

/// Labels of a namespace.
pub type Labels = BTreeMap<String, String>;

/// Observation of a cluster. The resource of the kind `MeshConfig` is a `ConfigMap`.
#[derive(Debug)]
pub enum Event {
    /// Complete list of the resources of a kind.
    Listed(Kind, Vec<Value>),
    Applied(Kind, Value),
    Deleted(Kind, Value),
    /// The resources of a kind are unknown until they are listed again.
    Failed(Kind),
    /// Like `Failed`, because the cluster has no definition of the kind.
    Undefined(Kind),
    /// Complete list of namespaces.
    Namespaces(BTreeMap<String, Labels>),
    /// New labels of a namespace; `None` if it was deleted.
    Namespace(String, Option<Labels>),
}

/// Result of a comparison.
#[derive(Debug, Default)]
pub struct Plan {
    /// Commands to propose together. Further ones may follow once they are committed.
    pub commands: Vec<Command>,
    /// Outcomes of the custom resources that need no change.
    pub outcomes: Vec<Outcome>,
    /// Problems that an operator should fix.
    pub problems: BTreeSet<String>,
    /// Warnings about the `ConfigMap`, which has no status.
    pub mesh_warnings: BTreeSet<String>,
}

/// Custom resource with the decision about it.
#[derive(Debug, Clone)]
pub struct Outcome {
    pub resource: Arc<Resource>,
    pub verdict: Verdict,
}

/// Decision about a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The mesh has the object since this revision.
    Accepted(u64),
    /// The resource is invalid. The text has its errors.
    Invalid(String),
    /// The mesh has an object of this name from elsewhere. The text names its origin.
    Conflict(String),
    /// The resource is for another revision, or its namespace is not selected.
    Ignored,
}

/// Availability of the resources of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Availability {
    Listed,
    Failed,
    Undefined,
}

/// Resources of one cluster.
#[derive(Debug)]
pub struct Mirror {
    settings: Settings,
    /// Kinds about which the API server has answered.
    kinds: BTreeMap<Kind, Availability>,
    resources: BTreeMap<ObjectKey, Entry>,
    namespaces: BTreeMap<String, Labels>,
    /// Objects that vanished, with the time until which they stay.
    held: BTreeMap<ObjectKey, Instant>,
}

#[derive(Debug)]
struct Entry {
    resource: Arc<Resource>,
    /// Revision of the copy that was committed for this version of the resource. A comparison of the contents
    /// is not enough, because the last digit of a fraction can change on its way through the log.
    committed: Option<u64>,
}

/// Plan under construction.
#[derive(Default)]
struct Draft {
    puts: Vec<Put>,
    deletes: Vec<Delete>,
    plan: Plan,
}

impl Mirror {
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let (kinds, resources, namespaces, held) = Default::default();
        Self { settings, kinds, resources, namespaces, held }
    }

    /// Returns whether the plan can change with time alone.
    #[must_use]
    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Records an observation of the cluster.
    pub fn on_event(&mut self, event: Event, snapshot: &Snapshot, now: Instant) {
        match event {
            Event::Listed(kind, values) => {
                self.reset(kind, Availability::Listed);
                values.iter().for_each(|value| self.insert(kind, value));
                self.hold_vanished(kind, snapshot, now);
            }
            Event::Applied(kind, value) => self.insert(kind, &value),
            Event::Deleted(kind, value) => drop(self.resources.remove(&resource::key(kind, &value))),
            Event::Failed(kind) => self.reset(kind, Availability::Failed),
            Event::Undefined(kind) => self.reset(kind, Availability::Undefined),
            Event::Namespaces(all) => self.namespaces = all,
            Event::Namespace(name, Some(labels)) => drop(self.namespaces.insert(name, labels)),
            Event::Namespace(name, None) => drop(self.namespaces.remove(&name)),
        }
    }

    /// Records that the commands of the last plan are in `snapshot`.
    pub fn on_committed(&mut self, commands: &[Command], snapshot: &Snapshot) {
        let Some(Command::Change { puts, .. }) = commands.first() else { return };
        for key in puts.iter().map(|put| ObjectKey::of(&put.object)) {
            let copy = snapshot.object(&key).filter(|object| self.owns(object));
            if let Some(entry) = self.resources.get_mut(&key) {
                entry.committed = copy.map(|object| object.revision);
            }
        }
    }

    /// Compares the resources with the mesh.
    pub fn plan(&mut self, snapshot: &Snapshot, now: Instant) -> Plan {
        // The mesh configuration selects the namespaces, so it is read and committed before all else.
        if !self.kinds.contains_key(&Kind::MeshConfig) {
            return Plan::default();
        }
        let is_empty = self.resources.is_empty();
        self.held.retain(|key, until| snapshot.object(key).is_some() && (is_empty || now < *until));
        let mut draft = Draft::default();
        self.resources.values().for_each(|entry| self.compare(entry, snapshot, &mut draft));
        self.find_removed(snapshot, &mut draft);
        self.check_mesh_precedence(snapshot, &mut draft.plan);
        let Draft { mut puts, mut deletes, mut plan } = draft;
        if puts.iter().any(|put| put.object.kind == Kind::MeshConfig) {
            puts.retain(|put| put.object.kind == Kind::MeshConfig);
            deletes.retain(|delete| delete.key.kind == Kind::MeshConfig);
        }
        if puts.len() > MAX_PUTS {
            // An object is not deleted before the one that may replace it exists.
            puts.truncate(MAX_PUTS);
            deletes.clear();
        }
        // The oldest object wins a conflict, whatever the order in which they are copied.
        let set_time = |put: &Put| Command::SetCreationTime {
            key: ObjectKey::of(&put.object),
            created: put.object.created,
        };
        let times: Vec<Command> = puts.iter().map(set_time).collect();
        if !puts.is_empty() || !deletes.is_empty() {
            plan.commands = [Command::Change { puts, deletes }].into_iter().chain(times).collect();
        }
        plan
    }

    fn reset(&mut self, kind: Kind, availability: Availability) {
        self.kinds.insert(kind, availability);
        self.resources.retain(|key, _| key.kind != kind);
    }

    fn insert(&mut self, kind: Kind, value: &Value) {
        let resource = Arc::new(Resource::parse(kind, value, &self.settings));
        self.held.remove(&resource.key);
        self.resources.insert(resource.key.clone(), Entry { resource, committed: None });
    }

    /// Holds the objects that a list lacks, if they are more than half of their kind.
    fn hold_vanished(&mut self, kind: Kind, snapshot: &Snapshot, now: Instant) {
        let copies = snapshot.objects_of(kind).filter(|object| self.owns(object));
        let (present, vanished): (Vec<_>, Vec<_>) =
            copies.map(|object| ObjectKey::of(object)).partition(|key| self.resources.contains_key(key));
        if vanished.len() > present.len() {
            for key in vanished {
                self.held.entry(key).or_insert(now + self.settings.hold);
            }
        }
    }

    fn owns(&self, object: &Object) -> bool {
        object.kubernetes_cluster() == Some(self.settings.cluster.as_str())
    }

    /// Returns whether `discoverySelectors` select a namespace; `None` if its labels are unknown.
    fn is_selected(&self, namespace: &str, snapshot: &Snapshot) -> Option<bool> {
        let selectors = &snapshot.mesh().discovery_selectors;
        let is_system = namespace == self.settings.namespace || namespace == snapshot.root_namespace();
        if selectors.is_empty() || is_system {
            return Some(true);
        }
        self.namespaces.get(namespace).map(|labels| selector::matches(selectors, labels))
    }

    /// Returns the origin of an object that this cluster must not replace.
    fn foreign_origin(&self, object: &Object) -> Option<String> {
        match (object.kubernetes_cluster(), object.annotations.get(SOURCE_ANNOTATION)) {
            (Some(cluster), _) => (!self.owns(object) && self.settings.config_clusters.contains(cluster))
                .then(|| format!("the cluster {cluster}")),
            (None, Some(source)) => Some(source.clone()),
            (None, None) => Some("istioctl or the admin API".to_owned()),
        }
    }

    /// Adds the change that a resource needs, or else its outcome.
    fn compare(&self, entry: &Entry, snapshot: &Snapshot, draft: &mut Draft) {
        let Entry { resource, committed } = entry;
        let key = &resource.key;
        let Some(selected) = self.is_selected(&key.namespace, snapshot) else { return };
        let current = snapshot.object(key);
        let origin = current.and_then(|object| self.foreign_origin(object));
        let verdict = match (&resource.content, origin) {
            _ if !selected => Verdict::Ignored,
            (Content::OtherRevision, _) => Verdict::Ignored,
            (_, Some(origin)) => Verdict::Conflict(format!(
                "the mesh has an object of this name from {origin}, which is not replaced; remove one of the two"
            )),
            (Content::Invalid(errors), None) => {
                let kept = if current.is_some() { "; the last valid version stays in effect" } else { "" };
                Verdict::Invalid(format!("{}{kept}", summary(errors)))
            }
            (Content::Valid(object, warnings), None) => {
                if key.kind == Kind::MeshConfig {
                    draft.plan.mesh_warnings.extend(warnings.iter().cloned());
                }
                let is_copy = |copy: &&Arc<Object>| {
                    *committed == Some(copy.revision)
                        || (copy.created == object.created && copy.has_same_content(object))
                };
                let Some(copy) = current.filter(is_copy) else {
                    let expected = Some(Revision(current.map_or(0, |object| object.revision)));
                    return draft.puts.push(Put { object: Arc::clone(object), expected });
                };
                Verdict::Accepted(copy.revision)
            }
        };
        if let Verdict::Invalid(text) | Verdict::Conflict(text) = &verdict {
            draft.plan.problems.insert(format!("{key}: {text}"));
        }
        if key.kind != Kind::MeshConfig {
            draft.plan.outcomes.push(Outcome { resource: Arc::clone(resource), verdict });
        }
    }

    /// Adds the deletions of copies whose resources are certain to be gone or out of scope.
    fn find_removed(&self, snapshot: &Snapshot, draft: &mut Draft) {
        let mut kept: BTreeMap<(Kind, &str), usize> = BTreeMap::new();
        for object in snapshot.objects().filter(|object| self.owns(object)) {
            let key = ObjectKey::of(object);
            let mut keep = |reason| {
                *kept.entry((object.kind, reason)).or_default() += 1;
                false
            };
            let is_removed = match (self.resources.get(&key), self.kinds.get(&key.kind)) {
                _ if self.is_selected(&key.namespace, snapshot) == Some(false) => true,
                (Some(entry), _) => matches!(entry.resource.content, Content::OtherRevision),
                (None, None | Some(Availability::Failed)) => false,
                (None, Some(Availability::Undefined)) => keep("the cluster has no CRD for this kind"),
                (None, Some(Availability::Listed)) if !self.held.contains_key(&key) => true,
                (None, Some(Availability::Listed)) if self.resources.is_empty() => {
                    keep("the cluster has no configuration at all")
                }
                (None, Some(Availability::Listed)) => keep(
                    "most of this kind vanished from the cluster at once; they are removed unless they return",
                ),
            };
            if is_removed {
                draft.deletes.push(Delete { key, expected: Some(Revision(object.revision)) });
            }
        }
        let problem = |((kind, reason), count)| format!("{kind}: {count} object(s) are kept: {reason}");
        draft.plan.problems.extend(kept.into_iter().map(problem));
    }

    /// Reports an older mesh configuration, which takes the place of the cluster's.
    fn check_mesh_precedence(&self, snapshot: &Snapshot, plan: &mut Plan) {
        let all = || snapshot.objects_of(Kind::MeshConfig);
        let oldest = all().min_by_key(|object| (object.created, &object.name, &object.namespace));
        if let Some(oldest) = oldest.filter(|oldest| !self.owns(oldest))
            && let Some(own) = all().find(|object| self.owns(object))
        {
            plan.problems.insert(format!("{}: has no effect, because {} is older", own.id(), oldest.id()));
        }
    }
}

/// Joins errors or warnings to one text of limited length.
pub(super) fn summary(findings: &[String]) -> String {
    const MAX_FINDINGS: usize = 10;
    let shown = findings.get(..MAX_FINDINGS).unwrap_or(findings).join("; ");
    match findings.len().saturating_sub(MAX_FINDINGS) {
        0 => shown,
        more => format!("{shown}; and {more} more"),
    }
}
