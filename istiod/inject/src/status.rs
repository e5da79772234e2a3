//! Record of an injection in the pod's annotations, and its reversal.
//!
//! A pod that already has a sidecar, from this injector or from Istio, is first returned to what its author
//! wrote. Injecting it again therefore gives the same pod.

use serde_json::Value;

use crate::json::{annotation, container, insert, items, name, remove, take_container, take_named, text};
use crate::{PROXY, probes, prometheus};

/// Annotation with the names of everything that was added to the pod.
pub(crate) const STATUS: &str = "sidecar.istio.io/status";
/// Annotation with the pod's own versions of injected containers.
pub(crate) const OVERRIDES: &str = "proxy.istio.io/overrides";

/// Lists of a pod's `spec` that the status has names for.
pub(crate) const LISTS: [&str; 4] = ["initContainers", "containers", "volumes", "imagePullSecrets"];

/// Removes what an earlier injection added, and restores what it replaced.
pub(crate) fn revert(pod: &mut Value) -> Result<(), String> {
    let Some(status) = parsed(pod, STATUS)? else { return Ok(()) };
    let overrides = parsed(pod, OVERRIDES)?.unwrap_or_default();
    // An annotation that was copied from another pod describes nothing in this one.
    if container(pod, PROXY).is_some() {
        let originals = variable(pod, probes::VARIABLE);
        probes::restore(pod, &originals);
        let port = variable(pod, "PROXY_CONFIG").get("statusPort").and_then(Value::as_u64).unwrap_or(15020);
        let own = variable(pod, prometheus::VARIABLE);
        prometheus::restore(pod, &port.to_string(), &own);
    }
    for list in LISTS {
        for added in items(&status, &format!("/{list}")).iter().filter_map(Value::as_str) {
            match list {
                "volumes" | "imagePullSecrets" => take_named(pod, &format!("/spec/{list}"), added),
                _ => take_container(pod, added),
            };
        }
    }
    for list in ["initContainers", "containers"] {
        for own in items(&overrides, &format!("/{list}")) {
            if container(pod, name(own)).is_none() {
                insert(pod, list, usize::MAX, own.clone());
            }
        }
    }
    for key in [STATUS, OVERRIDES] {
        remove(pod, "/metadata/annotations", key);
    }
    Ok(())
}

fn parsed(pod: &Value, key: &str) -> Result<Option<Value>, String> {
    let parsed = annotation(pod, key).map(serde_json::from_str).transpose();
    parsed.map_err(|error| {
        format!("annotation {key}: is not the JSON that injection writes ({error}); remove it")
    })
}

/// Returns the JSON in a variable of the sidecar, or null.
fn variable(pod: &Value, wanted: &str) -> Value {
    let variables = container(pod, PROXY).map(|proxy| items(proxy, "/env")).unwrap_or_default();
    let found = variables.iter().find(|variable| name(variable) == wanted);
    found.and_then(|variable| serde_json::from_str(text(variable, "/value")).ok()).unwrap_or_default()
}
