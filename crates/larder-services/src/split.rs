//! Turns a folder into a project, so that it can have members of its own, and moves such a project
//! back.
//!
//! A split creates a hidden project, and [moves](crate::moves) the folder onto its root. The
//! project gets its members and becomes visible just before the move deletes the folder, so a
//! project that is still hidden after a failure or a crash can be purged.
//!
//! See `docs/decisions/0711-shared-folders-become-projects.md`.

use crate::access::{ProjectAction, ProjectHandle, plain_name};
use crate::callers::Caller;
use crate::moves::{MovePlan, Mover};
use crate::projects::validate_name;
use crate::records::{
    AuditEvent, BY_KEY, GuardRecord, MemberRecord, Precondition, ProjectRecord, RecordChanges,
    SplitSource, Stored, Versioned, project_range, unknown_project,
};
use crate::{Services, retry};
use larder_core::{
    DrivePath, Error, ErrorKind, Location, NodeId, ProjectNumber, Result, Role, Stop, Timestamp,
    existing,
};
use larder_drive::{Actor, Frontend, MoveTarget, is_in_tree};
use larder_rest_proto::{ProjectOrigin, ProjectSplit};
use larder_store::catalog::moves::{MoveRole, Provenance};
use larder_store::{Catalog, Durability};
use std::collections::HashSet;

impl Services {
    /// Turns a folder of `project` into a new project with the same members, payer and settings,
    /// and returns its ID. No content is copied. The files that the caller alone has written take
    /// their versions along. The others stay in the history of `project`, with the deleted folder.
    ///
    /// # Errors
    /// - Errors from [`crate::authorize`], unless the caller may both manage and write to the
    ///   project.
    /// - `Denied` if the project has its own quota and the caller is not an admin, or if the server
    ///   or a member has too many projects.
    /// - `Conflict` if the folder changes in the meantime; `Locked` if a file in it is locked or
    ///   being written, with the path of that file as the `name` parameter.
    /// - `Invalid` for the root or a bad name; `NotADirectory`; `Unsupported` for published files.
    pub fn split_project(
        &self,
        caller: &Caller,
        project: &str,
        request: &ProjectSplit,
    ) -> Result<String> {
        self.access.check(caller, project, ProjectAction::Manage)?;
        caller.require_all_projects()?;
        let handle = self
            .access
            .open_project(caller, project, ProjectAction::Write)?;
        let _lock = self.split_locks.lock(&handle.number.to_string())?;

        let path = DrivePath::from_text(&request.path)?;
        let (_, folder_name) = path
            .split()
            .ok_or_else(|| Error::invalid("path: this is already a project"))?;
        let name = match &request.name {
            Some(name) => validate_name(name)?,
            // Any editor may have named the folder.
            None => validate_name(&plain_name(&folder_name.to_string_lossy()))?,
        };

        let folder = handle.drive.resolve(&path)?;
        if !folder.is_folder() {
            return Err(Error::new(
                ErrorKind::NotADirectory,
                format!("{path} is not a folder"),
            ));
        }

        let source = SplitSource {
            project: handle.number,
            folder: folder.id,
            user: Some(caller.user.clone()),
        };
        let new = retry(|| self.begin_split(caller, &source, &name))?;
        let plan = MovePlan {
            from: handle.number,
            node: folder.id,
            location: Some((folder.parent, folder_name.clone())),
            expect: Vec::new(),
            to: new.number,
            target: MoveTarget::Root,
            verify: &|| Ok(()),
            reveal: &|| self.reveal_split(caller, &source, new.number),
        };
        let moved = self.move_as_owner(caller, &plan, handle.number);

        // Settle in a fresh cancellation scope, so that it runs even if the request was canceled.
        let settled = Stop::new().scope(|| self.settle_split(new.number));
        moved?;
        settled?;
        Ok(new.id)
    }

    /// Returns the folder that `project` was made from.
    ///
    /// # Errors
    /// Errors from [`crate::authorize`], unless the caller may both manage and write to the
    /// project; `NotFound` if it was not made from a folder in a project where the caller may
    /// write.
    pub fn project_origin(&self, caller: &Caller, project: &str) -> Result<ProjectOrigin> {
        let (handle, origin, (parent, name)) = self.open_origin(caller, project)?;
        let nodes = HashSet::from([NodeId::ROOT]);
        Ok(ProjectOrigin {
            project: origin.name.to_string(),
            path: origin.drive.path_of(parent)?.join(name).to_text(),
            effects: self
                .moves
                .effects(caller, (&handle, &nodes), (&origin, parent))?,
        })
    }

