//! Termination of a pod's sidecar.
//!
//! Clients learn that a pod is deleted at about the same time as the pod itself, and the application may make
//! calls while it ends. So the proxy keeps serving in both directions for a while, and only asks the clients
//! of its inbound connections to leave.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

/// Interval between checks for open connections.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Orders that end the sidecar.
#[derive(Debug, Clone, Default)]
pub struct Orders {
    /// `/drain`, from the `preStop` hook of a native sidecar: ask clients to leave, and keep serving.
    pub drain: CancellationToken,
    /// SIGTERM: end after the drain.
    pub terminate: CancellationToken,
    /// `/quitquitquit`: end now.
    pub quit: CancellationToken,
}

impl Orders {
    /// Waits for an order to end.
    pub(super) async fn ending(&self) {
        tokio::select! {
            () = self.terminate.cancelled() => {}
            () = self.quit.cancelled() => {}
        }
    }
}

/// Settings of the drain after SIGTERM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Termination {
    /// Time for which the proxy keeps serving.
    pub duration: Duration,
    /// True if it then continues until no connection is open.
    pub until_idle: bool,
}

impl Termination {
    /// Carries out the orders, and returns when the proxy is to close its listeners.
    pub(super) async fn run(self, orders: &Orders, announce: impl FnOnce(), connections: impl Fn() -> u64) {
        let steps = async {
            tokio::select! {
                () = orders.drain.cancelled() => {}
                () = orders.terminate.cancelled() => {}
            }
            announce();
            // A native sidecar gets SIGTERM after the application has ended. Nothing is left to serve then,
            // and clients retry a refused connection elsewhere.
            if orders.drain.is_cancelled() {
                return orders.terminate.cancelled().await;
            }
            tracing::info!(duration_ms = self.duration.as_millis(), "terminating after the drain");
            tokio::time::sleep(self.duration).await;
            while self.until_idle && connections() > 0 {
                tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
            }
        };
        orders.quit.run_until_cancelled(steps).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_proxy_serves_for_as_long_as_its_orders_say() {
        // Seconds of `/drain`, SIGTERM and `/quitquitquit`, `until_idle`, and seconds of announcement and end.
        let never = 1000;
        for (at, until_idle, expected) in [
            ([never, 1, never], false, (Some(1), 6)),
            ([never, 1, never], true, (Some(1), 20)),
            ([never, 1, 3], true, (Some(1), 3)),
            ([1, 9, never], false, (Some(1), 9)),
            ([never, never, 2], false, (None, 2)),
        ] {
            let (orders, start, announced) = (Orders::default(), Instant::now(), Cell::new(None));
            let seconds = || start.elapsed().as_secs();
            let give = at.into_iter().zip([&orders.drain, &orders.terminate, &orders.quit]).map(
                async |(at, order)| {
                    tokio::time::sleep(Duration::from_secs(at)).await;
                    order.cancel();
                },
            );
            let termination = Termination { duration: Duration::from_secs(5), until_idle };
            let run =
                termination.run(&orders, || announced.set(Some(seconds())), || u64::from(seconds() < 20));
            tokio::select! {
                () = run => {}
                _ = futures::future::join_all(give) => {}
            }
            assert_eq!((announced.get(), seconds()), expected, "{at:?}");
        }
    }
}
