//! Integration with the service manager: state notifications, and a store for sockets between two processes.
//!
//! The protocol is that of systemd: notifications about readiness, liveness and shutdown (sd_notify(3)), and
//! file descriptors that the manager keeps open (sd_pid_notify_with_fds(3), `FDSTORE=1`). Clients that
//! connect while one process replaces another wait in the queues of these sockets instead of being refused.
//! Without a service manager, all of this is a no-op.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::drain::Drain;
use crate::overload::Overload;
use crate::sockets::InheritedSockets;
use crate::tables::TableStore;
use crate::telemetry::ServerState;
use crate::worker::WorkerQueries;

/// Name of handed-over listening sockets in the manager's store.
const HANDED_OVER: &str = "listener";
/// Name of sockets that are in the manager's store at all times.
const PERMANENT: &str = "kept";
/// Maximum number of file descriptors in one message (`SCM_MAX_FD` in unix(7)).
const MAX_FDS: usize = 253;
/// Time after which the start counts as complete even if the control plane has not responded.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which unclaimed sockets stay open after the proxy has received its configuration.
const UNCLAIMED_TIMEOUT: Duration = Duration::from_secs(30);

/// Takes the sockets that the service manager passed to this process (`LISTEN_FDS`), if any. Must be called
/// once, at the start.
#[must_use]
pub fn inherited_sockets() -> InheritedSockets {
    let mut passed = listenfd::ListenFd::from_env();
    let (mut tcp, mut udp) = (Vec::new(), Vec::new());
    for index in 0..passed.len() {
        match (passed.take_tcp_listener(index), passed.take_udp_socket(index)) {
            (Ok(Some(socket)), _) => tcp.push(socket),
            (_, Ok(Some(socket))) => udp.push(socket),
            (Err(error), _) => {
                tracing::warn!(%error, index, "inherited descriptor is not a listening socket")
            }
            (Ok(None), _) => {}
        }
    }
    if passed.len() > 0 {
        // This process owns the sockets again. If it closes one, no copy may stay open in the store.
        for name in [HANDED_OVER, PERMANENT] {
            notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(name)]);
        }
        tracing::info!(sockets = tcp.len() + udp.len(), "took over listening sockets");
    }
    InheritedSockets::new(tcp).with_udp(udp)
}

/// Handle of a running proxy for its service manager and for the process that replaces it.
#[derive(Debug, Clone)]
pub struct ProxyHandle {
    pub(crate) state: watch::Receiver<ServerState>,
    pub(crate) workers: Vec<WorkerQueries>,
    pub(crate) inherited: InheritedSockets,
    pub(crate) tables: Arc<TableStore>,
    pub(crate) drain: Drain,
    pub(crate) overload: Arc<Overload>,
    /// Sockets of the proxy's own ports, and the token that ends their service.
    pub(crate) ports: (Arc<[OwnedFd]>, CancellationToken),
}

impl ProxyHandle {
    /// Asks clients of the workload to move to other instances, while all traffic is still served.
    pub fn announce_leaving(&self) {
        self.drain.announce_leaving();
    }

    /// Returns the number of open connections of clients, in both directions.
    #[must_use]
    pub fn open_connections(&self) -> u64 {
        self.overload.open_connections()
    }

    /// Notifies the service manager of the proxy's state until `stop` is cancelled: that it is ready, once it
    /// has its configuration or the control plane does not respond in time, that it is alive, while every
    /// worker responds, and that it stops.
    pub async fn notify_manager(self, stop: CancellationToken) {
        stop.run_until_cancelled(async {
            self.notify_started().await;
            tokio::join!(self.finish_start(), run_watchdog(&self.workers, &self.drain));
        })
        .await;
        notify(&[NotifyState::Stopping]);
    }

