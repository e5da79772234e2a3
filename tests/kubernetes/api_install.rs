//! Charts and the commands of `istioctl` that install them, with Helm and an API server.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::kubernetes::{Admin, ApiServer, until};
use tests::workload::free_port;
use tests::{peers, program, text};

const HUB: &str = "global.hub=localhost";
const INJECTORS: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Chart, namespace and values. Together they take every branch of the templates.
const VARIANTS: [(&str, &str, &str); 4] = [
    ("istiod", "istio-system", "global: {hub: localhost}"),
    (
        "istiod",
        "mesh",
        r#"
revision: "1-2"
revisionTags: [default, stable]
global:
  hub: localhost/mesh
  tag: "1.2"
  imagePullPolicy: Always
  imagePullSecrets: [pull]
  logAsJson: true
  network: east
  priorityClassName: high
  proxy: {excludeInboundPorts: "81,82", resources: {limits: null}}
meshConfig: {trustDomain: example.com, accessLogFile: /dev/stdout, defaultConfig: {concurrency: 2}}
sidecarInjectorWebhook:
  enableNamespacesByDefault: true
  neverInjectSelector: [{matchLabels: {batch: "yes"}}]
  templates:
    extra: |
      metadata:
        labels: {name: "<{{ .ObjectMeta.Name }}>"}
cni: {enabled: true, podAnnotations: {a: b}}
pilot:
  replicaCount: 5
  image: localhost/other:1
  persistence: {storageClassName: fast}
  settings: {push: {workers: 2}, log: {level: debug}}
  env: {A: 1}
  volumes: [{name: extra, emptyDir: {}}]
  volumeMounts: [{name: extra, mountPath: /extra}]
  podLabels: {team: mesh}
  podAnnotations: {prometheus.io/scrape: "false"}
  nodeSelector: {pool: system}
  tolerations: [{operator: Exists}]
  affinity: {nodeAffinity: {}}
  topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule}]
  serviceType: NodePort
  serviceAnnotations: {a: b}
  serviceAccountAnnotations: {a: b}
"#,
    ),
    (
        "istiod-remote",
        "remote",
        "{profile: remote, revision: a, meshConfig: {accessLogFile: /dev/stdout},
          global: {hub: localhost, remotePilotAddress: 192.0.2.1, configCluster: true, multiCluster: {clusterName: west}}}",
    ),
    (
        "istiod-remote",
        "remote",
        "{profile: remote, revision: b, istiodRemote: {injectionPath: /inject},
          global: {hub: localhost, remotePilotAddress: istiod.example.com, multiCluster: {clusterName: west}}}",
    ),
];

fn helm(args: &[&str]) -> Result<String> {
    let charts = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/helm");
    let mut helm = Command::new(peers::find("kubernetes/helm")?);
    let output = helm.current_dir(charts).env("KUBECONFIG", "/dev/null").args(args).output()?;
    let out = String::from_utf8(output.stdout)?;
    ensure!(output.status.success(), "helm {args:?}: {}{out}", String::from_utf8_lossy(&output.stderr));
    Ok(out)
}

fn istioctl(args: &[&str]) -> Result<String> {
    let (code, out, err) = program::run("istioctl", &[], args)?;
    ensure!(code == 0, "{err}");
    Ok(out)
}

/// Returns the objects of a manifest by kind and name. YAML inside ConfigMaps is parsed, since its layout differs.
fn objects(manifest: &str) -> Result<BTreeMap<String, Value>> {
    let options = serde_saphyr::options! { budget: None };
    let documents: Vec<Value> = serde_saphyr::from_str_multiple_with_options(manifest, options)?;
    let mut objects = BTreeMap::new();
    for mut object in documents.into_iter().filter(Value::is_object) {
        for value in
            object.get_mut("data").and_then(Value::as_object_mut).into_iter().flat_map(|d| d.values_mut())
        {
            *value = serde_saphyr::from_str(text(value, ""))?;
        }
        objects.insert(format!("{} {}", text(&object, "/kind"), text(&object, "/metadata/name")), object);
    }
    Ok(objects)
}

/// Runs a command that changes the cluster, and returns `ACTION KIND NAME` for each object that it changes.
async fn changes(server: &Admin, args: &[&str]) -> Result<Vec<String>> {
    let report: Vec<Value> =
        serde_json::from_str(&server.istioctl_ok(&[args, &["-y", "-o", "json"]].concat()).await?)?;
    let line = |change: &Value| ["/action", "/kind", "/name"].map(|pointer| text(change, pointer)).join(" ");
    Ok(report.iter().map(line).filter(|line| !line.starts_with("unchanged")).collect())
}

