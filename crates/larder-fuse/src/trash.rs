//! Shows the [desktop's trash](larder_drive::desktop_trash) as `.Trash-UID` at the top of a mount.
//!
//! The folder is part of the mount's drive in memory, and appears when its user first looks it up.
//! Each trashed item has a read-only node there, whose content is read from the item's project.
//! These nodes have their own inodes, so emptying the trash can never reach a live file.
//!
//! After a rename into or out of the trash, the kernel has the old inode under the new name, and is
//! told to look that name up again. Source: the FreeDesktop.org Trash specification.

use crate::errno::{self, FuseResult};
use crate::names::{NameArgs, to_name};
use crate::requests;
use crate::trash_folders::{ShownItem, TrashNode, Trashes, UserTrash};
use crate::view::{Access, Place, View};
use bytes::Bytes;
use fuser::{Errno, FileAttr};
use larder_core::{Location, Name, NodeId, Result, existing, percent};
use larder_drive::desktop_trash::{Trash, TrashItem};
use larder_drive::{Actor, CommitEvent, Drive, Frontend, MakeKind, WriteTarget};
use larder_store::catalog::{Replace, Unlink, entries};
use larder_store::{CatalogChange, DirEntry, Durability, Op};
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::sync::Arc;

/// The permissions of a trash and its folders, which desktops insist on.
const FOLDER_MODE: u16 = 0o700;
/// The permissions of a file in `info`.
const INFO_MODE: u16 = 0o600;
/// A number that no mount has. The kernel is notified of the commits of another mount, and they do
/// not wait for that, as they must not while the kernel waits for a reply.
const OTHER_MOUNT: u64 = u64::MAX;

impl View {
    /// Looks up a name, and first creates the caller's trash if that is what the name stands for.
    pub(crate) fn look_up_as(&self, args: &NameArgs) -> FuseResult<FileAttr> {
        let is_own_trash = self.folder(args.ino) == NodeId::ROOT
            && args.name == *format!(".Trash-{}", args.actor.uid);
        match &self.place {
            Place::Top(_) if is_own_trash => self.open_trash(args),
            Place::Alone(top) if is_own_trash => {
                top.upgrade().ok_or(Errno::ENOENT)?.open_trash(args)
            }
            _ => self.look_up(args.ino, &args.name),
        }
    }

    fn trashes(&self) -> &Trashes {
        let top = self.top_folder();
        &top.expect("only the top folder has trash nodes").trashes
    }

    fn open_trash(&self, args: &NameArgs) -> FuseResult<FileAttr> {
        let name = to_name(&args.name)?;
        let _guard = self.trashes().filled.lock();
        if let Some(top) = existing(self.mount.lookup(NodeId::ROOT, &name))? {
            return Ok(self.attr(&top));
        }

        let Actor { uid, gid, .. } = args.actor;
        let owner = Actor::for_mount(self.mount.number(), uid, gid);
        let make = |at| self.mount.make(&owner, at, MakeKind::Folder, FOLDER_MODE);
        let top = make((NodeId::ROOT, name))?.id;
        let trash = UserTrash {
            uid,
            gid,
            files: make((top, Name::new("files")?))?.id,
            expunged: make((top, Name::new("expunged")?))?.id,
            info: make((top, Name::new("info")?))?.id,
        };
        self.trashes().nodes.write().extend([
            (top, TrashNode::Top),
            (trash.files, TrashNode::Entries(trash)),
            (trash.expunged, TrashNode::Entries(trash)),
            (trash.info, TrashNode::Info(trash)),
        ]);
        Ok(self.attr(&self.mount.node(top)?))
    }

    /// Fills `folder` on its first use, if it is part of a trash. A listing also brings the entries
    /// up to date, because they can expire or be restored elsewhere.
    pub(crate) fn fill_trash_folder(&self, folder: NodeId, is_listing: bool) -> Result<()> {
        let Some(node) = self.trash_node(folder) else {
            return Ok(());
        };

        let mut filled = self.trashes().filled.lock();
        match node {
            TrashNode::Entries(trash) | TrashNode::Info(trash)
                if folder != trash.expunged && (is_listing || !filled.contains(&trash.files)) =>
            {
                self.update_entries(trash, &mut filled)?;
                filled.insert(trash.files);
            }
            TrashNode::Item(shown) if !filled.contains(&folder) => {
                let mount = self.mount.number();
                for child in Trash::of(&shown.drive).children(&shown.item)? {
                    let at = (folder, child.location.1.clone());
                    self.show_item(mount, &shown.drive, child, at)?;
                }
                filled.insert(folder);
            }
            _ => {}
        }
        Ok(())
    }

