//! Connects the writers that wait for disk space to the evictor and the uploads.

use larder_core::Result;
use larder_drive::backpressure::{DeviceDisk, UploadOutlook};
use larder_store::Capacity;
use larder_store::log::{Headroom, LogStore, SpaceReservation};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The disk that holds a device's store.
pub(crate) struct StoreDisk {
    store: Arc<LogStore>,
    capacity: Arc<Capacity>,
    expedite_uploads: Box<dyn Fn() -> UploadOutlook + Send + Sync>,
    last_request: Mutex<Option<EvictionRequest>>,
}

struct EvictionRequest {
    number: u64,
    made_at: Instant,
    /// Acknowledgments, deletions and new rules all change the length of the log.
    log_bytes: Option<u64>,
    released_leases: u64,
}

impl StoreDisk {
    /// Creates the disk. `expedite_uploads` is [`DeviceDisk::expedite_uploads`].
    pub(crate) fn new(
        store: Arc<LogStore>,
        capacity: Arc<Capacity>,
        expedite_uploads: impl Fn() -> UploadOutlook + Send + Sync + 'static,
    ) -> Self {
        Self {
            store,
            capacity,
            expedite_uploads: Box::new(expedite_uploads),
            last_request: Mutex::default(),
        }
    }
}

impl DeviceDisk for StoreDisk {
    fn headroom(&self) -> Result<Headroom> {
        self.store.headroom()
    }

    fn reservation(&self) -> SpaceReservation {
        self.store.space_reservation()
    }

    fn could_fit(&self, bytes: u64) -> bool {
        self.store.could_fit(bytes).unwrap_or(true)
    }

    fn request_eviction(&self, bytes: u64, max_age: Duration) -> u64 {
        let log_bytes = self.store.log_bytes().ok();
        let released_leases = self.store.leases().release_count();
        let mut last_request = self.last_request.lock();
        if let Some(last) = &*last_request
            && last.log_bytes == log_bytes
            && last.released_leases == released_leases
            && last.made_at.elapsed() < max_age
        {
            return last.number;
        }

        let number = self.capacity.request_space(bytes);
        *last_request = Some(EvictionRequest {
            number,
            made_at: Instant::now(),
            log_bytes,
            released_leases,
        });
        number
    }

    fn has_evicted(&self, number: u64) -> bool {
        self.capacity.has_finished(number)
    }

    fn expedite_uploads(&self) -> UploadOutlook {
        (self.expedite_uploads)()
    }
}
