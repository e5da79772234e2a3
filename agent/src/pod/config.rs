//! Settings of a pod's sidecar, from Istio's environment variables and files.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use ca::client::PodIssuer;
use ca::identity::{SpiffeId, TrustDomain};
use ca::tls::IdentityWatch;
use hyper::http::uri::PathAndQuery;
use proxy::drain::DEFAULT_DRAIN_TIME;
use proxy::sockets::InheritedSockets;
use serde::Deserialize;
use tokio::sync::watch;
use wire::mesh::WatchNamesRequest;

use super::app_probes::{self, AppProbes};
use super::termination::Termination;
use crate::config::{ProxySettings, text};
use crate::probe::ApplicationAddress;

/// File in which the kubelet lists the labels of the pod.
pub const LABELS_FILE: &str = "/etc/istio/pod/labels";
const TOKEN_FILE: &str = "/var/run/secrets/tokens/istio-token";
const ROOTS_FILE: &str = "/var/run/secrets/istio/root-cert.pem";
const DATA_DIR: &str = "/var/lib/istio/data/agent";

/// Prefix of variables that become node metadata.
const METADATA_PREFIX: &str = "ISTIO_META_";
/// Istio's name of a cluster that has no other.
const DEFAULT_CLUSTER: &str = "Kubernetes";
/// Number of worker threads without `concurrency` and without a limit on processors.
const DEFAULT_WORKERS: usize = 2;
/// Time for open requests after the proxy has closed its listeners.
const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_secs(2);

/// Environment variables by name.
pub type Environment = BTreeMap<String, String>;

/// Settings of a pod's sidecar.
#[derive(Debug, Clone)]
pub struct PodConfig {
    pub identity: SpiffeId,
    pub issuer: PodIssuer,
    /// Requested lifetime of certificates; the default of the control plane if `None`.
    pub certificate_lifetime: Option<Duration>,
    /// Folder for the identity and the last configuration, which outlives the container.
    pub data_dir: PathBuf,
    pub proxy: ProxySettings,
    /// Node metadata in addition to that of `proxy`.
    pub metadata: BTreeMap<String, String>,
    /// Address of the status port.
    pub status: SocketAddr,
    pub application: ApplicationAddress,
    pub probes: AppProbes,
    /// Port and path of the application's metrics, if the status port serves them too.
    pub application_metrics: Option<(u16, PathAndQuery)>,
    pub termination: Termination,
}

/// Fields of Istio's `ProxyConfig` that the sidecar uses. The injector warns about the others.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ProxyConfig {
    discovery_address: Option<String>,
    concurrency: Option<usize>,
    termination_drain_duration: Option<String>,
    status_port: Option<u16>,
    proxy_admin_port: Option<u16>,
    proxy_metadata: Environment,
}

/// The `prometheus.io` annotations of the pod before injection.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Scrape {
    scrape: String,
    path: String,
    port: String,
}

/// Variables without empty values.
struct Variables(Environment);

impl Variables {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn required(&self, name: &str) -> anyhow::Result<&str> {
        self.get(name).with_context(|| format!("{name} is not set; this command runs in injected pods"))
    }

    /// Parses a variable if it is set. Errors name the variable.
    fn parse<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> anyhow::Result<T>,
    ) -> anyhow::Result<Option<T>> {
        self.get(name).map(parse).transpose().with_context(|| name.to_owned())
    }

    fn is_on(&self, name: &str) -> bool {
        matches!(self.get(name), Some("true" | "1"))
    }
}

