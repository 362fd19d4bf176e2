//! Applies a single change from a batch: resolves the nodes involved, and commits the change.

use super::delta::{FileChange, OnConflict, Operation};
use super::planned_change::{PlannedChange, commit_all};
use super::{actor, trash};
use crate::values::entry::{change_token, current_change_token};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_api_common::rules;
use larder_core::{
    DrivePath, Error, ErrorKind, Location, Name, Node, NodeId, Result, Timestamp, existing,
};
use larder_drive::{
    Actor, CopyDepth, Destination, Drive, MoveRequest, WriteTarget, check_overwrite,
    expect_unchanged, is_within, retry_on_conflict,
};
use larder_rest_proto::{MovedHistory, time};
use larder_services::{Caller, Mover, ProjectAction, ProjectHandle, Services, UploadDestination};
use larder_store::catalog::{Replace, Unlink};
use larder_store::{Expect, Op};
use std::sync::Arc;

/// Permissions of new files and folders.
const FILE_MODE: u16 = 0o644;
const FOLDER_MODE: u16 = 0o755;
/// The highest number to append to a new file's name when that name is taken.
const MAX_NAME_SUFFIX: usize = 1000;

/// The project that a batch modifies, and the user making the changes.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    pub(super) services: &'a Services,
    pub(super) handle: &'a ProjectHandle,
    pub(super) caller: &'a Caller,
}

impl Writer<'_> {
    /// Checks that the user still has write access to a project.
    ///
    /// # Errors
    /// `Denied` if the user has lost that access.
    pub(super) fn check_access(&self, dest_project: &ProjectHandle) -> Result<()> {
        let is_permitted = self.services.access().still_permits(
            self.caller,
            dest_project.number,
            ProjectAction::Write,
        );
        if is_permitted {
            Ok(())
        } else {
            Err(Error::denied("this user may no longer change files"))
        }
    }
}

/// The result of a change.
pub(super) struct AppliedChange {
    pub(super) status: u16,
    pub(super) version: Option<u64>,
    pub(super) change_token: Option<u64>,
    pub(super) path: Option<String>,
    pub(super) id: Option<NodeId>,
    pub(super) deleted_id: Option<String>,
    pub(super) has_left_changes: bool,
    pub(super) history: Option<MovedHistory>,
}

impl AppliedChange {
    fn new(status: u16, path: &DrivePath, id: NodeId) -> Self {
        Self {
            status,
            version: None,
            change_token: None,
            path: Some(path.to_text()),
            id: Some(id),
            deleted_id: None,
            has_left_changes: false,
            history: None,
        }
    }

    /// Returns the result for a change that an earlier attempt of the request already made. Only
    /// the status is known.
    pub(super) fn already_applied(request: &FileChange) -> Self {
        let status = match request.op {
            Operation::Add | Operation::Mkdir | Operation::Copy => 201,
            Operation::Update | Operation::Rename | Operation::UndoMove => 200,
            Operation::Delete => 204,
        };
        Self {
            status,
            version: None,
            change_token: None,
            path: None,
            id: None,
            deleted_id: None,
            has_left_changes: false,
            history: None,
        }
    }

    /// Adds the node's current version and change token.
    fn with_current_version(mut self, drive: &Drive) -> Self {
        if let Some(id) = self.id
            && let Ok(node) = drive.node(id)
        {
            self.change_token = current_change_token(drive, &node);
        }
        self.with_version(drive, |_| true)
    }

    /// Adds the version of the node that was just changed, if `is_unchanged` confirms that the node
    /// still reflects this change. Errors are ignored, because the change has already been made.
    fn with_version(self, drive: &Drive, is_unchanged: impl Fn(&Node) -> bool) -> Self {
        let current = self
            .id
            .and_then(|id| drive.node(id).ok())
            .filter(is_unchanged);
        Self {
            version: current.map(|current| current.version),
            ..self
        }
    }
}

/// A change in progress.
pub(super) struct Change<'a> {
    writer: Writer<'a>,
    drive: &'a Arc<Drive>,
    actor: &'a Actor,
    request: &'a FileChange,
    /// The folder of a new file or folder, if the request names it by ID.
    parent: Option<NodeId>,
    content: Vec<u8>,
    mtime: Option<Timestamp>,
}

/// The location for a new file or folder.
struct NewLocation {
    path: DrivePath,
    location: Location,
    /// The existing node at this location, which may be replaced.
    existing_node: Option<Node>,
}

impl NewLocation {
    /// Returns the precondition that the location is unchanged.
    fn precondition(&self) -> Expect {
        let (parent, name) = self.location.clone();
        Expect::Name(
            parent,
            name,
            self.existing_node
                .as_ref()
                .map(|existing_node| existing_node.id),
        )
    }

