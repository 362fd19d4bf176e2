//! Tests that a wrong clock does not cause history to be purged.

use super::{Fixture, SECOND};
use larder_core::{ErrorKind, Name, NodeId, Timestamp};
use larder_drive::{Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend};
use larder_store::catalog::record_keys::settings::KNOWN_TIME;
use larder_store::catalog::{CatalogRecords, RawTable};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, KvCatalog};
use larder_testkit::faulty::{Faults, Faulty, StoreCall};
use std::sync::Arc;
use std::time::Duration;

const DAY: i64 = 24 * 3600;

#[test]
fn a_wrong_clock_purges_no_history() {
    let f = Fixture::new();
    f.advance_secs(1000 * DAY);
    for file in ["/a", "/b", "/c"] {
        f.put(file, file);
    }
    f.drive
        .retention()
        .record_time()
        .expect("time was recorded");
    f.rm("/a");
    let purge = || {
        f.drive
            .retention()
            .purge_history()
            .expect("the history is purged")
    };
    f.clock.jump(400 * DAY * SECOND);
    let ahead = purge();
    assert_eq!((ahead.count, ahead.postponed_until), (0, None));
    assert!(
        ahead
            .clock_ahead
            .is_some_and(|ahead| ahead.as_secs() > 390 * DAY as u64)
    );
    f.rm("/b");
    assert_eq!(
        purge().count,
        0,
        "a commit with this clock does not confirm it"
    );
    f.clock.jump(-800 * DAY * SECOND);
    assert_eq!(purge().count, 0);
    f.rm("/c");
    f.clock.jump(400 * DAY * SECOND);
    assert!(purge().postponed_until.is_some());
    assert_eq!(f.deleted("/"), ["a", "b", "c"]);
    f.advance_secs(29 * DAY);
    assert_eq!(purge().count, 0, "c was deleted only 29 days ago");
    f.advance_secs(2 * DAY);
    assert!(purge().count > 0);
    assert_eq!(f.deleted("/"), ["b"], "b has a deletion time in the future");
    f.clock.jump(500 * DAY * SECOND);
    assert!(purge().clock_ahead.is_some());
    f.drive
        .retention()
        .accept_clock()
        .expect("clock was accepted");
    assert_eq!(purge().clock_ahead, None);
    assert!(f.deleted("/").is_empty());
}

#[test]
fn a_clock_that_runs_ahead_in_steps_purges_no_history() {
    for history_days in [30, 1] {
        let f = Fixture::new();
        f.advance_secs(1000 * DAY);
        f.put("/a", "a");
        f.rm("/a");
        let settings = DriveSettings {
            history_ns: history_days * DAY * SECOND,
            ..DriveSettings::default()
        };
        let open = || reopen(&f, f.clock.clone(), settings.clone());
        let mut drive = open();
        for step in 1..=9 {
            f.clock
                .jump((history_days * DAY * SECOND / 2 - SECOND) * step);
            let purged = drive
                .retention()
                .purge_history()
                .expect("the history is purged");
            assert_eq!(
                purged.count, 0,
                "{history_days} days of history, step {step}"
            );
            assert!(purged.clock_ahead.is_some(), "step {step}");
            if step % 3 == 0 {
                // Reopen the drive, as a command does when it runs without a server.
                drive = open();
            }
        }
        let purge = || {
            drive
                .retention()
                .purge_history()
                .expect("the history is purged")
        };
        f.clock.jump(-f.clock.now().0 + 1000 * DAY * SECOND);
        f.advance_secs(history_days * DAY / 2);
        assert_eq!(purge().count, 0);
        f.advance_secs(history_days * DAY / 2 + 60);
        assert!(purge().count > 0, "uptime confirms the time");
    }
}

