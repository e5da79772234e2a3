//! Handover of a pod that was told to stop.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::objects::Objects;
use crate::cluster::stateful_set::View;
use crate::config::pod::Pod;
use crate::replica::Raft;

/// Time for which a pod still serves, while nodes remove it from its Service.
const MIN_DELAY: Duration = Duration::from_secs(2);
/// Time limit for the transfer of leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for the removal of a member. A pod is killed 30 s after SIGTERM by default.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// End of a member. In a StatefulSet it follows the request to stop after a handover, elsewhere at once.
pub(crate) struct Shutdown {
    /// Token that ends all tasks of the member.
    pub(crate) stopped: CancellationToken,
    raft: Arc<OnceLock<Raft>>,
}

impl Shutdown {
    /// Waits for `stop` on `tasks`.
    pub(crate) fn new(pod: Option<&Pod>, stop: &CancellationToken, tasks: &TaskTracker) -> Self {
        let raft = Arc::new(OnceLock::new());
        let Some(pod) = pod.cloned() else { return Self { stopped: stop.child_token(), raft } };
        let shutdown = Self { stopped: CancellationToken::new(), raft: Arc::clone(&raft) };
        let (stop, stopped) = (stop.clone(), shutdown.stopped.clone());
        tasks.spawn(async move {
            let handover = async {
                stop.cancelled().await;
                if let Some(raft) = raft.get() {
                    Box::pin(hand_over(&pod, raft)).await;
                }
            };
            stopped.run_until_cancelled(handover).await;
            stopped.cancel();
        });
        shutdown
    }

    /// Records that the member serves, so that it has something to hand over.
    pub(crate) fn serving(&self, raft: &Raft) {
        self.raft.get_or_init(|| raft.clone());
    }
}

async fn hand_over(pod: &Pod, raft: &Raft) {
    let signalled = Instant::now();
    let read = async { Objects::connect(pod)?.set().await };
    // Without a StatefulSet, or without an answer, all members stay.
    let replicas = read.await.map_or(0, |set| set.replicas);
    let began = Instant::now();
    loop {
        let status = raft.status().borrow().clone();
        let cluster = raft.cluster().borrow().clone();
        let view = View { pod, replicas, cluster: &cluster, status: &status };
        if view.may_stop() && signalled.elapsed() >= MIN_DELAY {
            return;
        }
        let leaving = view.is_leaving(&pod.name());
        if began.elapsed() >= if leaving { REMOVAL_TIMEOUT } else { TRANSFER_TIMEOUT } {
            tracing::warn!(leaving, leading = status.leading, "handover timed out");
            return;
        }
        if let Some(successor) = view.successor() {
            tracing::info!(member = successor, "transferring leadership before stopping");
            raft.transfer_leadership(successor);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
