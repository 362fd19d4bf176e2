//! The quota of a project: how many bytes its files may have, without those that are deleted.
//!
//! Deleted files stay in the history, and in the totals. A folder is deleted in one step, regardless of its
//! contents. These are added up later, and only if a quota needs the sum. Until then, they count as if they
//! still existed.

mod deletions;

use super::counts::{Totals, bytes_of};
use super::history::has_one_name;
use super::txn::Txn;
use super::{KvCatalog, keys};
use crate::catalog::{Commit, Committed, Expect, KnownSize, Op};
use crate::kv::Kv;
use larder_core::{Error, ErrorKind, Node, NodeId, Result, stop};

/// The most deleted folders that wait to be added up: 8 KiB. If there are more, all deleted files are counted
/// again.
const FOLDERS_MAX: usize = 1024;
/// The most attempts to count while commits delete or restore files. The next attempt blocks them.
const ATTEMPTS_MAX: usize = 3;
/// Maximum number of attempts to determine the number of bytes while others delete and restore files.
const CHECKS_MAX: usize = 10;

/// The quota that a commit expects.
#[derive(Clone, Copy)]
pub(super) struct Quota {
    /// The most bytes that the files may have after the commit.
    max_bytes: u64,
    /// The bytes of deleted files that the commit restores.
    restored_bytes: u128,
    /// The number of changes of deleted files before these were added up.
    changes: u64,
}

/// The changes of a commit to the set of deleted files.
#[derive(Default)]
pub(super) struct Deletions {
    /// The bytes of the files that it deletes one by one.
    bytes: u128,
    /// The folders that it deletes with their contents.
    folders: Vec<NodeId>,
    /// The bytes of deleted files that it purges.
    purged_bytes: u128,
    /// It restores files, or deletes files that had several names, so all deleted ones have to be counted
    /// again.
    is_unclear: bool,
}

/// The deleted files that the history holds, as far as they were counted.
#[derive(Clone, Default)]
pub(super) struct DeletedFiles {
    /// True once there was a quota. From then on, each commit adds the files that it deletes.
    is_followed: bool,
    /// Their bytes, without those in `folders`; `None` if they have to be counted again.
    bytes: Option<u128>,
    /// Deleted folders whose contents were not added up yet.
    folders: Vec<NodeId>,
    /// The number of commits that have deleted, restored or purged files.
    changes: u64,
}

impl DeletedFiles {
    fn known_bytes(&self) -> u128 {
        self.bytes.unwrap_or_default()
    }

    fn is_counted(&self) -> bool {
        self.bytes.is_some() && self.folders.is_empty()
    }

    /// Checks the size of the files after the last operation of a commit, if it expects a quota. `before` are
    /// the totals before the first one. Returns what [`DeletedFiles::add`] needs after the commit, or `None`
    /// if the quota seems to be exceeded, but deleted files have to be counted again to be sure.
    ///
    /// # Errors
    /// `QuotaExceeded`, unless the files do not grow; errors from the index.
    pub(super) fn check(
        &self,
        txn: &Txn<'_>,
        before: &Totals,
        quota: Option<Quota>,
    ) -> Result<Option<Deletions>> {
        if !self.is_followed {
            return Ok(Some(Deletions::default()));
        }
        let mut deletions = deletions::deletions(txn)?;
        if txn.committed.purged > 0 {
            deletions.purged_bytes = txn.totals.freed_since(before);
            deletions.is_unclear |= txn.purged_links;
        }
        let Some(Quota { max_bytes, restored_bytes, changes }) = quota else { return Ok(Some(deletions)) };
        let deleted = self.known_bytes();
        let deleted_then = deleted.saturating_add(deletions.bytes).saturating_sub(restored_bytes);
        let bytes = txn.totals.bytes_without(deleted_then);
        if bytes <= max_bytes.max(before.bytes_without(deleted)) {
            return Ok(Some(deletions));
        }
        // Another commit may have deleted or restored files since the quota was looked at.
        if !self.is_counted() || (restored_bytes > 0 && changes != self.changes) {
            return Ok(None);
        }
        let what = format!("the files would have {bytes} bytes: the quota is {max_bytes} bytes");
        Err(Error::new(ErrorKind::QuotaExceeded, what))
    }

    /// Adds the files that a commit has deleted.
    pub(super) fn add(&mut self, new: Deletions) {
        let Deletions { bytes, folders, purged_bytes, is_unclear } = new;
        if bytes == 0 && folders.is_empty() && purged_bytes == 0 && !is_unclear {
            return;
        }
        self.changes += 1;
        // The purged files may have been in a folder whose contents were not added up yet.
        let is_mixed = purged_bytes > 0 && !self.folders.is_empty();
        self.folders.extend(folders);
        let is_known = !is_unclear && !is_mixed && self.folders.len() <= FOLDERS_MAX;
        let sum = |known: u128| known.saturating_add(bytes).saturating_sub(purged_bytes);
        self.bytes = self.bytes.filter(|_| is_known).map(sum);
        if self.bytes.is_none() {
            self.folders.clear();
        }
    }
}

impl KvCatalog {
    /// Returns the bytes of all files that are not deleted.
    pub(super) fn bytes_in_use(&self) -> Result<u64> {
        let mut attempts = 0;
        loop {
            self.count_deleted()?;
            attempts += 1;
            let totals = self.totals.lock();
            let deleted = self.deleted.lock();
            // Another commit may have restored files since they were counted.
            if deleted.is_counted() || attempts == CHECKS_MAX {
                return Ok(totals.bytes_without(deleted.known_bytes()));
            }
        }
    }

