//! Istio's custom resources with a real API server: definitions, copies in the mesh, status and validation.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use registry::config::{Kind, parse_value, yaml};
use serde_json::{Value, json};
use tests::istiod::Istiod;
use tests::kubernetes::{ApiServer, until};
use tests::program::{Program, program_path};
use tests::text;
use tests::workload::{Workload, WorkloadSpec, free_block, own_address};

const CRDS: &str = include_str!("../../packaging/helm/crds/crds.yaml");
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const RULES: &str = "/apis/networking.istio.io/v1/namespaces/default/destinationrules";

/// Values at the edge of what `istioctl apply` accepts.
const UNUSUAL: &str = r#"
apiVersion: networking.istio.io/v1alpha3
kind: VirtualService
metadata: {name: unusual}
spec:
  hosts: [web]
  http:
    - match: [{headers: {x-present: null}}]
      mirror: {host: web}
      mirror_percent: 10
      route: [{destination: {host: web}}]
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {name: unusual}
spec: {jwtRules: [{issuer: a, jwks_uri: "https://issuer.example/keys"}]}
"#;

/// Definition like that of an old release of Istio, without the version `v1`.
const OLD_DEFINITION: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sidecars.networking.istio.io}
spec:
  group: networking.istio.io
  scope: Namespaced
  names: {kind: Sidecar, plural: sidecars}
  versions:
    - name: v1alpha3
      served: true
      storage: true
      subresources: {status: {}}
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
{apiVersion: networking.istio.io/v1alpha3, kind: Sidecar, metadata: {name: old}, spec: {egress: [{hosts: [./*]}]}}
";

fn rule(name: &str, host: &str) -> String {
    let (version, spec) = ("networking.istio.io/v1", json!({"host": host}));
    json!({"apiVersion": version, "kind": "DestinationRule", "metadata": {"name": name}, "spec": spec})
        .to_string()
}

fn namespace(name: &str) -> String {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}).to_string()
}

async fn define_all(server: &ApiServer) -> anyhow::Result<()> {
    for definition in CRDS.split("---\n") {
        server.apply(definition).await?;
    }
    Ok(())
}

async fn start_istiod(folder: &Path, kubeconfig: &Path) -> anyhow::Result<Istiod> {
    let sources = folder.join("sources.yaml");
    let cluster = json!({"name": "east", "kubeconfig": kubeconfig});
    std::fs::write(&sources, json!({"sources": {"kubernetes": [cluster]}}).to_string())?;
    Istiod::start(folder, &["--sources", &sources.display().to_string()]).await
}

/// Waits until the mesh has exactly these objects of a kind, as `name` or `name=host` separated by spaces.
async fn wait_for_objects(istiod: &Istiod, kind: &str, expected: &str) -> anyhow::Result<()> {
    until(&format!("{kind} are {expected}"), || async {
        let describe = |object: &Value| match text(object, "/spec/host") {
            "" => text(object, "/metadata/name").to_owned(),
            host => format!("{}={host}", text(object, "/metadata/name")),
        };
        let found: Vec<String> =
            istiod.rows(&format!("/config/{kind}")).await?.iter().map(describe).collect();
        ensure!(found.join(" ") == expected, "found {found:?}");
        Ok(())
    })
    .await
}

/// Waits until the log reports something about the cluster.
async fn wait_for_log(istiod: &Istiod, part: &str) -> anyhow::Result<()> {
    until(part, || async { istiod.log().contains(part).then_some(()).context("not in the log") }).await
}

/// Waits until the conditions of a resource have these reasons for its current generation.
async fn wait_for_reasons(server: &ApiServer, path: &str, reasons: &[&str]) -> anyhow::Result<Value> {
    let has_reasons = |object: &Value| {
        let conditions = object.pointer("/status/conditions").and_then(Value::as_array).into_iter().flatten();
        object.pointer("/status/observedGeneration") == object.pointer("/metadata/generation")
            && conditions.map(|condition| text(condition, "/reason")).eq(reasons.iter().copied())
    };
    server.wait_for(path, has_reasons).await
}

/// Returns the valid objects of the model's examples, except for mesh configurations.
fn examples() -> anyhow::Result<Vec<(Kind, Value)>> {
    let mut texts = vec![UNUSUAL.to_owned()];
    for folder in ["../registry/tests/config/good", "model/examples"] {
        for file in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder))? {
            texts.push(std::fs::read_to_string(file?.path())?);
        }
    }
    let documents = texts.iter().flat_map(|text| yaml::read(text).0);
    let parsed = documents.filter_map(|document| parse_value("default", "", &document.to_json()).ok());
    let objects = parsed.flat_map(|(objects, _)| objects).filter(|object| object.kind != Kind::MeshConfig);
    Ok(objects.map(|object| (object.kind, object.to_json())).collect())
}

/// Returns whether two values mean the same: `1.0` is `1`, and a field that is null is absent.
fn is_same(sent: &Value, stored: &Value) -> bool {
    match (sent, stored) {
        (Value::Number(a), Value::Number(b)) => a.as_f64() == b.as_f64(),
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            b.keys().all(|key| a.contains_key(key))
                && a.iter().all(|(key, a)| is_same(a, b.get(key).unwrap_or(&Value::Null)))
        }
        _ => sent == stored,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_example_passes_the_definitions_and_reaches_the_mesh_unchanged() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let server = ApiServer::start(&folder.path().join("api")).await?;
    define_all(&server).await?;
    let examples = examples()?;
    let kinds: BTreeSet<Kind> = examples.iter().map(|(kind, _)| *kind).collect();
    ensure!(kinds.len() == 15 && examples.len() > 100, "{} examples of {kinds:?}", examples.len());
    for name in
        examples.iter().map(|(_, object)| text(object, "/metadata/namespace")).collect::<BTreeSet<_>>()
    {
        server.apply(&namespace(name)).await?;
    }
    for kind in kinds {
        server.wait_for(&format!("/apis/{}/{}", kind.api_version(), kind.plural()), |_| true).await?;
    }
    let mut sent = Vec::new();
    for (index, (kind, mut object)) in examples.into_iter().enumerate() {
        let name = format!("example-{index}");
        *object.pointer_mut("/metadata/name").context("no name")? = json!(name);
        let (version, namespace) = (text(&object, "/apiVersion"), text(&object, "/metadata/namespace"));
        let path = format!("/apis/{version}/namespaces/{namespace}/{}?fieldValidation=Strict", kind.plural());
        let stored = server.create(&path, &object).await.with_context(|| object.to_string())?;
        sent.push((format!("/config/{kind}/{namespace}/{name}"), object, stored));
    }
    // Examples name hosts of token issuers, from which a control plane would fetch keys.
    let fetches_keys = |object: &Value| {
        let mut rules = object.pointer("/spec/jwtRules").and_then(Value::as_array).into_iter().flatten();
        rules.any(|rule| text(rule, "/jwks").is_empty())
    };
    for (_, object, stored) in &sent {
        let specs = object.get("spec").zip(stored.get("spec"));
        ensure!(specs.is_some_and(|(sent, stored)| is_same(sent, stored)), "{object} became {stored}");
        if fetches_keys(object) {
            server.delete(&object.to_string()).await?;
        }
    }
    let istiod = start_istiod(folder.path(), &server.kubeconfig).await?;
    for (path, _, stored) in sent.iter().filter(|(_, object, _)| !fetches_keys(object)) {
        let copy: Value = until(path, || istiod.api(path)).await?;
        for field in ["/spec", "/metadata/creationTimestamp"] {
            ensure!(copy.pointer(field) == stored.pointer(field), "{stored} became {copy}");
        }
    }
    let first: Value = istiod.api("/config/virtualservice/default/example-0").await?;
    ensure!(first.pointer("/spec/http/0/match/0/headers/x-present").is_some(), "a key was dropped: {first}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resources_are_copied_and_report_their_status() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let server = ApiServer::start(&folder.path().join("api")).await?;
    let istiod = start_istiod(folder.path(), &server.kubeconfig).await?;
    let entry = "{hosts: [a.example, b.example], ports: [{name: http, number: 80, protocol: HTTP}]}";
    let before = istiod
        .apply(&format!(
            "{{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {{name: e}}, spec: {entry}}}"
        ))
        .await?;
    let client = Workload::start(&istiod, folder.path(), &WorkloadSpec::client("client")).await?;
    istiod.wait_until_synced("client.default").await?;

    // Definitions appear after the start, and one lacks the newest versions.
    server.apply(OLD_DEFINITION).await?;
    let sidecar = "/apis/networking.istio.io/v1alpha3/namespaces/default/sidecars/old";
    let done = ["Accepted", "NoProblems", "Acknowledged"];
    wait_for_reasons(&server, sidecar, &done).await?;
    for definition in CRDS.split("---\n").filter(|definition| !definition.contains("plural: sidecars")) {
        server.apply(definition).await?;
    }
    let web = format!("{RULES}/web");
    server.apply(&rule("web", "a.example")).await?;
    wait_for_reasons(&server, &web, &done).await?;

    client.agent.signal(Signal::SIGSTOP)?;
    let pending = async {
        // The change must reach the proxy; one that does not concern it needs no acknowledgement.
        let policy = json!({"connectionPool": {"tcp": {"maxConnections": 7}}});
        server.patch(&web, &json!({"spec": {"trafficPolicy": policy}})).await?;
        wait_for_reasons(&server, &web, &["Accepted", "NoProblems", "Pending"]).await
    };
    let pending = pending.await;
    client.agent.signal(Signal::SIGCONT)?;
    pending?;
    wait_for_reasons(&server, &web, &done).await?;

    server.apply(&rule("web", "not a host")).await?;
    let invalid = wait_for_reasons(&server, &web, &["Invalid"]).await?;
    ensure!(text(&invalid, "/status/conditions/0/message").starts_with("spec.host: "), "{invalid}");
    wait_for_objects(&istiod, "dr", "web=a.example").await?;
    server.apply(&rule("web", "b.example")).await?;
    let settled = wait_for_reasons(&server, &web, &done).await?;

    // Each object has one owner.
    let refused = istiod.apply(&rule("web", "a.example")).await.err().context("a copy was replaced")?;
    ensure!(refused.to_string().contains("comes from the Kubernetes cluster east"), "{refused}");
    let (code, out, err) = istiod.istioctl(&["rollback", "--to", &before.to_string()]).await?;
    ensure!(code == 0 && format!("{out}{err}").contains("is not rolled back"), "{code}: {out}{err}");
    istiod.apply(&rule("shared", "other.example")).await?;
    server.apply(&rule("shared", "a.example")).await?;
    wait_for_reasons(&server, &format!("{RULES}/shared"), &["Conflict"]).await?;
    istiod.istioctl_ok(&["delete", "dr", "shared"]).await?;
    wait_for_reasons(&server, &format!("{RULES}/shared"), &done).await?;
    ensure!(server.get(&web).await? == settled, "a status was written without a change");
    server.remove(&web).await?;
    wait_for_objects(&istiod, "dr", "shared=a.example").await?;

    let mesh = json!({"mesh": "discoverySelectors: [{matchLabels: {mesh: member}}]"});
    server.apply(&namespace("istio-system")).await?;
    let config_map = json!({"metadata": {"name": "istio"}, "data": mesh});
    server.create("/api/v1/namespaces/istio-system/configmaps", &config_map).await?;
    wait_for_objects(&istiod, "dr", "").await?;
    wait_for_reasons(&server, &format!("{RULES}/shared"), &[]).await?;
    server.patch("/api/v1/namespaces/default", &json!({"metadata": {"labels": {"mesh": "member"}}})).await?;
    wait_for_objects(&istiod, "dr", "shared=a.example").await
}

/// Returns a role for the account `istiod` with everything but the excluded API group.
fn role(excluded: &str) -> String {
    let groups: BTreeSet<&str> = Kind::ALL.iter().map(|kind| kind.group()).collect();
    let groups = groups.into_iter().chain(["", "discovery.k8s.io", "apiextensions.k8s.io"]);
    let groups: Vec<&str> = groups.filter(|group| *group != excluded).collect();
    let rule = json!({"apiGroups": groups, "resources": ["*"], "verbs": ["get", "list", "watch", "patch"]});
    format!(
        "{{apiVersion: v1, kind: ServiceAccount, metadata: {{name: istiod}}}}
---
{{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {{name: istiod}}, rules: [{rule}]}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{name: istiod}}
roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: istiod}}
subjects: [{{kind: ServiceAccount, name: istiod, namespace: default}}]"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_survive_a_restore_a_lost_permission_and_a_deleted_definition() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let mut server = ApiServer::start(&folder.path().join("api")).await?;
    define_all(&server).await?;
    server.apply(&role("none")).await?;
    let token = server.create("/api/v1/namespaces/default/serviceaccounts/istiod/token", &json!({})).await?;
    let mut credentials: Value = serde_saphyr::from_str(&std::fs::read_to_string(&server.kubeconfig)?)?;
    *credentials.pointer_mut("/users/0/user").context("no user")? =
        json!({"token": text(&token, "/status/token")});
    let kubeconfig = folder.path().join("kubeconfig");
    std::fs::write(&kubeconfig, credentials.to_string())?;
    let istiod = start_istiod(folder.path(), &kubeconfig).await?;

    // The backup has an older rule, lacks two others, and forbids the group of the policy.
    let policy =
        "{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: strict}, spec: {}}";
    server.apply(&format!("{policy}\n---\n{}", rule("a", "old"))).await?;
    wait_for_objects(&istiod, "pa", "strict").await?;
    server.apply(&role("security.istio.io")).await?;
    server.kill()?;
    server.save("backup")?;
    server.restart().await?;
    for name in ["a", "b", "c"] {
        server.apply(&rule(name, "new")).await?;
    }
    wait_for_objects(&istiod, "dr", "a=new b=new c=new").await?;
    server.kill()?;
    server.restore("backup")?;
    server.restart().await?;
    wait_for_objects(&istiod, "dr", "a=old b=new c=new").await?;
    wait_for_log(&istiod, "DestinationRule: 2 object(s) are kept: most of this kind vanished").await?;
    until("the source reports the forbidden kinds", || async {
        let rows = istiod.rows("/sources").await?;
        ensure!(rows.iter().any(|row| text(row, "/message").contains("is forbidden")), "{rows:?}");
        Ok(())
    })
    .await?;
    wait_for_objects(&istiod, "pa", "strict").await?;

    server.remove(&format!("{DEFINITIONS}/destinationrules.networking.istio.io")).await?;
    wait_for_log(&istiod, "DestinationRule: 3 object(s) are kept: the cluster has no CRD").await?;
    wait_for_objects(&istiod, "dr", "a=old b=new c=new").await
}

/// Starts a control plane, and waits until the API server depends on its validating webhook.
async fn start_validator(server: &ApiServer, folder: &Path) -> anyhow::Result<Program> {
    let ip = own_address(free_block()?);
    let webhook = json!({
        "name": "validation.istio.io",
        "clientConfig": {"url": format!("https://{ip}:15017/validate")},
        "rules": [{"operations": ["CREATE", "UPDATE"], "apiGroups": ["networking.istio.io"], "apiVersions": ["*"], "resources": ["*"]}],
        "failurePolicy": "Ignore",
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    });
    let configurations = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    let metadata = json!({"name": "istio-validator", "labels": {"istio.io/rev": "default"}});
    server.create(configurations, &json!({"metadata": metadata, "webhooks": [webhook]})).await?;
    let address = |port: u16| json!({"address": format!("{ip}:{port}")});
    let settings = json!({
        "dataDir": folder.join("data"),
        "xds": address(15012),
        "admin": address(15080),
        "metrics": address(15014),
        "webhooks": address(15017),
        "sources": {"kubernetes": [{"kubeconfig": server.kubeconfig}]},
    });
    let file = folder.join("istiod.yaml");
    std::fs::write(&file, settings.to_string())?;
    let args = ["run".to_owned(), "--config".to_owned(), file.display().to_string()];
    let program = Program::start(&program_path("istiod")?, folder, "istiod", &args)?;
    let is_required = |configuration: &Value| text(configuration, "/webhooks/0/failurePolicy") == "Fail";
    server
        .wait_for(&format!("{configurations}/istio-validator"), is_required)
        .await
        .with_context(|| program.output())?;
    Ok(program)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_webhook_refuses_invalid_resources_and_warns_about_others() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let server = ApiServer::start(&folder.path().join("api")).await?;
    define_all(&server).await?;
    server.apply(&format!("{}\n---\n{}", namespace("istio-system"), rule("earlier", "not a host"))).await?;
    let _istiod = start_validator(&server, folder.path()).await?;

    let refused = server.apply(&rule("web", "not a host")).await.err().context("the rule was admitted")?;
    ensure!(format!("{refused:#}").contains("denied the request: spec.host: "), "{refused:#}");
    server.patch(&format!("{RULES}/earlier"), &json!({"metadata": {"labels": {"a": "b"}}})).await?;
    wait_for_reasons(&server, &format!("{RULES}/earlier"), &["Invalid"]).await?;

    let routes = "/apis/networking.istio.io/v1/namespaces/default/virtualservices";
    let route = |name: &str, rule: Value| {
        let spec = json!({"hosts": [format!("{name}.example")], "http": [rule]});
        json!({"apiVersion": "networking.istio.io/v1", "kind": "VirtualService", "metadata": {"name": name}, "spec": spec})
    };
    let inner = route("inner", json!({"route": [{"destination": {"host": "unknown.example"}}]}));
    let request = ::http::Request::post(routes).header("content-type", "application/json");
    let response = server.client.send(request.body(serde_json::to_vec(&inner)?.into())?).await?;
    let warnings = format!("{:?}", response.headers().get_all("warning").iter().collect::<Vec<_>>());
    ensure!(
        response.status() == 201 && warnings.contains("unknown.example"),
        "{}: {warnings}",
        response.status()
    );
    wait_for_reasons(&server, &format!("{routes}/inner"), &["Accepted", "Warnings", "Acknowledged"]).await?;
    let outer = route("outer", json!({"delegate": {"name": "inner"}}));
    let refused = server.create(routes, &outer).await.err().context("the delegation was admitted")?;
    ensure!(format!("{refused:#}").contains("a delegate must have none"), "{refused:#}");
    Ok(())
}
