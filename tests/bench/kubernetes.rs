//! Costs of a Kubernetes cluster with 5,000 services and 50,000 pods for a control plane, and the time until
//! proxies get changes of endpoints.
//!
//! `cargo build --release --bins && cargo bench -p tests --bench kubernetes_scale` runs `istiod` with the API
//! server that `tests/kubernetes/run` installs, and simulated proxies that subscribe to every service. `--
//! SERVICES PROXIES` sets other numbers.

#![expect(clippy::print_stdout, reason = "a benchmark prints its figures")]

use std::time::Duration;

use anyhow::{Context, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};
use tests::istiod::Istiod;
use tests::kubernetes::{ApiServer, until};
use tests::load::percentile;
use tests::proxies::{Proxies, ProxySettings};
use tests::registers::namespace_name;
use tokio::time::Instant;

const PODS_PER_SERVICE: u32 = 10;
const NAMESPACES: u32 = 50;
const NODES: u32 = 500;
const CHANGES_PER_SECOND: u32 = 200;
const CHANGE_SECONDS: u32 = 20;
/// Maximum number of concurrent requests to the API server.
const CONCURRENCY: usize = 32;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let mut numbers = std::env::args().skip(1).filter(|arg| !arg.starts_with("--")).map(|arg| arg.parse());
    let services: u32 = numbers.next().transpose().context("SERVICES")?.unwrap_or(5_000);
    let proxy_count = numbers.next().transpose().context("PROXIES")?.unwrap_or(5).try_into()?;
    let folder = tempfile::Builder::new().prefix("kubernetes-").tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let server = ApiServer::start(&folder.path().join("api")).await?;
    populate(&server, services).await?;

    let file = folder.path().join("sources.yaml");
    let cluster = json!({"name": "east", "kubeconfig": server.kubeconfig, "config": false});
    std::fs::write(&file, json!({"sources": {"kubernetes": [cluster]}}).to_string())?;
    let started = Instant::now();
    let istiod = Istiod::start(folder.path(), &["--sources", &file.display().to_string()]).await?;
    until("istiod has read the cluster", || async {
        let endpoints = istiod.metric("istiod_kubernetes_endpoints", "").await?;
        ensure!(endpoints >= f64::from(services * PODS_PER_SERVICE), "{endpoints} endpoints");
        Ok(())
    })
    .await?;
    println!("initial sync: {:.1?}; {}", started.elapsed(), istiod.usage()?);

    let tokens = vec![istiod.token(&namespace_name(0), "default").await?];
    let proxies =
        Proxies::start(ProxySettings { members: vec![istiod.xds], machine: None, tokens }, proxy_count)
            .await?;
    until("the proxies have all endpoints", || async {
        ensure!((0..services).all(|service| proxies.endpoints(&envoy_cluster(service)).0 >= proxy_count));
        Ok(())
    })
    .await?;
    println!("with {proxy_count} proxies: {}", istiod.usage()?);
    measure_changes(&server, &proxies, proxy_count, services).await?;
    println!("after the changes: {}", istiod.usage()?);
    Ok(())
}

fn namespace(service: u32) -> String {
    format!("team-{}", service % NAMESPACES)
}

fn envoy_cluster(service: u32) -> String {
    format!("outbound|80||s{service}.{}.svc.cluster.local", namespace(service))
}

/// Returns the endpoints of a service, of which the first may not be ready.
fn endpoints(service: u32, is_first_ready: bool) -> Value {
    let endpoint = |number: u32| {
        let address = std::net::Ipv4Addr::from_bits(0x0a80_0001 + service * PODS_PER_SERVICE + number);
        json!({"addresses": [address], "conditions": {"ready": number > 0 || is_first_ready},
            "targetRef": {"kind": "Pod", "name": format!("s{service}-{number}")}})
    };
    (0..PODS_PER_SERVICE).map(endpoint).collect()
}

