//! Injection of the sidecar into Kubernetes pods, with Istio's labels and annotations.
//!
//! The crate does no IO. Pods are JSON values, so fields that it does not know are kept. An [`Injector`] is
//! parsed from the injector's `ConfigMap`. [`inject_pod`] serves the admission webhook, and
//! [`inject_manifest`] serves `istioctl kube-inject`.

mod annotations;
mod capture;
mod injector;
mod json;
mod manifest;
mod merge;
mod pod;
mod policy;
mod probes;
mod prometheus;
mod proxy_config;
mod sidecar;
mod status;
mod template;
mod template_data;
mod workload;
mod yaml;

pub use injector::{Injector, InvalidConfig};
pub use manifest::{InjectedManifest, inject_manifest};
pub use pod::{Outcome, Refusal, inject_pod};
pub use policy::Skip;
pub use proxy_config::Mesh;
pub use yaml::parse_yaml;

/// Name of the sidecar container.
const PROXY: &str = "istio-proxy";
/// Name of the init container that installs the capture rules.
const INIT: &str = "istio-init";
/// Name of the init container that checks the rules of the node agent.
const VALIDATION: &str = "istio-validation";
/// Name of the built-in template.
const SIDECAR_TEMPLATE: &str = "sidecar";
