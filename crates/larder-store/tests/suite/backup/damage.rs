//! Damage on the disk repairs itself from the copy, and damage in the copy from the disk.

use super::fixture::*;
use crate::log::fixture::{flip, noise, ruin_index};
use larder_core::ErrorKind;
use larder_store::ChunkStore;
use larder_store::log::LogStore;
use larder_store::log::copy::Restore;
use larder_testkit::{Random, changed};
use std::sync::Arc;

/// Returns a drive of several segments, with everything in its index and in its copy.
fn copied() -> (Machine, Arc<LogStore>, Files) {
    let machine = Machine::new();
    let store = machine.open();
    let drive = fill(&store, 0..14);
    store.checkpoint().expect("the index is written");
    flush(&store);
    (machine, store, drive)
}

/// Changes a long and a short payload, a header, and a long and a short value.
fn damage_records(machine: &Machine) {
    flip(&machine.folder, &body(3)[..32], 40_000);
    flip(&machine.folder, &body(8)[..32], 100);
    flip(&machine.folder, &id(5).0, -14);
    flip(&machine.folder, &entry(6)[8..40], 2000);
    flip(&machine.folder, &entry(7)[8..40], 0);
}

#[test]
fn a_read_repairs_damaged_payloads_and_values() {
    let (machine, store, drive) = copied();
    damage_records(&machine);
    assert_eq!(files(&store), drive);
    machine.objects.set_away(true);
    assert_eq!(files(&store), drive, "they were written back");
}

#[test]
fn a_scrub_repairs_payloads_headers_and_metadata() {
    for is_evicted in [false, true] {
        let (machine, store, drive) = copied();
        damage_records(&machine);
        if is_evicted {
            evict(&store);
        }
        let scrubbed = store.scrub(&mut |_| ()).expect("the store is scrubbed");
        assert_eq!((scrubbed.damaged.len(), scrubbed.lost), (0, 0), "{scrubbed:?}");
        machine.objects.set_away(!is_evicted);
        assert_whole(&store, &drive);
        store.rebuild().expect("the log is whole");
        assert_eq!(files(&store), drive);
    }
}

#[test]
fn a_damaged_log_without_its_index_is_repaired() {
    let (machine, store, drive) = copied();
    drop(store);
    damage_records(&machine);
    std::fs::remove_dir_all(machine.folder.join("index")).expect("the index is deleted");
    let store = machine.open();
    assert!(try_collect(&store).is_err(), "the index lacks the damaged records");
    machine.expire(&store).expect("the copy goes on");
    assert_eq!(machine.copied_files(), drive);
    store.scrub(&mut |_| ()).expect("the store is scrubbed");
    store.rebuild().expect("the log is whole");
    assert_whole(&store, &drive);
}

#[test]
fn a_deleted_or_shortened_segment_comes_back() {
    for (is_deleted, is_last) in [(true, false), (true, true), (false, false), (false, true)] {
        println!("deleted: {is_deleted}, the last one: {is_last}");
        let (machine, store, mut drive) = copied();
        drop(store);
        let segments = machine.segments();
        let path = &segments[if is_last { segments.len() - 1 } else { 1 }];
        let bytes = std::fs::read(path).expect("the segment is read");
        let harmed = if is_deleted { std::fs::remove_file(path) } else { std::fs::write(path, &bytes[..99]) };
        harmed.expect("the segment is damaged");
        let Ok(store) = machine.try_open() else {
            assert!(is_last, "only without the end of its log, a drive has to be restored");
            assert_eq!(machine.copied_files(), drive);
            continue;
        };
        drive.extend(fill(&store, 20..21));
        flush(&store);
        collect(&store);
        machine.pass(40 * DAY);
        machine.expire(&store).expect("the leavers are deleted");
        assert_eq!(machine.copied_files(), drive);
        assert_whole(&store, &drive);
    }
}

#[test]
fn a_segment_that_was_lost_with_the_superblock_comes_back() {
    let (machine, store, drive) = copied();
    drop(store);
    for path in [&machine.segments()[1], &machine.folder.join("superblock")] {
        std::fs::remove_file(path).expect("the file is deleted");
    }
    assert_whole(&machine.open(), &drive);
}

