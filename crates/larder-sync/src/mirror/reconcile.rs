//! Reconciles a mirror with its server by comparing everything that the mirror knows. Needed if the change
//! feed does not reach back to the last known position, and after a refusal, because names that were kept for
//! the refused change may be gone at the server.
//!
//! The comparison goes folder by folder and page by page. The feed is followed meanwhile, so compared folders
//! stay current, and an interrupted comparison continues where it stopped. Names and nodes with pending local
//! changes are left alone.

use super::acknowledged::acknowledged_record;
use super::adoption::{adopt, cursor_record, record};
use super::catalog::Mirror;
use super::known_entries::KnownEntries;
use super::round::{ComparisonProgress, PendingFolders};
use larder_core::{Cursor, ErrorKind, Name, NodeId, Result};
use larder_store::Op;
use larder_store::catalog::{RawTable, ReconcileMarker, records};
use std::collections::VecDeque;

impl Mirror {
    /// Compares the whole mirror with the server, if the feed does not reach back to the last known position.
    /// The server's state wins even if its versions are older, because the server may have been restored from
    /// a backup. `commit` works as for [`Mirror::follow`].
    ///
    /// # Errors
    /// Errors from the server and from `commit`. The compared part stays current, and the next call continues
    /// from there.
    pub fn compare(&self, mut commit: impl FnMut(Vec<Op>) -> Result<()>) -> Result<()> {
        let mut left = self.comparing.lock();
        let mut round =
            match ComparisonProgress::unfinished(&*self.kept)?.filter(|round| round.cursor.is_some()) {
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
        while !self.compare_page(&mut round, &mut left, &mut commit)? {}
        drop(left);
        // A concurrent call of `compare_some` may have given up because of this one.
        if let Some(notify) =
            self.on_queued.get().filter(|_| self.kept.queue_state().is_ok_and(|state| state.in_doubt))
        {
            notify();
        }
        Ok(())
    }

    /// Continues the comparison after a refusal by up to `pages` pages. Returns true if there is nothing more
    /// to do for now. `commit` works as for [`Mirror::follow`].
    pub fn compare_some(&self, pages: usize, mut commit: impl FnMut(Vec<Op>) -> Result<()>) -> Result<bool> {
        if !self.kept.queue_state()?.in_doubt {
            return Ok(true);
        }
        // A full comparison is in progress.
        let Some(mut left) = self.comparing.try_lock() else { return Ok(true) };
        let mut round = match ComparisonProgress::unfinished(&*self.kept)? {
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
            if self.compare_page(&mut round, &mut left, &mut commit)? {
                // Doubts that arose since need another round.
                return Ok(!self.kept.queue_state()?.in_doubt);
            }
        }
        Ok(false)
    }

    /// Returns the newest doubt if a comparison that begins now can end it.
    fn doubt_to_end(&self) -> Result<Option<ReconcileMarker>> {
        let doubt = self.kept.newest_doubt()?;
        let first = self.kept.queued(0, 1)?.first().map(|entry| entry.number);
        Ok(first.is_none_or(|first| first >= doubt.before).then_some(doubt))
    }

    /// Returns the folders with known contents, from the one that was compared last on.
    fn folders_behind(&self, round: &ComparisonProgress) -> Result<VecDeque<NodeId>> {
        let mut folders = VecDeque::new();
        for mark in records(&*self.kept, RawTable::Mirror) {
            let id = mark?.0.as_slice().try_into().ok().map(u64::from_be_bytes);
            folders.extend(id.filter(|id| Some(*id) >= round.folder).map(NodeId));
        }
        Ok(folders)
    }

    /// Compares one more page. Returns true if the comparison is complete.
    fn compare_page(
        &self,
        round: &mut ComparisonProgress,
        left: &mut PendingFolders,
        commit: &mut impl FnMut(Vec<Op>) -> Result<()>,
    ) -> Result<bool> {
        if left.is_none() {
            *left = Some(self.folders_behind(round)?);
        }
        let Some(folder) = left.as_ref().and_then(|folders| folders.front().copied()) else {
            self.end_round(round, commit)?;
            *left = None;
            return Ok(true);
        };
        if round.folder.replace(folder.0) != Some(folder.0) {
            round.after = None;
        }
        self.compare_folder(folder, round, commit)?;
        if let Some(folders) = left.as_mut().filter(|_| round.after.is_none()) {
            folders.pop_front();
        }
        Ok(false)
    }

    /// Compares the next page of the folder in `round`. Known entries after that page stay known.
    fn compare_folder(
        &self,
        folder: NodeId,
        round: &mut ComparisonProgress,
        commit: &mut impl FnMut(Vec<Op>) -> Result<()>,
    ) -> Result<()> {
        // The feed must not be applied meanwhile: its changes would be newer than the page.
        let _turn = self.exchange.lock();
        let from = round.after.take().map(|name| Name::new(name).map(KnownEntries::UpTo)).transpose()?;
        let mut ops = match self.more_entries(folder, &from.unwrap_or(KnownEntries::Nothing)) {
            // The folder is gone, and the comparison of its parent removes its name. If it has pending local
            // changes, pushing them settles the matter.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                if self.kept.is_queued(folder)? {
                    Vec::new()
                } else {
                    vec![record(&folder.0.to_be_bytes(), None)]
                }
            }
            ops => ops?,
        };
        let _keeping = self.keeping.lock();
        if let Some(Op::SetRecord { value: mark @ Some(_), .. }) = ops.last_mut() {
            let compared = KnownEntries::decode(mark.as_deref())?;
            let known = self.known(folder)?;
            if let KnownEntries::UpTo(last) = &compared {
                round.after = Some(last.as_bytes().to_vec());
                if known.covers(last) {
                    *mark = Some(known.encode());
                }
            }
        }
        self.single_flight.note_news(&ops);
        let distrust = ops.iter().filter_map(|op| match op {
            Op::AdoptName { node: Some(remote), .. } => Some(Op::MarkStale { node: remote.node.id }),
            _ => None,
        });
        commit(distrust.chain(ops.iter().cloned()).chain([ComparisonProgress::record(Some(round))]).collect())
    }

    fn end_round(
        &self,
        round: &ComparisonProgress,
        commit: &mut impl FnMut(Vec<Op>) -> Result<()>,
    ) -> Result<()> {
        let _turn = self.exchange.lock();
        let project = self.origin.project()?;
        let _keeping = self.keeping.lock();
        let mut ops =
            vec![Op::MarkStale { node: NodeId::ROOT }, adopt(project.root), ComparisonProgress::record(None)];
        ops.extend(round.cursor.clone().map(|cursor| cursor_record(&Cursor(cursor))));
        // Changes that were acknowledged since are behind the cursor.
        if round.acknowledged.is_some() && round.acknowledged == self.acknowledged()?.map(|last| last.0) {
            ops.push(acknowledged_record(None));
        }
        ops.extend(round.doubt.map(|doubt| Op::Reconciled { doubt }));
        commit(ops)
    }
}
