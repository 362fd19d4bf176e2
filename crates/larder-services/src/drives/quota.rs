//! Storage quotas.
//!
//! Each drive enforces its project's own quota. The payer's quota is shared by all projects that
//! the user pays for, so drives query this module for the remaining bytes. Deleted files do not
//! count, so deleting files frees quota immediately.
//!
//! See `docs/decisions/0177-quotas-count-current-files.md`.

use super::Drives;
use crate::records::{ProjectRecord, Versioned, unknown_project};
use larder_core::{Error, ErrorKind, ErrorParams, ProjectNumber, Result};
use larder_drive::{Drive, NO_QUOTA, SharedQuota};
use larder_store::catalog::RecordRange;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long a cached estimate of the payer's remaining quota is valid.
const ESTIMATE_TTL: Duration = Duration::from_secs(1);

/// The quota of the user who pays for a project, as the drive of the project sees it.
pub(super) struct PayerQuota {
    pub(super) drives: Weak<Drives>,
    pub(super) project: ProjectNumber,
}

impl SharedQuota for PayerQuota {
    fn may_limit(&self) -> bool {
        let Some(drives) = self.drives.upgrade() else {
            return false;
        };
        match drives.quota_share(self.project) {
            Ok(share) => share.quota_bytes != NO_QUOTA,
            // A quota that cannot be read may still exist.
            Err(_) => true,
        }
    }

    fn require_storage(&self) -> Result<()> {
        match self.drives.upgrade() {
            Some(drives) => drives.require_storage(self.project),
            None => Ok(()),
        }
    }

    fn limit_lower_bound(&self) -> Result<u64> {
        match self.drives.upgrade() {
            Some(drives) => drives.estimate_remaining(self.project),
            None => Ok(NO_QUOTA),
        }
    }

    fn limit(&self) -> Result<u64> {
        match self.drives.upgrade() {
            Some(drives) => drives.exact_remaining(self.project),
            None => Ok(NO_QUOTA),
        }
    }
}

/// The payer's quota, and the other projects that share it.
pub(super) struct QuotaShare {
    /// The quota of the payer, or [`NO_QUOTA`].
    quota_bytes: u64,
    /// The other projects that the payer pays for.
    other_projects: Vec<ProjectNumber>,
    /// The last estimate of the remaining bytes, and the uptime at which it was made.
    cached_remaining: Mutex<Option<(Duration, u64)>>,
}

impl QuotaShare {
    /// Returns the payer's quota minus the sizes of the other projects, as reported by `size`.
    fn remaining_bytes(&self, size: impl Fn(ProjectNumber) -> u64) -> u64 {
        self.other_projects
            .iter()
            .fold(self.quota_bytes, |remaining_bytes, other| {
                remaining_bytes.saturating_sub(size(*other))
            })
    }
}

impl Drives {
    /// Checks that the payer of `project`, if any, has been granted storage.
    ///
    /// # Errors
    /// `QuotaExceeded` if the payer has a quota of 0; catalog errors.
    pub(crate) fn require_storage(&self, project: ProjectNumber) -> Result<()> {
        if self.quota_share(project)?.quota_bytes > 0 {
            return Ok(());
        }
        // WebDAV clients show only the message, so it includes the next step.
        let error = Error::new(
            ErrorKind::QuotaExceeded,
            "this project has no storage: ask an admin for storage",
        );
        Err(error
            .with_params(ErrorParams::max(0))
            .with_hint("admins use `larder user change NAME --quota SIZE`"))
    }

