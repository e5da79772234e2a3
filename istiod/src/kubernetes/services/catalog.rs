//! The objects of a cluster, and the commands that bring the mesh in line with them. Has no IO.
//!
//! An event marks the hosts that it may affect. [`Catalog::reconcile`] converts these hosts and compares them
//! with the state, so a new leader repeats nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use kube::ResourceExt;
use registry::config::{Kind, Object};
use registry::merge::NETWORK_LABEL;
use registry::merge::accessors::{self, Labels};
use registry::model::mesh::MeshConfig;
use registry::model::service::{Endpoint, Hostname, Locality, Service, SourceId};
use registry::snapshot::Snapshot;
use registry::state::{Command, NodeKey, State};

use super::convert::{self, Converter, Key, PodInfo};
use super::objects::{self, EndpointSlice};
use crate::config::kubernetes::Cluster as Settings;
use crate::kubernetes::report::ServiceCounts;
use crate::kubernetes::selector;
use crate::kubernetes::watch::Event;

/// Percentage of the known hosts above which those that vanish in a list are held.
const MASS_LOSS_PERCENT: usize = 20;
/// Label of an EndpointSlice with the name of its Service.
const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// Event of one of the watches.
#[derive(Debug)]
pub(super) enum Input {
    Service(Event<objects::Service>),
    Slice(Event<EndpointSlice>),
    Pod(Event<objects::Pod>),
    Node(Event<objects::Node>),
    Namespace(Event<objects::Namespace>),
}

/// Result of a comparison with the state.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) commands: Vec<Command>,
    /// Number of hosts that a list lacked, or whose endpoints it lacked, without a deletion being seen.
    pub(super) vanished: usize,
}

/// Objects of one resource.
#[derive(Debug)]
struct Store<T> {
    objects: BTreeMap<Key, T>,
    is_listed: bool,
    is_failing: bool,
}

/// An object that was created, changed or deleted.
struct Change<T> {
    key: Key,
    old: Option<T>,
}

impl<T: PartialEq> Store<T> {
    fn new() -> Self {
        Self { objects: BTreeMap::new(), is_listed: false, is_failing: false }
    }

    fn is_current(&self) -> bool {
        self.is_listed && !self.is_failing
    }

    /// Applies an event. Returns the change of a single object, and sets `relisted` after a list.
    fn apply<K: ResourceExt>(
        &mut self,
        event: Event<K>,
        convert: fn(K) -> T,
        relisted: &mut bool,
    ) -> Option<Change<T>> {
        let key = |object: &K| (object.namespace().unwrap_or_default(), object.name_any());
        match event {
            Event::Listed(all) => {
                self.objects = all.into_iter().map(|object| (key(&object), convert(object))).collect();
                (self.is_listed, self.is_failing, *relisted) = (true, false, true);
                None
            }
            Event::Failed(_) => {
                self.is_failing = true;
                None
            }
            Event::Applied(object) => {
                let key = key(&object);
                let old = self.objects.insert(key.clone(), convert(object));
                (old.as_ref() != self.objects.get(&key)).then_some(Change { key, old })
            }
            Event::Deleted(object) => {
                let key = key(&object);
                Some(Change { old: self.objects.remove(&key), key })
            }
        }
    }

    fn in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = (&'a Key, &'a T)> {
        self.objects
            .range((namespace.to_owned(), String::new())..)
            .take_while(move |(key, _)| key.0 == namespace)
    }
}

#[derive(Debug, PartialEq)]
struct Namespace {
    labels: Labels,
    annotations: Labels,
}

/// Service and endpoints that a host should have.
#[derive(Default)]
struct Desired {
    service: Option<Service>,
    endpoints: BTreeSet<Endpoint>,
    problems: Vec<String>,
}

