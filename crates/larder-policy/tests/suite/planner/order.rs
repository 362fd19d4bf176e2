//! The order in which chunks are served, the number of calls in flight, and the reported progress.

use super::world::{SIZE_BYTES, World, chunk, number, requested, transfer};
use larder_core::{ChunkId, ErrorKind, NodeId};
use larder_policy::plan::{
    ChunkRequest, JobId, JobOutcome, MAX_CHUNKS, MAX_IN_FLIGHT, Planner, PlannerAction,
    PlannerEvent, PlannerSettings, RequestFailure, RequestId, TransferRequest, URGENT_HEADROOM,
    Urgency,
};
use larder_policy::{Amount, Tick, TransferScope, TransferState};
use larder_testkit::cpu::thread_cpu_time;
use std::collections::VecDeque;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn urgent_jobs_go_first_and_equal_ones_in_order() {
    let mut world = World::new();
    world.handle(PlannerEvent::Offline);
    world.transfer(1, Urgency::Pin, 0..3);
    world.transfer(2, requested(1), 10..13);
    world.transfer(3, requested(10), 20..23);
    world.transfer(4, requested(10), 30..33);
    world.transfer(5, Urgency::ReadAhead, 40..43);
    world.transfer(6, Urgency::Reader, 50..53);
    assert!(world.started_chunks().is_empty());
    world.handle(PlannerEvent::Online);
    let tens = [50, 40, 20, 30, 10, 0];
    assert_eq!(
        world.run_to_completion(),
        tens.map(|ten| [ten, ten + 1, ten + 2]).concat()
    );
    assert_eq!(world.planner.stats().chunks, 0);
}

#[test]
fn fetches_and_pins_get_a_small_share_beside_a_long_read() {
    let mut world = World::new();
    world.transfer(1, Urgency::ReadAhead, 0..1000);
    world.transfer(2, requested(9), 1000..2000);
    world.transfer(3, requested(1), 2000..3000);
    world.transfer(4, Urgency::Pin, 3000..4000);

    let mut counts = [0; 4];
    for chunk in &world.run_to_completion()[..400] {
        counts[*chunk as usize / 1000] += 1;
    }
    let [read, fetch, later_fetch, pin] = counts;
    assert!(read >= 350 && fetch >= 15 && pin >= 15, "{counts:?}");
    assert_eq!(later_fetch, 0);
}

#[test]
fn shared_chunk_is_fetched_once_at_the_highest_urgency() {
    let mut world = World::new();
    world.transfer(1, Urgency::Pin, 0..9);
    assert_eq!(
        world.started_chunks(),
        [0, 1, 2],
        "one of four calls is reserved"
    );
    world.transfer(2, requested(5), [8, 1]);
    world.transfer(3, Urgency::Reader, [7, 8]);
    let actions = world.actions();
    let raised = PlannerAction::Reprioritize(RequestId(2), requested(5));
    assert_eq!(
        actions[0], raised,
        "the chunk in flight becomes more urgent"
    );
    let PlannerAction::Start(request) = actions[1] else {
        panic!("{actions:?}")
    };
    assert_eq!(
        (number(request.chunk), request.urgency),
        (7, Urgency::Reader)
    );
    (1..=3).for_each(|request| world.handle(PlannerEvent::Arrived(RequestId(request))));
    assert_eq!(world.run_to_completion(), [8, 3, 4, 5, 6], "each once");
}

#[test]
fn chunk_loses_urgency_when_its_most_urgent_job_ends() {
    let mut world = World::new();
    world.handle(PlannerEvent::Offline);
    world.transfer(1, Urgency::Pin, [1]);
    world.transfer(2, requested(3), [2]);
    world.transfer(3, Urgency::ReadAhead, [1]);
    world.handle(PlannerEvent::Cancel(JobId(3)));
    assert_eq!(world.finished_jobs(), [(3, JobOutcome::Cancelled)]);
    world.handle(PlannerEvent::Online);
    assert_eq!(world.started_chunks(), [2, 1]);
}

