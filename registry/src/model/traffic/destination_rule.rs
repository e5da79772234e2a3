//! Policies for traffic after routing (`DestinationRule`).

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Percent, PortSelector, WorkloadSelector};
use crate::config::decode::{Decode, Decoder, Shape, ValueType, enumeration, message, oneof};
use crate::config::node::{Content, Node};

message! {
    /// Policies for clients of a host.
    pub struct DestinationRule {
        /// Host of a service; a short name refers to the namespace of the object.
        host: String = "host";
        /// Default for all ports and subsets.
        traffic_policy: Option<TrafficPolicy> = "trafficPolicy";
        /// Named subsets of the endpoints.
        subsets: Vec<Subset> = "subsets";
        /// Namespaces that can see the object: `*`, `.`, `~` or names; the mesh's default if empty.
        export_to: Vec<String> = "exportTo";
        /// Client workloads that the rule applies to; all if absent.
        workload_selector: Option<WorkloadSelector> = "workloadSelector";
    }

    /// Policy for connections to a host.
    pub struct TrafficPolicy {
        load_balancer: Option<LoadBalancerSettings> = "loadBalancer";
        connection_pool: Option<ConnectionPoolSettings> = "connectionPool";
        outlier_detection: Option<OutlierDetection> = "outlierDetection";
        /// TLS settings for connections to the endpoints.
        tls: Option<ClientTlsSettings> = "tls";
        /// Policies by port. Such a policy replaces this one completely.
        port_level_settings: Vec<PortTrafficPolicy> = "portLevelSettings";
        /// Forwards connections through an HTTP proxy.
        tunnel: Option<TunnelSettings> = "tunnel";
        /// Sends a PROXY protocol header to the endpoints.
        proxy_protocol: Option<ProxyProtocol> = "proxyProtocol";
        retry_budget: Option<RetryBudget> = "retryBudget";
    }

    pub struct PortTrafficPolicy {
        /// Port of the service.
        port: Option<PortSelector> = "port";
        load_balancer: Option<LoadBalancerSettings> = "loadBalancer";
        connection_pool: Option<ConnectionPoolSettings> = "connectionPool";
        outlier_detection: Option<OutlierDetection> = "outlierDetection";
        /// TLS settings for connections to the endpoints.
        tls: Option<ClientTlsSettings> = "tls";
    }

    /// Tunnel for outbound TCP connections through an HTTP proxy.
    pub struct TunnelSettings {
        /// `CONNECT` (also if empty) or `POST`.
        protocol: String = "protocol";
        /// Host that the HTTP proxy connects to.
        target_host: String = "targetHost";
        /// Port that the HTTP proxy connects to.
        target_port: u16 = "targetPort";
    }

    pub struct ProxyProtocol {
        version: ProxyProtocolVersion = "version";
    }

    /// Limits retries in proportion to active requests.
    pub struct RetryBudget {
        /// Percentage of active requests; 20 if absent.
        percent: Option<Percent> = "percent";
        /// Minimum number of concurrent retries that are always allowed; 3 if absent.
        min_retry_concurrency: u32 = "minRetryConcurrency";
        /// Period over which active requests are counted.
        budget_interval: Option<Duration> = "budgetInterval";
    }

    /// A named subset of the endpoints.
    pub struct Subset {
        /// Name that routes refer to.
        name: String = "name";
        /// Labels that endpoints of the subset must have.
        labels: BTreeMap<String, String> = "labels";
        /// Policy of the subset. Fields that are set override those of the host.
        traffic_policy: Option<TrafficPolicy> = "trafficPolicy";
    }

    pub struct LoadBalancerSettings {
        /// Locality preference; overrides the mesh's default.
        locality_lb_setting: Option<LocalityLbSetting> = "localityLbSetting";
        /// Duration of the slow start.
        warmup_duration_secs: Option<Duration> = "warmupDurationSecs" ~ "use warmup";
        /// Slow start of new endpoints.
        warmup: Option<WarmupConfiguration> = "warmup";
        zone_aware_lb_setting: Option<ZoneAwareLbSetting> = "zoneAwareLbSetting";
    } oneof {
        lb_policy: LbPolicy;
    }

    /// Load balancing by a hash of the request.
    pub struct ConsistentHashLb {
        /// Minimum number of ring entries.
        minimum_ring_size: Option<u64> = "minimumRingSize" ~ "use ringHash.minimumRingSize";
    } oneof {
        hash_key: HashKey;
        hash_algorithm: HashAlgorithm;
    }

    /// A cookie that is hashed. If it is missing and `ttl` is set, the proxy creates it.
    pub struct HttpCookie {
        name: String = "name";
        path: String = "path";
        /// Lifetime; 0 stands for a session cookie.
        ttl: Option<Duration> = "ttl";
        attributes: Vec<HttpCookieAttribute> = "attributes";
    }

    pub struct HttpCookieAttribute {
        name: String = "name";
        value: String = "value";
    }

    pub struct RingHash {
        /// Minimum number of ring entries; 1024 if absent.
        minimum_ring_size: Option<u64> = "minimumRingSize";
    }

    pub struct MagLev {
        /// Size of the lookup table, a prime number; 65537 if absent.
        table_size: Option<u64> = "tableSize";
    }

    /// Slow start of new endpoints.
    pub struct WarmupConfiguration {
        duration: Option<Duration> = "duration";
        /// Minimum percentage of the full weight; 10 if absent.
        minimum_percent: Option<f64> = "minimumPercent";
        /// Non-linearity of the ramp, at least 1; 1 if absent.
        aggression: Option<f64> = "aggression";
    }

    pub struct ConnectionPoolSettings {
        /// Settings for HTTP and TCP.
        tcp: Option<TcpSettings> = "tcp";
        /// Settings for HTTP only.
        http: Option<HttpSettings> = "http";
    }

    pub struct TcpSettings {
        /// Maximum number of connections; 4294967295 if absent.
        max_connections: Option<i32> = "maxConnections";
        /// Timeout for opening a connection; the mesh's default (10 s) if absent.
        connect_timeout: Option<Duration> = "connectTimeout";
        tcp_keepalive: Option<TcpKeepalive> = "tcpKeepalive";
        /// Maximum lifetime of a connection.
        max_connection_duration: Option<Duration> = "maxConnectionDuration";
        /// Idle timeout of TCP connections; 1 h if absent.
        idle_timeout: Option<Duration> = "idleTimeout";
    }

    /// TCP keepalive. Absent fields have the defaults of the operating system.
    pub struct TcpKeepalive {
        /// Number of unanswered probes after which the connection is closed.
        probes: u32 = "probes";
        /// Idle time before the first probe.
        time: Option<Duration> = "time";
        /// Interval between probes.
        interval: Option<Duration> = "interval";
    }

    pub struct HttpSettings {
        /// Maximum number of requests that wait for a connection.
        http1_max_pending_requests: Option<i32> = "http1MaxPendingRequests";
        /// Maximum number of concurrent requests.
        http2_max_requests: Option<i32> = "http2MaxRequests";
        /// Maximum number of requests per connection; unlimited if 0.
        max_requests_per_connection: Option<i32> = "maxRequestsPerConnection";
        /// Maximum number of concurrent retries.
        max_retries: Option<i32> = "maxRetries";
        /// Idle timeout of connections; 1 h if absent.
        idle_timeout: Option<Duration> = "idleTimeout";
        /// Upgrade of HTTP/1.1 connections to HTTP/2.
        h2_upgrade_policy: H2UpgradePolicy = "h2UpgradePolicy";
        /// Uses the same protocol as the client.
        use_client_protocol: bool = "useClientProtocol";
        /// Maximum number of concurrent streams per HTTP/2 connection.
        max_concurrent_streams: Option<i32> = "maxConcurrentStreams";
        http2_keep_alive: Option<Http2KeepAlive> = "http2KeepAlive";
    }

    /// PING frames on HTTP/2 connections.
    pub struct Http2KeepAlive {
        interval: Option<Duration> = "interval";
        /// Time to wait for the acknowledgement.
        timeout: Option<Duration> = "timeout";
    }

    /// Temporary ejection of failing endpoints.
    pub struct OutlierDetection {
        /// Consecutive errors that eject an endpoint.
        consecutive_errors: i32 = "consecutiveErrors" ~ "use consecutive5xxErrors or consecutiveGatewayErrors";
        /// Counts errors of the connection separately from those in responses.
        split_external_local_origin_errors: bool = "splitExternalLocalOriginErrors";
        /// Consecutive connection errors that eject an endpoint; 5 if absent.
        consecutive_local_origin_failures: Option<u32> = "consecutiveLocalOriginFailures";
        /// Consecutive responses with 502, 503 or 504 that eject an endpoint; disabled if absent or 0.
        consecutive_gateway_errors: Option<u32> = "consecutiveGatewayErrors";
        /// Consecutive 5xx responses that eject an endpoint; 5 if absent, disabled if 0.
        consecutive_5xx_errors: Option<u32> = "consecutive5xxErrors";
        /// Interval between analysis sweeps; 10 s if absent.
        interval: Option<Duration> = "interval";
        /// Ejection time, multiplied by the number of ejections; 30 s if absent.
        base_ejection_time: Option<Duration> = "baseEjectionTime";
        /// Maximum percentage of ejected endpoints; 0 stands for 10.
        max_ejection_percent: i32 = "maxEjectionPercent";
        /// Minimum percentage of healthy endpoints. Below it, traffic goes to all endpoints.
        min_health_percent: i32 = "minHealthPercent";
        /// Status codes that count as errors instead of 5xx.
        outlier_detection_http_error_codes: Vec<StatusCodes> = "outlierDetectionHttpErrorCodes";
    }

    /// TLS settings for connections to endpoints.
    pub struct ClientTlsSettings {
        mode: ClientTlsMode = "mode";
        /// Path of the client certificate.
        client_certificate: String = "clientCertificate";
        /// Path of the private key.
        private_key: String = "privateKey";
        /// Path of the trusted root certificates.
        ca_certificates: String = "caCertificates";
        /// Secret that contains certificate, key and root certificates.
        credential_name: String = "credentialName";
        /// Accepted names in the server's certificate.
        subject_alt_names: Vec<String> = "subjectAltNames";
        /// Server name; empty for the host of the request.
        sni: String = "sni";
        /// Disables verification of the server's certificate.
        insecure_skip_verify: Option<bool> = "insecureSkipVerify";
        /// Path of the certificate revocation list.
        ca_crl: String = "caCrl";
    }

    /// Preference for endpoints by locality.
    pub struct LocalityLbSetting {
        /// Distribution of traffic by locality.
        distribute: Vec<Distribute> = "distribute";
        /// Failover between regions.
        failover: Vec<Failover> = "failover";
        /// Labels that determine the priority of endpoints.
        failover_priority: Vec<String> = "failoverPriority";
        /// Overrides the mesh's default.
        enabled: Option<bool> = "enabled";
    }

    pub struct ZoneAwareLbSetting {
        /// Failover between regions.
        failover: Vec<Failover> = "failover";
        /// Labels that determine the priority of endpoints.
        failover_priority: Vec<String> = "failoverPriority";
        /// Overrides the mesh's default.
        enabled: Option<bool> = "enabled";
        /// Minimum number of endpoints for zone-aware routing; 6 if absent.
        min_cluster_size: Option<u64> = "minClusterSize";
    }

    /// Distribution of traffic from one locality.
    pub struct Distribute {
        /// `region/zone/subzone`; a trailing `*` is a wildcard.
        from: String = "from";
        /// Percentage by locality; the sum is 100.
        to: BTreeMap<String, u32> = "to";
    }

    /// Region that receives the traffic of a failing region.
    pub struct Failover {
        from: String = "from";
        to: String = "to";
    }
}

