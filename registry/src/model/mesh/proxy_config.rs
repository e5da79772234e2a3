//! Settings of proxies (`defaultConfig`, and the annotation `proxy.istio.io/config`).

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::without_effect::{AGENT, GATEWAYS, LOG_FILES, METRICS, TRACING};
use crate::config::decode::{enumeration, message, oneof};
use crate::model::extension::ProxyImage;
use crate::model::traffic::{ClientTlsSettings, TcpKeepalive};
use crate::model::workload::ReadinessProbe;

/// Key in `proxyMetadata` that enables HTTP/1.0 requests.
pub const HTTP10: &str = "ISTIO_META_HTTP10";

message! {
    /// Settings of proxies. Most apply only to injected sidecars, and take effect when the pod is created.
    pub struct ProxyConfig {
        /// Folder for generated files.
        config_path: String = "configPath" ! AGENT;
        /// Path of the proxy's executable.
        binary_path: String = "binaryPath" ! AGENT;
        /// Drain time of old connections during a hot restart; 45 s if absent.
        drain_duration: Option<Duration> = "drainDuration" ! AGENT;
        /// Address of istiod.
        discovery_address: String = "discoveryAddress";
        /// Interval between discovery requests.
        discovery_refresh_delay: Option<Duration> = "discoveryRefreshDelay" ! AGENT;
        zipkin_address: String = "zipkinAddress" ! TRACING;
        statsd_udp_address: String = "statsdUdpAddress" ! METRICS;
        envoy_metrics_service_address: String = "envoyMetricsServiceAddress" ! METRICS;
        /// Admin port; 15000 if absent.
        proxy_admin_port: Option<u16> = "proxyAdminPort";
        availability_zone: String = "availabilityZone" ! AGENT;
        /// Authentication of istiod.
        control_plane_auth_policy: AuthenticationPolicy = "controlPlaneAuthPolicy" ! AGENT;
        /// Path of a custom bootstrap file.
        custom_config_file: String = "customConfigFile" ! AGENT;
        /// Maximum length of a statistics name; 189 if absent.
        stat_name_length: Option<i32> = "statNameLength" ! METRICS;
        /// Number of worker threads; derived from the CPU limit if absent, one per core if 0.
        concurrency: Option<i32> = "concurrency";
        proxy_bootstrap_template_path: String = "proxyBootstrapTemplatePath" ! AGENT;
        interception_mode: InboundInterceptionMode = "interceptionMode";
        tracing: Option<ProxyTracing> = "tracing" ! TRACING;
        /// SDS settings, not parsed.
        sds: Option<Value> = "sds" ! AGENT;
        /// Access logs over gRPC.
        envoy_access_log_service: Option<RemoteService> = "envoyAccessLogService" ! LOG_FILES;
        /// Metrics over gRPC.
        envoy_metrics_service: Option<RemoteService> = "envoyMetricsService" ! METRICS;
        /// Environment variables of injected sidecars. [`HTTP10`] applies to all proxies.
        proxy_metadata: BTreeMap<String, String> = "proxyMetadata";
        /// Envoy's runtime settings.
        runtime_values: BTreeMap<String, String> = "runtimeValues" ! AGENT;
        /// Port of the agent; 15020 if absent.
        status_port: Option<u16> = "statusPort";
        /// Additional labels of metrics.
        extra_stat_tags: Vec<String> = "extraStatTags" ! METRICS;
        gateway_topology: Option<Topology> = "gatewayTopology" ! GATEWAYS;
        /// Drain time of open connections at shutdown; 5 s if absent.
        termination_drain_duration: Option<Duration> = "terminationDrainDuration";
        /// ID of the mesh; empty stands for the trust domain.
        mesh_id: String = "meshId";
        /// Health check that agents run against the application.
        readiness_probe: Option<ReadinessProbe> = "readinessProbe" ! AGENT;
        /// Statistics that are kept.
        proxy_stats_matcher: Option<ProxyStatsMatcher> = "proxyStatsMatcher" ! METRICS;
        /// Starts applications after the proxy.
        hold_application_until_proxy_starts: Option<bool> = "holdApplicationUntilProxyStarts";
        /// Additional root certificates.
        ca_certificates_pem: Vec<String> = "caCertificatesPem" ! "the roots of istiod's certificate authority are the only ones inside the mesh";
        image: Option<ProxyImage> = "image" ! AGENT;
        /// Hardware that stores private keys.
        private_key_provider: Option<PrivateKeyProvider> = "privateKeyProvider" ! AGENT;
        proxy_headers: Option<ProxyHeaders> = "proxyHeaders";
        /// Flush interval of the access log; 1 s if absent.
        file_flush_interval: Option<Duration> = "fileFlushInterval" ! AGENT;
        /// Buffer size above which the access log is flushed; 64 KiB if absent.
        file_flush_min_size_kb: Option<u32> = "fileFlushMinSizeKb" ! AGENT;
        /// Compresses statistics; true if absent.
        stats_compression: Option<bool> = "statsCompression" ! METRICS;
        /// Connection limits, not parsed.
        connection_settings: Option<Value> = "connectionSettings" ! AGENT;
    } oneof {
        /// Service name of the proxy in traces.
        cluster_name: ProxyClusterName;
    } removed ["connectTimeout", "parentShutdownDuration"]

    pub struct ProxyTracing {
        /// Additional tags of spans.
        custom_tags: BTreeMap<String, TracingCustomTag> = "customTags";
        /// Maximum length of the path in a span; 0 stands for 256.
        max_path_tag_length: u32 = "maxPathTagLength";
        /// Percentage of requests that are traced; 1 if absent.
        sampling: Option<f64> = "sampling";
        tls_settings: Option<ClientTlsSettings> = "tlsSettings";
        /// Adds Istio's own tags; true if absent.
        enable_istio_tags: Option<bool> = "enableIstioTags";
    } oneof {
        tracer: Tracer;
    }

    pub struct ZipkinTracer {
        /// Address with port.
        address: String = "address";
    }

    pub struct LightstepTracer {
        /// Address with port.
        address: String = "address";
        access_token: String = "accessToken";
    }

    pub struct DatadogTracer {
        /// Address with port.
        address: String = "address";
    }

    /// Google Cloud's operations suite.
    pub struct StackdriverTracer {
        /// Prints traces.
        debug: bool = "debug";
        max_number_of_attributes: Option<i64> = "maxNumberOfAttributes";
        max_number_of_annotations: Option<i64> = "maxNumberOfAnnotations";
        max_number_of_message_events: Option<i64> = "maxNumberOfMessageEvents";
    }

    pub struct OpenCensusTracer {
        /// Address with port.
        address: String = "address";
        context: Vec<super::OpenCensusTraceContext> = "context";
    }

    pub struct TracingCustomTag {
    } oneof {
        /// Source of the tag's value.
        r#type: TracingCustomTagType;
    }

    pub struct TracingLiteral {
        value: String = "value";
    }

    /// A reference to an environment variable or header, with a default value.
    pub struct TracingNamed {
        name: String = "name";
        /// Value if the variable or header does not exist.
        default_value: String = "defaultValue";
    }

    pub struct RemoteService {
        /// Address with port.
        address: String = "address";
        tls_settings: Option<ClientTlsSettings> = "tlsSettings";
        tcp_keepalive: Option<TcpKeepalive> = "tcpKeepalive";
    }

    /// Trusted proxies in front of gateways.
    pub struct Topology {
        num_trusted_proxies: u32 = "numTrustedProxies";
        /// Handling of `x-forwarded-client-cert`.
        forward_client_cert_details: ForwardClientCertDetails = "forwardClientCertDetails";
        /// Accepts the PROXY protocol from the load balancer.
        proxy_protocol: Option<super::Empty> = "proxyProtocol";
    }

    /// Statistics that are kept in addition to Istio's.
    pub struct ProxyStatsMatcher {
        inclusion_prefixes: Vec<String> = "inclusionPrefixes";
        inclusion_suffixes: Vec<String> = "inclusionSuffixes";
        inclusion_regexps: Vec<String> = "inclusionRegexps";
    }

    /// Hardware that stores private keys.
    pub struct PrivateKeyProvider {
    } oneof {
        provider: PrivateKeyProviderKind;
    }

    pub struct PrivateKeyHardware {
        /// Maximum time to wait for a batch.
        poll_delay: Option<Duration> = "pollDelay";
        /// Falls back to software if the hardware is not available.
        fallback: Option<bool> = "fallback";
    }

    /// Headers that proxies add to requests and responses.
    pub struct ProxyHeaders {
        /// Handling of `x-forwarded-client-cert` headers from clients.
        forwarded_client_cert: ForwardClientCertDetails = "forwardedClientCert";
        /// Fields of the added `x-forwarded-client-cert` header.
        set_current_client_cert_details: Option<ClientCertDetails> = "setCurrentClientCertDetails";
        /// `x-request-id`.
        request_id: Option<DisabledHeader> = "requestId";
        /// `server`.
        server: Option<ServerHeader> = "server";
        /// `x-envoy-attempt-count`.
        attempt_count: Option<DisabledHeader> = "attemptCount";
        envoy_debug_headers: Option<DisabledHeader> = "envoyDebugHeaders";
        /// Headers that describe the workload of the peer.
        metadata_exchange_headers: Option<MetadataExchangeHeaders> = "metadataExchangeHeaders" ! "proxies do not exchange metadata in headers";
        /// Preserves upper and lower case of HTTP/1.1 header names.
        preserve_http1_header_case: Option<bool> = "preserveHttp1HeaderCase" ! "headers are sent in lower case";
        /// `x-forwarded-host`.
        x_forwarded_host: Option<EnabledHeader> = "xForwardedHost" ! "proxies do not add the header";
        /// `x-forwarded-port`.
        x_forwarded_port: Option<EnabledHeader> = "xForwardedPort";
    } removed ["forwardedFor"]

    /// A header that is added by default.
    pub struct DisabledHeader {
        disabled: Option<bool> = "disabled";
    }

    /// A header that is not added by default.
    pub struct EnabledHeader {
        enabled: Option<bool> = "enabled";
    }

    /// The response header `server`.
    pub struct ServerHeader {
        disabled: Option<bool> = "disabled";
        /// Value; empty stands for `istio-envoy`.
        value: String = "value";
    }

    /// Fields of `x-forwarded-client-cert`.
    pub struct ClientCertDetails {
        subject: Option<bool> = "subject";
        cert: Option<bool> = "cert";
        chain: Option<bool> = "chain";
        dns: Option<bool> = "dns";
        uri: Option<bool> = "uri";
    }

    /// Headers that describe the workload of the peer.
    pub struct MetadataExchangeHeaders {
        mode: MetadataExchangeMode = "mode";
    }
}