    /// Returns the location as the destination of a copy or a move.
    fn destination(&self) -> Destination {
        Destination {
            to: self.location.clone(),
            replace: match self.existing_node {
                Some(_) => Replace::Tree,
                None => Replace::Nothing,
            },
            expect: vec![self.precondition()],
        }
    }

    /// Returns the status of a change that creates something here.
    fn status(&self) -> u16 {
        if self.existing_node.is_some() {
            200
        } else {
            201
        }
    }
}

impl<'a> Change<'a> {
    /// Validates a change and decodes its content.
    ///
    /// # Errors
    /// `Invalid` if the change is malformed.
    pub(super) fn new(
        writer: Writer<'a>,
        actor: &'a Actor,
        request: &'a FileChange,
    ) -> Result<Self> {
        if matches!(request.op, Operation::Add | Operation::Mkdir) && request.if_version.is_some() {
            return Err(Error::invalid(
                "if_version: not allowed for a new file or folder",
            ));
        }
        if !matches!(request.op, Operation::Rename | Operation::Copy)
            && request.to_project.is_some()
        {
            return Err(Error::invalid("to_project: only for rename and copy"));
        }

        if request.op != Operation::Delete && request.if_change_token.is_some() {
            return Err(Error::invalid("if_change_token: only for delete"));
        }

        let parent = match &request.parent_id {
            None => None,
            Some(_) if !matches!(request.op, Operation::Add | Operation::Mkdir) => {
                return Err(Error::invalid("parent_id: only for add and mkdir"));
            }
            Some(text) => {
                let id = text.parse().map(NodeId);
                Some(id.map_err(|_| Error::invalid("parent_id: expected an ID"))?)
            }
        };

        let needs_content = matches!(request.op, Operation::Add | Operation::Update);
        let content = match (&request.content, &request.upload_id) {
            (Some(_), Some(_)) => {
                return Err(Error::invalid("upload_id: cannot be combined with content"));
            }
            (None, None) if needs_content => return Err(Error::invalid("content: missing")),
            (None, _) => Vec::new(),
            (Some(text), None) => {
                let content = STANDARD.decode(text);
                content.map_err(|_| Error::invalid("content: expected base64"))?
            }
        };

        let mtime = match &request.modified_at {
            None => None,
            Some(_) if !needs_content => {
                return Err(Error::invalid("modified_at: only for add and update"));
            }
            Some(text) => Some(time::parse("modified_at", text)?),
        };

        Ok(Self {
            writer,
            drive: &writer.handle.drive,
            actor,
            request,
            parent,
            content,
            mtime,
        })
    }

    /// Applies the change.
    ///
    /// # Errors
    /// `Exists`, `NotFound` and other reasons for rejecting the change. `Conflict` if the version
    /// differs from the one that the client read.
    pub(super) fn apply(&self) -> Result<AppliedChange> {
        // Without a version the change is unconditional, so retry it after a conflict. Also retry
        // if another writer takes the alternative name that was chosen.
        let should_retry = |error: &Error| match error.kind() {
            ErrorKind::Conflict => {
                self.request.if_version.is_none() && self.request.if_change_token.is_none()
            }
            ErrorKind::Exists => self.request.on_conflict == Some(OnConflict::KeepBoth),
            _ => false,
        };
        retry_on_conflict(should_retry, || self.attempt())
    }

    /// Makes one attempt at the change. A concurrent change causes a `Conflict`.
    fn attempt(&self) -> Result<AppliedChange> {
        let path = DrivePath::from_text(&self.request.path)?;
        match self.request.op {
            Operation::Add => {
                let dest = self.new_location(self.writer.handle, &path)?;
                self.write(
                    dest.status(),
                    &dest.path,
                    dest.location.clone(),
                    vec![dest.precondition()],
                )
            }
            Operation::Update => {
                let (location, node) = self.resolve_existing(&path)?;
                let expect = self.preconditions(&location, &node);
                self.write(200, &path, location, expect)
            }
            Operation::Delete => self.commit(self.plan_deletion(path)?),
            Operation::Mkdir => self.make_folder(&path),
            Operation::Rename | Operation::Copy => {
                let to = self.new_path()?;
                let other_project = match &self.request.to_project {
                    Some(project) => Some(self.open_destination_project(project)?),
                    None => None,
                };
                let dest_project = other_project.as_ref().unwrap_or(self.writer.handle);
                if self.request.op == Operation::Copy {
                    self.copy(&path, dest_project, &to)
                } else if dest_project.number == self.writer.handle.number {
                    self.commit(self.plan_rename(path, &to)?)
                } else {
                    self.move_out(&path, dest_project, &to)
                }
            }
            Operation::UndoMove => {
                let (location, _) = self.resolve_existing(&path)?;
                let moves = self.writer.services.moves();
                let moved = moves.undo(self.mover(), self.writer.handle, &location)?;
                Ok(AppliedChange {
                    has_left_changes: moved.has_left_changes,
                    history: Some(moved.history),
                    ..AppliedChange::new(200, &path, moved.node)
                })
            }
        }
    }

