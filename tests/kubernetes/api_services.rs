//! Services in the mesh while their API server fails, and clusters from remote secrets.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tests::istiod::Istiod;
use tests::kubernetes::{ApiServer, until};
use tests::text;

const BINDING: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: mesh}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: mesh, namespace: default}]
";

const OUTSIDE: &str = "
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: outside}
spec: {hosts: [outside.example.com], ports: [{number: 80, name: http, protocol: HTTP}]}
";

/// Creates a namespace with services that have one pod each.
async fn add_services(server: &ApiServer, namespace: &str, names: &[&str]) -> anyhow::Result<()> {
    server.apply(&format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {namespace}}}}}")).await?;
    for name in names {
        let objects = format!(
            "
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec: {{containers: [{{name: web, image: localhost/web}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{ports: [{{name: http, port: 80}}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: {name}, labels: {{kubernetes.io/service-name: {name}}}}}
addressType: IPv4
ports: [{{name: http, port: 8080}}]
endpoints: [{{addresses: [192.0.2.1], targetRef: {{kind: Pod, name: {name}}}}}]
"
        );
        server.apply_in(namespace, &objects).await?;
    }
    Ok(())
}

/// Returns a kubeconfig with a new token of the service account `mesh`.
async fn credentials(server: &ApiServer) -> anyhow::Result<String> {
    server.apply("{apiVersion: v1, kind: ServiceAccount, metadata: {name: mesh}}").await?;
    server.apply(BINDING).await?;
    let path = "/api/v1/namespaces/default/serviceaccounts/mesh/token";
    let issued = server.create(path, &json!({"spec": {}})).await?;
    let mut kubeconfig: Value = serde_saphyr::from_str(&std::fs::read_to_string(&server.kubeconfig)?)?;
    *kubeconfig.pointer_mut("/users/0/user").context("no user")? =
        json!({"token": text(&issued, "/status/token")});
    Ok(kubeconfig.to_string())
}

async fn start_istiod(folder: &Path, cluster: Value) -> anyhow::Result<Istiod> {
    let file = folder.join("sources.yaml");
    std::fs::write(&file, json!({"sources": {"kubernetes": [cluster]}}).to_string())?;
    Istiod::start(folder, &["--sources", &file.display().to_string()]).await
}

/// Waits until a cluster has a state, and a message with all of `words`.
async fn wait_for_status(istiod: &Istiod, cluster: &str, state: &str, words: &[&str]) -> anyhow::Result<()> {
    until("the status of the cluster", || async {
        let rows = istiod.rows("/sources").await?;
        let row = rows
            .iter()
            .find(|row| text(row, "/name") == format!("kubernetes/{cluster}"))
            .context("no row")?;
        let has_words = words.iter().all(|word| text(row, "/message").contains(word));
        ensure!(text(row, "/state") == state && has_words, "{row} instead of {state} {words:?}");
        Ok(())
    })
    .await
}

/// Returns the first labels of the hosts, each with its number of endpoints.
async fn services(istiod: &Istiod) -> anyhow::Result<String> {
    let describe = |row: &Value| {
        let (name, _) = text(row, "/hostname").split_once('.')?;
        (name != "kubernetes").then(|| format!("{name}:{}", row.get("endpoints").unwrap_or(&Value::Null)))
    };
    let all: BTreeSet<String> = istiod.rows("/services").await?.iter().filter_map(describe).collect();
    Ok(Vec::from_iter(all).join(" "))
}

async fn wait_for_services(istiod: &Istiod, expected: &str) -> anyhow::Result<()> {
    until("the services of the mesh", || async {
        let found = services(istiod).await?;
        ensure!(found == expected, "{found} instead of {expected}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn failures_of_the_api_server_remove_nothing_else_and_show_in_the_status() -> anyhow::Result<()> {
    const AT_FIRST: &str = "a:1 b:1 c:1 outside:0";
    const LATER: &str = "a:1 b:1 c:1 d:1 e:1 outside:0";
    let folder = tempfile::tempdir()?;
    let mut server = ApiServer::start_with_controllers(&folder.path().join("api"), &["namespace"]).await?;
    add_services(&server, "shop", &["a", "b"]).await?;
    add_services(&server, "bank", &["c"]).await?;
    let kubeconfig = folder.path().join("kubeconfig");
    let first_credentials = credentials(&server).await?;
    std::fs::write(&kubeconfig, &first_credentials)?;
    let cluster = json!({"name": "east", "kubeconfig": kubeconfig, "config": false, "hold": "1h"});
    let mut istiod = start_istiod(folder.path(), cluster).await?;
    istiod.apply(OUTSIDE).await?;
    wait_for_services(&istiod, AT_FIRST).await?;
    wait_for_status(&istiod, "east", "synced", &[]).await?;

    // The API server is killed, and istiod restarts meanwhile.
    server.kill()?;
    server.save("backup")?;
    istiod.kill()?;
    istiod.restart().await?;
    wait_for_status(&istiod, "east", "failing", &["refused"]).await?;
    assert_eq!(services(&istiod).await?, AT_FIRST);
    server.restart().await?;
    add_services(&server, "late", &["d", "e"]).await?;
    wait_for_services(&istiod, LATER).await?;
    // More writes than a starting API server makes, so that the backup has an older resource version.
    for count in 0..200 {
        server
            .patch(
                "/api/v1/namespaces/late",
                &json!({"metadata": {"annotations": {"count": count.to_string()}}}),
            )
            .await?;
    }

    // Credentials lose their permissions, become invalid, and are replaced.
    server.delete(BINDING).await?;
    wait_for_status(&istiod, "east", "failing", &["403"]).await?;
    std::fs::write(&kubeconfig, first_credentials.replace("\"token\":\"", "\"token\":\"revoked"))?;
    wait_for_status(&istiod, "east", "failing", &["401"]).await?;
    assert_eq!(services(&istiod).await?, LATER);
    std::fs::write(&kubeconfig, credentials(&server).await?)?;
    wait_for_status(&istiod, "east", "synced", &[]).await?;

    // The backup lacks the namespace `late`.
    server.kill()?;
    server.restore("backup")?;
    server.restart().await?;
    wait_for_status(&istiod, "east", "holding", &["2 services vanished", "restored"]).await?;
    assert_eq!(services(&istiod).await?, LATER);
    assert_eq!(istiod.metric("istiod_kubernetes_held_services", "east").await?, 2.0);
    add_services(&server, "late", &["d", "e"]).await?;
    wait_for_status(&istiod, "east", "synced", &[]).await?;

    server.remove("/api/v1/namespaces/shop").await?;
    wait_for_services(&istiod, "c:1 d:1 e:1 outside:0").await
}

#[tokio::test]
async fn a_remote_secret_adds_a_cluster_until_it_is_deleted() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let server = ApiServer::start(&folder.path().join("api")).await?;
    add_services(&server, "istio-system", &["a"]).await?;
    let istiod =
        start_istiod(folder.path(), json!({"name": "east", "kubeconfig": server.kubeconfig})).await?;
    wait_for_services(&istiod, "a:1").await?;

    // The same API server plays the second cluster.
    let secrets = "/api/v1/namespaces/istio-system/secrets";
    let metadata = json!({"name": "west", "labels": {"istio/multiCluster": "true"}});
    server
        .create(secrets, &json!({"metadata": metadata, "stringData": {"west": credentials(&server).await?}}))
        .await?;
    wait_for_services(&istiod, "a:2").await?;
    server.remove(&format!("{secrets}/west")).await?;
    wait_for_services(&istiod, "a:1").await
}
