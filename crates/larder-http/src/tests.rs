//! Tests of the gate and of the memory budget.

use super::finish_turn::STEPS_ALONE;
use super::*;
use bytes::Bytes;
use larder_core::{ErrorKind, stop};
use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Barrier, mpsc};
use std::time::Duration;

type Answer = Result<&'static str>;

fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(2).enable_time().build().expect("the runtime starts")
}

/// Starts a job that reports its start on `begun` and ends on a message to the returned sender.
fn held(lane: &Lane, begun: &mpsc::Sender<()>) -> (Job<&'static str, Error>, mpsc::Sender<()>) {
    let (end, ended) = mpsc::channel();
    let begun = begun.clone();
    let job = lane.spawn(move || {
        let _ = begun.send(());
        let _ = ended.recv();
        Ok("ended")
    });
    (job, end)
}

#[test]
fn one_user_cannot_take_all_threads() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let gate = Gate::new(8, MemoryBudget::default());
    let (begun, begins) = mpsc::channel();
    let greedy: Vec<_> = (0..20).map(|_| held(&gate.lane("greedy"), &begun)).collect();
    for _ in 0..2 {
        begins.recv().expect("two of eight threads are free");
    }
    let answer: Answer = runtime.block_on(gate.lane("modest").call(|| Ok("answered")));
    assert_eq!(answer.expect("a thread is free"), "answered");
    assert!(begins.try_recv().is_err(), "the greedy user got more than a quarter");
    for (_, end) in &greedy {
        let _ = end.send(());
    }
    for (job, _) in greedy {
        assert_eq!(runtime.block_on(job).expect("the job ran"), "ended");
    }
}

#[test]
fn free_threads_go_round_robin_to_waiting_users() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let gate = Gate::new(1, MemoryBudget::default());
    let (begun, begins) = mpsc::channel();
    let (first, end) = held(&gate.lane("a"), &begun);
    begins.recv().expect("the job started");
    let (said, order) = mpsc::channel();
    let say = |user: &'static str| {
        let said = said.clone();
        gate.lane(user).spawn::<_, Error>(move || {
            let _ = said.send(user);
            Ok(())
        })
    };
    let waiting: Vec<_> = ["a", "a", "a", "b", "b", "c"].map(say).into();
    let _ = end.send(());
    runtime.block_on(async {
        drop(first.await);
        for job in waiting {
            job.await.expect("the job ran");
        }
    });
    assert_eq!(order.try_iter().collect::<Vec<_>>(), ["a", "b", "c", "a", "b", "a"]);
}

#[test]
fn dropping_a_job_stops_it() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let lane = Gate::new(1, MemoryBudget::default()).lane("a");
    let (begun, begins) = mpsc::channel();
    let (stopped, stops) = mpsc::channel();
    let endless = lane.spawn::<(), Error>(move || {
        let _ = begun.send(());
        loop {
            if let Err(error) = stop::check() {
                let _ = stopped.send(error.kind());
                return Err(error);
            }
            std::thread::yield_now();
        }
    });
    begins.recv().expect("the job started");
    let (never, ran) = mpsc::channel();
    let waiting = lane.spawn::<_, Error>(move || {
        let _ = never.send(());
        Ok(())
    });
    drop(waiting);
    assert!(ran.recv().is_err(), "the waiting job is dropped at once");
    drop(endless);
    assert_eq!(stops.recv(), Ok(ErrorKind::Unavailable));
    runtime.block_on(lane.call::<_, Error>(|| Ok(()))).expect("the thread is free again");
}

#[test]
fn one_abandoned_job_of_a_user_is_finished() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let gate = Gate::new(8, MemoryBudget::default());
    let both = Arc::new(Barrier::new(2));
    let (decided, decisions) = mpsc::channel();
    let start = || {
        let both = both.clone();
        let decided = decided.clone();
        gate.lane("a").spawn::<(), Error>(move || {
            while stop::check().is_ok() {
                std::thread::yield_now();
            }
            let _ = decided.send(stop::finish(stop::check).is_ok());
            both.wait();
            Ok(())
        })
    };
    drop([start(), start()]);
    let mut goes_on: Vec<bool> = decisions.iter().take(2).collect();
    goes_on.sort_unstable();
    assert_eq!(goes_on, [false, true]);
}

