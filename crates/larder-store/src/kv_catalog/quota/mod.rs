//! Project quotas, which limit the total size of a project's files, excluding deleted files.
//!
//! Deleted files stay in the history and in the totals, so their size must be subtracted. A folder
//! is deleted in one step without visiting its contents, which are summed lazily when a quota check
//! needs them. Until then, they count as if they still existed.

mod deletions;

use super::counts::{Totals, allocated_bytes_in};
use super::drafts::depth_in_tree;
use super::history::has_one_name;
use super::txn::Txn;
use super::{KvCatalog, keys};
use crate::catalog::{Commit, Committed, Expect, Op, SizeEstimate};
use crate::kv::Kv;
use larder_core::{Error, ErrorKind, Node, NodeId, Result, stop};

/// The maximum number of deleted folders waiting to be summed (8 KiB). Beyond this, all deleted
/// files are recounted.
const MAX_PENDING_FOLDERS: usize = 1024;
/// The number of attempts to count the deleted files without blocking commits, which may invalidate
/// the count by deleting or restoring files. A final attempt then blocks commits.
const MAX_COUNT_ATTEMPTS: usize = 3;
/// The maximum number of attempts to get an exact size while files are concurrently deleted and
/// restored.
const MAX_CHECK_ATTEMPTS: usize = 10;

/// The quota that a commit must stay within, from its `WithinQuota` precondition.
#[derive(Clone, Copy)]
pub(super) struct Quota {
    /// The maximum total size of the files after the commit, in bytes.
    max_bytes: u64,
    /// The bytes of deleted files that the commit restores.
    restored_bytes: u128,
    /// The value of `DeletedFiles::change_count` before `restored_bytes` was computed.
    change_count: u64,
}

/// How a commit changes the set of deleted files.
#[derive(Default)]
pub(super) struct Deletions {
    /// The total size of the files that the commit deletes individually.
    bytes: u128,
    /// The non-empty folders that the commit deletes.
    folders: Vec<NodeId>,
    /// The total size of the deleted files that the commit purges.
    purged_bytes: u128,
    /// True if the commit restores files or deletes hard-linked files, which requires a recount of
    /// all deleted files.
    needs_recount: bool,
}

/// The running tally of deleted files in the history.
#[derive(Clone, Default)]
pub(super) struct DeletedFiles {
    /// True once a quota has been used. From then on, every commit adds the files it deletes.
    is_tracking: bool,
    /// The total size of deleted files, excluding those in `folders`. `None` if a recount is
    /// needed.
    bytes: Option<u128>,
    /// Deleted folders whose contents have not been summed yet.
    folders: Vec<NodeId>,
    /// The number of commits that have deleted, restored or purged files.
    change_count: u64,
}

impl DeletedFiles {
    fn known_bytes(&self) -> u128 {
        self.bytes.unwrap_or_default()
    }

    fn is_counted(&self) -> bool {
        self.bytes.is_some() && self.folders.is_empty()
    }

    /// Checks the quota, if any, after a commit's last operation. `before` holds the totals before
    /// the first operation. Returns the value to pass to [`DeletedFiles::add`] after the commit, or
    /// `None` if the quota appears to be exceeded but deleted files must be recounted to be sure.
    ///
    /// # Errors
    /// `QuotaExceeded`, but only if the total size grows; index errors.
    pub(super) fn check(
        &self,
        txn: &Txn<'_>,
        before: &Totals,
        quota: Option<Quota>,
    ) -> Result<Option<Deletions>> {
        if !self.is_tracking {
            return Ok(Some(Deletions::default()));
        }

        let mut deletions = deletions::deletions(txn)?;
        if txn.committed.purged > 0 {
            deletions.purged_bytes = txn.totals.freed_since(before);
            deletions.needs_recount |= txn.purged_links;
        }

        let Some(Quota {
            max_bytes,
            restored_bytes,
            change_count,
        }) = quota
        else {
            return Ok(Some(deletions));
        };

        let deleted = self.known_bytes();
        let deleted_after = deleted
            .saturating_add(deletions.bytes)
            .saturating_sub(restored_bytes);
        let bytes = txn.totals.bytes_without(deleted_after);
        let has_grown = bytes > before.bytes_without(deleted);
        if bytes <= max_bytes || !has_grown {
            return Ok(Some(deletions));
        }

        // Another commit may have deleted or restored files since `quota` was computed.
        let is_restored_size_stale = restored_bytes > 0 && change_count != self.change_count;
        if !self.is_counted() || is_restored_size_stale {
            return Ok(None);
        }
        let message =
            format!("the files would take {bytes} bytes, but the quota is {max_bytes} bytes");
        Err(Error::new(ErrorKind::QuotaExceeded, message))
    }

