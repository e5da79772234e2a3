//! Control plane of a bootstrap file: the ADS configuration, and the static cluster to which it refers.

use std::sync::Arc;

use ca::tls::{
    ClientTls, ExpectedIdentities, LocalCertificate, MinVersion, NameKind, NameMatch, NameMatcher,
    PeerVerification, Trust, TrustAnchors,
};
use envoy_types::pb::envoy::config::core::v3 as core;
use rustls_pki_types::ServerName;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue};

use super::google_grpc;
use crate::tls::identity::certified_key;
use crate::tls::invalid;
use crate::xds::cluster::{Cluster, Discovery};
use crate::xds::decode::{Invalid, Under as _};
use crate::xds::format::Format;
use crate::xds::matcher::StringMatcher;
use crate::xds::tls::{
    CertSource, RootSource, SanKind, SanMatcher, Secret, TlsVersion, UpstreamTls, Validation,
};
use crate::xds::update::{Change, Update};
use crate::xds_client::Protocol;
use crate::xds_client::transport::{ServerTls, XdsSettings};

/// Returns the address and the connection settings of the control plane.
pub(super) fn settings(pb: core::ApiConfigSource, resources: &Update) -> Result<XdsSettings, Invalid> {
    use core::api_config_source::ApiType;
    let protocol = match ApiType::try_from(pb.api_type) {
        Ok(ApiType::Grpc | ApiType::AggregatedGrpc) => Protocol::Sotw,
        Ok(ApiType::DeltaGrpc | ApiType::AggregatedDeltaGrpc) => Protocol::Delta,
        Ok(_) | Err(_) => return Err(Invalid::new("api_type", "must be GRPC or DELTA_GRPC")),
    };
    if pb.grpc_services.len() > 1 {
        return Err(Invalid::unsupported("grpc_services[1]"));
    }
    let service = pb.grpc_services.into_iter().next().unwrap_or_default();
    let metadata = service.initial_metadata.into_iter().enumerate();
    let metadata = metadata.map(|(i, h)| header(h).at("grpc_services[0].initial_metadata", i));
    let metadata = metadata.collect::<Result<Vec<_>, _>>()?;
    let envoy = match service.target_specifier {
        Some(core::grpc_service::TargetSpecifier::EnvoyGrpc(envoy)) => envoy,
        Some(core::grpc_service::TargetSpecifier::GoogleGrpc(google)) => {
            let target = google_grpc::target(google).under("grpc_services[0].google_grpc")?;
            let mut metadata = metadata;
            metadata
                .extend(target.token.map(|token| (AsciiMetadataKey::from_static("authorization"), token)));
            return Ok(XdsSettings {
                servers: vec![target.server],
                members: None,
                tls: target.tls,
                protocol,
                authority: target.authority,
                metadata,
                excluded_types: Vec::new(),
                keepalive: None,
                servers_only: false,
            });
        }
        None => return Err(Invalid::missing("grpc_services[0].envoy_grpc")),
    };
    let field = "grpc_services[0].envoy_grpc.cluster_name";
    let find_cluster = |c: &Change| {
        let Change::Cluster(held) = c else { return None };
        (*held.value.name == *envoy.cluster_name).then(|| Arc::clone(&held.value))
    };
    let cluster = resources
        .changes
        .iter()
        .find_map(find_cluster)
        .ok_or_else(|| Invalid::new(field, format!("no static cluster `{}`", envoy.cluster_name)))?;
    let servers = match &cluster.discovery {
        Discovery::Static(assignment)
        | Discovery::StrictDns(assignment, _)
        | Discovery::LogicalDns(assignment, _) => {
            assignment.endpoints().map(|e| e.address.clone()).collect::<Vec<_>>()
        }
        Discovery::Eds { .. } | Discovery::OriginalDst(_) => Vec::new(),
    };
    if servers.is_empty() {
        return Err(Invalid::new(field, format!("cluster `{}` has no static endpoints", cluster.name)));
    }
    let tls = server_tls(&cluster, resources).under(&format!("static cluster `{}`", cluster.name))?;
    let authority = (!envoy.authority.is_empty()).then_some(envoy.authority);
    let (without, keepalive) = (Vec::new(), cluster.http.http2.keepalive);
    Ok(XdsSettings {
        servers,
        members: None,
        tls,
        protocol,
        authority,
        metadata,
        excluded_types: without,
        keepalive,
        servers_only: false,
    })
}

fn header(pb: core::HeaderValue) -> Result<(AsciiMetadataKey, AsciiMetadataValue), Invalid> {
    let name = pb
        .key
        .parse()
        .map_err(|_| Invalid::new("key", format!("`{}` is not a valid metadata key for text", pb.key)))?;
    let text = if pb.value.is_empty() { String::from_utf8(pb.raw_value).ok() } else { Some(pb.value) };
    let format = Format::parse(&text.unwrap_or_default()).under("value")?;
    // Command operators are not supported, because there is no request that they could refer to.
    let value = format.constant().and_then(|text| text.parse().ok());
    Ok((
        name,
        value.ok_or_else(|| Invalid::new("value", "must be constant and contain ASCII characters only"))?,
    ))
}

