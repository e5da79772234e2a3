//! Checks of a cluster before an installation.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::{Value, json};

use super::chart::Manifest;
use super::object::{
    self, DAEMON_SET, DEFINITION, INJECTOR, KINDS, NAMESPACE_LABEL, REVISION_LABEL, STATEFUL_SET,
};
use crate::kubernetes::{Cluster, has_status, items, label, number, secret_text, text};

/// Oldest minor version of Kubernetes 1, as `kubeVersion` in the charts.
const MIN_MINOR_VERSION: u32 = 30;

/// Result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Level {
    Ok,
    Warning,
    Error,
}

/// Result of a check with its explanation.
#[derive(Debug, Serialize)]
pub(super) struct Finding {
    pub(super) check: &'static str,
    pub(super) level: Level,
    pub(super) message: String,
}

type Outcome = anyhow::Result<(Level, String)>;

/// Runs the checks that apply to a manifest.
///
/// # Errors
///
/// The API server cannot be reached.
pub(super) async fn run(cluster: &Cluster, manifest: &Manifest) -> anyhow::Result<Vec<Finding>> {
    let mut outcomes = vec![
        ("version", Ok(version(cluster).await?)),
        ("permissions", permissions(cluster, manifest).await),
        ("ownership", ownership(cluster, manifest).await),
        ("webhooks", webhooks(cluster, manifest).await),
        ("definitions", definitions(cluster, manifest).await),
    ];
    if let Some(members) = manifest.objects.iter().find(|object| object.kind == STATEFUL_SET) {
        outcomes.push(("storage", storage(cluster, &members.json).await));
        outcomes.push(("nodes", nodes(cluster, &members.json).await));
        outcomes.push(("authority", authority(cluster, &manifest.namespace).await));
    }
    if manifest.objects.iter().any(|object| object.kind == DAEMON_SET) {
        outcomes.push(("node agent", node_agent(cluster, manifest).await));
    }
    let finding = |(check, outcome): (&'static str, Outcome)| match outcome {
        Ok((level, message)) => Ok(Finding { check, level, message }),
        Err(error) if has_status(&error, 403) => {
            Ok(Finding { check, level: Level::Warning, message: format!("not checked: {error}") })
        }
        Err(error) => Err(error),
    };
    outcomes.into_iter().map(finding).collect()
}

async fn version(cluster: &Cluster) -> Outcome {
    let version = cluster.get("/version").await?.unwrap_or_default();
    let name = text(&version, "/gitVersion");
    // Providers append to the number, as in `31+`.
    let minor = text(&version, "/minor").trim_end_matches(|c: char| !c.is_ascii_digit());
    Ok(match minor.parse::<u32>() {
        Ok(MIN_MINOR_VERSION..) => (Level::Ok, format!("Kubernetes {name}")),
        Ok(_) => (Level::Error, format!("Kubernetes {name} is too old; 1.{MIN_MINOR_VERSION} is needed")),
        Err(_) => (Level::Warning, format!("the version {name} is unknown; 1.{MIN_MINOR_VERSION} is needed")),
    })
}

