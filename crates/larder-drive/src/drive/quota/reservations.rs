//! Counts unfinished uploads against the quota, so that uploads that never complete cannot fill the
//! disk.
//!
//! The unfinished uploads of each sender must fit in the quota together. Other senders' uploads are
//! not counted, because a slow sender could otherwise block everyone else from writing.

use super::Quota;
use larder_core::Result;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Total bytes that unfinished uploads would add, per sender.
#[derive(Default)]
pub(super) struct UnfinishedUploads(Mutex<HashMap<Box<str>, u64>>);

/// A quota reservation for one unfinished upload, released on drop.
pub struct UploadReservation {
    quota: Arc<Quota>,
    sender: Box<str>,
    bytes: u64,
}

impl Quota {
    /// Creates an empty reservation for an upload by `sender`, which identifies a user or a share
    /// link.
    pub fn reserve_upload(self: &Arc<Self>, sender: &str) -> UploadReservation {
        UploadReservation {
            quota: self.clone(),
            sender: sender.into(),
            bytes: 0,
        }
    }
}

impl UploadReservation {
    /// Grows the reservation to `bytes`, the amount that the upload would add. A reservation never
    /// shrinks.
    ///
    /// # Errors
    /// `QuotaExceeded` if the sender's unfinished uploads do not fit together; store errors.
    pub fn grow_to(&mut self, bytes: u64) -> Result<()> {
        let growth_bytes = bytes.saturating_sub(self.bytes);
        if growth_bytes == 0 || !self.quota.may_limit() {
            return Ok(());
        }
        // The reservation grows even if the check fails. Dropping it releases all of it.
        self.bytes = bytes;
        let total = {
            let mut senders = self.quota.unfinished.0.lock();
            let total = senders.entry(self.sender.clone()).or_default();
            *total += growth_bytes;
            *total
        };
        self.quota.check_room(total)
    }
}

impl Drop for UploadReservation {
    fn drop(&mut self) {
        let mut senders = self.quota.unfinished.0.lock();
        if let Some(total) = senders.get_mut(&self.sender) {
            *total -= self.bytes;
            if *total == 0 {
                senders.remove(&self.sender);
            }
        }
    }
}
