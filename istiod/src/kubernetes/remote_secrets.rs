//! Clusters from Secrets with the label `istio/multiCluster=true`. Each key of such a Secret is the name of a
//! cluster, and its value is a kubeconfig.

use std::collections::BTreeMap;
use std::pin::pin;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::Secret;
use kube::config::Kubeconfig;
use kube::runtime::watcher;
use kube::{Api, ResourceExt as _};
use tokio_util::sync::CancellationToken;

use super::clusters::{Cluster, Clusters};
use super::connection::{self, Credentials};
use super::watch::{Event, watch};
use crate::config::kubernetes::{Cluster as Settings, parse_cluster_name, parse_namespace_pattern};

const LABEL: &str = "istio/multiCluster=true";
/// Annotation of a Secret with `identityNamespaces` of its clusters, separated by commas.
const IDENTITY_NAMESPACES: &str = "mesh.istio.io/identity-namespaces";
/// Name of this part in the reports of a cluster.
const PART: &str = "remote secrets";

/// Clusters of a Secret by name.
type Kubeconfigs = BTreeMap<String, Remote>;

/// Cluster as its Secret describes it.
#[derive(Clone, PartialEq, Eq)]
struct Remote {
    kubeconfig: Vec<u8>,
    identity_namespaces: Option<String>,
}

/// Adds and removes the clusters of remote secrets until `stop`.
pub(super) async fn run(clusters: Clusters, stop: CancellationToken) {
    let clusters = &clusters;
    let work = |cluster: Cluster, end: CancellationToken| async move {
        if cluster.settings.config {
            end.run_until_cancelled(follow(clusters, &cluster)).await;
            clusters.set_secrets_listed(&cluster.settings.name, false);
        }
    };
    clusters.for_each(&stop, work).await;
}

async fn follow(clusters: &Clusters, home: &Cluster) {
    let api: Api<Secret> = Api::namespaced(home.client.clone(), &home.settings.namespace);
    let mut events = pin!(watch(api, watcher::Config::default().labels(LABEL)));
    let mut secrets: BTreeMap<String, Kubeconfigs> = BTreeMap::new();
    let mut connected: BTreeMap<String, (Remote, CancellationToken)> = BTreeMap::new();
    let mut connections = FuturesUnordered::new();
    loop {
        let event = tokio::select! {
            Some(event) = events.next() => Some(event),
            // The name of an ended connection is free for its successor.
            Some(()) = connections.next() => None,
            else => return,
        };
        match event {
            Some(Event::Listed(all)) => {
                secrets = all.into_iter().map(entry).collect();
                home.reports.set_failure(PART, None);
            }
            Some(Event::Applied(secret)) => secrets.extend([entry(secret)]),
            Some(Event::Deleted(secret)) => {
                let deleted = secrets.remove(&secret.name_any()).unwrap_or_default();
                deleted.keys().for_each(|name| clusters.set_deleted(name));
            }
            Some(Event::Failed(error)) => {
                home.reports.set_failure(PART, Some(error.to_string()));
                continue;
            }
            None => {}
        }
        // If several Secrets name a cluster, the first one holds.
        let wanted: BTreeMap<_, _> = secrets.values().rev().flatten().collect();
        let is_outdated = |name: &String, (remote, _): &mut (Remote, _)| wanted.get(name) != Some(&&*remote);
        connected.extract_if(.., is_outdated).for_each(|(_, (_, end))| end.cancel());
        let mut problems = Vec::new();
        for (name, remote) in wanted {
            if connected.contains_key(name) {
                continue;
            }
            let settings = remote_settings(&home.settings, name, remote);
            match settings.and_then(|settings| Ok((settings, parse(name, &remote.kubeconfig)?))) {
                Err(problem) => problems.push(format!("remote secret of cluster {name}: {problem}")),
                // A cluster in the settings takes precedence over its remote secret.
                Ok((settings, kubeconfig)) => {
                    if let Some(slot) = clusters.add(settings) {
                        let end = CancellationToken::new();
                        connected.insert(name.clone(), (remote.clone(), end.clone()));
                        connections.push(connection::maintain(
                            slot,
                            Credentials::Secret(Box::new(kubeconfig)),
                            end,
                        ));
                    }
                }
            }
        }
        // The services of a cluster with an unusable secret stay in the mesh.
        clusters.set_secrets_listed(&home.settings.name, problems.is_empty());
        home.reports.set_problems(PART, problems);
    }
}