#[test]
fn one_call_is_reserved_for_waiting_applications() {
    let mut world = World::new();
    world.transfer(1, requested(10), 0..100);
    assert_eq!(world.started_chunks(), [0, 1, 2]);
    world.transfer(2, Urgency::Reader, 200..204);
    assert_eq!(world.started_chunks(), [200]);
    // A failure halves the window to below the number of calls in flight. The reserved call is
    // still available.
    world.handle(PlannerEvent::Arrived(RequestId(4)));
    world.fail(
        RequestId(1),
        larder_policy::plan::RequestFailure::Unavailable { retry_after: None },
        0,
    );
    assert_eq!(world.started_chunks(), [201]);
}

/// Completes chunks one by one over a link with 100 ms latency, for long enough to reach a steady
/// state. Returns the requests still in flight.
fn run_high_latency(world: &mut World) -> Vec<RequestId> {
    let mut in_flight: Vec<RequestId> = world.started().iter().map(|request| request.id).collect();
    for _ in 0..1000 {
        world.pass(Duration::from_millis(100) / in_flight.len() as u32);
        world.handle(PlannerEvent::Arrived(in_flight.remove(0)));
        in_flight.extend(world.started().iter().map(|request| request.id));
    }
    in_flight
}

#[test]
fn chunks_of_one_file_share_a_call() {
    let mut world = World::with_settings(PlannerSettings {
        batch_size: 3,
        ..PlannerSettings::default()
    });
    let request_file = |job: u64, numbers: std::ops::Range<u32>| {
        let chunks = numbers.map(|number| (chunk(number), 1000)).collect();
        PlannerEvent::TransferRequest(TransferRequest {
            file: NodeId(job),
            chunks,
            ..transfer(job, requested(5), [])
        })
    };
    world.handle(request_file(1, 0..5));
    world.handle(request_file(2, 10..20));
    let started = world.started();
    let calls: Vec<Vec<u32>> = started
        .chunk_by(|a, b| a.call_id == b.call_id)
        .map(|call| call.iter().map(|request| number(request.chunk)).collect())
        .collect();
    assert_eq!(
        calls,
        [vec![0, 1, 2], vec![3, 4], vec![10, 11, 12]],
        "three of four calls"
    );
    assert!(
        started
            .iter()
            .all(|request| request.file.0 == 1 + u64::from(number(request.chunk) / 10))
    );
    started[..2]
        .iter()
        .for_each(|request| world.handle(PlannerEvent::Arrived(request.id)));
    assert!(
        world.started_chunks().is_empty(),
        "the first call is not complete"
    );
    world.transfer(3, Urgency::Reader, [30]);
    assert_eq!(world.started_chunks(), [30]);
    world.handle(PlannerEvent::Arrived(started[2].id));
    assert_eq!(world.started_chunks(), [13, 14, 15]);
}

/// Requests `count` files of one small chunk each.
fn request_small_files(world: &mut World, count: u32, size_bytes: u32) {
    for number in 0..count {
        world.handle(PlannerEvent::TransferRequest(TransferRequest {
            file: NodeId(number.into()),
            may_share_call: true,
            chunks: vec![(chunk(number), size_bytes)],
            ..transfer(number.into(), Urgency::Pin, [])
        }));
    }
}

fn call_lengths(started: &[ChunkRequest]) -> Vec<usize> {
    started
        .chunk_by(|a, b| a.call_id == b.call_id)
        .map(<[_]>::len)
        .collect()
}

#[test]
fn small_files_share_calls() {
    let mut world = World::new();
    request_small_files(&mut world, 600, 1000);
    let started = world.started();
    assert_eq!(call_lengths(&started), [256, 256, 88]);
    assert!(
        started
            .iter()
            .all(|request| request.file.0 == u64::from(number(request.chunk)))
    );
}

#[test]
fn shared_calls_are_short_until_the_connection_is_known_to_be_fast() {
    let mut world = World::new();
    request_small_files(&mut world, 100, 32 << 10);
    assert_eq!(call_lengths(&world.started()), [8, 8, 8]);
}

#[test]
fn files_stop_sharing_a_call_that_keeps_failing() {
    let mut world = World::new();
    request_small_files(&mut world, 3, 1000);
    for _ in 0..2 {
        let started = world.started();
        assert_eq!(call_lengths(&started), [3]);
        for request in started {
            world.fail(request.id, RequestFailure::HostUnreachable, 0);
        }
        world.pass(Duration::from_secs(60));
    }
    assert_eq!(call_lengths(&world.started()), [1, 1, 1]);
}

