//! Namespace of one test, its pods, and the application `web` in them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Stdio;

use anyhow::{Context, ensure};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::{Admin, Kubernetes, connect_from, process, until};
use crate::http::{self, HttpResponse};
use crate::text;

/// Port on a pod's loopback interface at which `web` takes orders.
const CONTROL_PORT: u16 = 9999;

/// Namespace that is deleted when this is dropped, unless `MESH_KEEP_NAMESPACES` is set.
pub struct Namespace {
    pub name: String,
    cluster: Kubernetes,
}

/// Pod at the time when it was read.
#[derive(Debug, Clone)]
pub struct Pod {
    pub name: String,
    pub ip: IpAddr,
    pub json: Value,
}

/// Result of a call by `web`. Without a response, the status is 0 and the body is the error.
#[derive(Debug, Clone, Deserialize)]
pub struct Reply {
    pub status: u16,
    /// Response headers with names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

impl Reply {
    /// Returns the answer of a called `web`: `name`, `version`, `pod`, `host`, `path` and `headers`. Fails if the
    /// status is not 200.
    pub fn echo(&self) -> anyhow::Result<Value> {
        ensure!(self.status == 200, "status {}: {}", self.status, self.body);
        serde_json::from_str(&self.body).with_context(|| self.body.clone())
    }
}

/// Paced requests that a pod is sending. They end when this is dropped.
pub struct Load {
    /// Process in the network of the pod.
    sandbox: u32,
    response: AbortOnDropHandle<anyhow::Result<HttpResponse>>,
}

/// Result of a [`Load`]. Every result but the status 200 is a failure.
#[derive(Debug, Clone, Deserialize)]
pub struct LoadReport {
    pub sent: u64,
    pub failed: u64,
    /// Number of failures by status and body.
    pub errors: BTreeMap<String, u64>,
    /// Number of answers by the version of the called `web`.
    pub versions: BTreeMap<String, u64>,
    /// Number of answers by the name of the called pod.
    pub pods: BTreeMap<String, u64>,
}

impl Load {
    /// Waits until the time of the load is over.
    pub async fn finish(self) -> anyhow::Result<LoadReport> {
        self.response.await??.json()
    }

    /// Ends all loads of the pod now.
    pub async fn stop(self) -> anyhow::Result<LoadReport> {
        get_on_loopback(self.sandbox, CONTROL_PORT, "/stop", &[]).await?;
        self.finish().await
    }
}

/// Returns the ServiceAccount and Service `name` (port 80), and the Deployment `name-version` of the
/// application `web`, whose container is `web`. The pods have the labels `app` and `version`.
#[must_use]
pub fn web(name: &str, version: &str, replicas: u32) -> String {
    format!(
        "
apiVersion: v1
kind: ServiceAccount
metadata: {{name: {name}}}
---
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec:
  selector: {{app: {name}}}
  ports: [{{name: http, port: 80, targetPort: 8080}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}-{version}}}
spec:
  replicas: {replicas}
  selector:
    matchLabels: {{app: {name}, version: {version}}}
  template:
    metadata:
      labels: {{app: {name}, version: {version}}}
    spec:
      serviceAccountName: {name}
      containers:
        - name: web
          image: localhost/web:test
          env: [{{name: NAME, value: {name}}}, {{name: VERSION, value: {version}}}]
          ports: [{{containerPort: 8080}}]
          readinessProbe: {{httpGet: {{path: /, port: 8080}}, periodSeconds: 1, timeoutSeconds: 5}}
"
    )
}

impl Namespace {
    pub(super) async fn create(
        cluster: Kubernetes,
        prefix: &str,
        labels: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let labels: BTreeMap<&str, &str> = labels.iter().copied().collect();
        let object = json!({"metadata": {"generateName": format!("{prefix}-"), "labels": labels}});
        let created = cluster.create("/api/v1/namespaces", &object).await?;
        let namespace = Self { name: text(&created, "/metadata/name").to_owned(), cluster };
        // Pods are refused until their service account exists.
        namespace.cluster.wait_for(&namespace.path("serviceaccounts/default"), |_| true).await?;
        Ok(namespace)
    }

    /// Returns a handle of an existing namespace, such as that of an installation. It is deleted too.
    #[must_use]
    pub fn adopt(cluster: &Kubernetes, name: &str) -> Self {
        Self { name: name.to_owned(), cluster: cluster.clone() }
    }

