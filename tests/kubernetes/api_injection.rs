//! Injection through a real API server, with the webhook configurations of the chart.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, ensure};
use kube::client::Body;
use serde_json::{Value, json};
use tests::kubernetes::{ApiServer, until};
use tests::program::{Program, program_path};
use tests::workload::{free_block, own_address};
use tests::{http, text};

const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1";

/// Labels of a namespace or a pod.
type Labels = &'static [(&'static str, &'static str)];

const ENABLED: (&str, &str) = ("istio-injection", "enabled");
const DISABLED: (&str, &str) = ("istio-injection", "disabled");
const DEFAULT: (&str, &str) = ("istio.io/rev", "default");
const BLUE: (&str, &str) = ("istio.io/rev", "blue");
const YES: (&str, &str) = ("sidecar.istio.io/inject", "true");
const NO: (&str, &str) = ("sidecar.istio.io/inject", "false");

/// Labels of the namespace and of the pod, and the revision that injects it.
const PRECEDENCE: [(Labels, Labels, &str); 13] = [
    (&[], &[], ""),
    (&[], &[YES], "default"),
    (&[], &[BLUE], "blue"),
    (&[], &[BLUE, YES], "blue"),
    (&[], &[BLUE, NO], ""),
    (&[ENABLED], &[], "default"),
    (&[ENABLED], &[NO], ""),
    (&[ENABLED], &[BLUE], "default"),
    (&[ENABLED, BLUE], &[], "default"),
    (&[DISABLED, BLUE], &[YES], ""),
    (&[BLUE], &[], "blue"),
    (&[BLUE], &[DEFAULT], "blue"),
    (&[("istio.io/rev", "other")], &[YES], ""),
];

/// Control plane of one revision outside the cluster.
struct Revision {
    program: Program,
    ip: Ipv4Addr,
}

impl Revision {
    /// Applies the revision's CRDs, ConfigMaps and webhook configurations, and starts its control plane.
    async fn start(server: &ApiServer, folder: &Path, name: &str) -> anyhow::Result<Self> {
        let ip = own_address(free_block()?);
        let revision = format!("revision={name}");
        let args = ["manifest", "generate", "--set", "global.hub=localhost", "--set", &revision];
        for mut object in serde_saphyr::from_multiple::<Value>(&server.istioctl_ok(&args).await?)? {
            let kind = text(&object, "/kind").to_owned();
            for webhook in object.get_mut("webhooks").and_then(Value::as_array_mut).into_iter().flatten() {
                let url = format!("https://{ip}:15017{}", text(webhook, "/clientConfig/service/path"));
                *webhook.get_mut("clientConfig").context("a client configuration")? = json!({"url": url});
            }
            // Each definition costs the API server time, and only these two are used.
            let used = ["Gateway", "ProxyConfig"].contains(&text(&object, "/spec/names/kind"));
            let definition = used && name == "default";
            if definition || kind == "ConfigMap" || kind.ends_with("WebhookConfiguration") {
                server.apply(&object.to_string()).await?;
            }
        }
        let settings = json!({
            "dataDir": folder.join(name),
            "xds": {"address": format!("{ip}:15012")},
            "admin": {"address": format!("{ip}:15080")},
            "metrics": {"address": format!("{ip}:15014")},
            "webhooks": {"address": format!("{ip}:15017")},
            "sources": {"kubernetes": [{"name": "east", "kubeconfig": server.kubeconfig, "revision": name}]},
        });
        let file = folder.join(format!("{name}.yaml"));
        std::fs::write(&file, settings.to_string())?;
        let args = ["run".to_owned(), "--config".to_owned(), file.display().to_string()];
        Ok(Self { program: Program::start(&program_path("istiod")?, folder, name, &args)?, ip })
    }

    async fn metric(&self, name: &str) -> anyhow::Result<f64> {
        let response = http::get(SocketAddr::from((self.ip, 15014)), "istiod", "/metrics", &[]).await?;
        Ok(tests::istiod::sum_metric(&response.text(), name, ""))
    }
}

