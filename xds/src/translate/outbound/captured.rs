//! Listeners for captured calls. All calls arrive at one port, and their original destination selects the
//! listener. So services with the same port share a listener.

use std::collections::{BTreeMap, BTreeSet};

use envoy_types::pb::envoy::config::core::v3::TrafficDirection;
use envoy_types::pb::envoy::config::listener::v3 as pb_listener;
use ipnet::IpNet;
use registry::model::service::{Location, Protocol, Resolution, Service, ServicePort};

use super::super::listener::{self, inspectors, tcp_proxy};
use super::super::view::ProxyView;
use super::super::{names, pb};
use super::route::RouteTable;
use super::tcp::ChainMatch;
use super::view::OutboundView;
use super::{http, tcp};
use crate::proxy::Interception;

/// A captured listener to which services are being added.
#[derive(Default)]
struct CapturedListener {
    /// Route table for connections that are detected as HTTP.
    http: Option<RouteTable>,
    /// Chains for all other connections. The first match of an address or name wins.
    tcp_chains: Vec<pb_listener::FilterChain>,
}

/// Host and port of a captured listener, which also determine the order of listeners.
type BindAddress = (String, u16);

/// Returns the listeners, without those whose names are `taken`, and the route tables to which they refer.
pub(super) fn listeners(
    outbound: &OutboundView<'_>,
    taken: &BTreeSet<String>,
) -> (Vec<pb_listener::Listener>, BTreeSet<RouteTable>) {
    let view = outbound.view;
    let own = [view.mesh.outbound_port(), view.mesh.inbound_port()];
    let mut listeners: BTreeMap<BindAddress, CapturedListener> = BTreeMap::new();
    for service in &view.services {
        for port in service.ports.iter().filter(|p| p.protocol != Protocol::Udp && !own.contains(&p.number)) {
            if port.protocol.is_http() {
                let key = (listener::wildcard_host(view).to_owned(), port.number);
                listeners.entry(key).or_default().http = Some(RouteTable::Port(port.number));
            } else {
                add_tcp_port(outbound, &mut listeners, service, port);
            }
        }
    }
    listeners.retain(|(host, port), _| !taken.contains(&format!("{host}_{port}")));
    let tables = listeners.values().filter_map(|listener| listener.http.clone()).collect();
    let mut out = vec![virtual_outbound(outbound)];
    out.extend(listeners.into_iter().map(|(key, parts)| listener(outbound, key, parts)));
    (out, tables)
}

/// Adds a port that does not, or may not, carry HTTP.
///
/// Its listener is bound to the addresses of the service. A service without addresses is added to the
/// listener on the wildcard address, where address blocks and server names distinguish services.
///
/// Only applications that use the DNS of the mesh know automatic addresses. So TLS is matched by its server
/// name as well. Other traffic to external services is matched by the port alone, unless the application is
/// known to use this DNS; the port then belongs to the oldest service.
fn add_tcp_port(
    outbound: &OutboundView<'_>,
    listeners: &mut BTreeMap<BindAddress, CapturedListener>,
    service: &Service,
    port: &ServicePort,
) {
    let view = outbound.view;
    let mut addresses = names::service_addresses(service, &view.proxy.cluster);
    if addresses.is_empty() && service.resolution == Resolution::None {
        // Headless: clients call the workloads directly.
        let endpoints = view.endpoints(service);
        addresses = endpoints.iter().filter_map(|endpoint| pb::parse_net(&endpoint.address)).collect();
    }
    let external = service.location == Location::External;
    let called_elsewhere = service.addresses.is_empty()
        && (port.protocol.is_tls() || (external && *outbound.interception == Interception::Captured));
    let bound = !(addresses.is_empty() || called_elsewhere);
    let addresses = reachable(view, addresses);
    let (single, blocks): (Vec<IpNet>, Vec<IpNet>) =
        addresses.into_iter().partition(|net| net.prefix_len() == net.max_prefix_len());
    for address in &single {
        let listener = listeners.entry((address.addr().to_string(), port.number)).or_default();
        if !listener.tcp_chains.is_empty() {
            continue; // an older service has this address and port
        }
        listener.tcp_chains = tcp::chains(outbound, service, port, &ChainMatch::default());
        if port.protocol == Protocol::Auto {
            listener.http = Some(RouteTable::Service(service.hostname.clone(), port.number));
        }
    }
    if blocks.is_empty() && bound {
        return;
    }
    let server_names =
        if port.protocol.is_tls() { view.hosts_of(service).map(str::to_owned).collect() } else { Vec::new() };
    let base = ChainMatch { destinations: blocks, server_names };
    let listener = listeners.entry((listener::wildcard_host(view).to_owned(), port.number)).or_default();
    listener.tcp_chains.extend(tcp::chains(outbound, service, port, &base));
    if port.protocol == Protocol::Auto {
        listener.http = Some(RouteTable::Port(port.number));
    }
}

