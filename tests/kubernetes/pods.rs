//! The agent inside pods, and the node agent that captures their traffic.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::kubernetes::{Kubernetes, Namespace, until, web};
use tests::text;

const STRICT: &str = "
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default}
spec: {mtls: {mode: STRICT}}";

/// Host that only the DNS server of the agent knows.
const ENTRY: &str = "
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: db}
spec:
  hosts: [db.example.test]
  addresses: [192.0.2.7]
  exportTo: [.]
  ports: [{name: tcp, number: 5432, protocol: TCP}]";

/// Returns the objects of `web` with annotations on its pods, and with a share of the processor that keeps
/// up with a load beside other tests.
fn annotated(name: &str, annotations: &Value) -> String {
    let labels = format!("      labels: {{app: {name}, version: v1}}\n");
    let objects = web(name, "v1", 1).replace(&labels, &format!("{labels}      annotations: {annotations}\n"));
    format!("{objects}          resources: {{requests: {{cpu: 100m}}}}\n")
}

/// Waits until a call from a pod arrives at `server` with the identity of the service account `client`.
async fn wait_for_mutual_tls(namespace: &Namespace, pod: &str, server: &str) -> Result<()> {
    let identity = format!("spiffe://cluster.local/ns/{}/sa/client", namespace.name);
    let call = || async {
        let echo = namespace.call(pod, &format!("http://{server}/"), &[]).await?.echo()?;
        ensure!(echo.to_string().contains(&identity), "{echo}");
        Ok(())
    };
    until("the server sees the identity of the client", call).await
}

async fn use_ordinary_sidecars(cluster: &Kubernetes, namespace: &Namespace) -> Result<()> {
    let client = namespace.ready_pod("app=client").await?.name;
    let server = namespace.ready_pod("app=server").await?;
    wait_for_mutual_tls(namespace, &client, "server").await?;
    until("plain text is refused", || async {
        ensure!(cluster.http((server.ip, 8080).into(), "server", "/", &[]).await.is_err(), "it is answered");
        Ok(())
    })
    .await?;

    // The agent answers for the first name, and forwards the second one to the cluster.
    let of_cluster =
        text(&cluster.get(&namespace.path("services/server")).await?, "/spec/clusterIP").parse()?;
    for (name, address) in [("db.example.test", "192.0.2.7".parse::<IpAddr>()?), ("server", of_cluster)] {
        until(name, || async {
            let found = namespace.resolve(&client, name).await?;
            ensure!(found == [address], "{found:?}");
            Ok(())
        })
        .await?;
    }

    let load = namespace.load(&client, "http://server/", 20, 120).await?;
    cluster
        .patch(
            &namespace.path("deployments/server-v1"),
            &json!({"spec": {"template": {"metadata": {"labels": {"new": "yes"}}}}}),
        )
        .await?;
    cluster.wait_until_gone(&namespace.path(&format!("pods/{}", server.name))).await?;
    let report = load.stop().await?;
    ensure!(report.failed == 0 && report.pods.len() == 2, "{report:?}");

    // A container that has ended is started again.
    let quit = ["istio-agent", "request", "--debug-port=15020", "POST", "quitquitquit"];
    namespace.exec(&client, "istio-proxy", &quit).await?;
    let has_restarted = |pod: &Value| {
        let mut statuses =
            pod.pointer("/status/containerStatuses").and_then(Value::as_array).into_iter().flatten();
        statuses.any(|status| {
            status.pointer("/lastState/terminated/exitCode") == Some(&json!(0))
                && status.pointer("/state/running").is_some()
        })
    };
    cluster.wait_for(&namespace.path(&format!("pods/{client}")), has_restarted).await?;
    namespace.exec_ok(&client, "istio-proxy", &["istio-agent", "wait"]).await?;
    wait_for_mutual_tls(namespace, &client, "server").await
}

