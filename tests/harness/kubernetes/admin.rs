//! Client of the Kubernetes API with the administrator's rights. Objects are JSON values, named by their paths.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;

use super::until;
use crate::{program, text};

/// Administrator of a cluster.
#[derive(Clone)]
pub struct Admin {
    pub client: kube::Client,
    /// File with the same credentials.
    pub kubeconfig: PathBuf,
}

impl Admin {
    /// Creates a client from a kubeconfig file.
    pub async fn connect(kubeconfig: &Path) -> anyhow::Result<Self> {
        let file = Kubeconfig::read_from(kubeconfig)?;
        let config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
        Ok(Self { client: kube::Client::try_from(config)?, kubeconfig: kubeconfig.to_owned() })
    }

    /// Returns the object or list at a path such as `/api/v1/namespaces/default`.
    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.send("GET", path, "application/json", None).await
    }

    /// Returns the object at a path, or `None` if it does not exist.
    pub async fn find(&self, path: &str) -> anyhow::Result<Option<Value>> {
        existing(self.get(path).await)
    }

    /// Creates an object in the collection at a path.
    pub async fn create(&self, path: &str, object: &Value) -> anyhow::Result<Value> {
        self.send("POST", path, "application/json", Some(object)).await
    }

    /// Changes an object with a JSON merge patch.
    pub async fn patch(&self, path: &str, patch: &Value) -> anyhow::Result<Value> {
        self.send("PATCH", path, "application/merge-patch+json", Some(patch)).await
    }

    /// Deletes an object if it exists. It may still be terminating afterwards.
    pub async fn remove(&self, path: &str) -> anyhow::Result<()> {
        existing(self.send("DELETE", path, "application/json", None).await).map(drop)
    }

    /// Applies YAML documents on the server side. Objects without a namespace are put into `default`.
    pub async fn apply(&self, yaml: &str) -> anyhow::Result<()> {
        self.apply_in("default", yaml).await
    }

    /// Applies YAML documents on the server side. Objects without a namespace are put into `namespace`.
    pub async fn apply_in(&self, namespace: &str, yaml: &str) -> anyhow::Result<()> {
        for object in serde_saphyr::from_multiple::<Value>(yaml)? {
            let path = self.path_of(namespace, &object).await?;
            let path = format!("{path}?fieldManager=tests&force=true&fieldValidation=Strict");
            self.send("PATCH", &path, "application/apply-patch+yaml", Some(&object)).await?;
        }
        Ok(())
    }

    /// Deletes the objects of YAML documents.
    pub async fn delete(&self, yaml: &str) -> anyhow::Result<()> {
        self.delete_in("default", yaml).await
    }

    /// Deletes the objects of YAML documents. Those without a namespace are in `namespace`.
    pub async fn delete_in(&self, namespace: &str, yaml: &str) -> anyhow::Result<()> {
        for object in serde_saphyr::from_multiple::<Value>(yaml)? {
            self.remove(&self.path_of(namespace, &object).await?).await?;
        }
        Ok(())
    }

    /// Waits until the object or list at a path exists and meets a condition, and returns it.
    pub async fn wait_for(&self, path: &str, condition: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        until(path, || async {
            let object = self.get(path).await?;
            ensure!(
                condition(&object),
                "the condition is not met: {}",
                object.get("status").unwrap_or(&object)
            );
            Ok(object)
        })
        .await
    }

    /// Waits until there is no object at a path.
    pub async fn wait_until_gone(&self, path: &str) -> anyhow::Result<()> {
        until(path, || async {
            ensure!(self.find(path).await?.is_none(), "the object still exists");
            Ok(())
        })
        .await
    }

    /// Runs `istioctl` with `KUBECONFIG`. Returns its exit code, standard output and standard error.
    pub async fn istioctl(&self, args: &[&str]) -> anyhow::Result<(i32, String, String)> {
        let kubeconfig = self.kubeconfig.display().to_string();
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let run = move || {
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            program::run("istioctl", &[("KUBECONFIG", &kubeconfig)], &args)
        };
        tokio::task::spawn_blocking(run).await?
    }

    /// Runs `istioctl` and returns its standard output. Fails if the exit code is not 0.
    pub async fn istioctl_ok(&self, args: &[&str]) -> anyhow::Result<String> {
        let (code, out, err) = self.istioctl(args).await?;
        ensure!(code == 0, "istioctl {args:?}: exit code {code}: {err}{out}");
        Ok(out)
    }

    /// Returns the path of an object. Waits for its kind, whose definition may just have been created.
    async fn path_of(&self, namespace: &str, object: &Value) -> anyhow::Result<String> {
        let (version, kind) = (text(object, "/apiVersion"), text(object, "/kind"));
        ensure!(!version.is_empty() && !kind.is_empty(), "an object lacks apiVersion or kind: {object}");
        let base = if version == "v1" { "/api/v1".to_owned() } else { format!("/apis/{version}") };
        let resource = until(&format!("the kind {kind} of {version}"), || async {
            let list = self.get(&base).await?;
            let mut resources = list.get("resources").and_then(Value::as_array).into_iter().flatten();
            let found = resources.find(|r| text(r, "/kind") == kind && !text(r, "/name").contains('/'));
            found.cloned().context("the API server does not know it")
        })
        .await?;
        let (plural, name) = (text(&resource, "/name"), text(object, "/metadata/name"));
        if resource.get("namespaced") != Some(&Value::Bool(true)) {
            return Ok(format!("{base}/{plural}/{name}"));
        }
        let namespace = object.pointer("/metadata/namespace").and_then(Value::as_str).unwrap_or(namespace);
        Ok(format!("{base}/namespaces/{namespace}/{plural}/{name}"))
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Value> {
        let body = body.map(serde_json::to_vec).transpose()?.unwrap_or_default();
        let request =
            ::http::Request::builder().method(method).uri(path).header("content-type", content_type);
        self.client.request(request.body(body)?).await.with_context(|| format!("{method} {path}"))
    }
}

/// Turns the status 404 into `None`.
fn existing(result: anyhow::Result<Value>) -> anyhow::Result<Option<Value>> {
    let is_missing = |error: &anyhow::Error| matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 404);
    match result {
        Err(error) if is_missing(&error) => Ok(None),
        other => other.map(Some),
    }
}