#[test]
fn a_damaged_index_is_not_sent_and_does_not_stop_the_copy() {
    let (machine, store, mut drive) = copied();
    drive.extend(fill(&store, 16..17));
    store.checkpoint().expect("the index is written");
    ruin_index(&machine.folder);
    machine.pass(8 * DAY);
    println!("{:?}", copy(&store).flush());
    flush(&store);
    assert_eq!(machine.copied_files(), drive);
}

#[test]
fn a_scrub_fetches_no_evicted_chunk_and_quarantines_none() {
    let (machine, store, drive) = copied();
    assert!(evict(&store) > 0);
    machine.objects.set_away(true);
    let scrubbed = store.scrub(&mut |_| ()).expect("the store is scrubbed");
    assert_eq!((scrubbed.damaged.len(), scrubbed.unreadable), (0, 0));
    assert_eq!(store.get(&id(3)).expect_err("it is evicted").kind(), ErrorKind::Unavailable);
    assert_eq!(store.try_get(&id(3)), None);
    assert!(store.get(&id(0)).expect("short chunks stay") == body(0));
    machine.objects.set_away(false);
    assert_eq!(files(&store), drive);
}

#[test]
fn a_rebuild_gives_the_same_index_with_or_without_payloads() {
    let (machine, store, drive) = copied();
    let digest = store.digest().ok();
    evict(&store);
    machine.objects.set_away(true);
    store.rebuild().expect("an evicted log needs no copy for that");
    assert_eq!(store.digest().ok(), digest);
    for is_index_lost in [false, true] {
        let next = machine.other_with(machine.objects.snapshot());
        drop(next.restore());
        if is_index_lost {
            std::fs::remove_dir_all(next.folder.join("index")).expect("the index is deleted");
        }
        next.objects.set_away(true);
        println!("{:?}", next.try_open().and_then(|store| store.rebuild()));
        next.objects.set_away(false);
        let store = next.open();
        store.rebuild().expect("the index is rebuilt");
        assert_eq!(store.digest().ok(), digest);
        assert_whole(&store, &drive);
    }
}

#[test]
fn verify_finds_and_mends_each_damaged_or_lost_object() {
    let (machine, store, drive) = copied();
    let verify = || copy(&store).verify(&mut |_| ()).expect("the copy is read");
    let names = ["log/", "head/", "file/", "state/"].map(|prefix| machine.objects.names(prefix));
    for (i, name) in names.iter().flat_map(|names| [names.first(), names.last()]).flatten().enumerate() {
        println!("{name}");
        if i % 2 == 0 {
            machine.objects.damage(name, 1234);
        } else {
            machine.objects.remove(name);
        }
        let verified = verify();
        assert!(name.starts_with("state/") || verified.repaired == 1, "{verified:?}");
        assert_eq!(machine.copied_files(), drive);
    }
    let verified = verify();
    assert_eq!((verified.damaged.len(), verified.repaired), (0, 0));
}

#[test]
fn a_hole_is_never_sent_in_place_of_a_damaged_object() {
    let (machine, store, drive) = copied();
    evict(&store);
    let name = &machine.objects.names("log/")[1];
    let good = machine.objects.remove(name).expect("the object exists");
    let verified = copy(&store).verify(&mut |_| ()).expect("the copy is read");
    assert_eq!((verified.damaged, verified.repaired), (vec![name.clone()], 0));
    assert_eq!(machine.objects.body(name), None);
    assert!(try_files(&store).is_err());
    machine.objects.insert(name, good);
    assert_whole(&store, &drive);
}

#[test]
fn an_upload_brings_back_what_the_copy_has_lost() {
    let (machine, store, drive) = copied();
    evict(&store);
    machine.objects.remove(&machine.objects.names("log/")[1]).expect("the object exists");
    copy(&store).verify(&mut |_| ()).expect("the copy is read");
    assert!(store.has_quarantined().expect("the index is read"));
    fill(&store, 0..14);
    evict(&store);
    assert_eq!(files(&store), drive);
}

