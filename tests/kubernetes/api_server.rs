//! API server without a node, on which other tests rely.

use anyhow::ensure;
use tests::kubernetes::ApiServer;

#[tokio::test]
async fn the_api_server_keeps_its_objects_until_an_older_copy_is_restored() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let mut server = ApiServer::start(folder.path()).await?;
    let map = |name: &str| format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}");
    let path = |name: &str| format!("/api/v1/namespaces/default/configmaps/{name}");
    server.wait_for("/api/v1/namespaces/default", |_| true).await?;
    server.apply(&map("old")).await?;
    server.kill()?;
    server.save("before")?;
    server.restart().await?;
    server.apply(&map("new")).await?;
    server.kill()?;
    server.restore("before")?;
    server.restart().await?;
    ensure!(server.find(&path("old")).await?.is_some());
    ensure!(server.find(&path("new")).await?.is_none());
    Ok(())
}
