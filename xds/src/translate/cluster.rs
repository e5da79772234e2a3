//! Clusters and endpoints of services: one for each port and subset.

mod locality_lb;
pub(super) mod settings;
mod target;
mod tls;

use envoy_types::pb::envoy::config::cluster::v3 as pb_cluster;
use envoy_types::pb::envoy::config::cluster::v3::cluster::{
    ClusterDiscoveryType, DiscoveryType, LbConfig, LbPolicy,
};
use envoy_types::pb::envoy::config::core::v3 as core;
use envoy_types::pb::envoy::config::endpoint::v3::ClusterLoadAssignment;
use registry::model::service::{Location, Resolution, Service, ServicePort};
use registry::model::traffic::ClientTlsMode;

use self::locality_lb::locality_lb;
use self::settings::UpstreamProtocol;
use self::target::{Target, targets};
use super::view::{Policy, ProxyView, Reachability};
use super::{alpn, endpoint, pb};

/// Returns the clusters of the services that a proxy sees.
pub(super) fn service_clusters(view: &ProxyView<'_>) -> impl Iterator<Item = pb_cluster::Cluster> {
    let targets = view.services.iter().flat_map(|service| targets(view, service));
    targets.filter_map(|target| cluster(view, target))
}

/// Returns the endpoints of those clusters that get them over EDS.
pub(super) fn load_assignments(view: &ProxyView<'_>) -> impl Iterator<Item = ClusterLoadAssignment> {
    let targets = view.services.iter().flat_map(|service| targets(view, service));
    let uses_eds = |target: &Target<'_>| {
        let policy = view.policy(&target.service.hostname, target.port.number, target.subset);
        discovery(target.service, &policy) == DiscoveryType::Eds
    };
    targets.filter(uses_eds).map(|target| load_assignment(view, target))
}

/// Returns how a proxy discovers the endpoints of a service.
fn discovery(service: &Service, policy: &Policy<'_>) -> DiscoveryType {
    if settings::is_passthrough(policy.load_balancer) {
        return DiscoveryType::OriginalDst;
    }
    match service.resolution {
        Resolution::Static => DiscoveryType::Eds,
        Resolution::Dns => DiscoveryType::StrictDns,
        Resolution::DnsRoundRobin => DiscoveryType::LogicalDns,
        Resolution::None | Resolution::DynamicDns => DiscoveryType::OriginalDst,
    }
}

/// Builds the cluster of a target. `None` if it cannot have any endpoint.
fn cluster(view: &ProxyView<'_>, target: Target<'_>) -> Option<pb_cluster::Cluster> {
    let Target { service, port, subset } = target;
    let policy = view.policy(&service.hostname, port.number, subset);
    let kind = discovery(service, &policy);
    let name = target.name();
    let upstream =
        settings::upstream_protocol(port.protocol, policy.connection_pool, view.mesh.h2_upgrade_policy);
    let offers = !view.proxy.native && is_sniffed_in_mesh(service, &policy, upstream);
    let mut cluster = pb_cluster::Cluster {
        cluster_discovery_type: Some(ClusterDiscoveryType::Type(kind.into())),
        metadata: Some(metadata(view, target, offers)),
        name,
        ..Default::default()
    };
    settings::connection_pool(&mut cluster, policy.connection_pool, policy.retry_budget, view.mesh);
    settings::outlier_detection(&mut cluster, policy.outlier_detection);
    match kind {
        DiscoveryType::OriginalDst => {
            cluster.lb_policy = LbPolicy::ClusterProvided.into();
            cluster.lb_config = port_override(service, port);
        }
        DiscoveryType::Eds | DiscoveryType::StrictDns | DiscoveryType::LogicalDns | DiscoveryType::Static => {
            settings::load_balancer(&mut cluster, policy.load_balancer);
            enable_locality_weights(&mut cluster, &locality_lb(view, service, &policy));
        }
    }
    match kind {
        DiscoveryType::Eds => {
            cluster.eds_cluster_config = Some(pb_cluster::cluster::EdsClusterConfig {
                eds_config: pb::ads(),
                service_name: cluster.name.clone(),
            });
        }
        DiscoveryType::StrictDns | DiscoveryType::LogicalDns => {
            set_dns_endpoints(&mut cluster, view, target, kind)?
        }
        DiscoveryType::OriginalDst | DiscoveryType::Static => {}
    }
    let auto_sni = tls::set_transport_security(&mut cluster, view, target, &policy, upstream);
    let counted =
        policy.outlier_detection.map(|outlier| outlier.outlier_detection_http_error_codes.as_slice());
    let errors = counted.unwrap_or_default();
    settings::http_options(&mut cluster, upstream, policy.connection_pool, auto_sni, errors);
    if let Some(proxy_protocol) = policy.proxy_protocol {
        tls::wrap_in_proxy_protocol(&mut cluster, proxy_protocol.version);
    }
    Some(cluster)
}