async fn start(folder: &Path) -> anyhow::Result<ApiServer> {
    let server = ApiServer::start(folder).await?;
    namespace(&server, "istio-system", &[]).await?;
    Ok(server)
}

async fn namespace(server: &ApiServer, name: &str, labels: Labels) -> anyhow::Result<()> {
    let metadata = json!({"name": name, "labels": labels.iter().copied().collect::<Value>()});
    server.create("/api/v1/namespaces", &json!({"metadata": metadata})).await.map(drop)
}

fn pod(mut metadata: Value) -> Value {
    if let Some(fields) = metadata.as_object_mut() {
        fields.insert("name".to_owned(), "a".into());
    }
    let container = json!({"name": "app", "image": "app:1", "readinessProbe": {"tcpSocket": {"port": 80}}});
    json!({"metadata": metadata, "spec": {"serviceAccountName": "default", "containers": [container]}})
}

/// Returns a pod as the API server would store it.
async fn admit(server: &ApiServer, namespace: &str, metadata: Value) -> anyhow::Result<Value> {
    server.create(&format!("/api/v1/namespaces/{namespace}/pods?dryRun=All"), &pod(metadata)).await
}

/// Sends JSON, and returns the response whatever its status is.
async fn post(client: &kube::Client, path: &str, body: &Value) -> anyhow::Result<::http::Response<Body>> {
    let request = ::http::Request::post(path).header("content-type", "application/json");
    Ok(client.send(request.body(Body::from(body.to_string().into_bytes()))?).await?)
}

/// Checks the answers to reviews that no API server of the mesh sends.
async fn check_direct_calls(ip: Ipv4Addr, root: &Path) -> anyhow::Result<()> {
    let mut config = kube::Config::new(format!("https://{ip}:15017").parse()?);
    let roots = ca::x509::certificates_from_pem(&std::fs::read(root)?)?;
    config.root_cert = Some(roots.iter().map(|root| root.to_vec()).collect());
    let client = kube::Client::try_from(config)?;
    let review = json!({"request": {"uid": "1", "operation": "CREATE", "namespace": "shop", "object": pod(json!({}))}});
    for (path, expected) in
        [("/inject/cluster/east", "JSONPatch"), ("/inject/cluster/west", "no credentials for")]
    {
        let answer = post(&client, path, &review).await?.into_body().collect_bytes().await?;
        ensure!(String::from_utf8_lossy(&answer).contains(expected), "{path}: {answer:?}");
    }
    ensure!(post(&client, "/inject", &json!([])).await?.status() == 422);
    ensure!(post(&client, "/inject", &json!("a".repeat(7 << 20))).await?.status() == 413);
    Ok(())
}

/// Returns the revision that injects the pod of a row of [`PRECEDENCE`]; empty if none does.
async fn injecting(server: &ApiServer, row: usize, labels: Labels) -> anyhow::Result<String> {
    let labels: Value = labels.iter().copied().collect();
    let pod = admit(server, &format!("row-{row}"), json!({"labels": labels})).await?;
    Ok(text(&pod, "/metadata/annotations/istio.io~1rev").to_owned())
}

/// Returns a variable of a native sidecar.
fn variable<'a>(pod: &'a Value, name: &str) -> &'a str {
    let variables = pod.pointer("/spec/initContainers/1/env").and_then(Value::as_array).into_iter().flatten();
    variables
        .filter(|variable| text(variable, "/name") == name)
        .map(|found| text(found, "/value"))
        .next()
        .unwrap_or("")
}

