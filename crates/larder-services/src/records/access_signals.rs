//! Tells the streams of a project that one of its readers may have lost access.
//!
//! A server can have a stream for every project of every device, so a commit signals only the
//! projects that it can affect. For example, a new link or a login affects none, and removing a
//! device affects the projects of its user.

use super::{BY_KEY, BrowserSession, Records, ShareLink, Token};
use larder_core::{ProjectNumber, Result};
use larder_store::catalog::RecordTable;
use larder_store::{Expect, Op};
use std::collections::BTreeSet;
use tokio::sync::watch;

/// The projects and users whose existing access a commit can change.
#[derive(Default)]
pub(super) struct Affected {
    projects: BTreeSet<ProjectNumber>,
    users: BTreeSet<String>,
}

impl Affected {
    pub(super) fn is_empty(&self) -> bool {
        self.projects.is_empty() && self.users.is_empty()
    }
}

impl Records {
    /// Returns a receiver that is notified when the settings or members of `project` have changed,
    /// or the account or existing credentials of one of its readers.
    pub fn access_changes_in(&self, project: ProjectNumber) -> watch::Receiver<()> {
        let mut signals = self.project_signals.lock();
        signals.entry(project).or_default().subscribe()
    }

    /// Returns what a commit affects. Call this before the commit, which may remove the records
    /// that say so.
    pub(super) fn affected_by(&self, preconditions: &[Expect], ops: &[Op]) -> Result<Affected> {
        let mut affected = Affected::default();
        for op in ops {
            let (table, key) = match op {
                Op::Put(record) => (record.table, &record.key),
                Op::Remove { table, key } => (*table, key),
                _ => continue,
            };

            match table {
                RecordTable::Projects | RecordTable::Members => {
                    let number = key.first_chunk().copied().map(u32::from_be_bytes);
                    affected.projects.extend(number.map(ProjectNumber));
                }
                RecordTable::Shares => {
                    let old = self.find_in::<ShareLink>(BY_KEY, key)?;
                    affected.projects.extend(old.map(|old| old.record.project));
                }
                RecordTable::Tokens => {
                    let old = self.find_in::<Token>(BY_KEY, key)?;
                    affected.users.extend(old.map(|old| old.record.user));
                }
                RecordTable::Sessions => {
                    let old = self.find_in::<BrowserSession>(BY_KEY, key)?;
                    affected.users.extend(old.map(|old| old.record.user));
                }
                RecordTable::Accounts if !self.is_unchanged(preconditions, op)? => {
                    affected.users.insert(String::from_utf8_lossy(key).into());
                }
                _ => {}
            }
        }
        Ok(affected)
    }

    /// Returns true if `op` rewrites a record only to conflict with concurrent commits, as joining
    /// a project does with the account.
    pub(super) fn is_unchanged(&self, preconditions: &[Expect], op: &Op) -> Result<bool> {
        let Op::Put(new) = op else {
            return Ok(false);
        };
        let Some(old) = self.catalog.versioned_record(new.table, &new.key)? else {
            return Ok(false);
        };

        let replaces_old = preconditions.contains(&Expect::RecordVersion {
            table: new.table,
            key: old.key,
            version: Some(old.version),
        });
        Ok(replaces_old && old.value == new.value)
    }

    /// Signals the affected projects after a commit, or all projects if a record is unreadable.
    pub(super) fn signal_projects(&self, affected: Result<Affected>) {
        let projects = affected.and_then(|affected| self.all_projects(affected));
        for (project, signal) in self.project_signals.lock().iter() {
            match &projects {
                Ok(projects) if !projects.contains(project) => {}
                _ => signal.send_replace(()),
            }
        }
    }

    fn all_projects(&self, affected: Affected) -> Result<BTreeSet<ProjectNumber>> {
        let mut projects = affected.projects;
        for user in &affected.users {
            let memberships = self.memberships(user)?;
            projects.extend(memberships.iter().map(|member| member.record.project));
        }
        Ok(projects)
    }
}
