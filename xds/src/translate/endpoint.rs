//! Endpoints of a cluster, with their localities and metadata.

mod locality;
mod topology;
mod zones;

use std::collections::BTreeMap;
use std::net::IpAddr;

use envoy_types::pb::envoy::config::core::v3 as core;
use envoy_types::pb::envoy::config::endpoint::v3 as pb_endpoint;
use envoy_types::pb::google::protobuf::Struct;
use registry::model::service::{Endpoint, Health, ServicePort};

use self::locality::EndpointEntry;
pub(super) use self::locality::{LocalityLb, covers};
use self::topology::TopologyLabels;
pub(super) use self::topology::preferred_labels;
pub(super) use self::zones::ZoneAwareLb;
use super::view::Reachability;
use super::{names, pb};
use crate::proxy::Proxy;

/// Filter name of the metadata by which a cluster selects the transport socket of an endpoint.
pub(super) const SOCKET_MATCH: &str = "envoy.transport_socket_match";

/// Input for the endpoints of a cluster.
pub(super) struct Inputs<'a> {
    pub(super) cluster: &'a str,
    pub(super) port: &'a ServicePort,
    /// Endpoints of the whole service.
    pub(super) endpoints: &'a [Endpoint],
    pub(super) reachability: Reachability<'a>,
    /// Labels of the subset, which an endpoint must have.
    pub(super) labels: &'a BTreeMap<String, String>,
    pub(super) locality_lb: LocalityLb<'a>,
    /// Include unhealthy endpoints, marked as such. The proxy needs them for its panic threshold.
    pub(super) include_unhealthy: bool,
    /// Allow host names as addresses, because the cluster resolves them.
    pub(super) allow_hostnames: bool,
    /// Returns whether an endpoint is called with mTLS.
    pub(super) mtls: &'a dyn Fn(&Endpoint, u16) -> bool,
}

/// Builds the load assignment of a cluster. Localities are sorted, and endpoints within them are in the order
/// of the snapshot.
pub(super) fn load_assignment(inputs: &Inputs<'_>, proxy: &Proxy) -> pb_endpoint::ClusterLoadAssignment {
    let entries: Vec<EndpointEntry<'_>> = inputs
        .endpoints
        .iter()
        .filter(|e| selected(e, inputs))
        .filter_map(|e| Some(EndpointEntry { endpoint: e, lb: lb_endpoint(e, inputs)? }))
        .collect();
    pb_endpoint::ClusterLoadAssignment {
        cluster_name: inputs.cluster.to_owned(),
        endpoints: locality::groups(entries, &inputs.locality_lb, proxy),
        ..Default::default()
    }
}

fn selected(endpoint: &Endpoint, inputs: &Inputs<'_>) -> bool {
    let serves = match endpoint.health {
        Health::Healthy => true,
        Health::Unhealthy => inputs.include_unhealthy,
        Health::Draining => false,
    };
    let topology = TopologyLabels::endpoint(endpoint);
    serves
        && inputs.reachability.includes(endpoint)
        && inputs.labels.iter().all(|(key, value)| topology.label(key) == Some(value))
}

fn lb_endpoint(endpoint: &Endpoint, inputs: &Inputs<'_>) -> Option<pb_endpoint::LbEndpoint> {
    let port = endpoint.port(inputs.port)?;
    let address = address(&endpoint.address, port, inputs.allow_hostnames)?;
    let status = match endpoint.health {
        Health::Healthy => core::HealthStatus::Healthy,
        Health::Unhealthy => core::HealthStatus::Unhealthy,
        Health::Draining => core::HealthStatus::Draining,
    };
    Some(pb_endpoint::LbEndpoint {
        health_status: status.into(),
        metadata: Some(metadata(endpoint, (inputs.mtls)(endpoint, port))),
        load_balancing_weight: pb::u32v(endpoint.weight.max(1)),
        host_identifier: Some(pb_endpoint::lb_endpoint::HostIdentifier::Endpoint(pb_endpoint::Endpoint {
            address: Some(address),
            ..Default::default()
        })),
    })
}

fn address(address: &str, port: u16, resolves: bool) -> Option<core::Address> {
    if let Some(path) = address.strip_prefix("unix://") {
        return Some(pb::pipe(path));
    }
    (resolves || address.parse::<IpAddr>().is_ok()).then(|| pb::socket_address(address, port))
}

/// Returns the metadata of an endpoint for its clients: whether to use mTLS, and the workload, for metrics.
fn metadata(endpoint: &Endpoint, mtls: bool) -> core::Metadata {
    let mut out = pb::metadata([("istio", workload(endpoint))]);
    if mtls {
        let tls_mode = pb::structure([("tlsMode", pb::text("istio"))]);
        out.filter_metadata.insert(SOCKET_MATCH.to_owned(), tls_mode);
    }
    out
}

/// `<workload>;<namespace>;<canonical name>;<canonical revision>;<cluster>`.
fn workload(endpoint: &Endpoint) -> Struct {
    let parts = [
        endpoint.workload.as_str(),
        endpoint.namespace.as_str(),
        names::canonical_name(&endpoint.labels, &endpoint.workload),
        names::canonical_revision(&endpoint.labels),
        endpoint.cluster.as_str(),
    ];
    pb::structure([("workload", pb::text(parts.join(";")))])
}
