//! Local corruption is repaired from the backup, and corruption in the backup is repaired from the
//! local disk.

use super::fixture::*;
use crate::log::fixture::{corrupt_index, flip_bit, noise};
use larder_core::{Error, ErrorKind, PartCipher};
use larder_store::ChunkStore;
use larder_store::log::LogStore;
use larder_store::log::backup::{AcceptedLoss, RestoreMode};
use larder_testkit::objects::Method;
use larder_testkit::{Random, mutate, rounds, scaled};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Returns a drive with several segments, fully checkpointed and backed up.
fn backed_up_drive() -> (Machine, Arc<LogStore>, Files) {
    let machine = Machine::new();
    let store = machine.open();
    let drive = fill(&store, 0..14);
    store.checkpoint().expect("the index is written");
    flush(&store);
    (machine, store, drive)
}

/// Corrupts a long and a short payload, a header, and a long and a short value.
fn damage_records(machine: &Machine) {
    flip_bit(&machine.folder, &body(3)[..32], 40_000);
    flip_bit(&machine.folder, &body(8)[..32], 100);
    flip_bit(&machine.folder, &id(5).0, -14);
    flip_bit(&machine.folder, &entry(6)[8..40], 2000);
    flip_bit(&machine.folder, &entry(7)[8..40], 0);
}

#[test]
fn a_read_repairs_damaged_payloads_and_values() {
    let (machine, store, drive) = backed_up_drive();
    damage_records(&machine);
    assert_eq!(files(&store), drive);
    machine.objects.set_unreachable(true);
    assert_eq!(files(&store), drive, "they were written back");
}

#[test]
fn a_scrub_repairs_payloads_headers_and_metadata() {
    for is_offloaded in [false, true] {
        let (machine, store, drive) = backed_up_drive();
        damage_records(&machine);
        if is_offloaded {
            offload(&store);
        }
        let scrubbed = store.scrub(&mut |_| ()).expect("the store is scrubbed");
        assert_eq!(
            (scrubbed.damaged.len(), scrubbed.lost),
            (0, 0),
            "{scrubbed:?}"
        );
        machine.objects.set_unreachable(!is_offloaded);
        assert_intact(&store, &drive);
        store.rebuild().expect("the log is intact");
        assert_eq!(files(&store), drive);
    }
}

#[test]
fn a_damaged_log_without_its_index_is_repaired() {
    let (machine, store, drive) = backed_up_drive();
    drop(store);
    damage_records(&machine);
    std::fs::remove_dir_all(machine.folder.join("index")).expect("the index is deleted");
    let store = machine.open();
    store.check_complete().expect("the rebuild repairs the log");
    assert!(store.take_disk_errors() > 0);
    assert_intact(&store, &drive);
}

#[test]
fn gaps_in_the_index_fail_a_scrub_until_the_backup_is_back() {
    let (machine, store, drive) = backed_up_drive();
    drop(store);
    damage_records(&machine);
    std::fs::remove_dir_all(machine.folder.join("index")).expect("the index is deleted");
    machine.objects.set_unreachable(true);
    let store = machine.open();
    let scrubbed = store.scrub(&mut |_| ()).expect("the store is scrubbed");
    assert!(scrubbed.index_gaps.is_some() && !scrubbed.is_complete());
    assert!(
        try_collect(&store).is_err(),
        "the index lacks the damaged records"
    );

    machine.objects.set_unreachable(false);
    machine.expire(&store).expect("the backup continues");
    assert_eq!(machine.backed_up_files(), drive);
    assert_intact(&store, &drive);
}

#[test]
fn zeroed_first_block_does_not_hide_a_segment_from_a_scrub() {
    let (machine, store, drive) = backed_up_drive();
    let file = File::options().write(true).open(&machine.segments()[1]);
    file.and_then(|file| file.write_all_at(&[0; 4096], 0))
        .expect("the block is written");

    let scrubbed = store.scrub(&mut |_| ()).expect("the store is scrubbed");
    assert!(scrubbed.is_complete() && scrubbed.repaired_bytes >= 4096);
    assert_eq!(
        scrubbed.checked_bytes + scrubbed.repaired_bytes,
        store.log_bytes().expect("the log has a length")
    );
    assert!(store.take_disk_errors() > 0);
    machine.objects.set_unreachable(true);
    assert_intact(&store, &drive);
    assert_eq!(store.take_disk_errors(), 0);
}

