//! Section `sources.kubernetes` of the settings: the Kubernetes clusters of the mesh.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use registry::config::validate::grammar;
use registry::host::DEFAULT_DOMAIN_SUFFIX;
use registry::merge::DEFAULT_CLUSTER;
use serde_json::Value;

use super::duration::{DisplayDuration, parse_duration};
use super::reader::{Reader, parse_bool, parse_name};

/// Revision whose objects have no suffix.
pub const DEFAULT_REVISION: &str = "default";

/// Settings of a Kubernetes cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// Cluster ID, unique in the mesh.
    pub name: String,
    /// File with the address and the credentials; those of the member's own pod when `None`.
    pub kubeconfig: Option<PathBuf>,
    /// Context in the kubeconfig; its current context when `None`.
    pub context: Option<String>,
    /// Network of the pods; empty to take it from the label of `namespace`.
    pub network: String,
    /// DNS domain of the cluster.
    pub domain: String,
    /// Namespace with the ConfigMaps and Secrets of the mesh.
    pub namespace: String,
    /// Value of the label `istio.io/rev` that selects this control plane.
    pub revision: String,
    /// True if custom resources, the mesh configuration and remote secrets are read from this cluster.
    pub config: bool,
    /// Time for which services and custom resources stay in the mesh after many have vanished at once.
    pub hold: Duration,
    /// Namespaces whose identities pods of this cluster may obtain. A `*` at the end matches any suffix.
    pub identity_namespaces: Vec<String>,
}

impl Cluster {
    /// Returns the default settings of a cluster.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            kubeconfig: None,
            context: None,
            network: String::new(),
            domain: DEFAULT_DOMAIN_SUFFIX.to_owned(),
            namespace: "istio-system".to_owned(),
            revision: DEFAULT_REVISION.to_owned(),
            config: false,
            hold: Duration::from_secs(300),
            identity_namespaces: vec!["*".to_owned()],
        }
    }

    /// Returns whether pods of this cluster may obtain the identities of a namespace.
    #[must_use]
    pub fn has_identities_in(&self, namespace: &str) -> bool {
        self.identity_namespaces.iter().any(|pattern| {
            pattern.strip_suffix('*').map_or(pattern == namespace, |prefix| namespace.starts_with(prefix))
        })
    }

    /// Returns the name of an object of this revision, such as `istio-canary` for `istio`.
    #[must_use]
    pub fn object_name(&self, name: &str) -> String {
        if self.revision == DEFAULT_REVISION { name.to_owned() } else { format!("{name}-{}", self.revision) }
    }
}

/// Reads the section.
pub(super) fn read(reader: &mut Reader) -> Vec<Cluster> {
    let mut names = BTreeSet::new();
    reader.take_items("sources.kubernetes", |reader| {
        let cluster = read_cluster(reader, names.is_empty());
        if !names.insert(cluster.name.clone()) {
            let message = format!("must be unique, but {:?} is used twice", cluster.name);
            reader.report("sources.kubernetes.name", message);
        }
        cluster
    })
}

fn read_cluster(reader: &mut Reader, is_first: bool) -> Cluster {
    let setting = |name: &str| format!("sources.kubernetes.{name}");
    let base = Cluster::new("Kubernetes");
    if reader.has(&setting("context")) && !reader.has(&setting("kubeconfig")) {
        reader.report(&setting("context"), "needs kubeconfig".to_owned());
    }
    Cluster {
        name: reader.take(&setting("name"), base.name, parse_cluster_name),
        kubeconfig: reader.take(&setting("kubeconfig"), None, |text| Ok(Some(text.into()))),
        context: reader.take(&setting("context"), None, |text| Ok(Some(text.to_owned()))),
        network: reader.take(&setting("network"), base.network, |text| Ok(text.to_owned())),
        domain: reader.take(&setting("domain"), base.domain, parse_name),
        namespace: reader.take(&setting("namespace"), base.namespace, parse_label),
        revision: reader.take(&setting("revision"), base.revision, parse_label),
        config: reader.take(&setting("config"), is_first, parse_bool),
        hold: reader.take(&setting("hold"), base.hold, |text| parse_duration(text, Duration::ZERO)),
        identity_namespaces: match setting("identityNamespaces") {
            name if reader.has(&name) => reader.take_list(&name, parse_namespace_pattern),
            _ => base.identity_namespaces,
        },
    }
}

