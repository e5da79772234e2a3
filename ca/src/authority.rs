//! Signing policy of the certificate authority: the names and lifetimes that a caller's certificate gets.
//! Without IO.
//!
//! [`SigningRoot`] is the certificate at the top of the mesh, generated or plugged in from files. Each member
//! of the control plane gets its own intermediate certificate from it, and signs the certificates of
//! workloads with that ([`Authority`]).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::rand;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType, SerialNumber, SubjectPublicKeyInfo,
};
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer, UnixTime};
use webpki::KeyUsage;
use zeroize::Zeroizing;

use crate::authn::Caller;
use crate::identity::{SpiffeId, TrustDomain};
use crate::node::NodeId;
use crate::svid::{Chain, PrivateKey};
use crate::tls::{self, TrustAnchors};
use crate::x509::{self, CertificateInfo, X509Error};

mod plugged;
pub use plugged::{FileNames, PluggedInCa, PluggedInCaError};

/// Time by which certificates are backdated, so that peers whose clock is slow accept them.
pub const BACK_DATE: Duration = Duration::from_secs(60);
/// Lifetime of a generated root.
pub const ROOT_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Maximum number of names that the error for a refused request lists.
const MAX_REPORTED_NAMES: usize = 8;
/// Maximum number of characters of each listed name.
const MAX_REPORTED_NAME_LEN: usize = 256;
/// Maximum lifetime of a member's intermediate certificate.
pub const MAX_MEMBER_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// Serial number of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Serial([u8; 16]);

impl Serial {
    /// Generates a serial number of 126 random bits.
    pub fn random() -> Result<Self, SignError> {
        let mut bytes = [0; 16];
        rand::fill(&mut bytes).map_err(|_| SignError::NoRandomness)?;
        Ok(Self::from_bytes(bytes))
    }

    /// Generates a serial number for a certificate of `node`: the node id, then random bits.
    pub fn of_node(node: NodeId) -> Result<Self, SignError> {
        let Self(mut bytes) = Self::random()?;
        bytes[..8].copy_from_slice(&node.bytes());
        Ok(Self::from_bytes(bytes))
    }

    /// Returns the number, most significant byte first.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Creates a serial number from bytes. The first bit is cleared and the last one set, so that the number
    /// is positive (RFC 5280, 4.1.2.2).
    #[must_use]
    pub fn from_bytes(mut bytes: [u8; 16]) -> Self {
        bytes[0] &= 0x7f;
        bytes[15] |= 1;
        Self(bytes)
    }
}

/// Lifetimes of workload certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lifetimes {
    /// Lifetime if the caller requests none.
    pub default: Duration,
    /// Maximum lifetime that a caller gets.
    pub max: Duration,
}

impl Default for Lifetimes {
    /// Istio's defaults: 24 hours, at most 90 days.
    fn default() -> Self {
        Self { default: Duration::from_secs(24 * 3600), max: Duration::from_secs(90 * 24 * 3600) }
    }
}

impl Lifetimes {
    fn grant(self, requested: Option<Duration>) -> Duration {
        requested.filter(|requested| !requested.is_zero()).unwrap_or(self.default).min(self.max)
    }
}

