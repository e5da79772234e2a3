//! The gRPC certificate service `istio.v1.auth.IstioCertificateService`, which is compatible with Istio's
//! agents.
//!
//! A caller authenticates with a join token (`authorization: Bearer istio-join.v1...`), with the client
//! certificate of its connection, or, after that has expired, with the certificate in
//! [`EXPIRED_CERTIFICATE_METADATA`] and a request for the key of that certificate.
//!
//! A pod authenticates every request with its service account token (`authorization: Bearer ...`) and names its
//! cluster in [`CLUSTER_METADATA`]. Its certificate alone gets it no further one, so that its identity ends
//! after the pod is deleted.
//!
//! On machines, Istio's agents send their token with every request, each time with a new key. Therefore a
//! machine's certificate takes precedence over a token for the same identity, and over a bearer token of another
//! kind.

use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Request, Response, Status};

use crate::authn::{
    AuthnError, Caller, Hash, JoinToken, PresentedToken, Proof, ServiceAccountToken, TOKEN_PREFIX,
};
use crate::authority::{Authority, Serial, SignError, check_requested_names};
use crate::expired_renewal::{self, ExpiredRenewalError};
use crate::identity::SpiffeId;
use crate::node::NodeId;
use crate::renewal::Clock;
use crate::state::{RedeemRefused, TokenRefused};
use crate::tls::{PeerCertificates, TrustAnchors};
use crate::x509;

/// Generated messages and server of the service.
#[expect(clippy::allow_attributes_without_reason, reason = "generated")]
pub mod pb {
    tonic::include_proto!("istio.v1.auth");
}

use pb::istio_certificate_service_server::{IstioCertificateService, IstioCertificateServiceServer};
use pb::{IstioCertificateRequest, IstioCertificateResponse};

/// Metadata key of an expired certificate: the chain in PEM, leaf first.
pub const EXPIRED_CERTIFICATE_METADATA: &str = "istio-ended-certificate-bin";

/// Metadata key of the cluster that has issued a service account token.
pub const CLUSTER_METADATA: &str = "clusterid";

/// Maximum size of a request in bytes.
const MAX_REQUEST: usize = 64 * 1024;

/// The reason why a token was not redeemed.
#[derive(Debug, thiserror::Error)]
pub enum RedeemError {
    #[error(transparent)]
    Refused(#[from] RedeemRefused),
    #[error(transparent)]
    Identity(#[from] TokenRefused),
    /// No decision is possible at present. A retry may succeed.
    #[error("cannot redeem join tokens at this time: {0}")]
    Unavailable(String),
}

/// The reason why a service account token gives no identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReviewError {
    #[error(
        "the bearer token must be a join token (`{TOKEN_PREFIX}...`); the mesh has no Kubernetes cluster"
    )]
    NoCluster,
    #[error("the service account token is refused: {0}")]
    Invalid(String),
    /// The token is valid, but its cluster may not have this identity.
    #[error("{0}")]
    Forbidden(String),
    #[error("too many service account tokens to review; try again later")]
    Overloaded,
    /// No decision is possible at present. A retry may succeed.
    #[error("cannot review service account tokens at this time: {0}")]
    Unavailable(String),
}

/// The reason why an authenticated caller gets no certificate.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    #[error("{0}")]
    Revoked(String),
    /// No decision is possible at present. A retry may succeed.
    #[error("cannot check at this time whether this machine was revoked: {0}")]
    Unavailable(String),
}

/// Interface of the certificate service to the control plane.
pub trait Backend: Send + Sync + 'static {
    /// Redeems a token for the public key with this hash, requested from the address `from`. The same key may
    /// redeem a token repeatedly.
    fn redeem(
        &self,
        token: PresentedToken,
        key_hash: Hash,
        from: Option<IpAddr>,
    ) -> impl Future<Output = Result<Caller, RedeemError>> + Send;

    /// Verifies a service account token, sent from the address `from`, with its cluster. Without clusters, all
    /// tokens are refused.
    fn review(
        &self,
        _token: ServiceAccountToken,
        _from: Option<IpAddr>,
    ) -> impl Future<Output = Result<Caller, ReviewError>> + Send {
        std::future::ready(Err(ReviewError::NoCluster))
    }

    /// Checks that the node of an authenticated caller is not revoked.
    ///
    /// # Errors
    ///
    /// Returns an error if the caller is revoked, or if this cannot be checked at present.
    fn admit(&self, caller: &Caller) -> impl Future<Output = Result<(), AdmissionError>> + Send;

    /// Records that a caller is about to get a certificate that is valid until `not_after`.
    ///
    /// # Errors
    ///
    /// The caller must not get the certificate, because it is not recorded.
    fn record(
        &self,
        caller: &Caller,
        not_after: SystemTime,
    ) -> impl Future<Output = Result<(), AdmissionError>> + Send;

    /// Returns the time after expiry during which a certificate can be renewed.
    fn expired_renewal_window(&self) -> Duration;

    /// Returns the current authority.
    fn authority(&self) -> Arc<Authority>;
}

/// Implementation of the certificate service.
#[derive(Clone)]
pub struct CertificateService<B> {
    backend: Arc<B>,
    clock: Clock,
}

