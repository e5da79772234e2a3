//! ConfigMap `istio-ca-root-cert` in every namespace, by which pods verify the control plane.
//!
//! Other revisions and an Istio installation write the same ConfigMap. So the leader only adds roots that are
//! missing, and removes only those that it has added itself. [`Upkeep`] decides; [`run`] does the IO.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ca::hash::Hash;
use ca::x509::{certificates_from_pem, certificates_to_pem};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::PostParams;
use kube::runtime::watcher;
use kube::{Api, ResourceExt as _};
use registry::merge::accessors::Labels;
use registry::model::mesh::LabelSelector;
use registry::snapshot::Snapshot;
use rustls_pki_types::CertificateDer;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::watch::{Error, Event, watch};
use super::{Cluster, Clusters, selector};
use crate::authority::IssuingAuthority;
use crate::config::kubernetes::Cluster as Settings;
use crate::leadership::while_leading;
use crate::replica::Started;

const NAME: &str = "istio-ca-root-cert";
const KEY: &str = "root-cert.pem";
/// Name of this part in the reports of a cluster.
const PART: &str = "root certificate";

/// Interval in which retries, the roots and the discovery selectors are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of writes in progress.
const MAX_WRITES: usize = 16;
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay between the first two writes in a namespace. It doubles up to [`MAX_DELAY`].
const MIN_DELAY: Duration = Duration::from_millis(250);
const MAX_DELAY: Duration = Duration::from_secs(60);
/// Number of writes in a row from which a namespace is reported.
const REPORTED_WRITES: u32 = 5;

type Roots = Vec<CertificateDer<'static>>;
type Snapshots = tokio::sync::watch::Receiver<Arc<Snapshot>>;

/// Keeps the ConfigMaps of all clusters while this member leads, until `stop`.
pub(crate) fn run(
    clusters: &Clusters,
    started: &Started,
    issuing: &IssuingAuthority,
    stop: &CancellationToken,
) -> impl Future<Output = ()> + use<> {
    let (clusters, issuing, stop) = (clusters.clone(), issuing.clone(), stop.clone());
    let (status, snapshots) = (started.raft.status(), started.snapshots.clone());
    async move {
        let (clusters, snapshots, issuing) = (&clusters, &snapshots, &issuing);
        let of_cluster = move |cluster: Cluster, end: CancellationToken| async move {
            end.run_until_cancelled(Box::pin(follow(&cluster, snapshots, issuing))).await;
            cluster.reports.set_failure(PART, None);
            cluster.reports.set_problems(PART, Vec::new());
        };
        while_leading(status, &stop, |_, term| async move { clusters.for_each(&term, of_cluster).await })
            .await;
    }
}

async fn follow(cluster: &Cluster, snapshots: &Snapshots, issuing: &IssuingAuthority) {
    let named = watcher::Config::default().fields(&format!("metadata.name={NAME}"));
    let mut maps = pin!(watch(Api::<ConfigMap>::all(cluster.client.clone()), named));
    let mut namespaces =
        pin!(watch(Api::<Namespace>::all(cluster.client.clone()), watcher::Config::default()));
    let mut upkeep = Upkeep::new(&cluster.settings);
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    loop {
        tokio::select! {
            Some(event) = maps.next() => upkeep.on_config_map(event),
            Some(event) = namespaces.next() => upkeep.on_namespace(event),
            _ = ticks.tick() => {
                upkeep.set_wanted(issuing.load().roots(), &snapshots.borrow().mesh().discovery_selectors);
                cluster.reports.set_failure(PART, upkeep.failure());
                cluster.reports.set_problems(PART, upkeep.problems(Instant::now()));
            }
        }
        let writes = upkeep.take_writes(Instant::now());
        if writes.len() == MAX_WRITES {
            ticks.reset_immediately();
        }
        let writes = writes.into_iter().map(|map| write(cluster.client.clone(), map));
        for (namespace, result) in futures::future::join_all(writes).await {
            upkeep.on_written(namespace, result);
        }
    }
}

/// Creates or replaces a ConfigMap. Returns its namespace with the result.
async fn write(client: kube::Client, map: ConfigMap) -> (String, Result<ConfigMap, Error>) {
    let (namespace, options) = (map.namespace().unwrap_or_default(), PostParams::default());
    let api = Api::<ConfigMap>::namespaced(client, &namespace);
    let request = async {
        match map.metadata.resource_version {
            Some(_) => api.replace(NAME, &options, &map).await,
            None => api.create(&options, &map).await,
        }
    };
    let result = tokio::time::timeout(WRITE_TIMEOUT, request).await;
    (namespace, result.map_or(Err(Error::timeout(WRITE_TIMEOUT)), |result| result.map_err(Error::from)))
}