/// The reason why nothing was signed.
#[derive(Debug, thiserror::Error)]
pub enum SignError {
    /// The request is malformed, not signed by its own key, or has a key type that is not allowed.
    #[error("the certificate request is refused")]
    Csr(#[source] X509Error),
    #[error("the certificate request contains names that do not belong to `{identity}`: {names}")]
    ForeignNames {
        identity: SpiffeId,
        /// The first of the names.
        names: String,
    },
    /// The identity is never issued to callers.
    #[error("`{0}` is reserved for the control plane")]
    Reserved(SpiffeId),
    #[error("`{identity}` is not in the trust domain `{ours}`")]
    TrustDomain {
        identity: SpiffeId,
        /// Trust domain of the authority.
        ours: TrustDomain,
    },
    #[error("the issuing certificate is not valid at this time")]
    IssuerNotValid,
    #[error("the issuing certificate cannot be used")]
    Issuer(#[source] X509Error),
    #[error("`{0}` is not a valid name for a certificate")]
    Name(String),
    #[error("peers would refuse certificates for {names}: {reason}")]
    RejectedByPeers {
        /// Names in the certificate.
        names: String,
        reason: String,
    },
    #[error("the system's random number generator failed")]
    NoRandomness,
    #[error("signing failed")]
    Signing(#[from] rcgen::Error),
}

/// Signing certificate at the top of the mesh: a generated root, or an authority plugged in from files.
#[derive(Debug)]
pub struct SigningRoot {
    cert: CertificateDer<'static>,
    key: PrivateKey,
    /// Certificates above `cert`, without the root; empty if `cert` is the root.
    above: Vec<CertificateDer<'static>>,
    roots: Vec<CertificateDer<'static>>,
    info: CertificateInfo,
    /// Number of intermediate authorities that are allowed below `cert`, by its own path length and by those
    /// of all above it.
    max_authorities_below: Option<u32>,
}

impl SigningRoot {
    /// Generates a self-signed root with a P-256 key and a lifetime of ten years.
    pub fn generate(domain: &TrustDomain, now: SystemTime, serial: Serial) -> Result<Self, SignError> {
        let pair = KeyPair::generate()?;
        // A unique name tells apart the chains of several roots of one mesh.
        let name = format!("root {}", x509::hex(serial.0.get(..4).unwrap_or_default()));
        let mut params = authority_params(domain, &name, BasicConstraints::Unconstrained);
        set_validity(&mut params, now, now + ROOT_LIFETIME, serial);
        let cert = params.self_signed(&pair)?.der().clone();
        let info = CertificateInfo::parse(&cert).map_err(SignError::Issuer)?;
        let key = PrivateKey::from_key_pair(&pair);
        Ok(Self {
            roots: vec![cert.clone()],
            above: Vec::new(),
            cert,
            key,
            info,
            max_authorities_below: None,
        })
    }

    #[must_use]
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.cert
    }

    /// Returns the trusted roots.
    #[must_use]
    pub fn roots(&self) -> &[CertificateDer<'static>] {
        &self.roots
    }

    #[must_use]
    pub fn not_after(&self) -> SystemTime {
        self.info.not_after
    }

    /// Returns the four files from which [`PluggedInCa::check`] creates the same root.
    #[must_use]
    pub fn to_files(&self) -> PluggedInCa {
        PluggedInCa {
            ca_cert: x509::certificates_to_pem([&self.cert]),
            ca_key: self.key.to_pem(),
            cert_chain: x509::certificates_to_pem(&self.above),
            root_cert: x509::certificates_to_pem(&self.roots),
        }
    }

    /// Issues the intermediate certificate of one member of the control plane, with a new key.
    ///
    /// The certificate is valid for at most a year, and no longer than this root. If the path length of a plugged-in
    /// authority allows no authority below it, the member signs with the plugged-in certificate itself.
    ///
    /// # Errors
    ///
    /// This root is not valid at `now`.
    pub fn issue_member_authority(
        &self,
        domain: &TrustDomain,
        name: &str,
        lifetimes: Lifetimes,
        now: SystemTime,
        serial: Serial,
    ) -> Result<Authority, SignError> {
        let above = std::iter::once(&self.cert).chain(&self.above).cloned();
        let above: Vec<_> = above.filter(|cert| !self.roots.contains(cert)).collect();
        if !self.info.is_valid_at(now) {
            return Err(SignError::IssuerNotValid);
        }
        if self.max_authorities_below == Some(0) {
            let chain = std::iter::once(self.cert.clone()).chain(self.above.clone()).collect();
            return Authority::new(domain.clone(), chain, self.key.clone(), self.roots.clone(), lifetimes);
        }
        let issuer = Issuer::from_ca_cert_der(&self.cert, self.key.key_pair()?)?;
        let pair = KeyPair::generate()?;
        let mut params =
            authority_params(domain, &format!("member {name}"), BasicConstraints::Constrained(0));
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, now, self.info.not_after.min(now + MAX_MEMBER_LIFETIME), serial);
        let cert = params.signed_by(&pair, &issuer)?.der().clone();
        let chain = std::iter::once(cert).chain(above).collect();
        let key = PrivateKey::from_key_pair(&pair);
        Authority::new(domain.clone(), chain, key, self.roots.clone(), lifetimes)
    }
}

/// Authority of one member, which signs workload certificates with its intermediate certificate.
#[derive(Debug)]
pub struct Authority {
    domain: TrustDomain,
    /// The issuing certificate and those above it.
    chain: Vec<CertificateDer<'static>>,
    /// `chain` without roots, which peers have already.
    presented: Vec<CertificateDer<'static>>,
    roots: Vec<CertificateDer<'static>>,
    key: PrivateKey,
    issuer: Issuer<'static, KeyPair>,
    info: CertificateInfo,
    lifetimes: Lifetimes,
}

impl Authority {
    /// Creates an authority. `chain` begins with the issuing certificate, and `key` is its private key.
    ///
    /// # Errors
    ///
    /// The chain is empty, or its first certificate must not sign others or is not for this key.
    pub fn new(
        domain: TrustDomain,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKey,
        roots: Vec<CertificateDer<'static>>,
        lifetimes: Lifetimes,
    ) -> Result<Self, SignError> {
        let unusable = |reason: &str| SignError::Issuer(X509Error::Certificate(reason.to_owned()));
        let cert = chain.first().ok_or_else(|| unusable("the chain is empty"))?;
        let info = CertificateInfo::parse(cert).map_err(SignError::Issuer)?;
        if !info.is_ca || !info.can_sign {
            return Err(unusable("it must not sign other certificates"));
        }
        let pair = key.key_pair()?;
        if rcgen::PublicKeyData::subject_public_key_info(&pair) != info.public_key {
            return Err(unusable("it does not match the private key"));
        }
        let issuer = Issuer::from_ca_cert_der(cert, pair)?;
        let presented = chain.iter().filter(|cert| !roots.contains(cert)).cloned().collect();
        Ok(Self { domain, chain, presented, roots, key, issuer, info, lifetimes })
    }