/// Starts a job of `user`, and leaves. The job then tries to take twice as many steps as it may without a
/// pause. Returns the number that it has taken, and a channel that closes when it ends.
fn abandoned(gate: &Gate, user: &str) -> (Arc<AtomicUsize>, mpsc::Receiver<()>) {
    let steps = Arc::new(AtomicUsize::new(0));
    let taken = steps.clone();
    let (begun, begins) = mpsc::channel();
    let (ended, ends) = mpsc::channel();
    let job = gate.lane(user).spawn::<(), Error>(move || {
        let _ended = ended;
        let _ = begun.send(());
        while stop::check().is_ok() {
            std::thread::yield_now();
        }
        stop::finish(|| {
            for _ in 0..2 * STEPS_ALONE {
                stop::check()?;
                taken.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        })
    });
    begins.recv().expect("the job started");
    drop(job);
    (steps, ends)
}

#[test]
fn an_abandoned_job_goes_on_while_its_user_has_another() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let gate = Gate::new(8, MemoryBudget::default());
    let (steps, ends) = abandoned(&gate, "a");
    let late = std::time::Instant::now() + Duration::from_secs(30);
    while !gate.queue.lock().has_paused_job("a") {
        assert!(std::time::Instant::now() < late, "the job does not pause");
        std::thread::yield_now();
    }
    assert_eq!(steps.load(Ordering::Relaxed), STEPS_ALONE);
    let (begun, _begins) = mpsc::channel();
    let (_next, _end) = held(&gate.lane("a"), &begun);
    assert!(ends.recv().is_err());
    assert_eq!(steps.load(Ordering::Relaxed), 2 * STEPS_ALONE);
}

#[test]
fn an_abandoned_job_ends_if_its_user_stays_away() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let gate = Gate { pause_max: Duration::ZERO, ..Gate::new(8, MemoryBudget::default()) };
    let (steps, ends) = abandoned(&gate, "a");
    assert!(ends.recv().is_err());
    assert_eq!(steps.load(Ordering::Relaxed), STEPS_ALONE);
}

#[test]
fn a_paused_job_leaves_its_place_to_other_users() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let gate = Gate::new(1, MemoryBudget::default());
    let (steps, ends) = abandoned(&gate, "a");
    runtime.block_on(gate.lane("b").call::<_, Error>(|| Ok(()))).expect("the place is free");
    assert_eq!(ends.try_recv(), Err(mpsc::TryRecvError::Empty), "the job still pauses");
    // As many jobs may pause as may run, which is one here.
    let (others, others_end) = abandoned(&gate, "c");
    assert!(others_end.recv().is_err());
    assert_eq!(others.load(Ordering::Relaxed), STEPS_ALONE);
    runtime.block_on(gate.lane("a").call::<_, Error>(|| Ok(()))).expect("the paused job has ended");
    assert!(ends.recv().is_err());
    assert_eq!(steps.load(Ordering::Relaxed), 2 * STEPS_ALONE);
}

#[test]
fn a_panic_becomes_an_error_and_frees_its_thread() {
    let runtime = runtime();
    let lane = Gate::new(1, MemoryBudget::default()).lane("a");
    for _ in 0..3 {
        let failed: Answer = runtime.block_on(lane.call(|| panic!("a panic that this test expects")));
        assert_eq!(failed.map_err(|error| error.kind()), Err(ErrorKind::Internal));
    }
    let answer: Answer = runtime.block_on(lane.call(|| Ok("answered")));
    assert_eq!(answer.expect("a thread is free"), "answered");
    // The thread gives its place back after the answer.
    let late = std::time::Instant::now() + Duration::from_secs(30);
    while !lane.gate.queue.lock().is_idle() {
        assert!(std::time::Instant::now() < late, "a thread was not freed");
        std::thread::yield_now();
    }
}

#[test]
fn the_queue_of_a_user_is_bounded() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let lane = Gate::new(1, MemoryBudget::default()).lane("a");
    let (begun, begins) = mpsc::channel();
    let (running, end) = held(&lane, &begun);
    begins.recv().expect("the job started");
    let waiting: Vec<_> = (0..WAITING_MAX).map(|_| lane.spawn::<_, Error>(|| Ok(()))).collect();
    let refused: Answer = runtime.block_on(lane.call(|| Ok("answered")));
    assert_eq!(refused.map_err(|error| error.kind()), Err(ErrorKind::Unavailable));
    drop(waiting);
    let _ = end.send(());
    drop(runtime.block_on(running));
    runtime.block_on(lane.call::<_, Error>(|| Ok(()))).expect("the queue has room again");
}

