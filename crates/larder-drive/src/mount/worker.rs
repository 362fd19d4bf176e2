//! The background thread that splits full stream blocks into chunks, so that writers only have to
//! copy bytes.

use crate::{Stoppable, Worker};
use larder_store::workers;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};

/// Maximum number of queued blocks. If the queue is full, the writer chunks its block itself.
const QUEUE_CAPACITY: usize = 4;

/// The queue of blocks to chunk. Sending `None` stops the thread.
pub(super) struct Queue<Job>(SyncSender<Option<Job>>);

impl<Job: Send + 'static> Queue<Job> {
    /// Creates the queue and starts a thread that calls `process` for each job. If the thread
    /// cannot be started, writers chunk their own blocks.
    pub fn start(process: fn(Job)) -> (Option<Worker<Self>>, Arc<Self>) {
        let (sender, receiver) = sync_channel(QUEUE_CAPACITY);
        let queue = Arc::new(Queue(sender));
        let run = move |_: &Self| {
            // The worker counts as idle until `recv` returns, even if a block is already queued.
            // That is harmless, because closing a file waits for its blocks.
            while let Ok(Some(job)) = workers::idle(|| receiver.recv()) {
                process(job);
            }
        };
        let worker = Worker::spawn("larder-cut", &queue, run);
        if let Err(error) = &worker {
            tracing::warn!(%error, "failed to start the chunking thread; writes will be slower");
        }
        (worker.ok(), queue)
    }

    /// Queues a job, or returns it if the queue is full.
    pub fn try_push(&self, job: Job) -> Result<(), Job> {
        match self.0.try_send(Some(job)) {
            Err(TrySendError::Full(Some(job)) | TrySendError::Disconnected(Some(job))) => Err(job),
            _ => Ok(()),
        }
    }
}

impl<Job> Stoppable for Queue<Job> {
    fn stop(&self) {
        // Fails only if the thread has already exited.
        let _ = self.0.send(None);
    }
}
