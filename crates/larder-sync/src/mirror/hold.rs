//! Holds the outbox when the machine logs in as a new device.
//!
//! The previous device may have been revoked because of an attack, the rest of which is still in
//! the outbox. Nothing is sent until the user has decided to send or to discard those entries.
//!
//! Two kinds of changes from before the login are queued after it, and are held too: the content
//! of files that were open, and whatever a scan finds in a published folder.

use super::catalog::Mirror;
use super::update::ServerUpdate;
use crate::outbox::{Rewrite, hold, keys};
use larder_core::{Error, ErrorKind, NodeId, OutboxStep, QueuedEntry, Result};
use larder_store::Durability;
use larder_store::catalog::{PAGE_SIZE, RawTable, paginate};
use std::collections::HashSet;
use std::sync::Weak;
use std::sync::atomic::Ordering;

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

        // Read the outbox last, because the other changes are on their way there.
        let is_publishing = self.is_publishing()?;
        let open_files = self.files_being_written()?;
        let has_changes = !open_files.is_empty()
            || (is_publishing && !self.is_scanned.load(Ordering::Acquire))
            || self.queue_state()?.len > 0;

        self.store.edit((self.now)(), Durability::Power, |txn| {
            if has_changes {
                hold(txn, is_publishing)?;
                let open_files = keys::to_json(&open_files);
                txn.set_record(RawTable::PushState, keys::HELD_FILES, Some(open_files))?;
            }
            txn.set_record(RawTable::PushState, keys::DEVICE, Some(id.into()))
        })?;
        Ok(())
    }

    /// Returns true if the outbox waits for [`Mirror::send_held`] or [`Mirror::discard_held`].
    pub fn is_held(&self) -> Result<bool> {
        let record = self.local().record(RawTable::PushState, keys::HELD_BELOW)?;
        Ok(record.is_some())
    }

    /// Runs `scan`, which queues the changes of a published folder. A hold of nothing then ends.
    pub(crate) fn run_scan(&self, scan: impl FnOnce() -> Result<()>) -> Result<()> {
        self.is_scanned.store(false, Ordering::Release);
        let outcome = scan();
        // While the device is offline or paused, or an ignore file is broken, nothing is compared.
        if let Err(error) = &outcome
            && matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Invalid)
        {
            self.await_scan()?;
        }
        outcome?;
        self.is_scanned.store(true, Ordering::Release);

        if self.is_held()? && self.queue_state()?.len == 0 {
            self.send_held()?;
        }
        Ok(())
    }

    /// Ends the hold, so that all changes are sent.
    pub fn send_held(&self) -> Result<()> {
        self.store.edit((self.now)(), Durability::Power, |txn| {
            txn.set_record(RawTable::PushState, keys::HELD_FILES, None)?;
            txn.set_record(RawTable::PushState, keys::HELD_BELOW, None)
        })?;
        if let Some(notify) = self.on_queued.get() {
            notify();
        }
        Ok(())
    }

    /// Drops the held changes and ends the hold. Changes from after the login are still sent, and
    /// the uploader then returns everything else to the server's state. After an error,
    /// the remaining changes stay held.
    ///
    /// # Errors
    /// `Conflict` if the changes would come back, because they are in a published folder or in a
    /// file that is still open.
    pub fn discard_held(&self) -> Result<()> {
        if !self.is_held()? {
            return Ok(());
        }
        if self.is_publishing()? {
            let error = Error::conflict("the changes of a published folder cannot be discarded");
            return Err(error.with_hint("repair the local folder, then use --send-held"));
        }
        if !self.held_files()?.is_disjoint(&self.files_being_written()?) {
            let error = Error::conflict("a file with held changes is still open");
            return Err(error.with_hint("close the files that `larder push` lists, and try again"));
        }

        // Keep new work from being merged into the entries that are about to be dropped.
        self.claim_all(&[])?;
        let numbers = self.held_entries()?.map(|entry| Ok(entry?.number));
        let numbers: Vec<u64> = numbers.collect::<Result<_>>()?;

        // Start at the end, because an entry can be held on account of an earlier one.
        for page in numbers.rchunks(PAGE_SIZE) {
            let _store_guard = self.store_lock.lock();
            let update = ServerUpdate {
                changes: Vec::new(),
                records: Vec::new(),
            };
            self.store_server_state(update, |txn| {
                for &number in page {
                    let removal = Rewrite {
                        number,
                        ..Rewrite::default()
                    };
                    removal.apply(txn)?;
                }
                Ok(())
            })?;
        }
        self.send_held()
    }

    /// Iterates over the held entries. These include later changes to a held new file unless the
    /// file has been written since, because even a rename would upload the held content.
    pub(crate) fn held_entries(&self) -> Result<impl Iterator<Item = Result<QueuedEntry>>> {
        let held_below = self.held_below()?;
        let open_files = self.held_files()?;
        let is_from_before = move |entry: &QueuedEntry| {
            let mut subjects = entry.steps.iter().filter_map(OutboxStep::subject);
            entry.number < held_below || subjects.any(|id| open_files.contains(&id))
        };

        let mut new_files = HashSet::new();
        for entry in self.all_entries() {
            let entry = entry?;
            let is_held = is_from_before(&entry);
            for step in &entry.steps {
                match step {
                    OutboxStep::Create { node, .. } if is_held && !node.node.is_folder() => {
                        new_files.insert(node.node.id);
                    }
                    OutboxStep::Content { node, .. } if !is_held => {
                        new_files.remove(node);
                    }
                    _ => {}
                }
            }
        }

        Ok(self.all_entries().filter(move |entry| match entry {
            Ok(entry) => is_from_before(entry) || only_rearranges(entry, &new_files),
            Err(_) => true,
        }))
    }

    fn all_entries(&self) -> impl Iterator<Item = Result<QueuedEntry>> {
        paginate(|last: Option<&QueuedEntry>| {
            self.store
                .queued(last.map_or(0, |last| last.number + 1), PAGE_SIZE)
        })
    }

    pub(super) fn is_publishing(&self) -> Result<bool> {
        Ok(!self
            .local()
            .records_page(RawTable::Published, None, 1)?
            .is_empty())
    }

    fn files_being_written(&self) -> Result<HashSet<NodeId>> {
        match self.drive.get().and_then(Weak::upgrade) {
            Some(drive) => Ok(drive.unpublished_files()?.into_iter().collect()),
            None => Ok(HashSet::new()),
        }
    }

    fn held_files(&self) -> Result<HashSet<NodeId>> {
        keys::from_json(self.local().record(RawTable::PushState, keys::HELD_FILES)?)
    }

    fn held_below(&self) -> Result<u64> {
        keys::from_json(self.local().record(RawTable::PushState, keys::HELD_BELOW)?)
    }
}

/// Returns true if `entry` changes nothing but the names and attributes of `files`.
fn only_rearranges(entry: &QueuedEntry, files: &HashSet<NodeId>) -> bool {
    entry.steps.iter().all(|step| match step {
        OutboxStep::Rename { node, .. }
        | OutboxStep::Link { node, .. }
        | OutboxStep::Attrs { node, .. }
        | OutboxStep::Xattr { node, .. } => files.contains(node),
        _ => false,
    })
}