    /// Moves the files of `project` back into the folder that it was made from, and deletes the
    /// project. Its history stays with the deleted project.
    ///
    /// # Errors
    /// Same as [`Services::project_origin`]; `Exists` if the folder's name is taken; errors from
    /// [`crate::Moves::move_entry`].
    pub fn move_project_back(&self, caller: &Caller, project: &str) -> Result<ProjectOrigin> {
        let described = self.project_origin(caller, project)?;
        let (handle, origin, location) = self.open_origin(caller, project)?;
        let plan = MovePlan {
            from: handle.number,
            node: NodeId::ROOT,
            location: None,
            expect: Vec::new(),
            to: origin.number,
            target: MoveTarget::Entry(&location.into()),
            verify: &|| Ok(()),
            reveal: &|| Ok(()),
        };
        self.move_as_owner(caller, &plan, handle.number)?;

        // Somebody may have added a file just after the move.
        if handle
            .drive
            .catalog()
            .list(NodeId::ROOT, None, 1)?
            .is_empty()
        {
            self.projects.delete(caller, &handle.id)?;
        }
        Ok(described)
    }

    /// Opens a project, and the project that it was split from. Also returns where the folder goes
    /// if it is moved back.
    fn open_origin(
        &self,
        caller: &Caller,
        project: &str,
    ) -> Result<(ProjectHandle, ProjectHandle, Location)> {
        self.access.check(caller, project, ProjectAction::Manage)?;
        caller.require_all_projects()?;
        let open = |id| self.access.open_project(caller, id, ProjectAction::Write);
        let handle = open(project)?;

        let no_origin = || Error::not_found("this project has no folder to go back to");
        let provenance = Provenance::read(handle.drive.catalog(), NodeId::ROOT)?;
        let Some(Provenance {
            project: number,
            role: MoveRole::Top(details),
            ..
        }) = provenance
        else {
            return Err(no_origin());
        };
        if !self.access.permits(caller, number, ProjectAction::Write)? {
            return Err(no_origin());
        }

        let id = self.records.project(number)?.record.id;
        let origin = open(&id)?;
        let (mut parent, name) = details.from.ok_or_else(no_origin)?;
        if !is_in_tree(origin.drive.catalog(), parent)? {
            parent = NodeId::ROOT;
        }
        Ok((handle, origin, (parent, name)))
    }

    /// Carries out `plan` for as long as the caller may manage `project`.
    fn move_as_owner(
        &self,
        caller: &Caller,
        plan: &MovePlan<'_>,
        project: ProjectNumber,
    ) -> Result<()> {
        let actor = Actor {
            device: caller.device(),
            // In a split, the files keep their readers and writers, so nobody gains a privilege.
            keeps_privileges: matches!(plan.target, MoveTarget::Root),
            ..Actor::new(Frontend::Api, 0, 0, &caller.user)
        };
        let check = || {
            let may_manage = self
                .access
                .still_permits(caller, project, ProjectAction::Manage);
            may_manage.then_some(()).ok_or_else(unknown_project)
        };
        let mover = Mover {
            caller,
            actor: &actor,
            may_fetch: false,
            check: &check,
        };
        self.moves.run(mover, plan)?;
        Ok(())
    }

    /// Completes or rolls back the splits that were interrupted. One failure does not stop the
    /// others.
    pub(crate) fn settle_splits(&self) -> Result<()> {
        let mut outcome = Ok(());
        self.records.for_each(|stored: Versioned<ProjectRecord>| {
            let project = stored.record;
            // A split whose lock is held is still running.
            if let Some(source) = project.split_from
                && let Some(_lock) = self.split_locks.try_lock(&source.project.to_string())
                && let Err(error) = self.settle_split(project.number)
            {
                outcome = Err(error);
            }
            Ok(())
        })?;
        outcome
    }

    /// Creates the hidden project. It has no payer or quota yet, so that the files are not counted
    /// twice.
    fn begin_split(
        &self,
        caller: &Caller,
        source: &SplitSource,
        name: &str,
    ) -> Result<ProjectRecord> {
        // Once revealed, the new project inherits the source's quota, doubling the granted space.
        let source_project = self.records.project(source.project)?.record;
        if source_project.quota_bytes.is_some() && !caller.is_admin() {
            return Err(Error::denied(
                "only admins may split a project that has its own quota",
            ));
        }

        let mut changes = RecordChanges::default();
        let mut project = self.projects.allocate(&mut changes, name.to_owned())?;
        project.split_from = Some(source.clone());
        for member in self
            .records
            .all::<MemberRecord>(BY_KEY, &project_range(source.project))?
        {
            self.access
                .check_can_add_without_invite(caller, &member.record.user)?;
            // Only the error matters here: the member may have too many projects.
            self.access.available_label(&member.record.user, &project)?;
        }

        changes.put(&project, Precondition::Absent);
        self.records.commit(changes)?;
        Ok(project)
    }