/// Parses a cluster ID.
pub(crate) fn parse_cluster_name(text: &str) -> Result<String, String> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    if text == DEFAULT_CLUSTER {
        return Err(format!("must not be {text:?}, which is the cluster ID of machines"));
    }
    if (1..=253).contains(&text.len()) && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(format!("must be letters, digits, `-`, `_` and `.`, at most 253, this is {text:?}"))
}

/// Parses the name of a namespace, which may end in `*`.
pub(crate) fn parse_namespace_pattern(text: &str) -> Result<String, String> {
    let example = text.strip_suffix('*').map_or_else(|| text.to_owned(), |prefix| format!("{prefix}a"));
    if grammar::is_label(&example) {
        return Ok(text.to_owned());
    }
    Err(format!("must be the name of a namespace, which may end in `*`, this is {text:?}"))
}

fn parse_label(text: &str) -> Result<String, String> {
    if grammar::is_label(text) {
        return Ok(text.to_owned());
    }
    Err(format!("must be letters, digits and dashes, at most 63, this is {text:?}"))
}

/// Writes an item of the list below `sources.kubernetes`.
impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, kubeconfig, context, network, domain, namespace, revision, config, hold, .. } = self;
        writeln!(f, "  - name: {name:?}")?;
        if let Some(path) = kubeconfig {
            writeln!(f, "    kubeconfig: {}", Value::from(path.display().to_string()))?;
        }
        if let Some(context) = context {
            writeln!(f, "    context: {}", Value::from(context.as_str()))?;
        }
        writeln!(f, "    network: {}\n    domain: {domain:?}", Value::from(network.as_str()))?;
        writeln!(f, "    namespace: {namespace:?}\n    revision: {revision:?}")?;
        writeln!(f, "    identityNamespaces: {}", Value::from(self.identity_namespaces.clone()))?;
        writeln!(f, "    config: {config}\n    hold: {}", DisplayDuration(*hold))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Config;

    fn parse(clusters: &str) -> Result<Config, Vec<String>> {
        Config::parse(
            "f",
            &format!("dataDir: /d\nxds: {{advertise: 'a:1'}}\nsources:\n  kubernetes: {clusters}\n"),
        )
    }

    #[test]
    fn only_the_first_cluster_provides_configuration_by_default() {
        let config =
            parse("[{}, {name: west, kubeconfig: /k, context: 'a:b', network: n, hold: 1m, identityNamespaces: []}]").unwrap();
        let found: Vec<_> = config.kubernetes.iter().map(|c| (c.name.as_str(), c.config)).collect();
        assert_eq!(found, [("Kubernetes", true), ("west", false)]);
        assert_eq!(Config::parse("f", &config.to_string()).unwrap(), config);
    }

    #[test]
    fn mistakes_are_reported_with_their_place() {
        for (text, expect) in [
            ("{name: a}", "f:4:15: sources.kubernetes: must be a list"),
            ("[a]", "f:4:16: sources.kubernetes: must be a map of settings"),
            ("[{name: a}, {name: a}]", "f:4:34: sources.kubernetes.name: must be unique"),
            ("[{name: default}]", "f:4:23: sources.kubernetes.name: must not be"),
            (
                "[{identityNamespaces: [a*b]}]",
                "f:4:38: sources.kubernetes.identityNamespaces: must be the name",
            ),
            ("[{context: a}]", "f:4:26: sources.kubernetes.context: needs kubeconfig"),
            ("[{kubeConfg: a}]", "f:4:17: sources.kubernetes.kubeConfg: unknown setting"),
        ] {
            let errors = parse(text).unwrap_err();
            assert!(matches!(errors.as_slice(), [error] if error.starts_with(expect)), "{text}: {errors:?}");
        }
    }
}
