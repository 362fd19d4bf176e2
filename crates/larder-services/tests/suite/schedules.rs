//! Tests that each scheduled run has one runner, happens once however late it is, and is recorded.

use crate::support::{
    DAY, SECOND, Store, add_home_member, error_kind, log_in, operator, services, users,
};
use larder_core::{ErrorKind, Role, Timestamp};
use larder_policy::schedule::{Days, Timing};
use larder_services::{
    AuditEntry, AuditFilter, Caller, ClaimedRun, FolderPair, NewToken, Precondition, RecordChanges,
    RunOutcome, RunReport, Schedule, ScheduleSpec, ScheduledTask, ServerTask, Services, retry,
};
use larder_store::Op;
use larder_store::catalog::{NewRecord, RecordTable};
use larder_testkit::faulty::StoreCall;
use std::collections::BTreeMap;
use std::sync::Arc;

const HOUR: i64 = 3600 * SECOND;
const MINUTE: i64 = 60 * SECOND;

/// Registers a device for `user` and returns it as a caller.
fn device(services: &Services, user: &str) -> Caller {
    let caller = log_in(services, user).expect("the password is right");
    let created = retry(|| {
        services
            .tokens()
            .create(&caller, NewToken::device("laptop"))?
            .commit()
    });
    let (_, secret) = created.expect("the device is registered");
    services
        .callers()
        .token_caller(&secret)
        .expect("the record is readable")
        .expect("the token is known")
}

fn id(device: &Caller) -> &str {
    &device.token().expect("the caller is a device").id
}

/// Returns a new schedule on which the device syncs a folder every day at 02:00.
fn daily(device: &Caller) -> ScheduleSpec {
    let folders = FolderPair {
        device: id(device).to_owned(),
        local_path: "/home/ann/Documents".to_owned(),
        remote_path: "home/Documents".to_owned(),
        sync_deletions: false,
        resolution: None,
    };
    let at = "02:00".parse().expect("the time is valid");
    let timing = Some(Timing::new(Days::Daily, at, None).expect("the timing is valid"));
    ScheduleSpec {
        task: ScheduledTask::Sync(folders),
        timing,
        time_zone: "UTC".to_owned(),
    }
}

fn create_schedule(services: &Services, caller: &Caller, new: &ScheduleSpec) -> Schedule {
    retry(|| services.schedules().create(caller, new)?.commit()).expect("the schedule is created")
}

/// Returns services with a device that has a daily schedule. The clock is at midnight.
fn services_with_schedule() -> (Arc<Services>, Store, Caller, Schedule) {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let laptop = device(&services, "ann");
    let schedule = create_schedule(&services, &laptop, &daily(&laptop));
    (services, store, laptop, schedule)
}

fn claim(services: &Services, caller: &Caller) -> Option<ClaimedRun> {
    services
        .schedules()
        .claim_run(Some(caller))
        .expect("the schedules are readable")
        .run
}

/// Returns a report that a run has finished, with or without an error.
fn finished(run: &ClaimedRun, error: Option<&str>, may_retry: bool) -> RunReport {
    let counts = BTreeMap::from([("uploaded".to_owned(), 3)]);
    let outcome = RunOutcome {
        counts,
        error: error.map(str::to_owned),
    };
    RunReport {
        lease: run.lease.clone(),
        is_finished: true,
        outcome,
        may_retry,
    }
}

/// Returns a report that a run is still in progress.
fn running(run: &ClaimedRun) -> RunReport {
    RunReport {
        lease: run.lease.clone(),
        ..RunReport::default()
    }
}

fn events(services: &Services, name: &str) -> Vec<AuditEntry> {
    let all = services
        .audit()
        .list(&operator(), &AuditFilter::default(), None, 1000)
        .expect("the log is readable");
    all.items
        .into_iter()
        .filter(|entry| entry.event == name)
        .collect()
}

fn only_schedule(services: &Services, caller: &Caller) -> Schedule {
    let mut all = services
        .schedules()
        .list(caller, false, None, 10)
        .expect("the schedules are readable")
        .items;
    assert_eq!(all.len(), 1);
    all.remove(0)
}

