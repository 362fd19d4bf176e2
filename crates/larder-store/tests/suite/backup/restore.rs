//! Tests for restores, point-in-time views, keys, disk space, and detaching a drive from its
//! backup.

use super::fixture::*;
use crate::log::full_disk::SmallDisk;
use larder_core::{Error, ErrorKind, Stop, Timestamp};
use larder_store::log::backup::{RestoreMode, has_backup, restore};
use larder_store::log::{LogSettings, LogStore};
use larder_testkit::Random;
use larder_testkit::objects::{Faults, Method};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[test]
fn existing_drive_is_backed_up_and_restored_lazily() {
    let machine = Machine::new();
    let store =
        LogStore::open(&machine.folder, machine.log, &machine.deps).expect("the store opens");
    let drive = fill(&store, 0..40);
    drop(store);
    let store = machine.open();
    assert!(!backup(&store).status().is_complete);
    assert_eq!(
        backup(&store).offload_all().unwrap_or(0),
        0,
        "nothing is backed up yet"
    );
    flush(&store);
    assert!(backup(&store).status().is_complete);
    let next = machine.other_machine();
    let restored = next.restore();
    assert!(next.objects.counts().get_bytes < machine.objects.stored_bytes() / 4);
    assert_eq!(restored.digest().ok(), store.digest().ok());
    assert_intact(&restored, &drive);
}

#[test]
fn restore_reports_its_progress() {
    let machine = Machine::new();
    let store = machine.open();
    fill(&store, 0..40);
    flush(&store);
    let next = machine.other_machine();
    let stop = Stop::new();
    stop.scope(|| {
        restore(
            &next.folder,
            &next.deps,
            &next.backup_deps(),
            RestoreMode::TakeOver,
        )
    })
    .expect("the drive is restored");
    let progress = stop.progress();
    assert_eq!(
        (progress.phase, progress.done),
        (Some("Restoring metadata"), progress.total.max(1))
    );
}

#[test]
fn uploads_within_the_interval_and_nothing_when_idle() {
    let machine = Machine::new();
    let store = machine.open();
    flush(&store);
    let drive = fill(&store, 0..1);
    for _ in 0..62 {
        backup(&store).tick().expect("due uploads succeed");
        machine.advance(SECOND);
    }
    assert_eq!(machine.backed_up_files(), drive);
    assert_eq!(
        (
            backup(&store).status().lag_ns,
            backup(&store).status().unsent_bytes
        ),
        (0, 0)
    );
    // After one quiet interval, the number of the last entry is recorded.
    machine.advance(60 * SECOND);
    backup(&store).tick().expect("due uploads succeed");
    let puts = machine.objects.counts().puts;
    for _ in 0..600 {
        machine.advance(SECOND);
        backup(&store).tick().expect("nothing is due");
    }
    assert_eq!(machine.objects.counts().puts, puts);
}

#[test]
fn flush_after_a_lost_response_uploads_everything() {
    let mut machine = Machine::new();
    machine.settings.files = vec!["secret.pem".into()];
    let store = machine.open();
    flush(&store);
    fill(&store, 0..1);
    machine.objects.set_faults(
        0,
        Faults {
            lost_response: 1,
            ..Faults::default()
        },
    );
    assert!(backup(&store).flush().is_err());
    machine.objects.set_faults(0, Faults::default());
    std::fs::write(machine.folder.join("secret.pem"), "a certificate")
        .expect("the file is written");
    flush(&store);
    machine.advance(HOUR);
    assert_eq!(backup(&store).status().lag_ns, 0);
    let next = machine.other_machine();
    drop(next.restore());
    assert!(next.folder.join("secret.pem").exists());
}

