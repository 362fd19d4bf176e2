//! Limits how long a mount may live, so that a test cannot wedge the machine.
//!
//! A process that waits for a dead FUSE server cannot be killed, and every `df` hangs too. The
//! watchdog therefore aborts the FUSE connection at the time limit, and always detaches the mount
//! when the test finishes.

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
    fired: Arc<AtomicBool>,
}

impl Watchdog {
    /// Watches whatever is mounted at `point`, now or later, and aborts it after `timeout_secs`
    /// seconds.
    pub fn start(point: &Path, timeout_secs: u64) -> Watchdog {
        let (stop, stopped) = mpsc::channel();
        let fired = Arc::new(AtomicBool::new(false));
        let thread_fired = fired.clone();
        let path = point.to_path_buf();
        let thread = std::thread::spawn(move || {
            let mut wait = Duration::from_secs(timeout_secs);
            // After the time limit, abort again every second, because the test may mount again in
            // the meantime.
            while stopped.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
                thread_fired.store(true, Ordering::SeqCst);
                eprintln!(
                    "watchdog: aborting {}, which has been mounted for {timeout_secs} s",
                    path.display()
                );
                abort(&path);
                wait = Duration::from_secs(1);
            }
        });
        Watchdog {
            point: point.to_path_buf(),
            stop: Some(stop),
            thread: Some(thread),
            fired,
        }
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
        while let Some((minor, path)) = mounts_below(&self.point).pop() {
            abort_connection(minor);
            detach(&path);
            if mounts_below(&self.point).last() == Some(&(minor, path)) {
                break;
            }
        }
        if self.fired.load(Ordering::SeqCst) && !std::thread::panicking() {
            panic!(
                "the watchdog had to abort the mount at {}",
                self.point.display()
            );
        }
    }
}

/// Removes the topmost mount at `point` without waiting for its server.
pub fn detach(point: &Path) {
    let commands: [(&str, &[&str]); 2] =
        [("umount", &["-l"]), ("fusermount3", &["-u", "-z", "-q"])];
    for (program, arguments) in commands {
        let mut command = std::process::Command::new(program);
        if super::process::run(command.args(arguments).arg(point), 10).code() == 0 {
            return;
        }
    }
}

/// Returns true if something is mounted at `point`. It reads the mount table and never touches the
/// mount, which may hang.
pub fn is_mounted(point: &Path) -> bool {
    mounts_below(point).iter().any(|(_, path)| path == point)
}

/// Returns the mounts at and below `point`, the newest last, with their minor device numbers. For a
/// FUSE mount, the minor number is also the number of its connection.
fn mounts_below(point: &Path) -> Vec<(u32, PathBuf)> {
    let table = std::fs::read_to_string("/proc/self/mountinfo").expect("the mount table is read");
    let parse_line = |line: &str| {
        let fields: Vec<&str> = line.split(' ').collect();
        let path = PathBuf::from(fields.get(4)?.replace("\\040", " "));
        let minor = fields.get(2)?.split_once(':')?.1.parse().ok()?;
        path.starts_with(point).then_some((minor, path))
    };
    table.lines().filter_map(parse_line).collect()
}

fn abort(point: &Path) {
    mounts_below(point)
        .into_iter()
        .for_each(|(minor, _)| abort_connection(minor));
    if !Path::new("/sys/fs/fuse/connections")
        .read_dir()
        .is_ok_and(|mut dir| dir.next().is_some())
    {
        // fusectl is not mounted here. umount(2) with MNT_FORCE aborts the connection, too.
        super::process::run(
            std::process::Command::new("umount").arg("-f").arg(point),
            10,
        );
    }
}

fn abort_connection(minor: u32) {
    // Fails if the connection is gone, or if it is not a FUSE mount. Then there is nothing to
    // abort.
    let _ = std::fs::write(format!("/sys/fs/fuse/connections/{minor}/abort"), "1");
}
