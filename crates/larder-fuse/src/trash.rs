//! The desktop's trash in a mount of several projects.
//!
//! Desktops look for `.Trash-UID` at the top of a mount, but a file cannot leave its project by a
//! rename. Each project therefore has a hidden trash for this machine and user, and the top folder
//! joins them:
//!
//! - `.Trash-UID/files` and `.Trash-UID/expunged` list the entries of that folder in all projects.
//!   Moving a file there moves it into the trash of its own project.
//! - `.Trash-UID/info` is an ordinary folder of the top folder's drive, and so exists only in
//!   memory. In the next mount, its records are made again from the [`Origin`] of each entry.
//!
//! A user's trash appears when that user first looks it up. Source: the FreeDesktop.org Trash
//! specification.

use crate::errno::FuseResult;
use crate::names::{NameArgs, new_mode, to_name};
use crate::trash_folders::{Joined, TrashFolder};
use crate::view::{Access, View};
use fuser::{Errno, FileAttr};
use larder_core::{ErrorKind, Name, Node, NodeId, Result, existing};
use larder_drive::desktop_trash::{ENTRY_FOLDERS, INFO_SUFFIX, Origin};
use larder_drive::{Actor, CommitEvent, Frontend, MakeKind, WriteTarget};
use larder_store::{CatalogChange, DirEntry};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::sync::Arc;

/// The permissions of a trash and its folders, which desktops insist on.
const FOLDER_MODE: u16 = 0o700;
/// The permissions of a record in `info`.
const RECORD_MODE: u16 = 0o600;

impl View {
    /// Returns the joined folder of a trash that `folder` stands for, if any.
    pub(crate) fn joined(&self, folder: NodeId) -> Option<Joined> {
        match self.top_folder()?.trashes.folders.read().get(&folder) {
            Some(TrashFolder::Joined(joined)) => Some(joined.clone()),
            _ => None,
        }
    }

    /// Creates the caller's trash, if `args` is the first lookup of it.
    pub(crate) fn create_trash_on_lookup(&self, args: &NameArgs) -> FuseResult<()> {
        let Some(top) = self.top_folder() else {
            return Ok(());
        };
        let actor = &args.actor;
        let name = format!(".Trash-{}", actor.uid);
        if self.folder(args.ino) != NodeId::ROOT || args.name != *name {
            return Ok(());
        }
        let trashes = &top.trashes;
        let _guard = trashes.creation_lock.lock();
        if self.mount.lookup(NodeId::ROOT, &Name::new(&name)?).is_ok() {
            return Ok(());
        }

        let name_in_projects = trashes.group.trash_name(actor.uid)?;
        let trash = self.ensure_folder(actor, NodeId::ROOT, &Name::new(name)?)?;
        trashes.folders.write().insert(trash, TrashFolder::Top);

        let add_joined = |name: &str| -> Result<Joined> {
            let name = Name::new(name)?;
            let joined = Joined {
                id: self.ensure_folder(actor, trash, &name)?,
                path: [name_in_projects.clone(), name],
                owner: actor.clone(),
            };
            let folder = TrashFolder::Joined(joined.clone());
            trashes.folders.write().insert(joined.id, folder);
            Ok(joined)
        };
        let [files, expunged] = ENTRY_FOLDERS;
        let files = add_joined(files)?;
        add_joined(expunged)?;

        let info = self.ensure_folder(actor, trash, &Name::new("info")?)?;
        let folder = TrashFolder::Info { files };
        trashes.folders.write().insert(info, folder);
        Ok(())
    }

