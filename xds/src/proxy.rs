//! A connected proxy: the properties on which its resources depend.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use ca::identity::SpiffeId;
use envoy_types::pb::envoy::config::core::v3::{self as core, Node};
use envoy_types::pb::google::protobuf::{Struct, value};
use ipnet::Ipv4Net;
use registry::merge::{DEFAULT_CLUSTER, locality_of_labels};
use registry::model::service::{Endpoint, Locality};
use registry::snapshot::Snapshot;
use registry::state::NodeKey;

/// Interception of the application's traffic (node metadata `INTERCEPTION_MODE`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Interception {
    /// Traffic is redirected to ports 15001 and 15006, and routed by its original destination.
    Captured,
    /// Like `Captured`, and the application uses the DNS of the mesh (node metadata `DNS_CAPTURE`). So it
    /// calls services without declared addresses at their automatic ones.
    CapturedWithDns,
    /// No redirection: the proxy listens on addresses of a loopback block (node metadata `LOOPBACK_BLOCK`).
    Explicit {
        /// Network address of the block.
        base: std::net::Ipv4Addr,
        /// Prefix length of the block, 8 to 24.
        prefix: u8,
    },
}

impl Interception {
    /// Returns whether traffic is redirected, so that all of it arrives at one port.
    #[must_use]
    pub fn is_captured(&self) -> bool {
        match self {
            Self::Captured | Self::CapturedWithDns => true,
            Self::Explicit { .. } => false,
        }
    }
}

/// Role of a proxy (node type). It determines which resources the proxy gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// Proxy of an application (`sidecar`). Proxyless gRPC clients have this node type, too.
    Sidecar(SidecarSettings),
}

impl Role {
    fn new(node_type: &str, metadata: &Metadata<'_>) -> Result<Self, NodeError> {
        match node_type {
            "sidecar" => Ok(Self::Sidecar(SidecarSettings {
                interception: interception(metadata)?,
                inbound_forward: inbound_forward(metadata)?,
            })),
            other => Err(NodeError::Type(other.to_owned())),
        }
    }
}

/// Settings of a sidecar for the traffic of its application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarSettings {
    pub interception: Interception,
    /// Address of the application by workload port, where it differs from the port itself.
    pub inbound_forward: BTreeMap<u16, String>,
}

/// A connected proxy, as its node metadata and its certificate describe it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proxy {
    pub role: Role,
    /// Node id, `<type>~<ip>~<workload>.<namespace>~<domain>`.
    pub id: String,
    /// Name of the workload instance.
    pub name: String,
    /// Name of the workload, for telemetry.
    pub workload: String,
    /// Namespace whose configuration applies.
    pub namespace: String,
    pub service_account: String,
    /// Identity of its certificate, if it has authenticated with one.
    pub identity: Option<SpiffeId>,
    /// Labels of the workload, on which selectors match.
    pub labels: BTreeMap<String, String>,
    /// Addresses of the workload. A service with an endpoint at one of them is inbound.
    pub addresses: Vec<IpAddr>,
    /// Id of the Istio cluster (node metadata `CLUSTER_ID`).
    pub cluster: String,
    pub network: String,
    pub locality: Locality,
    /// The proxy is `istio-proxy`: it needs no filters of Istio's Envoy build and has features beyond Envoy.
    pub native: bool,
    /// Accept HTTP/1.0 requests (node metadata `HTTP10`). `None` follows the mesh.
    pub http10: Option<bool>,
}

/// Error for a node that is not a proxy of the mesh.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// The node id is missing or malformed.
    #[error("node id {0:?}: must be `sidecar~<ip>~<workload>.<namespace>~<namespace>.svc.<domain>`")]
    Id(String),
    /// The node type is not supported.
    #[error("node type {0:?} is not supported; must be `sidecar`")]
    Type(String),
    /// An address does not parse.
    #[error("{field}: {value:?} is not an IP address")]
    Address {
        /// Metadata key, or `node id`.
        field: &'static str,
        value: String,
    },
    /// `INTERCEPTION_MODE` has an unknown value.
    #[error("INTERCEPTION_MODE: {0:?} is unknown; must be REDIRECT or NONE")]
    Mode(String),
    /// TPROXY needs transparent listeners, which are not supported.
    #[error("INTERCEPTION_MODE: TPROXY is not supported; capture traffic with REDIRECT")]
    Tproxy,
    /// The loopback block of explicit mode is missing or invalid.
    #[error(
        "LOOPBACK_BLOCK: {0:?}: INTERCEPTION_MODE NONE needs an IPv4 block such as 127.240.16.0/20, /8 to /24"
    )]
    Block(String),
    /// An entry of `INBOUND_FORWARD` does not parse.
    #[error("INBOUND_FORWARD: {0:?}: must map a port to an address with a port, as 9080: 127.0.0.1:19080")]
    Forward(String),
}

