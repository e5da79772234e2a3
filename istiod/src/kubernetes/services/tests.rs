//! Objects of clusters go in; services, Envoy resources and DNS names come out.

mod failures;
mod one_mesh;

use std::sync::Arc;
use std::time::Instant;

use registry::model::service::{Health, Protocol, Resolution, TlsMode, TrafficDistribution};
use registry::snapshot::Snapshot;
use registry::state::{Batch, Command, Revision, State};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use xds::proxy::Proxy;
use xds::resources::ResourceType;

use super::catalog::{Catalog, Input, Plan};
use crate::config::kubernetes::Cluster as Settings;
use crate::kubernetes::watch::Event;

const WEB: &str = "web.shop.svc.cluster.local";

/// State of a mesh, with a snapshot that is updated incrementally.
struct Mesh {
    state: State,
    snapshot: Arc<Snapshot>,
    now: Instant,
}

impl Mesh {
    fn new() -> Self {
        Self {
            state: State::default(),
            snapshot: Arc::default(),
            now: tokio::time::Instant::now().into_std(),
        }
    }

    fn commit(&mut self, commands: Vec<Command>) {
        let batch = Batch { time_ms: 5000, author: "test".to_owned(), commands };
        let stored = registry::state::StoredCommand::encode(&batch);
        let batch = registry::state::StoredCommand::decode(&stored).unwrap();
        let (changes, _) = self.state.apply(Revision(self.state.revision().0 + 1), &batch);
        self.snapshot = Arc::new(Snapshot::next(&self.snapshot, &self.state, &changes));
        let rebuilt = Snapshot::build(&State::decode(&self.state.encode()).unwrap());
        for host in self.state.hosts() {
            assert_eq!(self.snapshot.candidates(host), rebuilt.candidates(host));
        }
    }

    fn configure(&mut self, kind: &str, namespace: &str, spec: Value) {
        let group = if kind == "MeshConfig" { "mesh.istio.io/v1alpha1" } else { "networking.istio.io/v1" };
        let object = json!({"apiVersion": group, "kind": kind, "metadata": {"name": "a"}, "spec": spec});
        let (objects, _) = registry::config::parse_value(namespace, "test", &object).unwrap();
        self.commit(Batch::put_objects(0, "test", objects).commands);
    }

    /// Reconciles and commits. A second comparison of everything must find no difference.
    fn sync(&mut self, catalog: &mut Catalog) -> Plan {
        let plan = catalog.reconcile(&self.state, &self.snapshot, self.now);
        self.commit(plan.commands.clone());
        catalog.compare_all();
        assert_eq!(catalog.reconcile(&self.state, &self.snapshot, self.now).commands, []);
        plan
    }

    /// Adds a cluster with these objects.
    fn join(&mut self, name: &str, objects: &[Value]) -> Catalog {
        self.join_with(Settings::new(name), objects)
    }

    fn join_with(&mut self, settings: Settings, objects: &[Value]) -> Catalog {
        let mut catalog = Catalog::new(Arc::new(settings));
        list(&mut catalog, objects);
        self.sync(&mut catalog);
        catalog
    }

    fn addresses(&self, host: &str) -> Vec<&str> {
        self.snapshot.endpoints(host).iter().map(|endpoint| endpoint.address.as_str()).collect()
    }

    /// Returns a resource that a proxy gets, as JSON.
    fn resource(&self, proxy: &Proxy, kind: ResourceType, name: &str) -> Option<Value> {
        let resources = xds::translate::translate(&self.snapshot, proxy);
        Some(wire::json::any_to_json(&resources.by_type[&kind].get(name)?.body).unwrap())
    }

    /// Returns the endpoints that a proxy gets for port 80 of a host, as `ADDRESS:PORT`, by priority.
    fn load_assignment(&self, proxy: &Proxy, host: &str) -> Vec<Vec<String>> {
        let resources = xds::translate::translate(&self.snapshot, proxy);
        let body = &resources.by_type[&ResourceType::Endpoint][&format!("outbound|80||{host}")].body;
        let assignment: envoy_types::pb::envoy::config::endpoint::v3::ClusterLoadAssignment =
            prost::Message::decode(body.value.as_slice()).unwrap();
        let mut levels: Vec<Vec<String>> = Vec::new();
        for group in assignment.endpoints {
            levels.resize(levels.len().max(group.priority as usize + 1), Vec::new());
            levels[group.priority as usize].extend(group.lb_endpoints.iter().map(socket));
        }
        levels.iter_mut().for_each(|level| level.sort());
        levels
    }
}

