//! Earlier revisions of the configuration: reading, comparing and restoring them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use registry::config::Object;
use registry::state::{
    Batch, Command as Change, Delete, ObjectKey, PastConfig, PastError, Put, Revision, State,
};
use serde_json::Value;

use super::blocking::run_blocking;
use super::change::Plan;
use super::objects::{object_key, parse_kind};
use super::types::{
    ApplyReport, DiffReport, Difference, HistoryRetention, List, ListMeta, Mode, ObjectDiff, ObjectPath,
    RollbackRequest,
};
use super::{Api, ApiError, Caller, diff};
use crate::replica::Command;

impl From<PastError> for ApiError {
    fn from(error: PastError) -> Self {
        match error {
            PastError::Future { .. } | PastError::Forgotten { .. } => Self::NotFound(error.to_string()),
            PastError::Unreadable { .. } => Self::Conflict(error.to_string()),
        }
    }
}

impl Api {
    /// Returns an object as it was at a revision, in the format of Kubernetes.
    ///
    /// # Errors
    ///
    /// [`ApiError::NotFound`] when the object did not exist, or the history does not include the revision.
    pub async fn get_at(&self, caller: &Caller, path: &ObjectPath, revision: u64) -> Result<Value, ApiError> {
        let key = object_key(path)?;
        caller.require_namespace(&path.namespace)?;
        let past = self.past(revision).await?;
        let object = past.objects.get(&key).map(|object| object.to_json());
        object.ok_or_else(|| ApiError::NotFound(format!("{key} did not exist at revision {revision}")))
    }

    /// Returns the objects of a kind, or of all kinds (`all`), as they were at a revision, in one or all of
    /// the caller's namespaces.
    ///
    /// # Errors
    ///
    /// When the kind is unknown, or the history does not include the revision.
    pub async fn list_at(
        &self,
        caller: &Caller,
        kind: &str,
        namespace: Option<&str>,
        revision: u64,
    ) -> Result<List, ApiError> {
        let kind = if kind == "all" { None } else { Some(parse_kind(kind)?) };
        let past = self.past(revision).await?;
        let of_kind = past.objects.values().filter(|object| kind.is_none_or(|kind| object.kind == kind));
        let scoped = of_kind.filter(|object| {
            caller.covers(&object.namespace)
                && namespace.is_none_or(|namespace| object.namespace == namespace)
        });
        Ok(List {
            api_version: "v1".to_owned(),
            kind: "List".to_owned(),
            metadata: ListMeta { resource_version: revision.to_string(), ..ListMeta::default() },
            items: scoped.map(|object| object.to_json()).collect(),
        })
    }

    /// Compares two revisions in the caller's namespaces. Without `to`, `from` is compared with the current
    /// configuration.
    ///
    /// # Errors
    ///
    /// When the history does not include a revision.
    pub async fn diff(&self, caller: &Caller, from: u64, to: Option<u64>) -> Result<DiffReport, ApiError> {
        let caller = caller.clone();
        let state = self.view().await?.registry;
        let to = to.unwrap_or(state.revision().0);
        run_blocking(move || {
            let (old, new) = (state.config_at(Revision(from))?, state.config_at(Revision(to))?);
            let sides = [format!("revision {from}"), format!("revision {to}")];
            let differing = differences(&old.objects, &new.objects);
            let differing = differing.into_iter().filter(|(key, ..)| caller.covers(&key.namespace));
            let objects = differing.map(|(key, before, after)| object_diff(&key, &sides, before, after));
            Ok(DiffReport { from, to, objects: objects.collect() })
        })
        .await
    }

    /// Restores the configuration of a revision in one commit of all objects that differ. If any of them is
    /// changed concurrently, nothing is committed.
    ///
    /// # Errors
    ///
    /// When the history does not include the revision, when the earlier objects are invalid together with
    /// those that stay, or when an object is changed concurrently.
    pub async fn rollback(
        &self,
        caller: &Caller,
        request: &RollbackRequest,
        mode: Mode,
    ) -> Result<ApplyReport, ApiError> {
        match &request.namespace {
            Some(namespace) => caller.require_namespace(namespace)?,
            None => caller.require_all_namespaces("a rollback of all namespaces")?,
        }
        self.raft.read_index().await?;
        let state = self.view().await?.registry;
        let (to, namespace) = (Revision(request.to), request.namespace.clone());
        let plan =
            run_blocking(move || Ok(rollback_plan(&state, &state.config_at(to)?, namespace.as_deref())))
                .await?;
        self.execute(caller, &format!("rollback to {to}"), plan, mode).await
    }

    /// Sets the retention of the history.
    ///
    /// # Errors
    ///
    /// When the log cannot be written.
    pub async fn set_history_retention(
        &self,
        caller: &Caller,
        retention: HistoryRetention,
    ) -> Result<(), ApiError> {
        let age_ms = retention.age_seconds.saturating_mul(1000);
        let commands = vec![Change::SetHistoryRetention { entries: retention.entries, age_ms }];
        let batch = Batch { time_ms: self.time_ms(), author: caller.name.clone(), commands };
        self.propose(caller, "set history retention", &Command::Registry(batch)).await?;
        Ok(())
    }

