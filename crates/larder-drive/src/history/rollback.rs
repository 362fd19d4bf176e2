//! Returns the contents of a folder to an earlier time, by comparing the past tree with the present
//! tree path by path. Afterwards, every path of that time has its content or is reported as a
//! problem. Newer paths stay, except for the journals of databases.

use super::batches::set_content_op;
use super::problems::tombstone_error;
use super::tree::TreeRestore;
use crate::database;
use larder_core::{
    DrivePath, Error, ErrorKind, Location, Name, Node, NodeId, Result, Timestamp, existing,
};
use larder_store::Op;
use larder_store::catalog::{PAGE_SIZE, Unlink, paginate};
use std::collections::HashSet;

/// Where the folder that receives a past folder's entries comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The folder is in the tree. It keeps its newer entries.
    Existing,
    /// The folder comes back from the history with the entries that it had when it was deleted.
    /// Newer entries stay deleted.
    Undeleted,
    /// The folder is new, because the original has moved elsewhere or is inside a deleted folder.
    Recreated,
    /// The folder is part of a copy, which takes nothing out of the history.
    Copy,
}

/// A folder of the past, and the folder that receives its entries. They may be the same node.
pub(super) struct FolderPair {
    pub(super) path: DrivePath,
    pub(super) past: NodeId,
    pub(super) target: NodeId,
    pub(super) origin: Origin,
}

struct Rollback<'r, 'a> {
    restore: &'r mut TreeRestore<'a>,
    time: Timestamp,
    /// The folders that have not been compared yet.
    pending: Vec<FolderPair>,
    /// The files that have been undeleted. A second name of such a file is a hard link.
    undeleted: HashSet<NodeId>,
}

