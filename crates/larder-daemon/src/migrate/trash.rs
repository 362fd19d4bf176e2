//! Converts the trashes that releases up to 6d78432d kept as folders in a project's root.
//!
//! Each entry becomes an ordinary deletion from its original folder, with the time and the author
//! of its trashing. An entry that does not say where it came from stays, because the release that
//! put it there never let it expire. A folder that holds nothing any more is removed.

use super::saves;
use larder_core::{ErrorKind, Location, Name, Node, NodeId, Result, Timestamp, existing};
use larder_drive::desktop_trash::{Trash, TrashItem, old_folders};
use larder_drive::{Actor, Drive, Frontend, is_trash_name};
use larder_services::SERVER;
use larder_store::catalog::{
    Attrs, MAX_RECORD_OPS, PAGE_SIZE, RawTable, Replace, Unlink, entries, paginate,
};
use larder_store::{Catalog, DirEntry, Durability, Expect, Op};

/// The folder of a Linux trash that holds its entries.
const FILES: &[u8] = b"files";
/// GNOME empties the trash by moving each entry to this folder, and deleting it there.
const EXPUNGED: &[u8] = b"expunged";
/// The folder with a `.trashinfo` file for each entry.
const INFO: &[u8] = b"info";

/// Converts the trashes of a project, and returns the names of those that still hold files.
///
/// # Errors
/// `Locked`; catalog errors. A later call continues with the remaining entries.
pub(super) fn migrate(drive: &Drive, home: &Drive) -> Result<Vec<Name>> {
    let mut kept = Vec::new();
    for trash in OldTrash::all_in(drive, home)? {
        trash.convert_entries(Dating::AsTrashed)?;
        if !trash.remove_if_empty()? {
            kept.push(trash.name);
        }
    }
    Ok(kept)
}

/// Like [`migrate`], but leaves a folder alone unless Larder has used it as a trash. Any other
/// folder may be part of a disk that someone is copying.
pub(super) fn convert_late_entries(drive: &Drive, home: &Drive) -> Result<()> {
    for trash in OldTrash::all_in(drive, home)? {
        let count = trash.convert_entries(Dating::Now)?;
        if count > 0 || old_folders::is_numbered(&trash.name) {
            trash.remove_if_empty()?;
        }
    }
    Ok(())
}

/// The time that the deletion of an entry gets.
#[derive(Clone, Copy)]
enum Dating {
    /// The time at which the entry was trashed.
    AsTrashed,
    /// The current time. Any editor can make up a late entry, whose deletion must neither expire
    /// early nor escape an undo.
    Now,
}

/// When the deletion of an entry takes place, and whose it is.
#[derive(Clone, Copy)]
struct Stamp {
    at: Timestamp,
    /// The time of a commit by the deletion's author.
    authored_at: Timestamp,
}

/// A trash folder in the root of a project.
struct OldTrash<'a> {
    drive: &'a Drive,
    name: Name,
    id: NodeId,
    /// The user in whose desktop trash the server's own mount showed the entries.
    local_user: Option<u32>,
    /// The folders that hold entries: `.Trash-UID/files`, `.Trash/UID/files`, their siblings
    /// `expunged`, or macOS's `.Trashes/UID`.
    entry_folders: Vec<DirEntry>,
}

impl<'a> OldTrash<'a> {
    fn all_in(drive: &'a Drive, home: &Drive) -> Result<Vec<Self>> {
        let catalog = drive.catalog();
        let mut trashes = Vec::new();

        // Read one name at a time, because a project has few trashes and many other names.
        let start = Name::new(".Tras")?;
        for entry in paginate(|last: Option<&DirEntry>| {
            let after = last.map_or(&start, |last| &last.name);
            catalog.list(NodeId::ROOT, Some(after), 1)
        }) {
            let DirEntry { name, node } = entry?;
            if !name.as_bytes().starts_with(start.as_bytes()) {
                break;
            }
            if !node.is_folder() || !is_trash_name(name.as_bytes()) {
                continue;
            }

            let machine_number = home
                .catalog()
                .record(RawTable::Settings, old_folders::MACHINE_NUMBER)?;
            trashes.push(Self {
                drive,
                id: node.id,
                local_user: old_folders::local_user(&name, machine_number.as_deref()),
                entry_folders: entry_folders(catalog, &name, node.id)?,
                name,
            });
        }
        Ok(trashes)
    }

