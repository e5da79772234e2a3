//! Built-in template `sidecar`: the containers, volumes and labels that a pod gets.

use std::net::Ipv6Addr;

use serde_json::{Value, json};

use crate::annotations::Annotations;
use crate::injector::Injector;
use crate::json::{annotation, at, container, entries, items, label, name, scalar, set, text};
use crate::merge::merge;
use crate::proxy_config::{Mesh, Overlay};
use crate::workload::Workload;
use crate::{INIT, PROXY, VALIDATION};

/// User and group of the sidecar. Traffic of this user is not captured.
const PROXY_ID: u64 = 1337;
/// Port of the sidecar's readiness.
const READY_PORT: u16 = 15021;
/// Port of the proxy's metrics.
const METRICS_PORT: u16 = 15090;
/// Label with the network of a pod.
const NETWORK_LABEL: &str = "topology.istio.io/network";

/// Sidecar of one pod, with all settings resolved.
pub(crate) struct Sidecar<'a> {
    pub(crate) injector: &'a Injector,
    pub(crate) mesh: &'a Mesh<'a>,
    /// Pod as its author wrote it.
    pub(crate) pod: &'a Value,
    pub(crate) workload: &'a Workload,
    pub(crate) annotations: &'a Annotations,
    pub(crate) config: Overlay,
}

impl<'a> Sidecar<'a> {
    pub(crate) fn new(
        injector: &'a Injector,
        mesh: &'a Mesh<'a>,
        pod: &'a Value,
        workload: &'a Workload,
        annotations: &'a Annotations,
    ) -> Self {
        let mut config = Overlay::effective(mesh, &workload.namespace, pod, &annotations.proxy_config);
        config.interception = annotations.interception.or(config.interception);
        config.status_port = annotations.status_port.or(config.status_port);
        config.hold_application = config
            .hold_application
            .or_else(|| injector.flag("/global/proxy/holdApplicationUntilProxyStarts"));
        // The values come before `defaultConfig`, which all clusters share.
        let address = (annotations.address.clone())
            .or_else(|| annotations.proxy_config.address.clone())
            .or_else(|| injector.value("/global/caAddress"))
            .or_else(|| injector.value("/global/remotePilotAddress").map(|host| with_port(&host)))
            .or(config.address.take().filter(|address| !is_service_address(address)));
        config.address = Some(address.unwrap_or_else(|| service_address(injector)));
        Self { injector, mesh, pod, workload, annotations, config }
    }

    /// Returns the partial pod of the template. The sidecar is among the containers even if it is native.
    pub(crate) fn render(&self) -> Value {
        let init: Vec<Value> = self.config.captures().then(|| self.init()).into_iter().collect();
        let secrets = items(&self.injector.values, "/global/imagePullSecrets").iter();
        let secrets = secrets.map(|secret| json!({"name": secret.as_str().unwrap_or_else(|| name(secret))}));
        json!({
            "metadata": {"labels": self.labels(), "annotations": self.default_container()},
            "spec": {
                "initContainers": init,
                "containers": [self.proxy()],
                "volumes": self.volumes(),
                "imagePullSecrets": secrets.collect::<Vec<_>>(),
            },
        })
    }

    /// Returns true if the sidecar is an init container that keeps running. A pod needs another container
    /// for that.
    pub(crate) fn native(&self) -> bool {
        let own = container(self.pod, PROXY).filter(|own| text(own, "/restartPolicy") == "Always");
        let wanted = (self.annotations.native)
            .or(own.map(|_| true))
            .or_else(|| self.injector.flag("/global/proxy/nativeSidecar"));
        wanted.unwrap_or(true) && self.applications().next().is_some()
    }

    /// Returns the user or group of the sidecar, for the field `runAsUser` or `runAsGroup`.
    pub(crate) fn id(&self, field: &str) -> u64 {
        let own = container(self.pod, PROXY).map(|own| at(own, "/securityContext"));
        own.and_then(|context| context.get(field)?.as_u64()).unwrap_or(PROXY_ID)
    }

    pub(crate) fn image(&self) -> String {
        self.annotations.image.clone().or_else(|| self.injector.image()).unwrap_or_default()
    }

