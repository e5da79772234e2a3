//! Services and their endpoints: the common form of all sources, read by `translate`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

/// A fully qualified host name in lower case: `reviews.default.svc.cluster.local`, `api.example.com`,
/// or a wildcard with a leading `*.`.
pub type Hostname = String;

/// The application protocol of a port, from `appProtocol` or from the port's name.
///
/// Source: Istio, "Protocol Selection".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Protocol {
    /// HTTP/1.1; upgraded to the client's protocol if the port is shared.
    Http,
    /// HTTP/2 without TLS.
    Http2,
    /// gRPC over HTTP/2.
    Grpc,
    /// gRPC-Web over HTTP/1.1 or HTTP/2.
    GrpcWeb,
    /// TLS that carries HTTP; passed through and routed by SNI.
    Https,
    /// TLS routed by SNI.
    Tls,
    /// Any TCP protocol.
    Tcp,
    /// Datagrams; not proxied.
    Udp,
    /// MongoDB wire protocol, treated as TCP.
    Mongo,
    /// MySQL wire protocol, treated as TCP.
    MySql,
    /// Redis wire protocol, treated as TCP.
    Redis,
    /// Undeclared: detected from the first bytes of a connection.
    Auto,
}

impl Protocol {
    /// Returns true for HTTP/1, HTTP/2 and gRPC, which the proxy can read.
    #[must_use]
    pub fn is_http(self) -> bool {
        matches!(self, Self::Http | Self::Http2 | Self::Grpc | Self::GrpcWeb)
    }

    /// Returns true for TLS that the proxy passes through.
    #[must_use]
    pub fn is_tls(self) -> bool {
        matches!(self, Self::Https | Self::Tls)
    }
}

/// A port of a [`Service`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePort {
    /// Name, unique in the service.
    pub name: String,
    /// Port number that clients use, 1 to 65535.
    pub number: u16,
    /// Port of the endpoints if it differs from `number`, for endpoints that do not set their own.
    pub target_port: Option<u16>,
    pub protocol: Protocol,
}

/// Discovery of a service's endpoints (Istio `ServiceEntry.resolution`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Resolution {
    /// Connections go to their original destination address.
    None,
    /// Known endpoints.
    Static,
    /// Every address that DNS returns.
    Dns,
    /// A single address that DNS returns, chosen for each connection.
    DnsRoundRobin,
    /// DNS lookup of the host of each request.
    DynamicDns,
}

/// Location of a service relative to the mesh (Istio `ServiceEntry.location`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Location {
    /// Outside the mesh: no automatic mTLS and no identity check.
    External,
    /// Inside the mesh.
    Internal,
}

/// Preference of clients for nearby endpoints (annotation `networking.istio.io/traffic-distribution`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TrafficDistribution {
    /// No preference.
    #[default]
    Any,
    /// Endpoints in the client's network, region, zone and subzone.
    PreferSameZone,
    /// Like `PreferSameZone`, with endpoints on the client's node first.
    PreferSameNode,
}

impl TrafficDistribution {
    /// Name of the annotation.
    pub const ANNOTATION: &'static str = "networking.istio.io/traffic-distribution";

    /// Parses the value of the annotation, ignoring case.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.to_ascii_lowercase().as_str() {
            "any" => Some(Self::Any),
            "preferclose" | "prefersamezone" => Some(Self::PreferSameZone),
            "prefersamenode" => Some(Self::PreferSameNode),
            _ => None,
        }
    }
}

/// Origin of a service, its endpoints or an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SourceId {
    /// A `ServiceEntry` or `WorkloadEntry` in the mesh configuration.
    Config,
    /// A workload registered by its agent.
    Workload,
    /// A Kubernetes cluster, by cluster ID.
    Kubernetes(String),
    /// A Consul datacenter, as `cluster/datacenter`.
    Consul(String),
    /// A folder of configuration files, by name.
    File(String),
}

/// A service of the mesh, without its endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Host name that clients use.
    pub hostname: Hostname,
    /// Short name for labels and metrics: the first label of a host in the mesh's domain, otherwise the whole
    /// host.
    pub name: String,
    /// Namespace of the declaring object.
    pub namespace: String,
    /// Ports in the order of declaration.
    pub ports: Vec<ServicePort>,
    /// Declared virtual addresses: IP addresses or CIDR ranges.
    pub addresses: Vec<String>,
    /// Stable index, unique among services, from which automatic addresses are derived: 240.240.0.0/16 +
    /// index (Istio's range), and the loopback range for proxies without traffic capture.
    pub vip_index: u32,
    pub resolution: Resolution,
    pub location: Location,
    /// Namespaces that can see the service: `*`, `.`, `~` or names, like Istio's `exportTo`. Never empty.
    pub export_to: Vec<String>,
    /// Subject alternative names that are accepted from servers in addition to the endpoints' identities.
    pub subject_alt_names: Vec<String>,
    /// Endpoint preference for clients without one in a `DestinationRule`.
    pub traffic_distribution: TrafficDistribution,
    pub labels: BTreeMap<String, String>,
    /// Creation time of the declaring object in seconds since 1970. The oldest declaration wins conflicts.
    pub created: i64,
    pub source: SourceId,
    /// Properties that only Kubernetes services have.
    pub kubernetes: Option<Box<KubernetesService>>,
}

