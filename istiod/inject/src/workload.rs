//! Workload that a pod belongs to.

use serde_json::Value;

use crate::json::{at, items, label, name, text};

/// Object that creates a pod, such as a Deployment, or the pod itself.
#[derive(Debug, Clone)]
pub(crate) struct Workload {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) namespace: String,
}

impl Workload {
    /// Returns the workload that an object of a manifest is.
    pub(crate) fn of_object(object: &Value, namespace: &str) -> Self {
        let named =
            [text(object, "/metadata/name"), text(object, "/metadata/generateName").trim_end_matches('-')];
        let name = named.into_iter().find(|name| !name.is_empty()).unwrap_or_default();
        Self::new(text(object, "/apiVersion"), text(object, "/kind"), name, namespace)
    }

    /// Derives the workload from the controller of a pod. Deployments and CronJobs own their pods indirectly,
    /// and are recognized by the suffix that they give to names.
    pub(crate) fn of_pod(pod: &Value, namespace: &str) -> Self {
        let owners = items(pod, "/metadata/ownerReferences");
        let Some(owner) = owners.iter().find(|owner| at(owner, "/controller").as_bool() == Some(true)) else {
            return Self::of_object(pod, namespace);
        };
        let (kind, name) = (text(owner, "/kind"), name(owner));
        let (stem, suffix) = name.rsplit_once('-').unwrap_or((name, ""));
        let is_time = (8..=10).contains(&suffix.len()) && suffix.bytes().all(|b| b.is_ascii_digit());
        let (api_version, kind, name) = match (kind, label(pod, "deploymentconfig")) {
            ("ReplicaSet", _) if label(pod, "pod-template-hash") == Some(suffix) => {
                ("apps/v1", "Deployment", stem)
            }
            ("ReplicaSet", _) if label(pod, "rollouts-pod-template-hash") == Some(suffix) => {
                ("argoproj.io/v1alpha1", "Rollout", stem)
            }
            ("ReplicationController", Some(config)) => ("apps.openshift.io/v1", "DeploymentConfig", config),
            ("Job", _) if is_time => ("batch/v1", "CronJob", stem),
            _ => (text(owner, "/apiVersion"), kind, name),
        };
        Self::new(api_version, kind, name, namespace)
    }

    fn new(api_version: &str, kind: &str, name: &str, namespace: &str) -> Self {
        let [api_version, kind, name, namespace] = [api_version, kind, name, namespace].map(str::to_owned);
        Self { api_version, kind, name, namespace }
    }
}
