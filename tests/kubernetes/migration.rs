//! Migration of a namespace between two control planes that share a root, as in `docs/migrate-from-istio.md`.

use anyhow::ensure;
use serde_json::{Value, json};
use tests::kubernetes::{Kubernetes, Namespace, Pod, until, web};
use tests::text;
use tests::tls::Authority;

const STRICT: &str = "{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: default}, \
                      spec: {mtls: {mode: STRICT}}}";

/// Returns the Secret `cacerts` with an intermediate authority, and the root.
fn cacerts() -> anyhow::Result<(Value, String)> {
    let root = Authority::new()?;
    let intermediate = root.intermediate()?;
    let files = json!({
        "ca-cert.pem": intermediate.certificate,
        "ca-key.pem": intermediate.key,
        "cert-chain.pem": format!("{}{}", intermediate.certificate, root.certificate),
        "root-cert.pem": root.certificate,
    });
    Ok((json!({"metadata": {"name": "cacerts"}, "stringData": files}), root.certificate))
}

/// Labels a namespace for a revision, restarts its application, and returns the new pod.
async fn move_to(cluster: &Kubernetes, namespace: &Namespace, revision: &str) -> anyhow::Result<Pod> {
    let labels = json!({"metadata": {"labels": {"istio.io/rev": revision}}});
    let path = format!("/api/v1/namespaces/{}", namespace.name);
    cluster.patch(&path, &labels).await?;
    let restart = json!({"spec": {"template": {"metadata": {"labels": {"restarted-for": revision}}}}});
    cluster.patch(&namespace.path("deployments/cart-v1"), &restart).await?;
    let pod = namespace.ready_pod(&format!("restarted-for={revision}")).await?;
    ensure!(text(&pod.json, "/metadata/annotations/istio.io~1rev") == revision, "{}", pod.json);
    Ok(pod)
}

/// Waits until a call from one pod is answered by another, with the caller's identity.
async fn calls(from: (&Namespace, &Pod), to: (&Namespace, &Pod)) -> anyhow::Result<()> {
    let app = |pod: &Pod| text(&pod.json, "/metadata/labels/app").to_owned();
    let url = format!("http://{}.{}/", app(to.1), to.0.name);
    let identity = format!("URI=spiffe://cluster.local/ns/{}/sa/{}", from.0.name, app(from.1));
    until(&url, || async {
        let echo = from.0.call(&from.1.name, &url, &[]).await?.echo()?;
        ensure!(text(&echo, "/pod") == to.1.name && echo.to_string().contains(&identity), "{echo}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_namespace_moves_to_another_revision_and_back() -> anyhow::Result<()> {
    let cluster = Kubernetes::start().await?;
    let (secret, root) = cacerts()?;
    cluster.create("/api/v1/namespaces", &json!({"metadata": {"name": "istio-system"}})).await?;
    cluster.create("/api/v1/namespaces/istio-system/secrets", &secret).await?;
    for revision in ["revision=default", "revision=blue"] {
        cluster.install(&["--set", revision, "--set", "pilot.replicaCount=1"]).await?;
    }
    cluster.apply_in("istio-system", STRICT).await?;
    let bank = cluster.namespace("bank", &[("istio-injection", "enabled")]).await?;
    let shop = cluster.namespace("shop", &[("istio.io/rev", "default")]).await?;
    bank.apply(&web("pay", "v1", 1)).await?;
    shop.apply(&web("cart", "v1", 1)).await?;
    let pay = bank.explain(bank.ready_pod("app=pay").await).await?;
    let published = cluster.get(&shop.path("configmaps/istio-ca-root-cert")).await?;
    assert_eq!(text(&published, "/data/root-cert.pem").trim(), root.trim());

    for revision in ["blue", "default"] {
        let cart = shop.explain(move_to(&cluster, &shop, revision).await).await?;
        shop.explain(calls((&shop, &cart), (&bank, &pay)).await).await?;
        bank.explain(calls((&bank, &pay), (&shop, &cart)).await).await?;
    }
    // The control planes do not take turns at writing the root.
    assert_eq!(cluster.get(&shop.path("configmaps/istio-ca-root-cert")).await?, published);

    for name in ["istiod", "istiod-blue"] {
        let path = format!("/apis/apps/v1/namespaces/istio-system/statefulsets/{name}");
        cluster.patch(&path, &json!({"spec": {"replicas": 0}})).await?;
    }
    let no_pods = |list: &Value| list.pointer("/items/0").is_none();
    cluster.wait_for("/api/v1/namespaces/istio-system/pods", no_pods).await?;
    let outside = cluster.namespace("outside", &[]).await?;
    outside.apply(&web("plain", "v1", 1)).await?;
    let plain = outside.explain(outside.ready_pod("app=plain").await).await?;
    assert!(plain.json.pointer("/spec/initContainers").is_none(), "{}", plain.json);
    Ok(())
}
