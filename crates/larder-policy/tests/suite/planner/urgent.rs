//! How long an urgent chunk waits for less urgent ones, over a simulated connection.

use super::world::{SIZE_BYTES, World, chunk, number, requested, transfer};
use larder_core::NodeId;
use larder_policy::plan::{
    ChunkRequest, JobId, PlannerAction, PlannerEvent, PlannerSettings, RequestId, TransferRequest,
    Urgency,
};
use larder_testkit::property_config;
use proptest::prelude::*;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

/// The number of bytes that a response sends before the next response gets its turn.
const BLOCK_BYTES: u32 = 16 << 10;
const BLOCKS_PER_MIB: u32 = (1 << 20) / BLOCK_BYTES;

/// A connection that is shared evenly among the responses of all calls.
struct Connection {
    world: World,
    block_time: Duration,
    size_bytes: fn(u32) -> u32,
    /// The responses that are being sent, each with the first request of its call.
    responses: VecDeque<(RequestId, VecDeque<Part>)>,
    /// How often each chunk was requested.
    request_counts: BTreeMap<u32, u32>,
}

/// A chunk of a response.
struct Part {
    request: RequestId,
    number: u32,
    remaining_bytes: u32,
    is_wanted: bool,
}

impl Connection {
    fn new(mib_per_s: u32, size_bytes: fn(u32) -> u32) -> Self {
        let reader_timeout = Duration::from_secs(1_000_000);
        Self {
            world: World::with_settings(PlannerSettings {
                batch_size: 32,
                reader_timeout,
            }),
            block_time: Duration::from_secs(1) / (mib_per_s * BLOCKS_PER_MIB),
            size_bytes,
            responses: VecDeque::new(),
            request_counts: BTreeMap::new(),
        }
    }

    /// Requests chunks of a file whose node id is the job number.
    fn transfer(&mut self, job: u64, urgency: Urgency, numbers: Range<u32>) {
        let chunks = numbers
            .map(|number| (chunk(number), (self.size_bytes)(number)))
            .collect();
        let request = TransferRequest {
            file: NodeId(job),
            chunks,
            ..transfer(job, urgency, [])
        };
        self.world.handle(PlannerEvent::TransferRequest(request));
    }

    fn is_finished(&self, job: u64) -> bool {
        self.world
            .planner
            .progress(JobId(job), self.world.now)
            .is_none()
    }

    /// Sends until the job finishes. Returns the elapsed time.
    fn finish(&mut self, job: u64) -> Duration {
        let start = self.world.now;
        while !self.is_finished(job) {
            self.send();
        }
        self.world.now.since(start)
    }

    /// Performs the planner's actions, and sends the next `BLOCK_BYTES` of one response.
    fn send(&mut self) {
        for action in self.world.actions() {
            match action {
                PlannerAction::Start(request) => self.start(request),
                PlannerAction::Abandon(request) => self.abandon(request),
                PlannerAction::Reprioritize(..) | PlannerAction::Finished(..) => {}
            }
        }
        let (call_id, mut parts) = self
            .responses
            .pop_front()
            .expect("there is work, but nothing is requested");
        self.world.pass(self.block_time);
        parts[0].remaining_bytes = parts[0].remaining_bytes.saturating_sub(BLOCK_BYTES);
        if parts[0].remaining_bytes == 0
            && let Some(Part {
                request,
                number,
                is_wanted,
                ..
            }) = parts.pop_front()
        {
            self.world.handle(if is_wanted {
                PlannerEvent::Arrived(request)
            } else {
                PlannerEvent::Stored(chunk(number))
            });
        }
        self.responses.push_back((call_id, parts));
        self.close_unwanted();
    }

    fn start(&mut self, request: ChunkRequest) {
        let number = number(request.chunk);
        *self.request_counts.entry(number).or_default() += 1;
        let remaining_bytes = (self.size_bytes)(number);
        let part = Part {
            request: request.id,
            number,
            remaining_bytes,
            is_wanted: true,
        };
        match self
            .responses
            .iter_mut()
            .find(|(call_id, _)| *call_id == request.call_id)
        {
            Some((_, parts)) => parts.push_back(part),
            None => self
                .responses
                .push_back((request.call_id, VecDeque::from([part]))),
        }
    }

