//! Backups of older releases are restored and continued, and data in a newer format is refused and
//! left unchanged.

use super::fixture::*;
use crate::log::fixture::snapshot;
use bytes::Bytes;
use larder_core::{ErrorKind, PartCipher, Result};
use larder_store::log::backup::{RestoreMode, Standby};
use std::collections::BTreeMap;
use std::fs;

const MARKER: &str = "owner/00000001";
const HINT: &str = "newest/00000001";

fn cipher(machine: &Machine) -> PartCipher {
    PartCipher(blake3::derive_key(
        "larder 2026 copy of the log",
        &machine.key,
    ))
}

/// Replaces the version byte and the value of an object that has a single frame.
fn rewrite(machine: &Machine, name: &str, version: u8, change: impl Fn(&mut Vec<u8>)) {
    let mut frame = machine
        .objects
        .body(name)
        .expect("the object exists")
        .to_vec();
    let context = format!("{name} {} 0", frame.len() - PartCipher::OVERHEAD_BYTES);
    let plain = cipher(machine)
        .decrypt(&context, &mut frame)
        .expect("the object is intact");
    let mut value = zstd::decode_all(&plain[1..]).expect("the value is compressed");

    change(&mut value);

    let compressed = zstd::encode_all(&value[..], 1).expect("the value is compressed");
    let mut frame = [
        &[0; PartCipher::SALT_BYTES][..],
        &[version],
        &compressed,
        &[0; 16],
    ]
    .concat();
    let context = format!("{name} {} 0", frame.len() - PartCipher::OVERHEAD_BYTES);
    cipher(machine).encrypt(&context, &mut frame);
    machine.objects.insert(name, frame.into());
}

/// Gives the superblock at the start of `bytes` an unknown version.
fn make_newer(bytes: &mut [u8]) {
    bytes[8] = 200;
    let crc = crc32c::crc32c(&bytes[..124]);
    bytes[124..128].copy_from_slice(&crc.to_le_bytes());
}

fn objects(machine: &Machine) -> BTreeMap<String, Option<Bytes>> {
    let names = machine.objects.names("").into_iter();
    names
        .map(|name| (name.clone(), machine.objects.body(&name)))
        .collect()
}

/// Returns a machine whose store is closed and backed up, and the files in the store.
fn backed_up_machine() -> (Machine, Files) {
    let machine = Machine::new();
    let store = machine.open();
    let files = fill(&store, 0..4);
    flush(&store);
    store.close().expect("the store closes");
    (machine, files)
}

fn catch_up(machine: &Machine) -> Result<()> {
    Standby::new(&machine.folder, &machine.deps, &machine.backup_deps()).catch_up()
}

#[track_caller]
fn assert_refused<T>(result: Result<T>) {
    assert_eq!(
        result.err().map(|error| error.kind()),
        Some(ErrorKind::Unsupported)
    );
}

#[test]
fn a_backup_with_short_markers_and_hints_is_restored_and_continued() {
    let (machine, mut expected) = backed_up_machine();
    rewrite(&machine, MARKER, 1, |marker| {
        marker.truncate(16 + 1 + "some-host".len())
    });
    rewrite(&machine, HINT, 1, |hint| hint.truncate(1));
    machine.objects.remove("last/00000001");
    assert_eq!(machine.backed_up_files(), expected);

    let store = machine.open();
    expected.extend(fill(&store, 4..6));
    flush(&store);

    let report = backup(&store)
        .verify(&mut |_| ())
        .expect("the backup is checked");
    assert_eq!((report.damaged.len(), report.repaired), (0, 0));
    assert_eq!(machine.backed_up_files(), expected);
}

#[test]
fn a_newer_backup_is_refused_and_untouched() {
    let (machine, _) = backed_up_machine();
    for name in [MARKER, HINT] {
        rewrite(&machine, name, 200, |_| ());
    }
    let before = objects(&machine);

    assert_refused(machine.other_machine().try_restore(RestoreMode::TakeOver));
    assert_refused(catch_up(&machine.other_machine()));
    for machine in [&machine, &machine.other_machine()] {
        let store = machine.open();
        fill(&store, 4..6);
        assert_refused(backup(&store).flush());
    }

    assert!(objects(&machine) == before);
}

#[test]
fn a_backup_of_a_newer_store_is_refused_and_untouched() {
    let (machine, _) = backed_up_machine();
    rewrite(&machine, HINT, 1, |hint| {
        let start = hint.windows(8).position(|bytes| bytes == b"LRDSUPER");
        make_newer(&mut hint[start.expect("the manifest has a superblock")..]);
    });
    let before = objects(&machine);

    assert_refused(machine.other_machine().try_restore(RestoreMode::TakeOver));
    assert_refused(catch_up(&machine.other_machine()));

    assert!(objects(&machine) == before);
}

#[test]
fn a_newer_store_is_refused_by_a_primary_a_standby_and_a_restore() {
    for appended in [&b""[..], b"more fields"] {
        let (machine, _) = backed_up_machine();
        let path = machine.folder.join("superblock");
        let mut superblock = fs::read(&path).expect("the superblock is read");
        make_newer(&mut superblock);
        superblock.extend(appended);
        fs::write(path, superblock).expect("the superblock is written");
        fs::write(machine.folder.join("lock"), "another process").expect("the file is written");
        let before = (snapshot(&machine.folder), objects(&machine));

        assert_refused(machine.try_open());
        assert_refused(catch_up(&machine));
        assert_refused(machine.try_restore(RestoreMode::TakeOver));

        assert!((snapshot(&machine.folder), objects(&machine)) == before);
    }
}

#[test]
fn a_newer_backup_state_is_refused_and_untouched() {
    let (machine, _) = backed_up_machine();
    let content = [200, 0, 0];
    let state = [&content[..], &crc32c::crc32c(&content).to_le_bytes()].concat();
    fs::write(machine.folder.join("backup-state"), state).expect("the state is written");
    let before = (snapshot(&machine.folder), objects(&machine));

    assert_refused(machine.try_open());

    assert!((snapshot(&machine.folder), objects(&machine)) == before);
}