impl TreeRestore<'_> {
    /// Gives `root.target` the descendants that `root.past` had at `time`.
    pub(super) fn roll_back(&mut self, root: FolderPair, time: Timestamp) -> Result<()> {
        if time < self.history.start() {
            let message = "the history does not go back that far, so files that changed soon \
                           after are missing";
            self.outcome
                .problems
                .add(root.path.clone(), Error::not_found(message))?;
        }
        let mut rollback = Rollback {
            restore: self,
            time,
            pending: vec![root],
            undeleted: HashSet::new(),
        };
        while let Some(folder) = rollback.pending.pop() {
            rollback.compare_folder(&folder)?;
        }
        Ok(())
    }

    /// Removes the file `at` if it is a journal, because SQLite would apply that journal to the
    /// restored version of its database.
    ///
    /// # Errors
    /// `Locked` if the journal is in use.
    pub(super) fn remove_journal(&mut self, (parent, name): Location) -> Result<()> {
        let commits = self.history.commits;
        let Some(file) = existing(self.history.catalog().lookup(parent, &name))? else {
            return Ok(());
        };
        let start = database::first_chunk(&file, |id| commits.stored_chunk(id));
        if !start.is_some_and(|start| database::is_live_journal(&start)) {
            return Ok(());
        }
        self.remove_unless_locked((parent, name))
    }

    /// Removes the file `at`.
    ///
    /// # Errors
    /// `Locked` if the file is in use.
    pub(super) fn remove_unless_locked(&mut self, (parent, name): Location) -> Result<()> {
        let commits = self.history.commits;
        let mode = Unlink::File;
        let unlink = Op::Unlink { parent, name, mode };
        commits.check_locks(self.batches.actor(), std::slice::from_ref(&unlink))?;
        self.batches.push(unlink)
    }

    /// Returns true if the name `at` was removed from `file` while the file had other hard links.
    pub(super) fn was_hard_link(&self, at: &Location, file: NodeId) -> Result<bool> {
        for deletion in paginate(|last| self.history.catalog().deletions_at(at, last, PAGE_SIZE)) {
            let deletion = deletion?;
            if deletion.had_other_links && deletion.node == file {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Rollback<'_, '_> {
    fn compare_folder(&mut self, folder: &FolderPair) -> Result<()> {
        let history = self.restore.history;
        if let Err(error) = self.check_readers(folder) {
            let path = folder.path.clone();
            return self.restore.outcome.problems.add(path, error);
        }
        if folder.target != folder.past {
            self.restore
                .former_folders
                .insert(folder.target, folder.past);
        }

        // An undeleted folder comes back with the entries that it had when it was deleted. Remove
        // those that did not exist at `self.time`.
        if folder.origin == Origin::Undeleted {
            for entry in history.tree.entries(folder.target) {
                let name = entry?.name;
                if history.state_at(folder.past, &name, self.time)?.is_none() {
                    self.restore.outcome.skipped += 1;
                    self.restore.batches.push(Op::Unlink {
                        parent: folder.target,
                        name,
                        mode: Unlink::Tree,
                    })?;
                }
            }
        }

        if folder.origin == Origin::Existing {
            self.remove_newer_journals(folder)?;
        }

        for entry in history.entries_with_tombstones_at(folder.past, self.time) {
            let entry = entry?;
            if let Some(error) = self.missing_version(folder, &entry.name, &entry.node)? {
                let path = folder.path.join(entry.name);
                self.restore.outcome.problems.add(path, error)?;
                continue;
            }

            let at = (folder.target, entry.name);
            let present = match folder.origin {
                Origin::Existing | Origin::Undeleted => {
                    existing(history.catalog().lookup(at.0, &at.1))?
                }
                Origin::Recreated | Origin::Copy => None,
            };
            match present {
                Some(present) => self.compare_entry(folder, at, &present, entry.node)?,
                None => match self.check_recreatable(folder, &at, &entry.node) {
                    Ok(()) => self.recreate(folder, at, entry.node)?,
                    Err(error) => {
                        let path = folder.path.join(at.1);
                        self.restore.outcome.problems.add(path, error)?;
                    }
                },
            }
        }
        Ok(())
    }

    /// Returns the error for an entry of the past that is a tombstone, or that is the journal of one.
    /// Such a journal would damage the database that is there now.
    fn missing_version(
        &self,
        folder: &FolderPair,
        name: &Name,
        node: &Node,
    ) -> Result<Option<Error>> {
        let is_tombstone = node.draft;
        let needed_name = if is_tombstone {
            name.clone()
        } else if let Some((_, database)) =
            database::location_of_journal(&(folder.past, name.clone()))
        {
            database
        } else {
            return Ok(None);
        };

        let history = self.restore.history;
        let state = history.state_or_tombstone_at(folder.past, &needed_name, self.time)?;
        Ok(match state {
            Some(state) if state.is_tombstone() => Some(tombstone_error(state.is_thinned)),
            None if is_tombstone => Some(tombstone_error(false)),
            _ => None,
        })
    }

    /// Removes the journals that the databases of the past have got since.
    fn remove_newer_journals(&mut self, folder: &FolderPair) -> Result<()> {
        let history = self.restore.history;
        for entry in history.tree.entries(folder.target) {
            let at = (folder.target, entry?.name);
            if let Some((_, database)) = database::location_of_journal(&at)
                && history
                    .state_at(folder.past, &database, self.time)?
                    .is_some()
                && history.state_at(folder.past, &at.1, self.time)?.is_none()
            {
                let path = folder.path.join(at.1.clone());
                if let Err(error) = self.restore.remove_journal(at) {
                    self.restore.outcome.problems.add(path, error)?;
                }
            }
        }
        Ok(())
    }

    /// Checks that the files of the past folder gain no readers if a different folder has its path
    /// now.
    fn check_readers(&self, folder: &FolderPair) -> Result<()> {
        if folder.origin != Origin::Existing || folder.past == folder.target {
            return Ok(());
        }
        if self.exposes_private_files(folder)? {
            return Err(Error::denied(
                "the folder was private, but the folder that has its path now is not",
            ));
        }
        if (self.restore.history.has_link)(folder.target)? {
            return Err(Error::denied(
                "another folder has this path now, and its share link would show the earlier \
                 files: restore them to another path",
            ));
        }
        Ok(())
    }

    /// Returns true if other users of the machine could not enter the past folder, but could read
    /// its files in the different folder that has its path now.
    fn exposes_private_files(&self, folder: &FolderPair) -> Result<bool> {
        let catalog = self.restore.history.catalog();
        let past = catalog.node(folder.past)?;
        let present = catalog.node(folder.target)?;
        const OTHERS_EXECUTE: u16 = 0o001;
        let is_private = |folder: &Node| folder.mode & OTHERS_EXECUTE == 0;
        Ok(is_private(&past) && (!is_private(&present) || past.uid != present.uid))
    }

    /// Checks that the unused name `at` can get its earlier `state`.
    fn check_recreatable(&self, folder: &FolderPair, at: &Location, state: &Node) -> Result<()> {
        let history = self.restore.history;
        if folder.origin != Origin::Copy {
            history.check_not_moved(self.restore.batches.actor(), state.id)?;
        }
        if folder.origin == Origin::Existing {
            let undelete = Op::Undelete {
                node: state.id,
                to: at.clone(),
            };
            history
                .commits
                .check_locks(self.restore.batches.actor(), &[undelete])?;
        }
        history.check_content_is_available(state)
    }

    /// Compares the node `present`, which has the name `at` now, with the `state` that the name had
    /// then.
    fn compare_entry(
        &mut self,
        folder: &FolderPair,
        at: Location,
        present: &Node,
        state: Node,
    ) -> Result<()> {
        // In an undeleted folder, every entry counts as recreated, even if it needs no change.
        let is_in_existing_folder = folder.origin == Origin::Existing;
        let is_same = present.kind == state.kind && present.content == state.content;
        let path = folder.path.join(at.1.clone());
        if is_same {
            if !is_in_existing_folder {
                self.restore.outcome.recreated += 1;
            }
            if present.is_folder() {
                self.pending.push(FolderPair {
                    path,
                    past: state.id,
                    target: present.id,
                    origin: folder.origin,
                });
            }
            return Ok(());
        }

        let mode = if present.is_folder() {
            Unlink::Tree
        } else {
            Unlink::File
        };
        // Writing into a file with other hard links would change those paths too, and writing into
        // another document would give `state` the wrong share links, so replace the name instead.
        let history = self.restore.history;
        let may_write = present.nlink == 1 && history.is_same_document(present, &state, &at)?;
        let change = match set_content_op(present, &state) {
            Some(op) if may_write => op,
            _ => Op::Unlink {
                parent: at.0,
                name: at.1.clone(),
                mode,
            },
        };
        if is_in_existing_folder
            && let Err(error) = self.check_replaceable(present, &state, &change)
        {
            return self.restore.outcome.problems.add(path, error);
        }

        if matches!(change, Op::Unlink { .. }) {
            self.restore.batches.push(change)?;
            return self.recreate(folder, at, state);
        }
        self.restore.batches.push(change)?;
        if is_in_existing_folder {
            self.restore.outcome.reverted += 1;
        } else {
            self.restore.outcome.recreated += 1;
        }
        Ok(())
    }

    /// Checks that `present` may give way to `state` through the operation `change`.
    fn check_replaceable(&self, present: &Node, state: &Node, change: &Op) -> Result<()> {
        if present.is_folder() {
            return Err(Error::exists("a folder has this path now"));
        }
        if present.draft {
            return Err(Error::new(
                ErrorKind::Locked,
                "a new file is being written to this path",
            ));
        }
        let history = self.restore.history;
        history.check_not_moved(self.restore.batches.actor(), state.id)?;
        history
            .commits
            .check_locks(self.restore.batches.actor(), std::slice::from_ref(change))?;
        history.check_content_is_available(state)
    }

    /// Gives the unused name `at` its earlier `state`. A deleted node is undeleted, which keeps its
    /// share links and favorites. A node that still exists stays where it is, and is copied.
    fn recreate(&mut self, folder: &FolderPair, at: Location, state: Node) -> Result<()> {
        let catalog = self.restore.history.catalog();
        let is_copy = folder.origin == Origin::Copy;
        let current = catalog.node(state.id)?;
        let is_deleted = !is_copy && current.nlink == 0;
        self.restore.outcome.recreated += 1;

        if state.is_folder() {
            let path = folder.path.join(at.1.clone());
            // For example, `a` was deleted in one step, and another folder has its name now.
            let is_in_deleted_folder = folder.origin == Origin::Existing
                && current.parent == folder.past
                && catalog.node(folder.past)?.nlink == 0;
            let (target, origin) = if is_deleted || is_in_deleted_folder {
                self.restore.undelete(&state, at)?;
                (state.id, Origin::Undeleted)
            } else {
                let id = catalog.new_id()?;
                self.restore.copy(&state, id, at)?;
                if is_copy {
                    (id, Origin::Copy)
                } else {
                    (id, Origin::Recreated)
                }
            };
            self.pending.push(FolderPair {
                path,
                past: state.id,
                target,
                origin,
            });
            return Ok(());
        }

        if is_deleted && !self.undeleted.contains(&state.id) {
            self.undeleted.insert(state.id);
            return self.restore.undelete(&state, at);
        }
        let past_name = (folder.past, at.1.clone());
        // A deleted file that gets here was already undeleted under another name.
        if is_deleted || (!is_copy && self.restore.was_hard_link(&past_name, state.id)?) {
            self.restore.links.push((at, state));
            return Ok(());
        }
        self.restore.copy(&state, catalog.new_id()?, at)
    }
}