/// Returns the override of the destination port, if the service listens on another port than clients call.
fn port_override(service: &Service, port: &ServicePort) -> Option<LbConfig> {
    let target = port.target_port.filter(|_| service.resolution != Resolution::Static)?;
    let config = pb_cluster::cluster::OriginalDstLbConfig {
        upstream_port_override: pb::u32v(target.into()),
        ..Default::default()
    };
    Some(LbConfig::OriginalDstLbConfig(config))
}

/// Returns whether the cluster carries HTTP as well as other protocols, over connections between proxies.
fn is_sniffed_in_mesh(service: &Service, policy: &Policy<'_>, upstream: UpstreamProtocol) -> bool {
    let in_mesh = match policy.tls {
        Some(settings) => settings.mode == ClientTlsMode::IstioMutual,
        None => service.location == Location::Internal,
    };
    in_mesh && upstream == UpstreamProtocol::AsClient
}

/// Returns the endpoints of a target: the EDS resource, or the content of a DNS cluster.
fn load_assignment(view: &ProxyView<'_>, target: Target<'_>) -> ClusterLoadAssignment {
    let Target { service, port, subset } = target;
    let policy = view.policy(&service.hostname, port.number, subset);
    let none = std::collections::BTreeMap::new();
    let labels = view
        .destination_rule(&service.hostname)
        .and_then(|rule| rule.rule.subsets.iter().find(|s| !subset.is_empty() && s.name == subset))
        .map_or(&none, |subset| &subset.labels);
    let endpoints = view.endpoints(service);
    let inputs = endpoint::Inputs {
        cluster: &target.name(),
        port,
        endpoints: &endpoints,
        reachability: Reachability::new(view.snapshot, view.proxy, service),
        labels,
        locality_lb: locality_lb(view, service, &policy),
        include_unhealthy: policy.outlier_detection.is_some_and(|outlier| outlier.min_health_percent > 0),
        allow_hostnames: matches!(service.resolution, Resolution::Dns | Resolution::DnsRoundRobin),
        mtls: &|endpoint, port| view.speaks_mtls(endpoint, port),
    };
    endpoint::load_assignment(&inputs, view.proxy)
}

fn enable_locality_weights(cluster: &mut pb_cluster::Cluster, locality_lb: &endpoint::LocalityLb<'_>) {
    use pb_cluster::cluster::common_lb_config::{LocalityConfigSpecifier, LocalityWeightedLbConfig};
    if locality_lb.distribute.is_some() || locality_lb.zones.is_some() {
        settings::common_lb(cluster).locality_config_specifier =
            Some(LocalityConfigSpecifier::LocalityWeightedLbConfig(LocalityWeightedLbConfig {}));
    }
}

/// Adds the host names to resolve to a DNS cluster. `None` if there are none.
#[expect(deprecated, reason = "proxies in the field do not all read the DNS cluster extension")]
fn set_dns_endpoints(
    cluster: &mut pb_cluster::Cluster,
    view: &ProxyView<'_>,
    target: Target<'_>,
    kind: DiscoveryType,
) -> Option<()> {
    let mut assignment = load_assignment(view, target);
    if kind == DiscoveryType::LogicalDns {
        assignment.endpoints.truncate(1);
        for group in &mut assignment.endpoints {
            group.lb_endpoints.truncate(1);
            group.priority = 0;
        }
    }
    if assignment.endpoints.is_empty() {
        return None;
    }
    cluster.load_assignment = Some(assignment);
    cluster.dns_refresh_rate = Some(pb::duration(view.mesh.dns_refresh_rate()));
    cluster.dns_lookup_family = lookup_family(view).into();
    cluster.respect_dns_ttl = true;
    Some(())
}

fn lookup_family(view: &ProxyView<'_>) -> pb_cluster::cluster::DnsLookupFamily {
    use pb_cluster::cluster::DnsLookupFamily;
    let has = |v6: bool| view.proxy.addresses.iter().any(|address| address.is_ipv6() == v6);
    match (has(false), has(true)) {
        (true, true) => DnsLookupFamily::All,
        (false, true) => DnsLookupFamily::V6Only,
        (_, false) => DnsLookupFamily::V4Only,
    }
}

/// Returns the metadata of a cluster: the labels of its metrics, and the object that configures it.
fn metadata(view: &ProxyView<'_>, target: Target<'_>, offers: bool) -> core::Metadata {
    let Target { service, port, subset } = target;
    let of_service = pb::structure([
        ("host", pb::text(&service.hostname)),
        ("name", pb::text(&service.name)),
        ("namespace", pb::text(&service.namespace)),
    ]);
    let mut istio = pb::structure([
        ("services", pb::list(vec![pb::nested(of_service)])),
        ("default_original_port", pb::number(port.number.into())),
    ]);
    if !subset.is_empty() {
        istio.fields.insert("subset".to_owned(), pb::text(subset));
    }
    if offers {
        istio.fields.insert(alpn::METADATA_KEY.to_owned(), alpn::offers());
    }
    if let Some(config) = view.destination_rule_path(&service.hostname) {
        istio.fields.insert("config".to_owned(), pb::text(config));
    }
    pb::metadata([("istio", istio)])
}
