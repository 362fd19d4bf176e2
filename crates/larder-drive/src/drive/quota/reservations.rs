//! Counts unfinished uploads for the quota. Otherwise, many that never end could fill the disk.
//!
//! Those of one sender must fit into the quota together. What others have not finished does not count: a slow
//! sender would keep them from writing.

use super::Quota;
use larder_core::Result;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// The bytes by which the unfinished uploads of each sender would enlarge the files.
#[derive(Default)]
pub(super) struct UnfinishedUploads(Mutex<HashMap<Box<str>, u64>>);

/// The space in the quota that one unfinished upload takes. Dropping it frees the space.
pub struct UploadSpace {
    quota: Arc<Quota>,
    sender: Box<str>,
    bytes: u64,
}

impl Quota {
    /// Begins to count an upload of `sender`: a user, or a link.
    pub fn upload_space(self: &Arc<Self>, sender: &str) -> UploadSpace {
        UploadSpace { quota: self.clone(), sender: sender.into(), bytes: 0 }
    }
}

impl UploadSpace {
    /// Sets by how many bytes the upload would enlarge the files. It never shrinks.
    ///
    /// # Errors
    /// `QuotaExceeded` if the unfinished uploads of the sender do not fit together; errors of the store.
    pub fn grow_to(&mut self, bytes: u64) -> Result<()> {
        let growth_bytes = bytes.saturating_sub(self.bytes);
        if growth_bytes == 0 || !self.quota.may_limit() {
            return Ok(());
        }
        self.bytes = bytes;
        let together = {
            let mut senders = self.quota.unfinished.0.lock();
            let together = senders.entry(self.sender.clone()).or_default();
            *together += growth_bytes;
            *together
        };
        self.quota.check_room(together)
    }
}

impl Drop for UploadSpace {
    fn drop(&mut self) {
        let mut senders = self.quota.unfinished.0.lock();
        if let Some(together) = senders.get_mut(&self.sender) {
            *together -= self.bytes;
            if *together == 0 {
                senders.remove(&self.sender);
            }
        }
    }
}
