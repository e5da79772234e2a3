//! Endpoints of a Kubernetes service from other clusters, from Consul and from machines.

use std::collections::{BTreeMap, BTreeSet};

use super::declaration::{Declaration, Family, convert_ports, matching_port};
use super::entry::{Workload, endpoint_of, selected_workloads};
use crate::model::service::{Endpoint, Protocol, Service, ServicePort};
use crate::state::State;

/// Adds the endpoints of `other` to a Kubernetes service, on the ports that both have. Returns the
/// differences.
pub(super) fn join(winner: &mut Declaration, other: &Declaration) -> Vec<&'static str> {
    let is_same_kind = other.family == Family::Kubernetes
        && winner.service.resolution == other.service.resolution
        && winner.service.external_name() == other.service.external_name();
    if let (Some(own), Some(theirs)) = (&mut winner.service.kubernetes, &other.service.kubernetes) {
        own.clusters.extend(theirs.clusters.clone());
        own.aliases.extend(theirs.aliases.clone());
        own.dual_stack |= theirs.dual_stack;
    }
    if !(is_same_kind || winner.is_static() && other.is_static()) {
        return vec!["a Kubernetes service with the same host takes precedence"];
    }
    let (mut pairs, mut unserved) = (Vec::new(), Vec::new());
    for port in &winner.service.ports {
        match matching_port(port, &winner.service, &other.service) {
            Some(theirs) => pairs.push((port, theirs)),
            None => unserved.push((port.name.clone(), 0)),
        }
    }
    let mut differences = Vec::new();
    if other.service.ports.iter().any(|port| pairs.iter().all(|(_, paired)| *paired != port)) {
        differences.push("a port that the Kubernetes service lacks is ignored");
    }
    if pairs.iter().any(|(a, b)| b.protocol != Protocol::Auto && a.protocol != b.protocol) {
        differences
            .push("the protocol of a port differs from the Kubernetes service, which takes precedence");
    }
    if pairs.is_empty() {
        return differences;
    }
    let convert = |endpoint| {
        let mut converted = convert_ports(endpoint, &pairs);
        converted.ports.extend(unserved.iter().cloned());
        converted
    };
    let endpoints: Vec<Endpoint> = other.endpoints.iter().map(convert).collect();
    if other.family == Family::Kubernetes {
        // Clusters in different networks may use the same addresses for different pods.
        winner.endpoints.extend(endpoints);
    } else {
        add_distinct(winner, endpoints);
    }
    differences
}

/// Adds the `WorkloadEntry` objects and machines that the selector of a Kubernetes service matches.
pub(super) fn add_selected_workloads(state: &State, declaration: &mut Declaration) {
    let service = &declaration.service;
    let Some(kubernetes) = service.kubernetes.as_ref().filter(|own| !own.selector.is_empty()) else { return };
    let endpoint = |workload: Workload| {
        let ports = service.ports.iter().filter_map(|port| {
            let number = workload_port(&workload, port, &kubernetes.target_port_names);
            (number != port.target_port.unwrap_or(port.number)).then(|| (port.name.clone(), number))
        });
        endpoint_of(&workload, ports.collect())
    };
    let endpoints =
        selected_workloads(state, &service.namespace, &kubernetes.selector).map(endpoint).collect();
    add_distinct(declaration, endpoints);
}

/// Returns the port of a workload for a port of a service; 0 if the target port has a name that the workload
/// lacks.
fn workload_port(workload: &Workload, port: &ServicePort, target_names: &BTreeMap<String, String>) -> u16 {
    let named = |name: &String| workload.ports.get(name).copied().filter(|number| *number != 0);
    match target_names.get(&port.name) {
        Some(target) => named(target).or_else(|| named(&port.name)).unwrap_or(0),
        None => named(&port.name).or(port.target_port).unwrap_or(port.number),
    }
}

/// Adds endpoints, except for those that the service has already. Tools that copy pods to Consul, and
/// selectors that overlap, would otherwise double the weight of an instance.
fn add_distinct(declaration: &mut Declaration, mut endpoints: Vec<Endpoint>) {
    if endpoints.is_empty() {
        return;
    }
    let Declaration { service, endpoints: existing, .. } = &*declaration;
    let known: BTreeSet<_> = existing.iter().flat_map(|endpoint| sockets(service, endpoint)).collect();
    endpoints.retain(|endpoint| sockets(service, endpoint).iter().any(|socket| !known.contains(socket)));
    declaration.endpoints.extend(endpoints);
}

/// Returns the addresses and ports at which an endpoint serves a service.
fn sockets(service: &Service, endpoint: &Endpoint) -> Vec<(String, u16)> {
    service.ports.iter().filter_map(|port| Some((endpoint.address.clone(), endpoint.port(port)?))).collect()
}
