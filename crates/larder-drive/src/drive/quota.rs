//! Project quotas: reports the remaining space and rejects changes that would exceed it.
//!
//! Only live files count. Deleted files and old versions do not, so deleting files frees up quota
//! immediately. Excluding them may require a scan of all files. Only writes wait for that scan, and
//! only if they would otherwise be rejected.

mod mirrored;
mod reservations;

pub(crate) use mirrored::OpenFileGrowth;
pub use reservations::UploadReservation;

use super::file_counter::FileCounter;
use crate::{Clock, DriveDeps};
use larder_core::{Error, ErrorKind, ErrorParams, Result};
use larder_device_proto::QuotaSpace;
use larder_store::catalog::{Counts, SizeEstimate};
use larder_store::{Catalog, ChunkStore, Commit, Committed, Expect, Op};
use mirrored::MirroredQuota;
use reservations::UnfinishedUploads;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The quota value that means unlimited.
pub const NO_QUOTA: u64 = u64::MAX;
/// The capacity that an in-memory store reports, in bytes.
const MEMORY_STORE_CAPACITY: u64 = 1 << 40;

/// Used and available space of a drive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Allocated bytes of all files. Excludes holes, and also excludes deleted files if there is a
    /// quota.
    pub used_bytes: u64,
    /// Approximate number of bytes that can still be stored within the quota, excluding the store's
    /// own reserve. See `f_bavail` in statvfs(3), and RFC 4331 § 3.
    pub available_bytes: u64,
    /// Number of files, folders, symlinks and special files, including deleted nodes that are still
    /// in the history.
    pub nodes: u64,
}

/// Describes by how much a change would exceed the quota.
#[derive(Debug)]
pub struct QuotaExcess {
    /// Bytes over the quota. At least 1.
    pub bytes: u64,
    /// The `QuotaExceeded` error, with a message that is safe to show to any member.
    pub rejection: Error,
}

/// The audience of a usage report, which determines the quotas that the numbers reflect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Project members, who see only the effect of the project's own quota.
    Member,
    /// The payer, whose quota the project's files count against, and admins. They also see the
    /// effect of the [`SharedQuota`], which depends on other projects.
    Payer,
}

/// The quotas that a change has to stay within.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum QuotaScope {
    /// The project's own quota, and the [`SharedQuota`].
    All,
    /// Only the project's own quota.
    Own,
}

/// A quota shared between several projects.
pub trait SharedQuota: Send + Sync {
    /// Returns true if a limit may apply. Reads at most a few records, so it is cheap enough to
    /// call anywhere.
    fn may_limit(&self) -> bool {
        true
    }

    /// Checks that the project has been granted any storage. Reads at most a few records.
    ///
    /// # Errors
    /// `QuotaExceeded` if the shared quota is 0.
    fn require_storage(&self) -> Result<()> {
        Ok(())
    }

    /// Returns a lower bound for this project's size limit, or [`NO_QUOTA`]. Does not scan files.
    fn limit_lower_bound(&self) -> Result<u64>;

    /// Returns this project's size limit in bytes, or [`NO_QUOTA`]. Can take minutes if the files
    /// of other projects have to be counted.
    fn limit(&self) -> Result<u64>;
}

/// Tracks how much space a project uses, and enforces its limits.
pub struct Quota {
    catalog: Arc<dyn Catalog>,
    chunks: Arc<dyn ChunkStore>,
    clock: Clock,
    own_limit: AtomicU64,
    shared: Option<Arc<dyn SharedQuota>>,
    /// `None` on a device, which has no quota of its own.
    file_counter: Option<Arc<FileCounter>>,
    mirrored: MirroredQuota,
    unfinished: UnfinishedUploads,
}

impl Quota {
    pub(super) fn new(
        deps: &DriveDeps,
        shared: Option<Arc<dyn SharedQuota>>,
        file_counter: Option<Arc<FileCounter>>,
    ) -> Self {
        Self {
            catalog: deps.catalog.clone(),
            chunks: deps.chunks.clone(),
            clock: deps.clock.clone(),
            own_limit: AtomicU64::new(NO_QUOTA),
            shared,
            file_counter,
            mirrored: MirroredQuota::default(),
            unfinished: UnfinishedUploads::default(),
        }
    }

    /// Returns the project's own quota in bytes, or [`NO_QUOTA`].
    pub fn own_limit(&self) -> u64 {
        self.own_limit.load(Ordering::Relaxed)
    }

    /// Sets the project's own quota for all later commits.
    pub fn set_limit(&self, bytes: u64) {
        self.own_limit.store(bytes, Ordering::Relaxed);
    }

    /// Returns true if a quota may apply, in which case [`Quota::check_room`] can be slow.
    pub fn may_limit(&self) -> bool {
        self.own_limit() != NO_QUOTA
            || self
                .shared
                .as_ref()
                .is_some_and(|shared| shared.may_limit())
    }

    /// Returns true if [`Usage::used_bytes`] includes deleted files that are still in the history.
    /// Excluding them requires a full scan, which is only worthwhile if there is a quota.
    pub fn counts_deleted(&self) -> bool {
        !self.is_mirrored() && !self.may_limit()
    }