    /// Converts the entries that name their origin, and returns their number.
    fn convert_entries(&self, dating: Dating) -> Result<usize> {
        let catalog = self.drive.catalog();
        let mut count = 0;
        for folder in &self.entry_folders {
            let is_shown = folder.name.as_bytes() == FILES;
            for entry in entries(catalog, folder.node.id) {
                let DirEntry { name, node } = entry?;
                if let Some(to) = old_folders::original_location(self.drive, node.id)? {
                    let local_user = self.local_user.filter(|_| is_shown);
                    let from = (folder.node.id, name);
                    let stamp =
                        self.stamp(dating, folder, self.arrived_at(&from, node.id)?, &node)?;
                    self.convert(from, node, to, stamp, local_user)?;
                    count += 1;
                }
            }

            // The entries of an emptied trash were listed under their original paths, too.
            for (node, at) in self.emptied_from(folder.node.id)? {
                if let Some(to) = old_folders::original_location(self.drive, node.id)? {
                    let ops = vec![
                        Op::Undelete {
                            node: node.id,
                            to: to.clone(),
                        },
                        unlink_op(&to, Unlink::Tree),
                    ];
                    let stamp = self.stamp(dating, folder, Some(at), &node)?;
                    self.commit_deletion(&node, to.0, stamp, ops)?;
                    count += 1;
                }
            }
        }
        Ok(count)
    }

    /// Moves the entry at `from` back to `to`, and deletes it there. Both steps are in one commit,
    /// so no link or device ever shows the entry again.
    fn convert(
        &self,
        from: Location,
        node: Node,
        to: Location,
        stamp: Stamp,
        local_user: Option<u32>,
    ) -> Result<()> {
        let mut ops = vec![Op::Rename {
            from,
            to: to.clone(),
            replace: Replace::Nothing,
        }];

        let items = self.desktop_items(local_user, stamp.at, &to, &node)?;
        if local_user.is_some()
            && let Some((entry, contents)) = items.split_first()
        {
            // Nothing shows these records until their entry has one.
            for batch in contents.chunks(MAX_RECORD_OPS) {
                let puts = batch.iter().map(TrashItem::put_op).collect();
                self.drive
                    .commit(&actor(), Vec::new(), puts, Durability::Process)?;
            }
            ops.push(entry.put_op());
        }

        // A desktop's trash, here or on a device, restores each node by itself, so each needs its
        // own deletion.
        for item in items.iter().rev() {
            ops.push(unlink_op(&item.location, single_unlink(&item.node)));
        }
        if items.is_empty() {
            ops.push(unlink_op(&to, Unlink::Tree));
        }
        self.commit_deletion(&node, to.0, stamp, ops)
    }

    /// Returns the items of an entry in a desktop's trash, or none if the entry is too large for a
    /// trash. Without a local user, the items only serve to list the nodes.
    fn desktop_items(
        &self,
        local_user: Option<u32>,
        at: Timestamp,
        to: &Location,
        node: &Node,
    ) -> Result<Vec<TrashItem>> {
        let uid = local_user.unwrap_or_default();
        match Trash::of(self.drive).items(uid, at, to.clone(), node.clone()) {
            Err(error) if error.kind() == ErrorKind::TooLarge => Ok(Vec::new()),
            items => items,
        }
    }

    /// Dates the deletion of `node`, which was put into `folder` at the time `trashed_at`.
    fn stamp(
        &self,
        dating: Dating,
        folder: &DirEntry,
        trashed_at: Option<Timestamp>,
        node: &Node,
    ) -> Result<Stamp> {
        match dating {
            Dating::AsTrashed => {
                // A device that trashed a new file before sending it created the file in the trash.
                let at = trashed_at.unwrap_or(node.ctime.max(node.btime));
                Ok(Stamp {
                    at,
                    authored_at: at,
                })
            }
            Dating::Now => {
                // Whoever renames a folder into a trash has trashed everything in it.
                let location = (folder.node.parent, folder.name.clone());
                let arrivals = [
                    self.arrived_at(&location, folder.node.id)?,
                    self.arrived_at(&(NodeId::ROOT, self.name.clone()), self.id)?,
                ];
                let at = self.drive.now();
                let trashed_at = trashed_at.unwrap_or(at);
                let authored_at = arrivals.into_iter().flatten().fold(trashed_at, Ord::max);
                Ok(Stamp { at, authored_at })
            }
        }
    }

    /// Returns the time of the commit that moved `node` to `location`. The history orders changes by
    /// that time, and an offline device may have set a much earlier ctime.
    fn arrived_at(&self, location: &Location, node: NodeId) -> Result<Option<Timestamp>> {
        let catalog = self.drive.catalog();
        let mut at = None;
        for arrival in paginate(|after| catalog.arrivals(location, after, PAGE_SIZE)) {
            let arrival = arrival?;
            if arrival.node == node {
                at = Some(arrival.at);
            }
        }
        Ok(at)
    }

    /// Returns the restorable nodes that were deleted from `folder`, each with its time.
    fn emptied_from(&self, folder: NodeId) -> Result<Vec<(Node, Timestamp)>> {
        let catalog = self.drive.catalog();
        let mut emptied = Vec::new();
        for deletion in paginate(|after| catalog.deleted_page(folder, after, PAGE_SIZE)) {
            let deletion = deletion?;
            if let Some(node) = existing(catalog.node(deletion.node))?
                && !deletion.had_other_links
                && node.nlink == 0
                && node.parent == folder
            {
                emptied.push((node, deletion.at));
            }
        }
        Ok(emptied)
    }