    fn update_entries(&self, trash: UserTrash, filled: &mut HashSet<NodeId>) -> Result<()> {
        let mut unmatched = HashMap::new();
        for folder in [trash.files, trash.expunged] {
            for entry in entries(self.drive.catalog(), folder) {
                let DirEntry { name, node } = entry?;
                if let Some(shown) = self.shown_item(node.id) {
                    let key = (Arc::as_ptr(&shown.drive), shown.item.id);
                    unmatched.insert(key, ((folder, name), shown));
                }
            }
        }

        for (project_name, project) in self.projects() {
            let drive = &project.drive;
            let stored = Trash::of(drive);
            if let Err(error) = stored.prune() {
                tracing::debug!(%error, project = %project_name, "failed to prune the trash");
            }
            let items = stored.entries(trash.uid).unwrap_or_else(|error| {
                tracing::warn!(%error, project = %project_name, "failed to list the trash");
                Vec::new()
            });

            for item in items {
                let (at, shown) = match unmatched.remove(&(Arc::as_ptr(drive), item.id)) {
                    Some(known) => known,
                    None => {
                        let at = (trash.files, self.free_entry_name(trash, &item)?);
                        (at.clone(), self.show_item(OTHER_MOUNT, drive, item, at)?)
                    }
                };
                if at.0 == trash.files {
                    self.update_info(trash, &at.1, &shown)?;
                }
            }
        }

        for (at, _) in unmatched.into_values() {
            self.remove_node(OTHER_MOUNT, &at, filled)?;
            if at.0 == trash.files {
                let info = (trash.info, info_name(&at.1)?);
                self.trashes().retired.lock().insert(info.clone());
                existing(self.remove_node(OTHER_MOUNT, &info, filled))?;
            }
        }
        Ok(())
    }

    /// Returns true if `at` is a `.trashinfo` file whose name must not be used again.
    pub(crate) fn is_retired(&self, at: &Location) -> bool {
        self.top_folder()
            .is_some_and(|top| top.trashes.retired.lock().contains(at))
    }

    /// Returns a name for an entry that no other entry has, and that no desktop has reserved.
    fn free_entry_name(&self, trash: UserTrash, item: &TrashItem) -> Result<Name> {
        let catalog = self.drive.catalog();
        let original = &item.location.1;
        let unique = catalog.new_id()?.to_string();
        for name in [original.clone(), original.with_label(&unique)?] {
            if let Ok(info) = info_name(&name)
                && existing(catalog.lookup(trash.info, &info))?.is_none()
                && !self.is_retired(&(trash.info, info))
                && existing(catalog.lookup(trash.files, &name))?.is_none()
            {
                return Ok(name);
            }
        }
        Name::new(format!("trashed {unique}"))
    }

    /// Returns the path to which an entry is restored, from the top of the mount, percent-encoded.
    fn info_path(&self, shown: &ShownItem) -> Result<Vec<u8>> {
        let mut names = Vec::new();
        if let Some((name, project)) = self.project_of(&shown.drive)
            && matches!(project.place, Place::Project(_))
        {
            names.push(name);
        }
        names.extend_from_slice(Trash::of(&shown.drive).return_path(&shown.item)?.names());

        let mut path = Vec::new();
        for name in names {
            percent::encode(name.as_bytes(), &mut path);
            path.push(b'/');
        }
        path.pop();
        Ok(path)
    }

    /// Writes the `.trashinfo` file of an entry, unless it was written with the current path.
    fn update_info(&self, trash: UserTrash, entry: &Name, shown: &ShownItem) -> Result<()> {
        let path = self.info_path(shown)?;
        let mut written_path = shown.info_path.lock();
        if written_path.as_ref() == Some(&path) {
            return Ok(());
        }

        let mut upload = self.drive.upload();
        upload.write(&shown.item.trash_info(&path))?;
        let target = WriteTarget {
            parent: trash.info,
            name: info_name(entry)?,
            expect: Vec::new(),
            mtime: None,
            mode: INFO_MODE,
        };
        upload.finish(&Actor::for_mount(OTHER_MOUNT, trash.uid, trash.gid), target)?;
        *written_path = Some(path);
        Ok(())
    }

