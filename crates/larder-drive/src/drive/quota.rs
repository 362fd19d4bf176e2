//! The quota of a project: the space that it leaves, and the check of changes that would exceed it.
//!
//! Only files that exist count. Deleted files and earlier versions do not, so that a user who deletes files
//! can write at once. To leave them out, the catalog may have to read all files. Only writes wait for that,
//! and only if the quota would refuse them otherwise.

mod unfinished;

pub use unfinished::UploadSpace;

use super::file_counter::FileCounter;
use crate::DriveParts;
use larder_core::{Error, ErrorKind, Result};
use larder_protocol::QuotaSpace;
use larder_store::catalog::{Counts, KnownSize};
use larder_store::{Catalog, ChunkStore, Commit, Committed, Expect, Op};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use unfinished::UnfinishedUploads;

/// The quota of a project without a limit.
pub const NO_QUOTA: u64 = u64::MAX;
/// Available bytes that an empty store in memory reports.
const MEMORY_BYTES: u64 = 1 << 40;

/// Used and available space of a drive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Allocated bytes of all files. Holes do not count, nor do deleted files where there is a quota.
    pub used_bytes: u64,
    /// Approximate bytes that can still be stored, without the store's own reserve, and within the quota.
    /// Source: statvfs(3) f_bavail, RFC 4331 § 3.
    pub available_bytes: u64,
    /// Number of nodes: files, folders, symlinks and special files, also deleted ones that the history still
    /// has.
    pub nodes: u64,
}

/// What files would have beyond a quota.
#[derive(Debug)]
pub struct QuotaExcess {
    /// At least 1.
    pub bytes: u64,
    /// `QuotaExceeded`. It says only what all members may know.
    pub refusal: Error,
}

/// Who sees the space of a project. This decides which quotas the numbers include.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeenBy {
    /// Members. They see the space that the project's own quota leaves.
    Member,
    /// The user who pays for the project, and admins. They also see the space that the [`SharedQuota`]
    /// leaves, which depends on other projects.
    Payer,
}

/// A quota that a project shares with others.
pub trait SharedQuota: Send + Sync {
    /// Returns true if there may be a limit. Reads a few records at most, so it may run anywhere.
    fn may_limit(&self) -> bool {
        true
    }

    /// Returns a number of bytes that the files of this project may have in any case, or [`NO_QUOTA`]. Counts
    /// no files.
    fn bytes_at_least(&self) -> Result<u64>;

    /// Returns the most bytes that the files of this project may have, or [`NO_QUOTA`]. If the files of the
    /// other projects have to be counted, this can take minutes.
    fn bytes(&self) -> Result<u64>;
}

/// The space of a project, and its limits.
pub struct Quota {
    catalog: Arc<dyn Catalog>,
    chunks: Arc<dyn ChunkStore>,
    own_bytes: AtomicU64,
    shared: Option<Arc<dyn SharedQuota>>,
    /// `None` on a device, which has no quota.
    file_counter: Option<Arc<FileCounter>>,
    /// The space of the server's project that this drive mirrors, if there is a quota.
    server_space: Mutex<Option<QuotaSpace>>,
    unfinished: UnfinishedUploads,
}

impl Quota {
    pub(super) fn new(
        parts: &DriveParts,
        shared: Option<Arc<dyn SharedQuota>>,
        file_counter: Option<Arc<FileCounter>>,
    ) -> Self {
        Self {
            catalog: parts.catalog.clone(),
            chunks: parts.chunks.clone(),
            own_bytes: AtomicU64::new(NO_QUOTA),
            shared,
            file_counter,
            server_space: Mutex::default(),
            unfinished: UnfinishedUploads::default(),
        }
    }

    /// Returns the most bytes that the files may have because of the project's own quota, or [`NO_QUOTA`].
    pub fn own_bytes(&self) -> u64 {
        self.own_bytes.load(Ordering::Relaxed)
    }

