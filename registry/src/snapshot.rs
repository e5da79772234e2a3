//! Immutable view of the mesh at one revision.
//!
//! [`Snapshot::next`] derives a [`Snapshot`] from the previous one. It shares everything that the [`Changes`]
//! do not affect, so its cost depends on the size of the change and not on that of the mesh.
//!
//! All results have a fixed order, which does not depend on the order of arrival: services and objects are
//! ordered by age, then by name, then by namespace.

mod delegate;
mod destination;
mod inbound;
mod ownership;
mod policy;
mod routing;
mod scope;
mod scoped;
mod services;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ca::identity::TrustDomain;
use serde_json::Value;

use self::destination::DestinationRules;
use self::routing::Routing;
use self::scoped::Collection;
use self::services::Services;
use crate::chunked_map::ChunkedMap;
use crate::config::{Kind, Object, Spec};
use crate::merge::accessors::Labels;
use crate::merge::{self, MeshSettings};
use crate::model::mesh::MeshConfig;
use crate::model::security::{AuthorizationPolicy, PeerAuthentication, RequestAuthentication};
use crate::model::service::{Endpoint, Locality, Service, ServicePort, SourceId};
use crate::model::telemetry::Telemetry;
use crate::model::traffic::{Sidecar, VirtualService};
use crate::state::history::History;
use crate::state::{Changes, NodeKey, ObjectKey, Revision, State, WorkloadKey};

pub use self::destination::MergedDestinationRule;
pub use self::policy::PeerPolicy;
pub use self::routing::MESH_GATEWAY;
pub use self::scope::EgressListener;
pub use self::scoped::Typed;
pub use crate::merge::{Candidate, Conflict, Workload};

/// Maximum number of hosts in a chain of `ExternalName` services.
const MAX_ALIAS_CHAIN: usize = 8;

/// Immutable view of the mesh at one revision.
#[derive(Debug, Clone)]
pub struct Snapshot {
    revision: Revision,
    mesh: Arc<MeshConfig>,
    settings: Arc<MeshSettings>,
    issued: Option<Arc<str>>,
    objects: ChunkedMap<ObjectKey, Arc<Object>>,
    history: History,
    jwks: ChunkedMap<String, Arc<str>>,
    nodes: ChunkedMap<NodeKey, Locality>,
    services: Services,
    workloads: ChunkedMap<WorkloadKey, Arc<Workload>>,
    routing: Routing,
    destination_rules: DestinationRules,
    sidecars: Collection<Sidecar>,
    peer_authentications: Collection<PeerAuthentication>,
    request_authentications: Collection<RequestAuthentication>,
    authorization_policies: Collection<AuthorizationPolicy>,
    telemetries: Collection<Telemetry>,
}

impl Default for Snapshot {
    /// Returns the empty mesh, before the first revision.
    fn default() -> Self {
        Self::build(&State::default())
    }
}

impl Snapshot {
    /// Builds the snapshot of `state` from scratch, with the trust domain of the mesh configuration.
    #[must_use]
    pub fn build(state: &State) -> Self {
        Self::build_with(None, state)
    }

    /// Builds the snapshot of `state` from scratch, with the trust domain of the certificate authority. It
    /// overrides that of the mesh configuration, because workloads have the identities that the authority
    /// issues.
    #[must_use]
    pub fn build_with_trust_domain(trust_domain: &TrustDomain, state: &State) -> Self {
        Self::build_with(Some(trust_domain.as_str().into()), state)
    }

    /// Builds the snapshot of `state` from scratch, with the same trust domain as this one.
    #[must_use]
    pub fn rebuild(&self, state: &State) -> Self {
        Self::build_with(self.issued.clone(), state)
    }

    fn build_with(issued: Option<Arc<str>>, state: &State) -> Self {
        let mesh = mesh_config(state);
        let settings = Arc::new(settings(&mesh, issued.as_deref()));
        let mut snapshot = Self {
            revision: state.revision(),
            objects: state.objects().map(|(key, object)| (key.clone(), Arc::clone(object))).collect(),
            history: state.history().clone(),
            jwks: state.jwks().clone(),
            nodes: state.nodes().clone(),
            services: Services::default(),
            workloads: ChunkedMap::default(),
            routing: Routing::build(state, &settings),
            destination_rules: DestinationRules::build(state, &settings),
            sidecars: Collection::build(state),
            peer_authentications: Collection::build(state),
            request_authentications: Collection::build(state),
            authorization_policies: Collection::build(state),
            telemetries: Collection::build(state),
            mesh,
            settings,
            issued,
        };
        for host in state.hosts() {
            let merged = merge::merge_host(state, &snapshot.settings, host);
            snapshot.services.set(host, merged);
        }
        let entries = state.objects_of(Kind::WorkloadEntry).map(|(key, _)| workload_key(key));
        let keys: BTreeSet<_> = entries.chain(state.workloads().map(|(key, _)| key.clone())).collect();
        for key in keys {
            snapshot.set_workload(state, &key);
        }
        snapshot
    }

