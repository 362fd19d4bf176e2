//! Refuses commits that change a file in use by a mount, and keeps new locks out until a commit is applied.
//! The catalog checks the WebDAV locks.

use super::Locks;
use crate::{Actor, Door, is_within};
use larder_core::{Error, NodeId, Result, existing};
use larder_store::catalog::{Replace, Unlink, changed_nodes};
use larder_store::locks::{LockHolder, locked};
use larder_store::{Catalog, Expect, Op};
use parking_lot::{RwLockReadGuard, RwLockWriteGuard};

/// Permission to commit. While it lives, no lock can be taken here.
pub(crate) struct Permit<'a> {
    locks: &'a Locks,
    _held: CommitGuard<'a>,
}

/// The guard of [`Locks::commits`] that a commit holds.
enum CommitGuard<'a> {
    /// Others may commit at the same time.
    Shared { _guard: RwLockReadGuard<'a, ()> },
    /// No other commit comes between the check and this one.
    Alone { _guard: RwLockWriteGuard<'a, ()> },
}

impl Permit<'_> {
    /// Returns the precondition of the commit about locks. Without any, this reads only a flag: the permit
    /// keeps new ones out.
    pub(crate) fn expected(&self, actor: &Actor) -> Option<Expect> {
        (!self.locks.catalog.locks().is_empty()).then(|| Expect::Unlocked(self.locks.holder(actor)))
    }
}

impl Locks {
    /// Checks that no mount uses the files that `ops` change. The commit has to be applied while the permit
    /// lives, but not to be awaited.
    ///
    /// # Errors
    /// `Locked`; errors from the catalog.
    pub(crate) fn permit(&self, actor: &Actor, ops: &[Op]) -> Result<Permit<'_>> {
        let held = if self.removes_tree(actor, ops) {
            CommitGuard::Alone { _guard: self.commits.write() }
        } else {
            CommitGuard::Shared { _guard: self.commits.read() }
        };
        if actor.door != Door::Mount && !self.busy.is_empty() {
            self.check_files(ops)?;
        }
        Ok(Permit { locks: self, _held: held })
    }

    /// Checks a commit that takes long to prepare. It is checked again when it is made.
    ///
    /// # Errors
    /// `Locked`; errors from the catalog.
    pub(crate) fn check_ahead(&self, actor: &Actor, ops: &[Op]) -> Result<()> {
        drop(self.permit(actor, ops)?);
        if self.catalog.locks().is_empty() {
            return Ok(());
        }
        self.holder(actor).may_commit(&*self.catalog, ops)
    }

    /// Checks that no lock prevents `actor` from changing `node` and, if `deep`, everything below it.
    ///
    /// # Errors
    /// `Locked` if a lock covers it whose token the actor does not present, unless it spares the user.
    pub fn check(&self, actor: &Actor, node: NodeId, deep: bool) -> Result<()> {
        if self.catalog.locks().is_empty() {
            return Ok(());
        }
        self.holder(actor).may_change(&*self.catalog, node, deep)
    }

    /// Like [`Locks::check`] for one node, but first waits for all commits that hold a [`Permit`].
    pub(crate) fn check_after_commits(&self, actor: &Actor, node: NodeId) -> Result<()> {
        let _alone = self.commits.write();
        self.check(actor, node, false)
    }

    fn holder(&self, actor: &Actor) -> LockHolder {
        let Actor { user, lock_tokens, .. } = actor;
        LockHolder { user: user.clone(), tokens: lock_tokens.clone(), uptime: self.clock.monotonic() }
    }

    /// Returns true if another door than a mount removes a folder with its contents. A file that a mount
    /// created in it, or moved into it, after the check would be lost although a process has it open.
    fn removes_tree(&self, actor: &Actor, ops: &[Op]) -> bool {
        let is_folder = |parent, name| self.catalog.lookup(parent, name).is_ok_and(|node| node.is_folder());
        actor.door != Door::Mount
            && ops.iter().any(|op| match op {
                Op::Unlink { parent, name, what: Unlink::Tree } => is_folder(*parent, name),
                Op::Rename { to, replace: Replace::Tree, .. } => is_folder(to.0, &to.1),
                _ => false,
            })
    }

    /// Checks that no mount uses a file whose content `ops` replace or delete.
    fn check_files(&self, ops: &[Op]) -> Result<()> {
        let changed = ops.iter().flat_map(|op| changed_nodes(&*self.catalog, op));
        for changed in changed.filter(|changed| changed.content) {
            if self.is_busy(changed.node, changed.deep)? {
                return Err(self.in_use(changed.node));
            }
        }
        Ok(())
    }

    /// Returns the refusal of a change of a file that a mount uses, or of a folder with such a file.
    pub(super) fn in_use(&self, node: NodeId) -> Error {
        let name = self.catalog.node(node).ok().and_then(|node| node.name);
        let what = name.map_or_else(|| "the file".to_owned(), |name| name.to_string());
        locked(format!("{what} is in use in a mount"))
    }

    /// Returns true if a mount has the file locked or open for writing or, if `deep`, has a file below the
    /// folder open for writing.
    pub(super) fn is_busy(&self, node: NodeId, deep: bool) -> Result<bool> {
        if self.busy.is_busy(node) {
            return Ok(true);
        }
        if deep {
            for writer in self.busy.writers() {
                if has_name_within(&*self.catalog, writer, node)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// Returns true if a name of `file` is below the folder `top`.
fn has_name_within(catalog: &dyn Catalog, file: NodeId, top: NodeId) -> Result<bool> {
    // It may have been deleted, or its creation is not committed yet.
    let Some(names) = existing(catalog.names(file))? else { return Ok(false) };
    let mut folders: Vec<NodeId> = names.into_iter().map(|(folder, _)| folder).collect();
    // They are sorted.
    folders.dedup();
    for folder in folders {
        if is_within(catalog, folder, top)? {
            return Ok(true);
        }
    }
    Ok(false)
}
