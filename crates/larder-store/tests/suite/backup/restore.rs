//! Restores, looks into the past, keys, room on the disk, and the way back to a drive without a copy.

use super::fixture::*;
use crate::log::full_disk::Small;
use larder_core::{Error, ErrorKind, Timestamp};
use larder_store::log::copy::{Restore, has_copy};
use larder_store::log::{LogSettings, LogStore};
use larder_testkit::Random;
use larder_testkit::objects::Faults;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[test]
fn a_drive_gets_a_copy_later_and_is_restored_lazily() {
    let machine = Machine::new();
    let store = LogStore::open(&machine.folder, machine.log, &machine.parts).expect("the store opens");
    let drive = fill(&store, 0..40);
    drop(store);
    let store = machine.open();
    assert!(!copy(&store).status().is_complete);
    assert_eq!(copy(&store).evict_all().unwrap_or(0), 0, "nothing is in the copy yet");
    flush(&store);
    assert!(copy(&store).status().is_complete);
    let next = machine.other();
    let restored = next.restore();
    assert!(next.objects.counts().got_bytes < machine.objects.held_bytes() / 4);
    assert_eq!(restored.digest().ok(), store.digest().ok());
    assert_whole(&restored, &drive);
}

#[test]
fn a_change_is_sent_within_the_lag_and_nothing_when_idle() {
    let machine = Machine::new();
    let store = machine.open();
    flush(&store);
    let drive = fill(&store, 0..1);
    for _ in 0..62 {
        copy(&store).tend().expect("what is due is sent");
        machine.pass(SECOND);
    }
    assert_eq!(machine.copied_files(), drive);
    assert_eq!((copy(&store).status().late_ns, copy(&store).status().unsent_bytes), (0, 0));
    let puts = machine.objects.counts().puts;
    for _ in 0..600 {
        machine.pass(SECOND);
        copy(&store).tend().expect("nothing is due");
    }
    assert_eq!(machine.objects.counts().puts, puts);
}

#[test]
fn a_flush_after_a_lost_answer_sends_everything() {
    let mut machine = Machine::new();
    machine.settings.files = vec!["secret.pem".into()];
    let store = machine.open();
    flush(&store);
    fill(&store, 0..1);
    machine.objects.set_faults(0, Faults { lost_answer: 1, ..Faults::default() });
    assert!(copy(&store).flush().is_err());
    machine.objects.set_faults(0, Faults::default());
    std::fs::write(machine.folder.join("secret.pem"), "a certificate").expect("the file is written");
    flush(&store);
    machine.pass(HOUR);
    assert_eq!(copy(&store).status().late_ns, 0);
    let next = machine.other();
    drop(next.restore());
    assert!(next.folder.join("secret.pem").exists());
}

#[test]
fn a_look_shows_each_kept_time_and_changes_no_object() {
    let mut random = Random::seeded();
    let mut machine = Machine::new();
    machine.settings.keep_ns = 10 * DAY;
    let mut store = machine.open();
    let mut drive = Files::new();
    let mut past = Vec::new();
    for round in 0..12 {
        for count in [3, 1] {
            change(&store, &mut drive, count, &mut random);
            flush(&store);
            machine.pass(HOUR);
            past.push((machine.now(), drive.clone()));
            machine.pass(HOUR);
        }
        collect(&store);
        store.checkpoint().expect("the index is written");
        machine.expire(&store).expect("the leavers are deleted");
        if round % 5 == 4 {
            machine = machine.other();
            store = machine.restore();
        }
    }
    let names = machine.objects.names("");
    let oldest = copy(&store).status().oldest.expect("there is a state");
    past.push((Timestamp(machine.now().0 - 10 * DAY), Files::new()));
    for (at, expected) in past {
        let viewer = machine.other();
        match viewer.try_restore(Restore::Look { at: Some(at) }) {
            Ok(seen) => {
                let found = files(&seen);
                assert!(expected.is_empty() || found == expected, "{at:?}");
                fill(&seen, 50..51);
                println!("{:?} {:?}", viewer.expire(&seen), copy(&seen).tend());
            }
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
                assert!(at.0 < machine.now().0 - 10 * DAY && at < oldest, "{at:?} is kept: {error}");
            }
        }
        assert_eq!((viewer.objects.counts().puts, viewer.objects.counts().deletes), (0, 0));
    }
    assert_eq!(machine.objects.names(""), names);
    assert_whole(&store, &drive);
}

