//! Settings of one proxy, merged from the mesh, `ProxyConfig` objects and `proxy.istio.io/config`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use registry::config::decode::{Decode as _, Decoder};
use registry::config::{Object, yaml};
use registry::model::extension::ProxyConfigResource;
use registry::model::mesh::{HTTP10, InboundInterceptionMode, MeshConfig, ProxyConfig};
use serde_json::{Value, json};

use crate::json::{label, set};

pub(crate) const NO_TPROXY: &str = "TPROXY is not supported; use REDIRECT or NONE";

/// Variable that enables the DNS proxy of the agent.
const DNS_CAPTURE: &str = "ISTIO_META_DNS_CAPTURE";

/// Configuration of the mesh that injection depends on.
#[derive(Debug, Clone, Copy)]
pub struct Mesh<'a> {
    pub config: &'a MeshConfig,
    /// Trust domain of the certificate authority.
    pub trust_domain: &'a str,
    /// Objects of the kind `ProxyConfig`, of any namespaces.
    pub proxy_configs: &'a [Arc<Object>],
}

/// Proxy settings of one source. Fields that it does not set are `None`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Overlay {
    pub(crate) address: Option<String>,
    pub(crate) concurrency: Option<i32>,
    pub(crate) termination_drain: Option<Duration>,
    pub(crate) status_port: Option<u16>,
    pub(crate) admin_port: Option<u16>,
    pub(crate) hold_application: Option<bool>,
    pub(crate) interception: Option<InboundInterceptionMode>,
    pub(crate) mesh_id: Option<String>,
    /// Environment variables of the sidecar.
    pub(crate) metadata: BTreeMap<String, String>,
}

impl Overlay {
    /// Parses the annotation `proxy.istio.io/config`, and adds a warning for each field without effect.
    pub(crate) fn parse(text: &str, warnings: &mut Vec<String>) -> Result<Self, String> {
        let (documents, syntax) = yaml::read(text);
        if let Some(error) = syntax.first() {
            return Err(format!("must be YAML or JSON; line {}: {}", error.at.line, error.message));
        }
        let Some(node) = documents.iter().find(|node| !node.is_null()) else { return Ok(Self::default()) };
        let mut cx = Decoder::default().with_original_names();
        let config = ProxyConfig::decode(node, &mut cx).unwrap_or_default();
        let mut overlay = Self::of(&config);
        if node.get("interceptionMode").or_else(|| node.get("interception_mode")).is_none() {
            overlay.interception = None;
        }
        let mut problems: Vec<String> =
            (cx.errors.iter())
                .map(|e| {
                    if e.path.0.is_empty() { e.message.clone() } else { format!("{}: {}", e.path, e.message) }
                })
                .collect();
        problems.extend(overlay.problems());
        if !problems.is_empty() {
            return Err(problems.join("; "));
        }
        let ignored = cx.without_effect.iter().filter(|finding| finding.path.0.len() == 1);
        let mesh_wide = [
            config.proxy_headers.is_some().then_some("proxyHeaders"),
            config.proxy_metadata.contains_key(HTTP10).then_some(HTTP10),
        ];
        let remarks = (ignored.map(|finding| format!("{} has no effect in this mesh", finding.path))).chain(
            mesh_wide
                .into_iter()
                .flatten()
                .map(|field| format!("{field} has an effect only in defaultConfig")),
        );
        warnings.extend(remarks.map(|remark| format!("annotation proxy.istio.io/config: {remark}")));
        Ok(overlay)
    }

    /// Merges the settings for a pod. In ascending precedence: `defaultConfig`, the `ProxyConfig` of the root
    /// namespace, that of the pod's namespace, the annotation, and the `ProxyConfig` that selects the pod.
    pub(crate) fn effective(mesh: &Mesh<'_>, namespace: &str, pod: &Value, annotation: &Self) -> Self {
        let oldest = |namespace: &str, for_workload: bool| {
            let objects = mesh.proxy_configs.iter().filter(|object| object.namespace == namespace);
            let specs = objects.filter_map(|object| Some((object, object.get::<ProxyConfigResource>()?)));
            let applying = specs.filter(|(_, spec)| {
                let mut labels = spec.selector.iter().flat_map(|selector| &selector.match_labels).peekable();
                labels.peek().is_some() == for_workload && labels.all(|(k, v)| label(pod, k) == Some(v))
            });
            let oldest = applying.min_by_key(|(object, _)| (object.created, object.name.clone()));
            oldest.map_or_else(Self::default, |(_, spec)| Self {
                concurrency: spec.concurrency,
                metadata: spec.environment_variables.clone(),
                ..Self::default()
            })
        };
        // Unlike in Istio, DNS is captured by default, so that pods resolve services outside the cluster.
        let defaults =
            Self { metadata: [(DNS_CAPTURE.to_owned(), "true".to_owned())].into(), ..Self::default() };
        defaults
            .with(Self::of(&mesh.config.proxy_config()))
            .with(oldest(mesh.config.root_namespace(), false))
            .with(oldest(namespace, false))
            .with(annotation.clone())
            .with(oldest(namespace, true))
    }

