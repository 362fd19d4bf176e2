//! How long an urgent chunk waits for less urgent ones, over a simulated connection.

use super::world::{SIZE_BYTES, World, chunk, number, requested, transfer};
use larder_core::NodeId;
use larder_policy::plan::{
    ChunkRequest, JobId, PlannerAction, PlannerEvent, PlannerSettings, RequestId, TransferRequest, Urgency,
};
use larder_testkit::property_config;
use proptest::prelude::*;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

/// What a response sends before it is the turn of the next one.
const PIECE_BYTES: u32 = 16 << 10;
const PIECES_PER_MIB: u32 = (1 << 20) / PIECE_BYTES;

/// A connection that the responses of all calls share evenly.
struct Connection {
    world: World,
    piece_time: Duration,
    size_bytes: fn(u32) -> u32,
    /// The responses that are being sent, each with the first request of its call.
    responses: VecDeque<(RequestId, VecDeque<Part>)>,
    /// How often each chunk was requested.
    requests: BTreeMap<u32, u32>,
}

/// A chunk of a response.
struct Part {
    request: RequestId,
    number: u32,
    left_bytes: u32,
    is_wanted: bool,
}

impl Connection {
    fn new(mib_per_s: u32, size_bytes: fn(u32) -> u32) -> Self {
        let reader_wait = Duration::from_secs(1_000_000);
        Self {
            world: World::with(PlannerSettings { batch: 32, reader_wait, ..PlannerSettings::default() }),
            piece_time: Duration::from_secs(1) / (mib_per_s * PIECES_PER_MIB),
            size_bytes,
            responses: VecDeque::new(),
            requests: BTreeMap::new(),
        }
    }

    /// Requests chunks of a file that has the number of the job.
    fn transfer(&mut self, job: u64, urgency: Urgency, numbers: Range<u32>) {
        let chunks = numbers.map(|number| (chunk(number), (self.size_bytes)(number))).collect();
        let request = TransferRequest { of: NodeId(job), chunks, ..transfer(job, urgency, []) };
        self.world.handle(PlannerEvent::TransferRequest(request));
    }

    fn has_ended(&self, job: u64) -> bool {
        self.world.planner.progress(JobId(job), self.world.now).is_none()
    }

    /// Sends until the job has ended. Returns the time that it took.
    fn finish(&mut self, job: u64) -> Duration {
        let begun = self.world.now;
        while !self.has_ended(job) {
            self.send();
        }
        self.world.now.since(begun)
    }

    /// Carries out the planner's actions, and sends the next piece.
    fn send(&mut self) {
        for action in self.world.actions() {
            match action {
                PlannerAction::Start(request) => self.start(request),
                PlannerAction::Abandon(request) => self.abandon(request),
                PlannerAction::Reprioritize(..) | PlannerAction::Ended(..) => {}
            }
        }
        let (with, mut parts) = self.responses.pop_front().expect("there is work, but nothing is requested");
        self.world.pass(self.piece_time);
        parts[0].left_bytes = parts[0].left_bytes.saturating_sub(PIECE_BYTES);
        if parts[0].left_bytes == 0
            && let Some(Part { request, number, is_wanted, .. }) = parts.pop_front()
        {
            self.world.handle(if is_wanted {
                PlannerEvent::Arrived(request)
            } else {
                PlannerEvent::Stored(chunk(number))
            });
        }
        self.responses.push_back((with, parts));
        self.close_unwanted();
    }

    fn start(&mut self, request: ChunkRequest) {
        let number = number(request.chunk);
        *self.requests.entry(number).or_default() += 1;
        let left_bytes = (self.size_bytes)(number);
        let part = Part { request: request.id, number, left_bytes, is_wanted: true };
        match self.responses.iter_mut().find(|(with, _)| *with == request.with) {
            Some((_, parts)) => parts.push_back(part),
            None => self.responses.push_back((request.with, VecDeque::from([part]))),
        }
    }