impl<B: Backend> CertificateService<B> {
    pub fn new(backend: Arc<B>, clock: Clock) -> Self {
        Self { backend, clock }
    }

    /// Creates the tonic server, with a limit on the size of requests.
    #[must_use]
    pub fn into_server(self) -> IstioCertificateServiceServer<Self> {
        IstioCertificateServiceServer::new(self).max_decoding_message_size(MAX_REQUEST)
    }

    async fn create(&self, request: Request<IstioCertificateRequest>) -> Result<Vec<String>, Status> {
        let credential = Credential::of(&request, (self.clock)())?;
        let from = request.extensions().get::<PeerCertificates>().and_then(PeerCertificates::address);
        let request = request.into_inner();
        let csr = x509::csr_from_pem(request.csr.as_bytes()).map_err(|e| invalid(&e))?;
        let public_key = x509::csr_public_key(&csr).map_err(|e| invalid(&e))?;
        let authority = self.backend.authority();
        let caller = match credential {
            Credential::Token { presented, claimed_identity } => {
                // The names are checked first, so that a request that will be refused does not use the token.
                check_requested_names(&csr, &claimed_identity).map_err(|e| sign_status(&e))?;
                let key = Hash::of(&public_key);
                self.backend.redeem(presented, key, from).await.map_err(redeem_status)?.with_key(key)
            }
            Credential::ServiceAccount(token) => {
                self.backend.review(token, from).await.map_err(|e| review_status(&e))?
            }
            Credential::Certificate(peer) => {
                Caller::from_certificate(peer.chain(), (self.clock)()).map_err(|e| authn_status(&e))?
            }
            Credential::Expired(pem) => {
                let chain = x509::certificates_from_pem(&pem).map_err(|e| invalid(&e))?;
                let anchors =
                    TrustAnchors::new(authority.roots()).map_err(|e| Status::internal(e.to_string()))?;
                expired_renewal::authenticate_expired(
                    &chain,
                    &public_key,
                    &anchors,
                    self.backend.expired_renewal_window(),
                    (self.clock)(),
                )
                .map_err(|e| dormancy_status(&e))?
            }
        };
        if caller.is_pod() && !matches!(caller.proof(), Proof::ServiceAccountToken { .. }) {
            return Err(Status::permission_denied(
                "the certificate of a pod is only renewed with its service account token",
            ));
        }
        self.backend.admit(&caller).await.map_err(|e| admit_status(&e))?;
        let requested = u64::try_from(request.validity_duration).ok().map(Duration::from_secs);
        let node = if caller.is_pod() { Some(NodeId::POD) } else { caller.node() };
        let serial = node.map_or_else(Serial::random, Serial::of_node).map_err(|e| sign_status(&e))?;
        let chain =
            authority.sign(&csr, &caller, requested, (self.clock)(), serial).map_err(|e| sign_status(&e))?;
        let not_after =
            x509::CertificateInfo::parse(&chain.leaf).map_err(|e| Status::internal(e.to_string()))?.not_after;
        self.backend.record(&caller, not_after).await.map_err(|e| admit_status(&e))?;
        tracing::info!(peer = %caller.identity(), node = ?caller.node(), proof = ?caller.proof(), "certificate issued");
        Ok(chain.to_reply())
    }
}

#[tonic::async_trait]
impl<B: Backend> IstioCertificateService for CertificateService<B> {
    async fn create_certificate(
        &self,
        request: Request<IstioCertificateRequest>,
    ) -> Result<Response<IstioCertificateResponse>, Status> {
        let result = self.create(request).await;
        match result {
            Ok(cert_chain) => Ok(Response::new(IstioCertificateResponse { cert_chain })),
            Err(status) => {
                tracing::debug!(code = ?status.code(), error = status.message(), "certificate request refused");
                Err(status)
            }
        }
    }
}

/// Credential that authenticates the caller.
enum Credential {
    Token {
        presented: PresentedToken,
        /// Identity in the text of the token. It is not trustworthy, because the caller may have changed the
        /// text.
        claimed_identity: SpiffeId,
    },
    ServiceAccount(ServiceAccountToken),
    Certificate(PeerCertificates),
    /// Chain in PEM.
    Expired(Vec<u8>),
}

