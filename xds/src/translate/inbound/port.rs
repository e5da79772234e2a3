//! Ports that the application of a sidecar serves.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use registry::config::Object;
use registry::model::service::{
    Location, Protocol, Resolution, Service, ServicePort, SourceId, TrafficDistribution,
};
use registry::model::traffic::{CaptureMode, ConnectionPoolSettings, IstioIngressListener, Sidecar};

use super::super::view::ProxyView;
use crate::proxy::Proxy;

/// A port that the application serves.
#[derive(Debug, Clone)]
pub(super) struct InboundPort {
    /// Service through which the port is called.
    pub(super) service: Arc<Service>,
    /// Port of the service.
    pub(super) port: ServicePort,
    pub(super) workload_port: u16,
    /// Address of the application, if a `Sidecar` sets it.
    pub(super) endpoint: Option<ApplicationEndpoint>,
    /// Addresses on which the proxy listens for this port, besides the listener for captured connections.
    pub(super) bind_addresses: Vec<IpAddr>,
    /// Connection pool settings that a `Sidecar` sets for this port or for all.
    pub(super) pool: Option<ConnectionPoolSettings>,
}

impl InboundPort {
    /// Returns the name of the listener for this port on an address.
    pub(super) fn listener_name(&self, address: IpAddr) -> String {
        format!("{address}_{}", self.workload_port)
    }
}

/// Address of an application (Istio `Sidecar`, `ingress.defaultEndpoint`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ApplicationEndpoint {
    /// A loopback address of either family.
    Loopback(SocketAddr),
    /// A port on the workload's own address.
    Own(u16),
    /// The path of a Unix socket.
    Socket(String),
}

impl ApplicationEndpoint {
    fn parse(text: &str) -> Option<Self> {
        if let Some(path) = text.strip_prefix("unix://") {
            return Some(Self::Socket(path.to_owned()));
        }
        let (host, port) = text.rsplit_once(':')?;
        let port = port.parse().ok()?;
        match host {
            "0.0.0.0" | "[::]" => Some(Self::Own(port)),
            "[::1]" => Some(Self::Loopback((Ipv6Addr::LOCALHOST, port).into())),
            _ => Some(Self::Loopback((Ipv4Addr::LOCALHOST, port).into())),
        }
    }
}

/// Returns the ports that the application serves, one entry per workload port, in the order of ports. They are
/// those of the `Sidecar`'s ingress, or else those of the services in front of the application.
pub(super) fn ports(view: &ProxyView<'_>, is_captured: bool) -> Vec<InboundPort> {
    let proxy = view.proxy;
    let served = view.snapshot.inbound_services(&proxy.namespace, &proxy.addresses, &proxy.labels);
    let sidecar = view.snapshot.sidecar_for(&proxy.namespace, &proxy.labels);
    let ports = match sidecar {
        Some((object, sidecar)) if !sidecar.ingress.is_empty() => {
            ingress_ports(proxy, is_captured, (object, sidecar), &served)
        }
        Some(_) | None => served
            .into_iter()
            .map(|(service, port, workload_port)| InboundPort {
                service,
                port,
                workload_port,
                endpoint: None,
                bind_addresses: if is_captured { Vec::new() } else { proxy.addresses.clone() },
                pool: None,
            })
            .collect(),
    };
    let pool_of_all = sidecar.and_then(|(_, sidecar)| sidecar.inbound_connection_pool.as_ref());
    let mut by_port: BTreeMap<u16, InboundPort> = BTreeMap::new();
    for mut port in ports.into_iter().filter(|port| port.port.protocol != Protocol::Udp) {
        port.pool = port.pool.or_else(|| pool_of_all.cloned());
        by_port.entry(port.workload_port).or_insert(port);
    }
    by_port.into_values().collect()
}

/// Returns the addresses on which the proxy listens for a port of a `Sidecar`'s ingress, and the address of
/// the application.
fn ingress_binding(
    proxy: &Proxy,
    is_captured: bool,
    listener: &IstioIngressListener,
    port: u16,
) -> (Vec<IpAddr>, Option<ApplicationEndpoint>) {
    let endpoint = ApplicationEndpoint::parse(&listener.default_endpoint);
    if is_captured && listener.capture_mode != CaptureMode::None {
        return (Vec::new(), endpoint);
    }
    let addresses =
        listener.bind.parse::<IpAddr>().map_or_else(|_| proxy.addresses.clone(), |bind| vec![bind]);
    // The original destination of the connection is the proxy itself.
    let beside = is_captured.then(|| ApplicationEndpoint::Loopback((Ipv4Addr::LOCALHOST, port).into()));
    (addresses, endpoint.or(beside))
}

/// Returns the ports of a `Sidecar`'s ingress. They belong to the service in front of the workload, if any.
fn ingress_ports(
    proxy: &Proxy,
    is_captured: bool,
    (object, sidecar): (&Object, &Sidecar),
    served: &[(Arc<Service>, ServicePort, u16)],
) -> Vec<InboundPort> {
    let of = |number: u16| served.iter().find(|(_, port, own)| port.number == number || *own == number);
    sidecar
        .ingress
        .iter()
        .filter_map(|listener| {
            let port = listener.port.as_ref()?;
            let service = match of(port.number).or(served.first()) {
                Some((service, ..)) => Arc::clone(service),
                None => Arc::new(placeholder_service(object)),
            };
            let (bound, endpoint) = ingress_binding(proxy, is_captured, listener, port.number);
            Some(InboundPort {
                service,
                port: ServicePort {
                    name: port.name.clone(),
                    number: port.number,
                    target_port: None,
                    protocol: Protocol::parse(&port.name, Some(&port.protocol), port.number),
                },
                workload_port: port.number,
                endpoint,
                bind_addresses: bound,
                pool: listener.connection_pool.clone(),
            })
        })
        .collect()
}

/// Returns a placeholder for the service of a workload that has none.
fn placeholder_service(object: &Object) -> Service {
    Service {
        hostname: format!("{}.{}", object.name, object.namespace),
        name: object.name.clone(),
        namespace: object.namespace.clone(),
        ports: Vec::new(),
        addresses: Vec::new(),
        vip_index: 0,
        resolution: Resolution::Static,
        location: Location::Internal,
        export_to: vec!["~".to_owned()],
        subject_alt_names: Vec::new(),
        traffic_distribution: TrafficDistribution::default(),
        kubernetes: None,
        labels: BTreeMap::new(),
        created: object.created,
        source: SourceId::Config,
    }
}
