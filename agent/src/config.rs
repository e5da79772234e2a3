//! Configuration of an agent.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use ca::authn::JoinToken;
use ca::identity::SpiffeId;
use ca::seal::SealingKey;
use ca::tls::{ExpectedIdentities, IdentityWatch};
use envoy_types::pb::envoy::config::core::v3::Node;
use envoy_types::pb::google::protobuf::{Struct, Value, value::Kind};
use proxy::sockets::InheritedSockets;
use proxy::xds::decode::Address;
use proxy::xds_client::Protocol;
use proxy::xds_client::transport::{ServerTls, XdsSettings};
use tokio::sync::watch;
use wire::mesh::WatchNamesRequest;

use crate::dns::Dns;
use crate::register::Workload;

/// Server name (SNI) in handshakes. The server is verified by its SPIFFE identity, not by this name.
const CONTROL_PLANE_NAME: &str = "istiod.istio-system.svc";

/// Configuration of an agent.
#[derive(Debug, Clone)]
pub struct Config {
    /// Folder for private key, certificate and membership, which only its owner may read.
    pub data_dir: PathBuf,
    /// Encryption key of the folder, from the service manager; if `None`, the key is in the folder.
    pub key: Option<SealingKey>,
    /// Join token; only needed for the first start.
    pub token: Option<JoinToken>,
    /// Addresses of the control plane, instead of those in the token, until a member sends the current ones.
    pub endpoints: Vec<String>,
    /// Unique name of this agent, on which its order of preference among members depends.
    pub node: String,
    /// Requested lifetime of certificates; the default of the control plane if `None`.
    pub certificate_lifetime: Option<Duration>,
    pub dns: Dns,
    /// Workload to register; `None` for a proxy without an application.
    pub workload: Option<Workload>,
    pub data_plane: DataPlane,
}

impl Config {
    /// Returns the request for names of the mesh, whose addresses depend on the workload.
    #[must_use]
    pub fn names(&self) -> WatchNamesRequest {
        match &self.data_plane {
            DataPlane::Proxy(proxy) => WatchNamesRequest {
                labels: proxy.labels.clone().into_iter().collect(),
                loopback_block: proxy
                    .loopback_block
                    .map_or_else(String::new, |(base, prefix)| format!("{base}/{prefix}")),
                cluster: String::new(),
            },
            DataPlane::Envoy { .. } => WatchNamesRequest::default(),
        }
    }
}

/// Data plane of the workload.
#[derive(Debug, Clone)]
pub enum DataPlane {
    /// The built-in proxy.
    Proxy(Box<ProxySettings>),
    /// A stock Envoy, which gets its certificate from a Unix socket.
    Envoy { socket: PathBuf },
}

impl DataPlane {
    /// Returns true if traffic is redirected to the data plane, which then has one port for all inbound
    /// connections.
    #[must_use]
    pub fn is_captured(&self) -> bool {
        matches!(self, Self::Proxy(proxy) if proxy.loopback_block.is_none())
    }
}

/// Settings of the built-in proxy.
#[derive(Debug, Clone)]
pub struct ProxySettings {
    /// Name of the workload.
    pub name: String,
    /// Addresses of the workload. Other proxies connect to the first one.
    pub addresses: Vec<IpAddr>,
    /// Labels of the workload.
    pub labels: BTreeMap<String, String>,
    /// Network address and prefix length of the loopback block; `None` if traffic is redirected.
    pub loopback_block: Option<(Ipv4Addr, u8)>,
    /// True if the application's DNS queries go to this agent, so that it uses the automatic addresses of
    /// services.
    pub dns_captured: bool,
    /// Address of the application by port of the workload.
    pub forward: BTreeMap<u16, SocketAddr>,
    /// Address of the admin port.
    pub admin: SocketAddr,
    /// Address of `/stats/prometheus`.
    pub stats: SocketAddr,
    /// Address of `/healthz/ready`.
    pub readiness: SocketAddr,
    /// Number of worker threads.
    pub workers: usize,
    /// Time that open requests may take to finish when the proxy stops.
    pub drain: Duration,
    /// Listening sockets of the previous process.
    pub inherited: InheritedSockets,
}

