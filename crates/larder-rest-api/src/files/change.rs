//! Makes one change of a batch: finds the nodes that it is about, and commits it.

use super::delta::{FileChange, OnConflict, Operation};
use super::planned_change::PlannedChange;
use super::{actor, trash};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_api::rules;
use larder_core::{DrivePath, Error, ErrorKind, Location, Name, Node, NodeId, Result, Timestamp, existing};
use larder_drive::{
    Actor, CopyDepth, Destination, Drive, SeenNode, WriteTarget, is_within, retry_on_conflict,
};
use larder_messages::time;
use larder_store::catalog::{Replace, Unlink};
use larder_store::{Durability, Expect, Op};
use larder_team::{Caller, ProjectAction, ProjectHandle, Team, UploadDestination};
use std::sync::Arc;

/// Permissions of new files and folders.
const FILE_MODE: u16 = 0o644;
const FOLDER_MODE: u16 = 0o755;
/// The highest number in the name of a new file whose own name is taken.
const NUMBER_MAX: usize = 1000;

/// The project in which a batch makes changes, and its user.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    pub(super) team: &'a Team,
    pub(super) entered: &'a ProjectHandle,
    pub(super) by: &'a Caller,
}

impl Writer<'_> {
    /// Checks that the user may still change files in a project.
    ///
    /// # Errors
    /// `Denied`.
    pub(super) fn check_access(&self, there: &ProjectHandle) -> Result<()> {
        let is_permitted = self.team.access().still_permits(self.by, there.number, ProjectAction::Write);
        if is_permitted { Ok(()) } else { Err(Error::denied("this user may no longer change files")) }
    }
}

/// What a change has done.
pub(super) struct MadeChange {
    pub(super) status: u16,
    pub(super) version: Option<u64>,
    pub(super) path: Option<String>,
    pub(super) id: Option<NodeId>,
    pub(super) deleted_id: Option<String>,
}

impl MadeChange {
    fn new(status: u16, path: &DrivePath, id: NodeId) -> Self {
        Self { status, version: None, path: Some(path.to_text()), id: Some(id), deleted_id: None }
    }

    /// Describes a change that an earlier request has made, as far as that is known.
    pub(super) fn earlier(delta: &FileChange) -> Self {
        let status = match delta.op {
            Operation::Add | Operation::Mkdir | Operation::Copy => 201,
            Operation::Update | Operation::Rename => 200,
            Operation::Delete => 204,
        };
        Self { status, version: None, path: None, id: None, deleted_id: None }
    }

    /// Adds the version of a node that was just changed, if `is_own` returns true for it. Errors are ignored,
    /// because the change is already made.
    fn with_version(self, drive: &Drive, is_own: impl Fn(&Node) -> bool) -> Self {
        let now = self.id.and_then(|id| drive.node(id).ok()).filter(is_own);
        Self { version: now.map(|now| now.version), ..self }
    }
}

/// A change in progress.
pub(super) struct Change<'a> {
    writer: Writer<'a>,
    drive: &'a Arc<Drive>,
    actor: &'a Actor,
    delta: &'a FileChange,
    content: Vec<u8>,
    mtime: Option<Timestamp>,
}

/// The place of a new file or folder.
struct NewPlace {
    path: DrivePath,
    at: Location,
    /// The node that is there and may be replaced.
    old: Option<Node>,
}

impl NewPlace {
    /// Returns the precondition that nothing has changed there.
    fn expectation(&self) -> Expect {
        let (parent, name) = self.at.clone();
        Expect::Name(parent, name, self.old.as_ref().map(|old| old.id))
    }

    /// Returns the status of a change that creates something here.
    fn status(&self) -> u16 {
        if self.old.is_some() { 200 } else { 201 }
    }
}

