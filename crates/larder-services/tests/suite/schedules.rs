//! Schedules: each run has one runner, happens once however late, and is recorded.

use crate::support::{DAY, SECOND, Store, add, log_in, operator, refusal, team, users};
use larder_core::{ErrorKind, Role, Timestamp};
use larder_policy::schedule::{Days, Timing};
use larder_store::Op;
use larder_store::catalog::{NewRecord, RecordTable};
use larder_store::faulty::StoreCall;
use larder_team::{
    AuditEntry, AuditFilter, Caller, ClaimedRun, FolderPair, NewSchedule, NewToken, Precondition,
    RecordChanges, RunOutcome, RunReport, Schedule, ScheduledTask, ServerTask, Team, retry,
};
use std::collections::BTreeMap;
use std::sync::Arc;

const HOUR: i64 = 3600 * SECOND;
const MINUTE: i64 = 60 * SECOND;

/// Makes a device of `user`, and returns it as a caller.
fn device(team: &Team, user: &str) -> Caller {
    let by = log_in(team, user).expect("the password is right");
    let made = retry(|| team.tokens().make(&by, NewToken::device("laptop"))?.commit());
    let (_, secret) = made.expect("the device is made");
    team.callers().token_caller(&secret).expect("the record is readable").expect("the token is known")
}

fn id(device: &Caller) -> &str {
    &device.token().expect("the caller is a device").id
}

/// Returns a schedule to make: the device synchronises a folder each day at 02:00.
fn daily(device: &Caller) -> NewSchedule {
    let folders = FolderPair {
        device: id(device).to_owned(),
        local_path: "/home/ann/Documents".to_owned(),
        remote_path: "home/Documents".to_owned(),
        sync_deletions: false,
        resolution: None,
    };
    let at = "02:00".parse().expect("the time is valid");
    let timing = Some(Timing::new(Days::Daily, at, None).expect("the timing is valid"));
    NewSchedule { task: ScheduledTask::Sync(folders), timing, time_zone: "UTC".to_owned() }
}

fn make(team: &Team, by: &Caller, new: &NewSchedule) -> Schedule {
    retry(|| team.schedules().make(by, new)?.commit()).expect("the schedule is made")
}

/// Returns a team with a device that has a daily schedule, at midnight.
fn scheduled() -> (Arc<Team>, Store, Caller, Schedule) {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let laptop = device(&team, "ann");
    let schedule = make(&team, &laptop, &daily(&laptop));
    (team, store, laptop, schedule)
}

fn claim(team: &Team, by: &Caller) -> Option<ClaimedRun> {
    team.schedules().claim_run(Some(by)).expect("the schedules are readable").run
}

/// Returns the report that a run has ended, with or without an error.
fn over(run: &ClaimedRun, error: Option<&str>, may_retry: bool) -> RunReport {
    let counts = BTreeMap::from([("uploaded".to_owned(), 3)]);
    let outcome = RunOutcome { counts, error: error.map(str::to_owned) };
    RunReport { lease: run.lease.clone(), is_over: true, outcome, may_retry }
}

/// Returns the report that a run goes on.
fn running(run: &ClaimedRun) -> RunReport {
    RunReport { lease: run.lease.clone(), ..RunReport::default() }
}

fn events(team: &Team, name: &str) -> Vec<AuditEntry> {
    let all =
        team.audit().list(&operator(), &AuditFilter::default(), None, 1000).expect("the log is readable");
    all.items.into_iter().filter(|entry| entry.event == name).collect()
}

fn only(team: &Team, by: &Caller) -> Schedule {
    let mut all = team.schedules().list(by, false, None, 10).expect("the schedules are readable").items;
    assert_eq!(all.len(), 1);
    all.remove(0)
}

