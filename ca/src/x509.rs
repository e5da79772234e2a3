//! Parsing of certificates and certificate requests: names, validity, keys (RFC 5280).

use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer};
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::prelude::{
    AttributeTypeAndValue, FromDer as _, GeneralName, KeyUsage, ParsedCriAttribute, ParsedExtension,
    X509Certificate, X509CertificationRequest, X509Name,
};
use x509_parser::public_key::PublicKey;

pub use crate::hash::{hex, sha256};
use crate::identity::{IdentityError, SpiffeId};
use crate::node::NodeId;
pub use crate::pem::{
    certificates_from_pem, certificates_to_pem, csr_from_pem, key_from_pem, pem_text, to_pem,
};

/// Maximum length of a certificate request in bytes of DER.
pub const MAX_CSR_LEN: usize = 16 * 1024;
/// Minimum length of an RSA key that gets a certificate, in bits.
pub const MIN_RSA_BITS: usize = 2048;

/// The reason why a certificate, a private key or a certificate request cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum X509Error {
    /// The PEM text is damaged, or has no block of the wanted kind.
    #[error("cannot read a {wanted}: {reason}")]
    Pem {
        /// Kind of block that was looked for.
        wanted: &'static str,
        reason: String,
    },
    #[error(
        "the file is binary, not PEM; convert it with `openssl x509 -inform der` or `openssl pkcs12 -nodes`"
    )]
    Binary,
    #[error(
        "the private key is encrypted with a passphrase; write it without one, for example with `openssl pkey`"
    )]
    EncryptedKey,
    #[error("not a certificate: {0}")]
    Certificate(String),
    /// A name is not text, or contains a NUL byte.
    #[error("a subject alternative name is malformed")]
    MalformedName,
    /// The certificate does not have exactly one URI name (SPIFFE X.509-SVID, section 2).
    #[error("the certificate has {0} URI names, but must have exactly one")]
    UriNames(usize),
    /// The certificate may sign certificates or revocation lists, which is not allowed for a leaf (SPIFFE
    /// X.509-SVID, section 5.2).
    #[error("the certificate may sign others, so it is not a workload certificate")]
    SigningLeaf,
    /// The identity is that of a trust domain, without a path (SPIFFE X.509-SVID, section 5.2).
    #[error("the identity `{0}` has no path, so it is not a workload identity")]
    NoPath(SpiffeId),
    #[error("the URI name of the certificate is not a SPIFFE identity")]
    Identity(#[from] IdentityError),
    /// The certificate request is longer than [`MAX_CSR_LEN`].
    #[error("the certificate request has {0} bytes, the maximum is {MAX_CSR_LEN}")]
    CsrTooLong(usize),
    #[error("not a certificate request: {0}")]
    Csr(String),
    /// The request is not signed by the key for which it requests a certificate.
    #[error("the certificate request is not signed by its own key")]
    CsrSignature,
    /// The type of the public key is not allowed.
    #[error(
        "key type {0} is not allowed; use ECDSA P-256 or P-384, Ed25519, or RSA of at least {MIN_RSA_BITS} bits"
    )]
    KeyType(String),
}

/// Parsed content of a certificate, as far as the mesh uses it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateInfo {
    pub not_before: SystemTime,
    pub not_after: SystemTime,
    /// URI names, in the order of the certificate.
    pub uris: Vec<String>,
    /// DNS names, in the order of the certificate.
    pub dns: Vec<String>,
    /// IP addresses, in the order of the certificate.
    pub ips: Vec<IpAddr>,
    /// True if the certificate may sign others by its basic constraints.
    pub is_ca: bool,
    /// True if key usage allows to sign certificates, or is absent.
    pub can_sign: bool,
    /// True if key usage is present and allows to sign certificates or revocation lists.
    pub has_signing_usage: bool,
    /// Maximum number of authorities below this one; no limit if `None`.
    pub path_len: Option<u32>,
    /// Subject, for display.
    pub subject: String,
    /// Issuer, for display.
    pub issuer: String,
    /// Serial number in lower-case hexadecimal.
    pub serial: String,
    /// Public key as `SubjectPublicKeyInfo` in DER.
    pub public_key: Vec<u8>,
}

/// Formats a distinguished name (RFC 2253): the last part first, as in OpenSSL and in policies.
fn distinguished_name_text(name: &X509Name<'_>) -> String {
    let mut parts: Vec<String> = name
        .iter_rdn()
        .map(|part| {
            let mut attributes: Vec<String> = part.iter().map(attribute_text).collect();
            attributes.reverse();
            attributes.join("+")
        })
        .collect();
    parts.reverse();
    parts.join(",")
}

