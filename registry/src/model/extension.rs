//! Extensions of proxies: EnvoyFilter, WasmPlugin, TrafficExtension and ProxyConfig.

use std::collections::BTreeMap;

use serde_json::Value;

use super::traffic::{LabelsSelector, PolicyTargetReference, PortSelector, WorkloadSelector};
use crate::config::decode::{enumeration, message, oneof};

message! {
    /// Patches for the generated Envoy configuration.
    pub struct EnvoyFilter {
        /// Selected workloads of the namespace; all if absent.
        workload_selector: Option<LabelsSelector> = "workloadSelector";
        /// Objects that the patches are attached to, instead of a selector.
        target_refs: Vec<PolicyTargetReference> = "targetRefs";
        /// Patches in the order of application.
        config_patches: Vec<EnvoyConfigObjectPatch> = "configPatches";
        /// Order among filters; lower values are applied first.
        priority: i32 = "priority";
    }

    pub struct EnvoyConfigObjectPatch {
        apply_to: ApplyTo = "applyTo";
        r#match: Option<EnvoyConfigObjectMatch> = "match";
        patch: Option<Patch> = "patch";
    }

    /// Selects the objects to patch.
    pub struct EnvoyConfigObjectMatch {
        context: PatchContext = "context";
        proxy: Option<ProxyMatch> = "proxy";
    } oneof {
        object_types: EnvoyConfigObjectTypes;
    }

    pub struct ProxyMatch {
        /// Regular expression for the proxy version.
        proxy_version: String = "proxyVersion";
        metadata: BTreeMap<String, String> = "metadata";
    }

    /// Selects a listener.
    pub struct ListenerMatch {
        /// Port; 0 matches every port.
        port_number: u32 = "portNumber";
        /// Ignored.
        port_name: String = "portName";
        filter_chain: Option<FilterChainMatch> = "filterChain";
        listener_filter: String = "listenerFilter";
        name: String = "name";
    }

    /// Selects a filter chain.
    pub struct FilterChainMatch {
        name: String = "name";
        /// Server name.
        sni: String = "sni";
        /// `raw_buffer` or `tls`.
        transport_protocol: String = "transportProtocol";
        /// ALPN protocols, separated by commas.
        application_protocols: String = "applicationProtocols";
        filter: Option<FilterMatch> = "filter";
        destination_port: u32 = "destinationPort";
    }

    /// Selects a network filter.
    pub struct FilterMatch {
        name: String = "name";
        sub_filter: Option<SubFilterMatch> = "subFilter";
    }

    /// Selects a filter within a network filter, for example an HTTP filter.
    pub struct SubFilterMatch {
        name: String = "name";
    }

    /// Selects a route configuration.
    pub struct RouteConfigurationMatch {
        /// Port; 0 matches every port.
        port_number: u32 = "portNumber";
        /// Port name of a gateway server.
        port_name: String = "portName";
        /// `namespace/name` of a Gateway.
        gateway: String = "gateway";
        vhost: Option<VirtualHostMatch> = "vhost";
        name: String = "name";
    }

    /// Selects a virtual host.
    pub struct VirtualHostMatch {
        /// Name, `host:port`.
        name: String = "name";
        /// Domain that the virtual host must have.
        domain_name: String = "domainName";
        route: Option<RouteMatch> = "route";
    }

    /// Selects a route.
    pub struct RouteMatch {
        name: String = "name";
        action: RouteAction = "action";
    }

    /// Selects a cluster.
    pub struct ClusterMatch {
        /// Port of the service; 0 matches every port.
        port_number: u32 = "portNumber";
        /// Host of the service.
        service: String = "service";
        subset: String = "subset";
        name: String = "name";
    }

    /// Selects a part of a waypoint's configuration.
    pub struct WaypointMatch {
        /// Port of the service; 0 matches every port.
        port_number: u32 = "portNumber";
        filter: Option<FilterMatch> = "filter";
        route: Option<WaypointRouteMatch> = "route";
    }

    /// Selects a route of a waypoint.
    pub struct WaypointRouteMatch {
        name: String = "name";
    }

    /// A change to the selected objects.
    pub struct Patch {
        operation: PatchOperation = "operation";
        /// Envoy message that is merged or inserted.
        value: Option<Value> = "value";
        /// Position of an inserted filter if no filter is selected.
        filter_class: FilterClass = "filterClass";
    }

    /// A WebAssembly module that runs in proxies.
    pub struct WasmPlugin {
        /// Selected workloads; all workloads in scope if absent.
        selector: Option<WorkloadSelector> = "selector";
        /// Object that the plugin is attached to, instead of a selector.
        target_ref: Option<PolicyTargetReference> = "targetRef" ~ "use targetRefs";
        /// Objects that the plugin is attached to, instead of a selector.
        target_refs: Vec<PolicyTargetReference> = "targetRefs";
        /// URL of the module: `oci://` (also without a scheme), `http(s)://` or `file://`.
        url: String = "url";
        /// SHA-256 checksum of the module in hexadecimal.
        sha256: String = "sha256";
        image_pull_policy: PullPolicy = "imagePullPolicy";
        /// Secret with credentials for the image registry.
        image_pull_secret: String = "imagePullSecret";
        /// Key that signed the module; ignored by Istio.
        verification_key: String = "verificationKey";
        /// Configuration that is passed to the module.
        plugin_config: Option<Value> = "pluginConfig";
        /// Name of the root context.
        plugin_name: String = "pluginName";
        /// Position in the filter chain.
        phase: PluginPhase = "phase";
        /// Order within a phase, highest first; 0 if absent.
        priority: Option<i64> = "priority";
        fail_strategy: FailStrategy = "failStrategy";
        vm_config: Option<VmConfig> = "vmConfig";
        /// Traffic that the module processes; all if empty.
        r#match: Vec<TrafficSelector> = "match";
        r#type: PluginType = "type";
    }

    /// Selects traffic by direction and port.
    pub struct TrafficSelector {
        mode: WorkloadMode = "mode";
        /// Ports; every port if empty.
        ports: Vec<PortSelector> = "ports";
    }

    pub struct VmConfig {
        /// Environment variables of the module.
        env: Vec<EnvVar> = "env";
    }

    pub struct EnvVar {
        name: String = "name";
        value_from: EnvValueSource = "valueFrom";
        /// Value; not set for `HOST`.
        value: String = "value";
    }

    /// A WebAssembly or Lua extension that runs in proxies.
    pub struct TrafficExtension {
        /// Selected workloads; all workloads in scope if absent.
        selector: Option<WorkloadSelector> = "selector";
        /// Objects that the extension is attached to, instead of a selector.
        target_refs: Vec<PolicyTargetReference> = "targetRefs";
        /// Position in the filter chain.
        phase: PluginPhase = "phase";
        /// Order within a phase, highest first; 0 if absent.
        priority: Option<i64> = "priority";
        /// Traffic that the extension processes; all if empty.
        r#match: Vec<TrafficSelector> = "match";
    } oneof {
        filter_config: TrafficExtensionFilter;
    }

    /// A WebAssembly module of a TrafficExtension.
    pub struct WasmConfig {
        /// URL of the module.
        url: String = "url";
        /// SHA-256 checksum of the module in hexadecimal.
        sha256: String = "sha256";
        image_pull_policy: PullPolicy = "imagePullPolicy";
        /// Secret with credentials for the image registry.
        image_pull_secret: String = "imagePullSecret";
        /// Key that signed the module.
        verification_key: String = "verificationKey";
        /// Configuration that is passed to the module.
        plugin_config: Option<Value> = "pluginConfig";
        /// Name of the root context.
        plugin_name: String = "pluginName";
        fail_strategy: FailStrategy = "failStrategy";
        vm_config: Option<VmConfig> = "vmConfig";
        r#type: PluginType = "type";
    }

    /// A Lua script of a TrafficExtension.
    pub struct LuaConfig {
        inline_code: String = "inlineCode";
    }

    /// Settings that take effect when a proxy starts (the kind `ProxyConfig`).
    pub struct ProxyConfigResource {
        /// Selected workloads; all workloads in scope if absent.
        selector: Option<WorkloadSelector> = "selector";
        /// Number of worker threads; one per core if 0, the mesh's default if absent.
        concurrency: Option<i32> = "concurrency";
        /// Environment variables of the proxy.
        environment_variables: BTreeMap<String, String> = "environmentVariables";
        image: Option<ProxyImage> = "image" ! "the image of the sidecar has no variants";
    }

    /// Container image of the proxy.
    pub struct ProxyImage {
        /// `default`, `debug` or `distroless`.
        image_type: String = "imageType";
    }
}