#[test]
fn a_due_run_has_one_runner_in_any_race() {
    let (team, store, laptop, schedule) = scheduled();
    assert_eq!(schedule.next_run, Some(Timestamp(store.clock.now().0 + 2 * HOUR)));
    for day in 0..5 {
        assert!(claim(&team, &laptop).is_none(), "not before its time, on day {day}");
        store.clock.advance(2 * HOUR);
        let claimed: Vec<ClaimedRun> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..8).map(|_| scope.spawn(|| claim(&team, &laptop))).collect();
            threads.into_iter().filter_map(|thread| thread.join().expect("no panic")).collect()
        });
        assert_eq!(claimed.len(), 1, "on day {day}");
        team.schedules()
            .report_run(Some(&laptop), &schedule.id, &over(&claimed[0], None, false))
            .expect("it is over");
        store.clock.advance(22 * HOUR);
    }
}

#[test]
fn a_run_continues_after_the_death_of_its_runner() {
    let (team, store, laptop, schedule) = scheduled();
    store.clock.advance(2 * HOUR);
    let first = claim(&team, &laptop).expect("a run");
    let report = |run: &ClaimedRun| team.schedules().report_run(Some(&laptop), &schedule.id, &running(run));
    for _ in 0..10 {
        store.clock.advance(4 * MINUTE);
        report(&first).expect("it goes on");
        assert!(claim(&team, &laptop).is_none(), "it has a runner");
    }
    store.clock.advance(6 * MINUTE);
    let second = claim(&team, &laptop).expect("the first runner is gone");
    assert_eq!(refusal(report(&first)), ErrorKind::NotFound);
    report(&second).expect("it goes on");
    store.clock.advance(DAY + SECOND);
    assert_eq!(refusal(report(&second)), ErrorKind::NotFound, "it took too long");
    assert_eq!(events(&team, "schedule-failed").len(), 1);
    assert!(claim(&team, &laptop).is_some(), "the run of the next day");
}

#[test]
fn a_disabled_schedule_cancels_its_run() {
    let (team, store, laptop, schedule) = scheduled();
    store.clock.advance(2 * HOUR);
    let run = claim(&team, &laptop).expect("a run");
    let disabled = team.schedules().switch(&laptop, &schedule.id, false).expect("it is disabled");
    assert_eq!((disabled.next_run, disabled.next_runs(5)), (None, Vec::new()));
    let recorded = events(&team, "schedule-failed");
    assert_eq!((recorded.len(), &recorded[0].outcome), (1, &disabled.last.map(|last| last.outcome)));
    assert_eq!(
        refusal(team.schedules().report_run(Some(&laptop), &schedule.id, &running(&run))),
        ErrorKind::NotFound
    );
    assert_eq!(refusal(team.schedules().hurry(&laptop, &schedule.id)), ErrorKind::Denied);
    store.clock.advance(3 * DAY);
    assert!(claim(&team, &laptop).is_none());
    let enabled = team.schedules().switch(&laptop, &schedule.id, true).expect("it is enabled");
    assert_eq!(enabled.next_runs(5).len(), 5);
    assert!(claim(&team, &laptop).is_none(), "it makes up for nothing");
    retry(|| team.schedules().hurry(&laptop, &schedule.id)?.commit()).expect("it starts by hand");
    assert!(claim(&team, &laptop).is_some());
}

#[test]
fn a_failed_run_is_tried_again_with_longer_waits() {
    let (team, store, laptop, schedule) = scheduled();
    store.clock.advance(2 * HOUR);
    let mut attempts = 0;
    while let Some(run) = claim(&team, &laptop) {
        attempts += 1;
        assert!(attempts <= 12, "it is tried forever");
        store.clock.advance(20 * MINUTE);
        let report = over(&run, Some("the disk is full"), true);
        team.schedules().report_run(Some(&laptop), &schedule.id, &report).expect("it is recorded");
        let Some(next) = only(&team, &laptop).run else { break };
        let wait = next.until.0 - store.clock.now().0;
        assert!(wait <= (SECOND / 4) << (attempts - 1), "attempt {attempts} after {wait} ns");
        store.clock.advance(wait);
    }
    assert_eq!(attempts, 12);
    let last = only(&team, &laptop).last.expect("a run").outcome;
    assert_eq!(last.error.as_deref(), Some("the disk is full"));
    assert_eq!(events(&team, "schedule-failed").len(), 1, "an attempt is not a run");
}

