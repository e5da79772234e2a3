//! Pods as the node agent sees them. The arguments of a pod's validation container are its capture settings.

use std::net::IpAddr;

use anyhow::Context as _;
use clap::Parser as _;
use kube::core::{ApiResource, GroupVersionKind, Object};
use serde::Deserialize;
use serde_json::Value;

use crate::capture::CaptureRules;
use crate::pod::iptables::Flags;

/// Name of the init container that waits for the rules.
const VALIDATION_CONTAINER: &str = "istio-validation";
/// Annotation in which the injector describes its work.
const STATUS_ANNOTATION: &str = "sidecar.istio.io/status";

/// Pod with only the fields that the node agent reads.
pub(super) type Pod = Object<Spec, Status>;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Spec {
    host_network: bool,
    init_containers: Vec<Container>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Container {
    name: String,
    args: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Status {
    #[serde(rename = "podIP")]
    pod_ip: String,
    init_container_statuses: Vec<ContainerStatus>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct ContainerStatus {
    name: String,
    state: Value,
}

/// Pod whose validation container runs.
#[derive(Debug, Clone)]
pub(super) struct Waiting {
    pub(super) address: IpAddr,
    pub(super) rules: CaptureRules,
}

pub(super) fn resource() -> ApiResource {
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk("", "v1", "Pod"), "pods")
}

/// Returns `namespace/name`.
pub(super) fn name(pod: &Pod) -> String {
    let [namespace, name] = [&pod.metadata.namespace, &pod.metadata.name].map(Option::as_deref);
    format!("{}/{}", namespace.unwrap_or_default(), name.unwrap_or_default())
}

/// Returns the rules for a pod; `None` if it is not in this mesh or captures its traffic itself. Pods of an
/// Istio installation have a validation container too, and are left to its node agent.
pub(super) fn rules(pod: &Pod) -> Option<anyhow::Result<CaptureRules>> {
    let status: Value =
        serde_json::from_str(pod.metadata.annotations.as_ref()?.get(STATUS_ANNOTATION)?).ok()?;
    if status.get("proxy")? != "istio-agent" || pod.spec.host_network {
        return None;
    }
    let container =
        pod.spec.init_containers.iter().find(|container| container.name == VALIDATION_CONTAINER)?;
    let flags = Flags::try_parse_from(&container.args).map(Flags::rules);
    Some(flags.with_context(|| format!("invalid arguments of container {VALIDATION_CONTAINER}")))
}

/// Returns what the repair of a pod needs, if it may be waiting for its rules.
pub(super) fn waiting(pod: &Pod) -> Option<Waiting> {
    let status = pod.status.as_ref()?;
    let container =
        status.init_container_statuses.iter().find(|status| status.name == VALIDATION_CONTAINER)?;
    container.state.get("running")?;
    Some(Waiting { address: status.pod_ip.parse().ok()?, rules: rules(pod)?.ok()? })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(status: &str, container: &str, port: &str, state: &str) -> Pod {
        let pod = json!({
            "metadata": {"annotations": {STATUS_ANNOTATION: status}},
            "spec": {"initContainers": [{"name": container, "args": ["istio-iptables", "-o", port]}]},
            "status": {"podIP": "10.1.0.5", "initContainerStatuses": [{"name": container, "state": {state: {}}}]},
        });
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn only_pods_of_this_mesh_with_a_validation_container_are_captured() {
        let ours = r#"{"proxy": "istio-agent"}"#;
        for (pod, has_valid_rules, is_waiting) in [
            (pod(ours, "istio-validation", "25", "running"), Some(true), true),
            (pod(ours, "istio-validation", "25", "terminated"), Some(true), false),
            (pod(ours, "istio-validation", "smtp", "running"), Some(false), false),
            (pod(ours, "istio-init", "25", "running"), None, false),
            (pod(r#"{"revision": "default"}"#, "istio-validation", "25", "running"), None, false),
            (pod("", "istio-validation", "25", "running"), None, false),
        ] {
            let found = (rules(&pod).map(|rules| rules.is_ok()), waiting(&pod).is_some());
            assert_eq!(found, (has_valid_rules, is_waiting), "{pod:?}");
        }
    }
}