#[test]
fn known_time_defaults_to_the_newest_change() {
    let f = Fixture::new();
    f.advance_secs(1000 * DAY);
    f.put("/a", "a");
    f.rm("/a");
    let ahead = Clock::manual(Timestamp(f.drive.now().0 + 400 * DAY * SECOND));
    let drive = reopen(&f, ahead.clone(), DriveSettings::default());
    drive.retention().record_time().expect("time was recorded");
    let purged = drive
        .retention()
        .purge_history()
        .expect("the history is purged");
    assert_eq!(purged.count, 0);
    assert!(
        purged
            .clock_ahead
            .is_some_and(|ahead| ahead.as_secs() > 399 * DAY as u64)
    );
    assert!(
        drive
            .retention()
            .purge_history_older_than(0)
            .expect("the history is purged")
            .count
            > 0,
        "purging everything needs no clock"
    );
}

#[test]
fn restart_does_not_accept_an_earlier_clock_jump() {
    let f = Fixture::new();
    f.advance_secs(1000 * DAY);
    f.put("/a", "a");
    f.rm("/a");
    // Larder does this on every start.
    f.drive
        .retention()
        .record_time()
        .expect("time was recorded");
    f.clock.jump(14 * DAY * SECOND);
    f.advance_secs(17 * DAY);
    let purge = || {
        let drive = reopen(&f, f.clock.clone(), DriveSettings::default());
        drive.retention().record_time().expect("time was recorded");
        drive
            .retention()
            .purge_history()
            .expect("the history is purged")
    };
    let purged = purge();
    assert_eq!(
        (purged.count, purged.clock_ahead),
        (0, Some(Duration::from_secs(14 * DAY as u64)))
    );
    f.advance_secs(14 * DAY);
    assert!(purge().count > 0, "it was deleted 31 days ago");
}

#[test]
fn restart_accepts_a_clock_corrected_by_ntp() {
    let f = Fixture::new();
    f.put("/a", "a");
    // A machine whose clock stopped overnight opens the drive right after booting.
    let clock = Clock::manual(f.drive.now());
    let drive = reopen(&f, clock.clone(), DriveSettings::default());
    drive.retention().record_time().expect("time was recorded");
    clock.jump(8 * 3600 * SECOND);
    // A server does this every hour.
    clock.advance(3600 * SECOND);
    drive
        .retention()
        .record_time_if_needed()
        .expect("time was recorded");
    clock.advance(DAY * SECOND);
    let drive = reopen(&f, clock.clone(), DriveSettings::default());
    assert_eq!(
        drive
            .retention()
            .purge_history()
            .expect("the history is purged")
            .clock_ahead,
        None
    );
    assert_eq!(drive.retention().accepted_now(), clock.now());
}

#[test]
fn hourly_check_writes_only_for_a_short_retention_period() {
    for (history_days, expected_writes) in [(30, 0), (1, 12)] {
        let f = Fixture::new();
        let settings = DriveSettings {
            history_ns: history_days * DAY * SECOND,
            ..DriveSettings::default()
        };
        let drive = reopen(&f, f.clock.clone(), settings.clone());
        drive.retention().record_time().expect("time was recorded");
        let stored = || {
            f.catalog
                .record(RawTable::Settings, KNOWN_TIME)
                .expect("the record is readable")
        };
        let mut writes = 0;
        for _ in 0..24 {
            let before = stored();
            f.advance_secs(3600);
            // The clock drifts.
            f.clock.jump(SECOND);
            drive
                .retention()
                .record_time_if_needed()
                .expect("time was checked");
            writes += u32::from(stored() != before);
        }
        assert_eq!(writes, expected_writes, "{history_days} days of history");
        let after_power_failure = reopen(&f, Clock::manual(f.clock.now()), settings);
        assert_eq!(
            after_power_failure.retention().accepted_now(),
            f.clock.now()
        );
    }
}

