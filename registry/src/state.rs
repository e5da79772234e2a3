//! Replicated state, which every member computes identically from the log.
//!
//! [`State::apply`] applies a log entry, a [`Batch`]. It cannot fail: checks that need more than the state
//! are made before the entry is proposed. It returns the [`Changes`], which determine the next
//! [`Snapshot`](crate::snapshot::Snapshot) and the keys to write to the store, and the [`Outcome`] for the
//! author of the entry.
//!
//! [`encode`] serializes the state. [`State::config_at`] returns the configuration at an earlier revision.

mod apply;
pub mod changes;
pub mod command;
pub mod encode;
pub mod history;
mod kubernetes;
mod past;
mod store_key;
mod stored;
mod vip;

use std::sync::Arc;

use serde_json::Value;

pub use self::changes::{Changes, CommandOutcome, ObjectOutcome, ObjectResult, Outcome};
pub use self::command::{
    Batch, Command, Delete, NodeKey, ObjectKey, Presence, Put, Registration, Revision, WorkloadKey,
};
use self::history::History;
pub use self::history::{PastConfig, PastError};
use self::kubernetes::KubernetesIndex;
pub use self::stored::{DecodeError, StoredCommand};
use self::vip::VipTable;
use crate::chunked_map::ChunkedMap;
use crate::config::{Kind, Object};
use crate::model::service::{Endpoint, Hostname, Locality, Service, SourceId};

/// Replicated state of the mesh. Cloning is cheap, and a change to a clone copies only what it modifies.
#[derive(Debug, Clone, Default)]
pub struct State {
    revision: Revision,
    objects: ChunkedMap<ObjectKey, Arc<Object>>,
    services: ChunkedMap<(Hostname, SourceId), Arc<Service>>,
    endpoints: ChunkedMap<(Hostname, SourceId), Arc<[Endpoint]>>,
    workloads: ChunkedMap<WorkloadKey, Arc<Registration>>,
    vips: VipTable,
    mesh: Option<Arc<Value>>,
    jwks: ChunkedMap<String, Arc<str>>,
    /// Kubernetes nodes that have a locality.
    nodes: ChunkedMap<NodeKey, Locality>,
    history: History,
    /// Index of the `ServiceEntry` objects by the hosts that they declare. Derived from `objects`.
    entries_by_host: ChunkedMap<(Hostname, ObjectKey), ()>,
    /// Index of the `ServiceEntry` objects with a workload selector. Derived from `objects`.
    entries_with_selector: ChunkedMap<ObjectKey, ()>,
    /// Derived from `services`.
    kubernetes_index: KubernetesIndex,
}

impl State {
    /// Revision of the last applied entry.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    #[must_use]
    pub fn object(&self, key: &ObjectKey) -> Option<&Arc<Object>> {
        self.objects.get(key)
    }

    /// Returns all objects, ordered by kind, namespace and name.
    pub fn objects(&self) -> impl Iterator<Item = (&ObjectKey, &Arc<Object>)> {
        self.objects.iter()
    }

    /// Objects of a kind, ordered by namespace and name.
    pub fn objects_of(&self, kind: Kind) -> impl Iterator<Item = (&ObjectKey, &Arc<Object>)> {
        let first = first_key(kind, "");
        self.objects.iter_from(&first).take_while(move |(key, _)| key.kind == kind)
    }

