//! Status of service sources, on the member that follows them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use registry::source::consul::datacenter::DatacenterStatus;

use crate::api::types::SourceRow;
use crate::kubernetes::Clusters;

/// Latest status of each source that this member follows. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct SourceReports {
    sources: Arc<Mutex<BTreeMap<String, (DatacenterStatus, Instant)>>>,
    folders: Arc<[PathBuf]>,
    clusters: Clusters,
}

impl SourceReports {
    /// Adds the watched folders.
    pub(crate) fn with_folders(self, folders: &[PathBuf]) -> Self {
        Self { folders: folders.into(), ..self }
    }

    /// Adds the Kubernetes clusters.
    pub(crate) fn with_clusters(self, clusters: Clusters) -> Self {
        Self { clusters, ..self }
    }

    /// Stores the status of a datacenter at `now`.
    pub(crate) fn put(&self, datacenter: &str, status: &DatacenterStatus, now: Instant) {
        let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        sources.insert(datacenter.to_owned(), (status.clone(), now));
    }

    /// Removes a datacenter that this member no longer follows.
    pub(crate) fn remove(&self, datacenter: &str) {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner).remove(datacenter);
    }

    /// Returns the sources of `member`, which is the leader.
    pub(crate) fn rows(&self, member: u64, now: Instant) -> Vec<SourceRow> {
        let sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        let consul = sources.iter().map(|(datacenter, (status, reported))| {
            let name = if datacenter.starts_with("consul/") {
                datacenter.clone()
            } else {
                format!("consul/{datacenter}")
            };
            row(name, member, status, now.saturating_duration_since(*reported))
        });
        let folders = self.folders.iter().map(|folder| {
            let unreadable = std::fs::read_dir(folder).err();
            SourceRow {
                name: format!("file/{}", folder.display()),
                state: if unreadable.is_some() { "failing" } else { "synced" }.to_owned(),
                member: Some(member),
                message: unreadable.map(|error| error.to_string()).unwrap_or_default(),
                ..SourceRow::default()
            }
        });
        let clusters = self.clusters.reports().into_iter().map(|(_, reports)| reports.row(member));
        consul.chain(folders).chain(clusters).collect()
    }
}

/// Describes one source. `since` is the time since the status was reported.
fn row(name: String, member: u64, status: &DatacenterStatus, since: Duration) -> SourceRow {
    let failing = status.failure.is_some() || !status.age.is_zero();
    let (state, message) = match (&status.failure, &status.frozen) {
        (Some(failure), _) => ("failing", failure.clone()),
        (None, Some(frozen)) => ("frozen", format!("nothing is removed: {frozen}")),
        (None, None) if status.held > 0 => (
            "holding",
            format!(
                "{} services vanished at once and are kept until the datacenter confirms it",
                status.held
            ),
        ),
        (None, None) if !status.synced => ("reading", String::new()),
        (None, None) => ("synced", status.problems.first().cloned().unwrap_or_default()),
    };
    let age = if failing { status.age + since } else { Duration::ZERO };
    SourceRow {
        name,
        state: state.to_owned(),
        age_seconds: Some(age.as_secs()),
        services: status.services,
        endpoints: status.endpoints,
        member: Some(member),
        message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_have_the_state_of_each_source_and_the_age_of_its_data() {
        let reports = SourceReports::default().with_folders(&["/nonexistent".into()]);
        let now = tokio::time::Instant::now().into_std();
        let later = now + Duration::from_secs(5);
        let synced = DatacenterStatus { synced: true, services: 3, ..DatacenterStatus::default() };
        reports.put("consul/dc1", &synced, now);
        let failing = DatacenterStatus {
            age: Duration::from_secs(7),
            failure: Some("refused".to_owned()),
            ..synced.clone()
        };
        reports.put("prod/dc2", &failing, now);
        let rows = reports.rows(4, later);
        let found: Vec<_> = rows.iter().map(|r| (r.name.as_str(), r.state.as_str(), r.age_seconds)).collect();
        let expected = [
            ("consul/dc1", "synced", Some(0)),
            ("consul/prod/dc2", "failing", Some(12)),
            ("file//nonexistent", "failing", None),
        ];
        assert_eq!(found, expected);
        assert_eq!(rows[1].message, "refused");
        reports.remove("prod/dc2");
        assert_eq!(reports.rows(4, later).len(), 2);
    }
}