    /// Adds the missing records to `folder` if it is the `info` of a trash: the record with the
    /// name `only`, or else all of them.
    pub(crate) fn add_trash_records(&self, folder: NodeId, only: Option<&Name>) -> Result<()> {
        let Some(top) = self.top_folder() else {
            return Ok(());
        };
        let Some(TrashFolder::Info { files }) = top.trashes.folders.read().get(&folder).cloned()
        else {
            return Ok(());
        };
        let wanted = match only.map(entry_of_record) {
            Some(Some(name)) => Some(name),
            Some(None) => return Ok(()),
            None => None,
        };

        for (project_name, project, parent) in self.parts_of(&files) {
            let mut entries = Vec::new();
            if let Some(name) = &wanted {
                let node = existing(project.mount.lookup(parent, name))?;
                let name = name.clone();
                entries.extend(node.map(|node| DirEntry { name, node }));
            } else {
                entries = project.mount.list(parent, None, usize::MAX)?;
            }

            for DirEntry { name, node } in entries {
                if let Some(origin) = Origin::read(project.drive.catalog(), node.id)? {
                    let text = origin.trash_info(&project_name, &node);
                    self.add_trash_record(&files.owner, folder, &name, &text)?;
                }
            }
        }
        Ok(())
    }

    fn add_trash_record(&self, owner: &Actor, info: NodeId, of: &Name, text: &[u8]) -> Result<()> {
        // An entry whose name leaves no room for the suffix was not put there by a desktop.
        let Ok(name) = Name::new([of.as_bytes(), INFO_SUFFIX].concat()) else {
            return Ok(());
        };
        if self.mount.lookup(info, &name).is_ok() {
            return Ok(());
        }

        let mut upload = self.drive.upload();
        upload.write(text)?;
        let target = WriteTarget {
            parent: info,
            name,
            expect: Vec::new(),
            mtime: None,
            mode: RECORD_MODE,
        };
        upload.finish(owner, target).map(drop)
    }

    /// Returns the name, the view and the folder of each project that has a part of `joined`. A
    /// project that cannot tell, for example because it is offline, is left out.
    fn parts_of(&self, joined: &Joined) -> Vec<(Name, Arc<View>, NodeId)> {
        let mut parts = Vec::new();
        for (name, project) in self.projects() {
            let [trash, folder] = &joined.path;
            let found = project.mount.lookup(NodeId::ROOT, trash);
            let found = found.and_then(|trash| project.mount.lookup(trash.id, folder));
            if let Ok(part) = found {
                project.trash_parts.lock().insert(part.id, joined.id);
                parts.push((name, project, part.id));
            }
        }
        parts
    }

    /// Finds the entry `name` of a joined folder. Returns its project, and its folder there.
    fn find_trashed(&self, joined: &Joined, name: &Name) -> Result<Option<TrashedNode>> {
        for (_, project, parent) in self.parts_of(joined) {
            if let Some(node) = existing(project.mount.lookup(parent, name))? {
                return Ok(Some(TrashedNode {
                    project,
                    parent,
                    node,
                }));
            }
        }
        Ok(None)
    }

    /// Looks up `name` in a joined folder.
    pub(crate) fn look_up_trashed(&self, joined: &Joined, name: &Name) -> FuseResult<FileAttr> {
        match self.find_trashed(joined, name)? {
            Some(found) => Ok(found.project.attr(&found.node)),
            // The kernel must not cache this, because a project with the name may appear.
            None => Err(Errno::ENOENT.into()),
        }
    }