/// Namespaces and ConfigMaps of one cluster, and the writes that are due.
#[derive(Debug, Default)]
struct Upkeep {
    /// Annotation with the fingerprints of the roots that this installation has written.
    annotation: String,
    roots: Roots,
    selectors: Vec<LabelSelector>,
    /// Labels of the namespaces that are not being deleted.
    namespaces: BTreeMap<String, Labels>,
    /// ConfigMaps by namespace; `None` while they are not known.
    maps: Option<BTreeMap<String, ConfigMap>>,
    /// Namespaces to check.
    pending: BTreeSet<String>,
    /// Latest writes by namespace.
    written: BTreeMap<String, Written>,
    /// Errors of the watches of ConfigMaps and of namespaces.
    failures: (Option<Error>, Option<Error>),
}

/// Writes in one namespace that followed each other closely.
#[derive(Debug)]
struct Written {
    count: u32,
    last: Instant,
    error: Option<Error>,
}

impl Written {
    fn next_allowed(&self) -> Instant {
        self.last + MIN_DELAY.saturating_mul(1 << self.count.saturating_sub(1).min(16)).min(MAX_DELAY)
    }

    fn is_recent(&self, now: Instant) -> bool {
        now < self.last + 2 * MAX_DELAY
    }
}

impl Upkeep {
    fn new(settings: &Settings) -> Self {
        let installation = Hash::of(format!("{}/{}", settings.namespace, settings.revision).as_bytes());
        Self { annotation: format!("mesh.istio.io/roots-{}", fingerprint(installation)), ..Self::default() }
    }

