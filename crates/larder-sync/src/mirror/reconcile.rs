//! Reconciliation: compares everything that the mirror knows with the server.
//!
//! This is needed when the change feed no longer reaches back to the last known position.
//!
//! The comparison proceeds in batches, each of which takes one request and covers many small
//! folders or one page of a large folder. The feed is followed in the meantime, so compared folders
//! stay current and an interrupted comparison can resume. Names and nodes with pending local
//! changes are not touched.

use super::acknowledged::acknowledged_record;
use super::catalog::{Mirror, PAGE_SIZE, PageDiff};
use super::reconcile_progress::{PendingFolders, ReconcileProgress};
use super::update::{ServerUpdate, cursor_record};
use crate::outbox::outdated::Item;
use crate::outbox::{KnownEntries, keys, mark_stale, request_refresh};
use larder_core::{Cursor, ErrorKind, Name, NodeId, Result, existing};
use larder_device_proto::{FolderPage, MAX_TREE_FOLDERS, RemoteChange};
use larder_store::catalog::{CatalogChange, Durability, Op, RawTable, records};
use larder_store::kv_catalog::Txn;
use std::collections::{HashMap, VecDeque};

/// The key in [`RawTable::Mirror`] for [`Mirror::set_unhandled_restore`].
const UNHANDLED_RESTORE_KEY: &[u8] = b"unhandled-restore";

impl Mirror {
    /// Reconciles the whole mirror with the server. Use this when the feed no longer reaches back
    /// to the last known position.
    ///
    /// The server's state wins even if its versions are older, because the server may have been
    /// restored from a backup. `on_commit` is called with the changes from each page. After an
    /// error, the part already compared stays current, and the next call resumes from there.
    pub fn reconcile(&self, mut on_commit: impl FnMut(&[CatalogChange])) -> Result<()> {
        let mut pending = self.reconcile_queue.lock();
        let mut progress = match ReconcileProgress::load(self.local())? {
            Some(progress) if progress.cursor.is_some() => progress,
            _ => {
                *pending = None;
                // Read the acknowledged cursor before comparing, so that the comparison covers all
                // changes up to that cursor.
                let acknowledged = self.acknowledged_cursor()?.map(|cursor| cursor.0);
                ReconcileProgress {
                    acknowledged,
                    cursor: Some(self.origin.project()?.cursor.0),
                    ..ReconcileProgress::default()
                }
            }
        };

        // Store the new cursor before comparing. `was_server_restored` then checks that cursor, and
        // stops reporting a restore that this reconciliation is already handling.
        self.store_progress(Some(&progress))?;
        let mut is_complete = false;
        while !is_complete {
            is_complete = self.reconcile_batch(&mut progress, &mut pending, &mut on_commit)?;
        }

        if let Some(listener) = &*self.reconcile_listener.lock() {
            listener();
        }
        Ok(())
    }

    /// Calls `listener`, which must not block, at the end of each [`Mirror::reconcile`].
    pub(crate) fn set_reconcile_listener(&self, listener: impl Fn() + Send + 'static) {
        *self.reconcile_listener.lock() = Some(Box::new(listener));
    }

    /// Records whether there is a restore of the server that a published folder has yet to handle.
    pub(crate) fn set_unhandled_restore(&self, is_unhandled: bool) -> Result<()> {
        let value = is_unhandled.then(|| vec![1]);
        self.store.edit((self.now)(), Durability::Process, |txn| {
            txn.set_record(RawTable::Mirror, UNHANDLED_RESTORE_KEY, value)
        })?;
        Ok(())
    }

    /// Returns true if there is such a restore, and the mirror has the restored state by now.
    pub(crate) fn has_unhandled_restore(&self) -> Result<bool> {
        let record = self
            .local()
            .record(RawTable::Mirror, UNHANDLED_RESTORE_KEY)?;
        if record.is_none() || self.was_server_restored()? {
            return Ok(false);
        }
        let progress = ReconcileProgress::load(self.local())?;
        Ok(progress.is_none_or(|progress| progress.cursor.is_none()))
    }

    /// Makes the next reconciliation start from the beginning.
    pub(crate) fn discard_reconcile_progress(&self) -> Result<()> {
        let _guard = self.reconcile_queue.lock();
        self.store_progress(None)
    }