/// Returns a Service, its pods and its EndpointSlice, each with the path of its collection.
fn objects(service: u32) -> Vec<(String, Value)> {
    let (name, namespace) = (format!("s{service}"), namespace(service));
    let labels = json!({"app": name, "version": "v1", "pod-template-hash": "5d8f7c9b64",
        "security.istio.io/tlsMode": "istio", "service.istio.io/canonical-name": name,
        "service.istio.io/canonical-revision": "v1"});
    let pod = |number: u32| {
        let node = format!("node-{}", (service * PODS_PER_SERVICE + number) % NODES);
        let container =
            json!({"name": "web", "image": "localhost/web:test", "ports": [{"containerPort": 8080}]});
        let pod = json!({"metadata": {"name": format!("{name}-{number}"), "labels": labels},
            "spec": {"nodeName": node, "serviceAccountName": name, "containers": [container]}});
        (format!("/api/v1/namespaces/{namespace}/pods"), pod)
    };
    let spec =
        json!({"selector": {"app": name}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]});
    let slice = json!({"metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}], "endpoints": endpoints(service, true)});
    let others = [
        (
            format!("/api/v1/namespaces/{namespace}/services"),
            json!({"metadata": {"name": name}, "spec": spec}),
        ),
        (format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"), slice),
    ];
    (0..PODS_PER_SERVICE).map(pod).chain(others).collect()
}

async fn populate(server: &ApiServer, services: u32) -> anyhow::Result<()> {
    println!("creating {services} services and {} pods", services * PODS_PER_SERVICE);
    for number in 0..NAMESPACES {
        server.create("/api/v1/namespaces", &json!({"metadata": {"name": namespace(number)}})).await?;
    }
    let node = |number: u32| {
        let labels = json!({"topology.kubernetes.io/region": "eu", "topology.kubernetes.io/zone": format!("zone-{}", number % 3)});
        (
            "/api/v1/nodes".to_owned(),
            json!({"metadata": {"name": format!("node-{number}"), "labels": labels}}),
        )
    };
    let all = futures::stream::iter((0..NODES).map(node).chain((0..services).flat_map(objects)));
    let create =
        |(path, object): (String, Value)| async move { server.create(&path, &object).await.map(drop) };
    all.map(create).buffer_unordered(CONCURRENCY).try_collect().await
}

/// Changes one endpoint each of different services at a constant rate. Measures from the time at which a
/// request to the API server is due until the last proxy has acknowledged the change.
async fn measure_changes(
    server: &ApiServer,
    proxies: &Proxies,
    proxy_count: usize,
    services: u32,
) -> anyhow::Result<()> {
    let start = Instant::now();
    let change = |service: u32| async move {
        let due = start + Duration::from_secs(1) * service / CHANGES_PER_SECOND;
        tokio::time::sleep_until(due).await;
        let (before, _) = proxies.endpoints(&envoy_cluster(service));
        let path =
            format!("/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices/s{service}", namespace(service));
        server.patch(&path, &json!({"endpoints": endpoints(service, false)})).await?;
        anyhow::Ok((service, before, due, due.elapsed()))
    };
    let changes = futures::stream::iter(0..services.min(CHANGES_PER_SECOND * CHANGE_SECONDS));
    let changes: Vec<_> = changes.map(change).buffer_unordered(CONCURRENCY).try_collect().await?;
    println!("{} changes in {:.1?}", changes.len(), start.elapsed());
    let (mut stored, mut acknowledged) = (Vec::new(), Vec::new());
    for (service, before, due, took) in changes {
        let last = until("all proxies have acknowledged a change", || async {
            let (count, last) = proxies.endpoints(&envoy_cluster(service));
            last.filter(|_| count >= before + proxy_count).context("too few acknowledgements")
        });
        acknowledged.push(last.await?.duration_since(due));
        stored.push(took);
    }
    for (step, latencies) in
        [("answered by the API server", stored), ("acknowledged by all proxies", acknowledged)]
    {
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|share| percentile(&latencies, share));
        println!("{step}: p50 {p50:.1?}, p99 {p99:.1?}, maximum {max:.1?}");
    }
    Ok(())
}
