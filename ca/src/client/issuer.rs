//! Issuers of certificates: a certificate service over the network, or the authority in the same process.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustls::{CertificateError, ClientConfig};
use rustls_pki_types::{CertificateSigningRequestDer, ServerName};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tonic::metadata::{BinaryMetadataValue, MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Status};

use crate::authn::{Hash, JoinToken};
use crate::authority::{Authority, Serial, SignError};
use crate::identity::{SpiffeId, TrustDomain};
use crate::renewal::Clock;
use crate::service::EXPIRED_CERTIFICATE_METADATA;
use crate::service::pb::IstioCertificateRequest;
use crate::service::pb::istio_certificate_service_client::IstioCertificateServiceClient;
use crate::svid::{Chain, Identity};
use crate::tls::verify::FingerprintVerifier;
use crate::tls::{
    self, ClientTls, ExpectedIdentities, LocalCertificate, MinVersion, PeerVerification, Trust, TrustAnchors,
};
use crate::x509;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Server name (SNI) in handshakes. The server is verified by its SPIFFE identity, not by this name.
const SERVER_NAME: &str = "istiod.istio-system.svc";

/// Credential of a certificate request.
#[derive(Debug, Clone)]
pub enum RequestCredential {
    /// The join token, or whatever else the workload was given to join with.
    Initial,
    /// The current certificate.
    Certificate(Arc<Identity>),
    /// An expired certificate. The request must be for the key of that certificate.
    Expired(Arc<Identity>),
}

/// The reason why a request did not lead to a certificate.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The authority refused the request, and would refuse it again with the same credential.
    #[error("the certificate request was refused: {0}")]
    Refused(String),
    /// The authority could not be reached, or could not decide. A retry may succeed.
    #[error("the certificate service is unavailable: {0}")]
    Unavailable(String),
}

/// Issuer of certificates.
pub trait CertificateIssuer: Send + 'static {
    /// Requests a certificate. The same request may be repeated.
    fn request(
        &mut self,
        csr: &CertificateSigningRequestDer<'static>,
        presented: &RequestCredential,
        lifetime: Option<Duration>,
    ) -> impl Future<Output = Result<Chain, RequestError>> + Send;

    /// Returns true if there is a credential to join with when the identity is lost.
    fn can_join(&self) -> bool;
}

/// Creates the TLS configuration for a control plane of which only the fingerprint of the root is known, from
/// a join token.
///
/// The server's chain must contain the root with this SHA-256 and lead to it, and its identity must be that
/// of the control plane.
pub fn bootstrap_tls(root_sha256: Hash, domain: &TrustDomain) -> Result<Arc<ClientConfig>, rustls::Error> {
    let verifier = FingerprintVerifier::new(root_sha256, SpiffeId::control_plane(domain));
    let tls = ClientTls {
        own: LocalCertificate::Nothing,
        verify: PeerVerification::Nothing,
        alpn: vec![b"h2".to_vec()],
        min_version: MinVersion::Tls12,
    };
    tls.build_with(Arc::new(verifier))
}

/// Certificate service over the network. The first request has a join token, later ones the current
/// certificate.
#[derive(Debug)]
pub struct RemoteIssuer {
    endpoints: watch::Receiver<Vec<String>>,
    token: Option<JoinToken>,
    next: usize,
}

impl RemoteIssuer {
    /// Creates an issuer that joins with a token, at the addresses in the token.
    #[must_use]
    pub fn with_token(token: JoinToken) -> Self {
        Self { endpoints: fixed(token.endpoints.clone()), token: Some(token), next: 0 }
    }

    /// Creates an issuer that can only renew a stored certificate, at these addresses (`host:port`).
    #[must_use]
    pub fn renew_only(endpoints: Vec<String>) -> Self {
        Self { endpoints: fixed(endpoints), token: None, next: 0 }
    }

    /// Replaces the addresses by a list that may change. Requests go to its members in turn, the first one
    /// first.
    #[must_use]
    pub fn with_endpoints(self, endpoints: watch::Receiver<Vec<String>>) -> Self {
        Self { endpoints, ..self }
    }

