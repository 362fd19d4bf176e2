//! The time and the random numbers of the running history.
//!
//! Both are global, because the product takes them as function pointers and calls them on the
//! server's threads. A process therefore runs one history at a time.

use larder_core::Timestamp;
use larder_drive::Clock;
use larder_testkit::Random;
use parking_lot::{Mutex, MutexGuard};
use std::sync::LazyLock;
use std::time::Duration;

/// The year 2100, so that the times that the kernel gives local files are always in the past.
const START_S: i64 = 4_102_444_800;

static TURN: Mutex<()> = Mutex::new(());
static STATE: LazyLock<Mutex<(Clock, Random)>> = LazyLock::new(|| Mutex::new(initial_state()));

fn initial_state() -> (Clock, Random) {
    (Clock::manual(Timestamp::new(START_S, 0)), Random::new(0))
}

/// Starts a history, which lasts until the guard is dropped.
pub fn reset() -> MutexGuard<'static, ()> {
    let turn = TURN.lock();
    *STATE.lock() = initial_state();
    turn
}

pub fn shared() -> Clock {
    STATE.lock().0.clone()
}

pub fn now() -> Timestamp {
    shared().now()
}

pub fn elapsed() -> Duration {
    shared().monotonic()
}

pub fn advance(time: Duration) {
    shared().advance(time.as_nanos() as i64);
}

/// Lets a moment pass between two calls of one step.
pub fn tick() {
    advance(Duration::from_millis(1));
}

pub fn random(bytes: &mut [u8]) {
    bytes.copy_from_slice(&STATE.lock().1.bytes(bytes.len()));
}
