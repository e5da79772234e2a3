//! Commands `apply`, `get`, `delete` and `validate`.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use istiod::api::types::{
    Action, ApplyReport, ApplyRequest, List, PreviewReport, Prune, Revisions, SourceFile, WaitReport,
};
use registry::config::{Severity, validate_set};
use serde_json::Value;

use crate::cli::{Apply, Delete, DryRun, Files, Get};
use crate::client::{Client, escape_segment, warn_stale};
use crate::output::{Output, Rows, error_with_causes, print, write_stderr, write_stdout};

/// Validates files with the rules of the control plane. Problems are printed and lead to exit code 1.
///
/// # Errors
///
/// A file cannot be read.
pub(crate) fn validate(args: &Files) -> anyhow::Result<ExitCode> {
    let files = read_all(&args.files)?;
    let mut valid = Vec::new();
    let mut error_count = 0;
    for file in &files {
        match registry::config::parse_in(&args.namespace, &file.name, &file.text) {
            Ok((objects, warnings)) => {
                valid.extend(objects);
                warnings.iter().for_each(|warning| write_stderr(&format!("warning: {warning}")));
            }
            Err(errors) => {
                error_count += errors.len();
                errors.iter().for_each(|error| write_stderr(&format!("error: {error}")));
            }
        }
    }
    // Warnings about missing objects are ignored, because these may exist in the mesh.
    let problems = validate_set(&valid.iter().collect::<Vec<_>>());
    for problem in problems.iter().filter(|problem| problem.severity == Severity::Error) {
        error_count += 1;
        write_stderr(&problem.to_string());
    }
    if error_count > 0 {
        write_stderr(&format!("{error_count} error(s) in {} file(s)", files.len()));
        return Ok(ExitCode::FAILURE);
    }
    write_stdout(&format!("{} object(s) in {} file(s) are valid\n", valid.len(), files.len()))?;
    Ok(ExitCode::SUCCESS)
}

/// Applies files, all or none.
///
/// # Errors
///
/// The change is refused. The error lists the problems in all files.
pub(crate) async fn apply(client: &Client, output: Output, args: &Apply) -> anyhow::Result<ExitCode> {
    let prune = match (&args.applied_set, &args.selector) {
        (Some(set), _) => Some(Prune::Set(set.clone())),
        (None, Some(selector)) => Some(Prune::Selector(selector.clone())),
        (None, None) => None,
    };
    let request = ApplyRequest {
        files: read_all(&args.files.files)?,
        namespace: args.files.namespace.clone(),
        dry_run: false,
        force: false,
        prune,
    };
    let path = format!("/apply?{}", change_query(args.dry_run, args.force));
    let report: ApplyReport = client.post(&path, &request).await?;
    warn_removed_security(&report, args.dry_run.is_some());
    show_and_wait(client, output, &report, args.dry_run, args.wait.then_some(args.timeout)).await
}

/// Warns about security policies that a change of many objects removes, because this allows more traffic.
pub(super) fn warn_removed_security(report: &ApplyReport, dry_run: bool) {
    let security = ["PeerAuthentication", "RequestAuthentication", "AuthorizationPolicy"];
    let removed = report.objects.iter().filter(|object| object.action == Action::Deleted);
    let removed = removed.filter(|object| security.contains(&object.kind.as_str()));
    let named: Vec<_> =
        removed.map(|object| format!("{} {}/{}", object.kind, object.namespace, object.name)).collect();
    if !named.is_empty() {
        let verb = if dry_run { "would remove" } else { "removed" };
        write_stderr(&format!(
            "warning: this change {verb} {} access control object(s): {}",
            named.len(),
            named.join(", ")
        ));
    }
}

/// Returns the query string of a change.
pub(super) fn change_query(dry_run: Option<DryRun>, force: bool) -> String {
    let dry_run = dry_run.map(|dry_run| match dry_run {
        DryRun::All => "&dryRun=all",
        DryRun::Preview => "&dryRun=preview",
    });
    format!("force={force}{}", dry_run.unwrap_or_default())
}

/// Shows the result of a change, and waits for proxies if requested.
pub(super) async fn show_and_wait(
    client: &Client,
    output: Output,
    report: &ApplyReport,
    dry_run: Option<DryRun>,
    wait_for: Option<Duration>,
) -> anyhow::Result<ExitCode> {
    show(output, report, dry_run.is_some())?;
    match wait_for.filter(|_| dry_run.is_none()) {
        Some(timeout) => wait(client, report.revision, timeout).await,
        None => Ok(ExitCode::SUCCESS),
    }
}

