//! Makes a permanently deleted node behave as if it were gone, although it stays in the catalog
//! until the next purge.
//!
//! For example, the laptop edits `letter` offline while Anna deletes that file permanently. The
//! server refuses to undelete it, so the laptop creates it again from its own copy, under the same
//! id. The old node gives up that id first, so that the new one inherits nothing.

use super::has_one_name;
use super::revive_empty::MAX_CHANGES;
use crate::catalog::{OldVersion, PurgedContent};
use crate::kv_catalog::txn::Txn;
use crate::kv_catalog::{documents, keys, saves};
use larder_core::{Error, ErrorKind, Location, Name, Node, NodeId, Result, Timestamp};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

impl Txn<'_> {
    /// Returns true if `node` has lost all of its names permanently, directly or with an ancestor.
    pub(in crate::kv_catalog) fn is_purged(&self, node: &Node) -> Result<bool> {
        if node.is_folder() || node.nlink == 0 || has_one_name(node) {
            return self.is_expired(node.parent);
        }

        let names = self.known_names(node)?;
        for (folder, _) in &names {
            if !self.is_expired(*folder)? {
                return Ok(false);
            }
        }
        Ok(names.len() >= node.nlink as usize)
    }

    /// Returns a node that may be brought back.
    ///
    /// # Errors
    /// `NotFound` if there is none, or if it was permanently deleted.
    pub(super) fn unpurged_node(&self, id: NodeId) -> Result<Node> {
        let node = self.node(id)?;
        if self.is_purged(&node)? {
            let message = format!("node {id} was permanently deleted");
            return Err(Error::not_found(message));
        }
        Ok(node)
    }

    /// Frees the id of a [purged](Txn::is_purged) node ahead of the next purge.
    ///
    /// # Errors
    /// `TooLarge` for a folder with more than 100,000 present or deleted entries.
    pub(in crate::kv_catalog) fn free_purged_id(&mut self, node: &Node) -> Result<()> {
        for (folder, name) in self.known_names(node)? {
            self.write(keys::entry(folder, &name), None);
        }
        if let Some(name) = &node.name {
            for key in self.deletion_keys(node, node.parent, name)? {
                self.write(key, None);
            }
        }
        saves::forget(self, node)?;

        if node.is_folder() {
            self.expire_contents(node.id)?;
        } else if node.is_file() {
            self.set_contents_aside(node)?;
        }
        documents::ignore_damage(documents::forget(self, node.id))?;
        self.delete_permanently(node)
    }

    /// Keeps a purged file and its versions under another id until the next purge. After a restart,
    /// only this record tells the server which chunks the project has lost.
    fn set_contents_aside(&mut self, file: &Node) -> Result<()> {
        let id = NodeId(self.next_id.fetch_add(1, Ordering::Relaxed));
        let tables = [
            (keys::versions(file.id), keys::versions(id)),
            (keys::interims(file.id), keys::interims(id)),
        ];
        for (old_prefix, new_prefix) in tables {
            for key in self.keys_with_prefix(&old_prefix, usize::MAX)? {
                let Some(bytes) = self.read(&key)? else {
                    continue;
                };
                let mut old: OldVersion = keys::decode(&bytes)?;
                old.node.id = id;
                let new_key = [&new_prefix[..], &key[old_prefix.len()..]].concat();
                self.write(new_key, Some(keys::encode(&old)));
            }
        }

        let name = Name::new("purged")?;
        let remains = Node {
            id,
            nlink: 0,
            name: Some(name.clone()),
            ..file.clone()
        };
        self.totals.add(&remains);
        self.report_purged_content(PurgedContent::Tree(id));
        self.mark_for_purge(remains, name)
    }

    /// Marks each present and deleted entry of a purged folder for the next purge, so that none of
    /// them belongs to the next folder with that id. The feed must not report their names.
    fn expire_contents(&mut self, folder: NodeId) -> Result<()> {
        let mut child_keys = Vec::new();
        for prefix in [keys::entries(folder), keys::deleted_in_folder(folder)] {
            child_keys.extend(self.keys_with_prefix(&prefix, MAX_CHANGES + 1)?);
        }
        if child_keys.len() > MAX_CHANGES {
            let message = format!("the purged folder has more than {MAX_CHANGES} entries");
            return Err(Error::new(ErrorKind::TooLarge, message));
        }

        for key in child_keys {
            let child = self.child_node(folder, &key)?;
            self.write(key.clone(), None);
            let Some(mut child) = child else { continue };

            let has_other_names = !child.is_folder() && child.nlink > 1;
            if has_other_names || child.draft {
                self.purge_node(child, Some(key), Timestamp(i64::MAX))?;
                continue;
            }

            let name = match &child.name {
                Some(name) => name.clone(),
                None => keys::parse_name(&key)?,
            };
            saves::forget(self, &child)?;
            self.report_purged_content(PurgedContent::Tree(child.id));
            child.nlink = 0;
            child.name = Some(name.clone());
            self.mark_for_purge(child, name)?;
        }
        Ok(())
    }

    /// Returns the folder entries of `node` that the catalog has a record of.
    fn known_names(&self, node: &Node) -> Result<BTreeSet<Location>> {
        let mut candidates = self.links(node.id)?;
        candidates.extend(node.name.clone().map(|name| (node.parent, name)));

        let mut names = BTreeSet::new();
        for (folder, name) in candidates {
            if self.entry(folder, &name)? == Some(node.id) {
                names.insert((folder, name));
            }
        }
        Ok(names)
    }
}
