//! JSON types of the admin API, which `istioctl` shares.

mod access;
mod history;
pub mod members;
mod nodes;
mod preview;
mod problem;
mod query;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::access::{ApiTokenCreated, ApiTokenRequest, ApiTokenRow, BindingRequest, BindingRow, WhoAmI};
pub use self::history::{DiffReport, Difference, HistoryRetention, ObjectDiff, RollbackRequest};
pub use self::nodes::{NodeRevocation, NodeRevoked, NodeRow};
pub use self::preview::{PreviewProxy, PreviewReport, PreviewResource};
pub use self::problem::{Mistake, Problem};
pub use self::query::{
    Changing, Consistency, DryRun, Expected, Listing, Mode, ObjectPath, Patience, ProxyTypes, Read, Rows,
    Since, Watching,
};

/// Kubernetes `List`, as printed by `istioctl get -o json`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct List {
    /// API version of the list, `v1`.
    pub api_version: String,
    /// Kind of the list, `List`.
    pub kind: String,
    /// Revision of the mesh at which the list was read, and the position of the next page.
    pub metadata: ListMeta,
    /// Objects in the format of Kubernetes.
    pub items: Vec<Value>,
}

/// Page of rows, or all rows.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Page<T> {
    /// Rows of the page.
    pub items: Vec<T>,
    /// Revision at which the rows were read, and the position of the next page.
    pub metadata: ListMeta,
}

/// Metadata of a [`List`] or a [`Page`].
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ListMeta {
    /// Revision of the mesh, as a decimal number.
    pub resource_version: String,
    /// Value of `continue` for the next page; empty on the last one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub r#continue: String,
    /// True if a member did not answer in time, so that its data is missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}

/// Body of `POST /api/v1/apply`. All files are applied in one commit.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ApplyRequest {
    /// Files with the objects to apply.
    pub files: Vec<SourceFile>,
    /// Namespace of objects without one.
    #[serde(default = "default_namespace")]
    pub namespace: String,
    /// Check everything and commit nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// Commit even if the change affects more proxies than the mesh allows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Delete objects that are no longer in the files, in the same commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prune: Option<Prune>,
}

/// Selection of the objects that an apply deletes if they are not in its files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum Prune {
    /// Objects of the apply set with this name. All objects in the files become members of the set, with the
    /// label `applyset.kubernetes.io/part-of`.
    Set(String),
    /// Objects that match this label selector. All objects in the files must match it.
    Selector(String),
}

fn default_namespace() -> String {
    "default".to_owned()
}

/// YAML or JSON file.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SourceFile {
    /// File name, for error messages.
    pub name: String,
    /// Content of the file.
    pub text: String,
}

/// Effect of a change on an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// The object did not exist before.
    Created,
    /// The object existed and was changed.
    Configured,
    /// The object existed and is the same.
    Unchanged,
    /// The object was deleted.
    Deleted,
}

/// Object in an [`ApplyReport`].
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Applied {
    /// Kind of the object, such as `VirtualService`.
    pub kind: String,
    /// Namespace of the object.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
    /// Effect of the change.
    pub action: Action,
}

/// Response to a change of objects.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ApplyReport {
    /// Revision that includes the change. Unchanged objects keep their own revision.
    pub revision: u64,
    /// Objects in the order of the files.
    pub objects: Vec<Applied>,
    /// Warnings about objects that are valid but probably wrong.
    pub warnings: Vec<String>,
    /// Effect on proxies, if a preview was requested. In this case, nothing was committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<PreviewReport>,
}

/// Proxies that run a revision, and those that do not.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct WaitReport {
    /// Requested revision.
    pub revision: u64,
    /// Node ids of the connected proxies that run the revision.
    pub acknowledged: Vec<String>,
    /// Connected proxies that do not run the revision.
    pub pending: Vec<PendingProxy>,
}

/// Proxy that does not run a revision.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PendingProxy {
    /// Node id.
    pub proxy: String,
    /// Rejected types, with the proxy's error messages; empty if the proxy has only not answered yet.
    pub rejected: Vec<Rejection>,
    /// True if the proxy disconnected during the wait and has not come back.
    #[serde(default)]
    pub gone: bool,
}

/// Resource type that a proxy rejected.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Rejection {
    /// Type: `CDS`, `EDS`, `LDS` or `RDS`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Rejected revision.
    pub revision: u64,
    /// Error message of the proxy.
    pub error: String,
}

