//! The demo on Kubernetes: `istioctl install`, a namespace label, and the demo's own Istio objects.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::kubernetes::{Admin, Kubernetes, Namespace, until, web};
use tests::text;
use tokio::time::Instant;

const WORKLOADS: [(&str, &str); 6] = [
    ("productpage", "v1"),
    ("details", "v1"),
    ("ratings", "v1"),
    ("reviews", "v1"),
    ("reviews", "v2"),
    ("reviews", "v3"),
];

/// Namespace with the services, which are called from the pod of `productpage`.
struct Bookinfo {
    namespace: Namespace,
    productpage: String,
}

impl Bookinfo {
    /// Applies a file of the demo.
    async fn apply(&self, name: &str) -> Result<()> {
        let path = format!("{}/../istioctl/src/demo/mesh/{name}.yaml", env!("CARGO_MANIFEST_DIR"));
        let yaml = std::fs::read_to_string(path)?;
        self.namespace.apply(&yaml.replace("/ns/default/", &format!("/ns/{}/", self.namespace.name))).await
    }

    /// Waits until a call by a user has a status, and returns the body.
    async fn expect(&self, url: &str, user: &str, status: u16) -> Result<String> {
        let call = || async {
            let reply = self.namespace.call(&self.productpage, url, &[("end-user", user)]).await?;
            ensure!(reply.status == status, "{reply:?}");
            Ok(reply.body)
        };
        until(&format!("{url} answers {user} with {status}"), call).await
    }

    /// Waits until `reviews` answers 500 requests with v1 and v2 only, the latter within a range.
    async fn expect_split(&self, canary: std::ops::RangeInclusive<u64>) -> Result<()> {
        let split = || async {
            let report =
                self.namespace.load(&self.productpage, "http://reviews/", 500, 1).await?.finish().await?;
            let count = |version: &str| report.versions.get(version).copied().unwrap_or_default();
            ensure!(report.sent >= 200 && count("v1") + count("v2") == report.sent, "{report:?}");
            ensure!(canary.contains(&(100 * count("v2") / report.sent)), "{report:?}");
            Ok(())
        };
        until(&format!("v2 gets {canary:?} per cent"), split).await
    }

    async fn check(&self, cluster: &Kubernetes) -> Result<()> {
        let name = &self.namespace.name;
        let log = self.namespace.logs(&self.productpage, "istio-proxy").await?;
        ensure!(log.contains("names of the mesh changed") && !log.contains("have not arrived"), "{log}");
        self.apply("2-strict").await?;
        let details = self.namespace.ready_pod("app=details").await?;
        until("plaintext is refused", || async {
            let answer = cluster.http((details.ip, 8080).into(), "details", "/", &[]).await;
            answer.err().context("it is answered")
        })
        .await?;
        let echo: Value = serde_json::from_str(&self.expect("http://details/", "", 200).await?)?;
        let caller = text(&echo, "/headers/x-forwarded-client-cert");
        ensure!(caller.contains(&format!("URI=spiffe://cluster.local/ns/{name}/sa/productpage")), "{caller}");

        self.apply("3-canary-10").await?;
        self.expect_split(5..=15).await?;
        self.apply("4-canary-50").await?;
        self.expect_split(42..=58).await?;
        self.apply("5-canary-100").await?;
        self.expect_split(100..=100).await?;
        self.apply("6-header").await?;
        self.expect_split(0..=0).await?;
        let echo: Value = serde_json::from_str(&self.expect("http://reviews/", "jason", 200).await?)?;
        ensure!(text(&echo, "/version") == "v3", "{echo}");

        self.apply("7-fault").await?;
        self.expect("http://details/", "tester", 555).await?;
        self.expect("http://details/", "", 200).await?;
        let start = Instant::now();
        self.expect("http://details/", "snail", 200).await?;
        ensure!(start.elapsed() >= Duration::from_millis(300), "the call was not delayed");

        self.expect("http://ratings/", "", 200).await?;
        self.apply("8-deny").await?;
        self.expect("http://ratings/", "", 403).await?;
        let reviews = self.namespace.ready_pod("app=reviews").await?;
        self.namespace.call(&reviews.name, "http://ratings/", &[]).await?.echo()?;

        let proxies = cluster.istioctl_ok(&["proxy-status", "--server", "kubernetes"]).await?;
        ensure!(proxies.contains(&self.productpage), "{proxies}");
        Ok(())
    }
}

#[tokio::test]
async fn a_label_is_enough_for_the_demo_to_run_under_strict_mtls() -> Result<()> {
    let cluster = Kubernetes::with_mesh().await?;
    let namespace = cluster.namespace("bookinfo", &[("istio-injection", "enabled")]).await?;
    for (name, version) in WORKLOADS {
        namespace.apply(&web(name, version, 1)).await?;
    }
    for (name, version) in WORKLOADS {
        namespace.rolled_out(&format!("deployments/{name}-{version}")).await?;
    }
    let productpage = namespace.ready_pod("app=productpage").await?.name;
    let bookinfo = Bookinfo { namespace, productpage };
    bookinfo.namespace.explain(bookinfo.check(&cluster).await).await
}

#[tokio::test]
async fn a_remote_secret_reads_services_and_no_secrets() -> Result<()> {
    let cluster = Kubernetes::with_mesh().await?;
    let secret: Value =
        serde_saphyr::from_str(&cluster.istioctl_ok(&["create-remote-secret", "-n", "mesh"]).await?)?;
    assert_eq!(text(&secret, "/metadata/name"), "istio-remote-secret-kubernetes");
    assert_eq!(text(&secret, "/metadata/namespace"), "mesh");
    assert_eq!(text(&secret, "/metadata/labels/istio~1multiCluster"), "true");
    let kubeconfig = tempfile::NamedTempFile::new()?;
    std::fs::write(&kubeconfig, text(&secret, "/stringData/Kubernetes"))?;
    let reader = Admin::connect(kubeconfig.path()).await?;
    reader.get("/api/v1/services").await?;
    let refusal =
        reader.get("/api/v1/namespaces/istio-system/secrets").await.err().context("Secrets are readable")?;
    assert!(format!("{refusal:#}").contains("forbidden"), "{refusal:#}");
    let (code, _, error) = cluster.istioctl(&["create-remote-secret", "--name", "other"]).await?;
    assert!(code == 1 && error.contains("clusterName=Kubernetes"), "{error}");
    Ok(())
}
