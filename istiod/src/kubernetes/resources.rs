//! Istio's custom resources and the mesh configuration of Kubernetes clusters as a source of objects.
//!
//! The leader watches each cluster that has `config: true`. `watches` turns the API server's answers into
//! events, [`mirror`] decides what to propose, and [`status`] what `status_writer` reports on each resource.
//! [`admission`] checks a resource before the API server stores it.

pub mod admission;
pub mod mirror;
pub mod resource;
pub mod status;
mod status_writer;
mod watches;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use registry::state::{Batch, Command as Change};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use self::mirror::{Mirror, Outcome, Plan, Settings};
use self::status_writer::StatusWriter;
use super::clusters::{Cluster, Clusters};
use crate::api::Api;
use crate::clock::unix_ms;
use crate::leadership::while_leading;
use crate::replica::{Command, ProposeError};

/// Interval at which changes of the mesh are compared with the cluster, and failed proposals are repeated.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of events that are handled before one comparison.
const MAX_EVENTS: usize = 1024;
/// Name under which problems of resources are reported.
const REPORT: &str = "resources";

/// Copies the objects of all configuration clusters into the mesh while this member leads, until `stop`.
pub(crate) async fn run(clusters: Clusters, api: Api, stop: CancellationToken) {
    let lead = |_, end: CancellationToken| {
        let (clusters, api) = (clusters.clone(), api.clone());
        async move {
            let all = clusters.clone();
            clusters
                .for_each(&end, move |cluster, stop| follow(cluster, all.clone(), api.clone(), stop))
                .await;
        }
    };
    while_leading(api.raft.status(), &stop, lead).await;
}

/// Follows one cluster until `stop`.
async fn follow(cluster: Cluster, clusters: Clusters, api: Api, stop: CancellationToken) {
    if !cluster.settings.config {
        return stop.cancelled().await;
    }
    let sources = clusters.all().into_iter().filter(|other| other.settings.config);
    let settings = Settings {
        cluster: cluster.settings.name.clone(),
        namespace: cluster.settings.namespace.clone(),
        revision: cluster.settings.revision.clone(),
        trust_domain: api.snapshots.borrow().trust_domain().to_owned(),
        hold: cluster.settings.hold,
        config_clusters: sources.map(|other| other.settings.name.clone()).collect(),
    };
    let (outcomes, receiver) = watch::channel(Arc::default());
    let work = async {
        // The snapshot must have everything that earlier leaders committed.
        if api.raft.wait_until_ready().await.is_ok() {
            let writer = StatusWriter::new(cluster.clone(), api.clone());
            tokio::join!(copy(&cluster, Mirror::new(settings), &api, outcomes), writer.run(receiver));
        }
    };
    stop.run_until_cancelled(Box::pin(work)).await;
    watches::clear_failures(&cluster);
    [REPORT, status_writer::REPORT].iter().for_each(|part| cluster.reports.set_problems(part, Vec::new()));
}

/// Keeps the objects of the mesh equal to those of the cluster, and publishes what became of each resource.
async fn copy(cluster: &Cluster, mut mirror: Mirror, api: &Api, outcomes: watch::Sender<Arc<Vec<Outcome>>>) {
    let name = cluster.settings.name.as_str();
    let mut events = pin!(watches::all(cluster).ready_chunks(MAX_EVENTS));
    let mut ticks = tokio::time::interval(COMPARE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut reported = Plan::default();
    let mut compared = None;
    loop {
        let events = tokio::select! {
            Some(events) = events.next() => events,
            _ = ticks.tick() => Vec::new(),
        };
        let snapshot = api.snapshots.borrow().clone();
        if events.is_empty() && compared == Some(snapshot.revision()) && !mirror.is_holding() {
            continue;
        }
        let now = Instant::now().into_std();
        events.into_iter().for_each(|event| mirror.on_event(event, &snapshot, now));
        let mut plan = mirror.plan(&snapshot, now);
        compared = plan.commands.is_empty().then_some(snapshot.revision());
        outcomes.send_replace(Arc::new(std::mem::take(&mut plan.outcomes)));
        let commands = std::mem::take(&mut plan.commands);
        report(cluster, &plan, &reported);
        reported = plan;
        if commands.is_empty() {
            continue;
        }
        match propose(api, name, &commands).await {
            Ok(true) => {
                mirror.on_committed(&commands, &api.snapshots.borrow());
                ticks.reset_immediately();
            }
            // The next comparison finds the same difference, or the object that is in the way.
            Ok(false) => tracing::info!(cluster = name, "objects were changed concurrently, retrying"),
            Err(error) => {
                tracing::warn!(cluster = name, %error, "failed to apply custom resources, retrying")
            }
        }
    }
}

/// Proposes a change and waits until the snapshot has it. Returns false if an object was changed meanwhile.
async fn propose(api: &Api, cluster: &str, commands: &[Change]) -> Result<bool, ProposeError> {
    let author = format!("cluster {cluster}");
    let batch = Batch { time_ms: unix_ms((api.clock)()), author, commands: commands.to_vec() };
    let (revision, outcome) = api.raft.propose(&Command::Registry(batch)).await?;
    let mut snapshots = api.snapshots.clone();
    let published = snapshots.wait_for(|snapshot| snapshot.revision() >= revision).await.is_ok();
    let applied =
        matches!(outcome, crate::replica::Outcome::Registry(outcome) if outcome.conflict().is_none());
    if applied {
        tracing::info!(cluster, revision = revision.0, "custom resources applied");
    }
    Ok(published && applied)
}

/// Publishes the problems, and logs the warnings that `previous` did not have.
fn report(cluster: &Cluster, plan: &Plan, previous: &Plan) {
    let name = cluster.settings.name.as_str();
    for warning in plan.mesh_warnings.difference(&previous.mesh_warnings) {
        tracing::warn!(cluster = name, warning, "warning about the mesh configuration");
    }
    if plan.problems != previous.problems {
        cluster.reports.set_problems(REPORT, plan.problems.iter().cloned().collect());
    }
}