    /// Returns the trust domain of all identities that this authority signs.
    #[must_use]
    pub fn trust_domain(&self) -> &TrustDomain {
        &self.domain
    }

    /// Returns the trusted roots, which are part of every response.
    #[must_use]
    pub fn roots(&self) -> &[CertificateDer<'static>] {
        &self.roots
    }

    /// Returns the issuing certificate and those above it.
    #[must_use]
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// Returns the maximum lifetime of a workload certificate.
    #[must_use]
    pub fn max_lifetime(&self) -> Duration {
        self.lifetimes.max
    }

    /// Encodes the issuing key in PEM, for the member's key store.
    #[must_use]
    pub fn key_pem(&self) -> Zeroizing<String> {
        self.key.to_pem()
    }

    /// Returns the validity period of the issuing certificate.
    #[must_use]
    pub fn validity(&self) -> (SystemTime, SystemTime) {
        (self.info.not_before, self.info.not_after)
    }

    /// Returns the same authority with other trusted roots, for a root rotation.
    pub fn with_roots(&self, roots: Vec<CertificateDer<'static>>) -> Result<Self, SignError> {
        Self::new(self.domain.clone(), self.chain.clone(), self.key.clone(), roots, self.lifetimes)
    }

    /// Signs a certificate with these names for a temporary key, and verifies it as peers do. This finds an
    /// authority whose certificates would be rejected before it signs any.
    ///
    /// # Errors
    ///
    /// [`SignError::RejectedByPeers`] with the reason, or an error while signing.
    pub fn check_issuance(&self, dns_names: &[String], now: SystemTime) -> Result<(), SignError> {
        let request = PrivateKey::generate()?.request()?;
        let chain = self.sign_control_plane(request.der(), dns_names, None, now, Serial::random()?)?;
        let refused = |error: webpki::Error| SignError::RejectedByPeers {
            names: if dns_names.is_empty() { "workloads".to_owned() } else { dns_names.join(", ") },
            reason: tls::describe_chain_error(&error),
        };
        let anchors = TrustAnchors::new(&chain.roots).map_err(refused)?;
        let at = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
        for usage in [KeyUsage::client_auth(), KeyUsage::server_auth()] {
            anchors.verify(&chain.leaf, &chain.intermediates, at, usage).map_err(refused)?;
        }
        Ok(())
    }

    /// Signs a certificate for `caller`. Only the public key of the request is used. The request may name the
    /// caller's identity, or nothing.
    ///
    /// The certificate has an empty subject, the caller's identity as its only name, and both extended key
    /// usages. Its validity period begins [`BACK_DATE`] before `now` and has the requested length, within the
    /// configured limits and no longer than that of the issuing certificate. Pods get at most the default
    /// lifetime, because their certificates cannot be revoked.
    ///
    /// # Errors
    ///
    /// The request is invalid or names others, the caller has the identity of the control plane or is in
    /// another trust domain, or the issuing certificate is not valid at `now`.
    pub fn sign(
        &self,
        csr: &CertificateSigningRequestDer<'_>,
        caller: &Caller,
        requested: Option<Duration>,
        now: SystemTime,
        serial: Serial,
    ) -> Result<Chain, SignError> {
        let identity = caller.identity();
        if identity.trust_domain_str() != self.domain.as_str() {
            return Err(SignError::TrustDomain { identity: identity.clone(), ours: self.domain.clone() });
        }
        if *identity == SpiffeId::control_plane(&self.domain) {
            return Err(SignError::Reserved(identity.clone()));
        }
        check_requested_names(csr, identity)?;
        let requested = requested.filter(|lifetime| !caller.is_pod() || *lifetime < self.lifetimes.default);
        self.issue(csr, vec![uri_name(identity)?], requested, now, serial)
    }

