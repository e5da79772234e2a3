//! Authentication of callers by client certificate, join token or service account token.

use std::fmt;
use std::time::SystemTime;

use aws_lc_rs::rand;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use zeroize::Zeroize as _;

pub use crate::hash::Hash;
use crate::hash::hex;
use crate::identity::{SpiffeId, TrustDomain};
use crate::node::NodeId;
use crate::x509::{CertificateInfo, X509Error};

/// Prefix of all join tokens.
pub const TOKEN_PREFIX: &str = "istio-join.v1.";
/// Maximum length of a join token in bytes.
pub const MAX_TOKEN_LEN: usize = 8 * 1024;

/// Authenticated caller: the identity for which it gets certificates, and its credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    identity: SpiffeId,
    proof: Proof,
    node: Option<NodeId>,
    is_pod: bool,
}

/// Credential with which a caller proved its identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proof {
    /// Client certificate that the TLS handshake verified.
    Certificate,
    /// Join token that was redeemed.
    JoinToken { id: String },
    /// Expired certificate, with a request that is signed by its key.
    EndedCertificate,
    /// Service account token that the API server of this cluster has accepted.
    ServiceAccountToken { cluster: String },
}

/// The reason why a client certificate does not authenticate a caller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthnError {
    #[error("no client certificate and no token")]
    Missing,
    /// The certificate does not have exactly one SPIFFE identity.
    #[error("the client certificate is refused")]
    Certificate(#[from] X509Error),
    /// The certificate has expired since the connection was opened.
    #[error("the client certificate is not valid at this time")]
    NotValid,
}

impl Caller {
    /// Returns the caller of a TLS connection whose handshake verified `chain`, leaf first.
    ///
    /// The validity period is checked again, because a connection may outlive its certificate.
    ///
    /// # Errors
    ///
    /// There is no certificate, it does not have exactly one SPIFFE identity, or it is not valid at `now`.
    pub fn from_certificate(chain: &[CertificateDer<'_>], now: SystemTime) -> Result<Self, AuthnError> {
        let info = CertificateInfo::parse(chain.first().ok_or(AuthnError::Missing)?)?;
        if !info.is_valid_at(now) {
            return Err(AuthnError::NotValid);
        }
        Ok(Self::of_leaf(&info, Proof::Certificate)?)
    }

    /// Returns the holder of a verified certificate.
    pub(crate) fn of_leaf(leaf: &CertificateInfo, proof: Proof) -> Result<Self, X509Error> {
        Ok(Self { identity: leaf.spiffe_id()?, proof, node: leaf.node(), is_pod: leaf.is_of_pod() })
    }

    /// Returns the pod whose service account token `cluster` has accepted.
    #[must_use]
    pub fn from_reviewed_token(identity: SpiffeId, cluster: impl Into<String>) -> Self {
        let proof = Proof::ServiceAccountToken { cluster: cluster.into() };
        Self { identity, proof, node: None, is_pod: true }
    }

    /// Returns the caller that redeemed the token `id` for `identity`.
    #[must_use]
    pub fn from_redeemed_token(identity: SpiffeId, id: impl Into<String>) -> Self {
        Self { identity, proof: Proof::JoinToken { id: id.into() }, node: None, is_pod: false }
    }

    /// Adds the node id of a caller that joins with the public key of this hash.
    #[must_use]
    pub fn with_key(self, key: Hash) -> Self {
        Self { node: Some(NodeId::of_key(key)), ..self }
    }

    #[must_use]
    pub fn identity(&self) -> &SpiffeId {
        &self.identity
    }

    #[must_use]
    pub fn proof(&self) -> &Proof {
        &self.proof
    }

    /// Returns the node id, if it is known.
    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        self.node
    }

    /// Returns true if the caller has a service account token, or a certificate that was issued for one.
    #[must_use]
    pub fn is_pod(&self) -> bool {
        self.is_pod
    }
}

/// The reason why a text is not a join token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("a join token must begin with `{TOKEN_PREFIX}`")]
    Prefix,
    #[error("the join token is too long")]
    TooLong,
    /// The text after the prefix cannot be decoded, usually because it was cut while copying.
    #[error("the join token is damaged or incomplete; copy it again")]
    Damaged,
    #[error("the system's random number generator failed")]
    NoRandomness,
}

/// Secret that is wiped from memory when dropped and never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Generates a secret of 256 random bits.
    pub fn random() -> Result<Self, TokenError> {
        let mut bytes = [0; 32];
        rand::fill(&mut bytes).map_err(|_| TokenError::NoRandomness)?;
        let secret = Self(URL_SAFE_NO_PAD.encode(bytes));
        bytes.zeroize();
        Ok(secret)
    }

    /// Returns the secret itself, for the code that shows or stores it.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the hash that is stored in place of the secret.
    #[must_use]
    pub fn hash(&self) -> Hash {
        Hash::of(self.0.as_bytes())
    }
}