    /// Prepares the change to be committed together with others.
    ///
    /// # Errors
    /// `Invalid` if the change needs its own commits, and the errors of [`Change::apply`].
    pub(super) fn plan(&self) -> Result<PlannedChange> {
        let path = DrivePath::from_text(&self.request.path)?;
        let is_plain = self.request.to_project.is_none() && self.request.parents != Some(true);
        match self.request.op {
            Operation::Delete => self.plan_deletion(path),
            Operation::Rename if is_plain => self.plan_rename(path, &self.new_path()?),
            _ => Err(Error::invalid(
                "atomic: only for delete, and for rename without to_project and parents",
            )),
        }
    }

    /// Returns the result of a planned change once it has been committed.
    pub(super) fn outcome(&self, planned: &PlannedChange) -> Result<AppliedChange> {
        let PlannedChange {
            ops,
            path,
            to,
            from: (parent, name),
            node,
            ..
        } = planned;
        if let Some(to) = to {
            // A rename increments the node's version, unless there was nothing to do.
            let version = if ops.is_empty() {
                node.version
            } else {
                node.version + 1
            };
            return Ok(AppliedChange::new(200, to, node.id)
                .with_version(self.drive, |current| current.version == version));
        }

        // The change was a deletion. Find its record, with which the client can restore the node.
        // There is no such record if the node has been purged since.
        let Writer {
            services, handle, ..
        } = self.writer;
        let deletions = self.drive.catalog().deleted(*parent, Some(name))?;
        let deleted_id = match deletions.iter().rfind(|deletion| deletion.node == node.id) {
            Some(deletion) => Some(trash::encrypted_id(services, handle, deletion)?),
            None => None,
        };
        Ok(AppliedChange {
            deleted_id,
            ..AppliedChange::new(204, path, node.id)
        })
    }

    fn commit(&self, planned: PlannedChange) -> Result<AppliedChange> {
        if !planned.ops.is_empty() {
            commit_all(self.drive, self.actor, std::slice::from_ref(&planned))?;
        }
        self.outcome(&planned)
    }

    fn new_path(&self) -> Result<DrivePath> {
        DrivePath::from_text(
            self.request
                .to
                .as_ref()
                .ok_or_else(|| Error::invalid("to: missing"))?,
        )
    }

    fn plan_deletion(&self, path: DrivePath) -> Result<PlannedChange> {
        let (from, node) = self.resolve_existing(&path)?;
        let mut expect = self.preconditions(&from, &node);

        let mut folder_token = None;
        if let Some(seen) = self.request.if_change_token {
            if node.is_folder() {
                folder_token = self.drive.change_tokens(&[node.id])?.pop();
            } else {
                expect.extend(expect_unchanged(from.clone(), Some(&node)));
            }
            if change_token(&node, folder_token) != Some(seen) {
                return Err(
                    Error::conflict(format!("{path} has changed")).with_hint("read it again")
                );
            }
        }

        let (parent, name) = from.clone();
        let op = Op::Unlink {
            parent,
            name,
            mode: Unlink::Tree,
        };
        Ok(PlannedChange {
            expect,
            ops: vec![op],
            path,
            to: None,
            change_token: folder_token,
            from,
            node,
        })
    }

    fn make_folder(&self, path: &DrivePath) -> Result<AppliedChange> {
        let dest = self.new_location(self.writer.handle, path)?;
        if let Some(old) = &dest.existing_node {
            if !old.is_folder() {
                return Err(already_exists(&dest.path));
            }
            return Ok(AppliedChange {
                version: Some(old.version),
                ..AppliedChange::new(200, &dest.path, old.id)
            });
        }
        let (parent, name) = dest.location;
        let target = WriteTarget {
            parent,
            name,
            expect: Vec::new(),
            mtime: None,
            mode: FOLDER_MODE,
        };
        let id = self
            .drive
            .make_folder_at(&with_root_owner(self.drive, self.actor)?, target)?;
        Ok(AppliedChange::new(201, &dest.path, id).with_current_version(self.drive))
    }