    fn abandon(&mut self, request: RequestId) {
        let mut parts = self.responses.iter_mut().flat_map(|(_, parts)| parts);
        parts
            .find(|part| part.request == request)
            .expect("the request is in flight")
            .is_wanted = false;
        self.close_unwanted();
    }

    /// Closes the responses that have no wanted chunks left.
    fn close_unwanted(&mut self) {
        self.responses
            .retain(|(_, parts)| parts.iter().any(|part| part.is_wanted));
    }
}

#[test]
fn an_urgent_file_waits_for_one_less_urgent_chunk() {
    for (urgency, count) in [
        (Urgency::Reader, 1),
        (Urgency::Reader, 4),
        (requested(9), 6),
    ] {
        // Start the urgent job at different points in a chunk's transfer.
        for blocks in (640..704).step_by(5) {
            let mut connection = Connection::new(1, |_| SIZE_BYTES);
            connection.transfer(1, requested(2), 0..80);
            (0..blocks).for_each(|_| connection.send());
            connection.transfer(2, urgency, 1000..1000 + count);
            let took = connection.finish(2);
            let at_most = Duration::from_millis(250) * (count + 1);
            assert!(
                took <= at_most,
                "{took:?} for {count} chunks as {urgency:?}, after {blocks} pieces"
            );
            connection.finish(1);
            assert!(
                connection
                    .request_counts
                    .values()
                    .all(|requests| *requests <= 2)
            );
        }
    }
}

/// Reads chunks one by one while 80 other chunks are being fetched. Returns the number of reads and
/// the number of repeated requests.
fn read_during_a_fetch(mib_per_s: u32, size_bytes: fn(u32) -> u32) -> (u32, u32) {
    let mut connection = Connection::new(mib_per_s, size_bytes);
    connection.transfer(1, Urgency::Pin, 0..80);
    (0..160).for_each(|_| connection.send());
    let mut reads = 0;
    while !connection.is_finished(1) {
        connection.transfer(
            2 + u64::from(reads),
            Urgency::Reader,
            1000 + reads..1001 + reads,
        );
        connection.finish(2 + u64::from(reads));
        reads += 1;
    }
    (
        reads,
        connection
            .request_counts
            .values()
            .map(|requests| requests - 1)
            .sum(),
    )
}

#[test]
fn fetch_progresses_despite_constant_reads() {
    let (reads, repeated) = read_during_a_fetch(1, |_| SIZE_BYTES);
    assert!(
        reads < 160 && repeated < 8,
        "{reads} reads, {repeated} chunks were requested again"
    );
}

#[test]
fn small_reads_and_fast_connections_abandon_nothing() {
    assert_eq!(read_during_a_fetch(16, |_| SIZE_BYTES).1, 0);
    assert_eq!(
        read_during_a_fetch(1, |number| if number < 1000 {
            SIZE_BYTES
        } else {
            BLOCK_BYTES
        })
        .1,
        0
    );
}

fn urgency() -> impl Strategy<Value = Urgency> {
    prop_oneof![
        Just(Urgency::Reader),
        Just(Urgency::ReadAhead),
        (1..=10_u8).prop_map(requested),
        Just(Urgency::Pin),
    ]
}

proptest! {
    #![proptest_config(property_config(100))]

    #[test]
    fn all_jobs_finish_and_no_chunk_is_abandoned_twice(
        mib_per_s in prop::sample::select(vec![1, 3, 16]),
        files in prop::collection::vec((urgency(), 1..20_u32, 0..200), 1..8),
    ) {
        // All sizes from 64 KiB to 1 MiB.
        let mut connection = Connection::new(mib_per_s, |number| (1 + number % 16) * (64 << 10));
        for (job, (urgency, count, blocks)) in (0_u32..).zip(&files) {
            connection.transfer(job.into(), *urgency, job * 100..job * 100 + count);
            for _ in 0..*blocks {
                if (0..=job).any(|job| !connection.is_finished(job.into())) {
                    connection.send();
                }
            }
        }
        (0..files.len() as u64).for_each(|job| _ = connection.finish(job));
        assert!(connection.request_counts.values().all(|requests| *requests <= 2), "{:?}", connection.request_counts);
    }
}