async fn install(server: &Admin, args: &[&str]) -> Result<Vec<String>> {
    changes(server, &[&["install", "--timeout", "0s", "--set", HUB], args].concat()).await
}

fn assert_fails<T: std::fmt::Debug>(result: Result<T>, expected: &str) {
    let message = result.map_or_else(|error| format!("{error:#}"), |value| format!("no error: {value:?}"));
    assert!(message.contains(expected), "expected `{expected}` in: {message}");
}

#[tokio::test]
async fn charts_pass_lint_and_render_as_in_istioctl_what_the_api_server_accepts() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let server = ApiServer::start(folder.path()).await?;
    let file = folder.path().join("values.yaml").display().to_string();
    for (chart, namespace, values) in VARIANTS {
        std::fs::write(&file, values)?;
        helm(&["lint", "--strict", chart, "-n", namespace, "-f", &file])?;
        let expected =
            objects(&helm(&["template", "mesh", chart, "--include-crds", "-n", namespace, "-f", &file])?)?;
        let generated = objects(&istioctl(&["manifest", "generate", "-i", namespace, "-f", &file])?)?;
        assert_eq!(generated.keys().collect::<Vec<_>>(), expected.keys().collect::<Vec<_>>());
        for (name, object) in &generated {
            assert_eq!(Some(object), expected.get(name), "{chart}: {name}");
        }
        // The tag `default` overlaps with the first variant.
        let args = ["install", "--timeout", "0s", "--force", "-i", namespace, "-f", &file];
        let created = changes(&server, &args).await?;
        let definitions = |name: &&String| name.starts_with("CustomResourceDefinition");
        for name in generated.keys().filter(|name| !definitions(name)) {
            assert!(created.contains(&format!("create {name}")), "{name} is not in {created:?}");
        }
        assert_eq!(changes(&server, &args).await?, [""; 0], "a second installation changes nothing");
    }
    Ok(())
}

#[test]
fn charts_have_the_version_of_the_programs() -> Result<()> {
    let version = env!("CARGO_PKG_VERSION");
    for chart in ["istiod", "istiod-remote"] {
        let metadata: Value = serde_saphyr::from_str(&helm(&["show", "chart", chart])?)?;
        let values: Value = serde_saphyr::from_str(&helm(&["show", "values", chart])?)?;
        let found =
            [text(&metadata, "/version"), text(&metadata, "/appVersion"), text(&values, "/global/tag")];
        assert_eq!(found, [version; 3], "{chart}");
    }
    Ok(())
}

#[test]
fn values_come_from_an_istio_operator_and_from_flags() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let operator = "
apiVersion: install.istio.io/v1alpha1
kind: IstioOperator
spec:
  hub: localhost/a
  revision: old
  components: {cni: {enabled: true}, pilot: {k8s: {replicaCount: 5}}}
  values: {global: {network: east}}";
    std::fs::write(&file, operator)?;
    let path = file.path().display().to_string();
    let cases = [
        ("", "/global/hub", json!("localhost/a")),
        ("", "/revision", json!("new")),
        ("", "/cni/enabled", json!(true)),
        ("", "/pilot/replicaCount", json!(5)),
        ("", "/global/network", json!("east")),
        ("tag=1.20", "/global/tag", json!("1.20")),
        (
            "values.global.proxy.excludeInboundPorts=81,82",
            "/global/proxy/excludeInboundPorts",
            json!("81,82"),
        ),
        ("revisionTags={a,1}", "/revisionTags", json!(["a", "1"])),
        ("pilot.tolerations[0].operator=Exists", "/pilot/tolerations", json!([{"operator": "Exists"}])),
        (r"pilot.podLabels.a\.b=true", "/pilot/podLabels", json!({"a.b": "true"})),
        ("meshConfig.enableAutoMtls=false", "/meshConfig", json!({"enableAutoMtls": false})),
        ("cni.resources.requests=null", "/cni/resources", json!({})),
    ];
    let mut args = vec!["manifest", "values", "-o", "json", "-f", &path, "--revision", "new"];
    args.extend(cases.iter().filter(|(set, ..)| !set.is_empty()).flat_map(|(set, ..)| ["--set", set]));
    let values: Value = serde_json::from_str(&istioctl(&args)?)?;
    for (set, pointer, expected) in &cases {
        assert_eq!(values.pointer(pointer), Some(expected), "{set}");
    }
    Ok(())
}

