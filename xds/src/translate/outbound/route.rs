//! Route configurations for the HTTP requests of the application.

use std::collections::BTreeSet;
use std::time::Duration;

use envoy_types::pb::envoy::config::route::v3 as route;
use envoy_types::pb::envoy::config::route::v3::route_action::ClusterSpecifier;
use registry::host;
use registry::model::service::{Protocol, Resolution, Service};

use super::super::route::{self as routes, matching};
use super::super::view::ProxyView;
use super::super::{http, names, pb};
use super::view::OutboundView;

/// Maximum size of the body of a direct response.
const MAX_DIRECT_RESPONSE: u32 = 1 << 20;
/// Port on which hosts without a service may be routed.
const DEFAULT_HTTP_PORT: u16 = 80;

/// Key of a route configuration, which determines its services.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RouteTable {
    /// The services on a port.
    Port(u16),
    /// A single service, on a port whose protocol is detected from the first bytes.
    Service(String, u16),
    /// The services of a listener that the egress section of a `Sidecar` binds.
    Egress {
        /// Name of the listener.
        name: String,
        /// Index of the listener in [`OutboundView::egress`].
        listener: usize,
        /// Port of the services. `None` for all ports, if requests contain the port.
        port: Option<u16>,
    },
}

impl RouteTable {
    /// Returns the name by which listeners refer to the route configuration.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Port(port) => port.to_string(),
            Self::Service(host, port) => format!("{host}:{port}"),
            Self::Egress { name, .. } => name.clone(),
        }
    }

    /// Returns the ports of its services.
    fn ports(&self, outbound: &OutboundView<'_>) -> BTreeSet<u16> {
        match self {
            Self::Port(port) | Self::Service(_, port) | Self::Egress { port: Some(port), .. } => {
                BTreeSet::from([*port])
            }
            Self::Egress { port: None, .. } => {
                let all = outbound.view.services.iter().flat_map(|service| &service.ports);
                let http = all.filter(|port| is_http(port.protocol)).map(|port| port.number);
                http.chain([DEFAULT_HTTP_PORT]).collect()
            }
        }
    }

    /// Returns whether requests contain the port of the service, as requests to an HTTP proxy do.
    fn takes_port_from_request(&self) -> bool {
        matches!(self, Self::Egress { port: None, .. })
    }

    fn holds(&self, outbound: &OutboundView<'_>, service: &Service, port: u16) -> bool {
        let serves = || service.ports.iter().any(|p| p.number == port && is_http(p.protocol));
        match self {
            Self::Port(_) => serves(),
            Self::Service(host, _) => service.hostname == *host,
            Self::Egress { listener, .. } => {
                serves() && outbound.egress.get(*listener).is_some_and(|egress| egress.imports(service))
            }
        }
    }
}

fn is_http(protocol: Protocol) -> bool {
    protocol.is_http() || protocol == Protocol::Auto
}

/// Builds a route configuration.
pub(super) fn configuration(outbound: &OutboundView<'_>, table: &RouteTable) -> route::RouteConfiguration {
    let view = outbound.view;
    let mut taken = BTreeSet::new();
    let mut virtual_hosts: Vec<route::VirtualHost> = Vec::new();
    for port in table.ports(outbound) {
        let mut domains =
            Domains { taken: &mut taken, port: table.takes_port_from_request().then_some(port) };
        let services: Vec<&Service> =
            view.services.iter().map(|s| &**s).filter(|s| table.holds(outbound, s, port)).collect();
        virtual_hosts.extend(services.iter().filter_map(|s| virtual_host(outbound, s, port, &mut domains)));
        if !matches!(table, RouteTable::Service(..)) {
            virtual_hosts.extend(external_hosts(view, &services, port, &mut domains));
        }
    }
    if let (RouteTable::Service(..), [only]) = (table, virtual_hosts.as_mut_slice()) {
        // The request was sent to the address of the service, so it is for this service, whatever its host.
        only.domains = vec!["*".to_owned()];
        taken.insert("*".to_owned());
    }
    let captured = outbound.interception.is_captured() && !matches!(table, RouteTable::Egress { .. });
    virtual_hosts.extend((!taken.contains("*")).then(|| catch_all(outbound, captured)));
    if http::is_disabled(http::proxy_headers(view.mesh).attempt_count.as_ref()) {
        virtual_hosts.iter_mut().for_each(|host| host.include_request_attempt_count = false);
    }
    route::RouteConfiguration {
        name: table.name(),
        virtual_hosts,
        validate_clusters: pb::boolv(false),
        max_direct_response_body_size_bytes: pb::u32v(MAX_DIRECT_RESPONSE),
        ignore_port_in_host_matching: !table.takes_port_from_request(),
        ..Default::default()
    }
}

/// Domains of a route configuration. Each belongs to one virtual host.
struct Domains<'a> {
    /// Domains that are already in use, in lower case.
    taken: &'a mut BTreeSet<String>,
    /// Port that requests contain. Only the default port may be omitted.
    port: Option<u16>,
}

