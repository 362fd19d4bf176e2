//! Passes the progress of a slow command on to its client.

use larder_core::stop::{Progress, Stop};
use larder_core::{Error, Result};
use larder_drive::maintenance::TaskProgress;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// How often a slow call reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `work` on another thread, so that this thread can pass its progress to `report`.
pub(super) fn report_phases<T: Send>(
    report: &dyn Fn(TaskProgress),
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    // This `Stop` is never set. It only carries the progress that `work` reports in its scope.
    let stop = Stop::new();
    let span = tracing::Span::current();
    let (running, finished) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let worker = std::thread::Builder::new()
            .name("command".to_owned())
            .spawn_scoped(scope, || {
                // Dropping the sender ends the loop below, even if `work` panics.
                let _running = running;
                span.in_scope(|| stop.scope(work))
            })
            .map_err(|error| Error::io("starting a thread", error))?;

        while finished.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let Progress { phase, done, total } = stop.progress();
            if let Some(phase) = phase {
                report(TaskProgress {
                    step: phase.to_owned(),
                    done,
                    total,
                    bytes: false,
                });
            }
        }

        worker
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::stop;

    #[test]
    fn reports_the_phase_of_running_work() {
        let (sender, reports) = mpsc::channel();
        let reported = report_phases(&|progress| drop(sender.send(progress)), move || {
            stop::start_phase("applying", 3);
            stop::step()?;
            let next = || reports.recv_timeout(Duration::from_secs(60)).ok();
            Ok(std::iter::from_fn(next).find(|progress| progress.done > 0))
        });
        let progress = reported
            .expect("the work succeeds")
            .expect("the step is reported");
        assert_eq!(
            (progress.step.as_str(), progress.done, progress.total),
            ("applying", 1, 3)
        );
    }
}