impl Proxy {
    /// Creates a proxy from the node that it sends on its stream. `identity` is that of its certificate.
    ///
    /// Metadata keys are those of Istio. Missing ones are taken from the node id.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the id or a metadata value is malformed.
    pub fn from_node(node: &Node, identity: Option<SpiffeId>) -> Result<Self, NodeError> {
        let id = NodeId::parse(&node.id)?;
        let metadata = Metadata(node.metadata.as_ref());
        let role = Role::new(id.node_type, &metadata)?;
        let namespace = metadata.text("NAMESPACE").unwrap_or(id.namespace).to_owned();
        let addresses = addresses(&metadata, id.address)?;
        let name = metadata.text("NAME").unwrap_or(id.name).to_owned();
        let mut labels = metadata.strings("LABELS");
        if let Some(node) = metadata.text("NODE_NAME") {
            labels.insert(Endpoint::NODE_LABEL.to_owned(), node.to_owned());
            labels.insert(Endpoint::POD_LABEL.to_owned(), name.clone());
        }
        Ok(Self {
            role,
            id: node.id.clone(),
            name,
            workload: metadata.text("WORKLOAD_NAME").unwrap_or(id.name).to_owned(),
            namespace,
            service_account: service_account(&metadata, identity.as_ref()),
            identity,
            labels,
            addresses,
            cluster: metadata.text("CLUSTER_ID").unwrap_or(DEFAULT_CLUSTER).to_owned(),
            network: metadata.text("NETWORK").unwrap_or_default().to_owned(),
            locality: node.locality.as_ref().map(locality).unwrap_or_default(),
            native: metadata.text("PROXY_KIND") == Some("istio-proxy"),
            http10: metadata.text("HTTP10").map(is_on),
        })
    }

    /// Returns the Kubernetes node of a proxy in a pod.
    #[must_use]
    pub fn kubernetes_node(&self) -> Option<NodeKey> {
        let name = self.labels.get(Endpoint::NODE_LABEL)?.clone();
        Some(NodeKey { cluster: self.cluster.clone(), name })
    }

    /// Completes a proxy in a pod from the registry. The proxy does not know the locality of its node, and
    /// its metadata has the labels from the time when it started.
    pub(crate) fn with_pod_details(&self, snapshot: &Snapshot) -> Cow<'_, Self> {
        let Some(node) = self.kubernetes_node() else { return Cow::Borrowed(self) };
        let mut proxy = self.clone();
        let endpoint =
            |address: &IpAddr| snapshot.pod_endpoint(&self.cluster, &self.namespace, &self.name, *address);
        if let Some(endpoint) = self.addresses.iter().find_map(endpoint) {
            proxy.labels.clone_from(&endpoint.labels);
            proxy.network.clone_from(&endpoint.network);
        }
        if proxy.locality == Locality::default() {
            let of_node = || snapshot.node_locality(&node).cloned();
            proxy.locality = locality_of_labels(&proxy.labels).or_else(of_node).unwrap_or_default();
        }
        Cow::Owned(proxy)
    }
}

/// Returns whether a switch in the metadata is on, as Istio parses it.
pub(crate) fn is_on(value: &str) -> bool {
    matches!(value, "1" | "true")
}

/// Parts of a node id.
struct NodeId<'a> {
    node_type: &'a str,
    address: &'a str,
    name: &'a str,
    namespace: &'a str,
}

