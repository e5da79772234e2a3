//! Status of a cluster for `istioctl sources` and metrics.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::api::types::SourceRow;

/// Number of events that the status shows.
const MAX_EVENTS: usize = 2;
/// Time for which the status shows an event.
const EVENT_LIFETIME: Duration = Duration::from_secs(3600);

/// Status of a cluster, to which all of its tasks contribute. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Reports {
    cluster: Arc<str>,
    report: Arc<Mutex<Report>>,
}

/// Status of a cluster at one time.
#[derive(Debug, Clone, Default)]
pub(crate) struct Report {
    /// Latest error of each part that fails, and the time of its first.
    pub(super) failures: BTreeMap<String, (String, Instant)>,
    /// Objects that cannot be used, by part.
    pub(super) problems: BTreeMap<String, Vec<String>>,
    pub(super) services: ServiceCounts,
    /// Latest notable events with their times, newest first.
    events: Vec<(String, Instant)>,
}

/// Services that the mesh has from a cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ServiceCounts {
    /// True once the cluster was read completely.
    pub(super) synced: bool,
    pub(super) services: usize,
    pub(super) endpoints: usize,
    /// Services that are kept although they or all their endpoints have vanished.
    pub(super) held: usize,
}

impl Reports {
    pub(super) fn new(cluster: &str) -> Self {
        Self { cluster: cluster.into(), report: Arc::default() }
    }

    /// Sets or clears the error of a part, such as the watch of a resource. Logs the change.
    pub(crate) fn set_failure(&self, part: &str, error: Option<String>) {
        let (cluster, mut report) = (&*self.cluster, self.lock());
        match (report.failures.remove(part), error) {
            (None, None) => {}
            (Some(_), None) => tracing::info!(cluster, part, "Kubernetes request succeeds again"),
            (Some((_, since)), Some(error)) => drop(report.failures.insert(part.to_owned(), (error, since))),
            (None, Some(error)) => {
                tracing::warn!(
                    cluster,
                    part,
                    error,
                    "Kubernetes request failed, keeping the last known state"
                );
                report.failures.insert(part.to_owned(), (error, Instant::now()));
            }
        }
    }

    /// Replaces the problems that a part has with single objects. Logs the new ones.
    pub(crate) fn set_problems(&self, part: &str, problems: Vec<String>) {
        let (cluster, mut report) = (&*self.cluster, self.lock());
        let known = report.problems.entry(part.to_owned()).or_default();
        if *known != problems {
            for problem in problems.iter().filter(|problem| !known.contains(problem)) {
                tracing::warn!(cluster, problem, "Kubernetes object cannot be used as it is");
            }
            *known = problems;
        }
    }

    /// Logs an event, and shows it in the status for a while.
    pub(super) fn record_event(&self, event: String) {
        tracing::warn!(cluster = &*self.cluster, event, "unexpected change in Kubernetes cluster");
        let events = &mut self.lock().events;
        events.insert(0, (event, Instant::now()));
        events.truncate(MAX_EVENTS);
    }

    pub(super) fn set_services(&self, services: ServiceCounts) {
        self.lock().services = services;
    }

    pub(super) fn current(&self) -> Report {
        self.lock().clone()
    }

    /// Returns the row of the cluster in `istioctl sources`.
    pub(crate) fn row(&self, member: u64) -> SourceRow {
        let Report { failures, problems, services, events } = self.current();
        let state = match (failures.is_empty(), services.held, services.synced) {
            (false, ..) => "failing",
            (true, 1.., _) => "holding",
            (true, 0, false) => "reading",
            (true, 0, true) => "synced",
        };
        // An outage fails all parts alike, so the first one is enough.
        let failure = failures.iter().next().map(|(part, (error, _))| match failures.len() {
            1 => format!("{part}: {error}"),
            count => format!("{part} and {} more: {error}", count - 1),
        });
        let held = (services.held > 0)
            .then(|| format!("{} services vanished at once and are kept for now", services.held));
        let recent = events.into_iter().filter(|(_, at)| at.elapsed() < EVENT_LIFETIME);
        let events = recent.map(|(event, at)| format!("{}s ago, {event}", at.elapsed().as_secs()));
        let problem = problems.into_values().flatten().next();
        let messages: Vec<_> = failure.into_iter().chain(held).chain(events).chain(problem).collect();
        SourceRow {
            name: format!("kubernetes/{}", self.cluster),
            state: state.to_owned(),
            age_seconds: Some(
                failures.values().map(|(_, since)| since.elapsed().as_secs()).max().unwrap_or(0),
            ),
            services: services.services,
            endpoints: services.endpoints,
            member: Some(member),
            message: messages.join("; "),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Report> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
