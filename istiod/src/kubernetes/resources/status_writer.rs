//! Task that writes the `status` of custom resources, at a limited rate.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use kube::api::{DynamicObject, Patch, PatchParams};
use registry::snapshot::Snapshot;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::mirror::Outcome;
use super::status::{Analysis, Rollout, Statuses, Update};
use super::watches::api_resource;
use crate::api::Api;
use crate::clock::rfc3339;
use crate::kubernetes::clusters::Cluster;

/// Pause before each round, in which proxies usually acknowledge a change, so that one write is enough.
const ROUND_DELAY: Duration = Duration::from_millis(500);
/// Pause after each write, which limits the rate to 20 per second.
const WRITE_DELAY: Duration = Duration::from_millis(50);
/// Maximum number of writes before later changes are considered.
const MAX_ROUND_WRITES: usize = 100;
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed write, and maximum interval between queries about a rollout that does not end.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Name under which failed writes are reported.
pub(super) const REPORT: &str = "status";

/// Writer of the statuses in one cluster.
pub(super) struct StatusWriter {
    cluster: Cluster,
    api: Api,
    statuses: Statuses,
    /// Latest analysis, with the [`fingerprint`] of its snapshot.
    analysis: (Option<u64>, Analysis),
    rollout: Rollout,
    /// Newest revision about which the proxies were queried, with the times of the first and the last query.
    queried: Option<(u64, Instant, Instant)>,
}

impl StatusWriter {
    pub(super) fn new(cluster: Cluster, api: Api) -> Self {
        let statuses = Statuses::new(&cluster.settings.revision);
        let (analysis, rollout) = Default::default();
        Self { cluster, api, statuses, analysis, rollout, queried: None }
    }

    /// Writes statuses for as long as `receiver` has a sender.
    pub(super) async fn run(mut self, mut receiver: watch::Receiver<Arc<Vec<Outcome>>>) {
        loop {
            sleep(ROUND_DELAY).await;
            let outcomes = receiver.borrow_and_update().clone();
            let awaited = self.statuses.awaited_revision(&outcomes);
            if let Some(revision) = awaited {
                self.query_proxies(revision).await;
            }
            if !outcomes.is_empty() {
                self.analyse().await;
            }
            let updates = self.statuses.updates(&outcomes, &self.analysis.1, &self.rollout);
            let is_idle = updates.is_empty() && awaited.is_none();
            self.write_all(updates).await;
            if is_idle && receiver.changed().await.is_err() {
                return;
            }
        }
    }

    /// Updates the progress of the proxies. The queries become rarer while a rollout does not end.
    async fn query_proxies(&mut self, revision: u64) {
        let now = Instant::now();
        self.queried = Some(match self.queried {
            Some((newest, first, last)) if revision <= newest => {
                if now - last < (last - first).min(RETRY_DELAY) {
                    return;
                }
                (newest, first, now)
            }
            Some(_) | None => (revision, now, now),
        });
        let (proxies, _) = self.api.all_proxies().await;
        self.rollout =
            Rollout::new(proxies.iter().map(|row| (row.revision, !row.rejected.is_empty())).collect());
    }

    async fn analyse(&mut self) {
        let snapshot = self.api.snapshots.borrow().clone();
        let current = Some(fingerprint(&snapshot));
        if current != self.analysis.0
            && let Ok(analysis) = tokio::task::spawn_blocking(move || Analysis::of(&snapshot)).await
        {
            self.analysis = (current, analysis);
        }
    }

    /// Writes some of the updates. A failure postpones the others of its kind.
    async fn write_all(&mut self, updates: Vec<Update>) {
        let mut failures = BTreeMap::new();
        let mut writes = 0;
        for update in updates {
            let key = &update.resource.key;
            if writes == MAX_ROUND_WRITES || failures.contains_key(&key.kind) {
                continue;
            }
            writes += 1;
            match self.write(&update).await {
                Ok(true) => self.statuses.on_written(update),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(cluster = self.cluster.settings.name, object = %key, error, "failed to write status");
                    failures.insert(key.kind, format!("cannot write the status of {key}: {error}"));
                }
            }
            sleep(WRITE_DELAY).await;
        }
        let has_failed = !failures.is_empty();
        self.cluster.reports.set_problems(REPORT, failures.into_values().collect());
        if has_failed && writes < MAX_ROUND_WRITES {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Writes one status. Returns false if the resource has changed, which its watch is about to report.
    async fn write(&self, update: &Update) -> Result<bool, String> {
        let resource = &update.resource;
        let version = resource.api_version.rsplit('/').next().unwrap_or_default();
        let kind = api_resource(resource.key.kind, version);
        let client = self.cluster.client.clone();
        let api = kube::Api::<DynamicObject>::namespaced_with(client, &resource.key.namespace, &kind);
        let patch = Patch::Merge(update.patch(&rfc3339(ca::state::unix_seconds((self.api.clock)()))));
        let params = PatchParams { field_manager: Some("istiod".to_owned()), ..PatchParams::default() };
        match timeout(WRITE_TIMEOUT, api.patch_status(&resource.key.name, &params, &patch)).await {
            Ok(Ok(_)) => Ok(true),
            // The resource is gone, or its definition has no status.
            Ok(Err(kube::Error::Api(status))) if status.is_not_found() => Ok(true),
            Ok(Err(kube::Error::Api(status))) if status.is_conflict() => Ok(false),
            Ok(Err(kube::Error::Api(status))) => Err(status.message),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("the API server does not answer".to_owned()),
        }
    }
}

/// Returns a hash of what an [`Analysis`] depends on. Most changes of the mesh are about endpoints.
fn fingerprint(snapshot: &Snapshot) -> u64 {
    let mut hasher = DefaultHasher::new();
    snapshot.objects().for_each(|object| object.revision.hash(&mut hasher));
    snapshot.services().for_each(|service| (&service.hostname, &service.namespace).hash(&mut hasher));
    hasher.finish()
}
