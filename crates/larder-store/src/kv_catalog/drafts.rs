//! Drafts: nodes that are not yet visible through the frontends. A new file is a draft until its
//! first content is complete, and a folder is a draft while it is being filled over several
//! commits.
//!
//! This module also marks permanently deleted nodes for the next purge, and determines whether a
//! node is in the visible tree.

use super::saves;
use super::txn::Txn;
use super::{KvCatalog, PAGE_SIZE, keys};
use crate::catalog::{
    Catalog, CatalogChange, Commit, Deleted, Durability, OldVersion, Op, PurgedContent,
    RecordTable, Unlink,
};
use crate::kv::Kv;
use larder_core::{
    Error, Location, ManifestRoot, Name, Node, NodeContent, NodeId, Result, Timestamp, name,
};
use std::cell::RefCell;
use std::collections::HashSet;

/// The value under a draft's key if the folder was previously linked and therefore has history.
/// Other drafts have an empty value.
const WAS_LINKED: &[u8] = b"n";

/// Returns the key prefix of a file's autosaves.
fn autosaves_prefix(id: NodeId) -> Vec<u8> {
    keys::versioned_record(RecordTable::Autosaves, &id.0.to_be_bytes())
}

/// Removes drafts left behind by a crash, unless they have an autosave. On a device this does
/// nothing, because drafts are kept until the device starts a session.
pub(super) fn drop_drafts(catalog: &KvCatalog, at: Timestamp) -> Result<()> {
    if super::is_mirror(&*catalog.kv)? {
        return Ok(());
    }

    let mut after: Option<Vec<u8>> = None;
    loop {
        let drafts = catalog.kv.scan(keys::DRAFTS, after.as_deref(), PAGE_SIZE)?;
        let Some((last, _)) = drafts.last() else {
            return Ok(());
        };
        after = Some(last.clone());

        let mut ops = Vec::new();
        for (key, _) in &drafts {
            let node = catalog.node(keys::decode_id(&key[keys::DRAFTS.len()..])?)?;
            let autosaves = catalog.kv.scan(&autosaves_prefix(node.id), None, 1)?;
            if !autosaves.is_empty() {
                continue;
            }

            if node.is_folder() {
                ops.push(Op::Discard { node: node.id });
            } else if let Some(name) = node.name {
                ops.push(Op::Unlink {
                    parent: node.parent,
                    name,
                    mode: Unlink::File,
                });
            } else {
                return Err(Error::corrupt("draft without a name"));
            }
        }

        catalog.commit(Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        })?;
    }
}

/// Returns true if writing `value` under a project's `key` permanently deletes a version or a node,
/// so that the next purge frees its content.
pub(crate) fn is_purge_mark(key: &[u8], value: &[u8]) -> bool {
    if key.starts_with(keys::VERSIONS) {
        return keys::decode::<OldVersion>(value).is_ok_and(|old| old.is_expired());
    }
    key.starts_with(keys::DELETED) && key.starts_with(&keys::deleted_in_folder(NodeId::NOWHERE))
}