    /// Adds the files that a commit has deleted.
    pub(super) fn add(&mut self, deletions: Deletions) {
        let Deletions {
            bytes,
            folders,
            purged_bytes,
            needs_recount,
        } = deletions;
        if bytes == 0 && folders.is_empty() && purged_bytes == 0 && !needs_recount {
            return;
        }
        self.change_count += 1;
        // The purged files may have been in a folder that has not been summed yet.
        let may_overlap = purged_bytes > 0 && !self.folders.is_empty();
        self.folders.extend(folders);

        let is_total_valid =
            !needs_recount && !may_overlap && self.folders.len() <= MAX_PENDING_FOLDERS;
        if is_total_valid && let Some(total) = &mut self.bytes {
            *total = total.saturating_add(bytes).saturating_sub(purged_bytes);
        } else {
            self.bytes = None;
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
            let deleted = self.deleted_files.lock();
            // Another commit may have restored files since they were counted.
            if deleted.is_counted() || attempts == MAX_CHECK_ATTEMPTS {
                return Ok(totals.bytes_without(deleted.known_bytes()));
            }
        }
    }

    /// Returns the size of all files, minus the deleted files counted so far.
    pub(super) fn current_estimate(&self) -> SizeEstimate {
        let totals = self.totals.lock();
        let deleted = self.deleted_files.lock();
        let used_bytes = totals.bytes_without(deleted.known_bytes());
        SizeEstimate {
            used_bytes,
            is_exact: deleted.is_counted(),
        }
    }

    /// Executes a commit within its quota, and returns the result with the position of its batch.
    /// If the size of deleted files turns out to be unknown, counts them and retries.
    ///
    /// # Errors
    /// `QuotaExceeded`; `Unavailable` if concurrent restores invalidate every attempt; any error
    /// from the operations.
    pub(super) fn run_within_quota(
        &self,
        commit: Commit,
        mut run: impl FnMut(Commit, Option<Quota>) -> Result<Option<(Committed, u64)>>,
    ) -> Result<(Committed, u64)> {
        let mut quota = self.expected_quota(&commit)?;
        // Run all attempts but the last on a clone. `run` returns `None` to ask for a recount,
        // which `expected_quota` performs.
        for _ in 1..MAX_CHECK_ATTEMPTS {
            if quota.is_none() {
                break;
            }
            if let Some(done) = run(commit.clone(), quota)? {
                return Ok(done);
            }
            quota = self.expected_quota(&commit)?;
        }

        // The last attempt needs no clone. Without a quota, it is the only attempt.
        let busy = || {
            Error::unavailable(
                "the quota cannot be checked while files are being restored: try again",
            )
        };
        run(commit, quota)?.ok_or_else(busy)
    }

