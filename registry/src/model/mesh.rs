//! Mesh-wide settings (`MeshConfig`).
//!
//! The fields contain what the user wrote. Methods return the effective values with Istio's defaults, so an
//! empty `MeshConfig` is a mesh with default settings.

use std::time::Duration;

use serde_json::Value;

use super::traffic::{
    ClientTlsSettings, ConnectionPoolSettings, HttpRetry, LocalityLbSetting, OutboundTrafficPolicyMode,
    OutlierDetection, TcpKeepalive, TlsProtocol, ZoneAwareLbSetting,
};
use crate::config::decode::{enumeration, message, oneof};

mod provider;
mod proxy_config;
pub(crate) mod without_effect;

pub use provider::*;
pub use proxy_config::*;
use without_effect::{GATEWAYS, LOG_FILES, STAT_NAMES, TRACING};

message! {
    /// Mesh-wide settings.
    pub struct MeshConfig {
        /// Proxy port for captured outbound traffic; 15001 if absent.
        proxy_listen_port: Option<u16> = "proxyListenPort";
        /// Proxy port for captured inbound traffic; 15006 if absent.
        proxy_inbound_listen_port: Option<u16> = "proxyInboundListenPort";
        /// Port for applications that use the proxy as an HTTP proxy; none if absent.
        proxy_http_port: Option<u16> = "proxyHttpPort" ! "proxies cannot be used as HTTP proxies";
        /// Timeout of connections to endpoints; 10 s if absent.
        connect_timeout: Option<Duration> = "connectTimeout";
        hbone_idle_timeout: Option<Duration> = "hboneIdleTimeout" ! "HBONE is not supported";
        /// Maximum time to wait for the first bytes when detecting a protocol; unlimited if absent.
        protocol_detection_timeout: Option<Duration> = "protocolDetectionTimeout";
        /// TCP keepalive; the defaults of the operating system if absent.
        tcp_keepalive: Option<TcpKeepalive> = "tcpKeepalive";
        /// Class of Kubernetes Ingress objects that are used; empty stands for `istio`.
        ingress_class: String = "ingressClass" ! GATEWAYS;
        ingress_service: String = "ingressService" ! GATEWAYS;
        ingress_controller_mode: IngressControllerMode = "ingressControllerMode" ! GATEWAYS;
        /// Value of the label `istio` on proxies of the ingress gateway.
        ingress_selector: String = "ingressSelector" ! GATEWAYS;
        /// Tracing and request IDs; enabled if absent.
        enable_tracing: Option<bool> = "enableTracing" ! TRACING;
        /// Path of the access log; disabled if empty.
        access_log_file: String = "accessLogFile";
        /// Format of the access log; Istio's default if empty.
        access_log_format: String = "accessLogFormat";
        access_log_encoding: AccessLogEncoding = "accessLogEncoding";
        /// Sends access logs over gRPC.
        enable_envoy_access_log_service: bool = "enableEnvoyAccessLogService" ! LOG_FILES;
        /// Disables the access log of connections that match no filter chain.
        disable_envoy_listener_log: bool = "disableEnvoyListenerLog" ! "listeners have no separate access log";
        /// Merges application metrics into those of the proxy; enabled if absent.
        enable_prometheus_merge: Option<bool> = "enablePrometheusMerge";
        /// Name pattern for statistics of inbound clusters.
        inbound_cluster_stat_name: String = "inboundClusterStatName" ! STAT_NAMES;
        /// Name pattern for statistics of outbound clusters.
        outbound_cluster_stat_name: String = "outboundClusterStatName" ! STAT_NAMES;
        /// External systems that other objects refer to by name.
        extension_providers: Vec<ExtensionProvider> = "extensionProviders";
        /// Providers for objects that do not name any.
        default_providers: Option<DefaultProviders> = "defaultProviders";
        /// Handling of traffic to unknown destinations.
        outbound_traffic_policy: Option<MeshOutboundTrafficPolicy> = "outboundTrafficPolicy";
        inbound_traffic_policy: Option<InboundTrafficPolicy> = "inboundTrafficPolicy";
        locality_lb_setting: Option<LocalityLbSetting> = "localityLbSetting";
        zone_aware_lb_setting: Option<ZoneAwareLbSetting> = "zoneAwareLbSetting";
        /// Interval between DNS queries; 60 s if absent.
        dns_refresh_rate: Option<Duration> = "dnsRefreshRate";
        /// Upgrade of HTTP/1.1 connections to HTTP/2.
        h2_upgrade_policy: MeshH2UpgradePolicy = "h2UpgradePolicy";
        /// Retries of outbound requests; Istio's default if absent.
        default_http_retry_policy: Option<HttpRetry> = "defaultHttpRetryPolicy";
        /// Retries of requests to the application; Istio's default if absent.
        default_inbound_http_retry_policy: Option<HttpRetry> = "defaultInboundHttpRetryPolicy";
        /// Limits for hosts without settings in a DestinationRule.
        default_traffic_policy: Option<MeshTrafficPolicy> = "defaultTrafficPolicy";
        path_normalization: Option<ProxyPathNormalization> = "pathNormalization";
        /// Automatic mutual TLS between workloads with a proxy; enabled if absent.
        enable_auto_mtls: Option<bool> = "enableAutoMtls";
        /// Trust domain of workload identities; empty stands for `cluster.local`.
        trust_domain: String = "trustDomain";
        /// Other trust domains whose identities are accepted as belonging to this mesh.
        trust_domain_aliases: Vec<String> = "trustDomainAliases";
        /// Additional root certificates for traffic inside the mesh.
        ca_certificates: Vec<CertificateData> = "caCertificates" ! "the roots of istiod's certificate authority are the only ones inside the mesh";
        /// Certificates for DNS names.
        certificates: Vec<Certificate> = "certificates" ! "istiod issues no certificates for DNS names";
        ca: Option<CertificateAuthority> = "ca" ! "istiod signs certificates with the certificate authority in its own settings";
        /// Verification of external server certificates by clients; enabled if absent.
        verify_certificate_at_client: Option<bool> = "verifyCertificateAtClient" ! "clients always verify server certificates";
        /// TLS parameters inside the mesh.
        mesh_mtls: Option<TlsConfig> = "meshMTLS";
        /// TLS parameters for all other connections.
        tls_defaults: Option<TlsConfig> = "tlsDefaults";
        /// Sources of configuration.
        config_sources: Vec<ConfigSource> = "configSources" ! "sources are configured in the settings of istiod";
        /// `exportTo` of services without one; `*` if empty.
        default_service_export_to: Vec<String> = "defaultServiceExportTo";
        /// `exportTo` of VirtualServices without one; `*` if empty.
        default_virtual_service_export_to: Vec<String> = "defaultVirtualServiceExportTo";
        /// `exportTo` of DestinationRules without one; `*` if empty.
        default_destination_rule_export_to: Vec<String> = "defaultDestinationRuleExportTo";
        /// Namespace whose policies apply to the whole mesh; empty stands for `istio-system`.
        root_namespace: String = "rootNamespace";
        /// Hosts that clients only reach within their own cluster.
        service_settings: Vec<ServiceSettings> = "serviceSettings";
        /// Services that are only reachable within their cluster, by label.
        service_scope_configs: Vec<ServiceScopeConfig> = "serviceScopeConfigs" ! "it applies to ambient mode; use serviceSettings";
        /// Namespaces of Kubernetes clusters that belong to the mesh; all if empty.
        discovery_selectors: Vec<LabelSelector> = "discoverySelectors";
        /// Limits for the visibility of ServiceEntries, not parsed.
        service_entry_visibility: Option<Value> = "serviceEntryVisibility" ! "the visibility of a ServiceEntry is only determined by exportTo";
        default_config: Option<ProxyConfig> = "defaultConfig";
        /// Maximum percentage of connected proxies that a configuration change may affect unless it is
        /// forced; unlimited if absent. Not part of Istio's API.
        max_affected_proxies_percent: Option<u32> = "maxAffectedProxiesPercent";
        /// Restricts a VirtualService for hosts of another namespace to clients of its own namespace; true if
        /// absent. Not part of Istio's API: Istio behaves as with `false`.
        enforce_host_ownership: Option<bool> = "enforceHostOwnership";
    } removed [
        "authPolicy", "defaultPolicy", "disableMixerHttpReports", "disablePolicyChecks", "disableReportBatch",
        "enableClientSidePolicyCheck", "enableSdsTokenMount", "mixerAddress", "mixerCheckServer", "mixerReportServer",
        "policyCheckFailOpen", "rdsRefreshDelay", "reportBatchMaxEntries", "reportBatchMaxTime", "sdsRefreshDelay",
        "sdsUdsPath", "sdsUseK8sSaJwt", "sidecarToTelemetrySessionAffinity", "statsdUdpAddress", "thriftConfig",
    ]

    /// Handling of traffic to unknown destinations.
    pub struct MeshOutboundTrafficPolicy {
        /// Mode; an empty policy stands for `REGISTRY_ONLY`.
        mode: OutboundTrafficPolicyMode = "mode";
    }

    pub struct InboundTrafficPolicy {
        mode: InboundTrafficPolicyMode = "mode";
    }

    /// Limits for hosts without settings in a DestinationRule.
    pub struct MeshTrafficPolicy {
        connection_pool: Option<ConnectionPoolSettings> = "connectionPool";
        outlier_detection: Option<OutlierDetection> = "outlierDetection";
    }

    pub struct ProxyPathNormalization {
        normalization: NormalizationType = "normalization";
    }

    /// Root certificates.
    pub struct CertificateData {
        /// Kubernetes signers that they apply to.
        cert_signers: Vec<String> = "certSigners";
        /// Trust domains that they apply to.
        trust_domains: Vec<String> = "trustDomains";
    } oneof {
        certificate_data: CertificateDataSource;
    }

    /// A certificate for DNS names.
    pub struct Certificate {
        /// Secret that stores the certificate.
        secret_name: String = "secretName";
        dns_names: Vec<String> = "dnsNames";
    }

    pub struct CertificateAuthority {
        /// Address with port.
        address: String = "address";
        tls_settings: Option<ClientTlsSettings> = "tlsSettings";
        /// Timeout of a signing request; 10 s if absent.
        request_timeout: Option<Duration> = "requestTimeout";
        /// Requests are sent by istiod instead of the agents; true if absent.
        istiod_side: Option<bool> = "istiodSide";
    }

    /// TLS parameters.
    pub struct TlsConfig {
        min_protocol_version: TlsProtocol = "minProtocolVersion";
        /// Elliptic curves for the key exchange.
        ecdh_curves: Vec<String> = "ecdhCurves";
        /// Cipher suites for TLS 1.2.
        cipher_suites: Vec<String> = "cipherSuites";
    }

    /// A source of configuration.
    pub struct ConfigSource {
        /// `k8s://`, `fs:///path` or `xds://host:port`.
        address: String = "address";
        tls_settings: Option<ClientTlsSettings> = "tlsSettings";
        /// Resource kinds to read from the source.
        subscribed_resources: Vec<ConfigSourceResource> = "subscribedResources";
    }

    /// Settings for a set of hosts.
    pub struct ServiceSettings {
        settings: Option<ServiceSetting> = "settings";
        hosts: Vec<String> = "hosts";
    }

    pub struct ServiceSetting {
        /// Restricts the service to clients in the same cluster.
        cluster_local: bool = "clusterLocal";
    }

    /// Selects services that are only reachable within their cluster.
    pub struct ServiceScopeConfig {
        namespace_selector: Option<LabelSelector> = "namespaceSelector";
        services_selector: Option<LabelSelector> = "servicesSelector";
        scope: ServiceScope = "scope";
    }

    /// Kubernetes label selector. All conditions must match.
    pub struct LabelSelector {
        match_labels: std::collections::BTreeMap<String, String> = "matchLabels";
        match_expressions: Vec<LabelSelectorRequirement> = "matchExpressions";
    }

    pub struct LabelSelectorRequirement {
        /// Name of the label.
        key: String = "key";
        operator: LabelSelectorOperator = "operator";
        /// Values for `In` and `NotIn`.
        values: Vec<String> = "values";
    }

    /// Providers for objects that do not name any.
    pub struct DefaultProviders {
        tracing: Vec<String> = "tracing" ! TRACING;
        metrics: Vec<String> = "metrics";
        access_logging: Vec<String> = "accessLogging";
    }
}