impl Txn<'_> {
    /// Returns true if a file has a record in [`RecordTable::Autosaves`].
    pub fn has_autosave(&self, id: NodeId) -> Result<bool> {
        Ok(!self.keys_with_prefix(&autosaves_prefix(id), 1)?.is_empty())
    }

    /// Turns a folder into a draft by unlinking its name. The history of the name is kept.
    pub(super) fn conceal(&mut self, id: NodeId) -> Result<()> {
        let mut node = self.node(id)?;
        let name = match &node.name {
            Some(name) if node.is_folder() && !node.draft && node.nlink > 0 => name.clone(),
            _ => {
                return Err(Error::invalid(format!(
                    "node {id} is not a folder with a name"
                )));
            }
        };

        self.record_former_name(node.parent, &name, &node, self.at);
        self.unlink_entry(node.parent, name, &node)?;
        self.write(keys::draft(id), Some(WAS_LINKED.to_vec()));
        node.draft = true;
        self.save_changed(node)
    }

    /// Links a draft folder under its name, which makes its contents visible too.
    pub(super) fn publish_folder(
        &mut self,
        mut node: Node,
        (parent, name): Location,
    ) -> Result<()> {
        if !node.draft {
            return Err(Error::denied("cannot hard-link a folder"));
        }
        self.check_move_depth(&node, None, parent, &name)?;
        self.write(keys::draft(node.id), None);
        node.draft = false;
        node.parent = parent;
        node.name = Some(name.clone());
        self.save_changed(node.clone())?;
        self.record_arrival(parent, &name, &node)?;
        self.link_entry(parent, name, &node)
    }

    /// Discards a draft folder. If it was previously linked, it returns to the history. Otherwise
    /// no user has ever seen it, so the next purge deletes it regardless of history retention.
    pub(super) fn discard(&mut self, id: NodeId) -> Result<()> {
        let mut node = self.node(id)?;
        let name = match &node.name {
            Some(name) if node.draft && node.is_folder() => name.clone(),
            _ => return Err(Error::invalid(format!("node {id} is not a draft folder"))),
        };

        let was_linked = self.was_linked(id)?;
        self.write(keys::draft(id), None);
        node.draft = false;
        // Report the discard as the removal of a name, because a commit that only removes names is
        // accepted on a full disk.
        self.report(CatalogChange::Unlinked {
            parent: node.parent,
            name: name.clone(),
            node: id,
        });

        if was_linked {
            // This runs at startup, possibly before the clock is set. A time in the past would make
            // the purge delete the folder too early.
            let at = self.at.max(node.ctime);
            // The folder lost its name when it was concealed. Without a new arrival, the deletion
            // would imply that the folder had the name while it was hidden.
            self.record_arrival(node.parent, &name, &node)?;
            return self.mark_deleted(node.parent, name, node, at);
        }
        node.nlink = 0;
        self.mark_for_purge(node, name)
    }

    /// Takes a deleted node out of the history, so that the next purge deletes it.
    pub(super) fn expire(&mut self, id: NodeId) -> Result<()> {
        let node = self.node(id)?;
        let name = match &node.name {
            Some(name) if node.nlink == 0 && node.parent != NodeId::NOWHERE => name.clone(),
            _ => return Err(Error::invalid(format!("node {id} is not deleted"))),
        };

        for key in self.deletion_keys(&node, node.parent, &name)? {
            self.write(key, None);
        }
        saves::forget(self, &node)?;
        self.report_purge();
        self.report_purged_content(PurgedContent::Tree(id));
        self.mark_for_purge(node, name)
    }

    /// Restores a deleted node, unless it was permanently deleted after the caller read the
    /// history.
    pub(super) fn restore(&mut self, id: NodeId, to: Location) -> Result<()> {
        let parent = self.node(id)?.parent;
        // If the old parent is the destination, skip the walk through its ancestors. The
        // destination is checked anyway, because it must be in the tree to accept the name.
        if parent != to.0 && self.is_expired(parent)? {
            return Err(Error::not_found(format!(
                "node {id} was permanently deleted"
            )));
        }
        self.undelete(id, to)
    }

    /// Returns true if a folder or one of its ancestors was permanently deleted, which sets the
    /// parent to `NOWHERE`.
    pub(super) fn is_expired(&self, folder: NodeId) -> Result<bool> {
        let mut current = folder;
        for _ in 0..name::MAX_PATH_DEPTH {
            match self.find_node(current)? {
                Some(node) if current != NodeId::ROOT => current = node.parent,
                _ => break,
            }
        }
        Ok(current == NodeId::NOWHERE)
    }

    /// Takes a previous version of a file out of the history.
    pub(super) fn expire_version(&mut self, id: NodeId, version: u64) -> Result<()> {
        let old = self.previous_version(id, version)?;
        if let Some(root) = old.node.manifest_root() {
            self.report_purged_content(PurgedContent::Version(root.clone()));
        }
        self.replace_with_tombstone(old);
        Ok(())
    }

    /// Adds to the commit's purged contents. A device has no clients to keep them from.
    pub(super) fn report_purged_content(&mut self, content: PurgedContent) {
        if self.hooks.is_none() {
            self.committed.purged_contents.push(content);
        }
    }

    /// Implements [`Op::ThinVersion`].
    pub(super) fn thin_version(&mut self, id: NodeId, version: u64) -> Result<()> {
        let mut node = self.node(id)?;
        let is_last_version = node.nlink == 0 && node.is_file() && node.version == version;

        let old = if is_last_version && !self.is_thinned(id)? {
            // The node stays, because the saves before and after it are linked through it.
            let last = OldVersion::new(node.clone(), node.ctime);
            self.totals.replace(node.manifest_root(), None);
            self.committed.purged += 1;
            node.content = NodeContent::File(ManifestRoot::default());
            self.save(&node);
            last
        } else {
            self.previous_version(id, version)?
        };
        self.replace_with_tombstone(OldVersion {
            is_thinned: true,
            ..old
        });
        Ok(())
    }

    /// Returns true if `id` is a deleted file whose last content was thinned.
    pub(super) fn is_thinned(&self, id: NodeId) -> Result<bool> {
        let node = match self.find_node(id)? {
            Some(node) if node.nlink == 0 && node.is_file() && node.size_bytes() == 0 => node,
            _ => return Ok(false),
        };
        match self.read(&keys::version(id, node.version))? {
            Some(bytes) => Ok(keys::decode::<OldVersion>(&bytes)?.is_thinned),
            None => Ok(false),
        }
    }

    /// Checks that `ops` restore no thinned file without giving it content, because the file would
    /// come back empty.
    pub(super) fn check_restores_no_thinned_file(&self, ops: &[Op]) -> Result<()> {
        for op in ops {
            let (Op::Undelete { node: id, .. } | Op::Revive { node: id, .. }) = op else {
                continue;
            };
            let writes_it = |op: &Op| matches!(op, Op::SetContent { node, .. } if node == id);
            if self.is_thinned(*id)? && !ops.iter().any(writes_it) {
                return Err(Error::not_found(
                    "this version was thinned out to save disk space",
                ));
            }
        }
        Ok(())
    }

    /// Returns a previous version that still has its content.
    fn previous_version(&self, id: NodeId, version: u64) -> Result<OldVersion> {
        let missing = || Error::not_found(format!("node {id} has no previous version {version}"));
        let bytes = self
            .read(&keys::version(id, version))?
            .ok_or_else(missing)?;
        let old: OldVersion = keys::decode(&bytes)?;
        if old.is_expired() {
            return Err(missing());
        }
        Ok(old)
    }

    fn replace_with_tombstone(&mut self, old: OldVersion) {
        let Node { id, version, .. } = old.node;

        // The draft flag marks a version as expired. See `OldVersion::is_expired`.
        let tombstone = OldVersion {
            node: Node {
                content: NodeContent::File(ManifestRoot::default()),
                draft: true,
                ..old.node.clone()
            },
            ..old
        };
        self.write(keys::version(id, version), Some(keys::encode(&tombstone)));

        // Operations that started before this commit may still be reading or restoring this
        // version. Keep it as an interim content, so that the purge waits for them to finish.
        let interim = OldVersion::new(old.node, self.at);
        self.write(keys::interim(id, version), Some(keys::encode(&interim)));
    }

    /// Records a deletion that is hidden from all listings and old enough for any purge to remove.
    pub(super) fn mark_for_purge(&mut self, mut node: Node, name: Name) -> Result<()> {
        let id = node.id;
        let parent = NodeId::NOWHERE;
        node.parent = parent;
        let deletion = Deleted {
            parent,
            name,
            node: id,
            at: Timestamp(i64::MIN),
            had_other_links: false,
        };
        self.write(
            keys::deleted(parent, &deletion.name, deletion.at, id),
            Some(keys::encode(&deletion)),
        );
        self.save_changed(node)
    }

    fn was_linked(&self, id: NodeId) -> Result<bool> {
        Ok(self.read(&keys::draft(id))?.as_deref() == Some(WAS_LINKED))
    }

    /// Checks that entries can be added to a folder, meaning that neither it nor an ancestor is
    /// deleted. Without this check, a writer would not learn that its change is lost. Devices are
    /// exempt from the ancestor check, because the server restores the folder.
    ///
    /// # Errors
    /// `NotADirectory`; `NotFound` if the folder is deleted.
    pub(super) fn check_reachable(&mut self, id: NodeId) -> Result<()> {
        // A node with a cached depth has already been found to be in the tree. This shortcut saves
        // lookups, because a copy puts many files into each folder.
        if id == NodeId::ROOT || self.depths.contains_key(&id) {
            return Ok(());
        }
        let folder = self.folder(id)?;
        if self.is_local {
            return Ok(());
        }
        let parent_depth = depth_in_tree(folder.parent, |id| self.find_node(id))?;
        let parent_depth = parent_depth
            .ok_or_else(|| Error::not_found(format!("a folder above {id} is deleted")))?;
        self.depths.insert(id, parent_depth + 1);
        Ok(())
    }

    /// Checks that a file's content may be changed, which requires at least one of its names to be
    /// in a folder that is in the tree. Hard links that the catalog has no record of are assumed to
    /// be in the tree.
    ///
    /// # Errors
    /// `NotFound` if the file is deleted.
    pub(super) fn check_file_reachable(&mut self, id: NodeId) -> Result<()> {
        if self.is_local {
            return Ok(());
        }
        let file = self.node(id)?;
        match file.nlink {
            0 => Err(Error::not_found(format!("node {id} is deleted"))),
            1 if file.name.is_some() => self.check_reachable(file.parent),
            _ if self.all_links_unreachable(&file)? => Err(Error::not_found(format!(
                "every folder that links to node {id} is deleted"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns true if all names of a file that is or was hard-linked are in deleted folders. If
    /// some of its names are unknown, the file counts as reachable.
    fn all_links_unreachable(&self, file: &Node) -> Result<bool> {
        // There may be thousands of names in deep folders, so read each folder only once. A folder
        // seen before is outside the tree, or we would have returned, so treat it as missing.
        let seen = RefCell::new(HashSet::new());
        let find_unseen_node = |id: NodeId| {
            let is_new = seen.borrow_mut().insert(id);
            if is_new { self.find_node(id) } else { Ok(None) }
        };
        let is_in_tree =
            |folder| depth_in_tree(folder, find_unseen_node).map(|depth| depth.is_some());

        // Try the newest name first. It is usually reachable, and a file may have thousands of
        // names.
        if file.name.is_some() && is_in_tree(file.parent)? {
            return Ok(false);
        }

        let mut unreachable_links = 0;
        for (folder, name) in self.links(file.id)? {
            // The link record may be stale if the file lost this name while it was the file's only
            // name.
            if self.entry(folder, &name)? == Some(file.id) {
                if is_in_tree(folder)? {
                    return Ok(false);
                }
                unreachable_links += 1;
            }
        }
        Ok(unreachable_links >= file.nlink)
    }

    /// Returns true if the node is in the tree. A node that is or was hard-linked is assumed to be.
    pub fn is_alive(&self, id: NodeId) -> Result<bool> {
        Ok(depth_in_tree(id, |id| self.find_node(id))?.is_some())
    }

    /// Returns true if the node is in the tree, as seen by a device.
    ///
    /// # Errors
    /// `Unavailable` if the node is in a draft folder that is still being copied or restored. If
    /// that copy or restore failed, any nodes that the device had put in the folder would be lost
    /// with it.
    pub fn is_visible(&self, id: NodeId) -> Result<bool> {
        let depth = depth_in_tree(id, |id| match self.find_node(id)? {
            Some(node) if node.draft && node.is_folder() => Err(Error::unavailable(
                "the folder is still being copied or restored",
            )),
            found => Ok(found),
        })?;
        // For a file that is or was hard-linked, `depth_in_tree` returns 0 without looking at any
        // folder, so check the file's folders here.
        if depth == Some(0) && id != NodeId::ROOT {
            return Ok(!self.all_links_unreachable(&self.node(id)?)?);
        }
        Ok(depth.is_some())
    }

    /// Returns true if the node was in the tree before this commit.
    pub fn was_alive(&self, id: NodeId) -> Result<bool> {
        Ok(depth_in_tree(id, |id| self.node_before(id))?.is_some())
    }
}

/// Returns the depth of a node, where the root has depth 0, or `None` if the node is not in the
/// tree. The ancestors of a node that is or was hard-linked are not counted.
pub(super) fn depth_in_tree(
    id: NodeId,
    find_node: impl Fn(NodeId) -> Result<Option<Node>>,
) -> Result<Option<usize>> {
    let mut current = id;
    // While a mirror receives changes one by one, folders may form a cycle for a moment.
    for depth in 0..=name::MAX_PATH_DEPTH {
        if current == NodeId::ROOT {
            return Ok(Some(depth));
        }
        let Some(node) = find_node(current)? else {
            return Ok(None);
        };
        let is_draft_file = node.draft && !node.is_folder();
        if node.nlink == 0 || is_draft_file {
            return Ok(None);
        }

        let was_hard_linked = node.name.is_none();
        let is_hard_linked = !node.is_folder() && node.nlink > 1;
        if was_hard_linked || is_hard_linked {
            return Ok(Some(depth));
        }
        current = node.parent;
    }
    Ok(None)
}