    fn plan_rename(&self, path: DrivePath, to: &DrivePath) -> Result<PlannedChange> {
        let (from, node) = self.resolve_existing(&path)?;
        let mut expect = self.preconditions(&from, &node);
        if path == *to {
            return Ok(PlannedChange {
                expect,
                ops: Vec::new(),
                path,
                to: Some(to.clone()),
                change_token: None,
                from,
                node,
            });
        }

        let dest = self.new_location(self.writer.handle, to)?;
        expect.push(dest.precondition());
        let (source_folder, _) = from;
        let mut ops = Vec::new();
        let replace = match dest.existing_node.map(|old| old.id) {
            None => Replace::Nothing,
            // Renaming onto another hard link to the same file would keep both names, so unlink the
            // target first.
            Some(old) if old == node.id => {
                let (parent, name) = dest.location.clone();
                ops.push(Op::Unlink {
                    parent,
                    name,
                    mode: Unlink::File,
                });
                Replace::Nothing
            }
            Some(old) if is_within(self.drive.catalog(), source_folder, old)? => {
                return Err(Error::invalid(format!("{to} contains {path}")));
            }
            Some(_) => Replace::Tree,
        };

        ops.push(Op::Rename {
            from: from.clone(),
            to: dest.location,
            replace,
        });
        Ok(PlannedChange {
            expect,
            ops,
            path,
            to: Some(dest.path),
            change_token: None,
            from,
            node,
        })
    }

    /// Copies to a path in the project `dest_project`.
    fn copy(
        &self,
        path: &DrivePath,
        dest_project: &ProjectHandle,
        to: &DrivePath,
    ) -> Result<AppliedChange> {
        let (_, node) = self.resolve_existing(path)?;
        let dest = self.new_location(dest_project, to)?;
        let dest_actor = Actor {
            op_id: self.actor.op_id,
            ..actor(dest_project, self.writer.caller)
        };
        let dest_actor = with_root_owner(&dest_project.drive, &dest_actor)?;

        let permission = || self.writer.check_access(dest_project);
        let mut copier = dest_project
            .drive
            .copier_from(self.drive, &dest_actor)
            .with_permission_check(&permission);
        let copy = copier.copy(node.id, CopyDepth::Infinity, dest.destination())?;

        self.writer.services.shares().copies().record(
            (self.writer.handle.number, &node),
            (dest_project.number, &copy),
            &dest.path,
        )?;
        Ok(AppliedChange::new(201, &dest.path, copy.id).with_current_version(&dest_project.drive))
    }

    /// Moves to a path in the other project `dest_project`.
    fn move_out(
        &self,
        path: &DrivePath,
        dest_project: &ProjectHandle,
        to: &DrivePath,
    ) -> Result<AppliedChange> {
        let (from, node) = self.resolve_existing(path)?;
        let dest = self.new_location(dest_project, to)?;
        let request = MoveRequest {
            node: node.id,
            expect: self.preconditions(&from, &node),
            from,
            to: dest.destination(),
        };

        let projects = (self.writer.handle, dest_project);
        let moves = self.writer.services.moves();
        let moved = moves.move_entry(self.mover(), projects, &request)?;
        let applied = AppliedChange {
            history: Some(moved.history),
            ..AppliedChange::new(200, &dest.path, moved.node)
        };
        Ok(applied.with_current_version(&dest_project.drive))
    }

