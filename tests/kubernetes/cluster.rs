//! Test cluster and images, on which other tests rely.

use anyhow::ensure;
use tests::kubernetes::{Kubernetes, NODE, until, web};
use tests::text;

#[tokio::test]
async fn pods_reach_services_and_the_node() -> anyhow::Result<()> {
    let body = async |cluster: Kubernetes| -> anyhow::Result<()> {
        let namespace = cluster.namespace("cluster", &[]).await?;
        namespace.apply(&web("a", "v1", 1)).await?;
        let pod = namespace.ready_pod("app=a").await?;
        let call = || async { namespace.call(&pod.name, "http://a/x", &[("x-user", "b")]).await?.echo() };
        let echo = until("the service", call).await?;
        ensure!((text(&echo, "/pod"), text(&echo, "/headers/x-user")) == (pod.name.as_str(), "b"), "{echo}");
        ensure!(cluster.http((pod.ip, 8080).into(), "a", "/status/418", &[]).await?.status == 418);

        let report = namespace.load(&pod.name, "http://a/", 20, 1).await?.finish().await?;
        ensure!(report.failed == 0 && report.versions.get("v1") == Some(&report.sent), "{report:?}");
        ensure!(namespace.logs(&pod.name, "web").await?.contains("listening on :8080"));

        let listener = tokio::net::TcpListener::bind((NODE, 0)).await?;
        let connect = format!("nc {NODE} {}; exit 3", listener.local_addr()?.port());
        let command = ["sh", "-c", &connect];
        let accept = async { tokio::time::timeout(tests::TIMEOUT, listener.accept()).await??.0.peer_addr() };
        let (ran, from) = tokio::join!(namespace.exec(&pod.name, "web", &command), accept);
        ensure!(ran?.0 == 3 && from?.ip() == pod.ip);
        Ok(())
    };
    Kubernetes::shared().await?.run_in_network(body).await
}

#[tokio::test]
async fn the_agent_image_has_its_tools() -> anyhow::Result<()> {
    let cluster = Kubernetes::shared().await?;
    let namespace = cluster.namespace("image", &[]).await?;
    let pod = "
apiVersion: v1
kind: Pod
metadata: {name: tools}
spec:
  restartPolicy: Never
  initContainers:
    - name: nft
      image: localhost/istio-agent:test
      command: [nft, 'add table inet a; add chain inet a b; add rule inet a b meta l4proto {tcp, udp} accept']
      securityContext: {runAsUser: 0, readOnlyRootFilesystem: true, capabilities: {add: [NET_ADMIN]}}
  containers:
    - name: agent
      image: localhost/istio-agent:test
      args: [--version]
      securityContext: {runAsNonRoot: true, readOnlyRootFilesystem: true}
";
    namespace.apply(pod).await?;
    let has_ended = |pod: &_| matches!(text(pod, "/status/phase"), "Succeeded" | "Failed");
    let ended = async {
        let pod = cluster.wait_for(&namespace.path("pods/tools"), has_ended).await?;
        ensure!(text(&pod, "/status/phase") == "Succeeded");
        Ok(())
    };
    namespace.explain(ended.await).await
}
