//! Reconciles a mirror with its server by comparing everything that the mirror knows. Needed if the change
//! feed does not reach back to the last known position, and after a refusal, because names that were kept for
//! the refused change may be gone at the server.
//!
//! The comparison goes folder by folder and page by page. The feed is followed meanwhile, so compared folders
//! stay current, and an interrupted comparison continues where it stopped. Names and nodes with pending local
//! changes are left alone.

use super::acknowledged::acknowledged_record;
use super::adoption::{Update, cursor_record};
use super::catalog::Mirror;
use super::round::{ComparisonProgress, PendingFolders};
use crate::outbox::{KnownEntries, ReconcileMarker, end_doubt, keys, mark_stale};
use larder_core::{Cursor, ErrorKind, Name, NodeId, Result};
use larder_protocol::RemoteChange;
use larder_store::catalog::{CatalogChange, Op, RawTable, records};
use std::collections::VecDeque;

impl Mirror {
    /// Compares the whole mirror with the server, if the feed does not reach back to the last known position.
    /// The server's state wins even if its versions are older, because the server may have been restored from
    /// a backup. Calls `on_commit` with the changes of each page. After an error, the compared part stays
    /// current, and the next call continues from there.
    pub fn compare(&self, mut on_commit: impl FnMut(&[CatalogChange])) -> Result<()> {
        let mut left = self.comparing.lock();
        let mut round =
            match ComparisonProgress::unfinished(self.local())?.filter(|round| round.cursor.is_some()) {
                Some(round) => round,
                None => {
                    *left = None;
                    let doubt = self.doubt_to_end()?;
                    // Read first: the comparison then covers the changes before it.
                    let acknowledged = self.acknowledged()?.map(|cursor| cursor.0);
                    ComparisonProgress {
                        doubt,
                        acknowledged,
                        cursor: Some(self.origin.project()?.cursor.0),
                        ..ComparisonProgress::default()
                    }
                }
            };
        loop {
            let (changes, is_complete) = self.compare_page(&mut round, &mut left)?;
            on_commit(&changes);
            if is_complete {
                break;
            }
        }
        drop(left);
        // A concurrent call of `compare_some` may have given up because of this one.
        if let Some(notify) =
            self.on_queued.get().filter(|_| self.store.queue_state().is_ok_and(|state| state.in_doubt))
        {
            notify();
        }
        Ok(())
    }

    /// Continues the comparison after a refusal by up to `pages` pages. Returns true if there is nothing more
    /// to do for now.
    pub fn compare_some(&self, pages: usize) -> Result<bool> {
        if !self.store.queue_state()?.in_doubt {
            return Ok(true);
        }
        // A full comparison is in progress.
        let Some(mut left) = self.comparing.try_lock() else { return Ok(true) };
        let mut round = match ComparisonProgress::unfinished(self.local())? {
            Some(round) => round,
            None => {
                let doubt = self.doubt_to_end()?;
                if doubt.is_none() {
                    return Ok(true);
                }
                *left = None;
                ComparisonProgress { doubt, ..ComparisonProgress::default() }
            }
        };
        for _ in 0..pages {
            let (_, is_complete) = self.compare_page(&mut round, &mut left)?;
            if is_complete {
                // Doubts that arose since need another round.
                return Ok(!self.store.queue_state()?.in_doubt);
            }
        }
        Ok(false)
    }

    /// Returns the newest doubt if a comparison that begins now can end it.
    fn doubt_to_end(&self) -> Result<Option<ReconcileMarker>> {
        let doubt = self.store.newest_doubt()?;
        let first = self.store.queued(0, 1)?.first().map(|entry| entry.number);
        Ok(first.is_none_or(|first| first >= doubt.before).then_some(doubt))
    }

    /// Returns the folders with known contents, from the one that was compared last on.
    fn folders_behind(&self, round: &ComparisonProgress) -> Result<VecDeque<NodeId>> {
        let mut folders = VecDeque::new();
        for mark in records(self.local(), RawTable::Mirror) {
            let id = mark?.0.as_slice().try_into().ok().map(u64::from_be_bytes);
            folders.extend(id.filter(|id| Some(*id) >= round.folder).map(NodeId));
        }
        Ok(folders)
    }

    /// Compares one more page. Returns what that has changed, and true if the comparison is complete.
    fn compare_page(
        &self,
        round: &mut ComparisonProgress,
        left: &mut PendingFolders,
    ) -> Result<(Vec<CatalogChange>, bool)> {
        let folders = match left {
            Some(folders) => folders,
            None => left.insert(self.folders_behind(round)?),
        };
        let Some(folder) = folders.front().copied() else {
            let changes = self.end_round(round)?;
            *left = None;
            return Ok((changes, true));
        };
        if round.folder.replace(folder.0) != Some(folder.0) {
            round.after = None;
        }
        let changes = self.compare_folder(folder, round)?;
        if round.after.is_none() {
            folders.pop_front();
        }
        Ok((changes, false))
    }

    /// Compares the next page of the folder in `round`. Known entries after that page stay known.
    fn compare_folder(&self, folder: NodeId, round: &mut ComparisonProgress) -> Result<Vec<CatalogChange>> {
        // The feed must not be applied meanwhile: its changes would be newer than the page.
        let _turn = self.exchange.lock();
        let from = round.after.take().map(|name| Name::new(name).map(KnownEntries::UpTo)).transpose()?;
        let page = self.more_entries(folder, &from.unwrap_or(KnownEntries::Nothing));
        let _keeping = self.keeping.lock();
        let mut update = Update { news: Vec::new(), records: Vec::new() };
        match page {
            Ok((news, mut compared)) => {
                if let KnownEntries::UpTo(last) = &compared {
                    round.after = Some(last.as_bytes().to_vec());
                    let known = self.store.known_entries(folder)?;
                    if known.covers(last) {
                        compared = known;
                    }
                }
                update = Update { news, records: vec![compared.record(folder)] };
            }
            // The folder is gone, and the comparison of its parent removes its name. If it has pending local
            // changes, pushing them settles the matter.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                if self.store.queued_times(folder, None)? == 0 {
                    update.records.push(Op::SetRecord {
                        table: RawTable::Mirror,
                        key: keys::of_id(folder),
                        value: None,
                    });
                }
            }
            Err(error) => return Err(error),
        }
        update.records.push(ComparisonProgress::record(Some(round)));
        let listed = update.news.iter().filter_map(|change| match change {
            RemoteChange::Name { node: Some(remote), .. } => Some(remote.node.id),
            _ => None,
        });
        let listed: Vec<NodeId> = listed.collect();
        self.store_server_state(update, None, |txn| listed.into_iter().try_for_each(|id| mark_stale(txn, id)))
    }

    fn end_round(&self, round: &ComparisonProgress) -> Result<Vec<CatalogChange>> {
        let _turn = self.exchange.lock();
        let news = vec![RemoteChange::Node(Box::new(self.origin.project()?.root))];
        let _keeping = self.keeping.lock();
        let mut records = vec![ComparisonProgress::record(None)];
        records.extend(round.cursor.clone().map(|cursor| cursor_record(Cursor(cursor))));
        // Changes that were acknowledged since are behind the cursor.
        if round.acknowledged.is_some() && round.acknowledged == self.acknowledged()?.map(|last| last.0) {
            records.push(acknowledged_record(None));
        }
        self.store_server_state(Update { news, records }, None, |txn| {
            mark_stale(txn, NodeId::ROOT)?;
            round.doubt.map_or(Ok(()), |doubt| end_doubt(txn, doubt))
        })
    }
}
