//! Tests retries, backoff, and failures that terminate a job.

use super::world::{World, requested};
use larder_core::ErrorKind;
use larder_policy::plan::{
    JobId, JobOutcome, MAX_HASH_MISMATCHES, PlannerAction, PlannerEvent, PlannerSettings,
    RequestFailure, RequestId, Urgency,
};
use larder_policy::retry;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const SERVER_DOWN: RequestFailure = RequestFailure::Unavailable { retry_after: None };

#[test]
fn failed_chunk_is_retried_before_later_chunks() {
    let mut world = World::new();
    world.transfer(1, requested(5), 0..9);
    assert_eq!(world.started_chunks(), [0, 1, 2]);
    world.fail(RequestId(1), SERVER_DOWN, u32::MAX);
    assert!(
        world.started_chunks().is_empty(),
        "no request during the back-off"
    );
    assert_eq!(
        world.planner.wake_at(),
        Some(world.now.after(retry::BASE_DELAY))
    );
    world.pass(retry::BASE_DELAY);
    assert!(world.started_chunks().is_empty(), "the window is halved");
    world.handle(PlannerEvent::Arrived(RequestId(2)));
    world.handle(PlannerEvent::Arrived(RequestId(3)));
    assert_eq!(world.started_chunks(), [0], "one of two calls is reserved");
}

#[test]
fn simultaneous_failures_count_as_one() {
    let mut world = World::new();
    world.transfer(1, requested(5), 0..9);
    let mut waited = Duration::ZERO;
    for round in 0..5 {
        let started = world.started();
        assert_eq!(started.len(), if round == 0 { 3 } else { 1 });
        let start = world.now;
        started
            .iter()
            .for_each(|request| world.fail(request.id, SERVER_DOWN, u32::MAX));
        assert_eq!(world.started(), []);
        world.now = world.planner.wake_at().expect("a retry is scheduled");
        // The planner also wakes when a chunk's own backoff expires, but the chunk must still wait
        // for the server's backoff.
        while world.now.since(start) < retry::BASE_DELAY * (1 << round) {
            assert_eq!(world.started(), []);
            world.now = world.planner.wake_at().expect("a retry is scheduled");
        }
        waited += world.now.since(start);
    }
    assert_eq!(waited, retry::BASE_DELAY * 31);
}

#[test]
fn readers_honor_retry_after_but_back_off_at_most_2_s() {
    let mut world = World::new();
    for job in 0..20 {
        world.transfer(job, Urgency::Pin, [job as u32]);
        for request in world.started() {
            world.fail(request.id, SERVER_DOWN, u32::MAX);
        }
        world.pass(retry::MAX_DELAY);
        for request in world.started() {
            world.fail(request.id, SERVER_DOWN, u32::MAX);
        }
    }
    world.transfer(100, Urgency::Reader, [100]);
    assert_eq!(
        world.planner.wake_at(),
        Some(world.now.after(retry::MAX_URGENT_DELAY))
    );
    world.pass(retry::MAX_URGENT_DELAY);
    let request = world.started()[0];
    world.fail(
        request.id,
        RequestFailure::Unavailable {
            retry_after: Some(20 * SECOND),
        },
        0,
    );
    world.pass(19 * SECOND);
    assert_eq!(world.started(), []);
    world.pass(SECOND);
    assert_eq!(world.started()[0].urgency, Urgency::Reader);
}

#[test]
fn reader_shortens_its_chunks_backoff() {
    let mut world = World::new();
    world.transfer(1, Urgency::Pin, [1]);
    for _ in 0..MAX_HASH_MISMATCHES - 1 {
        let request = world.started()[0];
        world.fail(request.id, RequestFailure::HashMismatch, u32::MAX);
        world.actions();
        world.now = world.planner.wake_at().expect("a retry is scheduled");
    }
    let request = world.started()[0];
    world.fail(request.id, SERVER_DOWN, u32::MAX);
    world.transfer(2, Urgency::Reader, [1]);
    assert_eq!(world.started(), []);
    assert!(
        world.planner.wake_at().expect("a retry is scheduled")
            <= world.now.after(retry::MAX_URGENT_DELAY)
    );
}

#[test]
fn coming_online_resets_all_backoffs() {
    let mut world = World::new();
    world.transfer(1, requested(5), 0..3);
    for request in world.started() {
        world.fail(request.id, SERVER_DOWN, u32::MAX);
    }
    assert_eq!(world.started(), []);
    world.handle(PlannerEvent::Online);
    assert_eq!(world.run_to_completion(), [0, 1, 2]);
}