oneof! {
    /// Type of the objects to patch.
    pub enum EnvoyConfigObjectTypes {
        Listener(ListenerMatch) = "listener",
        RouteConfiguration(RouteConfigurationMatch) = "routeConfiguration",
        Cluster(ClusterMatch) = "cluster",
        Waypoint(WaypointMatch) = "waypoint",
    }

    pub enum TrafficExtensionFilter {
        Wasm(WasmConfig) = "wasm",
        Lua(LuaConfig) = "lua",
    }
}

enumeration! {
    /// Part of the Envoy configuration that a patch applies to.
    pub enum ApplyTo {
        Invalid = "INVALID",
        Listener = "LISTENER",
        FilterChain = "FILTER_CHAIN",
        NetworkFilter = "NETWORK_FILTER",
        HttpFilter = "HTTP_FILTER",
        RouteConfiguration = "ROUTE_CONFIGURATION",
        VirtualHost = "VIRTUAL_HOST",
        HttpRoute = "HTTP_ROUTE",
        Cluster = "CLUSTER",
        ExtensionConfig = "EXTENSION_CONFIG",
        Bootstrap = "BOOTSTRAP",
        ListenerFilter = "LISTENER_FILTER",
    }

    /// Type of proxy and direction of traffic.
    pub enum PatchContext {
        Any = "ANY",
        /// Traffic to a workload.
        SidecarInbound = "SIDECAR_INBOUND",
        /// Traffic from a workload.
        SidecarOutbound = "SIDECAR_OUTBOUND",
        Gateway = "GATEWAY",
        Waypoint = "WAYPOINT",
    }

    /// Type of a route.
    pub enum RouteAction {
        Any = "ANY",
        /// Forwards requests to a cluster.
        Route = "ROUTE",
        Redirect = "REDIRECT",
        DirectResponse = "DIRECT_RESPONSE",
    }

    pub enum PatchOperation {
        Invalid = "INVALID",
        /// Merges protobuf messages.
        Merge = "MERGE",
        Add = "ADD",
        Remove = "REMOVE",
        /// Inserts the value before the selected object.
        InsertBefore = "INSERT_BEFORE",
        /// Inserts the value after the selected object.
        InsertAfter = "INSERT_AFTER",
        /// Inserts the value at the beginning of the list.
        InsertFirst = "INSERT_FIRST",
        Replace = "REPLACE",
        /// Merges protobuf messages, but replaces lists.
        MergeAndReplaceList = "MERGE_AND_REPLACE_LIST",
    }

    /// Position of an inserted filter if no filter is selected.
    pub enum FilterClass {
        /// Before the router.
        Unspecified = "UNSPECIFIED",
        /// After Istio's authentication filters.
        Authn = "AUTHN",
        /// After Istio's authorization filters.
        Authz = "AUTHZ",
        /// Before Istio's statistics filter.
        Stats = "STATS",
    }

    /// Condition for downloading a module.
    pub enum PullPolicy {
        /// Same as `IfNotPresent`, or `Always` for the tag `latest`.
        UnspecifiedPolicy = "UNSPECIFIED_POLICY",
        /// Downloads the module once.
        IfNotPresent = "IfNotPresent",
        /// Downloads the module whenever the configuration changes.
        Always = "Always",
    }

    /// Position in the filter chain.
    pub enum PluginPhase {
        /// End of the chain.
        UnspecifiedPhase = "UNSPECIFIED_PHASE",
        /// Before Istio's authentication filters.
        Authn = "AUTHN",
        /// Before Istio's authorization filters.
        Authz = "AUTHZ",
        /// Before Istio's statistics filter.
        Stats = "STATS",
    }

    /// Handling of requests after a fatal error of the module.
    pub enum FailStrategy {
        /// Rejects requests.
        FailClose = "FAIL_CLOSE",
        /// Skips the module.
        FailOpen = "FAIL_OPEN",
        /// Restarts the module.
        FailReload = "FAIL_RELOAD",
    }

    pub enum PluginType {
        /// Same as `HTTP`.
        UnspecifiedPluginType = "UNSPECIFIED_PLUGIN_TYPE",
        Http = "HTTP",
        Network = "NETWORK",
    }

    /// Direction of traffic, as seen from the workload.
    pub enum WorkloadMode {
        /// Same as `CLIENT_AND_SERVER`.
        Undefined = "UNDEFINED",
        /// Outbound traffic, and traffic through gateways.
        Client = "CLIENT",
        /// Inbound traffic.
        Server = "SERVER",
        ClientAndServer = "CLIENT_AND_SERVER",
    }

    /// Source of an environment variable's value.
    pub enum EnvValueSource {
        /// The field `value`.
        Inline = "INLINE",
        /// The environment of the proxy.
        Host = "HOST",
    }
}
