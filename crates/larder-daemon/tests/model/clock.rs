//! The time and the random numbers of the running history.
//!
//! Both are global, because the product takes them as function pointers and calls them on the
//! server's threads. A process therefore runs one history at a time.

use crate::operation::User;
use larder_core::{MINUTE_NS, Timestamp};
use larder_drive::Clock;
use larder_testkit::Random;
use parking_lot::{Mutex, MutexGuard};
use std::sync::LazyLock;
use std::time::Duration;

/// The year 2100, so that the times that the kernel gives local files are always in the past.
const START_S: i64 = 4_102_444_800;

static TURN: Mutex<()> = Mutex::new(());
static STATE: LazyLock<Mutex<State>> = LazyLock::new(|| Mutex::new(initial_state()));

struct State {
    server: Clock,
    devices: [Clock; 2],
    random: Random,
}

fn initial_state() -> State {
    let start = Timestamp::new(START_S, 0);
    State {
        server: Clock::manual(start),
        devices: User::ALL.map(|_| Clock::manual(start)),
        random: Random::new(0),
    }
}

/// Starts a history, which lasts until the guard is dropped.
pub fn reset() -> MutexGuard<'static, ()> {
    let turn = TURN.lock();
    *STATE.lock() = initial_state();
    turn
}

pub fn of_server() -> Clock {
    STATE.lock().server.clone()
}

/// Returns the clock of a user's laptop and synced folder.
pub fn of_device(user: User) -> Clock {
    STATE.lock().devices[user as usize].clone()
}

/// Sets the clock of a user's devices this many minutes ahead of the server's clock.
pub fn set_device(user: User, ahead_minutes: i64) {
    let clock = of_device(user);
    clock.jump(now().0 + ahead_minutes * MINUTE_NS - clock.now().0);
}

pub fn now() -> Timestamp {
    of_server().now()
}

pub fn elapsed() -> Duration {
    of_server().monotonic()
}

pub fn advance(time: Duration) {
    let state = STATE.lock();
    for clock in state.devices.iter().chain([&state.server]) {
        clock.advance(time.as_nanos() as i64);
    }
}

/// Lets a moment pass between two calls of one step.
pub fn tick() {
    advance(Duration::from_millis(1));
}

pub fn random(bytes: &mut [u8]) {
    bytes.copy_from_slice(&STATE.lock().random.bytes(bytes.len()));
}
