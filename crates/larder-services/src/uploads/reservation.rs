//! Makes room in a project's quota for a new or growing upload.
//!
//! Every open upload reserves its file size, even if its client never returns. Inactive uploads are
//! therefore evicted to make room for new ones. As few as possible are evicted, and none if the
//! file would still not fit. Guests compete only with other guests, and members with other members.

use super::{Uploads, reservation_guard_name};
use crate::records::{
    BY_KEY, MemberRecord, Precondition, RecordChanges, ShareLink, Upload, UploadLayout, Versioned,
    project_range,
};
use larder_core::{Error, Result};
use larder_drive::{Drive, QuotaExcess};
use larder_store::Durability;
use larder_store::catalog::{MAX_RECORDS_PER_PAGE, RecordRange};

impl Uploads {
    /// Grows an upload's reservation to `bytes`, for a client that announced a smaller size or
    /// none. Otherwise several such uploads could each fill the quota. Does nothing if the upload
    /// is no longer open.
    ///
    /// # Errors
    /// `QuotaExceeded` if the bytes do not fit alongside the other open uploads; `Conflict` if
    /// other uploads were evicted or the reservation changed, in which case the caller retries;
    /// store errors.
    pub(super) fn grow_reservation(&self, drive: &Drive, key: &[u8], bytes: u64) -> Result<()> {
        let found: Option<Versioned<Upload>> = self.records.find(key)?;
        let Some(Versioned {
            version,
            record: before,
        }) = found.filter(|stored| stored.record.is_open())
        else {
            return Ok(());
        };
        let growth_bytes = bytes.saturating_sub(before.size_bytes);
        if growth_bytes == 0 {
            return Ok(());
        }

        let reserved_counter = self.records.guard(&reservation_guard_name(&before))?;
        let open_bytes = reserved_counter.record.count.saturating_add(growth_bytes);
        self.make_room_in_quota(drive, &before, open_bytes)?;

        let grown = Upload {
            size_bytes: bytes,
            ..before
        };
        let mut changes = RecordChanges::default();
        changes.set_count(&reserved_counter, open_bytes);
        changes.put(&grown, Precondition::Version(version));
        // If a power failure loses this, the next part reserves the bytes again.
        self.records.commit_with(changes, Durability::Process)
    }

    /// Checks that the quota leaves `open_bytes` for the project's open uploads, including
    /// `incoming`, which is the upload being started or grown. If not, evicts inactive uploads,
    /// least recently used first.
    ///
    /// # Errors
    /// `QuotaExceeded` if eviction would not free enough, in which case nothing is evicted.
    /// `Conflict` after an eviction, because it invalidates what the caller has read. Store errors.
    pub(super) fn make_room_in_quota(
        &self,
        drive: &Drive,
        incoming: &Upload,
        open_bytes: u64,
    ) -> Result<()> {
        let Some(QuotaExcess { bytes, rejection }) = drive.quota().excess(open_bytes)? else {
            return Ok(());
        };

        // If the excess is larger than all reservations together, eviction cannot help, so skip
        // scanning every member's uploads. This is the usual case, because the quota is mostly
        // filled by files.
        let reserved_counter = self.records.guard(&reservation_guard_name(incoming))?;
        if bytes > reserved_counter.record.count {
            return Err(rejection);
        }

        let evicted =
            select_for_eviction(self.evictable_uploads(incoming)?, bytes).ok_or(rejection)?;
        for upload in &evicted {
            self.remove_upload_if(&upload.key, |current| !self.is_active(current))?;
        }
        Err(Error::conflict(
            "other uploads were evicted to make room for this one",
        ))
    }

    /// Returns the uploads that may be evicted for `incoming`, least recently used first.
    fn evictable_uploads(&self, incoming: &Upload) -> Result<Vec<Upload>> {
        let mut prefixes = Vec::new();
        if incoming.is_from_guest {
            prefixes.push(ShareLink::GUEST_PREFIX.as_bytes().to_vec());
        } else {
            for member in self
                .records
                .all::<MemberRecord>(BY_KEY, &project_range(incoming.project))?
            {
                prefixes.push(Upload::user_prefix(&member.record.user));
            }
        }

        let mut uploads: Vec<Upload> = Vec::new();
        for prefix in prefixes {
            let range = RecordRange::StartsWith(prefix);
            for stored in
                self.records
                    .scan::<Upload>(Some(Upload::BY_LAST_USE), range, MAX_RECORDS_PER_PAGE)
            {
                let upload = stored?.record;
                if upload.project == incoming.project {
                    uploads.push(upload);
                }
            }
        }

        let (active, mut idle): (Vec<Upload>, Vec<Upload>) = uploads
            .into_iter()
            .partition(|upload| self.is_active(upload));
        let is_being_concatenated =
            |id: &String| active.iter().any(|upload| upload.partial_ids.contains(id));
        idle.retain(|upload| {
            upload.key != incoming.key
                && !may_belong_together(upload, incoming)
                && !is_being_concatenated(&upload.id())
        });
        idle.sort_by_key(|upload| upload.last_used_at);
        Ok(idle)
    }
}

/// Returns true for two partial uploads that their user may concatenate or publish in one batch.
fn may_belong_together(one: &Upload, other: &Upload) -> bool {
    // A numbered upload always forms a file of its own.
    let is_partial = |upload: &Upload| upload.is_partial && upload.layout != UploadLayout::Numbered;
    is_partial(one) && is_partial(other) && one.user == other.user
}

/// Takes uploads from the front of `uploads` until they reserve at least `bytes` in total, then
/// spares any that turn out to be unnecessary. Returns `None` if all together reserve less.
fn select_for_eviction(uploads: Vec<Upload>, bytes: u64) -> Option<Vec<Upload>> {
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
    // A large upload can make it unnecessary to evict small ones that were chosen earlier. For
    // example, uploads whose size is not known reserve only a single byte.
    let mut needed = Vec::new();
    for upload in chosen.into_iter().rev() {
        if upload.reserved_bytes() > surplus_bytes {
            needed.push(upload);
        } else {
            surplus_bytes -= upload.reserved_bytes();
        }
    }
    Some(needed)
}