#[test]
fn clock_needs_confirmation_after_a_year_offline() {
    let f = Fixture::new();
    f.put("/a", "a");
    f.rm("/a");
    f.drive
        .retention()
        .record_time()
        .expect("time was recorded");
    let drive = reopen(
        &f,
        Clock::manual(Timestamp(365 * DAY * SECOND)),
        DriveSettings::default(),
    );
    let purge = || {
        drive
            .retention()
            .purge_history()
            .expect("the history is purged")
    };
    let purged = purge();
    assert_eq!(purged.count, 0);
    assert!(
        purged
            .clock_ahead
            .is_some_and(|ahead| ahead.as_secs() > 364 * DAY as u64)
    );
    drive
        .retention()
        .accept_clock()
        .expect("clock was accepted");
    assert!(purge().count > 0);
}

/// Reopens the drive with a different clock.
fn reopen(f: &Fixture, clock: Clock, settings: DriveSettings) -> Arc<Drive> {
    let catalog: Arc<dyn Catalog> = f.catalog.clone();
    let chunks = Arc::new(MemoryChunks::default());
    let random = |bytes: &mut [u8]| bytes.fill(7);
    Drive::open(
        DriveDeps {
            chunks,
            catalog,
            clock,
            random,
        },
        settings,
    )
    .expect("drive opens")
}

#[test]
fn a_reopened_drive_accepts_the_clock_up_to_a_bound() {
    let f = Fixture::new();
    f.put("/a", "a");
    f.rm("/a");
    f.drive
        .retention()
        .record_time()
        .expect("time was recorded");
    let reopened_after = |days: i64| {
        // The machine was off: the wall clock advanced, and the uptime was reset.
        let clock = Clock::manual(Timestamp(f.drive.now().0 + days * DAY * SECOND));
        reopen(&f, clock, DriveSettings::default())
            .retention()
            .purge_history()
            .expect("the history is purged")
    };
    assert_eq!(reopened_after(40).count, 0, "too far ahead to be accepted");
    assert_eq!(reopened_after(14).count, 0);
    assert!(reopened_after(14 + 14).clock_ahead.is_none());
    assert!(reopened_after(14 + 14 + 14).count > 0);
}

/// Opens a drive whose catalog fails as `faults` say.
fn open_faulty(clock: &Clock, faults: &Faults) -> Arc<Drive> {
    let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
    let catalog = Arc::new(Faulty::new(catalog, faults.clone()));
    let chunks = Arc::<MemoryChunks>::default();
    let deps = DriveDeps {
        chunks,
        catalog,
        clock: clock.clone(),
        random: |bytes| bytes.fill(7),
    };
    Drive::open(deps, DriveSettings::default()).expect("drive opens")
}

#[test]
fn a_clock_can_be_accepted_while_the_disk_is_full() {
    let clock = Clock::manual(Timestamp(1000 * DAY * SECOND));
    let faults = Faults::default();
    let drive = open_faulty(&clock, &faults);
    let retention = drive.retention();
    retention.record_time().expect("time was recorded");
    clock.jump(400 * DAY * SECOND);

    faults.fail(StoreCall::Commit, 0, 1, ErrorKind::NoSpace);
    retention.accept_clock().expect("clock was accepted");

    let purged = retention.purge_history().expect("the history is purged");
    assert_eq!(purged.clock_ahead, None);
}

#[test]
fn slow_clock_is_recorded_before_the_commit() {
    let clock = Clock::manual(Timestamp(1000 * DAY * SECOND));
    let faults = Faults::default();
    let drive = open_faulty(&clock, &faults);
    clock.jump(-2 * DAY * SECOND);
    faults.fail(StoreCall::Commit, 1, 1, ErrorKind::NoSpace);
    let name = Name::new("folder").expect("the name is valid");
    let result = drive.make_folder(
        &Actor::new(Frontend::Dav, 0, 0, "ann"),
        NodeId::ROOT,
        name,
        0o755,
    );
    assert_eq!(
        result.expect_err("only the first commit succeeds").kind(),
        ErrorKind::NoSpace
    );
    let known_time_record = drive
        .catalog()
        .record(RawTable::Settings, KNOWN_TIME)
        .expect("the index lookup succeeds");
    assert!(known_time_record.is_some());
}