fn socket(endpoint: &envoy_types::pb::envoy::config::endpoint::v3::LbEndpoint) -> String {
    use envoy_types::pb::envoy::config::core::v3::address::Address;
    use envoy_types::pb::envoy::config::core::v3::socket_address::PortSpecifier;
    use envoy_types::pb::envoy::config::endpoint::v3::lb_endpoint::HostIdentifier;
    let Some(HostIdentifier::Endpoint(endpoint)) = &endpoint.host_identifier else { panic!("{endpoint:?}") };
    let Some(Address::SocketAddress(at)) = endpoint.address.clone().unwrap().address else {
        panic!("{endpoint:?}")
    };
    let Some(PortSpecifier::PortValue(port)) = at.port_specifier else { panic!("{at:?}") };
    format!("{}:{port}", at.address)
}

/// Returns the proxy of a pod on `node`, or that of a machine if `cluster` is empty.
fn proxy(cluster: &str, node: &str, name: &str, address: &str) -> Proxy {
    let metadata = json!({"CLUSTER_ID": cluster, "NODE_NAME": node, "PROXY_KIND": "istio-proxy"});
    let node =
        json!({"id": format!("sidecar~{address}~{name}.shop~shop.svc.cluster.local"), "metadata": metadata});
    Proxy::from_node(&wire::json::message_from_json(&node).unwrap(), None).unwrap()
}

fn client(cluster: &str, node: &str) -> Proxy {
    proxy(cluster, node, "client", "10.9.9.9")
}

fn list(catalog: &mut Catalog, objects: &[Value]) {
    fn of<K: DeserializeOwned>(kind: &str, objects: &[Value]) -> Event<K> {
        Event::Listed(objects.iter().filter(|object| object["kind"] == kind).map(parse).collect())
    }
    catalog.apply(Input::Service(of("Service", objects)));
    catalog.apply(Input::Slice(of("EndpointSlice", objects)));
    catalog.apply(Input::Pod(of("Pod", objects)));
    catalog.apply(Input::Node(of("Node", objects)));
    catalog.apply(Input::Namespace(of("Namespace", objects)));
}

fn send(catalog: &mut Catalog, object: &Value, is_deleted: bool) {
    fn event<K: DeserializeOwned>(object: &Value, is_deleted: bool) -> Event<K> {
        if is_deleted { Event::Deleted(parse(object)) } else { Event::Applied(parse(object)) }
    }
    catalog.apply(match object["kind"].as_str().unwrap() {
        "Service" => Input::Service(event(object, is_deleted)),
        "EndpointSlice" => Input::Slice(event(object, is_deleted)),
        "Pod" => Input::Pod(event(object, is_deleted)),
        "Node" => Input::Node(event(object, is_deleted)),
        _ => Input::Namespace(event(object, is_deleted)),
    });
}

fn parse<K: DeserializeOwned>(object: &Value) -> K {
    serde_json::from_value(object.clone()).unwrap()
}

/// Returns an object with a JSON merge patch applied.
fn with(mut object: Value, patch: Value) -> Value {
    json_patch::merge(&mut object, &patch);
    object
}

fn service(name: &str) -> Value {
    json!({"kind": "Service",
        "metadata": {"name": name, "namespace": "shop", "creationTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {"type": "ClusterIP", "clusterIPs": ["10.0.0.1"], "selector": {"app": name},
            "ports": [{"name": "http", "port": 80, "protocol": "TCP", "targetPort": 8080}]}})
}

