//! The latest progress and the speed of transfers, in memory. Reports both to subscribers.

use super::{TransferStatus, Transfers};
use crate::records::Transfer;
use larder_core::ProjectNumber;
use larder_policy::Tick;
use larder_policy::transfer::{TransferEvent, TransferMeter};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::broadcast;

/// The most transfers that are measured. At this limit, all measurements are dropped, which loses the
/// progress of some seconds.
const MEASURED_MAX: usize = 10_000;
/// The longest queue of a subscriber. If it is slower, it misses the oldest events.
const NEWS_MAX: usize = 256;

/// Something that happened to a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferNews {
    /// The event; `None` if the transfer was requested. `Progress` also stands for a transfer that was
    /// resumed, or has other sources.
    pub event: Option<TransferEvent>,
    /// The transfer afterwards.
    pub status: TransferStatus,
}

#[derive(Clone, Copy)]
pub(super) struct Measurement {
    pub(super) done_bytes: u64,
    pub(super) speed_bytes_per_s: u64,
}

/// The actions that new progress needs.
pub(super) struct DueActions {
    pub(super) report: bool,
    pub(super) store: bool,
}

/// The topic of a subscription: the transfers in a project, or only those of one user there.
type Topic = (ProjectNumber, Option<String>);

/// The transfers that move, and their subscribers.
#[derive(Default)]
pub(super) struct RunningTransfers {
    meters: Mutex<HashMap<Vec<u8>, TransferMeter>>,
    /// The subscribers by topic, so that progress wakes only those of this transfer.
    followers: Mutex<HashMap<Topic, broadcast::Sender<Arc<TransferNews>>>>,
}

impl RunningTransfers {
    /// Returns the progress of a transfer, if it is measured.
    pub(super) fn measured(&self, key: &[u8], now: Tick) -> Option<Measurement> {
        let meters = self.meters.lock();
        let meter = meters.get(key)?;
        Some(Measurement { done_bytes: meter.done_bytes(), speed_bytes_per_s: meter.speed_bytes_per_s(now) })
    }

    /// Measures the progress of a transfer.
    pub(super) fn arrived(&self, transfer: &Transfer, now: Tick) -> DueActions {
        let done_bytes = transfer.file.done_bytes();
        let mut meters = self.meters.lock();
        if meters.len() >= MEASURED_MAX && !meters.contains_key(&transfer.key) {
            meters.clear();
        }
        let meter = meters.entry(transfer.key.clone()).or_insert_with(|| TransferMeter::new(now, done_bytes));
        meter.arrived(now, done_bytes);
        DueActions { report: meter.claim_report(now), store: meter.claim_store(now) }
    }

    /// Begins to measure a transfer, or forgets one that has ended.
    pub(super) fn changed(&self, transfer: &Transfer, now: Tick) {
        if transfer.file.state().has_ended() {
            self.meters.lock().remove(&transfer.key);
        } else {
            // The change is reported and stored in any case.
            self.arrived(transfer, now);
        }
    }

    /// Sends news to the subscribers of the transfer.
    pub(super) fn report(&self, news: TransferNews) {
        let Transfer { project, user, .. } = &news.status.transfer;
        let topics = [(*project, None), (*project, Some(user.clone()))];
        let news = Arc::new(news);
        let followers = self.followers.lock();
        for sender in topics.iter().filter_map(|topic| followers.get(topic)) {
            // Fails if the last one has left.
            let _ = sender.send(news.clone());
        }
    }
}

impl Transfers {
    /// Subscribes to the events of the transfers in a project, or only of those that `user` has requested
    /// there. The caller has to check permissions. Progress comes at most four times a second for each
    /// transfer.
    pub fn follow(
        &self,
        project: ProjectNumber,
        user: Option<&str>,
    ) -> broadcast::Receiver<Arc<TransferNews>> {
        let topic = (project, user.map(str::to_owned));
        let mut followers = self.running.followers.lock();
        if let Some(sender) = followers.get(&topic) {
            return sender.subscribe();
        }
        followers.retain(|_, sender| sender.receiver_count() > 0);
        let (sender, receiver) = broadcast::channel(NEWS_MAX);
        followers.insert(topic, sender);
        receiver
    }
}