#[test]
fn a_wrong_value_is_refused_with_its_path_and_the_fix() {
    let cases = [
        ("global.hub=", "error: global.hub is required"),
        ("global.hubs=a", "global.hubs: unknown value; known here: hub, tag"),
        ("pilot.replicaCount=2", "pilot.replicaCount: expected one of 1, 3, 5, found 2"),
        ("cni.enabled=yes", "cni.enabled: expected true or false"),
        ("revision=1.2", "revision: expected a string that matches"),
        ("profile=ambient", "profile: expected one of"),
        ("profile=remote", "global.multiCluster.clusterName is required"),
        ("global.remotePilotAddress=192.0.2.1", "--set profile=remote"),
        ("meshConfig.accessLogFiles=a", "accessLogFiles"),
        ("pilot.settings.push.workers=many", "push.workers"),
        ("pilot.tolerations[1].key=a", "in their order"),
        ("global.hub.a=b", "already set"),
        ("cni", "write PATH=VALUE"),
    ];
    for (set, expected) in cases {
        assert_fails(istioctl(&["manifest", "generate", "--set", HUB, "--set", set]), expected);
    }
    assert_fails(helm(&["template", "mesh", "istiod"]), "global.hub is required");
    assert_fails(helm(&["template", "mesh", "istiod", "--set", HUB, "--set", "global.hubs=a"]), "hubs");
}