/// Status of a connected proxy, a row of `istioctl proxy-status`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProxyRow {
    /// Node id.
    pub id: String,
    /// Name and namespace, as `name.namespace`.
    pub name: String,
    /// Namespace of the proxy.
    pub namespace: String,
    /// Number of the member that serves the proxy.
    pub member: u64,
    /// Cluster id of the proxy.
    pub cluster: String,
    /// xDS protocol: `delta` or `sotw`.
    pub protocol: String,
    /// Version that the proxy reports.
    pub version: String,
    /// SPIFFE ID in the certificate of the proxy.
    pub identity: String,
    /// Status of each type: `SYNCED`, `STALE`, `NACKED` or `NOT SENT`.
    pub types: BTreeMap<String, String>,
    /// Highest revision of which the proxy has acknowledged all resources.
    pub revision: u64,
    /// Types of which the proxy rejects the current resources.
    pub rejected: Vec<Rejection>,
    /// Seconds since the proxy connected.
    pub connected_seconds: u64,
}

/// Change in the history.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct HistoryEntry {
    /// Revision of the change.
    pub revision: u64,
    /// Time of the commit in RFC 3339 format.
    pub time: String,
    /// Name of the author.
    pub author: String,
    /// Changed objects: `+VirtualService/default/reviews` (created), `~...` (changed), `-...` (deleted).
    pub changes: Vec<String>,
}

/// Service, a row of `istioctl services`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ServiceRow {
    /// Host name of the service.
    pub hostname: String,
    /// Namespace of the service.
    pub namespace: String,
    /// Ports, such as `9080/HTTP`.
    pub ports: Vec<String>,
    /// Source of the service.
    pub source: String,
    /// Declared and automatically assigned addresses.
    pub addresses: Vec<String>,
    /// Index of the service in the blocks of automatic and of loopback addresses.
    pub vip_index: u32,
    /// Number of healthy endpoints.
    pub healthy: usize,
    /// Number of all endpoints.
    pub endpoints: usize,
    /// Conflicts between sources.
    pub conflicts: Vec<String>,
}

/// Source of services, a row of `istioctl sources`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SourceRow {
    /// Name of the source: `kubernetes/CLUSTER`, `consul/DATACENTER` or `file/FOLDER`.
    pub name: String,
    /// State of the source: `synced`; `reading` until all services were read once; `failing` while it does
    /// not answer; `frozen` while its token does not give access to all services; or `holding` while services
    /// that disappeared at the same time are kept.
    pub state: String,
    /// Seconds since the last answer; 0 while the source answers, absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_seconds: Option<u64>,
    /// Number of services.
    pub services: usize,
    /// Number of endpoints.
    pub endpoints: usize,
    /// Number of the member that follows the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<u64>,
    /// Reason for the state, or the first service that cannot be added to the mesh.
    pub message: String,
}

/// Workload, a row of `istioctl workloads`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadRow {
    /// Name of the workload.
    pub name: String,
    /// Namespace of the workload.
    pub namespace: String,
    /// Address of the workload.
    pub address: String,
    /// Service account of the workload.
    pub service_account: String,
    /// Labels of the workload.
    pub labels: BTreeMap<String, String>,
    /// Health: `Healthy`, `Unhealthy` or `Draining`.
    pub health: String,
    /// Reason why the workload is not healthy, as reported by its agent; empty if unknown.
    pub reason: String,
    /// Origin: `agent` for workloads that an agent registered, `config` for declared ones.
    pub source: String,
    /// State of the agent: `heard`; `silent`, the workload receives no traffic; `unknown`, the agent was lost
    /// together with many others and the workload is kept unchanged; or `released`, it is no longer kept.
    /// Empty for workloads without an agent.
    pub agent: String,
    /// Time since when the agent is not heard or was released, in RFC 3339 format; empty while it is heard.
    pub agent_since: String,
}

/// Body of `POST /api/v1/workloads/release`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ReleaseRequest {
    /// Release only workloads of this namespace.
    #[serde(default)]
    pub namespace: Option<String>,
    /// Release only the workload with this name.
    #[serde(default)]
    pub name: Option<String>,
}

/// Response to `POST /api/v1/workloads/release`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Released {
    /// Released workloads, as `namespace/name`.
    pub workloads: Vec<String>,
    /// Revision of the mesh that includes the change.
    pub revision: u64,
}