oneof! {
    /// Service name of a proxy in traces.
    pub enum ProxyClusterName {
        /// Fixed name.
        ServiceCluster(String) = "serviceCluster" ! AGENT,
        /// Name derived from the workload's labels.
        TracingServiceName(TracingServiceName) = "tracingServiceName" ! TRACING,
    }

    pub enum Tracer {
        Zipkin(ZipkinTracer) = "zipkin",
        Lightstep(LightstepTracer) = "lightstep",
        Datadog(DatadogTracer) = "datadog",
        /// Google Cloud's operations suite.
        Stackdriver(StackdriverTracer) = "stackdriver",
        OpenCensusAgent(OpenCensusTracer) = "openCensusAgent",
    }

    /// Source of a tag's value.
    pub enum TracingCustomTagType {
        Literal(TracingLiteral) = "literal",
        /// Environment variable of the proxy.
        Environment(TracingNamed) = "environment",
        /// Request header.
        Header(TracingNamed) = "header",
        /// Value in Envoy's access log format.
        Formatter(TracingLiteral) = "formatter",
    }

    pub enum PrivateKeyProviderKind {
        /// AVX-512 instructions.
        Cryptomb(PrivateKeyHardware) = "cryptomb",
        /// Intel QuickAssist.
        Qat(PrivateKeyHardware) = "qat",
    }
}

