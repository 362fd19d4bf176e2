//! Charges the uploads of a backup to the server's limit for outgoing data.

use larder_bandwidth::shaper::{LimitNode, StreamShare};
use larder_policy::StreamClass;
use larder_store::log::backup::ObjectStore;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, ready};

/// The bandwidth limit of a backup.
#[derive(Clone)]
pub(super) struct BackupLimit {
    node: Arc<LimitNode>,
    is_lifted: Arc<AtomicBool>,
}

impl BackupLimit {
    pub(super) fn new(node: Arc<LimitNode>) -> Self {
        Self {
            node,
            is_lifted: Arc::default(),
        }
    }

    /// Lifts or restores the limit, also for the uploads in progress.
    pub(super) fn set_lifted(&self, is_lifted: bool) {
        self.is_lifted.store(is_lifted, Ordering::Relaxed);
    }

    pub(super) fn apply_to(&self, objects: &dyn ObjectStore) {
        let Self { node, is_lifted } = self.clone();
        objects.limit_uploads(Box::new(move || {
            let mut share = StreamShare::new(node.clone());
            let is_lifted = is_lifted.clone();
            Box::new(move |context, wanted| {
                if is_lifted.load(Ordering::Relaxed) {
                    return Poll::Ready(wanted);
                }
                let allowed = ready!(share.poll_allowed(context, StreamClass::Bulk, wanted));
                share.record_transferred(allowed);
                Poll::Ready(allowed)
            })
        }));
    }
}