fn pod(name: &str, node: &str, address: &str) -> Value {
    let labels = json!({"app": "web", "pod-template-hash": "5d8f", "security.istio.io/tlsMode": "istio"});
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web-v1-5d8f", "uid": "1", "controller": true});
    json!({"kind": "Pod", "metadata": {"name": name, "namespace": "shop", "labels": labels, "ownerReferences": [owner]},
        "spec": {"nodeName": node, "serviceAccountName": "web"},
        "status": {"phase": "Running", "podIP": address, "conditions": [{"type": "Ready", "status": "True"}]}})
}

fn entry(pod: &str, address: &str) -> Value {
    json!({"addresses": [address], "conditions": {"ready": true}, "targetRef": {"kind": "Pod", "name": pod}})
}

fn slice(service: &str, entries: &[Value]) -> Value {
    json!({"kind": "EndpointSlice", "ports": [{"name": "http", "port": 8080}], "endpoints": entries,
        "metadata": {"name": format!("{service}-1"), "namespace": "shop", "labels": {"kubernetes.io/service-name": service}}})
}

fn node(name: &str, zone: &str) -> Value {
    let labels = json!({"topology.kubernetes.io/region": "eu", "topology.kubernetes.io/zone": zone});
    json!({"kind": "Node", "metadata": {"name": name, "labels": labels}})
}

fn namespace(name: &str, labels: Value) -> Value {
    json!({"kind": "Namespace", "metadata": {"name": name, "labels": labels}})
}

/// Returns the service `web` with a patch, and a pod in each of two zones.
fn web(patch: Value) -> Vec<Value> {
    vec![
        with(service("web"), patch),
        slice("web", &[entry("web-0", "10.1.0.1"), entry("web-1", "10.1.0.2")]),
        pod("web-0", "n1", "10.1.0.1"),
        pod("web-1", "n2", "10.1.0.2"),
        node("n1", "a"),
        node("n2", "b"),
        node("n3", "b"),
    ]
}

#[test]
fn an_endpoint_has_the_identity_of_its_pod_and_the_locality_of_its_node() {
    let mut mesh = Mesh::new();
    let system = namespace("istio-system", json!({"topology.istio.io/network": "lan"}));
    let mut catalog = mesh.join("east", &[web(json!({})), vec![system]].concat());
    let endpoint = &mesh.snapshot.endpoints(WEB)[0];
    let found = (endpoint.workload.as_str(), endpoint.network.as_str(), endpoint.locality.to_string());
    assert_eq!((found, endpoint.tls_mode), (("web-v1", "lan", "eu/a".to_owned()), TlsMode::Istio));
    assert!(mesh.snapshot.identities(WEB).contains("spiffe://cluster.local/ns/shop/sa/web"));
    assert_eq!(mesh.load_assignment(&client("east", "n1"), WEB), [["10.1.0.1:8080", "10.1.0.2:8080"]]);

    send(&mut catalog, &node("n1", "c"), false);
    mesh.sync(&mut catalog);
    assert_eq!(mesh.snapshot.endpoints(WEB)[0].locality.zone, "c");
}

#[test]
fn only_relevant_changes_are_proposed_and_a_new_leader_repeats_nothing() {
    let mut mesh = Mesh::new();
    let mut catalog = mesh.join("east", &web(json!({})));
    let touched = json!({"metadata": {"resourceVersion": "9", "annotations": {"note": "x"}}});
    for object in web(json!({})).into_iter().chain([pod("other", "n1", "10.1.0.9")]) {
        send(&mut catalog, &with(object, touched.clone()), false);
    }
    assert_eq!(mesh.sync(&mut catalog).commands, []);
    let mut successor = Catalog::new(Arc::new(Settings::new("east")));
    list(&mut successor, &web(json!({})));
    assert_eq!(mesh.sync(&mut successor).commands, []);
}

#[test]
fn conditions_determine_health() {
    for (conditions, publish, expected) in [
        (json!({"ready": null}), false, Health::Healthy),
        (json!({"ready": false}), false, Health::Unhealthy),
        (json!({"ready": false}), true, Health::Healthy),
        (json!({"ready": false, "serving": true, "terminating": true}), false, Health::Draining),
        (json!({"ready": false, "serving": false, "terminating": true}), false, Health::Unhealthy),
    ] {
        let mut objects = web(json!({"spec": {"publishNotReadyAddresses": publish}}));
        objects[1] = slice("web", &[with(entry("web-0", "10.1.0.1"), json!({"conditions": conditions}))]);
        let mut mesh = Mesh::new();
        mesh.join("east", &objects);
        assert_eq!(mesh.snapshot.endpoints(WEB)[0].health, expected, "{conditions}");
    }
}

