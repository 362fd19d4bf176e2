//! Per-user favorite files and folders. Marking a favorite does not modify the node and is
//! invisible to other users.
//!
//! Keys in [`RawTable::Favorites`] consist of the user name, a zero byte and the id of the
//! [document](documents), so that a favorite survives saving.

use crate::{Clock, is_in_tree};
use larder_core::{Error, NodeId, Result};
use larder_store::catalog::RawTable;
use larder_store::kv_catalog::documents;
use larder_store::{Catalog, Commit, Durability, Op};

/// Maximum number of favorites per user and project. Clients show them in a single list.
const MAX_FAVORITES: usize = 1000;

/// The favorites of all users in a project.
pub struct Favorites<'a> {
    pub(super) catalog: &'a dyn Catalog,
    pub(super) clock: &'a Clock,
}

impl Favorites<'_> {
    /// Returns the ids of the favorites of `user` in ascending order, at most 1,000. Some of the
    /// nodes may have been deleted.
    pub fn list(&self, user: &str) -> Result<Vec<NodeId>> {
        let mut nodes = Vec::new();
        for document in self.document_ids(user)? {
            nodes.push(documents::current_node(self.catalog, document)?);
        }
        nodes.sort_unstable();
        Ok(nodes)
    }

    fn document_ids(&self, user: &str) -> Result<Vec<NodeId>> {
        let prefix = key_prefix(user);
        let favorites = self.catalog.records_page(
            RawTable::Favorites,
            Some(prefix.as_slice()),
            MAX_FAVORITES,
        )?;
        // The page may run on into the keys of the next user.
        let ids = favorites
            .iter()
            .map_while(|(key, _)| key.strip_prefix(&prefix[..])?.first_chunk());
        Ok(ids.map(|id| NodeId(u64::from_be_bytes(*id))).collect())
    }

    /// Returns true if `node` is a favorite of `user`.
    pub fn contains(&self, user: &str, node: NodeId) -> Result<bool> {
        let Some(document) = documents::document_id(self.catalog, node)? else {
            return Ok(false);
        };
        Ok(self
            .catalog
            .record(RawTable::Favorites, &key(user, document))?
            .is_some())
    }

    /// Returns the operations that add `node` to, or remove it from, the favorites of `user`.
    ///
    /// # Errors
    /// `Denied` if the user would exceed 1,000 favorites; catalog errors.
    pub fn set_ops(&self, user: &str, node: NodeId, is_favorite: bool) -> Result<Vec<Op>> {
        if self.contains(user, node)? == is_favorite {
            return Ok(Vec::new());
        }

        let (document, mut ops) = documents::track(self.catalog, &self.catalog.node(node)?)?;
        if !is_favorite {
            ops.push(remove_op(user, document));
            return Ok(ops);
        }
        ops.push(add_op(user, document));

        let others = self.document_ids(user)?;
        if others.len() >= MAX_FAVORITES {
            let mut has_room = false;
            // Make room by dropping favorites whose nodes have been deleted.
            for other in others {
                if !is_in_tree(self.catalog, documents::current_node(self.catalog, other)?)? {
                    ops.push(remove_op(user, other));
                    has_room = true;
                }
            }
            if !has_room {
                let message = format!(
                    "{user} already has {MAX_FAVORITES} favorites in this project: remove one first"
                );
                return Err(Error::denied(message));
            }
        }
        Ok(ops)
    }

    /// Removes all favorites of a user who has left the project.
    pub fn remove_all(&self, user: &str) -> Result<()> {
        // Concurrent requests may have exceeded the limit, so there can be more than one page.
        loop {
            let favorites = self.document_ids(user)?;
            if favorites.is_empty() {
                return Ok(());
            }
            let ops = favorites
                .into_iter()
                .map(|node| remove_op(user, node))
                .collect();
            self.catalog
                .commit(Commit::new(self.clock.now(), ops, Durability::Power))?;
        }
    }
}

/// Returns the key prefix for a user. User names never contain a zero byte.
fn key_prefix(user: &str) -> Vec<u8> {
    [user.as_bytes(), &[0]].concat()
}

fn key(user: &str, node: NodeId) -> Vec<u8> {
    [&key_prefix(user)[..], &node.0.to_be_bytes()].concat()
}

fn add_op(user: &str, node: NodeId) -> Op {
    Op::SetRecord {
        table: RawTable::Favorites,
        key: key(user, node),
        value: Some(Vec::new()),
    }
}

fn remove_op(user: &str, node: NodeId) -> Op {
    Op::SetRecord {
        table: RawTable::Favorites,
        key: key(user, node),
        value: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Actor, Drive, DriveDeps, DriveSettings, Frontend};
    use larder_core::{ErrorKind, Name, Timestamp};
    use larder_store::KvCatalog;
    use larder_store::catalog::Unlink;
    use larder_store::memory::{MemoryChunks, MemoryKv};
    use std::sync::Arc;

    #[test]
    fn limit_is_per_user_and_deleted_favorites_make_room() {
        let clock = Clock::manual(Timestamp(0));
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let random = |bytes: &mut [u8]| bytes.fill(7);
        let chunks = Arc::new(MemoryChunks::default());
        let deps = DriveDeps {
            chunks,
            catalog: Arc::new(catalog),
            clock,
            random,
        };
        let drive = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
        let actor = Actor::new(Frontend::Dav, 0, 0, "ann");
        let name = |number: usize| Name::new(number.to_string()).expect("the name is valid");
        let folder = |number| {
            drive
                .make_folder(&actor, NodeId::ROOT, name(number), 0o755)
                .expect("it is created")
                .id
        };
        let folders: Vec<NodeId> = (0..=MAX_FAVORITES).map(folder).collect();
        let add_favorite = |user: &str, number: usize| {
            let ops = drive.favorites().set_ops(user, folders[number], true)?;
            drive
                .commit(&actor, Vec::new(), ops, Durability::Process)
                .map(drop)
        };

        for number in 0..MAX_FAVORITES {
            add_favorite("ann", number).expect("there is room");
        }
        let last = folders[MAX_FAVORITES];
        assert_eq!(
            add_favorite("ann", MAX_FAVORITES).map_err(|error| error.kind()),
            Err(ErrorKind::Denied)
        );
        add_favorite("an", MAX_FAVORITES).expect("another user has room");
        drive
            .remove(&actor, NodeId::ROOT, &name(5), Unlink::Tree)
            .expect("the folder is removed");
        add_favorite("ann", MAX_FAVORITES).expect("there is space again");
        assert!(
            drive
                .favorites()
                .contains("ann", last)
                .expect("the mark is readable")
        );
        assert!(
            !drive
                .favorites()
                .contains("ann", folders[5])
                .expect("the mark is readable")
        );
        assert_eq!(
            drive
                .favorites()
                .list("ann")
                .expect("the favorites are readable")
                .len(),
            MAX_FAVORITES
        );

        // Simulate two requests that took the last slot at the same time.
        let ops = vec![super::add_op("ann", folder(MAX_FAVORITES + 1))];
        drive
            .commit(&actor, Vec::new(), ops, Durability::Process)
            .expect("the favorite is stored");
        drive
            .favorites()
            .remove_all("ann")
            .expect("the marks are removed");
        assert_eq!(
            drive
                .favorites()
                .list("ann")
                .expect("the favorites are readable"),
            []
        );
        assert_eq!(
            drive
                .favorites()
                .list("an")
                .expect("the favorites are readable"),
            [last]
        );
    }
}
