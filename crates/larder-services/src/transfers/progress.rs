//! Tracks the latest progress and speed of transfers in memory, and notifies subscribers.

use super::{TransferStatus, Transfers};
use crate::records::Transfer;
use larder_core::ProjectNumber;
use larder_policy::Tick;
use larder_policy::transfer::{TransferEvent, TransferMeter};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::broadcast;

/// The maximum number of transfers with a meter, which holds their latest progress and speed. At
/// this limit all meters are dropped, which loses a few seconds of progress.
const MAX_METERS: usize = 10_000;
/// The capacity of a subscriber's queue. A slow subscriber misses the oldest events.
const QUEUE_CAPACITY: usize = 256;

/// A notification about a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferNotification {
    /// The event, or `None` if the transfer was just requested. `Progress` is also used when a
    /// transfer is resumed or its sources change.
    pub event: Option<TransferEvent>,
    /// The status after the event.
    pub status: TransferStatus,
}

#[derive(Clone, Copy)]
pub(super) struct Measurement {
    pub(super) done_bytes: u64,
    pub(super) speed_bytes_per_s: u64,
}

/// Which actions a progress update calls for.
pub(super) struct DueActions {
    pub(super) should_notify: bool,
    pub(super) should_store: bool,
}

/// The topic of a subscription: the transfers in a project, or only one user's transfers in that
/// project.
type Topic = (ProjectNumber, Option<String>);

/// The meters of active transfers, and their subscribers.
#[derive(Default)]
pub(super) struct RunningTransfers {
    meters: Mutex<HashMap<Vec<u8>, TransferMeter>>,
    /// The subscribers by topic, so that a progress update only wakes those interested in its
    /// transfer.
    subscribers: Mutex<HashMap<Topic, broadcast::Sender<Arc<TransferNotification>>>>,
}

impl RunningTransfers {
    /// Returns the progress and speed of a transfer, or `None` if it has no meter.
    pub(super) fn measurement(&self, key: &[u8], now: Tick) -> Option<Measurement> {
        let meters = self.meters.lock();
        let meter = meters.get(key)?;
        Some(Measurement {
            done_bytes: meter.done_bytes(),
            speed_bytes_per_s: meter.speed_bytes_per_s(now),
        })
    }

    /// Records a transfer's progress in its meter, and returns whether it is time to notify
    /// subscribers and to store the progress.
    pub(super) fn record_progress(&self, transfer: &Transfer, now: Tick) -> DueActions {
        let done_bytes = transfer.file.done_bytes();
        let mut meters = self.meters.lock();
        if meters.len() >= MAX_METERS && !meters.contains_key(&transfer.key) {
            meters.clear();
        }
        let meter = meters
            .entry(transfer.key.clone())
            .or_insert_with(|| TransferMeter::new(now, done_bytes));
        meter.record_progress(now, done_bytes);
        DueActions {
            should_notify: meter.claim_report(now),
            should_store: meter.claim_persist(now),
        }
    }

    /// Starts metering a transfer, or stops if it has finished.
    pub(super) fn update_meter(&self, transfer: &Transfer, now: Tick) {
        if transfer.file.state().is_finished() {
            self.meters.lock().remove(&transfer.key);
        } else {
            // Ignore the result, because the caller reports and stores this change in any case.
            self.record_progress(transfer, now);
        }
    }

    /// Sends a notification to the transfer's subscribers.
    pub(super) fn notify(&self, notification: TransferNotification) {
        let Transfer { project, user, .. } = &notification.status.transfer;
        let topics = [(*project, None), (*project, Some(user.clone()))];
        let notification = Arc::new(notification);
        let subscribers = self.subscribers.lock();
        for sender in topics.iter().filter_map(|topic| subscribers.get(topic)) {
            // This fails if the last subscriber has gone.
            let _ = sender.send(notification.clone());
        }
    }
}

impl Transfers {
    /// Subscribes to the events of a project's transfers, optionally only those requested by
    /// `user`. The caller must check permissions. Progress events are sent at most four times per
    /// second per transfer.
    pub fn subscribe(
        &self,
        project: ProjectNumber,
        user: Option<&str>,
    ) -> broadcast::Receiver<Arc<TransferNotification>> {
        let topic = (project, user.map(str::to_owned));
        let mut subscribers = self.running.subscribers.lock();
        if let Some(sender) = subscribers.get(&topic) {
            return sender.subscribe();
        }
        subscribers.retain(|_, sender| sender.receiver_count() > 0);
        let (sender, receiver) = broadcast::channel(QUEUE_CAPACITY);
        subscribers.insert(topic, sender);
        receiver
    }
}
