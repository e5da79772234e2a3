//! Field `status` of custom resources, without IO.
//!
//! The status has only fields that Istio's definitions have too. Their `validationMessages` have no place for
//! a text, so all texts are in conditions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use registry::config::{Object, Problem, Severity, unknown_hosts, validate_set_with};
use registry::snapshot::Snapshot;
use registry::state::ObjectKey;
use serde_json::{Value, json};

use super::mirror::{Outcome, Verdict, summary};
use super::resource::{Content, Resource, finding, text};

/// Condition that the mesh has this generation of the resource.
const ACCEPTED: &str = "Accepted";
/// Condition that there are no warnings, and no errors in relation to other objects.
const PASSED_ANALYSIS: &str = "PassedAnalysis";
/// Condition that all connected proxies have acknowledged the resource.
const RECONCILED: &str = "Reconciled";

/// Level, name and code of Istio's validation messages for errors and for warnings.
const ERROR: [&str; 3] = ["ERROR", "SchemaValidationError", "IST0106"];
const WARNING: [&str; 3] = ["WARNING", "SchemaWarning", "IST0133"];

/// Problems of objects in relation to others, by `Kind/namespace/name`.
#[derive(Debug, Default)]
pub struct Analysis(BTreeMap<String, Vec<Problem>>);

impl Analysis {
    /// Analyses all objects of the mesh, with the rules of `istioctl apply`.
    #[must_use]
    pub fn of(snapshot: &Snapshot) -> Self {
        let objects: Vec<&Object> = snapshot.objects().map(AsRef::as_ref).collect();
        let domain = snapshot.domain_suffix();
        let mut problems = validate_set_with(&objects, domain, &|host| snapshot.discovered_namespace(host));
        problems.extend(unknown_hosts(&objects, snapshot.services().map(AsRef::as_ref), domain));
        let mut analysis = Self::default();
        for problem in problems {
            analysis.0.entry(problem.object.clone()).or_default().push(problem);
        }
        analysis
    }
}

/// Progress of the connected proxies.
#[derive(Debug, Default)]
pub struct Rollout {
    /// Revision that each proxy runs, in ascending order.
    all: Vec<u64>,
    /// The same for the proxies that reject a part of their configuration.
    rejecting: Vec<u64>,
}

impl Rollout {
    /// Takes for each proxy the revision that it runs, and whether it rejects a later one.
    #[must_use]
    pub fn new(mut proxies: Vec<(u64, bool)>) -> Self {
        proxies.sort_unstable();
        let rejecting = proxies.iter().filter(|(_, rejects)| *rejects).map(|(revision, _)| *revision);
        Self { rejecting: rejecting.collect(), all: proxies.iter().map(|(revision, _)| *revision).collect() }
    }

    fn condition(&self, revision: u64) -> Condition {
        let behind = |proxies: &[u64]| proxies.partition_point(|runs| *runs < revision);
        let (reason, count, state) = match (behind(&self.rejecting), behind(&self.all)) {
            (_, 0) => return Condition::reconciled(revision),
            (0, pending) => ("Pending", pending, "not acknowledged"),
            (rejecting, _) => ("Rejected", rejecting, "rejected"),
        };
        let proxies = if count == 1 { "1 proxy has".to_owned() } else { format!("{count} proxies have") };
        let message = format!("{proxies} {state} configuration {revision}; see istioctl proxy-status");
        Condition { kind: RECONCILED, holds: false, reason, message }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Condition {
    kind: &'static str,
    holds: bool,
    reason: &'static str,
    message: String,
}

impl Condition {
    fn accepted(control_plane: &str) -> Self {
        let message = format!("accepted by the control plane with istio.io/rev={control_plane}");
        Self { kind: ACCEPTED, holds: true, reason: "Accepted", message }
    }

    fn reconciled(revision: u64) -> Self {
        let message = format!("all connected proxies have acknowledged configuration {revision}");
        Self { kind: RECONCILED, holds: true, reason: "Acknowledged", message }
    }

    fn status(&self) -> &'static str {
        if self.holds { "True" } else { "False" }
    }

    /// Returns the condition of this type in a status, if it has the same value.
    fn find<'a>(&self, status: &'a Value) -> Option<&'a Value> {
        let is_same =
            |found: &&Value| text(found, "/type") == self.kind && text(found, "/status") == self.status();
        items(status, "conditions").find(is_same)
    }

    fn is_in(&self, status: &Value) -> bool {
        self.find(status).is_some_and(|found| text(found, "/message") == self.message)
    }
}