#[test]
fn about_a_second_of_data_is_requested_at_a_time() {
    let mut world = World::with_settings(PlannerSettings {
        batch_size: 32,
        ..PlannerSettings::default()
    });
    world.transfer(1, requested(2), 0..1000);
    let mut in_flight: VecDeque<RequestId> =
        world.started().iter().map(|request| request.id).collect();
    for _ in 0..40 {
        // A bandwidth limit of 1 MiB/s.
        world.pass(Duration::from_millis(250));
        world.handle(PlannerEvent::Arrived(
            in_flight.pop_front().expect("a request is in flight"),
        ));
        in_flight.extend(world.started().iter().map(|request| request.id));
        assert!(in_flight.len() <= 4, "{} chunks in flight", in_flight.len());
    }
}

#[test]
fn one_call_stays_reserved_when_reads_become_bulk_work() {
    let mut world = World::new();
    world.transfer(1, Urgency::Pin, 0..5000);
    let in_flight = run_high_latency(&mut world);
    assert_eq!(
        in_flight.len(),
        MAX_IN_FLIGHT - 1,
        "the largest window, without the reserved call"
    );
    // Requests are numbered from 1, chunks from 0.
    world.transfer(2, Urgency::Reader, in_flight[0].0 as u32 - 1..5000);
    assert_eq!(world.planner.stats().in_flight, MAX_IN_FLIGHT - 1);
    world.actions();
    assert_eq!(world.planner.stats().in_flight, MAX_IN_FLIGHT);
    world.handle(PlannerEvent::Cancel(JobId(2)));
    let actions = world.actions();
    assert!(
        matches!(
            actions[..2],
            [PlannerAction::Abandon(_), PlannerAction::Finished(..)]
        ),
        "{actions:?}"
    );
    world.transfer(3, Urgency::Reader, [9000]);
    assert_eq!(world.started_chunks(), [9000]);
}

#[test]
fn canceling_a_job_keeps_chunks_that_others_want() {
    let mut world = World::new();
    world.transfer(1, requested(5), 0..10);
    world.transfer(2, Urgency::Pin, 5..15);
    let started = world.started();
    world.handle(PlannerEvent::Cancel(JobId(1)));
    let dropped: Vec<PlannerAction> = started
        .iter()
        .map(|request| PlannerAction::Abandon(request.id))
        .collect();
    let actions = world.actions();
    assert_eq!(actions[..3], dropped, "abandoned before anything starts");
    assert_eq!(
        actions[3],
        PlannerAction::Finished(JobId(1), JobOutcome::Cancelled)
    );
    assert_eq!(world.planner.stats().chunks, 10);
    // Later events for an abandoned request are ignored.
    world.handle(PlannerEvent::Arrived(started[0].id));
    world.handle(PlannerEvent::Cancel(JobId(2)));
    assert_eq!(world.finished_jobs(), [(2, JobOutcome::Cancelled)]);
    assert_eq!(world.planner.stats(), Default::default());
    assert_eq!(world.planner.wake_at(), None);
}

#[test]
fn progress_includes_local_chunks_and_speed() {
    let mut world = World::new();
    let already_local = Amount {
        bytes: 3 << 20,
        chunks: 9,
    };
    world.handle(PlannerEvent::TransferRequest(TransferRequest {
        already_local,
        ..transfer(1, requested(5), [1, 2, 2, 3, 4])
    }));
    world.transfer(2, Urgency::Pin, [4]);
    world.handle(PlannerEvent::TransferRequest(TransferRequest {
        chunks: vec![(ChunkId::HOLE, 9)],
        ..transfer(3, Urgency::Pin, [])
    }));
    assert_eq!(
        world.finished_jobs(),
        [(3, JobOutcome::Done)],
        "nothing to fetch"
    );
    let progress = |world: &World| {
        world
            .planner
            .progress(JobId(1), world.now)
            .expect("job 1 exists")
    };
    assert_eq!(progress(&world).state, TransferState::InProgress);
    assert_eq!(
        world
            .planner
            .progress(JobId(2), world.now)
            .expect("job 2 exists")
            .state,
        TransferState::Pending
    );
    for request in 1..=2 {
        world.pass(2 * SECOND);
        world.handle(PlannerEvent::Arrived(RequestId(request)));
    }
    world.pass(2 * SECOND);
    let snapshot = progress(&world);
    assert_eq!(
        snapshot.total,
        Amount {
            bytes: (3 << 20) + 4 * u64::from(SIZE_BYTES),
            chunks: 13
        }
    );
    assert_eq!(
        snapshot.done,
        Amount {
            bytes: (3 << 20) + 2 * u64::from(SIZE_BYTES),
            chunks: 11
        }
    );
    assert_eq!(snapshot.speed_bytes_per_s, f64::from(2 * SIZE_BYTES) / 4.0);
    // At this rate, the last chunk is requested only after the others have arrived.
    world.actions();
    world.handle(PlannerEvent::Arrived(RequestId(3)));
    world.actions();
    world.handle(PlannerEvent::Arrived(RequestId(4)));
    assert_eq!(
        world.finished_jobs(),
        [(1, JobOutcome::Done), (2, JobOutcome::Done)]
    );
    assert!(world.planner.progress(JobId(1), world.now).is_none());
}