    /// Returns the quota that `commit` must stay within, if any. Deleted files that have not been
    /// counted yet are counted first if the quota would otherwise reject the commit, or if the
    /// commit is a purge. Counting can be slow, so this runs before the commit takes its lock.
    fn expected_quota(&self, commit: &Commit) -> Result<Option<Quota>> {
        let is_purge = matches!(commit.ops[..], [Op::PurgeHistory { .. }]);
        if is_purge && !self.deleted_files.lock().folders.is_empty() {
            self.count_deleted()?;
        }

        let limits = commit
            .preconditions
            .iter()
            .filter_map(|expect| match expect {
                Expect::WithinQuota(max_bytes) => Some(*max_bytes),
                _ => None,
            });
        let Some(max_bytes) = limits.min() else {
            return Ok(None);
        };

        let mut deleted = self.deleted_files.lock();
        // From now on, each commit adds the files that it deletes to the tally.
        deleted.is_tracking = true;
        let change_count = deleted.change_count;
        drop(deleted);

        let mut new_bytes: u128 = 0;
        let mut restored_bytes: u128 = 0;
        for op in &commit.ops {
            new_bytes = new_bytes.saturating_add(op.content_bytes().into());
            if let Some(node) = op.restored_node() {
                restored_bytes = restored_bytes.saturating_add(self.restorable_bytes(node)?);
            }
        }

        let growth = new_bytes.saturating_add(restored_bytes);
        if growth > 0 {
            let totals = self.totals.lock();
            let bytes = totals.bytes_without(self.deleted_files.lock().known_bytes());
            drop(totals);
            if growth.saturating_add(bytes.into()) > u128::from(max_bytes) {
                self.count_deleted()?;
            }
        }

        Ok(Some(Quota {
            max_bytes,
            restored_bytes,
            change_count,
        }))
    }

    /// Counts the deleted files, unless their total size is already known.
    fn count_deleted(&self) -> Result<()> {
        let _counting = self.counting_deleted.lock();
        let totals = self.totals.lock();
        // Start tracking between two commits, which holding `totals` ensures. From now on, each
        // commit adds the files that it deletes to the tally.
        self.deleted_files.lock().is_tracking = true;
        drop(totals);
        for _ in 0..MAX_COUNT_ATTEMPTS {
            if self.try_count_deleted()? {
                return Ok(());
            }
        }

        // Holding `totals` blocks commits, so this attempt cannot be invalidated.
        let _totals = self.totals.lock();
        self.try_count_deleted().map(drop)
    }

    /// Makes one attempt to count the deleted files. Returns false if a commit deleted or restored
    /// files in the meantime.
    fn try_count_deleted(&self) -> Result<bool> {
        let before = self.deleted_files.lock().clone();
        let mut bytes = before.known_bytes();
        if before.bytes.is_none() {
            self.for_each_pair(keys::NODES, |_, value| {
                stop::check()?;
                let node: Node = keys::decode(value)?;
                if node.nlink == 0 {
                    bytes = bytes.saturating_add(self.subtree_bytes(&node)?);
                }
                Ok(())
            })?;
        }
        for folder in &before.folders {
            bytes = bytes.saturating_add(self.restorable_bytes(*folder)?);
        }

        let mut deleted = self.deleted_files.lock();
        let is_current = deleted.change_count == before.change_count;
        if is_current {
            *deleted = DeletedFiles {
                bytes: Some(bytes),
                folders: Vec::new(),
                ..before
            };
        }
        Ok(is_current)
    }

    /// Returns the number of bytes that restoring a node would add, or 0 if neither the node nor a
    /// folder above it is deleted.
    fn restorable_bytes(&self, id: NodeId) -> Result<u128> {
        let is_deleted = depth_in_tree(id, |id| self.find_node(id))?.is_none();
        match self.find_node(id)? {
            Some(node) if is_deleted => self.subtree_bytes(&node),
            _ => Ok(0),
        }
    }

    /// Returns the size of a deleted file, or of the files in a deleted folder. Files in the folder
    /// that may have a hard link elsewhere are not counted.
    fn subtree_bytes(&self, top: &Node) -> Result<u128> {
        let mut bytes = allocated_bytes_in(top.manifest_root());
        let mut folders = Vec::new();
        if top.is_folder() {
            folders.push(top.id);
        }
        while let Some(folder) = folders.pop() {
            self.for_each_pair(&keys::entries(folder), |_, id| {
                stop::check()?;
                match self.find_node(keys::decode_id(id)?)? {
                    Some(node) if node.is_folder() => folders.push(node.id),
                    Some(node) if has_one_name(&node) => {
                        bytes = bytes.saturating_add(allocated_bytes_in(node.manifest_root()));
                    }
                    _ => {}
                }
                Ok(())
            })?;
        }
        Ok(bytes)
    }

    /// Returns the node, or `None` if it has been purged.
    fn find_node(&self, id: NodeId) -> Result<Option<Node>> {
        self.kv
            .get(&keys::node(id))?
            .map(|node| keys::decode(&node))
            .transpose()
    }
}