/// Part of a status that this control plane writes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Status {
    uid: String,
    generation: i64,
    conditions: Vec<Condition>,
    messages: Vec<[&'static str; 3]>,
}

impl Status {
    /// Returns the field `status` with this part, and with what others have put into `current`.
    fn merge_into(&self, current: &Value, now: &str) -> Value {
        let is_foreign =
            |found: &&Value| ![ACCEPTED, PASSED_ANALYSIS, RECONCILED].contains(&text(found, "/type"));
        let conditions = self.conditions.iter().map(|condition| {
            let since = condition.find(current).and_then(|found| found.get("lastTransitionTime")?.as_str());
            json!({
                "type": condition.kind,
                "status": condition.status(),
                "reason": condition.reason,
                "message": condition.message,
                "observedGeneration": self.generation,
                "lastTransitionTime": since.unwrap_or(now),
            })
        });
        let conditions: Vec<Value> =
            items(current, "conditions").filter(is_foreign).cloned().chain(conditions).collect();
        let is_foreign =
            |found: &&Value| [ERROR, WARNING].iter().all(|[.., code]| *code != text(found, "/type/code"));
        let messages = self
            .messages
            .iter()
            .map(|[level, name, code]| json!({"level": level, "type": {"name": name, "code": code}}));
        let messages: Vec<Value> =
            items(current, "validationMessages").filter(is_foreign).cloned().chain(messages).collect();
        json!({"observedGeneration": self.generation, "conditions": conditions, "validationMessages": messages})
    }

    fn is_in(&self, current: &Value) -> bool {
        // Istio writes the generation as a string.
        let observed =
            current.get("observedGeneration").and_then(|n| n.as_i64().or_else(|| n.as_str()?.parse().ok()));
        !self.conditions.is_empty()
            && observed == Some(self.generation)
            && self.conditions.iter().all(|condition| condition.is_in(current))
    }
}

fn items<'a>(status: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    status.get(list).and_then(Value::as_array).into_iter().flatten()
}

/// Pending update of the status of a resource.
#[derive(Debug)]
pub struct Update {
    pub resource: Arc<Resource>,
    status: Status,
}

impl Update {
    /// Returns the JSON merge patch, which fails if the resource has changed. `now` is an RFC 3339 time.
    #[must_use]
    pub fn patch(&self, now: &str) -> Value {
        let status = self.status.merge_into(&self.resource.status, now);
        json!({"metadata": {"resourceVersion": self.resource.resource_version}, "status": status})
    }
}

/// Statuses that this control plane has written.
///
/// A status is not written twice in a row, even if another controller has replaced it. So two control planes
/// that share a resource do not overwrite each other forever.
#[derive(Debug)]
pub struct Statuses {
    /// Revision of the control plane, as in the label `istio.io/rev`.
    control_plane: String,
    written: BTreeMap<ObjectKey, Status>,
}

impl Statuses {
    #[must_use]
    pub fn new(control_plane: &str) -> Self {
        Self { control_plane: control_plane.to_owned(), written: BTreeMap::new() }
    }

    /// Returns the newest revision of the mesh whose rollout is not known to be complete.
    #[must_use]
    pub fn awaited_revision(&self, outcomes: &[Outcome]) -> Option<u64> {
        let awaited = |outcome: &Outcome| {
            let Verdict::Accepted(revision) = outcome.verdict else { return None };
            (!self.is_reconciled(&outcome.resource, revision)).then_some(revision)
        };
        outcomes.iter().filter_map(awaited).max()
    }