fn attribute_text(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = attribute.attr_type();
    let abbreviation = match oid.to_id_string().as_str() {
        "0.9.2342.19200300.100.1.1" => Ok("UID"),
        "1.2.840.113549.1.9.1" => Ok("emailAddress"),
        "2.5.4.4" => Ok("SN"),
        "2.5.4.42" => Ok("GN"),
        _ => oid2abbrev(oid, oid_registry()),
    };
    let (Ok(name), Ok(value)) = (abbreviation, attribute.as_str()) else {
        let der = attribute.as_slice().iter().map(|byte| format!("{byte:02X}"));
        return format!("{oid}=#{}", der.collect::<String>());
    };
    let mut text = format!("{name}=");
    let last = value.len().saturating_sub(1);
    for (at, byte) in value.bytes().enumerate() {
        let at_end = (byte == b' ' && (at == 0 || at == last)) || (byte == b'#' && at == 0);
        if at_end || b",+\"\\<>;".contains(&byte) {
            text.push('\\');
        }
        if byte.is_ascii() && !byte.is_ascii_control() {
            text.push(char::from(byte));
        } else {
            text.push_str(&format!("\\{byte:02X}"));
        }
    }
    text
}

impl CertificateInfo {
    /// Parses a certificate.
    ///
    /// # Errors
    ///
    /// The bytes are not a certificate, have trailing bytes, or contain a name that is malformed or has a NUL
    /// byte.
    pub fn parse(der: &CertificateDer<'_>) -> Result<Self, X509Error> {
        let cert = parse_certificate(der)?;
        let mut info = Self {
            not_before: from_timestamp(cert.validity().not_before.timestamp()),
            not_after: from_timestamp(cert.validity().not_after.timestamp()),
            uris: Vec::new(),
            dns: Vec::new(),
            ips: Vec::new(),
            is_ca: cert.is_ca(),
            can_sign: key_usage(&cert, true, KeyUsage::key_cert_sign)?,
            has_signing_usage: key_usage(&cert, false, |usage| usage.key_cert_sign() || usage.crl_sign())?,
            path_len: path_len(&cert)?,
            subject: distinguished_name_text(cert.subject()),
            issuer: distinguished_name_text(cert.issuer()),
            serial: hex(cert.raw_serial()),
            public_key: cert.public_key().raw.to_vec(),
        };
        let names = cert.subject_alternative_name().map_err(|e| X509Error::Certificate(e.to_string()))?;
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            info.add_name(name)?;
        }
        Ok(info)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "other types of names have no meaning in the mesh")]
    fn add_name(&mut self, name: &GeneralName<'_>) -> Result<(), X509Error> {
        match name {
            GeneralName::URI(uri) => self.uris.push(without_nul(uri)?),
            GeneralName::DNSName(dns) => self.dns.push(without_nul(dns)?),
            GeneralName::RFC822Name(mail) => without_nul(mail).map(drop)?,
            GeneralName::IPAddress(bytes) => self.ips.push(ip_from(bytes)?),
            GeneralName::Invalid(..) => return Err(X509Error::MalformedName),
            _ => {}
        }
        Ok(())
    }

    /// Returns the SPIFFE identity of a workload certificate: its only URI name.
    ///
    /// # Errors
    ///
    /// There is not exactly one URI name, it is not a SPIFFE identity with a path, or the certificate may
    /// sign others.
    pub fn spiffe_id(&self) -> Result<SpiffeId, X509Error> {
        let [uri] = self.uris.as_slice() else { return Err(X509Error::UriNames(self.uris.len())) };
        let id = SpiffeId::parse(uri)?;
        if self.is_ca || self.has_signing_usage {
            return Err(X509Error::SigningLeaf);
        }
        if id.path().is_empty() { Err(X509Error::NoPath(id)) } else { Ok(id) }
    }

    /// Returns the node to which the certificate belongs, see [`crate::node`].
    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        NodeId::of_serial(&self.serial).filter(|node| *node != NodeId::POD)
    }

    /// Returns true if the certificate was issued for a service account token.
    #[must_use]
    pub fn is_of_pod(&self) -> bool {
        NodeId::of_serial(&self.serial) == Some(NodeId::POD)
    }

    /// Returns true if `now` is within the validity period.
    #[must_use]
    pub fn is_valid_at(&self, now: SystemTime) -> bool {
        self.not_before <= now && now <= self.not_after
    }
}