    /// Returns the effective size limit in bytes, or [`NO_QUOTA`]. Can take minutes (see
    /// [`SharedQuota::limit`]).
    pub fn size_limit(&self) -> Result<u64> {
        let shared = match &self.shared {
            Some(shared) => shared.limit()?,
            None => NO_QUOTA,
        };
        Ok(shared.min(self.own_limit()))
    }

    /// Returns a size limit without counting files. For [`Audience::Payer`], the result is a lower
    /// bound for [`Quota::size_limit`]. Members get only the project's own quota.
    fn size_limit_lower_bound(&self, audience: Audience) -> Result<u64> {
        let shared_limit = match &self.shared {
            Some(shared) if audience == Audience::Payer => shared.limit_lower_bound()?,
            _ => NO_QUOTA,
        };
        Ok(shared_limit.min(self.own_limit()))
    }

    /// Returns the total size of all files without blocking. If the total may still include deleted
    /// files, schedules a background count to exclude them.
    pub fn estimated_used_bytes(&self) -> Result<u64> {
        let SizeEstimate {
            used_bytes,
            is_exact,
        } = self.catalog.estimate_size()?;
        if !is_exact && let Some(file_counter) = &self.file_counter {
            file_counter.schedule(&self.catalog);
        }
        Ok(used_bytes)
    }

    /// Returns the used and available space under the quotas that `audience` may see, or `None` if
    /// no such quota applies. On a device, the numbers include unsent changes. Deleted files
    /// count as used until the background count has finished: see [`Quota::estimated_used_bytes`].
    pub fn space(&self, audience: Audience) -> Result<Option<QuotaSpace>> {
        if let Some(space) = self.expected_space()? {
            return Ok(Some(space));
        }
        let limit = self.size_limit_lower_bound(audience)?;
        if limit == NO_QUOTA {
            return Ok(None);
        }
        let used_bytes = self.estimated_used_bytes()?;
        Ok(Some(QuotaSpace {
            used_bytes,
            available_bytes: limit.saturating_sub(used_bytes),
        }))
    }

    /// Returns the used and available space as shown to project members.
    pub fn usage(&self) -> Result<Usage> {
        self.usage_for(Audience::Member)
    }

    /// Returns the used and available space as shown to `audience`. The available quota (see
    /// [`Quota::space`]) is capped at the free space of the server. Until a device has reached its
    /// server, the device's own disk counts instead.
    pub fn usage_for(&self, audience: Audience) -> Result<Usage> {
        let Counts {
            nodes,
            allocated_bytes,
        } = self.catalog.counts()?;
        // File managers refuse to copy more than this, although uploads would keep making room.
        let server_free_bytes = *self.mirrored.server_free_bytes.lock();
        let free_bytes = match server_free_bytes {
            Some(bytes) => bytes,
            None => self.free_bytes()?,
        };
        let (used_bytes, available_bytes) = match self.space(audience)? {
            Some(space) => (space.used_bytes, space.available_bytes.min(free_bytes)),
            // A shared quota may apply that this audience does not see. Exclude deleted files here
            // too, so that every audience gets the same project size.
            None if self.may_limit() => (self.estimated_used_bytes()?, free_bytes),
            None => (allocated_bytes, free_bytes),
        };
        Ok(Usage {
            used_bytes,
            available_bytes,
            nodes,
        })
    }

    /// Checks that the catalog and the disk are responsive.
    pub fn probe(&self) -> Result<()> {
        // This waits for the commit lock.
        self.catalog.counts()?;
        self.chunks.available_bytes().map(drop)
    }

    /// Like [`Quota::probe`], but also fails if the store rejects writes after an error of its disk.
    pub fn probe_for_writes(&self) -> Result<()> {
        self.probe()?;
        self.chunks.check_writable()
    }

    /// Returns the approximate number of bytes of content that still fit on the disk, regardless of
    /// the quota.
    pub fn free_bytes(&self) -> Result<u64> {
        match self.chunks.available_bytes()? {
            Some(available_bytes) => Ok(available_bytes),
            None => {
                Ok(MEMORY_STORE_CAPACITY.saturating_sub(self.catalog.counts()?.allocated_bytes))
            }
        }
    }

    /// Checks that the quota has room for `len` more bytes. Call this before receiving content. The
    /// commit checks again, because others may have written in the meantime.
    ///
    /// # Errors
    /// `QuotaExceeded`; store errors.
    pub fn check_room(&self, len: u64) -> Result<()> {
        match self.excess(len)? {
            Some(excess) => Err(excess.rejection),
            None => Ok(()),
        }
    }

    /// Returns by how much `len` more bytes would exceed the quota, or `None` if they fit.
    pub fn excess(&self, len: u64) -> Result<Option<QuotaExcess>> {
        self.excess_in(QuotaScope::All, len)
    }

