//! Turns a folder into a project, so that it can have members of its own.
//!
//! No commit spans two projects, so a split has three steps:
//!
//! 1. Copy the folder's metadata into a new, hidden project.
//! 2. Delete the folder if it is unchanged, and store a marker and a forwarding address with the
//!    same commit. This decides the outcome.
//! 3. If the marker exists, carry over members, stars and share links, and reveal the project.
//!    Otherwise, purge the project. This step is repeated after a crash.
//!
//! See `docs/decisions/0711-shared-folders-become-projects.md`.

use crate::access::{ProjectAction, ProjectHandle, plain_name};
use crate::callers::Caller;
use crate::drives::server_actor;
use crate::projects::validate_name;
use crate::records::{
    AuditEvent, BY_KEY, GuardRecord, MemberRecord, Precondition, ProjectRecord, RecordChanges,
    SplitSource, Stored, Versioned, project_range, unknown_project,
};
use crate::{Services, retry};
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{
    DrivePath, Error, ErrorKind, ErrorParams, Node, NodeId, ProjectNumber, Result, Role, Stop,
    Timestamp, existing,
};
use larder_drive::{Actor, Drive, Frontend, NodeSnapshot};
use larder_rest_proto::ProjectSplit;
use larder_store::catalog::moves;
use larder_store::{Catalog, Durability};

impl Services {
    /// Turns a folder of `project` into a new project with the same members, payer and settings,
    /// and returns its ID. No content is copied. Earlier versions stay in the history of `project`,
    /// with the deleted folder.
    ///
    /// # Errors
    /// - Errors from [`crate::authorize`], unless the caller may both manage and write to the
    ///   project.
    /// - `Denied` if the project has its own quota and the caller is not an admin, or if the server
    ///   or a member has too many projects.
    /// - `Conflict` if the folder changes in the meantime; `Locked` if a file in it is locked or
    ///   being written, with the path of that file as the `name` parameter.
    /// - `Invalid` for the root or a bad name; `NotADirectory`; errors from [`Drive::fill_from`].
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
        let location = (folder.parent, folder_name.clone());
        // Keep the deleted folder until its links and stars have moved, even in a project without
        // history.
        let _pin = handle.drive.commits().pin_snapshot();
        let snapshot = NodeSnapshot::new(&handle.drive, folder, location)?;

