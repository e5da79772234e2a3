//! Identities of pods with a real API server: reviews of tokens, and the ConfigMap with the root.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, ensure};
use ca::client::{CertificateIssuer as _, PodIssuer, RemoteIssuer, RequestCredential, RequestError};
use ca::identity::{SpiffeId, TrustDomain};
use ca::svid::{Identity, PrivateKey};
use ca::tls::ExpectedIdentities;
use ca::x509::CertificateInfo;
use serde_json::{Value, json};
use tests::istiod::Istiod;
use tests::kubernetes::{ApiServer, until};
use tests::text;
use wire::mesh::workload_service_client::WorkloadServiceClient;
use wire::mesh::{DeregisterRequest, RegisterRequest};

const OBJECTS: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: web}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {serviceAccountName: web, containers: [{name: a, image: a}]}}";

/// Returns a token of the pod `web`, as the kubelet requests it.
async fn token(server: &ApiServer, namespace: &str, audience: &str) -> Result<String> {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "name": "web"});
    let request = json!({"spec": {"audiences": [audience], "boundObjectRef": pod}});
    let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/web/token");
    Ok(text(&server.create(&path, &request).await?, "/status/token").to_owned())
}

async fn request(issuer: &PodIssuer, token: &str) -> Result<Arc<Identity>> {
    std::fs::write(&issuer.token_file, token)?;
    let key = PrivateKey::generate()?;
    let chain = issuer.clone().request(key.request()?.der(), &RequestCredential::Initial, None).await?;
    let issued = CertificateInfo::parse(&chain.leaf)?.not_before + ca::authority::BACK_DATE;
    Ok(Arc::new(Identity::new(chain, key, issued)?))
}

async fn assert_refused(issuer: &PodIssuer, token: &str, reason: &str) -> Result<()> {
    let error = request(issuer, token).await.err();
    let refusal = error.as_ref().and_then(anyhow::Error::downcast_ref);
    ensure!(
        matches!(refusal, Some(RequestError::Refused(text)) if text.contains(reason)),
        "{reason}: {error:?}"
    );
    Ok(())
}

/// Checks that the certificate of a pod does not make it a machine.
async fn assert_is_no_machine(istiod: &Istiod, identity: Arc<Identity>) -> Result<()> {
    let (address, csr) = (istiod.xds.to_string(), PrivateKey::generate()?.request()?);
    let certificate = RequestCredential::Certificate(Arc::clone(&identity));
    let renewed =
        RemoteIssuer::renew_only(vec![address.clone()]).request(csr.der(), &certificate, None).await;
    ensure!(matches!(renewed, Err(RequestError::Refused(_))), "{renewed:?}");

    let control_plane = ExpectedIdentities::one(SpiffeId::control_plane(&TrustDomain::default()));
    let tls = ca::tls::client_config(tokio::sync::watch::channel(identity).1, control_plane, &[b"h2"])?;
    let mut client = WorkloadServiceClient::new(ca::client::connect(&address, tls).await?);
    let registered = client.register(RegisterRequest::default()).await.err();
    for status in [registered, client.deregister(DeregisterRequest::default()).await.err()] {
        ensure!(
            status.as_ref().is_some_and(|status| status.message().contains("a pod cannot")),
            "{status:?}"
        );
    }
    ensure!(istiod.rows("/nodes").await?.is_empty(), "a pod is recorded as a node");
    Ok(())
}

/// Checks that the ConfigMap comes back, and that certificates of others stay in it.
async fn assert_root_is_kept(server: &ApiServer, path: &str, root: &str) -> Result<()> {
    let has = |expected: String| move |map: &Value| text(map, "/data/root-cert.pem") == expected;
    server.remove(path).await?;
    server.wait_for(path, has(root.to_owned())).await?;
    let foreign = rcgen::generate_simple_self_signed(["other".to_owned()])?.cert.pem();
    server.patch(path, &json!({"data": {"root-cert.pem": foreign}})).await?;
    server.wait_for(path, has(format!("{root}{foreign}"))).await.map(drop)
}

async fn start_istiod(folder: &Path, server: &ApiServer) -> Result<Istiod> {
    let sources = folder.join("sources.yaml");
    let cluster = json!({"name": "east", "kubeconfig": server.kubeconfig, "identityNamespaces": ["sh*"]});
    std::fs::write(&sources, json!({"sources": {"kubernetes": [cluster]}}).to_string())?;
    Istiod::start(folder, &["--sources", &sources.display().to_string()]).await
}

#[tokio::test]
async fn a_pod_has_an_identity_for_as_long_as_its_cluster_accepts_its_token() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut server = ApiServer::start(&folder.path().join("api")).await?;
    let istiod = start_istiod(folder.path(), &server).await?;
    for namespace in ["shop", "default"] {
        server.apply_in(namespace, OBJECTS).await?;
    }
    let path = "/api/v1/namespaces/shop/configmaps/istio-ca-root-cert";
    let root = text(&server.wait_for(path, |_| true).await?, "/data/root-cert.pem").to_owned();
    assert_root_is_kept(&server, path, &root).await?;

    let issuer = PodIssuer {
        endpoint: istiod.xds.to_string(),
        token_file: folder.path().join("token"),
        roots_file: folder.path().join("roots"),
        cluster: "east".to_owned(),
        trust_domain: TrustDomain::default(),
    };
    std::fs::write(&issuer.roots_file, &root)?;
    let valid = token(&server, "shop", "istio-ca").await?;
    let identity = request(&issuer, &valid).await?;
    assert_eq!(identity.spiffe_id.as_str(), "spiffe://cluster.local/ns/shop/sa/web");
    assert_is_no_machine(&istiod, identity).await?;

    assert_refused(&issuer, &token(&server, "shop", "vault").await?, "audience").await?;
    assert_refused(&issuer, &token(&server, "default", "istio-ca").await?, "identityNamespaces").await?;
    assert_refused(&issuer, "a.b.c", "is refused").await?;
    let elsewhere = PodIssuer { cluster: "west".to_owned(), ..issuer.clone() };
    let error = request(&elsewhere, &valid).await.err();
    assert!(format!("{error:?}").contains("ISTIO_META_CLUSTER_ID"), "{error:?}");

    // The API server remembers a successful review for some seconds, so this token is a new one.
    let of_deleted = token(&server, "shop", "istio-ca").await?;
    server.remove("/api/v1/namespaces/shop/pods/web").await?;
    until("the token of a deleted pod is refused", || assert_refused(&issuer, &of_deleted, "is refused"))
        .await?;

    server.kill()?;
    let error = request(&issuer, &valid).await.err();
    let is_temporary =
        matches!(error.as_ref().and_then(|e| e.downcast_ref()), Some(RequestError::Unavailable(_)));
    assert!(is_temporary, "{error:?}");
    Ok(())
}
