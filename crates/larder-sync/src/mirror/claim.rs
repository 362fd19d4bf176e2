//! Tracks which outbox entries the server may have applied.
//!
//! An entry is open until the device claims it, right before sending it. Later changes are coalesced into
//! open entries, and the removal of a file cancels them. A claimed entry does not change until the server has
//! answered.
//!
//! When a mirror is opened, all entries count as claimed. If this device was restored from a backup, it has
//! no record of what it has sent since then.
//!
//! See `docs/decisions/0409-entries-count-as-sent-after-a-start.md`.

use super::catalog::Mirror;
use crate::outbox::note_sent;
use larder_core::{QueuedEntry, Result};
use larder_store::Durability;
use larder_store::kv_catalog::Txn;
use std::sync::atomic::Ordering;

/// The most entries that stay open before a claimed one. Any others count as claimed, which costs bytes and
/// loses nothing.
const OPEN_MAX: usize = 1024;

impl Mirror {
    /// Claims up to `limit` outbox entries from `number` on, and all entries before them.
    pub fn take(&self, number: u64, limit: usize) -> Result<Vec<QueuedEntry>> {
        self.claim(&self.store.queued(number, limit)?, &[])
    }

    /// Claims `entries`, which must be in the order of the outbox. Returns their present state, without those
    /// that are gone. The entries `passed`, which lie before the last of them, stay open if they are open.
    pub fn claim(&self, entries: &[QueuedEntry], passed: &[u64]) -> Result<Vec<QueuedEntry>> {
        let Some(last) = entries.last() else { return Ok(Vec::new()) };
        self.claim_before(last.number + 1, passed)?;
        // Read them again: they may have changed until they were claimed.
        let mut claimed = Vec::with_capacity(entries.len());
        for entry in entries {
            claimed.extend(self.entry_now(entry.number)?);
        }
        Ok(claimed)
    }

    /// Claims all entries at one moment, except those in `passed` that are open.
    pub(crate) fn claim_all(&self, passed: &[u64]) -> Result<()> {
        self.claim_before(u64::MAX, passed)
    }

    fn claim_before(&self, before: u64, passed: &[u64]) -> Result<()> {
        let was = self.open_entries()?;
        let stay = passed.iter().filter(|number| **number < before && was.contain(**number));
        let behind = was.others.iter().filter(|number| **number >= before);
        let open: Vec<u64> = stay.chain(behind).copied().take(OPEN_MAX).collect();
        if was.from < before || open != was.others {
            self.store_claim(|txn| note_sent(txn, before, open))?;
        }
        Ok(())
    }

    /// Returns which entries are open.
    pub(crate) fn open_entries(&self) -> Result<OpenEntries> {
        Ok(OpenEntries { from: self.store.queue_state()?.sent, others: self.store.open_numbers()? })
    }

    /// Makes the claims durable, with the entries. If power loss took back a change that the server has
    /// applied, the next change of the same file would conflict with it.
    fn store_claim(&self, claim: impl FnOnce(&mut Txn<'_>) -> Result<()>) -> Result<()> {
        self.is_claim_volatile.store(true, Ordering::Relaxed);
        self.store.edit((self.now)(), Durability::Power, claim)?;
        self.is_claim_volatile.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Checks that the claims are durable. After a failed sync, they are not.
    pub(super) fn check_claims(&self) -> Result<()> {
        if self.is_claim_volatile.load(Ordering::Relaxed) { self.store_claim(|_| Ok(())) } else { Ok(()) }
    }

    fn entry_now(&self, number: u64) -> Result<Option<QueuedEntry>> {
        let next = self.store.queued(number, 1)?.into_iter().next();
        Ok(next.filter(|next| next.number == number))
    }

    /// Opens entries again that the server refused or did not receive. They take later changes of their
    /// files, also those that were made while they were claimed.
    pub fn reopen(&self, entries: &[QueuedEntry]) -> Result<()> {
        let OpenEntries { from, mut others } = self.open_entries()?;
        let count = others.len();
        others.extend(entries.iter().map(|entry| entry.number).filter(|number| *number < from));
        others.sort_unstable();
        others.dedup();
        if others.len() > count && others.len() <= OPEN_MAX {
            self.store.edit((self.now)(), Durability::Process, |txn| note_sent(txn, from, others))?;
        }
        Ok(())
    }

    /// Returns the present state of an entry if it is claimed.
    pub fn claimed(&self, number: u64) -> Result<Option<QueuedEntry>> {
        if self.open_entries()?.contain(number) { Ok(None) } else { self.entry_now(number) }
    }
}

/// The entries that the server cannot have.
pub(crate) struct OpenEntries {
    /// All from this number on.
    from: u64,
    /// Those before it, in their order.
    others: Vec<u64>,
}

impl OpenEntries {
    /// Returns true if the entry with this number is one of them.
    pub(crate) fn contain(&self, number: u64) -> bool {
        number >= self.from || self.others.binary_search(&number).is_ok()
    }
}
