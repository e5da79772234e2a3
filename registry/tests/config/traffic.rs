//! Warnings about services, routes and listeners that have no effect, or another one than expected.

use registry::config::parse;

use crate::across_objects::check_set;
use crate::{check_warning, object};

#[test]
fn kinds_without_effect_cause_a_warning() {
    let check = |kind: &str, spec: &str| {
        let text = format!("apiVersion: {kind}\nmetadata: {{name: a}}\nspec:\n  {spec}\n");
        check_warning(&text, "w.yaml:5:3: spec: has no effect in this mesh");
    };
    let patch = "configPatches: [{applyTo: CLUSTER, patch: {operation: MERGE, value: {lb_policy: RANDOM}}}]";
    check("networking.istio.io/v1alpha3\nkind: EnvoyFilter", patch);
    check("extensions.istio.io/v1alpha1\nkind: WasmPlugin", "url: oci://a/b");
    check("extensions.istio.io/v1alpha1\nkind: TrafficExtension", "lua: {inlineCode: 'function x() end'}");
}

#[test]
fn access_log_filters_and_providers_without_effect_cause_a_warning() {
    let telemetry = |logging: &str| {
        format!(
            "apiVersion: telemetry.istio.io/v1\nkind: Telemetry\nmetadata: {{name: a}}\nspec:\n  accessLogging: [{logging}]\n"
        )
    };
    check_warning(
        &telemetry("{filter: {expression: 'xds.cluster_name == \"a\"'}}"),
        "w.yaml:5:41: spec.accessLogging[0].filter.expression: has no effect on istio-proxy, which logs every request: \
         xds.cluster_name is not supported",
    );
    let (_, warnings) = parse("w.yaml", &telemetry("{filter: {expression: response.code >= 400}}")).unwrap();
    assert_eq!(warnings, []);
    let mesh = "---\napiVersion: mesh.istio.io/v1alpha1\nkind: MeshConfig\nmetadata: {name: mesh}\n\
                spec: {extensionProviders: [{name: otel, envoyOtelAls: {service: a.b, port: 1}}]}\n";
    check_set(
        &format!("{}{mesh}", telemetry("{providers: [{name: otel}]}")),
        &[
            "warning: Telemetry/default/a: spec.accessLogging[0].providers[0].name: has no effect in this mesh: access logs",
        ],
    );
}

#[test]
fn routes_of_gateways_cause_a_warning() {
    let head = "apiVersion: networking.istio.io/v1\nmetadata: {name: a}\n";
    let route = "http: [{route: [{destination: {host: a}}]}]";
    check_warning(
        &format!(
            "{head}kind: VirtualService\nspec: {{hosts: [a.example.com], gateways: [mesh, gw], {route}}}\n"
        ),
        "w.yaml:4:49: spec.gateways[1]: has no effect in this mesh: gateways are not supported yet",
    );
    let server = "{port: {number: 80, name: http, protocol: HTTP}, hosts: [a.example.com]}";
    check_warning(
        &format!("{head}kind: Gateway\nspec: {{selector: {{istio: gw}}, servers: [{server}]}}\n"),
        "w.yaml:4:7: spec: has no effect in this mesh: gateways are not supported yet",
    );
}

