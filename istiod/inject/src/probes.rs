//! Rewriting of probes and lifecycle hooks.
//!
//! The kubelet has no certificate, so its requests fail under mutual TLS, and a TCP probe always succeeds
//! because the proxy accepts the connection. They are sent to the agent instead, which runs the original.

use serde_json::{Map, Value, json};

use crate::capture::Capture;
use crate::json::{at, items, list_mut, name, remove, set, text};

/// Variable of the sidecar with the original probes by their path at the agent.
pub(crate) const VARIABLE: &str = "ISTIO_KUBE_APP_PROBERS";

/// Probes and hooks of a container: JSON pointer, and first and last segment of the path at the agent.
const PLACES: [(&str, &str, &str); 5] = [
    ("/readinessProbe", "app-health", "readyz"),
    ("/livenessProbe", "app-health", "livez"),
    ("/startupProbe", "app-health", "startupz"),
    ("/lifecycle/preStop", "app-lifecycle", "prestopz"),
    ("/lifecycle/postStart", "app-lifecycle", "poststartz"),
];

/// Actions that connect to a port of the pod.
const ACTIONS: [&str; 3] = ["httpGet", "tcpSocket", "grpc"];

/// Points the probes of captured ports at the agent, and returns the originals. The sidecar must not be in
/// the pod yet.
pub(crate) fn rewrite(
    pod: &mut Value,
    capture: &Capture,
    status_port: u16,
    native: bool,
) -> Map<String, Value> {
    let mut originals = Map::new();
    for list in ["/spec/initContainers", "/spec/containers"] {
        for container in list_mut(pod, list).into_iter().flatten() {
            for (pointer, prefix, suffix) in PLACES {
                // A classic sidecar starts after all init containers, so their start cannot depend on it.
                if !native && list == "/spec/initContainers" && ["startupz", "poststartz"].contains(&suffix) {
                    continue;
                }
                let Some((action, original)) = captured(container, pointer, capture) else { continue };
                let path = format!("/{prefix}/{}/{suffix}", name(container));
                let Some(probe) = container.pointer_mut(pointer) else { continue };
                let mut request = json!({"path": path, "port": status_port, "scheme": "HTTP"});
                if let Some(headers) = original.get("httpHeaders") {
                    set(&mut request, &["httpHeaders"], headers.clone());
                }
                let mut entry = json!({action: original});
                if let Some(timeout) = probe.get("timeoutSeconds") {
                    set(&mut entry, &["timeoutSeconds"], timeout.clone());
                }
                remove(probe, "", action);
                set(probe, &["httpGet"], request);
                originals.insert(path, entry);
            }
        }
    }
    originals
}

/// Undoes [`rewrite`] with the originals that it returned.
pub(crate) fn restore(pod: &mut Value, originals: &Value) {
    for list in ["/spec/initContainers", "/spec/containers"] {
        for container in list_mut(pod, list).into_iter().flatten() {
            for (pointer, ..) in PLACES {
                let Some(probe) = container.pointer_mut(pointer) else { continue };
                let Some(entry) = originals.get(text(probe, "/httpGet/path")) else { continue };
                if let Some((action, original)) = ACTIONS.iter().find_map(|a| Some((*a, entry.get(a)?))) {
                    remove(probe, "", "httpGet");
                    set(probe, &[action], original.clone());
                }
            }
        }
    }
}

/// Returns the action of a probe with its port as a number, if it would go through the proxy.
fn captured(container: &Value, pointer: &str, capture: &Capture) -> Option<(&'static str, Value)> {
    let probe = at(container, pointer);
    let (action, original) = ACTIONS.iter().find_map(|action| Some((*action, probe.get(action)?)))?;
    // With a host, the kubelet does not connect to the pod.
    if !text(original, "/host").is_empty() {
        return None;
    }
    let port = match at(original, "/port").as_str() {
        Some(named) => match items(container, "/ports").iter().find(|port| name(port) == named) {
            Some(port) => at(port, "/containerPort").as_u64(),
            None => named.parse().ok(),
        },
        None => at(original, "/port").as_u64(),
    };
    let port = u16::try_from(port?).ok().filter(|port| capture.captures_inbound(*port))?;
    let mut original = original.clone();
    set(&mut original, &["port"], port);
    Some((action, original))
}
