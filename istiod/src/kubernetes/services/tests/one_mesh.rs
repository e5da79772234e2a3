//! Services with endpoints in several clusters, in Consul and on machines.

use registry::model::service::{Endpoint, Service, ServicePort, SourceId};
use registry::source::consul::export::ExportSettings;
use registry::source::consul::export::desired::desired;

use super::*;
use crate::mesh_dns::DnsScope;

const IN_CONSUL: &str = "web.service.consul";

/// Sets the instances of the Consul service `web`, which listen on a port of their own.
fn register_in_consul(mesh: &mut Mesh, instances: &[(&str, u16)]) {
    let source = SourceId::Consul("consul/dc1".to_owned());
    let mut template = Mesh::new();
    template.join("east", &[service("web"), slice("web", &[json!({"addresses": ["192.0.2.1"]})])]);
    let port =
        ServicePort { name: "main".to_owned(), number: 9000, target_port: None, protocol: Protocol::Auto };
    let service = Service {
        hostname: IN_CONSUL.to_owned(),
        namespace: "consul".to_owned(),
        ports: vec![port],
        addresses: Vec::new(),
        source: source.clone(),
        kubernetes: None,
        ..Service::clone(template.snapshot.service(WEB, None).unwrap())
    };
    let endpoint = |(address, port): &(&str, u16)| Endpoint {
        address: (*address).to_owned(),
        ports: [("main".to_owned(), *port)].into(),
        cluster: "consul".to_owned(),
        ..template.snapshot.endpoints(WEB)[0].clone()
    };
    let endpoints = instances.iter().map(endpoint).collect();
    let replace = Command::ReplaceEndpoints { host: IN_CONSUL.to_owned(), source, endpoints };
    mesh.commit(vec![Command::PutService { service: Arc::new(service) }, replace]);
}

/// Returns the DNS answer for a pod of `cluster`, or for a machine.
fn resolve(mesh: &Mesh, cluster: Option<&str>, host: &str) -> Option<String> {
    let (namespace, cluster) = ("shop".to_owned(), cluster.map(str::to_owned));
    let scope = DnsScope { namespace, labels: Default::default(), loopback_block: None, cluster };
    let table = scope.names(&scope.visible_services(&mesh.snapshot), "cluster.local");
    assert_eq!(table.domain.is_empty(), scope.cluster.is_some(), "pods ask their cluster for unknown names");
    table.names.into_iter().find(|name| name.host == host).map(|name| name.addresses.join(" "))
}

#[test]
fn a_service_has_pods_machines_and_instances_from_consul() {
    let mut mesh = Mesh::new();
    mesh.join("east", &web(json!({"metadata": {"annotations": {"mesh.istio.io/consul-host": IN_CONSUL}}})));
    let machine = json!({"address": "192.0.2.7", "labels": {"app": "web"}, "ports": {"http": 7000}});
    mesh.configure("WorkloadEntry", "shop", machine);
    register_in_consul(&mut mesh, &[("192.0.2.9", 9001), ("10.1.0.1", 8080)]);
    let expected = ["10.1.0.1:8080", "10.1.0.2:8080", "192.0.2.7:7000", "192.0.2.9:9001"];
    assert_eq!(mesh.load_assignment(&client("", ""), WEB), [expected], "the copy of a pod counts once");

    register_in_consul(&mut mesh, &[]);
    mesh.configure("WorkloadEntry", "shop", json!({"address": "192.0.2.7", "labels": {"app": "other"}}));
    assert_eq!(mesh.addresses(WEB), ["10.1.0.1", "10.1.0.2"]);
}

#[test]
fn a_service_entry_of_the_same_host_adds_endpoints_to_the_ports_of_the_service() {
    let mut mesh = Mesh::new();
    let ports = json!([{"number": 80, "name": "a", "protocol": "TCP"}, {"number": 81, "name": "b", "protocol": "TCP"}]);
    let spec = json!({"hosts": [WEB], "location": "MESH_INTERNAL", "resolution": "STATIC", "ports": ports,
        "endpoints": [{"address": "192.0.2.7"}]});
    mesh.configure("ServiceEntry", "shop", spec);
    mesh.join("east", &web(json!({})));
    assert_eq!(
        mesh.load_assignment(&client("", ""), WEB),
        [["10.1.0.1:8080", "10.1.0.2:8080", "192.0.2.7:80"]]
    );
    assert_eq!(mesh.snapshot.conflicts().count(), 2, "the other port, and the other protocol");
}