#[tokio::test]
async fn labels_select_the_revision_and_other_pods_do_not_need_the_control_plane() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let server = &start(folder.path()).await?;
    for (row, (labels, ..)) in PRECEDENCE.into_iter().enumerate() {
        namespace(server, &format!("row-{row}"), labels).await?;
    }
    let mut default = Revision::start(server, folder.path(), "default").await?;
    let mut blue = Revision::start(server, folder.path(), "blue").await?;
    // The revisions have different roots, so each call also shows that a revision writes only its own bundle.
    for (row, (_, labels, expected)) in PRECEDENCE.into_iter().enumerate() {
        let ready = until("a revision injects", || async {
            ensure!(expected.is_empty() || injecting(server, row, labels).await? == expected, "row {row}");
            Ok(())
        });
        ready.await.with_context(|| default.program.output())?;
    }
    for (row, (_, labels, expected)) in PRECEDENCE.into_iter().enumerate() {
        assert_eq!(injecting(server, row, labels).await?, expected, "row {row}");
    }

    default.program.kill()?;
    blue.program.kill()?;
    for (row, (_, labels, expected)) in PRECEDENCE.into_iter().enumerate() {
        let admitted = injecting(server, row, labels).await;
        assert_eq!(admitted.is_ok(), expected.is_empty(), "row {row}: {admitted:?}");
    }
    Ok(())
}

#[tokio::test]
async fn the_webhooks_follow_their_configuration() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let server = &start(folder.path()).await?;
    namespace(server, "shop", &[ENABLED]).await?;
    let istiod = Revision::start(server, folder.path(), "default").await?;
    let wait_for_variable = |name: &'static str, value: &'static str| {
        until(name, move || async move {
            let pod = admit(server, "shop", json!({})).await?;
            ensure!(variable(&pod, name) == value, "{pod}");
            Ok(pod)
        })
    };
    let pod =
        wait_for_variable("ISTIO_META_CLUSTER_ID", "east").await.with_context(|| istiod.program.output())?;
    assert_eq!(text(&pod, "/spec/containers/0/readinessProbe/httpGet/path"), "/app-health/app/readyz");

    let invalid = json!({"annotations": {"traffic.sidecar.istio.io/excludeOutboundIPRanges": "10.0.0.1"}});
    let refusal = format!("{:#}", admit(server, "shop", invalid).await.err().context("a refusal")?);
    assert!(refusal.contains("use 10.0.0.1/32"), "{refusal}");
    let ignored = self::pod(json!({"annotations": {"sidecar.istio.io/statsCompression": "gzip"}}));
    let response = post(&server.client, "/api/v1/namespaces/shop/pods?dryRun=All", &ignored).await?;
    let headers = format!("{:?}", response.headers());
    assert!(response.status() == 201 && headers.contains("statsCompression has no effect"), "{headers}");
    check_direct_calls(istiod.ip, &folder.path().join("default/root-cert.pem")).await?;
    assert!(istiod.metric("sidecar_injection_failure_total").await? >= 1.0);
    assert!(istiod.metric("sidecar_injection_success_total").await? >= 1.0);

    let validator = format!("{WEBHOOKS}/validatingwebhookconfigurations/istio-validator");
    server.wait_for(&validator, |found| text(found, "/webhooks/1/failurePolicy") == "Fail").await?;

    // A deployment tool writes the configuration again, without the bundle.
    let injector = format!("{WEBHOOKS}/mutatingwebhookconfigurations/istio-sidecar-injector");
    let mut webhooks = server.get(&injector).await?.get("webhooks").cloned().context("webhooks")?;
    let bundle = webhooks.pointer_mut("/0/clientConfig/caBundle").context("a bundle")?.take();
    server.patch(&injector, &json!({"webhooks": webhooks})).await?;
    server
        .wait_for(&injector, |found| found.pointer("/webhooks/0/clientConfig/caBundle") == Some(&bundle))
        .await?;

    let settings = "{apiVersion: networking.istio.io/v1beta1, kind: ProxyConfig, metadata: {name: all}, \
                    spec: {environmentVariables: {FROM: object}}}";
    server.apply_in("shop", settings).await?;
    wait_for_variable("FROM", "object").await?;

    let map = "/api/v1/namespaces/istio-system/configmaps/istio-sidecar-injector";
    let template =
        "spec: {containers: [{name: istio-proxy, env: [{name: TEAM, value: {{ .ObjectMeta.Namespace }}}]}]}";
    let config = json!({"defaultTemplates": ["sidecar", "team"], "templates": {"team": template}});
    server.patch(map, &json!({"data": {"config": config.to_string()}})).await?;
    wait_for_variable("TEAM", "shop").await?;
    server.patch(map, &json!({"data": {"config": "policy: sometimes"}})).await?;
    until("the mistake is logged", || async {
        ensure!(istiod.program.output().contains("policy: must be enabled or disabled"));
        Ok(())
    })
    .await?;
    assert_eq!(variable(&admit(server, "shop", json!({})).await?, "TEAM"), "shop");
    Ok(())
}

