//! Gives a machine a clock that the test controls, with the preloaded library in `clock.c`.
//!
//! As on a real machine, the wall clock is independent of the monotonic clock, which times all
//! timeouts. [`MachineClock::set`] changes the wall clock, and the other methods change the
//! monotonic clock.

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// The environment variable that tells `clock.c` where the clock's file is.
const CLOCK_VARIABLE: &str = "LARDER_TEST_CLOCK";
/// Size of a [`Setting`] in the file.
const SLOT_BYTES: u64 = 32;
/// Offset of the byte that names the current slot, after the 256 slots.
const CURRENT_SLOT_OFFSET: u64 = 256 * SLOT_BYTES;
const SLOW_PERCENT: i64 = 1;
const NORMAL_PERCENT: i64 = 100;
const FAST_PERCENT: i64 = 2000;

/// The clock of one machine.
pub struct MachineClock {
    /// The file that holds the settings. The library is next to it, with the extension `so`.
    path: PathBuf,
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
    /// Creates a clock in `folder` that shows the true time. Requires `cc`.
    pub fn create(folder: &Path) -> MachineClock {
        let path = folder.join("clock");
        compile_library(&path.with_extension("so"));
        File::create(&path).expect("the file is created");
        MachineClock::open(path)
    }

    /// Takes control of the clock at `path`, and sets it to the true time.
    fn open(path: PathBuf) -> MachineClock {
        let file = File::options().write(true).open(&path);
        let now_ns = real_now_ns();
        let clock = MachineClock {
            path,
            file: file.expect("the file exists"),
            setting: Mutex::new(Setting {
                slot: 0,
                wall_offset_s: 0,
                real_ns: now_ns,
                shown_ns: now_ns,
                speed_percent: NORMAL_PERCENT,
            }),
        };
        clock.publish(&clock.setting.lock());
        clock
    }

    /// Returns the environment variables that make a process use this clock.
    pub fn env_vars(&self) -> [(&'static str, PathBuf); 2] {
        [
            ("LD_PRELOAD", self.path.with_extension("so")),
            (CLOCK_VARIABLE, self.path.clone()),
        ]
    }

    /// Sets the wall clock to this offset from the true time, in seconds.
    pub fn set(&self, offset_s: i64) {
        self.update(|setting| setting.wall_offset_s = offset_s);
    }

    /// Moves the wall clock ahead by more than the shortest retention period, which is a day.
    pub fn outlast_shortest_history(&self) {
        self.update(|setting| setting.wall_offset_s += 25 * 3600);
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

/// Runs a whole test in [slow motion](MachineClock::slow_motion), for code with short timeouts that
/// runs in the test's own process.
///
/// A library can only be preloaded into a new process, so this starts the calling test again in a
/// child process. Call it once, as the only statement of the test.
pub fn in_slow_motion(test: impl FnOnce(Arc<MachineClock>)) {
    if let Some(path) = crate::setting(CLOCK_VARIABLE) {
        let clock = Arc::new(MachineClock::open(path.into()));
        return clock.slow_motion(|| test(clock.clone()));
    }

    let folder = tempfile::tempdir().expect("the folder is created");
    let thread = std::thread::current();
    let test_name = thread.name().expect("a test's thread has the test's name");
    let output = Command::new(std::env::current_exe().expect("the test binary has a path"))
        .args(["--exact", test_name])
        .envs(MachineClock::create(folder.path()).env_vars())
        .output()
        .expect("the test binary starts");

    // The exit status is not enough, because a run that finds no such test also succeeds.
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && stdout.contains(" 1 passed;"),
        "{stdout}{stderr}"
    );
}

/// Reads the real monotonic clock. rustix bypasses libc, and therefore the preloaded library.
fn real_now_ns() -> i64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec * 1_000_000_000 + now.tv_nsec
}

fn compile_library(library: &Path) {
    let source = library.with_extension("c");
    fs::write(&source, include_str!("clock.c")).expect("the file is written");

    let status = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .args([library, &source])
        .arg("-ldl")
        .status();
    assert!(status.expect("cc is installed").success());
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::time::Instant;

    #[test]
    fn a_test_in_slow_motion_controls_its_own_clock() {
        in_slow_motion(|clock| {
            let real_start_ns = real_now_ns();
            let (_sender, never) = mpsc::channel::<()>();
            let _ = never.recv_timeout(Duration::from_millis(1));
            assert!(real_now_ns() - real_start_ns >= 99_000_000);

            let day = Duration::from_secs(24 * 3600);
            let started = Instant::now();
            clock.advance(day);
            assert!(started.elapsed() >= day);
        });
    }
}