oneof! {
    pub enum CertificateDataSource {
        Pem(String) = "pem",
        /// URL of a SPIFFE bundle endpoint.
        SpiffeBundleUrl(String) = "spiffeBundleUrl",
    }
}

enumeration! {
    /// Selection of Kubernetes Ingress objects by class.
    pub enum IngressControllerMode {
        /// Same as `STRICT`.
        Unspecified = "UNSPECIFIED",
        /// Ignores all Ingress objects.
        Off = "OFF",
        /// Objects of the configured class and objects without a class.
        Default = "DEFAULT",
        /// Only objects of the configured class.
        Strict = "STRICT",
    }

    pub enum AccessLogEncoding {
        Text = "TEXT",
        Json = "JSON",
    }

    /// Destination of inbound traffic.
    pub enum InboundTrafficPolicyMode {
        /// Original destination address.
        Passthrough = "PASSTHROUGH",
        /// 127.0.0.1.
        Localhost = "LOCALHOST",
    }

    /// Upgrade of HTTP/1.1 connections to HTTP/2.
    pub enum MeshH2UpgradePolicy {
        DoNotUpgrade = "DO_NOT_UPGRADE",
        Upgrade = "UPGRADE",
    }

    /// Level of path normalization. Each level includes the previous one.
    pub enum NormalizationType {
        /// Same as `BASE`.
        Default = "DEFAULT",
        /// No normalization.
        None = "NONE",
        /// RFC 3986.
        Base = "BASE",
        /// Merges adjacent slashes.
        MergeSlashes = "MERGE_SLASHES",
        /// Decodes escaped slashes before merging.
        DecodeAndMergeSlashes = "DECODE_AND_MERGE_SLASHES",
    }

    pub enum ConfigSourceResource {
        ServiceRegistry = "SERVICE_REGISTRY",
    }

    pub enum ServiceScope {
        /// Only within its cluster.
        Local = "LOCAL",
        /// From all clusters.
        Global = "GLOBAL",
    }

    pub enum LabelSelectorOperator {
        /// The label has one of the values.
        In = "In",
        /// The label has none of the values.
        NotIn = "NotIn",
        /// The label exists.
        Exists = "Exists",
        /// The label does not exist.
        DoesNotExist = "DoesNotExist",
    }
}

