//! Names and addresses on which proxies, dashboards and filters rely. They are exactly those of Istio.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use registry::model::service::{Resolution, Service};

use crate::proxy::Interception;

/// Cluster for traffic to unknown destinations, if it is allowed.
pub const PASSTHROUGH: &str = "PassthroughCluster";
/// Cluster without endpoints, for traffic that must be dropped.
pub const BLACKHOLE: &str = "BlackHoleCluster";
/// Cluster for captured traffic to undeclared ports of the workload.
pub const INBOUND_PASSTHROUGH: &str = "InboundPassthroughCluster";
/// Listener for captured outbound connections.
pub const VIRTUAL_OUTBOUND: &str = "virtualOutbound";
/// Listener for captured inbound connections.
pub const VIRTUAL_INBOUND: &str = "virtualInbound";
/// Port of [`VIRTUAL_OUTBOUND`].
pub const OUTBOUND_PORT: u16 = 15001;
/// Port of [`VIRTUAL_INBOUND`].
pub const INBOUND_PORT: u16 = 15006;

/// Offset of the first service address in a loopback block. Lower addresses belong to the workload itself.
const FIRST_SERVICE: u32 = 256;

/// Returns the name of the cluster for a port (and subset) of a host.
#[must_use]
pub fn outbound_cluster(port: u16, subset: &str, host: &str) -> String {
    format!("outbound|{port}|{subset}|{host}")
}

/// Returns the name of the cluster for a port of the proxy's own application.
#[must_use]
pub fn inbound_cluster(port: u16) -> String {
    format!("inbound|{port}||")
}

/// Returns the server name that one proxy sends to another.
#[must_use]
pub fn sni(port: u16, subset: &str, host: &str) -> String {
    format!("outbound_.{port}_.{subset}_.{host}")
}

/// Splits the name of an outbound cluster into port, subset and host.
#[must_use]
pub fn parse_outbound_cluster(name: &str) -> Option<(u16, &str, &str)> {
    let mut parts = name.strip_prefix("outbound|")?.splitn(3, '|');
    Some((parts.next()?.parse().ok()?, parts.next()?, parts.next()?))
}

/// Returns the addresses at which clients in `cluster` call a service: the declared ones, or else the
/// automatic ones. Cluster IPs only hold in their own Kubernetes cluster.
///
/// Source: Istio, "ServiceEntry address allocation".
#[must_use]
pub fn service_addresses(service: &Service, cluster: &str) -> Vec<IpNet> {
    let declared = match service.kubernetes {
        Some(_) => service.cluster_addresses(cluster).unwrap_or_default(),
        None => service.addresses.as_slice(),
    };
    let declared: Vec<IpNet> = declared.iter().filter_map(|address| super::pb::parse_net(address)).collect();
    if declared.is_empty() && allocates(service) { automatic_addresses(service.vip_index) } else { declared }
}

fn allocates(service: &Service) -> bool {
    service.resolution != Resolution::None
        && !service.hostname.starts_with('*')
        && service.labels.get("networking.istio.io/enable-autoallocate-ip").is_none_or(|v| v != "false")
}

/// Returns addresses in 240.240.0.0/16 and 2001:2::/48, counted from one. An index beyond the IPv4 range has
/// no IPv4 address.
fn automatic_addresses(index: u32) -> Vec<IpNet> {
    let number = index.saturating_add(1);
    let v4 = (number < 0xffff)
        .then(|| IpNet::from(IpAddr::V4(Ipv4Addr::from(u32::from(Ipv4Addr::new(240, 240, 0, 0)) + number))));
    let base = u128::from(Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, 0));
    let v6 = IpNet::from(IpAddr::V6(Ipv6Addr::from(base + u128::from(number))));
    v4.into_iter().chain([v6]).collect()
}

/// Returns the loopback address at which the proxy's application reaches a service in explicit mode.
#[must_use]
pub fn explicit_address(interception: &Interception, service: &Service) -> Option<Ipv4Addr> {
    let Interception::Explicit { base, prefix } = interception else { return None };
    block_address(*base, *prefix, service.vip_index)
}

/// Returns the address in a loopback block for the service with this index, if the block is large enough.
#[must_use]
pub fn block_address(base: Ipv4Addr, prefix: u8, vip_index: u32) -> Option<Ipv4Addr> {
    let size = 1_u32.checked_shl(32_u32.saturating_sub(prefix.into()))?;
    let offset = FIRST_SERVICE.checked_add(vip_index)?;
    (offset < size).then(|| Ipv4Addr::from(u32::from(base).saturating_add(offset)))
}

/// Returns the names under which a client in `namespace` may call a host over HTTP.
///
/// Hosts in the domain of the mesh have Kubernetes short forms, relative to the client's namespace.
#[must_use]
pub fn domains(host: &str, namespace: &str, domain_suffix: &str) -> Vec<String> {
    let mut out = vec![host.to_owned()];
    let Some(short) = host.strip_suffix(domain_suffix).and_then(|rest| rest.strip_suffix(".svc.")) else {
        return out;
    };
    let mut parts = short.rsplitn(2, '.');
    if let (Some(service_namespace), Some(name)) = (parts.next(), parts.next()) {
        if service_namespace == namespace && !name.starts_with('*') {
            out.push(name.to_owned());
        }
        out.push(short.to_owned());
        out.push(format!("{short}.svc"));
    }
    out
}

/// Returns the canonical service name of a workload, for telemetry (Istio, "Canonical Service").
#[must_use]
pub fn canonical_name<'a>(labels: &'a BTreeMap<String, String>, workload: &'a str) -> &'a str {
    first_label(labels, &["service.istio.io/canonical-name", "app.kubernetes.io/name", "app"])
        .unwrap_or(workload)
}

/// Returns the canonical revision of a workload, for telemetry.
#[must_use]
pub fn canonical_revision(labels: &BTreeMap<String, String>) -> &str {
    first_label(labels, &["service.istio.io/canonical-revision", "app.kubernetes.io/version", "version"])
        .unwrap_or("latest")
}

fn first_label<'a>(labels: &'a BTreeMap<String, String>, keys: &[&str]) -> Option<&'a str> {
    keys.iter().find_map(|key| labels.get(*key)).map(String::as_str).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_are_relative_to_the_clients_namespace() {
        let of = |namespace| domains("reviews.default.svc.cluster.local", namespace, "cluster.local");
        let full = "reviews.default.svc.cluster.local";
        assert_eq!(of("default"), [full, "reviews", "reviews.default", "reviews.default.svc"]);
        assert_eq!(of("shop"), [full, "reviews.default", "reviews.default.svc"]);
        assert_eq!(domains("api.example.com", "default", "cluster.local"), ["api.example.com"]);
    }

    #[test]
    fn automatic_addresses_stay_in_their_range() {
        let last = automatic_addresses(65_533);
        assert_eq!(last.first().map(ToString::to_string).as_deref(), Some("240.240.255.254/32"));
        assert_eq!(automatic_addresses(70_000).len(), 1);
    }

    #[test]
    fn cluster_names_parse_back() {
        assert_eq!(parse_outbound_cluster("outbound|80|v1|a.b"), Some((80, "v1", "a.b")));
        assert_eq!(parse_outbound_cluster("inbound|80||"), None);
    }
}
