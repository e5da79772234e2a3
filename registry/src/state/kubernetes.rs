//! Index of the Kubernetes services whose endpoints depend on other parts of the state.

use std::sync::Arc;

use crate::chunked_map::ChunkedMap;
use crate::merge::accessors::{self, Labels};
use crate::model::service::{Hostname, Service, SourceId};

/// Kubernetes services by what they take endpoints from.
#[derive(Debug, Clone, Default)]
pub(super) struct KubernetesIndex {
    /// Services with a selector, by namespace.
    selecting: ChunkedMap<(String, Hostname, SourceId), Arc<Service>>,
    /// Services by the Consul host whose instances they include.
    including: ChunkedMap<(Hostname, Hostname, SourceId), ()>,
}

impl KubernetesIndex {
    pub(super) fn insert(&mut self, service: &Arc<Service>) {
        let Some(kubernetes) = &service.kubernetes else { return };
        if !kubernetes.selector.is_empty() {
            self.selecting.insert(key(&service.namespace, service), Arc::clone(service));
        }
        if let Some(included) = &kubernetes.consul_host {
            self.including.insert(key(included, service), ());
        }
    }

    pub(super) fn remove(&mut self, service: &Service) {
        let Some(kubernetes) = &service.kubernetes else { return };
        self.selecting.remove(&key(&service.namespace, service));
        if let Some(included) = &kubernetes.consul_host {
            self.including.remove(&key(included, service));
        }
    }

    /// Returns the hosts of the services that select a workload with these labels.
    pub(super) fn hosts_selecting(&self, namespace: &str, labels: &Labels) -> Vec<Hostname> {
        let selects = |service: &Service| {
            service.kubernetes.as_ref().is_some_and(|own| accessors::contains(labels, &own.selector))
        };
        self.selecting
            .iter_from(&first_key(namespace))
            .take_while(|((found, ..), _)| found == namespace)
            .filter(|(_, service)| selects(service))
            .map(|(_, service)| service.hostname.clone())
            .collect()
    }

    /// Returns the hosts of the services that include the instances of a Consul host.
    pub(super) fn hosts_including(&self, consul_host: &str) -> Vec<Hostname> {
        self.including
            .iter_from(&first_key(consul_host))
            .take_while(|((found, ..), ())| found == consul_host)
            .map(|((_, host, _), ())| host.clone())
            .collect()
    }
}

fn key(group: &str, service: &Service) -> (String, Hostname, SourceId) {
    (group.to_owned(), service.hostname.clone(), service.source.clone())
}

fn first_key(group: &str) -> (String, Hostname, SourceId) {
    (group.to_owned(), Hostname::new(), SourceId::Config)
}
