//! Imports services, endpoints and nodes from Kubernetes clusters while this member leads.
//!
//! [`Catalog`] has the objects of a cluster and decides what to change. This module connects it to the
//! watches and to the log.

mod catalog;
mod convert;
mod metrics;
mod objects;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use ca::renewal::Clock;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use kube::runtime::watcher;
use kube::{Api, Resource};
use registry::model::service::SourceId;
use registry::snapshot::Snapshot;
use registry::state::{self, Batch, State};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::catalog::{Catalog, Input};
pub(crate) use self::metrics::Metrics;
use super::clusters::{Cluster, Clusters, Membership};
use super::watch::Event;
use crate::clock::unix_ms;
use crate::config::kubernetes::Cluster as Settings;
use crate::leadership::while_leading;
use crate::replica::command::KUBERNETES_VERSION;
use crate::replica::{Command, ProposeError, Raft, Started};

/// Interval at which the status is updated and failed commits are repeated.
const TICK: Duration = Duration::from_secs(1);
/// Maximum number of events that are handled before their changes are committed.
const MAX_EVENTS: usize = 1024;
/// Number of services and endpoints after which a log entry is full. Such an entry has about 500 KiB.
const ENTRY_SIZE: usize = 1000;
/// Name of commits in the reports of a cluster.
const COMMIT: &str = "commit";

/// Import of services from all clusters.
pub(crate) struct Import {
    clusters: Clusters,
    raft: Raft,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    clock: Clock,
    metrics: Metrics,
}

impl Import {
    pub(crate) fn new(clusters: &Clusters, started: &Started, clock: &Clock, metrics: &Metrics) -> Self {
        Self {
            clusters: clusters.clone(),
            raft: started.raft.clone(),
            snapshots: started.snapshots.clone(),
            clock: clock.clone(),
            metrics: metrics.clone(),
        }
    }

    /// Imports whenever this member leads, until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let import = &self;
        while_leading(self.raft.status(), &stop, |_, end| async move {
            let each = import.clusters.for_each(&end, |cluster, end| async move {
                end.run_until_cancelled(import.follow(&cluster)).await;
                import.metrics.remove(&cluster.settings.name);
            });
            tokio::join!(each, end.run_until_cancelled(import.remove_absent_clusters()));
        })
        .await;
    }

    async fn follow(&self, cluster: &Cluster) {
        let Cluster { settings, reports, .. } = cluster;
        let mut catalog = Catalog::new(settings.clone());
        let inputs = [
            inputs(cluster, Input::Service),
            inputs(cluster, Input::Slice),
            inputs(cluster, Input::Pod),
            inputs(cluster, Input::Node),
            inputs(cluster, Input::Namespace),
        ];
        let mut inputs = futures::stream::select_all(inputs).ready_chunks(MAX_EVENTS);
        let (mut snapshots, mut ticks) = (self.snapshots.clone(), tokio::time::interval(TICK));
        let (started, mut was_synced, mut has_failed) = (Instant::now(), false, false);
        loop {
            let is_tick = tokio::select! {
                Some(events) = inputs.next() => {
                    events.into_iter().for_each(|input| catalog.apply(input));
                    false
                }
                Ok(()) = snapshots.changed() => false,
                _ = ticks.tick() => true,
            };
            if has_failed && !is_tick {
                continue;
            }
            let Ok(view) = self.raft.view().await else { return };
            let snapshot = snapshots.borrow_and_update().clone();
            let plan = catalog.reconcile(&view.registry, &snapshot, Instant::now().into_std());
            if plan.vanished > 0 {
                reports.record_event(format!(
                    "{} services or all their endpoints were missing in a list",
                    plan.vanished
                ));
            }
            if is_tick {
                reports.set_services(catalog.counts(&view.registry));
                reports.set_problems("services", catalog.problems());
                self.metrics.show(&settings.name, &reports.current());
            }
            drop(view);
            let committed = self.commit(&settings.name, plan.commands).await;
            reports.set_failure(COMMIT, committed.as_ref().err().map(ToString::to_string));
            has_failed = committed.is_err();
            if has_failed {
                catalog.compare_all();
            } else if catalog.is_synced() && !was_synced {
                was_synced = true;
                tracing::info!(cluster = settings.name, elapsed = ?started.elapsed(), "Kubernetes services synced");
                ticks.reset_immediately();
            }
        }
    }

    /// Commits commands in entries of limited size.
    async fn commit(&self, cluster: &str, commands: Vec<state::Command>) -> Result<(), ProposeError> {
        let level = self.raft.cluster().borrow().command_version();
        if let Some(level) = level.filter(|level| *level < KUBERNETES_VERSION) {
            // Older members would accept endpoints, but not their services.
            return Err(ProposeError::Level { needs: KUBERNETES_VERSION, level });
        }
        let mut commands = commands.into_iter().peekable();
        while commands.peek().is_some() {
            let (mut entry, mut size) = (Vec::new(), 0);
            while let Some(command) = commands.next_if(|_| size < ENTRY_SIZE) {
                size += if let state::Command::ReplaceEndpoints { endpoints, .. } = &command {
                    endpoints.len() + 1
                } else {
                    1
                };
                entry.push(command);
            }
            let (time_ms, author) = (unix_ms((self.clock)()), format!("kubernetes {cluster}"));
            self.raft.propose(&Command::Registry(Batch { time_ms, author, commands: entry })).await?;
        }
        Ok(())
    }

    /// Removes the services of clusters that no longer belong to the mesh. Without a deletion that was seen,
    /// it waits first, because the settings of members differ while they are being changed.
    async fn remove_absent_clusters(&self) {
        let hold = Settings::new("").hold;
        let mut absent_since: BTreeMap<String, Instant> = BTreeMap::new();
        let mut ticks = tokio::time::interval(5 * TICK);
        loop {
            let now = ticks.tick().await;
            let Ok(view) = self.raft.view().await else { return };
            for cluster in imported_clusters(&view.registry) {
                let is_due = match self.clusters.membership(&cluster) {
                    Membership::Possible => false,
                    Membership::Absent => now >= *absent_since.entry(cluster.clone()).or_insert(now) + hold,
                    Membership::Deleted => true,
                };
                if is_due {
                    match self.commit(&cluster, catalog::removal(&view.registry, &cluster)).await {
                        Ok(()) => tracing::info!(cluster, "services of a removed Kubernetes cluster deleted"),
                        Err(error) => tracing::warn!(cluster, %error, "failed to delete services, retrying"),
                    }
                }
            }
            absent_since.retain(|cluster, _| self.clusters.membership(cluster) == Membership::Absent);
        }
    }
}

/// Returns the clusters from which the state has services.
fn imported_clusters(state: &State) -> BTreeSet<String> {
    let sources: BTreeSet<_> = state.services().map(|(_, source, _)| source).collect();
    let cluster =
        |source: &SourceId| if let SourceId::Kubernetes(name) = source { Some(name.clone()) } else { None };
    sources.into_iter().filter_map(cluster).collect()
}

/// Watches a resource in all namespaces, and reports whether that works.
fn inputs<K>(cluster: &Cluster, input: fn(Event<K>) -> Input) -> BoxStream<'static, Input>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let reports = cluster.reports.clone();
    let events = super::watch::watch(Api::all(cluster.client.clone()), watcher::Config::default());
    let report = move |event: &Event<K>| match event {
        Event::Listed(_) => reports.set_failure(&K::plural(&()), None),
        Event::Failed(error) => reports.set_failure(&K::plural(&()), Some(error.to_string())),
        Event::Applied(_) | Event::Deleted(_) => {}
    };
    events.inspect(report).map(input).boxed()
}
