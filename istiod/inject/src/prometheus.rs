//! Annotations for Prometheus.
//!
//! A pod can name only one target. It becomes the agent, which adds the application's metrics to its own.

use serde_json::{Map, Value, json};

use crate::json::{annotation, remove, set};

/// Variable of the sidecar with the application's own annotations.
pub(crate) const VARIABLE: &str = "ISTIO_PROMETHEUS_ANNOTATIONS";

/// Names of the annotations after `prometheus.io/`.
const KEYS: [&str; 3] = ["scrape", "path", "port"];

/// Path of the merged metrics at the agent.
const PATH: &str = "/stats/prometheus";

/// Points Prometheus at the agent unless the pod opts out, and returns the application's annotations.
pub(crate) fn rewrite(pod: &mut Value, status_port: u16) -> Map<String, Value> {
    if get(pod, "scrape") == Some("false") {
        return Map::new();
    }
    let mut own: Map<String, Value> =
        KEYS.iter().filter_map(|key| Some(((*key).to_owned(), json!(get(pod, key)?)))).collect();
    // The agent would scrape itself.
    if get(pod, "port") == Some(status_port.to_string().as_str()) {
        own.clear();
    }
    for (key, value) in KEYS.into_iter().zip(["true", PATH, &status_port.to_string()]) {
        set(pod, &["metadata", "annotations", &format!("prometheus.io/{key}")], value);
    }
    own
}

/// Undoes [`rewrite`] with the annotations that it returned.
pub(crate) fn restore(pod: &mut Value, status_port: &str, own: &Value) {
    if get(pod, "path") != Some(PATH) || get(pod, "port") != Some(status_port) {
        return;
    }
    for key in KEYS {
        let name = format!("prometheus.io/{key}");
        remove(pod, "/metadata/annotations", &name);
        if let Some(value) = own.get(key).and_then(Value::as_str).filter(|value| !value.is_empty()) {
            set(pod, &["metadata", "annotations", &name], value);
        }
    }
}

fn get<'a>(pod: &'a Value, key: &str) -> Option<&'a str> {
    annotation(pod, &format!("prometheus.io/{key}"))
}