/// Deletes one object, or all objects in files.
///
/// # Errors
///
/// The object does not exist, or the change is refused. With several objects, errors are printed and the
/// others are deleted.
pub(crate) async fn delete(client: &Client, output: Output, args: &Delete) -> anyhow::Result<ExitCode> {
    let objects = match &args.kind {
        Some(kind) => {
            let (kind, name) = kind_and_name(kind, args.name.as_deref())?;
            let name = name.context("the name is missing; use KIND NAME or KIND/NAME")?;
            vec![[kind, args.namespace.clone(), name]]
        }
        None => objects_of(&args.files, &args.namespace)?,
    };
    let (mut all, mut failed) = (None::<ApplyReport>, Vec::new());
    for object in &objects {
        let path = object.each_ref().map(|part| escape_segment(part)).join("/");
        let deleted =
            client.delete(&format!("/config/{path}?{}", change_query(args.dry_run, args.force))).await;
        match (deleted, &mut all) {
            (Err(error), _) if objects.len() == 1 => return Err(error),
            (Err(error), _) => failed.push(error),
            (Ok(report), None) => all = Some(report),
            // Each dry run is shown separately.
            (Ok(report), Some(all)) if args.dry_run.is_some() => {
                show(output, &std::mem::replace(all, report), true)?;
            }
            (Ok::<ApplyReport, _>(report), Some(all)) => {
                all.revision = all.revision.max(report.revision);
                all.objects.extend(report.objects);
                all.warnings.extend(report.warnings);
            }
        }
    }
    failed.iter().for_each(|error| write_stderr(&format!("error: {}", error_with_causes(error))));
    let done = match all {
        Some(report) => {
            show_and_wait(client, output, &report, args.dry_run, args.wait.then_some(args.timeout)).await?
        }
        None => ExitCode::FAILURE,
    };
    Ok(if failed.is_empty() { done } else { ExitCode::FAILURE })
}

/// Parses `KIND NAME` or `KIND/NAME`.
fn kind_and_name(kind: &str, name: Option<&str>) -> anyhow::Result<(String, Option<String>)> {
    match (kind.split_once('/'), name) {
        (None, name) => Ok((kind.to_owned(), name.map(str::to_owned))),
        (Some((kind, name)), None) => Ok((kind.to_owned(), Some(name.to_owned()))),
        (Some(_), Some(name)) => bail!("`{kind}` already contains a name; remove `{name}`"),
    }
}

