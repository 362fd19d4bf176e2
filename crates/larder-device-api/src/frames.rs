//! Streams many chunks in the requested order.
//!
//! | bytes | field |
//! |---|---|
//! | 4 | length of the chunk, little endian; 0xFFFFFFFF if the chunk is not available |
//! | length | the chunk's plain bytes |
//!
//! Chunks in the kernel's page cache are read when the socket asks for them. All others are read in batches
//! by a job on a blocking thread, one batch ahead of the socket. A request therefore holds at most two
//! batches, and a slow receiver never occupies a thread. Nor does a slow holder of the chunks: the response
//! first waits for it, and then reads the chunks from memory.

use bytes::Bytes;
use futures_util::stream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use larder_api::Body;
use larder_core::{ChunkId, Error, ErrorKind, NodeId, Result};
use larder_drive::{Drive, SnapshotPin};
use larder_gate::{Job, Lane};
use larder_protocol::ABSENT_CHUNK;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The frame of an unavailable chunk.
const ABSENT: Bytes = Bytes::from_static(&ABSENT_CHUNK.to_le_bytes());
/// The size at which a batch ends, in bytes. The last chunk may exceed it.
const BATCH_BYTES: usize = 1 << 20;
/// Bytes between two checks that the device still exists.
const STANDING_CHECK_BYTES: usize = 4 << 20;
/// Chunks to prefetch from the disk ahead of the socket: about 8 MiB.
const AHEAD: usize = 32;

/// Chunks in one batch if devices may have to send them first.
const FETCHED: usize = 4;

/// Becomes ready once a device has sent the missing chunks of the next batch.
type Arrival = oneshot::Receiver<Result<()>>;

/// A requested chunk.
#[derive(Clone, Copy)]
pub(crate) struct FrameChunk {
    pub(crate) node: NodeId,
    pub(crate) id: ChunkId,
    /// The node holds the chunk.
    pub(crate) is_held: bool,
}

/// The chunks of one request.
pub(crate) struct Frames {
    pub(crate) drive: Arc<Drive>,
    pub(crate) chunks: Vec<FrameChunk>,
    /// Protects the chunks from the purge.
    pub(crate) _hold: SnapshotPin,
}

/// The progress of a response.
struct Progress {
    frames: Frames,
    at: usize,
    /// The end of the prefetched chunks.
    prefetched_to: usize,
}

struct JobResult {
    progress: Progress,
    batch: VecDeque<Bytes>,
    /// Set if a device has to send chunks first. Then the batch is empty.
    arrival: Option<Arrival>,
}

enum Work {
    Idle(Progress),
    Making(Job<JobResult, Error>),
    Done,
}

struct FrameStream {
    lane: Lane,
    ready: VecDeque<Bytes>,
    work: Work,
    /// Bytes since the last check that the device still exists.
    unchecked_bytes: usize,
}

impl Frames {
    /// Returns the body of the response.
    ///
    /// If a chunk cannot be read, the body breaks off, so that the client does not mistake the part for the
    /// whole.
    pub(crate) fn body(self, lane: Lane) -> Body {
        let node = self.chunks.first().map_or(NodeId::ROOT, |chunk| chunk.node);
        let progress = Progress { frames: self, at: 0, prefetched_to: 0 };
        let sending =
            FrameStream { lane, ready: VecDeque::new(), work: Work::Idle(progress), unchecked_bytes: 0 };
        let frames = stream::unfold(sending, move |mut sending| async move {
            let next = sending.next().await.transpose()?;
            match &next {
                // Expected if a device is turned off or paused while it sends, and readers try again at once.
                Err(error) if error.is_elsewhere() => {
                    tracing::debug!(%node, %error, "response cut short");
                }
                Err(error) => tracing::warn!(%node, %error, "response cut short"),
                Ok(_) => {}
            }
            Some((next.map(Frame::data), sending))
        });
        StreamBody::new(frames).boxed_unsync()
    }
}

