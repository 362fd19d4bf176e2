//! Keeps a queued `rm -r` from emptying a folder that another client has moved away.
//!
//! The deletion of a file identifies its folder by id, so it would succeed wherever the folder is.
//! If the outbox removes the folder too, the deletion therefore expects the folder in place.
//!
//! For example, the laptop deletes `a` offline while the phone moves `a/b` to `c`. The server
//! rejects the first deletion in `b`, and the laptop cancels all deletions in that folder.
//!
//! The first deletion also marks the folder. If an offline device has moved the folder, and that
//! move arrives in the middle of the `rm -r`, the mark tells the mover to restore the files it saw.

use super::{MirrorStore, mark_revived_step};
use larder_core::{
    Location, MAX_STEPS, NodeId, OutboxEntry, OutboxStep, QueuedEntry, Removal, Result, Timestamp,
};
use std::collections::{HashMap, HashSet};

/// Maximum number of repeated expectations in a request, which bounds its size in deep trees.
const MAX_REPEATED: usize = 2048;

/// An index of the folders that the outbox removes, for which each entry is read only once.
#[derive(Default)]
pub(crate) struct QueuedRemovals {
    /// The number of the entry that removes each folder.
    entries: HashMap<NodeId, u64>,
    /// The number of the first entry that has not been read.
    next_number: u64,
}

impl QueuedRemovals {
    /// Lets each deletion expect the removed folders above it, and the first one mark them.
    ///
    /// One expectation for each folder would not do. After a lost response, the server skips the
    /// entries that it has already applied, together with their expectations.
    pub(crate) fn add_expectations(
        &mut self,
        store: &MirrorStore,
        request: &mut [OutboxEntry],
        now: Timestamp,
    ) -> Result<()> {
        let mut seen = HashSet::new();
        let mut repeated_count = 0;
        for entry in request {
            let Some(OutboxStep::Unlink { at, .. }) = entry.steps.first() else {
                continue;
            };
            if seen.is_empty() {
                self.update(store)?;
            }

            let mut folder = at.0;
            while entry.steps.len() + 2 <= MAX_STEPS {
                let is_first = seen.insert(folder);
                if !is_first && repeated_count == MAX_REPEATED {
                    break;
                }
                let Some(at) = self.removed_name(store, folder)? else {
                    break;
                };

                let (parent, file) = (at.0, Some((folder, None)));
                entry.steps.push(OutboxStep::Expect { at, file });
                if is_first {
                    entry.steps.push(mark_revived_step(folder, now));
                } else {
                    repeated_count += 1;
                }
                folder = parent;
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
