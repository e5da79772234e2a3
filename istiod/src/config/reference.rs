//! Reference of all settings with their defaults and units.

/// Setting in the reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Setting {
    /// Name in the file, with dots between sections and key.
    pub name: &'static str,
    /// Default as written in the file; empty if there is none.
    pub default: &'static str,
    /// Description with the unit.
    pub meaning: &'static str,
}

impl Setting {
    /// Returns the section of the file; empty for settings outside of sections.
    #[must_use]
    pub fn section(&self) -> &'static str {
        self.name.split_once('.').map_or("", |(section, _)| section)
    }
}

const fn setting(name: &'static str, default: &'static str, meaning: &'static str) -> Setting {
    Setting { name, default, meaning }
}

/// Settings of `istiod run`.
pub const SETTINGS: &[Setting] = &[
    setting("dataDir", "", "folder for the log, the state and the keys of this member; required"),
    setting(
        "memberId",
        "1",
        "number of the member that founds the cluster, from 1. A member that joins is assigned a number. Never reuse a number with another disk",
    ),
    setting("name", "", "name of this member for people; peers.advertise by default"),
    setting("trustDomain", "cluster.local", "trust domain of all identities"),
    setting("xds.address", "0.0.0.0:15012", "listen address for xDS and certificates"),
    setting(
        "xds.advertise",
        "",
        "address at which agents reach this member, HOST:PORT; required if xds.address is 0.0.0.0 or [::]",
    ),
    setting("peers.address", "0.0.0.0:15019", "listen address for other members"),
    setting(
        "peers.advertise",
        "",
        "address at which other members reach this one, HOST:PORT; without it, this member runs alone and does not open the port",
    ),
    setting("admin.address", "127.0.0.1:15080", "listen address of the admin API"),
    setting("admin.tls", "true", "whether the admin API uses TLS; false is only possible on loopback"),
    setting("admin.names", "", "host names and addresses of the admin API for its certificate, a list"),
    setting("admin.callsPerSecond", "1000", "average number of calls per second that one operator can make"),
    setting("admin.callBurst", "2000", "number of calls that one operator can make at once after a pause"),
    setting(
        "admin.guessesPerSecond",
        "5",
        "average number of attempts with wrong credentials per second that one address can make",
    ),
    setting(
        "admin.guessBurst",
        "50",
        "number of attempts with wrong credentials that one address can make at once after a pause",
    ),
    setting("metrics.address", "0.0.0.0:15014", "listen address of /metrics"),
    setting(
        "webhooks.address",
        "",
        "listen address of the admission webhooks for Kubernetes, usually 0.0.0.0:15017; without it, the port is not opened",
    ),
    setting(
        "ca.directory",
        "",
        "folder of a plugged-in authority with ca-cert.pem, ca-key.pem, cert-chain.pem and root-cert.pem, or tls.crt, tls.key and ca.crt",
    ),
    setting("ca.leafLifetime", "24h", "default lifetime of certificates"),
    setting("ca.maxLeafLifetime", "90d", "maximum lifetime of certificates"),
    setting(
        "ca.dormancy",
        "7d",
        "time after the expiry of its certificate in which a machine can still renew it with its key, at most 30d; 0s: none",
    ),
    setting(
        "push.debounceQuiet",
        "10ms",
        "while changes follow each other quickly, a push waits until there was none for this time",
    ),
    setting("push.debounceLongest", "1s", "maximum time for which a push of a change is delayed"),
    setting("push.workers", "0", "number of concurrent translations; 0: one per core"),
    setting(
        "raft.electionTimeout",
        "800ms",
        "time without a message from the leader after which a follower starts an election",
    ),
    setting("raft.heartbeat", "200ms", "interval of the leader's heartbeats"),
    setting("raft.snapshotEntries", "50000", "number of log entries after which a snapshot is taken"),
    setting("raft.snapshotBytes", "67108864", "size of log entries in bytes after which a snapshot is taken"),
    setting("raft.answerWithin", "5s", "timeout of requests to the log"),
    setting("raft.slowSync", "1s", "a disk is slow if every sync takes at least this long"),
    setting("raft.slowSyncFor", "10s", "time after which a leader with a slow disk transfers its leadership"),
    setting(
        "raft.leastFreeBytes",
        "67108864",
        "free disk space in bytes below which a leader refuses writes and a follower takes no entries",
    ),
    setting(
        "workloads.lease",
        "30s",
        "time without contact to its agent after which a workload receives no traffic",
    ),
    setting(
        "workloads.removeAfter",
        "10m",
        "additional time after which a workload without contact to its agent is removed",
    ),
    setting(
        "workloads.massLossShare",
        "20",
        "if more than this percentage of the agents of a group, or of the mesh, are lost at the same time, their workloads are held as unknown; 100: never",
    ),
    setting(
        "workloads.massLossWindow",
        "60s",
        "agents that are lost within this time, or within workloads.lease if that is longer, count as lost at the same time",
    ),
    setting(
        "workloads.massLossLeast",
        "3",
        "minimum number of agents for a mass loss; the workloads of fewer are not held",
    ),
    setting(
        "workloads.massLossHold",
        "24h",
        "time after which workloads are no longer held and receive no traffic",
    ),
    setting("sources.files", "", "folders with Istio objects that are watched, a list"),
    setting(
        "sources.consul.addresses",
        "",
        "servers of a Consul cluster, http://HOST:8500 or https://HOST:8501, a list",
    ),
    setting(
        "sources.consul.datacenters",
        "",
        "datacenters of the cluster, the nearest first, a list; dc1 by default",
    ),
    setting("sources.consul.cluster", "", "name of the cluster; consul by default"),
    setting("sources.consul.namespace", "", "namespace of its services; consul by default"),
    setting("sources.consul.domain", "", "DNS domain of its services; consul by default"),
    setting("sources.consul.tokenFile", "", "file with the ACL token; read again when it changes"),
    setting(
        "sources.consul.caFile",
        "",
        "PEM file with the authorities of the servers' certificates; required for https",
    ),
    setting("sources.consul.certFile", "", "PEM file with a client certificate, if the servers require one"),
    setting("sources.consul.keyFile", "", "PEM file with the key of the client certificate"),
    setting("sources.consul.serverName", "", "name in the servers' certificates, such as server.dc1.consul"),
    setting(
        "sources.consul.maxWatches",
        "",
        "maximum number of concurrent blocking queries, one for each service; 48 by default, or 12000 over https",
    ),
    setting("sources.consul.wait", "", "duration of a blocking query, at most 10m; 60s by default"),
    setting(
        "sources.consul.export.owner",
        "",
        "writes the services of the mesh to Consul, on the node mesh-OWNER; must be unique among the meshes that write there",
    ),
    setting(
        "sources.consul.export.datacenters",
        "",
        "datacenters to write to, a list; by default the first of sources.consul.datacenters",
    ),
    setting("sources.consul.export.prefix", "", "prefix of the names of services in Consul"),
    setting("sources.consul.export.tags", "", "tags of all entries in Consul, a list"),
    setting("sources.consul.export.rate", "", "maximum number of entries written per second; 50 by default"),
    setting(
        "sources.consul.export.tokenFile",
        "",
        "file with the ACL token for writing; sources.consul.tokenFile by default",
    ),
    setting(
        "sources.kubernetes.name",
        "",
        "cluster ID; sources.kubernetes is a list of clusters. Kubernetes by default",
    ),
    setting(
        "sources.kubernetes.kubeconfig",
        "",
        "file with the address of the API server and credentials; by default those of the member's own pod",
    ),
    setting("sources.kubernetes.context", "", "context in the kubeconfig; its current context by default"),
    setting(
        "sources.kubernetes.network",
        "",
        "network of the pods; by default the label topology.istio.io/network of the namespace of the mesh",
    ),
    setting(
        "sources.kubernetes.domain",
        "",
        "DNS domain of the cluster, an alias for cluster.local in requests; cluster.local by default",
    ),
    setting(
        "sources.kubernetes.namespace",
        "",
        "namespace with the ConfigMaps and Secrets of the mesh; istio-system by default",
    ),
    setting(
        "sources.kubernetes.revision",
        "",
        "value of the label istio.io/rev that selects this control plane; default by default",
    ),
    setting(
        "sources.kubernetes.config",
        "",
        "whether custom resources, MeshConfig and remote secrets are read from the cluster; by default only from the first",
    ),
    setting(
        "sources.kubernetes.identityNamespaces",
        "",
        "namespaces whose identities pods of the cluster may obtain; a * at the end matches any suffix. All by default",
    ),
    setting(
        "sources.kubernetes.hold",
        "",
        "time for which services and custom resources stay in the mesh after many have vanished at once; 5m by default",
    ),
    setting(
        "jwks.refresh",
        "10s",
        "longest time between two fetches of the keys that RequestAuthentication objects refer to",
    ),
    setting(
        "jwks.caFile",
        "",
        "PEM file with authorities that are trusted for fetching keys, besides the system's",
    ),
    setting("jwks.proxy", "", "URL of the HTTP proxy through which keys are fetched"),
    setting(
        "jwks.allowAddresses",
        "",
        "loopback, link-local and metadata addresses from which keys may be fetched, a list of addresses or blocks",
    ),
    setting("backup.directory", "", "folder for scheduled backups of this member; without it, none are made"),
    setting(
        "backup.keyFile",
        "",
        "file with at least 32 random bytes from which the encryption key is derived; required with backup.directory",
    ),
    setting("backup.interval", "", "time between two backups; 24h by default"),
    setting("backup.keep", "", "number of backups that are kept; 7 by default"),
    setting(
        "backup.authority",
        "",
        "whether backups include the root certificate of the mesh and its private key; true by default",
    ),
    setting("log.level", "info", "a level, or levels by module such as info,xds=debug"),
    setting("log.format", "text", "text or json"),
];