const MANIFEST: &str = r#"# Settings of the application.
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata:
      labels: {app: web}
      annotations: {sidecar.istio.io/statsCompression: "on"}
    spec:
      containers: [{name: web, image: "web:1", args: ["010", "1e3", "no", "y", "1_000", "null"]}]
      volumes: [{name: settings, configMap: {name: web, defaultMode: 0440}}]
"#;

#[tokio::test]
async fn kube_inject_gives_the_same_manifest_from_the_cluster_and_from_files() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let server = start(folder.path()).await?;
    let write = |name: &str, content: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, content).map(|()| path.display().to_string())
    };
    let manifest = write("web.yaml", MANIFEST)?;
    let (code, _, error) = server.istioctl(&["kube-inject", "-f", &manifest, "-r", "blue"]).await?;
    assert!(code == 1 && error.contains("has no injector of revision blue"), "{error}");

    let (values, mesh) = ("{revision: blue, global: {hub: localhost, tag: test}}", "proxyListenPort: 16001");
    for (name, data) in
        [("istio-sidecar-injector-blue", json!({"values": values})), ("istio-blue", json!({"mesh": mesh}))]
    {
        let map = json!({"metadata": {"name": name}, "data": data});
        server.create("/api/v1/namespaces/istio-system/configmaps", &map).await?;
    }
    let (code, injected, warnings) = server.istioctl(&["kube-inject", "-f", &manifest, "-r", "blue"]).await?;
    assert!(code == 0 && warnings.contains("web.yaml:6: Deployment/web: annotation"), "{warnings}");
    assert!(
        injected.starts_with("# Settings of the application.\n") && injected.contains("16001"),
        "{injected}"
    );

    let (values, mesh, again) =
        (write("values", values)?, write("mesh", mesh)?, write("again.yaml", &injected)?);
    for input in [&manifest, &again] {
        let args = ["kube-inject", "-f", input, "--valuesFile", &values, "--meshConfigFile", &mesh];
        let output = server.istioctl_ok(&args).await?;
        assert_eq!(
            serde_saphyr::from_multiple::<Value>(&output)?,
            serde_saphyr::from_multiple::<Value>(&injected)?
        );
    }

    // The API server reads the YAML itself, as kubectl would.
    let (_, deployment) = injected.split_once("---\n").context("two documents")?;
    let request =
        ::http::Request::post("/apis/apps/v1/namespaces/default/deployments?fieldValidation=Strict");
    let request = request.header("content-type", "application/yaml").body(deployment.as_bytes().to_vec())?;
    let stored: Value = server.client.request(request).await?;
    let pod = stored.pointer("/spec/template").context("a template")?;
    assert_eq!(variable(pod, "CA_ADDR"), "istiod-blue.istio-system.svc:15012");
    assert_eq!(pod.pointer("/spec/volumes/0/configMap/defaultMode"), Some(&json!(0o440)));
    assert_eq!(
        pod.pointer("/spec/containers/0/args"),
        Some(&json!(["010", "1e3", "no", "y", "1_000", "null"]))
    );

    let broken = write("broken.yaml", &format!("{MANIFEST}---\na: [\n"))?;
    let (code, output, error) =
        server.istioctl(&["kube-inject", "-f", &broken, "--valuesFile", &values]).await?;
    assert!(
        code == 1 && output.is_empty() && error.contains("broken.yaml: ") && error.contains("line 19"),
        "{error}"
    );
    Ok(())
}