/// Returns the SPIFFE identity of a certificate, see [`CertificateInfo::spiffe_id`].
pub fn spiffe_id(der: &CertificateDer<'_>) -> Result<SpiffeId, X509Error> {
    CertificateInfo::parse(der)?.spiffe_id()
}

/// Verifies the signature of a certificate request, and returns its public key as `SubjectPublicKeyInfo` in
/// DER.
///
/// Nothing else of a request is ever copied into a certificate: no subject, no names, no extensions.
///
/// # Errors
///
/// The request is malformed, too long or not signed by its own key, or its key type is not allowed.
pub fn csr_public_key(csr: &CertificateSigningRequestDer<'_>) -> Result<Vec<u8>, X509Error> {
    let csr = parse_request(csr)?;
    let key = &csr.certification_request_info.subject_pki;
    check_key_type(key)?;
    csr.verify_signature().map_err(|_| X509Error::CsrSignature)?;
    Ok(key.raw.to_vec())
}

/// Returns the alternative names in a certificate request, each with its type: `URI:spiffe://..`,
/// `DNS:a.example`.
///
/// # Errors
///
/// The request is malformed or too long, or a name is malformed.
pub fn csr_names(csr: &CertificateSigningRequestDer<'_>) -> Result<Vec<String>, X509Error> {
    let csr = parse_request(csr)?;
    let mut names = Vec::new();
    for attribute in csr.certification_request_info.iter_attributes() {
        let ParsedCriAttribute::ExtensionRequest(wanted) = attribute.parsed_attribute() else { continue };
        for extension in &wanted.extensions {
            let extension = extension.parsed_extension();
            if let ParsedExtension::SubjectAlternativeName(wanted) = extension {
                names.extend(wanted.general_names.iter().map(name_text));
            } else if matches!(extension, ParsedExtension::ParseError { .. }) {
                return Err(X509Error::MalformedName);
            }
        }
    }
    Ok(names)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "other types of names have their own text form")]
fn name_text(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::URI(uri) => format!("URI:{uri}"),
        GeneralName::DNSName(dns) => format!("DNS:{dns}"),
        GeneralName::RFC822Name(mail) => format!("email:{mail}"),
        GeneralName::IPAddress(bytes) => match ip_from(bytes) {
            Ok(address) => format!("IP:{address}"),
            Err(_) => format!("IP:{}", hex(bytes)),
        },
        other => other.to_string(),
    }
}

/// Returns true if `issuer` has signed `cert` and is named as its issuer.
///
/// # Errors
///
/// One of the two is not a certificate.
pub fn is_issued_by(cert: &CertificateDer<'_>, issuer: &CertificateDer<'_>) -> Result<bool, X509Error> {
    let (cert, issuer) = (parse_certificate(cert)?, parse_certificate(issuer)?);
    let names_match = cert.issuer().as_raw() == issuer.subject().as_raw();
    Ok(names_match && cert.verify_signature(Some(issuer.public_key())).is_ok())
}

fn parse_request<'a>(
    csr: &'a CertificateSigningRequestDer<'_>,
) -> Result<X509CertificationRequest<'a>, X509Error> {
    if csr.len() > MAX_CSR_LEN {
        return Err(X509Error::CsrTooLong(csr.len()));
    }
    let (rest, csr) = X509CertificationRequest::from_der(csr).map_err(|e| X509Error::Csr(e.to_string()))?;
    if rest.is_empty() { Ok(csr) } else { Err(X509Error::Csr("trailing bytes".to_owned())) }
}

fn parse_certificate<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, X509Error> {
    let (rest, cert) = X509Certificate::from_der(der).map_err(|e| X509Error::Certificate(e.to_string()))?;
    if rest.is_empty() { Ok(cert) } else { Err(X509Error::Certificate("trailing bytes".to_owned())) }
}

fn check_key_type(key: &x509_parser::x509::SubjectPublicKeyInfo<'_>) -> Result<(), X509Error> {
    const RSA: &str = "1.2.840.113549.1.1.1";
    const EC: &str = "1.2.840.10045.2.1";
    const ED25519: &str = "1.3.101.112";
    const CURVES: [&str; 2] = ["1.2.840.10045.3.1.7", "1.3.132.0.34"];
    let algorithm = key.algorithm.algorithm.to_id_string();
    let curve = || {
        let oid = key.algorithm.parameters.as_ref()?.as_oid().ok()?;
        Some(oid.to_id_string())
    };
    match algorithm.as_str() {
        ED25519 => Ok(()),
        EC => match curve() {
            Some(curve) if CURVES.contains(&curve.as_str()) => Ok(()),
            curve => Err(X509Error::KeyType(format!("EC on curve {}", curve.unwrap_or_default()))),
        },
        RSA => match key.parsed() {
            Ok(PublicKey::RSA(rsa)) if rsa_bits(rsa.modulus) >= MIN_RSA_BITS => Ok(()),
            Ok(PublicKey::RSA(rsa)) => {
                Err(X509Error::KeyType(format!("RSA of {} bits", rsa_bits(rsa.modulus))))
            }
            Ok(_) | Err(_) => Err(X509Error::KeyType("malformed RSA".to_owned())),
        },
        other => Err(X509Error::KeyType(other.to_owned())),
    }
}