    /// Sets the project's own quota for all later commits.
    pub fn set(&self, bytes: u64) {
        self.own_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns true if there may be a quota. [`Quota::check_room`] may then take time.
    pub fn may_limit(&self) -> bool {
        self.own_bytes() != NO_QUOTA || self.shared.as_ref().is_some_and(|shared| shared.may_limit())
    }

    /// Returns true if [`Usage::used_bytes`] includes deleted files that the history still has. To leave them
    /// out, all files have to be counted, which only a quota is worth.
    pub fn counts_deleted(&self) -> bool {
        self.server_space.lock().is_none() && !self.may_limit()
    }

    /// Returns the most bytes that the files may have, or [`NO_QUOTA`]. This can take minutes: see
    /// [`SharedQuota::bytes`].
    pub fn size_limit(&self) -> Result<u64> {
        let shared = self.shared.as_ref().map_or(Ok(NO_QUOTA), |shared| shared.bytes())?;
        Ok(shared.min(self.own_bytes()))
    }

    /// Returns a size limit without counting files. For [`SeenBy::Payer`], it is at most
    /// [`Quota::size_limit`]. Members get only the project's own quota.
    fn size_limit_at_least(&self, seen_by: SeenBy) -> Result<u64> {
        let shared = self.shared.as_ref().filter(|_| seen_by == SeenBy::Payer);
        let shared = shared.map_or(Ok(NO_QUOTA), |shared| shared.bytes_at_least())?;
        Ok(shared.min(self.own_bytes()))
    }

    /// Returns the bytes of all files at once. Deleted ones are among them until they are counted, which this
    /// begins in the background.
    pub fn known_bytes(&self) -> Result<u64> {
        let KnownSize { used_bytes, is_exact } = self.catalog.known_size()?;
        if let Some(file_counter) = self.file_counter.as_ref().filter(|_| !is_exact) {
            file_counter.plan(&self.catalog);
        }
        Ok(used_bytes)
    }

    /// Sets the space of the server's project that this drive mirrors; `None` without a quota.
    pub fn set_server_space(&self, space: Option<QuotaSpace>) {
        *self.server_space.lock() = space;
    }

    /// Returns the space within the quotas that `seen_by` may see, or `None` without such a quota. On a
    /// device, these are the numbers from the server. Deleted files count as used until the background count
    /// has finished: see [`Quota::known_bytes`].
    pub fn space(&self, seen_by: SeenBy) -> Result<Option<QuotaSpace>> {
        if let Some(space) = *self.server_space.lock() {
            return Ok(Some(space));
        }
        let limit = self.size_limit_at_least(seen_by)?;
        if limit == NO_QUOTA {
            return Ok(None);
        }
        let used_bytes = self.known_bytes()?;
        Ok(Some(QuotaSpace { used_bytes, available_bytes: limit.saturating_sub(used_bytes) }))
    }

    /// Returns the used and available space, as all members may see it.
    pub fn usage(&self) -> Result<Usage> {
        self.usage_seen_by(SeenBy::Member)
    }

    /// Returns the used and available space. A quota leaves no more than the disk does: see
    /// [`Quota::space`].
    pub fn usage_seen_by(&self, seen_by: SeenBy) -> Result<Usage> {
        let Counts { nodes, allocated_bytes } = self.catalog.counts()?;
        let free_bytes = self.free_bytes()?;
        let (used_bytes, available_bytes) = match self.space(seen_by)? {
            Some(space) => (space.used_bytes, space.available_bytes.min(free_bytes)),
            // The size of the project is the same for all who see it.
            None if self.may_limit() => (self.known_bytes()?, free_bytes),
            None => (allocated_bytes, free_bytes),
        };
        Ok(Usage { used_bytes, available_bytes, nodes })
    }

    /// Checks that the catalog and the disk answer.
    pub fn probe(&self) -> Result<()> {
        // Waits for the lock of commits.
        self.catalog.counts()?;
        self.chunks.available_bytes().map(drop)
    }

    /// Returns the approximate number of bytes of content that still fit on the disk, regardless of the
    /// quota.
    pub fn free_bytes(&self) -> Result<u64> {
        match self.chunks.available_bytes()? {
            Some(available_bytes) => Ok(available_bytes),
            None => Ok(MEMORY_BYTES.saturating_sub(self.catalog.counts()?.allocated_bytes)),
        }
    }

    /// Checks that the quota lets the files grow by `len` bytes. Callers ask before they receive content.
    /// Commits check it again, because others may have written meanwhile.
    ///
    /// # Errors
    /// `QuotaExceeded`; errors of the store.
    pub fn check_room(&self, len: u64) -> Result<()> {
        self.excess(len)?.map_or(Ok(()), |excess| Err(excess.refusal))
    }

    /// Returns what the files would have beyond the quota if they grew by `len` bytes; `None` if they may.
    pub fn excess(&self, len: u64) -> Result<Option<QuotaExcess>> {
        if len == 0 || !self.may_limit() {
            return Ok(None);
        }
        let limit = self.limit_for(len)?;
        if self.catalog.known_size()?.used_bytes.saturating_add(len) <= limit {
            return Ok(None);
        }
        let bytes = self.catalog.used_bytes()?.saturating_add(len);
        if bytes <= limit {
            return Ok(None);
        }
        let what = format!("the files would have {bytes} bytes: the quota is {limit} bytes");
        let refusal = self.without_shared_limit(limit, Error::new(ErrorKind::QuotaExceeded, what));
        Ok(Some(QuotaExcess { bytes: bytes - limit, refusal }))
    }

    /// Checks that a file with a chunk of `len` bytes can be within the quota, if it replaces others. More is
    /// not known about a chunk that comes before the commit that refers to it.
    ///
    /// # Errors
    /// `QuotaExceeded`; errors of the store.
    pub fn check_chunk(&self, len: u64) -> Result<()> {
        if len == 0 || !self.may_limit() || len <= self.size_limit_at_least(SeenBy::Payer)? {
            return Ok(());
        }
        if len <= self.catalog.known_size()?.used_bytes {
            return Ok(());
        }
        let limit = self.size_limit()?;
        if len <= limit {
            return Ok(());
        }
        let what = format!("a chunk has {len} bytes: the quota is {limit} bytes");
        Err(self.without_shared_limit(limit, Error::new(ErrorKind::QuotaExceeded, what)))
    }

    /// Carries out a commit. If it exceeds a shared quota, the error reveals nothing about other projects.
    pub(super) fn commit_within(&self, catalog: &dyn Catalog, commit: Commit) -> Result<Committed> {
        let limit = commit.expect.iter().find_map(|expect| match expect {
            Expect::Fits(limit) => Some(*limit),
            _ => None,
        });
        catalog.commit(commit).map_err(|error| match limit {
            Some(limit) if error.is_over_quota() => self.without_shared_limit(limit, error),
            _ => error,
        })
    }

    /// Removes the numbers from an error about `limit`, unless that is the project's own quota. The numbers
    /// of a shared quota would reveal how much the payer has in other projects.
    fn without_shared_limit(&self, limit: u64, error: Error) -> Error {
        if limit == self.own_bytes() {
            return error;
        }
        let what = "the space of the owner who pays for this project is used up";
        Error::new(ErrorKind::QuotaExceeded, what)
    }

    /// Returns the precondition of a commit of `ops` about the quota. This may take minutes, so callers hold
    /// no lock.
    pub(super) fn expected_size(&self, ops: &[Op]) -> Result<Option<Expect>> {
        if !self.may_limit() {
            return Ok(None);
        }
        let mut growth_bytes = ops.iter().map(Op::content_bytes).fold(0, u64::saturating_add);
        if ops.iter().any(|op| op.restored().is_some()) {
            // At most all that is deleted.
            let known_bytes = self.catalog.known_size()?.used_bytes;
            let deleted_bytes = self.catalog.counts()?.allocated_bytes.saturating_sub(known_bytes);
            growth_bytes = growth_bytes.saturating_add(deleted_bytes);
        }
        let limit = if growth_bytes > 0 { self.limit_for(growth_bytes)? } else { NO_QUOTA };
        Ok((limit != NO_QUOTA).then_some(Expect::Fits(limit)))
    }

    /// Returns the limit for files that grow by up to `growth_bytes`. If they fit in any case, that is the
    /// project's own quota. Otherwise, all files that matter are counted here, because a commit that does it
    /// would block others.
    fn limit_for(&self, growth_bytes: u64) -> Result<u64> {
        let at_least = self.size_limit_at_least(SeenBy::Payer)?;
        if at_least == NO_QUOTA
            || self.catalog.known_size()?.used_bytes.saturating_add(growth_bytes) <= at_least
        {
            return Ok(self.own_bytes());
        }
        self.catalog.used_bytes()?;
        self.size_limit()
    }
}
