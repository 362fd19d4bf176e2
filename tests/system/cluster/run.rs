//! What all clients of one run share: a clock, the signal to stop, and contents that show if they are whole.

use crate::support::http::{Answer, Client};
use crate::support::server::PASSWORD;
use larder_testkit::Random;
use parking_lot::{Condvar, Mutex};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Time limit of everything that must happen at last; ample even on a busy machine.
pub const LIMIT: Duration = Duration::from_secs(180);
/// The time after which clients give up a request.
const PATIENCE: Duration = Duration::from_secs(15);
/// The time between two looks at something that sends no notification.
const POLL: Duration = Duration::from_millis(200);

/// The length of a content.
#[derive(Clone, Copy)]
pub enum Size {
    /// Up to 2 KiB: it is never evicted.
    Small,
    /// Long enough to be evicted.
    Medium,
    /// Several chunks of an upload.
    Large,
}

/// The lengths of these, at least.
const SIZES_BYTES: [u64; 3] = [16, 100 << 10, 800 << 10];

/// One run of the job.
pub struct Run {
    started: Instant,
    contents: AtomicU64,
    is_over: Mutex<bool>,
    ended: Condvar,
}

impl Run {
    pub fn new() -> Run {
        let contents = AtomicU64::new(1);
        Run { started: Instant::now(), contents, is_over: Mutex::new(false), ended: Condvar::new() }
    }

    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the number of a content that no other call gets.
    pub fn new_content(&self, size: Size) -> u64 {
        self.contents.fetch_add(1, Ordering::Relaxed) * 10 + size as u64
    }

    /// Lets `pause_ms` pass, so that clients leave the processors to others. Returns false once the run is
    /// over.
    pub fn goes_on_after(&self, pause_ms: u64) -> bool {
        let mut is_over = self.is_over.lock();
        self.ended.wait_while_for(&mut is_over, |is_over| !*is_over, Duration::from_millis(pause_ms));
        !*is_over
    }

    /// Does `work`, and ends the run for all when it returns or panics.
    pub fn until_end_of<T>(&self, work: impl FnOnce() -> T) -> T {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        *self.is_over.lock() = true;
        self.ended.notify_all();
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Returns the content with this number.
pub fn content(number: u64) -> Vec<u8> {
    let mut random = Random::new(number);
    let length = SIZES_BYTES[(number % 10) as usize % SIZES_BYTES.len()] + random.below(2000);
    [&number.to_le_bytes()[..], &random.bytes(length as usize)].concat()
}

/// Returns the number of a content. Panics unless it is whole.
#[track_caller]
pub fn number_of(bytes: &[u8], path: &str) -> u64 {
    let number = bytes.first_chunk().map(|start| u64::from_le_bytes(*start));
    let whole = number.filter(|number| bytes == content(*number));
    whole.unwrap_or_else(|| panic!("{path} has {} bytes that no client has written", bytes.len()))
}

/// Returns a client of `admin`.
pub fn client(address: SocketAddr) -> Client {
    Client::new(address, "admin", PASSWORD).impatient(PATIENCE)
}

/// Returns the answer, unless it only says that the server cannot answer now.
pub fn definite(answer: std::io::Result<Answer>) -> Option<Answer> {
    answer.ok().filter(|answer| answer.status < 500 && answer.status != 429)
}

/// Sends a request until it has a definite answer.
#[track_caller]
pub fn insist(client: &mut Client, line: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
    let (method, path) = line.split_once(' ').expect("the line has a method and a path");
    at_last(line, || definite(client.send(method, path, headers, body)))
}

/// Repeats `attempt` until it returns something. Panics after [`LIMIT`].
#[track_caller]
pub fn at_last<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let (_sender, never) = mpsc::channel::<()>();
    let started = Instant::now();
    loop {
        if let Some(outcome) = attempt() {
            return outcome;
        }
        assert!(started.elapsed() < LIMIT, "not within {LIMIT:?}: {what}");
        let _ = never.recv_timeout(POLL);
    }
}
