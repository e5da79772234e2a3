//! Watches of the custom resources, the mesh configuration and the namespaces of a cluster.

use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use kube::runtime::watcher::Config;
use kube::{Api, ResourceExt as _};
use registry::config::Kind;
use serde::Serialize;
use serde_json::json;

use super::mirror::Event;
use crate::kubernetes::clusters::Cluster;
use crate::kubernetes::watch::{self, watch};

/// Interval at which a kind without a definition is looked for.
const DEFINITION_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time for reading a definition.
const DEFINITION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of events for which the definition is read once.
const MAX_EVENTS: usize = 256;
const NOT_FOUND: Option<u16> = Some(404);
/// Name under which failures of the watch of namespaces are reported.
const NAMESPACES: &str = "namespace labels";

/// Returns the events of everything that a [`Mirror`](super::mirror::Mirror) needs. The stream never ends.
pub(super) fn all(cluster: &Cluster) -> impl Stream<Item = Event> + Send + use<> {
    let of_kind = |kind: &Kind| match *kind == Kind::MeshConfig {
        true => mesh_config(cluster.clone()),
        false => custom_resources(cluster.clone(), *kind),
    };
    stream::select_all(Kind::ALL.iter().map(of_kind).chain([namespaces(cluster.clone())]).collect::<Vec<_>>())
}

/// Withdraws the failures that the watches have reported.
pub(super) fn clear_failures(cluster: &Cluster) {
    let parts = Kind::ALL.iter().map(|kind| part(*kind)).chain([NAMESPACES]);
    parts.for_each(|part| cluster.reports.set_failure(part, None));
}

pub(super) fn api_resource(kind: Kind, version: &str) -> ApiResource {
    ApiResource::from_gvk_with_plural(
        &GroupVersionKind::gvk(kind.group(), version, kind.as_str()),
        kind.plural(),
    )
}

/// Returns the name under which failures of the watch of a kind are reported.
fn part(kind: Kind) -> &'static str {
    if kind == Kind::MeshConfig { "mesh configuration" } else { kind.plural() }
}

/// Converts the event of a watch, and reports whether the watch works.
fn convert<K: Serialize>(cluster: &Cluster, kind: Kind, event: watch::Event<K>) -> Event {
    match event {
        watch::Event::Listed(all) => {
            cluster.reports.set_failure(part(kind), None);
            Event::Listed(kind, all.iter().map(|resource| json!(resource)).collect())
        }
        watch::Event::Applied(resource) => Event::Applied(kind, json!(resource)),
        watch::Event::Deleted(resource) => Event::Deleted(kind, json!(resource)),
        watch::Event::Failed(error) => {
            cluster.reports.set_failure(part(kind), Some(error.to_string()));
            Event::Failed(kind)
        }
    }
}

fn mesh_config(cluster: Cluster) -> BoxStream<'static, Event> {
    let api = Api::<ConfigMap>::namespaced(cluster.client.clone(), &cluster.settings.namespace);
    let config =
        Config::default().fields(&format!("metadata.name={}", cluster.settings.object_name("istio")));
    watch(api, config).map(move |event| convert(&cluster, Kind::MeshConfig, event)).boxed()
}

fn namespaces(cluster: Cluster) -> BoxStream<'static, Event> {
    let events = watch(Api::<Namespace>::all(cluster.client.clone()), Config::default());
    let convert = move |event: watch::Event<Namespace>| match event {
        watch::Event::Listed(all) => {
            cluster.reports.set_failure(NAMESPACES, None);
            Some(Event::Namespaces(all.iter().map(|one| (one.name_any(), one.labels().clone())).collect()))
        }
        watch::Event::Applied(one) => Some(Event::Namespace(one.name_any(), Some(one.labels().clone()))),
        watch::Event::Deleted(one) => Some(Event::Namespace(one.name_any(), None)),
        watch::Event::Failed(error) => {
            cluster.reports.set_failure(NAMESPACES, Some(error.to_string()));
            None
        }
    };
    events.map(convert).flat_map(stream::iter).boxed()
}

fn custom_resources(cluster: Cluster, kind: Kind) -> BoxStream<'static, Event> {
    let watch = KindWatch { cluster, kind, version: 0, events: None };
    let batches = stream::unfold(watch, |mut watch| async move { Some((watch.next().await, watch)) });
    batches.flat_map(stream::iter).boxed()
}

/// Watch of a kind in the newest version that the cluster serves.
struct KindWatch {
    cluster: Cluster,
    kind: Kind,
    /// Index of the version that is watched or tried next. Beyond the last one if none is served.
    version: usize,
    events: Option<BoxStream<'static, Vec<watch::Event<DynamicObject>>>>,
}

impl KindWatch {
    /// Returns the next events, which may be none.
    async fn next(&mut self) -> Vec<Event> {
        let kind = self.kind;
        let Some(version) = kind.versions().get(self.version) else {
            tokio::time::sleep(DEFINITION_INTERVAL).await;
            self.version = 0;
            return Vec::new();
        };
        let client = &self.cluster.client;
        let events = self.events.get_or_insert_with(|| {
            let api = Api::all_with(client.clone(), &api_resource(kind, version));
            watch(api, Config::default()).ready_chunks(MAX_EVENTS).boxed()
        });
        let events = events.next().await.unwrap_or_default();
        if events.iter().any(|event| matches!(event, watch::Event::Failed(error) if error.code == NOT_FOUND))
        {
            return self.try_version(self.version + 1);
        }
        // Deleting a definition deletes its resources, but is rarely meant to remove all policies at once.
        let removes =
            |event: &watch::Event<_>| matches!(event, watch::Event::Deleted(_) | watch::Event::Listed(_));
        if events.iter().any(removes) && is_definition_deleted(self.cluster.client.clone(), kind).await {
            return self.try_version(kind.versions().len());
        }
        events.into_iter().map(|event| convert(&self.cluster, kind, event)).collect()
    }

    /// Ends the current watch, and continues with the version at `index`.
    fn try_version(&mut self, index: usize) -> Vec<Event> {
        (self.version, self.events) = (index, None);
        if index < self.kind.versions().len() {
            return Vec::new();
        }
        self.cluster.reports.set_failure(part(self.kind), None);
        vec![Event::Undefined(self.kind)]
    }
}

/// Returns whether the definition of a kind is known to be gone or terminating.
async fn is_definition_deleted(client: kube::Client, kind: Kind) -> bool {
    let definitions = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    let api = Api::<DynamicObject>::all_with(client, &ApiResource::from_gvk(&definitions));
    let name = format!("{}.{}", kind.plural(), kind.group());
    let found = tokio::time::timeout(DEFINITION_TIMEOUT, api.get_metadata_opt(&name)).await;
    matches!(found, Ok(Ok(found)) if found.as_ref().is_none_or(|found| found.metadata.deletion_timestamp.is_some()))
}
