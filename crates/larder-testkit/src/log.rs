//! Captures the log of a test.

use parking_lot::Mutex;
use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Level};

/// The lines that were logged. Clones share them.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `work`, and returns everything that this thread logs during it at `level` or above.
pub fn capture_logs(level: Level, work: impl FnOnce()) -> String {
    // While only one subscriber exists, tracing asks the current thread's subscriber whether a new
    // call site is enabled, and caches the result for all threads. A parallel test could then
    // disable our messages.
    static SECOND_SUBSCRIBER: OnceLock<Dispatch> = OnceLock::new();
    SECOND_SUBSCRIBER.get_or_init(|| Dispatch::new(NoSubscriber::default()));

    let lines = Lines::default();
    let writer = lines.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(level)
        .with_ansi(false)
        .without_time()
        .with_writer(move || writer.clone())
        .finish();
    tracing::subscriber::with_default(subscriber, work);
    let text = lines.0.lock().clone();
    String::from_utf8(text).expect("the log is UTF-8")
}