impl Drop for Secret {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// Join token: all that a machine needs to join the mesh, as one line of text.
///
/// Contains a secret: anybody with the token can join as its service account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// Public id by which the control plane finds the token.
    pub id: String,
    /// Secret, of which the control plane stores only the hash.
    pub secret: Secret,
    /// Addresses of the certificate service, `host:port`.
    pub endpoints: Vec<String>,
    /// SHA-256 of the root certificate of the control plane.
    pub root_sha256: Hash,
    /// Namespace of the identity that the token grants.
    pub namespace: String,
    /// Service account of the identity that the token grants.
    pub service_account: String,
    pub trust_domain: TrustDomain,
}

/// Identity that a new join token grants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenBinding {
    pub namespace: String,
    pub service_account: String,
    pub trust_domain: TrustDomain,
}

impl JoinToken {
    /// Creates a token with a random id and secret.
    pub fn generate(
        binding: TokenBinding,
        endpoints: Vec<String>,
        root_sha256: Hash,
    ) -> Result<Self, TokenError> {
        let mut id = [0; 8];
        rand::fill(&mut id).map_err(|_| TokenError::NoRandomness)?;
        let TokenBinding { namespace, service_account, trust_domain } = binding;
        let (id, secret) = (hex(&id), Secret::random()?);
        Ok(Self { id, secret, endpoints, root_sha256, namespace, service_account, trust_domain })
    }

    /// Decodes the text form.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let text = text.trim();
        if text.len() > MAX_TOKEN_LEN {
            return Err(TokenError::TooLong);
        }
        let body = text.strip_prefix(TOKEN_PREFIX).ok_or(TokenError::Prefix)?;
        let json = URL_SAFE_NO_PAD.decode(body).map_err(|_| TokenError::Damaged)?;
        serde_json::from_slice(&json).map_err(|_| TokenError::Damaged)
    }

    /// Encodes the token as text: [`TOKEN_PREFIX`], then JSON in base64url.
    #[must_use]
    pub fn to_text(&self) -> String {
        // A struct of strings can always be encoded.
        let mut json = serde_json::to_vec(self).unwrap_or_default();
        let text = format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(&json));
        json.zeroize();
        text
    }

    /// Returns what is sent to the control plane: the id and the hash of the secret.
    #[must_use]
    pub fn presented(&self) -> PresentedToken {
        PresentedToken { id: self.id.clone(), secret_hash: self.secret.hash() }
    }
}

/// Token as presented by a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PresentedToken {
    pub id: String,
    pub secret_hash: Hash,
}

/// Service account token of Kubernetes as presented by a caller. It is not verified yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceAccountToken {
    pub token: Secret,
    /// Cluster that the caller names as its own.
    pub cluster: Option<String>,
}

impl ServiceAccountToken {
    #[must_use]
    pub fn new(token: &str, cluster: Option<&str>) -> Self {
        Self { token: Secret(token.to_owned()), cluster: cluster.map(str::to_owned) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        let binding = TokenBinding {
            namespace: "shop".to_owned(),
            service_account: "payments".to_owned(),
            trust_domain: TrustDomain::default(),
        };
        let endpoints = vec!["istiod.example:15012".to_owned()];
        JoinToken::generate(binding, endpoints, Hash::of(b"root")).unwrap()
    }

    #[test]
    fn tokens_differ_in_id_and_secret() {
        let (one, two) = (token(), token());
        assert_ne!(one.id, two.id);
        assert_ne!(one.presented().secret_hash, two.presented().secret_hash);
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_text_never_panics(text: String, body in "[A-Za-z0-9_=-]{0,80}") {
            drop(JoinToken::parse(&text));
            drop(JoinToken::parse(&format!("{TOKEN_PREFIX}{body}")));
            drop(Hash::try_from(text));
        }
    }

    #[test]
    fn text_form_round_trips_and_is_one_line() {
        let token = token();
        let text = token.to_text();
        assert!(text.starts_with("istio-join.v1.") && !text.contains(char::is_whitespace));
        assert_eq!(JoinToken::parse(&format!(" {text}\n")).unwrap(), token);
    }

    #[test]
    fn damaged_texts_are_refused() {
        let text = token().to_text();
        assert_eq!(JoinToken::parse("ey.J.x"), Err(TokenError::Prefix));
        assert_eq!(JoinToken::parse(&text[..text.len() - 9]), Err(TokenError::Damaged));
        assert_eq!(JoinToken::parse(TOKEN_PREFIX), Err(TokenError::Damaged));
        assert_eq!(JoinToken::parse(&format!("{TOKEN_PREFIX}e30")), Err(TokenError::Damaged));
        assert_eq!(JoinToken::parse(&"x".repeat(MAX_TOKEN_LEN + 1)), Err(TokenError::TooLong));
    }

    #[test]
    fn a_secret_is_never_printed() {
        let token = token();
        let secret = serde_json::to_value(&token.secret).unwrap();
        assert!(!format!("{token:?}").contains(secret.as_str().unwrap()));
    }
}