    /// Returns the API path for `PLURAL` or `PLURAL/NAME`, of the core group, `apps`, `batch`, endpoint slices or
    /// Istio's kinds.
    #[must_use]
    pub fn path(&self, resource: &str) -> String {
        let group = match resource.split(['/', '?']).next().unwrap_or_default() {
            "deployments" | "statefulsets" | "daemonsets" | "replicasets" => "apis/apps/v1",
            "jobs" => "apis/batch/v1",
            "endpointslices" => "apis/discovery.k8s.io/v1",
            "virtualservices" | "destinationrules" | "serviceentries" | "workloadentries"
            | "workloadgroups" | "sidecars" | "gateways" => "apis/networking.istio.io/v1",
            "authorizationpolicies" | "peerauthentications" | "requestauthentications" => {
                "apis/security.istio.io/v1"
            }
            _ => "api/v1",
        };
        format!("/{group}/namespaces/{}/{resource}", self.name)
    }

    /// Applies YAML documents. Objects without a namespace are put into this one.
    pub async fn apply(&self, yaml: &str) -> anyhow::Result<()> {
        self.cluster.apply_in(&self.name, yaml).await
    }

    /// Deletes the objects of YAML documents.
    pub async fn delete(&self, yaml: &str) -> anyhow::Result<()> {
        self.cluster.delete_in(&self.name, yaml).await
    }

    /// Waits until all pods of `deployments/NAME`, `statefulsets/NAME` or `daemonsets/NAME` are up to date and
    /// ready.
    pub async fn rolled_out(&self, workload: &str) -> anyhow::Result<()> {
        let result = self.cluster.wait_for(&self.path(workload), is_rolled_out).await;
        self.explain(result).await.map(drop)
    }

    /// Returns the ready pods with a label selector such as `app=a`, without those that are terminating.
    pub async fn ready_pods(&self, selector: &str) -> anyhow::Result<Vec<Pod>> {
        let list = self.cluster.get(&self.path(&format!("pods?labelSelector={}", encode(selector)))).await?;
        let pod = |json: &Value| {
            let (name, ip) = (text(json, "/metadata/name").to_owned(), text(json, "/status/podIP").parse()?);
            Ok(Pod { name, ip, json: json.clone() })
        };
        items(&list, "/items").filter(|json| is_ready(json)).map(pod).collect()
    }

    /// Waits for a ready pod with a label selector.
    pub async fn ready_pod(&self, selector: &str) -> anyhow::Result<Pod> {
        let first =
            || async { self.ready_pods(selector).await?.into_iter().next().context("no pod is ready") };
        self.explain(until(selector, first).await).await
    }

    /// Returns the output of a container.
    pub async fn logs(&self, pod: &str, container: &str) -> anyhow::Result<String> {
        self.text_at(&format!("pods/{pod}/log?container={container}")).await
    }