fn rsa_bits(modulus: &[u8]) -> usize {
    let significant = modulus.iter().position(|byte| *byte != 0).map_or(0, |at| modulus.len() - at);
    let first = modulus.iter().find(|byte| **byte != 0).copied().unwrap_or(0);
    (significant * 8).saturating_sub(first.leading_zeros() as usize)
}

/// Evaluates key usage, or returns `default` if the certificate has none.
fn key_usage(
    cert: &X509Certificate<'_>,
    default: bool,
    predicate: impl Fn(&KeyUsage) -> bool,
) -> Result<bool, X509Error> {
    let usage = cert.key_usage().map_err(|e| X509Error::Certificate(e.to_string()))?;
    Ok(usage.map_or(default, |usage| predicate(usage.value)))
}

fn path_len(cert: &X509Certificate<'_>) -> Result<Option<u32>, X509Error> {
    let constraints = cert.basic_constraints().map_err(|e| X509Error::Certificate(e.to_string()))?;
    Ok(constraints.and_then(|constraints| constraints.value.path_len_constraint))
}

fn without_nul(name: &str) -> Result<String, X509Error> {
    if name.contains('\0') { Err(X509Error::MalformedName) } else { Ok(name.to_owned()) }
}

fn ip_from(bytes: &[u8]) -> Result<IpAddr, X509Error> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Ok(v4.into());
    }
    <[u8; 16]>::try_from(bytes).map(IpAddr::from).map_err(|_| X509Error::MalformedName)
}