fn entry(secret: Secret) -> (String, Kubeconfigs) {
    let name = secret.name_any();
    let namespaces = secret.annotations().get(IDENTITY_NAMESPACES).cloned();
    let remote = |kubeconfig| Remote { kubeconfig, identity_namespaces: namespaces.clone() };
    (name, secret.data.into_iter().flatten().map(|(cluster, text)| (cluster, remote(text.0))).collect())
}

fn remote_settings(home: &Settings, name: &str, remote: &Remote) -> Result<Settings, String> {
    let identity_namespaces = match &remote.identity_namespaces {
        Some(list) => {
            let patterns = list.split(',').map(str::trim).filter(|pattern| !pattern.is_empty());
            let parsed: Result<_, _> = patterns.map(parse_namespace_pattern).collect();
            parsed.map_err(|error| format!("annotation {IDENTITY_NAMESPACES}: {error}"))?
        }
        None => home.identity_namespaces.clone(),
    };
    let (name, network) = (name.to_owned(), String::new());
    Ok(Settings {
        name,
        kubeconfig: None,
        context: None,
        network,
        config: false,
        identity_namespaces,
        ..home.clone()
    })
}

/// Parses the kubeconfig of a remote secret. Whoever writes the Secret must not be able to make istiod run a
/// program, or send one of its own files to a server.
fn parse(name: &str, text: &[u8]) -> Result<Kubeconfig, String> {
    parse_cluster_name(name).map_err(|error| format!("the key {error}"))?;
    // The error of the parser may quote the credentials.
    let kubeconfig = Kubeconfig::from_yaml(&String::from_utf8_lossy(text))
        .map_err(|_| "the value is not a kubeconfig; create it with istioctl create-remote-secret")?;
    let clusters = kubeconfig.clusters.iter().filter_map(|named| named.cluster.as_ref());
    let users = kubeconfig.auth_infos.iter().filter_map(|named| named.auth_info.as_ref());
    let of_users = users.flat_map(|user| {
        [
            ("exec", user.exec.is_some()),
            ("auth-provider", user.auth_provider.is_some()),
            ("tokenFile", user.token_file.is_some()),
            ("client-certificate", user.client_certificate.is_some()),
            ("client-key", user.client_key.is_some()),
        ]
    });
    let of_clusters =
        clusters.map(|cluster| ("certificate-authority", cluster.certificate_authority.is_some()));
    let refused = of_users.chain(of_clusters).find(|(_, is_set)| *is_set);
    match refused {
        Some((field, _)) => {
            Err(format!("`{field}` is not allowed; put a token and certificates into the kubeconfig"))
        }
        None => Ok(kubeconfig),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_secret_cannot_refer_to_programs_or_files() {
        let check = |cluster: &str, user: &str| {
            let text = format!(
                "clusters: [{{name: a, cluster: {{server: 'https://127.0.0.1:1', {cluster}}}}}]\n\
                 users: [{{name: a, user: {{{user}}}}}]"
            );
            parse("west", text.as_bytes()).map(drop)
        };
        assert_eq!(check("certificate-authority-data: AA==", "token: secret"), Ok(()));
        for (cluster, user, field) in [
            ("certificate-authority: /ca", "token: secret", "`certificate-authority`"),
            ("", "tokenFile: /token", "`tokenFile`"),
            ("", "client-key: /key", "`client-key`"),
            ("", "exec: {command: login}", "`exec`"),
            ("", "auth-provider: {name: gcp}", "`auth-provider`"),
            ("", "token: [secret]", "the value is not a kubeconfig"),
        ] {
            let error = check(cluster, user).unwrap_err();
            assert!(error.starts_with(field) && !error.contains("[secret"), "{error}");
        }
    }

    #[test]
    fn an_annotation_limits_the_identities_of_a_remote_cluster() {
        let allows_shop = |list: Option<&str>| {
            let remote = Remote { kubeconfig: Vec::new(), identity_namespaces: list.map(str::to_owned) };
            let settings = remote_settings(&Settings::new("east"), "west", &remote);
            settings.ok().map(|settings| settings.has_identities_in("shop"))
        };
        let found = [None, Some("bank, sh*"), Some("bank"), Some(""), Some("*op")].map(allows_shop);
        assert_eq!(found, [Some(true), Some(true), Some(false), Some(false), None]);
    }
}