#[test]
fn one_user_cannot_take_all_memory() {
    let runtime = runtime();
    let budget = MemoryBudget::new(400);
    let gate = Gate::new(1, budget.clone());
    let greedy = gate.lane("greedy");
    let modest = gate.lane("modest");
    runtime.block_on(async {
        let first = greedy.room(60).await.expect("memory is free again");
        let mut second = std::pin::pin!(greedy.room(60));
        let wait = Duration::from_millis(20);
        assert!(tokio::time::timeout(wait, second.as_mut()).await.is_err(), "over its quarter");
        let others = modest.room(1000).await.expect("another user has a share of its own");
        assert_eq!(budget.free_bytes(), 400 - 60 - 100);
        drop(first);
        let second = second.await.expect("the first reservation was dropped");
        drop((second, others));
        assert_eq!(budget.free_bytes(), 400);
        let users: HashSet<_> = budget.users().into_iter().collect();
        assert!(users.is_empty(), "{users:?} are still tracked");
    });
}

#[test]
fn a_response_keeps_its_reservation_until_it_is_sent() {
    let runtime = runtime();
    let budget = MemoryBudget::new(400);
    let lane = Gate::new(1, budget.clone()).lane("a");
    let mut room = runtime.block_on(lane.room(80)).expect("memory is free again");
    room.shrink(30);
    assert_eq!(budget.free_bytes(), 370);
    let room = std::sync::Arc::new(room);
    let sent = room.hold(bytes::Bytes::from_static(b"answer"));
    drop(room);
    let part = sent.slice(2..4);
    drop(sent);
    assert_eq!((&part[..], budget.free_bytes()), (&b"sw"[..], 370));
    drop(part);
    assert_eq!(budget.free_bytes(), 400);
}

#[test]
fn a_job_runs_in_the_span_of_its_request() {
    tracing::subscriber::set_global_default(tracing_subscriber::registry()).expect("the only subscriber");
    let span = tracing::debug_span!("request");
    let lane = span.in_scope(|| Gate::new(1, MemoryBudget::default()).lane("a"));
    let current = runtime().block_on(lane.call::<_, Error>(|| Ok(Span::current().id())));
    assert!(span.id().is_some());
    assert_eq!(current.expect("the job ran"), span.id());
}

/// Writes a batch for each message.
struct HeldSink {
    written: Vec<u8>,
    messages: mpsc::Receiver<()>,
}

impl Sink for HeldSink {
    fn write(&mut self, batch: &[Bytes]) -> Result<()> {
        self.messages.recv().expect("the test goes on");
        batch.iter().for_each(|bytes| self.written.extend_from_slice(bytes));
        Ok(())
    }
}

#[test]
fn a_batch_arrives_while_the_one_before_is_written() {
    let lane = Gate::new(1, MemoryBudget::default()).lane("a");
    let (write, messages) = mpsc::channel();
    let mut intake = Intake::new(&lane, HeldSink { written: Vec::new(), messages });
    let written = runtime().block_on(async move {
        let patience = Duration::from_secs(30);
        for bytes in [Bytes::from(vec![1; 1 << 20]), Bytes::from(vec![2; (1 << 20) - 1])] {
            let taken = tokio::time::timeout(patience, intake.take(bytes)).await;
            taken.expect("it does not wait for the job").expect("nothing fails");
        }
        write.send(()).expect("the job waits");
        write.send(()).expect("there is another batch");
        intake.take(Bytes::from_static(b"33")).await.expect("the first batch is written");
        assert_eq!(intake.received_bytes(), (2 << 20) + 1);
        write.send(()).expect("there is a last batch");
        let arrived = intake.end().await.expect("nothing fails");
        lane.call(move || arrived.written()).await
    });
    let written = written.expect("nothing fails").written;
    assert_eq!(written.len(), (2 << 20) + 1);
    assert!(written.is_sorted() && written.ends_with(b"33"));
}
