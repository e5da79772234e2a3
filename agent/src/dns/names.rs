//! Names of the mesh from the control plane. The last ones are stored, so that a restarted agent can answer
//! without a control plane.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ca::keystore::KeyStore;
use prost::Message as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use wire::mesh::{Names, WatchNamesRequest};

use crate::control_plane::{Client, ControlPlane, UpdateListener};

/// File with the last names.
const FILE: &str = "names";

/// Maximum size of a message in bytes, enough for hundreds of thousands of names.
const MAX_MESSAGE: usize = 64 << 20;

/// Addresses by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Table {
    exact: BTreeMap<String, Vec<IpAddr>>,
    /// Addresses of wildcard names, by the part after `*.`.
    wildcards: BTreeMap<String, Vec<IpAddr>>,
    /// Domain of the mesh. Names in it that are not in the table do not exist. Empty in pods.
    domain: String,
    is_loaded: bool,
    resolver: Resolver,
}

/// Resolver of the application, which decides about names that the mesh does not have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Resolver {
    /// No other server knows names in the domain of the mesh.
    #[default]
    Machine,
    /// The DNS server of the cluster knows further names and record types in the domain of the mesh.
    Pod {
        /// First search domain, which the resolver appends to most names before it tries them as they are.
        search: Option<String>,
    },
}

impl Resolver {
    /// Returns the resolver of a pod with this resolv.conf(5).
    #[must_use]
    pub fn of_pod(resolv_conf: &str) -> Self {
        let mut lines = resolv_conf.lines().rev().map(str::split_whitespace);
        let search = lines.find_map(|mut words| if words.next()? == "search" { words.next() } else { None });
        Self::Pod { search: search.map(|domain| domain.trim_end_matches('.').to_ascii_lowercase()) }
    }
}

/// Result of looking up a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookup<'a> {
    Addresses(&'a [IpAddr]),
    /// The name is in the domain of the mesh, but does not exist.
    NotFound,
    /// The name is not in the mesh.
    NotInMesh,
}

impl Table {
    /// Creates a table from a message of the control plane. Invalid addresses are ignored.
    #[must_use]
    pub fn new(names: Names) -> Self {
        let mut table = Self { domain: names.domain, is_loaded: true, ..Self::default() };
        for name in names.names {
            let addresses = name.addresses.iter().filter_map(|address| address.parse().ok()).collect();
            match name.host.strip_prefix("*.") {
                Some(suffix) => table.wildcards.insert(suffix.to_owned(), addresses),
                None => table.exact.insert(name.host, addresses),
            };
        }
        table
    }

    /// Returns the same names for another resolver.
    #[must_use]
    pub fn with_resolver(self, resolver: Resolver) -> Self {
        Self { resolver, ..self }
    }

    /// Returns the addresses of a name to which a pod's resolver has appended its first search domain. This
    /// saves the queries for all search domains. Short forms of services are left to the cluster, because
    /// `a.b` below the search domain may be pod `a` of service `b`.
    fn find_expanded(&self, name: &str) -> Option<&Vec<IpAddr>> {
        let Resolver::Pod { search: Some(search) } = &self.resolver else { return None };
        let host = name.strip_suffix(search.as_str())?.strip_suffix('.')?;
        let (_, domain) = search.split_once(".svc.")?;
        let is_short =
            ["svc.", ""].iter().any(|svc| self.exact.contains_key(&format!("{host}.{svc}{domain}")));
        self.exact.get(host).filter(|_| host.contains('.') && !is_short)
    }