    pub(crate) fn interception_mode(&self) -> &'static str {
        self.config.interception.unwrap_or_default().as_str()
    }

    /// Returns true if the node agent installs the capture rules.
    pub(crate) fn node_agent(&self) -> bool {
        self.injector.flag("/cni/enabled") == Some(true)
    }

    fn applications(&self) -> impl Iterator<Item = &'a Value> + use<'a> {
        items(self.pod, "/spec/containers").iter().filter(|container| name(container) != PROXY)
    }

    fn network(&self) -> Option<String> {
        label(self.pod, NETWORK_LABEL).map(str::to_owned).or_else(|| self.injector.value("/global/network"))
    }

    fn labels(&self) -> Value {
        let first =
            |names: &[&str]| names.iter().find_map(|name| label(self.pod, name).filter(|v| !v.is_empty()));
        let service = first(&["service.istio.io/canonical-name", "app.kubernetes.io/name", "app"]);
        let service: String = service.unwrap_or(&self.workload.name).chars().take(63).collect();
        let version = first(&["service.istio.io/canonical-revision", "app.kubernetes.io/version", "version"]);
        let mut labels = json!({
            "security.istio.io/tlsMode": first(&["security.istio.io/tlsMode"]).unwrap_or("istio"),
            "service.istio.io/canonical-name": service.trim_end_matches(['-', '.']),
            "service.istio.io/canonical-revision": version.unwrap_or("latest"),
        });
        if let Some(network) = self.network() {
            set(&mut labels, &[NETWORK_LABEL], network);
        }
        labels
    }

    /// Returns the annotation that makes `kubectl logs` and `kubectl exec` choose the application.
    fn default_container(&self) -> Value {
        let key = "kubectl.kubernetes.io/default-container";
        let chosen = annotation(self.pod, key).or_else(|| self.applications().next().map(name));
        chosen.map_or_else(|| json!({}), |chosen| json!({key: chosen}))
    }

    /// Returns the fields that both containers have. Annotations replace all default resources, as in Istio.
    fn container(&self, container_name: &str, args: &[String]) -> Value {
        let annotated = Some(&self.annotations.resources).filter(|resources| !resources.is_null());
        let resources = annotated.unwrap_or_else(|| at(&self.injector.values, "/global/proxy/resources"));
        let privileged = self.injector.flag("/global/proxy/privileged") == Some(true);
        let mut container = json!({"name": container_name, "image": self.image(), "args": args});
        merge(&mut container, &json!({"imagePullPolicy": self.injector.value("/global/imagePullPolicy")}));
        for kind in ["requests", "limits"] {
            for (resource, amount) in entries(resources, &format!("/{kind}")) {
                if let Some(amount) = scalar(amount) {
                    set(&mut container, &["resources", kind, resource], amount);
                }
            }
        }
        let mut context = json!({
            "allowPrivilegeEscalation": privileged,
            "privileged": privileged,
            "capabilities": {"drop": ["ALL"]},
            "readOnlyRootFilesystem": true,
            "runAsNonRoot": self.id("runAsUser") != 0,
            "runAsUser": self.id("runAsUser"),
            "runAsGroup": self.id("runAsGroup"),
        });
        // The Pod Security level `restricted` wants a profile for the pod or for every container.
        if self
            .applications()
            .any(|app| text(app, "/securityContext/seccompProfile/type") == "RuntimeDefault")
        {
            set(&mut context, &["seccompProfile", "type"], "RuntimeDefault");
        }
        set(&mut container, &["securityContext"], context);
        container
    }

    fn init(&self) -> Value {
        let mut args = vec!["istio-iptables".to_owned()];
        let flags = [
            ("-p", self.mesh.config.outbound_port().to_string()),
            ("-z", self.mesh.config.inbound_port().to_string()),
            ("-u", self.id("runAsUser").to_string()),
            ("-m", self.interception_mode().to_owned()),
        ];
        args.extend(flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]));
        args.extend(self.annotations.capture.flags(&[METRICS_PORT, READY_PORT, self.config.status_port()]));
        args.extend(self.config.captures_dns().then(|| "--redirect-dns".to_owned()));
        if self.node_agent() {
            args.extend(["--run-validation", "--skip-rule-apply"].map(str::to_owned));
            return self.container(VALIDATION, &args);
        }
        let mut container = self.container(INIT, &args);
        let as_root = json!({"securityContext": {
            "capabilities": {"add": ["NET_ADMIN"]},
            "runAsNonRoot": false,
            "runAsUser": 0,
            "runAsGroup": 0,
        }});
        merge(&mut container, &as_root);
        container
    }

    fn proxy(&self) -> Value {
        let value = |key: &str| self.injector.value(&format!("/global/proxy/{key}"));
        let domain = value("clusterDomain").unwrap_or_else(|| "cluster.local".to_owned());
        let level = self.annotations.log_level.clone().or_else(|| value("logLevel"));
        let mut args = ["proxy", "sidecar", "--domain"].map(str::to_owned).to_vec();
        args.push(format!("$(POD_NAMESPACE).svc.{domain}"));
        args.push(format!("--proxyLogLevel={}", level.as_deref().unwrap_or("warning")));
        args.extend(
            (self.injector.flag("/global/logAsJson") == Some(true)).then(|| "--log_as_json".to_owned()),
        );
        let mut mounts = vec![
            json!({"name": "istiod-ca-cert", "mountPath": "/var/run/secrets/istio"}),
            json!({"name": "istio-token", "mountPath": "/var/run/secrets/tokens"}),
            json!({"name": "istio-podinfo", "mountPath": "/etc/istio/pod"}),
            json!({"name": "istio-data", "mountPath": "/var/lib/istio/data"}),
        ];
        mounts.extend(self.annotations.mounts.iter().cloned());
        let mut container = self.container(PROXY, &args);
        let fields = json!({
            "restartPolicy": self.native().then_some("Always"),
            "ports": [{"name": "http-envoy-prom", "containerPort": METRICS_PORT, "protocol": "TCP"}],
            "env": self.environment(),
            "startupProbe": self.startup_probe(),
            "readinessProbe": self.readiness_probe(),
            "lifecycle": self.lifecycle(),
            "volumeMounts": mounts,
        });
        merge(&mut container, &fields);
        container
    }

    fn number(&self, key: &str, default: u32) -> u32 {
        let value = self.injector.value(&format!("/global/proxy/{key}"));
        value.and_then(|text| text.parse().ok()).unwrap_or(default)
    }

    /// Returns the probe that holds back the containers after a native sidecar until it is configured.
    fn startup_probe(&self) -> Option<Value> {
        (self.injector.flag("/global/proxy/startupProbe/enabled") != Some(false)).then(|| {
            json!({
                "httpGet": {"path": "/healthz/ready", "port": READY_PORT},
                "periodSeconds": 1,
                "timeoutSeconds": 3,
                "failureThreshold": self.number("startupProbe/failureThreshold", 600),
            })
        })
    }

    fn readiness_probe(&self) -> Value {
        let mut probe = json!({
            "httpGet": {"path": "/healthz/ready", "port": READY_PORT},
            "initialDelaySeconds": self.number("readinessInitialDelaySeconds", 0),
            "periodSeconds": self.number("readinessPeriodSeconds", 15),
            "timeoutSeconds": 3,
            "failureThreshold": self.number("readinessFailureThreshold", 4),
        });
        merge(&mut probe, &self.annotations.readiness);
        probe
    }

    fn lifecycle(&self) -> Value {
        let mut hooks = Value::Null;
        if self.native() {
            // A native sidecar gets its signal only after the application has ended. The hook runs before.
            let port = format!("--debug-port={}", self.config.status_port());
            set(
                &mut hooks,
                &["preStop", "exec", "command"],
                json!(["istio-agent", "request", port, "POST", "drain"]),
            );
        } else if self.config.hold_application == Some(true) {
            // The kubelet starts the next container only when this hook has returned.
            set(&mut hooks, &["postStart", "exec", "command"], json!(["istio-agent", "wait"]));
        }
        for (hook, action) in entries(&self.injector.values, "/global/proxy/lifecycle") {
            set(&mut hooks, &[hook], action.clone());
        }
        hooks
    }

    fn environment(&self) -> Value {
        let fields = [
            ("POD_NAME", "metadata.name"),
            ("POD_NAMESPACE", "metadata.namespace"),
            ("INSTANCE_IP", "status.podIP"),
            ("INSTANCE_IPS", "status.podIPs"),
            ("SERVICE_ACCOUNT", "spec.serviceAccountName"),
            ("HOST_IP", "status.hostIP"),
            ("ISTIO_META_NODE_NAME", "spec.nodeName"),
        ];
        let from_field = |(name, path)| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
        let mut variables = fields.map(from_field).to_vec();
        let limit = json!({"resourceFieldRef": {"resource": "limits.cpu", "divisor": "1"}});
        variables.push(json!({"name": "ISTIO_CPU_LIMIT", "valueFrom": limit}));

        let cluster = self.injector.value("/global/multiCluster/clusterName");
        let mesh_id = self.config.mesh_id.clone().or_else(|| self.injector.value("/global/meshID"));
        let workload = label(self.pod, "service.istio.io/workload-name").unwrap_or(&self.workload.name);
        let values = [
            ("CA_ADDR", self.config.address.clone()),
            ("TRUST_DOMAIN", Some(self.mesh.trust_domain.to_owned())),
            ("PROXY_CONFIG", Some(self.config.to_json().to_string())),
            ("ISTIO_META_CLUSTER_ID", Some(cluster.unwrap_or_else(|| "Kubernetes".to_owned()))),
            ("ISTIO_META_NETWORK", self.network()),
            ("ISTIO_META_MESH_ID", Some(mesh_id.unwrap_or_else(|| self.mesh.trust_domain.to_owned()))),
            ("ISTIO_META_WORKLOAD_NAME", Some(workload.to_owned())),
            ("ISTIO_META_INTERCEPTION_MODE", Some(self.interception_mode().to_owned())),
        ];
        let with_value = |(name, value): (&str, Option<String>)| Some(json!({"name": name, "value": value?}));
        variables.extend(values.into_iter().filter_map(with_value));
        variables.retain(|variable| !self.config.metadata.contains_key(name(variable)));
        variables
            .extend(self.config.metadata.iter().map(|(name, value)| json!({"name": name, "value": value})));
        variables.into()
    }

    fn volumes(&self) -> Vec<Value> {
        let field = |name: &str| json!({"path": name, "fieldRef": {"fieldPath": format!("metadata.{name}")}});
        let token = json!({"path": "istio-token", "audience": "istio-ca", "expirationSeconds": 43200});
        let mut volumes = vec![
            json!({"name": "istiod-ca-cert", "configMap": {"name": "istio-ca-root-cert"}}),
            json!({"name": "istio-token", "projected": {"sources": [{"serviceAccountToken": token}]}}),
            json!({"name": "istio-podinfo", "downwardAPI": {"items": [field("labels"), field("annotations")]}}),
            json!({"name": "istio-data", "emptyDir": {}}),
        ];
        volumes.extend(self.annotations.volumes.iter().cloned());
        volumes
    }
}

/// Returns the address of the control plane's Service in the pod's own cluster.
fn service_address(injector: &Injector) -> String {
    let namespace = injector.value("/global/istioNamespace").unwrap_or_else(|| "istio-system".to_owned());
    match injector.revision().as_str() {
        "default" => format!("istiod.{namespace}.svc:15012"),
        revision => format!("istiod-{revision}.{namespace}.svc:15012"),
    }
}

/// Returns true for the address of any revision's Service. A mesh configuration that was copied from another
/// installation has that one's address, which must not be used.
fn is_service_address(address: &str) -> bool {
    address.starts_with("istiod") && address.ends_with(".svc:15012")
}

/// Adds the default port of the control plane to a host that has none.
fn with_port(host: &str) -> String {
    if host.parse::<Ipv6Addr>().is_ok() {
        format!("[{host}]:15012")
    } else if host.contains(':') {
        host.to_owned()
    } else {
        format!("{host}:15012")
    }
}
