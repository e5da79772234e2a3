//! The Kubernetes clusters of the mesh, with a client for each.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::report::Reports;
use crate::config::kubernetes::Cluster as Settings;

/// A cluster with a client for its API server.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) settings: Arc<Settings>,
    pub(crate) client: kube::Client,
    pub(crate) reports: Reports,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("settings", &self.settings).finish_non_exhaustive()
    }
}

/// All clusters that this member knows. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Clusters(watch::Sender<Directory>);

#[derive(Debug, Default)]
struct Directory {
    entries: BTreeMap<String, Entry>,
    /// Number of clients so far.
    generation: u64,
    /// Clusters whose remote secrets are currently known.
    listed: BTreeSet<String>,
    /// Clusters whose remote secret was seen being deleted.
    deleted: BTreeSet<String>,
}

#[derive(Debug)]
struct Entry {
    settings: Arc<Settings>,
    reports: Reports,
    /// Latest client with its generation; `None` until credentials could be read.
    connected: Option<(u64, Cluster)>,
}

/// Knowledge about whether a cluster belongs to the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Membership {
    /// The cluster is known, or remote secrets that may name it have not been read.
    Possible,
    /// Neither the settings nor a remote secret name the cluster.
    Absent,
    /// The remote secret of the cluster was deleted.
    Deleted,
}

impl Clusters {
    /// Returns a cluster, if it has a client.
    pub(crate) fn get(&self, name: &str) -> Option<Cluster> {
        self.0.borrow().entries.get(name)?.connected.as_ref().map(|(_, cluster)| cluster.clone())
    }

    /// Returns the clusters that have a client.
    pub(crate) fn all(&self) -> Vec<Cluster> {
        self.connected().into_values().collect()
    }

    /// Returns the reports of all clusters by name, with or without a client.
    pub(crate) fn reports(&self) -> Vec<(String, Reports)> {
        self.0.borrow().entries.iter().map(|(name, entry)| (name.clone(), entry.reports.clone())).collect()
    }

    /// Runs `work` for each cluster until `stop`.
    ///
    /// The token of `work` is cancelled when the cluster is removed or gets a new client. In the latter case,
    /// `work` runs again after it has returned.
    pub(crate) async fn for_each<Work: Future<Output = ()>>(
        &self,
        stop: &CancellationToken,
        mut work: impl FnMut(Cluster, CancellationToken) -> Work,
    ) {
        let mut changes = self.0.subscribe();
        // Generations for which `work` was started, and the names of clusters for which it still runs.
        let mut started: BTreeMap<u64, CancellationToken> = BTreeMap::new();
        let mut busy = BTreeSet::new();
        let mut running = FuturesUnordered::new();
        loop {
            let current = self.connected();
            for (_, end) in started.extract_if(.., |generation, _| !current.contains_key(generation)) {
                end.cancel();
            }
            for (generation, cluster) in current {
                let name = cluster.settings.name.clone();
                if !started.contains_key(&generation) && busy.insert(name.clone()) {
                    let end = stop.child_token();
                    started.insert(generation, end.clone());
                    let task = work(cluster, end);
                    running.push(async move {
                        task.await;
                        name
                    });
                }
            }
            tokio::select! {
                () = stop.cancelled() => break,
                _ = changes.changed() => {}
                Some(name) = running.next() => drop(busy.take(&name)),
            }
        }
        while running.next().await.is_some() {}
    }

    fn connected(&self) -> BTreeMap<u64, Cluster> {
        self.0.borrow().entries.values().filter_map(|entry| entry.connected.clone()).collect()
    }

    /// Adds a cluster without a client. Returns `None` if its name is in use.
    pub(super) fn add(&self, settings: Settings) -> Option<Slot> {
        let (reports, settings) = (Reports::new(&settings.name), Arc::new(settings));
        let name = &settings.name;
        let added = self.0.send_if_modified(|directory| {
            if directory.entries.contains_key(name) {
                return false;
            }
            directory.deleted.remove(name);
            let entry = Entry { settings: settings.clone(), reports: reports.clone(), connected: None };
            directory.entries.insert(name.clone(), entry);
            true
        });
        added.then(|| Slot { clusters: self.clone(), settings, reports })
    }

    /// Records whether the remote secrets in the cluster `name` are known.
    pub(super) fn set_secrets_listed(&self, name: &str, listed: bool) {
        self.0.send_if_modified(|directory| {
            if listed { directory.listed.insert(name.to_owned()) } else { directory.listed.remove(name) }
        });
    }

    /// Records that the remote secret of a cluster was deleted.
    pub(super) fn set_deleted(&self, name: &str) {
        self.0.send_if_modified(|directory| directory.deleted.insert(name.to_owned()));
    }

    pub(super) fn membership(&self, name: &str) -> Membership {
        let directory = self.0.borrow();
        let is_unread =
            |(name, entry): (&String, &Entry)| entry.settings.config && !directory.listed.contains(name);
        if directory.entries.contains_key(name) || directory.entries.iter().any(is_unread) {
            Membership::Possible
        } else if directory.deleted.contains(name) {
            Membership::Deleted
        } else {
            Membership::Absent
        }
    }
}

/// Place of a cluster among the [`Clusters`]. Dropping it removes the cluster.
#[derive(Debug)]
pub(super) struct Slot {
    clusters: Clusters,
    pub(super) settings: Arc<Settings>,
    pub(super) reports: Reports,
}

impl Slot {
    /// Replaces the client of the cluster, which restarts all work for it.
    pub(super) fn set_client(&self, client: kube::Client) {
        let cluster = Cluster { settings: self.settings.clone(), client, reports: self.reports.clone() };
        self.clusters.0.send_modify(|directory| {
            directory.generation += 1;
            if let Some(entry) = directory.entries.get_mut(&self.settings.name) {
                entry.connected = Some((directory.generation, cluster));
            }
        });
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.clusters.0.send_modify(|directory| drop(directory.entries.remove(&self.settings.name)));
    }
}