/// Objects of a cluster.
#[derive(Debug)]
pub(super) struct Catalog {
    settings: Arc<Settings>,
    source: SourceId,
    services: Store<objects::Service>,
    slices: Store<EndpointSlice>,
    pods: Store<PodInfo>,
    nodes: Store<Locality>,
    namespaces: Store<Namespace>,
    /// Names of slices by their Service.
    slices_of_service: BTreeSet<(Key, String)>,
    /// Slices by the pods in them.
    slices_of_pod: BTreeSet<(Key, Key)>,
    /// Mesh configuration of the last comparison.
    mesh: Option<Arc<MeshConfig>>,
    /// `ServiceEntry` objects with a selector, at the last comparison.
    entries: Vec<Arc<Object>>,
    /// Hosts that may differ from the state.
    dirty: BTreeSet<Hostname>,
    are_nodes_dirty: bool,
    is_all_dirty: bool,
    /// True if a list has replaced objects since the last comparison.
    is_relisted: bool,
    /// Hosts from which nothing is removed, with the time until which that holds.
    held: BTreeMap<Hostname, Instant>,
    problems: BTreeMap<Hostname, Vec<String>>,
}

impl Catalog {
    pub(super) fn new(settings: Arc<Settings>) -> Self {
        Self {
            source: SourceId::Kubernetes(settings.name.clone()),
            settings,
            services: Store::new(),
            slices: Store::new(),
            pods: Store::new(),
            nodes: Store::new(),
            namespaces: Store::new(),
            slices_of_service: BTreeSet::new(),
            slices_of_pod: BTreeSet::new(),
            mesh: None,
            entries: Vec::new(),
            dirty: BTreeSet::new(),
            are_nodes_dirty: false,
            is_all_dirty: false,
            is_relisted: false,
            held: BTreeMap::new(),
            problems: BTreeMap::new(),
        }
    }