    /// Returns the bytes of all files that are not deleted, as far as deleted ones were counted.
    pub(super) fn size_so_far(&self) -> KnownSize {
        let totals = self.totals.lock();
        let deleted = self.deleted.lock();
        let used_bytes = totals.bytes_without(deleted.known_bytes());
        KnownSize { used_bytes, is_exact: deleted.is_counted() }
    }

    /// Carries out a commit within the quota that it expects, and returns the position of its batch, too. If
    /// deleted files turn out to be unknown, counts them and tries again.
    ///
    /// # Errors
    /// `QuotaExceeded`; `Unavailable` if files are restored in each attempt; errors of the operations.
    pub(super) fn run_within_quota(
        &self,
        commit: Commit,
        mut run: impl FnMut(Commit, Option<Quota>) -> Result<Option<(Committed, u64)>>,
    ) -> Result<(Committed, u64)> {
        let mut quota = self.quota_of(&commit)?;
        for _ in 1..CHECKS_MAX {
            if quota.is_none() {
                break;
            }
            if let Some(done) = run(commit.clone(), quota)? {
                return Ok(done);
            }
            quota = self.quota_of(&commit)?;
        }
        let busy = || Error::unavailable("the quota cannot be checked while files are restored: try again");
        run(commit, quota)?.ok_or_else(busy)
    }

    /// Returns the quota that `commit` expects. If it would refuse the commit, first counts the deleted files
    /// that are not known yet; likewise before a purge. This may take time, so it comes before the commit
    /// takes its lock.
    fn quota_of(&self, commit: &Commit) -> Result<Option<Quota>> {
        let is_purge = matches!(commit.ops[..], [Op::PurgeHistory { .. }]);
        if is_purge && !self.deleted.lock().folders.is_empty() {
            self.count_deleted()?;
        }
        let quota = |expect: &Expect| match expect {
            Expect::Fits(max_bytes) => Some(*max_bytes),
            _ => None,
        };
        let Some(max_bytes) = commit.expect.iter().filter_map(quota).min() else { return Ok(None) };
        let mut deleted = self.deleted.lock();
        // Each later commit adds the files that it deletes.
        deleted.is_followed = true;
        let changes = deleted.changes;
        drop(deleted);
        let mut new_bytes: u128 = 0;
        let mut restored_bytes: u128 = 0;
        for op in &commit.ops {
            new_bytes = new_bytes.saturating_add(op.content_bytes().into());
            if let Some(node) = op.restored() {
                restored_bytes = restored_bytes.saturating_add(self.deleted_bytes_of(node)?);
            }
        }
        let growth = new_bytes.saturating_add(restored_bytes);
        if growth > 0 {
            let totals = self.totals.lock();
            let bytes = totals.bytes_without(self.deleted.lock().known_bytes());
            drop(totals);
            if growth.saturating_add(bytes.into()) > u128::from(max_bytes) {
                self.count_deleted()?;
            }
        }
        Ok(Some(Quota { max_bytes, restored_bytes, changes }))
    }

    /// Counts the deleted files, unless their bytes are known.
    fn count_deleted(&self) -> Result<()> {
        let _counting = self.counting_deleted.lock();
        let totals = self.totals.lock();
        // Each later commit adds the files that it deletes.
        self.deleted.lock().is_followed = true;
        drop(totals);
        for _ in 0..ATTEMPTS_MAX {
            if self.try_to_count_deleted()? {
                return Ok(());
            }
        }
        let _totals = self.totals.lock();
        self.try_to_count_deleted().map(drop)
    }

    /// Does the same in one attempt. Returns false if a commit deleted or restored files meanwhile.
    fn try_to_count_deleted(&self) -> Result<bool> {
        let before = self.deleted.lock().clone();
        let mut bytes = before.known_bytes();
        if before.bytes.is_none() {
            self.each(keys::NODES, |_, value| {
                stop::check()?;
                let node: Node = keys::decode(value)?;
                if node.nlink == 0 {
                    bytes = bytes.saturating_add(self.bytes_within(&node)?);
                }
                Ok(true)
            })?;
        }
        for folder in &before.folders {
            bytes = bytes.saturating_add(self.deleted_bytes_of(*folder)?);
        }
        let mut deleted = self.deleted.lock();
        let is_current = deleted.changes == before.changes;
        if is_current {
            *deleted = DeletedFiles { bytes: Some(bytes), folders: Vec::new(), ..before };
        }
        Ok(is_current)
    }

    /// Returns the bytes that come back if a node is restored: 0 if it is not deleted.
    fn deleted_bytes_of(&self, id: NodeId) -> Result<u128> {
        match self.node_here(id)?.filter(|node| node.nlink == 0) {
            Some(node) => self.bytes_within(&node),
            None => Ok(0),
        }
    }

    /// Returns the bytes of a deleted file, or of the files in a deleted folder. A file that may also have a
    /// name elsewhere does not count.
    fn bytes_within(&self, top: &Node) -> Result<u128> {
        let mut bytes = bytes_of(top.head());
        let mut folders = Vec::from_iter(top.is_folder().then_some(top.id));
        while let Some(folder) = folders.pop() {
            self.each(&keys::entries(folder), |_, id| {
                stop::check()?;
                match self.node_here(keys::decode_id(id)?)? {
                    Some(node) if node.is_folder() => folders.push(node.id),
                    Some(node) if has_one_name(&node) => {
                        bytes = bytes.saturating_add(bytes_of(node.head()));
                    }
                    _ => {}
                }
                Ok(true)
            })?;
        }
        Ok(bytes)
    }

    /// Returns the node; `None` if it was deleted for good.
    fn node_here(&self, id: NodeId) -> Result<Option<Node>> {
        self.kv.get(&keys::node(id))?.map(|node| keys::decode(&node)).transpose()
    }
}
