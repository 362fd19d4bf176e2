//! Ends share links when their time is over. A parcel is a link to a file that was uploaded only to be
//! fetched once, and its file goes with it. A file that a user has changed or moved meanwhile always stays.

use super::ShareLinks;
use crate::access::ProjectAction;
use crate::records::{BY_END, Precondition, RecordChanges, ShareLink, Versioned};
use crate::retry;
use larder_core::{Error, ErrorKind, HOUR_NS, Node, Result, Role, Timestamp, existing};
use larder_drive::{Actor, Door};
use larder_store::catalog::{RECORDS_PAGE_MAX, RecordRange, Unlink};
use larder_store::{Durability, Expect, Op};
use std::time::Duration;

/// How long a parcel waits unless its maker names an end, in nanoseconds.
pub(super) const PARCEL_NS: i64 = HOUR_NS;

/// Checks that a file can become a parcel. An older one was not uploaded for that, and may be the only copy.
pub(super) fn check(file: &Node, downloads: Option<u64>, now: Timestamp) -> Result<()> {
    if file.is_folder() || file.nlink > 1 || downloads.is_some_and(|count| count != 1) {
        return Err(Error::invalid("parcel: expected a file with one name, for one download"));
    }
    if now.0.saturating_sub(file.btime.0) > PARCEL_NS {
        let error = Error::invalid("parcel: the file is older than an hour, and would be deleted");
        return Err(error.advise("make a parcel of a copy"));
    }
    Ok(())
}

impl ShareLinks {
    /// Ends a parcel now, because it was fetched or withdrawn. [`ShareLinks::remove_expired`] does the rest.
    pub fn end_parcel(&self, link: &ShareLink) -> Result<()> {
        retry(|| {
            let Some(Versioned { version, record }) = self.records.find::<ShareLink>(&link.key)? else {
                return Ok(());
            };
            let ended = ShareLink { expires: Some(Timestamp(0)), ..record };
            let mut changes = RecordChanges::default();
            changes.put(&ended, Precondition::Version(version));
            self.records.commit(changes)
        })
    }

    /// Removes up to [`RECORDS_PAGE_MAX`] links that have expired, with the files of parcels. Returns the
    /// time until the next link expires: zero if one is left, because its file is locked or still read.
    /// After an error, it goes on with the other links.
    pub fn remove_expired(&self) -> Result<Option<Duration>> {
        let expired: Vec<Versioned<ShareLink>> = self.records.ended(RECORDS_PAGE_MAX)?;
        let mut outcome = Ok(());
        for link in expired {
            let removed = self
                .delete_parcel(&link.record)
                .and_then(|()| self.forget_shares(RecordChanges::default(), link.record.project, &[link]));
            outcome = outcome.and(removed.or_else(unless_busy));
        }
        outcome?;
        let (first, _) = self.records.page::<ShareLink>(Some(BY_END), RecordRange::All, None, 1)?;
        let now = self.home.retention().accepted_now();
        let end = first.first().and_then(|link| link.record.expires);
        Ok(end.map(|end| Duration::from_nanos(end.0.saturating_sub(now.0).max(0).unsigned_abs())))
    }

    /// Deletes the file of a parcel in the name of its maker: for good, if the maker owns the project.
    fn delete_parcel(&self, link: &ShareLink) -> Result<()> {
        let Some(version) = link.parcel else { return Ok(()) };
        let role = self.records.member(link.project, &link.by)?.map(|member| member.record.role);
        if !self.access.lets_user(&link.by, link.project, ProjectAction::Write)? {
            return Ok(());
        }
        let drive = self.drives.open(link.project)?;
        let Some(node) = existing(drive.catalog().node(link.node))? else { return Ok(()) };
        let actor = Actor::new(Door::Api, node.uid, node.gid, &link.by);
        if node.nlink > 0 {
            let Some(name) = node.name.filter(|_| node.version == version) else { return Ok(()) };
            let expect = vec![
                Expect::Version(node.id, version),
                Expect::Name(node.parent, name.clone(), Some(node.id)),
            ];
            let unlink = Op::Unlink { parent: node.parent, name, what: Unlink::File };
            // The folder may be deleted.
            existing(drive.commit(&actor, expect, vec![unlink], Durability::Power))?;
        } else if node.version > version + 1 {
            // A user changed it, and deleted it later.
            return Ok(());
        }
        if role != Some(Role::Owner) {
            return Ok(());
        }
        let Some(gone) = existing(drive.history().deletion_of(link.node))? else { return Ok(()) };
        existing(drive.history().purge_deleted(&actor, &gone)).map(drop)
    }
}

/// Passes an error on, unless the next attempt may well succeed.
fn unless_busy(error: Error) -> Result<()> {
    if matches!(error.kind(), ErrorKind::Locked | ErrorKind::Conflict) { Ok(()) } else { Err(error) }
}