    /// Builds the snapshot of `state` from `previous`. `changes` are the differences between the two states.
    #[must_use]
    pub fn next(previous: &Arc<Self>, state: &State, changes: &Changes) -> Self {
        let touches_mesh = changes.objects.iter().any(|key| key.kind == Kind::MeshConfig);
        if changes.mesh || touches_mesh {
            return previous.rebuild(state);
        }
        let mut next = Self::clone(previous);
        next.revision = state.revision();
        next.jwks = state.jwks().clone();
        next.nodes = state.nodes().clone();
        if changes.is_empty() {
            next.history = state.history().clone();
            return next;
        }
        next.history = state.history().clone();
        for host in &changes.hosts {
            next.services.set(host, merge::merge_host(state, &next.settings, host));
        }
        for key in &changes.workloads {
            next.set_workload(state, key);
        }
        next.update_objects(state, &changes.objects);
        next
    }

    fn update_objects(&mut self, state: &State, changed: &BTreeSet<ObjectKey>) {
        let mut by_kind: BTreeMap<Kind, BTreeSet<ObjectKey>> = BTreeMap::new();
        for key in changed {
            match state.object(key) {
                Some(object) => self.objects.insert(key.clone(), Arc::clone(object)),
                None => drop(self.objects.remove(key)),
            }
            by_kind.entry(key.kind).or_default().insert(key.clone());
        }
        for (kind, keys) in by_kind {
            let namespaces: BTreeSet<String> = keys.iter().map(|key| key.namespace.clone()).collect();
            match kind {
                Kind::VirtualService => self.routing.update(state, &self.settings, &keys),
                Kind::DestinationRule => self.destination_rules.update(state, &self.settings, &namespaces),
                Kind::WorkloadEntry => {
                    keys.iter().for_each(|key| self.set_workload(state, &workload_key(key)))
                }
                Kind::Sidecar => self.sidecars.update(state, &namespaces),
                Kind::PeerAuthentication => self.peer_authentications.update(state, &namespaces),
                Kind::RequestAuthentication => self.request_authentications.update(state, &namespaces),
                Kind::AuthorizationPolicy => self.authorization_policies.update(state, &namespaces),
                Kind::Telemetry => self.telemetries.update(state, &namespaces),
                // Hosts of ServiceEntries are in `changes.hosts`, groups are read as objects, and changed
                // mesh settings rebuild the snapshot.
                Kind::ServiceEntry | Kind::WorkloadGroup | Kind::MeshConfig => {}
                // These kinds have no effect.
                Kind::Gateway
                | Kind::EnvoyFilter
                | Kind::ProxyConfig
                | Kind::WasmPlugin
                | Kind::TrafficExtension => {}
            }
        }
    }

    fn set_workload(&mut self, state: &State, key: &WorkloadKey) {
        let object =
            ObjectKey { kind: Kind::WorkloadEntry, namespace: key.namespace.clone(), name: key.name.clone() };
        let registration = state.workload(key);
        let workload = match state.object(&object) {
            Some(object) => merge::workload_of_entry(object, registration),
            None => registration.map(merge::workload_of_registration),
        };
        if let Some(workload) = workload {
            self.workloads.insert(key.clone(), Arc::new(workload));
        } else {
            self.workloads.remove(key);
        }
    }
}

impl Snapshot {
    /// Revision of the state from which the snapshot was built.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    #[must_use]
    pub fn mesh(&self) -> &Arc<MeshConfig> {
        &self.mesh
    }

    /// Mesh-wide settings for merging and visibility.
    #[must_use]
    pub fn settings(&self) -> &MeshSettings {
        &self.settings
    }

    /// Trust domain of workload identities.
    #[must_use]
    pub fn trust_domain(&self) -> &str {
        &self.settings.trust_domain
    }