#[test]
fn only_one_runner_claims_a_due_run() {
    let (services, store, laptop, schedule) = services_with_schedule();
    assert_eq!(
        schedule.next_run,
        Some(Timestamp(store.clock.now().0 + 2 * HOUR))
    );
    for day in 0..5 {
        assert!(
            claim(&services, &laptop).is_none(),
            "not before its time, on day {day}"
        );
        store.clock.advance(2 * HOUR);
        let claimed: Vec<ClaimedRun> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..8)
                .map(|_| scope.spawn(|| claim(&services, &laptop)))
                .collect();
            threads
                .into_iter()
                .filter_map(|thread| thread.join().expect("no panic"))
                .collect()
        });
        assert_eq!(claimed.len(), 1, "on day {day}");
        services
            .schedules()
            .report_run(
                Some(&laptop),
                &schedule.id,
                &finished(&claimed[0], None, false),
            )
            .expect("it is over");
        store.clock.advance(22 * HOUR);
    }
}

#[test]
fn run_is_reclaimed_after_its_runner_dies() {
    let (services, store, laptop, schedule) = services_with_schedule();
    store.clock.advance(2 * HOUR);
    let first = claim(&services, &laptop).expect("a run");
    let report = |run: &ClaimedRun| {
        services
            .schedules()
            .report_run(Some(&laptop), &schedule.id, &running(run))
    };
    for _ in 0..10 {
        store.clock.advance(4 * MINUTE);
        report(&first).expect("it continues");
        assert!(claim(&services, &laptop).is_none(), "it has a runner");
    }
    store.clock.advance(6 * MINUTE);
    let second = claim(&services, &laptop).expect("the first runner is gone");
    assert_eq!(error_kind(report(&first)), ErrorKind::NotFound);
    report(&second).expect("it continues");
    store.clock.advance(DAY + SECOND);
    assert_eq!(
        error_kind(report(&second)),
        ErrorKind::NotFound,
        "it took too long"
    );
    assert_eq!(events(&services, "schedule-failed").len(), 1);
    assert!(
        claim(&services, &laptop).is_some(),
        "the run of the next day"
    );
}

#[test]
fn disabling_a_schedule_cancels_its_run() {
    let (services, store, laptop, schedule) = services_with_schedule();
    store.clock.advance(2 * HOUR);
    let run = claim(&services, &laptop).expect("a run");
    let disabled = services
        .schedules()
        .set_enabled(&laptop, &schedule.id, false)
        .expect("it is disabled");
    assert_eq!(
        (disabled.next_run, disabled.next_runs(5)),
        (None, Vec::new())
    );
    let recorded = events(&services, "schedule-failed");
    assert_eq!(
        (recorded.len(), &recorded[0].outcome),
        (1, &disabled.last_run.map(|last| last.outcome))
    );
    assert_eq!(
        error_kind(
            services
                .schedules()
                .report_run(Some(&laptop), &schedule.id, &running(&run))
        ),
        ErrorKind::NotFound
    );
    assert_eq!(
        error_kind(services.schedules().run_now(&laptop, &schedule.id)),
        ErrorKind::Denied
    );
    store.clock.advance(3 * DAY);
    assert!(claim(&services, &laptop).is_none());
    let enabled = services
        .schedules()
        .set_enabled(&laptop, &schedule.id, true)
        .expect("it is enabled");
    assert_eq!(enabled.next_runs(5).len(), 5);
    assert!(
        claim(&services, &laptop).is_none(),
        "runs missed while disabled are skipped"
    );
    retry(|| {
        services
            .schedules()
            .run_now(&laptop, &schedule.id)?
            .commit()
    })
    .expect("it is started manually");
    assert!(claim(&services, &laptop).is_some());
}

#[test]
fn failed_run_is_retried_with_backoff() {
    let (services, store, laptop, schedule) = services_with_schedule();
    store.clock.advance(2 * HOUR);
    let mut attempts = 0;
    while let Some(run) = claim(&services, &laptop) {
        attempts += 1;
        assert!(attempts <= 12, "it is retried forever");
        store.clock.advance(20 * MINUTE);
        let report = finished(&run, Some("the disk is full"), true);
        services
            .schedules()
            .report_run(Some(&laptop), &schedule.id, &report)
            .expect("it is recorded");
        let Some(next) = only_schedule(&services, &laptop).current_run else {
            break;
        };
        let wait = next.due_at.0 - store.clock.now().0;
        assert!(
            wait <= (SECOND / 4) << (attempts - 1),
            "attempt {attempts} after {wait} ns"
        );
        store.clock.advance(wait);
    }
    assert_eq!(attempts, 12);
    let last = only_schedule(&services, &laptop)
        .last_run
        .expect("a run")
        .outcome;
    assert_eq!(last.error.as_deref(), Some("the disk is full"));
    assert_eq!(
        events(&services, "schedule-failed").len(),
        1,
        "an attempt is not a run"
    );
}