    pub(super) fn excess_in(&self, scope: QuotaScope, len: u64) -> Result<Option<QuotaExcess>> {
        if len == 0 || !self.may_limit() {
            return Ok(None);
        }
        let limit = self.limit_for(scope, len)?;
        // The estimate is a cheap upper bound, whereas the exact size may need a scan.
        if self.catalog.estimate_size()?.used_bytes.saturating_add(len) <= limit {
            return Ok(None);
        }
        let bytes = self.catalog.used_bytes()?.saturating_add(len);
        if bytes <= limit {
            return Ok(None);
        }
        let message =
            format!("the files would take up {bytes} bytes, but the quota is {limit} bytes");
        let rejection =
            self.redact_shared_limit(limit, Error::new(ErrorKind::QuotaExceeded, message));
        Ok(Some(QuotaExcess {
            bytes: bytes - limit,
            rejection,
        }))
    }

    /// Checks that a chunk of `len` bytes could fit in the quota if its file replaced other files.
    /// No stricter check is possible, because chunks arrive before the commit that references them.
    ///
    /// # Errors
    /// `QuotaExceeded`; store errors.
    pub fn check_chunk(&self, len: u64) -> Result<()> {
        if len == 0 || !self.may_limit() || len <= self.size_limit_lower_bound(Audience::Payer)? {
            return Ok(());
        }
        // Even a project that is over its quota may replace files, as long as it does not grow.
        if len <= self.catalog.estimate_size()?.used_bytes {
            return Ok(());
        }
        let limit = self.size_limit()?;
        if len <= limit {
            return Ok(());
        }
        let message = format!("the chunk is {len} bytes, but the quota is {limit} bytes");
        Err(self.redact_shared_limit(limit, Error::new(ErrorKind::QuotaExceeded, message)))
    }

    /// Applies a commit. If it exceeds a shared quota, the error reveals nothing about other
    /// projects.
    pub(super) fn commit_within_quota(
        &self,
        catalog: &dyn Catalog,
        commit: Commit,
    ) -> Result<Committed> {
        let limit = commit.preconditions.iter().find_map(|expect| match expect {
            Expect::WithinQuota(limit) => Some(*limit),
            _ => None,
        });
        catalog.commit(commit).map_err(|error| match limit {
            Some(limit) if error.is_over_quota() => self.redact_shared_limit(limit, error),
            _ => error,
        })
    }

    /// Removes the numbers from an error about `limit`, unless that is the project's own quota. The
    /// numbers of a shared quota would reveal how much the payer has in other projects.
    fn redact_shared_limit(&self, limit: u64, error: Error) -> Error {
        if limit == self.own_limit() {
            return error.with_params(ErrorParams::max(limit));
        }
        if let Err(no_storage) = self.require_storage() {
            return no_storage;
        }
        let message = "the owner who pays for this project is out of space";
        Error::new(ErrorKind::QuotaExceeded, message)
    }

    fn require_storage(&self) -> Result<()> {
        match &self.shared {
            Some(shared) => shared.require_storage(),
            None => Ok(()),
        }
    }

    /// Returns the quota precondition for committing `ops`. Can take minutes, so callers must not
    /// hold locks.
    pub(super) fn size_precondition(
        &self,
        scope: QuotaScope,
        ops: &[Op],
    ) -> Result<Option<Expect>> {
        if !self.may_limit() {
            return Ok(None);
        }

        // A project that was granted no storage may not even create folders or empty files. They
        // count as zero bytes, but still take up disk space.
        if ops.iter().any(|op| matches!(op, Op::Create { .. })) {
            self.require_storage()?;
        }

        let mut growth_bytes = ops
            .iter()
            .map(Op::content_bytes)
            .fold(0, u64::saturating_add);
        if ops.iter().any(|op| op.restored_node().is_some()) {
            // A restore can bring back at most everything that is deleted.
            let estimated_used_bytes = self.catalog.estimate_size()?.used_bytes;
            let deleted_bytes = self
                .catalog
                .counts()?
                .allocated_bytes
                .saturating_sub(estimated_used_bytes);
            growth_bytes = growth_bytes.saturating_add(deleted_bytes);
        }

        if growth_bytes == 0 {
            return Ok(None);
        }
        let limit = self.limit_for(scope, growth_bytes)?;
        Ok((limit != NO_QUOTA).then_some(Expect::WithinQuota(limit)))
    }

    /// Returns the limit to enforce for a growth of up to `growth_bytes`. If the growth certainly
    /// fits, this is the project's own quota. Otherwise the relevant files are counted now, because
    /// counting during the commit would block other commits.
    fn limit_for(&self, scope: QuotaScope, growth_bytes: u64) -> Result<u64> {
        if scope == QuotaScope::Own {
            return Ok(self.own_limit());
        }
        let lower_bound = self.size_limit_lower_bound(Audience::Payer)?;
        if lower_bound == NO_QUOTA {
            return Ok(self.own_limit());
        }
        let estimated_bytes = self.catalog.estimate_size()?.used_bytes;
        if estimated_bytes.saturating_add(growth_bytes) <= lower_bound {
            return Ok(self.own_limit());
        }

        // Count this project's files. The catalog caches the result, which the commit then uses.
        self.catalog.used_bytes()?;
        self.size_limit()
    }
}