    /// Creates the node that stands for `item`.
    fn show_item(
        &self,
        mount: u64,
        drive: &Arc<Drive>,
        item: TrashItem,
        (parent, name): Location,
    ) -> Result<Arc<ShownItem>> {
        let mut node = Box::new(item.new_node(self.drive.catalog().new_id()?));
        node.mode &= 0o777;
        if item.node.is_folder() {
            // The owner has to be able to empty the folder, and cannot change its mode.
            node.mode |= FOLDER_MODE;
        }

        let shown = Arc::new(ShownItem {
            drive: drive.clone(),
            item,
            info_path: Default::default(),
        });
        let trash_node = TrashNode::Item(shown.clone());
        self.trashes().nodes.write().insert(node.id, trash_node);
        self.commit_as(mount, Op::Create { parent, name, node })?;
        Ok(shown)
    }

    /// Removes a node and its contents from the drive in memory.
    fn remove_node(&self, mount: u64, at: &Location, filled: &mut HashSet<NodeId>) -> Result<()> {
        let (parent, name) = at.clone();
        let mut pending = vec![self.mount.lookup(parent, &name)?.id];
        while let Some(id) = pending.pop() {
            self.trashes().nodes.write().remove(&id);
            let was_filled = filled.remove(&id);
            if was_filled {
                for entry in entries(self.drive.catalog(), id) {
                    pending.push(entry?.node.id);
                }
            }
        }

        let mode = Unlink::Tree;
        self.commit_as(mount, Op::Unlink { parent, name, mode })?;
        if self.shown_item(parent).is_none() {
            self.drive.retention().purge_history_older_than(0)?;
        }
        Ok(())
    }

    fn commit_as(&self, mount: u64, op: Op) -> Result<()> {
        let actor = Actor::for_mount(mount, 0, 0);
        self.drive
            .commit(&actor, Vec::new(), vec![op], Durability::Process)?;
        Ok(())
    }

    fn project_of(&self, drive: &Arc<Drive>) -> Option<(Name, Arc<View>)> {
        let projects = self.top_folder()?.projects.read();
        let mut projects = projects.iter();
        let found = projects.find(|(_, view)| Arc::ptr_eq(&view.drive, drive));
        found.cloned()
    }

    /// Deletes a file or an empty folder from a trash.
    pub(crate) fn remove_trashed(&self, args: &NameArgs) -> FuseResult<()> {
        let at = (self.folder(args.ino), to_name(&args.name)?);
        let mut filled = self.trashes().filled.lock();
        let shown = self.item_at(&at)?;
        let trash = Trash::of(&shown.drive);
        if !trash.children(&shown.item)?.is_empty() {
            return Err(Errno::ENOTEMPTY.into());
        }

        trash.remove(&shown.item)?;
        Ok(self.remove_node(self.mount.number(), &at, &mut filled)?)
    }

    fn item_at(&self, (parent, name): &Location) -> FuseResult<Arc<ShownItem>> {
        let node = self.mount.lookup(*parent, name)?;
        Ok(self.shown_item(node.id).ok_or(Errno::ENOENT)?)
    }

    /// Renames into `target`, which may be this view. Either folder may be part of a trash.
    pub(crate) fn rename_into(
        &self,
        args: &NameArgs,
        target: &View,
        (new_parent, new_name): (u64, &OsStr),
        flags: u32,
    ) -> FuseResult<()> {
        let leaves_trash = self.holds_trashed(args.ino);
        let entered_trash = match target.trash_node(target.folder(new_parent)) {
            Some(TrashNode::Entries(trash)) => Some(trash),
            _ => None,
        };
        if entered_trash.is_none() {
            match target.access_at(new_parent) {
                Access::Hidden => return Err(Errno::ESTALE.into()),
                _ if target.has_moved_away(requests::Op::Rename, new_parent) => {
                    return Err(Errno::ESTALE.into());
                }
                Access::ReadOnly => return Err(Errno::EROFS.into()),
                Access::ReadWrite if leaves_trash => {}
                Access::ReadWrite if !std::ptr::eq(self, target) => {
                    return self.move_to_project(args, target, (new_parent, new_name), flags);
                }
                Access::ReadWrite => return self.rename(args, new_parent, new_name, flags),
            }
        }

        if flags & !libc::RENAME_NOREPLACE != 0 {
            return Err(Errno::EINVAL.into());
        }
        let from = (self.folder(args.ino), to_name(&args.name)?);
        let to = target.new_location(new_parent, new_name)?;
        match entered_trash {
            Some(trash) => target.move_to_trash(&args.actor, self, from, trash, to),
            None => self.restore(&args.actor, &from, target, to, flags == 0),
        }
    }

