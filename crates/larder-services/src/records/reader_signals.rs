//! Tells open pages that the answer to "who can read this?" may have changed in a project.

use super::{BY_KEY, InviteRecord, Records, ShareLink, Stored, Token, decode_value};
use larder_core::{ProjectNumber, Result};
use larder_store::catalog::RecordTable;
use larder_store::{Expect, Op};
use std::collections::BTreeSet;
use tokio::sync::watch;

impl Records {
    /// Returns a receiver that is notified when the members, invitations or share links of
    /// `project` have changed. An expiry causes no notification.
    pub fn reader_changes_in(&self, project: ProjectNumber) -> watch::Receiver<()> {
        let mut signals = self.reader_signals.lock();
        signals.entry(project).or_default().subscribe()
    }

    /// Returns the projects whose readers a commit can change. Call this before the commit, which
    /// may remove the records that say so.
    pub(super) fn projects_with_changing_readers(
        &self,
        preconditions: &[Expect],
        ops: &[Op],
    ) -> Result<BTreeSet<ProjectNumber>> {
        let mut projects = BTreeSet::new();
        // A link works only as long as its creator's account and app do.
        let mut creators = BTreeSet::new();
        for op in ops {
            let (table, key, value) = match op {
                Op::Put(record) => (record.table, &record.key, Some(&record.value[..])),
                Op::Remove { table, key } => (*table, key, None),
                _ => continue,
            };

            match table {
                RecordTable::Members => {
                    let number = key.first_chunk().copied().map(u32::from_be_bytes);
                    projects.extend(number.map(ProjectNumber));
                }
                RecordTable::Invites => {
                    let invites = self.old_and_new::<InviteRecord>(key, value)?;
                    projects.extend(invites.map(|invite| invite.project));
                }
                RecordTable::Shares => {
                    let links = self.old_and_new::<ShareLink>(key, value)?;
                    projects.extend(links.map(|link| link.project));
                }
                RecordTable::Tokens if value.is_none() => {
                    let old = self.find_in::<Token>(BY_KEY, key)?;
                    creators.extend(old.map(|old| old.record.user));
                }
                RecordTable::Accounts if !self.is_unchanged(preconditions, op)? => {
                    creators.insert(String::from_utf8_lossy(key).into_owned());
                }
                _ => {}
            }
        }

        for user in &creators {
            let memberships = self.memberships(user)?;
            projects.extend(memberships.iter().map(|member| member.record.project));
        }
        // A link to copies of photos also reaches their originals.
        for project in projects.clone() {
            projects.extend(self.projects_of_originals(project)?);
        }
        Ok(projects)
    }

    /// Returns the stored record with this key, and the `value` that replaces it.
    fn old_and_new<T: Stored>(
        &self,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<impl Iterator<Item = T> + use<T>> {
        let old = self.find_in::<T>(BY_KEY, key)?.map(|old| old.record);
        let new = value.map(decode_value::<T>).transpose()?;
        Ok(old.into_iter().chain(new))
    }

    /// Signals `projects` after a commit, or all projects if a record is unreadable.
    pub(crate) fn signal_readers(&self, projects: &Result<BTreeSet<ProjectNumber>>) {
        let signals = self.reader_signals.lock();
        match projects {
            Ok(projects) => {
                for signal in projects.iter().filter_map(|project| signals.get(project)) {
                    signal.send_replace(());
                }
            }
            Err(_) => {
                for signal in signals.values() {
                    signal.send_replace(());
                }
            }
        }
    }
}
