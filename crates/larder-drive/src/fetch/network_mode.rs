//! Applies the network mode: unrestricted, for readers only (metered), or offline. Also learns that the
//! server cannot be reached.

use super::Fetch;
use larder_policy::NetworkMode;
use larder_policy::plan::PlannerEvent;

impl Fetch {
    /// Returns how the network may be used.
    pub fn network_mode(&self) -> NetworkMode {
        self.shared.scheduler.lock().network_mode
    }

    /// Sets the network mode. Readers that wait for the server when it goes offline get an error at once.
    pub fn set_network_mode(&self, mode: NetworkMode) {
        let shared = &*self.shared;
        let mut scheduler = shared.scheduler.lock();
        let was = std::mem::replace(&mut scheduler.network_mode, mode);
        let now = shared.now();
        match (was == NetworkMode::Offline, mode.refusal(false)) {
            (false, Some(refusal)) => {
                scheduler.dispatch(now, PlannerEvent::Offline);
                scheduler.give_up(now, Some(&refusal), |_| true);
                let ahead = scheduler.readers.cancel(|_| true);
                ahead.into_iter().for_each(|event| scheduler.dispatch(now, event));
            }
            (true, None) => scheduler.dispatch(now, PlannerEvent::Online),
            _ => {}
        }
        scheduler.apply_settings(now);
        scheduler.hold_fetches(now);
        shared.pump(&mut scheduler, None);
        shared.feed_cv.notify_one();
    }

    /// Records that the server could not be reached, for the first time or again. If that lasts as long as a
    /// read may take, further reads do not wait as long.
    pub fn note_unreachable(&self, is_first: bool) {
        let shared = &*self.shared;
        let mut scheduler = shared.scheduler.lock();
        let now = shared.now();
        let outage = scheduler.outage.update(now, shared.source.received());
        outage.note_unreachable(now, is_first, shared.deadline);
    }

    /// Sets whether reads of a file wait while its fetch is paused. Applies to present readers too.
    pub fn set_pause_holds_readers(&self, holds: bool) {
        let shared = &*self.shared;
        let now = shared.now();
        let mut scheduler = shared.scheduler.lock();
        scheduler.settings.pause_holds_readers = holds;
        scheduler.apply_settings(now);
        let files = scheduler.requested.files.keys().copied();
        let paused: Vec<_> = files.filter(|file| scheduler.requested.is_held(*file)).collect();
        for file in paused {
            let events = if holds { scheduler.readers.hold(file) } else { scheduler.readers.let_go(file) };
            events.into_iter().for_each(|event| scheduler.dispatch(now, event));
        }
        shared.pump(&mut scheduler, None);
    }
}