impl Domains<'_> {
    /// Takes the domains for these names, without those that another virtual host has.
    fn take(&mut self, names: Vec<String>) -> Vec<String> {
        let mut out = match self.port {
            None => names,
            Some(port) => {
                let with_port = names.iter().map(|name| format!("{name}:{port}")).collect();
                if port == DEFAULT_HTTP_PORT { [names, with_port].concat() } else { with_port }
            }
        };
        out.retain(|domain| self.taken.insert(domain.to_ascii_lowercase()));
        out
    }
}

/// Builds the virtual host of a service. `None` if others have all its domains already.
fn virtual_host(
    outbound: &OutboundView<'_>,
    service: &Service,
    port: u16,
    free: &mut Domains<'_>,
) -> Option<route::VirtualHost> {
    let view = outbound.view;
    let with_short_forms = |host| names::domains(host, &view.proxy.namespace, view.snapshot.domain_suffix());
    let mut domains: Vec<String> = view.hosts_of(service).flat_map(with_short_forms).collect();
    if service.kubernetes.is_some() && service.resolution == Resolution::None {
        // Clients of a headless service call its pods by name or by address.
        let of_pods: Vec<String> = domains.iter().map(|domain| format!("*.{domain}")).collect();
        domains.extend(of_pods);
        domains.extend(view.endpoints(service).iter().filter_map(|e| e.address.parse().ok()).map(domain_of));
    }
    domains.extend(names::service_addresses(service, &view.proxy.cluster).into_iter().filter_map(|net| {
        let whole = net.prefix_len() == net.max_prefix_len();
        whole.then(|| domain_of(net.addr()))
    }));
    let explicit = names::explicit_address(outbound.interception, service);
    domains.extend(explicit.map(|address| address.to_string()));
    let domains = free.take(domains);
    if domains.is_empty() {
        return None;
    }
    let routes = view
        .routing
        .for_service(&service.hostname)
        .map(|rule| routes::for_rule(view, rule, port))
        .find(|routes| !routes.is_empty())
        .unwrap_or_else(|| vec![routes::default_route(view, service, port)]);
    Some(named_host(&service.hostname, port, domains, routes))
}

fn domain_of(address: std::net::IpAddr) -> String {
    if address.is_ipv6() { format!("[{address}]") } else { address.to_string() }
}

fn named_host(host: &str, port: u16, domains: Vec<String>, routes: Vec<route::Route>) -> route::VirtualHost {
    route::VirtualHost {
        name: format!("{host}:{port}"),
        domains,
        routes,
        include_request_attempt_count: true,
        ..Default::default()
    }
}

/// Builds the virtual hosts for hosts that only `VirtualService`s define on this port. Aliases of a service
/// are routed on the ports of the service, and others on the default port.
fn external_hosts(
    view: &ProxyView<'_>,
    services: &[&Service],
    port: u16,
    free: &mut Domains<'_>,
) -> Vec<route::VirtualHost> {
    let exact: BTreeSet<&str> = services.iter().map(|service| service.hostname.as_str()).collect();
    let is_service = |host: &String| {
        exact.contains(host.as_str())
            || (host.starts_with('*') && exact.iter().any(|service| host::covers(host, service)))
    };
    let mut out = Vec::new();
    for rule in view.routing.all().iter().filter(|rule| !rule.spec.http.is_empty()) {
        let (of_services, others): (Vec<&String>, Vec<&String>) =
            rule.spec.hosts.iter().partition(|host| is_service(host));
        if others.is_empty() || (of_services.is_empty() && port != DEFAULT_HTTP_PORT) {
            continue;
        }
        let routes = routes::for_rule(view, rule, port);
        if routes.is_empty() {
            continue;
        }
        for host in others {
            let domains =
                free.take(names::domains(host, &view.proxy.namespace, view.snapshot.domain_suffix()));
            if !domains.is_empty() {
                out.push(named_host(host, port, domains, routes.clone()));
            }
        }
    }
    out
}

/// Returns the virtual host for unknown hosts. Requests are forwarded if the mesh allows it, and otherwise
/// answered with 502.
///
/// Only captured requests have an original destination to which they can be forwarded.
fn catch_all(outbound: &OutboundView<'_>, captured: bool) -> route::VirtualHost {
    let cluster = outbound.unknown_destinations.as_str();
    let (name, action) = if cluster != names::BLACKHOLE && (captured || cluster != names::PASSTHROUGH) {
        let cluster = ClusterSpecifier::Cluster(cluster.to_owned());
        ("allow_any", route::route::Action::Route(routes::simple_action(cluster, Duration::ZERO)))
    } else {
        let refuse = route::DirectResponseAction { status: 502, ..Default::default() };
        ("block_all", route::route::Action::DirectResponse(refuse))
    };
    route::VirtualHost {
        name: name.to_owned(),
        domains: vec!["*".to_owned()],
        routes: vec![route::Route {
            name: name.to_owned(),
            r#match: Some(matching::route_match(None)),
            action: Some(action),
            ..Default::default()
        }],
        include_request_attempt_count: true,
        ..Default::default()
    }
}