    fn set_wanted(&mut self, roots: &[CertificateDer<'static>], selectors: &[LabelSelector]) {
        if self.roots != roots || self.selectors != selectors {
            (self.roots, self.selectors) = (roots.to_vec(), selectors.to_vec());
            self.check_all();
        }
    }

    fn check_all(&mut self) {
        self.pending = self.namespaces.keys().cloned().collect();
    }

    fn on_namespace(&mut self, event: Event<Namespace>) {
        let applied = match event {
            Event::Failed(error) => return self.failures.1 = Some(error),
            Event::Deleted(namespace) => return drop(self.namespaces.remove(&namespace.name_any())),
            Event::Applied(namespace) => vec![namespace],
            Event::Listed(all) => {
                (self.namespaces, self.failures.1) = (BTreeMap::new(), None);
                all
            }
        };
        for namespace in applied {
            let name = namespace.name_any();
            self.namespaces.remove(&name);
            if namespace.metadata.deletion_timestamp.is_none() {
                self.namespaces.insert(name.clone(), namespace.metadata.labels.unwrap_or_default());
                self.pending.insert(name);
            }
        }
    }

    fn on_config_map(&mut self, event: Event<ConfigMap>) {
        let namespace = |map: &ConfigMap| map.namespace().unwrap_or_default();
        match event {
            Event::Failed(error) => (self.maps, self.failures.0) = (None, Some(error)),
            Event::Listed(all) => {
                self.maps = Some(all.into_iter().map(|map| (namespace(&map), map)).collect());
                self.failures.0 = None;
                self.check_all();
            }
            Event::Applied(map) => {
                self.pending.insert(namespace(&map));
                if let Some(maps) = &mut self.maps {
                    maps.insert(namespace(&map), map);
                }
            }
            Event::Deleted(map) => {
                self.pending.insert(namespace(&map));
                if let Some(maps) = &mut self.maps {
                    maps.remove(&namespace(&map));
                }
            }
        }
    }

    /// Returns the ConfigMaps to write now, at most [`MAX_WRITES`].
    fn take_writes(&mut self, now: Instant) -> Vec<ConfigMap> {
        let Some(maps) = self.maps.as_ref().filter(|_| !self.roots.is_empty()) else { return Vec::new() };
        let written = &self.written;
        let due =
            self.pending.extract_if(.., |name| written.get(name).is_none_or(|w| w.next_allowed() <= now));
        let (mut writes, mut settled) = (Vec::new(), Vec::new());
        for name in due {
            let is_wanted =
                self.namespaces.get(&name).is_some_and(|labels| selector::matches(&self.selectors, labels));
            // Two installations with the same name must not take turns in removing each other's roots.
            let may_remove = written.get(&name).is_none_or(|w| w.error.is_some() || !w.is_recent(now));
            let current = maps.get(&name).cloned().unwrap_or_else(|| empty_config_map(&name));
            match is_wanted.then(|| updated(current, &self.roots, &self.annotation, may_remove)).flatten() {
                Some(map) => writes.push(map),
                None => settled.push(name),
            }
            if writes.len() == MAX_WRITES {
                break;
            }
        }
        for name in settled {
            self.written.entry(name).and_modify(|written| written.error = None);
        }
        for name in writes.iter().filter_map(kube::ResourceExt::namespace) {
            let count = self.written.get(&name).filter(|w| w.is_recent(now)).map_or(0, |w| w.count);
            self.written.insert(name, Written { count: count.saturating_add(1), last: now, error: None });
        }
        writes
    }

    fn on_written(&mut self, namespace: String, result: Result<ConfigMap, Error>) {
        match result {
            Ok(map) => self.on_config_map(Event::Applied(map)),
            Err(error) => {
                self.written.entry(namespace.clone()).and_modify(|written| written.error = Some(error));
                self.pending.insert(namespace);
            }
        }
    }

    fn failure(&self) -> Option<String> {
        self.failures.0.as_ref().or(self.failures.1.as_ref()).map(ToString::to_string)
    }

    /// Forgets old writes, and returns the namespaces in which writes do not succeed or do not last.
    fn problems(&mut self, now: Instant) -> Vec<String> {
        self.written.retain(|_, written| written.is_recent(now));
        let repeated = self.written.iter().filter(|(_, written)| written.count >= REPORTED_WRITES);
        let describe = |(namespace, written): (&String, &Written)| match &written.error {
            Some(error) => format!("ConfigMap {namespace}/{NAME} cannot be written: {error}"),
            None => format!(
                "ConfigMap {namespace}/{NAME} was written repeatedly; another mesh may use another root"
            ),
        };
        repeated.map(describe).collect()
    }
}

fn empty_config_map(namespace: &str) -> ConfigMap {
    let mut map = ConfigMap::default();
    (map.metadata.name, map.metadata.namespace) = (Some(NAME.to_owned()), Some(namespace.to_owned()));
    map.labels_mut().insert("istio.io/config".to_owned(), "true".to_owned());
    map
}

/// Returns the ConfigMap with all `roots`, and if `may_remove`, without those that `annotation` lists in
/// addition. `None` if it needs no change.
fn updated(mut map: ConfigMap, roots: &Roots, annotation: &str, may_remove: bool) -> Option<ConfigMap> {
    let id = |root: &CertificateDer<'_>| fingerprint(Hash::of(root));
    let text = map.data.as_ref().and_then(|data| data.get(KEY));
    let found = text.and_then(|text| certificates_from_pem(text.as_bytes()).ok()).unwrap_or_default();
    let own = map.annotations().get(annotation).filter(|_| may_remove).cloned().unwrap_or_default();
    let is_retired =
        |root: &CertificateDer<'static>| !roots.contains(root) && own.split(',').any(|own| own == id(root));
    if roots.iter().all(|root| found.contains(root)) && !found.iter().any(is_retired) {
        return None;
    }
    let others = found.iter().filter(|root| !roots.contains(root) && !is_retired(root));
    let all: Roots = roots.iter().chain(others).cloned().collect();
    map.data.get_or_insert_default().insert(KEY.to_owned(), certificates_to_pem(&all));
    map.annotations_mut().insert(annotation.to_owned(), roots.iter().map(id).collect::<Vec<_>>().join(","));
    Some(map)
}

fn fingerprint(hash: Hash) -> String {
    hash.to_string().chars().take(16).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roots(names: &str) -> Roots {
        names.bytes().map(|name| CertificateDer::from(vec![name])).collect()
    }

    fn names(map: &ConfigMap) -> String {
        let found = certificates_from_pem(map.data.as_ref().unwrap()[KEY].as_bytes()).unwrap();
        found.iter().map(|root| char::from(root[0])).collect()
    }

    fn of_istio(names: &str) -> ConfigMap {
        updated(empty_config_map("shop"), &roots(names), "other", true).unwrap()
    }

    #[test]
    fn missing_roots_are_added_and_only_own_ones_are_removed() {
        assert_eq!(updated(of_istio("ba"), &roots("a"), "own", true), None);
        let shared = updated(of_istio("x"), &roots("ab"), "own", true).unwrap();
        assert_eq!(names(&shared), "abx");
        assert_eq!(names(&updated(shared.clone(), &roots("b"), "own", true).unwrap()), "bx");
        assert_eq!(updated(shared, &roots("b"), "own", false), None);
    }

    #[test]
    fn a_config_map_that_is_always_changed_back_is_written_rarely_and_reported() {
        let (mut upkeep, start) = (Upkeep::new(&Settings::new("east")), Instant::now());
        let mut namespace = Namespace::default();
        namespace.metadata.name = Some("shop".to_owned());
        upkeep.set_wanted(&roots("a"), &[]);
        upkeep.on_namespace(Event::Listed(vec![namespace]));
        assert!(upkeep.take_writes(start).is_empty(), "the ConfigMaps are not known yet");
        upkeep.on_config_map(Event::Listed(Vec::new()));
        let mut seconds = Vec::new();
        for second in 0..200 {
            for map in upkeep.take_writes(start + Duration::from_secs(second)) {
                seconds.push(second);
                upkeep.on_written("shop".to_owned(), Ok(map));
                upkeep.on_config_map(Event::Applied(of_istio("x")));
            }
        }
        assert_eq!(seconds, [0, 1, 2, 3, 5, 9, 17, 33, 65, 125, 185]);
        assert_eq!(upkeep.problems(start + Duration::from_secs(200)).len(), 1);
        assert!(upkeep.problems(start + Duration::from_secs(400)).is_empty());
    }
}