#[test]
fn an_endpoint_waits_for_its_pod_unless_it_has_none() {
    let mut mesh = Mesh::new();
    let entries = [entry("web-0", "10.1.0.1"), json!({"addresses": ["192.0.2.1"]})];
    let mut catalog = mesh.join("east", &[service("web"), slice("web", &entries)]);
    assert_eq!(mesh.addresses(WEB), ["192.0.2.1"]);
    assert_eq!(mesh.snapshot.endpoints(WEB)[0].tls_mode, TlsMode::Disabled);
    send(&mut catalog, &pod("web-0", "n1", "10.1.0.1"), false);
    mesh.sync(&mut catalog);
    assert_eq!(mesh.addresses(WEB), ["10.1.0.1", "192.0.2.1"]);
}

#[test]
fn ports_follow_app_protocol_and_named_targets() {
    let ports = json!([
        {"name": "http", "port": 80, "targetPort": "web", "appProtocol": "kubernetes.io/h2c"},
        {"name": "http-dns", "port": 53, "protocol": "UDP"},
        {"name": "admin", "port": 81, "targetPort": "admin"},
    ]);
    let mut mesh = Mesh::new();
    mesh.join("east", &web(json!({"spec": {"ports": ports}})));
    let (service, endpoint) = (mesh.snapshot.service(WEB, None).unwrap(), &mesh.snapshot.endpoints(WEB)[0]);
    let found: Vec<_> = service.ports.iter().map(|port| (port.protocol, endpoint.port(port))).collect();
    assert_eq!(found, [(Protocol::Http2, Some(8080)), (Protocol::Udp, None), (Protocol::Auto, None)]);
}

#[test]
fn annotations_are_applied_or_reported() {
    let annotations = json!({
        "networking.istio.io/exportTo": "., bank, no good",
        "networking.istio.io/traffic-distribution": "Nearby",
        "alpha.istio.io/kubernetes-serviceaccounts": "old",
    });
    let mut mesh = Mesh::new();
    let catalog = mesh.join("east", &web(json!({"metadata": {"annotations": annotations}})));
    let seen =
        ["shop", "bank", "other"].map(|namespace| mesh.snapshot.service(WEB, Some(namespace)).is_some());
    assert_eq!(seen, [true, true, false]);
    let service = mesh.snapshot.service(WEB, None).unwrap();
    assert_eq!(service.subject_alt_names, ["spiffe://cluster.local/ns/shop/sa/old"]);
    assert_eq!(service.traffic_distribution, TrafficDistribution::Any);
    let problems = catalog.problems();
    assert!(matches!(&problems[..], [a, b] if a.contains("no good") && b.contains("Nearby")), "{problems:?}");
}

#[test]
fn traffic_stays_in_the_zone_or_on_the_node_of_the_client() {
    let endpoints = |spec: Value, proxy: Proxy| {
        let mut mesh = Mesh::new();
        mesh.join("east", &web(json!({"spec": spec})));
        mesh.load_assignment(&proxy, WEB)
    };
    let (first, second) = ("10.1.0.1:8080", "10.1.0.2:8080");
    let same_zone = || json!({"trafficDistribution": "PreferSameZone"});
    assert_eq!(endpoints(same_zone(), client("east", "n1")), [[first], [second]]);
    assert_eq!(endpoints(same_zone(), client("east", "n3")), [[second], [first]]);
    let local = || json!({"internalTrafficPolicy": "Local"});
    assert_eq!(endpoints(local(), client("east", "n2")), [[second]]);
    assert!(endpoints(local(), client("east", "n3")).is_empty());
    assert_eq!(endpoints(local(), client("", "")), [[first, second]], "a machine is on no node");
}