/// A range of HTTP status codes, written as `503`, `"503"` or `"500-599"`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StatusCodes {
    pub first: u16,
    pub last: u16,
}

impl StatusCodes {
    fn parse(text: &str) -> Option<Self> {
        let code = |text: &str| text.trim().parse::<u16>().ok().filter(|code| (100..=599).contains(code));
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let codes = Self { first: code(first)?, last: code(last)? };
        (codes.first <= codes.last).then_some(codes)
    }
}

impl Decode for StatusCodes {
    fn decode(node: &Node, cx: &mut Decoder) -> Option<Self> {
        let codes = match &node.content {
            Content::Number(number) => Self::parse(&number.to_string()),
            Content::String(text) => Self::parse(text),
            Content::Null | Content::Bool(_) | Content::List(_) | Content::Map(_) => None,
        };
        if codes.is_none() {
            cx.wrong(node, "a status code such as 503, or a range such as \"500-599\"");
        }
        codes
    }

    fn shape() -> Shape {
        Shape::Value(ValueType::IntegerOrString)
    }
}

enumeration! {
    pub enum ProxyProtocolVersion {
        /// Text header.
        V1 = "V1",
        /// Binary header.
        V2 = "V2",
    }

    /// Load balancing algorithms without settings.
    pub enum SimpleLb {
        /// Same as `LEAST_REQUEST`.
        Unspecified = "UNSPECIFIED",
        /// Old name of `LEAST_REQUEST`.
        LeastConn = "LEAST_CONN",
        Random = "RANDOM",
        /// Uses the original destination address.
        Passthrough = "PASSTHROUGH",
        RoundRobin = "ROUND_ROBIN",
        /// Selects two random endpoints and uses the one with fewer active requests.
        LeastRequest = "LEAST_REQUEST",
    }

    /// Upgrade of HTTP/1.1 connections to HTTP/2.
    pub enum H2UpgradePolicy {
        /// The mesh's default.
        Default = "DEFAULT",
        DoNotUpgrade = "DO_NOT_UPGRADE",
        Upgrade = "UPGRADE",
    }

    /// Type of TLS for connections to endpoints.
    pub enum ClientTlsMode {
        /// Plain text.
        Disable = "DISABLE",
        /// TLS without a client certificate.
        Simple = "SIMPLE",
        /// Mutual TLS with the configured client certificate.
        Mutual = "MUTUAL",
        /// Mutual TLS with the workload's certificate.
        IstioMutual = "ISTIO_MUTUAL",
    }
}

oneof! {
    pub enum LbPolicy {
        Simple(SimpleLb) = "simple",
        ConsistentHash(ConsistentHashLb) = "consistentHash",
    }

    /// Property of the request that is hashed.
    pub enum HashKey {
        HttpHeaderName(String) = "httpHeaderName",
        HttpCookie(HttpCookie) = "httpCookie",
        /// IP address of the client.
        UseSourceIp(bool) = "useSourceIp",
        HttpQueryParameterName(String) = "httpQueryParameterName",
    }

    pub enum HashAlgorithm {
        RingHash(RingHash) = "ringHash",
        Maglev(MagLev) = "maglev",
    }
}