    /// Looks up a name, in lower case and without the last dot. An exact match comes first, then the longest
    /// matching wildcard.
    #[must_use]
    pub fn find(&self, name: &str) -> Lookup<'_> {
        if let Some(addresses) = self.exact.get(name).or_else(|| self.find_expanded(name)) {
            return Lookup::Addresses(addresses);
        }
        let parents = std::iter::successors(name.split_once('.'), |(_, rest)| rest.split_once('.'));
        let mut parents = parents.map(|(_, suffix)| suffix);
        match parents.find_map(|suffix| self.wildcards.get(suffix)) {
            Some(addresses) => Lookup::Addresses(addresses),
            None if self.is_in_mesh_domain(name) => Lookup::NotFound,
            None => Lookup::NotInMesh,
        }
    }

    /// Returns true if the name is in the domain of the mesh, about which no other server knows.
    #[must_use]
    pub fn is_in_mesh_domain(&self, name: &str) -> bool {
        let below = |domain: &str| {
            name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        self.resolver == Resolver::Machine && !self.domain.is_empty() && below(&self.domain)
    }

    /// Returns true once the control plane has sent names, to this process or an earlier one.
    #[must_use]
    pub fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// Returns the number of names.
    #[must_use]
    pub fn len(&self) -> usize {
        self.exact.len() + self.wildcards.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Names of the mesh that follow changes.
#[derive(Debug)]
pub struct WatchedNames {
    request: WatchNamesRequest,
    table: watch::Sender<Table>,
    store: KeyStore,
}

impl WatchedNames {
    /// Loads the stored names. `request` identifies the workload. A damaged file is ignored.
    #[must_use]
    pub fn load(request: WatchNamesRequest, store: KeyStore) -> Self {
        let table = match store.load(FILE) {
            Ok(None) => Table::default(),
            Ok(Some(bytes)) => Names::decode(bytes.as_slice()).map(Table::new).unwrap_or_default(),
            Err(error) => {
                tracing::warn!(%error, "failed to load stored names, ignoring them");
                Table::default()
            }
        };
        Self { request, table: watch::Sender::new(table), store }
    }

    /// Answers for another resolver.
    #[must_use]
    pub fn with_resolver(self, resolver: Resolver) -> Self {
        self.table.send_modify(|table| table.resolver = resolver);
        self
    }

    /// Returns a receiver of the current names.
    #[must_use]
    pub fn table(&self) -> watch::Receiver<Table> {
        self.table.subscribe()
    }

    /// Receives changes from one member after the other, until `stop`.
    pub async fn follow(self, control_plane: ControlPlane, stop: CancellationToken) {
        control_plane.follow(&self, &stop).await;
    }

    async fn on_names(&self, received: Names) {
        let bytes = received.encode_to_vec();
        let table = Table::new(received).with_resolver(self.table.borrow().resolver.clone());
        if *self.table.borrow() == table {
            return;
        }
        tracing::info!(names = table.len(), "names of the mesh changed");
        self.table.send_replace(table);
        let store = self.store.clone();
        let stored = tokio::task::spawn_blocking(move || store.store(FILE, &bytes)).await;
        if !matches!(stored, Ok(Ok(()))) {
            tracing::warn!(file = FILE, "failed to store names, they will be lost on restart");
        }
    }
}

impl UpdateListener for WatchedNames {
    fn subject(&self) -> &'static str {
        "names of the mesh"
    }

    async fn listen(&self, client: Client, heard: &mut bool) -> Result<(), Status> {
        let mut client = client.max_decoding_message_size(MAX_MESSAGE);
        let mut names = client.watch_names(self.request.clone()).await?.into_inner();
        while let Some(update) = names.message().await? {
            *heard = true;
            self.on_names(update).await;
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use wire::mesh::Name;

    use super::*;

    pub(crate) fn names_message(names: &[(&str, &str)]) -> Names {
        let name = |(host, address): &(&str, &str)| Name {
            host: (*host).to_owned(),
            addresses: vec![(*address).to_owned(), "no address".to_owned()],
        };
        Names { names: names.iter().map(name).collect(), domain: "cluster.local".to_owned() }
    }

    #[test]
    fn the_longest_match_is_used_and_other_names_in_the_mesh_domain_do_not_exist() {
        let table = Table::new(names_message(&[
            ("a.default.svc.cluster.local", "10.0.0.1"),
            ("*.example.com", "10.0.0.2"),
            ("*.b.example.com", "10.0.0.3"),
            ("c.b.example.com", "10.0.0.4"),
        ]));
        let found = |name: &str| match table.find(name) {
            Lookup::Addresses(addresses) => format!("{addresses:?}"),
            Lookup::NotFound => "does not exist".to_owned(),
            Lookup::NotInMesh => "not in mesh".to_owned(),
        };
        assert_eq!(found("a.default.svc.cluster.local"), "[10.0.0.1]");
        assert_eq!(found("x.example.com"), "[10.0.0.2]");
        assert_eq!(found("x.y.example.com"), "[10.0.0.2]");
        assert_eq!(found("x.b.example.com"), "[10.0.0.3]");
        assert_eq!(found("c.b.example.com"), "[10.0.0.4]");
        for (name, expected) in [
            ("example.com", "not in mesh"),
            ("b.default.svc.cluster.local", "does not exist"),
            ("cluster.local", "does not exist"),
            ("notcluster.local", "not in mesh"),
            ("", "not in mesh"),
        ] {
            assert_eq!(found(name), expected, "{name}");
        }
        assert_eq!(Table::default().find("a"), Lookup::NotInMesh);
    }

    #[tokio::test]
    async fn the_last_names_are_available_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let store = || crate::sealed_store::open(folder.path(), None).unwrap();
        let followed = WatchedNames::load(WatchNamesRequest::default(), store());
        assert!(followed.table().borrow().is_empty());
        followed.on_names(names_message(&[("a", "10.0.0.1")])).await;
        let again = WatchedNames::load(WatchNamesRequest::default(), store());
        assert_eq!(*again.table().borrow(), *followed.table().borrow());
        assert_eq!(again.table().borrow().len(), 1);
    }

    #[test]
    fn pods_leave_unknown_names_to_the_cluster_and_skip_search_domains() {
        let name =
            |host: &str| wire::mesh::Name { host: host.to_owned(), addresses: vec!["10.0.0.1".to_owned()] };
        let names = ["db.service.consul", "a.b", "a.b.svc", "a.b.svc.cluster.local"].map(name).to_vec();
        let resolver =
            Resolver::of_pod("nameserver 10.0.0.10\nsearch shop.svc.cluster.local cluster.local\n");
        let table = Table::new(Names { names, domain: "cluster.local".to_owned() }).with_resolver(resolver);
        for (name, is_answered) in [
            ("a.b.svc.cluster.local", true),
            ("db.service.consul", true),
            ("db.service.consul.shop.svc.cluster.local", true),
            ("a.b.shop.svc.cluster.local", false),
            ("web-0.web.shop.svc.cluster.local", false),
            ("example.com.shop.svc.cluster.local", false),
        ] {
            assert_eq!(table.find(name) != Lookup::NotInMesh, is_answered, "{name}");
        }
    }
}
