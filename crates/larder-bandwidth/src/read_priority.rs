//! Gives reads priority when the network, rather than a configured limit, is the bottleneck.
//!
//! TCP shares a line evenly among connections. While data for an application is arriving, the other
//! downloads therefore read from their sockets only in short turns, which slows down their senders.
//! Downloads in the reader's own project are exempt, because its planner already orders them.

use larder_core::ProjectNumber;
use larder_policy::Tick;
use larder_system::clock::{instant, tick};
use parking_lot::Mutex;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::Notify;

/// The size of a yielding download's turn.
const TURN_BYTES: usize = 8 << 10;
/// Readers receive this much between two turns.
const READ_BYTES_PER_TURN: u64 = 64 * TURN_BYTES as u64;
/// The longest time for which downloads yield after a reader's last data.
const MAX_LINGER: Duration = Duration::from_millis(500);

/// The queue of the downloads that yield to reads.
#[derive(Default)]
pub struct ReadPriority {
    state: Mutex<State>,
    has_waiters: Notify,
}

#[derive(Default)]
struct State {
    /// The project of the latest read.
    project: Option<ProjectNumber>,
    yield_until: Tick,
    /// All bytes that readers have received. Turns are scheduled on this clock.
    read_bytes: u64,
    /// The waiting downloads with their turns, in order.
    waiters: Vec<(u64, Waker)>,
}

impl ReadPriority {
    /// Records bytes for a reader, whose response has been arriving since `since`.
    ///
    /// Downloads yield for as long again as the response has taken so far. This bridges the gaps in
    /// a long read on a slow line, while short reads on a fast line cost the downloads almost nothing.
    pub fn record_read(&self, project: ProjectNumber, bytes: usize, since: Tick, now: Tick) {
        let mut state = self.state.lock();
        let linger = now.since(since).min(MAX_LINGER);
        state.project = Some(project);
        state.yield_until = state.yield_until.max(now.after(linger));
        state.read_bytes += bytes as u64;

        let due = state
            .waiters
            .partition_point(|(turn, _)| *turn <= state.read_bytes);
        for (_, waker) in state.waiters.drain(..due) {
            waker.wake();
        }
    }

    /// Returns how many bytes a download in `project` may read. `turn` holds the download's place
    /// in the queue, and the caller resets it to `None` after reading.
    pub fn poll_turn(
        &self,
        context: &mut Context<'_>,
        project: ProjectNumber,
        turn: &mut Option<u64>,
        now: Tick,
    ) -> Poll<usize> {
        let mut state = self.state.lock();
        if now >= state.yield_until || state.project == Some(project) {
            return Poll::Ready(usize::MAX);
        }

        if let Some(turn) = *turn {
            let Some((_, waker)) = state.waiters.iter_mut().find(|(other, _)| *other == turn)
            else {
                return Poll::Ready(TURN_BYTES);
            };
            // The queue may have been emptied and refilled, so the place may be another download's.
            if waker.will_wake(context.waker()) {
                return Poll::Pending;
            }
        }

        let last_turn = state
            .waiters
            .last()
            .map_or(state.read_bytes, |(turn, _)| *turn);
        let next_turn = last_turn + READ_BYTES_PER_TURN;
        *turn = Some(next_turn);
        state.waiters.push((next_turn, context.waker().clone()));
        self.has_waiters.notify_one();
        Poll::Pending
    }

    /// Wakes the waiting downloads when the reads end. Never returns.
    pub(crate) async fn run(&self) {
        loop {
            self.has_waiters.notified().await;
            while let Some(until) = self.release_if_idle(tick()) {
                tokio::time::sleep_until(instant(until)).await;
            }
        }
    }

    /// Wakes all downloads if the reads have ended, and otherwise returns when to check again.
    fn release_if_idle(&self, now: Tick) -> Option<Tick> {
        let mut state = self.state.lock();
        if now < state.yield_until {
            return Some(state.yield_until);
        }

        for (_, waker) in state.waiters.drain(..) {
            waker.wake();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_projects_take_short_turns_until_a_read_ends() {
        let [films, photos] = [1, 2].map(ProjectNumber);
        let priority = ReadPriority::default();
        let mut context = Context::from_waker(Waker::noop());
        let mut poll = |project, turn: &mut Option<u64>, now| {
            priority.poll_turn(&mut context, project, turn, Tick(now))
        };
        let [mut first, mut second] = [None; 2];

        priority.record_read(films, 1, Tick(0), Tick(10));
        assert_eq!(poll(films, &mut None, 10), Poll::Ready(usize::MAX));
        assert_eq!(poll(photos, &mut first, 10), Poll::Pending);
        assert_eq!(poll(photos, &mut second, 10), Poll::Pending);

        priority.record_read(films, READ_BYTES_PER_TURN as usize, Tick(0), Tick(15));
        assert_eq!(poll(photos, &mut first, 15), Poll::Ready(TURN_BYTES));
        assert_eq!(poll(photos, &mut second, 15), Poll::Pending);

        assert_eq!(priority.release_if_idle(Tick(20)), Some(Tick(30)));
        assert_eq!(priority.release_if_idle(Tick(30)), None);
        assert_eq!(poll(photos, &mut second, 30), Poll::Ready(usize::MAX));
    }
}
