//! Rules of `MeshConfig`.

use super::retries::{check_inbound_retries, check_retries};
use super::service_entry::check_probe;
use super::traffic_policy::{
    check_client_tls, check_connection_pool, check_locality, check_outlier_detection, check_zones,
};
use super::{Checker, grammar, substitution};
use crate::model::mesh::without_effect::{LOG_FILES, METRICS};
use crate::model::mesh::{
    AccessLogEncoding, CIPHER_SUITES, ECDH_CURVES, EnvoyFileAccessLogProvider, ExtensionProvider,
    LabelSelector, LabelSelectorOperator, LogFormatKind, MeshConfig, Provider, ProxyConfig, TlsConfig,
};
use crate::model::traffic::TlsProtocol;

pub(super) fn check(cx: &mut Checker, mesh: &MeshConfig) {
    cx.duration("connectTimeout", mesh.connect_timeout);
    cx.duration_or_zero("protocolDetectionTimeout", mesh.protocol_detection_timeout);
    cx.duration("dnsRefreshRate", mesh.dns_refresh_rate);
    for (field, port) in [
        ("proxyListenPort", mesh.proxy_listen_port),
        ("proxyInboundListenPort", mesh.proxy_inbound_listen_port),
    ] {
        if let Some(port) = port {
            cx.port(field, port);
        }
    }
    cx.error_if(
        mesh.outbound_port() == mesh.inbound_port(),
        if mesh.proxy_inbound_listen_port.is_some() { "proxyInboundListenPort" } else { "proxyListenPort" },
        "must differ from the port for connections in the other direction",
    );
    let percent = mesh.max_affected_proxies_percent;
    cx.error_if(percent.is_some_and(|p| p > 100), "maxAffectedProxiesPercent", "must be from 0 to 100");
    if mesh.enforce_host_ownership == Some(false) {
        cx.at("enforceHostOwnership", |cx| {
            cx.warn(
                "is off: anyone who can write a VirtualService in one namespace can redirect requests of all \
                 namespaces to any host",
            );
        });
    }
    check_names(cx, mesh);
    cx.opt("meshMTLS", mesh.mesh_mtls.as_ref(), check_tls);
    cx.opt("tlsDefaults", mesh.tls_defaults.as_ref(), |cx, tls| {
        check_tls(cx, tls);
        let is_set = tls.min_protocol_version != TlsProtocol::Auto;
        cx.field_without_effect(is_set, "minProtocolVersion", "only meshMTLS has a minimum version");
    });
    if let Err(why) = access_log_format(mesh) {
        cx.error_at("accessLogFormat", why);
    }
    for (field, namespaces) in [
        ("defaultServiceExportTo", &mesh.default_service_export_to),
        ("defaultVirtualServiceExportTo", &mesh.default_virtual_service_export_to),
        ("defaultDestinationRuleExportTo", &mesh.default_destination_rule_export_to),
    ] {
        cx.each(field, namespaces, |cx, namespace| {
            if !matches!(namespace.as_str(), "*" | "." | "~") && !grammar::is_label(namespace) {
                cx.error("must be *, ., ~ or the name of a namespace");
            }
        });
    }
    cx.opt("localityLbSetting", mesh.locality_lb_setting.as_ref(), check_locality);
    cx.opt("zoneAwareLbSetting", mesh.zone_aware_lb_setting.as_ref(), check_zones);
    cx.opt("defaultHttpRetryPolicy", mesh.default_http_retry_policy.as_ref(), |cx, retries| {
        check_retries(cx, retries);
        cx.error_if(retries.per_try_timeout.is_some(), "perTryTimeout", "cannot be set for the whole mesh");
    });
    let inbound = mesh.default_inbound_http_retry_policy.as_ref();
    cx.opt("defaultInboundHttpRetryPolicy", inbound, check_inbound_retries);
    cx.opt("defaultTrafficPolicy", mesh.default_traffic_policy.as_ref(), |cx, policy| {
        cx.opt("connectionPool", policy.connection_pool.as_ref(), check_connection_pool);
        cx.opt("outlierDetection", policy.outlier_detection.as_ref(), check_outlier_detection);
    });
    cx.each("extensionProviders", &mesh.extension_providers, check_provider);
    cx.unique("extensionProviders", mesh.extension_providers.iter().map(|p| p.name.as_str()), "provider");
    check_default_providers(cx, mesh);
    cx.each("discoverySelectors", &mesh.discovery_selectors, check_label_selector);
    cx.each("configSources", &mesh.config_sources, |cx, source| {
        let is_valid = ["k8s://", "fs:///", "xds://"].iter().any(|scheme| source.address.starts_with(scheme));
        cx.error_if(!is_valid, "address", "must begin with k8s://, fs:/// or xds://");
        cx.opt("tlsSettings", source.tls_settings.as_ref(), check_client_tls);
    });
    cx.opt("defaultConfig", mesh.default_config.as_ref(), check_proxy_config);
}

