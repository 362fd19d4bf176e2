//! What a transfer gets from the program, and the pauses between its attempts to reach a server.

use larder_core::{Error, Result};
use larder_drive::maintenance::TaskProgress;
use larder_policy::Tick;
use larder_policy::transfer::Patience;
use std::time::Duration;

/// What a transfer gets from the program.
#[derive(Clone, Copy)]
pub struct TransferParts<'a> {
    /// Gets the progress.
    pub report: &'a (dyn Fn(&TaskProgress) + Sync),
    /// Returns the monotonic time.
    pub tick: fn() -> Tick,
    /// Returns a random number, which selects the wait before a retry.
    pub jitter: fn() -> u32,
}

/// Blocks the calling thread for this time.
#[expect(clippy::disallowed_methods, reason = "a server sends no event when another attempt may succeed")]
pub(crate) fn pause(wait: Duration) {
    std::thread::sleep(wait);
}

impl TransferParts<'_> {
    /// Waits after `error` before the next attempt of a transfer. `show` gets the reason.
    ///
    /// # Errors
    /// `error`, if the transfer waits no longer.
    pub(super) fn pause_after(
        &self,
        error: Error,
        patience: &mut Patience,
        show: impl FnOnce(String),
    ) -> Result<()> {
        let now = (self.tick)();
        // The user of the device with the file may end its pause earlier.
        let asked = error.retry_after().filter(|_| !error.is_elsewhere());
        let Some(next) = patience.failed(now, asked, (self.jitter)()) else { return Err(error) };
        show(format!("Waiting: {error}"));
        pause(next.since(now));
        Ok(())
    }
}
