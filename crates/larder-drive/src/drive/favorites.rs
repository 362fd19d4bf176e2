//! The files and folders that users have marked as favourites. Each user has marks of their own. They change
//! neither the file nor what others see of it.
//!
//! The key of a mark in [`RawTable::Favourites`] is the name of the user, a zero, and the id of the node.

use crate::{Clock, is_in_tree};
use larder_core::{Error, NodeId, Result};
use larder_store::catalog::RawTable;
use larder_store::{Catalog, Commit, Durability, Op};

/// The most favourites of a user in a project. Clients show them in a single list.
const FAVOURITES_MAX: usize = 1000;

/// The favourites of all users in a project.
pub struct Favourites<'a> {
    pub(super) catalog: &'a dyn Catalog,
    pub(super) clock: &'a Clock,
}

impl Favourites<'_> {
    /// Returns the nodes that `user` has marked, by their ids: at most 1,000. Some may be deleted since.
    pub fn list(&self, user: &str) -> Result<Vec<NodeId>> {
        let start = keys_of(user);
        let marks =
            self.catalog.records_page(RawTable::Favourites, Some(start.as_slice()), FAVOURITES_MAX)?;
        let ids = marks.iter().map_while(|(key, _)| key.strip_prefix(&start[..])?.first_chunk());
        Ok(ids.map(|id| NodeId(u64::from_be_bytes(*id))).collect())
    }

    /// Returns true if `user` has marked the node.
    pub fn has(&self, user: &str, node: NodeId) -> Result<bool> {
        Ok(self.catalog.record(RawTable::Favourites, &key(user, node))?.is_some())
    }

    /// Returns the operations that mark a node for `user`, or remove the mark.
    ///
    /// # Errors
    /// `Denied` beyond 1,000 favourites; errors of the catalog.
    pub fn ops(&self, user: &str, node: NodeId, is_favourite: bool) -> Result<Vec<Op>> {
        if self.has(user, node)? == is_favourite {
            return Ok(Vec::new());
        }
        let mut ops = vec![mark(user, node, is_favourite)];
        if !is_favourite {
            return Ok(ops);
        }
        let others = self.list(user)?;
        if others.len() >= FAVOURITES_MAX {
            // Deleted ones make room.
            for other in others {
                if !is_in_tree(self.catalog, other)? {
                    ops.push(mark(user, other, false));
                }
            }
            if ops.len() == 1 {
                let what =
                    format!("{user} has {FAVOURITES_MAX} favourites in this project: remove one first");
                return Err(Error::denied(what));
            }
        }
        Ok(ops)
    }

    /// Removes all marks of a user who has left the project.
    pub fn forget(&self, user: &str) -> Result<()> {
        loop {
            let marks = self.list(user)?;
            if marks.is_empty() {
                return Ok(());
            }
            let ops = marks.into_iter().map(|node| mark(user, node, false)).collect();
            // Requests at the same time may have exceeded the limit, so there can be more.
            self.catalog.commit(Commit::new(self.clock.now(), ops, Durability::Power))?;
        }
    }
}

/// Returns the beginning of the keys of a user, whose name contains no zero.
fn keys_of(user: &str) -> Vec<u8> {
    [user.as_bytes(), &[0]].concat()
}

fn key(user: &str, node: NodeId) -> Vec<u8> {
    [&keys_of(user)[..], &node.0.to_be_bytes()].concat()
}

fn mark(user: &str, node: NodeId, is_favourite: bool) -> Op {
    let value = is_favourite.then(Vec::new);
    Op::SetRecord { table: RawTable::Favourites, key: key(user, node), value }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Actor, Door, Drive, DriveParts, DriveSettings};
    use larder_core::{ErrorKind, Name, Timestamp};
    use larder_store::KvCatalog;
    use larder_store::catalog::Unlink;
    use larder_store::memory::{MemoryChunks, MemoryKv};
    use std::sync::Arc;

    #[test]
    fn users_have_marks_of_their_own_and_deleted_files_make_room() {
        let clock = Clock::manual(Timestamp(0));
        let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let random = |bytes: &mut [u8]| bytes.fill(7);
        let chunks = Arc::new(MemoryChunks::default());
        let parts = DriveParts { chunks, catalog: Arc::new(catalog), clock, random };
        let drive = Drive::open(parts, DriveSettings::default()).expect("the drive opens");
        let actor = Actor::new(Door::Dav, 0, 0, "ann");
        let name = |number: usize| Name::new(number.to_string()).expect("the name is valid");
        let folder =
            |number| drive.make_folder(&actor, NodeId::ROOT, name(number), 0o755).expect("it is created").id;
        let folders: Vec<NodeId> = (0..=FAVOURITES_MAX).map(folder).collect();
        let mark = |user: &str, number: usize| {
            let ops = drive.favourites().ops(user, folders[number], true)?;
            drive.commit(&actor, Vec::new(), ops, Durability::Process).map(drop)
        };

        for number in 0..FAVOURITES_MAX {
            mark("ann", number).expect("there is room");
        }
        let last = folders[FAVOURITES_MAX];
        assert_eq!(mark("ann", FAVOURITES_MAX).map_err(|error| error.kind()), Err(ErrorKind::Denied));
        mark("an", FAVOURITES_MAX).expect("another user has room");
        drive.remove(&actor, NodeId::ROOT, &name(5), Unlink::Tree).expect("the folder is removed");
        mark("ann", FAVOURITES_MAX).expect("there is room again");
        assert!(drive.favourites().has("ann", last).expect("the mark is readable"));
        assert!(!drive.favourites().has("ann", folders[5]).expect("the mark is readable"));
        assert_eq!(drive.favourites().list("ann").expect("the marks are readable").len(), FAVOURITES_MAX);

        // As if two requests had taken the last place at the same time.
        let ops = vec![super::mark("ann", folder(FAVOURITES_MAX + 1), true)];
        drive.commit(&actor, Vec::new(), ops, Durability::Process).expect("the mark is stored");
        drive.favourites().forget("ann").expect("the marks are removed");
        assert_eq!(drive.favourites().list("ann").expect("the marks are readable"), []);
        assert_eq!(drive.favourites().list("an").expect("the marks are readable"), [last]);
    }
}
