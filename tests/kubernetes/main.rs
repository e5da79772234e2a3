//! Tests on a real Kubernetes cluster. `tests/kubernetes/run` starts it and runs them.
//!
//! Modules whose names begin with `api_` use only `tests::kubernetes::ApiServer`, and also run without root.

mod api_identity;
mod api_injection;
mod api_install;
mod api_resources;
mod api_services;
mod bookinfo;
mod cluster;
mod images;
mod migration;
mod one_mesh;
mod pods;
mod rolling_update;
mod stateful_set;