/// Returns kind, namespace and name of all objects in files, in reverse order, because files usually begin
/// with objects to which others refer.
fn objects_of(files: &[PathBuf], namespace: &str) -> anyhow::Result<Vec<[String; 3]>> {
    let mut objects = Vec::new();
    for file in read_all(files)? {
        let parsed = registry::config::parse_in(namespace, &file.name, &file.text).map_err(|errors| {
            anyhow::anyhow!(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
        })?;
        let key = |object: registry::config::Object| {
            [object.kind.as_str().to_owned(), object.namespace, object.name]
        };
        objects.extend(parsed.0.into_iter().map(key));
    }
    objects.reverse();
    Ok(objects)
}

/// Shows objects.
pub(crate) async fn get(client: &Client, output: Output, args: &Get) -> anyhow::Result<ExitCode> {
    let history_prefix = args.at.map(|revision| format!("/history/{revision}")).unwrap_or_default();
    let stale = args.stale.stale && args.at.is_none();
    let (kind, name) = kind_and_name(&args.kind, args.name.as_deref())?;
    if let Some(name) = &name {
        let read = if stale { "?consistency=stale" } else { "" };
        let path = format!(
            "{history_prefix}/config/{}/{}/{}{read}",
            escape_segment(&kind),
            escape_segment(&args.namespace),
            escape_segment(name)
        );
        let object: Value = client.get(&path).await?;
        if stale {
            let revision = client.get::<Revisions>("/revisions").await?.configuration;
            warn_stale(&revision.to_string());
        }
        print(output, &object, |_| table(std::slice::from_ref(&object)))?;
        return Ok(ExitCode::SUCCESS);
    }
    let scope = (!args.all_namespaces).then(|| format!("namespace={}", escape_segment(&args.namespace)));
    let query: Vec<String> = scope.into_iter().chain(stale.then(|| "consistency=stale".to_owned())).collect();
    let query = if query.is_empty() { String::new() } else { format!("?{}", query.join("&")) };
    let list: List = client.get(&format!("{history_prefix}/config/{}{query}", escape_segment(&kind))).await?;
    if stale {
        warn_stale(&list.metadata.resource_version);
    }
    if list.items.is_empty() && matches!(output, Output::Table | Output::Wide) {
        write_stderr(&if args.all_namespaces {
            "no objects found in any namespace".to_owned()
        } else {
            format!("no objects found in namespace {}; use -A for all namespaces", args.namespace)
        });
        return Ok(ExitCode::SUCCESS);
    }
    print(output, &list, |_| table(&list.items))?;
    Ok(ExitCode::SUCCESS)
}

/// Waits until all connected proxies use `revision`, and lists those that do not.
async fn wait(client: &Client, revision: u64, timeout: Duration) -> anyhow::Result<ExitCode> {
    let deadline = tokio::time::Instant::now() + timeout;
    let report: WaitReport = loop {
        // The server limits the time of one call, so longer waits need several.
        let remaining = deadline.saturating_duration_since(tokio::time::Instant::now());
        let timeout_now = remaining.min(istiod::api::MAX_WAIT);
        let path = format!("/wait/{revision}?timeoutMilliseconds={}", timeout_now.as_millis());
        let report: WaitReport = client.get_with_timeout(&path, timeout_now).await?;
        let is_final = |p: &istiod::api::types::PendingProxy| p.gone || !p.rejected.is_empty();
        if remaining == timeout_now || report.pending.iter().all(is_final) {
            break report;
        }
    };
    let total = report.acknowledged.len() + report.pending.len();
    if total == 0 {
        write_stderr("warning: no proxy is connected, so the change was not confirmed");
    }
    if report.pending.is_empty() {
        write_stderr(&format!("revision {revision} runs on {total} of {total} proxies"));
        return Ok(ExitCode::SUCCESS);
    }
    write_stderr(&format!(
        "revision {revision} runs on {} of {total} proxies; it does not run on:",
        report.acknowledged.len()
    ));
    for pending in &report.pending {
        write_stderr(&format!("  {}", pending.proxy));
        for rejection in &pending.rejected {
            write_stderr(&format!(
                "    rejected {} of revision {}: {}",
                rejection.kind, rejection.revision, rejection.error
            ));
        }
        if pending.gone {
            write_stderr("    disconnected while waiting");
        } else if pending.rejected.is_empty() {
            write_stderr("    has not responded");
        }
    }
    Ok(ExitCode::FAILURE)
}

fn show(output: Output, report: &ApplyReport, dry_run: bool) -> anyhow::Result<()> {
    report.warnings.iter().for_each(|warning| write_stderr(&format!("warning: {warning}")));
    if matches!(output, Output::Json | Output::Yaml) {
        return print(output, report, |_| Rows::new([]));
    }
    let suffix = if dry_run { " (dry run)" } else { "" };
    for object in &report.objects {
        let action = format!("{:?}", object.action).to_lowercase();
        write_stdout(&format!("{} {}/{} {action}{suffix}\n", object.kind, object.namespace, object.name))?;
    }
    report.preview.as_ref().map_or(Ok(()), |preview| show_preview(preview, output == Output::Wide))
}

/// Maximum number of resources in a summary. Others are counted.
const MAX_SUMMARY_RESOURCES: usize = 20;

/// Shows the proxies and resources that would change. With `details`, shows the changes for each proxy and
/// the differences of resources.
fn show_preview(preview: &PreviewReport, details: bool) -> anyhow::Result<()> {
    let (affected, connected) = (preview.proxies.len() + preview.hidden, preview.connected);
    write_stdout(&format!("\n{affected} of {connected} proxies would be sent {} bytes\n", preview.bytes))?;
    if preview.partial {
        write_stderr("warning: a member of the control plane did not respond; its proxies are not included");
    }
    if preview.hidden > 0 {
        write_stderr(&format!("{} of them are in namespaces that you cannot read", preview.hidden));
    }
    if details && !preview.proxies.is_empty() {
        let mut rows = Rows::new(["proxy", "added", "changed", "removed", "sent again", "bytes"]);
        for proxy in &preview.proxies {
            let numbers = [proxy.added, proxy.changed, proxy.removed, proxy.resent].map(|n| n.to_string());
            let [added, changed, removed, resent] = numbers;
            let name = format!("{}.{}", proxy.name, proxy.namespace);
            rows.push([name, added, changed, removed, resent, proxy.bytes.to_string()]);
        }
        write_stdout(&rows.render())?;
    }
    let max_resources = if details { preview.resources.len() } else { MAX_SUMMARY_RESOURCES };
    for resource in preview.resources.iter().take(max_resources) {
        let change = format!("{:?}", resource.change).to_lowercase();
        let (kind, name, proxies) = (&resource.kind, &resource.name, resource.proxies.len());
        let line = format!("{change} {kind} {name} on {proxies} proxies\n");
        if details {
            write_stdout(&format!("\n{line}{}", resource.diff.as_deref().unwrap_or_default()))?;
        } else {
            write_stdout(&line)?;
        }
    }
    if !details && !preview.resources.is_empty() {
        match preview.resources.len().saturating_sub(max_resources) {
            0 => write_stderr("use -o wide to see all proxies and differences"),
            more => write_stderr(&format!(
                "and {more} more resources; use -o wide to see them, all proxies and differences"
            )),
        }
    }
    Ok(())
}

fn table(items: &[Value]) -> Rows {
    let text = |item: &Value, pointer: &str| {
        item.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
    };
    let mut rows = Rows::new(["kind", "namespace", "name", "revision", "created"]);
    for item in items {
        rows.push([
            text(item, "/kind"),
            text(item, "/metadata/namespace"),
            text(item, "/metadata/name"),
            text(item, "/metadata/resourceVersion"),
            text(item, "/metadata/creationTimestamp"),
        ]);
    }
    rows
}

/// Reads files, folders (their `.yaml`, `.yml` and `.json` files, sorted by name) and standard input (`-`).
pub(super) fn read_all(paths: &[PathBuf]) -> anyhow::Result<Vec<SourceFile>> {
    let mut files = Vec::new();
    for path in paths {
        if path.as_os_str() == "-" {
            let mut bytes = Vec::new();
            std::io::stdin().read_to_end(&mut bytes).context("cannot read standard input")?;
            files.push(SourceFile { name: "-".to_owned(), text: utf8("standard input", bytes)? });
        } else if path.is_dir() {
            read_folder(path, &mut files)?;
        } else {
            files.push(read_file(path)?);
        }
    }
    Ok(files)
}

fn read_folder(folder: &Path, files: &mut Vec<SourceFile>) -> anyhow::Result<()> {
    let entries = std::fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    paths.sort();
    let before = files.len();
    for path in paths {
        let is_supported = path.extension().is_some_and(|e| e == "yaml" || e == "yml" || e == "json");
        if path.is_file() && is_supported {
            files.push(read_file(&path)?);
        }
    }
    anyhow::ensure!(files.len() > before, "{} has no .yaml, .yml or .json file", folder.display());
    Ok(())
}

fn read_file(path: &Path) -> anyhow::Result<SourceFile> {
    let name = path.display().to_string();
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {name}"))?;
    Ok(SourceFile { text: utf8(&name, bytes)?, name })
}

/// Decodes the text of a file. The error for another encoding names it.
fn utf8(name: &str, bytes: Vec<u8>) -> anyhow::Result<String> {
    let utf16 =
        matches!(bytes.as_slice(), [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 1..=255, ..] | [1..=255, 0, ..]);
    String::from_utf8(bytes).map_err(|error| {
        let valid = error.as_bytes().get(..error.utf8_error().valid_up_to()).unwrap_or_default();
        let line = valid.iter().filter(|byte| **byte == b'\n').count() + 1;
        match utf16 {
            true => anyhow::anyhow!(
                "{name} is in UTF-16, as Windows PowerShell writes it; save it in UTF-8 (`Out-File -Encoding utf8`)"
            ),
            false => anyhow::anyhow!("{name}:{line}: is not in UTF-8; save the file in UTF-8"),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::utf8;

    #[test]
    fn other_encodings_are_named() {
        let error = |bytes: &[u8]| utf8("a.yaml", bytes.to_vec()).unwrap_err().to_string();
        let utf16: Vec<u8> = "\u{feff}a: 1".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(error(&utf16).contains("a.yaml is in UTF-16"));
        assert!(error(b"a: 1\nb: \xe9\n").starts_with("a.yaml:2: is not in UTF-8"));
        assert_eq!(utf8("a.yaml", "a: é".into()).unwrap(), "a: é");
    }
}