#[test]
fn missed_runs_are_coalesced() {
    let (services, store, laptop, schedule) = services_with_schedule();
    store.clock.advance(10 * DAY + 12 * HOUR);
    services
        .schedules()
        .reschedule_all()
        .expect("nothing fails");
    let run = claim(&services, &laptop).expect("it catches up on the missed runs");
    services
        .schedules()
        .report_run(Some(&laptop), &schedule.id, &finished(&run, None, false))
        .expect("it is over");
    let next = services
        .schedules()
        .claim_run(Some(&laptop))
        .expect("the schedules are readable");
    assert_eq!(
        (next.run, next.next_due_at),
        (None, Some(Timestamp(store.clock.now().0 + 14 * HOUR)))
    );
}

#[test]
fn a_run_that_missed_its_window_waits_for_the_next_one() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let laptop = device(&services, "ann");
    let at = "02:00".parse().expect("the time is valid");
    let timing =
        Timing::new(Days::Daily, at, Some("01:00-03:00".to_owned())).expect("the timing is valid");
    create_schedule(
        &services,
        &laptop,
        &ScheduleSpec {
            timing: Some(timing),
            ..daily(&laptop)
        },
    );
    store.clock.advance(4 * HOUR);
    // The device is online only outside the window.
    for _ in 0..3 {
        let next = services
            .schedules()
            .claim_run(Some(&laptop))
            .expect("the schedules are readable");
        let opening = Timestamp(store.clock.now().0 + 21 * HOUR);
        assert_eq!((next.run, next.next_due_at), (None, Some(opening)));
        services
            .schedules()
            .reschedule_all()
            .expect("nothing fails");
        assert_eq!(only_schedule(&services, &laptop).next_run, Some(opening));
        store.clock.advance(DAY);
    }
    store.clock.advance(22 * HOUR);
    assert!(claim(&services, &laptop).is_some(), "the window is open");
}

#[test]
fn long_report_is_truncated() {
    let (services, store, laptop, schedule) = services_with_schedule();
    store.clock.advance(2 * HOUR);
    let run = claim(&services, &laptop).expect("a run");
    let counts = (0..10_000)
        .map(|number| (format!("amount-{number}"), number))
        .collect();
    let outcome = RunOutcome {
        counts,
        error: Some("x".repeat(100_000)),
    };
    let report = RunReport {
        lease: run.lease,
        is_finished: true,
        outcome,
        may_retry: false,
    };
    services
        .schedules()
        .report_run(Some(&laptop), &schedule.id, &report)
        .expect("it is recorded");
    let last = only_schedule(&services, &laptop)
        .last_run
        .expect("a run")
        .outcome;
    assert!(
        (1..100).contains(&last.counts.len()),
        "{}",
        last.counts.len()
    );
    assert!(
        last.error
            .is_some_and(|error| error.len() < 1000 && error.ends_with('…'))
    );
}

#[test]
fn correcting_the_clock_does_not_delay_runs() {
    let (services, store, laptop, schedule) = services_with_schedule();
    // The clock is a year ahead for a while.
    store.clock.jump(365 * DAY);
    let run = claim(&services, &laptop).expect("a run");
    services
        .schedules()
        .report_run(Some(&laptop), &schedule.id, &finished(&run, None, false))
        .expect("it is over");
    store.clock.jump(-365 * DAY);
    services
        .schedules()
        .reschedule_all()
        .expect("nothing fails");
    let next = only_schedule(&services, &laptop).next_run.expect("a run");
    assert_eq!(next, Timestamp(store.clock.now().0 + 2 * HOUR));

    // Setting the clock back by a few seconds does not repeat a run.
    store.clock.advance(2 * HOUR);
    let run = claim(&services, &laptop).expect("a run");
    services
        .schedules()
        .report_run(Some(&laptop), &schedule.id, &finished(&run, None, false))
        .expect("it is over");
    store.clock.jump(-10 * SECOND);
    services
        .schedules()
        .reschedule_all()
        .expect("nothing fails");
    assert_eq!(
        only_schedule(&services, &laptop).next_run,
        Some(Timestamp(next.0 + DAY))
    );
}

