//! API servers that fail or answer with less than before.

use super::super::catalog::removal;
use super::*;
use crate::kubernetes::watch::Error;

fn forbidden<K>() -> Event<K> {
    Event::Failed(Error { code: Some(403), message: "forbidden".to_owned() })
}

/// Returns services with one endpoint each.
fn services(count: usize) -> Vec<Value> {
    let one =
        |n| [service(&format!("s{n}")), slice(&format!("s{n}"), &[json!({"addresses": ["192.0.2.1"]})])];
    (0..count).flat_map(one).collect()
}

#[test]
fn nothing_changes_while_pods_cannot_be_read() {
    let mut mesh = Mesh::new();
    let mut catalog = mesh.join("east", &web(json!({})));
    catalog.apply(Input::Pod(forbidden()));
    send(&mut catalog, &slice("web", &[entry("web-2", "10.1.0.3")]), false);
    assert_eq!(mesh.sync(&mut catalog).commands, []);
    catalog.apply(Input::Pod(Event::Listed(vec![parse(&pod("web-2", "n1", "10.1.0.3"))])));
    mesh.sync(&mut catalog);
    assert_eq!(mesh.addresses(WEB), ["10.1.0.3"]);
}

#[test]
fn a_leader_that_cannot_read_nodes_keeps_the_known_localities() {
    let mut mesh = Mesh::new();
    let objects = web(json!({}));
    mesh.join("east", &objects);
    let mut successor = Catalog::new(Arc::new(Settings::new("east")));
    successor.apply(Input::Service(Event::Listed(vec![parse(&objects[0])])));
    successor.apply(Input::Slice(Event::Listed(vec![parse(&objects[1])])));
    successor.apply(Input::Pod(Event::Listed(objects[2..4].iter().map(parse).collect())));
    successor.apply(Input::Node(forbidden()));
    successor.apply(Input::Namespace(forbidden()));
    assert_eq!(mesh.sync(&mut successor).commands, []);
    assert!(successor.is_synced());
}

#[test]
fn services_that_vanish_in_masses_are_held_for_a_while() {
    let mut mesh = Mesh::new();
    let mut catalog = mesh.join("east", &services(10));
    list(&mut catalog, &services(8));
    assert_eq!((mesh.sync(&mut catalog).vanished, mesh.snapshot.host_count()), (2, 8));

    list(&mut catalog, &[]);
    assert_eq!((mesh.sync(&mut catalog).vanished, mesh.snapshot.host_count()), (8, 8));
    list(&mut catalog, &services(3));
    mesh.sync(&mut catalog);
    assert_eq!((catalog.counts(&mesh.state).held, mesh.snapshot.host_count()), (5, 8));

    mesh.now += Settings::new("east").hold;
    mesh.sync(&mut catalog);
    assert_eq!((catalog.counts(&mesh.state).held, mesh.snapshot.host_count()), (0, 3));
}

#[test]
fn an_empty_list_of_pods_does_not_empty_services() {
    let mut mesh = Mesh::new();
    let mut catalog = mesh.join("east", &web(json!({})));
    catalog.apply(Input::Pod(Event::Listed(Vec::new())));
    mesh.sync(&mut catalog);
    assert_eq!((mesh.addresses(WEB).len(), catalog.counts(&mesh.state).held), (2, 1));
}

#[test]
fn deletions_that_are_seen_take_effect_at_once() {
    let mut mesh = Mesh::new();
    let mut catalog = mesh.join("east", &services(10));
    services(9).iter().for_each(|object| send(&mut catalog, object, true));
    assert_eq!((mesh.sync(&mut catalog).vanished, mesh.snapshot.host_count()), (0, 1));
}

#[test]
fn removing_a_cluster_leaves_the_others() {
    let mut mesh = Mesh::new();
    mesh.join("east", &web(json!({})));
    mesh.join("west", &services(1));
    mesh.commit(removal(&mesh.state, "east"));
    assert_eq!(super::super::imported_clusters(&mesh.state), ["west".to_owned()].into());
    assert!(mesh.state.nodes().is_empty());
}
