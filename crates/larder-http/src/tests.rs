//! Tests of the fair thread pool and the memory budget.

use super::detached::STEPS_BEFORE_PAUSE;
use super::*;
use bytes::Bytes;
use larder_core::{ErrorKind, stop};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Barrier, mpsc};
use std::time::Duration;

type TestResponse = Result<&'static str>;

fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .worker_threads(2)
        .enable_time()
        .build()
        .expect("the runtime starts")
}

/// Starts a job that signals `started` when it starts, and finishes when the returned sender gets a
/// message.
fn spawn_blocked(
    queue: &UserQueue,
    started: &mpsc::Sender<()>,
) -> (Job<&'static str, Error>, mpsc::Sender<()>) {
    let (release, released) = mpsc::channel();
    let started = started.clone();
    let job = queue.spawn(move || {
        let _ = started.send(());
        let _ = released.recv();
        Ok("ended")
    });
    (job, release)
}

#[test]
fn one_user_cannot_take_all_threads() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let pool = FairPool::new(8, MemoryBudget::default());
    let (started, starts) = mpsc::channel();
    let greedy: Vec<_> = (0..20)
        .map(|_| spawn_blocked(&pool.queue("greedy"), &started))
        .collect();
    for _ in 0..2 {
        starts.recv().expect("two of eight threads are free");
    }
    let response: TestResponse = runtime.block_on(pool.queue("modest").call(|| Ok("answered")));
    assert_eq!(response.expect("a thread is free"), "answered");
    assert!(
        starts.try_recv().is_err(),
        "the greedy user got more than a quarter"
    );
    for (_, release) in &greedy {
        let _ = release.send(());
    }
    for (job, _) in greedy {
        assert_eq!(runtime.block_on(job).expect("the job ran"), "ended");
    }
}

#[test]
fn free_threads_go_round_robin_to_waiting_users() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let pool = FairPool::new(1, MemoryBudget::default());
    let (started, starts) = mpsc::channel();
    let (first, release) = spawn_blocked(&pool.queue("a"), &started);
    starts.recv().expect("the job started");
    let (order_sender, order) = mpsc::channel();
    let spawn_for = |user: &'static str| {
        let order_sender = order_sender.clone();
        pool.queue(user).spawn::<_, Error>(move || {
            let _ = order_sender.send(user);
            Ok(())
        })
    };
    let waiting: Vec<_> = ["a", "a", "a", "b", "b", "c"].map(spawn_for).into();
    let _ = release.send(());
    runtime.block_on(async {
        drop(first.await);
        for job in waiting {
            job.await.expect("the job ran");
        }
    });
    assert_eq!(
        order.try_iter().collect::<Vec<_>>(),
        ["a", "b", "c", "a", "b", "a"]
    );
}

#[test]
fn dropping_a_job_stops_it() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let queue = FairPool::new(1, MemoryBudget::default()).queue("a");
    let (started, starts) = mpsc::channel();
    let (stopped, stops) = mpsc::channel();
    let endless = queue.spawn::<(), Error>(move || {
        let _ = started.send(());
        loop {
            if let Err(error) = stop::check() {
                let _ = stopped.send(error.kind());
                return Err(error);
            }
            std::thread::yield_now();
        }
    });
    starts.recv().expect("the job started");
    let (ran_sender, ran) = mpsc::channel();
    let waiting = queue.spawn::<_, Error>(move || {
        let _ = ran_sender.send(());
        Ok(())
    });
    drop(waiting);
    assert!(ran.recv().is_err(), "the waiting job is dropped at once");
    drop(endless);
    assert_eq!(stops.recv(), Ok(ErrorKind::Unavailable));
    runtime
        .block_on(queue.call::<_, Error>(|| Ok(())))
        .expect("the thread is free again");
}

#[test]
fn only_one_abandoned_job_per_user_continues() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let pool = FairPool::new(8, MemoryBudget::default());
    let barrier = Arc::new(Barrier::new(2));
    let (decided, decisions) = mpsc::channel();
    let start = || {
        let barrier = barrier.clone();
        let decided = decided.clone();
        pool.queue("a").spawn::<(), Error>(move || {
            while stop::check().is_ok() {
                std::thread::yield_now();
            }
            let _ = decided.send(stop::finish(stop::check).is_ok());
            barrier.wait();
            Ok(())
        })
    };
    drop([start(), start()]);
    let mut continues: Vec<bool> = decisions.iter().take(2).collect();
    continues.sort_unstable();
    assert_eq!(continues, [false, true]);
}