#[test]
fn deleted_or_truncated_segments_are_restored() {
    for (is_deleted, is_last) in [(true, false), (true, true), (false, false), (false, true)] {
        println!("deleted: {is_deleted}, the last one: {is_last}");
        let (machine, store, mut drive) = backed_up_drive();
        drop(store);
        let segments = machine.segments();
        let path = &segments[if is_last { segments.len() - 1 } else { 1 }];
        let bytes = std::fs::read(path).expect("the segment is read");
        let damaged = if is_deleted {
            std::fs::remove_file(path)
        } else {
            std::fs::write(path, &bytes[..99])
        };
        damaged.expect("the segment is damaged");
        let store = machine.open();
        drive.extend(fill(&store, 20..21));
        flush(&store);
        collect(&store);
        machine.advance(40 * DAY);
        machine.expire(&store).expect("expired objects are deleted");
        assert_eq!(machine.backed_up_files(), drive);
        assert_intact(&store, &drive);
    }
}

#[test]
fn last_segment_lost_while_in_use_is_restored_only_once_the_loss_is_accepted() {
    let (machine, store, drive) = backed_up_drive();
    let last = machine.segments().pop().expect("the log has segments");
    std::fs::remove_file(last).expect("the segment is deleted");
    store.close().expect_err("the log is gone");
    drop(store);

    let error = machine.try_open().err().expect("writes may be lost");
    assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");

    std::fs::remove_file(machine.folder.join("superblock")).expect("the superblock is deleted");
    assert_intact(&machine.open(), &drive);
}

#[test]
fn backing_up_a_segment_that_was_cut_short_does_not_hide_the_loss() {
    let (machine, store, _) = backed_up_drive();
    let partly_backed_up = machine.segments().pop().expect("the log has segments");
    fill(&store, 24..34);
    drop(store);
    std::fs::remove_file(partly_backed_up).expect("the segment is deleted");
    std::fs::remove_dir_all(machine.folder.join("index")).expect("the index is deleted");

    let store = machine.open();
    flush(&store);

    let scrubbed = store.scrub(&mut |_| ()).expect("the store is scrubbed");
    assert!(scrubbed.index_gaps.is_some(), "{scrubbed:?}");
}

