//! Current state of the mesh: services, workloads, proxies, members, and recent events.

use std::sync::Arc;
use std::time::Duration;

use ca::identity::TrustDomain;
use registry::snapshot::Snapshot;
use registry::state::{Batch, Command as Change, Presence, Registration, WorkloadKey};
use serde_json::Value;
use tokio::time::Instant;

use super::blocking::run_blocking;
use super::local_proxies::ProxyConfig;
use super::page::{ContinueToken, MAX_PAGE_SIZE, PageRequest, key_of};
use super::types::{
    EventRow, HistoryEntry, ListMeta, Page, ProxyRow, ReleaseRequest, Released, Revisions, Rows, ServiceRow,
    Since, SourceRow, Version, WaitReport, WorkloadRow,
};
use super::{Api, ApiError, Caller, MAX_WAIT, view};
use crate::raft::wire::look_request::At;
use crate::raft::wire::{AllProxies, AllSources, GivenTo, LookRequest};
use crate::replica::Command;

/// Default number of events in a response.
const DEFAULT_LIMIT: u32 = 1000;

impl Api {
    /// Returns the latest changes in the caller's namespaces, newest first.
    #[must_use]
    pub fn history(&self, caller: &Caller, limit: usize) -> Vec<HistoryEntry> {
        let snapshot = self.snapshot();
        let entries = snapshot.history().entries().rev().map(|entry| view::history_entry(entry));
        let visible = entries.filter_map(|mut entry| {
            entry
                .changes
                .retain(|change| caller.covers_all_namespaces() || caller.covers(namespace_of(change)));
            (!entry.changes.is_empty()).then_some(entry)
        });
        visible.take(limit).collect()
    }

    /// Returns recent events of this member in the caller's namespaces, oldest first.
    ///
    /// # Errors
    ///
    /// [`ApiError::Invalid`] for a limit out of range.
    pub fn events(&self, caller: &Caller, since: &Since) -> Result<Page<EventRow>, ApiError> {
        let limit = since.limit.unwrap_or(DEFAULT_LIMIT);
        if limit == 0 || limit > MAX_PAGE_SIZE {
            return Err(ApiError::invalid_field("limit", format!("from 1 to {MAX_PAGE_SIZE}")));
        }
        let visible = |event: &EventRow| event.namespace.is_empty() || caller.covers(&event.namespace);
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let items = self.events.after(since.after.unwrap_or(0), limit, visible);
        let resource_version = self.snapshot().revision().to_string();
        Ok(Page { items, metadata: ListMeta { resource_version, ..ListMeta::default() } })
    }

