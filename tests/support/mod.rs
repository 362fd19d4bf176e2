//! Shared helpers for end-to-end tests of the `larder` binary: processes with timeouts, a running
//! server, a watchdog for mounts, a mounted drive, a server with devices and a simple HTTP client.
#![allow(dead_code, reason = "each test binary uses only some of it")]

pub mod background;
pub mod cgroup;
pub mod disk;
pub mod export;
pub mod http;
pub mod mapping;
pub mod mount;
pub mod namespace;
pub mod process;
pub mod proxy;
pub mod rates;
pub mod release;
pub mod remote;
pub mod server;
pub mod upload;
pub mod watchdog;
pub mod websocket;
mod workers;
pub mod world;

#[allow(unused_imports, reason = "each test binary uses only some of it")]
pub use larder_testkit::{free_port, is_scaled_up, scaled, setting, skip};

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Checks that all `programs` are installed and, if `mount` is set, that FUSE is available. Returns
/// a message about the first missing requirement, or `None`.
pub fn missing_requirement(mount: bool, programs: &[&str]) -> Option<String> {
    if mount {
        let device = std::fs::File::options()
            .read(true)
            .write(true)
            .open("/dev/fuse");
        if let Err(error) = device {
            return Some(format!("cannot open /dev/fuse: {error}"));
        }
        if !is_root() && find_program("fusermount3").is_none() {
            return Some("fusermount3 is not installed".into());
        }
    }

    let missing = programs
        .iter()
        .find(|program| find_program(program).is_none())?;
    Some(format!("{missing} is not installed"))
}

/// rsync filters for a partial copy of the toolchain: the smaller libraries and one manual.
const PARTIAL_COPY_FILTERS: [&str; 11] = [
    "--max-size=4m",
    "--prune-empty-dirs",
    "--exclude=/lib/rustlib/src",
    "--include=/lib/",
    "--include=/lib/rustlib/***",
    "--include=/share/",
    "--include=/share/doc/",
    "--include=/share/doc/rust/",
    "--include=/share/doc/rust/html/",
    "--include=/share/doc/rust/html/alloc/***",
    "--exclude=*",
];

/// Copies the Rust toolchain to `target`, as an example of real data: about 400 files with 57 MB,
/// or all 52,000 files with 1.4 GB when scaled up.
pub fn copy_toolchain(target: &Path) {
    let filters = if is_scaled_up() {
        &[][..]
    } else {
        &PARTIAL_COPY_FILTERS[..]
    };
    let source = process::ok("rustc", &["--print", "sysroot"], 60).stdout;
    let source = format!("{}/", source.trim());
    let target = target.display().to_string();
    let options = ["-a", "--no-owner", "--no-group"];
    process::ok(
        "rsync",
        &[&options, filters, &[source.as_str(), &target]].concat(),
        300,
    );
}

/// Returns the library directory given by the environment variable `name`. If the directory or
/// `interpreter` is missing, records the test as skipped and returns `None`.
pub fn library(name: &str, interpreter: &str) -> Option<String> {
    let folder = setting(name).filter(|folder| Path::new(folder).is_dir());
    let missing = || format!("{name} does not point to a library: run tests/run");
    if let Some(why) =
        missing_requirement(false, &[interpreter]).or_else(|| folder.is_none().then(missing))
    {
        skip(&why);
        return None;
    }
    folder
}

/// Looks up `program` in `PATH`, `/usr/sbin` and `/sbin`.
pub fn find_program(program: &str) -> Option<PathBuf> {
    let path = format!("{}:/usr/sbin:/sbin", setting("PATH").unwrap_or_default());
    path.split(':')
        .map(|folder| Path::new(folder).join(program))
        .find(|file| file.is_file())
}

/// Polls until `done` is true. Returns false after two minutes, which is ample even on a busy
/// machine. Use this for changes that send no notification.
pub fn eventually(done: impl FnMut() -> bool) -> bool {
    within(Duration::from_secs(120), done)
}

/// Polls until `done` is true. Returns false after `timeout`.
pub fn within(timeout: Duration, mut done: impl FnMut() -> bool) -> bool {
    let (_sender, never) = std::sync::mpsc::channel::<()>();
    let started = std::time::Instant::now();
    loop {
        if done() {
            return true;
        }
        if started.elapsed() > timeout {
            return false;
        }
        // Many conditions are checked by running a command, so poll less often the longer the wait
        // lasts.
        let pause =
            (started.elapsed() / 10).clamp(Duration::from_millis(5), Duration::from_millis(100));
        let _ = never.recv_timeout(pause);
    }
}

/// Retries `work` for up to two minutes while it fails with one of the errno values in `codes`.
/// Returns the last result.
///
/// # Errors
/// The error from the last attempt.
pub fn retry_on_errno<T>(codes: &[i32], work: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let last = Cell::new(None);
    eventually(|| {
        let outcome = work();
        let code = outcome.as_ref().err().and_then(io::Error::raw_os_error);
        last.set(Some(outcome));
        code.is_none_or(|code| !codes.contains(&code))
    });
    last.take().expect("the work was done at least once")
}

/// Returns true if the test runs as root.
pub fn is_root() -> bool {
    // SAFETY: geteuid(2) always succeeds and touches no memory.
    unsafe { libc::geteuid() == 0 }
}
