//! Commands that install the mesh on Kubernetes, from the same templates as the Helm charts.

mod chart;
mod object;
mod plan;
mod precheck;
mod readiness;
mod remote_secret;
mod schema;
mod values;

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use anyhow::{Context, anyhow, bail, ensure};
use serde::Serialize;
use serde_json::{Value, json};

use self::chart::Manifest;
use self::object::{CLAIM, DEFINITION, INJECTOR, Object, REVISION_LABEL, STATEFUL_SET, VALIDATOR};
use self::plan::{Action, Change};
use self::precheck::Level;
use self::values::Overrides;
use crate::cli::install::{
    self as cli, Confirmation, Experimental, Install, Installation, Uninstall, Values,
};
use crate::cli::{Kubeconfig, Server};
use crate::kubernetes::{Cluster, DEFAULT_NAMESPACE, DEFAULT_REVISION, items, label, text};
use crate::output::{Output, Rows, print, write_stderr, write_stdout};

/// Runs a command.
///
/// # Errors
///
/// The values are invalid, the API server refuses a request, or the installation does not become ready.
pub(crate) async fn run(server: &Server, output: Output, command: Installation) -> anyhow::Result<ExitCode> {
    let kubeconfig = &server.kubeconfig;
    match command {
        Installation::Install(args) => install(kubeconfig, output, &args).await?,
        Installation::Uninstall(args) => uninstall(kubeconfig, output, &args).await?,
        Installation::Precheck(args) | Installation::Experimental(Experimental::Precheck(args)) => {
            return check(kubeconfig, output, &args).await;
        }
        Installation::Manifest(cli::Manifest::Generate(args)) => {
            let manifest = render(overrides(&args)?)?;
            if output == Output::Json {
                let objects: Vec<_> = manifest.objects.into_iter().map(|object| object.json).collect();
                print_document(output, &json!({"apiVersion": "v1", "kind": "List", "items": objects}))?;
            } else {
                write_stdout(&manifest.yaml)?;
            }
        }
        Installation::Manifest(cli::Manifest::Values(args)) => {
            print_document(output, &overrides(&args)?.complete()?.1)?
        }
        Installation::CreateRemoteSecret(mut args) => {
            // In Istio this command's --server is the API server. ISTIOCTL_SERVER never is.
            if std::env::args_os().any(|arg| arg.to_string_lossy().split('=').next() == Some("--server")) {
                args.api_server.get_or_insert_with(|| server.server.clone());
            }
            print_document(
                output,
                &remote_secret::create(&Cluster::connect(kubeconfig).await?, &args).await?,
            )?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads the values from files and flags.
fn overrides(args: &Values) -> anyhow::Result<Overrides> {
    let mut overrides = Overrides::new()?;
    for file in &args.files {
        let text = if file.as_os_str() == "-" {
            io::read_to_string(io::stdin())
        } else {
            std::fs::read_to_string(file)
        };
        let name = file.display().to_string();
        overrides.add_file(&name, &text.with_context(|| format!("cannot read {name}"))?)?;
    }
    let namespace = args.target.istio_namespace.iter().map(|name| format!("global.istioNamespace={name}"));
    let revision = args.target.revision.iter().map(|name| format!("revision={name}"));
    args.set.iter().cloned().chain(namespace).chain(revision).try_for_each(|set| overrides.set(&set))?;
    Ok(overrides)
}

/// Renders the chart, and validates the settings in it by the rules of the control plane.
fn render(overrides: Overrides) -> anyhow::Result<Manifest> {
    let (chart, values) = overrides.complete()?;
    let manifest = chart.render(values)?;
    let data = |key| manifest.objects.iter().find_map(|object| object.json.get("data")?.get(key)?.as_str());
    if let Some(mesh) = data("mesh") {
        let (_, _, warnings) = registry::config::parse_mesh("meshConfig", mesh).map_err(|errors| {
            anyhow!("{}", errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
        })?;
        warnings.iter().for_each(|warning| write_stderr(&format!("warning: {warning}")));
    }
    if let Some(settings) = data("istiod.yaml") {
        istiod::config::Config::parse("pilot.settings", settings)
            .map_err(|errors| anyhow!("{}", errors.join("\n")))?;
    }
    Ok(manifest)
}

async fn check(kubeconfig: &Kubeconfig, output: Output, args: &Values) -> anyhow::Result<ExitCode> {
    let mut overrides = overrides(args)?;
    // No check depends on the images.
    overrides.set("global.hub=localhost")?;
    let manifest = render(overrides)?;
    let findings = precheck::run(&Cluster::connect(kubeconfig).await?, &manifest).await?;
    print(output, &findings, |_| {
        let mut rows = Rows::new(["check", "result", "detail"]);
        findings.iter().for_each(|f| rows.push([f.check.to_owned(), word(f.level), f.message.clone()]));
        rows
    })?;
    Ok(if findings.iter().any(|f| f.level == Level::Error) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

async fn install(kubeconfig: &Kubeconfig, output: Output, args: &Install) -> anyhow::Result<()> {
    let manifest = render(overrides(&args.values)?)?;
    let Manifest { namespace, revision, .. } = &manifest;
    let cluster = Cluster::connect(kubeconfig).await?;
    let findings = precheck::run(&cluster, &manifest).await?;
    for finding in findings.iter().filter(|finding| finding.level != Level::Ok) {
        write_stderr(&format!("{}: {}", word(finding.level), finding.message));
    }
    let failed = findings.iter().any(|finding| finding.level == Level::Error);
    ensure!(
        args.force || !failed,
        "nothing was changed; correct the errors above, or override them with --force"
    );
    let has_namespace = cluster.get(&format!("/api/v1/namespaces/{namespace}")).await?.is_some();
    let mut changes = plan::changes(&cluster, &manifest, has_namespace).await?;
    let subject = format!("revision {revision} in namespace {namespace} of {}", cluster.config.cluster_url);
    if args.confirmation.dry_run {
        return report(output, &changes, true);
    }
    if io::stdin().is_terminal() {
        confirm(&args.confirmation, &format!("Install {subject} ({})?", summary(&changes)))?;
    }
    write_stderr(&format!("installing {subject}"));
    if !has_namespace {
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
        cluster.apply(&format!("/api/v1/namespaces/{namespace}"), &object, false).await?;
        changes = plan::changes(&cluster, &manifest, true).await?;
    }
    for change in &changes {
        change.perform(&cluster).await?;
    }
    write_stderr(&format!("applied: {}", summary(&changes)));
    // A control plane elsewhere sets up the webhooks only after it has got the remote secret.
    let is_remote = manifest.objects.iter().all(|object| object.kind != STATEFUL_SET);
    if !args.timeout.is_zero() {
        let awaited =
            manifest.objects.iter().filter(|o| !(is_remote && [INJECTOR, VALIDATOR].contains(&o.kind)));
        readiness::wait(&cluster, &awaited.collect::<Vec<_>>(), args.timeout).await?;
        write_stderr(&next_step(&manifest, is_remote));
    }
    report(output, &changes, false)
}

fn next_step(manifest: &Manifest, is_remote: bool) -> String {
    let Manifest { namespace, revision, values, .. } = manifest;
    if is_remote {
        return format!(
            "ready; give the control plane access to this cluster with:\n  istioctl create-remote-secret \
             --istio-namespace {namespace} --revision {revision} | kubectl apply --context CONFIG-CLUSTER -f -"
        );
    }
    let is_default =
        revision == DEFAULT_REVISION || items(values, "/revisionTags").iter().any(|t| t == DEFAULT_REVISION);
    let label = if is_default {
        "istio-injection=enabled".to_owned()
    } else {
        format!("{REVISION_LABEL}={revision}")
    };
    format!("ready; new pods of a namespace join the mesh after:\n  kubectl label namespace NAME {label}")
}

async fn uninstall(kubeconfig: &Kubeconfig, output: Output, args: &Uninstall) -> anyhow::Result<()> {
    let namespace = args.target.istio_namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let revision = args.target.revision.as_deref().or((!args.purge).then_some(DEFAULT_REVISION));
    let subject = revision.map_or("all revisions".to_owned(), |revision| format!("revision {revision}"));
    let cluster = Cluster::connect(kubeconfig).await?;
    let subject = format!("{subject} in namespace {namespace} of {}", cluster.config.cluster_url);
    let mut objects = plan::installed(&cluster, namespace, revision).await?;
    if let Some(object) = objects.iter().find(|object| object::is_from_helm(&object.json)) {
        bail!("{object} belongs to a Helm release; use `helm uninstall`");
    }
    warn_of_users(&cluster, &objects).await?;
    if args.purge {
        objects.extend(plan::installed_of_kind(&cluster, CLAIM, namespace, revision).await?);
        // A mistyped name must not cost the configuration.
        if !objects.is_empty() {
            objects.extend(unused_definitions(&cluster, &objects).await?);
        }
    }
    let changes: Vec<_> =
        objects.into_iter().map(|object| Change { object, action: Action::Delete }).collect();
    if changes.is_empty() {
        write_stderr(&format!("nothing to remove: found no objects of {subject}"));
    } else if !args.confirmation.dry_run {
        confirm(&args.confirmation, &format!("Remove {subject} ({})?", summary(&changes)))?;
        for change in &changes {
            change.perform(&cluster).await?;
        }
        write_stderr(&format!("removed {subject}: {}", summary(&changes)));
    }
    report(output, &changes, args.confirmation.dry_run)
}

/// Warns of namespaces whose labels select one of the injectors among the objects.
async fn warn_of_users(cluster: &Cluster, objects: &[Object]) -> anyhow::Result<()> {
    for injector in objects.iter().filter(|object| object.kind == INJECTOR) {
        let tag = label(&injector.json, "istio.io/tag");
        let name = if tag.is_empty() { label(&injector.json, REVISION_LABEL) } else { tag };
        let mut users =
            cluster.list("/api/v1/namespaces", &format!("{REVISION_LABEL}={name},!istio-injection")).await?;
        if name == DEFAULT_REVISION {
            users.extend(cluster.list("/api/v1/namespaces", "istio-injection=enabled").await?);
        }
        let users: Vec<&str> = users.iter().map(|namespace| text(namespace, "/metadata/name")).collect();
        if !users.is_empty() {
            write_stderr(&format!(
                "warning: these namespaces use revision {name}, and their sidecars will get no updates: {}",
                users.join(", ")
            ));
        }
    }
    Ok(())
}

/// Returns the CRDs of the charts, unless a control plane remains after `removed` is gone.
async fn unused_definitions(cluster: &Cluster, removed: &[Object]) -> anyhow::Result<Vec<Object>> {
    for json in cluster.list(&INJECTOR.collection(""), REVISION_LABEL).await? {
        let injector = Object { kind: INJECTOR, json };
        if removed.iter().all(|object| object.path() != injector.path()) {
            write_stderr(&format!("the CRDs are kept, because {injector} belongs to another control plane"));
            return Ok(Vec::new());
        }
    }
    let mut definitions = cluster.list(&DEFINITION.collection(""), "app.kubernetes.io/part-of=istio").await?;
    definitions.retain(object::is_own_definition);
    if !definitions.is_empty() {
        write_stderr("warning: deleting the CRDs deletes all Istio objects in the cluster");
    }
    Ok(definitions.into_iter().map(|json| Object { kind: DEFINITION, json }).collect())
}

fn confirm(flags: &Confirmation, question: &str) -> anyhow::Result<()> {
    if flags.skip_confirmation {
        return Ok(());
    }
    ensure!(io::stdin().is_terminal(), "nothing was changed; confirm with --skip-confirmation (-y)");
    write_stderr(&format!("{question} [y/N]"));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    ensure!(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()), "nothing was changed");
    Ok(())
}

/// Counts the changes by their action.
fn summary(changes: &[Change]) -> String {
    let actions = [
        (Action::Create, "created"),
        (Action::Update, "updated"),
        (Action::Delete, "deleted"),
        (Action::Unchanged, "unchanged"),
        (Action::Keep, "kept from Istio"),
    ];
    let counts = actions.map(|(action, word)| (changes.iter().filter(|c| c.action == action).count(), word));
    let parts = counts.iter().filter(|(count, _)| *count > 0).map(|(count, word)| format!("{count} {word}"));
    parts.collect::<Vec<_>>().join(", ")
}

/// Prints the changes. The default table is only for a dry run, since otherwise the progress has told enough.
fn report(output: Output, changes: &[Change], dry_run: bool) -> anyhow::Result<()> {
    if output == Output::Table && !dry_run {
        return Ok(());
    }
    print(output, &changes, |wide| {
        let mut rows = Rows::new(["action", "kind", "namespace", "name"]);
        for Change { object, action } in changes.iter().filter(|c| wide || c.action != Action::Unchanged) {
            rows.push([
                word(action),
                object.kind.name.into(),
                object.namespace().into(),
                object.name().into(),
            ]);
        }
        rows
    })
}

/// Prints a value as JSON, or else as YAML.
fn print_document(output: Output, value: &Value) -> anyhow::Result<()> {
    print(if output == Output::Json { output } else { Output::Yaml }, value, |_| Rows::new([]))
}

/// Returns the name that a variant has in JSON.
fn word(variant: impl Serialize) -> String {
    text(&json!(variant), "").to_owned()
}