#[test]
fn a_service_entry_selects_pods() {
    let mut mesh = Mesh::new();
    let mut catalog = mesh.join("east", &[pod("web-0", "n1", "10.1.0.1")]);
    let spec = |app: &str| {
        json!({"hosts": ["web.example.com"], "location": "MESH_INTERNAL", "resolution": "STATIC",
            "ports": [{"number": 80, "name": "http", "protocol": "HTTP", "targetPort": 81}],
            "workloadSelector": {"labels": {"app": app}}})
    };
    mesh.configure("ServiceEntry", "shop", spec("web"));
    mesh.sync(&mut catalog);
    send(&mut catalog, &pod("web-1", "n1", "10.1.0.2"), false);
    send(&mut catalog, &with(pod("web-0", "n1", "10.1.0.1"), json!({"status": {"conditions": []}})), false);
    mesh.sync(&mut catalog);
    assert_eq!(mesh.load_assignment(&client("", ""), "web.example.com"), [["10.1.0.2:81"]]);

    mesh.configure("ServiceEntry", "shop", spec("other"));
    assert!(mesh.addresses("web.example.com").is_empty());
    mesh.sync(&mut catalog);
    assert_eq!(mesh.state.endpoints().count(), 0);
}

#[test]
fn clusters_share_endpoints_and_keep_their_own_addresses() {
    let tcp = |address: &str| json!({"spec": {"clusterIPs": [address], "ports": [{"name": "http", "port": 80, "appProtocol": "tcp"}]}});
    let mut mesh = Mesh::new();
    mesh.join("east", &web(tcp("10.0.0.1")));
    let remote = slice("web", &[json!({"addresses": ["10.2.0.1"]})]);
    mesh.join("west", &[with(service("web"), tcp("10.0.0.2")), remote]);
    let listens = |cluster: &str| {
        let proxy = client(cluster, "");
        let has = |address| mesh.resource(&proxy, ResourceType::Listener, &format!("{address}_80")).is_some();
        ["10.0.0.1", "10.0.0.2", "240.240.0.1"].map(has)
    };
    assert_eq!(
        ["east", "west", ""].map(listens),
        [[true, false, false], [false, true, false], [false, false, true]]
    );
    assert_eq!(mesh.load_assignment(&client("west", ""), WEB)[0].len(), 3);

    let local = json!({"settings": {"clusterLocal": true}, "hosts": ["*.shop.svc.cluster.local"]});
    mesh.configure("MeshConfig", "istio-system", json!({"serviceSettings": [local]}));
    assert_eq!(mesh.load_assignment(&client("west", ""), WEB), [["10.2.0.1:8080"]]);
}

#[test]
fn the_api_server_of_another_cluster_is_never_called() {
    let mut mesh = Mesh::new();
    for (cluster, address) in [("east", "192.0.2.1"), ("west", "192.0.2.2")] {
        let objects = [service("kubernetes"), slice("kubernetes", &[json!({"addresses": [address]})])];
        mesh.join(
            cluster,
            &objects.map(|object| with(object, json!({"metadata": {"namespace": "default"}}))),
        );
    }
    let found = mesh.load_assignment(&client("west", ""), "kubernetes.default.svc.cluster.local");
    assert_eq!(found, [["192.0.2.2:8080"]]);
}

#[test]
fn names_resolve_across_environments() {
    let alias = json!({"spec": {"type": "ExternalName", "clusterIPs": null, "externalName": IN_CONSUL}});
    let member = json!({"addresses": ["10.1.0.5"], "hostname": "db-0"});
    let more = vec![
        with(service("legacy"), alias),
        with(service("db"), json!({"spec": {"clusterIPs": ["None"]}})),
        slice("db", &[member, json!({"addresses": ["10.1.0.6"], "conditions": {"ready": false}})]),
    ];
    let mut mesh = Mesh::new();
    mesh.join("east", &[web(json!({})), more].concat());
    register_in_consul(&mut mesh, &[("192.0.2.9", 9001)]);

    assert!(resolve(&mesh, None, WEB).unwrap().starts_with("240.240."));
    assert_eq!(resolve(&mesh, None, "db.shop.svc.cluster.local").unwrap(), "10.1.0.5");
    assert_eq!(resolve(&mesh, None, "db-0.db.shop.svc.cluster.local").unwrap(), "10.1.0.5");
    assert_eq!(resolve(&mesh, Some("east"), WEB), None, "the DNS of the cluster answers");
    assert_eq!(resolve(&mesh, Some("west"), WEB), resolve(&mesh, None, WEB));
    let in_consul = resolve(&mesh, Some("east"), IN_CONSUL).unwrap();
    assert_eq!(resolve(&mesh, Some("east"), "legacy.shop.svc.cluster.local").unwrap(), in_consul);
}

#[test]
fn services_are_exported_to_consul_unless_they_opt_out() {
    let exported = |patch: Value| {
        let objects = [service("web"), slice("web", &[json!({"addresses": ["10.1.0.1"]})])];
        let mut mesh = Mesh::new();
        mesh.join("east", &objects.map(|object| with(object, json!({"metadata": patch}))));
        desired(&mesh.snapshot, &ExportSettings::new("mesh", "dc1", 1)).0.into_keys().collect::<Vec<_>>()
    };
    let sync = |value: &str| json!({"consul.hashicorp.com/service-sync": value});
    assert_eq!(exported(json!({})), ["web-10.1.0.1-8080"]);
    assert!(exported(json!({"annotations": sync("false")})).is_empty());
    assert!(exported(json!({"namespace": "kube-system"})).is_empty());
    assert_eq!(exported(json!({"namespace": "kube-system", "annotations": sync("true")})).len(), 1);
}