    /// Applies an event, and marks what it may affect.
    pub(super) fn apply(&mut self, input: Input) {
        match input {
            Input::Service(event) => {
                let is_deletion = matches!(event, Event::Deleted(_));
                if let Some(Change { key, .. }) = self.services.apply(event, |s| s, &mut self.is_relisted) {
                    let host = convert::host(&key);
                    if is_deletion {
                        self.held.remove(&host);
                    }
                    self.dirty.insert(host);
                }
            }
            Input::Slice(event) => self.apply_slice(event),
            Input::Pod(event) => {
                if let Some(change) = self.pods.apply(event, PodInfo::from, &mut self.is_relisted) {
                    self.mark_pod(&change);
                }
            }
            Input::Node(event) => {
                let locality = |node: objects::Node| convert::node_locality(node.labels());
                if let Some(Change { key: (_, node), .. }) =
                    self.nodes.apply(event, locality, &mut self.is_relisted)
                {
                    self.are_nodes_dirty = true;
                    let pods = self.pods.objects.iter().filter(|(_, pod)| pod.node == node);
                    for key in pods.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                        self.mark_pod(&Change { key, old: None });
                    }
                }
            }
            Input::Namespace(event) => {
                let convert = |namespace: objects::Namespace| Namespace {
                    labels: namespace.metadata.labels.unwrap_or_default(),
                    annotations: namespace.metadata.annotations.unwrap_or_default(),
                };
                if let Some(Change { key: (_, name), .. }) =
                    self.namespaces.apply(event, convert, &mut self.is_relisted)
                {
                    // The namespace of the mesh determines the network of all pods.
                    self.is_all_dirty |= name == self.settings.namespace;
                    self.dirty.extend(self.services.in_namespace(&name).map(|(key, _)| convert::host(key)));
                    let entries = self.entries.iter().filter(|entry| entry.namespace == name);
                    self.dirty.extend(entries.flat_map(|entry| accessors::hosts(entry)));
                }
            }
        }
    }

    fn apply_slice(&mut self, event: Event<EndpointSlice>) {
        let is_list = matches!(event, Event::Listed(_));
        let mut added = Vec::new();
        if let Some(Change { key, old }) = self.slices.apply(event, |slice| slice, &mut self.is_relisted) {
            if let Some((service, pods)) = old.and_then(|old| references(&key, &old)) {
                self.dirty.insert(convert::host(&service));
                self.slices_of_service.remove(&(service, key.1.clone()));
                for pod in pods {
                    self.slices_of_pod.remove(&(pod, key.clone()));
                }
            }
            added.extend(self.slices.objects.get_key_value(&key));
        } else if is_list {
            (self.slices_of_service, self.slices_of_pod) = Default::default();
            added.extend(&self.slices.objects);
        }
        for (key, slice) in added {
            let Some((service, pods)) = references(key, slice) else { continue };
            self.dirty.insert(convert::host(&service));
            self.slices_of_service.insert((service, key.1.clone()));
            self.slices_of_pod.extend(pods.into_iter().map(|pod| (pod, key.clone())));
        }
    }

    /// Marks the hosts of which a pod is or was an endpoint.
    fn mark_pod(&mut self, Change { key, old }: &Change<PodInfo>) {
        let slices =
            self.slices_of_pod.range((key.clone(), Key::default())..).take_while(|(pod, _)| pod == key);
        let services = slices.filter_map(|(_, slice)| service_of(slice, self.slices.objects.get(slice)?));
        self.dirty.extend(services.map(|service| convert::host(&service)));
        for entry in self.entries.iter().filter(|entry| entry.namespace == key.0) {
            if old.iter().chain(self.pods.objects.get(key)).any(|pod| accessors::selects(entry, &pod.labels))
            {
                self.dirty.extend(accessors::hosts(entry));
            }
        }
    }

    /// Makes the next comparison cover everything, because commands may have been lost.
    pub(super) fn compare_all(&mut self) {
        self.is_all_dirty = true;
    }

    /// Returns true once the cluster has been compared with the state.
    pub(super) fn is_synced(&self) -> bool {
        self.mesh.is_some()
    }

    /// Returns whether enough is known to change the mesh. Nodes and namespaces only add details, so the
    /// import also works without permission to read them.
    fn is_complete(&self, mesh: &MeshConfig) -> bool {
        self.services.is_current()
            && self.slices.is_current()
            && self.pods.is_current()
            && (self.nodes.is_listed || self.nodes.is_failing)
            && (self.namespaces.is_listed
                || self.namespaces.is_failing && mesh.discovery_selectors.is_empty())
    }

    /// Returns the commands that bring `state` in line with the cluster. There are none while a watch of
    /// services, slices or pods fails.
    pub(super) fn reconcile(&mut self, state: &State, snapshot: &Snapshot, now: Instant) -> Plan {
        let mut plan = Plan::default();
        if !self.is_complete(snapshot.mesh()) {
            return plan;
        }
        self.follow_configuration(snapshot);
        self.dirty.extend(self.held.extract_if(.., |_, until| *until <= now).map(|(host, _)| host));
        let is_relisted = std::mem::take(&mut self.is_relisted);
        let mut known = BTreeSet::new();
        if std::mem::take(&mut self.is_all_dirty) || is_relisted {
            known = hosts_in(state, &self.source);
            self.dirty.extend(known.iter().cloned());
            self.dirty.extend(self.services.objects.keys().map(convert::host));
            self.dirty.extend(self.entries.iter().flat_map(|entry| accessors::hosts(entry)));
            self.are_nodes_dirty = true;
        }
        if std::mem::take(&mut self.are_nodes_dirty) && self.nodes.is_listed {
            plan.commands = node_commands(state, &self.settings.name, &self.nodes.objects);
        }
        let mut removals = Vec::new();
        for host in std::mem::take(&mut self.dirty) {
            let Desired { service, endpoints, problems } = self.desired(&host, state, snapshot);
            let (commands, removal) = diff(state, &self.source, &host, service, endpoints);
            plan.commands.extend(commands);
            if problems.is_empty() {
                self.problems.remove(&host);
            } else {
                self.problems.insert(host.clone(), problems);
            }
            match removal {
                Some(removal) if !self.held.contains_key(&host) => removals.push((host, removal)),
                Some(_) => {}
                None => _ = self.held.remove(&host),
            }
        }
        plan.vanished = if is_relisted { removals.len() } else { 0 };
        if (plan.vanished + self.held.len()) * 100 > known.len() * MASS_LOSS_PERCENT && plan.vanished > 0 {
            self.held.extend(removals.into_iter().map(|(host, _)| (host, now + self.settings.hold)));
        } else {
            plan.commands.extend(removals.into_iter().map(|(_, removal)| removal));
        }
        plan
    }

    /// Marks the hosts that changes of the mesh configuration and of `ServiceEntry` objects affect.
    fn follow_configuration(&mut self, snapshot: &Snapshot) {
        let previous = self.mesh.replace(Arc::clone(snapshot.mesh()));
        self.is_all_dirty |= previous.is_none_or(|previous| !Arc::ptr_eq(&previous, snapshot.mesh()));
        let entries =
            || snapshot.objects_of(Kind::ServiceEntry).filter(|entry| accessors::has_selector(entry));
        if !entries().map(Arc::as_ptr).eq(self.entries.iter().map(Arc::as_ptr)) {
            let previous = std::mem::replace(&mut self.entries, entries().cloned().collect());
            self.dirty.extend(previous.iter().chain(&self.entries).flat_map(|entry| accessors::hosts(entry)));
        }
    }

    fn desired(&self, host: &str, state: &State, snapshot: &Snapshot) -> Desired {
        let namespace = |name: &str| self.namespaces.objects.get(&(String::new(), name.to_owned()));
        let is_selected = |name: &str| {
            let selectors = &snapshot.mesh().discovery_selectors;
            namespace(name).map_or(selectors.is_empty(), |found| selector::matches(selectors, &found.labels))
        };
        let locality = |node: &str| match self.nodes.is_listed {
            true => self.nodes.objects.get(&(String::new(), node.to_owned())).cloned(),
            false => state
                .nodes()
                .get(&NodeKey { cluster: self.settings.name.clone(), name: node.to_owned() })
                .cloned(),
        };
        let labelled = namespace(&self.settings.namespace).and_then(|own| own.labels.get(NETWORK_LABEL));
        let converter = Converter {
            settings: &self.settings,
            trust_domain: snapshot.trust_domain(),
            network: labelled.filter(|_| self.settings.network.is_empty()).unwrap_or(&self.settings.network),
            pods: &self.pods.objects,
            locality: &locality,
        };
        let mut desired = Desired::default();
        let found = convert::key_of_host(host).and_then(|key| self.services.objects.get_key_value(&key));
        if let Some((key, object)) = found.filter(|(key, _)| is_selected(&key.0)) {
            let annotations = namespace(&key.0).map(|found| &found.annotations);
            let service = converter.service(key, object, annotations, &mut desired.problems);
            if service.external_name().is_none() {
                let publish = object.spec.publish_not_ready_addresses;
                desired.endpoints =
                    converter.endpoints(&service, publish, self.slices_of(key), &mut desired.problems);
            }
            desired.service = Some(service);
            return desired;
        }
        for entry in state.service_entries_of(host).filter(|entry| is_selected(&entry.namespace)) {
            let Some(wanted) = accessors::selector(entry) else { continue };
            let pods = self
                .pods
                .in_namespace(&entry.namespace)
                .filter(|(_, pod)| accessors::contains(&pod.labels, wanted));
            desired.endpoints.extend(pods.filter_map(|(key, pod)| converter.selected_pod(key, pod)));
        }
        desired
    }

    fn slices_of<'a>(&'a self, service: &'a Key) -> impl Iterator<Item = &'a EndpointSlice> {
        let names = self.slices_of_service.range((service.clone(), String::new())..);
        let names = names.take_while(move |(found, _)| found == service);
        names.filter_map(|((namespace, _), name)| self.slices.objects.get(&(namespace.clone(), name.clone())))
    }

    /// Counts what `state` has from the cluster.
    pub(super) fn counts(&self, state: &State) -> ServiceCounts {
        let endpoints = state.endpoints().filter(|(_, source, _)| **source == self.source);
        ServiceCounts {
            synced: self.is_synced(),
            services: state.services().filter(|(_, source, _)| **source == self.source).count(),
            endpoints: endpoints.map(|(.., endpoints)| endpoints.len()).sum(),
            held: self.held.len(),
        }
    }

    /// Returns the mistakes in Services and their slices.
    pub(super) fn problems(&self) -> Vec<String> {
        let of_host = |(host, problems): (&Hostname, &Vec<String>)| {
            problems.iter().map(|problem| format!("{host}: {problem}")).collect::<Vec<_>>()
        };
        self.problems.iter().flat_map(of_host).collect()
    }
}

