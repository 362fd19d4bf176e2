//! Losing any one disk block of the log costs only the data in that block, and a scrub reports the
//! loss.

use super::fixture::{Files, Machine, backup, body, files, fill, flush, id, list_files, try_write};
use crate::log::fixture::flip_bit;
use larder_store::ChunkStore;
use larder_store::log::{IoTrace, LogStore};
use larder_testkit::sample;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

const BLOCK_BYTES: u64 = 4096;
/// The number of files that are in the backup. The same number of files exist only on the disk.
const BACKED_UP_FILES: u64 = 9;

/// Returns a stopped machine with several segments of 3,000-byte files.
fn half_backed_up_drive() -> (Machine, Files) {
    let mut machine = Machine::new();
    machine.log.segment_bytes = 24 << 10;
    let store = machine.open();
    // Seeds that are multiples of 8 give small files.
    let drive: Files = (0..2 * BACKED_UP_FILES)
        .map(|name| (name, 8 * name))
        .collect();
    for (name, seed) in &drive {
        if *name == BACKED_UP_FILES {
            flush(&store);
        }
        try_write(&store, *name, *seed).expect("the file is stored");
    }
    store.close().expect("the store closes");
    machine.reboot();
    (machine, drive)
}

/// Checks that a scrub reports exactly what is unreadable, and stores the newer files again.
fn scrub_and_repair(store: &Arc<LogStore>, drive: &Files) {
    let stats = store.scrub(&mut |_| ()).expect("the store is scrubbed");
    assert!(
        stats.damaged.len() <= 3,
        "a block overlaps at most three files: {stats:?}"
    );
    assert_eq!(list_files(store).is_err(), stats.lost > 0, "{stats:?}");
    for seed in drive.values() {
        assert_eq!(
            store.get(&id(*seed)).is_err(),
            stats.damaged.contains(&id(*seed)),
            "{stats:?}"
        );
    }
    flush(store);
    for (name, seed) in drive.range(BACKED_UP_FILES..) {
        try_write(store, *name, *seed).expect("the file is stored");
    }
    let stats = store.scrub(&mut |_| ()).expect("the store is scrubbed");
    assert!(stats.damaged.is_empty() && stats.lost == 0, "{stats:?}");
}

#[test]
fn drive_recovers_from_each_zeroed_block() {
    let (intact, _) = half_backed_up_drive();
    for (segment, path) in intact.segments().iter().enumerate() {
        let len = path.metadata().expect("the segment exists").len();
        for offset in sample((0..len).step_by(BLOCK_BYTES as usize)) {
            println!("segment {segment}, offset {offset}");
            let (machine, drive) = half_backed_up_drive();
            let file = File::options()
                .write(true)
                .open(&machine.segments()[segment]);
            let zeros = vec![0; BLOCK_BYTES.min(len - offset) as usize];
            file.expect("the segment opens")
                .write_all_at(&zeros, offset)
                .expect("the block is written");

            // A server uploads as soon as it starts, so the damage reaches the backup before any
            // scrub.
            let store = machine.open();
            flush(&store);
            scrub_and_repair(&store, &drive);
            flush(&store);
            assert_eq!(files(&store), drive);
            let restored = machine.other_machine().restore();
            restored.rebuild().expect("the log is complete");
            assert_eq!(files(&restored), drive);
        }
    }
}

#[test]
fn damage_to_the_newest_bytes_is_repaired_from_the_deltas() {
    let machine = Machine::new();
    let store = machine.open();
    flush(&store);
    let drive = fill(&store, 8..9);
    flush(&store);
    store.close().expect("the store closes");
    drop(store);
    flip_bit(&machine.folder, &body(8)[..32], 2000);

    let store = machine.open();
    flush(&store);
    machine.objects.set_unreachable(true);
    assert_eq!(files(&store), drive);
}

#[test]
fn unreadable_block_does_not_stop_the_backup_of_everything_else() {
    let mut machine = Machine::new();
    let trace = Arc::new(IoTrace::default());
    machine.deps.trace = Some(trace.clone());
    let store = machine.open();
    let drive = fill(&store, 3..9);
    trace.add_bad_block("segments/00000001", 8192..8192 + BLOCK_BYTES);

    // A loose cable gets two chances.
    for _ in 0..2 {
        backup(&store).flush().expect_err("a block is unreadable");
        assert!(!store.has_quarantined().expect("the index is read"));
    }
    flush(&store);
    assert!(backup(&store).status().has_lost_chunks);
    let restored = machine.other_machine_with(machine.objects.snapshot());
    let restored = restored.restore();
    for seed in drive.values() {
        assert_eq!(restored.get(&id(*seed)).is_ok(), *seed != 3);
    }

    trace.clear_faults();
    store.scrub(&mut |_| ()).expect("the store is scrubbed");
    flush(&store);
    assert_eq!(machine.backed_up_files(), drive);
}