fn check_tls(cx: &mut Checker, tls: &TlsConfig) {
    // Istio accepts any name, so a configuration that worked there must load. Names that proxies do not
    // support are ignored.
    for (field, names, supported) in [
        ("ecdhCurves", &tls.ecdh_curves, &ECDH_CURVES[..]),
        ("cipherSuites", &tls.cipher_suites, &CIPHER_SUITES),
    ] {
        cx.each(field, names, |cx, name| {
            if !supported.contains(&name.as_str()) {
                cx.without_effect(format!("proxies support {}", supported.join(", ")));
            }
        });
    }
    let is_old = matches!(tls.min_protocol_version, TlsProtocol::Tls10 | TlsProtocol::Tls11);
    cx.field_without_effect(is_old, "minProtocolVersion", "proxies support TLS 1.2 and later");
}

fn check_names(cx: &mut Checker, mesh: &MeshConfig) {
    if !mesh.root_namespace.is_empty() && !grammar::is_label(&mesh.root_namespace) {
        cx.error_at("rootNamespace", "must be the name of a namespace");
    }
    let is_trust_domain = |domain: &str| {
        !domain.is_empty()
            && domain.len() <= 255
            && domain
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'-' | b'_'))
    };
    if !mesh.trust_domain.is_empty() && !is_trust_domain(&mesh.trust_domain) {
        cx.error_at("trustDomain", "must have lower-case letters, digits, ., - and _ only (SPIFFE ID, 2.1)");
    }
    cx.each("trustDomainAliases", &mesh.trust_domain_aliases, |cx, alias| {
        if !is_trust_domain(alias) {
            cx.error("must have lower-case letters, digits, ., - and _ only (SPIFFE ID, 2.1)");
        }
    });
}

fn access_log_format(mesh: &MeshConfig) -> Result<(), String> {
    let format = mesh.access_log_format.as_str();
    match mesh.access_log_encoding {
        AccessLogEncoding::Text => substitution::text(format),
        AccessLogEncoding::Json if format.is_empty() => Ok(()),
        AccessLogEncoding::Json => {
            let fields: serde_json::Map<_, _> = serde_json::from_str(format)
                .map_err(|e| format!("must be a JSON object, as accessLogEncoding says: {e}"))?;
            fields.values().try_for_each(substitution::fields)
        }
    }
}

fn check_log_file(cx: &mut Checker, file: &EnvoyFileAccessLogProvider) {
    let (field, checked) = match file.log_format.as_ref().and_then(|format| format.log_format.as_ref()) {
        Some(LogFormatKind::Text(text)) => ("text", substitution::text(text)),
        Some(LogFormatKind::Labels(labels)) => ("labels", substitution::fields(labels)),
        None => return,
    };
    if let Err(why) = checked {
        cx.at("envoyFileAccessLog", |cx| cx.at("logFormat", |cx| cx.error_at(field, why)));
    }
}

fn check_provider(cx: &mut Checker, provider: &ExtensionProvider) {
    cx.required("name", &provider.name);
    let Some(kind) = &provider.provider else {
        cx.error("must have one provider, for example envoyExtAuthzHttp, zipkin or prometheus");
        return;
    };
    let (service, port) = match kind {
        Provider::EnvoyExtAuthzHttp(p) => (&p.service, p.port),
        Provider::EnvoyExtAuthzGrpc(p) => (&p.service, p.port),
        Provider::Zipkin(p) => (&p.service, p.port),
        Provider::Lightstep(p) => (&p.service, p.port),
        Provider::Datadog(p) => (&p.service, p.port),
        Provider::Opencensus(p) => (&p.service, p.port),
        Provider::Skywalking(p) => (&p.service, p.port),
        Provider::Opentelemetry(p) => (&p.service, p.port),
        Provider::EnvoyHttpAls(p) => (&p.service, p.port),
        Provider::EnvoyTcpAls(p) => (&p.service, p.port),
        Provider::EnvoyOtelAls(p) => (&p.service, p.port),
        Provider::Sds(p) => (&p.service, p.port),
        Provider::EnvoyFileAccessLog(file) => return check_log_file(cx, file),
        Provider::Stackdriver(_) | Provider::Prometheus(_) => return,
    };
    let name = crate::config::decode::OneOf::name(kind);
    cx.at(name, |cx| {
        if cx.required("service", service) {
            let host = service.split_once('/').map_or(service.as_str(), |(_, host)| host);
            cx.error_if(
                !grammar::is_host(host),
                "service",
                "must be a host name, after an optional namespace and slash",
            );
        }
        cx.port("port", port);
        check_ext_authz(cx, kind);
    });
}