    /// Namespace whose configuration applies to the whole mesh.
    #[must_use]
    pub fn root_namespace(&self) -> &str {
        &self.settings.root_namespace
    }

    /// Domain of hosts in the mesh.
    #[must_use]
    pub fn domain_suffix(&self) -> &str {
        &self.settings.domain_suffix
    }

    #[must_use]
    pub fn object(&self, key: &ObjectKey) -> Option<&Arc<Object>> {
        self.objects.get(key)
    }

    /// Returns all objects, ordered by kind, namespace and name.
    pub fn objects(&self) -> impl Iterator<Item = &Arc<Object>> {
        self.objects.iter().map(|(_, object)| object)
    }

    /// Objects of a kind, ordered by namespace and name.
    pub fn objects_of(&self, kind: Kind) -> impl Iterator<Item = &Arc<Object>> {
        let first = ObjectKey { kind, namespace: String::new(), name: String::new() };
        let from = self.objects.iter_from(&first);
        from.take_while(move |(key, _)| key.kind == kind).map(|(_, object)| object)
    }

    /// History of configuration changes.
    #[must_use]
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Best service of every host, ordered by host.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.hosts().filter_map(|(_, host)| host.candidates.first()).map(|best| &best.service)
    }

    /// Namespaces that contain an object, a service or a workload, in order.
    #[must_use]
    pub fn namespaces(&self) -> BTreeSet<&str> {
        let objects = self.objects.iter().map(|(key, _)| key.namespace.as_str());
        let candidates = self.services.hosts().flat_map(|(_, host)| &host.candidates);
        let services = candidates.map(|candidate| candidate.service.namespace.as_str());
        let workloads = self.workloads.iter().map(|(key, _)| key.namespace.as_str());
        objects.chain(services).chain(workloads).collect()
    }

    /// Number of hosts.
    #[must_use]
    pub fn host_count(&self) -> usize {
        self.services.len()
    }

    /// Returns the service that `host` refers to for clients in `namespace`: that of their own namespace,
    /// otherwise the best visible one. Without a namespace, returns the best of all.
    #[must_use]
    pub fn service(&self, host: &str, namespace: Option<&str>) -> Option<&Arc<Service>> {
        self.candidate(host, namespace).map(|candidate| &candidate.service)
    }

    /// Follows `ExternalName` services that clients in `namespace` see, and returns the host at the end.
    #[must_use]
    pub fn resolve_alias<'a>(&'a self, host: &'a str, namespace: &str) -> &'a str {
        let target = |host: &&'a str| self.service(host, Some(namespace))?.external_name();
        // The limit ends cycles.
        std::iter::successors(Some(host), target).take(MAX_ALIAS_CHAIN).last().unwrap_or(host)
    }

    /// Like [`service`](Self::service), with endpoints and identities.
    #[must_use]
    pub fn candidate(&self, host: &str, namespace: Option<&str>) -> Option<&Candidate> {
        self.services.candidate(host, namespace)
    }

    /// Returns all services that `host` can refer to, best first, each of a different namespace.
    #[must_use]
    pub fn candidates(&self, host: &str) -> &[Candidate] {
        self.services.get(host).map_or(&[], |host| &host.candidates)
    }

    /// Returns the endpoints of the best service of `host`; empty if the host does not exist.
    #[must_use]
    pub fn endpoints(&self, host: &str) -> &Arc<[Endpoint]> {
        self.services.endpoints(host)
    }

    /// Returns the endpoints of a service from this snapshot.
    #[must_use]
    pub fn endpoints_of(&self, service: &Service) -> &Arc<[Endpoint]> {
        self.services.endpoints_of(service)
    }

    /// Returns the SPIFFE IDs that are accepted from servers of the best service of `host`.
    #[must_use]
    pub fn identities(&self, host: &str) -> &BTreeSet<String> {
        self.services.identities(host)
    }

    /// Returns the SPIFFE IDs that are accepted from servers of a service.
    #[must_use]
    pub fn identities_of(&self, service: &Service) -> &BTreeSet<String> {
        self.services.identities_of(service)
    }

    /// Declarations of hosts that have no effect, ordered by host.
    pub fn conflicts(&self) -> impl Iterator<Item = &Conflict> {
        self.services.hosts().flat_map(|(_, host)| &host.conflicts)
    }

    /// Returns true if the services of `host` are the same as in `previous`, so that only endpoints may
    /// differ.
    #[must_use]
    pub fn same_service(&self, previous: &Self, host: &str) -> bool {
        self.services.same_service(&previous.services, host)
    }

    /// Services that are visible to `namespace`, oldest first and one per host.
    #[must_use]
    pub fn visible_services(&self, namespace: &str) -> Vec<Arc<Service>> {
        self.services.visible(namespace).cloned().collect()
    }

    /// Returns the services in the scope of a workload's proxy, oldest first. These are the services visible
    /// to its namespace that the Sidecar's egress listeners import, and the destinations of imported routes.
    /// A listener with a port imports only that port of a service.
    #[must_use]
    pub fn services_for(&self, namespace: &str, labels: &Labels) -> Vec<Arc<Service>> {
        scope::services(self, namespace, labels)
    }

    /// Returns the Sidecar object for a workload: one that selects it, otherwise that of its namespace,
    /// otherwise that of the root namespace.
    #[must_use]
    pub fn sidecar_for(&self, namespace: &str, labels: &Labels) -> Option<&Typed<Sidecar>> {
        scope::sidecar(self, namespace, labels)
    }

    /// Returns the egress listeners of the workload's Sidecar; empty if there are no restrictions.
    #[must_use]
    pub fn egress_listeners(&self, namespace: &str, labels: &Labels) -> Vec<EgressListener> {
        scope::listeners(self, namespace, labels)
    }

    /// Returns the VirtualServices of a gateway (`mesh` or `namespace/name`) that are visible to clients in
    /// `namespace`. Hosts, gateways and destinations are resolved, and delegates are merged.
    ///
    /// For `mesh`, hosts that the object may not route for these clients are removed, and the first object
    /// with a host determines its routes.
    #[must_use]
    pub fn virtual_services_for(&self, namespace: &str, gateway: &str) -> Vec<Typed<VirtualService>> {
        let visible = self.routing.visible(namespace, gateway);
        if gateway != MESH_GATEWAY {
            return visible;
        }
        ownership::applicable_virtual_services(visible, &self.services, &self.settings, namespace)
    }

    /// Returns the namespace of the service `host` if it was discovered by a source, such as Consul, and not
    /// declared in the configuration.
    #[must_use]
    pub fn discovered_namespace(&self, host: &str) -> Option<String> {
        let service = self.service(host, None)?;
        (service.source != SourceId::Config).then(|| service.namespace.clone())
    }

    /// Returns true if a VirtualService in the namespace `author` may route requests of clients in the
    /// namespace `client` to a service.
    #[must_use]
    pub fn may_route(&self, author: &str, client: &str, service: &Service) -> bool {
        let owner = || Some(service.namespace.as_str());
        ownership::may_route(&self.settings, (author, client), &service.hostname, owner)
    }

    /// Like [`virtual_services_for`](Self::virtual_services_for) `mesh`, but only with objects that the
    /// workload's Sidecar imports.
    #[must_use]
    pub fn virtual_services_in_scope(&self, namespace: &str, labels: &Labels) -> Vec<Typed<VirtualService>> {
        scope::virtual_services(self, namespace, labels)
    }

    /// Returns the DestinationRule for requests of a workload to `host`.
    #[must_use]
    pub fn destination_rule(
        &self,
        client_namespace: &str,
        client_labels: &Labels,
        host: &str,
    ) -> Option<Arc<MergedDestinationRule>> {
        let service = self.service(host, Some(client_namespace)).map(|service| service.namespace.as_str());
        self.destination_rules.find(&self.settings, (client_namespace, client_labels), host, service)
    }

    /// Returns the mutual TLS requirements for connections to a workload.
    #[must_use]
    pub fn peer_authentication(&self, namespace: &str, labels: &Labels) -> PeerPolicy {
        policy::peer(&self.peer_authentications, self.root_namespace(), namespace, labels)
    }

    /// Returns the policies for a workload: those of the root namespace first, then those of its namespace,
    /// each oldest first.
    #[must_use]
    pub fn authorization_policies(
        &self,
        namespace: &str,
        labels: &Labels,
    ) -> Vec<Typed<AuthorizationPolicy>> {
        self.authorization_policies.selecting(self.root_namespace(), namespace, labels)
    }

    /// Returns the JWT rules for a workload, which apply together; those of the root namespace first.
    #[must_use]
    pub fn request_authentications(
        &self,
        namespace: &str,
        labels: &Labels,
    ) -> Vec<Typed<RequestAuthentication>> {
        self.request_authentications.selecting(self.root_namespace(), namespace, labels)
    }

    /// URLs of the fetched JSON Web Key Sets.
    pub fn jwks_urls(&self) -> impl Iterator<Item = &String> {
        self.jwks.keys()
    }

    /// Returns the JSON Web Key Set that was fetched from a URL.
    #[must_use]
    pub fn jwks(&self, url: &str) -> Option<&Arc<str>> {
        self.jwks.get(url)
    }

    /// Returns the Telemetry objects for a workload: the oldest for the mesh, the oldest for its namespace,
    /// and all that select it. Later ones override earlier ones.
    #[must_use]
    pub fn telemetries(&self, namespace: &str, labels: &Labels) -> Vec<Typed<Telemetry>> {
        self.telemetries.layers(self.root_namespace(), namespace, labels)
    }

    /// Returns the ports that a workload serves: all ports of services in its namespace with an endpoint at
    /// one of its addresses, with the corresponding port of the workload. Services are ordered by age.
    #[must_use]
    pub fn inbound_services(
        &self,
        namespace: &str,
        addresses: &[IpAddr],
        labels: &Labels,
    ) -> Vec<(Arc<Service>, ServicePort, u16)> {
        inbound::services(&self.services, namespace, addresses, labels)
    }

    /// Returns the locality of a Kubernetes node, if it has one.
    #[must_use]
    pub fn node_locality(&self, node: &NodeKey) -> Option<&Locality> {
        self.nodes.get(node)
    }

    /// Returns an endpoint of any service for the pod with this name and address.
    #[must_use]
    pub fn pod_endpoint(
        &self,
        cluster: &str,
        namespace: &str,
        name: &str,
        address: IpAddr,
    ) -> Option<&Endpoint> {
        let candidates = self.services.at_address(address).flat_map(|(_, host)| &host.candidates);
        let mut endpoints = candidates.flat_map(|candidate| candidate.endpoints.iter());
        endpoints.find(|e| {
            e.cluster == cluster
                && e.namespace == namespace
                && e.labels.get(Endpoint::POD_LABEL).is_some_and(|pod| pod == name)
        })
    }

    /// Workloads outside platforms, ordered by namespace and name.
    pub fn workloads(&self) -> impl Iterator<Item = &Arc<Workload>> {
        self.workloads.iter().map(|(_, workload)| workload)
    }

    /// Returns a workload outside platforms.
    #[must_use]
    pub fn workload(&self, key: &WorkloadKey) -> Option<&Arc<Workload>> {
        self.workloads.get(key)
    }
}

