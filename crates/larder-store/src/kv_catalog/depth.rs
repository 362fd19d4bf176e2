//! Limits the depth of folders to the number of names in a path, regardless of the order in which folders are
//! created or moved.
//!
//! Locks, rules and drafts all walk up from a node, and take a longer way than a path for a cycle. So the
//! limit has to hold for whole trees, too. Only a commit that moves a folder with subfolders deeper, or
//! restores a folder, reads that tree for it. Other commits of the project wait meanwhile: 100 ms for 65,000
//! entries. Folders without subfolders are not read, as their link count shows it.

use super::keys;
use super::txn::Txn;
use crate::catalog::whole_pages;
use crate::kv::KeyValue;
use larder_core::{Error, ErrorKind, Name, Node, NodeId, Result, name};
use std::collections::HashSet;

/// One less than the names of a path, so that the contents of the deepest folder have a path.
const FOLDER_DEPTH_MAX: usize = name::DEPTH_MAX - 1;
/// More levels than any tree has: beyond it, the folders form a cycle.
const STEPS_MAX: usize = 65_536;
const PAGE: usize = 256;

impl Txn<'_> {
    /// Calls `visit` for `folder` and the folders above it, without the root. Returns their number.
    ///
    /// # Errors
    /// `Corrupt` for a cycle of folders; errors from `visit`.
    pub(super) fn each_above(
        &self,
        folder: NodeId,
        mut visit: impl FnMut(NodeId) -> Result<()>,
    ) -> Result<usize> {
        let mut at = folder;
        let mut depth = 0;
        while at != NodeId::ROOT {
            visit(at)?;
            depth += 1;
            if depth > STEPS_MAX {
                return Err(Error::corrupt(format!("folder {folder} lies in a cycle of folders")));
            }
            at = match self.node(at) {
                Ok(node) => node.parent,
                // The server may have moved a mirrored folder below one that is unknown here.
                Err(error) if error.kind() == ErrorKind::NotFound && at != folder => break,
                Err(error) => return Err(error),
            };
        }
        Ok(depth)
    }

    /// Refuses a new folder `id` in `parent` that would lie too deep. Depths are cached, because a copy
    /// creates many folders while other commits wait.
    ///
    /// # Errors
    /// `Invalid` if it lies too deep.
    pub(super) fn may_lie_in(&mut self, parent: NodeId, name: &Name, id: NodeId) -> Result<()> {
        let depth = self.depth(parent)?;
        if depth >= FOLDER_DEPTH_MAX {
            return Err(too_deep(name));
        }
        self.depths.extend([(parent, depth), (id, depth + 1)]);
        Ok(())
    }

    /// Returns how many folders lead to `folder`, itself included and the root not.
    fn depth(&self, folder: NodeId) -> Result<usize> {
        match self.depths.get(&folder) {
            Some(depth) => Ok(*depth),
            None => self.each_above(folder, |_| Ok(())),
        }
    }

    /// Refuses to put a folder into `to` as `name` if it, or a folder in it, would lie too deep there. It
    /// always fits if `from`, its present folder, is at least as deep as `to`.
    ///
    /// # Errors
    /// `Invalid` if it lies too deep.
    pub(super) fn must_fit(&self, node: &Node, from: Option<NodeId>, to: NodeId, name: &Name) -> Result<()> {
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
            if level > FOLDER_DEPTH_MAX {
                return Err(too_deep(name));
            }
            // The link count of a deleted folder does not say how many subfolders it has.
            let mut left = if nlink == 0 { u32::MAX } else { nlink.saturating_sub(2) };
            let prefix = keys::entries(folder);
            let mut pages = whole_pages(|last: Option<&KeyValue>| {
                self.pairs_after(&prefix, last.map_or(&prefix[..], |(key, _)| key.as_slice()), PAGE)
            });
            while left > 0
                && let Some(page) = pages.next()
            {
                for (_, id) in &page? {
                    let child = self.node(keys::decode_id(id)?)?;
                    // While a mirror receives changes one by one, a folder may have two names for a moment.
                    if child.is_folder() && seen.insert(child.id) {
                        left = left.saturating_sub(1);
                        folders.push((child.id, child.nlink, level + 1));
                    }
                }
            }
        }
        Ok(())
    }
}

fn too_deep(name: &Name) -> Error {
    Error::invalid(format!("{name}: folders would be nested more than {FOLDER_DEPTH_MAX} deep"))
}
