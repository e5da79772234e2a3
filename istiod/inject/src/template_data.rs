//! Data of custom templates, with the names that Istio's templates use.

use serde_json::{Value, json};

use crate::json::{at, set};
use crate::sidecar::Sidecar;

/// Fields whose keys are data, not names of fields.
const MAPS: [&str; 7] =
    ["labels", "annotations", "nodeSelector", "matchLabels", "limits", "requests", "proxyMetadata"];

/// Beginnings of field names that Go writes in capitals.
const ACRONYMS: [&str; 7] = ["api", "dns", "grpc", "http", "tcp", "tty", "uid"];

/// Returns the value of `.` in a template.
pub(crate) fn of(sidecar: &Sidecar<'_>) -> Value {
    let Sidecar { injector, mesh, pod, workload, config, .. } = sidecar;
    let mut metadata = json!({"Labels": {}, "Annotations": {}});
    crate::merge::merge(&mut metadata, &go_names(at(pod, "/metadata")));
    set(&mut metadata, &["Namespace"], workload.namespace.as_str());
    let mut proxy_config = go_names(&config.to_json());
    set(&mut proxy_config, &["InterceptionMode"], sidecar.interception_mode());
    json!({
        "ObjectMeta": metadata,
        "Spec": go_names(at(pod, "/spec")),
        "TypeMeta": {"APIVersion": workload.api_version, "Kind": workload.kind},
        "DeploymentMeta": {"Name": workload.name, "Namespace": workload.namespace},
        "ProxyConfig": proxy_config,
        "MeshConfig": {
            "TrustDomain": mesh.trust_domain,
            "RootNamespace": mesh.config.root_namespace(),
            "ProxyListenPort": mesh.config.outbound_port(),
            "ProxyInboundListenPort": mesh.config.inbound_port(),
        },
        "Values": injector.values,
        "Revision": injector.revision(),
        "ProxyImage": sidecar.image(),
        "ProxyUID": sidecar.id("runAsUser"),
        "ProxyGID": sidecar.id("runAsGroup"),
        "NativeSidecars": sidecar.native(),
    })
}

/// Renames fields from their JSON names to those of the Go types: `dnsPolicy` becomes `DNSPolicy`.
fn go_names(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(go_names).collect(),
        Value::Object(fields) => (fields.iter())
            .map(|(name, field)| {
                let length =
                    ACRONYMS.iter().find(|start| name.starts_with(**start)).map_or(1, |start| start.len());
                let (start, rest) = name.split_at_checked(length).unwrap_or(("", name));
                let field = if MAPS.contains(&name.as_str()) { field.clone() } else { go_names(field) };
                (format!("{}{rest}", start.to_ascii_uppercase()), field)
            })
            .collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
    }
}
