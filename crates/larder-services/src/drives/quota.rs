//! Quotas: how many bytes the files of a project may have.
//!
//! The drive of a project enforces the project's own quota. The quota of the payer is shared by all projects
//! for which this user pays: a drive asks here for the remaining bytes. Deleted files do not count, so
//! deleting files frees quota at once.
//!
//! See `docs/decisions/0177-quotas-count-present-files.md`.

use super::Drives;
use crate::records::{Project, Versioned, unknown_project};
use larder_core::{ProjectNumber, Result};
use larder_drive::{Drive, NO_QUOTA, SharedQuota};
use larder_store::catalog::RecordRange;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long the cached size of the payer's other projects is valid.
const RENEWAL: Duration = Duration::from_secs(1);

/// The quota of the user who pays for a project, as the drive of the project sees it.
pub(super) struct PayerQuota {
    pub(super) drives: Weak<Drives>,
    pub(super) project: ProjectNumber,
}

impl SharedQuota for PayerQuota {
    fn may_limit(&self) -> bool {
        let is_limited = |share: Arc<QuotaShare>| share.quota_bytes != NO_QUOTA;
        self.drives.upgrade().is_some_and(|drives| drives.share_of(self.project).map_or(true, is_limited))
    }

    fn bytes_at_least(&self) -> Result<u64> {
        self.drives.upgrade().map_or(Ok(NO_QUOTA), |drives| drives.left_at_least(self.project))
    }

    fn bytes(&self) -> Result<u64> {
        self.drives.upgrade().map_or(Ok(NO_QUOTA), |drives| drives.left_for(self.project))
    }
}

/// The payer's quota, and the other projects that share it.
pub(super) struct QuotaShare {
    /// The quota of the payer, or [`NO_QUOTA`].
    quota_bytes: u64,
    /// The other projects that the payer pays for.
    others: Vec<ProjectNumber>,
    /// The last estimate of the remaining bytes, and the uptime at which it was made.
    known_left: Mutex<Option<(Duration, u64)>>,
}

impl QuotaShare {
    /// Returns the remaining bytes if the other projects have these sizes.
    fn left(&self, size: impl Fn(ProjectNumber) -> u64) -> u64 {
        self.others.iter().fold(self.quota_bytes, |left, other| left.saturating_sub(size(*other)))
    }
}

impl Drives {
    /// Returns the bytes of the files in the projects that `user` pays for, as all doors show them, or
    /// 2^64 - 1 if there are more. Deleted projects do not count.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn used_by(&self, user: &str) -> Result<u64> {
        let sizes = self.paid_by(user)?.into_iter().map(|project| self.shown_size(project));
        Ok(sizes.fold(0, u64::saturating_add))
    }

    /// Returns the bytes of the files in a project, as all doors show them.
    pub(crate) fn shown_size(&self, number: ProjectNumber) -> u64 {
        self.size(number, |drive| Ok(drive.quota().usage()?.used_bytes))
    }

    /// Returns the bytes of the files in a project, without deleted ones. This can take minutes.
    fn used_in(&self, number: ProjectNumber) -> u64 {
        self.size(number, |drive| drive.catalog().used_bytes())
    }

    /// Returns the size of a project. One that cannot be read counts as empty, so that it does not block the
    /// payer's other projects.
    fn size(&self, number: ProjectNumber, read: impl Fn(&Drive) -> Result<u64>) -> u64 {
        let size = self.open(number).and_then(|drive| read(&drive));
        size.unwrap_or_else(|error| {
            tracing::debug!(%error, project = %number, "size of a project unknown");
            0
        })
    }

    /// Returns true if `user`, who has this quota, can also pay for `project`. This can take minutes.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn can_pay(&self, user: &str, quota_bytes: u64, project: ProjectNumber) -> Result<bool> {
        let mut projects = self.paid_by(user)?;
        projects.push(project);
        let used_bytes =
            projects.into_iter().map(|project| self.used_in(project)).fold(0, u64::saturating_add);
        Ok(used_bytes <= quota_bytes)
    }

    /// Returns an estimate of the payer's remaining quota. Deleted files in the other projects may count, and
    /// files written there within the last second may be missing.
    fn left_at_least(&self, number: ProjectNumber) -> Result<u64> {
        let share = self.share_of(number)?;
        if share.quota_bytes == NO_QUOTA {
            return Ok(NO_QUOTA);
        }
        let now = self.clock.monotonic();
        let known = *share.known_left.lock();
        if let Some((at, bytes)) = known
            && now.saturating_sub(at) < RENEWAL
        {
            return Ok(bytes);
        }
        let bytes = share.left(|other| self.size(other, |drive| drive.quota().known_bytes()));
        *share.known_left.lock() = Some((now, bytes));
        Ok(bytes)
    }

    /// Returns the payer's remaining quota for a project. This can take minutes.
    fn left_for(&self, number: ProjectNumber) -> Result<u64> {
        let share = self.share_of(number)?;
        if share.quota_bytes == NO_QUOTA {
            return Ok(NO_QUOTA);
        }
        Ok(share.left(|other| self.used_in(other)))
    }

    fn share_of(&self, number: ProjectNumber) -> Result<Arc<QuotaShare>> {
        let version = self.records.access_version();
        let found = self.quota_shares.find(&number, version, |number| self.read_share(*number))?;
        found.ok_or_else(unknown_project)
    }

    fn read_share(&self, number: ProjectNumber) -> Result<Option<Arc<QuotaShare>>> {
        let found: Option<Versioned<Project>> = self.records.find(&Project::key_of(number))?;
        let Some(Versioned { record: Project { payer, .. }, .. }) = found else { return Ok(None) };
        let mut share =
            QuotaShare { quota_bytes: NO_QUOTA, others: Vec::new(), known_left: Mutex::default() };
        if let Some(payer) = payer
            && let Some(quota_bytes) = self.records.account(&payer)?.and_then(|kept| kept.record.quota_bytes)
        {
            share.quota_bytes = quota_bytes;
            share.others = self.paid_by(&payer)?;
            share.others.retain(|other| *other != number);
        }
        Ok(Some(Arc::new(share)))
    }

    /// Returns the projects that `user` pays for, without deleted ones.
    fn paid_by(&self, user: &str) -> Result<Vec<ProjectNumber>> {
        let range = RecordRange::Is(user.as_bytes().to_vec());
        let paid: Vec<Versioned<Project>> = self.records.all(Some(Project::BY_PAYER), &range)?;
        let active = paid.into_iter().filter(|kept| kept.record.purge_at.is_none());
        Ok(active.map(|kept| kept.record.number).collect())
    }
}
