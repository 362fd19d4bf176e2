//! Tracks which outbox entries the server may already have applied.
//!
//! An entry is *open* until the device *claims* it, just before sending it. Later changes are
//! coalesced into open entries, and deleting a file cancels its open entries. A claimed entry is
//! immutable until the server has responded.
//!
//! When a mirror is opened, all entries count as claimed, because a device restored from a backup
//! has no record of what it sent after that backup.

use super::catalog::Mirror;
use crate::outbox::{give_up_version, record_sent};
use larder_core::{QueuedEntry, Result};
use larder_store::Durability;
use larder_store::kv_catalog::Txn;
use std::sync::atomic::Ordering;

/// Maximum number of entries that can stay open although a later entry has been claimed. Any
/// further ones count as claimed, which wastes some bandwidth but loses no data.
const MAX_SKIPPED_OPEN: usize = 1024;

impl Mirror {
    /// Claims up to `limit` outbox entries starting at `number`, along with all earlier entries.
    pub fn claim_from(&self, number: u64, limit: usize) -> Result<Vec<QueuedEntry>> {
        self.claim(&self.store.queued(number, limit)?, &[])
    }

    /// Claims `entries`, which must be in outbox order, and returns the current state of the
    /// entries that still exist. `skipped` lists the numbers of the entries that precede the last
    /// of `entries` but are not being sent. Those remain open if they were open.
    pub fn claim(&self, entries: &[QueuedEntry], skipped: &[u64]) -> Result<Vec<QueuedEntry>> {
        let Some(last) = entries.last() else {
            return Ok(Vec::new());
        };
        self.claim_before(last.number + 1, skipped)?;
        // Reread the entries, since they may have changed before they were claimed.
        let mut claimed = Vec::with_capacity(entries.len());
        for entry in entries {
            if let Some(current) = self.current_entry(entry.number)? {
                claimed.push(current);
            }
        }
        Ok(claimed)
    }

    /// Atomically claims all entries, except for the open entries in `skipped`.
    pub(crate) fn claim_all(&self, skipped: &[u64]) -> Result<()> {
        self.claim_before(u64::MAX, skipped)
    }

    /// Claims the entries numbered below `before`, except for the open entries in `skipped`.
    fn claim_before(&self, before: u64, skipped: &[u64]) -> Result<()> {
        let previous = self.open_entries()?;
        let still_open = skipped
            .iter()
            .filter(|number| **number < before && previous.contains(**number));
        let later = previous.earlier.iter().filter(|number| **number >= before);
        let open: Vec<u64> = still_open
            .chain(later)
            .copied()
            .take(MAX_SKIPPED_OPEN)
            .collect();
        let has_changed = previous.all_from < before || open != previous.earlier;
        if has_changed {
            self.store_claim(|txn| record_sent(txn, before, open))?;
        }
        Ok(())
    }

    /// Returns the set of open entries.
    pub(crate) fn open_entries(&self) -> Result<OpenEntries> {
        Ok(OpenEntries {
            all_from: self.store.queue_state()?.sealed_below,
            earlier: self.store.open_numbers()?,
        })
    }

    /// Durably stores the claims, together with their entries. If a power failure rolled back a
    /// change that the server has applied, the next change to the same file would conflict with it.
    fn store_claim(&self, claim: impl FnOnce(&mut Txn<'_>) -> Result<()>) -> Result<()> {
        self.is_claim_volatile.store(true, Ordering::Relaxed);
        self.store.edit((self.now)(), Durability::Power, claim)?;
        self.is_claim_volatile.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Makes sure that the claims are durable. They may not be if an earlier `fsync` failed.
    pub(super) fn ensure_claims_durable(&self) -> Result<()> {
        if self.is_claim_volatile.load(Ordering::Relaxed) {
            // An empty durable commit also flushes the earlier claim.
            self.store_claim(|_| Ok(()))
        } else {
            Ok(())
        }
    }

    fn current_entry(&self, number: u64) -> Result<Option<QueuedEntry>> {
        let next = self.store.queued(number, 1)?.into_iter().next();
        Ok(next.filter(|next| next.number == number))
    }

    /// Reopens entries that the server rejected or never received. Later changes to their files can
    /// then be coalesced into them, including changes made while they were claimed.
    pub fn reopen(&self, entries: &[QueuedEntry]) -> Result<()> {
        let OpenEntries {
            all_from,
            mut earlier,
        } = self.open_entries()?;
        let previous_count = earlier.len();
        earlier.extend(
            entries
                .iter()
                .map(|entry| entry.number)
                .filter(|number| *number < all_from),
        );
        earlier.sort_unstable();
        earlier.dedup();

        if earlier.len() > previous_count && earlier.len() <= MAX_SKIPPED_OPEN {
            self.store.edit((self.now)(), Durability::Process, |txn| {
                record_sent(txn, all_from, earlier)
            })?;
        }
        Ok(())
    }

    /// Lets later changes supersede the content of an open entry that cannot be sent, so that an
    /// earlier version never blocks the current one.
    pub fn give_up_version(&self, entry: &QueuedEntry) -> Result<()> {
        self.store.edit((self.now)(), Durability::Process, |txn| {
            give_up_version(txn, entry.number)
        })?;
        Ok(())
    }

    /// Returns the current state of an entry if it is claimed.
    pub fn claimed(&self, number: u64) -> Result<Option<QueuedEntry>> {
        if self.open_entries()?.contains(number) {
            Ok(None)
        } else {
            self.current_entry(number)
        }
    }
}

/// The set of open entries, which the server cannot have received.
pub(crate) struct OpenEntries {
    /// All entries from this number onward are open.
    all_from: u64,
    /// The open entries before `all_from`, in ascending order.
    earlier: Vec<u64>,
}

impl OpenEntries {
    /// Returns true if the entry with this number is open.
    pub(crate) fn contains(&self, number: u64) -> bool {
        number >= self.all_from || self.earlier.binary_search(&number).is_ok()
    }
}