impl ProxySettings {
    /// Creates the configuration of the proxy: its node, and the members of the control plane, which it
    /// verifies by identity.
    ///
    /// # Errors
    ///
    /// An address is invalid, or the identity cannot be used for TLS.
    pub fn config(
        self,
        members: watch::Receiver<Vec<String>>,
        identity: IdentityWatch,
    ) -> anyhow::Result<proxy::config::Config> {
        let spiffe_id = identity.borrow().spiffe_id.clone();
        let (namespace, service_account) = spiffe_id.workload_parts().unwrap_or_default();
        let control_plane = ExpectedIdentities::one(SpiffeId::control_plane(&spiffe_id.trust_domain()));
        let tls = ca::tls::client_config(identity.clone(), control_plane, &[b"h2"])?;
        let servers = members.borrow().iter().map(|e| address(e)).collect::<anyhow::Result<_>>()?;
        let name = rustls::pki_types::ServerName::try_from(CONTROL_PLANE_NAME)?;
        let mut config = proxy::config::Config::new(self.node(namespace, service_account));
        config.xds = Some(XdsSettings {
            servers,
            members: Some(members),
            tls: Some(ServerTls { config: tls, name: Some(name) }),
            protocol: Protocol::Delta,
            authority: None,
            metadata: Vec::new(),
            excluded_types: Vec::new(),
            keepalive: None,
            servers_only: false,
        });
        config.identity = Some(identity);
        config.admin = Some(Address::Socket(self.admin));
        config.stats = Some(self.stats);
        config.ready = Some(self.readiness);
        config.workers = self.workers;
        config.drain = self.drain;
        config.inherited = self.inherited;
        Ok(config)
    }

    pub(crate) fn node(&self, namespace: &str, service_account: &str) -> Node {
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        let first = addresses.first().map_or("127.0.0.1", String::as_str);
        let mut metadata = vec![
            ("NAME", text(&self.name)),
            ("NAMESPACE", text(namespace)),
            ("WORKLOAD_NAME", text(&self.name)),
            ("SERVICE_ACCOUNT", text(service_account)),
            ("CLUSTER_ID", text("default")),
            ("ISTIO_VERSION", text(env!("CARGO_PKG_VERSION"))),
            ("PROXY_KIND", text("istio-proxy")),
            ("LABELS", fields(self.labels.iter().map(|(k, v)| (k.clone(), text(v))))),
            ("INSTANCE_IPS", text(&addresses.join(","))),
        ];
        match self.loopback_block {
            None => {
                metadata.push(("INTERCEPTION_MODE", text("REDIRECT")));
                metadata.push(("DNS_CAPTURE", text(if self.dns_captured { "true" } else { "false" })));
            }
            Some((base, prefix)) => {
                metadata.push(("INTERCEPTION_MODE", text("NONE")));
                metadata.push(("LOOPBACK_BLOCK", text(&format!("{base}/{prefix}"))));
            }
        }
        let forward = self.forward.iter().map(|(port, to)| (port.to_string(), text(&to.to_string())));
        metadata.push(("INBOUND_FORWARD", fields(forward)));
        Node {
            id: format!("sidecar~{first}~{}.{namespace}~{namespace}.svc.cluster.local", self.name),
            cluster: format!("{}.{namespace}", self.labels.get("app").unwrap_or(&self.name)),
            metadata: Some(Struct { fields: metadata.into_iter().map(|(k, v)| (k.to_owned(), v)).collect() }),
            ..Node::default()
        }
    }
}

fn address(endpoint: &str) -> anyhow::Result<Address> {
    Address::parse(endpoint).with_context(|| format!("`{endpoint}` is not HOST:PORT"))
}

pub(crate) fn text(value: &str) -> Value {
    Value { kind: Some(Kind::StringValue(value.to_owned())) }
}

fn fields(fields: impl Iterator<Item = (String, Value)>) -> Value {
    Value { kind: Some(Kind::StructValue(Struct { fields: fields.collect() })) }
}

/// Parses a block of loopback addresses, such as `127.240.16.0/20`.
pub(crate) fn loopback_block(text: &str) -> Result<(Ipv4Addr, u8), String> {
    let parsed =
        text.split_once('/').and_then(|(base, prefix)| Some((base.parse().ok()?, prefix.parse().ok()?)));
    parsed
        .filter(|(base, prefix): &(Ipv4Addr, u8)| base.is_loopback() && (8..=24).contains(prefix))
        .ok_or_else(|| {
            format!("`{text}` is not a block of loopback addresses; write one like `127.240.16.0/20`")
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_loopback() {
        assert_eq!(loopback_block("127.240.16.0/20"), Ok((Ipv4Addr::new(127, 240, 16, 0), 20)));
        for wrong in ["127.240.16.0", "10.0.0.0/20", "127.0.0.0/30", "x/20"] {
            assert!(loopback_block(wrong).is_err(), "{wrong}");
        }
    }
}