/// Key exchange groups that proxies support.
pub const ECDH_CURVES: [&str; 4] = ["X25519", "P-256", "P-384", "X25519MLKEM768"];

/// TLS 1.2 cipher suites that proxies support.
pub const CIPHER_SUITES: [&str; 6] = [
    "ECDHE-ECDSA-AES128-GCM-SHA256",
    "ECDHE-ECDSA-AES256-GCM-SHA384",
    "ECDHE-ECDSA-CHACHA20-POLY1305",
    "ECDHE-RSA-AES128-GCM-SHA256",
    "ECDHE-RSA-AES256-GCM-SHA384",
    "ECDHE-RSA-CHACHA20-POLY1305",
];

impl TlsConfig {
    /// Returns the configured key exchange groups that proxies support, without duplicates. If empty, proxies
    /// use their defaults.
    #[must_use]
    pub fn curves(&self) -> Vec<String> {
        supported(&self.ecdh_curves, &ECDH_CURVES)
    }

    /// Returns the configured TLS 1.2 cipher suites that proxies support, without duplicates. If empty,
    /// proxies use their defaults.
    #[must_use]
    pub fn suites(&self) -> Vec<String> {
        supported(&self.cipher_suites, &CIPHER_SUITES)
    }
}

fn supported(names: &[String], supported: &[&str]) -> Vec<String> {
    let mut out: Vec<String> = Vec::new();
    for name in names {
        if supported.contains(&name.as_str()) && !out.contains(name) {
            out.push(name.clone());
        }
    }
    out
}

