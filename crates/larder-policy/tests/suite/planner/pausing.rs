//! Tests pausing, resuming, going offline, and job timeouts.

use super::world::{World, chunk, number, requested, transfer};
use larder_core::ErrorKind;
use larder_policy::plan::{
    JobId, JobOutcome, PlannerAction, PlannerEvent, RequestId, TransferRequest, Urgency,
};
use larder_policy::{TransferScope, TransferState};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

fn state(world: &World, job: u64) -> TransferState {
    world
        .planner
        .progress(JobId(job), world.now)
        .expect("the job exists")
        .state
}

#[test]
fn paused_job_stops_and_resumes_where_it_was() {
    let mut world = World::new();
    world.transfer(1, requested(5), 0..6);
    world.transfer(2, requested(5), 10..12);
    let started = world.started();
    world.handle(PlannerEvent::Arrived(started[0].id));
    world.handle(PlannerEvent::Pause(TransferScope::Only(JobId(1))));
    let actions = world.actions();
    let starts: Vec<u32> = actions
        .iter()
        .filter_map(|action| match action {
            PlannerAction::Start(request) => Some(number(request.chunk)),
            _ => None,
        })
        .collect();
    assert_eq!(
        actions[..2],
        [
            PlannerAction::Abandon(started[1].id),
            PlannerAction::Abandon(started[2].id)
        ]
    );
    assert_eq!(
        (starts, state(&world, 1), state(&world, 2)),
        (
            vec![10, 11],
            TransferState::Paused,
            TransferState::InProgress
        )
    );
    (4..6).for_each(|request| world.handle(PlannerEvent::Arrived(RequestId(request))));
    assert_eq!(world.finished_jobs(), [(2, JobOutcome::Done)]);
    assert_eq!(world.planner.wake_at(), None);
    world.handle(PlannerEvent::Resume(TransferScope::Only(JobId(1))));
    assert_eq!(world.run_to_completion(), [1, 2, 3, 4, 5]);
}

#[test]
fn chunks_that_arrive_after_a_pause_are_not_requested_again() {
    let mut world = World::new();
    world.transfer(1, requested(5), 0..2);
    assert_eq!(world.started().len(), 2);
    world.handle(PlannerEvent::Pause(TransferScope::All));
    assert_eq!(
        world.actions(),
        [
            PlannerAction::Abandon(RequestId(2)),
            PlannerAction::Abandon(RequestId(1))
        ]
    );
    world.handle(PlannerEvent::Stored(chunk(0)));
    world.handle(PlannerEvent::Resume(TransferScope::All));
    assert_eq!(world.started_chunks(), [1]);
    world.handle(PlannerEvent::Stored(chunk(1)));
    assert_eq!(
        world.actions(),
        [
            PlannerAction::Abandon(RequestId(3)),
            PlannerAction::Finished(JobId(1), JobOutcome::Done)
        ]
    );
}

#[test]
fn paused_jobs_chunk_is_fetched_if_another_job_wants_it() {
    let mut world = World::new();
    world.transfer(1, requested(9), [1, 2]);
    world.handle(PlannerEvent::Pause(TransferScope::Only(JobId(1))));
    world.transfer(2, Urgency::Pin, [2, 3]);
    assert_eq!(world.run_to_completion(), [2, 3]);
    assert_eq!(
        world
            .planner
            .progress(JobId(1), world.now)
            .expect("job 1 exists")
            .done
            .chunks,
        1
    );
}

#[test]
fn pausing_everything_spares_readers() {
    let mut world = World::new();
    world.transfer(1, Urgency::ReadAhead, [1]);
    world.handle(PlannerEvent::Pause(TransferScope::All));
    world.transfer(2, Urgency::Reader, [2]);
    assert_eq!(world.started_chunks(), [2]);
    assert_eq!(state(&world, 2), TransferState::InProgress);
}

#[test]
fn job_pause_and_global_pause_are_independent() {
    let mut world = World::new();
    world.transfer(1, requested(5), [1]);
    world.transfer(2, requested(5), [2]);
    world.handle(PlannerEvent::Pause(TransferScope::Only(JobId(1))));
    world.handle(PlannerEvent::Pause(TransferScope::All));
    assert!(world.started_chunks().is_empty());
    world.handle(PlannerEvent::Resume(TransferScope::All));
    assert_eq!(world.started_chunks(), [2]);
    world.handle(PlannerEvent::Resume(TransferScope::Only(JobId(1))));
    assert_eq!(world.started_chunks(), [1]);
}

#[test]
fn offline_starts_nothing_and_readers_time_out() {
    let mut world = World::new();
    world.transfer(1, Urgency::Reader, [1]);
    world.transfer(2, Urgency::Pin, [2]);
    assert_eq!(world.started().len(), 2);
    world.handle(PlannerEvent::Offline);
    assert_eq!(
        world.actions(),
        [
            PlannerAction::Abandon(RequestId(2)),
            PlannerAction::Abandon(RequestId(1))
        ]
    );
    assert_eq!(world.planner.wake_at(), Some(world.now.after(30 * SECOND)));
    world.pass(30 * SECOND);
    assert_eq!(world.finished_jobs(), [(1, JobOutcome::TimedOut)]);
    assert_eq!(
        JobOutcome::TimedOut.error_kind(),
        Some(ErrorKind::Unavailable)
    );
    assert_eq!(world.planner.wake_at(), None);
    world.handle(PlannerEvent::Online);
    assert_eq!(world.started_chunks(), [2]);
}

#[test]
fn reader_timeout_keeps_shared_chunks() {
    let mut world = World::new();
    let deadline = Some(world.now.after(SECOND));
    world.transfer(1, Urgency::Pin, [1]);
    world.handle(PlannerEvent::TransferRequest(TransferRequest {
        deadline,
        ..transfer(2, Urgency::Reader, [1, 2])
    }));
    assert_eq!(world.started().len(), 2);
    assert_eq!(world.planner.wake_at(), deadline);
    world.pass(SECOND);
    assert_eq!(
        world.actions(),
        [
            PlannerAction::Abandon(RequestId(2)),
            PlannerAction::Finished(JobId(2), JobOutcome::TimedOut),
            PlannerAction::Reprioritize(RequestId(1), Urgency::Pin),
        ]
    );
}

#[test]
fn job_expires_if_no_chunk_arrives_for_its_ttl() {
    let mut world = World::new();
    world.handle(PlannerEvent::TransferRequest(TransferRequest {
        ttl: Some(10 * SECOND),
        ..transfer(1, requested(5), [1, 2])
    }));
    world.started();
    world.pass(9 * SECOND);
    world.handle(PlannerEvent::Arrived(RequestId(2)));
    world.handle(PlannerEvent::Pause(TransferScope::All));
    assert_eq!(world.actions(), [PlannerAction::Abandon(RequestId(1))]);
    assert_eq!(world.planner.wake_at(), Some(world.now.after(10 * SECOND)));
    world.pass(10 * SECOND);
    assert_eq!(world.finished_jobs(), [(1, JobOutcome::Expired)]);
}