/// Starts a job for `user` and then drops it, as a disconnecting client does. The job tries to take
/// twice as many steps as it may without pausing. Returns its step counter, and a channel that
/// closes when it finishes.
fn spawn_abandoned(pool: &FairPool, user: &str) -> (Arc<AtomicUsize>, mpsc::Receiver<()>) {
    let steps = Arc::new(AtomicUsize::new(0));
    let step_counter = steps.clone();
    let (started, starts) = mpsc::channel();
    let (finished, ends) = mpsc::channel();
    let job = pool.queue(user).spawn::<(), Error>(move || {
        let _ended = finished;
        let _ = started.send(());
        while stop::check().is_ok() {
            std::thread::yield_now();
        }
        stop::finish(|| {
            for _ in 0..2 * STEPS_BEFORE_PAUSE {
                stop::check()?;
                step_counter.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        })
    });
    starts.recv().expect("the job started");
    drop(job);
    (steps, ends)
}

#[test]
fn abandoned_job_continues_while_its_user_has_another_job() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let pool = FairPool::new(8, MemoryBudget::default());
    let (steps, ends) = spawn_abandoned(&pool, "a");
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    while !pool.queue.lock().has_paused_job("a") {
        assert!(
            std::time::Instant::now() < deadline,
            "the job does not pause"
        );
        std::thread::yield_now();
    }
    assert_eq!(steps.load(Ordering::Relaxed), STEPS_BEFORE_PAUSE);
    let (started, _begins) = mpsc::channel();
    let (_next, _end) = spawn_blocked(&pool.queue("a"), &started);
    assert!(ends.recv().is_err());
    assert_eq!(steps.load(Ordering::Relaxed), 2 * STEPS_BEFORE_PAUSE);
}

#[test]
fn abandoned_job_times_out_if_its_user_does_not_return() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let pool = FairPool {
        max_pause: Duration::ZERO,
        ..FairPool::new(8, MemoryBudget::default())
    };
    let (steps, ends) = spawn_abandoned(&pool, "a");
    assert!(ends.recv().is_err());
    assert_eq!(steps.load(Ordering::Relaxed), STEPS_BEFORE_PAUSE);
}

#[test]
fn paused_job_releases_its_slot_to_other_users() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let pool = FairPool::new(1, MemoryBudget::default());
    let (steps, ends) = spawn_abandoned(&pool, "a");
    runtime
        .block_on(pool.queue("b").call::<_, Error>(|| Ok(())))
        .expect("the slot is free");
    assert_eq!(
        ends.try_recv(),
        Err(mpsc::TryRecvError::Empty),
        "the job is still paused"
    );
    // As many jobs may pause as may run, which is one here.
    let (others, others_end) = spawn_abandoned(&pool, "c");
    assert!(others_end.recv().is_err());
    assert_eq!(others.load(Ordering::Relaxed), STEPS_BEFORE_PAUSE);
    runtime
        .block_on(pool.queue("a").call::<_, Error>(|| Ok(())))
        .expect("the paused job has finished");
    assert!(ends.recv().is_err());
    assert_eq!(steps.load(Ordering::Relaxed), 2 * STEPS_BEFORE_PAUSE);
}

#[test]
fn a_panic_becomes_an_error_and_frees_its_thread() {
    let runtime = runtime();
    let queue = FairPool::new(1, MemoryBudget::default()).queue("a");
    for _ in 0..3 {
        let failed: TestResponse =
            runtime.block_on(queue.call(|| panic!("a panic that this test expects")));
        assert_eq!(
            failed.map_err(|error| error.kind()),
            Err(ErrorKind::Internal)
        );
    }
    let response: TestResponse = runtime.block_on(queue.call(|| Ok("answered")));
    assert_eq!(response.expect("a thread is free"), "answered");
    // The thread releases its slot after sending the result.
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    while !queue.pool.queue.lock().is_idle() {
        assert!(
            std::time::Instant::now() < deadline,
            "a thread was not freed"
        );
        std::thread::yield_now();
    }
}

