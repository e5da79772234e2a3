//! Proxy, or pair of proxies with mutual TLS, that is measured. `istio-proxy` and Envoy get the same
//! resources.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tests::program::{self, Program};
use tests::tls::Authority;
use tests::workload::free_port;
use tests::{TIMEOUT, eventually, peers};
use tokio::net::TcpStream;

/// Number of clusters and routes of the large configuration, and number of endpoints per cluster.
const LARGE: (u16, u16) = (1000, 10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Implementation {
    Ours,
    Envoy,
    /// Another build of `istio-proxy`.
    Baseline(&'static Path),
}

impl Implementation {
    /// Returns the heading of its columns.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ours => "ours",
            Self::Envoy => "Envoy",
            Self::Baseline(_) => "base",
        }
    }
}

/// Protocols and number of the proxies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Topology {
    /// Forwards TCP instead of HTTP.
    pub(crate) tcp: bool,
    /// Uses HTTP/2 for upstream connections.
    pub(crate) http2: bool,
    /// Uses two proxies with mutual TLS between them.
    pub(crate) pair: bool,
}

/// Running proxies. They do not share a processor with the load.
pub(crate) struct ProxyUnderTest {
    pub(crate) front: SocketAddr,
    programs: Vec<Program>,
}

impl ProxyUnderTest {
    /// Starts the proxies in front of a server.
    pub(crate) async fn start(
        implementation: Implementation,
        shape: Topology,
        server: SocketAddr,
        authority: &Authority,
        folder: &Path,
    ) -> anyhow::Result<Self> {
        let front = free_address()?;
        let mut programs = Vec::new();
        if shape.pair {
            let peer_address = free_address()?;
            let peer_listener =
                listener(peer_address, shape, Some(tls(authority, "b", shape, "Downstream")?));
            let server = cluster("c", &[server], shape, None);
            programs.push(launch(implementation, folder, "b", &[peer_listener], &[server])?);
            wait_until_listening(peer_address, &mut programs).await?;
            let peer = cluster("c", &[peer_address], shape, Some(tls(authority, "a", shape, "Upstream")?));
            programs.push(launch(implementation, folder, "a", &[listener(front, shape, None)], &[peer])?);
        } else {
            let server = cluster("c", &[server], shape, None);
            programs.push(launch(implementation, folder, "a", &[listener(front, shape, None)], &[server])?);
        }
        wait_until_listening(front, &mut programs).await?;
        Ok(Self { front, programs })
    }

    /// Starts a proxy with many clusters and a route for each.
    pub(crate) async fn start_large(implementation: Implementation, folder: &Path) -> anyhow::Result<Self> {
        let (front, shape) = (free_address()?, Topology { tcp: false, http2: false, pair: false });
        let mut clusters = Vec::new();
        let mut routes = Vec::new();
        for n in 0..LARGE.0 {
            let [high, low] = n.to_be_bytes();
            let endpoints: Vec<SocketAddr> =
                (1..=LARGE.1).map(|e| ([127, high + 1, low, 1], e).into()).collect();
            clusters.push(cluster(&format!("c{n}"), &endpoints, shape, None));
            routes
                .push(json!({"match": {"prefix": format!("/{n}/")}, "route": {"cluster": format!("c{n}")}}));
        }
        let mut listener = listener(front, shape, None);
        listener["filter_chains"][0]["filters"][0]["typed_config"]["route_config"]["virtual_hosts"][0]["routes"] =
            json!(routes);
        let mut programs = vec![launch(implementation, folder, "large", &[listener], &clusters)?];
        wait_until_listening(front, &mut programs).await?;
        Ok(Self { front, programs })
    }

    /// Returns the processor time of all proxies.
    pub(crate) fn processor_time(&self) -> anyhow::Result<Duration> {
        self.programs.iter().map(Program::cpu_time).sum()
    }

    /// Returns the resident memory in MiB.
    pub(crate) fn resident(&self) -> anyhow::Result<f64> {
        let kib: anyhow::Result<u64> = self.programs.iter().map(Program::resident).sum();
        #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
        Ok(kib? as f64 / 1024.0)
    }
}

fn free_address() -> anyhow::Result<SocketAddr> {
    Ok(([127, 0, 0, 1], free_port()?).into())
}

async fn wait_until_listening(address: SocketAddr, programs: &mut [Program]) -> anyhow::Result<()> {
    let connected =
        eventually(TIMEOUT, "the proxy listens", || async { Ok(TcpStream::connect(address).await?) });
    let connected = connected.await;
    programs.iter_mut().try_for_each(Program::check)?;
    connected.map(drop)
}