/// Returns the effective mesh configuration: the oldest `MeshConfig` object, otherwise the settings from
/// `PutMesh`, otherwise Istio's defaults.
fn mesh_config(state: &State) -> Arc<MeshConfig> {
    let objects = state.objects_of(Kind::MeshConfig).map(|(_, object)| Arc::clone(object));
    let oldest = objects.min_by(|a, b| scoped::age(a).cmp(&scoped::age(b)));
    let by_command = || {
        let raw = Value::clone(state.mesh()?);
        Some(Arc::new(Object::new(Kind::MeshConfig, "", "", raw)))
    };
    let object = oldest.or_else(by_command);
    let Some(Spec::MeshConfig(mesh)) = object.as_ref().map(|object| &*object.spec) else {
        return Arc::default();
    };
    Arc::new(MeshConfig::clone(mesh))
}

fn settings(mesh: &MeshConfig, issued: Option<&str>) -> MeshSettings {
    MeshSettings {
        trust_domain: issued.unwrap_or_else(|| mesh.trust_domain()).to_owned(),
        trust_domain_aliases: mesh.trust_domain_aliases.clone(),
        root_namespace: mesh.root_namespace().to_owned(),
        service_export_to: mesh.service_export_to(),
        virtual_service_export_to: mesh.virtual_service_export_to(),
        destination_rule_export_to: mesh.destination_rule_export_to(),
        host_ownership: mesh.enforce_host_ownership.unwrap_or(true),
        ..MeshSettings::default()
    }
}

fn workload_key(key: &ObjectKey) -> WorkloadKey {
    WorkloadKey { namespace: key.namespace.clone(), name: key.name.clone() }
}
