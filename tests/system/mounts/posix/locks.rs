//! Tests locks between processes, and how other frontends see them.

use crate::support::eventually;
use crate::support::mount::TestMount;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

/// Starts a process that waits for an exclusive lock on `f`.
fn spawn_waiter(mount: &TestMount) -> Child {
    Command::new("flock")
        .args(["f", "true"])
        .current_dir(mount.path(""))
        .stdin(Stdio::null())
        .spawn()
        .expect("flock runs")
}

#[test]
fn a_lock_excludes_other_processes_and_a_waiter_can_be_killed() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    fs::write(mount.path("f"), "x").expect("the file is written");
    let file = File::open(mount.path("f")).expect("the file opens");
    flock(&file, FlockOperation::LockExclusive).expect("the file is locked");
    let other = File::open(mount.path("f")).expect("the file opens");
    assert_eq!(
        flock(&other, FlockOperation::NonBlockingLockShared),
        Err(Errno::WOULDBLOCK)
    );
    let mut killed = spawn_waiter(&mount);
    let timed_out = Command::new("flock")
        .args(["-w", "0.2", "f", "true"])
        .current_dir(mount.path(""))
        .status();
    assert_eq!(
        timed_out.expect("flock runs").code(),
        Some(1),
        "a second process got the lock"
    );
    killed.kill().expect("the process is killed");
    assert!(
        !killed
            .wait()
            .expect("the waiter exits immediately")
            .success()
    );
    let mut waiter = spawn_waiter(&mount);
    flock(&file, FlockOperation::Unlock).expect("the file is unlocked");
    assert!(waiter.wait().expect("the waiter exits").success());
    rustix::fs::fcntl_lock(
        File::options()
            .write(true)
            .open(mount.path("f"))
            .expect("the file opens"),
        FlockOperation::NonBlockingLockExclusive,
    )
    .expect("fcntl(2) locks work too");
}

#[test]
fn other_frontends_respect_locks_and_writers() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    fs::write(mount.path("f"), "x").expect("the file is written");
    let id = mount.node_id("f");
    let busy = || mount.drive().files_in_use().is_busy(id);
    // The mount is told about the last close only after close(2) has returned.
    let becomes_idle = || eventually(|| !busy());
    assert!(becomes_idle());
    let file = File::open(mount.path("f")).expect("the file opens");
    assert!(!busy(), "a reader makes the file busy");
    flock(&file, FlockOperation::LockShared).expect("the file is locked");
    assert!(busy(), "locked");
    flock(&file, FlockOperation::Unlock).expect("the file is unlocked");
    assert!(!busy());
    let writer = File::options()
        .write(true)
        .open(mount.path("f"))
        .expect("the file opens");
    assert!(busy(), "open for writing");
    drop(writer);
    assert!(becomes_idle());
}