impl MeshConfig {
    /// Proxy port for captured outbound traffic.
    #[must_use]
    pub fn outbound_port(&self) -> u16 {
        self.proxy_listen_port.filter(|port| *port != 0).unwrap_or(15001)
    }

    /// Proxy port for captured inbound traffic.
    #[must_use]
    pub fn inbound_port(&self) -> u16 {
        self.proxy_inbound_listen_port.filter(|port| *port != 0).unwrap_or(15006)
    }

    #[must_use]
    pub fn connect_timeout(&self) -> Duration {
        self.connect_timeout.unwrap_or(Duration::from_secs(10))
    }

    /// Maximum time to wait for the first bytes when detecting a protocol; `None` if unlimited.
    #[must_use]
    pub fn protocol_detection_timeout(&self) -> Option<Duration> {
        self.protocol_detection_timeout.filter(|timeout| !timeout.is_zero())
    }

    /// Interval between DNS queries.
    #[must_use]
    pub fn dns_refresh_rate(&self) -> Duration {
        self.dns_refresh_rate.unwrap_or(Duration::from_secs(60))
    }

    /// Trust domain of workload identities.
    #[must_use]
    pub fn trust_domain(&self) -> &str {
        or(&self.trust_domain, "cluster.local")
    }

    /// Namespace whose policies apply to the whole mesh.
    #[must_use]
    pub fn root_namespace(&self) -> &str {
        or(&self.root_namespace, "istio-system")
    }

