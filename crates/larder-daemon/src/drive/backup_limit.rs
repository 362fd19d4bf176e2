//! Charges the uploads of a backup to the server's limits for outgoing data.

use larder_bandwidth::connection::{ConnectionLimits, ConnectionShare, NetworkPath};
use larder_bandwidth::limiter::Limiter;
use larder_policy::{Direction, StreamClass};
use larder_store::log::backup::{ObjectStore, UploadPacer};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, ready};

/// The bandwidth limit of a backup.
#[derive(Clone)]
pub(super) struct BackupLimit {
    limiter: Arc<Limiter>,
    is_lifted: Arc<AtomicBool>,
}

impl BackupLimit {
    pub(super) fn new(limiter: Arc<Limiter>) -> Self {
        Self {
            limiter,
            is_lifted: Arc::default(),
        }
    }

    /// Lifts or restores the limit, also for the uploads in progress.
    pub(super) fn set_lifted(&self, is_lifted: bool) {
        self.is_lifted.store(is_lifted, Ordering::Relaxed);
    }

    pub(super) fn apply_to(&self, objects: &dyn ObjectStore) {
        let limit = self.clone();
        objects.limit_uploads(Box::new(move || limit.pacer()));
    }

    fn pacer(&self) -> UploadPacer {
        let Self { limiter, is_lifted } = self.clone();
        // The first sample shows whether the store is on the local network.
        let limits = ConnectionLimits::anonymous(&limiter, NetworkPath::Direct);
        let mut share =
            ConnectionShare::new(limiter.clone(), &limits, Direction::Down, StreamClass::Bulk);

        Box::new(move |context, wanted, sample| {
            if is_lifted.load(Ordering::Relaxed) {
                return Poll::Ready(wanted);
            }
            if let Some(sample) = sample {
                let path = NetworkPath::between(None, sample.peer);
                share.switch_to(&ConnectionLimits::anonymous(&limiter, path));
                share.observe_line(sample);
            }

            let allowed = ready!(share.poll_allowed(context, wanted));
            share.record_transferred(allowed);
            Poll::Ready(allowed)
        })
    }
}