enumeration! {
    /// Derivation of the service name in traces from the workload's labels.
    pub enum TracingServiceName {
        /// The label `app` and the namespace.
        AppLabelAndNamespace = "APP_LABEL_AND_NAMESPACE",
        /// The canonical service name.
        CanonicalNameOnly = "CANONICAL_NAME_ONLY",
        /// The canonical service name and the namespace.
        CanonicalNameAndNamespace = "CANONICAL_NAME_AND_NAMESPACE",
    }

    /// Authentication of istiod.
    pub enum AuthenticationPolicy {
        None = "NONE",
        MutualTls = "MUTUAL_TLS",
        /// Inherited from the wider scope.
        Inherit = "INHERIT",
    }

    /// Capture of inbound traffic.
    pub enum InboundInterceptionMode {
        /// Redirection with iptables.
        Redirect = "REDIRECT",
        /// TPROXY, which preserves the client's address.
        Tproxy = "TPROXY" ! "pods with this mode are refused",
        /// No capture.
        None = "NONE",
    }

    /// Handling of `x-forwarded-client-cert`.
    pub enum ForwardClientCertDetails {
        /// Istio's default.
        Undefined = "UNDEFINED",
        /// Removed.
        Sanitize = "SANITIZE",
        /// Forwarded if the connection uses mTLS.
        ForwardOnly = "FORWARD_ONLY",
        /// Forwarded with this client appended if the connection uses mTLS.
        AppendForward = "APPEND_FORWARD",
        /// Replaced if the connection uses mTLS.
        SanitizeSet = "SANITIZE_SET",
        /// Forwarded, whatever the connection is.
        AlwaysForwardOnly = "ALWAYS_FORWARD_ONLY",
    }

    /// Peers to which the metadata exchange headers are sent.
    pub enum MetadataExchangeMode {
        /// Every peer.
        Undefined = "UNDEFINED",
        /// Peers inside the mesh.
        InMesh = "IN_MESH",
    }
}

impl ProxyConfig {
    /// Drain time of open connections at shutdown.
    #[must_use]
    pub fn termination_drain_duration(&self) -> Duration {
        self.termination_drain_duration.unwrap_or(Duration::from_secs(5))
    }

    /// Port of the agent.
    #[must_use]
    pub fn status_port(&self) -> u16 {
        self.status_port.unwrap_or(15020)
    }

    /// Admin port of the proxy.
    #[must_use]
    pub fn proxy_admin_port(&self) -> u16 {
        self.proxy_admin_port.unwrap_or(15000)
    }

    /// Percentage of requests that are traced.
    #[must_use]
    pub fn sampling(&self) -> f64 {
        self.tracing.as_ref().and_then(|tracing| tracing.sampling).unwrap_or(1.0)
    }
}
