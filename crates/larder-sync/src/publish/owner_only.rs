//! Keeps back new items that only their owner may read. Members can read whatever is published, so
//! publishing such an item would overrule its permissions.

use super::PublishState;
use super::records::item_by_node;
use crate::folder::tree::PublishedEntry;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{NodeId, Result};

/// The permission bits that let the group or others read. With an ACL, the group's bits are its mask.
const READABLE_BY_OTHERS: u16 = 0o044;

/// Returns true if only the owner may read an item with the permissions `mode`.
pub(super) fn is_owner_only(mode: u16) -> bool {
    mode & READABLE_BY_OTHERS == 0
}

impl PublishState {
    /// Returns true if `entry`, which has not been published in `folder`, has to stay private.
    pub(super) fn keeps_private(&self, folder: NodeId, entry: &PublishedEntry) -> Result<bool> {
        if self.settings.with_owner_only {
            return Ok(false);
        }

        // A folder stays published when it becomes private, but gets no new items. The top folder
        // has no record, and does not count, because the user has chosen it.
        let mut is_private = is_owner_only(entry.change_token.mode);
        let mut current = folder;
        for _ in 0..MAX_PATH_DEPTH {
            let Some((parent, item)) = item_by_node(self.deps.drive.catalog(), current)? else {
                break;
            };
            is_private |= is_owner_only(item.change_token.mode);
            current = parent;
        }

        // After a new login, the project still has the items, but their records are gone. A file is
        // then only adopted if its content is the same.
        Ok(is_private && self.lookup_remote(folder, &entry.name)?.is_none())
    }

    /// Returns the warning about the item at `path`, which stays private.
    pub(super) fn owner_only_warning(&self, path: &[u8]) -> String {
        let remedy = if self.is_in_place() {
            "set show-owner-only"
        } else {
            "run `larder publish` again with --include-owner-only"
        };
        format!(
            "{} was skipped, because only its owner may read it; if that is intended, add it to \
             .larderignore; otherwise, change the permissions, or {remedy}",
            String::from_utf8_lossy(path)
        )
    }
}
