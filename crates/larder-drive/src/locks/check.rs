//! Rejects commits that change a file in use by a mount, and blocks new locks until a commit is
//! applied. WebDAV locks themselves are checked by the catalog.

use super::Locks;
use crate::{Actor, Frontend, is_within};
use larder_core::{Error, NodeId, Result, existing};
use larder_store::catalog::{Replace, Unlink, changed_nodes};
use larder_store::locks::{LockHolder, locked_error};
use larder_store::{Catalog, Expect, Op};
use parking_lot::{RwLockReadGuard, RwLockWriteGuard};

/// Permission to commit. No new lock can be acquired on this drive while the permit is held.
pub(crate) struct Permit<'a> {
    locks: &'a Locks,
    _guard: CommitGuard<'a>,
}

/// The guard of [`Locks::commit_lock`] that a commit holds.
enum CommitGuard<'a> {
    /// Others may commit at the same time.
    Shared { _guard: RwLockReadGuard<'a, ()> },
    /// No other commit can run between the check and this commit.
    Exclusive { _guard: RwLockWriteGuard<'a, ()> },
}

impl Permit<'_> {
    /// Returns the commit's lock precondition. If there are no locks, this only reads a flag, which
    /// is safe because the permit blocks new locks.
    pub(crate) fn precondition(&self, actor: &Actor) -> Option<Expect> {
        if self.locks.catalog.locks().is_empty() {
            return None;
        }
        // On a device, only applications are told about the server's locks. Other changes, such as
        // those of a published folder, have already happened, and wait in the outbox.
        if actor.frontend != Frontend::Mount && self.locks.catalog.outbox().is_some() {
            return None;
        }
        Some(Expect::Unlocked(self.locks.holder(actor)))
    }

    /// Checks the lock precondition of `ops` ahead of their commit.
    pub(crate) fn check_locks(&self, actor: &Actor, ops: &[Op]) -> Result<()> {
        let catalog = &*self.locks.catalog;
        if catalog.locks().is_empty() {
            return Ok(());
        }
        self.locks.holder(actor).check_commit(catalog, ops)
    }
}

impl Locks {
    /// Checks that no mount is using the files that `ops` change. Apply the commit while holding
    /// the permit, but release the permit before waiting for durability.
    ///
    /// # Errors
    /// `Locked`; catalog errors.
    pub(crate) fn permit(&self, actor: &Actor, ops: &[Op]) -> Result<Permit<'_>> {
        if self.removes_tree(actor, ops) {
            return self.exclusive_permit(actor, ops);
        }
        let _guard = self.commit_lock.read();
        self.grant(CommitGuard::Shared { _guard }, actor, ops)
    }

    /// Like [`Locks::permit`], and blocks all other commits while the permit is held.
    pub(crate) fn exclusive_permit(&self, actor: &Actor, ops: &[Op]) -> Result<Permit<'_>> {
        let _guard = self.commit_lock.write();
        self.grant(CommitGuard::Exclusive { _guard }, actor, ops)
    }

    fn grant<'a>(
        &'a self,
        guard: CommitGuard<'a>,
        actor: &Actor,
        ops: &[Op],
    ) -> Result<Permit<'a>> {
        if actor.frontend != Frontend::Mount && !self.files_in_use.is_empty() {
            self.check_files(ops)?;
        }
        Ok(Permit {
            locks: self,
            _guard: guard,
        })
    }

    /// Checks locks early for a commit that is expensive to prepare. The commit itself checks
    /// again.
    ///
    /// # Errors
    /// `Locked`; catalog errors.
    pub(crate) fn check_early(&self, actor: &Actor, ops: &[Op]) -> Result<()> {
        // Getting a permit checks that no mount is using the files.
        self.permit(actor, ops)?.check_locks(actor, ops)
    }

    /// Checks that no lock prevents `actor` from changing `node` and, if `deep`, everything below
    /// it.
    ///
    /// # Errors
    /// `Locked` if the actor does not present the token of a covering lock, unless that lock
    /// exempts the actor's user.
    pub fn check(&self, actor: &Actor, node: NodeId, deep: bool) -> Result<()> {
        if self.catalog.locks().is_empty() {
            return Ok(());
        }
        self.holder(actor).check_change(&*self.catalog, node, deep)
    }

    /// Like [`Locks::check`] for one node, but first waits for all commits that hold a [`Permit`].
    pub(crate) fn check_after_commits(&self, actor: &Actor, node: NodeId) -> Result<()> {
        let _exclusive = self.commit_lock.write();
        let deep = false;
        self.check(actor, node, deep)
    }

    fn holder(&self, actor: &Actor) -> LockHolder {
        let Actor {
            user, lock_tokens, ..
        } = actor;
        LockHolder {
            user: user.clone(),
            tokens: lock_tokens.clone(),
            uptime: self.clock.monotonic(),
        }
    }

    /// Returns true if a frontend other than a mount is removing a folder recursively. Such a
    /// commit must run exclusively. Otherwise a mount could create or move a file into the folder
    /// after the check, and the file would be lost while open.
    fn removes_tree(&self, actor: &Actor, ops: &[Op]) -> bool {
        let is_folder = |parent, name| {
            self.catalog
                .lookup(parent, name)
                .is_ok_and(|node| node.is_folder())
        };
        actor.frontend != Frontend::Mount
            && ops.iter().any(|op| match op {
                Op::Unlink {
                    parent,
                    name,
                    mode: Unlink::Tree,
                } => is_folder(*parent, name),
                Op::Rename {
                    to,
                    replace: Replace::Tree,
                    ..
                } => is_folder(to.0, &to.1),
                _ => false,
            })
    }

    /// Checks that no mount uses a file whose content `ops` replace or delete.
    fn check_files(&self, ops: &[Op]) -> Result<()> {
        let changed = ops.iter().flat_map(|op| changed_nodes(&*self.catalog, op));
        for changed in changed.filter(|changed| changed.changes_content) {
            if self.is_busy(changed.node, changed.affects_descendants)? {
                return Err(self.in_use_error(changed.node));
            }
        }
        Ok(())
    }

    /// Returns the error for changing a file that a mount is using, or a folder that contains such
    /// a file.
    pub(super) fn in_use_error(&self, node: NodeId) -> Error {
        let name = self.catalog.node(node).ok().and_then(|node| node.name);
        let file_name = name.map_or_else(|| "the file".to_owned(), |name| name.to_string());
        locked_error(format!("{file_name} is in use in a mount"))
    }

    /// Returns true if a mount has `node` locked or open for writing. If `deep` is set, also
    /// returns true if a mount has any file below `node` open for writing.
    pub(super) fn is_busy(&self, node: NodeId, deep: bool) -> Result<bool> {
        if self.files_in_use.is_busy(node) {
            return Ok(true);
        }
        if deep {
            for writer in self.files_in_use.writers() {
                if has_name_within(&*self.catalog, writer, node)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// Returns true if a name of `file` is below the folder `root`.
fn has_name_within(catalog: &dyn Catalog, file: NodeId, root: NodeId) -> Result<bool> {
    // The file may have been deleted, or its creation may not be committed yet.
    let Some(names) = existing(catalog.names(file))? else {
        return Ok(false);
    };
    let mut folders: Vec<NodeId> = names.into_iter().map(|(folder, _)| folder).collect();
    // The names are sorted by folder, so `dedup` removes all duplicates.
    folders.dedup();
    for folder in folders {
        if is_within(catalog, folder, root)? {
            return Ok(true);
        }
    }
    Ok(false)
}
