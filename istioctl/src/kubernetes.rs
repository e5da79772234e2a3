//! Client of a Kubernetes API server, with objects as JSON.

use std::time::Duration;

use anyhow::{Context, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Method, Request};
use k8s_openapi::api::core::v1::Pod;
use kube::config::KubeConfigOptions;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::cli::Kubeconfig;

/// Namespace of an installation that names none.
pub(crate) const DEFAULT_NAMESPACE: &str = "istio-system";

/// Revision of an installation that names none.
pub(crate) const DEFAULT_REVISION: &str = "default";

/// Time limit for a response.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Number of objects in one response to a list.
const PAGE_SIZE: usize = 500;

/// Connection to one cluster.
pub(crate) struct Cluster {
    client: kube::Client,
    /// Address and trusted certificates from the kubeconfig.
    pub(crate) config: kube::Config,
}

impl Cluster {
    /// Reads the kubeconfig. The client connects with the first call.
    ///
    /// # Errors
    ///
    /// The kubeconfig is missing or invalid, or lacks the context.
    pub(crate) async fn connect(flags: &Kubeconfig) -> anyhow::Result<Self> {
        let options = KubeConfigOptions { context: flags.context.clone(), ..KubeConfigOptions::default() };
        let config = match &flags.kubeconfig {
            Some(file) => {
                let read = kube::config::Kubeconfig::read_from(file)?;
                kube::Config::from_custom_kubeconfig(read, &options).await
            }
            None if flags.context.is_some() => kube::Config::from_kubeconfig(&options).await,
            // A pod has no kubeconfig, but a service account.
            None => kube::Config::from_kubeconfig(&options)
                .await
                .or_else(|error| kube::Config::incluster().map_err(|_| error)),
        };
        let config = config
            .context("no Kubernetes cluster is selected; check --kubeconfig (KUBECONFIG) and --context")?;
        let client = kube::Client::try_from(config.clone()).context("cannot use the kubeconfig")?;
        Ok(Self { client, config })
    }

    /// Gets an object, or `None` if it does not exist.
    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Option<Value>> {
        unless_missing(self.call(Method::GET, path, None).await)
    }

    /// Lists the objects of a collection that match a label selector, which may be empty.
    pub(crate) async fn list(&self, path: &str, selector: &str) -> anyhow::Result<Vec<Value>> {
        let (mut objects, mut next) = (Vec::new(), String::new());
        loop {
            let query = format!("labelSelector={}&limit={PAGE_SIZE}&continue={next}", escape(selector));
            let page = self.call(Method::GET, &format!("{path}?{query}"), None).await?;
            objects.extend_from_slice(items(&page, "/items"));
            next = escape(text(&page, "/metadata/continue"));
            if next.is_empty() {
                return Ok(objects);
            }
        }
    }

    /// Creates an object in a collection.
    pub(crate) async fn create(&self, path: &str, object: &Value) -> anyhow::Result<Value> {
        self.call(Method::POST, path, Some(object)).await
    }

    /// Creates or changes an object with server-side apply, and returns the result.
    pub(crate) async fn apply(&self, path: &str, object: &Value, dry_run: bool) -> anyhow::Result<Value> {
        let dry_run = if dry_run { "&dryRun=All" } else { "" };
        let path = format!("{path}?fieldManager=istioctl&force=true&fieldValidation=Strict{dry_run}");
        self.call(Method::PATCH, &path, Some(object)).await
    }

    /// Deletes an object, if it exists.
    pub(crate) async fn delete(&self, path: &str) -> anyhow::Result<()> {
        let path = format!("{path}?propagationPolicy=Background");
        unless_missing(self.call(Method::DELETE, &path, None).await).map(drop)
    }

    /// Returns the way to a port on the loopback interface of a pod.
    pub(crate) fn tunnel(&self, namespace: &str, pod: &str, port: u16) -> Tunnel {
        Tunnel { pods: kube::Api::namespaced(self.client.clone(), namespace), pod: pod.to_owned(), port }
    }

