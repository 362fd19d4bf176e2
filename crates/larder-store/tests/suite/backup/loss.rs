//! The backup survives an object store that loses objects, and a clock that jumps.

use super::fixture::*;
use crate::log::fixture::{noise, put};
use larder_core::{Error, ErrorKind, Timestamp};
use larder_store::ChunkStore;
use larder_store::log::backup::{AcceptedLoss, RestoreMode, TrustedTime, has_backup, salvage};
use larder_store::log::{IoOperation, IoTrace, LogStore};
use larder_testkit::backup_loss::{Damage, ServerState, check_each_object};
use larder_testkit::objects::{MemoryObjects, Method};
use parking_lot::Mutex;
use std::sync::Arc;

fn each_object(damage: Damage, server: ServerState) {
    check_each_object(Arc::new(MemoryObjects::new()), damage, server);
}

#[test]
fn running_server_heals_each_lost_object() {
    each_object(Damage::Lose, ServerState::Running);
}

#[test]
fn running_server_heals_each_corrupt_object() {
    each_object(Damage::Corrupt, ServerState::Running);
}

#[test]
fn restarted_server_heals_each_lost_object() {
    each_object(Damage::Lose, ServerState::Stopped);
}

#[test]
fn restarted_server_heals_each_corrupt_object() {
    each_object(Damage::Corrupt, ServerState::Stopped);
}

#[test]
fn restore_is_complete_or_names_each_lost_object() {
    each_object(Damage::Lose, ServerState::Gone);
}

#[test]
fn restore_is_complete_or_names_each_corrupt_object() {
    each_object(Damage::Corrupt, ServerState::Gone);
}

/// Returns a drive with several segments, whose backup has just been checked.
fn checked_drive(machine: &Machine) -> (Arc<LogStore>, Files) {
    let store = machine.open();
    let drive = fill(&store, 0..14);
    flush(&store);
    tick(machine, &store, 0);
    (store, drive)
}

#[track_caller]
fn tick(machine: &Machine, store: &LogStore, after_ns: i64) {
    machine.advance(after_ns);
    backup(store).tick().expect("due work succeeds");
}

fn lose(machine: &Machine, prefix: &str) {
    for name in machine.objects.names(prefix) {
        machine.objects.remove(&name);
    }
}

fn is_damaged(store: &LogStore) -> bool {
    let status = backup(store).status();
    status.has_lost_chunks || !status.lost_objects.is_empty()
}

#[test]
fn offloading_uploads_lost_objects_again_first() {
    for prefix in ["log/", "head/", ""] {
        let machine = Machine::new();
        let (store, drive) = checked_drive(&machine);
        lose(&machine, prefix);
        machine.objects.set_hook(|method, _| match method {
            Method::Put => Err(Error::unavailable("the bucket is full")),
            _ => Ok(()),
        });
        let occupied = machine.occupied_bytes();
        assert!(backup(&store).offload_all().is_err() && is_damaged(&store));
        assert_eq!(machine.occupied_bytes(), occupied);
        machine.objects.clear_hook();
        assert!(offload(&store) > 0 && !is_damaged(&store));
        assert_eq!(
            (files(&store), machine.backed_up_files()),
            (drive.clone(), drive)
        );
    }
}