impl<'a> NodeId<'a> {
    fn parse(id: &'a str) -> Result<Self, NodeError> {
        let wrong = || NodeError::Id(id.to_owned());
        let mut parts = id.split('~');
        let node_type = parts.next().ok_or_else(wrong)?;
        let (Some(address), Some(name), Some(_), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(wrong());
        };
        let (name, namespace) = name.rsplit_once('.').ok_or_else(wrong)?;
        if name.is_empty() || namespace.is_empty() {
            return Err(wrong());
        }
        Ok(Self { node_type, address, name, namespace })
    }
}

/// Node metadata with typed access.
struct Metadata<'a>(Option<&'a Struct>);

impl<'a> Metadata<'a> {
    fn get(&self, key: &str) -> Option<&'a value::Kind> {
        self.0?.fields.get(key)?.kind.as_ref()
    }

    /// Returns a string, unless it is empty.
    fn text(&self, key: &str) -> Option<&'a str> {
        match self.get(key) {
            Some(value::Kind::StringValue(text)) if !text.is_empty() => Some(text),
            _ => None,
        }
    }

    /// Returns a map of strings, without values of other types.
    fn strings(&self, key: &str) -> BTreeMap<String, String> {
        let Some(value::Kind::StructValue(fields)) = self.get(key) else { return BTreeMap::new() };
        let sorted: BTreeMap<&String, _> = fields.fields.iter().collect();
        sorted
            .into_iter()
            .filter_map(|(key, value)| match &value.kind {
                Some(value::Kind::StringValue(text)) => Some((key.clone(), text.clone())),
                _ => None,
            })
            .collect()
    }
}

fn addresses(metadata: &Metadata<'_>, id_address: &str) -> Result<Vec<IpAddr>, NodeError> {
    let (field, listed) = match metadata.text("INSTANCE_IPS") {
        Some(listed) => ("INSTANCE_IPS", listed),
        None => ("node id", id_address),
    };
    listed
        .split(',')
        .map(str::trim)
        .map(|text| text.parse().map_err(|_| NodeError::Address { field, value: text.to_owned() }))
        .collect()
}

fn service_account(metadata: &Metadata<'_>, identity: Option<&SpiffeId>) -> String {
    let of_identity = identity.and_then(SpiffeId::service_account);
    metadata.text("SERVICE_ACCOUNT").or(of_identity).unwrap_or_default().to_owned()
}

fn locality(locality: &core::Locality) -> Locality {
    Locality {
        region: locality.region.clone(),
        zone: locality.zone.clone(),
        subzone: locality.sub_zone.clone(),
    }
}

fn interception(metadata: &Metadata<'_>) -> Result<Interception, NodeError> {
    match metadata.text("INTERCEPTION_MODE").unwrap_or("REDIRECT") {
        "TPROXY" => return Err(NodeError::Tproxy),
        "REDIRECT" => {
            // Older agents do not send DNS_CAPTURE, and their applications may use the DNS of the mesh.
            let native = metadata.text("PROXY_KIND") == Some("istio-proxy");
            let dns = metadata.text("DNS_CAPTURE").map_or(native, |value| value == "true");
            return Ok(if dns { Interception::CapturedWithDns } else { Interception::Captured });
        }
        "NONE" => {}
        other => return Err(NodeError::Mode(other.to_owned())),
    }
    let block = metadata.text("LOOPBACK_BLOCK").unwrap_or_default();
    let net: Ipv4Net = block.parse().map_err(|_| NodeError::Block(block.to_owned()))?;
    if !(8..=24).contains(&net.prefix_len()) {
        return Err(NodeError::Block(block.to_owned()));
    }
    Ok(Interception::Explicit { base: net.network(), prefix: net.prefix_len() })
}