#[test]
fn inspecting_restore_points_leaves_the_backup_unchanged() {
    let mut random = Random::seeded();
    let mut machine = Machine::new();
    machine.settings.retention_ns = 10 * DAY;
    let mut store = machine.open();
    let mut drive = Files::new();
    let mut past = Vec::new();
    for round in 0..12 {
        for count in [3, 1] {
            write_random_files(&store, &mut drive, count, &mut random);
            flush(&store);
            machine.advance(HOUR);
            past.push((machine.now(), drive.clone()));
            machine.advance(HOUR);
        }
        collect(&store);
        store.checkpoint().expect("the index is written");
        machine.expire(&store).expect("expired objects are deleted");
        if round % 5 == 4 {
            machine = machine.other_machine();
            store = machine.restore();
        }
    }
    let names = machine.objects.names("");
    let oldest = backup(&store)
        .status()
        .oldest_restore_point
        .expect("there is a restore point");
    past.push((Timestamp(machine.now().0 - 10 * DAY), Files::new()));
    for (at, expected) in past {
        let viewer = machine.other_machine();
        match viewer.try_restore(RestoreMode::Inspect { at: Some(at) }) {
            Ok(inspected) => {
                let found = files(&inspected);
                assert!(expected.is_empty() || found == expected, "{at:?}");
                fill(&inspected, 50..51);
                println!(
                    "{:?} {:?}",
                    viewer.expire(&inspected),
                    backup(&inspected).tick()
                );
            }
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
                assert!(
                    at.0 < machine.now().0 - 10 * DAY && at < oldest,
                    "{at:?} should be retained: {error}"
                );
            }
        }
        assert_eq!(
            (
                viewer.objects.counts().puts,
                viewer.objects.counts().deletes
            ),
            (0, 0)
        );
    }
    assert_eq!(machine.objects.names(""), names);
    assert_intact(&store, &drive);
}

#[test]
fn daily_pruning_deletes_at_most_a_tenth_unless_forced() {
    let mut random = Random::seeded();
    let machine = Machine::without_retention();
    let store = machine.open();
    write_random_files(&store, &mut Files::new(), 80, &mut random);
    flush(&store);
    collect(&store);
    flush(&store);
    let before = machine.objects.stored_bytes();
    machine.advance(2 * DAY);
    for _ in 0..3 {
        backup(&store).tick().expect("due deletions succeed");
        machine.advance(HOUR);
    }
    assert!((before * 8 / 10..before).contains(&machine.objects.stored_bytes()));
    backup(&store)
        .delete_expired(true)
        .expect("the rest is deleted");
    assert!(machine.objects.stored_bytes() < before / 3);
}