/// Returns the commands that remove everything from a cluster.
pub(super) fn removal(state: &State, cluster: &str) -> Vec<Command> {
    let source = SourceId::Kubernetes(cluster.to_owned());
    let hosts = hosts_in(state, &source).into_iter();
    let services = hosts.map(|host| Command::RemoveService { host, source: source.clone() });
    node_commands(state, cluster, &BTreeMap::new()).into_iter().chain(services).collect()
}

/// Returns the hosts for which `state` has a service or endpoints from `source`.
fn hosts_in(state: &State, source: &SourceId) -> BTreeSet<Hostname> {
    let services = state.services().map(|(host, source, _)| (host, source));
    let endpoints = state.endpoints().map(|(host, source, _)| (host, source));
    services.chain(endpoints).filter(|(_, found)| *found == source).map(|(host, _)| host.clone()).collect()
}

/// Compares a host with the state. A command that removes its service or all its endpoints is returned
/// separately.
fn diff(
    state: &State,
    source: &SourceId,
    host: &str,
    service: Option<Service>,
    endpoints: BTreeSet<Endpoint>,
) -> (Vec<Command>, Option<Command>) {
    let old_service =
        state.services_of(host).find(|(found, _)| *found == source).map(|(_, service)| &**service);
    let old_endpoints = state.endpoints_of(host).find(|(found, _)| *found == source).map(|(_, all)| &**all);
    let remove = || Command::RemoveService { host: host.to_owned(), source: source.clone() };
    let is_removed = old_service.is_some() && service.is_none();
    let (is_empty, is_same) = (endpoints.is_empty(), old_endpoints.unwrap_or_default().iter().eq(&endpoints));
    let replace = || Command::ReplaceEndpoints {
        host: host.to_owned(),
        source: source.clone(),
        endpoints: endpoints.into_iter().collect(),
    };
    let put = service.filter(|service| old_service != Some(service));
    let mut commands = Vec::from_iter(put.map(|service| Command::PutService { service: Arc::new(service) }));
    let removal = match (is_removed, is_same, is_empty) {
        (true, _, true) => Some(remove()),
        // A `ServiceEntry` of the same host selects pods.
        (true, _, false) => return (vec![remove(), replace()], None),
        (false, true, _) => None,
        (false, false, true) => Some(replace()),
        (false, false, false) => {
            commands.push(replace());
            None
        }
    };
    (commands, removal)
}