    /// Returns the necessary updates: first those of refused resources, then those of the latest changes.
    pub fn updates(&mut self, outcomes: &[Outcome], analysis: &Analysis, rollout: &Rollout) -> Vec<Update> {
        let keys: BTreeSet<&ObjectKey> = outcomes.iter().map(|outcome| &outcome.resource.key).collect();
        self.written.retain(|key, _| keys.contains(key));
        let mut updates = Vec::new();
        for outcome @ Outcome { resource, verdict } in outcomes {
            let Some(status) = self.status(outcome, analysis, rollout) else { continue };
            if !status.is_in(&resource.status) && self.written.get(&resource.key) != Some(&status) {
                let revision = if let Verdict::Accepted(revision) = verdict { *revision } else { u64::MAX };
                updates.push((revision, Update { resource: Arc::clone(resource), status }));
            }
        }
        updates.sort_by_key(|(revision, _)| std::cmp::Reverse(*revision));
        updates.into_iter().map(|(_, update)| update).collect()
    }

    /// Records that the API server has stored an update.
    pub fn on_written(&mut self, update: Update) {
        self.written.insert(update.resource.key.clone(), update.status);
    }

    /// Returns whether the rollout was complete at some time. Proxies that connect later do not change that.
    fn is_reconciled(&self, resource: &Resource, revision: u64) -> bool {
        let reconciled = Condition::reconciled(revision);
        let written = self.written.get(&resource.key);
        reconciled.is_in(&resource.status)
            || written.is_some_and(|status| status.conditions.contains(&reconciled))
    }

    /// Returns the status that a resource should have; `None` if it is not this control plane's to write.
    fn status(&self, outcome: &Outcome, analysis: &Analysis, rollout: &Rollout) -> Option<Status> {
        let resource = &*outcome.resource;
        let accepted = Condition::accepted(&self.control_plane);
        let refused = |reason, message: &String| {
            (vec![Condition { kind: ACCEPTED, holds: false, reason, message: message.clone() }], vec![ERROR])
        };
        let (conditions, messages) = match &outcome.verdict {
            Verdict::Ignored if accepted.is_in(&resource.status) => (Vec::new(), Vec::new()),
            Verdict::Ignored => return None,
            Verdict::Invalid(errors) => refused("Invalid", errors),
            Verdict::Conflict(reason) => refused("Conflict", reason),
            Verdict::Accepted(revision) => {
                let (passed, messages) = analysis_condition(resource, analysis);
                let reconciled = match self.is_reconciled(resource, *revision) {
                    true => Condition::reconciled(*revision),
                    false => rollout.condition(*revision),
                };
                (vec![accepted, passed, reconciled], messages)
            }
        };
        Some(Status { uid: resource.uid.clone(), generation: resource.generation, conditions, messages })
    }
}

/// Returns the condition `PassedAnalysis` with the validation messages that belong to it.
fn analysis_condition(resource: &Resource, analysis: &Analysis) -> (Condition, Vec<[&'static str; 3]>) {
    let problems = analysis.0.get(&resource.key.to_string()).map(Vec::as_slice).unwrap_or_default();
    let of = |severity| {
        let found = problems.iter().filter(|problem| problem.severity == severity);
        found.map(|problem| finding(&problem.path.to_string(), &problem.message)).collect::<Vec<_>>()
    };
    let (errors, mut warnings) = (of(Severity::Error), of(Severity::Warning));
    if let Content::Valid(_, own) = &resource.content {
        warnings.extend(own.iter().cloned());
    }
    let (reason, messages) = match (errors.is_empty(), warnings.is_empty()) {
        (true, true) => ("NoProblems", vec![]),
        (true, false) => ("Warnings", vec![WARNING]),
        (false, true) => ("Errors", vec![ERROR]),
        (false, false) => ("Errors", vec![ERROR, WARNING]),
    };
    let message = summary(&[errors, warnings].concat());
    (Condition { kind: PASSED_ANALYSIS, holds: messages.is_empty(), reason, message }, messages)
}
