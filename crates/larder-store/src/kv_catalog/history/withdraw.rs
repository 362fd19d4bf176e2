//! Takes a file out of the history at once, after it has moved to another project with its
//! versions.

use super::revive_empty::forwarding_key;
use crate::catalog::{Deleted, OldVersion, PurgedContent};
use crate::kv_catalog::txn::Txn;
use crate::kv_catalog::{documents, keys};
use larder_core::{Error, Name, Node, NodeId, Result, Timestamp};

impl Txn<'_> {
    /// Implements [`Op::Withdraw`](crate::Op::Withdraw).
    pub(in crate::kv_catalog) fn withdraw(&mut self, id: NodeId) -> Result<()> {
        let node = self.node(id)?;
        let has_one_name = node.is_folder() || node.nlink <= 1;
        let (Some(deleted), Some(name), true) =
            (self.nearest_deleted(id)?, node.name.clone(), has_one_name)
        else {
            return Err(Error::conflict(format!("node {id} is still in use")));
        };

        if deleted.id != id {
            self.leave_deleted_folder(node, name.clone(), &deleted)?;
        }
        self.expire(id)?;

        let node = self.node(id)?;
        if node.is_folder() {
            return Ok(());
        }

        self.report_contents(&node)?;

        documents::ignore_damage(documents::forget(self, id))?;
        self.delete_permanently(&node)?;
        self.committed.purged += 1;

        // The device creates the file again instead, so the mark must not name the node.
        let mark = Deleted {
            parent: NodeId::NOWHERE,
            name: Name::new("withdrawn")?,
            node: NodeId::NOWHERE,
            at: Timestamp(i64::MIN),
            had_other_links: false,
        };
        self.write(keys::deleted(mark.parent, &name, mark.at, id), None);
        self.write(
            keys::deleted(mark.parent, &mark.name, mark.at, mark.node),
            Some(keys::encode(&mark)),
        );
        Ok(())
    }

    /// Reports the contents of a file as purged, because the catalog is about to forget them.
    fn report_contents(&mut self, file: &Node) -> Result<()> {
        let mut roots = Vec::from_iter(file.manifest_root().cloned());
        for prefix in [keys::versions(file.id), keys::interims(file.id)] {
            for key in self.keys_with_prefix(&prefix, usize::MAX)? {
                if let Some(bytes) = self.read(&key)? {
                    let old: OldVersion = keys::decode(&bytes)?;
                    roots.extend(old.node.manifest_root().cloned());
                }
            }
        }
        for root in roots {
            self.report_purged_content(PurgedContent::Version(root));
        }
        Ok(())
    }

    /// Gives `node` a deletion of its own, in place of the deletion of its ancestor `deleted`.
    fn leave_deleted_folder(&mut self, node: Node, name: Name, deleted: &Node) -> Result<()> {
        if let Some(forwarding) = self.read(&forwarding_key(deleted.id))? {
            self.write(forwarding_key(node.id), Some(forwarding));
        }

        // An error discards the transaction, so the time need not be reset in that case.
        let commit_time = self.at;
        let first_change = self.committed.changes.len();
        self.at = self.deletion_time(deleted)?;
        self.detach(node.parent, name, node)?;
        self.at = commit_time;
        self.earlier_deletions
            .push(first_change..self.committed.changes.len());
        Ok(())
    }
}
