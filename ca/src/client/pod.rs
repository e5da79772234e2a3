//! Certificates of a pod, in exchange for its service account token.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls_pki_types::CertificateSigningRequestDer;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use zeroize::Zeroizing;

use super::issuer::{
    CertificateIssuer, RequestCredential, RequestError, anonymous_tls, connect, create_certificate,
};
use crate::identity::TrustDomain;
use crate::service::CLUSTER_METADATA;
use crate::svid::Chain;
use crate::tls::TrustAnchors;
use crate::x509;

/// Certificate service for a pod. Both files are read for every request, because the kubelet replaces them.
#[derive(Debug, Clone)]
pub struct PodIssuer {
    /// Address of the control plane, `host:port`.
    pub endpoint: String,
    /// File with the projected service account token.
    pub token_file: PathBuf,
    /// File with the roots by which the control plane is verified.
    pub roots_file: PathBuf,
    /// Name of the pod's cluster.
    pub cluster: String,
    pub trust_domain: TrustDomain,
}

impl PodIssuer {
    /// Reads the files. Blocks.
    fn credentials(&self) -> Result<(Arc<ClientConfig>, MetadataMap), RequestError> {
        let unusable = |file: &Path, error: &dyn std::fmt::Display| {
            RequestError::Refused(format!("cannot use {}: {error}", file.display()))
        };
        let roots = std::fs::read(&self.roots_file).map_err(|e| unusable(&self.roots_file, &e))?;
        let roots = x509::certificates_from_pem(&roots).map_err(|e| unusable(&self.roots_file, &e))?;
        let anchors = TrustAnchors::new(&roots).map_err(|e| unusable(&self.roots_file, &e))?;
        let tls = anonymous_tls(Arc::new(anchors), &self.trust_domain);
        let tls = tls.map_err(|e| unusable(&self.roots_file, &e))?;

        let token = std::fs::read_to_string(&self.token_file).map_err(|e| unusable(&self.token_file, &e))?;
        let token = Zeroizing::new(token);
        let header = AsciiMetadataValue::try_from(format!("Bearer {}", token.trim()));
        let mut header = header.map_err(|e| unusable(&self.token_file, &e))?;
        header.set_sensitive(true);
        let cluster = AsciiMetadataValue::try_from(self.cluster.as_str())
            .map_err(|_| RequestError::Refused(format!("`{}` is not a cluster name", self.cluster)))?;
        let mut metadata = MetadataMap::new();
        metadata.insert("authorization", header);
        metadata.insert(CLUSTER_METADATA, cluster);
        Ok((tls, metadata))
    }
}

impl CertificateIssuer for PodIssuer {
    async fn request(
        &mut self,
        csr: &CertificateSigningRequestDer<'static>,
        _: &RequestCredential,
        lifetime: Option<Duration>,
    ) -> Result<Chain, RequestError> {
        let issuer = self.clone();
        let credentials = tokio::task::spawn_blocking(move || issuer.credentials()).await;
        let (tls, metadata) = credentials.map_err(|e| RequestError::Unavailable(e.to_string()))??;
        // An unknown root is not final: the file follows its ConfigMap with a delay.
        let channel = connect(&self.endpoint, tls).await.map_err(|e| RequestError::Unavailable(e.into()))?;
        create_certificate(&self.endpoint, channel, metadata, csr, lifetime).await
    }

    fn can_join(&self) -> bool {
        true
    }
}