#[test]
fn time_zone_rule_change_moves_the_next_run() {
    let (services, store, laptop, mut schedule) = services_with_schedule();
    // Simulates a time zone that matched UTC when the next run was computed.
    schedule.time_zone = "Asia/Tokyo".to_owned();
    let mut changes = RecordChanges::default();
    changes.put(&schedule, Precondition::Any);
    services
        .records()
        .commit(changes)
        .expect("the record is stored");
    let next_hour = || {
        only_schedule(&services, &laptop)
            .next_run
            .map(|next| (next.0 - store.clock.now().0) / HOUR)
    };
    assert_eq!(next_hour(), Some(2));
    services
        .schedules()
        .reschedule_all()
        .expect("nothing fails");
    assert_eq!(next_hour(), Some(17), "02:00 in Tokyo");
}

#[test]
fn watched_folder_syncs_continuously() {
    let (services, store, laptop, _) = services_with_schedule();
    let schedule = create_schedule(
        &services,
        &laptop,
        &ScheduleSpec {
            timing: None,
            ..daily(&laptop)
        },
    );
    let run = claim(&services, &laptop).expect("it starts immediately");
    assert_eq!(
        (run.deadline, run.schedule.next_runs(5)),
        (None, Vec::new())
    );
    let report = RunReport {
        is_finished: false,
        ..finished(&run, None, false)
    };
    for _ in 0..1000 {
        store.clock.advance(4 * MINUTE);
        services
            .schedules()
            .report_run(Some(&laptop), &schedule.id, &running(&run))
            .expect("it continues");
    }
    services
        .schedules()
        .report_run(Some(&laptop), &schedule.id, &report)
        .expect("it continues");
    let recorded = events(&services, "schedule-run");
    assert_eq!(recorded.len(), 1, "only reports with progress are recorded");
    assert_eq!(recorded[0].outcome.as_ref(), Some(&report.outcome));
    assert_eq!(
        (&recorded[0].actor[..], &recorded[0].object),
        ("ann", &schedule.id)
    );
}

#[test]
fn stopped_watch_resumes_without_a_failure() {
    let (services, store, laptop, _) = services_with_schedule();
    let schedule = create_schedule(
        &services,
        &laptop,
        &ScheduleSpec {
            timing: None,
            ..daily(&laptop)
        },
    );
    let run = claim(&services, &laptop).expect("it starts immediately");
    store.clock.advance(HOUR);
    services
        .schedules()
        .report_run(Some(&laptop), &schedule.id, &finished(&run, None, true))
        .expect("it has stopped");
    let again = claim(&services, &laptop).expect("it resumes immediately");
    assert!(
        again
            .schedule
            .last_run
            .is_some_and(|last| last.outcome.error.is_none())
    );
}

#[test]
fn server_has_its_own_schedules() {
    let (services, store, laptop, _) = services_with_schedule();
    let at = "00:30".parse().expect("the time is valid");
    let timing = Some(Timing::new(Days::Daily, at, None).expect("the timing is valid"));
    let task = ScheduledTask::Server(ServerTask::AuditReport);
    let new = ScheduleSpec {
        task,
        timing,
        time_zone: "UTC".to_owned(),
    };
    assert_eq!(
        error_kind(services.schedules().create(&laptop, &new)),
        ErrorKind::Denied
    );
    let schedule = create_schedule(&services, &operator(), &new);
    assert!(
        services
            .schedules()
            .is_scheduled(ServerTask::AuditReport)
            .expect("the record is readable")
    );
    assert!(
        !services
            .schedules()
            .is_scheduled(ServerTask::Scrub)
            .expect("the record is readable")
    );
    assert_eq!(
        error_kind(services.schedules().list(&laptop, true, None, 10)),
        ErrorKind::Denied
    );
    assert_eq!(
        error_kind(services.schedules().remove(&laptop, &schedule.id)),
        ErrorKind::NotFound
    );

    store.clock.advance(HOUR);
    assert!(claim(&services, &laptop).is_none(), "devices do not get it");
    let run = services
        .schedules()
        .claim_run(None)
        .expect("the schedules are readable")
        .run
        .expect("a run");
    let counts = services
        .audit()
        .event_counts(run.schedule.created_at)
        .expect("the log is readable");
    assert_eq!((counts["token-made"], counts["schedule-made"]), (1, 2));
    let outcome = RunOutcome {
        counts,
        error: None,
    };
    let report = RunReport {
        lease: run.lease,
        is_finished: true,
        outcome,
        may_retry: false,
    };
    assert_eq!(
        error_kind(
            services
                .schedules()
                .report_run(Some(&laptop), &schedule.id, &report)
        ),
        ErrorKind::NotFound
    );
    services
        .schedules()
        .report_run(None, &schedule.id, &report)
        .expect("it is over");
    assert_eq!(
        events(&services, "schedule-run")[0].actor,
        larder_services::SERVER
    );
}