fn server_tls(cluster: &Cluster, resources: &Update) -> Result<Option<ServerTls>, Invalid> {
    let Some(tls) = &cluster.transport.tls else { return Ok(None) };
    let has_sans = tls.common.validation.as_ref().is_some_and(|v| !v.sans.is_empty());
    let verifies_sni = tls.auto_sni_san || (cluster.http.auto_san_validation && !has_sans);
    let expected_sni = tls.sni.as_deref().filter(|_| verifies_sni);
    let config = ClientTls {
        own: client_certificate(tls, resources)?,
        verify: verify(tls.common.validation.as_ref(), expected_sni, resources)?,
        alpn: vec![b"h2".to_vec()],
        min_version: match tls.common.min_version {
            TlsVersion::V1_2 => MinVersion::Tls12,
            TlsVersion::V1_3 => MinVersion::Tls13,
        },
    };
    let config = config.build().map_err(|e| Invalid::new("transport_socket", e.to_string()))?;
    let name = tls.sni.as_ref().map(|sni| {
        ServerName::try_from(sni.to_string()).map_err(|e| Invalid::new("transport_socket.sni", e.to_string()))
    });
    Ok(Some(ServerTls { config, name: name.transpose()? }))
}

fn static_secret<'a>(name: &str, resources: &'a Update) -> Option<&'a Secret> {
    resources.changes.iter().find_map(|c| {
        let Change::Secret(n, secret) = c else { return None };
        (**n == *name).then_some(&**secret)
    })
}

fn client_certificate(tls: &UpstreamTls, resources: &Update) -> Result<LocalCertificate, Invalid> {
    let pem = match &tls.common.certificate {
        None => return Ok(LocalCertificate::Nothing),
        Some(CertSource::Pem(pems)) => pems.first(),
        Some(CertSource::Sds(name)) => match static_secret(name, resources) {
            Some(Secret::Certificate(pem)) => Some(pem),
            _ => {
                return Err(Invalid::new(
                    "tls_certificate_sds_secret_configs",
                    format!("there is no secret `{name}` in `static_resources.secrets`"),
                ));
            }
        },
    };
    let Some(pem) = pem else { return Ok(LocalCertificate::Nothing) };
    let key = certified_key(pem).map_err(invalid).under("tls_certificates")?;
    Ok(LocalCertificate::Fixed(Arc::new(key)))
}

/// Returns the verification of the server's certificate. If `sni` is set, the certificate must be for this
/// name, and the configured SANs are ignored.
fn verify(
    validation: Option<&Validation>,
    sni: Option<&str>,
    resources: &Update,
) -> Result<PeerVerification, Invalid> {
    let Some(validation) = validation.filter(|v| !v.accept_untrusted) else {
        return Ok(PeerVerification::Nothing);
    };
    if validation.crl.is_some() {
        return Err(Invalid::unsupported("crl"));
    }
    let (pem, secret_sans) = match &validation.roots {
        RootSource::None => return Ok(PeerVerification::Nothing),
        RootSource::Pem(pem) => (pem, None),
        RootSource::Sds(name) => match static_secret(name, resources) {
            Some(Secret::Validation(Validation { crl: Some(_), .. })) => {
                return Err(Invalid::unsupported("crl"));
            }
            Some(Secret::Validation(Validation { roots: RootSource::Pem(pem), sans, .. })) => {
                (pem, Some(sans))
            }
            _ => {
                return Err(Invalid::new(
                    "validation_context_sds_secret_config",
                    format!("there is no secret `{name}` in `static_resources.secrets`"),
                ));
            }
        },
    };
    let anchors = TrustAnchors::from_pem(pem).map_err(|e| Invalid::new("trusted_ca", e.to_string()))?;
    let own = Some(&validation.sans).filter(|sans| !sans.is_empty());
    let sans = own.or(secret_sans).into_iter().flatten();
    let mut names = sans.map(name_matcher).collect::<Result<Vec<_>, _>>()?;
    if let Some(sni) = sni {
        names = vec![NameMatcher {
            kind: NameKind::Dns,
            rule: NameMatch::Exact(sni.to_owned()),
            ignore_case: true,
        }];
    }
    Ok(PeerVerification::Peer {
        trust: Trust::Fixed(Arc::new(anchors)),
        expected: ExpectedIdentities::Names(names),
    })
}

fn name_matcher(san: &SanMatcher) -> Result<NameMatcher, Invalid> {
    let kind = match san.kind {
        SanKind::Dns => NameKind::Dns,
        SanKind::Uri => NameKind::Uri,
        SanKind::Any => NameKind::Any,
        SanKind::Ip => NameKind::Ip,
        SanKind::Email => {
            return Err(Invalid::unsupported("match_typed_subject_alt_names.san_type"));
        }
    };
    let (value, ignore_case) = if let StringMatcher::IgnoreCase(inner) = &san.value {
        (&**inner, true)
    } else {
        (&san.value, false)
    };
    let rule = match value {
        StringMatcher::Exact(s) => NameMatch::Exact(s.to_string()),
        StringMatcher::Prefix(s) => NameMatch::Prefix(s.to_string()),
        StringMatcher::Suffix(s) => NameMatch::Suffix(s.to_string()),
        StringMatcher::Contains(s) => NameMatch::Contains(s.to_string()),
        StringMatcher::Regex(_) | StringMatcher::IgnoreCase(_) => {
            return Err(Invalid::unsupported("match_typed_subject_alt_names.matcher"));
        }
    };
    Ok(NameMatcher { kind, rule, ignore_case })
}