async fn permissions(cluster: &Cluster, manifest: &Manifest) -> Outcome {
    let mut denied = Vec::new();
    for kind in KINDS.into_iter().filter(|kind| manifest.objects.iter().any(|object| object.kind == *kind)) {
        let namespace = if kind.namespaced { manifest.namespace.as_str() } else { "" };
        for verb in ["create", "patch"] {
            let attributes = json!({"verb": verb, "group": kind.group, "resource": kind.resource(), "namespace": namespace});
            let review = json!({"spec": {"resourceAttributes": attributes}});
            let answer =
                cluster.create("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await?;
            if answer.pointer("/status/allowed") != Some(&Value::Bool(true)) {
                denied.push(kind.resource());
                break;
            }
        }
    }
    Ok(if denied.is_empty() {
        (Level::Ok, "the user may write all objects".to_owned())
    } else {
        (Level::Error, format!("the user may not write {}; use a cluster administrator", denied.join(", ")))
    })
}

/// Finds objects with the names of the manifest that belong to something else.
async fn ownership(cluster: &Cluster, manifest: &Manifest) -> Outcome {
    for object in manifest.objects.iter().filter(|object| object.kind != DEFINITION) {
        let Some(live) = cluster.get(&object.path()).await? else { continue };
        let owner = match label(&live, NAMESPACE_LABEL) {
            "" => "another installation, such as Istio; choose an unused --revision".to_owned(),
            other if other != manifest.namespace || label(&live, REVISION_LABEL) != manifest.revision => {
                format!(
                    "revision {} in namespace {other}; choose an unused name, or remove it there first",
                    label(&live, REVISION_LABEL)
                )
            }
            _ if object::is_from_helm(&live) => "a Helm release; use `helm upgrade`".to_owned(),
            _ => continue,
        };
        return Ok((Level::Error, format!("{object} belongs to {owner}")));
    }
    Ok((Level::Ok, "no object belongs to another installation".to_owned()))
}

/// Finds injectors of other installations that select the same pods.
async fn webhooks(cluster: &Cluster, manifest: &Manifest) -> Outcome {
    let own: Vec<_> = manifest.objects.iter().filter(|object| object.kind == INJECTOR).collect();
    let selected: BTreeSet<_> =
        own.iter().flat_map(|own| items(&own.json, "/webhooks")).map(selection).collect();
    for other in cluster.list(&INJECTOR.collection(""), REVISION_LABEL).await? {
        let (name, revision) = (text(&other, "/metadata/name"), label(&other, REVISION_LABEL));
        let is_replaced = own.iter().any(|own| own.name() == name)
            || (label(&other, NAMESPACE_LABEL) == manifest.namespace && revision == manifest.revision);
        if !is_replaced
            && items(&other, "/webhooks").iter().any(|webhook| selected.contains(&selection(webhook)))
        {
            let message = format!(
                "{} {name} of revision {revision} injects the same pods; choose another --revision or other revisionTags",
                INJECTOR.name
            );
            return Ok((Level::Error, message));
        }
    }
    Ok((Level::Ok, "no other injector selects the same pods".to_owned()))
}

/// Returns the label requirements of a webhook, regardless of their order.
fn selection(webhook: &Value) -> [BTreeSet<String>; 2] {
    ["/namespaceSelector/matchExpressions", "/objectSelector/matchExpressions"].map(|pointer| {
        items(webhook, pointer)
            .iter()
            .map(|rule| {
                format!(
                    "{} {} {}",
                    text(rule, "/key"),
                    text(rule, "/operator"),
                    json!(items(rule, "/values"))
                )
            })
            .collect()
    })
}

async fn definitions(cluster: &Cluster, manifest: &Manifest) -> Outcome {
    let mut foreign = 0;
    for definition in manifest.objects.iter().filter(|object| object.kind == DEFINITION) {
        let live = cluster.get(&definition.path()).await?;
        foreign += usize::from(live.is_some_and(|live| !object::is_own_definition(&live)));
    }
    let message = match foreign {
        0 => "the CRDs are those of this mesh".to_owned(),
        count => format!("{count} CRD(s) of Istio are installed, and are kept as they are"),
    };
    Ok((Level::Ok, message))
}

async fn storage(cluster: &Cluster, members: &Value) -> Outcome {
    let Some(claim) = items(members, "/spec/volumeClaimTemplates").first() else {
        let message = "without volumes, join tokens, machines and history are lost when all members stop";
        return Ok((Level::Warning, message.to_owned()));
    };
    let wanted = text(claim, "/spec/storageClassName");
    let classes = cluster.list("/apis/storage.k8s.io/v1/storageclasses", "").await?;
    let class = classes.iter().find(|class| match wanted {
        "" => text(class, "/metadata/annotations/storageclass.kubernetes.io~1is-default-class") == "true",
        name => text(class, "/metadata/name") == name,
    });
    Ok(match class {
        Some(class) => (Level::Ok, format!("volumes have the class {}", text(class, "/metadata/name"))),
        None => (
            Level::Warning,
            format!(
                "the cluster has no {} StorageClass, so members wait for PersistentVolumes; \
                 set pilot.persistence.storageClassName, or pilot.persistence.enabled=false",
                if wanted.is_empty() { "default" } else { "such" }
            ),
        ),
    })
}

async fn nodes(cluster: &Cluster, members: &Value) -> Outcome {
    let wanted = number(members, "/spec/replicas");
    let nodes = cluster.get(&format!("/api/v1/nodes?limit={wanted}")).await?.unwrap_or_default();
    let count = items(&nodes, "/items").len();
    Ok(if (count as u64) < wanted {
        (
            Level::Warning,
            format!("{wanted} members on {count} node(s): the loss of a node can cost the quorum"),
        )
    } else {
        (Level::Ok, "there is a node for each member".to_owned())
    })
}

async fn authority(cluster: &Cluster, namespace: &str) -> Outcome {
    let Some(secret) = cluster.get(&format!("/api/v1/namespaces/{namespace}/secrets/cacerts")).await? else {
        return Ok((Level::Ok, "there is no Secret cacerts, so the root is self-signed".to_owned()));
    };
    let has = |keys: [&str; 3]| keys.iter().all(|key| secret_text(&secret, key).is_some());
    Ok(if has(["ca-cert.pem", "ca-key.pem", "root-cert.pem"]) || has(["tls.crt", "tls.key", "ca.crt"]) {
        (Level::Ok, "the authority is that in Secret cacerts".to_owned())
    } else {
        let message = "Secret cacerts needs the keys ca-cert.pem, ca-key.pem and root-cert.pem, or tls.crt, tls.key and ca.crt";
        (Level::Error, message.to_owned())
    })
}

async fn node_agent(cluster: &Cluster, manifest: &Manifest) -> Outcome {
    const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
    let name = &manifest.namespace;
    let namespace = cluster.get(&format!("/api/v1/namespaces/{name}")).await?.unwrap_or_default();
    if let level @ ("baseline" | "restricted") = label(&namespace, ENFORCE) {
        return Ok((
            Level::Error,
            format!("namespace {name} has {ENFORCE}={level}; the node agent needs `privileged`"),
        ));
    }
    Ok((Level::Ok, "the namespace admits the node agent".to_owned()))
}
