//! Injection into one pod: templates are rendered and merged, and the containers are put in order.

use serde_json::{Value, json};

use crate::annotations::Annotations;
use crate::injector::Injector;
use crate::json::{
    at, container, containers, insert, items, list_mut, name, remove, set, take_container, take_named, text,
};
use crate::merge::merge;
use crate::policy::{self, Skip};
use crate::proxy_config::Mesh;
use crate::sidecar::Sidecar;
use crate::status::{self, LISTS, OVERRIDES, STATUS};
use crate::workload::Workload;
use crate::{INIT, PROXY, VALIDATION, probes, prometheus, template_data};

/// Result of an injection.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    Injected {
        pod: Value,
        /// Remarks for the author of the pod, such as annotations without effect.
        warnings: Vec<String>,
    },
    Skipped(Skip),
}

/// Reasons why a pod cannot get its sidecar, each with the place and the fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("; "))]
pub struct Refusal(pub Vec<String>);

impl From<String> for Refusal {
    fn from(problem: String) -> Self {
        Self(vec![problem])
    }
}

/// Adds the sidecar to a pod that is created in `namespace`, unless the pod is exempt.
///
/// # Errors
///
/// Returns all invalid annotations, or the failure of a template.
pub fn inject_pod(
    injector: &Injector,
    mesh: &Mesh<'_>,
    namespace: &str,
    pod: &Value,
) -> Result<Outcome, Refusal> {
    match policy::skip(injector, pod, namespace)? {
        Some(skip) => Ok(Outcome::Skipped(skip)),
        None => inject(injector, mesh, &Workload::of_pod(pod, namespace), pod),
    }
}

/// Adds the sidecar to a pod or pod template.
pub(crate) fn inject(
    injector: &Injector,
    mesh: &Mesh<'_>,
    workload: &Workload,
    pod: &Value,
) -> Result<Outcome, Refusal> {
    let mut original = pod.clone();
    status::revert(&mut original)?;
    if items(&original, "/spec/containers").is_empty() {
        return Err("spec.containers: must have at least one container".to_owned().into());
    }
    // These annotations count as the pod's own, as they will when it is injected again.
    for (key, value) in &injector.annotations {
        set(&mut original, &["metadata", "annotations", key], value.as_str());
    }
    let annotations = Annotations::parse(&original, &injector.capture).map_err(Refusal)?;
    let sidecar = Sidecar::new(injector, mesh, &original, workload, &annotations);
    if let Some(problem) = sidecar.config.problems().first() {
        return Err(format!("settings of the proxy: {problem}").into());
    }
    let mut template = render(&sidecar)?;
    let mut pod = original.clone();
    apply_own_containers(&mut pod, &mut template, &sidecar);
    let proxy = take_container(&mut template, PROXY);
    let native = proxy.as_ref().is_some_and(|proxy| text(proxy, "/restartPolicy") == "Always");
    let before = pod.clone();
    apply_template(&mut pod, template, native);
    if let Some(mut proxy) = proxy {
        redirect_to_agent(&mut pod, &mut proxy, &sidecar, native);
        place_proxy(&mut pod, proxy, &sidecar, native);
    }
    record(&mut pod, &before, injector);
    let mut warnings = annotations.warnings.clone();
    warnings.extend(pitfalls(&sidecar, native));
    Ok(Outcome::Injected { pod, warnings })
}

/// Renders the templates of a pod and merges them, later ones over earlier ones.
fn render(sidecar: &Sidecar<'_>) -> Result<Value, String> {
    let injector = sidecar.injector;
    let names = injector.template_names(sidecar.annotations.templates.as_deref());
    let mut merged = json!({});
    for name in names.map_err(|problem| format!("annotation inject.istio.io/templates: {problem}"))? {
        let mut rendered = if injector.templates.contains(&name) {
            injector.templates.render(&name, &template_data::of(sidecar))?
        } else {
            sidecar.render()
        };
        // A template changes the sidecar in whichever list it names it.
        if let Some(proxy) = take_named(&mut rendered, "/spec/initContainers", PROXY) {
            insert(&mut rendered, "containers", usize::MAX, proxy);
        }
        merge(&mut merged, &rendered);
    }
    Ok(merged)
}

/// Moves the pod's own versions of the mesh's containers out of the pod and merges them over the template.
fn apply_own_containers(pod: &mut Value, template: &mut Value, sidecar: &Sidecar<'_>) {
    let mut overrides = Value::Null;
    for list in ["initContainers", "containers"] {
        let mut own_containers = Vec::new();
        for wanted in [INIT, VALIDATION, PROXY] {
            let target = if wanted == PROXY { "containers" } else { "initContainers" };
            if container(template, wanted).is_none() {
                continue;
            }
            let Some(mut own) = take_named(pod, &format!("/spec/{list}"), wanted) else { continue };
            own_containers.push(own.clone());
            if text(&own, "/image") == "auto" {
                remove(&mut own, "", "image");
                // The API server sets this policy for every image without a tag.
                if text(&own, "/imagePullPolicy") == "Always" {
                    remove(&mut own, "", "imagePullPolicy");
                }
            }
            if !sidecar.native() {
                remove(&mut own, "", "restartPolicy");
            }
            merge(template, &json!({"spec": {target: [own]}}));
        }
        if !own_containers.is_empty() {
            set(&mut overrides, &[list], own_containers);
        }
    }
    if !overrides.is_null() {
        set(pod, &["metadata", "annotations", OVERRIDES], overrides.to_string());
    }
}

