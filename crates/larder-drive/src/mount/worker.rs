//! The background task that splits full stream blocks into chunks, so that writers only have to
//! copy bytes.

use crate::{Stoppable, Worker};
use larder_store::workers::{Pool, Task};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

/// Maximum number of queued blocks. If the queue is full, the writer chunks its block itself.
const QUEUE_CAPACITY: usize = 4;

static POOL: Pool = Pool::new("larder-cut", 8, 64);

/// The queue of blocks to chunk.
pub(super) struct Queue<Job> {
    /// `None` once the task has stopped.
    jobs: Mutex<Option<VecDeque<Job>>>,
    process: fn(Job),
    task: Task,
}

impl<Job: Send + 'static> Queue<Job> {
    /// Creates the queue and starts a task that calls `process` for each job. If the task cannot be
    /// started, writers chunk their own blocks.
    pub fn start(process: fn(Job)) -> (Option<Worker<Self>>, Arc<Self>) {
        let queue = Arc::new(Self {
            jobs: Mutex::new(Some(VecDeque::new())),
            process,
            task: Task::new(&POOL),
        });
        let worker = Worker::attach(queue.task, &queue, Self::process_next);
        if let Err(error) = &worker {
            tracing::warn!(%error, "failed to start the chunking thread; writes will be slower");
            queue.stop();
        }
        (worker.ok(), queue)
    }

    /// Queues a job, or returns it if the queue is full.
    pub fn try_push(&self, job: Job) -> Result<(), Job> {
        match &mut *self.jobs.lock() {
            Some(jobs) if jobs.len() < QUEUE_CAPACITY => jobs.push_back(job),
            _ => return Err(job),
        }
        self.task.wake();
        Ok(())
    }

    fn process_next(&self) -> Option<Instant> {
        let job = self.jobs.lock().as_mut()?.pop_front()?;
        (self.process)(job);
        Some(Instant::now())
    }
}

impl<Job> Stoppable for Queue<Job> {
    fn stop(&self) {
        // The files of the queued blocks may be waiting for them.
        let jobs = self.jobs.lock().take();
        for job in jobs.unwrap_or_default() {
            (self.process)(job);
        }
    }
}
