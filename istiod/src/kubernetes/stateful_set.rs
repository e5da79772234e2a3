//! Member that runs as a pod of a StatefulSet. [`crate::cluster::stateful_set`] makes the decisions.
//!
//! - [`start`] prepares the volume: it founds, joins or recovers the cluster.
//! - [`leader`] admits and removes members, and keeps the Secret with the operator's credentials.
//! - [`shutdown`] hands over before the member stops.
//! - [`objects`] reads and writes the objects in Kubernetes.

pub(crate) mod leader;
mod objects;
pub(crate) mod shutdown;
pub(crate) mod start;
