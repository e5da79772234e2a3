//! Declarations of a host by one source each. Those by a Consul catalog and by the mesh configuration can be
//! joined.

use std::collections::BTreeSet;

use crate::model::service::{Endpoint, Location, Protocol, Resolution, Service, ServicePort, SourceId};

/// A declaration of a host before conflicts are resolved.
pub(super) struct Declaration {
    pub(super) service: Service,
    pub(super) endpoints: BTreeSet<Endpoint>,
    /// Declarations of the same family add to each other's endpoints.
    pub(super) family: Family,
    pub(super) loser: String,
}

/// Group of sources that describe the same services, such as the clusters of a platform.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Family {
    Kubernetes,
    Consul,
    File,
    Config,
}

impl Family {
    pub(super) fn of(source: &SourceId) -> Self {
        match source {
            SourceId::Kubernetes(_) => Self::Kubernetes,
            SourceId::Consul(_) => Self::Consul,
            SourceId::File(_) => Self::File,
            SourceId::Config | SourceId::Workload => Self::Config,
        }
    }
}

/// A declaration of a host that has no effect, or only in part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    pub host: String,
    pub namespace: String,
    /// Source, or name of the `ServiceEntry`, that declared the host.
    pub declared_by: String,
    /// Reason, as a part of a sentence.
    pub reason: &'static str,
}

impl Declaration {
    /// Returns true for a service inside the mesh with static endpoints.
    pub(super) fn is_static(&self) -> bool {
        self.service.resolution == Resolution::Static && self.service.location == Location::Internal
    }
}

/// Returns true if both are static services inside the mesh, and at least one is from Consul.
pub(super) fn can_join(winner: &Declaration, other: &Declaration) -> bool {
    [winner.family, other.family].contains(&Family::Consul) && winner.is_static() && other.is_static()
}

/// Adds the endpoints of `other` to `winner`, whose ports are kept. Returns the differences.
pub(super) fn join(winner: &mut Declaration, other: &Declaration) -> Vec<&'static str> {
    // A Consul service without instances declares no ports.
    if winner.service.ports.is_empty() {
        winner.service.ports.clone_from(&other.service.ports);
    }
    if other.service.ports.is_empty() {
        return Vec::new();
    }
    let pairs: Vec<_> = winner
        .service
        .ports
        .iter()
        .map(|port| (port, matching_port(port, &winner.service, &other.service)))
        .collect();
    if pairs.iter().any(|(_, other_port)| other_port.is_none()) {
        return vec!["it lacks a port of the older declaration; its endpoints are ignored"];
    }
    let pairs: Vec<(&ServicePort, &ServicePort)> =
        pairs.into_iter().filter_map(|(port, other_port)| Some((port, other_port?))).collect();
    let mut differences = Vec::new();
    let is_declared = |port: &ServicePort| port.protocol != Protocol::Auto;
    if pairs.iter().any(|(a, b)| is_declared(a) && is_declared(b) && a.protocol != b.protocol) {
        differences.push("the protocol of a port differs from the older declaration, which takes precedence");
    }
    if pairs.iter().any(|(a, b)| a.number != b.number) {
        differences.push("the number of a port differs from the older declaration, which takes precedence");
    }
    let endpoints: Vec<Endpoint> =
        other.endpoints.iter().map(|endpoint| convert_ports(endpoint, &pairs)).collect();
    winner.endpoints.extend(endpoints);
    differences
}

/// Returns the port of `other` that corresponds to `port`: by number, then by name, then because both
/// services have only one.
pub(super) fn matching_port<'a>(
    port: &ServicePort,
    winner: &Service,
    other: &'a Service,
) -> Option<&'a ServicePort> {
    let by_number = other.ports.iter().find(|other_port| other_port.number == port.number);
    let by_name = || other.ports.iter().find(|other_port| other_port.name == port.name);
    let only = || other.ports.first().filter(|_| winner.ports.len() == 1 && other.ports.len() == 1);
    by_number.or_else(by_name).or_else(only)
}

/// Converts the ports of an endpoint to the port names of the winner.
pub(super) fn convert_ports(endpoint: &Endpoint, pairs: &[(&ServicePort, &ServicePort)]) -> Endpoint {
    let mut converted = endpoint.clone();
    converted.weight = converted.weight.max(1);
    converted.ports.clear();
    for (port, other_port) in pairs {
        let own = endpoint.ports.get(&other_port.name).copied();
        let number = own.or(other_port.target_port).unwrap_or(other_port.number);
        if number != port.target_port.unwrap_or(port.number) {
            converted.ports.insert(port.name.clone(), number);
        }
    }
    converted
}