impl PodConfig {
    /// Creates the settings from the environment and the text of [`LABELS_FILE`].
    ///
    /// # Errors
    ///
    /// A variable is missing or invalid.
    pub fn new(mut environment: Environment, labels: &str) -> anyhow::Result<Self> {
        let config = environment.get("PROXY_CONFIG").filter(|json| !json.trim().is_empty());
        let config = config.map(|json| serde_json::from_str(json)).transpose().context("PROXY_CONFIG")?;
        let config: ProxyConfig = config.unwrap_or_default();
        for (name, value) in &config.proxy_metadata {
            environment.entry(name.clone()).or_insert_with(|| value.clone());
        }
        environment.retain(|_, value| !value.is_empty());
        let variables = Variables(environment);

        let trust_domain = variables.parse("TRUST_DOMAIN", |text| Ok(TrustDomain::parse(text)?))?;
        let trust_domain = trust_domain.unwrap_or_default();
        let (namespace, account) =
            (variables.required("POD_NAMESPACE")?, variables.required("SERVICE_ACCOUNT")?);
        let endpoint = variables.get("CA_ADDR").or(config.discovery_address.as_deref());
        let endpoint = endpoint.context("CA_ADDR is not set; write the control plane's HOST:PORT")?;
        ensure!(wire::members::is_address(endpoint), "CA_ADDR: `{endpoint}` is not HOST:PORT");
        let cluster = variables.get("ISTIO_META_CLUSTER_ID").unwrap_or(DEFAULT_CLUSTER).to_owned();
        let proxy = proxy_settings(&variables, &config, labels)?;
        let address = *proxy.addresses.first().context("INSTANCE_IP is not set")?;
        let status =
            SocketAddr::new(proxy.stats.ip(), config.status_port.filter(|port| *port > 0).unwrap_or(15020));
        let metrics = variables.parse("ISTIO_PROMETHEUS_ANNOTATIONS", application_metrics)?.flatten();

        let metadata = variables.0.iter();
        let mut metadata: BTreeMap<String, String> = metadata
            .filter_map(|(name, value)| Some((name.strip_prefix(METADATA_PREFIX)?.to_owned(), value.clone())))
            .collect();
        metadata.insert("CLUSTER_ID".to_owned(), cluster.clone());
        // The control plane must know what the DNS server does, in the one spelling that it reads.
        metadata.remove("DNS_CAPTURE");
        Ok(Self {
            identity: SpiffeId::workload(&trust_domain, namespace, account)?,
            issuer: PodIssuer {
                endpoint: endpoint.to_owned(),
                token_file: TOKEN_FILE.into(),
                roots_file: ROOTS_FILE.into(),
                cluster,
                trust_domain,
            },
            certificate_lifetime: variables.parse("SECRET_TTL", duration)?,
            data_dir: DATA_DIR.into(),
            proxy,
            metadata,
            status,
            application: ApplicationAddress { address, captured: true, forward: BTreeMap::new() },
            probes: variables.parse("ISTIO_KUBE_APP_PROBERS", app_probes::parse)?.unwrap_or_default(),
            // A pod that was injected twice names the status port itself.
            application_metrics: metrics.filter(|(port, _)| *port != status.port()),
            termination: termination(&variables, &config)?,
        })
    }

    /// Creates the configuration of the proxy, which connects to `control_plane` only.
    ///
    /// # Errors
    ///
    /// The identity cannot be used for TLS.
    pub fn proxy_config(
        &self,
        control_plane: watch::Receiver<Vec<String>>,
        identity: IdentityWatch,
    ) -> anyhow::Result<proxy::config::Config> {
        let mut config = self.proxy.clone().config(control_plane, identity)?;
        let metadata = self.metadata.iter().map(|(name, value)| (name.clone(), text(value)));
        config.node.metadata.get_or_insert_default().fields.extend(metadata);
        if let Some(xds) = &mut config.xds {
            xds.servers_only = true;
        }
        Ok(config)
    }

    /// Returns the request for the names of the mesh that this pod sees.
    #[must_use]
    pub fn names(&self) -> WatchNamesRequest {
        WatchNamesRequest {
            labels: self.proxy.labels.clone().into_iter().collect(),
            loopback_block: String::new(),
            cluster: self.issuer.cluster.clone(),
        }
    }
}