impl Service {
    /// Returns the host for which this service is another name (Kubernetes type `ExternalName`).
    #[must_use]
    pub fn external_name(&self) -> Option<&str> {
        self.kubernetes.as_ref()?.external_name.as_deref()
    }

    /// Returns the addresses that a Kubernetes cluster assigned to the service, if the cluster has it.
    #[must_use]
    pub fn cluster_addresses(&self, cluster: &str) -> Option<&[String]> {
        self.kubernetes.as_ref()?.clusters.get(cluster).map(Vec::as_slice)
    }
}

/// Properties of a Kubernetes service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubernetesService {
    /// Selector of the service. Besides pods, it selects `WorkloadEntry` objects and machines.
    pub selector: BTreeMap<String, String>,
    /// Named target ports, by the name of the service port.
    pub target_port_names: BTreeMap<String, String>,
    /// Target of a service of type `ExternalName`, which has no ports or endpoints of its own.
    pub external_name: Option<Hostname>,
    /// Hosts of the service in clusters whose domain is not that of the mesh.
    pub aliases: BTreeSet<Hostname>,
    /// Host of a Consul service whose instances are endpoints of this service, too.
    pub consul_host: Option<Hostname>,
    /// Keeps the service out of the export to Consul.
    pub no_consul_export: bool,
    /// Restricts pods to endpoints on their own node (`internalTrafficPolicy: Local`).
    pub node_local: bool,
    /// Every pod is an endpoint twice, with an IPv4 and with an IPv6 address.
    pub dual_stack: bool,
    /// Cluster IPs by the clusters that have the service. Derived when declarations are merged.
    pub clusters: BTreeMap<String, Vec<String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Locality {
    /// Region, for example a data center.
    pub region: String,
    pub zone: String,
    /// Part of a zone, for example a rack.
    pub subzone: String,
}

impl Locality {
    /// Parses `region/zone/subzone`; missing parts are empty.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut parts = text.splitn(3, '/').map(str::to_owned);
        let mut next = || parts.next().unwrap_or_default();
        Self { region: next(), zone: next(), subzone: next() }
    }
}

impl fmt::Display for Locality {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.zone.is_empty(), self.subzone.is_empty()) {
            (_, false) => write!(f, "{}/{}/{}", self.region, self.zone, self.subzone),
            (false, true) => write!(f, "{}/{}", self.region, self.zone),
            (true, true) => f.write_str(&self.region),
        }
    }
}

/// Health of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Health {
    /// Receives traffic.
    Healthy,
    /// Receives no traffic.
    Unhealthy,
    /// Finishes existing requests and receives no new ones.
    Draining,
}

/// Use of mTLS by an endpoint (label `security.istio.io/tlsMode`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TlsMode {
    /// mTLS with SPIFFE identities, terminated by the endpoint's proxy.
    Istio,
    /// Plain text.
    Disabled,
}

/// An address that serves one or more ports of a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Endpoint {
    /// IP address, DNS name, or `unix:///path`.
    pub address: String,
    /// Endpoint port by service port name, if it differs from the service's own. 0 if the endpoint does not
    /// serve the port.
    pub ports: BTreeMap<String, u16>,
    /// Load balancing weight, at least 1.
    pub weight: u32,
    pub locality: Locality,
    /// Network from which the endpoint is reachable; empty for the default network.
    pub network: String,
    /// Labels of the workload, used for subsets and telemetry.
    pub labels: BTreeMap<String, String>,
    /// Name of the workload, used for telemetry.
    pub workload: String,
    pub namespace: String,
    /// Cluster ID of the source.
    pub cluster: String,
    /// Service account, which determines the expected SPIFFE identity; empty if there is none.
    pub service_account: String,
    pub tls_mode: TlsMode,
    pub health: Health,
}

impl Endpoint {
    /// Label with the Kubernetes node of a pod.
    pub const NODE_LABEL: &'static str = "kubernetes.io/hostname";
    /// Label with the name of a pod.
    pub const POD_LABEL: &'static str = "mesh.istio.io/pod";
    /// Label with the DNS label of a pod within its headless service.
    pub const HOSTNAME_LABEL: &'static str = "mesh.istio.io/hostname";

    /// Returns the endpoint's port for a port of its service, or `None` if it does not serve that port.
    #[must_use]
    pub fn port(&self, port: &ServicePort) -> Option<u16> {
        let own = self.ports.get(&port.name).copied();
        Some(own.or(port.target_port).unwrap_or(port.number)).filter(|port| *port != 0)
    }
}