impl<'a> Change<'a> {
    /// Checks a change, and decodes its content.
    ///
    /// # Errors
    /// `Invalid`.
    pub(super) fn new(writer: Writer<'a>, actor: &'a Actor, delta: &'a FileChange) -> Result<Self> {
        if matches!(delta.op, Operation::Add | Operation::Mkdir) && delta.if_version.is_some() {
            return Err(Error::invalid("if_version: what is new has none"));
        }
        if !matches!(delta.op, Operation::Rename | Operation::Copy) && delta.to_project.is_some() {
            return Err(Error::invalid("to_project: only for rename and copy"));
        }
        let needs_content = matches!(delta.op, Operation::Add | Operation::Update);
        let content = match (&delta.content, &delta.upload_id) {
            (Some(_), Some(_)) => return Err(Error::invalid("upload_id: there is content, too")),
            (None, None) if needs_content => return Err(Error::invalid("content: missing")),
            (None, _) => Vec::new(),
            (Some(text), None) => {
                let content = STANDARD.decode(text);
                content.map_err(|_| Error::invalid("content: expected base64"))?
            }
        };
        let mtime = match &delta.modified_at {
            None => None,
            Some(_) if !needs_content => return Err(Error::invalid("modified_at: only for add and update")),
            Some(text) => Some(time::parse("modified_at", text)?),
        };
        Ok(Self { writer, drive: &writer.entered.drive, actor, delta, content, mtime })
    }

    /// Makes the change.
    ///
    /// # Errors
    /// `Exists`, `NotFound` and other reasons to refuse it; `Conflict` for another version than the client
    /// has read.
    pub(super) fn make(&self) -> Result<MadeChange> {
        // Without a version, the change is unconditional: it is tried again after a conflict. So is the
        // choice of another name.
        let is_disturbed = |error: &Error| match error.kind() {
            ErrorKind::Conflict => self.delta.if_version.is_none(),
            ErrorKind::Exists => self.delta.on_conflict == Some(OnConflict::KeepBoth),
            _ => false,
        };
        retry_on_conflict(is_disturbed, || self.attempt())
    }

    /// Tries to make the change once. A concurrent change causes a `Conflict`.
    fn attempt(&self) -> Result<MadeChange> {
        let path = DrivePath::from_text(&self.delta.path)?;
        match self.delta.op {
            Operation::Add => {
                let new = self.new_place(self.writer.entered, &path)?;
                self.write(new.status(), &new.path, new.at.clone(), vec![new.expectation()])
            }
            Operation::Update => {
                let (at, node) = self.taken(&path)?;
                let expect = self.expectations(&at, &node);
                self.write(200, &path, at, expect)
            }
            Operation::Delete => self.commit(self.plan_deletion(path)?),
            Operation::Mkdir => self.make_folder(&path),
            Operation::Rename | Operation::Copy => {
                let to = self.new_path()?;
                let entered = self.writer.entered;
                let there = match &self.delta.to_project {
                    None => None,
                    Some(project) => Some(self.other_project(project)?),
                };
                match there.filter(|there| there.number != entered.number) {
                    None if self.delta.op == Operation::Rename => self.commit(self.plan_rename(path, &to)?),
                    there => self.copy(&path, there.as_ref().unwrap_or(entered), &to),
                }
            }
        }
    }

    /// Prepares the change for a commit that it shares with others.
    ///
    /// # Errors
    /// `Invalid` for a change that needs commits of its own; those of [`Change::make`].
    pub(super) fn plan(&self) -> Result<PlannedChange> {
        let path = DrivePath::from_text(&self.delta.path)?;
        let is_plain = self.delta.to_project.is_none() && self.delta.parents != Some(true);
        match self.delta.op {
            Operation::Delete => self.plan_deletion(path),
            Operation::Rename if is_plain => self.plan_rename(path, &self.new_path()?),
            _ => {
                Err(Error::invalid("atomic: only for delete, and for rename without to_project and parents"))
            }
        }
    }

    /// Describes a planned change after its commit.
    pub(super) fn outcome(&self, planned: &PlannedChange) -> Result<MadeChange> {
        let PlannedChange { ops, path, to, from, node, .. } = planned;
        if let Some(to) = to {
            let version = node.version + u64::from(!ops.is_empty());
            return Ok(
                MadeChange::new(200, to, node.id).with_version(self.drive, |now| now.version == version)
            );
        }
        let Writer { team, entered, .. } = self.writer;
        // A project without a history has none.
        let gone = self.drive.catalog().deleted(from.0, Some(&from.1))?;
        let gone = gone.into_iter().rev().find(|gone| gone.node == node.id);
        let deleted_id = gone.map(|gone| trash::sealed_id(team, entered, &gone)).transpose()?;
        Ok(MadeChange { deleted_id, ..MadeChange::new(204, path, node.id) })
    }

    fn commit(&self, planned: PlannedChange) -> Result<MadeChange> {
        if !planned.ops.is_empty() {
            self.drive.commit(
                self.actor,
                planned.expect.clone(),
                planned.ops.clone(),
                Durability::Process,
            )?;
        }
        self.outcome(&planned)
    }