/// Returns the addresses in the address families of the proxy.
fn reachable(view: &ProxyView<'_>, addresses: Vec<IpNet>) -> Vec<IpNet> {
    let has = |v6: bool| view.proxy.addresses.iter().any(|address| address.is_ipv6() == v6);
    addresses.into_iter().filter(|net| has(net.addr().is_ipv6())).collect()
}

fn listener(
    outbound: &OutboundView<'_>,
    (host, port): BindAddress,
    parts: CapturedListener,
) -> pb_listener::Listener {
    let view = outbound.view;
    let name = format!("{host}_{port}");
    let on_wildcard = host == listener::wildcard_host(view);
    let tcp_chains = tcp::distinct(parts.tcp_chains);
    let needs_tls = parts.http.is_some() || tcp_chains.iter().any(tcp::has_server_names);
    let mut listener_filters = Vec::new();
    if needs_tls {
        listener_filters.push(inspectors::tls(None));
    }
    if parts.http.is_some() {
        listener_filters.push(inspectors::http(None));
    }
    let open = tcp_chains.iter().all(|chain| chain.filter_chain_match.is_some());
    let mut filter_chains: Vec<pb_listener::FilterChain> =
        parts.http.iter().map(|table| http::sniffed_chain(outbound, &name, table)).collect();
    filter_chains.extend(tcp_chains);
    pb_listener::Listener {
        address: Some(pb::socket_address(&host, port)),
        additional_addresses: if on_wildcard {
            listener::additional_wildcard_address(view, port)
        } else {
            Vec::new()
        },
        filter_chains,
        default_filter_chain: (open && on_wildcard)
            .then(|| fallback_chain(outbound, "PassthroughFilterChain")),
        listener_filters,
        bind_to_port: pb::boolv(false),
        name,
        ..listener::common(view, TrafficDirection::Outbound)
    }
}

/// Returns the chain for unknown destinations. It forwards to the original destination, if that is allowed.
fn fallback_chain(outbound: &OutboundView<'_>, name: &str) -> pb_listener::FilterChain {
    pb_listener::FilterChain {
        name: name.to_owned(),
        filters: vec![tcp_proxy::to_cluster(&outbound.unknown_destinations, outbound.access_log.clone())],
        ..Default::default()
    }
}

fn virtual_outbound(outbound: &OutboundView<'_>) -> pb_listener::Listener {
    let view = outbound.view;
    let port = view.mesh.outbound_port();
    pb_listener::Listener {
        name: names::VIRTUAL_OUTBOUND.to_owned(),
        address: Some(listener::wildcard_address(view, port)),
        additional_addresses: listener::additional_wildcard_address(view, port),
        use_original_dst: pb::boolv(true),
        filter_chains: vec![
            listener::blackhole_chain("virtualOutbound-trap", port),
            fallback_chain(outbound, "virtualOutbound-catchall-tcp"),
        ],
        traffic_direction: TrafficDirection::Outbound.into(),
        ..Default::default()
    }
}
