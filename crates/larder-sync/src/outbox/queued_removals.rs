//! Keeps a queued `rm -r` from emptying a folder that another client has moved away.
//!
//! The deletion of a file identifies its folder by id, so it would succeed wherever the folder is.
//! If the outbox removes the folder too, the deletion therefore expects the folder in place.
//!
//! For example, the laptop deletes `a` offline while the phone moves `a/b` to `c`. The server
//! rejects the first deletion in `b`, and the laptop cancels all deletions in that folder.
//!
//! The same deletion marks the folder. If an offline device has moved the folder, and that move
//! arrives in the middle of the `rm -r`, the mark tells the mover to restore the files that it saw.

use super::{MirrorStore, mark_revived_step};
use larder_core::{
    Location, MAX_STEPS, NodeId, OutboxEntry, OutboxStep, QueuedEntry, Removal, Result, Timestamp,
};
use std::collections::{HashMap, HashSet};

/// An index of the folders that the outbox removes, for which each entry is read only once.
#[derive(Default)]
pub(crate) struct QueuedRemovals {
    /// The number of the entry that removes each folder.
    entries: HashMap<NodeId, u64>,
    /// The number of the first entry that has not been read.
    next_number: u64,
}

impl QueuedRemovals {
    /// Lets the first deletion below each removed folder expect and mark that folder.
    pub(crate) fn add_expectations(
        &mut self,
        store: &MirrorStore,
        request: &mut [OutboxEntry],
        now: Timestamp,
    ) -> Result<()> {
        let mut seen = HashSet::new();
        for entry in request {
            let Some(OutboxStep::Unlink { at, .. }) = entry.steps.first() else {
                continue;
            };
            if seen.is_empty() {
                self.update(store)?;
            }

            let mut folder = at.0;
            while !seen.contains(&folder) && entry.steps.len() + 2 <= MAX_STEPS {
                seen.insert(folder);
                let Some(at) = self.removed_name(store, folder)? else {
                    break;
                };
                let file = Some((folder, None));
                let mark = mark_revived_step(folder, now);
                folder = at.0;
                entry.steps.extend([OutboxStep::Expect { at, file }, mark]);
            }
        }
        Ok(())
    }

    /// Returns the number of the entry that removes `folder`.
    pub(crate) fn entry_of(&self, folder: NodeId) -> Option<u64> {
        self.entries.get(&folder).copied()
    }

    /// Lets the deletions in `folder` go ahead, wherever the server has that folder.
    pub(crate) fn stop_expecting(&mut self, folder: NodeId) {
        self.entries.remove(&folder);
    }

    fn update(&mut self, store: &MirrorStore) -> Result<()> {
        if let Some(first) = store.queued(0, 1)?.first() {
            self.entries.retain(|_, number| *number >= first.number);
        }

        for entry in store.entries_from(self.next_number) {
            let entry = entry?;
            if let Some((folder, _)) = removed_folder(&entry) {
                self.entries.insert(folder, entry.number);
            }
            self.next_number = entry.number + 1;
        }
        Ok(())
    }

    /// Returns the name that the outbox takes from `folder`, unless that entry is gone by now.
    fn removed_name(&self, store: &MirrorStore, folder: NodeId) -> Result<Option<Location>> {
        let Some(number) = self.entries.get(&folder) else {
            return Ok(None);
        };
        Ok(
            match store.queued(*number, 1)?.first().and_then(removed_folder) {
                Some((removed, at)) if removed == folder => Some(at.clone()),
                _ => None,
            },
        )
    }
}

fn removed_folder(entry: &QueuedEntry) -> Option<(NodeId, &Location)> {
    match &entry.steps[..] {
        [OutboxStep::Unlink { at, node, what, .. }] if *what == Removal::Folder => {
            Some((*node, at))
        }
        _ => None,
    }
}
