//! Tests programs on one device that mounts a server's project, while no other client writes. The device must
//! never conflict with itself, deleted files must not come back, and in the end the server must have the same
//! files as the device.

#![cfg(target_os = "linux")]

pub mod editors;
pub mod moments;
pub mod order;
pub mod postgres;
pub mod sqlite;

use crate::support::world::{Device, World, described};
use crate::support::{scaled, soon};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Returns how often each load runs.
fn rounds() -> u64 {
    scaled(1)
}

/// Returns every path below `top`, with a description of the file.
fn tree(top: &Path) -> BTreeMap<PathBuf, String> {
    described(top, |data| format!("{:o} {} {}", data.mode(), data.uid(), data.nlink()))
}

/// Panics unless all changes are sent, there are no conflict copies, and another device sees the same files.
#[track_caller]
fn assert_one_tree(world: &World, device: &Device) {
    device.push();
    let mine = tree(&device.place.mount());
    let is_copy = |path: &&PathBuf| {
        let text = path.to_string_lossy();
        text.contains("(conflict") || text.contains("(kept") || text.contains("Recovered from")
    };
    let copies: Vec<&PathBuf> = mine.keys().filter(is_copy).collect();
    assert!(copies.is_empty(), "conflict copies without another writer: {copies:?}\n{}", device.place.log());
    assert_eq!(device.not_sent()["refused"], 0, "{}", device.place.log());
    let mount = device.place.mount().display().to_string();
    assert_eq!(device.place.json(&["conflicts", &mount], 30), serde_json::json!([]));
    // It shows the stored owners.
    let other = world.device_with(&["-o", "default_permissions"]);
    let is_same = || tree(&other.place.mount()) == mine;
    assert!(soon(is_same), "the server has {:#?}\nnot {mine:#?}", tree(&other.place.mount()));
    other.stop();
}
