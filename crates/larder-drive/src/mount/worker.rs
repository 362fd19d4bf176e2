//! Unpublished changes: the thread that cuts full blocks of streams into chunks, so that writers only copy
//! bytes.

use crate::{Stoppable, Worker};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};

/// The most blocks that wait. A writer that finds the queue full cuts its block itself.
const QUEUE_MAX: usize = 4;

/// The queue of blocks to cut. `None` ends the thread.
pub(super) struct Queue<Job>(SyncSender<Option<Job>>);

impl<Job: Send + 'static> Queue<Job> {
    /// Creates the queue and starts the thread that calls `cut` for each job. If that fails, writers cut
    /// their own blocks.
    pub fn start(cut: fn(Job)) -> (Option<Worker<Self>>, Arc<Self>) {
        let (sender, receiver) = sync_channel(QUEUE_MAX);
        let queue = Arc::new(Queue(sender));
        let run = move |_: &Self| {
            while let Ok(Some(job)) = receiver.recv() {
                cut(job);
            }
        };
        let worker = Worker::spawn("larder-cut", &queue, run);
        if let Err(error) = &worker {
            tracing::warn!(%error, "starting the chunking thread failed; writes are slower");
        }
        (worker.ok(), queue)
    }

    /// Queues a job, or returns it if the queue is full.
    pub fn offer(&self, job: Job) -> Result<(), Job> {
        self.0
            .try_send(Some(job))
            .or_else(|(TrySendError::Full(job) | TrySendError::Disconnected(job))| job.map_or(Ok(()), Err))
    }
}

impl<Job> Stoppable for Queue<Job> {
    fn stop(&self) {
        // Fails only if the thread has ended.
        let _ = self.0.send(None);
    }
}
