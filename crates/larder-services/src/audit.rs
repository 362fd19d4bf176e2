//! Queries the audit log, and records purges and changes to server settings. All other events are
//! written by the commit that makes the change; see
//! [`RecordChanges::audit`](crate::RecordChanges::audit).

use crate::SharedDeps;
use crate::access::{Access, ProjectAction, ProjectHandle, authorize};
use crate::callers::{Caller, SERVER};
use crate::records::{AuditEntry, AuditEvent, BY_KEY, RecordChanges, RecordPage, Records};
use larder_core::{ProjectNumber, Result, Timestamp, hex, stop};
use larder_drive::Drive;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{MAX_RECORDS_PER_PAGE, RawTable, RecordCursor, RecordRange};
use larder_store::{Commit, Durability, Op};
use serde_json::json;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The values of server settings, by name.
type SettingValues = BTreeMap<&'static str, String>;

/// A filter for events. All conditions must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditFilter {
    /// Only events about this project.
    pub project: Option<ProjectNumber>,
    /// Only events caused by this actor.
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
    pub(crate) fn new(deps: &SharedDeps) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            home: deps.home.clone(),
            access: deps.access.clone(),
        })
    }

    /// Returns the operations that write an audit event. The caller adds them to its own commit in
    /// `home`.
    pub fn event_ops(&self, caller: &Caller, event: &'static str, object: &str) -> Vec<Op> {
        let mut changes = RecordChanges::default();
        changes.audit(caller.audit_event(event, object));
        let (_preconditions, ops) = self.records.commit_parts(changes);
        ops
    }

    /// Records that the caller has permanently deleted versions or deleted files of a project. The
    /// event has no path, because admins read the log without being members. Errors are only
    /// logged, because the deletion is already committed, and may have been the way out of a full
    /// disk.
    pub fn record_purge(&self, caller: &Caller, project: &ProjectHandle) {
        self.record_purge_in(caller, project.number, &project.id);
    }

    /// Like [`AuditLog::record_purge`], for a project that the caller has not opened.
    pub fn record_purge_in(&self, caller: &Caller, number: ProjectNumber, id: &str) {
        let mut changes = RecordChanges::default();
        let event = caller.audit_event("history-purged", id);
        changes.audit(AuditEvent {
            project: Some(number),
            ..event
        });
        if let Err(error) = self.records.commit(changes) {
            tracing::warn!(%error, "cannot record a purge in the audit log");
        }
    }

    /// Records in the audit log which server settings have changed since the last start. Only
    /// digests of the values are stored. `former` has the values that an earlier release spelled
    /// differently, in that spelling. Errors are only logged.
    pub fn record_settings(&self, values: &SettingValues, former: &SettingValues) {
        if let Err(error) = self.try_record_settings(values, former) {
            tracing::warn!(%error, "cannot record settings in the audit log");
        }
    }

    fn try_record_settings(&self, values: &SettingValues, former: &SettingValues) -> Result<()> {
        let catalog = self.records.catalog();
        let table = RawTable::Settings;
        let stored = catalog
            .record(table, settings::STARTUP_SETTINGS)?
            .unwrap_or_default();
        // The record is empty before the first start.
        let old_digests: BTreeMap<String, String> =
            serde_json::from_slice(&stored).unwrap_or_default();

        let digest = |value: &String| hex::encode(&blake3::hash(value.as_bytes()).as_bytes()[..8]);
        let new_digests: BTreeMap<String, String> = values
            .iter()
            .map(|(name, value)| ((*name).to_owned(), digest(value)))
            .collect();
        if new_digests == old_digests {
            return Ok(());
        }

        // A setting that is new in this release does not count as changed.
        let has_changed = |name: &&str| {
            let spellings = [values.get(*name), former.get(*name)];
            let is_current = |old| spellings.into_iter().flatten().any(|it| digest(it) == old);
            old_digests
                .get(*name)
                .is_some_and(|old| !is_current(old.as_str()))
        };
        let changed: Vec<&'static str> = values.keys().copied().filter(has_changed).collect();
        let mut changes = RecordChanges::default();
        if !changed.is_empty() {
            let event = Caller::operator_without_user().audit_event("settings-changed", SERVER);
            changes.audit(AuditEvent {
                settings: changed,
                ..event
            });
        }

        let (preconditions, mut ops) = self.records.commit_parts(changes);
        let value = Some(json!(new_digests).to_string().into_bytes());
        ops.push(Op::SetRecord {
            table,
            key: settings::STARTUP_SETTINGS.to_vec(),
            value,
        });
        let at = self.home.now();
        catalog
            .commit(Commit {
                at,
                op_id: None,
                preconditions,
                ops,
                durability: Durability::Power,
            })
            .map(drop)
    }

    /// Returns a page of the audit log, newest first.
    ///
    /// # Errors
    /// `Denied` if the caller is not an admin and may not manage the project named in `filter`;
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn list(
        &self,
        caller: &Caller,
        filter: &AuditFilter,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<AuditEntry>> {
        let AuditFilter {
            project,
            actor,
            since,
        } = filter;
        match *project {
            Some(project) => authorize(
                caller,
                project,
                self.access.role_in(project, &caller.user)?,
                ProjectAction::Manage,
            )?,
            None => caller.require_admin()?,
        }

        let (index, prefix) = match (actor, *project) {
            (Some(actor), _) => (Some(AuditEntry::BY_ACTOR), AuditEntry::actor_prefix(actor)),
            (None, Some(project)) => (
                Some(AuditEntry::BY_PROJECT),
                AuditEntry::project_prefix(project),
            ),
            (None, None) => (BY_KEY, Vec::new()),
        };
        let range = RecordRange::StartsWith(prefix);
        let mut page: RecordPage<AuditEntry> = self.records.list(index, range, after, limit)?;

        if let Some(since) = since {
            if page
                .items
                .last()
                .is_some_and(|last| last.ends_scan_since(*since))
            {
                page.next = None;
            }
            page.items.retain(|entry| entry.at >= *since);
        }
        if project.is_some() {
            page.items.retain(|entry| entry.project == *project);
        }

        // Repeated events within one hour can share a record, whose key holds the end of that hour.
        // Key order is therefore only roughly time order.
        page.items.sort_by_key(|entry| Reverse(entry.at));
        Ok(page)
    }

    /// Returns the IP addresses from which `user` has logged in, according to the most recent
    /// events.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn login_addresses(&self, user: &str) -> Result<Vec<IpAddr>> {
        let range =
            RecordRange::StartsWith(AuditEntry::actor_prefix(&self.records.user_name(user)?));
        let page: RecordPage<AuditEntry> = self.records.list(
            Some(AuditEntry::BY_ACTOR),
            range,
            None,
            MAX_RECORDS_PER_PAGE,
        )?;
        Ok(page.items.iter().filter_map(login_address).collect())
    }

    /// Returns the user and the IP address of each login among the `max_events` most recent events.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn recent_logins(&self, max_events: usize) -> Result<Vec<(String, IpAddr)>> {
        let mut logins = Vec::new();
        for entry in self
            .records
            .scan::<AuditEntry>(BY_KEY, RecordRange::All, MAX_RECORDS_PER_PAGE)
            .take(max_events)
        {
            let entry = entry?.record;
            if let Some(address) = login_address(&entry) {
                logins.push((entry.actor, address));
            }
        }
        Ok(logins)
    }

    /// Returns how many events of each kind were recorded since a time.
    ///
    /// # Errors
    /// `Unavailable` if the work of this thread is canceled; `Corrupt` for a damaged record;
    /// catalog errors.
    pub fn event_counts(&self, since: Timestamp) -> Result<BTreeMap<String, u64>> {
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        for entry in self
            .records
            .scan::<AuditEntry>(BY_KEY, RecordRange::All, MAX_RECORDS_PER_PAGE)
        {
            stop::check()?;
            let entry = entry?.record;
            if entry.ends_scan_since(since) {
                break;
            }
            // Key order is only roughly time order, so an older entry can come before the end.
            if entry.at >= since {
                *counts.entry(entry.event).or_default() += 1 + entry.earlier_events;
            }
        }
        Ok(counts)
    }
}

/// Returns the client's address if the event is a successful login.
fn login_address(entry: &AuditEntry) -> Option<IpAddr> {
    match entry.event.as_str() {
        // A login on the page that grants a client access leaves only the event for the token.
        "logged-in" | "password-used" | "token-made" | "token-renewed" => entry.address,
        _ => None,
    }
}
