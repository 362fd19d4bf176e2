//! Decides when to measure where a server's space went.
//!
//! A measurement reads the whole index, so it runs only when someone asks for it, only if the drive
//! has changed, and in the background. The last result is kept in memory.
//!
//! The alternatives are worse. Running totals would need reference counts, which can drift, and
//! figures from the last garbage collection would be up to a day old.

use larder_core::{Result, Stop};
use larder_drive::Worker;
use larder_drive::maintenance::SpaceReport;
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a request waits for the measurement that it has started.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// A measurement that is faster than this can be repeated immediately.
const NEGLIGIBLE_DURATION: Duration = Duration::from_millis(100);
/// A slower measurement is followed by a pause of this many times its duration beyond
/// [`NEGLIGIBLE_DURATION`].
const PAUSE_FACTOR: u32 = 50;

/// Runs measurements and remembers the last result.
#[derive(Default)]
pub(crate) struct SpaceMeter {
    shared: Arc<Shared>,
    worker: Mutex<Option<Worker<Stop>>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<MeterState>,
    /// Notified when a measurement ends.
    finished: Condvar,
}

#[derive(Default)]
struct MeterState {
    latest: Option<SpaceReport>,
    /// The length of the log when the last successful measurement began. Every change alters the
    /// length.
    measured_log_bytes: Option<u64>,
    paused_until: Option<Instant>,
    /// True if a garbage collection has finished since the last measurement began.
    has_collected: bool,
    is_running: bool,
    is_stopped: bool,
}

impl MeterState {
    fn is_due(&self, log_bytes: u64, has_offloaded: bool, now: Instant) -> bool {
        let has_changed = self.measured_log_bytes != Some(log_bytes);
        let is_paused = self.paused_until.is_some_and(|until| now < until);
        // If data is offloaded, a measurement reads from the bucket, which costs money. Such a
        // drive is therefore measured only once after each garbage collection.
        let is_allowed = self.has_collected || (!is_paused && !has_offloaded);
        has_changed && is_allowed && !self.is_running && !self.is_stopped
    }
}

impl SpaceMeter {
    /// Returns the latest result, if there is one. If a new measurement is due, first starts
    /// `measure` in the background and waits briefly for it.
    pub(crate) fn report(
        &self,
        log_bytes: u64,
        has_offloaded: bool,
        measure: impl FnOnce() -> Result<SpaceReport> + Send + 'static,
    ) -> Result<Option<SpaceReport>> {
        let Shared { state, finished } = &*self.shared;
        let mut state = state.lock();
        let started = Instant::now();
        if state.is_due(log_bytes, has_offloaded, started) {
            let shared = self.shared.clone();
            let worker = Worker::spawn("larder-space", &Arc::new(Stop::new()), move |stop| {
                let measured = stop.scope(measure);

                let Shared { state, finished } = &*shared;
                let mut state = state.lock();
                match measured {
                    Ok(report) => {
                        state.latest = Some(report);
                        state.measured_log_bytes = Some(log_bytes);
                    }
                    Err(_) if stop.is_set() => {}
                    Err(error) => tracing::warn!(%error, "failed to measure the disk usage"),
                }

                let pause = started.elapsed().saturating_sub(NEGLIGIBLE_DURATION) * PAUSE_FACTOR;
                state.paused_until = Some(Instant::now() + pause);
                state.is_running = false;
                finished.notify_all();
            })?;

            *self.worker.lock() = Some(worker);
            state.is_running = true;
            state.has_collected = false;
            finished.wait_while_for(&mut state, |state| state.is_running, MAX_WAIT);
        }
        Ok(state.latest.clone())
    }

    /// Allows the next measurement without a pause, because a garbage collection has finished.
    pub(crate) fn record_collection(&self) {
        self.shared.state.lock().has_collected = true;
    }

    /// Cancels a running measurement and waits for its thread. No measurement starts afterward.
    pub(crate) fn stop(&self) {
        self.shared.state.lock().is_stopped = true;
        let worker = self.worker.lock().take();
        drop(worker);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_changed_drive_is_measured_and_not_too_often() {
        let now = Instant::now();
        let later = now + Duration::from_secs(60);
        let mut state = MeterState {
            measured_log_bytes: Some(5),
            paused_until: Some(later),
            ..MeterState::default()
        };
        assert!(!state.is_due(5, false, later), "nothing has changed");
        assert!(!state.is_due(6, false, now) && state.is_due(6, false, later));
        assert!(
            !state.is_due(6, true, later),
            "manifest pages may be offloaded"
        );
        state.has_collected = true;
        assert!(state.is_due(6, true, now) && !state.is_due(5, true, now));
    }

    #[test]
    fn requests_share_a_slow_measurement_and_do_not_wait_for_its_end() {
        let meter = SpaceMeter::default();
        let endless = || loop {
            larder_core::stop::check()?;
            std::thread::yield_now();
        };
        assert!(
            meter
                .report(1, false, endless)
                .expect("the thread starts")
                .is_none()
        );
        assert!(
            meter
                .report(2, false, || Ok(SpaceReport::default()))
                .expect("nothing starts")
                .is_none()
        );
        meter.stop();
    }
}
