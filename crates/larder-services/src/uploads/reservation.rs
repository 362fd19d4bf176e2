//! Makes room in the quota of a project for an upload that begins or grows.
//!
//! Each open upload reserves the size of its file, also if its client never comes back. So those that are not
//! active make room for new ones: as few as possible, and none for a file that would not fit even then.

use super::{Uploads, reserved_in};
use crate::records::{Member, Precondition, RecordChanges, Upload, Versioned, of_project};
use larder_core::{Error, Result};
use larder_drive::{Drive, QuotaExcess};
use larder_store::Durability;
use larder_store::catalog::{RECORDS_PAGE_MAX, RecordRange};

impl Uploads {
    /// Reserves `bytes` for an upload whose client has announced fewer, or has not announced its size. Else,
    /// several such uploads could each fill the quota. Changes nothing once the upload has ended.
    ///
    /// # Errors
    /// `QuotaExceeded` if they do not fit beside the other open uploads; `Conflict` if others have made room,
    /// or have changed the reservation: then the caller tries again. Errors of the store.
    pub(super) fn reserve_more(&self, drive: &Drive, key: &[u8], bytes: u64) -> Result<()> {
        let found: Option<Versioned<Upload>> = self.records.find(key)?;
        let Some(Versioned { version, record: before }) = found.filter(|kept| kept.record.is_open()) else {
            return Ok(());
        };
        let growth_bytes = bytes.saturating_sub(before.size_bytes);
        if growth_bytes == 0 {
            return Ok(());
        }
        let reserved = self.records.guard(&reserved_in(before.project))?;
        let open_bytes = reserved.record.count.saturating_add(growth_bytes);
        self.make_room_in_quota(drive, &before, open_bytes)?;
        let mut changes = RecordChanges::default();
        changes.count(&reserved, open_bytes);
        changes.put(&Upload { size_bytes: bytes, ..before }, Precondition::Version(version));
        // After a power failure, the next piece reserves them again.
        self.records.apply(changes, Durability::Process)
    }

    /// Checks that the quota leaves `open_bytes` for the open uploads of a project, with `new`, which begins
    /// or grows. If it does not, removes others that are not active, the least recently used first.
    ///
    /// # Errors
    /// `QuotaExceeded` if that would not suffice: then all of them stay. `Conflict` after a removal, which
    /// has changed what the caller has read. Errors of the store.
    pub(super) fn make_room_in_quota(&self, drive: &Drive, new: &Upload, open_bytes: u64) -> Result<()> {
        let Some(QuotaExcess { bytes, refusal }) = drive.quota().excess(open_bytes)? else { return Ok(()) };
        // Most often, files fill the quota. Then the uploads of all members need not be read.
        if bytes > self.records.guard(&reserved_in(new.project))?.record.count {
            return Err(refusal);
        }
        let removed = first_with(self.idle_uploads(new)?, bytes).ok_or(refusal)?;
        removed.iter().try_for_each(|upload| self.remove_upload(&upload.key, |now| !self.is_active(now)))?;
        Err(Error::conflict("other uploads have made room for this one"))
    }

    /// Returns the uploads that may make room for `new`, the least recently used first.
    fn idle_uploads(&self, new: &Upload) -> Result<Vec<Upload>> {
        let mut uploads: Vec<Upload> = Vec::new();
        for member in self.records.scan::<Member>(None, of_project(new.project), RECORDS_PAGE_MAX) {
            let range = RecordRange::StartsWith(Upload::of_user(&member?.record.user));
            let open: Vec<Versioned<Upload>> = self.records.all(Some(Upload::BY_USE), &range)?;
            let open = open.into_iter().map(|kept| kept.record);
            uploads.extend(open.filter(|upload| upload.project == new.project));
        }
        let (active, mut idle): (Vec<Upload>, Vec<Upload>) =
            uploads.into_iter().partition(|upload| self.is_active(upload));
        let is_being_joined = |id: &String| active.iter().any(|joined| joined.parts.contains(id));
        idle.retain(|upload| {
            upload.key != new.key && !may_belong_together(upload, new) && !is_being_joined(&upload.id())
        });
        idle.sort_by_key(|upload| upload.used);
        Ok(idle)
    }
}

/// Returns true for parts that their user may join, or publish in one batch.
fn may_belong_together(one: &Upload, other: &Upload) -> bool {
    // Numbered pieces always make up a file of their own.
    let is_part = |upload: &Upload| upload.is_part && !upload.is_numbered;
    is_part(one) && is_part(other) && one.user == other.user
}

/// Returns the first of `uploads` that reserve at least `bytes` together, without those that are not needed
/// for that. Returns `None` if all of them reserve less.
fn first_with(uploads: Vec<Upload>, bytes: u64) -> Option<Vec<Upload>> {
    let mut reserved_bytes: u64 = 0;
    let mut chosen = Vec::new();
    for upload in uploads {
        if reserved_bytes >= bytes {
            break;
        }
        reserved_bytes = reserved_bytes.saturating_add(upload.reserved_bytes());
        chosen.push(upload);
    }
    let mut surplus_bytes = reserved_bytes.checked_sub(bytes)?;
    // A large one can make small ones unnecessary. Clients that do not know the size reserve a single byte.
    chosen.reverse();
    chosen.retain(|upload| {
        let is_needed = upload.reserved_bytes() > surplus_bytes;
        if !is_needed {
            surplus_bytes -= upload.reserved_bytes();
        }
        is_needed
    });
    Some(chosen)
}