    fn store_progress(&self, progress: Option<&ReconcileProgress>) -> Result<()> {
        let record = ReconcileProgress::record(progress);
        self.store
            .edit((self.now)(), Durability::Process, |txn| txn.apply(record))?;
        Ok(())
    }

    /// Returns the folders with known contents, starting at the folder that was compared last.
    fn remaining_folders(&self, progress: &ReconcileProgress) -> Result<VecDeque<NodeId>> {
        let mut folders = VecDeque::new();
        for record in records(self.local(), RawTable::Mirror) {
            let (key, _) = record?;
            // The table also has records that are not keyed by a node id, such as the feed cursor.
            let Ok(id_bytes) = <[u8; 8]>::try_from(key.as_slice()) else {
                continue;
            };
            let id = u64::from_be_bytes(id_bytes);
            if progress
                .folder
                .is_none_or(|last_compared| id >= last_compared)
            {
                folders.push_back(NodeId(id));
            }
        }
        Ok(folders)
    }

    /// Compares the next batch. Returns true if the comparison is complete.
    fn reconcile_batch(
        &self,
        progress: &mut ReconcileProgress,
        pending: &mut PendingFolders,
        on_commit: &mut dyn FnMut(&[CatalogChange]),
    ) -> Result<bool> {
        let folders = match pending {
            Some(folders) => folders,
            None => pending.insert(self.remaining_folders(progress)?),
        };
        let Some(first) = folders.front().copied() else {
            let changes = self.finish_reconciliation(progress)?;
            on_commit(&changes);
            *pending = None;
            return Ok(true);
        };

        // The feed must not be applied meanwhile: its changes would be newer than the pages.
        let _request_guard = self.server_request_lock.lock();
        let after = match progress.last_name.take() {
            Some(name) if progress.folder == Some(first.0) => Some(Name::new(name)?),
            _ => None,
        };
        let mut is_restore_ruled_out = false;
        for (folder, page) in self.fetch_next_pages(folders.make_contiguous(), after.as_ref())? {
            let diff =
                self.compare_fetched(folder, after.as_ref(), page, &mut is_restore_ruled_out)?;
            let last_name = diff.as_ref().and_then(PageDiff::continues_after);
            progress.folder = Some(folder.0);
            progress.last_name = last_name.map(|name| name.as_bytes().to_vec());

            let record = ReconcileProgress::record(Some(progress));
            let may_come_back = diff.is_none() && self.store.pending_step_count(folder)? > 0;
            let changes = self.store_page(folder, diff, |txn| {
                if may_come_back {
                    request_refresh(txn, &Item::Folder(folder))?;
                }
                txn.apply(record)
            })?;
            on_commit(&changes);

            let has_more_pages = progress.last_name.is_some();
            if has_more_pages {
                break;
            }
            folders.pop_front();
        }
        Ok(false)
    }

    /// Fetches the page that follows `after` in the first of `folders`, or else their first pages.
    pub(super) fn fetch_next_pages(
        &self,
        folders: &[NodeId],
        after: Option<&Name>,
    ) -> Result<Vec<(NodeId, Option<FolderPage>)>> {
        // A request for several folders also brings their descendants.
        if after.is_some() || folders.len() == 1 {
            Ok(vec![(folders[0], self.fetch_page(folders[0], after)?)])
        } else {
            self.fetch_first_pages(folders.iter().copied())
        }
    }

    /// Compares the mirror with a page. Returns `None` if the folder is gone on either side.
    ///
    /// # Errors
    /// The errors of [`Mirror::check_recovered`], unless `is_restore_ruled_out` is set.
    pub(super) fn compare_fetched(
        &self,
        folder: NodeId,
        after: Option<&Name>,
        page: Option<FolderPage>,
        is_restore_ruled_out: &mut bool,
    ) -> Result<Option<PageDiff>> {
        let Some(page) = page else { return Ok(None) };
        let diff = none_if_gone(self.compare_page(folder, after, page))?;
        if !*is_restore_ruled_out && diff.as_ref().is_some_and(|diff| diff.replaces_files) {
            self.check_recovered()?;
            *is_restore_ruled_out = true;
        }
        Ok(diff)
    }