    async fn call(&self, method: Method, path: &str, body: Option<&Value>) -> anyhow::Result<Value> {
        let media_type =
            if method == Method::PATCH { "application/apply-patch+yaml" } else { "application/json" };
        let request = Request::builder().method(method).uri(path).header("content-type", media_type);
        let request = request.body(body.map(|body| body.to_string().into_bytes()).unwrap_or_default())?;
        let url = &self.config.cluster_url;
        match tokio::time::timeout(TIMEOUT, self.client.request::<Value>(request)).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(kube::Error::Api(status))) if status.code == 401 => {
                Err(anyhow!("the API server at {url} does not accept the credentials of the kubeconfig"))
            }
            Ok(Err(kube::Error::Api(status))) => Err(Refusal { code: status.code, message: status.message }.into()),
            Ok(Err(error)) => Err(anyhow::Error::new(error).context(format!(
                "cannot reach the Kubernetes API server at {url}; check --kubeconfig (KUBECONFIG) and --context"
            ))),
            Err(_) => Err(anyhow!("no response from the Kubernetes API server at {url} within {TIMEOUT:?}")),
        }
    }
}

/// Port of a pod, which the API server forwards.
#[derive(Debug, Clone)]
pub(crate) struct Tunnel {
    pods: kube::Api<Pod>,
    pod: String,
    port: u16,
}

impl Tunnel {
    /// Opens a connection to the port.
    pub(crate) async fn open(&self) -> anyhow::Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>> {
        let context = || format!("cannot forward port {} of pod {}", self.port, self.pod);
        let mut forwarder = self.pods.portforward(&self.pod, &[self.port]).await.with_context(context)?;
        forwarder.take_stream(self.port).with_context(context)
    }
}

/// Response of the API server with an error status.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Refusal {
    code: u16,
    message: String,
}

/// Returns whether the API server has answered with this HTTP status.
pub(crate) fn has_status(error: &anyhow::Error, code: u16) -> bool {
    error.downcast_ref::<Refusal>().is_some_and(|refusal| refusal.code == code)
}

fn unless_missing(result: anyhow::Result<Value>) -> anyhow::Result<Option<Value>> {
    match result {
        Err(error) if has_status(&error, 404) => Ok(None),
        other => other.map(Some),
    }
}

/// Escapes the value of a query parameter.
pub(crate) fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Returns the name that an object of the chart has in a revision.
pub(crate) fn name_in_revision(name: &str, revision: &str) -> String {
    if revision == DEFAULT_REVISION { name.to_owned() } else { format!("{name}-{revision}") }
}

/// Returns the string at a JSON pointer, or the empty string.
pub(crate) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// Returns the number at a JSON pointer, or 0.
pub(crate) fn number(object: &Value, pointer: &str) -> u64 {
    object.pointer(pointer).and_then(Value::as_u64).unwrap_or_default()
}

/// Returns the list at a JSON pointer, or the empty list.
pub(crate) fn items<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Returns a label of an object, or the empty string.
pub(crate) fn label<'a>(object: &'a Value, key: &str) -> &'a str {
    text(object, &format!("/metadata/labels/{}", key.replace('/', "~1")))
}

/// Returns whether an object has a condition with the status `True`.
pub(crate) fn has_condition(object: &Value, name: &str) -> bool {
    items(object, "/status/conditions")
        .iter()
        .any(|c| text(c, "/type") == name && text(c, "/status") == "True")
}

/// Returns the text under a key of a Secret, unless it is missing or empty.
pub(crate) fn secret_text(secret: &Value, key: &str) -> Option<String> {
    let bytes = STANDARD.decode(text(secret, &format!("/data/{key}"))).ok()?;
    String::from_utf8(bytes).ok().filter(|text| !text.is_empty())
}
