//! The dependencies that the application provides to a transfer, and the backoff between attempts
//! to reach a server.

use larder_core::{Error, Result};
use larder_drive::maintenance::TaskProgress;
use larder_policy::Tick;
use larder_policy::transfer::RetryDeadline;
use larder_sync::LocalTransfers;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The hint for a transfer that has given up waiting for the server.
pub(super) const RESUME_HINT: &str = "run the command again later: it resumes where it stopped";

/// The dependencies that the application provides to a transfer.
#[derive(Clone, Copy)]
pub struct TransferDeps<'a> {
    /// Receives progress updates.
    pub report: &'a (dyn Fn(&TaskProgress) + Sync),
    /// Lists the files, so that the user can see, pause and cancel them.
    pub transfers: &'a LocalTransfers,
    /// Returns the monotonic time.
    pub tick: fn() -> Tick,
    /// Returns a random number, used as jitter for retry delays.
    pub jitter: fn() -> u32,
}

/// Returns the form in which `path` is listed: absolute, and without symlinks. It need not exist.
pub(crate) fn listed_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    match (path.canonicalize(), path.parent(), path.file_name()) {
        (Ok(resolved), ..) => resolved,
        (Err(_), Some(parent), Some(name)) => listed_path(parent).join(name),
        _ => path,
    }
}

/// Blocks the calling thread for `wait`.
#[expect(
    clippy::disallowed_methods,
    reason = "there is no event to wait for: the server does not announce that it is available again"
)]
pub(crate) fn pause(wait: Duration) {
    std::thread::sleep(wait);
}

impl TransferDeps<'_> {
    /// Shows a step whose length is unknown.
    pub(super) fn show(&self, step: String) {
        (self.report)(&TaskProgress {
            step,
            done: 0,
            total: 0,
            bytes: true,
        });
    }

    /// Backs off after `error` before the transfer's next attempt, and passes the reason to `show`.
    ///
    /// # Errors
    /// Returns `error` if the retry deadline has passed.
    pub(super) fn back_off(
        &self,
        error: Error,
        deadline: &mut RetryDeadline,
        show: impl FnOnce(String),
    ) -> Result<()> {
        let now = (self.tick)();
        // If the content's host device is paused, ignore the retry delay that it requests, because
        // its user may resume it sooner.
        let retry_after = if error.is_hosted_elsewhere() {
            None
        } else {
            error.retry_after()
        };
        let Some(retry_at) = deadline.record_failure(now, retry_after, (self.jitter)()) else {
            return Err(error);
        };

        show(format!("Waiting: {error}"));
        pause(retry_at.since(now));
        Ok(())
    }
}
