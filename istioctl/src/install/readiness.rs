//! Waiting until the objects of an installation work, with the reasons why they do not.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::bail;
use serde_json::Value;
use tokio::time::Instant;

use super::object::{DAEMON_SET, DEFINITION, INJECTOR, Object, STATEFUL_SET, VALIDATOR};
use crate::kubernetes::{Cluster, escape, has_condition, items, number, text};
use crate::output::{error_with_causes, write_stderr};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until all objects are ready, and reports the progress.
pub(super) async fn wait(cluster: &Cluster, objects: &[&Object], timeout: Duration) -> anyhow::Result<()> {
    let start = Instant::now();
    let mut reported = BTreeSet::new();
    for object in objects
        .iter()
        .filter(|o| [DEFINITION, STATEFUL_SET, DAEMON_SET, VALIDATOR, INJECTOR].contains(&o.kind))
    {
        loop {
            // The API server may be away for a moment.
            let lines = state(cluster, object).await.unwrap_or_else(|error| vec![error_with_causes(&error)]);
            if lines.is_empty() {
                break;
            }
            if start.elapsed() >= timeout {
                bail!(
                    "{object} is not ready after {timeout:?}; the objects stay in the cluster:\n  {}",
                    lines.join("\n  ")
                );
            }
            for line in lines.iter().map(|line| format!("waiting for {object}: {line}")) {
                if reported.insert(line.clone()) {
                    write_stderr(&line);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Returns the reasons why an object is not ready.
async fn state(cluster: &Cluster, object: &Object) -> anyhow::Result<Vec<String>> {
    let Some(live) = cluster.get(&object.path()).await? else { bail!("it has been deleted") };
    let Some(summary) = missing(object, &live) else { return Ok(Vec::new()) };
    let mut lines = vec![summary];
    if let Some(labels) = live.pointer("/spec/selector/matchLabels").and_then(Value::as_object) {
        let selector: Vec<String> =
            labels.iter().map(|(key, value)| format!("{key}={}", text(value, ""))).collect();
        let namespace = format!("/api/v1/namespaces/{}", object.namespace());
        let pods = cluster.list(&format!("{namespace}/pods"), &selector.join(",")).await?;
        lines.extend(pods.iter().filter_map(pod_problem));
        if pods.is_empty() {
            let fields = escape(&format!("involvedObject.uid={},type=Warning", text(&live, "/metadata/uid")));
            let events =
                cluster.get(&format!("{namespace}/events?fieldSelector={fields}")).await?.unwrap_or_default();
            lines.extend(items(&events, "/items").last().map(|event| text(event, "/message").to_owned()));
        }
    }
    Ok(lines)
}

/// Describes what an object in the cluster still lacks.
fn missing(object: &Object, live: &Value) -> Option<String> {
    let pods = |wanted, updated, ready| {
        let [wanted, updated, ready] = [wanted, updated, ready].map(|pointer| number(live, pointer));
        if number(live, "/status/observedGeneration") < number(live, "/metadata/generation") {
            return Some("Kubernetes has not seen the change yet".to_owned());
        }
        (updated != wanted || ready != wanted)
            .then(|| format!("{ready} of {wanted} pods are ready, {updated} up to date"))
    };
    let webhooks = items(live, "/webhooks");
    match object.kind {
        DEFINITION => (!has_condition(live, "Established")).then(|| "it is not established".to_owned()),
        STATEFUL_SET => pods("/spec/replicas", "/status/updatedReplicas", "/status/readyReplicas"),
        DAEMON_SET => pods("/status/desiredNumberScheduled", "/status/updatedNumberScheduled", "/status/numberReady"),
        _ if webhooks.iter().any(|webhook| text(webhook, "/clientConfig/caBundle").is_empty()) => {
            Some("the control plane has not set its certificate yet".to_owned())
        }
        _ => webhooks.iter().any(|webhook| text(webhook, "/failurePolicy") != "Fail").then(|| {
            "the API server has not reached the control plane yet; firewalls must let it connect to port 15017".to_owned()
        }),
    }
}

/// Describes why a pod is not scheduled or does not run.
fn pod_problem(pod: &Value) -> Option<String> {
    let name = text(pod, "/metadata/name");
    let unscheduled = items(pod, "/status/conditions").iter().find(|c| text(c, "/reason") == "Unschedulable");
    if let Some(condition) = unscheduled {
        return Some(format!("pod {name} is not scheduled: {}", text(condition, "/message")));
    }
    let container = items(pod, "/status/containerStatuses").first()?;
    let detail = match text(container, "/state/waiting/reason") {
        "" | "ContainerCreating" => return None,
        "CrashLoopBackOff" => {
            text(container, "/lastState/terminated/message").trim().lines().last().unwrap_or("it ends")
        }
        "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName" => {
            let image = text(container, "/image");
            return Some(format!(
                "pod {name} cannot pull {image}; check global.hub, global.tag and global.imagePullSecrets"
            ));
        }
        _ => text(container, "/state/waiting/message"),
    };
    Some(format!("pod {name} does not run: {detail}"))
}
