//! Sources of services and configuration outside the log.
//!
//! A source reads everything that it knows, compares it with its content in the state, and proposes only the
//! difference. A new leader starts from the state, so it repeats nothing. [`diff`] and [`diff_objects`]
//! compute the difference.
//!
//! [`consul`] reads service catalogs, [`mod@file`] watches folders, and [`vm`] registers machines.

pub mod consul;
pub mod file;
pub mod vm;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::config::Object;
use crate::model::service::{Endpoint, Hostname, Service, SourceId};
use crate::state::{Command, Delete, ObjectKey, Put, State};

/// Services and endpoints of one source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    /// Services by lower-case host.
    pub services: BTreeMap<Hostname, Service>,
    /// Endpoints by lower-case host.
    pub endpoints: BTreeMap<Hostname, BTreeSet<Endpoint>>,
}

impl Catalog {
    /// Returns what `state` contains from `source`.
    #[must_use]
    pub fn of(state: &State, source: &SourceId) -> Self {
        let services = state.services().filter(|(_, owner, _)| *owner == source);
        let endpoints = state.endpoints().filter(|(_, owner, _)| *owner == source);
        Self {
            services: services.map(|(host, _, service)| (host.clone(), Service::clone(service))).collect(),
            endpoints: endpoints
                .map(|(host, _, all)| (host.clone(), all.iter().cloned().collect()))
                .collect(),
        }
    }
}

/// Returns the commands that change `previous` to `next`: services before their endpoints, then removals.
#[must_use]
pub fn diff(source: &SourceId, previous: &Catalog, next: &Catalog) -> Vec<Command> {
    let mut commands = Vec::new();
    for (host, service) in &next.services {
        if previous.services.get(host).is_none_or(|existing| !same_service(existing, service)) {
            let service = Service { source: source.clone(), hostname: host.clone(), ..service.clone() };
            commands.push(Command::PutService { service: Arc::new(service) });
        }
    }
    let none = BTreeSet::new();
    let hosts: BTreeSet<&Hostname> = next.endpoints.keys().chain(previous.endpoints.keys()).collect();
    for host in hosts {
        let (before, after) =
            (previous.endpoints.get(host).unwrap_or(&none), next.endpoints.get(host).unwrap_or(&none));
        let is_removed = previous.services.contains_key(host) && !next.services.contains_key(host);
        if before != after && !(is_removed && after.is_empty()) {
            commands.push(Command::ReplaceEndpoints {
                host: host.clone(),
                source: source.clone(),
                endpoints: after.iter().cloned().collect(),
            });
        }
    }
    for host in previous.services.keys().filter(|host| !next.services.contains_key(*host)) {
        commands.push(Command::RemoveService { host: host.clone(), source: source.clone() });
    }
    commands
}

/// Compares two services, except for the index that the state assigns and a creation time that the source
/// does not provide.
fn same_service(previous: &Service, next: &Service) -> bool {
    let created = if next.created == 0 { previous.created } else { next.created };
    let normalized = |service: &Service| Service {
        vip_index: 0,
        created,
        source: previous.source.clone(),
        ..service.clone()
    };
    previous.created == created && normalized(previous) == normalized(next)
}

/// Returns the change from `previous` to `next`, or `None` if they are equal.
#[must_use]
pub fn diff_objects(
    previous: &BTreeMap<ObjectKey, Arc<Object>>,
    next: &BTreeMap<ObjectKey, Arc<Object>>,
) -> Option<Command> {
    let differs = |key: &ObjectKey, object: &Object| {
        previous.get(key).is_none_or(|existing| !existing.has_same_content(object))
    };
    let puts: Vec<Put> = next
        .iter()
        .filter(|(key, object)| differs(key, object))
        .map(|(_, object)| Put { object: Arc::clone(object), expected: None })
        .collect();
    let removed = previous.keys().filter(|key| !next.contains_key(*key));
    let deletes: Vec<Delete> = removed.map(|key| Delete { key: key.clone(), expected: None }).collect();
    (!puts.is_empty() || !deletes.is_empty()).then_some(Command::Change { puts, deletes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::service::{Health, Locality, Location, Resolution, TlsMode, TrafficDistribution};
    use crate::state::{Batch, Revision};

    fn service(host: &str) -> Service {
        Service {
            hostname: host.to_owned(),
            name: host.to_owned(),
            namespace: "a".to_owned(),
            ports: Vec::new(),
            addresses: Vec::new(),
            vip_index: 0,
            resolution: Resolution::Static,
            location: Location::Internal,
            export_to: Vec::new(),
            subject_alt_names: Vec::new(),
            traffic_distribution: TrafficDistribution::default(),
            kubernetes: None,
            labels: BTreeMap::new(),
            created: 0,
            source: SourceId::Config,
        }
    }

    fn endpoint(address: &str) -> Endpoint {
        Endpoint {
            address: address.to_owned(),
            ports: BTreeMap::new(),
            weight: 1,
            locality: Locality::default(),
            network: String::new(),
            labels: BTreeMap::new(),
            workload: String::new(),
            namespace: "a".to_owned(),
            cluster: String::new(),
            service_account: String::new(),
            tls_mode: TlsMode::Disabled,
            health: Health::Healthy,
        }
    }

    fn catalog(entries: &[(&str, &[&str])]) -> Catalog {
        let mut catalog = Catalog::default();
        for (host, addresses) in entries {
            catalog.services.insert((*host).to_owned(), service(host));
            catalog.endpoints.insert((*host).to_owned(), addresses.iter().map(|a| endpoint(a)).collect());
        }
        catalog
    }

    #[test]
    fn the_proposed_commands_lead_to_the_content_of_the_source() {
        let source = SourceId::Consul("c/dc".to_owned());
        let mut state = State::default();
        let mut revision = 0;
        for next in [
            catalog(&[("x.com", &["10.0.0.1", "10.0.0.2"]), ("y.com", &[])]),
            catalog(&[("x.com", &["10.0.0.2"]), ("z.com", &["10.0.0.3"])]),
            catalog(&[("x.com", &[])]),
            catalog(&[]),
        ] {
            let commands = diff(&source, &Catalog::of(&state, &source), &next);
            revision += 1;
            let batch = Batch { time_ms: 1_000_000, author: String::new(), commands };
            state.apply(Revision(revision), &batch);
            let hosts: Vec<_> = state.services().map(|(host, _, _)| host.clone()).collect();
            assert_eq!(hosts, next.services.keys().cloned().collect::<Vec<_>>());
            let count: usize = state.endpoints().map(|(_, _, all)| all.len()).sum();
            assert_eq!(count, next.endpoints.values().map(BTreeSet::len).sum::<usize>());
            assert_eq!(diff(&source, &Catalog::of(&state, &source), &next), vec![]);
        }
    }

    #[test]
    fn a_source_compares_only_its_own_services() {
        let mut state = State::default();
        let (mine, other) = (SourceId::Consul("c/1".to_owned()), SourceId::Consul("c/2".to_owned()));
        let commands = diff(&other, &Catalog::default(), &catalog(&[("x.com", &["10.0.0.1"])]));
        state.apply(Revision(1), &Batch { time_ms: 0, author: String::new(), commands });
        assert_eq!(Catalog::of(&state, &mine), Catalog::default());
        assert_eq!(diff(&mine, &Catalog::of(&state, &mine), &Catalog::default()), vec![]);
    }
}
