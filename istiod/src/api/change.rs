//! Execution of configuration changes. A change is validated as a whole, simulated if the caller or the mesh
//! requires that, and committed in one entry of the log.

use std::collections::BTreeSet;
use std::sync::Arc;

use registry::config::{Kind, Object, Problem, Severity, ValidationScope, unknown_hosts, validate_set_with};
use registry::model::mesh::MeshConfig;
use registry::snapshot::Snapshot;
use registry::state::{
    Batch, Command as Change, Delete, ObjectKey, ObjectResult, Outcome as RegistryOutcome, Put, Revision,
};

use super::blocking::{MAX_INLINE_OBJECTS, run_blocking_unless};
use super::types::{Action, Applied, ApplyReport, Mistake, Mode, PreviewReport};
use super::{Api, ApiError, Caller, copies, preview};
use crate::preview::Simulation;
use crate::raft::wire::LookRequest;
use crate::raft::wire::look_request::At;
use crate::replica::{Command, Outcome};

/// Changes of configuration objects.
#[derive(Debug, Clone, Default)]
pub(super) struct Plan {
    /// Objects to create or replace.
    pub(super) puts: Vec<Put>,
    /// Objects to delete.
    pub(super) deletes: Vec<Delete>,
    /// Warnings found while the plan was made.
    pub(super) warnings: Vec<String>,
}

impl Plan {
    /// Returns the objects that the plan changes.
    pub(super) fn keys(&self) -> BTreeSet<ObjectKey> {
        let puts = self.puts.iter().map(|put| ObjectKey::of(&put.object));
        puts.chain(self.deletes.iter().map(|delete| delete.key.clone())).collect()
    }

    fn batch(self, time_ms: i64, author: &str) -> Batch {
        let command = Change::Change { puts: self.puts, deletes: self.deletes };
        Batch { time_ms, author: author.to_owned(), commands: vec![command] }
    }
}

impl Api {
    /// Commits a plan in one entry of the log, or reports what that would do. `action` describes the call in
    /// the audit trail.
    ///
    /// # Errors
    ///
    /// When the caller may not change an object, when the objects are invalid together with those that stay,
    /// when an object was changed concurrently, or when the change affects more proxies than the mesh allows.
    pub(super) async fn execute(
        &self,
        caller: &Caller,
        action: &str,
        plan: Plan,
        mode: Mode,
    ) -> Result<ApplyReport, ApiError> {
        plan.keys().iter().try_for_each(|key| authorize_change(caller, key.kind, &key.namespace))?;
        let snapshot = self.snapshot();
        let domain = self.issuing.load().trust_domain().as_str().to_owned();
        let small =
            snapshot.objects().take(MAX_INLINE_OBJECTS).count() + plan.puts.len() < MAX_INLINE_OBJECTS;
        let (plan, warnings) = run_blocking_unless(small, move || {
            let mut plan = plan;
            let copies: Vec<_> =
                plan.puts.iter().filter_map(|put| copies::check_put(&snapshot, put)).collect();
            if !copies.is_empty() {
                return Err(invalid_input(copies));
            }
            let mut warnings = std::mem::take(&mut plan.warnings);
            warnings.extend(
                plan.deletes.iter().filter_map(|delete| copies::deletion_warning(&snapshot, &delete.key)),
            );
            warnings.extend(check(&snapshot, &plan, &domain).map_err(invalid_input)?);
            Ok((plan, warnings))
        })
        .await?;
        let batch = plan.batch(self.time_ms(), &caller.name);
        let limit = self.snapshot().mesh().max_affected_proxies_percent.filter(|_| !mode.force);
        let report_only = mode.dry_run || mode.preview;
        if report_only || limit.is_some() {
            let (simulation, base) = self.local_proxies().simulate(batch.clone()).await?;
            let preview = match mode.preview || limit.is_some() {
                true => Some(self.preview(simulation.clone(), base, &batch).await?),
                false => None,
            };
            let refusal = limit
                .zip(preview.as_ref())
                .and_then(|(limit, all)| preview::affected_limit_error(all, limit));
            if report_only {
                let mut report = report(base, &simulation.outcome, warnings)?;
                report.warnings.extend(refusal);
                let shown = preview.filter(|_| mode.preview);
                report.preview = shown.map(|all| all.visible_to(|namespace| caller.covers(namespace)));
                return Ok(report);
            }
            if let Some(refusal) = refusal {
                return Err(ApiError::Conflict(format!("{refusal}; use force to commit it anyway")));
            }
        }
        let (revision, outcome) = self.propose(caller, action, &Command::Registry(batch)).await?;
        let Outcome::Registry(outcome) = outcome else {
            return Err(ApiError::Internal("unexpected result of a registry command".to_owned()));
        };
        report(revision.0, &outcome, warnings)
    }

