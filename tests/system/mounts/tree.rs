//! Checks that concurrent changes of a folder tree are linearizable: several threads change it
//! through the drive and through the kernel, over both backends. The results and the final tree
//! must match some sequential order of all calls, in which no call comes before one that had
//! returned when it began.
//!
//! Source: Herlihy, Wing, "Linearizability", 1990; the search: Wing, Gong, "Testing and verifying
//! concurrent objects", 1993.

#![cfg(target_os = "linux")]

pub mod drive;
pub mod frontend;
pub mod kernel;
pub mod machine;
pub mod order;

use crate::support::mount::{TestMount, drive_in, drive_in_memory};
use drive::DirectFrontend;
use frontend::Frontend;
use machine::{check_history, rounds};
use proptest::prelude::*;

/// Number of histories that each test checks at scale 1.
const DRIVE_CASES: u32 = 100;
const KERNEL_CASES: u32 = 60;

/// Time limit of a mount. It is long, because the scale may be large.
const MOUNT_TIMEOUT_SECS: u64 = 3600;

fn check(frontend: &impl Frontend, cases: u32) {
    let config = ProptestConfig {
        max_shrink_iters: 300,
        ..larder_testkit::property_config(cases)
    };
    proptest!(config, |(rounds in rounds())| check_history(frontend, &rounds));
}

#[test]
fn drive_calls_are_linearizable_in_memory() {
    check(&DirectFrontend::new(&drive_in_memory()), DRIVE_CASES);
}

#[test]
fn drive_calls_are_linearizable_on_the_log() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    check(&DirectFrontend::new(&drive_in(folder.path())), DRIVE_CASES);
}

#[test]
fn system_calls_are_linearizable_in_memory() {
    let Some(mount) = TestMount::with_time_limit(MOUNT_TIMEOUT_SECS) else {
        return;
    };
    check(&mount, KERNEL_CASES);
}

#[test]
fn system_calls_are_linearizable_on_the_log() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let Some(mount) = TestMount::for_drive(drive_in(folder.path()), MOUNT_TIMEOUT_SECS, |_| ())
    else {
        return;
    };
    check(&mount, KERNEL_CASES);
}
