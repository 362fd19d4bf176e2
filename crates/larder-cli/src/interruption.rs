//! Stops a command gracefully on a signal, so that it can report what it has done.

use crate::failure::exit_code;
use larder_core::{Error, ErrorKind, Result};
use larder_daemon::signals::{BlockingSignals, WakeReason};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Grace period before the process is forced to exit. A second signal exits immediately.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Calls `cancel` when a stop signal arrives. `cancel` should abort the requests to the server,
/// which stops the command. The returned flag is set once the signal has arrived.
pub fn cancel_on_signal(cancel: Box<dyn Fn() + Send>) -> Result<Arc<AtomicBool>> {
    let mut signals = BlockingSignals::listen()?;
    let was_interrupted = Arc::new(AtomicBool::new(false));
    let flag = was_interrupted.clone();
    let wait = move || {
        while signals.wait(Duration::MAX) != WakeReason::Stop {}
        flag.store(true, Ordering::Relaxed);
        cancel();
        // Wait for the grace period to end, or for a second stop signal.
        while signals.wait(GRACE_PERIOD) == WakeReason::Reload {}
        std::process::exit(exit_code(ErrorKind::Unavailable).into());
    };
    // The thread is detached and exits with the process.
    let started = std::thread::Builder::new()
        .name("larder-signals".to_owned())
        .spawn(wait);
    started.map_err(|e| Error::io("starting a thread", e))?;
    Ok(was_interrupted)
}