#[test]
fn unreachable_host_delays_only_its_own_chunks() {
    let mut world = World::new();
    world.transfer(1, Urgency::Reader, [1]);
    let request = world.started()[0].id;
    world.fail(request, RequestFailure::HostUnreachable, u32::MAX);
    world.transfer(2, Urgency::Reader, [2]);
    assert_eq!(world.started_chunks(), [2]);
    world.pass(retry::BASE_DELAY);
    assert_eq!(world.started_chunks(), [1]);
}

#[test]
fn repeated_hash_mismatches_fail_the_job() {
    let mut world = World::new();
    world.transfer(1, requested(5), [1, 2]);
    world.transfer(2, Urgency::Pin, [1]);
    let started = world.started();
    world.handle(PlannerEvent::Arrived(started[1].id));
    let mut request = started[0].id;
    for mismatches in 1..MAX_HASH_MISMATCHES {
        world.fail(request, RequestFailure::HashMismatch, 0);
        assert_eq!(world.planner.stats().hash_mismatches, u64::from(mismatches));
        request = world.started()[0].id;
    }
    world.fail(request, RequestFailure::HashMismatch, 0);
    assert_eq!(
        world.finished_jobs(),
        [(1, JobOutcome::Corrupt), (2, JobOutcome::Corrupt)]
    );
    assert_eq!(world.planner.stats().chunks, 0);
}

#[test]
fn rejected_chunk_fails_only_the_jobs_that_want_it() {
    let mut world = World::new();
    world.transfer(1, requested(5), [1, 2, 3]);
    world.transfer(2, requested(5), [2]);
    world.transfer(3, Urgency::Pin, [3]);
    assert_eq!(world.started().len(), 3);
    world.fail(RequestId(2), RequestFailure::Rejected(ErrorKind::Denied), 0);
    let rejected = JobOutcome::Rejected(ErrorKind::Denied);
    assert_eq!(
        world.actions(),
        [
            PlannerAction::Abandon(RequestId(1)),
            PlannerAction::Finished(JobId(1), rejected),
            PlannerAction::Finished(JobId(2), rejected),
            PlannerAction::Reprioritize(RequestId(3), Urgency::Pin),
        ]
    );
    assert_eq!(rejected.error_kind(), Some(ErrorKind::Denied));
}

#[test]
fn full_disk_fails_requested_jobs_but_not_reads() {
    let mut world = World::new();
    world.transfer(1, Urgency::Reader, [1, 2]);
    world.transfer(2, requested(5), [1]);
    let started = world.started();
    assert_eq!(started.len(), 2);
    world.handle(PlannerEvent::NotStored(started[0].id, ErrorKind::NoSpace));
    assert_eq!(
        world.finished_jobs(),
        [(2, JobOutcome::Rejected(ErrorKind::NoSpace))]
    );
    world.handle(PlannerEvent::NotStored(started[1].id, ErrorKind::NoSpace));
    assert_eq!(world.finished_jobs(), [(1, JobOutcome::Done)]);
    assert_eq!(world.planner.stats(), Default::default());
}

#[test]
fn retried_chunk_does_not_join_a_call_already_sent() {
    let mut world = World::with_settings(PlannerSettings {
        batch_size: 3,
        ..PlannerSettings::default()
    });
    world.transfer(1, requested(5), [1]);
    let first = world.started()[0].id;
    world.fail(first, RequestFailure::HashMismatch, u32::MAX);
    world.transfer(2, requested(5), [2]);
    assert_eq!(world.started_chunks(), [2]);
    world.pass(retry::BASE_DELAY);
    let retried = world.started()[0];
    assert_eq!(retried.call_id, retried.id);
}

#[test]
fn chunks_of_a_corrupt_call_are_retried_individually() {
    let mut world = World::with_settings(PlannerSettings {
        batch_size: 3,
        ..PlannerSettings::default()
    });
    world.transfer(1, requested(5), [1, 2, 3]);
    let started = world.started();
    assert!(
        started
            .iter()
            .all(|request| request.call_id == started[0].id),
        "{started:?}"
    );
    started
        .iter()
        .for_each(|request| world.fail(request.id, RequestFailure::HashMismatch, u32::MAX));
    world.pass(retry::BASE_DELAY);
    let retried = world.started();
    assert!(
        retried.len() > 1 && retried.iter().all(|request| request.call_id == request.id),
        "{retried:?}"
    );
}