    /// Trashes a file of the project `source`, or moves an entry within its trash.
    fn move_to_trash(
        &self,
        actor: &Actor,
        source: &View,
        from: Location,
        trash: UserTrash,
        to: Location,
    ) -> FuseResult<()> {
        if actor.uid != trash.uid {
            return Err(Errno::EACCES.into());
        }
        let info = info_name(&to.1)?;
        let _guard = self.trashes().filled.lock();
        if existing(self.mount.lookup(to.0, &to.1))?.is_some() {
            return Err(Errno::EEXIST.into());
        }

        if std::ptr::eq(self, source) {
            if ![trash.files, trash.expunged].contains(&from.0) {
                return Err(Errno::EXDEV.into());
            }
            let replace = Replace::Nothing;
            return Ok(self.commit_as(OTHER_MOUNT, Op::Rename { from, to, replace })?);
        }

        // After an error, a part of the folder may be gone without the kernel's knowledge.
        let node = source.mount.lookup(from.0, &from.1)?.id;
        let (parent, name) = from.clone();
        let item = source.mount.trash(actor, from).inspect_err(|_| {
            source.look_up_again(&[CatalogChange::Linked { parent, name, node }]);
        })?;
        let shown = self.show_item(OTHER_MOUNT, &source.drive, item, to)?;

        // A desktop writes this file before the rename, and its Undo relies on the date in it.
        if existing(self.mount.lookup(trash.info, &info))?.is_some() {
            *shown.info_path.lock() = Some(self.info_path(&shown)?);
        }
        Ok(())
    }

    /// Moves an item back into its project.
    fn restore(
        &self,
        actor: &Actor,
        from: &Location,
        project: &View,
        to: Location,
        may_replace: bool,
    ) -> FuseResult<()> {
        let mut filled = self.trashes().filled.lock();
        let shown = self.item_at(from)?;
        if !Arc::ptr_eq(&shown.drive, &project.drive) {
            return Err(Errno::EXDEV.into());
        }

        let mount = &project.mount;
        let actor = &Actor::for_mount(mount.number(), actor.uid, actor.gid);
        let mut changes = Vec::new();
        let restored = mount.restore_trashed(actor, &shown.item, to, may_replace, &mut changes);
        project.look_up_again(&changes);
        restored?;
        Ok(self.remove_node(self.mount.number(), from, &mut filled)?)
    }

    /// Makes the kernel drop these names, once the current request has released their folders.
    pub(crate) fn look_up_again(&self, changes: &[CatalogChange]) {
        self.invalidator.record_commit(&CommitEvent {
            frontend: Frontend::Mount,
            mount: OTHER_MOUNT,
            changes,
        });
    }
}

impl ShownItem {
    /// Reads up to `len` bytes of a trashed file, which may have to be downloaded.
    pub(crate) fn read(&self, mut offset: u64, mut len: usize) -> FuseResult<Vec<Bytes>> {
        let reader = self.drive.reader(&self.item.node)?;
        // The history may have been purged since the file was listed.
        Trash::of(&self.drive).check_present(&self.item)?;

        let mut parts = Vec::new();
        while len > 0 && offset < reader.size_bytes() {
            let part = reader.read(offset, len).map_err(errno::from_read_error)?;
            offset += part.len() as u64;
            len -= part.len();
            parts.push(part);
        }
        Ok(parts)
    }
}

/// Returns the name of the file in `info` that describes `entry`.
fn info_name(entry: &Name) -> Result<Name> {
    Name::new([entry.as_bytes(), b".trashinfo"].concat())
}
