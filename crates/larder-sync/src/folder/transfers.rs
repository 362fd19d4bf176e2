//! Lists the planned copies of a folder among the device's transfers, and holds back paused items.
//!
//! A pause only removes actions from the plan. The journal does not change, so every later round
//! finds the same difference again.

use super::root::LocalRoot;
use super::summary::display_path;
use super::writer::node_name;
use crate::local_transfers::{LocalTransfer, LocalTransfers};
use crate::self_contained::is_self_contained;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::ancestors;
use larder_policy::folder_sync::{ItemContent, Rows, SyncAction, SyncPlan, TreePath};
use larder_rest_proto::{TransferCause, TransferDirection};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

/// The files to copy, with the side that receives each, and its size in bytes.
pub(super) type FileCopies = BTreeMap<TreePath, (Side, u64)>;

/// The transfers of one folder. They outlive a run, so that they stay listed while the device is
/// paused or offline.
pub(super) struct PlannedTransfers {
    transfers: LocalTransfers,
    listed: Mutex<BTreeMap<TreePath, Listed>>,
}

struct Listed {
    to: Side,
    size_bytes: u64,
    transfer: Arc<LocalTransfer>,
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.transfer.end();
    }
}

/// Returns the copies among `actions` that move content.
pub(super) fn file_copies(actions: &[SyncAction], rows: &Rows) -> FileCopies {
    let mut copies = FileCopies::new();
    for action in actions {
        if let SyncAction::Copy(to, path) = action
            && let Some(content) = rows[path].content(to.other())
            && matches!(content, ItemContent::File(_) | ItemContent::Unread(_))
            && rows[path].content(*to) != Some(content)
        {
            copies.insert(path.clone(), (*to, content.size_bytes()));
        }
    }
    copies
}

impl PlannedTransfers {
    pub(super) fn new(transfers: LocalTransfers) -> Self {
        Self {
            transfers,
            listed: Mutex::default(),
        }
    }

    /// Lists `copies`, and ends all other transfers.
    pub(super) fn update(&self, root: &LocalRoot, copies: &FileCopies) {
        self.listed
            .lock()
            .retain(|path, listed| copies.get(path) == Some(&(listed.to, listed.size_bytes)));
        for (path, &(to, size_bytes)) in copies {
            self.list(root, path, to, size_bytes);
        }
    }

    /// Returns the transfer of a file, and lists it if necessary.
    pub(super) fn list(
        &self,
        root: &LocalRoot,
        path: &[u8],
        to: Side,
        size_bytes: u64,
    ) -> Arc<LocalTransfer> {
        let direction = match to {
            Side::Local => TransferDirection::Down,
            Side::Remote => TransferDirection::Up,
        };
        let mut listed = self.listed.lock();
        let listed = listed.entry(path.to_vec()).or_insert_with(|| {
            let path = root.absolute(path);
            let transfer = self
                .transfers
                .queue(direction, TransferCause::Sync, path, size_bytes);
            Listed {
                to,
                size_bytes,
                transfer: Arc::new(transfer),
            }
        });
        listed.transfer.clone()
    }

    /// Ends the transfer of a file that has arrived.
    pub(super) fn finish(&self, path: &[u8]) {
        self.listed.lock().remove(path);
    }

    /// Ends all transfers.
    pub(super) fn clear(&self) {
        self.listed.lock().clear();
    }

    /// Removes from `plan` the actions on paused items, and the actions that must not overtake
    /// them. Returns the paths of both.
    pub(super) fn hold_back(&self, root: &LocalRoot, plan: &mut SyncPlan) -> BTreeSet<String> {
        let mut held = BTreeSet::new();
        let paused = self.transfers.paused();
        if paused.is_empty() {
            return held;
        }
        let is_paused = |path: &[u8]| {
            root.absolute(path)
                .ancestors()
                .any(|path| paused.contains(path))
        };

        let actions = std::mem::take(&mut plan.actions);
        let mut closed_areas = HashSet::new();
        let mut kept_folders = HashSet::new();
        for action in &actions {
            match action {
                SyncAction::Copy(side, path) if closes_area(path) && is_paused(path) => {
                    closed_areas.insert((*side, area(path)));
                }
                SyncAction::Delete(_, path) if is_paused(path) => {
                    kept_folders.extend(ancestors(path));
                }
                _ => {}
            }
        }

        let is_closed = |side: Side, path: &[u8]| closed_areas.contains(&(side, area(path)));
        for action in &actions {
            let (path, must_wait) = match action {
                SyncAction::Copy(side, path) => (path, is_closed(*side, path) && closes_area(path)),
                SyncAction::Delete(side, path) => (
                    path,
                    is_closed(*side, path) || kept_folders.contains(&path[..]),
                ),
                SyncAction::MakeFolder(_, path) | SyncAction::SetAside { path, .. } => {
                    (path, false)
                }
                SyncAction::Adopt(_) | SyncAction::Forget(_) | SyncAction::Rename { .. } => {
                    plan.actions.push(action.clone());
                    continue;
                }
            };
            if must_wait || is_paused(path) {
                held.insert(display_path(path));
            } else {
                plan.actions.push(action.clone());
            }
        }
        held
    }
}

/// Returns true if a file has to stay in order with the other changes in its area.
pub(super) fn closes_area(path: &[u8]) -> bool {
    !node_name(path).is_ok_and(|name| is_self_contained(&name))
}

/// Returns the top-level folder that contains `path`, which is empty for an entry of the root.
pub(super) fn area(path: &[u8]) -> &[u8] {
    let end = path.iter().position(|byte| *byte == b'/');
    &path[..end.unwrap_or(0)]
}