#[test]
fn clients_of_a_dual_stack_service_use_their_own_family() {
    let spec = json!({"clusterIPs": ["10.0.0.1", "fd00::1"], "ipFamilies": ["IPv4", "IPv6"]});
    let mut objects = web(json!({"spec": spec}));
    objects.push(with(slice("web", &[entry("web-0", "fd01::1")]), json!({"metadata": {"name": "web-6"}})));
    let mut mesh = Mesh::new();
    mesh.join("east", &objects);
    assert_eq!(mesh.load_assignment(&client("east", "n1"), WEB), [["10.1.0.1:8080", "10.1.0.2:8080"]]);
    assert_eq!(mesh.load_assignment(&proxy("east", "n1", "client", "fd01::9"), WEB), [["fd01::1:8080"]]);
}

#[test]
fn pods_of_a_headless_service_are_called_by_name_or_address() {
    let mut mesh = Mesh::new();
    mesh.join("east", &web(json!({"spec": {"clusterIPs": ["None"]}})));
    assert_eq!(mesh.snapshot.service(WEB, None).unwrap().resolution, Resolution::None);
    let routes = mesh.resource(&client("east", "n1"), ResourceType::Route, "80").unwrap().to_string();
    assert!(routes.contains(&format!("\"*.{WEB}\"")) && routes.contains("\"10.1.0.2\""), "{routes}");
}

#[test]
fn an_external_name_and_the_domain_of_a_cluster_are_aliases() {
    let spec =
        json!({"type": "ExternalName", "clusterIPs": null, "externalName": "Web.shop.svc.corp.example."});
    let objects = [web(json!({})), vec![with(service("old"), json!({"spec": spec}))]].concat();
    let mut mesh = Mesh::new();
    mesh.join_with(Settings { domain: "corp.example".to_owned(), ..Settings::new("east") }, &objects);
    let route = json!([{"route": [{"destination": {"host": "old"}}]}]);
    mesh.configure("VirtualService", "shop", json!({"hosts": ["other.example.com"], "http": route}));
    let routes = mesh.resource(&client("east", "n1"), ResourceType::Route, "80").unwrap().to_string();
    for domain in ["old", "old.shop.svc.cluster.local", "web.shop.svc.corp.example", "other.example.com"] {
        assert!(routes.contains(&format!("\"{domain}\"")), "{domain}: {routes}");
    }
    assert!(!routes.contains("||old."), "an alias has no cluster: {routes}");
}

#[test]
fn discovery_selectors_follow_the_labels_of_namespaces() {
    let mut mesh = Mesh::new();
    let mut catalog = mesh.join("east", &[web(json!({})), vec![namespace("shop", json!({}))]].concat());
    let expression = json!({"key": "team", "operator": "In", "values": ["a", "b"]});
    mesh.configure(
        "MeshConfig",
        "istio-system",
        json!({"discoverySelectors": [{"matchExpressions": [expression]}]}),
    );
    mesh.sync(&mut catalog);
    assert_eq!(mesh.snapshot.host_count(), 0);
    send(&mut catalog, &namespace("shop", json!({"team": "b"})), false);
    mesh.sync(&mut catalog);
    assert_eq!(mesh.addresses(WEB).len(), 2);
}

#[test]
fn a_proxy_follows_the_labels_of_its_pod() {
    let mut mesh = Mesh::new();
    let mut catalog = mesh.join("east", &web(json!({})));
    let sidecar =
        json!({"workloadSelector": {"labels": {"isolated": "yes"}}, "egress": [{"hosts": ["~/*"]}]});
    mesh.configure("Sidecar", "shop", sidecar);
    let own = proxy("east", "n1", "web-0", "10.1.0.1");
    let has_cluster = |mesh: &Mesh, name: &str| mesh.resource(&own, ResourceType::Cluster, name).is_some();
    let outbound = format!("outbound|80||{WEB}");
    assert!(has_cluster(&mesh, &outbound) && has_cluster(&mesh, "inbound|8080||"));
    let labelled = with(pod("web-0", "n1", "10.1.0.1"), json!({"metadata": {"labels": {"isolated": "yes"}}}));
    send(&mut catalog, &labelled, false);
    mesh.sync(&mut catalog);
    assert!(!has_cluster(&mesh, &outbound) && has_cluster(&mesh, "inbound|8080||"));
}
