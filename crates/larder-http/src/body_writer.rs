//! Streams a request body into a blocking sink.
//!
//! Incoming bytes are collected into batches. A job on a blocking thread writes each batch while
//! the next one is being received, so at most two batches are in memory and a slow client never
//! ties up a thread.

use crate::{Job, UserQueue};
use bytes::Bytes;
use larder_core::{Error, Result};

/// The memory needed to stream one body: the batch being received, the batch being written, and
/// whatever the sink buffers, such as an incomplete chunk.
pub const BODY_WRITER_BYTES: usize = 3 * BATCH_BYTES;
/// The size at which a batch is handed to a job, in bytes.
const BATCH_BYTES: usize = 1 << 20;
/// The number of fragments (pieces of the body as they arrive from the connection) at which a batch
/// is handed over regardless of its size, because a client could send one byte at a time.
const MAX_FRAGMENTS: usize = 4096;
/// Fragments shorter than this are copied, so that they do not keep their whole receive buffer
/// alive.
const COPY_THRESHOLD_BYTES: usize = 4096;

/// A destination for a body.
pub trait Sink: Send + 'static {
    /// Writes the next bytes. Blocks. After an error, the sink is dropped.
    fn write(&mut self, batch: &[Bytes]) -> Result<()>;
}

/// Receives a request body and writes it to a [`Sink`] in batches.
pub struct BodyWriter<S> {
    queue: UserQueue,
    batch: Vec<Bytes>,
    batch_bytes: usize,
    received_bytes: u64,
    sink: SinkState<S>,
}

/// Where the sink currently is. The sink is boxed because it moves to a thread and back for each
/// batch.
enum SinkState<S> {
    Idle(Box<S>),
    InJob(Job<Box<S>, Error>),
    /// The sink was dropped after an error.
    Failed,
}

/// A fully received body whose last batch has yet to be written.
pub struct ReceivedBody<S> {
    sink: Box<S>,
    /// The last batch. Writing it is left to the caller's job, so that a short body needs only one
    /// job.
    last_batch: Vec<Bytes>,
}

impl<S: Sink> BodyWriter<S> {
    /// Creates a writer for `sink` that runs its jobs on `queue`.
    pub fn new(queue: &UserQueue, sink: S) -> Self {
        let sink = SinkState::Idle(Box::new(sink));
        Self {
            queue: queue.clone(),
            batch: Vec::new(),
            batch_bytes: 0,
            received_bytes: 0,
            sink,
        }
    }

    /// Returns the number of bytes received so far.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// Appends bytes to the current batch. If that fills the batch, waits until the previous batch
    /// has been written.
    ///
    /// # Errors
    /// Errors from [`Sink::write`] for earlier bytes; `Denied` if the user or the device has lost
    /// access; errors from [`UserQueue::call`].
    pub async fn push(&mut self, bytes: Bytes) -> Result<()> {
        self.received_bytes += bytes.len() as u64;
        self.batch_bytes += bytes.len();
        // Copy short fragments, which would otherwise keep their whole receive buffer alive.
        self.batch.push(if bytes.len() < COPY_THRESHOLD_BYTES {
            Bytes::copy_from_slice(&bytes)
        } else {
            bytes
        });
        if self.batch_bytes < BATCH_BYTES && self.batch.len() < MAX_FRAGMENTS {
            return Ok(());
        }

        let mut sink = self.take_sink().await?;
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let account_check = self.queue.account_check.clone();
        self.sink = SinkState::InJob(self.queue.spawn(move || {
            account_check.check()?;
            sink.write(&batch)?;
            Ok(sink)
        }));
        Ok(())
    }

    /// Marks the end of the body and waits for the write in progress, if any.
    ///
    /// # Errors
    /// Same as [`BodyWriter::push`].
    pub async fn finish(mut self) -> Result<ReceivedBody<S>> {
        let sink = self.take_sink().await?;
        Ok(ReceivedBody {
            sink,
            last_batch: self.batch,
        })
    }

    /// Takes the sink, waiting for its job if necessary. The state is `Failed` until the caller
    /// puts the sink back.
    async fn take_sink(&mut self) -> Result<Box<S>> {
        match std::mem::replace(&mut self.sink, SinkState::Failed) {
            SinkState::Idle(sink) => Ok(sink),
            SinkState::InJob(job) => job.await,
            SinkState::Failed => Err(Error::internal("the body was lost after an error")),
        }
    }
}

impl<S: Sink> ReceivedBody<S> {
    /// Writes the last batch, and returns the sink. Blocks.
    ///
    /// # Errors
    /// Errors of [`Sink::write`].
    pub fn into_sink(mut self) -> Result<S> {
        self.sink.write(&self.last_batch)?;
        Ok(*self.sink)
    }
}