    /// Returns up to `limit` entries of a joined folder that follow `after`.
    pub(crate) fn list_trashed(
        &self,
        joined: &Joined,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<Vec<(Name, FileAttr)>> {
        let mut entries = BTreeMap::new();
        for (_, project, parent) in self.parts_of(joined) {
            for DirEntry { name, node } in project.mount.list(parent, after, limit)? {
                entries.entry(name).or_insert_with(|| project.attr(&node));
            }
        }
        Ok(entries.into_iter().take(limit).collect())
    }

    /// Converts a request about an entry of a joined folder into the same request in the entry's
    /// project.
    pub(crate) fn redirect(
        &self,
        joined: &Joined,
        args: &NameArgs,
    ) -> FuseResult<(Arc<View>, NameArgs)> {
        let Some(found) = self.find_trashed(joined, &to_name(&args.name)?)? else {
            return Err(Errno::ENOENT.into());
        };
        let project = found.project;
        if project.access() != Access::ReadWrite {
            return Err(Errno::EROFS.into());
        }

        let args = NameArgs {
            actor: Actor {
                mount: project.mount.number(),
                ..args.actor.clone()
            },
            ino: project.mount.inodes().current(found.parent).0,
            name: args.name.clone(),
        };
        Ok((project, args))
    }

    /// Renames into `target`, which may be this view. Either folder may be a joined folder.
    pub(crate) fn rename_into(
        &self,
        args: &NameArgs,
        target: &View,
        (new_parent, new_name): (u64, &OsStr),
        flags: u32,
    ) -> FuseResult<()> {
        if let Some(joined) = self.joined(self.folder(args.ino)) {
            let (project, args) = self.redirect(&joined, args)?;
            return project.rename_into(&args, target, (new_parent, new_name), flags);
        }

        let Some(joined) = target.joined(target.folder(new_parent)) else {
            if !std::ptr::eq(self, target) {
                return Err(Errno::EXDEV.into());
            }
            if self.access_at(new_parent) != Access::ReadWrite {
                return Err(Errno::EROFS.into());
            }
            return self.rename(args, new_parent, new_name, flags);
        };

        // Only the files of a project can be trashed, and they cannot replace those of another.
        let occupant = target.find_trashed(&joined, &to_name(new_name)?)?;
        let is_foreign = |found: TrashedNode| !std::ptr::eq(&*found.project, self);
        if std::ptr::eq(self, target) || occupant.is_some_and(is_foreign) {
            return Err(Errno::EXDEV.into());
        }

        // These folders reach the server, where the caller's uid may belong to someone else.
        let (creator, _) = self.creator_and_mode(args, new_mode(FOLDER_MODE.into(), 0));
        let [trash, folder] = &joined.path;
        let trash = self.ensure_folder(&creator, NodeId::ROOT, trash)?;
        let part = self.ensure_folder(&creator, trash, folder)?;
        self.trash_parts.lock().insert(part, joined.id);
        self.rename(args, self.mount.inodes().current(part).0, new_name, flags)
    }

    /// Returns the folder `name`, creating it if necessary. On a device, creating it first avoids
    /// asking the server: the folder is merged with one that the server turns out to have.
    fn ensure_folder(&self, actor: &Actor, parent: NodeId, name: &Name) -> Result<NodeId> {
        if let Some(folder) = self.mount.lookup_local(parent, name) {
            return Ok(folder.id);
        }

        let location = (parent, name.clone());
        match self
            .mount
            .make(actor, location, MakeKind::Folder, FOLDER_MODE)
        {
            Ok(folder) => Ok(folder.id),
            Err(error) if error.kind() == ErrorKind::Exists => {
                Ok(self.mount.lookup(parent, name)?.id)
            }
            Err(error) => Err(error),
        }
    }

    /// Tells the kernel about the entries that others have taken out of this project's trashes. The
    /// kernel knows them under the top folder, where emptying the trash would otherwise reach a
    /// folder that was restored.
    pub(crate) fn forward_trash_changes(&self, top: &View, event: &CommitEvent<'_>) {
        if event.frontend == Frontend::Mount && event.mount == self.mount.number() {
            return;
        }

        let parts = self.trash_parts.lock();
        let mut changes = Vec::new();
        for change in event.changes {
            if let CatalogChange::Unlinked { parent, name, .. } = change
                && let Some(joined) = parts.get(parent)
            {
                changes.push(CatalogChange::Unlinked {
                    parent: *joined,
                    name: name.clone(),
                    // The entry has no id in the top folder's drive.
                    node: *joined,
                });
            }
        }
        drop(parts);

        if !changes.is_empty() {
            top.invalidator.record_commit(&CommitEvent {
                frontend: Frontend::Api,
                mount: 0,
                changes: &changes,
            });
        }
    }
}

/// An entry of a joined folder, in its project.
struct TrashedNode {
    project: Arc<View>,
    parent: NodeId,
    node: Node,
}

/// Returns the name of the entry that the record `name` describes.
fn entry_of_record(name: &Name) -> Option<Name> {
    Name::new(name.as_bytes().strip_suffix(INFO_SUFFIX)?).ok()
}
