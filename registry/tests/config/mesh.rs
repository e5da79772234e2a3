//! Warnings about settings of the whole mesh.

use registry::config::parse;

use crate::check_warning;

/// Default value of `mesh` in Istio's Helm chart.
const CHART: &str = "\
defaultConfig:
  discoveryAddress: istiod.istio-system.svc:15012
defaultProviders:
  metrics:
  - prometheus
enablePrometheusMerge: true
rootNamespace: istio-system
trustDomain: cluster.local
";

#[test]
fn the_mesh_configuration_of_istios_chart_loads_without_warnings() {
    assert_eq!(registry::config::parse_mesh("mesh", CHART).unwrap().2, []);
}

#[test]
fn one_warning_lists_all_fields_without_effect() {
    let text = "defaultConfig:\n  drainDuration: 10s\nenableTracing: true\n";
    let (_, _, warnings) = registry::config::parse_mesh("mesh", text).unwrap();
    let [only] = warnings.as_slice() else { panic!("{warnings:?}") };
    let message = only.to_string();
    assert!(message.starts_with("mesh:2:3: 2 fields have no effect in this mesh"), "{message}");
    assert!(message.contains("defaultConfig.drainDuration (line 2): proxies are configured"), "{message}");
    assert!(message.contains("enableTracing (line 3): "), "{message}");
}

#[test]
fn mesh_networks_cause_a_warning() {
    let map = |networks: &str| {
        format!(
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: istio, namespace: istio-system}}\ndata:\n  mesh: \"{{}}\"\n  \
             meshNetworks: \"networks: {{{networks}}}\"\n"
        )
    };
    assert_eq!(parse("w.yaml", &map("")).unwrap().1, []);
    let networks = "east: {endpoints: [{fromRegistry: a}]}";
    check_warning(&map(networks), "w.yaml:6:17: data.meshNetworks: has no effect in this mesh");
}

#[test]
fn fields_of_istios_mesh_configuration_are_accepted_and_typos_are_not() {
    let text = "\
mixerCheckServer: a
policyCheckFailOpen: true
defaultConfig: {serviceCluster: a, parentShutdownDuration: 1s, proxyHeaders: {forwardedClientCert: SANITIZE}}
extensionProviders: [{name: a, opentelemetry: {service: a.b, port: 1, serviceAttributeEnrichment: X}}]
";
    let (mesh, _, warnings) = registry::config::parse_mesh("mesh", text).unwrap();
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].message.starts_with("5 fields have no effect"), "{warnings:?}");
    assert!(mesh.default_config.unwrap().proxy_headers.is_some());
    let errors = registry::config::parse_mesh("mesh", "accesLogFile: a\nproxyListenPort: x\n").unwrap_err();
    assert!(errors[0].message.contains("did you mean accessLogFile?") && errors.len() == 2, "{errors:?}");
}

#[test]
fn unsupported_names_in_tls_settings_cause_a_warning() {
    let text = "meshMTLS: {ecdhCurves: [P-224], cipherSuites: [AES128-SHA]}\n";
    let (mesh, _, warnings) = registry::config::parse_mesh("mesh", text).unwrap();
    assert!(
        warnings[0].message.contains("meshMTLS.ecdhCurves[0] (line 1): proxies support X25519"),
        "{warnings:?}"
    );
    assert!(warnings[0].message.contains("meshMTLS.cipherSuites[0]"), "{warnings:?}");
    let tls = mesh.mesh_mtls.unwrap();
    assert!(tls.curves().is_empty() && tls.suites().is_empty());
}
