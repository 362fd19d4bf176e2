//! Folders that were removed on a device while they held only excluded files.
//!
//! A deletion removes only what the deleter could see, so such a folder stays on the server. The
//! device stores a *mark* that hides the folder, until something in the folder becomes visible.
//!
//! A mark is a record in [`RawTable::Rules`]. Its key stands for the folder's location, and its
//! value is the folder's id, so a folder that someone else moves or replaces is visible again.
//!
//! The server only learns the time of the removal, from [`REMOVED_XATTR`]. For example, Anna
//! excludes `*.raw`, shares `trip` by link, and later deletes `trip`. The raw files stay, but the
//! link no longer serves them.

use super::{NodePath, carried};
use crate::{Clock, CommitEvent, Frontend, Subscribers, is_in_tree};
use larder_core::{DrivePath, Name, NodeId, Result, Timestamp, existing};
use larder_store::catalog::record_keys::REMOVED_XATTR;
use larder_store::catalog::{RawTable, XattrMode, records};
use larder_store::{Catalog, CatalogChange, Commit, Durability, Op};
use std::collections::HashSet;

/// The start of each mark's key. It sorts after the other keys in a device's table.
const KEY_PREFIX: &[u8] = b"removed/";

fn key(parent: NodeId, name: &Name) -> Vec<u8> {
    // The longest names would not fit into a key.
    let digest = blake3::hash(name.as_bytes());
    [KEY_PREFIX, &parent.0.to_be_bytes(), digest.as_bytes()].concat()
}

fn decode(value: &[u8]) -> Option<NodeId> {
    Some(NodeId(u64::from_be_bytes(value.try_into().ok()?)))
}

fn record_op(key: Vec<u8>, folder: Option<NodeId>) -> Op {
    Op::SetRecord {
        table: RawTable::Rules,
        key,
        value: folder.map(|id| id.0.to_be_bytes().to_vec()),
    }
}

/// Returns the operation that marks `folder` as removed, or that ends the mark of the name.
pub(super) fn mark_op(parent: NodeId, name: &Name, folder: Option<NodeId>) -> Op {
    record_op(key(parent, name), folder)
}

/// Returns the folder that was marked under this name.
pub(super) fn marked(catalog: &dyn Catalog, parent: NodeId, name: &Name) -> Result<Option<NodeId>> {
    let value = catalog.record(RawTable::Rules, &key(parent, name))?;
    Ok(value.as_deref().and_then(decode))
}

/// Returns when a device last deleted `folder`, if the folder stayed because of excluded items. The
/// time is from that device's clock, so it only tells one deletion from another.
///
/// # Errors
/// Catalog errors.
pub fn removal_time(catalog: &dyn Catalog, folder: NodeId) -> Result<Option<Timestamp>> {
    Ok(removal_times(catalog, folder)?.first().copied())
}

/// Returns the times in a folder's [`REMOVED_XATTR`], newest first.
fn removal_times(catalog: &dyn Catalog, folder: NodeId) -> Result<Vec<Timestamp>> {
    let value = existing(catalog.xattr(folder, REMOVED_XATTR))?.unwrap_or_default();
    let (times, _) = value.as_chunks();
    let times = times.iter().map(|time| i64::from_be_bytes(*time));
    Ok(times.map(Timestamp).collect())
}

pub(super) fn removal_times_op(folder: NodeId, times: &[Timestamp]) -> Op {
    let value: Vec<u8> = times.iter().flat_map(|time| time.0.to_be_bytes()).collect();
    Op::SetXattr {
        node: folder,
        name: REMOVED_XATTR.to_vec(),
        // Unlike setting an empty value, removing the attribute fails if it is already gone.
        value: Some(value),
        mode: XattrMode::Any,
    }
}

/// Sets and ends the marks of a drive, and tells its mounts.
pub(crate) struct RemovedFolders<'a> {
    /// The catalog as the device's rules show it.
    pub(crate) catalog: &'a dyn Catalog,
    pub(crate) clock: &'a Clock,
    pub(crate) subscribers: &'a Subscribers,
}

