//! Rules for objects that are copies of Kubernetes resources, which only their cluster changes.

use registry::config::SOURCE_ANNOTATION;
use registry::snapshot::Snapshot;
use registry::state::{ObjectKey, Put};

use super::types::Mistake;

/// Returns the cluster from which the mesh has an object.
fn cluster_of<'a>(snapshot: &'a Snapshot, key: &ObjectKey) -> Option<&'a str> {
    snapshot.object(key)?.kubernetes_cluster()
}

/// Returns the mistake of a put that replaces a copy, or whose object claims to be one.
pub(super) fn check_put(snapshot: &Snapshot, put: &Put) -> Option<Mistake> {
    let mistake = match cluster_of(snapshot, &ObjectKey::of(&put.object)) {
        Some(cluster) => {
            Mistake::plain(format!("comes from the Kubernetes cluster {cluster}; change it there"))
        }
        None => {
            put.object.kubernetes_cluster()?;
            let detail = format!("{SOURCE_ANNOTATION} marks the object as a copy from Kubernetes; remove it");
            Mistake::of_field("metadata.annotations", detail)
        }
    };
    Some(Mistake { object: put.object.id(), ..mistake })
}

/// Returns the warning about the deletion of a copy.
pub(super) fn deletion_warning(snapshot: &Snapshot, key: &ObjectKey) -> Option<String> {
    let cluster = cluster_of(snapshot, key)?;
    Some(format!("{key}: comes from the Kubernetes cluster {cluster}, and returns if it still exists there"))
}