#[test]
fn warnings_of_istio_are_warnings_here() {
    let head = "apiVersion: networking.istio.io/v1\nmetadata: {name: a}\n";
    let vs = |spec: &str| format!("{head}kind: VirtualService\nspec:\n  hosts: [a]\n  http:\n{spec}");
    check_warning(
        &vs("  - route: [{destination: {host: a}}]\n  - route: [{destination: {host: b}}]\n"),
        "w.yaml:8:5: spec.http[1]: is never reached: http[0] matches every request",
    );
    check_warning(
        &vs("  - mirrorPercent: 5\n    mirror: {host: b}\n    route: [{destination: {host: a}}]\n"),
        "w.yaml:7:5: spec.http[0].mirrorPercent: is deprecated; use mirrorPercentage",
    );
    check_warning(
        &format!(
            "{head}kind: DestinationRule\nspec: {{host: a, trafficPolicy: {{tls: {{mode: SIMPLE, credentialName: c}}}}}}\n"
        ),
        "w.yaml:4:69: spec.trafficPolicy.tls.credentialName: has an effect on gateways only",
    );
    check_warning(
        &format!(
            "{head}kind: Sidecar\nspec: {{ingress: [{{port: {{number: 1, protocol: TCP, name: a}}, tls: {{mode: SIMPLE, privateKey: k, serverCertificate: c}}}}]}}\n"
        ),
        "w.yaml:4:67: spec.ingress[0].tls: has no effect",
    );
    check_warning(
        &format!(
            "{head}kind: ServiceEntry\nspec: {{hosts: [db.example.com], ports: [{{number: 5432, name: tcp}}], resolution: DNS}}\n"
        ),
        "w.yaml:4:41: spec.ports[0]: without addresses, connections",
    );
    let policy = |policy: &str| {
        format!("{head}kind: DestinationRule\nspec: {{host: a, trafficPolicy: {{{policy}}}}}\n")
    };
    check_warning(
        &policy("retryBudget: {budgetInterval: 1s}"),
        "w.yaml:4:63: spec.trafficPolicy.retryBudget.budgetInterval: has an effect on Envoy only",
    );
    check_warning(
        &policy("tls: {mode: ISTIO_MUTUAL, caCrl: /crl.pem}"),
        "w.yaml:4:66: spec.trafficPolicy.tls.caCrl: has an effect with the modes SIMPLE and MUTUAL only",
    );
    check_warning(
        &policy(
            "loadBalancer: {localityLbSetting: {failoverPriority: [a], distribute: [{from: us, to: {us: 100}}]}}",
        ),
        "w.yaml:4:86: spec.trafficPolicy.loadBalancer.localityLbSetting.failoverPriority: has no effect together with distribute",
    );
    let twice = format!(
        "{head}kind: DestinationRule\nspec: {{host: a}}\n---\n{head}kind: DestinationRule\nspec: {{host: b}}\n"
    );
    check_warning(&twice, "w.yaml:6:1: metadata.name: DestinationRule/default/a is defined twice");
}

#[test]
fn fields_without_effect_on_sidecars_cause_a_warning() {
    let warnings_of = |kind: &str, spec: &str| {
        let text = object(kind, "shop", "a", spec);
        let text = match kind {
            "MeshConfig" => text.replace("networking.istio.io/v1", "mesh.istio.io/v1alpha1"),
            _ => text,
        };
        let (_, warnings) = parse("w", &text).unwrap();
        warnings.iter().map(|warning| format!("{}: {}", warning.path, warning.message)).collect::<Vec<_>>()
    };
    let check = |kind: &str, spec: &str, expected: &str| {
        let warnings = warnings_of(kind, spec);
        assert!(
            matches!(warnings.as_slice(), [only] if only.starts_with(expected)),
            "{warnings:#?}\n{expected}"
        );
    };
    let http = |fields: &str, expected: &str| {
        let spec = format!("{{hosts: [a], http: [{{{fields}}}]}}");
        check("VirtualService", &spec, &format!("spec.http[0].{expected}"));
    };
    let to_a = "route: [{destination: {host: a}}]";
    http("redirect: {uri: /}, retries: {attempts: 1}", "retries: has no effect");
    http("directResponse: {status: 200}, timeout: 1s", "timeout: has no effect");
    http("directResponse: {status: 200}, delegate: {name: b}", "directResponse: answers all requests");
    http(&format!("match: [{{gateways: [mesh, edge/b]}}], {to_a}"), "match[0].gateways[1]: has no effect");
    http(
        &format!("match: [{{uri: {{exact: /}}, statPrefix: b}}], {to_a}"),
        "match[0].statPrefix: has no effect",
    );
    let claim = "'@request.auth.claims.group': {exact: b}";
    http(
        &format!("match: [{{headers: {{{claim}}}}}], {to_a}"),
        "match[0].headers[\"@request.auth.claims.group\"]: never",
    );
    http(
        &format!("match: [{{withoutHeaders: {{{claim}}}}}], {to_a}"),
        "match[0].withoutHeaders[\"@request.auth.claims.group\"]: has no effect",
    );
    let delay = "fault: {delay: {exponentialDelay: 1s, percentage: {value: 5}}}";
    http(&format!("{delay}, {to_a}"), "fault.delay.exponentialDelay: has no effect");
    http(
        &format!("headers: {{response: {{set: {{host: b}}}}}}, {to_a}"),
        "headers.response.set.host: has no effect",
    );
    http(
        &format!("headers: {{request: {{remove: [host]}}}}, {to_a}"),
        "headers.request.remove[0]: has no effect",
    );
    let gateway = format!("{{hosts: [a.b], gateways: [edge], http: [{{{to_a}}}]}}");
    check("VirtualService", &gateway, "spec.gateways[0]: has no effect");
    let policy = "{outboundTrafficPolicy: {mode: ALLOW_ANY_DYNAMIC_DNS}}";
    check("Sidecar", policy, "spec.outboundTrafficPolicy.mode: is the same as ALLOW_ANY");
    check("Sidecar", "{egress: [{hosts: ['./*', '~/*']}]}", "spec.egress[0].hosts[1]: has no effect");
    let retries = |fields: &str| format!("{{defaultInboundHttpRetryPolicy: {{attempts: 1, {fields}}}}}");
    let path = "spec.defaultInboundHttpRetryPolicy";
    check("MeshConfig", &retries("perTryTimeout: 1s"), &format!("{path}.perTryTimeout: has no effect"));
    check("MeshConfig", &retries("retryOn: 5xx"), &format!("{path}.retryOn: 5xx repeats requests"));
}

