//! Moves files into the [desktop's trash](crate::desktop_trash), and out of it again.
//!
//! A file and its record change in one commit, so after a crash or an error, each file is either
//! in the tree or in the trash.

use super::Mount;
use crate::desktop_trash::{ItemId, Trash, TrashItem};
use crate::drive::tree::is_concurrent_change;
use crate::{Actor, database, retry_on_conflict};
use larder_core::{Error, ErrorKind, Location, Node, NodeId, Result, existing};
use larder_store::catalog::{Attrs, Unlink, entries};
use larder_store::{CatalogChange, DirEntry, Durability, Expect, Op};
use std::sync::atomic::Ordering;

/// Maximum number of items in one entry. Each takes about 400 bytes while it is being trashed.
const MAX_ITEMS: u32 = 1_000_000;

/// A step of a depth-first walk.
enum Visit {
    Enter(TrashItem),
    /// The contents of this folder are done.
    Leave(TrashItem),
}

impl Mount {
    /// Deletes a file or folder as `rm -r` would, and returns its entry in the actor's trash.
    ///
    /// # Errors
    /// `NotFound`; `Locked`; `ReadOnly`; `TooLarge` for more than a million items; `Unavailable` if
    /// a folder cannot be listed; `NotEmpty` if someone adds a file meanwhile.
    pub fn trash(&self, actor: &Actor, location: Location) -> Result<TrashItem> {
        let commits = self.drive.commits();
        let _guard = commits.trash_lock.lock();
        self.drive.check_writable()?;
        let node = self.lookup(location.0, &location.1)?;
        commits.check_locks(actor, &[unlink_op(&location, Unlink::Tree)])?;

        let mut id = ItemId {
            folder: None,
            uid: actor.uid,
            trashed_at: self.drive.now(),
            number: 0,
        };
        while id.is_stored(self.drive.catalog())? {
            id.trashed_at.0 += 1;
        }
        let entry = self.new_item(id, location, node)?;
        if !entry.node.is_folder() {
            return self.trash_file(actor, &entry);
        }

        for visit in self.plan_deletion(entry.clone())? {
            match visit {
                Visit::Enter(item) if item.node.is_folder() => {
                    commits.commit(actor, Vec::new(), vec![item.put_op()], Durability::Process)?;
                }
                Visit::Enter(item) => {
                    existing(self.trash_file(actor, &item))?;
                }
                Visit::Leave(TrashItem { location, .. }) => {
                    existing(self.rmdir(actor, location.0, &location.1))?;
                }
            }
        }
        Ok(entry)
    }

    /// Lists a whole folder, so that nothing is deleted if a part of it is unknown offline.
    fn plan_deletion(&self, entry: TrashItem) -> Result<Vec<Visit>> {
        let mut plan = Vec::new();
        let mut pending = vec![Visit::Enter(entry)];
        let mut number = 0;
        while let Some(visit) = pending.pop() {
            if let Visit::Enter(folder) = &visit
                && folder.node.is_folder()
            {
                pending.push(Visit::Leave(folder.clone()));
                let first_child = pending.len();
                for child in entries(self.drive.catalog(), folder.node.id) {
                    let DirEntry { name, node } = child?;
                    number += 1;
                    if number == MAX_ITEMS {
                        let message = "the folder has too many files for the trash";
                        return Err(Error::new(ErrorKind::TooLarge, message));
                    }

                    let id = ItemId {
                        folder: Some(folder.id.number),
                        number,
                        ..folder.id
                    };
                    let item = self.new_item(id, (folder.node.id, name), node)?;
                    pending.push(Visit::Enter(item));
                }
                // Delete in the order of names. A journal that goes before its database would look
                // as if SQLite had finished with it.
                pending[first_child..].reverse();
            }
            plan.push(visit);
        }
        Ok(plan)
    }

    fn new_item(&self, id: ItemId, location: Location, node: Node) -> Result<TrashItem> {
        let mut item = TrashItem::new(self.drive.catalog(), id, location, node)?;
        item.is_unsent = item.node.is_file() && self.has_unsent_journal(&item.location)?;
        Ok(item)
    }

