//! Syncs a pair of folders whenever either side changes.
//!
//! `FolderSync` performs each run, and this module decides when to run. The device's follower
//! reports changes on the server like local changes.

use super::runner::{EventSink, FolderEnv, Outcome, RunEvent, Runner, Trigger, stopped_error};
use larder_core::{Error, Result};
use larder_policy::Retry;
use larder_policy::retry::MAX_SYNC_DELAY;
use larder_sync::folder::{
    FolderSync, ScanIntervals, ScanSchedule, SyncSummary, TIMES_DELAY, Wakeup,
};
use larder_system::clock::tick;
use larder_system::random;
use std::collections::BTreeSet;
use std::time::Duration;

/// A file modified within this period may still be incomplete.
pub(super) const QUIET_PERIOD: Duration = Duration::from_millis(800);
/// Interval between full scans, which are needed because some file systems do not report changes.
const FULL_SCAN_INTERVAL: Duration = Duration::from_secs(600);
/// Interval between full scans if some folders cannot be watched.
const UNWATCHED_SCAN_INTERVAL: Duration = Duration::from_secs(30);
const SCAN_INTERVALS: ScanIntervals = ScanIntervals {
    local: FULL_SCAN_INTERVAL,
    remote: FULL_SCAN_INTERVAL,
    unwatched: UNWATCHED_SCAN_INTERVAL,
    mount_check: Duration::MAX,
};
/// Maximum time by which a file that is being written delays the next run.
const MAX_BUSY_DELAY: Duration = Duration::from_secs(4);

/// Syncs the folders once, and then again after every change.
///
/// Sends a summary of the first run, and of each later run that changed something or has different
/// warnings. Errors after the first run are sent and retried on the next change, because
/// something that an application deletes often reappears a moment later.
///
/// # Errors
/// Errors from the first [`FolderSync::run`], except `Unavailable`; errors from starting a thread.
pub(super) fn run(
    env: &FolderEnv,
    runner: &Runner,
    sync: &FolderSync,
    device_id: &str,
    sink: &EventSink,
) -> Result<()> {
    let local = &runner.folder.local;
    sync.transfer_in_background()?;
    let watcher = sync.watcher();
    runner.follow(watcher.changes());
    let subscribe = || {
        let (changes, local) = (watcher.changes().clone(), local.clone());
        env.follower
            .subscribe(&runner.folder.project, move || changes.mark_changed(&local))
    };
    let mut subscription = Some(subscribe());

    let mut retry = Retry::new(MAX_SYNC_DELAY);
    let mut busy_backoff = Retry::new(MAX_BUSY_DELAY);
    let mut deferred_retry_delay = QUIET_PERIOD;
    let mut is_first = true;
    let mut last_output = LastOutput {
        sink,
        warnings: Vec::new(),
        moved_out_count: 0,
        transferring: BTreeSet::new(),
        error_text: String::new(),
    };
    let mut schedule = ScanSchedule::new(watcher, local, SCAN_INTERVALS);
    let mut wakeup = Wakeup::FullScan;

    while !runner.is_stopped() {
        let is_requested = runner.begin_run();
        if is_requested {
            schedule.request_full_scan();
        }
        // Starting again also replaces the watches, which a mount would have left behind.
        env.check_location(local)?;
        let outcome = schedule.scan(|changed| {
            sync.run(changed, &|progress| {
                runner.record_step(progress);
                if is_first {
                    sink(RunEvent::Progress(progress.clone()));
                }
            })
        });
        let has_moved = runner.record_remote_path(&sync.remote_path(), sink);
        if has_moved && runner.trigger == Trigger::Change {
            // The folder starts again once the list has its new path.
            return Ok(());
        }
        match &outcome {
            _ if runner.is_stopped() => break,
            Ok(summary) => runner.end_sync(summary),
            Err(error) => runner.end_run(Outcome::from(error)),
        }

        // The delay before the next run if no changes arrive.
        let mut pause = Duration::MAX;
        let has_failed = outcome.is_err();
        // The minimum delay before the next run, even if changes arrive.
        let min_delay = match outcome {
            Ok(summary) => {
                last_output.send_summary(&summary, is_first);
                if !summary.waiting.is_empty() {
                    // Retry the deferred files with a growing delay: a file that is being written
                    // is finished soon, but a lock may last for hours.
                    pause = pause.min(deferred_retry_delay);
                    deferred_retry_delay = (2 * deferred_retry_delay).min(UNWATCHED_SCAN_INTERVAL);
                }
                // If the run has held back timestamp updates, schedule another run to send them,
                // even if nothing else changes.
                if sync.has_pending_times() {
                    pause = pause.min(TIMES_DELAY);
                }

                is_first = false;
                retry.succeeded();
                delay_after_run(&mut busy_backoff, &summary, wakeup != Wakeup::Timeout)
            }
            // The runner is woken when the hold ends.
            Err(error) if error.is_held() => Duration::ZERO,
            Err(error) if error.is_transient() => {
                if retry.failures() == 0 {
                    tracing::warn!(%error, "connection to the server lost");
                }
                let now = tick();
                pause = retry
                    .failed(now, error.retry_after(), random::jitter())
                    .since(now);
                min_pause(&error, pause)
            }
            Err(error) if is_first => return Err(error),
            // Changes from before a new login have to be reviewed, which happens at the start.
            Err(_) if env.login.reload()?.device_id != device_id => {
                return Err(Error::conflict(
                    "this machine has logged in as a new device",
                ));
            }
            Err(error) => {
                last_output.send_failure(error);
                pause = pause.min(UNWATCHED_SCAN_INTERVAL);
                Duration::ZERO
            }
        };

        // Otherwise, a busy project would repeat a failing run once a second.
        if has_failed {
            subscription = None;
        } else if subscription.is_none() {
            subscription = Some(subscribe());
            // The server may have changed since the run read its feed.
            watcher.changes().mark_changed(local);
        }

        watcher.changes().pause(min_delay);
        wakeup = schedule.wait(pause.saturating_sub(min_delay));
        if wakeup == Wakeup::Changes {
            deferred_retry_delay = QUIET_PERIOD;
        }
    }
    Err(stopped_error())
}