fn check_ext_authz(cx: &mut Checker, provider: &Provider) {
    let (timeout, status, prefix) = match provider {
        Provider::EnvoyExtAuthzHttp(p) => (p.timeout, &p.status_on_error, p.path_prefix.as_str()),
        Provider::EnvoyExtAuthzGrpc(p) => (p.timeout, &p.status_on_error, ""),
        Provider::Zipkin(_)
        | Provider::Lightstep(_)
        | Provider::Datadog(_)
        | Provider::Stackdriver(_)
        | Provider::Opencensus(_)
        | Provider::Skywalking(_)
        | Provider::Opentelemetry(_)
        | Provider::Prometheus(_)
        | Provider::EnvoyFileAccessLog(_)
        | Provider::EnvoyHttpAls(_)
        | Provider::EnvoyTcpAls(_)
        | Provider::EnvoyOtelAls(_)
        | Provider::Sds(_) => return,
    };
    cx.duration("timeout", timeout);
    let is_code = status.parse::<u16>().is_ok_and(|code| (100..=599).contains(&code));
    cx.error_if(
        !status.is_empty() && !is_code,
        "statusOnError",
        "must be a status code in quotes, 100 to 599",
    );
    cx.error_if(!prefix.is_empty() && !prefix.starts_with('/'), "pathPrefix", "must begin with /");
}

fn check_default_providers(cx: &mut Checker, mesh: &MeshConfig) {
    cx.opt("defaultProviders", mesh.default_providers.as_ref(), |cx, defaults| {
        for (field, names) in [
            ("tracing", &defaults.tracing),
            ("metrics", &defaults.metrics),
            ("accessLogging", &defaults.access_logging),
        ] {
            cx.each(field, names, |cx, name| {
                // These providers exist in every mesh.
                let built_in = matches!(name.as_str(), "prometheus" | "envoy" | "stackdriver");
                if !built_in && mesh.provider(name).is_none() {
                    cx.error("must be the name of one of extensionProviders");
                } else if field == "accessLogging" && !mesh.is_log_file(name) {
                    cx.without_effect(LOG_FILES);
                } else if field == "metrics" && name != "prometheus" {
                    cx.without_effect(METRICS);
                }
            });
        }
    });
}

fn check_label_selector(cx: &mut Checker, selector: &LabelSelector) {
    cx.selector("matchLabels", &selector.match_labels);
    cx.each("matchExpressions", &selector.match_expressions, |cx, condition| {
        cx.required("key", &condition.key);
        let needs_values =
            matches!(condition.operator, LabelSelectorOperator::In | LabelSelectorOperator::NotIn);
        cx.error_if(
            needs_values && condition.values.is_empty(),
            "values",
            "is required with the operators In and NotIn",
        );
        cx.error_if(
            !needs_values && !condition.values.is_empty(),
            "values",
            "must be empty with Exists and DoesNotExist",
        );
    });
}

fn check_proxy_config(cx: &mut Checker, config: &ProxyConfig) {
    cx.error_if(
        config.concurrency.is_some_and(|threads| threads < 0),
        "concurrency",
        "must not be negative; 0 means one thread per core",
    );
    cx.duration("drainDuration", config.drain_duration);
    cx.duration_or_zero("terminationDrainDuration", config.termination_drain_duration);
    if let Some(port) = config.status_port {
        cx.port("statusPort", port);
    }
    cx.opt("tracing", config.tracing.as_ref(), |cx, tracing| {
        cx.percent("sampling", tracing.sampling);
        cx.opt("tlsSettings", tracing.tls_settings.as_ref(), check_client_tls);
    });
    cx.opt("proxyStatsMatcher", config.proxy_stats_matcher.as_ref(), |cx, matcher| {
        cx.each("inclusionRegexps", &matcher.inclusion_regexps, |cx, pattern| {
            if let Err(why) = grammar::check_regex(pattern) {
                cx.error(why);
            }
        });
    });
    cx.opt("readinessProbe", config.readiness_probe.as_ref(), check_probe);
    cx.opt("proxyHeaders", config.proxy_headers.as_ref(), |cx, headers| {
        cx.opt("server", headers.server.as_ref(), |cx, server| {
            cx.error_if(!grammar::is_header_value(&server.value), "value", "must be one line of ASCII");
        });
    });
}
