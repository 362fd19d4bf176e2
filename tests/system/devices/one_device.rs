//! Tests programs on one device that mounts a server's project, while no other client writes. The
//! device must never conflict with itself, deleted files must not come back, and in the end the
//! server must have the same files as the device.

#![cfg(target_os = "linux")]

pub mod consistency;
pub mod editors;
pub mod order;
pub mod postgres;
pub mod sqlite;

use crate::support::world::{Device, World, snapshot_tree};
use crate::support::{eventually, scaled};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Returns the number of rounds for each workload.
fn rounds() -> u64 {
    scaled(1)
}

/// Returns every path below `top`, with a description of the file.
fn tree(top: &Path) -> BTreeMap<PathBuf, String> {
    snapshot_tree(top, |data| {
        format!("{:o} {} {}", data.mode(), data.uid(), data.nlink())
    })
}

/// Panics unless all changes are sent, there are no conflict copies, and another device sees the
/// same files.
#[track_caller]
fn assert_converged(world: &World, device: &Device) {
    device.push();
    let local_tree = tree(&device.env.mount_point());
    let is_copy = |path: &&PathBuf| {
        let text = path.to_string_lossy();
        text.contains("(conflict") || text.contains("(kept") || text.contains("Recovered from")
    };
    let copies: Vec<&PathBuf> = local_tree.keys().filter(is_copy).collect();
    assert!(
        copies.is_empty(),
        "conflict copies without another writer: {copies:?}\n{}",
        device.env.log()
    );
    assert_eq!(device.push_status()["rejected"], 0, "{}", device.env.log());
    let mount = device.env.mount_point().display().to_string();
    assert_eq!(
        device.env.json(&["conflicts", &mount], 30),
        serde_json::json!([])
    );
    // With `default_permissions`, the mount shows the stored file owners.
    let other = world.device_with_args(&["-o", "default_permissions"]);
    let is_same = || tree(&other.env.mount_point()) == local_tree;
    assert!(
        eventually(is_same),
        "the server has {:#?}\nnot {local_tree:#?}",
        tree(&other.env.mount_point())
    );
    other.stop();
}
