//! Readiness of the application, checked as by Kubernetes' readiness probes. [`Tracker`] has no IO: it takes
//! the outcomes of checks, and returns changes of the health and the time of the next check. `network` and
//! `exec` carry out one check; [`follow`] drives all of them.
//!
//! Checks reach the application itself and not its proxy: see [`ApplicationAddress`].

mod definition;
mod exec;
mod network;

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use wire::mesh;

pub use self::definition::{
    Check, Headers, HttpGet, InvalidProbe, Outcome, Probe, ProbeSetting, ProbeTiming,
};
pub use self::network::ApplicationAddress;

/// Pace of connection checks, for applications without a probe. They are rare while they succeed, because
/// many servers log each connection.
const CONNECTIONS: ProbeTiming = ProbeTiming {
    initial_delay: Duration::ZERO,
    timeout: Duration::from_secs(1),
    period: Duration::from_secs(10),
    retry: Duration::from_secs(1),
    successes: 1,
    failures: 3,
};

/// Health of the workload, which decides whether it gets traffic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// True if the workload may get traffic.
    pub healthy: bool,
    /// The reason why it is not healthy; empty if it is, or if the reason is unknown.
    pub reason: String,
}

impl Health {
    fn of(outcome: Outcome) -> Self {
        Self { healthy: outcome.is_ok(), reason: outcome.err().unwrap_or_default() }
    }
}

/// Derives the health of an application from the outcomes of its checks.
#[derive(Debug)]
pub struct Tracker {
    pace: ProbeTiming,
    due: Instant,
    /// The last outcome, and the number of checks in a row that had it.
    streak: (bool, u32),
    /// The health that was reported last.
    healthy: Option<bool>,
}

impl Tracker {
    /// A tracker without outcomes.
    #[must_use]
    pub fn new(pace: ProbeTiming, now: Instant) -> Self {
        Self { pace, due: now + pace.initial_delay, streak: (true, 0), healthy: None }
    }

    /// Time of the next check.
    #[must_use]
    pub fn due(&self) -> Instant {
        self.due
    }

    /// Takes the outcome of the check that started at `begun`, and returns the health if it has changed.
    pub fn on_outcome(&mut self, outcome: Outcome, begun: Instant, now: Instant) -> Option<Health> {
        let good = outcome.is_ok();
        let before = if self.streak.0 == good { self.streak.1 } else { 0 };
        self.streak = (good, before.saturating_add(1));
        let enough = if good { self.pace.successes } else { self.pace.failures };
        let changed = self.streak.1 >= enough && self.healthy != Some(good);
        if changed {
            self.healthy = Some(good);
        }
        let all_is_well = good && self.healthy == Some(true);
        let period = if all_is_well { self.pace.period } else { self.pace.retry };
        // Checks that were missed during a long one are not made up for.
        self.due = (begun + period).max(now);
        changed.then(|| Health::of(outcome))
    }
}

/// Settings of this machine for checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checks {
    /// The machine's own probe, which is used in place of the group's.
    pub own: ProbeSetting,
    /// True if probes of the control plane may run commands.
    pub exec: bool,
    /// Addresses of the application.
    pub place: ApplicationAddress,
}

/// The checks of the application.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "an agent has one value")]
pub enum Readiness {
    /// No checks; the application counts as healthy.
    Unchecked,
    /// Checks by a probe.
    Checked(Probe),
    /// A probe that cannot be carried out, with the reason; the application counts as unhealthy.
    Refused(String),
}

impl Checks {
    /// Chooses the checks from the machine's settings and what the control plane sent; `None` if neither has
    /// any.
    #[must_use]
    pub fn decide(&self, received: Option<mesh::Readiness>) -> Option<Readiness> {
        match &self.own {
            ProbeSetting::Probe(probe) => return Some(Readiness::Checked(probe.clone())),
            ProbeSetting::Disabled => return Some(Readiness::Unchecked),
            ProbeSetting::Unset => {}
        }
        let Some(probe) = received?.probe else { return Some(self.without_probe()) };
        Some(match Probe::try_from(probe) {
            Ok(Probe { check: Check::Exec(_), .. }) if !self.exec => Readiness::Refused(
                "the probe of the group runs a command, which this machine does not allow (execProbes)"
                    .to_owned(),
            ),
            Ok(probe) => Readiness::Checked(probe),
            Err(malformed) => Readiness::Refused(format!("the probe of the group is invalid: {malformed}")),
        })
    }
}

impl Checks {
    /// Returns the checks of an application without a probe: connections, if the addresses at which it
    /// listens are known.
    #[must_use]
    pub fn without_probe(&self) -> Readiness {
        if self.place.forward.is_empty() {
            return Readiness::Unchecked;
        }
        Readiness::Checked(Probe { timing: CONNECTIONS, check: Check::Forward })
    }
}

/// Checks the application by the latest value of `readiness`, and publishes changes in `health`.
pub(crate) async fn follow(
    place: &ApplicationAddress,
    mut readiness: watch::Receiver<Option<Readiness>>,
    health: &watch::Sender<Option<Health>>,
) -> Infallible {
    loop {
        let latest = readiness.borrow_and_update().clone();
        tokio::select! {
            never = carry_out(place, latest, health) => return never,
            // The other end is held by whoever holds this future.
            Ok(()) = readiness.changed() => {}
        }
    }
}

async fn carry_out(
    place: &ApplicationAddress,
    readiness: Option<Readiness>,
    health: &watch::Sender<Option<Health>>,
) -> Infallible {
    let outcome = match readiness {
        None => return std::future::pending().await,
        Some(Readiness::Checked(probe)) => return check_repeatedly(place, &probe, health).await,
        Some(Readiness::Unchecked) => Ok(()),
        Some(Readiness::Refused(reason)) => Err(reason),
    };
    report(health, Health::of(outcome));
    std::future::pending().await
}

async fn check_repeatedly(
    place: &ApplicationAddress,
    probe: &Probe,
    health: &watch::Sender<Option<Health>>,
) -> Infallible {
    let mut tracker = Tracker::new(probe.timing, Instant::now());
    loop {
        tokio::time::sleep_until(tracker.due()).await;
        let begun = Instant::now();
        let outcome = check_once(place, probe).await;
        tracing::debug!(?outcome, "readiness check finished");
        if let Some(changed) = tracker.on_outcome(outcome, begun, Instant::now()) {
            report(health, changed);
        }
    }
}

fn report(health: &watch::Sender<Option<Health>>, changed: Health) {
    if changed.healthy {
        tracing::info!("the application is healthy");
    } else {
        tracing::warn!(reason = changed.reason, "the application is not healthy");
    }
    health.send_replace(Some(changed));
}

/// Carries out one check.
pub(crate) async fn check_once(place: &ApplicationAddress, probe: &Probe) -> Outcome {
    let check = async {
        match &probe.check {
            Check::Http(get) => network::http(place, get).await,
            Check::Tcp { host, port } => network::tcp(place, host, *port).await,
            Check::Forward => network::forward(place).await,
            Check::Grpc { port, service } => network::grpc(place, *port, service).await,
            Check::Exec(command) => exec::run(command).await,
        }
    };
    let outcome = tokio::time::timeout(probe.timing.timeout, check).await;
    outcome.unwrap_or_else(|_| Err(format!("{}: no answer within {:?}", probe.check, probe.timing.timeout)))
}

#[cfg(test)]
#[path = "probe/tests.rs"]
mod tests;