    fn mover(&self) -> Mover<'_> {
        Mover {
            caller: self.writer.caller,
            actor: self.actor,
            may_fetch: true,
            check: &|| Ok(()),
        }
    }

    /// Opens the destination project.
    fn open_destination_project(&self, project: &str) -> Result<ProjectHandle> {
        let Writer {
            services, caller, ..
        } = self.writer;
        let dest_project = services
            .access()
            .open_project(caller, project, ProjectAction::Write)?;
        Ok(ProjectHandle {
            drive: rules::filtered_drive(&dest_project.drive, caller)?,
            ..dest_project
        })
    }

    /// Resolves the location for a new path in a project, creating parent folders if the client
    /// requested that.
    ///
    /// # Errors
    /// `Exists` if the path is taken, `Denied` if a read-only file would be replaced, `NotFound` or
    /// `NotADirectory` for its parent, and `Invalid` for the root.
    fn new_location(&self, dest_project: &ProjectHandle, path: &DrivePath) -> Result<NewLocation> {
        let (folder, wanted) = split(path)?;
        if self.parent.is_some() && !folder.is_root() {
            return Err(Error::invalid("path: expected only a name with parent_id"));
        }
        if self.request.parents == Some(true) {
            // Create the folders without the operation ID (the idempotency key), which is reserved
            // for the change's last commit.
            let actor = Actor {
                op_id: None,
                ..actor(dest_project, self.writer.caller)
            };
            let actor = with_root_owner(&dest_project.drive, &actor)?;
            dest_project
                .drive
                .make_folders(&actor, &folder, FOLDER_MODE)?;
        }

        let (parent, folder) = match self.parent {
            Some(parent) => (parent, dest_project.drive.path_of(parent)?),
            None => (dest_project.drive.resolve(&folder)?.id, folder),
        };
        // With `KeepBoth`, try `plan.txt`, then `plan (2).txt`, and so on until a name is free.
        let mut name = wanted.clone();
        for number in 2..=MAX_NAME_SUFFIX {
            let existing_node = existing(dest_project.drive.lookup(parent, &name))?;
            if existing_node.is_none() || self.request.on_conflict == Some(OnConflict::Replace) {
                if let Some(old) = &existing_node
                    && self.request.op != Operation::Mkdir
                {
                    check_overwrite(old, &name)?;
                }
                return Ok(NewLocation {
                    path: folder.join(name.clone()),
                    location: (parent, name),
                    existing_node,
                });
            }
            if self.request.on_conflict != Some(OnConflict::KeepBoth) {
                break;
            }
            name = wanted.with_label(&number.to_string())?;
        }
        Err(already_exists(path))
    }

    /// Returns the node at a path, with its parent folder and name.
    ///
    /// # Errors
    /// `NotFound` if there is none, `Conflict` if its version differs from the one that the client
    /// read, and `Invalid` for the root.
    fn resolve_existing(&self, path: &DrivePath) -> Result<(Location, Node)> {
        let (folder, name) = split(path)?;
        let location = (self.drive.resolve(&folder)?.id, name.clone());
        let node = self.drive.resolve(path)?;
        match self.request.if_version {
            Some(version) if version != node.version => {
                let message = format!("{path} has version {}, not {version}", node.version);
                Err(Error::conflict(message).with_hint("read it again"))
            }
            _ => Ok((location, node)),
        }
    }

    /// Returns the preconditions for a commit that changes `node`.
    fn preconditions(&self, location: &Location, node: &Node) -> Vec<Expect> {
        let (parent, name) = location.clone();
        let mut expect = vec![Expect::Name(parent, name, Some(node.id))];
        if let Some(version) = self.request.if_version {
            expect.push(Expect::Version(node.id, version));
        }
        expect
    }

    /// Stores the content. The result includes the file's version, unless someone else has replaced
    /// the file since.
    fn write(
        &self,
        status: u16,
        path: &DrivePath,
        location: Location,
        expect: Vec<Expect>,
    ) -> Result<AppliedChange> {
        let (parent, name) = location;
        let target = WriteTarget {
            parent,
            name: name.clone(),
            expect,
            mtime: self.mtime,
            mode: FILE_MODE,
        };
        let actor = with_root_owner(self.drive, self.actor)?;

        if let Some(id) = &self.request.upload_id {
            let Writer {
                services,
                handle,
                caller,
                ..
            } = self.writer;
            let to = UploadDestination {
                project: handle.number,
                drive: self.drive.clone(),
                actor,
                target,
            };
            let published = services.uploads().publish_partial(caller, id, &to)?;

            let current = self.drive.lookup(parent, &name).ok();
            return Ok(AppliedChange {
                status,
                version: Some(published.version),
                path: Some(path.to_text()),
                id: current.map(|current| current.id),
                deleted_id: None,
                has_left_changes: false,
                history: None,
                change_token: None,
            });
        }

        let mut upload = self.drive.upload();
        upload.write(&self.content)?;
        let published = upload.finish(&actor, target)?;
        let applied = AppliedChange::new(status, path, published.id);
        Ok(applied.with_version(self.drive, |current| {
            current.manifest_root() == Some(&published.root)
        }))
    }
}

/// Splits a path into its parent folder and final name.
fn split(path: &DrivePath) -> Result<(DrivePath, &Name)> {
    path.split()
        .ok_or_else(|| Error::invalid("the root of a project cannot be changed"))
}

fn already_exists(path: &DrivePath) -> Error {
    Error::exists(format!("{path} already exists"))
}

/// Returns the actor for creating a node. The node gets the uid and gid of the drive's root,
/// because the user has no account on this machine.
fn with_root_owner(drive: &Drive, actor: &Actor) -> Result<Actor> {
    let Node { uid, gid, .. } = drive.node(NodeId::ROOT)?;
    Ok(Actor {
        uid,
        gid,
        ..actor.clone()
    })
}