    /// Stores the listening sockets with the service manager. When the proxy ends now, they stay open and the
    /// next process takes them over. Returns their number, which is 0 without a service manager; the sockets
    /// are then closed with the proxy.
    ///
    /// # Errors
    ///
    /// Returns an error if the service manager cannot be notified. The sockets then end with the proxy.
    pub fn hand_over(&self) -> std::io::Result<usize> {
        if !has_manager() {
            return Ok(0);
        }
        self.tables.freeze(true);
        let tables = self.tables.load();
        let sockets: Vec<BorrowedFd<'_>> =
            tables.sockets().flat_map(|listener| listener.tcp()).map(AsFd::as_fd).collect();
        let name = [NotifyState::FdStore, NotifyState::FdName(HANDED_OVER)];
        let mut chunks = sockets.chunks(MAX_FDS);
        if let Err(error) = chunks.try_for_each(|chunk| sd_notify::notify_with_fds(&name, chunk)) {
            self.tables.freeze(false);
            return Err(error);
        }
        self.drain.leave_sockets_open();
        Ok(sockets.len())
    }

    /// Duplicates all listening sockets.
    pub(crate) fn sockets(&self) -> std::io::Result<Vec<OwnedFd>> {
        let tables = self.tables.load();
        let listeners = tables.sockets().flat_map(|listener| listener.all());
        let own_ports = self.ports.0.iter().map(AsFd::as_fd);
        listeners.chain(own_ports).map(|socket| socket.try_clone_to_owned()).collect()
    }

    /// Stops the service of this process without closing its sockets, which another process uses.
    pub(crate) fn stop_serving(&self) {
        self.drain.leave_sockets_open();
        self.ports.1.cancel();
    }

    pub(crate) async fn initialized(&self) {
        // An error means that the proxy has ended, and this task with it.
        let _state = self.state.clone().wait_for(|state| *state != ServerState::Initializing).await.map(drop);
    }

    async fn notify_started(&self) {
        let status = match tokio::time::timeout(START_TIMEOUT, self.initialized()).await {
            Ok(()) => "serving",
            Err(_) => "waiting for the control plane",
        };
        notify(&[NotifyState::Ready, NotifyState::Status(status)]);
    }

    async fn finish_start(&self) {
        self.initialized().await;
        notify(&[NotifyState::Status("serving")]);
        // Listeners of the workload's own ports may arrive last.
        tokio::time::sleep(UNCLAIMED_TIMEOUT).await;
        self.inherited.close();
    }
}

/// Sends watchdog notifications, as often as the service manager expects them, while every worker responds.
/// Workers may have ended if the proxy drains.
async fn run_watchdog(workers: &[WorkerQueries], drain: &Drain) {
    let Some(limit) = sd_notify::watchdog_enabled() else { return };
    let interval = limit / 3;
    loop {
        let responses = futures::future::join_all(workers.iter().map(WorkerQueries::is_alive));
        match tokio::time::timeout(interval, responses).await {
            Ok(responses) if drain.is_draining() || responses.iter().all(|alive| *alive) => {
                notify(&[NotifyState::Watchdog])
            }
            Ok(_) => tracing::error!("worker has ended"),
            Err(_) => tracing::error!(waited_ms = interval.as_millis(), "worker does not respond"),
        }
        tokio::time::sleep(interval).await;
    }
}

/// Stores sockets with the service manager until the service stops, so that the next process takes them over
/// however this one ends. Without a service manager, this is a no-op.
///
/// # Errors
///
/// Returns an error if the service manager cannot be notified.
pub fn store_sockets(sockets: &[BorrowedFd<'_>]) -> std::io::Result<()> {
    if !has_manager() {
        return Ok(());
    }
    let name = [NotifyState::FdStore, NotifyState::FdName(PERMANENT)];
    sockets.chunks(MAX_FDS).try_for_each(|chunk| sd_notify::notify_with_fds(&name, chunk))
}

#[expect(clippy::disallowed_methods, reason = "set by the service manager, see sd_notify(3)")]
fn has_manager() -> bool {
    std::env::var("NOTIFY_SOCKET").is_ok()
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::debug!(%error, "failed to notify service manager");
    }
}
