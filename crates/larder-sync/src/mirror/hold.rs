//! Holds the outbox when the machine logs in as a new device.
//!
//! The previous device may have been revoked because of an attack, the rest of which is still in
//! the outbox. Nothing is sent until the user has decided to send or to discard those entries.

use super::catalog::Mirror;
use super::update::ServerUpdate;
use crate::outbox::{Rewrite, hold, keys};
use larder_core::{Error, QueuedEntry, Result};
use larder_store::Durability;
use larder_store::catalog::{PAGE_SIZE, RawTable};

impl Mirror {
    /// Records the id under which the server knows this device, and durably holds all queued
    /// changes if the id has changed. This must succeed before the mirror's origin uses a new
    /// login. The initial id is empty.
    ///
    /// # Errors
    /// `Unavailable` if the id has changed while entries are being pushed; errors from the index.
    pub fn set_device(&self, id: &str) -> Result<()> {
        let recorded = self.local().record(RawTable::PushState, keys::DEVICE)?;
        if recorded.unwrap_or_default() == id.as_bytes() {
            return Ok(());
        }
        // Do not wait, because it may be the push itself that wants to use the new login.
        let Some(_guard) = self.device_lock.try_lock() else {
            return Err(Error::unavailable("the previous login is still in use"));
        };

        self.store.edit((self.now)(), Durability::Power, |txn| {
            hold(txn)?;
            txn.set_record(RawTable::PushState, keys::DEVICE, Some(id.into()))
        })?;
        Ok(())
    }

    /// Returns true if the outbox waits for [`Mirror::send_held`] or [`Mirror::discard_held`].
    pub fn is_held(&self) -> Result<bool> {
        Ok(self.held_below()? > 0)
    }

    /// Ends the hold, so that all changes are sent.
    pub fn send_held(&self) -> Result<()> {
        self.store.edit((self.now)(), Durability::Power, |txn| {
            txn.set_record(RawTable::PushState, keys::HELD_BELOW, None)
        })?;
        if let Some(notify) = self.on_queued.get() {
            notify();
        }
        Ok(())
    }

    /// Drops the held changes and ends the hold. Changes from after the login are still sent, and
    /// the uploader then returns everything else to the server's state by reconciling. After an
    /// error, the remaining changes stay held.
    pub fn discard_held(&self) -> Result<()> {
        loop {
            let _store_guard = self.store_lock.lock();
            let page = self.held_entries(0)?;
            if page.is_empty() {
                break;
            }

            let update = ServerUpdate {
                changes: Vec::new(),
                records: Vec::new(),
            };
            self.store_server_state(update, |txn| {
                for entry in &page {
                    Rewrite::new(entry, Vec::new()).apply(txn)?;
                }
                Ok(())
            })?;
        }
        self.send_held()
    }

    /// Returns a page of the held entries, starting at `number`.
    pub(crate) fn held_entries(&self, number: u64) -> Result<Vec<QueuedEntry>> {
        let held_below = self.held_below()?;
        let mut page = self.store.queued(number, PAGE_SIZE)?;
        page.retain(|entry| entry.number < held_below);
        Ok(page)
    }

    fn held_below(&self) -> Result<u64> {
        keys::from_json(self.local().record(RawTable::PushState, keys::HELD_BELOW)?)
    }
}
