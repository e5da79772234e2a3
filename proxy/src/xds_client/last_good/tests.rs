//! Two processes, one after the other, with the same storage.

use ca::seal::SealingKey;
use envoy_types::pb::envoy::config::core::v3::Node;
use envoy_types::pb::google::protobuf::Any;

use super::*;
use crate::tables::tests::{cluster, endpoints, listener, routes};
use crate::xds_client::message::revision;
use crate::xds_client::transport::{Transport, XdsSettings};
use crate::xds_client::{Client, Protocol, Request};

fn transport() -> (Transport, Arc<TableStore>, watch::Receiver<StreamStatus>) {
    let (tables, writer) = TableStore::new(1);
    let (status, receiver) = watch::channel(StreamStatus::default());
    let settings = XdsSettings {
        servers: Vec::new(),
        members: None,
        tls: None,
        protocol: Protocol::Delta,
        authority: None,
        metadata: Vec::new(),
        excluded_types: Vec::new(),
        keepalive: None,
        servers_only: false,
    };
    let client = Client::new(Node { id: "sidecar~1.1.1.1~a.b~c".into(), ..Node::default() }, Protocol::Delta);
    let rng = fastrand::Rng::with_seed(1);
    let clock = || jiff::Timestamp::UNIX_EPOCH;
    (Transport { settings, client, writer, status, rng, clock }, tables, receiver)
}

fn response(kind: ResourceType, version: &str, resources: &[(&str, Any)], removed: &[&str]) -> Response {
    let resources = resources.iter().map(|(name, any)| Resource {
        name: (*name).into(),
        version: format!("{version}-{name}"),
        resource: Some(any.clone()),
        ..Resource::default()
    });
    Response::Delta(Box::new(DeltaDiscoveryResponse {
        system_version_info: version.into(),
        type_url: kind.url().into(),
        nonce: "n".into(),
        resources: resources.collect(),
        removed_resources: removed.iter().map(ToString::to_string).collect(),
        ..DeltaDiscoveryResponse::default()
    }))
}

fn complete_configuration() -> Vec<Response> {
    vec![
        response(ResourceType::Cluster, "41", &[("a", cluster("a", "s")), ("b", cluster("b", "none"))], &[]),
        response(ResourceType::Endpoints, "42", &[("s", endpoints("s", 80))], &["none"]),
        response(ResourceType::Listener, "42", &[("l", listener("l", 1, "r"))], &[]),
        response(ResourceType::Routes, "42", &[("r", routes("r", "a"))], &[]),
    ]
}

fn held(request: &Request) -> Vec<(String, String)> {
    let Request::Delta(request) = request else { panic!("not incremental") };
    let mut held: Vec<_> = request.initial_resource_versions.clone().into_iter().collect();
    held.sort();
    held
}

#[tokio::test]
async fn a_new_process_resumes_with_the_stored_configuration() {
    let (mut first, tables, _) = transport();
    first.resume(complete_configuration());
    let bytes = encode(&tables.load(), Some(42));

    let (mut next, resumed, status) = transport();
    next.resume(decode(&bytes).unwrap());
    let (tables, resumed) = (tables.load(), resumed.load());
    assert_eq!(tables.clusters.keys().collect::<Vec<_>>(), resumed.clusters.keys().collect::<Vec<_>>());
    assert_eq!(resumed.clusters.len(), 2, "including the one without endpoints");
    assert_eq!(resumed.clusters["a"].endpoints.endpoints().count(), 1);
    assert_eq!(&*resumed.listeners["l"].routes[0].name, "r");
    assert!(status.borrow().initialized);
    assert_eq!(status.borrow().revision, Some(42));
    let (requests, before) = (next.client.on_connect(), first.client.on_connect());
    assert_eq!(requests.iter().map(held).collect::<Vec<_>>(), before.iter().map(held).collect::<Vec<_>>());
    assert_eq!(held(&requests[1]), [("s".to_owned(), "42-s".to_owned())]);
}

#[tokio::test(start_paused = true)]
async fn changes_are_stored_until_the_workload_leaves() {
    let folder = tempfile::tempdir().unwrap();
    let store = KeyStore::open(folder.path()).unwrap().sealed(SealingKey::random().unwrap());
    let until = CancellationToken::new();
    let last_good = LastGood { store: store.clone(), left_mesh: until.clone() };
    assert!(last_good.load().await.is_empty());

    let (mut transport, tables, status) = transport();
    let tasks = tokio_util::task::TaskTracker::new();
    tasks.spawn(last_good.clone().persist(tables, status, CancellationToken::new()));
    transport.resume(complete_configuration());
    tokio::time::sleep(WRITE_DELAY * 2).await;
    assert_eq!(last_good.load().await.len(), ResourceType::SUBSCRIBED.len());

    transport.resume(vec![response(ResourceType::Cluster, "43", &[("c", cluster("c", "s"))], &["b"])]);
    tokio::time::sleep(WRITE_DELAY * 2).await;
    let kept = last_good.load().await;
    assert_eq!(revision(&kept), Some(43));
    let Response::Delta(clusters) = &kept[0] else { panic!("not incremental") };
    assert_eq!(clusters.resources.iter().map(|r| r.name.as_str()).collect::<Vec<_>>(), ["a", "c"]);

    // The second change would be collected with those that follow it.
    for (version, name) in [("44", "d"), ("45", "e")] {
        transport.resume(vec![response(ResourceType::Cluster, version, &[(name, cluster(name, "s"))], &[])]);
        tokio::time::sleep(WRITE_DELAY / 100).await; // the paused clock advances once the change has been seen
    }
    until.cancel();
    tokio::task::yield_now().await;
    transport.resume(vec![response(ResourceType::Cluster, "46", &[], &["a", "c"])]);
    tokio::time::sleep(WRITE_DELAY * 2).await;
    let kept = last_good.load().await;
    let Response::Delta(clusters) = &kept[0] else { panic!("not incremental") };
    assert_eq!(clusters.resources.iter().map(|r| r.name.as_str()).collect::<Vec<_>>(), ["a", "c", "d", "e"]);

    LastGood::delete(&store).unwrap();
    store.store(FILE_NAME, b"\x7fnothing of ours").unwrap();
    assert!(last_good.load().await.is_empty(), "a damaged file is ignored");
}
