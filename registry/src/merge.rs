//! Merges the declarations of a host by several sources into services.
//!
//! [`merge_host`] returns the [`Candidate`]s of a host, best first. There is at most one per namespace:
//! several namespaces may declare the same host, and a client prefers that of its own namespace.
//!
//! Within a namespace, a Kubernetes service comes first, and otherwise the oldest declaration. It determines
//! ports and protocols. Differences and declarations without effect are reported as [`Conflict`]s.
//!
//! Sources of the same platform add to each other's endpoints. So do Kubernetes, Consul and the mesh
//! configuration, because a service may have instances in pods, in a catalog and on machines of the mesh.

pub mod accessors;
mod declaration;
mod entry;
mod kubernetes;
mod protocol;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use self::declaration::Conflict;
use self::declaration::{Declaration, Family, can_join, join};
pub use self::entry::{
    DEFAULT_CLUSTER, DRAINING_LABEL, NETWORK_LABEL, TLS_MODE_LABEL, WORKLOAD_NAME_LABEL, Workload,
    locality_of_labels, workload_of_entry, workload_of_registration, workloads,
};
pub use self::settings::MeshSettings;
use crate::host::{self, NameOwner};
use crate::model::service::{Endpoint, Location, Service, SourceId, TlsMode};
use crate::state::State;

/// A service that a host can refer to, with its endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub service: Arc<Service>,
    /// Endpoints, sorted and without duplicates.
    pub endpoints: Arc<[Endpoint]>,
    /// SPIFFE IDs that are accepted from servers of this service.
    pub identities: Arc<BTreeSet<String>>,
}

/// Merged declarations of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Host {
    /// Services of the host, best first, each of a different namespace. Never empty in a snapshot.
    pub candidates: Vec<Candidate>,
    /// Declarations without effect.
    pub conflicts: Vec<Conflict>,
}

/// Merges the declarations of `host`. Returns `None` if there are none.
#[must_use]
pub fn merge_host(state: &State, settings: &MeshSettings, host: &str) -> Option<Host> {
    let mut conflicts = Vec::new();
    let mut declarations = sources(state, settings, host);
    declarations.extend(entry::declarations(state, settings, host, &mut conflicts));
    // Kubernetes first, then the namespace that the host name belongs to, then the oldest. The name of the
    // source resolves ties, so that every member gets the same order.
    let owner = host::name_owner(host, &settings.domain_suffix);
    declarations.sort_by(|a, b| rank(a, owner).cmp(&rank(b, owner)));

    let mut chosen: Vec<Declaration> = Vec::new();
    for declaration in declarations {
        match chosen.iter_mut().find(|c| c.service.namespace == declaration.service.namespace) {
            None => chosen.push(declaration),
            Some(winner) => add(winner, declaration, &mut conflicts),
        }
    }
    if let Some(best) = chosen.first_mut() {
        let consul_host = best.service.kubernetes.as_ref().and_then(|own| own.consul_host.as_deref());
        let included = consul_host.map(|host| sources(state, settings, host)).unwrap_or_default();
        for declaration in included.into_iter().filter(|declaration| declaration.family == Family::Consul) {
            add(best, declaration, &mut conflicts);
        }
        kubernetes::add_selected_workloads(state, best);
    }
    let index = state.vip_index(host).unwrap_or_default();
    let candidates = chosen.into_iter().map(|d| shared(state, host, candidate(d, index, settings)));
    let candidates: Vec<_> = candidates.collect();
    (!candidates.is_empty()).then_some(Host { candidates, conflicts })
}

