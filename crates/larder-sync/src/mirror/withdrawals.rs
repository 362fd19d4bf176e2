//! Keeps the outbox of a published folder from revealing the items that its user has begun to ignore.
//!
//! The outbox waits for a scan whenever its items may have been ignored. For example, Anna publishes
//! or edits `diary` while uploads are paused, turns off her laptop, and then ignores the file. After
//! the restart, its entry counts as sent, so the device asks the server by id what it has received.
//!
//! The withdrawals that an earlier scan has queued do not wait, because the next scan may never
//! succeed, for example if the folder's disk is unplugged.

use super::catalog::Mirror;
use larder_core::{NodeId, Result, existing};
use larder_device_proto::{MAX_QUERY_NODES, RemoteChange};
use larder_drive::IGNORED_XATTR;
use larder_store::Durability;
use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;

impl Mirror {
    /// Makes the queued changes of a published folder wait for [`Mirror::record_compared`].
    pub(crate) fn await_scan(&self) -> Result<()> {
        if self.queue_state()?.len > 0 && self.is_publishing()? {
            self.awaits_scan.store(true, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Returns true if only withdrawals may be sent until a scan has compared the published folder.
    pub(crate) fn awaits_scan(&self) -> bool {
        self.awaits_scan.load(Ordering::SeqCst)
    }

    /// Records that all items that are ignored or gone have been withdrawn.
    pub(crate) fn record_compared(&self) {
        if !self.awaits_scan() {
            return;
        }
        self.may_have_withdrawn.store(true, Ordering::SeqCst);
        self.awaits_scan.store(false, Ordering::SeqCst);
        if let Some(notify) = self.on_queued.get() {
            notify();
        }
    }

    /// Lets the queued withdrawals go ahead of the scan. They are the removals of `ignored_files`,
    /// and of the items that are marked with [`IGNORED_XATTR`].
    pub(crate) fn release_withdrawals(&self, ignored_files: HashSet<NodeId>) {
        *self.released_withdrawals.lock() = Some(ignored_files);
        if let Some(notify) = self.on_queued.get() {
            notify();
        }
    }

    /// Returns the argument of the last [`Mirror::release_withdrawals`], once.
    pub(crate) fn take_released_withdrawals(&self) -> Option<HashSet<NodeId>> {
        self.released_withdrawals.lock().take()
    }

    /// Undoes [`Mirror::take_released_withdrawals`], unless there has been another release since.
    pub(crate) fn keep_released_withdrawals(&self, ignored_files: HashSet<NodeId>) {
        self.released_withdrawals
            .lock()
            .get_or_insert(ignored_files);
    }

    /// Returns the numbers of the entries for the withdrawn items, after canceling those that would
    /// reveal more. No entry may be in flight.
    pub(crate) fn prepare_withdrawals(
        &self,
        ignored_files: &HashSet<NodeId>,
    ) -> Result<HashSet<u64>> {
        let mut numbers = HashSet::new();
        for node in self.store.removed_nodes()? {
            if ignored_files.contains(&node.id)
                || existing(self.local().xattr(node.id, IGNORED_XATTR))?.is_some()
            {
                numbers.extend(node.numbers);
            }
        }

        if !numbers.is_empty() {
            self.cancel_unsent()?;
        }
        Ok(numbers)
    }

    /// After a wait for a scan, cancels the entries that would reveal the names or hashes of removed
    /// items. No entry may be in flight.
    pub(crate) fn cancel_withdrawn(&self) -> Result<()> {
        if !self.may_have_withdrawn.swap(false, Ordering::SeqCst) {
            return Ok(());
        }
        self.cancel_unsent()
            .inspect_err(|_| self.may_have_withdrawn.store(true, Ordering::SeqCst))
    }

    /// Cancels the edits of the removed nodes, and the creation of those that the server lacks.
    fn cancel_unsent(&self) -> Result<()> {
        let mut removed = self.store.removed_nodes()?;
        removed.retain(|node| node.is_new || node.is_edited);
        let mut rest = &removed[..];
        while !rest.is_empty() {
            let batch = rest.iter().take(MAX_QUERY_NODES);
            let ids: Vec<NodeId> = batch.map(|node| node.id).collect();
            let page = self.origin.states(&[], &ids)?;
            let described;
            (described, rest) = rest.split_at(page.done);

            let mut on_server = HashMap::new();
            for change in &page.changes {
                if let RemoteChange::Node(found) = change
                    && let Some(content) = found.node.manifest_root()
                {
                    on_server.insert(found.node.id, content);
                }
            }
            self.store.edit((self.now)(), Durability::Process, |txn| {
                for node in described {
                    if node.is_edited {
                        node.cancel_edits(txn, on_server.get(&node.id).copied())?;
                    }
                    if node.is_new && page.purged.contains(&node.id) {
                        node.cancel_creation(txn)?;
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}
