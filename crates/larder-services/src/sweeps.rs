//! Removes expired records and purges deleted projects. Each sweep derives its work from the
//! records themselves, so it can resume after a crash without a job queue.

use crate::callers::SERVER;
use crate::projects::PROJECTS_GUARD;
use crate::records::{
    AuditEvent, BY_KEY, MemberRecord, Precondition, ProjectRecord, REMOVAL_BATCH_SIZE,
    RecordChanges, Versioned, project_range,
};
use crate::{Services, retry};
use larder_core::{Error, ErrorKind, ProjectNumber, Result, existing, stop};
use larder_store::catalog::RecordTable;

/// The tables whose records can be removed as soon as they expire.
const EXPIRING_TABLES: [RecordTable; 4] = [
    RecordTable::Audit,
    RecordTable::Guards,
    RecordTable::SavedResponses,
    RecordTable::Invites,
];
/// The maximum number of commits that one call of `remove_expired_records` makes for each of these
/// tables, which is roughly 100 ms of work.
const MAX_EXPIRY_STEPS: usize = 100;
/// The maximum number of commits per sweep for deleting the keys of each purged project.
const MAX_PURGE_STEPS: usize = 1000;
/// The maximum number of keys that one commit deletes from the catalog of a purged project.
const KEYS_PER_STEP: usize = 1000;
/// The maximum number of projects that one sweep purges.
const PROJECTS_PER_SWEEP: usize = 100;

impl Services {
    /// Removes expired tokens, sessions, share links, uploads, transfers and other records. Also
    /// completes interrupted user removals, moves and splits, removes the schedules of removed
    /// devices, and purges projects that were deleted 30 days ago. Views of the past that nobody
    /// uses are closed.
    ///
    /// Call this every hour, followed by [`Services::remove_expired_records`] until nothing is
    /// left. Each call does a bounded amount of work, and the next call continues it.
    ///
    /// # Errors
    /// `Corrupt` if projects are due to be purged but the log has lost records; otherwise the first
    /// store error. The remaining steps run even after an error.
    pub fn sweep(&self) -> Result<()> {
        self.access.recent_views.close_idle();
        first_error([
            self.remove_expired_records().map(drop),
            self.tokens.remove_expired(),
            self.logins.sweep_expired_sessions(),
            self.shares.remove_expired().map(drop),
            self.uploads.remove_expired(),
            self.uploads.remove_for_closed_links(),
            self.schedules.reschedule_all(),
            self.transfers.sweep_expired(),
            self.finish_user_removals(),
            self.moves.settle_all(),
            self.settle_splits(),
            self.purge_projects(),
        ])
    }

    /// Removes expired audit log events, idempotent responses, counted downloads and invitations.
    /// Returns false if more may remain, since a single user can create millions of these in an
    /// hour. In that case, call again after a pause.
    pub fn remove_expired_records(&self) -> Result<bool> {
        let mut are_all_removed = true;
        for table in EXPIRING_TABLES {
            let mut is_done = false;
            for _ in 0..MAX_EXPIRY_STEPS {
                // Retry on conflicts, because a request that reuses an idempotency key may replace
                // an expired record concurrently.
                is_done = retry(|| self.records.remove_expired(table))?;
                if is_done {
                    break;
                }
            }
            are_all_removed &= is_done;
        }
        Ok(are_all_removed)
    }

    /// Permanently removes the deleted project `id` without waiting for its 30 days to end. Only the
    /// operator can do this.
    ///
    /// # Errors
    /// `NotFound` if no deleted project has this ID; `Corrupt` if the log has lost records; store
    /// errors.
    pub fn purge_deleted_project(&self, id: &str) -> Result<()> {
        // A lost record may have restored the project.
        self.store.check_complete()?;

        for number in self.drives.deleted_projects()? {
            if self.records.project(number)?.record.id != id {
                continue;
            }
            while let Some(project) = existing(self.records.project(number))?
                && project.record.is_deleted()
            {
                stop::check()?;
                self.purge(project)?;
            }
            return Ok(());
        }
        Err(Error::not_found("there is no such deleted project"))
    }

    fn purge_projects(&self) -> Result<()> {
        let due_range = self.records.before_now();
        let due = self.records.first_page(
            Some(ProjectRecord::BY_PURGE),
            due_range,
            PROJECTS_PER_SWEEP,
        )?;
        if due.is_empty() {
            return Ok(());
        }
        // Do not purge anything if the log has lost records, because a lost record may have
        // restored one of these projects.
        self.store.check_complete()?;
        // Collect the outcomes first, so that one failure does not stop the other purges.
        let outcomes: Vec<Result<()>> =
            due.into_iter().map(|project| self.purge(project)).collect();
        first_error(outcomes)
    }

    /// Permanently deletes a project. A large project takes several sweeps, so the project record
    /// is removed last.
    pub(crate) fn purge(&self, project: Versioned<ProjectRecord>) -> Result<()> {
        let number = project.record.number;
        if !project.record.is_purged {
            let purged = ProjectRecord {
                is_purged: true,
                ..project.record
            };
            let mut changes = RecordChanges::default();
            changes.put(&purged, Precondition::Version(project.version));
            self.records.commit(changes)?;
        }

        self.drives.close_purged(number);
        self.remove_members(number)?;
        self.invites.remove_for_project(number)?;
        self.shares.remove_for_project(number)?;
        self.transfers.remove_for_project(number)?;

        let mut steps = 0;
        while steps < MAX_PURGE_STEPS {
            let deleted_keys = self.store.purge_project(number, KEYS_PER_STEP)?;
            if deleted_keys == 0 {
                break;
            }
            steps += 1;
        }

        // A request that started before the purge may still write something, so only remove the
        // record once a sweep finds nothing to delete.
        if steps == 0 {
            self.remove_project(number)
        } else {
            Ok(())
        }
    }

    /// Removes the members of a purged project, along with the tokens restricted to it.
    fn remove_members(&self, number: ProjectNumber) -> Result<()> {
        loop {
            let members = self.records.first_page::<MemberRecord>(
                BY_KEY,
                project_range(number),
                REMOVAL_BATCH_SIZE,
            )?;
            if members.is_empty() {
                return Ok(());
            }
            let mut changes = RecordChanges::default();
            for member in &members {
                self.tokens
                    .remove_restricted_to(number, &member.record.user)?;
                changes.remove(member);
            }
            self.records.commit(changes)?;
        }
    }

    fn remove_project(&self, number: ProjectNumber) -> Result<()> {
        let project = self.records.project(number)?;
        let count_guard = self.records.guard(PROJECTS_GUARD)?;
        let mut changes = RecordChanges::default();
        changes.audit(AuditEvent {
            actor: SERVER.to_owned(),
            event: "project-purged",
            project: Some(number),
            object: project.record.id.clone(),
            ..AuditEvent::default()
        });
        changes.remove(&project);
        // A project that was created as a private project was never counted.
        if project.record.created_for.is_none() {
            changes.set_count(&count_guard, count_guard.record.count.saturating_sub(1));
        }
        self.records.commit(changes)
    }
}

/// Returns the first error other than a conflict. Concurrently changed records are left for the
/// next sweep.
fn first_error(outcomes: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let mut errors = outcomes.into_iter().filter_map(Result::err);
    match errors.find(|error| error.kind() != ErrorKind::Conflict) {
        Some(error) => Err(error),
        None => Ok(()),
    }
}