    fn credentials(
        &self,
        presented: &RequestCredential,
    ) -> Result<(Arc<ClientConfig>, MetadataMap), RequestError> {
        let mut metadata = MetadataMap::new();
        let tls_error = |e: rustls::Error| RequestError::Unavailable(e.to_string());
        match (presented, &self.token) {
            (RequestCredential::Certificate(identity), _) => {
                Ok((current_certificate_tls(Arc::clone(identity)).map_err(tls_error)?, metadata))
            }
            (RequestCredential::Expired(identity), _) => {
                let chain = BinaryMetadataValue::from_bytes(identity.chain_pem().as_bytes());
                metadata.insert_bin(EXPIRED_CERTIFICATE_METADATA, chain);
                Ok((expired_certificate_tls(identity).map_err(tls_error)?, metadata))
            }
            (RequestCredential::Initial, Some(token)) => {
                let header = format!("Bearer {}", token.to_text());
                let mut header = MetadataValue::try_from(header)
                    .map_err(|_| RequestError::Refused("the join token is damaged".to_owned()))?;
                header.set_sensitive(true);
                let tls = bootstrap_tls(token.root_sha256, &token.trust_domain).map_err(tls_error)?;
                metadata.insert("authorization", header);
                Ok((tls, metadata))
            }
            (RequestCredential::Initial, None) => {
                Err(RequestError::Refused("there is neither a valid certificate nor a join token".to_owned()))
            }
        }
    }
}

impl CertificateIssuer for RemoteIssuer {
    async fn request(
        &mut self,
        csr: &CertificateSigningRequestDer<'static>,
        presented: &RequestCredential,
        lifetime: Option<Duration>,
    ) -> Result<Chain, RequestError> {
        let endpoint = {
            let endpoints = self.endpoints.borrow();
            endpoints.get(self.next.checked_rem(endpoints.len()).unwrap_or(0)).cloned()
        };
        let endpoint = endpoint
            .ok_or_else(|| RequestError::Refused("no address of the control plane is known".to_owned()))?;
        // The next request goes to the next member, also after a success, to spread the load.
        self.next = self.next.wrapping_add(1);
        let (tls, metadata) = self.credentials(presented)?;
        let channel = connect(&endpoint, tls).await.map_err(|e| match (presented, e) {
            // A wrong certificate is permanent if the expected root cannot change: that of a join token, or
            // that of a machine which was switched off. In other cases the control plane may be restored
            // later.
            (
                RequestCredential::Initial | RequestCredential::Expired(_),
                ConnectError::UntrustedServer(text),
            ) => RequestError::Refused(text),
            (_, e) => RequestError::Unavailable(e.into()),
        })?;
        create_certificate(&endpoint, channel, metadata, csr, lifetime).await
    }

    fn can_join(&self) -> bool {
        self.token.is_some()
    }
}

/// Calls the certificate service at `endpoint` with the credentials in `metadata`.
pub(super) async fn create_certificate(
    endpoint: &str,
    channel: Channel,
    metadata: MetadataMap,
    csr: &CertificateSigningRequestDer<'static>,
    lifetime: Option<Duration>,
) -> Result<Chain, RequestError> {
    let lifetime_seconds = lifetime.map_or(0, |lifetime| lifetime.as_secs());
    let mut request = Request::new(IstioCertificateRequest {
        csr: x509::to_pem("CERTIFICATE REQUEST", csr),
        validity_duration: i64::try_from(lifetime_seconds).unwrap_or(i64::MAX),
        metadata: None,
    });
    *request.metadata_mut() = metadata;
    let mut client = IstioCertificateServiceClient::new(channel);
    let response = tokio::time::timeout(REQUEST_TIMEOUT, client.create_certificate(request))
        .await
        .map_err(|_| RequestError::Unavailable(format!("{endpoint}: no response in time")))?
        .map_err(|status| from_status(endpoint, &status))?;
    Chain::from_reply(&response.into_inner().cert_chain)
        .map_err(|e| RequestError::Unavailable(format!("{endpoint}: {e}")))
}

/// Returns a list of addresses that does not change. A `watch` keeps its last value after its sender is
/// dropped.
fn fixed(endpoints: Vec<String>) -> watch::Receiver<Vec<String>> {
    watch::channel(endpoints).1
}

fn current_certificate_tls(identity: Arc<Identity>) -> Result<Arc<ClientConfig>, rustls::Error> {
    let control_plane = SpiffeId::control_plane(&identity.spiffe_id.trust_domain());
    let (_, fixed) = watch::channel(identity);
    tls::client_config(fixed, ExpectedIdentities::one(control_plane), &[b"h2"])
}

/// Creates the TLS configuration for a machine whose certificate has expired. It presents none.
fn expired_certificate_tls(identity: &Identity) -> Result<Arc<ClientConfig>, rustls::Error> {
    anonymous_tls(Arc::clone(identity.anchors()), &identity.spiffe_id.trust_domain())
}