#[test]
fn a_device_that_slept_runs_once() {
    let (team, store, laptop, schedule) = scheduled();
    store.clock.advance(10 * DAY + 12 * HOUR);
    team.schedules().renew_all().expect("nothing fails");
    let run = claim(&team, &laptop).expect("it makes up for the runs that it missed");
    team.schedules().report_run(Some(&laptop), &schedule.id, &over(&run, None, false)).expect("it is over");
    let next = team.schedules().claim_run(Some(&laptop)).expect("the schedules are readable");
    assert_eq!((next.run, next.next), (None, Some(Timestamp(store.clock.now().0 + 14 * HOUR))));
}

#[test]
fn a_run_that_missed_its_window_waits_for_the_next_one() {
    let (team, store) = team();
    add(&team, "ann", Role::Editor);
    let laptop = device(&team, "ann");
    let at = "02:00".parse().expect("the time is valid");
    let timing = Timing::new(Days::Daily, at, Some("01:00-03:00".to_owned())).expect("the timing is valid");
    make(&team, &laptop, &NewSchedule { timing: Some(timing), ..daily(&laptop) });
    store.clock.advance(4 * HOUR);
    // The device is on only while the window is closed.
    for _ in 0..3 {
        let next = team.schedules().claim_run(Some(&laptop)).expect("the schedules are readable");
        let opening = Timestamp(store.clock.now().0 + 21 * HOUR);
        assert_eq!((next.run, next.next), (None, Some(opening)));
        team.schedules().renew_all().expect("nothing fails");
        assert_eq!(only(&team, &laptop).next_run, Some(opening));
        store.clock.advance(DAY);
    }
    store.clock.advance(22 * HOUR);
    assert!(claim(&team, &laptop).is_some(), "the window is open");
}

#[test]
fn a_long_report_is_recorded_in_part() {
    let (team, store, laptop, schedule) = scheduled();
    store.clock.advance(2 * HOUR);
    let run = claim(&team, &laptop).expect("a run");
    let counts = (0..10_000).map(|number| (format!("amount-{number}"), number)).collect();
    let outcome = RunOutcome { counts, error: Some("x".repeat(100_000)) };
    let report = RunReport { lease: run.lease, is_over: true, outcome, may_retry: false };
    team.schedules().report_run(Some(&laptop), &schedule.id, &report).expect("it is recorded");
    let last = only(&team, &laptop).last.expect("a run").outcome;
    assert!((1..100).contains(&last.counts.len()), "{}", last.counts.len());
    assert!(last.error.is_some_and(|error| error.len() < 1000 && error.ends_with('…')));
}

#[test]
fn a_clock_that_is_set_right_delays_no_run() {
    let (team, store, laptop, schedule) = scheduled();
    // The clock is a year ahead for a while.
    store.clock.jump(365 * DAY);
    let run = claim(&team, &laptop).expect("a run");
    team.schedules().report_run(Some(&laptop), &schedule.id, &over(&run, None, false)).expect("it is over");
    store.clock.jump(-365 * DAY);
    team.schedules().renew_all().expect("nothing fails");
    let next = only(&team, &laptop).next_run.expect("a run");
    assert_eq!(next, Timestamp(store.clock.now().0 + 2 * HOUR));

    // A clock that goes back by some seconds repeats nothing.
    store.clock.advance(2 * HOUR);
    let run = claim(&team, &laptop).expect("a run");
    team.schedules().report_run(Some(&laptop), &schedule.id, &over(&run, None, false)).expect("it is over");
    store.clock.jump(-10 * SECOND);
    team.schedules().renew_all().expect("nothing fails");
    assert_eq!(only(&team, &laptop).next_run, Some(Timestamp(next.0 + DAY)));
}