    /// Returns the retention of the history.
    #[must_use]
    pub fn history_retention(&self) -> HistoryRetention {
        let snapshot = self.snapshot();
        let history = snapshot.history();
        HistoryRetention { entries: history.limit(), age_seconds: history.age_ms() / 1000 }
    }

    async fn past(&self, revision: u64) -> Result<PastConfig, ApiError> {
        let state = self.view().await?.registry;
        run_blocking(move || Ok(state.config_at(Revision(revision))?)).await
    }
}

type Objects = BTreeMap<ObjectKey, Arc<Object>>;
type Differing<'a> = (ObjectKey, Option<&'a Arc<Object>>, Option<&'a Arc<Object>>);

/// Returns the objects that differ in what their authors wrote, with both versions.
fn differences<'a>(old: &'a Objects, new: &'a Objects) -> Vec<Differing<'a>> {
    let keys: BTreeSet<&ObjectKey> = old.keys().chain(new.keys()).collect();
    let pairs = keys.into_iter().map(|key| (key.clone(), old.get(key), new.get(key)));
    pairs.filter(|(_, before, after)| !same(*before, *after)).collect()
}

fn same(a: Option<&Arc<Object>>, b: Option<&Arc<Object>>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => Arc::ptr_eq(a, b) || diff::written(a) == diff::written(b),
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}

fn object_diff(
    key: &ObjectKey,
    [from, to]: &[String; 2],
    before: Option<&Arc<Object>>,
    after: Option<&Arc<Object>>,
) -> ObjectDiff {
    let change = match (before, after) {
        (None, _) => Difference::Added,
        (Some(_), Some(_)) => Difference::Changed,
        (Some(_), None) => Difference::Removed,
    };
    let [old, new] = [before, after].map(|object| object.map(|object| diff::written(object)));
    let name = key.to_string();
    ObjectDiff { diff: diff::unified(&name, [from, to], old.as_ref(), new.as_ref()), object: name, change }
}

/// Returns the changes that lead from `state` to `past`. Each expects the current revision of its object.
fn rollback_plan(state: &State, past: &PastConfig, namespace: Option<&str>) -> Plan {
    let now: Objects = state.objects().map(|(key, object)| (key.clone(), object.clone())).collect();
    let mut plan = Plan::default();
    for (key, current, then) in differences(&now, &past.objects) {
        if namespace.is_some_and(|namespace| key.namespace != namespace) {
            continue;
        }
        if let Some(cluster) = current.into_iter().chain(then).find_map(|object| object.kubernetes_cluster())
        {
            plan.warnings.push(format!(
                "{key}: is not rolled back, because it comes from the Kubernetes cluster {cluster}"
            ));
            continue;
        }
        let expected = Some(Revision(current.map_or(0, |object| object.revision)));
        match then {
            Some(object) => plan.puts.push(Put { object: object.clone(), expected }),
            None => plan.deletes.push(Delete { key, expected }),
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(text: &str) -> Vec<Object> {
        let rule = |(name, host): (&str, &str)| {
            format!(
                "---\napiVersion: networking.istio.io/v1\nkind: DestinationRule\nmetadata: {{name: {name}}}\nspec: {{host: {host}}}\n"
            )
        };
        let text: String = text.split(' ').filter_map(|part| part.split_once('=')).map(rule).collect();
        registry::config::parse("test.yaml", &text).unwrap().0
    }

    #[test]
    fn a_rollback_restores_the_past_and_expects_current_revisions() {
        let mut state = State::default();
        state.apply(Revision(1), &Batch::put_objects(1, "a", rules("a=x b=y")));
        state.apply(Revision(2), &Batch::put_objects(2, "a", rules("a=z c=y")));
        let gone = state.objects().map(|(key, _)| key.clone()).find(|key| key.name == "b").unwrap();
        state.apply(Revision(3), &Batch::delete_objects(3, "a", [gone]));
        let past = state.config_at(Revision(1)).unwrap();
        let plan = rollback_plan(&state, &past, None);
        assert_eq!(plan.puts.iter().map(|put| put.expected.unwrap().0).collect::<Vec<_>>(), [2, 0]);
        let delete = &plan.deletes[0];
        assert_eq!((delete.key.name.as_str(), delete.expected), ("c", Some(Revision(2))));
        assert!(rollback_plan(&state, &past, Some("other")).keys().is_empty());

        let command = Change::Change { puts: plan.puts, deletes: plan.deletes };
        let batch = Batch { time_ms: 4, author: "a".to_owned(), commands: vec![command] };
        let (_, outcome) = state.apply(Revision(4), &batch);
        assert!(outcome.conflict().is_none());
        let now = state.config_at(Revision(4)).unwrap();
        assert!(differences(&past.objects, &now.objects).is_empty());
        assert!(rollback_plan(&state, &past, None).keys().is_empty());
        // A rollback can be rolled back too.
        assert_eq!(rollback_plan(&state, &state.config_at(Revision(3)).unwrap(), None).puts.len(), 2);
    }
}
