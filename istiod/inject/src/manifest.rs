//! Injection into the pod templates of Kubernetes manifests.

use serde_json::Value;

use crate::injector::Injector;
use crate::json::{list_mut, text};
use crate::pod::{self, Outcome, Refusal};
use crate::policy::{self, Skip};
use crate::proxy_config::Mesh;
use crate::workload::Workload;

/// Object of a manifest after injection.
#[derive(Debug, Clone, PartialEq)]
pub struct InjectedManifest {
    pub object: Value,
    /// Warnings, each with the kind and name of its workload.
    pub warnings: Vec<String>,
}

/// Adds the sidecar to a pod, to the pod template of a workload, or to those in a list. Other objects are
/// returned as they are. `namespace` is that of objects without one.
///
/// Only a pod itself can opt out: the policy and the selectors of the injector apply to the webhook alone.
///
/// # Errors
///
/// Returns the mistakes of the first workload that has any.
pub fn inject_manifest(
    injector: &Injector,
    mesh: &Mesh<'_>,
    namespace: &str,
    mut object: Value,
) -> Result<InjectedManifest, Refusal> {
    let mut warnings = Vec::new();
    visit(injector, mesh, namespace, &mut object, &mut warnings)?;
    Ok(InjectedManifest { object, warnings })
}

fn visit(
    injector: &Injector,
    mesh: &Mesh<'_>,
    namespace: &str,
    object: &mut Value,
    warnings: &mut Vec<String>,
) -> Result<(), Refusal> {
    if text(object, "/kind").ends_with("List") {
        let mut items = list_mut(object, "/items").into_iter().flatten();
        return items.try_for_each(|item| visit(injector, mesh, namespace, item, warnings));
    }
    let own_namespace = Some(text(object, "/metadata/namespace")).filter(|own| !own.is_empty());
    let workload = Workload::of_object(object, own_namespace.unwrap_or(namespace));
    let pointer = match workload.kind.as_str() {
        "Pod" => "",
        "PodTemplate" => "/template",
        "CronJob" => "/spec/jobTemplate/spec/template",
        // Deployment, StatefulSet, DaemonSet, ReplicaSet, ReplicationController, Job and custom resources.
        _ => "/spec/template",
    };
    let is_pod = |template: &&mut Value| template.pointer("/spec/containers").is_some_and(Value::is_array);
    let Some(template) = object.pointer_mut(pointer).filter(is_pod) else { return Ok(()) };
    let placed = |message: &String| format!("{}/{}: {message}", workload.kind, workload.name);
    let outcome = match policy::skip(injector, template, &workload.namespace) {
        Ok(None | Some(Skip::NeverInjectSelector | Skip::Policy)) => {
            pod::inject(injector, mesh, &workload, template)
        }
        Ok(Some(skip)) => Ok(Outcome::Skipped(skip)),
        Err(problem) => Err(Refusal(vec![problem])),
    };
    match outcome.map_err(|refusal| Refusal(refusal.0.iter().map(placed).collect()))? {
        Outcome::Injected { pod, warnings: own } => {
            *template = pod;
            warnings.extend(own.iter().map(placed));
        }
        Outcome::Skipped(skip) => warnings.push(placed(&format!("gets no sidecar: {skip}"))),
    }
    Ok(())
}