#[test]
fn whole_log_is_restored_once_its_loss_is_accepted() {
    let (machine, store, mut drive) = backed_up_drive();
    drop(store);
    for path in machine.segments() {
        std::fs::remove_file(path).expect("the segment is deleted");
    }
    std::fs::remove_file(machine.folder.join("superblock")).expect("the superblock is deleted");

    let store = machine.open();
    drive.extend(fill(&store, 20..21));
    flush(&store);

    assert_intact(&store, &drive);
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn segment_lost_together_with_the_superblock_is_restored() {
    let (machine, store, drive) = backed_up_drive();
    drop(store);
    for path in [&machine.segments()[1], &machine.folder.join("superblock")] {
        std::fs::remove_file(path).expect("the file is deleted");
    }
    assert_intact(&machine.open(), &drive);
}

#[test]
fn damaged_index_is_not_uploaded_and_does_not_stop_the_backup() {
    let (machine, store, mut drive) = backed_up_drive();
    drive.extend(fill(&store, 16..17));
    store.checkpoint().expect("the index is written");
    corrupt_index(&machine.folder);
    machine.advance(8 * DAY);
    println!("{:?}", backup(&store).flush());
    flush(&store);
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn scrub_skips_offloaded_chunks() {
    let (machine, store, drive) = backed_up_drive();
    assert!(offload(&store) > 0);
    machine.objects.set_unreachable(true);
    let scrubbed = store.scrub(&mut |_| ()).expect("the store is scrubbed");
    assert_eq!((scrubbed.damaged.len(), scrubbed.unreadable), (0, 0));
    assert!(
        scrubbed.offloaded_bytes > scrubbed.checked_bytes,
        "{scrubbed:?}"
    );
    assert_eq!(
        store
            .get(&id(3))
            .expect_err("the chunk is offloaded")
            .kind(),
        ErrorKind::Unavailable
    );
    assert_eq!(store.try_get(&id(3)), None);
    assert!(store.get(&id(0)).expect("short chunks stay") == body(0));
    machine.objects.set_unreachable(false);
    assert_eq!(files(&store), drive);
}

#[test]
fn rebuild_is_unaffected_by_offloading() {
    let (machine, store, drive) = backed_up_drive();
    let digest = store.digest().ok();
    offload(&store);
    machine.objects.set_unreachable(true);
    store
        .rebuild()
        .expect("rebuilding an offloaded log does not need the backup");
    assert_eq!(store.digest().ok(), digest);
    for is_index_lost in [false, true] {
        let next = machine.other_machine_with(machine.objects.snapshot());
        drop(next.restore());
        if is_index_lost {
            std::fs::remove_dir_all(next.folder.join("index")).expect("the index is deleted");
        }
        next.objects.set_unreachable(true);
        println!("{:?}", next.try_open().and_then(|store| store.rebuild()));
        next.objects.set_unreachable(false);
        let store = next.open();
        store.rebuild().expect("the index is rebuilt");
        assert_eq!(store.digest().ok(), digest);
        assert_intact(&store, &drive);
    }
}

#[test]
fn verify_repairs_damaged_and_missing_objects() {
    let (machine, store, drive) = backed_up_drive();
    let verify = || {
        backup(&store)
            .verify(&mut |_| ())
            .expect("the backup is verified")
    };
    let names = ["log/", "head/", "file/", "state/"].map(|prefix| machine.objects.names(prefix));
    for (i, name) in names
        .iter()
        .flat_map(|names| [names.first(), names.last()])
        .flatten()
        .enumerate()
    {
        println!("{name}");
        if i % 2 == 0 {
            machine.objects.flip_bit_in(name, 1234);
        } else {
            machine.objects.remove(name);
        }
        let verified = verify();
        assert!(
            name.starts_with("state/") || verified.repaired == 1,
            "{verified:?}"
        );
        assert_eq!(machine.backed_up_files(), drive);
    }
    let verified = verify();
    assert_eq!((verified.damaged.len(), verified.repaired), (0, 0));
}

/// Damages the middle of an object, lets a verify find that, and restarts the store. The backup rejects
/// the repair and every write after it.
fn restarted_with_unrepaired_damage() -> (Machine, Arc<LogStore>, Files) {
    let (machine, store, drive) = backed_up_drive();
    backup(&store)
        .verify(&mut |_| ())
        .expect("the intact backup is verified");

    let name = &machine.objects.names("log/")[1];
    machine.objects.flip_bit_in(name, 1234);
    let is_failing = AtomicBool::new(false);
    machine.objects.set_hook(move |method, name| {
        if method != Method::Put {
            return Ok(());
        }
        // The check stores a few small objects before it gets to the repair.
        is_failing.fetch_or(name.contains("log/"), Ordering::Relaxed);
        if is_failing.load(Ordering::Relaxed) {
            return Err(Error::unavailable("the upload fails"));
        }
        Ok(())
    });
    backup(&store)
        .verify(&mut |_| ())
        .expect_err("the repair fails");
    drop(store);

    machine.objects.clear_hook();
    let store = machine.open();
    (machine, store, drive)
}

#[test]
fn offloading_keeps_the_only_intact_copy_after_a_restart() {
    let (_machine, store, drive) = restarted_with_unrepaired_damage();
    offload(&store);
    assert_intact(&store, &drive);
}

#[test]
fn damage_that_verify_could_not_repair_is_repaired_after_a_restart() {
    let (machine, store, drive) = restarted_with_unrepaired_damage();
    let verified = backup(&store)
        .verify_quickly(&mut |_| ())
        .expect("the backup is verified");
    assert_eq!((verified.damaged.len(), verified.repaired), (0, 1));
    assert_eq!(machine.backed_up_files(), drive);

    drop(store);
    assert!(backup(&machine.open()).status().lost_objects.is_empty());
}

#[test]
fn known_damage_is_reported_and_repaired_unasked_after_a_restart() {
    let (machine, store, drive) = restarted_with_unrepaired_damage();
    let lost_count = || backup(&store).status().lost_objects.len();
    assert_eq!(lost_count(), 1);

    // Each tick checks at least one segment.
    for _ in machine.objects.names("log/") {
        backup(&store).tick().expect("the backup runs");
    }
    assert_eq!(lost_count(), 0);
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn an_abandoned_restart_of_the_backup_does_not_forget_known_damage() {
    let (_machine, store, _drive) = restarted_with_unrepaired_damage();
    let restart = backup(&store).begin_restart(AcceptedLoss::Nothing, &mut |_| ());
    drop(restart.expect("the restart begins"));
    assert_eq!(backup(&store).status().lost_objects.len(), 1);
}

#[test]
fn verify_never_uploads_a_hole() {
    let (machine, store, drive) = backed_up_drive();
    offload(&store);
    let name = &machine.objects.names("log/")[1];
    let good = machine.objects.remove(name).expect("the object exists");
    let verified = backup(&store)
        .verify(&mut |_| ())
        .expect("the backup is verified");
    assert_eq!(
        (verified.damaged, verified.repaired),
        (vec![name.clone()], 0)
    );
    assert_eq!(machine.objects.body(name), None);
    assert!(try_files(&store).is_err());
    machine.objects.insert(name, good);
    assert_intact(&store, &drive);
}

#[test]
fn storing_a_chunk_again_repairs_a_lost_object() {
    let (machine, store, drive) = backed_up_drive();
    offload(&store);
    machine
        .objects
        .remove(&machine.objects.names("log/")[1])
        .expect("the object exists");
    backup(&store)
        .verify(&mut |_| ())
        .expect("the backup is verified");
    assert!(store.has_quarantined().expect("the index is read"));
    fill(&store, 0..14);
    offload(&store);
    assert_eq!(files(&store), drive);
}

#[test]
fn read_errors_do_not_reveal_the_bucket() {
    let (machine, store, _) = backed_up_drive();
    offload(&store);
    machine.objects.set_hook(|_, _| {
        Err(larder_core::Error::denied("bucket family").with_hint("check its key"))
    });
    let (sender, receiver) = std::sync::mpsc::channel();
    // Fetch twice, because after a failure the second fetch must also run in the background instead
    // of blocking a thread.
    for sender in [sender.clone(), sender] {
        let on_done = Box::new(move |outcome| drop(sender.send(outcome)));
        assert!(store.fetch(&[id(3)], on_done).is_none());
        let fetched = receiver.recv().expect("the fetch completes");
        for outcome in [fetched, store.get(&id(3)).map(drop)] {
            let error = outcome.expect_err("the bucket rejects the request");
            assert_eq!(
                (error.kind(), error.hint()),
                (ErrorKind::Unavailable, Some("try again later"))
            );
            assert!(
                !error.message().contains("family") && error.to_string().contains("family"),
                "{error}"
            );
        }
    }
}

#[test]
fn writes_continue_while_detaching_from_the_backup() {
    let (_machine, store, mut drive) = backed_up_drive();
    offload(&store);
    let mut seed = 100;
    let mut write_during_detach = |_| {
        drive.extend(fill(&store, seed..seed + 3));
        seed += 3;
        assert_eq!(offload(&store), 0);
    };
    backup(&store)
        .detach(&mut write_during_detach)
        .expect("everything is fetched");
    assert!(seed > 100);
    assert_intact(&store, &drive);
}

#[test]
fn local_damage_never_overwrites_good_backup_data() {
    let machine = Machine::new();
    let store = machine.open();
    flush(&store);
    let mut drive = Files::new();
    // Once a segment is full, its parts may be uploaded again as a single object.
    for seed in 3..5 {
        drive.extend(fill(&store, seed..seed + 1));
        flush(&store);
    }
    flip_bit(&machine.folder, &body(3)[..32], 40_000);
    flip_bit(&machine.folder, &entry(3)[8..40], 2000);
    drive.extend(fill(&store, 5..12));
    offload(&store);
    let restored = machine
        .other_machine_with(machine.objects.snapshot())
        .restore();
    restored.rebuild().expect("the segment metadata is intact");
    assert_intact(&restored, &drive);
    assert_eq!(files(&store), drive);
}

#[test]
fn tampered_objects_never_cause_panics_or_wrong_data() {
    let mut random = Random::seeded();
    let (machine, store, older) = backed_up_drive();
    let mut drive = older.clone();
    drive.extend(fill(&store, 16..17));
    flush(&store);
    let names = machine.objects.names("");
    for name in names
        .iter()
        .cycle()
        .take(scaled(names.len() as u64) as usize)
    {
        let next = machine.other_machine_with(machine.objects.snapshot());
        let good = next.objects.body(name).expect("the object exists");
        let other = next
            .objects
            .body(random.choose::<String>(&names))
            .expect("the object exists");
        let bad = match random.below(4) {
            0 => other.to_vec(),
            1 => noise(1, random.below(60) as usize),
            _ => mutate(&mut random, &good, &other),
        };
        next.objects.insert(name, bad.into());
        let found = next
            .try_restore(RestoreMode::TakeOver)
            .and_then(|store| try_files(&store));
        println!("{name}: {:?}", found.as_ref().map(Files::len));
        assert!(
            found.is_err() || found.is_ok_and(|found| found == drive),
            "an older state was silently restored"
        );
    }
}

#[test]
fn a_backup_of_an_unknown_format_is_rejected_and_untouched() {
    let (machine, store, _) = backed_up_drive();
    drop(store);

    // Another version has begun an epoch. Its marker consists of the version byte 200.
    let name = "owner/00000002";
    let mut marker = vec![200; 1 + PartCipher::OVERHEAD_BYTES];
    let key = blake3::derive_key("larder 2026 copy of the log", &machine.key);
    PartCipher(key).encrypt(&format!("{name} 1 0"), &mut marker);
    machine.objects.insert(name, marker.into());
    let before = machine.objects.snapshot();

    let next = machine.other_machine_with(machine.objects.other_client());
    let restored = next.try_restore(RestoreMode::TakeOver).map(drop);
    let store = machine.open();
    fill(&store, 14..15);
    let continued = backup(&store).flush();
    for result in [restored, continued] {
        let error = result.expect_err("the backup is rejected");
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        assert!(error.message().contains("install that version"), "{error}");
    }

    assert_eq!(machine.objects.names(""), before.names(""));
    for name in before.names("") {
        assert!(machine.objects.body(&name) == before.body(&name), "{name}");
    }
}

#[test]
fn tampered_local_state_never_panics_or_harms_the_backup() {
    let mut random = Random::seeded();
    let (machine, store, drive) = backed_up_drive();
    offload(&store);
    drop(store);
    let good = std::fs::read(machine.folder.join("backup-state")).expect("the file is read");
    for round in 0..rounds(10) {
        let next = machine.other_machine_with(machine.objects.snapshot());
        crate::log::fixture::copy_dir(&machine.folder, &next.folder);
        let path = next.folder.join("backup-state");
        let bad = mutate(&mut random, &good, &good);
        if round == 0 {
            std::fs::remove_file(path)
        } else {
            std::fs::write(path, bad)
        }
        .expect("the file is changed");
        if let Ok(store) = next.try_open() {
            println!("{:?} {:?}", next.expire(&store), try_files(&store));
        }
        assert_eq!(next.backed_up_files(), drive);
    }
}