    /// Returns the connected proxies of the caller's namespaces, of all members.
    ///
    /// # Errors
    ///
    /// [`ApiError::Invalid`] for an invalid page.
    pub async fn proxies(&self, caller: &Caller, rows: &Rows) -> Result<Page<ProxyRow>, ApiError> {
        let wanted = PageRequest::parse(rows.limit, rows.r#continue.as_deref())?;
        let (mut proxies, partial) = self.all_proxies().await;
        proxies.retain(|proxy| is_visible(caller, rows, &proxy.namespace));
        let revision = self.snapshot().revision().0;
        let mut page = wanted.page(revision, proxies.into_iter(), |row| row.id.clone(), |row| row);
        page.metadata.partial = partial;
        Ok(page)
    }

    /// Returns the proxies of all members by node id, and whether a member did not answer.
    pub(crate) async fn all_proxies(&self) -> (Vec<ProxyRow>, bool) {
        let all = At::Proxies(AllProxies::default());
        let remote = self.members.query::<Vec<ProxyRow>>(LookRequest { revision: 0, at: Some(all) }).await;
        let mut proxies = self.local_proxies().rows();
        proxies.extend(remote.answers.into_iter().flatten());
        // A proxy that moved to another member is listed once, with its latest connection.
        proxies.sort_by(|a, b| (&a.id, a.connected_seconds).cmp(&(&b.id, b.connected_seconds)));
        proxies.dedup_by(|a, b| a.id == b.id);
        (proxies, remote.partial)
    }

    /// Returns the configuration that a proxy was sent, of one type or of `all`, whichever member serves it.
    ///
    /// # Errors
    ///
    /// When the proxy is not connected, or the type is unknown.
    pub async fn proxy_config(&self, caller: &Caller, id: &str, kind: &str) -> Result<Value, ApiError> {
        let mut partial = false;
        let mut found = self.local_proxies().proxy_config(id, kind).await?;
        if found.is_none() {
            let query = At::Given(GivenTo { proxy: id.to_owned(), kind: kind.to_owned() });
            let remote =
                self.members.query::<Option<ProxyConfig>>(LookRequest { revision: 0, at: Some(query) }).await;
            found = remote.answers.into_iter().flatten().next();
            partial = remote.partial;
        }
        let shown = found.filter(|found| caller.covers(&found.namespace));
        let config = shown.map(|found| found.config);
        config.ok_or_else(|| {
            let who = if partial { "any member that answered" } else { "any member" };
            ApiError::NotFound(format!("no proxy `{id}` is connected to {who}"))
        })
    }

    /// Waits until every connected proxy of the caller's namespaces, at any member, runs `revision` or has
    /// rejected it, at most `timeout`.
    pub async fn wait(&self, caller: &Caller, revision: u64, timeout: Duration) -> WaitReport {
        let timeout = timeout.min(MAX_WAIT);
        let here = self.status.wait(revision, Instant::now() + timeout);
        let (mut report, elsewhere) = tokio::join!(here, self.members.wait_for_revision(revision, timeout));
        if !caller.covers_all_namespaces() {
            report.pending.retain(|pending| caller.covers(&pending.proxy.namespace));
            let statuses = self.status.proxies(Instant::now().into_std());
            let theirs =
                |id: &String| statuses.iter().any(|s| s.proxy.id == *id && caller.covers(&s.proxy.namespace));
            report.acknowledged.retain(theirs);
        }
        let mut all = view::wait_report(&report);
        for report in elsewhere {
            view::merge_wait_reply(&mut all, report, |id| caller.covers(namespace_of_node(id)));
        }
        all
    }

    /// Returns the services of the caller's namespaces.
    ///
    /// # Errors
    ///
    /// [`ApiError::Invalid`] for an invalid page, [`ApiError::Gone`] for one whose snapshot is no longer
    /// available.
    pub async fn services(&self, caller: &Caller, rows: &Rows) -> Result<Page<ServiceRow>, ApiError> {
        let (who, of) = (caller.clone(), rows.clone());
        self.rows(rows, move |snapshot, wanted| {
            let services = snapshot.services().filter(|s| is_visible(&who, &of, &s.namespace));
            let key = |s: &&std::sync::Arc<_>| key_of_service(s);
            wanted.page(snapshot.revision().0, services, key, |s| view::service_row(snapshot, s))
        })
        .await
    }

    /// Returns the workloads of the caller's namespaces.
    ///
    /// # Errors
    ///
    /// As [`Api::services`].
    pub async fn workloads(&self, caller: &Caller, rows: &Rows) -> Result<Page<WorkloadRow>, ApiError> {
        let (who, of) = (caller.clone(), rows.clone());
        self.rows(rows, move |snapshot, wanted| {
            let workloads = snapshot.workloads().filter(|w| is_visible(&who, &of, &w.key.namespace));
            let key =
                |w: &&std::sync::Arc<registry::merge::Workload>| key_of(&[&w.key.namespace, &w.key.name]);
            wanted.page(snapshot.revision().0, workloads, key, |w| view::workload_row(w))
        })
        .await
    }

    /// Returns the sources of services, as reported by the member that follows them.
    pub async fn source_rows(&self) -> Page<SourceRow> {
        let request = LookRequest { revision: 0, at: Some(At::Sources(AllSources::default())) };
        let remote = self.members.query::<Vec<SourceRow>>(request).await;
        let mut items = self.local_proxies().source_rows();
        items.extend(remote.answers.into_iter().flatten());
        items.sort_by(|a, b| a.name.cmp(&b.name));
        let metadata = ListMeta {
            resource_version: self.snapshot().revision().to_string(),
            partial: remote.partial,
            ..ListMeta::default()
        };
        Page { items, metadata }
    }

    /// Releases workloads of the caller's namespaces that are held as unknown. From now on they count as
    /// silent.
    ///
    /// # Errors
    ///
    /// [`ApiError::NotFound`] when no matching workload is held; when the log cannot be written.
    pub async fn release(&self, caller: &Caller, request: &ReleaseRequest) -> Result<Released, ApiError> {
        if let Some(namespace) = &request.namespace {
            caller.require_namespace(namespace)?;
        }
        self.raft.read_index().await?;
        let view = self.view().await?;
        let selected = |key: &WorkloadKey| {
            caller.covers(&key.namespace)
                && request.namespace.as_ref().is_none_or(|namespace| *namespace == key.namespace)
                && request.name.as_ref().is_none_or(|name| *name == key.name)
        };
        let held = view.registry.workloads().filter(|(_, workload)| workload.presence == Presence::Unknown);
        let release = |(key, workload): (&WorkloadKey, &Arc<Registration>)| {
            let (key, session) = (key.clone(), workload.session.clone());
            (key.to_string(), Change::WorkloadPresence { key, session, presence: Presence::Released })
        };
        let (workloads, commands): (Vec<String>, Vec<Change>) =
            held.filter(|(key, _)| selected(key)).map(release).unzip();
        drop(view);
        if commands.is_empty() {
            return Err(ApiError::NotFound("no matching workload is held as unknown".to_owned()));
        }
        let batch = Batch { time_ms: self.time_ms(), author: caller.name.clone(), commands };
        let (revision, _) = self.propose(caller, "release workloads", &Command::Registry(batch)).await?;
        Ok(Released { workloads, revision: revision.0 })
    }

    /// Returns a page of rows that are made from a snapshot.
    async fn rows<T: Send + 'static>(
        &self,
        rows: &Rows,
        list: impl FnOnce(&Snapshot, &PageRequest) -> Page<T> + Send + 'static,
    ) -> Result<Page<T>, ApiError> {
        let wanted = PageRequest::parse(rows.limit, rows.r#continue.as_deref())?;
        let consistency = rows.consistency.unwrap_or_default();
        let after: Option<&ContinueToken> = wanted.after.as_ref();
        let snapshot = self.read_page(after, consistency).await?;
        let read = snapshot.clone();
        let page = run_blocking(move || Ok(list(&read, &wanted))).await?;
        if !page.metadata.r#continue.is_empty() {
            self.keep_page_snapshot(&snapshot);
        }
        Ok(page)
    }