#[test]
fn schedules_are_removed_with_their_device_or_user() {
    let (services, _, laptop, schedule) = services_with_schedule();
    let phone = device(&services, "ann");
    create_schedule(&services, &phone, &daily(&phone));
    services
        .tokens()
        .remove(&operator(), id(&laptop))
        .expect("the device is removed");
    services.sweep().expect("nothing fails");
    assert_ne!(only_schedule(&services, &phone).id, schedule.id);
    services
        .remove_user(&operator(), "ann")
        .expect("the user is removed");
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    let remaining = services
        .schedules()
        .list(&ann, false, None, 10)
        .expect("the schedules are readable")
        .items;
    assert!(remaining.is_empty(), "{remaining:?}");
}

#[test]
fn other_users_schedules_are_inaccessible() {
    let (services, _, laptop, schedule) = services_with_schedule();
    let [eve] = users(&services, ["eve"]);
    assert_eq!(
        error_kind(services.schedules().create(&eve, &daily(&laptop))),
        ErrorKind::NotFound
    );
    assert_eq!(
        error_kind(services.schedules().set_enabled(&eve, &schedule.id, false)),
        ErrorKind::NotFound
    );
    assert_eq!(
        error_kind(services.schedules().remove(&eve, &schedule.id)),
        ErrorKind::NotFound
    );
    assert_eq!(
        error_kind(services.schedules().claim_run(Some(&eve))),
        ErrorKind::Invalid,
        "only devices can claim runs"
    );
    let wrong = ScheduleSpec {
        time_zone: "Europe/Atlantis".to_owned(),
        ..daily(&laptop)
    };
    assert_eq!(
        error_kind(services.schedules().create(&laptop, &wrong)),
        ErrorKind::Invalid
    );
    for number in 1..=100 {
        let created = retry(|| {
            services
                .schedules()
                .create(&laptop, &daily(&laptop))?
                .commit()
        });
        assert_eq!(created.is_ok(), number < 100, "{number}");
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn claim_is_fast_with_100_000_due_runs() {
    let (services, store, laptop, schedule) = services_with_schedule();
    let stored = store
        .catalog
        .versioned_record(RecordTable::Schedules, schedule.id.as_bytes());
    let value = String::from_utf8(
        stored
            .expect("the record is readable")
            .expect("it is there")
            .value,
    )
    .expect("the value is UTF-8");
    let due = schedule.next_run.expect("a run").0;
    let copy = |number: i64| {
        let copied = format!("{number:016x}");
        // All runs are due within one minute. Flipping the sign bit encodes the time as the index
        // does.
        let at = (due - number * 600_000) as u64 ^ (1 << 63);
        let runner = [id(&laptop).as_bytes(), &[0], &at.to_be_bytes()].concat();
        Op::Put(Box::new(NewRecord {
            table: RecordTable::Schedules,
            value: value.replace(&schedule.id, &copied).into_bytes(),
            key: copied.into_bytes(),
            indexes: vec![(0, b"ann".to_vec()), (1, runner)],
            expires: None,
            manifest_root: None,
            feed_project: None,
        }))
    };
    for part in 0..400 {
        store.commit((part * 250..(part + 1) * 250).map(copy).collect());
    }
    store.clock.advance(2 * HOUR);
    // A claim reads only a few records. Scanning all of them would take 100 pages.
    store
        .faults
        .fail(StoreCall::Read, 20, u64::MAX, ErrorKind::Corrupt);
    let run = claim(&services, &laptop).expect("a run");
    store.faults.clear();
    assert_eq!(
        run.schedule.id,
        format!("{:016x}", 99_999),
        "the first one that is due"
    );
}
