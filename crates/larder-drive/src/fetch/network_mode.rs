//! Applies the network mode (online, metered or paused) and tracks server outages. In
//! metered mode, only reads fetch data.

use super::{Fetcher, sleep_error};
use larder_core::NodeId;
use larder_policy::NetworkMode;
use larder_policy::plan::PlannerEvent;
use std::time::Duration;

/// How long reads are rejected if nobody reports the end of a sleep. The clock stands still during
/// the sleep itself, and the kernel gives up on falling asleep after 20 seconds.
const SLEEP_TIMEOUT: Duration = Duration::from_secs(30);

impl Fetcher {
    /// Returns how the network may be used.
    pub fn network_mode(&self) -> NetworkMode {
        self.shared.scheduler.lock().network_mode
    }

    /// Sets the network mode. While it is paused, the programs that were downloading or had
    /// the file open wait, and other reads that need the server fail.
    pub fn set_network_mode(&self, mode: NetworkMode) {
        let was_paused = self.network_mode() == NetworkMode::Paused;
        let is_paused = mode == NetworkMode::Paused;
        if is_paused && !was_paused {
            self.hold_open_files(NodeId::ROOT);
            self.pause_downloads(NodeId::ROOT);
        }
        self.apply_network_mode(mode);
        if was_paused && !is_paused {
            self.resume_downloads(NodeId::ROOT);
        }
    }

    fn apply_network_mode(&self, mode: NetworkMode) {
        let shared = &*self.shared;
        let mut scheduler = shared.scheduler.lock();
        let was_paused = scheduler.network_mode == NetworkMode::Paused;
        scheduler.network_mode = mode;
        let now = shared.now();

        // Reads are rejected only if the new mode is paused.
        match scheduler.read_rejection() {
            Some(rejection) if !was_paused => {
                scheduler.dispatch(now, PlannerEvent::Offline);
                scheduler.fail_reads(now, Some(&rejection), |_| true);
                for event in scheduler.readers.cancel(|_| true) {
                    scheduler.dispatch(now, event);
                }
            }
            None if was_paused => scheduler.dispatch(now, PlannerEvent::Online),
            _ => {}
        }

        scheduler.update_pause(now);
        shared.pump(&mut scheduler);
        shared.feed_task.wake();
    }

    /// Fails all reads that need the server, including paused ones, until the machine has woken up.
    /// The kernel cannot freeze a process that is waiting for a mount.
    pub fn set_sleeping(&self, is_sleeping: bool) {
        let shared = &*self.shared;
        let mut scheduler = shared.scheduler.lock();
        let now = shared.now();
        if !is_sleeping {
            scheduler.sleeps_until = now;
            return;
        }

        scheduler.sleeps_until = now.after(SLEEP_TIMEOUT);
        scheduler.fail_reads(now, Some(&sleep_error()), |_| true);
        scheduler.fail_held_reads(&sleep_error(), |_| true);
        shared.pump(&mut scheduler);
    }

    /// Records a failed attempt to reach the server. `is_first` is true for the first failure of an
    /// outage. Once the outage has lasted as long as the read deadline, later reads fail faster.
    pub fn record_unreachable(&self, is_first: bool) {
        let shared = &*self.shared;
        let mut scheduler = shared.scheduler.lock();
        let now = shared.now();
        let outage = scheduler.outage.update(now, shared.received());
        outage.record_unreachable(now, is_first, shared.deadline);
        scheduler.requested.obstacles.set_connected(false);
    }

    /// Records that the server answers again, and retries the fetches that have failed.
    pub fn record_reachable(&self) {
        let mut scheduler = self.shared.scheduler.lock();
        scheduler.requested.obstacles.set_connected(true);
        drop(scheduler);
        self.retry_now();
    }

    /// Returns false between [`Fetcher::record_unreachable`] and [`Fetcher::record_reachable`].
    pub fn is_connected(&self) -> bool {
        self.shared
            .scheduler
            .lock()
            .requested
            .obstacles
            .is_connected()
    }

    /// Retries the requested files that are backing off after an error.
    pub fn retry_now(&self) {
        let shared = &*self.shared;
        let mut scheduler = shared.scheduler.lock();
        if scheduler.requested.unfinished_count() == 0 {
            return;
        }

        let now = shared.now();
        scheduler.requested.retry_now(now);
        if scheduler.network_mode != NetworkMode::Paused {
            scheduler.dispatch(now, PlannerEvent::Online);
        }
        shared.pump(&mut scheduler);
        shared.feed_task.wake();
    }

    /// Records that the server has stopped responding, for example because the network drops all
    /// packets. Waiting and later reads fail within seconds, unless data arrives.
    pub fn record_unresponsive(&self) {
        let shared = &*self.shared;
        let mut scheduler = shared.scheduler.lock();
        let now = shared.now();
        let outage = scheduler.outage.update(now, shared.received());
        let deadline = outage.record_unresponsive(now);

        scheduler.readers.shorten_deadlines(deadline);
        shared.pump(&mut scheduler);
    }
}
