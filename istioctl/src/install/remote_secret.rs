//! Secret with which a control plane reaches a cluster, in Istio's format.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::cli::install::RemoteSecret;
use crate::kubernetes::{Cluster, DEFAULT_NAMESPACE, DEFAULT_REVISION, name_in_revision, secret_text, text};
use crate::output::write_stderr;

/// Time limit for Kubernetes to issue the token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(30);

/// Makes a token for the service account of an installation, and returns the Secret with a kubeconfig for it.
pub(super) async fn create(cluster: &Cluster, args: &RemoteSecret) -> anyhow::Result<Value> {
    let namespace = args.target.istio_namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let revision = args.target.revision.as_deref().unwrap_or(DEFAULT_REVISION);
    let path = format!("/api/v1/namespaces/{namespace}");
    let account = name_in_revision("istio-reader-service-account", revision);
    let account = args.service_account.as_ref().unwrap_or(&account);
    ensure!(
        cluster.get(&format!("{path}/serviceaccounts/{account}")).await?.is_some(),
        "service account {namespace}/{account} does not exist; run `istioctl install --set profile=remote` in this \
         cluster first, or check --context, --istio-namespace and --revision"
    );
    let injector = format!("{path}/configmaps/{}", name_in_revision("istio-sidecar-injector", revision));
    let injector = cluster.get(&injector).await?.unwrap_or_default();
    let values: Value = serde_json::from_str(text(&injector, "/data/values")).unwrap_or_default();
    let installed = text(&values, "/global/multiCluster/clusterName");
    let name = args.name.as_deref().unwrap_or(installed);
    ensure!(
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)),
        "--name needs the name of the cluster, of letters, digits, `-`, `_` and `.`"
    );
    ensure!(
        installed.is_empty() || installed == name,
        "--name is {name}, but the installation in this cluster has global.multiCluster.clusterName={installed}"
    );
    let server = server(cluster, args.api_server.as_deref())?;
    let token = token(cluster, &path, account).await?;
    let mut endpoint = serde_json::Map::from_iter([("server".to_owned(), server.into())]);
    endpoint.extend(
        roots(cluster).map(|pem| ("certificate-authority-data".to_owned(), STANDARD.encode(pem).into())),
    );
    endpoint.extend(
        cluster.config.tls_server_name.clone().map(|name| ("tls-server-name".to_owned(), name.into())),
    );
    if cluster.config.accept_invalid_certs {
        // The check is not switched off for the control plane.
        endpoint.insert("certificate-authority-data".to_owned(), text(&token, "/data/ca.crt").into());
    }
    let kubeconfig = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": name,
        "clusters": [{"name": name, "cluster": endpoint}],
        "users": [{"name": name, "user": {"token": secret_text(&token, "token")}}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
    });
    Ok(json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": {
            "name": format!("istio-remote-secret-{}", name.to_lowercase().replace('_', "-")),
            "namespace": args.namespace.as_deref().unwrap_or(namespace),
            "labels": {"istio/multiCluster": "true"},
            "annotations": {"networking.istio.io/cluster": name},
        },
        "stringData": {name: serde_saphyr::to_string(&kubeconfig)?},
    }))
}

/// Returns the URL of the API server for the control plane.
fn server(cluster: &Cluster, given: Option<&str>) -> anyhow::Result<String> {
    let url = match given {
        Some(given) => given.parse().ok().filter(|url: &http::Uri| url.scheme_str() == Some("https")),
        None => Some(cluster.config.cluster_url.clone()),
    };
    let url = url.context("--api-server: write https://HOST:PORT")?;
    if url.host().is_some_and(|host| host == "localhost" || host == "[::1]" || host.starts_with("127.")) {
        write_stderr(&format!(
            "warning: other machines cannot reach {url}; set another address with --api-server"
        ));
    }
    Ok(url.to_string().trim_end_matches('/').to_owned())
}

/// Returns the authorities of the API server that the kubeconfig names, as PEM.
fn roots(cluster: &Cluster) -> Option<String> {
    let pem = |der: &Vec<u8>| {
        let encoded = STANDARD.encode(der);
        let lines: Vec<_> = encoded.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
    };
    let from_file = || std::fs::read_to_string(cluster.config.root_cert_file.as_ref()?).ok();
    cluster.config.root_cert.as_ref().map(|roots| roots.iter().map(pem).collect()).or_else(from_file)
}

/// Returns the Secret with a token that lasts as long as the Secret and the account.
async fn token(cluster: &Cluster, namespace: &str, account: &str) -> anyhow::Result<Value> {
    let name = format!("{account}-istio-remote-secret-token");
    let path = format!("{namespace}/secrets/{name}");
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": account}},
    });
    let mut secret = cluster.apply(&path, &secret, false).await?;
    let start = tokio::time::Instant::now();
    while secret_text(&secret, "token").is_none() {
        if start.elapsed() > TOKEN_TIMEOUT {
            bail!("Kubernetes has put no token into Secret {name} within {TOKEN_TIMEOUT:?}");
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
        secret = cluster.get(&path).await?.unwrap_or_default();
    }
    Ok(secret)
}