impl Credential {
    /// Chooses one of the presented credentials. A join token takes precedence over a certificate with
    /// another identity, because the caller wants the token's identity. If the certificate has that identity,
    /// the token is not needed and not used.
    fn of(request: &Request<IstioCertificateRequest>, now: SystemTime) -> Result<Self, Status> {
        let peer = request.extensions().get::<PeerCertificates>().filter(|peer| !peer.chain().is_empty());
        let identified = peer.and_then(|peer| Caller::from_certificate(peer.chain(), now).ok());
        let identified = identified.filter(|caller| !caller.is_pod());
        let has_expired = request.metadata().contains_key(EXPIRED_CERTIFICATE_METADATA);
        if identified.is_none()
            && !has_expired
            && let Some(token) = Self::service_account(request.metadata())
        {
            return Ok(Self::ServiceAccount(token));
        }
        let refused = match request.metadata().get("authorization").map(Self::bearer) {
            Some(Ok((presented, claimed_identity))) => match (identified, peer) {
                (Some(caller), Some(peer)) if *caller.identity() == claimed_identity => {
                    return Ok(Self::Certificate(peer.clone()));
                }
                _ => return Ok(Self::Token { presented, claimed_identity }),
            },
            Some(Err(status)) if identified.is_none() => Some(status),
            Some(Err(_)) | None => None,
        };
        if let Some(chain) = request.metadata().get_bin(EXPIRED_CERTIFICATE_METADATA) {
            let chain = chain.to_bytes();
            let chain =
                chain.map_err(|_| Status::invalid_argument("the expired certificate is not valid base64"))?;
            return Ok(Self::Expired(chain.to_vec()));
        }
        match (refused, peer) {
            (Some(status), _) => Err(status),
            (None, Some(peer)) => Ok(Self::Certificate(peer.clone())),
            (None, None) => Err(authn_status(&AuthnError::Missing)),
        }
    }

    /// Returns the bearer token, unless it is a join token.
    fn service_account(metadata: &MetadataMap) -> Option<ServiceAccountToken> {
        let text = |key: &str| metadata.get(key)?.to_str().ok();
        let token = text("authorization")?.strip_prefix("Bearer ")?;
        let cluster = text(CLUSTER_METADATA).filter(|cluster| !cluster.is_empty());
        (!token.starts_with(TOKEN_PREFIX)).then(|| ServiceAccountToken::new(token, cluster))
    }

    /// Parses the join token in an `authorization` header, and returns it with the identity in its text.
    fn bearer(header: &AsciiMetadataValue) -> Result<(PresentedToken, SpiffeId), Status> {
        let text = header.to_str().ok().and_then(|text| text.strip_prefix("Bearer "));
        let token = text.filter(|text| text.starts_with(TOKEN_PREFIX)).ok_or_else(|| {
            Status::unauthenticated(format!("the bearer token must be a join token (`{TOKEN_PREFIX}...`)"))
        })?;
        let token = JoinToken::parse(token).map_err(|e| Status::unauthenticated(e.to_string()))?;
        let claimed_identity =
            SpiffeId::workload(&token.trust_domain, &token.namespace, &token.service_account);
        let claimed_identity = claimed_identity.map_err(|e| redeem_status(TokenRefused::from(e).into()))?;
        Ok((token.presented(), claimed_identity))
    }
}

fn invalid(error: &x509::X509Error) -> Status {
    Status::invalid_argument(error.to_string())
}

fn authn_status(error: &AuthnError) -> Status {
    let text = with_cause(error);
    match error {
        AuthnError::Missing | AuthnError::NotValid => Status::unauthenticated(text),
        AuthnError::Certificate(_) => Status::permission_denied(text),
    }
}

fn redeem_status(error: RedeemError) -> Status {
    let text = with_cause(&error);
    match error {
        RedeemError::Refused(RedeemRefused::Unknown) => Status::unauthenticated(text),
        RedeemError::Refused(
            RedeemRefused::Expired
            | RedeemRefused::UsedUp
            | RedeemRefused::AddressNotAllowed(_)
            | RedeemRefused::Revoked(_),
        )
        | RedeemError::Identity(_) => Status::permission_denied(text),
        RedeemError::Unavailable(_) => Status::unavailable(text),
    }
}

fn review_status(error: &ReviewError) -> Status {
    let text = error.to_string();
    match error {
        ReviewError::NoCluster | ReviewError::Invalid(_) => Status::unauthenticated(text),
        ReviewError::Forbidden(_) => Status::permission_denied(text),
        ReviewError::Overloaded => Status::resource_exhausted(text),
        ReviewError::Unavailable(_) => Status::unavailable(text),
    }
}

fn dormancy_status(error: &ExpiredRenewalError) -> Status {
    match error {
        ExpiredRenewalError::Certificate(_) => Status::invalid_argument(error.to_string()),
        ExpiredRenewalError::Root(_) | ExpiredRenewalError::Key | ExpiredRenewalError::TooLong { .. } => {
            Status::permission_denied(error.to_string())
        }
    }
}

fn admit_status(error: &AdmissionError) -> Status {
    match error {
        AdmissionError::Revoked(_) => Status::permission_denied(error.to_string()),
        AdmissionError::Unavailable(_) => Status::unavailable(error.to_string()),
    }
}

fn sign_status(error: &SignError) -> Status {
    let text = with_cause(error);
    match error {
        SignError::Csr(_) | SignError::ForeignNames { .. } => Status::invalid_argument(text),
        SignError::Reserved(_) | SignError::TrustDomain { .. } | SignError::Name(_) => {
            Status::permission_denied(text)
        }
        SignError::IssuerNotValid
        | SignError::RejectedByPeers { .. }
        | SignError::Issuer(_)
        | SignError::NoRandomness
        | SignError::Signing(_) => {
            tracing::error!(error = %text, "certificate authority failed to sign");
            Status::unavailable(text)
        }
    }
}

fn with_cause(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

#[cfg(test)]
#[path = "service/tests.rs"]
mod tests;
