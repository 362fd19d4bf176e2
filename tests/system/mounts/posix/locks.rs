//! Tests locks between processes, and how other doors see them.

use crate::support::mount::TestMount;
use crate::support::soon;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

/// Starts a process that waits for an exclusive lock on `f`.
fn waiting(mount: &TestMount) -> Child {
    Command::new("flock")
        .args(["f", "true"])
        .current_dir(mount.path(""))
        .stdin(Stdio::null())
        .spawn()
        .expect("flock runs")
}

#[test]
fn a_lock_excludes_other_processes_and_a_waiter_can_be_killed() {
    let Some(mount) = TestMount::new() else { return };
    fs::write(mount.path("f"), "x").expect("the file is written");
    let file = File::open(mount.path("f")).expect("the file opens");
    flock(&file, FlockOperation::LockExclusive).expect("the file is locked");
    let other = File::open(mount.path("f")).expect("the file opens");
    assert_eq!(flock(&other, FlockOperation::NonBlockingLockShared), Err(Errno::WOULDBLOCK));
    let mut killed = waiting(&mount);
    let still = Command::new("flock").args(["-w", "0.2", "f", "true"]).current_dir(mount.path("")).status();
    assert_eq!(still.expect("flock runs").code(), Some(1), "a second process got the lock");
    killed.kill().expect("the process is killed");
    assert!(!killed.wait().expect("a waiter dies at once").success());
    let mut waiter = waiting(&mount);
    flock(&file, FlockOperation::Unlock).expect("the file is unlocked");
    assert!(waiter.wait().expect("the waiter ends").success());
    rustix::fs::fcntl_lock(
        File::options().write(true).open(mount.path("f")).expect("the file opens"),
        FlockOperation::NonBlockingLockExclusive,
    )
    .expect("locks of fcntl(2) work too");
}

#[test]
fn other_doors_respect_locks_and_writers() {
    let Some(mount) = TestMount::new() else { return };
    fs::write(mount.path("f"), "x").expect("the file is written");
    let id = mount.node("f");
    let busy = || mount.drive().files_in_use().is_busy(id);
    // The server learns of the last close only after close(2) has returned.
    let calm = || soon(|| !busy());
    assert!(calm());
    let file = File::open(mount.path("f")).expect("the file opens");
    assert!(!busy(), "a reader makes the file busy");
    flock(&file, FlockOperation::LockShared).expect("the file is locked");
    assert!(busy(), "locked");
    flock(&file, FlockOperation::Unlock).expect("the file is unlocked");
    assert!(!busy());
    let writer = File::options().write(true).open(mount.path("f")).expect("the file opens");
    assert!(busy(), "open for writing");
    drop(writer);
    assert!(calm());
}