#[tokio::test]
async fn an_ordinary_sidecar_probes_resolves_names_drains_and_quits() -> Result<()> {
    let cluster = Kubernetes::with_mesh().await?;
    let namespace = cluster.namespace("sidecar", &[("istio-injection", "enabled")]).await?;
    let config =
        json!({"terminationDrainDuration": "3s", "proxyMetadata": {"ISTIO_META_DNS_CAPTURE": "true"}});
    let annotations = json!({
        "sidecar.istio.io/nativeSidecar": "false",
        "sidecar.istio.io/proxyCPU": "100m",
        "proxy.istio.io/config": config.to_string(),
    });
    // The readiness probe of the server passes although the server accepts only mutual TLS.
    let server =
        annotated("server", &annotations).replace("env: [", "env: [{name: SHUTDOWN_DELAY, value: 3s}, ");
    for yaml in [STRICT, ENTRY, &annotated("client", &annotations), &server] {
        namespace.apply(yaml).await?;
    }
    namespace.explain(Box::pin(use_ordinary_sidecars(&cluster, &namespace)).await).await
}

async fn lose_and_regain_the_node_agent(
    cluster: &Kubernetes,
    system: &Namespace,
    namespace: &Namespace,
) -> Result<()> {
    namespace.apply(&web("server", "v1", 1)).await?;
    let server = namespace.ready_pod("app=server").await?;
    ensure!(!server.json.to_string().contains("NET_ADMIN"), "the pod has privileges: {}", server.json);
    let log = namespace.logs(&server.name, "istio-validation").await?;
    ensure!(!log.contains("waiting"), "the plugin has not captured the pod: {log}");

    // A node agent that is killed leaves its plugin in the configuration.
    let file = cluster.node_path("/etc/cni/net.d/10-pods.conflist");
    let with_plugin = std::fs::read_to_string(&file)?;
    let schedule = async |selector: Value| {
        let patch = json!({"spec": {"template": {"spec": {"nodeSelector": {"absent": selector}}}}});
        cluster.patch(&system.path("daemonsets/istio-cni-node"), &patch).await
    };
    schedule(json!("true")).await?;
    let agents = system.path("pods?labelSelector=app%3Distio-cni-node");
    cluster.wait_for(&agents, |pods| pods.pointer("/items/0").is_none()).await?;
    ensure!(!std::fs::read_to_string(&file)?.contains("istio-agent-cni"), "the plugin stays configured");
    std::fs::write(&file, with_plugin)?;

    let outside = cluster.namespace("outside", &[]).await?;
    outside.apply(&web("plain", "v1", 1)).await?;
    outside.ready_pod("app=plain").await?;
    namespace.apply(&web("client", "v1", 1)).await?;
    let waiting = until("the client waits for its rules", || async {
        let pods = cluster.get(&namespace.path("pods?labelSelector=app%3Dclient")).await?;
        let name = text(&pods, "/items/0/metadata/name").to_owned();
        ensure!(namespace.logs(&name, "istio-validation").await?.contains("waiting for istio-cni-node"));
        ensure!(text(&pods, "/items/0/status/phase") == "Pending", "{pods}");
        Ok(name)
    })
    .await?;

    schedule(Value::Null).await?;
    ensure!(namespace.ready_pod("app=client").await?.name == waiting, "the pod was replaced");
    wait_for_mutual_tls(namespace, &waiting, "server").await
}

#[tokio::test]
async fn pods_of_the_mesh_wait_for_a_missing_node_agent_and_others_do_not() -> Result<()> {
    let cluster = Kubernetes::start().await?;
    cluster.install(&["--set", "cni.enabled=true", "--set", "pilot.replicaCount=1"]).await?;
    let system = Namespace::adopt(&cluster, "istio-system");
    let namespace = cluster.namespace("cni", &[("istio-injection", "enabled")]).await?;
    let result = Box::pin(lose_and_regain_the_node_agent(&cluster, &system, &namespace)).await;
    system.explain(namespace.explain(result).await).await
}
