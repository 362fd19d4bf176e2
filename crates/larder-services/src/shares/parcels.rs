//! Removes expired share links, and implements one-time links (parcels).
//!
//! A one-time link points to a file that was uploaded only to be downloaded once, so the file is
//! deleted with the link. A file that a user has changed or moved in the meantime is never deleted.

use super::ShareLinks;
use crate::access::ProjectAction;
use crate::records::{BY_EXPIRY, Precondition, RecordChanges, ShareLink, Versioned};
use crate::retry;
use larder_core::{Error, ErrorKind, HOUR_NS, Node, Result, Role, Timestamp, existing};
use larder_drive::{Actor, Frontend};
use larder_store::catalog::{MAX_RECORDS_PER_PAGE, RecordRange, Unlink};
use larder_store::{Durability, Expect, Op};
use std::time::Duration;

/// The default lifetime of a one-time link, in nanoseconds.
pub(super) const PARCEL_LIFETIME_NS: i64 = HOUR_NS;

/// The maximum number of revoked one-time links that are remembered. A download notices the
/// revocation as soon as it is committed, so only the most recent ones matter.
const MAX_REVOKED_PARCELS: usize = 1000;

/// Checks that a file can be shared as a one-time link. Files created more than an hour ago are
/// rejected, because they were not uploaded for this purpose and may be the only copy.
pub(super) fn check_parcel_file(file: &Node, downloads: Option<u64>, now: Timestamp) -> Result<()> {
    if file.is_folder() || file.nlink > 1 || downloads.is_some_and(|count| count != 1) {
        return Err(Error::invalid(
            "parcel: expected a file without hard links, and a limit of one download",
        ));
    }
    if now.0.saturating_sub(file.btime.0) > PARCEL_LIFETIME_NS {
        let error = Error::invalid("parcel: the file is older than an hour, and would be deleted");
        return Err(error.with_hint("copy the file, and share the copy as a parcel"));
    }
    Ok(())
}

impl ShareLinks {
    /// Expires a one-time link, and aborts its downloads.
    pub(super) fn revoke_parcel(&self, link: &ShareLink) -> Result<()> {
        let mut revoked = self.revoked_parcels.lock();
        revoked.push_front(link.id.clone());
        revoked.truncate(MAX_REVOKED_PARCELS);
        drop(revoked);

        self.expire_parcel(link)
    }

    /// Expires a one-time link immediately, because it was downloaded or revoked.
    /// [`ShareLinks::remove_expired`] then cleans up.
    pub fn expire_parcel(&self, link: &ShareLink) -> Result<()> {
        retry(|| {
            let Some(Versioned { version, record }) = self.records.find::<ShareLink>(&link.key)?
            else {
                return Ok(());
            };
            let expired = ShareLink {
                expires: Some(Timestamp(0)),
                ..record
            };
            let mut changes = RecordChanges::default();
            changes.put(&expired, Precondition::Version(version));
            self.records.commit(changes)
        })
    }

    /// Removes up to [`MAX_RECORDS_PER_PAGE`] expired links, along with the files of one-time
    /// links. An error for one link does not stop the removal of the others.
    ///
    /// Returns the time until the next link expires. This is zero if an expired link remains
    /// because its file is locked or still being read.
    pub fn remove_expired(&self) -> Result<Option<Duration>> {
        let expired: Vec<Versioned<ShareLink>> = self.records.expired(MAX_RECORDS_PER_PAGE)?;
        let mut outcome = Ok(());
        for link in expired {
            let removed = self.delete_parcel_file(&link.record).and_then(|()| {
                self.remove_links(RecordChanges::default(), link.record.project, &[link])
            });
            if outcome.is_ok() {
                outcome = removed.or_else(ignore_if_busy);
            }
        }
        outcome?;

        let earliest =
            self.records
                .first_page::<ShareLink>(Some(BY_EXPIRY), RecordRange::All, 1)?;
        let now = self.home.retention().accepted_now();
        let expiry = earliest.first().and_then(|link| link.record.expires);
        Ok(expiry.map(|expiry| {
            Duration::from_nanos(expiry.0.saturating_sub(now.0).max(0).unsigned_abs())
        }))
    }

    /// Deletes the file of a one-time link on behalf of its creator. The deletion is permanent if
    /// the creator is an owner of the project.
    fn delete_parcel_file(&self, link: &ShareLink) -> Result<()> {
        let Some(version) = link.parcel_version else {
            return Ok(());
        };
        let role = self
            .records
            .member(link.project, &link.creator)?
            .map(|member| member.record.role);
        if !self
            .access
            .permits_user(&link.creator, link.project, ProjectAction::Write)?
        {
            return Ok(());
        }

        let drive = self.drives.open(link.project)?;
        let Some(node) = existing(drive.catalog().node(link.node))? else {
            return Ok(());
        };

        let actor = Actor::new(Frontend::Api, node.uid, node.gid, &link.creator);
        let is_in_folder = node.nlink > 0;
        if is_in_folder {
            if node.version != version {
                return Ok(());
            }
            let Some(name) = node.name else {
                return Ok(());
            };

            let expect = vec![
                Expect::Version(node.id, version),
                Expect::Name(node.parent, name.clone(), Some(node.id)),
            ];
            let unlink = Op::Unlink {
                parent: node.parent,
                name,
                mode: Unlink::File,
            };
            // Ignore `NotFound`, because the file's folder may have been deleted.
            existing(drive.commit(&actor, expect, vec![unlink], Durability::Power))?;
        } else if node.version > version + 1 {
            // The file is already deleted, which raised its version by one. Any further increase
            // means that a user also changed the file, so leave it in the history.
            return Ok(());
        }

        if role == Some(Role::Owner)
            && let Some(deletion) = existing(drive.history().find_deletion(link.node))?
        {
            existing(drive.history().purge_deleted(&actor, &deletion))?;
        }
        Ok(())
    }
}

/// Ignores transient errors, since the next attempt is likely to succeed.
fn ignore_if_busy(error: Error) -> Result<()> {
    if matches!(error.kind(), ErrorKind::Locked | ErrorKind::Conflict) {
        Ok(())
    } else {
        Err(error)
    }
}