impl FrameStream {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(bytes) = self.ready.pop_front() {
                self.unchecked_bytes += bytes.len();
                if self.unchecked_bytes >= STANDING_CHECK_BYTES {
                    self.unchecked_bytes = 0;
                    self.lane.check_account()?;
                }
                return Ok(Some(bytes));
            }
            match std::mem::replace(&mut self.work, Work::Done) {
                Work::Done => return Ok(None),
                Work::Idle(progress) if progress.at >= progress.frames.chunks.len() => {}
                Work::Idle(mut progress) => {
                    if progress.try_frame(&mut self.ready) {
                        self.work = Work::Idle(progress);
                    } else {
                        self.start_job(progress);
                    }
                }
                Work::Making(job) => {
                    let JobResult { progress, batch, arrival } = job.await?;
                    self.ready = batch;
                    if let Some(arrival) = arrival {
                        arrival
                            .await
                            .unwrap_or_else(|_| Err(Error::unavailable("the server is shutting down")))?;
                        self.work = Work::Idle(progress);
                    } else if progress.at < progress.frames.chunks.len() {
                        self.start_job(progress);
                    }
                }
            }
        }
    }

    fn start_job(&mut self, mut progress: Progress) {
        self.work = Work::Making(self.lane.spawn(move || {
            let mut batch = VecDeque::new();
            let arrival = progress.fetch();
            if arrival.is_none() {
                progress.batch(&mut batch)?;
            }
            Ok(JobResult { progress, batch, arrival })
        }));
    }
}

impl Progress {
    /// Adds the next frame if that does not block. Returns true if it did.
    fn try_frame(&mut self, into: &mut VecDeque<Bytes>) -> bool {
        let FrameChunk { id, is_held, .. } = self.frames.chunks[self.at];
        if !is_held {
            into.push_back(ABSENT);
        } else if let Some(body) = self.frames.drive.contents().try_chunk_once(&id) {
            add(into, body);
        } else {
            return false;
        }
        self.at += 1;
        true
    }

    /// Begins to fetch the chunks of the next batch that only a device or the copy has. Returns `None` if
    /// nothing is missing.
    fn fetch(&self) -> Option<Arrival> {
        let Frames { drive, chunks, .. } = &self.frames;
        if !drive.held().may_fetch() {
            return None;
        }
        let rest = &chunks[self.at..];
        let node = rest.first()?.node;
        let held = rest.iter().take_while(|chunk| chunk.node == node).filter(|chunk| chunk.is_held);
        let held: Vec<ChunkId> = held.take(AHEAD).map(|chunk| chunk.id).collect();
        let (next, soon) = held.split_at(held.len().min(FETCHED));
        let (sender, receiver) = oneshot::channel();
        // Sending fails only if the client has gone.
        let is_begun =
            drive.held().fetch_missing(node, next, soon, move |outcome| drop(sender.send(outcome)));
        is_begun.then_some(receiver)
    }

    /// Adds at least one frame, and more until the batch has [`BATCH_BYTES`].
    fn batch(&mut self, into: &mut VecDeque<Bytes>) -> Result<()> {
        let mut bytes = 0;
        let count_max = if self.frames.drive.held().may_fetch() { FETCHED } else { usize::MAX };
        let end = self.at.saturating_add(count_max);
        while bytes < BATCH_BYTES
            && self.at < end
            && let Some(FrameChunk { node, id, is_held }) = self.frames.chunks.get(self.at).copied()
        {
            self.prefetch_next();
            self.at += 1;
            match if is_held {
                self.frames.drive.contents().chunk_once(node, &id)
            } else {
                Err(Error::not_found(""))
            } {
                Ok(body) => {
                    bytes += body.len();
                    add(into, body);
                }
                Err(error) if error.kind() == ErrorKind::NotFound => into.push_back(ABSENT),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Prefetches the next chunks, half a window at a time.
    fn prefetch_next(&mut self) {
        let chunks = &self.frames.chunks;
        if self.prefetched_to > self.at + AHEAD / 2 || self.prefetched_to == chunks.len() {
            return;
        }
        let end = (self.at + AHEAD).min(chunks.len());
        let ahead = &chunks[self.prefetched_to.max(self.at)..end];
        let ids: Vec<ChunkId> = ahead.iter().filter(|chunk| chunk.is_held).map(|chunk| chunk.id).collect();
        self.frames.drive.chunks().prefetch(&ids);
        self.prefetched_to = end;
    }
}

fn add(into: &mut VecDeque<Bytes>, body: Bytes) {
    let length = u32::try_from(body.len()).expect("a chunk has at most 1 MiB");
    into.push_back(Bytes::copy_from_slice(&length.to_le_bytes()));
    into.push_back(body);
}