fn launch(
    implementation: Implementation,
    folder: &Path,
    name: &str,
    listeners: &[Value],
    clusters: &[Value],
) -> anyhow::Result<Program> {
    let file = folder.join(format!("{name}.json"));
    let resources = json!({"static_resources": {"listeners": listeners, "clusters": clusters}});
    std::fs::write(&file, resources.to_string())?;
    let (path, config_flag, options) = match implementation {
        Implementation::Ours => {
            (program::program_path("istio-proxy")?, "--bootstrap", "--concurrency 1 -l warn")
        }
        Implementation::Baseline(path) => (path.to_owned(), "--bootstrap", "--concurrency 1 -l warn"),
        Implementation::Envoy => {
            (peers::find("envoy/envoy")?, "-c", "--concurrency 1 -l error --disable-hot-restart")
        }
    };
    let command = format!("-c 1 {} {config_flag} {} {options}", path.display(), file.display());
    let args: Vec<String> = command.split(' ').map(str::to_owned).collect();
    Program::start(Path::new("taskset"), folder, name, &args)
}

fn socket(address: &SocketAddr) -> Value {
    json!({"socket_address": {"address": address.ip().to_string(), "port_value": address.port()}})
}

fn typed_config(type_name: &str, mut fields: Value) -> Value {
    fields["@type"] = json!(format!("type.googleapis.com/envoy.extensions.{type_name}"));
    fields
}

fn listener(address: SocketAddr, shape: Topology, tls: Option<Value>) -> Value {
    let filter = if shape.tcp {
        typed_config("filters.network.tcp_proxy.v3.TcpProxy", json!({"stat_prefix": "in", "cluster": "c"}))
    } else {
        let routes = json!([{"match": {"prefix": "/"}, "route": {"cluster": "c"}}]);
        let router = json!({"name": "envoy.filters.http.router", "typed_config": typed_config("filters.http.router.v3.Router", json!({}))});
        typed_config(
            "filters.network.http_connection_manager.v3.HttpConnectionManager",
            json!({
                "stat_prefix": "in",
                "http_filters": [router],
                "route_config": {"name": "r", "virtual_hosts": [{"name": "v", "domains": ["*"], "routes": routes}]},
            }),
        )
    };
    let mut chain = json!({"filters": [{"name": "filter", "typed_config": filter}]});
    if let Some(tls) = tls {
        chain["transport_socket"] = tls;
    }
    json!({"name": "in", "address": socket(&address), "filter_chains": [chain]})
}

fn cluster(name: &str, endpoints: &[SocketAddr], shape: Topology, tls: Option<Value>) -> Value {
    let endpoints: Vec<Value> =
        endpoints.iter().map(|address| json!({"endpoint": {"address": socket(address)}})).collect();
    let mut cluster = json!({
        "name": name,
        "connect_timeout": "5s",
        "circuit_breakers": {"thresholds": [{"max_connections": 100_000, "max_pending_requests": 100_000, "max_requests": 100_000}]},
        "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": endpoints}]},
    });
    if shape.http2 {
        let options = json!({"explicit_http_config": {"http2_protocol_options": {}}});
        let options = typed_config("upstreams.http.v3.HttpProtocolOptions", options);
        cluster["typed_extension_protocol_options"] =
            json!({"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": options});
    }
    if let Some(tls) = tls {
        cluster["transport_socket"] = tls;
    }
    cluster
}

/// Returns the TLS transport socket for a side of the mutual TLS connection.
fn tls(authority: &Authority, name: &str, shape: Topology, side: &str) -> anyhow::Result<Value> {
    let (chain, key) = authority.issue_pem(&format!("spiffe://bench/{name}"))?;
    let protocol = if shape.http2 { "h2" } else { "http/1.1" };
    let common = json!({
        "tls_certificates": [{"certificate_chain": {"inline_string": chain}, "private_key": {"inline_string": key}}],
        "validation_context": {"trusted_ca": {"inline_string": authority.certificate}},
        "alpn_protocols": if shape.tcp { json!([]) } else { json!([protocol]) },
    });
    let mut fields = json!({"common_tls_context": common});
    if side == "Downstream" {
        fields["require_client_certificate"] = json!(true);
    } else {
        fields["sni"] = json!("b.example");
    }
    let context = typed_config(&format!("transport_sockets.tls.v3.{side}TlsContext"), fields);
    Ok(json!({"name": "envoy.transport_sockets.tls", "typed_config": context}))
}