    /// Reports the effect of `simulation`, which is `batch` applied to revision `base`, on the proxies of all
    /// members.
    ///
    /// # Errors
    ///
    /// When a resource cannot be converted to JSON.
    async fn preview(
        &self,
        simulation: Arc<Simulation>,
        base: u64,
        batch: &Batch,
    ) -> Result<PreviewReport, ApiError> {
        let command = Command::Registry(batch.clone()).encode();
        let command = command.map_err(|error| ApiError::Internal(error.to_string()))?;
        let request = LookRequest { revision: base, at: Some(At::Change(command.into())) };
        let served = self.local_proxies();
        let (local, remote) = tokio::join!(served.preview(simulation, base), self.members.query(request));
        let mut report = local?;
        report.partial = remote.partial;
        remote.answers.into_iter().for_each(|other| report.add(other));
        Ok(report)
    }
}

/// Builds the response to a change from the results for its objects.
fn report(revision: u64, outcome: &RegistryOutcome, warnings: Vec<String>) -> Result<ApplyReport, ApiError> {
    if let Some(conflict) = outcome.conflict() {
        return Err(conflict_error(&conflict.key, conflict.result));
    }
    let objects = outcome.objects().filter_map(|o| Some(applied(&o.key, action_of(o.result)?))).collect();
    Ok(ApplyReport { revision, objects, warnings, preview: None })
}

/// Checks that the caller may change objects of a kind in a namespace. Mesh-wide settings require access to
/// all namespaces.
pub(super) fn authorize_change(caller: &Caller, kind: Kind, namespace: &str) -> Result<(), ApiError> {
    caller.require_namespace(namespace)?;
    if kind == Kind::MeshConfig {
        caller.require_all_namespaces("a change of mesh-wide settings")
    } else {
        Ok(())
    }
}

/// Validates a new version of an object together with the others, as an apply does.
pub(crate) fn check_object(snapshot: &Snapshot, object: Object) -> Result<Vec<String>, Vec<Mistake>> {
    let plan = Plan { puts: vec![Put { object: Arc::new(object), expected: None }], ..Plan::default() };
    check(snapshot, &plan, snapshot.trust_domain())
}

/// Validates changed objects together with those that stay. Errors reject the change, warnings are returned.
fn check(snapshot: &Snapshot, plan: &Plan, domain: &str) -> Result<Vec<String>, Vec<Mistake>> {
    let changed = plan.keys();
    let puts: Vec<&Object> = plan.puts.iter().map(|put| put.object.as_ref()).collect();
    let stays = |object: &&Arc<Object>| !changed.contains(&ObjectKey::of(object));
    // Problems of unchanged objects are reported only if this change causes them. It can do so by removing
    // something on which they depend.
    let existing = existing_problems(snapshot, plan);
    let related = ValidationScope::of_change(&puts, snapshot.domain_suffix());
    let mut all: Vec<&Object> = if existing.is_some() {
        snapshot.objects().filter(stays).map(AsRef::as_ref).collect()
    } else {
        let candidates = related.kinds().flat_map(|kind| snapshot.objects_of(kind));
        candidates.filter(|object| related.contains(object)).filter(stays).map(AsRef::as_ref).collect()
    };
    all.extend(&puts);
    let changed_ids: BTreeSet<String> = puts.iter().map(|object| object.id()).collect();
    let mut errors = check_trust_domains(&puts, domain);
    let mut warnings = Vec::new();
    for problem in
        validate_set_with(&all, snapshot.domain_suffix(), &|host| snapshot.discovered_namespace(host))
    {
        let text = problem.to_string();
        let is_new = existing.as_ref().is_some_and(|existing| !existing.contains(&text));
        if !is_new && !changed_ids.contains(&problem.object) {
            continue;
        }
        match problem.severity {
            Severity::Error => errors.push(Mistake::from(&problem)),
            Severity::Warning => warnings.push(format_warning(&problem)),
        }
    }
    let services = snapshot.services().map(|service| &**service);
    let unknown = unknown_hosts(&puts, services, snapshot.domain_suffix());
    warnings.extend(unknown.iter().map(format_warning));
    if errors.is_empty() { Ok(warnings) } else { Err(errors) }
}

/// Formats a problem for a list of warnings, which needs no severity.
fn format_warning(problem: &Problem) -> String {
    format!("{}: {}: {}", problem.object, problem.path, problem.message)
}

