//! Reconciliation: compares everything that the mirror knows with the server.
//!
//! This is needed when the change feed no longer reaches back to the last known position. It is also needed
//! after a rejection, because the mirror skipped the server's updates to names while the rejected change was
//! pending, and those names may no longer exist on the server.
//!
//! The comparison proceeds folder by folder and page by page. The feed is followed in the meantime, so
//! compared folders stay current and an interrupted comparison can resume. Names and nodes with pending local
//! changes are not touched.

use super::acknowledged::acknowledged_record;
use super::catalog::Mirror;
use super::reconcile_progress::{PendingFolders, ReconcileProgress};
use super::update::{ServerUpdate, cursor_record};
use crate::outbox::{KnownEntries, ReconcileMarker, finish_reconcile, keys, mark_stale};
use larder_core::{Cursor, ErrorKind, Name, NodeId, Result};
use larder_device_proto::RemoteChange;
use larder_store::catalog::{CatalogChange, Durability, Op, RawTable, records};
use std::collections::VecDeque;

impl Mirror {
    /// Reconciles the whole mirror with the server. Use this when the feed no longer reaches back to the last
    /// known position.
    ///
    /// The server's state wins even if its versions are older, because the server may have been restored from
    /// a backup. `on_commit` is called with the changes from each page. After an error, the part already
    /// compared stays current, and the next call resumes from there.
    pub fn reconcile(&self, mut on_commit: impl FnMut(&[CatalogChange])) -> Result<()> {
        let mut pending = self.reconcile_queue.lock();
        let mut progress =
            match ReconcileProgress::load(self.local())?.filter(|progress| progress.cursor.is_some()) {
                Some(progress) => progress,
                None => {
                    *pending = None;
                    let marker = self.satisfiable_marker()?;
                    // Read the acknowledged cursor before comparing, so that the comparison covers all
                    // changes up to that cursor.
                    let acknowledged = self.acknowledged_cursor()?.map(|cursor| cursor.0);
                    ReconcileProgress {
                        marker,
                        acknowledged,
                        cursor: Some(self.origin.project()?.cursor.0),
                        ..ReconcileProgress::default()
                    }
                }
            };
        // From here on, a restore is detected by the new cursor.
        self.store_progress(Some(&progress))?;
        loop {
            let (changes, is_complete) = self.reconcile_page(&mut progress, &mut pending)?;
            on_commit(&changes);
            if is_complete {
                break;
            }
        }
        drop(pending);
        // A concurrent call to `reconcile_some` may have returned early because this call held the lock, so
        // wake the pusher to try again.
        if let Some(notify) =
            self.on_queued.get().filter(|_| self.store.queue_state().is_ok_and(|state| state.needs_reconcile))
        {
            notify();
        }
        Ok(())
    }

    /// Makes the next reconciliation start from the beginning.
    pub(crate) fn discard_reconcile_progress(&self) -> Result<()> {
        let _guard = self.reconcile_queue.lock();
        self.store_progress(None)
    }

    fn store_progress(&self, progress: Option<&ReconcileProgress>) -> Result<()> {
        let record = ReconcileProgress::record(progress);
        self.store.edit((self.now)(), Durability::Process, |txn| txn.apply(record))?;
        Ok(())
    }

    /// Advances the reconciliation that follows a rejection by up to `pages` pages. Returns true if there is
    /// nothing more to do for now.
    pub fn reconcile_some(&self, pages: usize) -> Result<bool> {
        if !self.store.queue_state()?.needs_reconcile {
            return Ok(true);
        }
        // If the lock is taken, a full comparison is in progress.
        let Some(mut pending) = self.reconcile_queue.try_lock() else { return Ok(true) };
        let mut progress = match ReconcileProgress::load(self.local())? {
            Some(progress) => progress,
            None => {
                let marker = self.satisfiable_marker()?;
                if marker.is_none() {
                    return Ok(true);
                }
                *pending = None;
                ReconcileProgress { marker, ..ReconcileProgress::default() }
            }
        };
        for _ in 0..pages {
            let (_, is_complete) = self.reconcile_page(&mut progress, &mut pending)?;
            if is_complete {
                // Reconciliation requests made in the meantime need another round.
                return Ok(!self.store.queue_state()?.needs_reconcile);
            }
        }
        Ok(false)
    }

    /// Returns the newest reconciliation request, if a comparison starting now would satisfy it.
    fn satisfiable_marker(&self) -> Result<Option<ReconcileMarker>> {
        let marker = self.store.latest_reconcile_marker()?;
        let first = self.store.queued(0, 1)?.first().map(|entry| entry.number);
        Ok(first.is_none_or(|first| first >= marker.wait_for_entries_below).then_some(marker))
    }