#[test]
fn full_bucket_can_be_pruned() {
    let machine = Machine::without_retention();
    let store = machine.open();
    let mut drive = Files::new();
    write_random_files(&store, &mut drive, 80, &mut Random::seeded());
    flush(&store);
    collect(&store);
    machine.advance(2 * HOUR);
    flush(&store);
    drop(store);
    let quota_bytes = machine.objects.stored_bytes();
    let bucket = machine.objects.other_client();
    machine.objects.set_hook(move |method, _| match method {
        Method::Put if bucket.stored_bytes() >= quota_bytes => {
            Err(Error::denied("the bucket is full"))
        }
        _ => Ok(()),
    });
    machine.advance(2 * DAY);
    let store = machine.open();
    assert!(backup(&store).delete_expired(false).is_err());
    assert_eq!(machine.objects.stored_bytes(), quota_bytes);
    backup(&store)
        .delete_expired(true)
        .expect("deleting makes room for the next manifest");
    assert!(machine.objects.stored_bytes() < quota_bytes / 2);
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn failed_restore_reports_why_and_claims_nothing() {
    let machine = Machine::new();
    let kind = |machine: &Machine| {
        machine
            .try_restore(RestoreMode::TakeOver)
            .err()
            .map(|error| error.kind())
    };
    assert_eq!(kind(&machine.other_machine()), Some(ErrorKind::NotFound));
    assert_eq!(machine.objects.names(""), [""; 0]);
    let store = machine.open();
    fill(&store, 0..2);
    flush(&store);
    drop(store);
    let names = machine.objects.names("");
    let mut wrong_key = machine.other_machine();
    wrong_key.key = [9; 32];
    assert_eq!(kind(&wrong_key), Some(ErrorKind::Denied));
    assert_eq!(kind(&machine), Some(ErrorKind::Exists));
    assert_eq!(machine.objects.names(""), names);
}

#[test]
fn extra_files_are_restored_and_everything_is_encrypted() {
    let mut machine = Machine::without_retention();
    machine.settings.files = vec!["secret.pem".into(), "absent.pem".into()];
    let store = machine.open();
    fill(&store, 0..6);
    store.checkpoint().expect("the index is written");
    // Return to the first content at the end, to check that the name of an object that is pending
    // deletion is not reused.
    for text in [
        "the first certificate",
        "the second certificate",
        "the first certificate",
    ] {
        std::fs::write(machine.folder.join("secret.pem"), text).expect("the file is written");
        flush(&store);
    }
    let secrets = [
        &body(0)[..16],
        &body(3)[..16],
        &id(3).0,
        &entry(4)[8..24],
        b"certificate",
        b"some-host",
    ];
    for name in machine.objects.names("") {
        let object = machine.objects.body(&name).expect("the object exists");
        assert!(
            secrets
                .iter()
                .all(|secret| !object.windows(secret.len()).any(|part| part == *secret))
        );
    }
    machine.expire(&store).expect("expired objects are deleted");
    let next = machine.other_machine();
    drop(next.restore());
    let path = next.folder.join("secret.pem");
    assert_eq!(
        std::fs::read_to_string(&path).expect("the file is restored"),
        "the first certificate"
    );
    let mode = std::os::unix::fs::MetadataExt::mode(&path.metadata().expect("the file exists"));
    assert_eq!(mode & 0o077, 0, "a private key is private");
}

#[test]
fn offloaded_store_needs_its_backup_until_detached() {
    let first = Machine::new();
    let store = first.open();
    let drive = fill(&store, 0..14);
    let version = |machine: &Machine| {
        std::fs::read(machine.folder.join("superblock")).expect("the chunk is readable")[8]
    };
    assert!(offload(&store) > 0);
    drop(store);
    let second = first.other_machine_with(first.objects.snapshot());
    drop(second.restore());
    let viewer = first.other_machine();
    drop(
        viewer
            .try_restore(RestoreMode::Inspect { at: None })
            .expect("the drive is restored for inspection"),
    );
    for machine in [viewer, first, second] {
        assert_eq!(
            version(&machine),
            4,
            "older versions would quarantine every hole"
        );
        assert!(LogStore::open(&machine.folder, machine.log, &machine.deps).is_err());
        let store = machine.open();
        machine.objects.set_unreachable(true);
        assert!(backup(&store).detach(&mut |_| ()).is_err() && has_backup(&machine.folder));
        machine.objects.set_unreachable(false);
        backup(&store)
            .detach(&mut |_| ())
            .expect("everything is fetched");
        println!(
            "{:?} {:?}",
            backup(&store).flush(),
            backup(&store).offload_all()
        );
        drop(store);
        assert!(!has_backup(&machine.folder));
        let store =
            LogStore::open(&machine.folder, machine.log, &machine.deps).expect("the store opens");
        assert_intact(&store, &drive);
        store.rebuild().expect("the log is intact");
    }
}

#[test]
fn disk_usage_stays_within_the_local_limit() {
    let mut machine = Machine::new();
    machine.settings.local_bytes = Some(1 << 20);
    let store = machine.open();
    let drive = fill(&store, 0..60);
    for _ in 0..2 {
        for _ in 0..3 {
            machine.advance(61 * SECOND);
            backup(&store)
                .tick()
                .expect("due uploads and offloading succeed");
        }
        assert!(
            machine.occupied_bytes() <= 1 << 20,
            "{}",
            machine.occupied_bytes()
        );
        assert_eq!(files(&store), drive);
    }
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn a_drive_grows_beyond_its_disk() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let mut machine = Machine::new();
    machine.folder = disk.store();
    machine.log = LogSettings {
        segment_bytes: 1 << 20,
        reserve_bytes: 64 << 20,
        ..TINY
    };
    let store = machine.open();
    machine.objects.set_unreachable(true);
    let files_that_fit = (0..)
        .find(|seed| try_write(&store, *seed, *seed).is_err())
        .expect("the disk gets full");
    assert_eq!(backup(&store).offload_all().unwrap_or(0), 0);
    machine.objects.set_unreachable(false);
    for seed in files_that_fit..files_that_fit * 3 / 2 {
        machine.advance(SECOND);
        backup(&store)
            .tick()
            .expect("a full disk does not stop the backup");
        fill(&store, seed..seed + 1);
    }
    // Nothing is offloaded during these reads, so fetched chunks that do not fit are not written
    // back.
    assert_eq!(files(&store).len() as u64, files_that_fit * 3 / 2);
    drop(store);
    let store = machine.open();
    backup(&store).tick().expect("there is space again");
    fill(&store, 1000..1004);
    flush(&store);
}

#[test]
#[ignore = "needs root; tests/run runs it"]
fn offloading_frees_a_disk_filled_by_another_process() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let mut machine = Machine::new();
    machine.folder = disk.store();
    let store = machine.open();
    let mut drive = fill(&store, 0..10);
    offload(&store);
    assert_eq!(files(&store), drive);
    drive.extend(fill(&store, 10..14));
    std::fs::remove_file(machine.folder.join("reserve")).expect("the reserve is used up");
    std::fs::write(machine.folder.with_file_name("other"), vec![1; 24 << 20])
        .expect_err("the disk is full");
    for _ in 0..3 {
        machine.advance(HOUR);
        println!("{:?}", backup(&store).tick());
    }
    assert_eq!(backup(&store).status().error, None);
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn failed_index_upload_leaves_no_orphans() {
    let machine = Machine::without_retention();
    let store = machine.open();
    fill(&store, 0..1);
    // Each attempt can upload only one of the three index files.
    let puts = Arc::new(AtomicU64::new(0));
    let counted = puts.clone();
    machine.objects.set_hook(move |_, name| {
        let fails = name.starts_with("file/") && counted.fetch_add(1, Ordering::Relaxed) > 0;
        if fails {
            Err(Error::unavailable("the line is weak"))
        } else {
            Ok(())
        }
    });
    let attempts = (1..10).find(|_| {
        puts.store(0, Ordering::Relaxed);
        backup(&store).flush().is_ok()
    });
    assert_eq!(attempts, Some(machine.objects.names("file/").len()));
}

#[test]
fn restore_downloads_only_the_last_segment_of_small_files() {
    let machine = Machine::new();
    let store = machine.open();
    let mut drive = Files::new();
    // These seeds give short chunks.
    for seed in (0..600).map(|number| number * 8) {
        drive.extend(fill(&store, seed..seed + 1));
        backup(&store).tick().expect("due uploads succeed");
    }
    flush(&store);
    let other = machine.other_machine();
    let restored = other.restore();
    assert!(other.occupied_bytes() < machine.occupied_bytes() / 5);
    assert_eq!(files(&restored), drive);
}

#[test]
fn a_restored_drive_that_may_offload_fetches_its_data_back_while_there_is_room() {
    let machine = Machine::new();
    let store = machine.open();
    let drive = fill(&store, 0..30);
    flush(&store);

    let roomy = machine.other_machine();
    let store = roomy.restore();
    assert!(store.offloaded_bytes().expect("the log is readable") > 0);
    backup(&store).fetch_back().expect("the data is fetched");
    assert_eq!(store.offloaded_bytes().ok(), Some(0));
    drop(store);
    roomy.objects.set_unreachable(true);
    assert_intact(&roomy.open(), &drive);

    let mut small = machine.other_machine();
    let limit_bytes = machine.occupied_bytes() / 2;
    small.settings.local_bytes = Some(limit_bytes);
    let store = small.restore();
    let before_bytes = small.occupied_bytes();
    backup(&store).fetch_back().expect("some data is fetched");
    assert!((before_bytes + 1..=limit_bytes).contains(&small.occupied_bytes()));
    assert!(!backup(&store).needs_fetch_back());
    assert_eq!(files(&store), drive);
}

#[test]
fn offloading_ends_the_fetching_after_a_restore_for_good() {
    let machine = Machine::new();
    let store = machine.open();
    fill(&store, 0..30);
    flush(&store);
    let next = machine.other_machine();
    let store = next.restore();
    flush(&store);
    assert!(backup(&store).needs_fetch_back());

    backup(&store).offload_all().expect("the data is offloaded");

    drop(store);
    assert!(!backup(&next.open()).needs_fetch_back());
}

#[test]
fn without_offloading_all_data_stays_on_the_disk_or_returns_to_it() {
    let mut machine = Machine::new();
    machine.settings.offloads = false;
    machine.settings.local_bytes = Some(300 << 10);
    let store = machine.open();
    let drive = fill(&store, 0..30);
    flush(&store);
    backup(&store).tick().expect("nothing is due");
    assert!(backup(&store).offload_all().is_err());
    assert_eq!(backup(&store).status().offloaded_bytes, 0);

    let next = machine.other_machine();
    let store = next.restore();
    next.objects.set_unreachable(true);
    assert!(backup(&store).fetch_back().is_err() && backup(&store).needs_fetch_back());
    next.objects.set_unreachable(false);
    backup(&store).fetch_back().expect("the data is fetched");
    drop(store);
    next.objects.set_unreachable(true);
    let store = next.open();
    assert!(!backup(&store).needs_fetch_back());
    assert_intact(&store, &drive);
}