#[test]
fn queued_job_can_become_more_urgent() {
    let mut world = World::new();
    world.handle(PlannerEvent::Offline);
    world.transfer(1, requested(5), 0..2);
    world.transfer(2, requested(1), 10..12);
    world.handle(PlannerEvent::Reprioritize(JobId(2), requested(9)));
    world.handle(PlannerEvent::Online);
    assert_eq!(world.run_to_completion(), [10, 11, 0, 1]);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn full_planner_rejects_bulk_work_but_accepts_readers() {
    let mut world = World::new();
    world.transfer(1, Urgency::Pin, 0..MAX_CHUNKS as u32);
    let request_more = |job, urgency, count| {
        PlannerEvent::TransferRequest(transfer(job, urgency, (1 << 30)..(1 << 30) + count))
    };
    let rejected = |world: &mut World, event| {
        world
            .planner
            .handle(world.now, event)
            .expect_err("no room")
            .kind()
    };
    assert_eq!(
        rejected(&mut world, request_more(2, requested(10), 1)),
        ErrorKind::Unavailable
    );
    assert_eq!(
        rejected(
            &mut world,
            request_more(3, Urgency::Reader, URGENT_HEADROOM as u32 + 1)
        ),
        ErrorKind::Unavailable
    );
    world.handle(request_more(4, Urgency::Reader, URGENT_HEADROOM as u32));
    assert_eq!(
        rejected(&mut world, request_more(4, Urgency::Reader, 1)),
        ErrorKind::Exists
    );
    assert_eq!(world.planner.stats().jobs, 2);
}

/// Prints the CPU times. So that the test passes on a slow machine, the limit is a hundred
/// times the CPU time and applies to the median of many batches.
#[test]
#[ignore = "slow; tests/run runs it"]
fn choosing_among_a_million_chunks_takes_under_100_us() {
    const CHUNKS: u32 = 1_000_000;
    const CHOICES: u32 = 100_000;
    const BATCH: u32 = 1000;
    let mut planner = Planner::new(PlannerSettings::default());
    let start = thread_cpu_time();
    let mut now = Tick(1);
    for (job, first) in (0..CHUNKS).step_by(1000).enumerate() {
        let urgency = if job % 11 == 0 {
            Urgency::Pin
        } else {
            requested((job % 11) as u8)
        };
        planner
            .handle(
                now,
                PlannerEvent::TransferRequest(transfer(job as u64, urgency, first..first + 1000)),
            )
            .expect("there is room");
    }
    let queued_ms = (thread_cpu_time() - start).as_millis();
    let mut batch_means_ns = Vec::new();
    let mut start = thread_cpu_time();
    let mut last = (10, 0);
    let mut pin_count = 0;
    let mut in_flight = VecDeque::new();
    for choice in 1..=CHOICES {
        loop {
            match planner.poll(now) {
                Some(PlannerAction::Start(request)) if request.urgency == Urgency::Pin => {
                    pin_count += 1;
                    assert!(pin_count * 17 <= request.id.0, "pins get one chunk in 17");
                    in_flight.push_back(request.id);
                }
                Some(PlannerAction::Start(request)) => {
                    let Urgency::Requested(priority) = request.urgency else {
                        panic!("{request:?}")
                    };
                    assert!(priority.number() <= last.0 && in_flight.len() < MAX_IN_FLIGHT);
                    last = (priority.number(), number(request.chunk));
                    in_flight.push_back(request.id);
                }
                Some(_) => {}
                None => break,
            }
        }
        now = now.after(Duration::from_millis(2));
        planner
            .handle(
                now,
                PlannerEvent::Arrived(in_flight.pop_front().expect("a request is in flight")),
            )
            .expect("the event is accepted");
        if choice % BATCH == 0 {
            batch_means_ns.push((thread_cpu_time() - start).as_nanos() / u128::from(BATCH));
            start = thread_cpu_time();
        }
    }
    batch_means_ns.sort_unstable();
    let choice_ns = batch_means_ns[batch_means_ns.len() / 2];
    let start = thread_cpu_time();
    planner
        .handle(now, PlannerEvent::Pause(TransferScope::All))
        .expect("the event is accepted");
    let pause_us = (thread_cpu_time() - start).as_micros();
    let start = thread_cpu_time();
    for job in 0..u64::from(CHUNKS / 1000) {
        planner
            .handle(now, PlannerEvent::Cancel(JobId(job)))
            .expect("the event is accepted");
    }
    let cancel_ms = (thread_cpu_time() - start).as_millis();
    println!(
        "{CHUNKS} queued in {queued_ms} ms; chosen, moved and counted in {choice_ns} ns a chunk;"
    );
    println!(
        "all paused in {pause_us} us, all cancelled in {cancel_ms} ms; first left: {:?}",
        chunk(last.1)
    );
    assert!(choice_ns < 100_000, "{choice_ns} ns a choice");
    assert_eq!(planner.stats().chunks, 0);
}

#[test]
fn read_abandons_a_grouped_call_only_once() {
    for urgency in [Urgency::Reader, Urgency::ReadAhead] {
        let mut world = World::with_settings(PlannerSettings {
            batch_size: 32,
            ..PlannerSettings::default()
        });
        world.transfer(1, requested(3), 0..200);
        world.handle(PlannerEvent::Group(JobId(1)));
        let grouped = world.started();
        grouped[..10]
            .iter()
            .for_each(|request| world.handle(PlannerEvent::Arrived(request.id)));
        world.transfer(2, urgency, 150..151);
        let mut started = Vec::new();
        let mut abandoned = 0;
        for action in world.actions() {
            match action {
                PlannerAction::Start(request) => started.push(request),
                PlannerAction::Abandon(_) => abandoned += 1,
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(abandoned, 190);
        let (read, rest) = started.split_first().expect("the read starts");
        assert_eq!(
            (number(read.chunk), number(rest[0].chunk)),
            (150, 10),
            "what has arrived is kept"
        );
        assert!(
            rest.iter()
                .all(|request| request.call_id != read.call_id && !request.is_grouped)
        );
        // An application that keeps reading does not cause any more calls to be abandoned.
        world.transfer(3, urgency, 10..11);
        assert!(
            !world
                .actions()
                .iter()
                .any(|action| matches!(action, PlannerAction::Abandon(_)))
        );
    }
}

#[test]
fn grouped_job_uses_one_call_but_retries_do_not() {
    let mut world = World::with_settings(PlannerSettings {
        batch_size: 32,
        ..PlannerSettings::default()
    });
    world.transfer(1, requested(3), 0..200);
    world.handle(PlannerEvent::Group(JobId(1)));
    world.transfer(2, requested(9), 300..301);
    let started = world.started();
    assert_eq!(
        (started.len(), number(started[0].chunk)),
        (201, 300),
        "priorities apply"
    );
    assert!(
        started[1..]
            .iter()
            .all(|request| request.is_grouped && request.call_id == started[1].id)
    );
    world.handle(PlannerEvent::Arrived(started[0].id));
    assert_eq!(world.finished_jobs(), [(2, JobOutcome::Done)]);
    started[1..]
        .iter()
        .rev()
        .for_each(|request| world.handle(PlannerEvent::Requeued(request.id)));
    let again = world.started();
    assert!(again.iter().all(|request| !request.is_grouped));
    assert_eq!(
        again
            .iter()
            .map(|request| number(request.chunk))
            .collect::<Vec<_>>(),
        [0, 1, 2, 3]
    );
}