fn from_timestamp(seconds: i64) -> SystemTime {
    match u64::try_from(seconds) {
        Ok(after) => UNIX_EPOCH + Duration::from_secs(after),
        Err(_) => UNIX_EPOCH - Duration::from_secs(seconds.unsigned_abs()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, CustomExtension, KeyPair, SanType};

    fn cert(names: Vec<SanType>) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.subject_alt_names = names;
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().clone()
    }

    fn uri(text: &str) -> SanType {
        SanType::URI(text.try_into().unwrap())
    }

    #[track_caller]
    fn check(names: Vec<SanType>, expected: Result<&str, X509Error>) {
        let found = spiffe_id(&cert(names));
        assert_eq!(found.as_ref().map(SpiffeId::as_str), expected.as_ref().copied());
    }

    #[test]
    fn subjects_are_formatted_as_by_openssl() {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        for (kind, text) in [
            (rcgen::DnType::OrganizationName, "Org, \"Inc\""),
            (rcgen::DnType::OrganizationalUnitName, " é"),
            (rcgen::DnType::CommonName, "#c1"),
        ] {
            params.distinguished_name.push(kind, text);
        }
        let cert = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let subject = CertificateInfo::parse(cert.der()).unwrap().subject;
        assert_eq!(subject, "CN=\\#c1,OU=\\ \\C3\\A9,O=Org\\, \\\"Inc\\\"");
    }

    #[test]
    fn identity_is_the_one_uri_name() {
        let id = "spiffe://td/ns/a/sa/b";
        check(vec![uri(id)], Ok(id));
        check(vec![SanType::DnsName("x.y".try_into().unwrap()), uri(id)], Ok(id));
        check(vec![], Err(X509Error::UriNames(0)));
        check(vec![uri(id), uri(id)], Err(X509Error::UriNames(2)));
        check(vec![uri(id), uri("spiffe://td/ns/a/sa/admin")], Err(X509Error::UriNames(2)));
        check(vec![uri("https://a.b/")], Err(X509Error::Identity(IdentityError::Scheme)));
    }

    /// A certificate with such a name, which rcgen refuses to create: the extension is a SEQUENCE of one [6]
    /// or [2] name.
    fn with_raw_name(tag: u8, name: &[u8]) -> CertificateDer<'static> {
        let mut content =
            vec![0x30, u8::try_from(name.len() + 2).unwrap(), tag, u8::try_from(name.len()).unwrap()];
        content.extend_from_slice(name);
        let mut params = CertificateParams::default();
        params.custom_extensions = vec![CustomExtension::from_oid_content(&[2, 5, 29, 17], content)];
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn a_nul_byte_in_a_name_is_refused() {
        assert_eq!(spiffe_id(&with_raw_name(0x86, b"spiffe://td/a")).unwrap().path(), "/a");
        assert_eq!(spiffe_id(&with_raw_name(0x86, b"spiffe://td/a\0b")), Err(X509Error::MalformedName));
        assert_eq!(
            CertificateInfo::parse(&with_raw_name(0x82, b"good.example\0.evil")),
            Err(X509Error::MalformedName)
        );
        assert_eq!(CertificateInfo::parse(&with_raw_name(0x82, b"\xff\xfe")), Err(X509Error::MalformedName));
        assert_eq!(
            CertificateInfo::parse(&with_raw_name(0x87, b"\x01\x02\x03")),
            Err(X509Error::MalformedName)
        );
    }

    #[test]
    fn certificates_that_sign_or_have_no_path_are_not_workload_certificates() {
        use rcgen::{BasicConstraints, IsCa, KeyUsagePurpose as Usage};
        let parsed = |name: &str, usages: &[Usage], is_ca: IsCa| {
            let mut params = CertificateParams::default();
            (params.subject_alt_names, params.key_usages, params.is_ca) =
                (vec![uri(name)], usages.to_vec(), is_ca);
            spiffe_id(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
        };
        let id = "spiffe://td/ns/a/sa/b";
        assert!(parsed(id, &[Usage::DigitalSignature], IsCa::ExplicitNoCa).is_ok());
        for usage in [Usage::KeyCertSign, Usage::CrlSign] {
            let refused = parsed(id, &[Usage::DigitalSignature, usage], IsCa::ExplicitNoCa);
            assert_eq!(refused, Err(X509Error::SigningLeaf), "{usage:?}");
        }
        let authority = parsed(id, &[], IsCa::Ca(BasicConstraints::Unconstrained));
        assert_eq!(authority, Err(X509Error::SigningLeaf));
        assert!(matches!(parsed("spiffe://td", &[], IsCa::NoCa), Err(X509Error::NoPath(_))));
    }

    fn csr(key: &KeyPair) -> CertificateSigningRequestDer<'static> {
        CertificateParams::default().serialize_request(key).unwrap().der().clone()
    }

    #[test]
    fn only_allowed_key_types_are_accepted() {
        let keys = [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519];
        for alg in keys {
            let key = KeyPair::generate_for(alg).unwrap();
            assert!(csr_public_key(&csr(&key)).is_ok(), "{alg:?}");
        }
        let key = KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, rcgen::RsaKeySize::_2048).unwrap();
        assert!(csr_public_key(&csr(&key)).is_ok());
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512).unwrap();
        assert!(matches!(csr_public_key(&csr(&key)), Err(X509Error::KeyType(_))));
    }

    #[test]
    fn rsa_length_counts_significant_bits() {
        assert_eq!(rsa_bits(&[0, 0x80, 0, 0]), 24);
        assert_eq!(rsa_bits(&[0x01, 0]), 9);
        assert_eq!(rsa_bits(&[]), 0);
    }

    #[test]
    fn a_request_must_be_signed_by_its_own_key() {
        let good = csr(&KeyPair::generate().unwrap());
        let mut bytes = good.to_vec();
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        assert_eq!(csr_public_key(&bytes.into()), Err(X509Error::CsrSignature));
        let mut bytes = good.to_vec();
        bytes.push(0);
        assert!(matches!(csr_public_key(&bytes.into()), Err(X509Error::Csr(_))));
        assert!(matches!(csr_public_key(&vec![0; 5].into()), Err(X509Error::Csr(_))));
        assert_eq!(
            csr_public_key(&vec![0; MAX_CSR_LEN + 1].into()),
            Err(X509Error::CsrTooLong(MAX_CSR_LEN + 1))
        );
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>, cut in 0..2000_usize, flip in 0..2000_usize) {
            drop(CertificateInfo::parse(&bytes.clone().into()));
            drop(csr_public_key(&bytes.clone().into()));
            drop(csr_names(&bytes.clone().into()));
            drop(certificates_from_pem(&bytes));
            let mut der = cert(vec![uri("spiffe://td/a")]).to_vec();
            der.truncate(cut);
            if let Some(byte) = der.get_mut(flip) { *byte ^= 0x55; }
            drop(CertificateInfo::parse(&der.into()));
        }
    }
}
