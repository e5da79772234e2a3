//! Client of a cluster: built from its credentials, replaced when they change, and checked regularly.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use k8s_openapi::api::core::v1::Service;
use kube::Resource as _;
use kube::api::{ListParams, Request};
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::clusters::Slot;
use super::watch::Error;

/// Interval at which credentials are read and the API server is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time after which an API server that does not answer the check counts as failing.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Origin of the address and the credentials of a cluster.
#[derive(Debug)]
pub(super) enum Credentials {
    /// Service account of the member's own pod. The client reloads its token and its CA file.
    InCluster,
    /// Path of a kubeconfig.
    File(PathBuf),
    /// Kubeconfig from a remote secret.
    Secret(Box<Kubeconfig>),
}

impl Credentials {
    /// Returns the content of the files that a client reads only once.
    fn file_contents(&self) -> Vec<Option<Vec<u8>>> {
        let Self::File(path) = self else { return Vec::new() };
        let kubeconfig = Kubeconfig::read_from(path).unwrap_or_default();
        let authorities =
            kubeconfig.clusters.into_iter().filter_map(|named| named.cluster?.certificate_authority);
        let users = kubeconfig.auth_infos.into_iter().filter_map(|named| named.auth_info);
        let identities = users.flat_map(|user| [user.client_certificate, user.client_key]).flatten();
        let files = authorities.chain(identities).map(PathBuf::from).chain([path.clone()]);
        files.map(|file| std::fs::read(file).ok()).collect()
    }

    async fn client(&self, context: Option<String>) -> anyhow::Result<kube::Client> {
        let options = KubeConfigOptions { context, ..KubeConfigOptions::default() };
        let config = match self {
            Self::InCluster => kube::Config::incluster().context("not in a pod; set kubeconfig")?,
            Self::File(path) => {
                kube::Config::from_custom_kubeconfig(Kubeconfig::read_from(path)?, &options).await?
            }
            Self::Secret(kubeconfig) => {
                kube::Config::from_custom_kubeconfig(Kubeconfig::clone(kubeconfig), &options).await?
            }
        };
        Ok(kube::Client::try_from(config)?)
    }
}

/// Keeps a client in `slot` until `stop`. Credentials that cannot be read leave the previous client in place.
pub(super) async fn maintain(slot: Slot, credentials: Credentials, stop: CancellationToken) {
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut client, mut used_files, mut version) = (None, None, None);
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let files = credentials.file_contents();
        if used_files.as_ref() != Some(&files) {
            let created = credentials.client(slot.settings.context.clone()).await;
            slot.reports.set_failure("credentials", created.as_ref().err().map(|error| format!("{error:#}")));
            if let Ok(created) = created {
                tracing::info!(cluster = slot.settings.name, "Kubernetes credentials loaded");
                slot.set_client(created.clone());
                (client, used_files) = (Some(created), Some(files));
            }
        }
        let Some(client) = &client else { continue };
        let Some(checked) = stop.run_until_cancelled(resource_version(client)).await else { return };
        slot.reports.set_failure("API server", checked.as_ref().err().map(ToString::to_string));
        if let Ok(Some(current)) = checked
            && let Some(previous) = version.replace(current).filter(|previous| *previous > current)
        {
            // Watches would wait for versions that the API server does not reach for a long time.
            slot.reports.record_event(format!(
                "the API server was restored to an older state (resource version {current} after {previous})"
            ));
            slot.set_client(client.clone());
        }
    }
}

/// Returns the latest resource version of the cluster, if it is a number.
///
/// Open watches continue after their credentials are revoked, and are silent while the API server hangs. This
/// request reveals both.
async fn resource_version(client: &kube::Client) -> Result<Option<u64>, Error> {
    let request = Request::new(Service::url_path(&(), None)).list_metadata(&ListParams::default().limit(1));
    let list = client.request::<Value>(request.map_err(kube::Error::BuildRequest)?);
    let list =
        tokio::time::timeout(CHECK_TIMEOUT, list).await.map_err(|_| Error::timeout(CHECK_TIMEOUT))??;
    Ok(list.pointer("/metadata/resourceVersion").and_then(Value::as_str).and_then(|text| text.parse().ok()))
}
