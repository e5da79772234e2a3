//! Installations of the mesh in a cluster, by `istioctl install`.

use anyhow::anyhow;
use tokio::sync::OnceCell;

use super::{Kubernetes, Namespace, TIMEOUT};

/// Values for the images of the tests, and for many pods on one small node.
const VALUES: [&str; 7] = [
    "global.hub=localhost",
    "global.tag=test",
    "global.proxy.resources.requests.cpu=1m",
    "global.proxy.resources.requests.memory=1Mi",
    "pilot.resources.requests.cpu=100m",
    "pilot.resources.requests.memory=1Mi",
    "meshConfig.defaultConfig.concurrency=1",
];

impl Kubernetes {
    /// Connects to the shared cluster, with the default revision installed in `istio-system`. Namespaces join
    /// it with the label `istio-injection=enabled`. Tests must not change or restart this installation.
    pub async fn with_mesh() -> anyhow::Result<Self> {
        static INSTALLED: OnceCell<Result<(), String>> = OnceCell::const_new();
        let cluster = Self::shared().await?;
        let install = || async { cluster.install(&[]).await.map(drop).map_err(|error| format!("{error:#}")) };
        INSTALLED.get_or_init(install).await.clone().map_err(|error| anyhow!(error))?;
        Ok(cluster)
    }

    /// Runs `istioctl install` with the values of the tests and further arguments, and returns its output.
    pub async fn install(&self, args: &[&str]) -> anyhow::Result<String> {
        let timeout = format!("{}s", 2 * TIMEOUT.as_secs());
        let mut all = vec!["install", "-y", "--timeout", &timeout];
        all.extend(VALUES.into_iter().flat_map(|value| ["--set", value]));
        all.extend(args);
        let result = self.istioctl_ok(&all).await;
        // Dropping the handle would delete the namespace. So it is leaked, and must not own a private cluster.
        let unowned = Self { owned: None, ..self.clone() };
        let system = std::mem::ManuallyDrop::new(Namespace::adopt(&unowned, "istio-system"));
        system.explain(result).await
    }
}