    fn abandon(&mut self, request: RequestId) {
        let mut parts = self.responses.iter_mut().flat_map(|(_, parts)| parts);
        parts.find(|part| part.request == request).expect("the request is in flight").is_wanted = false;
        self.close_unwanted();
    }

    /// Ends the responses without a wanted chunk.
    fn close_unwanted(&mut self) {
        self.responses.retain(|(_, parts)| parts.iter().any(|part| part.is_wanted));
    }
}

#[test]
fn an_urgent_file_waits_for_one_less_urgent_chunk() {
    for (urgency, count) in [(Urgency::Reader, 1), (Urgency::Reader, 4), (requested(9), 6)] {
        // At different moments of a chunk.
        for pieces in (640..704).step_by(5) {
            let mut connection = Connection::new(1, |_| SIZE_BYTES);
            connection.transfer(1, requested(2), 0..80);
            (0..pieces).for_each(|_| connection.send());
            connection.transfer(2, urgency, 1000..1000 + count);
            let took = connection.finish(2);
            let at_most = Duration::from_millis(250) * (count + 1);
            assert!(took <= at_most, "{took:?} for {count} chunks as {urgency:?}, after {pieces} pieces");
            connection.finish(1);
            assert!(connection.requests.values().all(|requests| *requests <= 2));
        }
    }
}

/// Reads chunks one after the other while 80 chunks are fetched. Returns how many were read, and how often a
/// chunk was requested again.
fn read_beside_a_fetch(mib_per_s: u32, size_bytes: fn(u32) -> u32) -> (u32, u32) {
    let mut connection = Connection::new(mib_per_s, size_bytes);
    connection.transfer(1, Urgency::Pin, 0..80);
    (0..160).for_each(|_| connection.send());
    let mut reads = 0;
    while !connection.has_ended(1) {
        connection.transfer(2 + u64::from(reads), Urgency::Reader, 1000 + reads..1001 + reads);
        connection.finish(2 + u64::from(reads));
        reads += 1;
    }
    (reads, connection.requests.values().map(|requests| requests - 1).sum())
}

#[test]
fn a_fetch_goes_on_beside_constant_reads() {
    let (reads, repeated) = read_beside_a_fetch(1, |_| SIZE_BYTES);
    assert!(reads < 160 && repeated < 8, "{reads} reads, {repeated} chunks were requested again");
}

#[test]
fn small_reads_and_fast_connections_abandon_nothing() {
    assert_eq!(read_beside_a_fetch(16, |_| SIZE_BYTES).1, 0);
    assert_eq!(read_beside_a_fetch(1, |number| if number < 1000 { SIZE_BYTES } else { PIECE_BYTES }).1, 0);
}

fn urgency() -> impl Strategy<Value = Urgency> {
    prop_oneof![
        Just(Urgency::Reader),
        Just(Urgency::Readahead),
        (1..=10_u8).prop_map(requested),
        Just(Urgency::Pin),
    ]
}

proptest! {
    #![proptest_config(property_config(100))]

    #[test]
    fn all_work_ends_and_no_chunk_is_abandoned_twice(
        mib_per_s in prop::sample::select(vec![1, 3, 16]),
        files in prop::collection::vec((urgency(), 1..20_u32, 0..200), 1..8),
    ) {
        // All sizes from 64 KiB to 1 MiB.
        let mut connection = Connection::new(mib_per_s, |number| (1 + number % 16) * (64 << 10));
        for (job, (urgency, count, pieces)) in (0_u32..).zip(&files) {
            connection.transfer(job.into(), *urgency, job * 100..job * 100 + count);
            for _ in 0..*pieces {
                if (0..=job).any(|job| !connection.has_ended(job.into())) {
                    connection.send();
                }
            }
        }
        (0..files.len() as u64).for_each(|job| _ = connection.finish(job));
        assert!(connection.requests.values().all(|requests| *requests <= 2), "{:?}", connection.requests);
    }
}