    /// Signs the certificate of the control plane, with its SPIFFE identity and the DNS names and IP
    /// addresses that clients use.
    ///
    /// Only for use in the member's own process. The certificate service never calls it.
    ///
    /// # Errors
    ///
    /// The request or a name is invalid, or the issuing certificate is not valid at `now`.
    pub fn sign_control_plane(
        &self,
        csr: &CertificateSigningRequestDer<'_>,
        dns_names: &[String],
        requested: Option<Duration>,
        now: SystemTime,
        serial: Serial,
    ) -> Result<Chain, SignError> {
        let mut names = vec![uri_name(&SpiffeId::control_plane(&self.domain))?];
        for name in dns_names {
            names.push(match name.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => {
                    SanType::DnsName(name.as_str().try_into().map_err(|_| SignError::Name(name.clone()))?)
                }
            });
        }
        self.issue(csr, names, requested, now, serial)
    }

    fn issue(
        &self,
        csr: &CertificateSigningRequestDer<'_>,
        names: Vec<SanType>,
        requested: Option<Duration>,
        now: SystemTime,
        serial: Serial,
    ) -> Result<Chain, SignError> {
        let public_key = x509::csr_public_key(csr).map_err(SignError::Csr)?;
        let public_key = SubjectPublicKeyInfo::from_der(&public_key)?;
        if !self.info.is_valid_at(now) {
            return Err(SignError::IssuerNotValid);
        }
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.subject_alt_names = names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let not_after = now.checked_add(self.lifetimes.grant(requested)).unwrap_or(self.info.not_after);
        set_validity(&mut params, now, not_after.min(self.info.not_after), serial);
        let leaf = params.signed_by(&public_key, &self.issuer)?.der().clone();
        Ok(Chain { leaf, intermediates: self.presented.clone(), roots: self.roots.clone() })
    }
}

/// Checks that a request names nothing but this identity.
///
/// # Errors
///
/// [`SignError::ForeignNames`] if it does, [`SignError::Csr`] if it cannot be parsed.
pub fn check_requested_names(
    csr: &CertificateSigningRequestDer<'_>,
    identity: &SpiffeId,
) -> Result<(), SignError> {
    let own = format!("URI:{identity}");
    let mut foreign = x509::csr_names(csr).map_err(SignError::Csr)?;
    foreign.retain(|name| *name != own);
    if foreign.is_empty() {
        return Ok(());
    }
    let omitted = foreign.len().saturating_sub(MAX_REPORTED_NAMES);
    let reported = foreign
        .iter()
        .take(MAX_REPORTED_NAMES)
        .map(|name| name.chars().take(MAX_REPORTED_NAME_LEN).collect::<String>());
    let mut names = reported.collect::<Vec<_>>().join(", ");
    if omitted > 0 {
        names = format!("{names}, and {omitted} more");
    }
    Err(SignError::ForeignNames { identity: identity.clone(), names })
}

fn authority_params(domain: &TrustDomain, name: &str, constraints: BasicConstraints) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, domain.as_str());
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(constraints);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn set_validity(params: &mut CertificateParams, now: SystemTime, not_after: SystemTime, serial: Serial) {
    /// Seconds from 1970 to the end of the year 9999, the last date that a certificate can contain.
    const MAX_SECONDS: u64 = 253_402_300_799;
    let date = |time: SystemTime| {
        let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().min(MAX_SECONDS);
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds)
    };
    params.not_before = date(now.checked_sub(BACK_DATE).unwrap_or(UNIX_EPOCH));
    params.not_after = date(not_after);
    params.serial_number = Some(SerialNumber::from_slice(&serial.0));
}

fn uri_name(identity: &SpiffeId) -> Result<SanType, SignError> {
    let text = identity.as_str().try_into().map_err(|_| SignError::Name(identity.to_string()))?;
    Ok(SanType::URI(text))
}

#[cfg(test)]
#[path = "authority/tests.rs"]
mod tests;