fn proxy_settings(
    variables: &Variables,
    config: &ProxyConfig,
    labels: &str,
) -> anyhow::Result<ProxySettings> {
    let mut addresses: Vec<IpAddr> = Vec::new();
    for name in ["INSTANCE_IP", "INSTANCE_IPS"] {
        for text in variables.get(name).into_iter().flat_map(|list| list.split(',')) {
            let address = text.trim().parse().with_context(|| format!("{name}: `{text}`"))?;
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
    }
    // A socket at `::` accepts both families.
    let has_ipv6 = addresses.iter().any(IpAddr::is_ipv6);
    let any: IpAddr = if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let cpu_limit = variables.parse("ISTIO_CPU_LIMIT", |text| Ok(text.parse()?))?;
    Ok(ProxySettings {
        name: variables.required("POD_NAME")?.to_owned(),
        addresses,
        labels: parse_labels(labels),
        loopback_block: None,
        dns_captured: variables.is_on("ISTIO_META_DNS_CAPTURE"),
        forward: BTreeMap::new(),
        admin: (Ipv4Addr::LOCALHOST, config.proxy_admin_port.filter(|port| *port > 0).unwrap_or(15000))
            .into(),
        stats: (any, 15090).into(),
        readiness: (any, 15021).into(),
        workers: config.concurrency.or(cpu_limit).unwrap_or(DEFAULT_WORKERS),
        drain: LAST_REQUESTS_TIMEOUT,
        inherited: InheritedSockets::default(),
    })
}

fn termination(variables: &Variables, config: &ProxyConfig) -> anyhow::Result<Termination> {
    let until_idle = variables.is_on("EXIT_ON_ZERO_ACTIVE_CONNECTIONS");
    let configured = if until_idle {
        variables.parse("MINIMUM_DRAIN_DURATION", duration)?
    } else {
        let text = config.termination_drain_duration.as_deref();
        text.map(duration).transpose().context("PROXY_CONFIG: terminationDrainDuration")?
    };
    Ok(Termination { duration: configured.unwrap_or(DEFAULT_DRAIN_TIME), until_idle })
}

fn application_metrics(json: &str) -> anyhow::Result<Option<(u16, PathAndQuery)>> {
    let Scrape { scrape, path, port } = serde_json::from_str(json)?;
    if scrape == "false" || (scrape.is_empty() && port.is_empty()) {
        return Ok(None);
    }
    let port =
        if port.is_empty() { 80 } else { port.parse().with_context(|| format!("`{port}` is not a port"))? };
    let path = if path.is_empty() { "metrics" } else { path.trim_start_matches('/') };
    Ok(Some((port, format!("/{path}").parse().with_context(|| format!("`{path}` is not a path"))?)))
}

fn duration(text: &str) -> anyhow::Result<Duration> {
    let parsed = text.parse::<jiff::SignedDuration>().ok().and_then(|signed| signed.try_into().ok());
    parsed.with_context(|| format!("`{text}` is not a duration; write one like `30s`"))
}

/// Parses the lines `key="value"` of the downward API. Values of labels need no escapes.
fn parse_labels(text: &str) -> BTreeMap<String, String> {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(key, value)| (key.to_owned(), value.trim_matches('"').to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(more: &[(&str, &str)]) -> anyhow::Result<PodConfig> {
        let usual = [
            ("POD_NAME", "web-1"),
            ("POD_NAMESPACE", "shop"),
            ("SERVICE_ACCOUNT", "web"),
            ("INSTANCE_IP", "10.1.0.5"),
            ("CA_ADDR", "istiod.istio-system.svc:15012"),
        ];
        let environment = usual.iter().chain(more).map(|(name, value)| ((*name).into(), (*value).into()));
        PodConfig::new(environment.collect(), "app=\"web\"\nsecurity.istio.io/tlsMode=\"istio\"")
    }

    #[test]
    fn a_pod_has_the_defaults_of_istio() {
        let config = config(&[]).unwrap();
        assert_eq!(config.identity.as_str(), "spiffe://cluster.local/ns/shop/sa/web");
        assert_eq!((config.issuer.cluster.as_str(), config.proxy.workers), ("Kubernetes", 2));
        assert_eq!(config.status.to_string(), "0.0.0.0:15020");
        assert_eq!(config.proxy.labels["security.istio.io/tlsMode"], "istio");
        assert_eq!(config.termination, Termination { duration: Duration::from_secs(5), until_idle: false });
        assert!(!config.proxy.dns_captured && config.application_metrics.is_none());
    }

    #[test]
    fn variables_take_precedence_over_the_proxy_configuration() {
        let proxy_config = r#"{"concurrency": 3, "terminationDrainDuration": "1.5s", "statusPort": 15025,
            "tracing": {}, "proxyMetadata": {"ISTIO_META_DNS_CAPTURE": "true", "ISTIO_META_NETWORK": "a"}}"#;
        let config = config(&[
            ("PROXY_CONFIG", proxy_config),
            ("ISTIO_CPU_LIMIT", "8"),
            ("ISTIO_META_NETWORK", "b"),
            ("ISTIO_META_CLUSTER_ID", "east"),
            ("INSTANCE_IPS", "10.1.0.5,fd00::5"),
            ("SECRET_TTL", "1h30m"),
            ("ISTIO_PROMETHEUS_ANNOTATIONS", r#"{"scrape": "true", "path": "", "port": "9090"}"#),
        ])
        .unwrap();
        assert_eq!((config.proxy.workers, config.proxy.dns_captured), (3, true));
        assert_eq!(
            (config.metadata["NETWORK"].as_str(), config.metadata["CLUSTER_ID"].as_str()),
            ("b", "east")
        );
        assert_eq!((config.status.to_string().as_str(), config.proxy.addresses.len()), ("[::]:15025", 2));
        assert_eq!(config.termination.duration, Duration::from_millis(1500));
        assert_eq!(config.certificate_lifetime, Some(Duration::from_secs(5400)));
        assert_eq!(config.application_metrics, Some((9090, PathAndQuery::from_static("/metrics"))));
    }

    #[test]
    fn errors_name_the_variable() {
        for (name, value) in [
            ("POD_NAME", ""),
            ("INSTANCE_IP", ""),
            ("INSTANCE_IPS", "10.1.0"),
            ("CA_ADDR", "istiod"),
            ("SECRET_TTL", "-1h"),
            ("PROXY_CONFIG", "{"),
            ("PROXY_CONFIG", r#"{"terminationDrainDuration": "soon"}"#),
            ("ISTIO_KUBE_APP_PROBERS", r#"{"/app-health/a/livez": {}}"#),
        ] {
            let error = format!("{:#}", config(&[(name, value)]).unwrap_err());
            assert!(error.starts_with(name), "{error}");
        }
    }
}
