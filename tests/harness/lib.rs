//! Test harness: real programs, real peers, and waiting with a deadline.
//!
//! - [`program`] starts the programs that `cargo build --bins` has built. [`istiod`] and [`workload`] use it, and so does [`cluster`] for several members. [`mesh`] combines them on loopback addresses.
//! - [`echo`] is the application behind a proxy, and [`envoy`] runs a stock Envoy in place of a proxy.
//! - [`ads`] is a small xDS control plane for a single proxy, and [`fleet`] has endpoints that come and go.
//! - [`http`] and [`tls`] send single requests, [`load`] sends them at a steady rate, and [`paced`] does so over several kinds of connections.
//! - [`oidc`] issues tokens.
//! - [`consul`] runs real Consul servers and a fake one. [`peers`] finds the programs that `tests/run` has installed.
//! - [`netns`] creates several machines on one host, and [`captured`] runs workloads with captured traffic on them.
//! - [`kubernetes`] has clusters with a real node, and API servers without one.
//! - [`failover`] disables leaders while clients use [`registers`] through the [`admin`] API and simulated [`proxies`] have streams. [`history`] checks the results.

pub mod admin;
pub mod ads;
pub mod captured;
pub mod cluster;
pub mod consul;
pub mod echo;
pub mod envoy;
pub mod failover;
pub mod fleet;
pub mod history;
pub mod http;
pub mod istiod;
pub mod kubernetes;
pub mod load;
pub mod mesh;
pub mod netns;
pub mod oidc;
pub mod paced;
pub mod peers;
pub mod program;
pub mod proxies;
pub mod registers;
pub mod tls;
pub mod workload;

use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;

/// Time limit for everything that tests wait for.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// Interval between two calls of a probe.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Calls `probe` until it succeeds. After the timeout it returns the last error, with `description` as
/// context.
pub async fn eventually<T, F>(
    timeout: Duration,
    description: &str,
    mut probe: impl FnMut() -> F,
) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>>,
{
    let deadline = Instant::now() + timeout;
    loop {
        match probe().await {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() >= deadline => {
                return Err(error.context(format!("timed out after {timeout:?}: {description}")));
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await, // eventually
        }
    }
}

/// Returns the string at `pointer` of a JSON value, or an empty string.
#[must_use]
pub fn text<'a>(value: &'a serde_json::Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(serde_json::Value::as_str).unwrap_or_default()
}
