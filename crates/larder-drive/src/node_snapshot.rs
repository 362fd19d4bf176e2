//! Conditional deletion for moves between projects. Such a move copies the source, and then deletes
//! it only if it has not changed since.

use crate::{Actor, Drive};
use larder_core::{Error, Location, Node, Result};
use larder_store::catalog::Unlink;
use larder_store::{Durability, Expect, Op};

/// Remembers the state of a file or folder, so that it can be deleted only if unchanged.
pub struct NodeSnapshot<'a> {
    drive: &'a Drive,
    node: Node,
    location: Location,
    change_tokens: Vec<u64>,
}

impl<'a> NodeSnapshot<'a> {
    /// Records the current state of the node at `location`.
    ///
    /// # Errors
    /// Same as [`Drive::change_tokens`].
    pub fn new(drive: &'a Drive, node: Node, location: Location) -> Result<Self> {
        // A folder's version does not reflect changes in its subfolders, but its change token does.
        let change_tokens = drive.change_tokens(&[node.id])?;
        Ok(Self {
            drive,
            node,
            location,
            change_tokens,
        })
    }

    /// Returns the node's original location.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// Returns true if the node is still at its original location.
    pub fn still_exists(&self) -> bool {
        self.drive
            .lookup(self.location.0, &self.location.1)
            .is_ok_and(|current| current.id == self.node.id)
    }

    /// Deletes the node with its contents.
    ///
    /// # Errors
    /// `Conflict` if anything has changed since it was read; `Locked`; errors of the catalog.
    pub fn remove(&self, actor: &Actor) -> Result<()> {
        self.remove_with(actor, Vec::new())
    }

    /// Like [`NodeSnapshot::remove`], and applies `ops` in the same commit.
    pub fn remove_with(&self, actor: &Actor, mut ops: Vec<Op>) -> Result<()> {
        let Node { id, version, .. } = self.node;
        let (parent, name) = self.location.clone();

        // Computing a token first reads all new entries of the change feed. Do that here, so that
        // little is left when the commit repeats this check while blocking other commits.
        if self.drive.change_tokens(&[id])? != self.change_tokens {
            return Err(Error::conflict(format!(
                "{name} changed while it was being copied"
            )));
        }

        let expect = vec![
            Expect::Name(parent, name.clone(), Some(id)),
            Expect::Version(id, version),
        ];
        ops.push(Op::Unlink {
            parent,
            name,
            mode: Unlink::Tree,
        });
        let commits = self
            .drive
            .commits()
            .if_unchanged(vec![id], self.change_tokens.clone());
        commits
            .commit(actor, expect, ops, Durability::Power)
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Clock, DriveDeps, DriveSettings, Frontend};
    use larder_core::{ErrorKind, Name, NodeId};
    use larder_store::KvCatalog;
    use larder_store::memory::{MemoryChunks, MemoryKv};
    use std::sync::Arc;

    #[test]
    fn remove_fails_if_anything_in_the_folder_changed() {
        let clock = Clock::system();
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let chunks = Arc::new(MemoryChunks::default());
        let deps = DriveDeps {
            chunks,
            catalog: Arc::new(catalog),
            clock,
            random: |bytes| bytes.fill(7),
        };
        let drive = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
        let actor = Actor::new(Frontend::Dav, 0, 0, "ann");
        let name = Name::new("name").expect("the name is valid");
        let make = |parent| {
            drive
                .make_folder(&actor, parent, name.clone(), 0o755)
                .expect("it is created")
        };
        let top = make(NodeId::ROOT);
        let inner = make(top.id);
        let snapshot = || {
            let current = drive.node(top.id).expect("the folder exists");
            NodeSnapshot::new(&drive, current, (NodeId::ROOT, name.clone()))
                .expect("the folder is read")
        };
        let before = snapshot();
        make(inner.id);
        assert_eq!(
            before.remove(&actor).expect_err("it has changed").kind(),
            ErrorKind::Conflict
        );
        // A change that arrives just before the commit is caught by the commit itself.
        let unlink = Op::Unlink {
            parent: NodeId::ROOT,
            name: name.clone(),
            mode: Unlink::Tree,
        };
        let commits = drive
            .commits()
            .if_unchanged(vec![top.id], before.change_tokens.clone());
        let late = commits
            .commit(&actor, Vec::new(), vec![unlink], Durability::Power)
            .map(drop);
        assert_eq!(
            late.expect_err("it has changed").kind(),
            ErrorKind::Conflict
        );
        assert!(before.still_exists());
        snapshot()
            .remove(&actor)
            .expect("nothing has changed since");
        assert!(!before.still_exists());
    }
}