    /// Objects of a kind in a namespace, ordered by name.
    pub fn objects_in<'a>(
        &'a self,
        kind: Kind,
        namespace: &str,
    ) -> impl Iterator<Item = (&'a ObjectKey, &'a Arc<Object>)> + use<'a> {
        let first = first_key(kind, namespace);
        let namespace = namespace.to_owned();
        self.objects
            .iter_from(&first)
            .take_while(move |(key, _)| key.kind == kind && key.namespace == namespace)
    }

    /// Declarations of the service `host`, ordered by source.
    pub fn services_of<'a>(
        &'a self,
        host: &str,
    ) -> impl Iterator<Item = (&'a SourceId, &'a Arc<Service>)> + use<'a> {
        let host = host.to_owned();
        self.services
            .iter_from(&(host.clone(), SourceId::Config))
            .take_while(move |((h, _), _)| *h == host)
            .map(|((_, source), service)| (source, service))
    }

    /// Services of all sources, ordered by host and source.
    pub fn services(&self) -> impl Iterator<Item = (&Hostname, &SourceId, &Arc<Service>)> {
        self.services.iter().map(|((host, source), service)| (host, source, service))
    }

    /// Endpoints of `host`, ordered by source.
    pub fn endpoints_of<'a>(
        &'a self,
        host: &str,
    ) -> impl Iterator<Item = (&'a SourceId, &'a Arc<[Endpoint]>)> + use<'a> {
        let host = host.to_owned();
        self.endpoints
            .iter_from(&(host.clone(), SourceId::Config))
            .take_while(move |((h, _), _)| *h == host)
            .map(|((_, source), endpoints)| (source, endpoints))
    }

    /// Endpoints of all hosts, ordered by host and source.
    pub fn endpoints(&self) -> impl Iterator<Item = (&Hostname, &SourceId, &Arc<[Endpoint]>)> {
        self.endpoints.iter().map(|((host, source), endpoints)| (host, source, endpoints))
    }

    #[must_use]
    pub fn workload(&self, key: &WorkloadKey) -> Option<&Arc<Registration>> {
        self.workloads.get(key)
    }

    /// Returns all registered workloads, ordered by namespace and name.
    pub fn workloads(&self) -> impl Iterator<Item = (&WorkloadKey, &Arc<Registration>)> {
        self.workloads.iter()
    }

    /// Registered workloads of a namespace, ordered by name.
    pub fn workloads_in<'a>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = (&'a WorkloadKey, &'a Arc<Registration>)> + use<'a> {
        let namespace = namespace.to_owned();
        let first = WorkloadKey { namespace: namespace.clone(), name: String::new() };
        self.workloads.iter_from(&first).take_while(move |(key, _)| key.namespace == namespace)
    }

    /// Mesh-wide settings as written by the user.
    #[must_use]
    pub fn mesh(&self) -> Option<&Arc<Value>> {
        self.mesh.as_ref()
    }

    /// Fetched JSON Web Key Sets, by URL.
    #[must_use]
    pub fn jwks(&self) -> &ChunkedMap<String, Arc<str>> {
        &self.jwks
    }

    /// Localities of Kubernetes nodes.
    #[must_use]
    pub fn nodes(&self) -> &ChunkedMap<NodeKey, Locality> {
        &self.nodes
    }

    /// `ServiceEntry` objects that declare `host`, ordered by key.
    pub fn service_entries_of(&self, host: &str) -> impl Iterator<Item = &Arc<Object>> {
        self.service_entry_keys_of(host).filter_map(|key| self.objects.get(key))
    }

    /// Keys of the `ServiceEntry` objects that declare `host`, in order.
    fn service_entry_keys_of<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a ObjectKey> + use<'a> {
        let first = (host.to_owned(), first_key(Kind::ServiceEntry, ""));
        let host = first.0.clone();
        let entries = self.entries_by_host.iter_from(&first).map(|(entry, ())| entry);
        entries.take_while(move |(declared_host, _)| *declared_host == host).map(|(_, key)| key)
    }

    /// Keys of the `ServiceEntry` objects in a namespace that have a workload selector, in order.
    fn service_entries_with_selector_in<'a>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = &'a ObjectKey> + use<'a> {
        let first = first_key(Kind::ServiceEntry, namespace);
        let namespace = namespace.to_owned();
        let keys = self.entries_with_selector.iter_from(&first).map(|(key, ())| key);
        keys.take_while(move |key| key.namespace == namespace)
    }

    /// Stable index of `host` for automatic virtual addresses. Assigned while the host exists.
    #[must_use]
    pub fn vip_index(&self, host: &str) -> Option<u32> {
        self.vips.get(host)
    }

    /// Hosts that are declared by a source or a `ServiceEntry`, in order.
    pub fn hosts(&self) -> impl Iterator<Item = &Hostname> {
        self.vips.iter().map(|(host, _)| host)
    }

    /// History of configuration changes.
    #[must_use]
    pub fn history(&self) -> &History {
        &self.history
    }
}

/// Returns the lower bound of the keys with this kind and namespace.
fn first_key(kind: Kind, namespace: &str) -> ObjectKey {
    ObjectKey { kind, namespace: namespace.to_owned(), name: String::new() }
}