#[test]
fn a_day_deletes_a_tenth_of_the_copy_unless_it_is_forced() {
    let mut random = Random::seeded();
    let machine = Machine::forgetful();
    let store = machine.open();
    change(&store, &mut Files::new(), 80, &mut random);
    flush(&store);
    collect(&store);
    flush(&store);
    let before = machine.objects.held_bytes();
    machine.pass(2 * DAY);
    for _ in 0..3 {
        copy(&store).tend().expect("what is due is deleted");
        machine.pass(HOUR);
    }
    assert!((before * 8 / 10..before).contains(&machine.objects.held_bytes()));
    copy(&store).delete_expired(true).expect("the rest is deleted");
    assert!(machine.objects.held_bytes() < before / 3);
}

#[test]
fn a_restore_says_what_is_wrong_and_claims_nothing_then() {
    let machine = Machine::new();
    let kind = |machine: &Machine| machine.try_restore(Restore::Continue).err().map(|error| error.kind());
    assert_eq!(kind(&machine.other()), Some(ErrorKind::NotFound));
    assert_eq!(machine.objects.names(""), [""; 0]);
    let store = machine.open();
    fill(&store, 0..2);
    flush(&store);
    drop(store);
    let names = machine.objects.names("");
    let mut stranger = machine.other();
    stranger.key = [9; 32];
    assert_eq!(kind(&stranger), Some(ErrorKind::Denied));
    assert_eq!(kind(&machine), Some(ErrorKind::Exists));
    assert_eq!(machine.objects.names(""), names);
}

#[test]
fn files_come_back_and_the_bucket_shows_nothing() {
    let mut machine = Machine::forgetful();
    machine.settings.files = vec!["secret.pem".into(), "absent.pem".into()];
    let store = machine.open();
    fill(&store, 0..6);
    store.checkpoint().expect("the index is written");
    // The name of a leaver must not come back.
    for text in ["the first certificate", "the second certificate", "the first certificate"] {
        std::fs::write(machine.folder.join("secret.pem"), text).expect("the file is written");
        flush(&store);
    }
    let secrets = [&body(0)[..16], &body(3)[..16], &id(3).0, &entry(4)[8..24], b"certificate", b"some-host"];
    for name in machine.objects.names("") {
        let object = machine.objects.body(&name).expect("the object exists");
        assert!(secrets.iter().all(|secret| !object.windows(secret.len()).any(|part| part == *secret)));
    }
    machine.expire(&store).expect("the leavers are deleted");
    let next = machine.other();
    drop(next.restore());
    let path = next.folder.join("secret.pem");
    assert_eq!(std::fs::read_to_string(&path).expect("the file is restored"), "the first certificate");
    let mode = std::os::unix::fs::MetadataExt::mode(&path.metadata().expect("the file exists"));
    assert_eq!(mode & 0o077, 0, "a private key is private");
}

#[test]
fn an_evicted_store_opens_only_with_its_copy_until_it_leaves() {
    let first = Machine::new();
    let store = first.open();
    let drive = fill(&store, 0..14);
    let version =
        |machine: &Machine| std::fs::read(machine.folder.join("superblock")).expect("it is read")[8];
    assert!(evict(&store) > 0);
    drop(store);
    let second = first.other_with(first.objects.snapshot());
    drop(second.restore());
    let viewer = first.other();
    drop(viewer.try_restore(Restore::Look { at: None }).expect("the drive is shown"));
    for machine in [viewer, first, second] {
        assert_eq!(version(&machine), 4, "earlier programs would quarantine every hole");
        assert!(LogStore::open(&machine.folder, machine.log, &machine.parts).is_err());
        let store = machine.open();
        machine.objects.set_away(true);
        assert!(copy(&store).leave(&mut |_| ()).is_err() && has_copy(&machine.folder));
        machine.objects.set_away(false);
        copy(&store).leave(&mut |_| ()).expect("everything is fetched");
        println!("{:?} {:?}", copy(&store).flush(), copy(&store).evict_all());
        drop(store);
        assert!(!has_copy(&machine.folder));
        let store = LogStore::open(&machine.folder, machine.log, &machine.parts).expect("the store opens");
        assert_whole(&store, &drive);
        store.rebuild().expect("the log is whole");
    }
}

