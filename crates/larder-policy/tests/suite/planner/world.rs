//! A planner with a simulated clock, for tests.

use larder_core::{ChunkId, NodeId};
use larder_policy::plan::{
    ChunkRequest, JobId, JobOutcome, Planner, PlannerAction, PlannerEvent, PlannerSettings,
    Priority, RequestFailure, RequestId, TransferRequest, Urgency,
};
use larder_policy::{Amount, Tick};
use std::time::Duration;

pub const SIZE_BYTES: u32 = 256 << 10;

/// Returns the id of the chunk with this number.
pub fn chunk(number: u32) -> ChunkId {
    let mut id = [7; 32];
    id[..4].copy_from_slice(&number.to_be_bytes());
    ChunkId(id)
}

/// Returns the number of a chunk.
pub fn number(id: ChunkId) -> u32 {
    u32::from_be_bytes(id.0[..4].try_into().expect("the slice has four bytes"))
}

pub fn requested(priority: u8) -> Urgency {
    Urgency::Requested(Priority::new(priority).expect("the priority is valid"))
}

pub fn transfer(
    job: u64,
    urgency: Urgency,
    chunks: impl IntoIterator<Item = u32>,
) -> TransferRequest {
    TransferRequest {
        job: JobId(job),
        urgency,
        file: NodeId(1),
        may_share_call: false,
        chunks: chunks
            .into_iter()
            .map(|number| (chunk(number), SIZE_BYTES))
            .collect(),
        already_local: Amount::default(),
        deadline: None,
        ttl: None,
    }
}

pub struct World {
    pub planner: Planner,
    pub now: Tick,
}

impl World {
    pub fn new() -> Self {
        Self::with_settings(PlannerSettings::default())
    }

    pub fn with_settings(settings: PlannerSettings) -> Self {
        Self {
            planner: Planner::new(settings),
            now: Tick(1_000_000_000),
        }
    }

    pub fn handle(&mut self, event: PlannerEvent) {
        self.planner
            .handle(self.now, event)
            .expect("the event is accepted");
    }

    pub fn transfer(&mut self, job: u64, urgency: Urgency, chunks: impl IntoIterator<Item = u32>) {
        self.handle(PlannerEvent::TransferRequest(transfer(
            job, urgency, chunks,
        )));
    }

    pub fn pass(&mut self, time: Duration) {
        self.now = self.now.after(time);
    }

    /// Returns all actions that are due now.
    pub fn actions(&mut self) -> Vec<PlannerAction> {
        let actions: Vec<PlannerAction> =
            std::iter::from_fn(|| self.planner.poll(self.now)).collect();
        assert!(
            self.planner.wake_at().is_none_or(|at| at > self.now),
            "a busy loop at {:?}",
            self.now
        );
        actions
    }

    /// Returns the requests that start now. Panics if there is any other action.
    pub fn started(&mut self) -> Vec<ChunkRequest> {
        let only_starts = |action| match action {
            PlannerAction::Start(request) => request,
            other => panic!("{other:?}"),
        };
        self.actions().into_iter().map(only_starts).collect()
    }

    /// Returns the numbers of the chunks that start now.
    pub fn started_chunks(&mut self) -> Vec<u32> {
        self.started()
            .iter()
            .map(|request| number(request.chunk))
            .collect()
    }

    /// Returns the jobs that finish now, with their outcomes.
    pub fn finished_jobs(&mut self) -> Vec<(u64, JobOutcome)> {
        let finished_jobs = |action| match action {
            PlannerAction::Finished(job, outcome) => Some((job.0, outcome)),
            _ => None,
        };
        self.actions()
            .into_iter()
            .filter_map(finished_jobs)
            .collect()
    }

    pub fn fail(&mut self, request: RequestId, failure: RequestFailure, jitter: u32) {
        self.handle(PlannerEvent::Failed(request, failure, jitter));
    }

    /// Completes all requests one by one. Returns their chunk numbers in the order the requests
    /// started.
    pub fn run_to_completion(&mut self) -> Vec<u32> {
        let mut order = Vec::new();
        let mut in_flight = std::collections::VecDeque::new();
        loop {
            for action in self.actions() {
                if let PlannerAction::Start(request) = action {
                    order.push(number(request.chunk));
                    in_flight.push_back(request.id);
                }
            }
            let Some(request) = in_flight.pop_front() else {
                return order;
            };
            self.pass(Duration::from_millis(1));
            self.handle(PlannerEvent::Arrived(request));
        }
    }
}