    /// Runs a command in a container. Returns its exit code, standard output and standard error.
    pub async fn exec(
        &self,
        pod: &str,
        container: &str,
        command: &[&str],
    ) -> anyhow::Result<(i32, String, String)> {
        let mut exec = tokio::process::Command::new(process::program()?);
        exec.arg("exec").arg(&self.cluster.kubeconfig).args([&self.name, pod, container]).args(command);
        let running = exec.stdin(Stdio::null()).kill_on_drop(true).output();
        let output =
            tokio::time::timeout(super::TIMEOUT, running).await.context("the command did not end")??;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok((output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr)))
    }

    /// Runs a command in a container and returns its standard output. Fails if the exit code is not 0.
    pub async fn exec_ok(&self, pod: &str, container: &str, command: &[&str]) -> anyhow::Result<String> {
        let (code, out, err) = self.exec(pod, container, command).await?;
        ensure!(code == 0, "{command:?} in {pod}: exit code {code}: {err}{out}");
        Ok(out)
    }

    /// Sends a `GET` request to a port on the loopback interface of a pod, such as the admin port of its proxy.
    pub async fn get_local(&self, pod: &str, port: u16, path: &str) -> anyhow::Result<HttpResponse> {
        get_on_loopback(self.sandbox(pod).await?, port, path, &[]).await
    }

    /// Lets `web` in a pod call a URL over a new connection.
    pub async fn call(&self, pod: &str, url: &str, headers: &[(&str, &str)]) -> anyhow::Result<Reply> {
        let (hosts, headers): (Vec<_>, Vec<_>) =
            headers.iter().copied().partition(|(name, _)| name.eq_ignore_ascii_case("host"));
        let host = hosts.first().map_or("", |(_, host)| *host);
        let path = format!("/call?url={}&host={}", encode(url), encode(host));
        get_on_loopback(self.sandbox(pod).await?, CONTROL_PORT, &path, &headers).await?.json()
    }

    /// Lets `web` in a pod resolve a name. The list is empty if that fails.
    pub async fn resolve(&self, pod: &str, name: &str) -> anyhow::Result<Vec<IpAddr>> {
        self.get_local(pod, CONTROL_PORT, &format!("/resolve?name={}", encode(name))).await?.json()
    }

    /// Lets `web` in a pod send `rate` requests per second to a URL, for at most `seconds`.
    pub async fn load(&self, pod: &str, url: &str, rate: u32, seconds: u32) -> anyhow::Result<Load> {
        let sandbox = self.sandbox(pod).await?;
        let path = format!("/load?url={}&rate={rate}&seconds={seconds}", encode(url));
        let stream = connect_from(sandbox, (Ipv4Addr::LOCALHOST, CONTROL_PORT).into()).await?;
        let exchange = http::send_over(stream, http::request("GET", "localhost", &path, &[])?);
        #[expect(clippy::disallowed_methods, reason = "the handle owns the task")]
        let response = AbortOnDropHandle::new(tokio::spawn(exchange));
        Ok(Load { sandbox, response })
    }

    /// Adds warnings, and the states and last lines of all containers, to an error.
    pub async fn explain<T>(&self, result: anyhow::Result<T>) -> anyhow::Result<T> {
        match result {
            Ok(value) => Ok(value),
            Err(error) => {
                Err(error.context(self.describe().await.unwrap_or_else(|error| format!("{error:#}"))))
            }
        }
    }

    async fn describe(&self) -> anyhow::Result<String> {
        let mut report = format!("namespace {}:\n", self.name);
        let events = self.cluster.get(&self.path("events?fieldSelector=type%3DWarning")).await?;
        for event in items(&events, "/items") {
            writeln!(report, "{}: {}", text(event, "/involvedObject/name"), text(event, "/message"))?;
        }
        let pods = self.cluster.get(&self.path("pods")).await?;
        for pod in items(&pods, "/items") {
            let name = text(pod, "/metadata/name");
            for status in
                items(pod, "/status/initContainerStatuses").chain(items(pod, "/status/containerStatuses"))
            {
                let container = text(status, "/name");
                let log = self.text_at(&format!("pods/{name}/log?container={container}&tailLines=20")).await;
                let state = status.get("state").unwrap_or(&Value::Null);
                writeln!(report, "== {name} {container}: {state}\n{}", log.unwrap_or_default())?;
            }
        }
        Ok(report)
    }

    async fn text_at(&self, resource: &str) -> anyhow::Result<String> {
        let request = ::http::Request::get(self.path(resource)).body(Vec::new())?;
        Ok(self.cluster.client.request_text(request).await?)
    }

    /// Returns the process that holds the namespaces of a pod.
    async fn sandbox(&self, pod: &str) -> anyhow::Result<u32> {
        let object = self.cluster.get(&self.path(&format!("pods/{pod}"))).await?;
        let cgroup = format!("/pod{}/", text(&object, "/metadata/uid"));
        let read = |pid: &u32, file: &str| {
            std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
        };
        let mut pids =
            std::fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let found = pids
            .find(|pid| read(pid, "cgroup").contains(&cgroup) && read(pid, "cmdline").ends_with("\0pause\0"));
        found.with_context(|| format!("the pod {pod} does not run"))
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if std::env::var_os("MESH_KEEP_NAMESPACES").is_some() {
            return;
        }
        let (kubeconfig, path) =
            (self.cluster.kubeconfig.clone(), format!("/api/v1/namespaces/{}", self.name));
        // The runtime of the test cannot be used here, and may end at once.
        let delete = move || -> anyhow::Result<()> {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async { Admin::connect(&kubeconfig).await?.remove(&path).await })
        };
        // A namespace that stays ends with the cluster.
        std::thread::spawn(delete).join().map(drop).unwrap_or_default();
    }
}

async fn get_on_loopback(
    sandbox: u32,
    port: u16,
    path: &str,
    headers: &[(&str, &str)],
) -> anyhow::Result<HttpResponse> {
    let stream = connect_from(sandbox, SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await?;
    let exchange = http::send_over(stream, http::request("GET", "localhost", path, headers)?);
    tokio::time::timeout(super::TIMEOUT, exchange).await.with_context(|| format!("no answer to {path}"))?
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

fn items<'a>(value: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    value.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

fn is_ready(pod: &Value) -> bool {
    let ready =
        |condition: &Value| text(condition, "/type") == "Ready" && text(condition, "/status") == "True";
    pod.pointer("/metadata/deletionTimestamp").is_none() && items(pod, "/status/conditions").any(ready)
}

fn is_rolled_out(workload: &Value) -> bool {
    let number = |pointer: &str| workload.pointer(pointer).and_then(Value::as_u64).unwrap_or(0);
    let (wanted, counts) = if text(workload, "/kind") == "DaemonSet" {
        (1, ["/status/currentNumberScheduled", "/status/updatedNumberScheduled", "/status/numberReady"])
    } else {
        (number("/spec/replicas"), ["/status/replicas", "/status/updatedReplicas", "/status/readyReplicas"])
    };
    number("/status/observedGeneration") >= number("/metadata/generation")
        && counts.into_iter().all(|count| number(count) == wanted)
}
