//! Selection of the control plane that a command calls.

use anyhow::Context;
use ca::tls::TrustAnchors;

use crate::cli::{DEFAULT_SERVER, Server};
use crate::client::Client;
use crate::kubernetes::{
    Cluster, DEFAULT_NAMESPACE, DEFAULT_REVISION, has_condition, name_in_revision, secret_text, text,
};

/// Port of the admin API on the loopback address of a member's pod.
const ADMIN_PORT: u16 = 15080;

/// Creates the client of the admin API, which may be that of a control plane in a cluster.
///
/// # Errors
///
/// The flags are invalid, or the cluster has no such control plane.
pub(crate) async fn client(server: &Server) -> anyhow::Result<Client> {
    let Some((namespace, revision)) = installation(server) else { return Client::new(server) };
    let cluster = Cluster::connect(&server.kubeconfig).await?;
    let path = format!("/api/v1/namespaces/{namespace}");
    let mut pods =
        cluster.list(&format!("{path}/pods"), &format!("app=istiod,istio.io/rev={revision}")).await?;
    // A member without a quorum is not ready, but still tells about its state.
    pods.retain(|pod| text(pod, "/status/phase") == "Running");
    pods.sort_by_key(|pod| {
        (pod.pointer("/metadata/deletionTimestamp").is_some(), !has_condition(pod, "Ready"))
    });
    let pod = pods.first().with_context(|| {
        format!(
            "no control plane of revision {revision} runs in namespace {namespace}; \
             select one with --server kubernetes://NAMESPACE/REVISION"
        )
    })?;
    let mut server = server.clone();
    let has_token = server.token.is_some() || server.token_file.is_some();
    let pem = if has_token {
        // Operators with a token of their own may not be allowed to read Secrets.
        let roots = cluster.get(&format!("{path}/configmaps/istio-ca-root-cert")).await?;
        roots.map(|roots| text(&roots, "/data/root-cert.pem").to_owned())
    } else {
        let name = format!("{}-admin", name_in_revision("istiod", revision));
        let secret = cluster
            .get(&format!("{path}/secrets/{name}"))
            .await
            .context("without --token, the Secret of the operator is needed")?;
        let secret = secret
            .with_context(|| format!("the control plane has not made Secret {namespace}/{name} yet"))?;
        server.token = secret_text(&secret, "token");
        secret_text(&secret, "ca.crt")
    };
    let roots = pem.map(|pem| TrustAnchors::from_pem(pem.as_bytes())).transpose()?;
    let pod = text(pod, "/metadata/name");
    server.server = format!("https://{pod}.{namespace}:{ADMIN_PORT}");
    Client::with_tunnel(&server, roots, Some(cluster.tunnel(namespace, pod, ADMIN_PORT)))
}

/// Returns namespace and revision, if the flags select a control plane in a cluster.
fn installation(server: &Server) -> Option<(&str, &str)> {
    let selects_cluster = server.kubeconfig.kubeconfig.is_some() || server.kubeconfig.context.is_some();
    let rest = match server.server.as_str() {
        "kubernetes" => "",
        DEFAULT_SERVER if selects_cluster => "",
        other => other.strip_prefix("kubernetes://")?,
    };
    let (namespace, revision) = rest.split_once('/').unwrap_or((rest, ""));
    Some((
        if namespace.is_empty() { DEFAULT_NAMESPACE } else { namespace },
        if revision.is_empty() { DEFAULT_REVISION } else { revision },
    ))
}
