//! Files and folders as they were when they were read. A move to another project makes a copy there, and then
//! deletes the source, but only if that is still as it was copied.

use crate::{Actor, Drive};
use larder_core::{Error, Location, Node, Result};
use larder_store::catalog::Unlink;
use larder_store::{Durability, Expect, Op};

/// A file or folder as it was when it was read.
pub struct SeenNode<'a> {
    drive: &'a Drive,
    node: Node,
    place: Location,
    stamps: Vec<u64>,
}

impl<'a> SeenNode<'a> {
    /// Notes the present state of the node at `place`.
    ///
    /// # Errors
    /// Same as [`Drive::stamps`].
    pub fn new(drive: &'a Drive, node: Node, place: Location) -> Result<Self> {
        // The version of a folder does not change with the contents of its subfolders.
        let stamps = drive.stamps(&[node.id])?;
        Ok(Self { drive, node, place, stamps })
    }

    /// Returns true if the node is still at its place.
    pub fn is_there(&self) -> bool {
        self.drive.lookup(self.place.0, &self.place.1).is_ok_and(|now| now.id == self.node.id)
    }

    /// Deletes the node with its contents.
    ///
    /// # Errors
    /// `Conflict` if anything has changed since it was read; `Locked`; errors of the catalog.
    pub fn remove(&self, actor: &Actor) -> Result<()> {
        let Node { id, version, .. } = self.node;
        let (parent, name) = self.place.clone();
        if self.drive.stamps(&[id])? != self.stamps {
            return Err(Error::conflict(format!("{name} was changed while it was copied")));
        }
        let expect = vec![Expect::Name(parent, name.clone(), Some(id)), Expect::Version(id, version)];
        let op = Op::Unlink { parent, name, what: Unlink::Tree };
        self.drive.commit(actor, expect, vec![op], Durability::Power).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Clock, Door, DriveParts, DriveSettings};
    use larder_core::{ErrorKind, Name, NodeId};
    use larder_store::KvCatalog;
    use larder_store::memory::{MemoryChunks, MemoryKv};
    use std::sync::Arc;

    #[test]
    fn a_folder_stays_if_anything_in_it_has_changed() {
        let clock = Clock::system();
        let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let chunks = Arc::new(MemoryChunks::default());
        let parts = DriveParts { chunks, catalog: Arc::new(catalog), clock, random: |bytes| bytes.fill(7) };
        let drive = Drive::open(parts, DriveSettings::default()).expect("the drive opens");
        let actor = Actor::new(Door::Dav, 0, 0, "ann");
        let name = Name::new("name").expect("the name is valid");
        let make = |parent| drive.make_folder(&actor, parent, name.clone(), 0o755).expect("it is made");
        let top = make(NodeId::ROOT);
        let inner = make(top.id);
        let seen = || {
            let now = drive.node(top.id).expect("the folder exists");
            SeenNode::new(&drive, now, (NodeId::ROOT, name.clone())).expect("the folder is read")
        };
        let before = seen();
        make(inner.id);
        assert_eq!(before.remove(&actor).expect_err("it has changed").kind(), ErrorKind::Conflict);
        assert!(before.is_there());
        seen().remove(&actor).expect("nothing has changed since");
        assert!(!before.is_there());
    }
}
