//! Removes expired records and deleted projects. Each sweep finds its work in the state of the records, so
//! that it resumes after a crash without a list of jobs.

use crate::callers::SERVER;
use crate::projects::PROJECTS;
use crate::records::{
    AuditEvent, Member, Precondition, Project, REMOVED_AT_ONCE, RecordChanges, Versioned, of_project,
};
use crate::{Team, retry};
use larder_core::{ErrorKind, ProjectNumber, Result};
use larder_store::catalog::RecordTable;

/// Tables whose records can be removed as soon as they have ended.
const ENDING: [RecordTable; 3] = [RecordTable::Audit, RecordTable::Repeats, RecordTable::Invites];
/// The most commits of one call for each of these tables: some 100 ms of work.
const ENDING_STEPS_MAX: usize = 100;
/// The most commits of a sweep for the keys of each purged project.
const STEPS_MAX: usize = 1000;
/// Keys that one step deletes from the catalog of a purged project.
const KEYS_AT_ONCE: usize = 1000;
/// Projects that one sweep purges.
const PROJECTS_AT_ONCE: usize = 100;

impl Team {
    /// Removes tokens, sessions, share links, uploads, transfers and other records that have ended, users
    /// whose removal was interrupted, schedules of removed devices, and projects that were deleted 30 days
    /// ago. Call it every hour, and then [`Team::remove_ended_records`] until nothing is left. The work of
    /// one call is limited, and the next call continues it.
    ///
    /// # Errors
    /// `Corrupt` if projects are due, but the log lost records; the first error of the store. The other parts
    /// are done nevertheless.
    pub fn sweep(&self) -> Result<()> {
        first_error([
            self.remove_ended_records().map(drop),
            self.tokens.end_expired_tokens(),
            self.logins.end_unused_sessions(),
            self.shares.remove_expired().map(drop),
            self.uploads.end_expired_uploads(),
            self.schedules.renew_all(),
            self.transfers.end_expired_transfers(),
            self.end_leaving_accounts(),
            self.purge_projects(),
        ])
    }

    /// Removes events of the audit log, answers to repeated requests, and invitations that have ended.
    /// Returns false if some may be left: one user can create millions of them in an hour. Then call it again
    /// after a pause.
    pub fn remove_ended_records(&self) -> Result<bool> {
        let mut are_all_removed = true;
        for table in ENDING {
            let mut steps = 0;
            // A repeated request may replace a record meanwhile.
            while steps < ENDING_STEPS_MAX && !retry(|| self.records.remove_ended(table))? {
                steps += 1;
            }
            are_all_removed &= steps < ENDING_STEPS_MAX;
        }
        Ok(are_all_removed)
    }

    fn purge_projects(&self) -> Result<()> {
        let until = self.records.until_now();
        let (due, _) = self.records.page(Some(Project::BY_PURGE), until, None, PROJECTS_AT_ONCE)?;
        if due.is_empty() {
            return Ok(());
        }
        // A lost record may have restored one of them.
        self.store.check_complete()?;
        let outcomes: Vec<Result<()>> = due.into_iter().map(|project| self.purge(project)).collect();
        first_error(outcomes)
    }

    /// Deletes a project for good, or a part of it if it is large. The record goes last.
    fn purge(&self, seen: Versioned<Project>) -> Result<()> {
        let number = seen.record.number;
        if !seen.record.is_purged {
            let mut changes = RecordChanges::default();
            changes.put(&Project { is_purged: true, ..seen.record }, Precondition::Version(seen.version));
            self.records.commit(changes)?;
        }
        self.drives.close_purged(number);
        self.remove_members(number)?;
        self.invites.end_invites_to(number)?;
        self.shares.end_shares_in(number)?;
        self.transfers.end_transfers_in(number)?;
        let mut steps = 0;
        while steps < STEPS_MAX && self.store.forget(number, KEYS_AT_ONCE)? > 0 {
            steps += 1;
        }
        // A request that began before the purge may still write something. The next sweep looks for it.
        if steps == 0 { self.remove_project(number) } else { Ok(()) }
    }

    /// Removes the members of a purged project, with the tokens that open only this project.
    fn remove_members(&self, number: ProjectNumber) -> Result<()> {
        loop {
            let (members, _) =
                self.records.page::<Member>(None, of_project(number), None, REMOVED_AT_ONCE)?;
            if members.is_empty() {
                return Ok(());
            }
            let mut changes = RecordChanges::default();
            for member in &members {
                self.tokens.end_tokens_for(number, &member.record.user)?;
                changes.remove(member);
            }
            self.records.commit(changes)?;
        }
    }

    fn remove_project(&self, number: ProjectNumber) -> Result<()> {
        let project = self.records.project(number)?;
        let count = self.records.guard(PROJECTS)?;
        let mut changes = RecordChanges::default();
        changes.note(AuditEvent {
            actor: SERVER.to_owned(),
            event: "project-purged",
            project: Some(number),
            object: project.record.id.clone(),
            ..AuditEvent::default()
        });
        changes.remove(&project);
        changes.count(&count, count.record.count.saturating_sub(1));
        self.records.commit(changes)
    }
}

/// Returns the first error. A record that was changed meanwhile is left for the next sweep.
fn first_error(outcomes: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let mut errors = outcomes.into_iter().filter_map(Result::err);
    errors.find(|error| error.kind() != ErrorKind::Conflict).map_or(Ok(()), Err)
}