fn inbound_forward(metadata: &Metadata<'_>) -> Result<BTreeMap<u16, String>, NodeError> {
    metadata
        .strings("INBOUND_FORWARD")
        .into_iter()
        .map(|(port, target)| {
            let usable = target.parse::<std::net::SocketAddr>().is_ok() || target.starts_with("unix://");
            match port.parse() {
                Ok(port) if usable && port != 0 => Ok((port, target)),
                _ => Err(NodeError::Forward(format!("{port}: {target}"))),
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn node(id: &str, metadata: serde_json::Value) -> Node {
        let node = json!({"id": id, "metadata": metadata, "locality": {"region": "eu", "subZone": "a"}});
        wire::json::message_from_json(&node).expect("a node")
    }

    fn interception_of(proxy: Proxy) -> Interception {
        let Role::Sidecar(settings) = proxy.role;
        settings.interception
    }

    const ID: &str = "sidecar~10.0.0.7~reviews-v1-abc.shop~shop.svc.cluster.local";

    #[test]
    fn metadata_takes_precedence_over_the_node_id() {
        let metadata = json!({
            "NAMESPACE": "prod", "WORKLOAD_NAME": "reviews-v1", "CLUSTER_ID": "east", "PROXY_KIND": "istio-proxy",
            "LABELS": {"app": "reviews", "odd": 3}, "INSTANCE_IPS": "10.0.0.7, fd00::7", "SERVICE_ACCOUNT": "rev"
        });
        let proxy = Proxy::from_node(&node(ID, metadata), None).expect("a proxy");
        assert_eq!((proxy.namespace.as_str(), proxy.workload.as_str()), ("prod", "reviews-v1"));
        assert_eq!(proxy.name, "reviews-v1-abc");
        assert_eq!(proxy.addresses.len(), 2);
        assert_eq!(proxy.labels, BTreeMap::from([("app".to_owned(), "reviews".to_owned())]));
        assert_eq!((proxy.locality.region.as_str(), proxy.locality.subzone.as_str()), ("eu", "a"));
        assert!(proxy.native);
        let interception = interception_of(proxy);
        assert_eq!(interception, Interception::CapturedWithDns, "older agents do not send DNS_CAPTURE");
    }

    #[test]
    fn missing_metadata_is_taken_from_the_node_id() {
        let proxy = Proxy::from_node(&node(ID, json!({})), None).expect("a proxy");
        assert_eq!((proxy.namespace.as_str(), proxy.workload.as_str()), ("shop", "reviews-v1-abc"));
        assert_eq!(proxy.addresses, ["10.0.0.7".parse::<IpAddr>().expect("an address")]);
        assert_eq!((proxy.cluster.as_str(), proxy.native), ("default", false));
    }

    #[test]
    fn dns_capture_is_read_from_metadata() {
        let of = |metadata| interception_of(Proxy::from_node(&node(ID, metadata), None).expect("a proxy"));
        assert_eq!(of(json!({"DNS_CAPTURE": "true"})), Interception::CapturedWithDns);
        assert_eq!(of(json!({"DNS_CAPTURE": "false", "PROXY_KIND": "istio-proxy"})), Interception::Captured);
        assert_eq!(of(json!({})), Interception::Captured, "as a stock Envoy");
    }

    #[test]
    fn explicit_mode_needs_a_loopback_block() {
        let explicit = |block| {
            let metadata = json!({"INTERCEPTION_MODE": "NONE", "LOOPBACK_BLOCK": block});
            Proxy::from_node(&node(ID, metadata), None).map(interception_of)
        };
        let base = "127.240.16.0".parse().expect("an address");
        assert_eq!(explicit("127.240.16.0/20"), Ok(Interception::Explicit { base, prefix: 20 }));
        assert_eq!(explicit(""), Err(NodeError::Block(String::new())));
        assert_eq!(explicit("127.240.16.0/28"), Err(NodeError::Block("127.240.16.0/28".to_owned())));
    }

    #[test]
    fn malformed_nodes_are_rejected_with_the_cause() {
        let of = |id: &str, metadata| Proxy::from_node(&node(id, metadata), None).expect_err("refused");
        assert_eq!(of("envoy-1", json!({})), NodeError::Id("envoy-1".to_owned()));
        assert_eq!(of("router~10.0.0.7~a.b~c", json!({})), NodeError::Type("router".to_owned()));
        let forward = json!({"INBOUND_FORWARD": {"9080": "nowhere"}});
        assert_eq!(of(ID, forward), NodeError::Forward("9080: nowhere".to_owned()));
        let mode = json!({"INTERCEPTION_MODE": "MAGIC"});
        assert_eq!(of(ID, mode), NodeError::Mode("MAGIC".to_owned()));
        assert_eq!(of(ID, json!({"INTERCEPTION_MODE": "TPROXY"})), NodeError::Tproxy);
    }
}
