//! Reads the audit log, and records changed settings there. The commit that makes another change also writes
//! its event: see [`RecordChanges::note`](crate::RecordChanges::note).

use crate::ServiceParts;
use crate::access::{Access, ProjectAction, permit};
use crate::callers::{Caller, SERVER};
use crate::records::{AuditEntry, AuditEvent, RecordChanges, RecordPage, Records};
use larder_core::{ProjectNumber, Result, Timestamp, hex, stop};
use larder_drive::Drive;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RECORDS_PAGE_MAX, RawTable, RecordCursor, RecordRange};
use larder_store::{Commit, Durability, Op};
use serde_json::json;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// A filter for events. All conditions must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditFilter {
    /// Only events about this project.
    pub project: Option<ProjectNumber>,
    /// Only events of this actor.
    pub actor: Option<String>,
    /// Only events since this time.
    pub since: Option<Timestamp>,
}

/// The audit log of a server.
pub struct AuditLog {
    records: Records,
    home: Arc<Drive>,
    access: Arc<Access>,
}

impl AuditLog {
    pub(crate) fn new(parts: &ServiceParts) -> Arc<Self> {
        Arc::new(Self {
            records: parts.records.clone(),
            home: parts.home.clone(),
            access: parts.access.clone(),
        })
    }

    /// Returns the operations that write an audit event. The caller adds them to its own commit in `home`.
    pub fn noted(&self, by: &Caller, event: &'static str, object: &str) -> Vec<Op> {
        let mut changes = RecordChanges::default();
        changes.note(by.event(event, object));
        self.records.parts(changes).1
    }

    /// Records in the audit log which settings of the server have other values than at its last start. Stores
    /// only digests of the values. An error is only logged.
    pub fn note_settings(&self, values: &BTreeMap<&'static str, String>) {
        if let Err(error) = self.compare_settings(values) {
            tracing::warn!(%error, "settings not recorded");
        }
    }

    fn compare_settings(&self, values: &BTreeMap<&'static str, String>) -> Result<()> {
        let catalog = self.records.catalog();
        let table = RawTable::Settings;
        let stored = catalog.record(table, settings::STARTED_WITH)?.unwrap_or_default();
        // The record is empty before the first start.
        let before: BTreeMap<String, String> = serde_json::from_slice(&stored).unwrap_or_default();
        let digest = |value: &String| hex::digits(&blake3::hash(value.as_bytes()).as_bytes()[..8]);
        let now: BTreeMap<String, String> =
            values.iter().map(|(name, value)| ((*name).to_owned(), digest(value))).collect();
        if now == before {
            return Ok(());
        }
        // A setting that the earlier release did not have was not changed.
        let is_other = |name: &&str| before.get(*name).is_some_and(|old| now.get(*name) != Some(old));
        let changed: Vec<&'static str> = values.keys().copied().filter(is_other).collect();
        let mut changes = RecordChanges::default();
        if !changed.is_empty() {
            let event = Caller::operator("").event("settings-changed", SERVER);
            changes.note(AuditEvent { settings: changed, ..event });
        }
        let (expect, mut ops) = self.records.parts(changes);
        let value = Some(json!(now).to_string().into_bytes());
        ops.push(Op::SetRecord { table, key: settings::STARTED_WITH.to_vec(), value });
        let at = self.home.now();
        catalog.commit(Commit { at, op_id: None, expect, ops, durability: Durability::Power }).map(drop)
    }

    /// Returns a page of the audit log, newest first.
    ///
    /// # Errors
    /// `Denied` if the caller neither is an admin nor may manage the project of the filter; `Corrupt` for a
    /// damaged record; errors of the catalog.
    pub fn list(
        &self,
        by: &Caller,
        filter: &AuditFilter,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<AuditEntry>> {
        let AuditFilter { project, actor, since } = filter;
        match *project {
            Some(project) => {
                permit(by, project, self.access.role_in(project, &by.user)?, ProjectAction::Manage)?
            }
            None => by.must_be_admin()?,
        }
        let (index, range) = match (actor, *project) {
            (Some(actor), _) => (Some(AuditEntry::BY_ACTOR), AuditEntry::of_actor(actor)),
            (None, Some(project)) => (Some(AuditEntry::BY_PROJECT), AuditEntry::of_project(project)),
            (None, None) => (None, Vec::new()),
        };
        let range = RecordRange::StartsWith(range);
        let mut page: RecordPage<AuditEntry> = self.records.list(index, range, after, limit)?;
        if let Some(since) = since {
            if page.items.last().is_some_and(|last| last.is_past(*since)) {
                page.next = None;
            }
            page.items.retain(|entry| entry.at >= *since);
        }
        page.items.retain(|entry| project.is_none() || entry.project == *project);
        // A record that events share lies at the end of its hour.
        page.items.sort_by_key(|entry| Reverse(entry.at));
        Ok(page)
    }

    /// Returns the addresses from which `user` has logged in, as far as the newest events say.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn log_in_addresses(&self, user: &str) -> Result<Vec<IpAddr>> {
        let range = RecordRange::StartsWith(AuditEntry::of_actor(user));
        let page: RecordPage<AuditEntry> =
            self.records.list(Some(AuditEntry::BY_ACTOR), range, None, RECORDS_PAGE_MAX)?;
        let log_ins =
            page.items.iter().filter(|entry| matches!(entry.event.as_str(), "logged-in" | "password-used"));
        Ok(log_ins.filter_map(|entry| entry.address).collect())
    }

    /// Returns how many events of each kind were recorded since a time.
    ///
    /// # Errors
    /// `Unavailable` if the work of this thread is cancelled; `Corrupt` for a damaged record; errors of the
    /// catalog.
    pub fn report(&self, since: Timestamp) -> Result<BTreeMap<String, u64>> {
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        for entry in self.records.scan::<AuditEntry>(None, RecordRange::All, RECORDS_PAGE_MAX) {
            stop::check()?;
            let entry = entry?.record;
            if entry.is_past(since) {
                break;
            }
            if entry.at >= since {
                *counts.entry(entry.event).or_default() += 1 + entry.others;
            }
        }
        Ok(counts)
    }
}