#[test]
fn a_reader_learns_nothing_about_the_bucket() {
    let (machine, store, _) = copied();
    evict(&store);
    machine.objects.set_hook(|_, _| Err(larder_core::Error::denied("bucket family").advise("check its key")));
    let (sender, receiver) = std::sync::mpsc::channel();
    // The second time, too, no thread has to wait.
    for sender in [sender.clone(), sender] {
        let then = Box::new(move |outcome| drop(sender.send(outcome)));
        assert!(store.fetch(&[id(3)], then).is_none());
        let fetched = receiver.recv().expect("the fetch ends");
        for outcome in [fetched, store.get(&id(3)).map(drop)] {
            let error = outcome.expect_err("the bucket refuses");
            assert_eq!((error.kind(), error.hint()), (ErrorKind::Unavailable, Some("try again later")));
            assert!(!error.what().contains("family") && error.to_string().contains("family"), "{error}");
        }
    }
}

#[test]
fn writes_go_on_and_are_sent_while_a_store_leaves_its_copy() {
    let (_machine, store, mut drive) = copied();
    evict(&store);
    let mut seed = 100;
    let mut meanwhile = |_| {
        drive.extend(fill(&store, seed..seed + 3));
        seed += 3;
        assert_eq!(evict(&store), 0);
    };
    copy(&store).leave(&mut meanwhile).expect("everything is fetched");
    assert!(seed > 100);
    assert_whole(&store, &drive);
}

#[test]
fn damage_on_the_disk_does_not_replace_good_bytes_in_the_copy() {
    let machine = Machine::new();
    let store = machine.open();
    flush(&store);
    let mut drive = Files::new();
    // The pieces of a segment may be sent again as one when it is full.
    for seed in 3..5 {
        drive.extend(fill(&store, seed..seed + 1));
        flush(&store);
    }
    flip(&machine.folder, &body(3)[..32], 40_000);
    flip(&machine.folder, &entry(3)[8..40], 2000);
    drive.extend(fill(&store, 5..12));
    evict(&store);
    let restored = machine.other_with(machine.objects.snapshot()).restore();
    restored.rebuild().expect("the heads are whole");
    assert_whole(&restored, &drive);
    assert_eq!(files(&store), drive);
}

#[test]
fn no_changed_object_causes_a_panic_or_a_wrong_byte() {
    let mut random = Random::seeded();
    let (machine, store, older) = copied();
    let mut drive = older.clone();
    drive.extend(fill(&store, 16..17));
    flush(&store);
    let names = machine.objects.names("");
    for name in names.iter().cycle().take(rounds(names.len() as u64) as usize) {
        let next = machine.other_with(machine.objects.snapshot());
        let good = next.objects.body(name).expect("the object exists");
        let other = next.objects.body(random.one_of::<String>(&names)).expect("the object exists");
        let bad = match random.below(4) {
            0 => other.to_vec(),
            1 => noise(1, random.below(60) as usize),
            _ => changed(&mut random, &good, &other),
        };
        next.objects.insert(name, bad.into());
        let found = next.try_restore(Restore::Continue).and_then(|store| try_files(&store));
        println!("{name}: {:?}", found.as_ref().map(Files::len));
        assert!(found.is_err() || found.is_ok_and(|found| found == drive), "an older drive, without a word");
    }
}

#[test]
fn no_changed_copy_state_causes_a_panic_or_harms_the_copy() {
    let mut random = Random::seeded();
    let (machine, store, drive) = copied();
    evict(&store);
    drop(store);
    let good = std::fs::read(machine.folder.join("copy-state")).expect("the file is read");
    for round in 0..rounds(10) {
        let next = machine.other_with(machine.objects.snapshot());
        crate::log::fixture::copy(&machine.folder, &next.folder);
        let path = next.folder.join("copy-state");
        let bad = changed(&mut random, &good, &good);
        if round == 0 { std::fs::remove_file(path) } else { std::fs::write(path, bad) }.expect("it changes");
        if let Ok(store) = next.try_open() {
            println!("{:?} {:?}", next.expire(&store), try_files(&store));
        }
        assert_eq!(next.copied_files(), drive);
    }
}
