//! Limits how long a mount may live, so that a test cannot wedge the machine.
//!
//! A process that waits for a dead FUSE server cannot be killed, and every `df` joins it. So the watchdog
//! aborts the connection in the kernel at the time limit, and detaches the mount at the end, whatever its
//! state.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

/// Watches a mount point and everything below it. Dropping the watchdog removes the mounts.
pub struct Watchdog {
    point: PathBuf,
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
    barked: Arc<AtomicBool>,
}

impl Watchdog {
    /// Watches what is mounted at `point`, now or later, for at most `limit_s` seconds.
    pub fn start(point: &Path, limit_s: u64) -> Watchdog {
        let (stop, stopped) = mpsc::channel();
        let barked = Arc::new(AtomicBool::new(false));
        let seen = barked.clone();
        let place = point.to_path_buf();
        let thread = std::thread::spawn(move || {
            let mut wait = Duration::from_secs(limit_s);
            // Repeated each second, because the test may mount again in the meantime.
            while stopped.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
                seen.store(true, Ordering::SeqCst);
                eprintln!("watchdog: {} was mounted for {limit_s} s and is aborted", place.display());
                abort(&place);
                wait = Duration::from_secs(1);
            }
        });
        Watchdog { point: point.to_path_buf(), stop: Some(stop), thread: Some(thread), barked }
    }

    /// Returns the mount point.
    pub fn point(&self) -> &Path {
        &self.point
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        while let Some((minor, place)) = mounts_below(&self.point).pop() {
            abort_connection(minor);
            detach(&place);
            if mounts_below(&self.point).last() == Some(&(minor, place)) {
                break;
            }
        }
        if self.barked.load(Ordering::SeqCst) && !std::thread::panicking() {
            panic!("the watchdog had to abort the mount at {}", self.point.display());
        }
    }
}

/// Removes the topmost mount at `point` without waiting for its server.
pub fn detach(point: &Path) {
    let programs: [(&str, &[&str]); 2] = [("umount", &["-l"]), ("fusermount3", &["-u", "-z", "-q"])];
    for (program, arguments) in programs {
        let mut command = std::process::Command::new(program);
        if super::process::run(command.args(arguments).arg(point), 10).code() == 0 {
            return;
        }
    }
}

/// Returns true if something is mounted at `point`. It reads the mount table and never touches the mount,
/// which may hang.
pub fn is_mounted(point: &Path) -> bool {
    mounts_below(point).iter().any(|(_, place)| place == point)
}

/// Returns the mounts at and below `point`, the newest last, with their minor device numbers. A FUSE
/// connection has the same number.
fn mounts_below(point: &Path) -> Vec<(u32, PathBuf)> {
    let table = std::fs::read_to_string("/proc/self/mountinfo").expect("the mount table is read");
    let mounted = |line: &str| {
        let fields: Vec<&str> = line.split(' ').collect();
        let place = PathBuf::from(fields.get(4)?.replace("\\040", " "));
        let minor = fields.get(2)?.split_once(':')?.1.parse().ok()?;
        place.starts_with(point).then_some((minor, place))
    };
    table.lines().filter_map(mounted).collect()
}

fn abort(point: &Path) {
    mounts_below(point).into_iter().for_each(|(minor, _)| abort_connection(minor));
    if !Path::new("/sys/fs/fuse/connections").read_dir().is_ok_and(|mut dir| dir.next().is_some()) {
        // fusectl is not mounted here. umount(2) with MNT_FORCE aborts the connection, too.
        super::process::run(std::process::Command::new("umount").arg("-f").arg(point), 10);
    }
}

fn abort_connection(minor: u32) {
    // Fails if the connection is gone, or if it is not a FUSE mount. Then there is nothing to abort.
    let _ = std::fs::write(format!("/sys/fs/fuse/connections/{minor}/abort"), "1");
}
