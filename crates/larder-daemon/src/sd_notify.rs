//! Reports the state of the service to systemd. Source: sd_notify(3).

use ::sd_notify::NotifyState;
use std::time::Duration;

/// How much longer systemd waits for the service after each call to [`still_starting`].
const START_EXTENSION: Duration = Duration::from_secs(15 * 60);

/// Sends `state`, such as `READY=1`. Does nothing if the process was not started by systemd.
pub fn notify(state: &str) {
    if let Err(error) = ::sd_notify::notify(&[NotifyState::Custom(state)]) {
        tracing::warn!(%error, state, "sd_notify failed");
    }
}

/// Reports that the service is ready, with a line that describes it.
pub fn ready(status: &str) {
    // A file name in the status could contain a newline, which systemd would treat as the start of
    // another `KEY=VALUE` line.
    notify(&format!("READY=1\nSTATUS={}", status.replace('\n', " ")));
}

/// Reports what the starting service is doing, and extends its start timeout.
pub(crate) fn still_starting(status: &str) {
    notify(&format!(
        "EXTEND_TIMEOUT_USEC={}\nSTATUS={status}",
        START_EXTENSION.as_micros()
    ));
}

/// Returns true if systemd expects notifications.
#[expect(
    clippy::disallowed_methods,
    reason = "only the program itself reads the environment"
)]
pub fn is_enabled() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Returns how often to send `WATCHDOG=1`, which is half of systemd's timeout, or `None` if the
/// watchdog is not enabled. Source: sd_watchdog_enabled(3).
pub fn watchdog_period() -> Option<Duration> {
    let timeout = ::sd_notify::watchdog_enabled()?;
    (!timeout.is_zero()).then(|| timeout / 2)
}