    fn new_path(&self) -> Result<DrivePath> {
        DrivePath::from_text(self.delta.to.as_ref().ok_or_else(|| Error::invalid("to: missing"))?)
    }

    fn plan_deletion(&self, path: DrivePath) -> Result<PlannedChange> {
        let (from, node) = self.taken(&path)?;
        let expect = self.expectations(&from, &node);
        let op = Op::Unlink { parent: from.0, name: from.1.clone(), what: Unlink::Tree };
        Ok(PlannedChange { expect, ops: vec![op], path, to: None, from, node })
    }

    fn make_folder(&self, path: &DrivePath) -> Result<MadeChange> {
        let new = self.new_place(self.writer.entered, path)?;
        if let Some(old) = &new.old {
            if !old.is_folder() {
                return Err(taken(&new.path));
            }
            return Ok(MadeChange { version: Some(old.version), ..MadeChange::new(200, &new.path, old.id) });
        }
        let (parent, name) = new.at;
        let target = WriteTarget { parent, name, expect: Vec::new(), mtime: None, mode: FOLDER_MODE };
        let id = self.drive.make_folder_at(&owner(self.drive, self.actor)?, target)?;
        Ok(MadeChange::new(201, &new.path, id).with_version(self.drive, |_| true))
    }

    fn plan_rename(&self, path: DrivePath, to: &DrivePath) -> Result<PlannedChange> {
        let (from, node) = self.taken(&path)?;
        let mut expect = self.expectations(&from, &node);
        if path == *to {
            return Ok(PlannedChange { expect, ops: Vec::new(), path, to: Some(to.clone()), from, node });
        }
        let new = self.new_place(self.writer.entered, to)?;
        expect.push(new.expectation());
        let mut ops = Vec::new();
        let replace = match new.old.map(|old| old.id) {
            None => Replace::Nothing,
            // A rename onto another name of the same file would keep both.
            Some(old) if old == node.id => {
                ops.push(Op::Unlink { parent: new.at.0, name: new.at.1.clone(), what: Unlink::File });
                Replace::Nothing
            }
            Some(old) if is_within(self.drive.catalog(), from.0, old)? => {
                return Err(Error::invalid(format!("{to} contains {path}")));
            }
            Some(_) => Replace::Tree,
        };
        ops.push(Op::Rename { from: from.clone(), to: new.at, replace });
        Ok(PlannedChange { expect, ops, path, to: Some(new.path), from, node })
    }

    /// Copies to a path in the project `there`. For a `rename`, the source is deleted afterwards.
    fn copy(&self, path: &DrivePath, there: &ProjectHandle, to: &DrivePath) -> Result<MadeChange> {
        let (from, node) = self.taken(path)?;
        let moves = self.delta.op == Operation::Rename;
        if moves {
            // Otherwise, a lock on the source would be noticed only after the copy.
            self.drive.locks().check(self.actor, from.0, false)?;
            self.drive.locks().check(self.actor, node.id, true)?;
        }
        let source = SeenNode::new(self.drive, node.clone(), from)?;
        let new = self.new_place(there, to)?;
        let replace = if new.old.is_some() { Replace::Tree } else { Replace::Nothing };
        let destination = Destination { to: new.at.clone(), replace, expect: vec![new.expectation()] };
        // The id of a move is that of its last commit, in this project.
        let op_id = self.actor.op_id.filter(|_| !moves);
        let own = Actor { op_id, ..actor(there, self.writer.by) };
        let own = owner(&there.drive, &own)?;
        let permission = || self.writer.check_access(there);
        let mut copier = there.drive.copier_from(self.drive, &own).permitted_by(&permission);
        let copy = copier.copy(node.id, CopyDepth::Infinity, destination)?;
        let made = MadeChange::new(if moves { 200 } else { 201 }, &new.path, copy.id);
        if moves {
            let copied = SeenNode::new(&there.drive, copy, new.at)?;
            if let Err(error) = source.remove(self.actor) {
                // After some errors, the source may be gone. If another user has changed the copy, it stays.
                if new.old.is_none() && source.is_there() {
                    let _ = copied.remove(&own);
                }
                return Err(error);
            }
        }
        Ok(made.with_version(&there.drive, |_| true))
    }

