//! Reports the state of the service to systemd. Source: sd_notify(3).

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// How much longer systemd waits for the service after each call to [`still_starting`].
const START_EXTENSION: Duration = Duration::from_secs(15 * 60);

/// Sends `state`, such as `READY=1`. Does nothing if the process was not started by systemd.
pub fn notify(state: &str) {
    if let Err(error) = try_notify(state) {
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

#[expect(
    clippy::disallowed_methods,
    reason = "only the program itself reads the environment"
)]
fn try_notify(state: &str) -> std::io::Result<()> {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else {
        return Ok(());
    };
    let address = match path.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(&path)?,
    };
    UnixDatagram::unbound()?
        .send_to_addr(state.as_bytes(), &address)
        .map(|_| ())
}

/// Returns how often to send `WATCHDOG=1`, which is half of systemd's timeout, or `None` if the
/// watchdog is not enabled. Source: sd_watchdog_enabled(3).
#[expect(
    clippy::disallowed_methods,
    reason = "only the program itself reads the environment"
)]
pub fn watchdog_period() -> Option<Duration> {
    let is_for_this_process = std::env::var("WATCHDOG_PID")
        .ok()
        .is_none_or(|pid| pid == std::process::id().to_string());
    let timeout_us: u64 = std::env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    (is_for_this_process && timeout_us > 0).then(|| Duration::from_micros(timeout_us / 2))
}