    /// Returns true for a database with an unsent journal. The journal would damage any other
    /// version of the database, so the trash has to keep both.
    fn has_unsent_journal(&self, location: &Location) -> Result<bool> {
        let catalog = self.drive.catalog();
        let (Some(outbox), Some([_, journals @ ..])) =
            (catalog.outbox(), database::locations(location))
        else {
            return Ok(false);
        };

        for (parent, name) in journals {
            let Some(journal) = existing(catalog.lookup_local(parent, &name))? else {
                continue;
            };
            let is_open = self.table.find(journal.id).is_some();
            if is_open || outbox.is_queued(journal.id)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes anything but a folder, and records it with all that has been written to it so far.
    fn trash_file(&self, actor: &Actor, planned: &TrashItem) -> Result<TrashItem> {
        let catalog = self.drive.catalog();
        let (parent, name) = &planned.location;
        let id = planned.node.id;
        if let Some(file) = self.table.find(id) {
            file.commit(Durability::Process)?;
        }

        let item = retry_on_conflict(is_concurrent_change, || {
            self.publish_draft(&planned.node)?;
            let node = catalog.lookup(*parent, name)?;
            if node.id != id {
                return Err(Error::not_found(format!("{name} was replaced")));
            }

            let mut item = planned.clone();
            item.node.content = node.content.clone();
            item.node.mtime = node.mtime;
            if let Some(outbox) = catalog.outbox() {
                item.is_unsent |= outbox.is_queued(id)?;
            }

            let mut expect = vec![Expect::Name(*parent, name.clone(), Some(id))];
            if let Some(root) = node.manifest_root() {
                expect.push(Expect::Content(id, root.clone()));
            }
            // No editor saves by way of the trash, so the next file with the name gets no link.
            let unlink = unlink_op(&item.location, Unlink::File);
            let ops = vec![Op::not_a_save(id), unlink, item.put_op()];
            self.commit_removal(actor, Some(&node), expect, ops)?;
            Ok(item)
        })?;
        self.after_unlink(id);
        Ok(item)
    }

    /// Takes `item` out of the trash, and gives it the name `to`. Each name that changes is
    /// added to `changes`, even if a later one fails.
    ///
    /// # Errors
    /// `NotFound` if the item has left the trash; `Invalid` for a journal whose database has changed
    /// since; `Exists`; `Locked`; `ReadOnly`; `QuotaExceeded`.
    pub fn restore_trashed(
        &self,
        actor: &Actor,
        item: &TrashItem,
        to: Location,
        may_replace: bool,
        changes: &mut Vec<CatalogChange>,
    ) -> Result<()> {
        let _guard = self.drive.commits().trash_lock.lock();
        let _pin = self.drive.commits().pin_snapshot();
        let trash = Trash::of(&self.drive);
        trash.check_present(item)?;
        let history = self.drive.history();
        history.check_journal_is_current(&item.node, &to, item.id.trashed_at)?;

        let (parent, name) = &to;
        if may_replace && let Some(target) = existing(self.lookup(*parent, name))? {
            if item.node.is_folder() {
                self.rmdir(actor, *parent, name)?;
                // The kernel never revives a replaced folder, which may be the item's own node.
                self.inodes().renumber_folder(target.id);
            } else {
                self.unlink(actor, *parent, name)?;
            }
            let (parent, name) = to.clone();
            let node = target.id;
            changes.push(CatalogChange::Unlinked { parent, name, node });
        }

        let top = item.id;
        let mut folders = Vec::new();
        let mut pending = vec![(item.clone(), to)];
        while let Some((item, to)) = pending.pop() {
            let node = self.restore_item(actor, &item, &to, item.id == top)?;
            let (parent, name) = to;
            changes.push(CatalogChange::Linked { parent, name, node });

            if item.node.is_folder() {
                folders.push((node, item.node.mtime));
                for child in trash.children(&item)? {
                    let to = (node, child.location.1.clone());
                    pending.push((child, to));
                }
            }
        }

        for (folder, mtime) in folders {
            let attrs = Attrs {
                mtime: Some(mtime),
                ..Attrs::default()
            };
            self.set_attrs(actor, folder, attrs)?;
        }
        trash.remove(item)
    }

    /// Restores a single node, and returns its id. The original node comes back if it is as the
    /// deletion left it, because it has the links and versions. Otherwise, the result is a copy.
    fn restore_item(
        &self,
        actor: &Actor,
        item: &TrashItem,
        to: &Location,
        is_selected: bool,
    ) -> Result<NodeId> {
        let catalog = self.drive.catalog();
        let (parent, name) = to.clone();
        let mut node = item.node.id;

        // A folder with excluded files was only hidden.
        let removed_folders = self.drive.commits().removed_folders();
        if removed_folders.find(parent, &name)? == Some(node) {
            let ops = vec![removed_folders.restore_links_op(node)?];
            self.drive
                .commit(actor, Vec::new(), ops, Durability::Process)?;
            removed_folders.show(parent, name, node)?;
            return Ok(node);
        }

        let original = existing(catalog.node(node))?.filter(|now| now.content == item.node.content);
        let op = match original {
            Some(now) if now.nlink > 0 && item.had_other_links() => Op::Link { node, parent, name },
            Some(now)
                if now.nlink == 0
                    && (!now.is_folder() || catalog.list_local(node, None, 1)?.is_empty()) =>
            {
                // As in a rename, the contents of a folder may get names that the rules exclude.
                let to = (parent, name);
                if is_selected {
                    Op::Undelete { node, to }
                } else {
                    Op::Revive { node, to }
                }
            }
            _ => {
                node = catalog.new_id()?;
                let node = Box::new(item.new_node(node));
                Op::Create { parent, name, node }
            }
        };

        let mut ops = vec![op];
        if !item.node.is_folder() {
            ops.push(item.id.remove_op());
        }
        self.drive
            .commit(actor, Vec::new(), ops, Durability::Process)?;

        if let Some(file) = self.table.find(node) {
            file.unlinked_locally.store(false, Ordering::Release);
        }
        Ok(node)
    }
}

fn unlink_op((parent, name): &Location, mode: Unlink) -> Op {
    Op::Unlink {
        parent: *parent,
        name: name.clone(),
        mode,
    }
}