#[test]
fn per_user_queue_is_bounded() {
    let runtime = runtime();
    let _entered = runtime.enter();
    let queue = FairPool::new(1, MemoryBudget::default()).queue("a");
    let (started, starts) = mpsc::channel();
    let (running, release) = spawn_blocked(&queue, &started);
    starts.recv().expect("the job started");
    let waiting: Vec<_> = (0..MAX_QUEUED_JOBS)
        .map(|_| queue.spawn::<_, Error>(|| Ok(())))
        .collect();
    let rejected: TestResponse = runtime.block_on(queue.call(|| Ok("answered")));
    assert_eq!(
        rejected.map_err(|error| error.kind()),
        Err(ErrorKind::Unavailable)
    );
    drop(waiting);
    let _ = release.send(());
    drop(runtime.block_on(running));
    runtime
        .block_on(queue.call::<_, Error>(|| Ok(())))
        .expect("the queue has room again");
}

#[test]
fn one_user_cannot_take_all_memory() {
    let runtime = runtime();
    let budget = MemoryBudget::new(400);
    let pool = FairPool::new(1, budget.clone());
    let greedy = pool.queue("greedy");
    let modest = pool.queue("modest");
    runtime.block_on(async {
        let first = greedy.reserve(60).await.expect("memory is free again");
        let mut second = std::pin::pin!(greedy.reserve(60));
        let wait = Duration::from_millis(20);
        assert!(
            tokio::time::timeout(wait, second.as_mut()).await.is_err(),
            "over its quarter"
        );
        let others = modest
            .reserve(1000)
            .await
            .expect("another user has a separate share");
        assert_eq!(budget.free_bytes(), 400 - 60 - 100);
        drop(first);
        let second = second.await.expect("the first reservation was dropped");
        drop((second, others));
        assert_eq!(budget.free_bytes(), 400);
    });
}

#[test]
fn a_response_keeps_its_reservation_until_it_is_sent() {
    let runtime = runtime();
    let budget = MemoryBudget::new(400);
    let queue = FairPool::new(1, budget.clone()).queue("a");
    let mut reservation = runtime
        .block_on(queue.reserve(80))
        .expect("memory is free again");
    reservation.shrink(30);
    assert_eq!(budget.free_bytes(), 370);
    let reservation = std::sync::Arc::new(reservation);
    let sent = reservation.attach(bytes::Bytes::from_static(b"answer"));
    drop(reservation);
    let part = sent.slice(2..4);
    drop(sent);
    assert_eq!((&part[..], budget.free_bytes()), (&b"sw"[..], 370));
    drop(part);
    assert_eq!(budget.free_bytes(), 400);
}

#[test]
fn a_job_runs_in_the_span_of_its_request() {
    tracing::subscriber::set_global_default(tracing_subscriber::registry())
        .expect("the only subscriber");
    let span = tracing::debug_span!("request");
    let queue = span.in_scope(|| FairPool::new(1, MemoryBudget::default()).queue("a"));
    let current = runtime().block_on(queue.call::<_, Error>(|| Ok(Span::current().id())));
    assert!(span.id().is_some());
    assert_eq!(current.expect("the job ran"), span.id());
}

/// A sink that waits for a message before writing each batch.
struct GatedSink {
    written: Vec<u8>,
    messages: mpsc::Receiver<()>,
}

impl Sink for GatedSink {
    fn write(&mut self, batch: &[Bytes]) -> Result<()> {
        self.messages.recv().expect("the test is still running");
        batch
            .iter()
            .for_each(|bytes| self.written.extend_from_slice(bytes));
        Ok(())
    }
}

#[test]
fn receives_a_batch_while_writing_the_previous_one() {
    let queue = FairPool::new(1, MemoryBudget::default()).queue("a");
    let (write, messages) = mpsc::channel();
    let mut writer = BodyWriter::new(
        &queue,
        GatedSink {
            written: Vec::new(),
            messages,
        },
    );
    let written = runtime().block_on(async move {
        let timeout = Duration::from_secs(30);
        for bytes in [
            Bytes::from(vec![1; 1 << 20]),
            Bytes::from(vec![2; (1 << 20) - 1]),
        ] {
            let result = tokio::time::timeout(timeout, writer.push(bytes)).await;
            result
                .expect("it does not wait for the job")
                .expect("nothing fails");
        }
        write.send(()).expect("the job waits");
        write.send(()).expect("there is another batch");
        writer
            .push(Bytes::from_static(b"33"))
            .await
            .expect("the first batch is written");
        assert_eq!(writer.received_bytes(), (2 << 20) + 1);
        write.send(()).expect("there is a last batch");
        let arrived = writer.finish().await.expect("nothing fails");
        queue.call(move || arrived.into_sink()).await
    });
    let written = written.expect("nothing fails").written;
    assert_eq!(written.len(), (2 << 20) + 1);
    assert!(written.is_sorted() && written.ends_with(b"33"));
}
