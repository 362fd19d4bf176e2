//! Gives a machine a clock that the test controls, with the preloaded library in `clock.c`.
//!
//! As on a real machine, the wall clock is independent of the monotonic clock, which times all
//! timeouts. [`MachineClock::set`] changes the wall clock, and the other methods change the
//! monotonic clock.

use super::process;
use super::server::TestEnv;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Size of a [`Setting`] in the file.
const SLOT_BYTES: u64 = 32;
/// Offset of the byte that names the current slot, after the 256 slots.
const CURRENT_SLOT_OFFSET: u64 = 256 * SLOT_BYTES;
const SLOW_PERCENT: i64 = 1;
const NORMAL_PERCENT: i64 = 100;
const FAST_PERCENT: i64 = 2000;

/// The clock of one machine.
pub struct MachineClock {
    file: File,
    setting: Mutex<Setting>,
}

/// The monotonic clock showed `shown_ns` when the real one showed `real_ns`, and has run at
/// `speed_percent` since then.
struct Setting {
    slot: u8,
    wall_offset_s: i64,
    real_ns: i64,
    shown_ns: i64,
    speed_percent: i64,
}

impl Setting {
    fn shown_at(&self, real_ns: i64) -> i64 {
        self.shown_ns + (real_ns - self.real_ns) * self.speed_percent / 100
    }
}

impl MachineClock {
    /// Gives all processes of `env` their own clock. Requires `cc`.
    pub fn install(env: TestEnv) -> (MachineClock, TestEnv) {
        let library = compile_library(&env.path("."));
        let path = env.path("clock");
        let now_ns = real_now_ns();
        let clock = MachineClock {
            file: File::create(&path).expect("the file is created"),
            setting: Mutex::new(Setting {
                slot: 0,
                wall_offset_s: 0,
                real_ns: now_ns,
                shown_ns: now_ns,
                speed_percent: NORMAL_PERCENT,
            }),
        };
        clock.publish(&clock.setting.lock());

        // `TestEnv::with_env_var` needs `'static` strings, so leak them.
        let env = env
            .with_env_var("LD_PRELOAD", library.display().to_string().leak())
            .with_env_var("LARDER_TEST_CLOCK", path.display().to_string().leak());
        (clock, env)
    }

    /// Sets the wall clock to this offset from the true time, in seconds.
    pub fn set(&self, offset_s: i64) {
        self.update(|setting| setting.wall_offset_s = offset_s);
    }

    /// Returns the time on the monotonic clock.
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.setting.lock().shown_at(real_now_ns()) as u64)
    }

    /// Skips `duration`, which expires the timeouts that are already running and end within it.
    pub fn advance(&self, duration: Duration) {
        self.update(|setting| setting.shown_ns += duration.as_nanos() as i64);
    }

    /// Runs `work`, which waits for a timeout, while time passes 20 times as fast. All other
    /// timeouts shrink too, so `work` must not depend on meeting one.
    pub fn fast_forward<T>(&self, work: impl FnOnce() -> T) -> T {
        self.at_speed(FAST_PERCENT, work)
    }

    /// Runs `work`, which must finish before a timeout, while time passes 100 times as slowly. The
    /// clock does not stop, because processes also wait for a few milliseconds here and there.
    pub fn slow_motion<T>(&self, work: impl FnOnce() -> T) -> T {
        self.at_speed(SLOW_PERCENT, work)
    }

    fn at_speed<T>(&self, percent: i64, work: impl FnOnce() -> T) -> T {
        self.update(|setting| setting.speed_percent = percent);
        let outcome = work();
        self.update(|setting| setting.speed_percent = NORMAL_PERCENT);
        outcome
    }

    fn update(&self, change: impl FnOnce(&mut Setting)) {
        let mut setting = self.setting.lock();
        let now_ns = real_now_ns();
        setting.shown_ns = setting.shown_at(now_ns);
        setting.real_ns = now_ns;
        setting.slot = setting.slot.wrapping_add(1);

        change(&mut setting);
        self.publish(&setting);
    }

    fn publish(&self, setting: &Setting) {
        let fields = [
            setting.wall_offset_s,
            setting.real_ns,
            setting.shown_ns,
            setting.speed_percent,
        ];
        let bytes = fields.map(i64::to_ne_bytes).concat();
        self.file
            .write_all_at(&bytes, u64::from(setting.slot) * SLOT_BYTES)
            .expect("the setting is written");
        self.file
            .write_all_at(&[setting.slot], CURRENT_SLOT_OFFSET)
            .expect("the setting is made current");
    }
}

fn real_now_ns() -> i64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec * 1_000_000_000 + now.tv_nsec
}

fn compile_library(folder: &Path) -> PathBuf {
    let source = folder.join("clock.c");
    let library = folder.join("clock.so");
    fs::write(&source, include_str!("clock.c")).expect("the file is written");

    let [input, output] = [&source, &library].map(|path| path.display().to_string());
    process::ok(
        "cc",
        &["-shared", "-fPIC", "-o", &output, &input, "-ldl"],
        60,
    );
    library
}
