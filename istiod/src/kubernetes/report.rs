//! Status of a cluster for `istioctl sources` and metrics.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use crate::api::types::SourceRow;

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
    /// Latest notable event, and its time.
    event: Option<(String, Instant)>,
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

    /// Logs an event, and shows it in the status until the next one.
    pub(super) fn record_event(&self, event: String) {
        tracing::warn!(cluster = &*self.cluster, event, "unexpected change in Kubernetes cluster");
        self.lock().event = Some((event, Instant::now()));
    }

    pub(super) fn set_services(&self, services: ServiceCounts) {
        self.lock().services = services;
    }

    pub(super) fn current(&self) -> Report {
        self.lock().clone()
    }

    /// Returns the row of the cluster in `istioctl sources`.
    pub(crate) fn row(&self, member: u64) -> SourceRow {
        let Report { failures, problems, services, event } = self.current();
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
        let event = event.map(|(event, at)| format!("{}s ago, {event}", at.elapsed().as_secs()));
        let messages: Vec<_> =
            [failure, held, event, problems.into_values().flatten().next()].into_iter().flatten().collect();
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