/// Remembers the last output, to avoid repeating it on every run.
struct LastOutput<'a> {
    sink: &'a EventSink,
    warnings: Vec<String>,
    moved_out_count: usize,
    transferring: BTreeSet<String>,
    error_text: String,
}

impl LastOutput<'_> {
    fn send_summary(&mut self, summary: &SyncSummary, is_first: bool) {
        let has_news = summary.warnings != self.warnings
            || summary.moved_out.len() > self.moved_out_count
            || !summary.transferring.is_subset(&self.transferring);
        if is_first || !summary.is_empty() || has_news {
            (self.sink)(RunEvent::Summary(Box::new(summary.clone())));
        }
        self.warnings.clone_from(&summary.warnings);
        self.moved_out_count = summary.moved_out.len();
        self.transferring.clone_from(&summary.transferring);
        self.error_text.clear();
    }

    fn send_failure(&mut self, error: Error) {
        let error_text = error.to_string();
        if error_text != self.error_text {
            (self.sink)(RunEvent::Retrying(error));
            self.error_text = error_text;
        }
    }
}

/// Returns how much of the `pause` after a failure must elapse even if changes arrive.
///
/// This is the whole pause if the server specified a retry delay. Otherwise it is zero, because a
/// change may mean that the problem is gone.
fn min_pause(error: &Error, pause: Duration) -> Duration {
    if error.retry_after().is_some() {
        pause
    } else {
        Duration::ZERO
    }
}

/// Returns the minimum delay after a run. The delay grows as long as changes keep being reported
/// but the runs make no progress, which happens while a file is still being written.
fn delay_after_run(
    busy_backoff: &mut Retry,
    summary: &SyncSummary,
    has_reported_changes: bool,
) -> Duration {
    let completed = summary.sent + summary.received + summary.renamed + summary.deleted;
    let is_stalled = has_reported_changes && completed == 0 && !summary.waiting.is_empty();
    if !is_stalled {
        busy_backoff.succeeded();
        return Duration::ZERO;
    }
    // Maximum jitter yields the full delay.
    busy_backoff.next_delay(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    #[test]
    fn changes_respect_retry_after() {
        let retry_after = Duration::from_secs(7);
        for kind in [ErrorKind::Unavailable, ErrorKind::RateLimited] {
            let error = |wait| Error::new(kind, "busy").with_retry_after(wait);
            assert_eq!(
                min_pause(&error(Some(retry_after)), 2 * retry_after),
                2 * retry_after
            );
            assert_eq!(min_pause(&error(None), 2 * retry_after), Duration::ZERO);
        }
    }

    #[test]
    fn constantly_changing_file_causes_few_runs() {
        let mut busy_backoff = Retry::new(MAX_BUSY_DELAY);
        let busy_file = [("a".to_owned(), "a program is writing it".to_owned())];
        let waiting = |sent| SyncSummary {
            waiting: busy_file.clone().into(),
            sent,
            ..SyncSummary::default()
        };
        let delays: Vec<Duration> = (0..10)
            .map(|_| delay_after_run(&mut busy_backoff, &waiting(0), true))
            .collect();
        assert!(
            delays.is_sorted() && delays.ends_with(&[MAX_BUSY_DELAY; 5]),
            "{delays:?}"
        );
        // The delay resets once a run makes progress, or once changes stop arriving.
        for (sent, has_reported_changes) in [(1, true), (0, false)] {
            assert_eq!(
                delay_after_run(&mut busy_backoff, &waiting(sent), has_reported_changes),
                Duration::ZERO
            );
            assert!(delay_after_run(&mut busy_backoff, &waiting(0), true) < QUIET_PERIOD);
        }
    }
}