    /// Returns the position of this member in the log, and the revisions in its history.
    #[must_use]
    pub fn revisions(&self) -> Revisions {
        let (snapshot, status) = (self.snapshot(), self.raft.status().borrow().clone());
        let mut entries = snapshot.history().entries();
        let oldest = entries.next().map(|entry| entry.revision.0);
        Revisions {
            configuration: snapshot.revision().0,
            applied: status.applied,
            committed: status.committed,
            term: status.term,
            oldest,
            newest: entries.next_back().map(|entry| entry.revision.0).or(oldest),
        }
    }

    /// Returns the version and the role of this member.
    #[must_use]
    pub fn version(&self) -> Version {
        let status = self.raft.status().borrow().clone();
        let issuing = self.issuing.load();
        let domain: &TrustDomain = issuing.trust_domain();
        Version {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            trust_domain: domain.as_str().to_owned(),
            revision: self.snapshot().revision().0,
            member: status.id,
            role: if status.leading { "leader" } else { "follower" }.to_owned(),
            xds: self.xds.clone(),
            xds_members: self.addresses(),
        }
    }
}

/// Returns whether a row's namespace is requested and visible to the caller.
fn is_visible(caller: &Caller, rows: &Rows, namespace: &str) -> bool {
    caller.covers(namespace) && rows.namespace.as_deref().is_none_or(|wanted| wanted == namespace)
}

fn key_of_service(service: &registry::model::service::Service) -> String {
    service.hostname.clone()
}

/// Returns the namespace in `+VirtualService/shop/reviews`; empty for mesh-wide objects.
fn namespace_of(change: &str) -> &str {
    change.split('/').nth(1).unwrap_or_default()
}

/// Returns the namespace in a node id, `sidecar~IP~NAME.NAMESPACE~DOMAIN`.
fn namespace_of_node(node: &str) -> &str {
    let name = node.split('~').nth(2).unwrap_or_default();
    name.rsplit_once('.').map_or("", |(_, namespace)| namespace)
}