    /// Enters the project in which a new path is.
    fn other_project(&self, project: &str) -> Result<ProjectHandle> {
        let Writer { team, by, .. } = self.writer;
        let there = team.access().enter(by, project, ProjectAction::Write)?;
        Ok(ProjectHandle { drive: rules::filtered(&there.drive, by)?, ..there })
    }

    /// Finds the place for a new path in a project. Creates the folders above it if the client wants that.
    ///
    /// # Errors
    /// `Exists`; `NotFound` or `NotADirectory` for the folder; `Invalid` for the root.
    fn new_place(&self, there: &ProjectHandle, path: &DrivePath) -> Result<NewPlace> {
        let (folder, wanted) = split(path)?;
        if self.delta.parents == Some(true) {
            // The id is that of the last commit.
            let actor = Actor { op_id: None, ..actor(there, self.writer.by) };
            there.drive.make_folders(&owner(&there.drive, &actor)?, &folder, FOLDER_MODE)?;
        }
        let parent = there.drive.resolve(&folder)?.id;
        let mut name = wanted.clone();
        for number in 2..=NUMBER_MAX {
            let old = existing(there.drive.lookup(parent, &name))?;
            if old.is_none() || self.delta.on_conflict == Some(OnConflict::Replace) {
                return Ok(NewPlace { path: folder.join(name.clone()), at: (parent, name), old });
            }
            if self.delta.on_conflict != Some(OnConflict::KeepBoth) {
                break;
            }
            name = wanted.labelled(&number.to_string())?;
        }
        Err(taken(path))
    }

    /// Returns the node at a path, with its folder and name.
    ///
    /// # Errors
    /// `NotFound`; `Conflict` for another version than the client has read; `Invalid` for the root.
    fn taken(&self, path: &DrivePath) -> Result<(Location, Node)> {
        let (folder, name) = split(path)?;
        let at = (self.drive.resolve(&folder)?.id, name.clone());
        let node = self.drive.resolve(path)?;
        match self.delta.if_version {
            Some(version) if version != node.version => {
                let what = format!("{path} has version {}, not {version}", node.version);
                Err(Error::conflict(what).advise("read it again"))
            }
            _ => Ok((at, node)),
        }
    }

    /// Returns the preconditions of a commit for the node that it changes.
    fn expectations(&self, at: &Location, node: &Node) -> Vec<Expect> {
        let version = self.delta.if_version.map(|version| Expect::Version(node.id, version));
        let name = Expect::Name(at.0, at.1.clone(), Some(node.id));
        [name].into_iter().chain(version).collect()
    }

    /// Stores the content. The version is that of the file unless others have replaced it since.
    fn write(&self, status: u16, path: &DrivePath, at: Location, expect: Vec<Expect>) -> Result<MadeChange> {
        let (parent, name) = at.clone();
        let target = WriteTarget { parent, name, expect, mtime: self.mtime, mode: FILE_MODE };
        let actor = owner(self.drive, self.actor)?;
        if let Some(id) = &self.delta.upload_id {
            let Writer { team, entered, by, .. } = self.writer;
            let to = UploadDestination { project: entered.number, drive: self.drive.clone(), actor, target };
            let version = Some(team.uploads().publish_part(by, id, &to)?.version);
            let id = self.drive.lookup(at.0, &at.1).ok().map(|now| now.id);
            return Ok(MadeChange { status, version, path: Some(path.to_text()), id, deleted_id: None });
        }
        let mut upload = self.drive.upload();
        upload.write(&self.content)?;
        let published = upload.finish(&actor, target)?;
        let made = MadeChange::new(status, path, published.id);
        Ok(made.with_version(self.drive, |now| now.head() == Some(&published.head)))
    }
}

/// Returns the folder and the last name of a path.
fn split(path: &DrivePath) -> Result<(DrivePath, &Name)> {
    path.split().ok_or_else(|| Error::invalid("the root of a project cannot be changed"))
}

fn taken(path: &DrivePath) -> Error {
    Error::exists(format!("{path} already exists"))
}

/// Returns the actor for a new node. The node belongs to the owner of the drive's root, because the user has
/// no account on this machine.
fn owner(drive: &Drive, actor: &Actor) -> Result<Actor> {
    let Node { uid, gid, .. } = drive.node(NodeId::ROOT)?;
    Ok(Actor { uid, gid, ..actor.clone() })
}