/// Returns the problems of the current objects, if the plan removes something on which others may depend.
fn existing_problems(snapshot: &Snapshot, plan: &Plan) -> Option<BTreeSet<String>> {
    if plan.deletes.is_empty() {
        return None;
    }
    let today: Vec<&Object> = snapshot.objects().map(AsRef::as_ref).collect();
    let problems =
        validate_set_with(&today, snapshot.domain_suffix(), &|host| snapshot.discovered_namespace(host));
    Some(problems.iter().map(ToString::to_string).collect())
}

fn conflict_error(key: &ObjectKey, result: ObjectResult) -> ApiError {
    ApiError::Conflict(match result {
        ObjectResult::Conflict { expected: Revision(0), found } => {
            format!("{key} already exists at revision {found}")
        }
        ObjectResult::Conflict { expected, found: Revision(0) } => {
            format!("{key} does not exist, but revision {expected} was expected")
        }
        ObjectResult::Conflict { expected, found } => {
            format!("{key} is at revision {found}, but {expected} was expected")
        }
        ObjectResult::Created
        | ObjectResult::Configured
        | ObjectResult::Unchanged(_)
        | ObjectResult::Deleted
        | ObjectResult::NotFound
        | ObjectResult::NotApplied => format!("{key} was changed by another request"),
    })
}

/// Rejects mesh settings with another trust domain than that of the certificate authority. `cluster.local` is
/// allowed: Istio installations without a trust domain of their own have it, and in policies too it stands
/// for the domain of the mesh.
pub(crate) fn check_trust_domains(objects: &[&Object], trust_domain: &str) -> Vec<Mistake> {
    let mesh_configs = objects.iter().filter_map(|object| Some((object, object.get::<MeshConfig>()?)));
    let allowed = ["", "cluster.local", trust_domain];
    let foreign = mesh_configs.filter(|(_, mesh)| !allowed.contains(&mesh.trust_domain.as_str()));
    let errors = foreign.map(|(object, mesh)| {
        let detail = format!(
            "is {}, but the trust domain of this mesh is {trust_domain}; it is set by trustDomain in the settings of istiod",
            mesh.trust_domain
        );
        Mistake { object: object.id(), ..Mistake::of_field("spec.trustDomain", detail) }
    });
    errors.collect()
}

pub(super) fn invalid_input(errors: Vec<Mistake>) -> ApiError {
    ApiError::Invalid { detail: format!("{} error(s) in the input", errors.len()), errors }
}

fn applied(key: &ObjectKey, action: Action) -> Applied {
    Applied { kind: key.kind.to_string(), namespace: key.namespace.clone(), name: key.name.clone(), action }
}

fn action_of(result: ObjectResult) -> Option<Action> {
    match result {
        ObjectResult::Created => Some(Action::Created),
        ObjectResult::Configured => Some(Action::Configured),
        ObjectResult::Unchanged(_) => Some(Action::Unchanged),
        ObjectResult::Deleted => Some(Action::Deleted),
        ObjectResult::NotFound | ObjectResult::Conflict { .. } | ObjectResult::NotApplied => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mesh_config_with_another_trust_domain_is_rejected() {
        let check = |domain: &str| {
            let spec = serde_json::json!({ "trustDomain": domain });
            let object = Object::new(Kind::MeshConfig, "istio-system", "mesh", spec);
            check_trust_domains(&[&object], "mesh.example")
        };
        assert!(["mesh.example", "", "cluster.local"].into_iter().all(|domain| check(domain).is_empty()));
        let errors: Vec<_> = check("other.example").iter().map(ToString::to_string).collect();
        assert_eq!(errors.len(), 1);
        assert!(
            errors[0].contains("is other.example") && errors[0].contains("settings of istiod"),
            "{errors:?}"
        );
    }

    #[test]
    fn a_mesh_config_requires_access_to_all_namespaces() {
        use crate::access::{Grant, Role};
        let editor_in = |namespaces: &[&str]| {
            let set = namespaces.iter().map(|n| (*n).to_owned()).collect();
            let grant = Grant { role: Role::Editor, namespaces: Some(set) };
            Caller::new("a", grant, super::super::Source::Local)
        };
        let system = editor_in(&["istio-system"]);
        assert!(authorize_change(&system, Kind::VirtualService, "istio-system").is_ok());
        assert!(authorize_change(&system, Kind::MeshConfig, "istio-system").is_err());
        assert!(authorize_change(&system, Kind::VirtualService, "shop").is_err());
        assert!(authorize_change(&Caller::local(), Kind::MeshConfig, "istio-system").is_ok());
    }
}