/// Creates a TLS configuration that verifies the control plane of `domain` and presents no certificate.
pub(super) fn anonymous_tls(
    anchors: Arc<TrustAnchors>,
    domain: &TrustDomain,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let expected = ExpectedIdentities::one(SpiffeId::control_plane(domain));
    let verify = PeerVerification::Peer { trust: Trust::Fixed(anchors), expected };
    ClientTls {
        own: LocalCertificate::Nothing,
        verify,
        alpn: vec![b"h2".to_vec()],
        min_version: MinVersion::Tls12,
    }
    .build()
}

/// Error with the address of the control plane and the cause.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// No connection, or the handshake failed.
    #[error("{0}")]
    Failed(String),
    /// The certificate of the server is not that of the control plane.
    #[error("{0}")]
    UntrustedServer(String),
}

impl From<ConnectError> for String {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Failed(text) | ConnectError::UntrustedServer(text) => text,
        }
    }
}

/// Connects to the control plane at `host:port`, for any of its gRPC services.
///
/// # Errors
///
/// The address is malformed, nothing answers in time, or the handshake fails.
pub async fn connect(endpoint: &str, tls: Arc<ClientConfig>) -> Result<Channel, ConnectError> {
    let to_error = |e: &(dyn std::error::Error + 'static)| {
        let mut text = format!("{endpoint}: {e}");
        let mut cause = e.source();
        while let Some(error) = cause {
            text = format!("{text}: {error}");
            cause = error.source();
        }
        if let Some(advice) = connection_advice(e) {
            text = format!("{text}; {advice}");
        }
        let is_untrusted = matches!(handshake_error(e), Some(rustls::Error::InvalidCertificate(_)));
        if is_untrusted { ConnectError::UntrustedServer(text) } else { ConnectError::Failed(text) }
    };
    let uri = Endpoint::from_shared(format!("http://{endpoint}")).map_err(|e| to_error(&e))?;
    let address = endpoint.to_owned();
    let connector = tower::service_fn(move |_: Uri| {
        let (address, tls) = (address.clone(), Arc::clone(&tls));
        async move {
            let socket = TcpStream::connect(&address).await?;
            socket.set_nodelay(true)?;
            let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
            let stream = TlsConnector::from(tls).connect(name, socket).await?;
            Ok::<_, io::Error>(TokioIo::new(stream))
        }
    });
    let connecting = uri.connect_with_connector(connector);
    match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(error)) => Err(to_error(&error)),
        Err(_) => Err(ConnectError::Failed(format!("{endpoint}: no connection in time"))),
    }
}

/// Returns advice for the operator if the error of a failed connection shows its likely cause.
#[must_use]
#[expect(clippy::wildcard_enum_match_arm, reason = "all other errors speak for themselves")]
pub fn connection_advice(error: &(dyn std::error::Error + 'static)) -> Option<&'static str> {
    match handshake_error(error)? {
        rustls::Error::InvalidMessage(_) => Some(
            "the server does not answer with TLS; check the address and port of the control plane (usually port 15012)",
        ),
        rustls::Error::InvalidCertificate(refusal) if is_about_time(refusal) => {
            Some("check the clocks of this machine and of the control plane")
        }
        _ => None,
    }
}

/// Finds the error of the TLS handshake among the causes of an error.
fn handshake_error<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
}

fn is_about_time(refusal: &CertificateError) -> bool {
    use CertificateError as E;
    matches!(refusal, E::NotValidYet | E::NotValidYetContext { .. } | E::Expired | E::ExpiredContext { .. })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all other codes may pass")]
fn from_status(endpoint: &str, status: &Status) -> RequestError {
    let text = format!("{endpoint}: {}", status.message());
    match status.code() {
        Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated | Code::Unimplemented => {
            RequestError::Refused(text)
        }
        _ => RequestError::Unavailable(text),
    }
}

/// Authority in the same process, from which the control plane gets its own identity.
pub struct LocalIssuer {
    /// Returns the current authority.
    pub authority: Box<dyn Fn() -> Arc<Authority> + Send + Sync>,
    /// DNS names and IP addresses of the control plane, for its certificate.
    pub dns_names: Vec<String>,
    pub clock: Clock,
}

impl CertificateIssuer for LocalIssuer {
    async fn request(
        &mut self,
        csr: &CertificateSigningRequestDer<'static>,
        _: &RequestCredential,
        lifetime: Option<Duration>,
    ) -> Result<Chain, RequestError> {
        let failed = |e: SignError| RequestError::Unavailable(e.to_string());
        let serial = Serial::random().map_err(failed)?;
        let (authority, now) = ((self.authority)(), (self.clock)());
        authority.sign_control_plane(csr, &self.dns_names, lifetime, now, serial).map_err(failed)
    }

    fn can_join(&self) -> bool {
        true
    }
}