    /// Returns true if workloads with a proxy use mutual TLS automatically.
    #[must_use]
    pub fn auto_mtls(&self) -> bool {
        self.enable_auto_mtls.unwrap_or(true)
    }

    /// Returns true if tracing and request IDs are enabled.
    #[must_use]
    pub fn tracing(&self) -> bool {
        self.enable_tracing.unwrap_or(true)
    }

    #[must_use]
    pub fn outbound_traffic_mode(&self) -> OutboundTrafficPolicyMode {
        self.outbound_traffic_policy
            .as_ref()
            .map_or(OutboundTrafficPolicyMode::AllowAny, |policy| policy.mode)
    }

    #[must_use]
    pub fn inbound_traffic_mode(&self) -> InboundTrafficPolicyMode {
        self.inbound_traffic_policy.as_ref().map(|policy| policy.mode).unwrap_or_default()
    }

    #[must_use]
    pub fn normalization(&self) -> NormalizationType {
        let chosen = self.path_normalization.as_ref().map(|path| path.normalization).unwrap_or_default();
        if chosen == NormalizationType::Default { NormalizationType::Base } else { chosen }
    }

    /// `exportTo` of services without one.
    #[must_use]
    pub fn service_export_to(&self) -> Vec<String> {
        or_public(&self.default_service_export_to)
    }

    /// `exportTo` of VirtualServices without one.
    #[must_use]
    pub fn virtual_service_export_to(&self) -> Vec<String> {
        or_public(&self.default_virtual_service_export_to)
    }

    /// `exportTo` of DestinationRules without one.
    #[must_use]
    pub fn destination_rule_export_to(&self) -> Vec<String> {
        or_public(&self.default_destination_rule_export_to)
    }

    /// Returns true if the provider with this name writes access logs to a file. Every mesh has the provider
    /// `envoy`.
    #[must_use]
    pub fn is_log_file(&self, name: &str) -> bool {
        match self.provider(name) {
            Some(provider) => matches!(provider.provider, Some(Provider::EnvoyFileAccessLog(_))),
            None => name == "envoy",
        }
    }

    /// Returns the extension provider with this name.
    #[must_use]
    pub fn provider(&self, name: &str) -> Option<&ExtensionProvider> {
        self.extension_providers.iter().find(|provider| provider.name == name)
    }

    /// Default settings of proxies.
    #[must_use]
    pub fn proxy_config(&self) -> ProxyConfig {
        self.default_config.clone().unwrap_or_default()
    }
}

fn or<'a>(text: &'a str, default: &'a str) -> &'a str {
    if text.is_empty() { default } else { text }
}

fn or_public(namespaces: &[String]) -> Vec<String> {
    if namespaces.is_empty() { vec!["*".to_owned()] } else { namespaces.to_vec() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_mesh_has_istios_defaults() {
        let mesh = MeshConfig::default();
        assert_eq!(mesh.trust_domain(), "cluster.local");
        assert_eq!(mesh.root_namespace(), "istio-system");
        assert_eq!(mesh.outbound_port(), 15001);
        assert_eq!(mesh.inbound_port(), 15006);
        assert_eq!(mesh.outbound_traffic_mode(), OutboundTrafficPolicyMode::AllowAny);
        assert_eq!(mesh.connect_timeout(), Duration::from_secs(10));
        assert_eq!(mesh.normalization(), NormalizationType::Base);
        assert!(mesh.auto_mtls());
        let empty = MeshConfig {
            outbound_traffic_policy: Some(MeshOutboundTrafficPolicy::default()),
            ..MeshConfig::default()
        };
        assert_eq!(empty.outbound_traffic_mode(), OutboundTrafficPolicyMode::RegistryOnly);
    }
}