#[test]
fn changed_rules_of_a_time_zone_move_the_next_run() {
    let (team, store, laptop, mut schedule) = scheduled();
    // As if the clocks there had been those of UTC when the next run was computed.
    schedule.time_zone = "Asia/Tokyo".to_owned();
    let mut changes = RecordChanges::default();
    changes.put(&schedule, Precondition::Any);
    team.records().commit(changes).expect("the record is stored");
    let next_hour = || only(&team, &laptop).next_run.map(|next| (next.0 - store.clock.now().0) / HOUR);
    assert_eq!(next_hour(), Some(2));
    team.schedules().renew_all().expect("nothing fails");
    assert_eq!(next_hour(), Some(17), "02:00 in Tokyo");
}

#[test]
fn a_watched_folder_is_synchronised_all_the_time() {
    let (team, store, laptop, _) = scheduled();
    let schedule = make(&team, &laptop, &NewSchedule { timing: None, ..daily(&laptop) });
    let run = claim(&team, &laptop).expect("it begins at once");
    assert_eq!((run.ends, run.schedule.next_runs(5)), (None, Vec::new()));
    let report = RunReport { is_over: false, ..over(&run, None, false) };
    for _ in 0..1000 {
        store.clock.advance(4 * MINUTE);
        team.schedules().report_run(Some(&laptop), &schedule.id, &running(&run)).expect("it goes on");
    }
    team.schedules().report_run(Some(&laptop), &schedule.id, &report).expect("it goes on");
    let recorded = events(&team, "schedule-run");
    assert_eq!(recorded.len(), 1, "only what was done");
    assert_eq!(recorded[0].outcome.as_ref(), Some(&report.outcome));
    assert_eq!((&recorded[0].actor[..], &recorded[0].object), ("ann", &schedule.id));
}

#[test]
fn a_watch_that_its_device_stops_has_not_failed_and_goes_on() {
    let (team, store, laptop, _) = scheduled();
    let schedule = make(&team, &laptop, &NewSchedule { timing: None, ..daily(&laptop) });
    let run = claim(&team, &laptop).expect("it begins at once");
    store.clock.advance(HOUR);
    team.schedules().report_run(Some(&laptop), &schedule.id, &over(&run, None, true)).expect("it has ended");
    let again = claim(&team, &laptop).expect("it goes on at once");
    assert!(again.schedule.last.is_some_and(|last| last.outcome.error.is_none()));
}

#[test]
fn the_server_has_schedules_of_its_own() {
    let (team, store, laptop, _) = scheduled();
    let at = "00:30".parse().expect("the time is valid");
    let timing = Some(Timing::new(Days::Daily, at, None).expect("the timing is valid"));
    let task = ScheduledTask::Server(ServerTask::AuditReport);
    let new = NewSchedule { task, timing, time_zone: "UTC".to_owned() };
    assert_eq!(refusal(team.schedules().make(&laptop, &new)), ErrorKind::Denied);
    let schedule = make(&team, &operator(), &new);
    assert!(team.schedules().is_scheduled(ServerTask::AuditReport).expect("the record is readable"));
    assert!(!team.schedules().is_scheduled(ServerTask::Scrub).expect("the record is readable"));
    assert_eq!(refusal(team.schedules().list(&laptop, true, None, 10)), ErrorKind::Denied);
    assert_eq!(refusal(team.schedules().remove(&laptop, &schedule.id)), ErrorKind::NotFound);

    store.clock.advance(HOUR);
    assert!(claim(&team, &laptop).is_none(), "devices do not get it");
    let run = team.schedules().claim_run(None).expect("the schedules are readable").run.expect("a run");
    let counts = team.audit().report(run.schedule.made).expect("the log is readable");
    assert_eq!((counts["token-made"], counts["schedule-made"]), (1, 2));
    let outcome = RunOutcome { counts, error: None };
    let report = RunReport { lease: run.lease, is_over: true, outcome, may_retry: false };
    assert_eq!(
        refusal(team.schedules().report_run(Some(&laptop), &schedule.id, &report)),
        ErrorKind::NotFound
    );
    team.schedules().report_run(None, &schedule.id, &report).expect("it is over");
    assert_eq!(events(&team, "schedule-run")[0].actor, larder_team::SERVER);
}