        let new = retry(|| self.begin_split(caller, &source, &name))?;
        let moved = self.move_folder(caller, &handle, source.folder, &snapshot, new.number);
        // Settle in a fresh cancellation scope, so that it runs even if the request was canceled.
        let settled = Stop::new().scope(|| self.settle_split(caller, new.number));
        moved?;
        settled?;
        Ok(new.id)
    }

    /// Returns the new address of a missing `path` whose folder has become a project that the
    /// caller can see. The first component of the address is the project's name.
    pub fn forwarding_address(
        &self,
        caller: &Caller,
        drive: &Drive,
        path: &DrivePath,
    ) -> Result<Option<DrivePath>> {
        let mut parent = NodeId::ROOT;
        for (index, name) in path.names().iter().enumerate() {
            if let Some(node) = existing(drive.lookup(parent, name))? {
                parent = node.id;
                continue;
            }

            if let Some(number) = moves::project_at(drive.catalog(), &(parent, name.clone()))?
                && let Some(project) = self.access.visible_name(caller, number)?
            {
                let mut names = vec![project];
                names.extend_from_slice(&path.names()[index + 1..]);
                return Ok(Some(names.into()));
            }
            break;
        }
        Ok(None)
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
                && let Err(error) =
                    self.settle_split(&Caller::operator_without_user(), project.number)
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

    /// Copies the folder into the project `to`. One commit then deletes it and stores the marker.
    fn move_folder(
        &self,
        caller: &Caller,
        from: &ProjectHandle,
        folder: NodeId,
        snapshot: &NodeSnapshot<'_>,
        to: ProjectNumber,
    ) -> Result<()> {
        let drive = self.drives.open(to)?;
        let Node { uid, gid, .. } = drive.node(NodeId::ROOT)?;
        // The files live on in the new project, so deleting them must not raise a ransomware alert.
        let actor = Actor {
            device: caller.device(),
            suppresses_loss_alerts: true,
            ..Actor::new(Frontend::Api, uid, gid, &caller.user)
        };

        // Fail if the folder or anything below it is locked.
        let name_file = |error| name_busy_file(error, &from.drive, &actor, folder);
        let locks = from.drive.locks();
        locks.check(&actor, folder, true).map_err(name_file)?;
        drive.fill_from(&actor, &from.drive, folder)?;
        for action in [ProjectAction::Manage, ProjectAction::Write] {
            if !self.access.still_permits(caller, from.number, action) {
                return Err(unknown_project());
            }
        }

        let marker = GuardRecord {
            name: marker_name(to),
            count: 1,
        };
        let mut changes = RecordChanges::default();
        changes.put(&marker, Precondition::Any);
        let (_, mut ops) = self.records.commit_parts(changes);
        ops.extend(moves::record_ops(folder, snapshot.location(), to));
        snapshot.remove_with(&actor, ops).map_err(name_file)
    }

    /// Reveals or purges a hidden project, depending on the marker. The caller must hold the split
    /// lock.
    fn settle_split(&self, caller: &Caller, number: ProjectNumber) -> Result<()> {
        let project = self.records.project(number)?;
        let Some(source) = project.record.split_from.clone() else {
            return Ok(());
        };
        let from = self.drives.open(source.project)?;
        if !is_split_committed(from.catalog(), number)? {
            return self.discard_split(project);
        }

        let to = self.drives.open(number)?;
        let copy_of = |node: NodeId| find_copy(&from, source.folder, &to, node);
        let actor = server_actor();
        for member in self
            .records
            .all::<MemberRecord>(BY_KEY, &project_range(source.project))?
        {
            let MemberRecord { user, role, .. } = &member.record;
            retry(|| self.carry_member(&source, number, user, *role))?;

            let mut ops = Vec::new();
            for node in from.favorites().list(user)? {
                if let Some(copy) = copy_of(node)?.filter(|copy| copy.id != NodeId::ROOT) {
                    ops.extend(to.favorites().set_ops(user, copy.id, true)?);
                }
            }
            if !ops.is_empty() {
                to.commit(&actor, Vec::new(), ops, Durability::Process)?;
            }
        }

        retry(|| self.shares.move_to_project(source.project, number, copy_of))?;
        retry(|| self.reveal_split(caller, source.project, number))?;
        self.drives.reload_settings(number)?;

        let mut changes = RecordChanges::default();
        changes.remove_unchecked(GuardRecord::TABLE, marker_name(number).into_bytes());
        let source_records = self.records.with_catalog(from.shared_catalog());
        // A leftover marker is harmless, because project numbers are never reused.
        let _ = source_records.commit_with(changes, Durability::Process);
        Ok(())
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

    /// Gives the hidden project the payer and settings of `source`, and makes it visible.
    fn reveal_split(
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
        // Refuse to purge if the store's log has lost records, since the marker may be among them.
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

/// Returns true if the hidden project `to` holds the only copy of its folder, because the split has
/// already deleted the folder from `source`.
pub fn is_split_committed(source: &dyn Catalog, to: ProjectNumber) -> Result<bool> {
    let marker = source.versioned_record(GuardRecord::TABLE, marker_name(to).as_bytes())?;
    Ok(marker.is_some())
}

/// Returns the name of the guard record in the source project that marks a folder as moved to
/// project `to`.
fn marker_name(to: ProjectNumber) -> String {
    format!("split/{to}")
}

/// Adds the path of the responsible file to a `Locked` error, unless that file is free by now.
fn name_busy_file(error: Error, drive: &Drive, actor: &Actor, folder: NodeId) -> Error {
    if error.kind() == ErrorKind::Locked
        && let Ok(Some(path)) = find_busy_file(drive, actor, folder)
    {
        return error.with_params(ErrorParams::name(path.to_text()));
    }
    error
}

/// Returns a path that keeps `folder` from moving, because it is locked or open for writing.
fn find_busy_file(drive: &Drive, actor: &Actor, folder: NodeId) -> Result<Option<DrivePath>> {
    if let Some(locked) = drive.locks().blocking_root(actor, folder, true)? {
        return drive.path_of(locked).map(Some);
    }

    let folder_path = drive.path_of(folder)?;
    for file in drive.files_in_use().writers() {
        if let Some(path) = existing(drive.path_of(file))?
            && path.names().starts_with(folder_path.names())
        {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Returns the node in `to` that has the same path as `node` has below the deleted `folder`, if
/// any.
fn find_copy(from: &Drive, folder: NodeId, to: &Drive, mut node: NodeId) -> Result<Option<Node>> {
    let mut names = Vec::new();
    while node != folder {
        match existing(from.catalog().node(node))? {
            Some(Node {
                parent,
                name: Some(name),
                nlink: 1..,
                ..
            }) if names.len() < MAX_PATH_DEPTH => {
                names.push(name);
                node = parent;
            }
            _ => return Ok(None),
        }
    }
    names.reverse();
    existing(to.resolve(&DrivePath::from(names)))
}
