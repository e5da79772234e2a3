//! Graceful shutdown: stops accepting connections, lets open requests finish and closes the rest.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

/// Default time limit for open requests at shutdown (Istio's `terminationDrainDuration`).
pub const DEFAULT_DRAIN_TIME: Duration = Duration::from_secs(5);

/// Time limit for connections whose listener was replaced, or the rules that admitted them (default of
/// Istio's `drainDuration`).
pub const REPLACED_LISTENER_DRAIN_TIME: Duration = Duration::from_secs(45);

/// Progress of the shutdown. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Drain {
    accepting: CancellationToken,
    /// Cancelled when listeners for traffic to the workload stop accepting.
    inbound: CancellationToken,
    /// Set when clients of the workload must not keep their connections.
    leaving: Arc<AtomicBool>,
    handed_over: CancellationToken,
    cut: CancellationToken,
}

impl Drain {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether new connections are no longer accepted. HTTP/1 responses then carry
    /// `connection: close`, and HTTP/2 connections a GOAWAY.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.accepting.is_cancelled()
    }

    /// Waits until the proxy begins to drain.
    pub async fn draining(&self) {
        self.accepting.cancelled().await;
    }

    /// Waits until listeners stop accepting: if `inbound`, those for traffic to the workload, or else others.
    pub async fn closing(&self, inbound: bool) {
        let accepting = if inbound { &self.inbound } else { &self.accepting };
        accepting.cancelled().await;
    }

    /// Runs a future until connections must be closed.
    ///
    /// # Errors
    ///
    /// Returns the error of the future, or an error if connections must be closed before it completes.
    pub async fn run_until_cut<T>(&self, future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let result = self.cut.run_until_cancelled(future).await;
        result.unwrap_or_else(|| Err(io::Error::other("the proxy is shutting down")))
    }

    /// Waits until all connections must be closed.
    pub async fn cut(&self) {
        self.cut.cancelled().await;
    }

    /// Returns whether all connections must be closed.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.cut.is_cancelled()
    }

    /// Marks the listening sockets as used by another process. Draining then stops accepting on them, but
    /// leaves them open.
    pub fn leave_sockets_open(&self) {
        self.handed_over.cancel();
    }

    /// Returns whether listening sockets stay open at the end.
    #[must_use]
    pub fn leaves_sockets_open(&self) -> bool {
        self.handed_over.is_cancelled()
    }

    /// Ends each inbound HTTP connection after its next request, so that clients move to other instances.
    /// Listeners continue to accept.
    pub fn announce_leaving(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }

    /// Returns whether inbound HTTP connections end after their next request.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Relaxed)
    }

    /// Stops accepting connections. This is the first step.
    pub fn stop_accepting(&self) {
        self.stop_inbound();
        self.accepting.cancel();
    }

    /// Stops accepting traffic to the workload. Traffic from the workload continues.
    pub fn stop_inbound(&self) {
        self.inbound.cancel();
    }

    /// Closes all connections. This is the last step.
    pub fn cut_now(&self) {
        self.stop_accepting();
        self.cut.cancel();
    }

    /// Runs all steps: stops accepting connections, waits up to `grace` for open ones to end, and closes the
    /// rest. `idle` completes when no connection is open. This method returns after that.
    pub async fn shut_down<F: Future<Output = ()>>(&self, grace: Duration, idle: F) {
        self.stop_accepting();
        tokio::pin!(idle);
        if tokio::time::timeout(grace, &mut idle).await.is_err() {
            tracing::warn!(grace_ms = grace.as_millis(), "drain deadline passed, closing connections");
            self.cut_now();
            idle.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn inbound_listeners_can_stop_alone() {
        let drain = Drain::new();
        let closing = || [true, false].map(|inbound| drain.closing(inbound).now_or_never().is_some());
        drain.stop_inbound();
        assert_eq!((closing(), drain.is_draining()), ([true, false], false));
        drain.stop_accepting();
        assert_eq!((closing(), drain.is_draining()), ([true, true], true));
    }

    #[tokio::test(start_paused = true)]
    async fn connections_that_end_in_time_are_not_cut() {
        let drain = Drain::new();
        let idle = tokio::time::sleep(Duration::from_secs(1));
        drain.shut_down(Duration::from_secs(5), idle).await;
        assert!(drain.is_draining() && !drain.is_cut());
    }

    #[tokio::test(start_paused = true)]
    async fn connections_that_stay_open_are_cut_at_the_deadline() {
        let drain = Drain::new();
        let open = drain.clone();
        let start = tokio::time::Instant::now();
        drain.shut_down(Duration::from_secs(5), async move { open.cut().await }).await;
        assert_eq!(start.elapsed(), Duration::from_secs(5));
        assert!(drain.is_cut());
    }
}