    /// Purges a project that is still hidden. The caller must hold the split lock.
    fn settle_split(&self, number: ProjectNumber) -> Result<()> {
        let project = self.records.project(number)?;
        let Some(source) = project.record.split_from.clone() else {
            return Ok(());
        };
        let from = existing(self.drives.open(source.project))?;
        match from {
            Some(from) if is_split_committed(from.catalog(), number)? => {
                self.reveal_split(&Caller::operator_without_user(), &source, number)
            }
            _ => self.discard_split(project),
        }
    }

    /// Gives the hidden project the members, payer and settings of `source`, and makes it visible.
    fn reveal_split(
        &self,
        caller: &Caller,
        source: &SplitSource,
        number: ProjectNumber,
    ) -> Result<()> {
        for member in self
            .records
            .all::<MemberRecord>(BY_KEY, &project_range(source.project))?
        {
            let MemberRecord { user, role, .. } = &member.record;
            retry(|| self.carry_member(source, number, user, *role))?;
        }
        retry(|| self.show_project(caller, source.project, number))?;
        self.drives.reload_settings(number)
    }

    /// Adds a member to the hidden project, unless that was done before or the user has been
    /// removed.
    fn carry_member(
        &self,
        source: &SplitSource,
        number: ProjectNumber,
        user: &str,
        role: Role,
    ) -> Result<()> {
        let Some(account) = existing(self.records.user(user))? else {
            return Ok(());
        };
        if self.records.member(number, user)?.is_some() {
            return Ok(());
        }

        let Versioned {
            version,
            record: mut project,
        } = self.records.project(number)?;
        let split_by = source.user.as_deref();
        let label = if split_by == Some(user) {
            self.access.chosen_label(user, &project)
        } else {
            self.access.label_for_joining(user, &project, split_by)
        };
        // The limit on a user's projects was checked at the start, and must not fail the split now.
        let label = label.unwrap_or_else(|_| project.id.clone());
        project.update_counts(None, Some(role));

        let mut changes = RecordChanges::default();
        changes.put(
            &self.members.new_member(&project, user, role, label),
            Precondition::Absent,
        );
        changes.put(&account.record, Precondition::Version(account.version));
        changes.put(&project, Precondition::Version(version));
        self.records.commit_with(changes, Durability::Process)
    }

    fn show_project(
        &self,
        caller: &Caller,
        source: ProjectNumber,
        number: ProjectNumber,
    ) -> Result<()> {
        let source = self.records.project(source)?;
        let Versioned {
            version,
            record: hidden,
        } = self.records.project(number)?;
        let split_by = hidden.split_from.clone().and_then(|split| split.user);
        let mut project = ProjectRecord {
            payer: source.record.payer.clone(),
            quota_bytes: source.record.quota_bytes,
            history_days: source.record.history_days,
            member_peers: source.record.member_peers,
            split_from: None,
            ..hidden
        };

        let mut changes = RecordChanges::default();
        // The payer must be an owner, but may have changed since the members were carried over.
        if let Some(payer) = &source.record.payer {
            let account = self.records.user(payer)?;
            self.members.upsert(
                &mut changes,
                &mut project,
                &account,
                Role::Owner,
                split_by.as_deref(),
            )?;
        }

        changes.require_unchanged(&source);
        changes.put(&project, Precondition::Version(version));
        for (event, number) in [
            ("project-split", source.record.number),
            ("project-added", number),
        ] {
            changes.audit(AuditEvent {
                project: Some(number),
                ..caller.audit_event(event, &project.id)
            });
        }
        self.records.commit(changes)
    }

    /// Purges a hidden project at once, so that failed splits cannot use up the server's project
    /// limit.
    fn discard_split(&self, mut project: Versioned<ProjectRecord>) -> Result<()> {
        // Refuse to purge if the store's log has lost records, because the project may have been
        // revealed.
        self.store.check_complete()?;
        let number = project.record.number;
        project.record.split_from = None;
        project.record.purge_at = Some(Timestamp(0));
        // The first call deletes the files, and the second one the record. Sweeps finish whatever
        // is left.
        self.purge(project)?;
        if let Some(project) = existing(self.records.project(number))? {
            self.purge(project)?;
        }
        Ok(())
    }
}

/// Returns true if a hidden project holds the only copy of its folder, which is deleted in the
/// catalog `source`. Only a split that was interrupted before 0.1.0 leaves a project in that state.
pub fn is_split_committed(source: &dyn Catalog, to: ProjectNumber) -> Result<bool> {
    let marker = format!("split/{to}");
    let marker = source.versioned_record(GuardRecord::TABLE, marker.as_bytes())?;
    Ok(marker.is_some())
}