    /// Commits `ops`, which delete `node` from the folder `parent`, with the time and the author
    /// that `stamp` gives.
    fn commit_deletion(
        &self,
        node: &Node,
        parent: NodeId,
        stamp: Stamp,
        mut ops: Vec<Op>,
    ) -> Result<()> {
        let catalog = self.drive.catalog();
        let folder = catalog.node(parent)?;
        let expect = vec![
            Expect::Version(node.id, node.version),
            Expect::Version(parent, folder.version),
        ];

        ops.insert(0, Op::not_a_save(node.id));
        ops.extend(saves::begin_op(self.drive)?);
        // The folder has the same entries as before.
        ops.push(Op::SetAttrs {
            node: parent,
            attrs: Attrs {
                mtime: Some(folder.mtime),
                ..Attrs::default()
            },
        });

        let author = catalog.author_at(stamp.authored_at)?;
        let commits = self.drive.commits().backdated(stamp.at, author);
        commits.commit(&actor(), expect, ops, Durability::Process)?;
        Ok(())
    }

    /// Removes the trash and returns true, unless it holds anything but a desktop's own records.
    fn remove_if_empty(&self) -> Result<bool> {
        let catalog = self.drive.catalog();
        let top = (NodeId::ROOT, self.name.clone());

        // Each name is removed by itself, so the commit fails if an entry arrives meanwhile.
        let mut ops = vec![unlink_op(&top, Unlink::EmptyFolder)];
        let mut has_history = false;
        let mut pending = vec![(self.id, self.name.clone())];
        while let Some((folder, folder_name)) = pending.pop() {
            let holds_entries = self.entry_folders.iter().any(|it| it.node.id == folder);
            for entry in entries(catalog, folder) {
                let DirEntry { name, node } = entry?;
                if holds_entries || !is_bookkeeping(&name, &node) {
                    return Ok(false);
                }
                ops.push(unlink_op(&(folder, name.clone()), single_unlink(&node)));
                if node.is_folder() {
                    pending.push((node.id, name));
                }
            }

            if folder_name.as_bytes() != INFO {
                has_history |= !catalog.deleted_page(folder, None, 1)?.is_empty();
            }
        }
        ops.reverse();

        // Nobody deleted this folder, so it does not belong among the deleted files. However,
        // files that were deleted from it can only be restored for as long as it can.
        if !has_history {
            ops.push(Op::Expire { node: self.id });
        }
        let expect = vec![Expect::Name(top.0, top.1, Some(self.id))];
        self.drive
            .commit(&actor(), expect, ops, Durability::Process)?;
        Ok(true)
    }
}

/// Returns the [`OldTrash::entry_folders`] of the trash `name`.
fn entry_folders(catalog: &dyn Catalog, name: &Name, trash: NodeId) -> Result<Vec<DirEntry>> {
    let mut folders = subfolders(catalog, trash)?;
    match name.as_bytes() {
        b".Trashes" => return Ok(folders),
        b".Trash" => {
            for user in std::mem::take(&mut folders) {
                folders.extend(subfolders(catalog, user.node.id)?);
            }
        }
        _ => {}
    }
    folders.retain(|folder| [FILES, EXPUNGED].contains(&folder.name.as_bytes()));
    Ok(folders)
}

fn subfolders(catalog: &dyn Catalog, folder: NodeId) -> Result<Vec<DirEntry>> {
    let mut found: Vec<_> = entries(catalog, folder).collect::<Result<_>>()?;
    found.retain(|entry| entry.node.is_folder());
    Ok(found)
}

/// Returns true for the folders and files that desktops create in a trash for their own use.
fn is_bookkeeping(name: &Name, node: &Node) -> bool {
    let name = name.as_bytes();
    if node.is_folder() {
        [FILES, EXPUNGED, INFO].contains(&name) || name.iter().all(u8::is_ascii_digit)
    } else {
        name.ends_with(b".trashinfo") || matches!(name, b"directorysizes" | b"metadata")
    }
}

/// Returns the mode that removes `node`, and nothing inside it.
fn single_unlink(node: &Node) -> Unlink {
    if node.is_folder() {
        Unlink::EmptyFolder
    } else {
        Unlink::File
    }
}

fn unlink_op((parent, name): &Location, mode: Unlink) -> Op {
    Op::Unlink {
        parent: *parent,
        name: name.clone(),
        mode,
    }
}

fn actor() -> Actor {
    // The commits create no nodes, so the UID and GID of 0 do not matter.
    Actor {
        suppresses_loss_alerts: true,
        ..Actor::new(Frontend::Api, 0, 0, SERVER)
    }
}