    /// Fetches the first pages of as many `folders` as fit in one response, which is at least one.
    /// A page is `None` if the server does not have the folder. `folders` must not be empty.
    ///
    /// # Errors
    /// `Corrupt` if the first folder is damaged, or any other error from the server.
    pub(crate) fn fetch_first_pages(
        &self,
        folders: impl Iterator<Item = NodeId>,
    ) -> Result<Vec<(NodeId, Option<FolderPage>)>> {
        let folders: Vec<NodeId> = folders.take(MAX_TREE_FOLDERS).collect();
        let tree = self.origin.tree(&folders)?;
        if tree.damaged.contains(&folders[0]) {
            // List the damaged folder on its own, to get the server's error for it.
            return Ok(vec![(folders[0], self.fetch_page(folders[0], None)?)]);
        }
        let pages: HashMap<NodeId, FolderPage> = tree.folders.into_iter().collect();
        let intact = folders
            .iter()
            .take(tree.done)
            .take_while(|folder| !tree.damaged.contains(folder));
        Ok(intact
            .map(|folder| (*folder, pages.get(folder).cloned()))
            .collect())
    }

    /// Fetches the page of names that follow `after`. Returns `None` if the server does not have
    /// `folder`.
    pub(crate) fn fetch_page(
        &self,
        folder: NodeId,
        after: Option<&Name>,
    ) -> Result<Option<FolderPage>> {
        none_if_gone(self.origin.entries(folder, after, PAGE_SIZE))
    }

    /// Stores a compared page of `folder`, in one commit with `record_progress`. If the mirror has
    /// already listed the folder beyond that page, it keeps that listing.
    pub(super) fn store_page(
        &self,
        folder: NodeId,
        diff: Option<PageDiff>,
        record_progress: impl FnOnce(&mut Txn<'_>) -> Result<()>,
    ) -> Result<Vec<CatalogChange>> {
        let _store_guard = self.store_lock.lock();

        let mut update = ServerUpdate {
            changes: Vec::new(),
            records: Vec::new(),
        };
        match diff {
            Some(PageDiff {
                changes,
                mut coverage,
                ..
            }) => {
                if let KnownEntries::UpTo(last) = &coverage {
                    let stored_coverage = self.store.known_entries(folder)?;
                    if stored_coverage.covers(last) {
                        coverage = stored_coverage;
                    }
                }
                update = ServerUpdate {
                    changes,
                    records: vec![coverage.record(folder)],
                };
            }
            // The folder is gone, and comparing its parent will remove its name. Any pending local
            // changes are resolved when they are pushed. A folder in the trash stays known, so that
            // it can be restored while offline.
            None => {
                let stored = existing(self.local().node(folder))?;
                let is_deleted_here = stored.is_some_and(|folder| folder.nlink == 0)
                    && !self.store.is_removed_on_server(folder)?;
                if !is_deleted_here && self.store.pending_step_count(folder)? == 0 {
                    update.records.push(Op::SetRecord {
                        table: RawTable::Mirror,
                        key: keys::node_record(folder),
                        value: None,
                    });
                }
            }
        }

        // Mark the listed nodes as stale, so that the server's state wins even if it is older.
        let listed = update.changes.iter().filter_map(|change| match change {
            RemoteChange::Name {
                node: Some(remote), ..
            } => Some(remote.node.id),
            _ => None,
        });
        let listed: Vec<NodeId> = listed.collect();
        self.store_server_state(update, |txn| {
            record_progress(txn)?;
            listed.into_iter().try_for_each(|id| mark_stale(txn, id))
        })
    }

    fn finish_reconciliation(&self, progress: &ReconcileProgress) -> Result<Vec<CatalogChange>> {
        let _request_guard = self.server_request_lock.lock();
        let remote_changes = vec![RemoteChange::Node(Box::new(self.origin.project()?.root))];

        let _store_guard = self.store_lock.lock();
        let mut records = vec![ReconcileProgress::record(None)];
        records.extend(self.check_after_gap_record()?);
        if let Some(cursor) = &progress.cursor {
            records.push(cursor_record(Cursor(cursor.clone())));
        }
        // Keep the record if more changes were acknowledged in the meantime, because those come
        // after the cursor.
        if progress.acknowledged.is_some()
            && progress.acknowledged == self.acknowledged_cursor()?.map(|last| last.0)
        {
            records.push(acknowledged_record(None));
        }

        let update = ServerUpdate {
            changes: remote_changes,
            records,
        };
        self.store_server_state(update, |txn| mark_stale(txn, NodeId::ROOT))
    }
}

/// Returns `None` if a lookup or listing failed because the node or its folder does not exist.
pub(crate) fn none_if_gone<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        outcome => outcome.map(Some),
    }
}
