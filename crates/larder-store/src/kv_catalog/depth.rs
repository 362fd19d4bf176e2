//! Limits folder nesting to the maximum path depth, regardless of the order in which folders are
//! created or moved.
//!
//! Locks, rules and drafts all walk up from a node and treat a walk longer than the maximum path as
//! a cycle, so the limit must also hold when whole trees move. A subtree is scanned only when a
//! commit moves a folder with subfolders deeper, or restores a folder. The project's other commits
//! wait during the scan, about 100 ms for 65,000 entries. Folders whose link count shows that they
//! have no subfolders are skipped.

use super::keys;
use super::txn::Txn;
use crate::catalog::paginate_pages;
use crate::kv::KeyValue;
use larder_core::{Error, ErrorKind, Name, Node, NodeId, Result, name};
use std::collections::HashSet;

/// One less than the maximum path depth, so that the entries of the deepest folder still have valid
/// paths.
const MAX_FOLDER_DEPTH: usize = name::MAX_PATH_DEPTH - 1;
/// Deeper than any real tree. A longer walk means that the folders form a cycle.
const MAX_WALK_STEPS: usize = 65_536;
const PAGE_SIZE: usize = 256;

impl Txn<'_> {
    /// Calls `visit` for `folder` and each of its ancestors except the root. Returns the number of
    /// folders visited.
    ///
    /// # Errors
    /// `Corrupt` if the folders form a cycle; errors from `visit`.
    pub(super) fn walk_to_root(
        &self,
        folder: NodeId,
        mut visit: impl FnMut(NodeId) -> Result<()>,
    ) -> Result<usize> {
        let mut current = folder;
        let mut depth = 0;
        while current != NodeId::ROOT {
            visit(current)?;
            depth += 1;
            if depth > MAX_WALK_STEPS {
                return Err(Error::corrupt(format!(
                    "folder {folder} is part of a cycle of folders"
                )));
            }
            current = match self.node(current) {
                Ok(node) => node.parent,
                // On a mirror, the server may have moved a folder into a parent that the mirror
                // does not know.
                Err(error) if error.kind() == ErrorKind::NotFound && current != folder => break,
                Err(error) => return Err(error),
            };
        }
        Ok(depth)
    }

    /// Checks that a new folder `id` in `parent` is within the depth limit. Depths are cached,
    /// because a recursive copy creates many folders while other commits wait.
    ///
    /// # Errors
    /// `Invalid` if the folder would be nested too deeply.
    pub(super) fn check_depth(&mut self, parent: NodeId, name: &Name, id: NodeId) -> Result<()> {
        let depth = self.depth(parent)?;
        if depth >= MAX_FOLDER_DEPTH {
            return Err(too_deep(name));
        }
        self.depths.extend([(parent, depth), (id, depth + 1)]);
        Ok(())
    }

    /// Returns the depth of `folder`, where the root has depth 0.
    fn depth(&self, folder: NodeId) -> Result<usize> {
        match self.depths.get(&folder) {
            Some(depth) => Ok(*depth),
            None => self.walk_to_root(folder, |_| Ok(())),
        }
    }

    /// Checks that moving a folder into `to` as `name` keeps the folder and all its subfolders
    /// within the depth limit. This always holds if its current parent, `from`, is at least as deep
    /// as `to`.
    ///
    /// # Errors
    /// `Invalid` if a folder would be nested too deeply.
    pub(super) fn check_move_depth(
        &self,
        node: &Node,
        from: Option<NodeId>,
        to: NodeId,
        name: &Name,
    ) -> Result<()> {
        if !node.is_folder() || from == Some(to) {
            return Ok(());
        }
        let depth = self.depth(to)?;
        if let Some(from) = from
            && self.depth(from)? >= depth
        {
            return Ok(());
        }

        let mut folders = vec![(node.id, node.nlink, depth + 1)];
        let mut seen = HashSet::new();
        while let Some((folder, nlink, level)) = folders.pop() {
            if level > MAX_FOLDER_DEPTH {
                return Err(too_deep(name));
            }

            // A folder's link count is 2 plus the number of its subfolders. A deleted folder has a
            // count of 0, so all of its entries must be read.
            let mut remaining_subfolders = if nlink == 0 {
                u32::MAX
            } else {
                nlink.saturating_sub(2)
            };
            let prefix = keys::entries(folder);
            let mut pages = paginate_pages(|last: Option<&KeyValue>| {
                let after = last.map_or(&prefix[..], |(key, _)| key.as_slice());
                self.pairs_after(&prefix, after, PAGE_SIZE)
            });

            while remaining_subfolders > 0
                && let Some(page) = pages.next()
            {
                for (_, id) in &page? {
                    let child = self.node(keys::decode_id(id)?)?;
                    if !child.is_folder() {
                        continue;
                    }
                    // While a mirror receives changes one by one, a folder may have two names for a
                    // moment.
                    let is_new = seen.insert(child.id);
                    if is_new {
                        remaining_subfolders = remaining_subfolders.saturating_sub(1);
                        folders.push((child.id, child.nlink, level + 1));
                    }
                }
            }
        }
        Ok(())
    }
}

fn too_deep(name: &Name) -> Error {
    Error::invalid(format!(
        "{name}: folders would be nested more than {MAX_FOLDER_DEPTH} deep"
    ))
}