#[tokio::test]
async fn installations_prune_and_remove_only_their_own_objects() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let server = ApiServer::start(folder.path()).await?;
    let foreign = "sidecars.networking.istio.io";
    let definition = json!({
        "metadata": {"name": foreign, "labels": {"app.kubernetes.io/part-of": "istio"}},
        "spec": {
            "group": "networking.istio.io", "scope": "Namespaced", "names": {"kind": "Sidecar", "plural": "sidecars"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    });
    let spec = server.create(DEFINITIONS, &definition).await?.get("spec").cloned();

    assert!(install(&server, &["--dry-run"]).await?.contains(&"create StatefulSet istiod".to_owned()));
    assert_eq!(server.find("/api/v1/namespaces/istio-system").await?, None);
    let first = install(&server, &["--set", "cni.enabled=true"]).await?;
    assert!(first.contains(&format!("keep CustomResourceDefinition {foreign}")), "{first:?}");
    install(&server, &["--revision", "canary"]).await?;

    // Each of these is refused before anything changes.
    assert_fails(
        install(&server, &["-r", "b", "--set", "revisionTags={default}"]).await,
        "injects the same pods",
    );
    assert_fails(
        install(&server, &["-i", "other"]).await,
        "belongs to revision default in namespace istio-system",
    );
    assert_fails(
        install(&server, &["--set", "pilot.persistence.size=3Gi"]).await,
        "pilot.persistence cannot change",
    );
    server
        .create("/api/v1/namespaces/istio-system/configmaps", &json!({"metadata": {"name": "istio-1-30"}}))
        .await?;
    let (code, out, _) = server.istioctl(&["x", "precheck", "-r", "1-30"]).await?;
    assert!(code == 1 && out.contains("ConfigMap istio-1-30 belongs to another installation"), "{out}");
    assert_fails(server.istioctl_ok(&["uninstall"]).await, "--skip-confirmation");

    let pruned = install(&server, &[]).await?;
    let deleted: Vec<_> = pruned.iter().filter_map(|line| line.strip_prefix("delete ")).collect();
    let node_agent = [
        "DaemonSet istio-cni-node",
        "ClusterRoleBinding istio-cni",
        "ClusterRole istio-cni",
        "ServiceAccount istio-cni",
    ];
    assert_eq!(deleted, node_agent);
    // Without controllers no pod ever starts.
    let waiting = server.istioctl_ok(&["install", "--set", HUB, "--timeout", "1s"]).await;
    assert_fails(waiting, "StatefulSet istiod is not ready after 1s");

    let removed = changes(&server, &["uninstall", "--revision", "canary", "--purge"]).await?;
    assert!(removed.len() > 10 && removed.iter().all(|line| line.contains("-canary")), "{removed:?}");
    assert!(server.find(&format!("{INJECTORS}/istio-sidecar-injector")).await?.is_some());
    changes(&server, &["uninstall", "--purge"]).await?;
    let left = server.wait_for(DEFINITIONS, |list| list.pointer("/items/1").is_none()).await?;
    assert_eq!(left.pointer("/items/0/spec").cloned(), spec);
    assert_eq!(server.get(INJECTORS).await?.get("items"), Some(&json!([])));
    assert!(server.find("/api/v1/namespaces/istio-system/configmaps/istio-1-30").await?.is_some());
    Ok(())
}

/// Returns the revision whose webhook the API server calls for a pod, or the empty string.
async fn injector_of(server: &Admin, namespace: &str, labels: &Value) -> Result<String> {
    let pod = json!({"metadata": {"name": "a", "labels": labels}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let Err(error) = server.create(&format!("/api/v1/namespaces/{namespace}/pods?dryRun=All"), &pod).await
    else {
        return Ok(String::new());
    };
    let error = format!("{error:#}");
    let path = error.split_once("/inject-").with_context(|| error.clone())?.1;
    Ok(path.chars().take_while(char::is_ascii_lowercase).collect())
}

#[tokio::test]
async fn webhooks_follow_the_precedence_of_labels_and_match_no_other_pods() -> Result<()> {
    const ENABLED: &str = "istio-injection";
    const REVISION: &str = "istio.io/rev";
    const INJECT: &str = "sidecar.istio.io/inject";
    let folder = tempfile::tempdir()?;
    let server = ApiServer::start(folder.path()).await?;
    // Nothing listens there, so a pod that matches is refused with the URL.
    let port = free_port()?;
    let install = async |revision: &str, value: &str| {
        let url = format!("istiodRemote.injectionURL=https://127.0.0.1:{port}/inject-{revision}");
        let values = [
            "profile=remote",
            "global.remotePilotAddress=localhost",
            "global.multiCluster.clusterName=a",
            &url,
            value,
        ];
        let sets: Vec<_> = values.into_iter().flat_map(|value| ["--set", value]).collect();
        install(&server, &[&["--revision", revision], sets.as_slice()].concat()).await
    };
    let expect = async |namespace: &str, labels: Value, revision: &str| {
        let called = || async {
            let called = injector_of(&server, namespace, &labels).await?;
            ensure!(called == revision, "the webhook of `{called}` is called");
            Ok(())
        };
        until(&format!("`{revision}` injects {labels} in {namespace}"), called).await
    };
    install("default", "revisionTags={}").await?;
    install("canary", "revisionTags={stable}").await?;
    expect("default", json!({REVISION: "stable"}), "canary").await?;

    let cases = [
        (json!({}), json!({}), ""),
        (json!({}), json!({INJECT: "true"}), "default"),
        (json!({}), json!({REVISION: "canary"}), "canary"),
        (json!({}), json!({REVISION: "canary", INJECT: "true"}), "canary"),
        (json!({}), json!({REVISION: "canary", INJECT: "false"}), ""),
        (json!({}), json!({REVISION: "other", INJECT: "true"}), ""),
        (json!({ENABLED: "enabled"}), json!({}), "default"),
        (json!({ENABLED: "enabled"}), json!({INJECT: "false"}), ""),
        (json!({ENABLED: "enabled", REVISION: "canary"}), json!({REVISION: "canary"}), "default"),
        (json!({ENABLED: "disabled", REVISION: "canary"}), json!({INJECT: "true"}), ""),
        (json!({REVISION: "default"}), json!({REVISION: "canary"}), "default"),
        (json!({REVISION: "stable"}), json!({}), "canary"),
        (json!({REVISION: "canary"}), json!({INJECT: "false"}), ""),
        (json!({REVISION: "other"}), json!({INJECT: "true"}), ""),
    ];
    for (index, (namespace, pod, revision)) in cases.into_iter().enumerate() {
        let name = format!("case-{index}");
        server
            .create("/api/v1/namespaces", &json!({"metadata": {"name": name, "labels": namespace}}))
            .await?;
        assert_eq!(injector_of(&server, &name, &pod).await?, revision, "namespace {namespace}, pod {pod}");
    }

    install("default", "sidecarInjectorWebhook.enableNamespacesByDefault=true").await?;
    expect("default", json!({}), "default").await?;
    for namespace in ["kube-system", "istio-system"] {
        assert_eq!(injector_of(&server, namespace, &json!({})).await?, "", "{namespace}");
    }
    Ok(())
}
