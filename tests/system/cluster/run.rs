//! State shared by all clients in one run: a clock, the stop signal, and self-verifying file
//! contents.

use crate::support::http::{Client, TestResponse};
use crate::support::server::PASSWORD;
use larder_testkit::Random;
use parking_lot::{Condvar, Mutex};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Deadline for anything that must happen eventually. It is ample even on a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(180);
/// The request timeout of clients.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The polling interval for changes that send no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The size class of a file's content.
#[derive(Clone, Copy)]
pub enum Size {
    /// Up to 2 KiB, and never offloaded.
    Small,
    /// Large enough to be offloaded.
    Medium,
    /// Several chunks of an upload.
    Large,
}

/// The minimum length of each size class.
const MIN_LENGTHS: [u64; 3] = [16, 100 << 10, 800 << 10];

/// One run of the workload.
pub struct Run {
    started: Instant,
    next_content: AtomicU64,
    is_over: Mutex<bool>,
    stopped: Condvar,
}

impl Run {
    pub fn new() -> Run {
        let next_content = AtomicU64::new(1);
        Run {
            started: Instant::now(),
            next_content,
            is_over: Mutex::new(false),
            stopped: Condvar::new(),
        }
    }

    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns a unique content number.
    pub fn new_content(&self, size: Size) -> u64 {
        self.next_content.fetch_add(1, Ordering::Relaxed) * 10 + size as u64
    }

    /// Sleeps for `pause_ms`, so that clients leave CPU time for other processes. Returns false
    /// once the run is over.
    pub fn sleep_while_running(&self, pause_ms: u64) -> bool {
        let mut is_over = self.is_over.lock();
        self.stopped.wait_while_for(
            &mut is_over,
            |is_over| !*is_over,
            Duration::from_millis(pause_ms),
        );
        !*is_over
    }

    /// Runs `work`, and stops the run for all clients when it returns or panics.
    pub fn stop_after<T>(&self, work: impl FnOnce() -> T) -> T {
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        *self.is_over.lock() = true;
        self.stopped.notify_all();
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Returns the content with this number.
pub fn content(number: u64) -> Vec<u8> {
    let mut random = Random::new(number);
    let length = MIN_LENGTHS[(number % 10) as usize % MIN_LENGTHS.len()] + random.below(2000);
    [&number.to_le_bytes()[..], &random.bytes(length as usize)].concat()
}

/// Returns the content number of `bytes`. Panics unless the content is intact.
#[track_caller]
pub fn content_number(bytes: &[u8], path: &str) -> u64 {
    let number = bytes.first_chunk().map(|start| u64::from_le_bytes(*start));
    let intact = number.filter(|number| bytes == content(*number));
    intact.unwrap_or_else(|| {
        panic!(
            "{path} has {} bytes that no client has written",
            bytes.len()
        )
    })
}

/// Returns a client that logs in as `admin`.
pub fn client(address: SocketAddr) -> Client {
    Client::new(address, "admin", PASSWORD).with_timeout(REQUEST_TIMEOUT)
}

/// Returns the response, or `None` for a transient failure: a connection error, a 5xx or a 429.
pub fn non_transient(response: std::io::Result<TestResponse>) -> Option<TestResponse> {
    response
        .ok()
        .filter(|response| response.status < 500 && response.status != 429)
}

/// Retries a request until it gets a definite response.
#[track_caller]
pub fn send_with_retry(
    client: &mut Client,
    line: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> TestResponse {
    let (method, path) = line
        .split_once(' ')
        .expect("the line has a method and a path");
    eventually(line, || {
        non_transient(client.send(method, path, headers, body))
    })
}

/// Retries `attempt` until it returns `Some`. Panics after [`DEADLINE`].
#[track_caller]
pub fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let (_sender, never) = mpsc::channel::<()>();
    let started = Instant::now();
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(
            started.elapsed() < DEADLINE,
            "timed out after {DEADLINE:?}: {what}"
        );
        let _ = never.recv_timeout(POLL_INTERVAL);
    }
}
