//! Validation rules that a schema cannot express, within one object and across objects.
//!
//! istiod applies them before it proposes a change, and `istioctl` applies them offline. The rules are those
//! of Istio's CRDs and webhook. What Istio accepts with a warning is a warning here.

mod checker;
mod destination_rule;
mod extension;
mod gateway;
pub mod grammar;
mod hosts;
mod mesh;
mod policy;
mod problem;
mod request_authentication;
mod retries;
mod service_entry;
mod set;
mod sidecar;
mod substitution;
mod telemetry;
mod traffic_policy;
mod virtual_service;

pub use checker::{Checker, UnlocatedFinding};
pub use hosts::unknown_hosts;
pub(crate) use policy::invalid_dry_run_warning;
pub use policy::is_dry_run;
pub use problem::{Problem, Severity};
pub use set::{NamespaceLookup, ValidationScope, validate_set, validate_set_with};

use super::object::Spec;

/// Checks the rules within one object.
#[must_use]
pub fn validate_spec(namespace: &str, spec: &Spec) -> Checker {
    let mut cx = Checker::of_spec();
    if let Some(reason) = spec.kind().without_effect() {
        cx.without_effect(reason);
    }
    match spec {
        Spec::VirtualService(spec) => virtual_service::check(&mut cx, namespace, spec),
        Spec::DestinationRule(spec) => destination_rule::check(&mut cx, namespace, spec),
        Spec::Gateway(spec) => gateway::check(&mut cx, spec),
        Spec::ServiceEntry(spec) => service_entry::check(&mut cx, spec),
        Spec::Sidecar(spec) => sidecar::check(&mut cx, spec),
        Spec::WorkloadEntry(spec) => service_entry::check_workload_entry(&mut cx, spec),
        Spec::WorkloadGroup(spec) => service_entry::check_workload_group(&mut cx, spec),
        Spec::EnvoyFilter(spec) => extension::check_envoy_filter(&mut cx, namespace, spec),
        Spec::ProxyConfig(spec) => extension::check_proxy_config(&mut cx, spec),
        Spec::WasmPlugin(spec) => extension::check_wasm_plugin(&mut cx, namespace, spec),
        Spec::TrafficExtension(spec) => extension::check_traffic_extension(&mut cx, namespace, spec),
        Spec::AuthorizationPolicy(spec) => policy::check_authorization(&mut cx, namespace, spec),
        Spec::PeerAuthentication(spec) => policy::check_peer_authentication(&mut cx, spec),
        Spec::RequestAuthentication(spec) => request_authentication::check(&mut cx, namespace, spec),
        Spec::Telemetry(spec) => telemetry::check(&mut cx, namespace, spec),
        Spec::MeshConfig(spec) => mesh::check(&mut cx, spec),
    }
    cx
}