    /// Returns the values that no sidecar can start with.
    pub(crate) fn problems(&self) -> Vec<String> {
        let checks = [
            (self.concurrency.is_some_and(|threads| threads < 0), "concurrency", "must not be negative"),
            (self.status_port == Some(0), "statusPort", "must be from 1 to 65535"),
            (self.interception == Some(InboundInterceptionMode::Tproxy), "interceptionMode", NO_TPROXY),
        ];
        let failed = checks.into_iter().filter(|(failed, ..)| *failed);
        let mut problems: Vec<String> = failed.map(|(_, field, fix)| format!("{field}: {fix}")).collect();
        let wrong_address = self.address.as_deref().and_then(|text| address(text).err());
        problems.extend(wrong_address.map(|problem| format!("discoveryAddress: {problem}")));
        problems
    }

    pub(crate) fn status_port(&self) -> u16 {
        self.status_port.unwrap_or(15020)
    }

    /// Returns true if traffic is redirected to the proxy.
    pub(crate) fn captures(&self) -> bool {
        self.interception != Some(InboundInterceptionMode::None)
    }

    /// Returns true if DNS queries are redirected to the agent.
    pub(crate) fn captures_dns(&self) -> bool {
        self.captures() && self.metadata.get(DNS_CAPTURE).is_some_and(|value| value == "true")
    }

    /// Returns the settings in Istio's JSON form, for the variable `PROXY_CONFIG`.
    pub(crate) fn to_json(&self) -> Value {
        let fields = [
            ("discoveryAddress", json!(self.address)),
            ("concurrency", json!(self.concurrency)),
            (
                "terminationDrainDuration",
                json!(self.termination_drain.map(|d| format!("{}s", d.as_secs_f64()))),
            ),
            ("statusPort", json!(self.status_port)),
            ("proxyAdminPort", json!(self.admin_port)),
            ("holdApplicationUntilProxyStarts", json!(self.hold_application)),
            ("meshId", json!(self.mesh_id)),
            ("proxyMetadata", json!(self.metadata)),
        ];
        let mut config = json!({});
        for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
            set(&mut config, &[name], value);
        }
        config
    }

    fn of(config: &ProxyConfig) -> Self {
        let filled = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        Self {
            address: filled(&config.discovery_address),
            concurrency: config.concurrency,
            termination_drain: config.termination_drain_duration,
            status_port: config.status_port,
            admin_port: config.proxy_admin_port,
            hold_application: config.hold_application_until_proxy_starts,
            interception: Some(config.interception_mode),
            mesh_id: filled(&config.mesh_id),
            metadata: config.proxy_metadata.clone(),
        }
    }

    fn with(mut self, over: Self) -> Self {
        self.metadata.extend(over.metadata);
        Self {
            address: over.address.or(self.address),
            concurrency: over.concurrency.or(self.concurrency),
            termination_drain: over.termination_drain.or(self.termination_drain),
            status_port: over.status_port.or(self.status_port),
            admin_port: over.admin_port.or(self.admin_port),
            hold_application: over.hold_application.or(self.hold_application),
            interception: over.interception.or(self.interception),
            mesh_id: over.mesh_id.or(self.mesh_id),
            metadata: self.metadata,
        }
    }
}

/// Parses the address of the control plane, `HOST:PORT`.
pub(crate) fn address(text: &str) -> Result<String, String> {
    match text.rsplit_once(':') {
        Some((host, port))
            if !host.is_empty() && !host.contains(['/', ' ']) && port.parse::<u16>().is_ok() =>
        {
            Ok(text.to_owned())
        }
        _ => Err(format!("must be HOST:PORT such as istiod.istio-system.svc:15012, this is {text:?}")),
    }
}
