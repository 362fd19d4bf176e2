//! Checks that concurrent changes of a folder tree are linearizable: several threads change it through the
//! drive and through the kernel, over both backends. The results and the final tree must match some
//! sequential order of all calls, in which no call comes before one that had returned when it began.
//!
//! Source: Herlihy, Wing, "Linearizability", 1990; the search: Wing, Gong, "Testing and verifying concurrent
//! objects", 1993.

#![cfg(target_os = "linux")]

pub mod door;
pub mod drive;
pub mod kernel;
pub mod machine;
pub mod order;

use crate::support::mount::{TestMount, drive_in, drive_in_memory};
use door::Door;
use drive::Plain;
use machine::{history, rounds};
use proptest::prelude::*;

/// Number of histories of a test at scale 1.
const THROUGH_DRIVE: u32 = 100;
const THROUGH_KERNEL: u32 = 60;

/// Time limit of a mount. It is long, because the scale may be large.
const LASTS_S: u64 = 3600;

fn check(door: &impl Door, cases: u32) {
    let config = ProptestConfig { max_shrink_iters: 300, ..larder_testkit::property_config(cases) };
    proptest!(config, |(rounds in rounds())| history(door, &rounds));
}

#[test]
fn drive_calls_are_linearizable_in_memory() {
    check(&Plain::new(&drive_in_memory()), THROUGH_DRIVE);
}

#[test]
fn drive_calls_are_linearizable_on_the_log() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    check(&Plain::new(&drive_in(folder.path())), THROUGH_DRIVE);
}

#[test]
fn system_calls_are_linearizable_in_memory() {
    let Some(mount) = TestMount::lasting(LASTS_S) else { return };
    check(&mount, THROUGH_KERNEL);
}

#[test]
fn system_calls_are_linearizable_on_the_log() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let Some(mount) = TestMount::of(drive_in(folder.path()), LASTS_S, |_| ()) else { return };
    check(&mount, THROUGH_KERNEL);
}
