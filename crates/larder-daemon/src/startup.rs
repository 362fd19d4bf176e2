//! Reports the progress of a slow start, such as an index rebuild or a restore, to the log and to
//! systemd.
//!
//! A rebuild can take hours and starts over if interrupted, so any fixed timeout would make some
//! drive restart forever. The timeout is extended even without progress, because a restart does not
//! help a disk that is retrying a bad sector.

use crate::sd_notify;
use larder_core::stop::{Progress, Stop};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// How often the status in systemd is updated. A start that takes less time reports nothing.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);
/// The pause between log lines doubles until it reaches this length.
const MAX_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long work that cannot measure its progress runs before it is reported.
const UNMEASURED_DELAY: Duration = Duration::from_secs(20);

/// Runs `work` while reporting its phases and extending systemd's start timeout. `task` describes
/// the work outside of its phases.
pub fn with_progress<T>(task: &str, work: impl FnOnce() -> T) -> T {
    // This `Stop` is never set. It only carries the progress that `work` reports in its scope.
    let stop = &Stop::new();
    std::thread::scope(|scope| {
        // Dropping the sender ends the reports, even if `work` panics.
        let (_running, finished) = mpsc::channel();
        let thread = std::thread::Builder::new().name("larder-progress".to_owned());
        if let Err(error) = thread.spawn_scoped(scope, move || report(task, stop, &finished)) {
            tracing::warn!(%error, "cannot report progress");
        }
        stop.scope(work)
    })
}

fn report(task: &str, stop: &Stop, finished: &Receiver<()>) {
    let started = Instant::now();
    let mut next_log_at = Duration::ZERO;
    // The first sample of the current phase.
    let mut first = Progress::default();
    let mut first_at = started;

    while finished.recv_timeout(STATUS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let progress = stop.progress();
        let elapsed = started.elapsed();
        if progress.phase != first.phase {
            first = progress;
            first_at = Instant::now();
        }

        let steps = progress.done.saturating_sub(first.done);
        let status = match describe(progress, steps, first_at.elapsed()) {
            Some(status) => status,
            None if elapsed >= UNMEASURED_DELAY => task.to_owned(),
            None => continue,
        };

        sd_notify::still_starting(&status);
        if elapsed >= next_log_at {
            // Use a warning, so that the default log level shows why the drive is unavailable.
            tracing::warn!("{status}");
            next_log_at = elapsed + elapsed.min(MAX_LOG_INTERVAL);
        }
    }
}

/// Describes a phase that has recently taken `steps` in `elapsed`. Returns `None` if no phase is
/// running.
fn describe(progress: Progress, steps: u64, elapsed: Duration) -> Option<String> {
    let Progress { phase, done, total } = progress;
    let phase = phase?;
    if done >= total {
        return None;
    }

    // Assume that the rate stays the same. Without any steps, there is no estimate.
    let minutes_left = ((total - done) * elapsed.as_secs()).checked_div(steps * 60);
    let estimate = match minutes_left {
        None | Some(0) => String::new(),
        Some(minutes @ ..60) => format!(", about {minutes} min left"),
        Some(minutes) => format!(", about {} h {} min left", minutes / 60, minutes % 60),
    };
    Some(format!("{phase}: {}%{estimate}", done * 100 / total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_the_remaining_time() {
        for (done, steps, expected) in [
            (0, 0, Some("Reading: 0%")),
            (250, 10, Some("Reading: 25%, about 1 h 15 min left")),
            (250, 250, Some("Reading: 25%, about 3 min left")),
            (999, 250, Some("Reading: 99%")),
            (1000, 250, None),
        ] {
            let progress = Progress {
                phase: Some("Reading"),
                done,
                total: 1000,
            };
            assert_eq!(
                describe(progress, steps, Duration::from_secs(60)).as_deref(),
                expected
            );
        }
    }
}