impl RemovedFolders<'_> {
    /// Returns the removed folder that still has this name on the server.
    pub(crate) fn find(&self, parent: NodeId, name: &Name) -> Result<Option<NodeId>> {
        let Some(id) = marked(self.catalog, parent, name)? else {
            return Ok(None);
        };
        let is_current = self.current_key(id)? == Some(key(parent, name));
        Ok(is_current.then_some(id))
    }

    /// Returns the paths of the removed folders that are not inside another one.
    pub(crate) fn outermost(&self) -> Result<Vec<DrivePath>> {
        let mut removed = HashSet::new();
        for (key, folder) in self.marks()? {
            if self.current_key(folder)? == Some(key) && is_in_tree(self.catalog, folder)? {
                removed.insert(folder);
            }
        }

        let mut paths = Vec::new();
        for folder in &removed {
            let folders = NodePath::folders(self.catalog, *folder)?;
            let (ids, names): (Vec<_>, Vec<_>) = folders.into_iter().unzip();
            if ids.iter().find(|id| removed.contains(id)) == Some(folder) {
                paths.push(DrivePath::from(names));
            }
        }
        paths.sort_by_cached_key(DrivePath::to_text);
        Ok(paths)
    }

    /// Returns the operation that ends the share links of a folder that is being removed.
    pub(crate) fn end_links_op(&self, folder: NodeId) -> Result<Op> {
        let mut times = vec![self.clock.now()];
        times.extend(removal_time(self.catalog, folder)?);
        Ok(removal_times_op(folder, &times))
    }

    /// Returns the operation that reverts [`RemovedFolders::end_links_op`]. Links that an earlier
    /// removal has ended stay dead.
    pub(crate) fn restore_links_op(&self, folder: NodeId) -> Result<Op> {
        let times = removal_times(self.catalog, folder)?;
        Ok(removal_times_op(folder, times.get(1..).unwrap_or_default()))
    }

    /// Hides the folder `node`, which the mount with the number `mount` has removed.
    pub(crate) fn hide(&self, mount: u64, parent: NodeId, name: &Name, node: NodeId) -> Result<()> {
        self.store(mark_op(parent, name, Some(node)))?;
        let name = name.clone();
        self.subscribers.notify_commit(CommitEvent {
            frontend: Frontend::Mount,
            mount,
            changes: &[CatalogChange::Unlinked { parent, name, node }],
        });

        // A file may have arrived since the caller found the folder empty.
        self.review(node)
    }

    /// Shows the removed folder `node` again.
    pub(crate) fn show(&self, parent: NodeId, name: Name, node: NodeId) -> Result<()> {
        self.store(mark_op(parent, &name, None))?;
        self.subscribers
            .notify(&[CatalogChange::Linked { parent, name, node }]);
        Ok(())
    }

    /// Shows the removed folders in which `changes` have made something visible.
    pub(crate) fn review_changes(&self, changes: &[CatalogChange]) -> Result<()> {
        let first_mark = self
            .catalog
            .records_page(RawTable::Rules, Some(KEY_PREFIX), 1)?;
        if first_mark.is_empty() {
            return Ok(());
        }

        let mut affected = HashSet::new();
        let mut linked_folders = HashSet::new();
        for change in changes {
            match change {
                CatalogChange::Linked { parent, node, .. } => {
                    affected.insert(*parent);
                    if existing(self.catalog.node(*node))?.is_some_and(|node| node.is_folder()) {
                        linked_folders.insert(*node);
                    }
                }
                CatalogChange::Unlinked { parent, name, node }
                    if marked(self.catalog, *parent, name)? == Some(*node) =>
                {
                    self.store(mark_op(*parent, name, None))?;
                }
                _ => {}
            }
        }

        // Rules match paths, so moving a folder can end the exclusion of anything below it.
        if !linked_folders.is_empty() {
            for (_, folder) in self.marks()? {
                let path = NodePath::folders(self.catalog, folder)?;
                if path.iter().any(|(id, _)| linked_folders.contains(id)) {
                    affected.insert(folder);
                }
            }
        }
        affected.into_iter().try_for_each(|id| self.review(id))
    }

    /// Shows all removed folders that contain something visible, and drops outdated records.
    pub(crate) fn review_all(&self) -> Result<()> {
        for op in carried::cleanup_ops(self.catalog)? {
            self.store(op)?;
        }

        for (key, folder) in self.marks()? {
            if self.current_key(folder)?.as_ref() == Some(&key) {
                self.review(folder)?;
            } else {
                self.store(record_op(key, None))?;
            }
        }
        Ok(())
    }

    /// Shows the folder `node` and its removed ancestors if it contains something visible.
    fn review(&self, mut node: NodeId) -> Result<()> {
        while let Some(folder) = existing(self.catalog.node(node))?
            && let Some(name) = folder.name
            && self.find(folder.parent, &name)? == Some(node)
            && !self.catalog.list_local(node, None, 1)?.is_empty()
        {
            self.show(folder.parent, name, node)?;
            node = folder.parent;
        }
        Ok(())
    }

    /// Returns the key for a folder's present location, or `None` if the folder was deleted.
    fn current_key(&self, id: NodeId) -> Result<Option<Vec<u8>>> {
        let folder = existing(self.catalog.node(id))?.filter(|folder| folder.nlink > 0);
        Ok(folder.and_then(|folder| Some(key(folder.parent, &folder.name?))))
    }

    /// Returns the key and the folder of each mark.
    fn marks(&self) -> Result<Vec<(Vec<u8>, NodeId)>> {
        let mut marks = Vec::new();
        for record in records(self.catalog, RawTable::Rules) {
            let (key, value) = record?;
            if key.starts_with(KEY_PREFIX)
                && let Some(folder) = decode(&value)
            {
                marks.push((key, folder));
            }
        }
        Ok(marks)
    }

    fn store(&self, op: Op) -> Result<()> {
        let commit = Commit::new(self.clock.now(), vec![op], Durability::Process);
        self.catalog.commit(commit).map(drop)
    }
}