fn node_commands(state: &State, cluster: &str, nodes: &BTreeMap<Key, Locality>) -> Vec<Command> {
    let stored = state.nodes().keys().filter(|key| key.cluster == cluster);
    let mut wanted: BTreeMap<&String, Locality> =
        stored.map(|key| (&key.name, Locality::default())).collect();
    wanted.extend(nodes.iter().map(|((_, name), locality)| (name, locality.clone())));
    let command = |(name, locality): (&String, Locality)| {
        let key = NodeKey { cluster: cluster.to_owned(), name: name.clone() };
        let is_same = state.nodes().get(&key).cloned().unwrap_or_default() == locality;
        (!is_same).then_some(Command::SetNodeLocality { key, locality })
    };
    wanted.into_iter().filter_map(command).collect()
}

fn service_of((namespace, _): &Key, slice: &EndpointSlice) -> Option<Key> {
    Some((namespace.clone(), slice.labels().get(SERVICE_NAME_LABEL)?.clone()))
}

/// Returns the Service and the pods of a slice.
fn references(key: &Key, slice: &EndpointSlice) -> Option<(Key, Vec<Key>)> {
    let pods = slice.endpoints.iter().flatten().filter_map(|entry| convert::pod_key(&key.0, entry));
    Some((service_of(key, slice)?, pods.collect()))
}