#[test]
fn schedules_end_with_their_device_and_their_user() {
    let (team, _, laptop, schedule) = scheduled();
    let phone = device(&team, "ann");
    make(&team, &phone, &daily(&phone));
    team.tokens().remove(&operator(), id(&laptop)).expect("the device is removed");
    team.sweep().expect("nothing fails");
    assert_ne!(only(&team, &phone).id, schedule.id);
    team.remove_user(&operator(), "ann").expect("the user is removed");
    add(&team, "ann", Role::Editor);
    let ann = log_in(&team, "ann").expect("the password is right");
    let left = team.schedules().list(&ann, false, None, 10).expect("the schedules are readable").items;
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn schedules_of_others_are_neither_seen_nor_made() {
    let (team, _, laptop, schedule) = scheduled();
    let [eve] = users(&team, ["eve"]);
    assert_eq!(refusal(team.schedules().make(&eve, &daily(&laptop))), ErrorKind::NotFound);
    assert_eq!(refusal(team.schedules().switch(&eve, &schedule.id, false)), ErrorKind::NotFound);
    assert_eq!(refusal(team.schedules().remove(&eve, &schedule.id)), ErrorKind::NotFound);
    assert_eq!(
        refusal(team.schedules().claim_run(Some(&eve))),
        ErrorKind::Invalid,
        "only devices run something"
    );
    let wrong = NewSchedule { time_zone: "Europe/Atlantis".to_owned(), ..daily(&laptop) };
    assert_eq!(refusal(team.schedules().make(&laptop, &wrong)), ErrorKind::Invalid);
    for number in 1..=100 {
        let made = retry(|| team.schedules().make(&laptop, &daily(&laptop))?.commit());
        assert_eq!(made.is_ok(), number < 100, "{number}");
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn a_run_is_found_at_once_among_100_000_that_are_due() {
    let (team, store, laptop, schedule) = scheduled();
    let stored = store.catalog.stored(RecordTable::Schedules, schedule.id.as_bytes());
    let value = String::from_utf8(stored.expect("the record is readable").expect("it is there").value)
        .expect("the value is UTF-8");
    let due = schedule.next_run.expect("a run").0;
    let copy = |number: i64| {
        let copied = format!("{number:016x}");
        // All within one minute, and sorted as the index sorts them.
        let at = (due - number * 600_000) as u64 ^ (1 << 63);
        let runner = [id(&laptop).as_bytes(), &[0], &at.to_be_bytes()].concat();
        Op::Put(Box::new(NewRecord {
            table: RecordTable::Schedules,
            value: value.replace(&schedule.id, &copied).into_bytes(),
            key: copied.into_bytes(),
            indexes: vec![(0, b"ann".to_vec()), (1, runner)],
            expires: None,
            head: None,
            news: None,
        }))
    };
    for part in 0..400 {
        store.commit((part * 250..(part + 1) * 250).map(copy).collect());
    }
    store.clock.advance(2 * HOUR);
    // A claim reads a few records. To look through all of them would take 100 pages.
    store.faults.fail(StoreCall::Read, 20, u64::MAX, ErrorKind::Corrupt);
    let run = claim(&team, &laptop).expect("a run");
    store.faults.heal();
    assert_eq!(run.schedule.id, format!("{:016x}", 99_999), "the first one that is due");
}