    /// Returns the folders with known contents, starting at the folder that was compared last.
    fn remaining_folders(&self, progress: &ReconcileProgress) -> Result<VecDeque<NodeId>> {
        let mut folders = VecDeque::new();
        for record in records(self.local(), RawTable::Mirror) {
            let id = record?.0.as_slice().try_into().ok().map(u64::from_be_bytes);
            folders.extend(id.filter(|id| Some(*id) >= progress.folder).map(NodeId));
        }
        Ok(folders)
    }

    /// Compares one more page. Returns the resulting changes, and whether the comparison is complete.
    fn reconcile_page(
        &self,
        progress: &mut ReconcileProgress,
        pending: &mut PendingFolders,
    ) -> Result<(Vec<CatalogChange>, bool)> {
        let folders = match pending {
            Some(folders) => folders,
            None => pending.insert(self.remaining_folders(progress)?),
        };
        let Some(folder) = folders.front().copied() else {
            let changes = self.finish_reconciliation(progress)?;
            *pending = None;
            return Ok((changes, true));
        };
        if progress.folder.replace(folder.0) != Some(folder.0) {
            progress.last_name = None;
        }
        let changes = self.reconcile_folder(folder, progress)?;
        if progress.last_name.is_none() {
            folders.pop_front();
        }
        Ok((changes, false))
    }

    /// Compares the next page of `folder`, starting at the position in `progress`. If the mirror has already
    /// listed the folder beyond that page, it keeps that listing.
    fn reconcile_folder(
        &self,
        folder: NodeId,
        progress: &mut ReconcileProgress,
    ) -> Result<Vec<CatalogChange>> {
        // The feed must not be applied meanwhile: its changes would be newer than the page.
        let _request_guard = self.server_request_lock.lock();
        let from =
            progress.last_name.take().map(|name| Name::new(name).map(KnownEntries::UpTo)).transpose()?;
        let page = self.fetch_next_page(folder, &from.unwrap_or(KnownEntries::Nothing));
        let _store_guard = self.store_lock.lock();
        let mut update = ServerUpdate { changes: Vec::new(), records: Vec::new() };
        match page {
            Ok((remote_changes, mut coverage)) => {
                if let KnownEntries::UpTo(last) = &coverage {
                    progress.last_name = Some(last.as_bytes().to_vec());
                    let stored_coverage = self.store.known_entries(folder)?;
                    if stored_coverage.covers(last) {
                        coverage = stored_coverage;
                    }
                }
                update = ServerUpdate { changes: remote_changes, records: vec![coverage.record(folder)] };
            }
            // The folder is gone, and comparing its parent will remove its name. Any pending local changes
            // are resolved when they are pushed.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                if self.store.pending_step_count(folder, None)? == 0 {
                    update.records.push(Op::SetRecord {
                        table: RawTable::Mirror,
                        key: keys::node_record(folder),
                        value: None,
                    });
                }
            }
            Err(error) => return Err(error),
        }
        update.records.push(ReconcileProgress::record(Some(progress)));
        let listed = update.changes.iter().filter_map(|change| match change {
            RemoteChange::Name { node: Some(remote), .. } => Some(remote.node.id),
            _ => None,
        });
        let listed: Vec<NodeId> = listed.collect();
        self.store_server_state(update, None, |txn| listed.into_iter().try_for_each(|id| mark_stale(txn, id)))
    }

    fn finish_reconciliation(&self, progress: &ReconcileProgress) -> Result<Vec<CatalogChange>> {
        let _request_guard = self.server_request_lock.lock();
        let remote_changes = vec![RemoteChange::Node(Box::new(self.origin.project()?.root))];
        let _store_guard = self.store_lock.lock();
        let mut records = vec![ReconcileProgress::record(None)];
        records.extend(progress.cursor.clone().map(|cursor| cursor_record(Cursor(cursor))));
        // Keep the record if more changes were acknowledged in the meantime, because those come after the
        // cursor.
        if progress.acknowledged.is_some()
            && progress.acknowledged == self.acknowledged_cursor()?.map(|last| last.0)
        {
            records.push(acknowledged_record(None));
        }
        self.store_server_state(ServerUpdate { changes: remote_changes, records }, None, |txn| {
            mark_stale(txn, NodeId::ROOT)?;
            progress.marker.map_or(Ok(()), |marker| finish_reconcile(txn, marker))
        })
    }
}