    /// Returns the total size of the projects that `user` pays for, as reported by the frontends,
    /// saturating at 2^64 - 1. Deleted projects do not count.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn used_by(&self, user: &str) -> Result<u64> {
        let sizes = self
            .projects_paid_by(user)?
            .into_iter()
            .map(|project| self.reported_size(project));
        Ok(sizes.fold(0, u64::saturating_add))
    }

    /// Returns the size of a project's files, as reported by the frontends.
    pub(crate) fn reported_size(&self, number: ProjectNumber) -> u64 {
        self.size(number, |drive| Ok(drive.quota().usage()?.used_bytes))
    }

    /// Returns the total size of a project's files in bytes, excluding deleted files. This can take
    /// minutes.
    fn used_bytes(&self, number: ProjectNumber) -> u64 {
        self.size(number, |drive| drive.catalog().used_bytes())
    }

    /// Returns the size of a project. An unreadable project counts as empty, so that it does not
    /// block the payer's other projects.
    fn size(&self, number: ProjectNumber, read: impl Fn(&Drive) -> Result<u64>) -> u64 {
        let size = self.open(number).and_then(|drive| read(&drive));
        size.unwrap_or_else(|error| {
            tracing::debug!(%error, project = %number, "cannot read project size");
            0
        })
    }

    /// Returns true if `project` fits in the quota of `user`, on top of the projects they already
    /// pay for. This can take minutes.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn fits_quota(
        &self,
        user: &str,
        quota_bytes: u64,
        project: ProjectNumber,
    ) -> Result<bool> {
        let mut projects = self.projects_paid_by(user)?;
        projects.push(project);
        let used_bytes = projects
            .into_iter()
            .map(|project| self.used_bytes(project))
            .fold(0, u64::saturating_add);
        Ok(used_bytes <= quota_bytes)
    }

    /// Returns an estimate of the payer's remaining quota. The estimate may still count deleted
    /// files in the payer's other projects, and may miss files written to those projects within the
    /// last second.
    fn estimate_remaining(&self, number: ProjectNumber) -> Result<u64> {
        let share = self.quota_share(number)?;
        if share.quota_bytes == NO_QUOTA {
            return Ok(NO_QUOTA);
        }
        let now = self.clock.monotonic();
        let cached = *share.cached_remaining.lock();
        if let Some((cached_at, bytes)) = cached
            && now.saturating_sub(cached_at) < ESTIMATE_TTL
        {
            return Ok(bytes);
        }
        let bytes = share.remaining_bytes(|other| {
            self.size(other, |drive| drive.quota().estimated_used_bytes())
        });
        *share.cached_remaining.lock() = Some((now, bytes));
        Ok(bytes)
    }

    /// Returns the payer's remaining quota for a project. This can take minutes.
    fn exact_remaining(&self, number: ProjectNumber) -> Result<u64> {
        let share = self.quota_share(number)?;
        if share.quota_bytes == NO_QUOTA {
            return Ok(NO_QUOTA);
        }
        Ok(share.remaining_bytes(|other| self.used_bytes(other)))
    }

    fn quota_share(&self, number: ProjectNumber) -> Result<Arc<QuotaShare>> {
        let version = self.records.access_version();
        let found = self
            .quota_shares
            .get_or_read(&number, version, |number| self.read_share(*number))?;
        found.ok_or_else(unknown_project)
    }

    fn read_share(&self, number: ProjectNumber) -> Result<Option<Arc<QuotaShare>>> {
        let found: Option<Versioned<ProjectRecord>> =
            self.records.find(&ProjectRecord::key_for(number))?;
        let Some(project) = found else {
            return Ok(None);
        };

        let mut share = QuotaShare {
            quota_bytes: NO_QUOTA,
            other_projects: Vec::new(),
            cached_remaining: Mutex::default(),
        };
        if let Some(payer) = project.record.payer
            && let Some(account) = self.records.account(&payer)?
            && let Some(quota_bytes) = account.record.quota_bytes
        {
            share.quota_bytes = quota_bytes;
            share.other_projects = self.projects_paid_by(&payer)?;
            share.other_projects.retain(|other| *other != number);
        }
        Ok(Some(Arc::new(share)))
    }

    /// Returns the projects that `user` pays for, without deleted ones.
    fn projects_paid_by(&self, user: &str) -> Result<Vec<ProjectNumber>> {
        let range = RecordRange::Exact(user.as_bytes().to_vec());
        let paid: Vec<Versioned<ProjectRecord>> =
            self.records.all(Some(ProjectRecord::BY_PAYER), &range)?;
        let active = paid
            .into_iter()
            .filter(|stored| !stored.record.is_deleted());
        Ok(active.map(|stored| stored.record.number).collect())
    }
}