/// Adds a declaration to the one that takes precedence, and records what has no effect.
fn add(winner: &mut Declaration, other: Declaration, conflicts: &mut Vec<Conflict>) {
    let reasons = match winner.family {
        Family::Kubernetes => kubernetes::join(winner, &other),
        Family::Consul | Family::File if winner.family == other.family => {
            return winner.endpoints.extend(other.endpoints);
        }
        Family::Consul | Family::File | Family::Config if can_join(winner, &other) => join(winner, &other),
        Family::Consul | Family::File | Family::Config => vec!["an older declaration takes precedence"],
    };
    conflicts.extend(reasons.into_iter().map(|reason| Conflict {
        host: winner.service.hostname.clone(),
        namespace: winner.service.namespace.clone(),
        declared_by: other.loser.clone(),
        reason,
    }));
}

fn rank<'a>(d: &'a Declaration, owner: NameOwner<'_>) -> (bool, bool, i64, &'a str, Family, &'a str) {
    let is_foreign = owner != NameOwner::Namespace(&d.service.namespace);
    let Service { created, namespace, .. } = &d.service;
    (d.family != Family::Kubernetes, is_foreign, *created, namespace, d.family, &d.loser)
}

fn candidate(declaration: Declaration, vip_index: u32, settings: &MeshSettings) -> Candidate {
    let Declaration { mut service, mut endpoints, .. } = declaration;
    service.vip_index = vip_index;
    if service.location == Location::External {
        let without_mtls = |mut endpoint: Endpoint| {
            endpoint.tls_mode = TlsMode::Disabled;
            endpoint
        };
        endpoints = endpoints.into_iter().map(without_mtls).collect();
    }
    let identities = endpoints
        .iter()
        .filter(|endpoint| !endpoint.service_account.is_empty())
        .flat_map(|endpoint| identities_of(settings, &endpoint.namespace, &endpoint.service_account))
        .collect();
    Candidate {
        service: Arc::new(service),
        endpoints: endpoints.into_iter().collect(),
        identities: Arc::new(identities),
    }
}

/// Reuses the endpoint list of the state if one source provides all endpoints. This is the most common case
/// and saves most of the memory.
fn shared(state: &State, host: &str, mut candidate: Candidate) -> Candidate {
    let mut endpoint_lists = state.endpoints_of(host).map(|(_, endpoints)| endpoints);
    if let Some(same) = endpoint_lists.find(|endpoints| **endpoints == candidate.endpoints) {
        candidate.endpoints = Arc::clone(same);
    }
    candidate
}

/// SPIFFE IDs of a service account, one for each accepted trust domain.
fn identities_of<'a>(
    settings: &'a MeshSettings,
    namespace: &'a str,
    service_account: &'a str,
) -> impl Iterator<Item = String> + 'a {
    std::iter::once(&settings.trust_domain)
        .chain(&settings.trust_domain_aliases)
        .map(move |domain| format!("spiffe://{domain}/ns/{namespace}/sa/{service_account}"))
}

/// Declarations of `host` by all sources except the mesh configuration.
fn sources(state: &State, settings: &MeshSettings, host: &str) -> Vec<Declaration> {
    let endpoints: BTreeMap<_, _> = state.endpoints_of(host).collect();
    let declaration = |(source, service): (&SourceId, &Arc<Service>)| {
        let mut service = Service::clone(service);
        if service.export_to.is_empty() {
            service.export_to.clone_from(&settings.service_export_to);
        }
        if let (Some(kubernetes), SourceId::Kubernetes(cluster)) = (&mut service.kubernetes, source) {
            kubernetes.clusters.insert(cluster.clone(), service.addresses.clone());
        }
        let endpoints = endpoints
            .get(source)
            .map(|endpoints| endpoints.iter().cloned().map(with_default_weight).collect());
        Declaration {
            service,
            endpoints: endpoints.unwrap_or_default(),
            family: Family::of(source),
            loser: format!("{source:?}"),
        }
    };
    state.services_of(host).map(declaration).collect()
}

/// Replaces the weight 0, which stands for an unspecified weight, with 1.
fn with_default_weight(mut endpoint: Endpoint) -> Endpoint {
    endpoint.weight = endpoint.weight.max(1);
    endpoint
}