#[test]
fn settings_of_services_and_workloads_without_effect_cause_a_warning() {
    let head = "apiVersion: networking.istio.io/v1\nmetadata: {name: a}\n";
    let check = |kind: &str, spec: &str, expected: &str| {
        check_warning(&format!("{head}kind: {kind}\nspec:\n  {spec}\n"), &format!("w.yaml:{expected}"));
    };
    let entry = |fields: &str| format!("{{hosts: [a.b], {fields}}}");
    let port = "ports: [{number: 80, name: http, protocol: HTTP}]";
    check("ServiceEntry", "hosts: [a.b, A.b]", "5:16: spec.hosts[1]: is a duplicate");
    check("ServiceEntry", &entry("resolution: NONE"), "5:3: spec.ports: is empty");
    check(
        "ServiceEntry",
        &entry(&format!("{port}, resolution: STATIC")),
        "5:3: spec.endpoints: is empty: requests fail with 503",
    );
    check(
        "ServiceEntry",
        &format!("{{hosts: ['*.a.b'], resolution: DYNAMIC_DNS, {port}}}"),
        "5:34: spec.resolution: has the effect of NONE",
    );
    check(
        "ServiceEntry",
        &entry("workloadSelector: {labels: {app: a}}, resolution: NONE"),
        "5:36: spec.workloadSelector: has no effect with this resolution",
    );
    check(
        "WorkloadEntry",
        "{address: 10.0.0.1, network: vm}",
        "5:32: spec.network: the mesh has no gateways",
    );
    check("WorkloadEntry", "{network: vm}", "5:3: spec.address: is empty: no proxy can call this workload");
    check(
        "WorkloadEntry",
        "{address: 'unix:///a.sock', ports: {http: 80}}",
        "5:13: spec.address: is a Unix socket, which has no ports",
    );
    check("WorkloadGroup", "template: {address: 10.0.0.1}", "5:23: spec.template.address: has no effect");
    check(
        "WorkloadGroup",
        "template: {network: vm}",
        "5:23: spec.template.network: the mesh has no gateways",
    );
}

#[test]
fn routes_after_one_for_every_path_are_reported() {
    let route = |prefix: &str| {
        let first =
            format!("{{match: [{{uri: {{prefix: '{prefix}'}}}}], route: [{{destination: {{host: a}}}}]}}");
        let routes = format!("{{hosts: [a], http: [{first}, {{route: [{{destination: {{host: b}}}}]}}]}}");
        parse("w.yaml", &object("VirtualService", "shop", "a", &routes)).unwrap().1
    };
    for every_path in ["", "/"] {
        let [only] = route(every_path).try_into().unwrap();
        assert_eq!(only.path, "spec.http[1]");
        assert!(only.message.starts_with("is never reached: http[0]"), "{only}");
    }
    assert_eq!(route("/a"), []);
}
