//! Traffic while a deployment, the control plane and the node agent are replaced.

use anyhow::{Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, KeyUsagePurpose};
use serde_json::json;
use tests::kubernetes::{Kubernetes, Namespace, until, web};
use tests::text;
use tokio::time::Instant;

/// Requests per second.
const RATE: u32 = 500;

const STRICT: &str = "
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default}
spec: {mtls: {mode: STRICT}}";

/// Returns the objects of `web`, with a share of the processor that keeps up with the load beside other tests.
fn workload(name: &str, replicas: u32) -> String {
    let annotations = "    metadata:\n      annotations: {sidecar.istio.io/proxyCPU: 200m}\n";
    let objects = web(name, "v1", replicas).replace("    metadata:\n", annotations);
    // On a busy machine Kubernetes needs several seconds to take a deleted pod out of the endpoints.
    let objects = objects.replace("env: [", "env: [{name: SHUTDOWN_DELAY, value: 5s}, ");
    format!("{objects}          resources: {{requests: {{cpu: 100m}}}}\n")
}

/// Creates the Secret `cacerts`, and returns its root certificate.
async fn plug_in_authority(cluster: &Kubernetes) -> Result<String> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let key = KeyPair::generate()?;
    let root = params.self_signed(&key)?.pem();
    cluster.create("/api/v1/namespaces", &json!({"metadata": {"name": "istio-system"}})).await?;
    let files = json!({"ca-cert.pem": root, "ca-key.pem": key.serialize_pem(), "root-cert.pem": root});
    let secret = json!({"metadata": {"name": "cacerts"}, "stringData": files});
    cluster.create("/api/v1/namespaces/istio-system/secrets", &secret).await?;
    Ok(root)
}

/// Replaces the pods of the server.
async fn restart_server(cluster: &Kubernetes, namespace: &Namespace, reason: &str) -> Result<()> {
    let patch = json!({"spec": {"template": {"metadata": {"annotations": {"restart": reason}}}}});
    cluster.patch(&namespace.path("deployments/server-v1"), &patch).await?;
    namespace.rolled_out("deployments/server-v1").await?;
    let pods = namespace.path("pods?labelSelector=app%3Dserver");
    cluster.wait_for(&pods, |pods| pods.pointer("/items/2").is_none()).await.map(drop)
}

/// Runs an update under load, and fails if a request fails. Returns the number of pods that have answered.
#[expect(clippy::print_stdout, reason = "the figures are for `--nocapture`")]
async fn under_load(
    namespace: &Namespace,
    client: &str,
    name: &str,
    update: impl Future<Output = Result<()>>,
) -> Result<usize> {
    let load = namespace.load(client, "http://server/", RATE, 600).await?;
    let start = Instant::now();
    Box::pin(update).await?;
    let (elapsed, report) = (start.elapsed(), load.stop().await?);
    println!("{name}: {} requests in {elapsed:.1?}, {} failed", report.sent, report.failed);
    ensure!(report.failed == 0, "{name}: {report:?}");
    ensure!(
        u128::from(report.sent) * 1000 >= elapsed.as_millis() * u128::from(RATE) / 2,
        "{name}: the load was too low"
    );
    Ok(report.pods.len())
}

async fn update_everything(cluster: &Kubernetes, system: &Namespace, namespace: &Namespace) -> Result<()> {
    let client = namespace.ready_pod("app=client").await?.name;
    until("the server answers", || async { namespace.call(&client, "http://server/", &[]).await?.echo() })
        .await?;
    let pods =
        under_load(namespace, &client, "deployment", restart_server(cluster, namespace, "alone")).await?;
    ensure!(pods > 2, "only {pods} pods have answered");

    let uids = async |selector: &str| -> Result<Vec<String>> {
        let pods = system.ready_pods(selector).await?;
        Ok(pods.iter().map(|pod| text(&pod.json, "/metadata/uid").to_owned()).collect())
    };
    // Each upgrade repeats the values of the earlier ones. Pods must start and get traffic meanwhile.
    let mut args = vec!["--set", "cni.enabled=true"];
    let upgrades = [
        ("control plane", "app=istiod", "pilot.settings.push.workers=2"),
        ("node agent", "app=istio-cni-node", "cni.podAnnotations.restart=now"),
    ];
    for (name, selector, value) in upgrades {
        args.extend(["--set", value]);
        let before = uids(selector).await?;
        let upgrade = async {
            tokio::try_join!(cluster.install(&args), restart_server(cluster, namespace, name)).map(drop)
        };
        under_load(namespace, &client, name, upgrade).await?;
        let after = uids(selector).await?;
        ensure!(
            after.len() == before.len() && after.iter().all(|uid| !before.contains(uid)),
            "{name} was not replaced"
        );
    }
    Ok(())
}

#[tokio::test]
async fn no_request_fails_while_a_deployment_the_control_plane_and_the_node_agent_are_updated() -> Result<()>
{
    let cluster = Kubernetes::start().await?;
    let root = plug_in_authority(&cluster).await?;
    cluster.install(&["--set", "cni.enabled=true"]).await?;
    let system = Namespace::adopt(&cluster, "istio-system");
    let namespace = cluster.namespace("rolling", &[("istio-injection", "enabled")]).await?;
    let roots = cluster.wait_for(&namespace.path("configmaps/istio-ca-root-cert"), |_| true).await?;
    assert_eq!(text(&roots, "/data/root-cert.pem").trim(), root.trim());
    for yaml in [STRICT, &workload("client", 1), &workload("server", 2)] {
        namespace.apply(yaml).await?;
    }
    namespace.rolled_out("deployments/server-v1").await?;
    let result = Box::pin(update_everything(&cluster, &system, &namespace)).await;
    system.explain(namespace.explain(result).await).await
}
