//! Lets a run end at a signal, so that it can say what it has done.

use crate::cli::failure::exit_code;
use crate::daemon::signals::{BlockingSignals, Wake};
use larder_core::{Error, ErrorKind, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The longest time that a run takes to end. A second signal ends it at once.
const END_WAIT: Duration = Duration::from_secs(5);

/// Calls `end` at a signal, to end the calls to the server, and so the run. The result is true from then on.
pub fn end_calls(end: Box<dyn Fn() + Send>) -> Result<Arc<AtomicBool>> {
    let mut signals = BlockingSignals::listen()?;
    let was_interrupted = Arc::new(AtomicBool::new(false));
    let is_over = was_interrupted.clone();
    let wait = move || {
        while signals.wait(Duration::MAX) != Wake::Stop {}
        is_over.store(true, Ordering::Relaxed);
        end();
        while signals.wait(END_WAIT) == Wake::Look {}
        std::process::exit(exit_code(ErrorKind::Unavailable).into());
    };
    // It ends with the process.
    let started = std::thread::Builder::new().name("larder-signals".to_owned()).spawn(wait);
    started.map_err(|e| Error::io("starting a thread", e))?;
    Ok(was_interrupted)
}
