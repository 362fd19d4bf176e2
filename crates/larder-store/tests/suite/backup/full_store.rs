//! A backup that has run out of room skips the garbage that it has not uploaded yet.

use super::fixture::*;
use larder_core::Result;
use larder_store::log::LogStore;
use larder_store::log::backup::RestoreMode;
use larder_testkit::objects::Faults;
use larder_testkit::{Random, rounds};
use std::sync::Arc;

/// The seed of a file of 3,000 bytes.
const SMALL: u64 = 8;

/// Overwrites one file with large contents until the backup is stuck, and then with a small one.
fn fill_with_garbage(machine: &Machine, store: &Arc<LogStore>) -> Result<()> {
    for seed in 100..130 {
        try_write(store, 99, seed)?;
    }
    try_write(store, 99, SMALL)?;

    machine.advance(HOUR);
    backup(store).flush().expect_err("the garbage does not fit");
    Ok(())
}

#[test]
fn full_backup_catches_up_after_a_collection_and_keeps_its_restore_points() -> Result<()> {
    let machine = Machine::new();
    let store = machine.open();
    let earlier = fill(&store, 0..7);
    flush(&store);
    let then = machine.now();
    let capacity_bytes = machine.objects.stored_bytes() + 600_000;
    machine.objects.set_capacity(capacity_bytes);
    machine.advance(HOUR);
    fill_with_garbage(&machine, &store)?;
    // Earlier restore points have taken most of the room.
    machine.objects.set_capacity(capacity_bytes + 100_000);

    collect(&store);
    flush(&store);
    let drive = files(&store);
    assert_eq!(machine.backed_up_files(), drive);
    let view = machine.other_machine_with(machine.objects.snapshot());
    let view = view.try_restore(RestoreMode::Inspect { at: Some(then) })?;
    assert_eq!(files(&view), earlier);

    // The next change is a delta again, and the skipped segments leave the disk.
    let sent_bytes = machine.objects.counts().put_bytes;
    try_write(&store, 99, 2 * SMALL)?;
    flush(&store);
    assert!(machine.objects.counts().put_bytes - sent_bytes < 4000);
    collect(&store);
    assert!(store.log_bytes()? < 800_000);
    Ok(())
}

#[test]
fn backup_is_restorable_whenever_it_skips_garbage() -> Result<()> {
    let mut random = Random::seeded();
    let mut recoveries = 0;
    for _ in 0..rounds(6) {
        let machine = Machine::new();
        let mut store = machine.open();
        let mut drive = Files::new();
        flush(&store);
        let mut states = vec![drive.clone()];
        let mut was_up_to_date = true;

        for _ in 0..30 {
            let mut has_moved_records = false;
            match random.below(8) {
                0 | 1 => {
                    for _ in 0..=random.below(6) {
                        let (name, seed) = (random.below(3), random.next());
                        try_write(&store, name, seed)?;
                        drive.insert(name, seed);
                        states.push(drive.clone());
                    }
                }
                2 => {
                    // Leave room for an index and the live files, but not for the garbage.
                    let capacity_bytes = machine.objects.stored_bytes() + 500_000;
                    machine.objects.set_capacity(capacity_bytes);
                    let garbage = (0..30).map(|_| (0, random.next()));
                    for (name, seed) in garbage.chain((0..3).map(|name| (name, SMALL))) {
                        try_write(&store, name, seed)?;
                        drive.insert(name, seed);
                        states.push(drive.clone());
                    }
                }
                3 | 4 => has_moved_records = collect(&store).moved_bytes > 0,
                5 => {
                    let capacity_bytes = machine.objects.stored_bytes() + random.below(400_000);
                    machine.objects.set_capacity(capacity_bytes);
                }
                6 => {
                    let faults = Faults {
                        lost_response: 20 * random.below(2),
                        ..Faults::default()
                    };
                    machine.objects.set_faults(random.next(), faults);
                }
                _ => {
                    drop(store);
                    store = machine.open();
                }
            }

            let is_up_to_date = backup(&store).flush().is_ok();
            let restored = machine.backed_up_files();
            assert!(states.contains(&restored));
            assert!(!is_up_to_date || restored == drive);

            if has_moved_records && is_up_to_date && !was_up_to_date {
                recoveries += 1;
            }
            was_up_to_date = is_up_to_date;
        }

        machine.objects.set_capacity(u64::MAX);
        machine.objects.set_faults(0, Faults::default());
        flush(&store);
        assert_intact(&store, &drive);

        // The log in the backup is complete without the index, too.
        let other = machine.other_machine().restore();
        other.rebuild()?;
        assert_intact(&other, &drive);
    }
    assert!(recoveries > 0, "no collection let a backup catch up");
    Ok(())
}
