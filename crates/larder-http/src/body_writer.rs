//! Writes the body of a request while it arrives.
//!
//! The arriving bytes are collected into batches. A job on a blocking thread writes each batch while the next
//! one arrives. So at most two batches are in memory, and a slow client never occupies a thread.

use crate::{Job, Lane};
use bytes::Bytes;
use larder_core::{Error, Result};

/// Memory that such a body needs: one batch that arrives, one that is written, and the bytes that the sink
/// keeps, such as a chunk that is being cut.
pub const INTAKE_BYTES: usize = 3 * BATCH_BYTES;
/// The size at which a batch is handed to a job, in bytes.
const BATCH_BYTES: usize = 1 << 20;
/// The number of fragments at which a batch is handed over even if it is smaller: a client can send single
/// bytes.
const FRAGMENTS_MAX: usize = 4096;
/// Shorter fragments are copied.
const SHORT_BYTES: usize = 4096;

/// A destination for a body.
pub trait Sink: Send + 'static {
    /// Writes the next bytes. Blocks. After an error, the sink is dropped.
    fn write(&mut self, batch: &[Bytes]) -> Result<()>;
}

/// A body that is arriving.
pub struct Intake<S> {
    lane: Lane,
    batch: Vec<Bytes>,
    batch_bytes: usize,
    received_bytes: u64,
    sink: SinkState<S>,
}

/// The sink, or the job that has it. The sink is boxed, because it moves to a thread and back for each batch.
enum SinkState<S> {
    Here(Box<S>),
    InJob(Job<Box<S>, Error>),
    /// After an error.
    Lost,
}

/// A body that has arrived.
pub struct ReceivedBody<S> {
    sink: Box<S>,
    /// The last batch, which is not written yet, so that a short body needs only one job.
    rest: Vec<Bytes>,
}

impl<S: Sink> Intake<S> {
    /// Begins to fill `sink`, with jobs of `lane`.
    pub fn new(lane: &Lane, sink: S) -> Self {
        let sink = SinkState::Here(Box::new(sink));
        Self { lane: lane.clone(), batch: Vec::new(), batch_bytes: 0, received_bytes: 0, sink }
    }

    /// Returns how much has arrived.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// Adds the next bytes. Waits if the batch before the present one is not written yet.
    ///
    /// # Errors
    /// Errors of [`Sink::write`] for earlier bytes; `Denied` if the user or the device has lost access;
    /// errors of [`Lane::call`].
    pub async fn take(&mut self, bytes: Bytes) -> Result<()> {
        self.received_bytes += bytes.len() as u64;
        self.batch_bytes += bytes.len();
        // A short fragment would keep the whole buffer in which it was received.
        self.batch.push(if bytes.len() < SHORT_BYTES { Bytes::copy_from_slice(&bytes) } else { bytes });
        if self.batch_bytes < BATCH_BYTES && self.batch.len() < FRAGMENTS_MAX {
            return Ok(());
        }
        let mut sink = self.sink().await?;
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let account_check = self.lane.account_check.clone();
        self.sink = SinkState::InJob(self.lane.spawn(move || {
            account_check.check()?;
            sink.write(&batch)?;
            Ok(sink)
        }));
        Ok(())
    }

    /// Waits for the last job.
    ///
    /// # Errors
    /// Same as [`Intake::take`].
    pub async fn end(mut self) -> Result<ReceivedBody<S>> {
        let sink = self.sink().await?;
        Ok(ReceivedBody { sink, rest: self.batch })
    }

    async fn sink(&mut self) -> Result<Box<S>> {
        match std::mem::replace(&mut self.sink, SinkState::Lost) {
            SinkState::Here(sink) => Ok(sink),
            SinkState::InJob(job) => job.await,
            SinkState::Lost => Err(Error::internal("the body was lost after an error")),
        }
    }
}

impl<S: Sink> ReceivedBody<S> {
    /// Writes the last batch, and returns the sink. Blocks.
    ///
    /// # Errors
    /// Errors of [`Sink::write`].
    pub fn written(mut self) -> Result<S> {
        self.sink.write(&self.rest)?;
        Ok(*self.sink)
    }
}