/// Body of `POST /api/v1/tokens`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TokenRequest {
    /// Namespace of the workloads that join with the token.
    pub namespace: String,
    /// Service account of these workloads.
    pub service_account: String,
    /// Seconds until the token expires, at most 30 days.
    #[serde(default = "default_ttl")]
    #[schemars(range(min = 1, max = 2_592_000))]
    pub ttl_seconds: u64,
    /// Number of workloads that can join with the token.
    #[serde(default = "default_uses")]
    #[schemars(range(min = 1, max = 10_000))]
    pub uses: u32,
    /// Address blocks, such as `10.0.0.0/8`, from which machines can join with the token; empty means any
    /// address.
    #[serde(default)]
    #[schemars(length(max = 64))]
    pub cidrs: Vec<String>,
}

fn default_ttl() -> u64 {
    900
}

fn default_uses() -> u32 {
    1
}

/// New join token. The secret is shown only once.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TokenCreated {
    /// Identifier, for `token revoke`.
    pub id: String,
    /// Token for `istio-agent join`.
    pub token: String,
    /// Time of expiry in RFC 3339 format.
    pub expires: String,
}

impl std::fmt::Debug for TokenCreated {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { id, token: _, expires } = self;
        f.debug_struct("TokenCreated").field("id", id).field("expires", expires).finish_non_exhaustive()
    }
}

/// Join token without its secret.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TokenRow {
    /// Identifier of the token.
    pub id: String,
    /// Namespace of the workloads that join with the token.
    pub namespace: String,
    /// Service account of these workloads.
    pub service_account: String,
    /// Time of expiry in RFC 3339 format.
    pub expires: String,
    /// Number of remaining uses.
    pub uses_left: u32,
    /// Address blocks from which machines can join with the token; empty means any address.
    pub cidrs: Vec<String>,
}

/// Response of `/api/v1/version`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Version {
    /// Version of the program.
    pub version: String,
    /// Trust domain of the mesh.
    pub trust_domain: String,
    /// Revision that this member has applied.
    pub revision: u64,
    /// Raft number of this member.
    pub member: u64,
    /// Role of this member: `leader` or `follower`.
    pub role: String,
    /// Address of this member for xDS and certificates.
    pub xds: String,
    /// Addresses of all serving members for xDS and certificates, including this one.
    #[serde(default)]
    pub xds_members: Vec<String>,
}

/// Position of a member in the log, and the revisions in its history.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Revisions {
    /// Revision of the mesh: the last log entry that changed it.
    pub configuration: u64,
    /// Last log entry that this member has applied.
    pub applied: u64,
    /// Last log entry that this member knows to be committed.
    pub committed: u64,
    /// Raft term.
    pub term: u64,
    /// Revision of the oldest change in the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest: Option<u64>,
    /// Revision of the newest change in the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest: Option<u64>,
}

/// Trust bundle, and the validity of a member's signing certificate.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AuthorityReport {
    /// Trust domain of all identities.
    pub trust_domain: String,
    /// Start of the validity of this member's signing certificate, in RFC 3339 format.
    pub not_before: String,
    /// End of the validity of this member's signing certificate, in RFC 3339 format.
    pub not_after: String,
    /// Root certificates of the trust bundle.
    pub roots: Vec<RootRow>,
}

/// Root certificate of the trust bundle.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RootRow {
    /// SHA-256 of the certificate, hexadecimal.
    pub fingerprint: String,
    /// Start of its validity in RFC 3339 format.
    pub not_before: String,
    /// End of its validity in RFC 3339 format.
    pub not_after: String,
}

/// Type of a watch event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum WatchKind {
    /// The object was created, or matches the selection now.
    Added,
    /// The object was changed.
    Modified,
    /// The object was deleted, or no longer matches the selection.
    Deleted,
    /// No change: all events up to this revision have been sent.
    Bookmark,
}

/// Event of a watch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WatchEvent {
    /// Type of the event.
    #[serde(rename = "type")]
    pub kind: WatchKind,
    /// Revision of the event, from which the watch can be resumed.
    pub revision: u64,
    /// Object after the change, or before its deletion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<Value>,
}

/// Subject of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum EventKind {
    /// Configuration object.
    Config,
    /// Connected proxy.
    Proxy,
    /// Leader of the control plane.
    Leader,
    /// Agent of a workload, or of many workloads.
    Agent,
}

/// Event of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventRow {
    /// Number of the event since this member started.
    pub sequence: u64,
    /// Time in RFC 3339 format.
    pub time: String,
    /// Subject of the event.
    pub kind: EventKind,
    /// Namespace of the subject; empty if it has none.
    pub namespace: String,
    /// Name of the object, proxy, workload or member.
    pub about: String,
    /// Description of the event.
    pub message: String,
}
