//! Shared by the tests of the finished program: processes with a time limit, a running server, a watchdog for
//! mounts, a mounted drive, a server with devices and a simple HTTP client.
#![allow(dead_code, reason = "each test program uses a part of it")]

pub mod clock;
pub mod disk;
pub mod http;
pub mod mapping;
pub mod mount;
pub mod namespace;
pub mod process;
pub mod proxy;
pub mod rates;
pub mod remote;
pub mod server;
pub mod upload;
pub mod watchdog;
pub mod websocket;
pub mod world;

#[allow(unused_imports, reason = "each test program uses a part of it")]
pub use larder_testkit::{is_scaled_up, scaled, setting, skip};

use std::cell::Cell;
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

/// Returns why the machine lacks one of `programs` or the ability to mount, or `None` if it has all.
pub fn lacking(mount: bool, programs: &[&str]) -> Option<String> {
    if mount && !Path::new("/dev/fuse").exists() {
        return Some("there is no /dev/fuse".into());
    }
    let missing = programs.iter().find(|program| found(program).is_none())?;
    Some(format!("{missing} is not installed"))
}

/// What a small copy of the toolchain has: its smaller libraries, and one of its manuals.
const PART: [&str; 11] = [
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

/// Copies the Rust toolchain to `target`, as an example of real data: about 400 files with 57 MB, or all
/// 52,000 files with 1.4 GB when scaled up.
pub fn copy_toolchain(target: &Path) {
    let filters = if is_scaled_up() { &[][..] } else { &PART[..] };
    let source = process::ok("rustc", &["--print", "sysroot"], 60).stdout;
    let source = format!("{}/", source.trim());
    let target = target.display().to_string();
    process::ok("rsync", &[&["-a"], filters, &[source.as_str(), &target]].concat(), 300);
}

/// Returns the folder of the library that the variable `name` names. Without it or its `interpreter`, records
/// that the test is skipped, and returns `None`.
pub fn library(name: &str, interpreter: &str) -> Option<String> {
    let folder = setting(name).filter(|folder| Path::new(folder).is_dir());
    let missing = || format!("{name} names no library: run tests/run");
    if let Some(why) = lacking(false, &[interpreter]).or_else(|| folder.is_none().then(missing)) {
        skip(&why);
        return None;
    }
    folder
}

/// Returns the path of `program`, which may also be in the directories of system programs.
pub fn found(program: &str) -> Option<PathBuf> {
    let path = format!("{}:/usr/sbin:/sbin", setting("PATH").unwrap_or_default());
    path.split(':').map(|folder| Path::new(folder).join(program)).find(|file| file.is_file())
}

/// Polls until `done` is true. Returns false after two minutes, which is ample even on a busy machine. For
/// changes that send no notification.
pub fn soon(done: impl FnMut() -> bool) -> bool {
    within(Duration::from_secs(120), done)
}

/// Polls until `done` is true. Returns false after `limit`.
pub fn within(limit: Duration, mut done: impl FnMut() -> bool) -> bool {
    let (_sender, never) = std::sync::mpsc::channel::<()>();
    let started = std::time::Instant::now();
    loop {
        if done() {
            return true;
        }
        if started.elapsed() > limit {
            return false;
        }
        let _ = never.recv_timeout(Duration::from_millis(5));
    }
}

/// Repeats `work` while it fails with one of these error codes, for two minutes at most. Returns the last
/// outcome.
///
/// # Errors
/// The last error.
pub fn repeated<T>(codes: &[i32], work: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let last = Cell::new(None);
    soon(|| {
        let outcome = work();
        let code = outcome.as_ref().err().and_then(io::Error::raw_os_error);
        last.set(Some(outcome));
        code.is_none_or(|code| !codes.contains(&code))
    });
    last.take().expect("the work was done at least once")
}

/// Returns a port of this machine that no program uses. The system gives only higher ones to connections.
pub fn free_port() -> u16 {
    static TRIED: AtomicU16 = AtomicU16::new(0);
    // Other test programs begin elsewhere.
    let first = 20_000 + (std::process::id() % 1000) as u16 * 10;
    loop {
        let port = first + TRIED.fetch_add(1, Ordering::Relaxed);
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

/// Returns true if the test runs as root.
pub fn is_root() -> bool {
    // SAFETY: geteuid(2) always succeeds and touches no memory.
    unsafe { libc::geteuid() == 0 }
}
