//! Tests a large tree that users change on both sides: the next run transfers only what has
//! changed.

use super::{Device, assert_same};
use crate::support::scaled;
use crate::support::server::TestEnv;
use serde_json::{Value, json};
use std::fs;

const FOLDERS: usize = 20;
/// The number of files that are edited and renamed on each side.
const EDITS: usize = 100;
const RENAMES: usize = 50;
/// Length of a changed file, in bytes.
const EDITED_BYTES: usize = 16;

fn path(number: usize) -> String {
    format!("{}/{number}", number % FOLDERS)
}

/// Edits and renames files, starting at number `first`.
fn change(device: &Device, first: usize) {
    for number in first..first + EDITS {
        device.write(&path(number), &format!("{number:>EDITED_BYTES$}"));
    }
    for number in first + EDITS..first + EDITS + RENAMES {
        let [from, to] = [path(number), format!("moved-{number}")].map(|path| device.path(&path));
        fs::rename(from, to).expect("the file is renamed");
    }
}

/// Syncs a folder. Returns how many items were sent, received and renamed, and the bytes sent and
/// received.
#[track_caller]
fn sync_counts(device: &Device) -> [Value; 5] {
    let report = device.sync(&[]);
    [
        "sent",
        "received",
        "renamed",
        "sent_bytes",
        "received_bytes",
    ]
    .map(|field| report[field].clone())
}

#[test]
fn second_run_transfers_only_changes() {
    let env = TestEnv::new();
    let server = env.start();
    let [one, other] = [(); 2].map(|()| Device::new(server.address()));
    (0..FOLDERS).for_each(|folder| {
        fs::create_dir(one.path(&folder.to_string())).expect("the folder is created")
    });
    let files = scaled(2000).min(20_000) as usize;
    (0..files).for_each(|number| one.write(&path(number), &format!("the file {number}")));
    one.sync(&[]);
    other.sync(&[]);

    change(&other, 0);
    change(&one, EDITS + RENAMES);
    let bytes = EDITS * EDITED_BYTES;
    assert_eq!(
        sync_counts(&other),
        [EDITS, 0, RENAMES, bytes, 0].map(|amount| json!(amount))
    );
    assert_eq!(
        sync_counts(&one),
        [EDITS, EDITS, 2 * RENAMES, bytes, bytes].map(|amount| json!(amount))
    );
    other.sync(&[]);
    assert_same(&one, &other);
    assert_eq!(one.run(&[]).ok().stdout, "Nothing to do\n");
    server.stop();
    env.assert_no_panic();
}
