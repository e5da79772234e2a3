//! A service with instances in a pod, in Consul and on a machine. The control plane runs outside the cluster.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tests::cluster::{Cluster, Member};
use tests::consul::real::{Consul, client};
use tests::echo::Echo;
use tests::kubernetes::{Kubernetes, NODE, Namespace, until, web};
use tests::program::{Program, program_path};
use tests::workload::WorkloadSpec;
use tests::{TIMEOUT, http, text};
use tokio::net::UdpSocket;

/// Address of the DNS server of the machine's agent.
const MACHINE_DNS: &str = "127.0.0.1:15053";

const POLICIES: &str = "
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default}
spec: {mtls: {mode: STRICT}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec: {host: web, trafficPolicy: {loadBalancer: {simple: ROUND_ROBIN}}}
";

/// Starts an application and registers it as the Consul service `web`.
async fn register_in_consul(consul: &Consul) -> Result<Echo> {
    let echo = Echo::start_on("consul", TcpListener::bind((NODE, 0))?)?;
    let instance = json!({"Node": "legacy", "Address": NODE,
        "Service": {"Service": "web", "Port": echo.address.port(), "Meta": {"protocol": "http"}}});
    let body = instance.to_string().into_bytes();
    let answer =
        client(consul.address, "")?.send(0, ::http::Method::PUT, "/v1/catalog/register", body).await?;
    ensure!(answer.status == 200, "{}", answer.reason());
    Ok(echo)
}

/// Starts an application, and an agent that makes it a machine with the label `app: web`.
async fn join_machine(member: &Member, namespace: &str, folder: &Path) -> Result<(Echo, Program)> {
    let echo = Echo::start("machine").await?;
    let request = json!({"namespace": namespace, "serviceAccount": "web", "ttlSeconds": 600, "uses": 1});
    let token: Value =
        member.admin_endpoint()?.call("POST", "/api/v1/tokens", Some(&request)).await?.json()?;
    let spec = WorkloadSpec {
        forward: [(8080, echo.address)].into(),
        ..WorkloadSpec::server("web", "v0", echo.address)
    };
    let flags = [
        "--loopback-block",
        "127.240.16.0/20",
        "--dns",
        MACHINE_DNS,
        "--workers",
        "1",
        "--token",
        text(&token, "/token"),
    ];
    let mut args = vec!["run".to_owned()];
    args.extend(spec.agent_flags(&folder.join("machine"), NODE).into_iter().chain(flags.map(str::to_owned)));
    Ok((echo, Program::start(&program_path("istio-agent")?, folder, "machine", &args)?))
}

/// Asks the machine's agent for the IPv4 address of a host.
async fn resolve_on_machine(host: &str) -> Result<Ipv4Addr> {
    let mut query = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in host.split('.') {
        query.push(label.len().try_into()?);
        query.extend(label.bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    let (socket, mut answer) = (UdpSocket::bind("127.0.0.1:0").await?, Vec::with_capacity(512));
    socket.connect(MACHINE_DNS).await?;
    socket.send(&query).await?;
    tokio::time::timeout(TIMEOUT, socket.recv_buf(&mut answer)).await??;
    let records = answer.get(query.len()..).unwrap_or_default();
    Ok(Ipv4Addr::from(*records.last_chunk::<4>().with_context(|| format!("{host} has no address"))?))
}

/// Sends requests and counts them by the application that has answered. Fails if one fails.
async fn distribution(count: u32, call: impl AsyncFn() -> Result<Value>) -> Result<Vec<(String, u32)>> {
    let mut counts: BTreeMap<String, u32> = BTreeMap::new();
    for _ in 0..count {
        *counts.entry(text(&call().await?, "/name").to_owned()).or_default() += 1;
    }
    Ok(counts.into_iter().collect())
}

async fn wait_for_thirds(call: impl AsyncFn() -> Result<Value>) -> Result<()> {
    until("each instance gets a third of the requests", || async {
        let found = distribution(30, &call).await?;
        ensure!(found == ["consul", "machine", "web"].map(|name| (name.to_owned(), 10)), "{found:?}");
        Ok(())
    })
    .await
}

async fn start_pods(cluster: &Kubernetes) -> Result<Namespace> {
    let address = format!("global.remotePilotAddress={NODE}");
    let values = [
        "profile=remote",
        &address,
        "global.configCluster=true",
        "global.multiCluster.clusterName=east",
        "global.hub=localhost",
        "global.tag=test",
    ];
    let mut args = vec!["install", "-y"];
    args.extend(values.into_iter().flat_map(|value| ["--set", value]));
    cluster.istioctl_ok(&args).await?;
    let namespace = cluster.namespace("shop", &[("istio-injection", "enabled")]).await?;
    for yaml in [POLICIES, &web("web", "v1", 1), &web("client", "v1", 1)] {
        namespace.apply(yaml).await?;
    }
    let annotations = json!({"mesh.istio.io/consul-host": "web.service.consul"});
    cluster
        .patch(&namespace.path("services/web"), &json!({"metadata": {"annotations": annotations}}))
        .await?;
    Ok(namespace)
}

/// Stops a process until this is dropped.
struct Paused(Pid);

impl Drop for Paused {
    fn drop(&mut self) {
        kill(self.0, Signal::SIGCONT).unwrap_or_default();
    }
}

async fn check(cluster: Kubernetes) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let consul = Consul::start(folder.path()).await?;
    let sources = json!({"kubernetes": [{"name": "east", "kubeconfig": cluster.kubeconfig}],
        "consul": {"addresses": [format!("http://{}", consul.address)]}});
    let settings = format!("sources: {sources}\nwebhooks: {{address: '{NODE}:15017'}}\n");
    let control_plane = Cluster::start_alone(folder.path(), NODE, &settings).await?;
    let member = control_plane.member(0)?;
    let namespace = Box::pin(start_pods(&cluster)).await?;
    let in_consul = register_in_consul(&consul).await?;
    let _machine = join_machine(member, &namespace.name, folder.path()).await?;

    let pod = namespace.ready_pod("app=client").await?.name;
    wait_for_thirds(async || namespace.call(&pod, "http://web/", &[]).await?.echo()).await?;
    let by_consul_name = format!("http://web.service.consul:{}/", in_consul.address.port());
    assert_eq!(text(&namespace.call(&pod, &by_consul_name, &[]).await?.echo()?, "/name"), "consul");
    let host = format!("web.{}.svc.cluster.local", namespace.name);
    let address =
        SocketAddr::from((until("the name of the Service", || resolve_on_machine(&host)).await?, 80));
    let from_machine = async || {
        let answer = http::get(address, &host, "/", &[]).await?;
        ensure!(answer.status == 200, "{}: {}", answer.status, answer.text());
        answer.json()
    };
    wait_for_thirds(from_machine).await?;

    // Two registries stop, and then an instance, of which nothing can inform the mesh.
    drop(consul);
    let api_server = Paused(Pid::from_raw(cluster.pid().try_into()?));
    kill(api_server.0, Signal::SIGSTOP)?;
    until("both sources fail", || async {
        let rows: Vec<Value> = serde_json::from_str(&member.istioctl(&["sources", "-o", "json"])?)?;
        ensure!(rows.iter().map(|row| text(row, "/state")).eq(["failing"; 2]), "{rows:?}");
        Ok(())
    })
    .await?;
    assert_eq!(distribution(30, from_machine).await?.len(), 3);
    let closed = in_consul.address;
    drop(in_consul);
    until("the instance has stopped", || async {
        tokio::net::TcpStream::connect(closed).await.err().context("it accepts connections")
    })
    .await?;
    let names: Vec<_> = distribution(90, from_machine).await?.into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["machine", "web"]);
    Ok(())
}

#[tokio::test]
async fn pod_consul_and_machine_share_the_requests_of_a_service_also_without_two_registries() -> Result<()> {
    Kubernetes::start().await?.run_in_network(async |cluster| Box::pin(check(cluster)).await).await
}