/// Merges a template without the sidecar into the pod. In containers and volumes that the pod has itself, its
/// own fields win; elsewhere those of the template do.
fn apply_template(pod: &mut Value, mut template: Value, native: bool) {
    for list in LISTS {
        let Some(Value::Array(entries)) = remove(&mut template, "/spec", list) else { continue };
        for mut entry in entries {
            let existing = list_mut(pod, &format!("/spec/{list}"));
            match existing.into_iter().flatten().find(|own| name(own) == name(&entry)) {
                Some(_) if list == "volumes" => {}
                Some(own) => {
                    merge(&mut entry, own);
                    *own = entry;
                }
                None => {
                    // Before a classic sidecar, init containers need the network without capture.
                    let first = name(&entry) == VALIDATION || (native && name(&entry) == INIT);
                    insert(pod, list, if first { 0 } else { usize::MAX }, entry);
                }
            }
        }
    }
    if !native && let Some(init) = take_named(pod, "/spec/initContainers", INIT) {
        insert(pod, "initContainers", usize::MAX, init);
    }
    merge(pod, &template);
}

/// Points probes and Prometheus at the agent, and tells the agent what they pointed at.
fn redirect_to_agent(pod: &mut Value, proxy: &mut Value, sidecar: &Sidecar<'_>, native: bool) {
    let (annotations, port) = (sidecar.annotations, sidecar.config.status_port());
    let mut originals = Vec::new();
    let default = sidecar.injector.flag("/sidecarInjectorWebhook/rewriteAppHTTPProbe");
    if sidecar.config.captures() && annotations.rewrite_probes.or(default) != Some(false) {
        originals.push((probes::VARIABLE, probes::rewrite(pod, &annotations.capture, port, native)));
    }
    if annotations.merge_metrics.or(sidecar.mesh.config.enable_prometheus_merge) != Some(false) {
        originals.push((prometheus::VARIABLE, prometheus::rewrite(pod, port)));
    }
    for (name, value) in originals.into_iter().filter(|(_, value)| !value.is_empty()) {
        merge(proxy, &json!({"env": [{"name": name, "value": Value::from(value).to_string()}]}));
    }
}

/// Inserts the sidecar. A native one starts right after the capture rules, before the pod's init containers.
fn place_proxy(pod: &mut Value, proxy: Value, sidecar: &Sidecar<'_>, native: bool) {
    if native {
        let init = items(pod, "/spec/initContainers").iter();
        let position = init.take_while(|container| [INIT, VALIDATION].contains(&name(container))).count();
        insert(pod, "initContainers", position, proxy);
    } else {
        let first = sidecar.config.hold_application == Some(true);
        insert(pod, "containers", if first { 0 } else { usize::MAX }, proxy);
    }
}

/// Writes the revision, and the names of everything that was not in the pod `before`.
fn record(pod: &mut Value, before: &Value, injector: &Injector) {
    let mut status = json!({});
    for list in LISTS {
        let pointer = format!("/spec/{list}");
        let is_new = |added: &&str| !items(before, &pointer).iter().any(|own| name(own) == *added);
        let added: Vec<&str> = items(pod, &pointer).iter().map(name).filter(is_new).collect();
        set(&mut status, &[list], if added.is_empty() { Value::Null } else { added.into() });
        if items(pod, &pointer).is_empty() {
            remove(pod, "/spec", list);
        }
    }
    set(&mut status, &["revision"], injector.revision());
    // The node agent tells these pods from those of Istio by this field.
    set(&mut status, &["proxy"], "istio-agent");
    set(pod, &["metadata", "annotations", "istio.io/rev"], injector.revision());
    set(pod, &["metadata", "annotations", STATUS], status.to_string());
}

/// Returns warnings about containers whose traffic does not work as their author expects.
fn pitfalls(sidecar: &Sidecar<'_>, native: bool) -> Vec<String> {
    let (pod, user) = (sidecar.pod, sidecar.id("runAsUser"));
    if !sidecar.config.captures() {
        return Vec::new();
    }
    let is_own = |container: &&Value| ![PROXY, INIT, VALIDATION].contains(&name(container));
    let user_of = |container: &Value| {
        let of = |pointer| at(container, pointer).as_u64();
        of("/securityContext/runAsUser").or_else(|| at(pod, "/spec/securityContext/runAsUser").as_u64())
    };
    let mut warnings = Vec::new();
    for app in containers(pod).filter(is_own).filter(|app| user_of(app) == Some(user)) {
        let name = name(app);
        warnings
            .push(format!("container {name} runs as the proxy's user {user}, so its calls bypass the mesh"));
    }
    let mut init = items(pod, "/spec/initContainers").iter().filter(is_own);
    if !native && sidecar.node_agent() && init.any(|container| user_of(container) != Some(user)) {
        let message = "init containers have no network, because they run before the proxy; set the annotation \
                       sidecar.istio.io/nativeSidecar to \"true\"";
        warnings.push(message.to_owned());
    }
    warnings
}
