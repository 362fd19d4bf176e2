//! A backup skips the garbage that it has not uploaded yet if the backup has run out of room, or if
//! the drive runs out of room while the backup is failing.

use super::fixture::*;
use larder_core::{Error, Result};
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

/// Returns a machine whose disk always counts as nearly full.
fn with_low_space() -> Machine {
    let mut machine = Machine::new();
    machine.settings.low_space_percent = 100;
    machine.settings.offloads = false;
    machine
}

#[test]
fn a_short_disk_frees_its_garbage_while_the_backup_is_unreachable() -> Result<()> {
    let machine = with_low_space();
    let mut store = machine.open();
    let earlier = fill(&store, 0..7);
    flush(&store);
    let then = machine.now();
    machine.advance(HOUR);

    machine.objects.set_unreachable(true);
    for _restart in 0..2 {
        for _collection in 0..3 {
            fill_with_garbage(&machine, &store)?;
            collect(&store);
            assert!(store.log_bytes()? < 1_400_000);
        }
        drop(store);
        store = machine.open();
    }

    machine.objects.set_unreachable(false);
    assert_eq!(machine.backed_up_files(), earlier);
    flush(&store);
    assert_eq!(machine.backed_up_files(), files(&store));
    let view = machine.other_machine_with(machine.objects.snapshot());
    let view = view.try_restore(RestoreMode::Inspect { at: Some(then) })?;
    assert_eq!(files(&view), earlier);
    Ok(())
}

#[test]
fn catching_up_after_a_discard_survives_restarts_and_stores_no_partial_state() -> Result<()> {
    let machine = with_low_space();
    let store = machine.open();
    let earlier = fill(&store, 0..2);
    flush(&store);

    // Each small file is in a segment of garbage, and the large files keep the backup far behind.
    machine.objects.set_unreachable(true);
    for name in 10..14 {
        try_write(&store, name, name * SMALL)?;
        fill_with_garbage(&machine, &store)?;
        fill(&store, name * 16 + 3..name * 16 + 8);
    }
    collect(&store);
    let drive = files(&store);
    drop(store);

    machine.objects.set_unreachable(false);
    for _ in 0..20 {
        // Each process can upload only a part of the backlog.
        let store = machine.open();
        let last_put = machine.objects.counts().puts + 16;
        let objects = machine.objects.clone();
        machine.objects.set_hook(move |_, _| {
            if objects.counts().puts > last_put {
                return Err(Error::unavailable("unplugged"));
            }
            Ok(())
        });
        let is_up_to_date = backup(&store).flush().is_ok();
        machine.objects.clear_hook();

        let restored = machine.backed_up_files();
        assert!(restored == drive || (restored == earlier && !is_up_to_date));
        if is_up_to_date {
            assert!(machine.objects.stored_bytes() < store.log_bytes()? * 3 / 2);
            return Ok(());
        }
    }
    panic!("the backup starts over after each restart");
}

#[test]
fn a_full_backup_catches_up_by_itself_once_its_restore_points_expire() -> Result<()> {
    let machine = Machine::new();
    let store = machine.open();
    for seed in 100..130 {
        try_write(&store, 99, seed)?;
    }
    flush(&store);
    collect(&store);
    machine.advance(2 * HOUR);
    flush(&store);

    machine.objects.set_capacity(machine.objects.stored_bytes());
    fill(&store, 3..7);
    machine.advance(HOUR);
    for _ in 0..2 {
        backup(&store).tick().expect_err("the backup is full");
    }

    machine.advance(31 * DAY);
    backup(&store).tick().expect_err("this attempt makes room");
    backup(&store).tick()?;
    assert_eq!(machine.backed_up_files(), files(&store));
    Ok(())
}

#[test]
fn backup_is_restorable_whenever_it_skips_garbage() -> Result<()> {
    let mut random = Random::seeded();
    let mut recoveries = 0;
    for make_machine in [Machine::new, with_low_space].repeat(rounds(6) as usize) {
        let machine = make_machine();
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
