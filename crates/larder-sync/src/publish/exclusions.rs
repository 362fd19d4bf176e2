//! Decides which local items the device's rules keep from being published.
//!
//! The drive already rejects hidden names, but it matches the current rules against paths in the
//! project, and both can be changed from elsewhere. For example, a member who renames `a` to `b`
//! must not get the local files that `exclude a/*.key` covers.

use super::PublishState;
use super::records::{self, NamedItem};
use crate::folder::selection::Selection;
use crate::folder::tree::{LocalKind, LocalTree, PublishedEntry};
use larder_core::{ChunkId, Result};
use larder_policy::folder_sync::ItemId;
use larder_store::Op;
use std::collections::HashSet;

/// What one scan has to leave out.
#[derive(Default)]
pub(super) struct Exclusions {
    current: Selection,
    /// The rules of the last scan, if they differ. An item may have appeared while they applied.
    previous: Selection,
    /// The items that a rule names, or did name until they were renamed.
    items: HashSet<ItemId>,
    /// True if only this scan can recognize some of the excluded items.
    pub(super) needs_full_scan: bool,
    /// The operations to commit once the scan has succeeded.
    pub(super) final_ops: Vec<Op>,
}

impl Exclusions {
    pub(super) fn load(shared: &PublishState, tree: &LocalTree) -> Result<Self> {
        let Some(placements) = shared.deps.drive.placements() else {
            return Ok(Self::default());
        };
        let catalog = shared.deps.drive.catalog();
        let folder = &shared.settings.folder;
        let mut final_ops = Vec::new();

        let rules = placements.current();
        let current = Selection::new(&rules.record, folder)?;
        let mut previous = Selection::new(&records::last_rules(catalog)?, folder)?;
        if previous == current {
            previous = Selection::default();
        } else {
            final_ops.push(records::set_last_rules(&rules.record));
        }
        let mut needs_full_scan = !previous.is_empty();

        let hash = |path: &[u8]| ChunkId::from_body(path).prefix();
        let mut named = Vec::new();
        for (path, id) in tree.named_items(&current) {
            let path_hash = hash(&path);
            named.push(NamedItem { path_hash, id });
        }
        let last_named = records::named_items(catalog)?;
        if named != last_named {
            final_ops.push(records::set_named_items(&named));
        }

        // Renaming an item after its rule is gone is how the user publishes the item.
        let paths: HashSet<u64> = current
            .named_paths()
            .iter()
            .map(|path| hash(path))
            .collect();
        let mut items: HashSet<ItemId> = named.iter().map(|item| item.id).collect();
        for item in last_named {
            if paths.contains(&item.path_hash) && !items.contains(&item.id) {
                items.insert(item.id);
                needs_full_scan = true;
            }
        }

        Ok(Self {
            current,
            previous,
            items,
            needs_full_scan,
            final_ops,
        })
    }

    /// Returns true if `entry`, whose local path is `path`, is excluded.
    pub(super) fn covers(&self, path: &[u8], entry: &PublishedEntry) -> bool {
        let is_folder = entry.kind == LocalKind::Folder;
        self.items.contains(&entry.change_token.id)
            || self.current.hides(path, is_folder)
            || self.previous.hides(path, is_folder)
    }
}
