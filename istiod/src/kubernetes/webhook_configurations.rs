//! Upkeep of a cluster's webhook configurations that have the label of this revision.
//!
//! Their `caBundle` follows the roots of the mesh. A validating webhook is installed with the failure policy
//! `Ignore`, so that it blocks nothing while the control plane starts. It is switched to `Fail` once the API
//! server has been seen to call it.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ca::tls::IdentityWatch;
use futures::StreamExt as _;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams};
use kube::runtime::watcher;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::Cluster;
use super::admission::Response;
use super::watch::{Event, watch};

const MUTATING: &str = "MutatingWebhookConfiguration";
const VALIDATING: &str = "ValidatingWebhookConfiguration";

/// Annotation of the object with which the validating webhook is tried. Its value is the revision.
const PROBE_ANNOTATION: &str = "mesh.istio.io/webhook-probe";

/// Reason with which the webhook refuses that object.
const PROBE_ANSWER: &str = "the validating webhook is served";

/// Bounds of the delay before work that is left is tried again.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Keeps the webhook configurations of a cluster up to date until `stop`.
pub(crate) async fn maintain(cluster: Cluster, identity: IdentityWatch, stop: CancellationToken) {
    let both = async {
        tokio::join!(
            follow(&cluster, MUTATING, identity.clone()),
            follow(&cluster, VALIDATING, identity.clone())
        )
    };
    stop.run_until_cancelled(both).await;
}

/// Returns the answer of the validating webhook if the object is the probe of this revision.
pub(crate) fn answer_probe(object: &Value, revision: &str) -> Option<Response> {
    let probed = object.pointer("/metadata/annotations")?.get(PROBE_ANNOTATION)?;
    (probed == revision).then(|| Response::deny(PROBE_ANSWER))
}

async fn follow(cluster: &Cluster, kind: &str, mut identity: IdentityWatch) {
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("admissionregistration.k8s.io", "v1", kind));
    let api: Api<DynamicObject> = Api::all_with(cluster.client.clone(), &resource);
    let selection = watcher::Config::default().labels(&format!("istio.io/rev={}", cluster.settings.revision));
    let mut events = std::pin::pin!(watch(api.clone(), selection));
    let mut known: BTreeMap<String, DynamicObject> = BTreeMap::new();
    let mut retry: Option<Duration> = None;
    let name = &cluster.settings.name;
    loop {
        tokio::select! {
            event = events.next() => match event {
                Some(Event::Listed(all)) => known = all.into_iter().map(|one| (one.name_any(), one)).collect(),
                Some(Event::Applied(one)) => drop(known.insert(one.name_any(), one)),
                Some(Event::Deleted(one)) => drop(known.remove(&one.name_any())),
                Some(Event::Failed(error)) => {
                    tracing::warn!(cluster = name, kind, %error, "failed to watch webhook configurations");
                    continue;
                }
                None => return,
            },
            Ok(()) = identity.changed() => {}
            () = tokio::time::sleep(retry.unwrap_or_default()), if retry.is_some() => {}
        }
        let bundle = STANDARD.encode(identity.borrow_and_update().roots_pem());
        let mut done = true;
        for configuration in known.values() {
            if let Err(error) = update(cluster, &api, configuration, &bundle, kind == VALIDATING).await {
                done = false;
                // The first failures are expected: the Service has no endpoints yet, or a write has raced.
                if retry == Some(MAX_RETRY_DELAY) {
                    let configuration = configuration.name_any();
                    tracing::warn!(
                        cluster = name,
                        configuration,
                        error,
                        "failed to update webhook configuration"
                    );
                }
            }
        }
        retry = (!done).then(|| retry.map_or(MIN_RETRY_DELAY, |delay| (delay * 2).min(MAX_RETRY_DELAY)));
    }
}

/// Makes the next change that a configuration needs. The event of that change leads to the one after it.
async fn update(
    cluster: &Cluster,
    api: &Api<DynamicObject>,
    configuration: &DynamicObject,
    bundle: &str,
    validating: bool,
) -> Result<(), String> {
    let webhooks =
        configuration.data.get("webhooks").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let differ = |pointer: &str, value: &str| {
        webhooks.iter().any(|webhook| webhook.pointer(pointer).and_then(Value::as_str) != Some(value))
    };
    let (field, value) = if differ("/clientConfig/caBundle", bundle) {
        ("clientConfig", json!({"caBundle": bundle}))
    } else if validating && differ("/failurePolicy", "Fail") {
        probe(cluster).await?;
        ("failurePolicy", json!("Fail"))
    } else {
        return Ok(());
    };
    let changes: Vec<Value> =
        webhooks.iter().map(|webhook| json!({"name": webhook.get("name"), field: value})).collect();
    // The version keeps the patch from bringing back a webhook that was removed meanwhile.
    let patch =
        json!({"metadata": {"resourceVersion": configuration.resource_version()}, "webhooks": changes});
    let name = configuration.name_any();
    let parameters = PatchParams { field_manager: Some("istiod".to_owned()), ..PatchParams::default() };
    api.patch(&name, &parameters, &Patch::Strategic(patch)).await.map_err(|error| error.to_string())?;
    tracing::info!(
        cluster = cluster.settings.name,
        configuration = name,
        field,
        "webhook configuration updated"
    );
    Ok(())
}

/// Checks that the API server calls the validating webhook, by a dry run of an object that the webhook refuses.
async fn probe(cluster: &Cluster) -> Result<(), String> {
    let settings = &cluster.settings;
    let kind = GroupVersionKind::gvk("networking.istio.io", "v1beta1", "Gateway");
    let resource = ApiResource::from_gvk_with_plural(&kind, "gateways");
    let server = json!({"hosts": ["*"], "port": {"name": "http", "number": 80, "protocol": "HTTP"}});
    let mut object =
        DynamicObject::new("webhook-probe", &resource).data(json!({"spec": {"servers": [server]}}));
    object.labels_mut().insert("istio.io/rev".to_owned(), settings.revision.clone());
    object.annotations_mut().insert(PROBE_ANNOTATION.to_owned(), settings.revision.clone());
    let api: Api<DynamicObject> =
        Api::namespaced_with(cluster.client.clone(), &settings.namespace, &resource);
    match api.create(&PostParams { dry_run: true, ..PostParams::default() }, &object).await {
        Err(kube::Error::Api(status)) if status.message.contains(PROBE_ANSWER) => Ok(()),
        Err(error) => Err(format!("the dry run of a Gateway failed: {error}")),
        Ok(_) => Err("the API server does not reach the validating webhook".to_owned()),
    }
}