#[test]
fn read_errors_point_to_the_disk_and_leave_no_gap_in_the_backup() {
    let mut machine = Machine::new();
    let trace = Arc::new(IoTrace::default());
    machine.deps.trace = Some(trace.clone());
    let store = machine.open();
    let drive = fill(&store, 0..14);
    trace.fail(IoOperation::Read, 0, u64::MAX, libc::EIO);
    backup(&store).tick().expect_err("the log is unreadable");
    let error = backup(&store)
        .status()
        .error
        .expect("the status shows the error");
    assert!(error.contains("disk may be failing"), "{error}");
    trace.clear_faults();
    flush(&store);
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn idle_server_refills_an_emptied_bucket() {
    for is_restarted in [false, true] {
        let machine = Machine::new();
        let (mut store, drive) = checked_drive(&machine);
        offload(&store);
        files(&store);
        if is_restarted {
            drop(store);
            store = machine.open();
            tick(&machine, &store, 0);
        }
        lose(&machine, "");
        tick(&machine, &store, 300 * SECOND);
        assert!(!is_damaged(&store));
        assert_eq!(machine.backed_up_files(), drive);
    }
}

#[test]
fn backup_that_went_back_in_time_is_refilled() {
    for (is_restarted, is_busy) in [(false, false), (false, true), (true, false)] {
        let machine = Machine::new();
        let (mut store, mut drive) = checked_drive(&machine);
        let snapshot = machine.objects.snapshot();
        drive.extend(fill(&store, 20..26));
        flush(&store);

        lose(&machine, "");
        for name in snapshot.names("") {
            let body = snapshot.body(&name).expect("the object exists");
            machine.objects.insert(&name, body);
        }
        if is_restarted {
            drop(store);
            store = machine.open();
        }
        if is_busy {
            drive.extend(fill(&store, 32..33));
            tick(&machine, &store, 0);
            tick(&machine, &store, 60 * SECOND);
        } else {
            tick(&machine, &store, 300 * SECOND);
        }

        assert!(!is_damaged(&store));
        assert_eq!(machine.backed_up_files(), drive);
    }
}

#[test]
fn segments_that_were_lost_with_their_metadata_can_be_given_up() {
    let machine = Machine::new();
    let (store, drive) = checked_drive(&machine);
    drop(store);
    // A restore leaves whole segments in the backup.
    let machine = machine.other_machine();
    let store = machine.restore();
    tick(&machine, &store, 0);
    lose(&machine, "");
    let verify = || backup(&store).verify_quickly(&mut |_| ());
    assert!(!verify().expect("the backup is verified").damaged.is_empty());
    collect_ignoring_files(&store);

    fill(&store, 0..14);
    let verified = verify().expect("the backup is verified");
    assert!(verified.damaged.is_empty() && !is_damaged(&store));
    flush(&store);
    assert!(collect(&store).segments > 0);
    assert_eq!(machine.backed_up_files(), drive);
}

/// Runs a garbage collection that keeps all chunks, without reading the list of files.
fn collect_ignoring_files(store: &LogStore) {
    let unreadable_pages = 1;
    store
        .collect(|_| Ok(unreadable_pages), &mut |_| ())
        .expect("lost segments are skipped");
}

#[test]
fn emptied_bucket_is_left_to_a_drive_that_has_moved_in() {
    let machine = Machine::new();
    drop(checked_drive(&machine));
    let store = machine.open();
    fill(&store, 20..21);
    flush(&store);
    lose(&machine, "");
    let other = machine.other_machine().open();
    let drive = fill(&other, 30..32);
    flush(&other);
    assert!(backup(&store).flush().is_err());
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn failed_read_lets_an_upload_heal_the_drive_and_the_backup() {
    let machine = Machine::new();
    let (store, drive) = checked_drive(&machine);
    offload(&store);
    lose(&machine, "log/00000001/00000002/");
    assert_eq!(
        try_files(&store).expect_err("a chunk is lost").kind(),
        ErrorKind::Corrupt
    );
    assert!(
        store.quarantined().expect("the index is read").len() > 1,
        "the whole object is quarantined"
    );
    tick(&machine, &store, SECOND);
    assert!(is_damaged(&store));
    drop(store);
    let store = machine.open();
    assert!(is_damaged(&store), "a restart does not hide the damage");
    fill(&store, 0..14);
    assert_eq!(files(&store), drive);
    backup(&store)
        .verify_quickly(&mut |_| ())
        .expect("the backup is verified");
    assert!(!is_damaged(&store));
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn all_objects_are_checked_weekly_without_writing_to_the_disk() {
    let mut machine = Machine::new();
    let trace = Arc::new(IoTrace::recording());
    machine.deps.trace = Some(trace.clone());
    let (store, drive) = checked_drive(&machine);
    // Let pruning finish its work.
    tick(&machine, &store, 2 * DAY);
    tick(&machine, &store, SECOND);
    let (events, before) = (trace.events().len(), machine.objects.counts());
    tick(&machine, &store, 5 * DAY);
    assert!(
        machine.objects.counts().gets - before.gets > machine.objects.names("log/").len() as u64
    );
    assert_eq!(trace.events().len(), events);
    drop(store);
    let store = machine.open();
    let name = &machine.objects.names("log/")[1];
    machine.objects.remove(name);
    tick(&machine, &store, 6 * DAY);
    assert_eq!(
        machine.objects.body(name),
        None,
        "a restart does not cause a check"
    );
    tick(&machine, &store, DAY);
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn restore_refuses_a_gap_that_only_later_deltas_reveal() {
    let machine = Machine::new();
    let store = machine.open();
    flush(&store);
    let drive = fill(&store, 0..1);
    flush(&store);
    let before_gap = machine.now();
    for seed in [8, 16, 24, 32] {
        machine.advance(HOUR);
        fill(&store, seed..seed + 1);
        flush(&store);
    }
    lose(&machine, "last/");
    let lost = machine.objects.names("state/")[2..5].to_vec();
    lost.iter().for_each(|name| lose(&machine, name));
    let view = machine.other_machine().try_restore(RestoreMode::Inspect {
        at: Some(before_gap),
    });
    assert_eq!(files(&view.expect("the gap comes later")), drive);
    let next = machine.other_machine();
    assert_eq!(
        next.try_restore(RestoreMode::TakeOver)
            .err()
            .map(|e| e.kind()),
        Some(ErrorKind::Corrupt)
    );
    let report = salvage(
        &next.folder,
        &next.deps,
        &next.backup_deps(),
        RestoreMode::TakeOver,
    );
    let report = report.expect("the drive is salvaged");
    assert_eq!(
        (report.as_of, report.lost, files(&next.open())),
        (before_gap, lost, drive)
    );
}

#[test]
fn a_backup_can_always_be_ended() {
    for (prefix, loss) in [
        ("log/00000001/00000002/", AcceptedLoss::LostObjects),
        ("", AcceptedLoss::LostObjects),
        ("", AcceptedLoss::AllOffloaded),
    ] {
        let machine = Machine::new();
        let (store, drive) = checked_drive(&machine);
        offload(&store);
        lose(&machine, prefix);
        machine
            .objects
            .set_unreachable(loss == AcceptedLoss::AllOffloaded);
        assert!(backup(&store).detach(&mut |_| ()).is_err() && has_backup(&machine.folder));
        assert!(
            !backup(&store)
                .detach_with(loss, &mut |_| ())
                .expect("the backup ends")
                .is_empty()
        );
        drop(store);
        let store =
            LogStore::open(&machine.folder, machine.log, &machine.deps).expect("the store opens");
        let quarantined = store.quarantined().expect("the index is read");
        assert!(
            (0..14).all(|seed| store.get(&id(seed)).is_err() == quarantined.contains(&id(seed)))
        );
        fill(&store, 0..14);
        assert_eq!(files(&store), drive);
        store.scrub(&mut |_| ()).expect("the store is scrubbed");
        store.rebuild().expect("the log is complete again");
    }
}

#[test]
fn ending_a_backup_skips_lost_objects_that_nothing_needs() {
    let machine = Machine::new();
    let (store, drive) = checked_drive(&machine);
    offload(&store);
    lose(&machine, "log/00000001/00000002/");
    assert!(try_files(&store).is_err());
    fill(&store, 0..14);
    backup(&store).detach(&mut |_| ()).expect("the backup ends");
    assert_eq!(files(&store), drive);
}

#[test]
fn restore_points_expire_by_the_trusted_clock() {
    let machine = Machine::new();
    let store = machine.open();
    let start = machine.now();
    let trusted = Arc::new(Mutex::new(start));
    let clock = trusted.clone();
    backup(&store).set_trusted_clock(move || {
        let now = *clock.lock();
        TrustedTime {
            earliest: now,
            latest: now,
        }
    });
    // These entries are superseded while the wall clock is far behind.
    machine.advance(-400 * DAY);
    fill(&store, 0..14);
    flush(&store);
    machine.advance(440 * DAY);
    assert_eq!(
        backup(&store)
            .delete_expired(true)
            .expect("nothing has expired"),
        0
    );
    *trusted.lock() = Timestamp(start.0 + 30 * DAY);
    assert!(
        backup(&store)
            .delete_expired(true)
            .expect("the entries are deleted")
            > 0
    );
}

#[test]
fn stored_parts_are_not_sent_again() {
    let mut machine = Machine::new();
    machine.log.segment_bytes = 32 << 20;
    let store = machine.open();
    flush(&store);
    for seed in 0..17 {
        put(&store, &noise(seed, 1 << 20));
    }
    let sent = Arc::new(Mutex::new(Vec::new()));
    let names = sent.clone();
    machine.objects.set_hook(move |method, name| {
        let mut names = names.lock();
        if method == Method::Put && name.starts_with("log/") {
            names.push(name.to_owned());
            if names.len() == 2 {
                return Err(Error::unavailable("the store responded with 500"));
            }
        }
        Ok(())
    });
    assert!(backup(&store).flush().is_err());
    flush(&store);
    let sent = sent.lock();
    assert_eq!(sent[2..], sent[1..2]);
}

#[test]
fn old_restore_points_are_thinned_to_one_per_hour() {
    let machine = Machine::new();
    let store = machine.open();
    let mut drive = Files::new();
    let mut full_hours = Vec::new();
    // Every round finishes a segment, and so stores a full manifest.
    for round in 0..12 {
        machine.advance(HOUR / 8);
        drive.extend(fill(&store, round * 8 + 3..round * 8 + 7));
        flush(&store);
        machine.advance(HOUR / 8);
        if round % 4 == 3 {
            full_hours.push((machine.now(), drive.clone()));
        }
    }
    assert!(
        backup(&store).status().retained_bytes > 12 * 100,
        "the manifests are counted"
    );
    assert_eq!(
        backup(&store)
            .delete_expired(false)
            .expect("nothing is a day old"),
        0
    );
    machine.advance(DAY);
    backup(&store)
        .delete_expired(false)
        .expect("the restore points are thinned");
    assert_eq!(machine.objects.names("state/").len(), full_hours.len() + 2);
    for (at, expected) in full_hours {
        let view = machine
            .other_machine()
            .try_restore(RestoreMode::Inspect { at: Some(at) });
        assert_eq!(files(&view.expect("the restore point is kept")), expected);
    }
}