#[test]
fn the_segments_stay_near_their_limit_on_the_disk() {
    let mut machine = Machine::new();
    machine.settings.local_bytes = Some(1 << 20);
    let store = machine.open();
    let drive = fill(&store, 0..60);
    for _ in 0..2 {
        for _ in 0..3 {
            machine.pass(61 * SECOND);
            copy(&store).tend().expect("what is due is sent and evicted");
        }
        assert!(machine.occupied_bytes() <= 1 << 20, "{}", machine.occupied_bytes());
        assert_eq!(files(&store), drive);
    }
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn a_drive_grows_beyond_its_disk() {
    let Some(disk) = Small::mount() else { return };
    let mut machine = Machine::new();
    machine.folder = disk.store();
    machine.log = LogSettings { segment_bytes: 1 << 20, reserve_bytes: 64 << 20, ..TINY };
    let store = machine.open();
    machine.objects.set_away(true);
    let full = (0..).find(|seed| try_write(&store, *seed, *seed).is_err()).expect("the disk gets full");
    assert_eq!(copy(&store).evict_all().unwrap_or(0), 0);
    machine.objects.set_away(false);
    for seed in full..full * 3 / 2 {
        machine.pass(SECOND);
        copy(&store).tend().expect("a full disk does not stop the copy");
        fill(&store, seed..seed + 1);
    }
    // Without an eviction meanwhile: what does not fit is not written back.
    assert_eq!(files(&store).len() as u64, full * 3 / 2);
    drop(store);
    let store = machine.open();
    copy(&store).tend().expect("there is room again");
    fill(&store, 1000..1004);
    flush(&store);
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn a_disk_that_another_program_has_filled_gets_room() {
    let Some(disk) = Small::mount() else { return };
    let mut machine = Machine::new();
    machine.folder = disk.store();
    let store = machine.open();
    let mut drive = fill(&store, 0..10);
    evict(&store);
    assert_eq!(files(&store), drive);
    drive.extend(fill(&store, 10..14));
    std::fs::remove_file(machine.folder.join("reserve")).expect("the reserve is used up");
    std::fs::write(machine.folder.with_file_name("other"), vec![1; 24 << 20]).expect_err("the disk is full");
    for _ in 0..3 {
        machine.pass(HOUR);
        println!("{:?}", copy(&store).tend());
    }
    assert_eq!(copy(&store).status().error, None);
    assert_eq!(machine.copied_files(), drive);
}

#[test]
fn an_index_that_fails_to_be_sent_leaves_no_objects_behind() {
    let machine = Machine::forgetful();
    let store = machine.open();
    fill(&store, 0..1);
    // Of the three files of the index, each attempt can send one.
    let puts = Arc::new(AtomicU64::new(0));
    let counted = puts.clone();
    machine.objects.set_hook(move |_, name| {
        let fails = name.starts_with("file/") && counted.fetch_add(1, Ordering::Relaxed) > 0;
        if fails { Err(Error::unavailable("the line is weak")) } else { Ok(()) }
    });
    let attempts = (1..10).find(|_| {
        puts.store(0, Ordering::Relaxed);
        copy(&store).flush().is_ok()
    });
    assert_eq!(attempts, Some(machine.objects.names("file/").len()));
}

#[test]
fn a_restore_fetches_no_segment_of_small_files_but_the_last() {
    let machine = Machine::new();
    let store = machine.open();
    let mut drive = Files::new();
    // These seeds give short chunks.
    for seed in (0..600).map(|number| number * 8) {
        drive.extend(fill(&store, seed..seed + 1));
        copy(&store).tend().expect("what is due is sent");
    }
    flush(&store);
    let other = machine.other();
    let restored = other.restore();
    assert!(other.occupied_bytes() < machine.occupied_bytes() / 5);
    assert_eq!(files(&restored), drive);
}
