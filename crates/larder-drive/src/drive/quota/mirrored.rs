//! The quota of the project that a device mirrors.
//!
//! The server enforces the quota, but by the time it rejects an upload, `mv` has deleted its
//! source. A device therefore rejects writes that exceed the space that the server last reported,
//! less the growth in the outbox and in open files.

use super::Quota;
use crate::backpressure::Backpressure;
use larder_core::{Error, ErrorKind, Result};
use larder_device_proto::QuotaSpace;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How long writes are rejected without asking a server that has failed to respond.
const REFRESH_RETRY_DELAY: Duration = Duration::from_secs(60);

/// What a device knows about its project's quota.
#[derive(Default)]
pub(super) struct MirroredQuota {
    /// The usage on the server, or `None` if no quota is known.
    server_space: Mutex<Option<QuotaSpace>>,
    /// The free space of the server, if it has been reported since startup.
    pub(super) server_free_bytes: Mutex<Option<u64>>,
    /// The sum of all [`OpenFileGrowth`]s.
    open_bytes: AtomicU64,
    /// The monotonic time before which the server is not asked again.
    retry_at: Mutex<Duration>,
    backpressure: OnceLock<Arc<Backpressure>>,
}

/// Counts the unpublished growth of one open file against the quota, until it is dropped.
pub(crate) struct OpenFileGrowth {
    quota: Arc<Quota>,
    bytes: AtomicU64,
}

impl OpenFileGrowth {
    pub(crate) fn new(quota: Arc<Quota>) -> Self {
        let bytes = AtomicU64::new(0);
        Self { quota, bytes }
    }

    pub(crate) fn set(&self, bytes: u64) {
        let previous = self.bytes.swap(bytes, Ordering::Relaxed);
        let total = &self.quota.mirrored.open_bytes;
        // The addition wraps around, so it also subtracts.
        total.fetch_add(bytes.wrapping_sub(previous), Ordering::Relaxed);
    }
}

impl Drop for OpenFileGrowth {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Quota {
    /// Makes the project's mounts ask `backpressure` for disk space. Call this before mounting.
    pub fn set_backpressure(&self, backpressure: Arc<Backpressure>) {
        self.mirrored.backpressure.get_or_init(|| backpressure);
    }

    /// Returns the service that admits writes to a device's disk, or `None` on a server.
    pub fn backpressure(&self) -> Option<&Arc<Backpressure>> {
        self.mirrored.backpressure.get()
    }

    /// Sets the quota usage that the server reported for the mirrored project. `None` means no
    /// quota.
    pub fn set_server_space(&self, space: Option<QuotaSpace>) {
        *self.mirrored.server_space.lock() = space;
    }

    /// Sets the free space that the server reported, in MiB.
    pub fn set_server_free_mib(&self, mib: Option<u64>) {
        *self.mirrored.server_free_bytes.lock() = mib.map(|mib| mib.saturating_mul(1 << 20));
    }

    /// Returns true on a device whose project is known to have a quota.
    pub(super) fn is_mirrored(&self) -> bool {
        self.mirrored.server_space.lock().is_some()
    }

    /// Returns the usage that the server will have once it has all changes of this device.
    pub(super) fn expected_space(&self) -> Result<Option<QuotaSpace>> {
        let Some(space) = *self.mirrored.server_space.lock() else {
            return Ok(None);
        };
        let queued_bytes = match self.catalog.outbox() {
            Some(outbox) => outbox.growth_bytes()?,
            None => 0,
        };
        let open_bytes = self.mirrored.open_bytes.load(Ordering::Relaxed);
        let growth_bytes = queued_bytes.saturating_add_unsigned(open_bytes);
        Ok(Some(space.after_growth(growth_bytes)))
    }

    /// Checks that the server is expected to have room for `len` more bytes.
    ///
    /// # Errors
    /// `QuotaExceeded`; store errors.
    pub(crate) fn check_server_room(&self, len: u64) -> Result<()> {
        match self.expected_space()? {
            Some(space) if space.available_bytes < len => Err(Error::new(
                ErrorKind::QuotaExceeded,
                format!("the quota has only {} bytes left", space.available_bytes),
            )),
            _ => Ok(()),
        }
    }

    /// Asks the server for the current usage, unless the last such request failed recently.
    pub(crate) fn refresh_server_space(&self) {
        let mut retry_at = self.mirrored.retry_at.lock();
        let Some(outbox) = self.catalog.outbox() else {
            return;
        };
        if self.clock.monotonic() < *retry_at {
            return;
        }

        if let Err(error) = outbox.refresh_space() {
            tracing::debug!(%error, "cannot refresh the quota");
            *retry_at = self.clock.monotonic() + REFRESH_RETRY_DELAY;
        }
    }
}
