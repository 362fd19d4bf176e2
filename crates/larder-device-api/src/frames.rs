//! Streams a batch of chunks in the requested order, each as one [frame](FrameHeader).
//!
//! A chunk that is stored compressed is sent that way, and a chunk that the store found
//! incompressible is not tried again. Only small chunks, and chunks from a host device, are
//! compressed here.
//!
//! Plain chunks in the kernel's page cache are read inline when the socket is ready for them. All
//! others are read in batches on a blocking thread, one batch ahead of the socket. A request
//! therefore holds at most two batches, and a slow receiver never ties up a thread. Neither does a
//! slow host device: the response first waits asynchronously for its chunks, and then reads them
//! from memory.

use bytes::Bytes;
use futures_util::stream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use larder_api_common::Body;
use larder_core::{ChunkId, Error, ErrorKind, NodeId, Result, existing};
use larder_device_proto::{FrameHeader, SLICE_BYTES, SliceProver};
use larder_drive::{Drive, SnapshotPin};
use larder_http::{Job, UserQueue};
use larder_store::compression::{self, MAX_SMALL_BYTES, MIN_COMPRESSED_BYTES};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The frame of an unavailable chunk.
const ABSENT_FRAME: Bytes = Bytes::from_static(&FrameHeader::Absent.encode());
/// Target size of a batch in bytes, before compression. The last chunk may take a batch over this
/// size.
const BATCH_BYTES: usize = 1 << 20;
/// Number of bytes sent between checks that the device is still authorized.
const AUTH_CHECK_INTERVAL_BYTES: usize = 4 << 20;
/// Chunks to read from the disk ahead of the socket: about 8 MiB.
const READ_AHEAD_CHUNKS: usize = 32;

/// Number of chunks per batch when chunks may have to be fetched first.
const FETCH_BATCH_CHUNKS: usize = 4;

/// Resolves once the missing chunks of the next batch have been fetched.
type PendingFetch = oneshot::Receiver<Result<()>>;

/// A requested chunk.
#[derive(Clone, Copy)]
pub(crate) struct FrameChunk {
    pub(crate) node: NodeId,
    pub(crate) id: ChunkId,
    /// The index of the wanted slice, or `None` for the whole chunk.
    pub(crate) slice: Option<u8>,
    /// True if the node references the chunk.
    pub(crate) is_referenced: bool,
}

/// How a chunk is sent, according to the index.
#[derive(Clone, Copy)]
enum Encoding {
    /// Uncompressed, with a payload of this many bytes.
    Plain(usize),
    /// In the compressed form in which it is stored. The chunk has this many bytes.
    Stored(usize),
    /// Compressed if it shrinks. The store has not tried that, because the chunk is small.
    Small,
    /// Compressed if it shrinks. The chunk is not in the store, so it has to come from a device.
    Remote,
    /// Only the slice with this index, after its proof. Compressed if it shrinks.
    Slice(u8),
}

/// The chunks of one request.
pub(crate) struct Frames {
    drive: Arc<Drive>,
    chunks: Vec<FrameChunk>,
    /// The encoding of each of the `chunks`.
    encodings: Vec<Encoding>,
    /// See [`Frames::read_in_place`].
    is_in_place: bool,
    /// The chunk of the last slice, because the next slice is often its neighbor.
    sliced_chunk: Option<(ChunkId, SliceProver)>,
    /// Protects the chunks from being purged.
    _pin: SnapshotPin,
}

/// The progress of a response.
struct Progress {
    frames: Frames,
    position: usize,
    /// Index just past the last chunk that was read ahead.
    read_ahead_end: usize,
}

struct JobResult {
    progress: Progress,
    batch: VecDeque<Bytes>,
    /// Set if chunks have to be fetched first, in which case the batch is empty.
    pending_fetch: Option<PendingFetch>,
}

enum Work {
    Idle(Progress),
    Reading(Job<JobResult, Error>),
    Done,
}

struct FrameStream {
    queue: UserQueue,
    ready: VecDeque<Bytes>,
    work: Work,
    /// Bytes sent since the last check that the device is still authorized.
    unchecked_bytes: usize,
}

impl Frames {
    /// Decides how to send each of the `chunks`. Reads the index, so it may block.
    pub(crate) fn new(
        drive: Arc<Drive>,
        chunks: Vec<FrameChunk>,
        pin: SnapshotPin,
    ) -> Result<Self> {
        let referenced: Vec<ChunkId> = chunks
            .iter()
            .filter(|chunk| chunk.is_referenced)
            .map(|chunk| chunk.id)
            .collect();
        let mut lengths = drive.chunks().lengths(&referenced)?.into_iter();

        let mut encodings = Vec::with_capacity(chunks.len());
        for chunk in &chunks {
            let len = if chunk.is_referenced {
                lengths.next().flatten()
            } else {
                // The chunk is sent as absent, in a frame without a payload.
                Some(0)
            };
            if let Some(index) = chunk.slice {
                encodings.push(Encoding::Slice(index));
                continue;
            }
            encodings.push(match len.map(|len| len as usize) {
                None => Encoding::Remote,
                Some(len @ ..MIN_COMPRESSED_BYTES) => Encoding::Plain(len),
                Some(MIN_COMPRESSED_BYTES..=MAX_SMALL_BYTES) => Encoding::Small,
                Some(len) if drive.chunks().is_compressed(&chunk.id) => Encoding::Stored(len),
                Some(len) => Encoding::Plain(len),
            });
        }

        Ok(Self {
            drive,
            chunks,
            encodings,
            is_in_place: false,
            sliced_chunk: None,
            _pin: pin,
        })
    }

    /// Reads the chunks straight from the files of a shown folder, a directory on the server that
    /// is served in place. The chunks of a file that has changed since the folder was scanned are
    /// reported as absent, so that the other files still arrive.
    pub(crate) fn read_in_place(self) -> Self {
        Self {
            is_in_place: true,
            ..self
        }
    }

    /// Returns the length of the response, which saves both ends from using chunked transfer
    /// encoding. Returns `None` if a chunk may be compressed.
    pub(crate) fn total_bytes(&self) -> Option<u64> {
        let mut bytes = 0;
        for encoding in &self.encodings {
            let Encoding::Plain(len) = encoding else {
                return None;
            };
            bytes += (FrameHeader::BYTES + len) as u64;
        }
        Some(bytes)
    }

    /// Appends the frame of the chunk at `position`, and returns how many bytes it has read.
    fn read_frame(&mut self, position: usize, out: &mut VecDeque<Bytes>) -> Result<usize> {
        let FrameChunk {
            node,
            id,
            is_referenced,
            ..
        } = self.chunks[position];
        let encoding = self.encodings[position];
        if let Encoding::Slice(index) = encoding
            && let Some((sliced_id, prover)) = &self.sliced_chunk
            && *sliced_id == id
            && is_referenced
        {
            push_slice(out, prover, index);
            return Ok(SLICE_BYTES);
        }
        if let Encoding::Stored(len) = encoding {
            match self.drive.chunks().get_compressed(&id) {
                Ok(Some(payload)) => {
                    push_frame(out, FrameHeader::Compressed(payload.len()), payload);
                    return Ok(len);
                }
                Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
                // Fall back to the uncompressed read below, which finds a chunk that has moved, and
                // heals or reports a damaged one.
                Ok(None) | Err(_) => {}
            }
        }

        let body = if is_referenced {
            match self.drive.contents().chunk_uncached(node, &id) {
                Err(error) if self.is_in_place && error.kind() == ErrorKind::Conflict => None,
                Err(error) if error.kind() == ErrorKind::Corrupt => {
                    return Ok(push_damaged(out, encoding));
                }
                outcome => existing(outcome)?,
            }
        } else {
            None
        };
        let Some(body) = body else {
            out.push_back(ABSENT_FRAME);
            return Ok(0);
        };

        let len = body.len();
        if let Encoding::Slice(index) = encoding {
            let (_, prover) = self.sliced_chunk.insert((id, SliceProver::new(body)));
            push_slice(out, prover, index);
        } else {
            push_chunk(out, body, encoding);
        }
        Ok(len)
    }

    /// Returns the response body.
    ///
    /// A damaged chunk gets a frame that says so, because retrying would not help. Any other error
    /// aborts the body, so that the client does not mistake a partial response for a complete one.
    pub(crate) fn body(self, queue: UserQueue) -> Body {
        let node = self.chunks.first().map_or(NodeId::ROOT, |chunk| chunk.node);
        let progress = Progress {
            frames: self,
            position: 0,
            read_ahead_end: 0,
        };
        let state = FrameStream {
            queue,
            ready: VecDeque::new(),
            work: Work::Idle(progress),
            unchecked_bytes: 0,
        };

        let frames = stream::unfold(state, move |mut state| async move {
            let next = state.next().await.transpose()?;
            match &next {
                // This is expected if a host device is turned off or paused while sending, and
                // readers retry immediately.
                Err(error) if error.is_hosted_elsewhere() => {
                    tracing::debug!(%node, %error, "response cut short");
                }
                Err(error) => tracing::warn!(%node, %error, "response cut short"),
                Ok(_) => {}
            }
            Some((next.map(Frame::data), state))
        });
        StreamBody::new(frames).boxed_unsync()
    }
}

impl FrameStream {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(bytes) = self.ready.pop_front() {
                self.unchecked_bytes += bytes.len();
                if self.unchecked_bytes >= AUTH_CHECK_INTERVAL_BYTES {
                    self.unchecked_bytes = 0;
                    self.queue.check_account()?;
                }
                return Ok(Some(bytes));
            }

            // The work stays `Done` unless an arm below schedules more.
            match std::mem::replace(&mut self.work, Work::Done) {
                Work::Done => return Ok(None),
                Work::Idle(progress) if progress.position >= progress.frames.chunks.len() => {}
                Work::Idle(mut progress) => {
                    if progress.try_push_frame(&mut self.ready) {
                        self.work = Work::Idle(progress);
                    } else {
                        self.start_job(progress);
                    }
                }
                Work::Reading(job) => {
                    let JobResult {
                        mut progress,
                        batch,
                        pending_fetch,
                    } = job.await?;
                    self.ready = batch;
                    if let Some(pending_fetch) = pending_fetch {
                        let fetched = pending_fetch.await.unwrap_or_else(|_| {
                            Err(Error::unavailable("the server is shutting down"))
                        });
                        match fetched {
                            // The damage may be a few chunks further on, but it is in this file.
                            Err(error) if error.kind() == ErrorKind::Corrupt => {
                                let encoding = progress.frames.encodings[progress.position];
                                push_damaged(&mut self.ready, encoding);
                                progress.position += 1;
                            }
                            fetched => fetched?,
                        }
                        self.work = Work::Idle(progress);
                    } else if progress.position < progress.frames.chunks.len() {
                        self.start_job(progress);
                    }
                }
            }
        }
    }

    fn start_job(&mut self, mut progress: Progress) {
        self.work = Work::Reading(self.queue.spawn(move || {
            let mut batch = VecDeque::new();
            let pending_fetch = progress.start_fetch();
            if pending_fetch.is_none() {
                progress.read_batch(&mut batch)?;
            }
            Ok(JobResult {
                progress,
                batch,
                pending_fetch,
            })
        }));
    }
}

impl Progress {
    /// Appends the next frame if that is possible without blocking, and returns true if it did.
    fn try_push_frame(&mut self, out: &mut VecDeque<Bytes>) -> bool {
        let FrameChunk {
            id, is_referenced, ..
        } = self.frames.chunks[self.position];
        let encoding = self.frames.encodings[self.position];
        if !is_referenced {
            out.push_back(ABSENT_FRAME);
        } else if matches!(encoding, Encoding::Plain(_) | Encoding::Small)
            && let Some(body) = self.frames.drive.contents().try_chunk_uncached(&id)
        {
            push_chunk(out, body, encoding);
        } else {
            return false;
        }
        self.position += 1;
        true
    }

    /// Starts fetching any chunks of the next batch that are only on a host device or in the
    /// backup. Returns `None` if nothing is missing.
    fn start_fetch(&self) -> Option<PendingFetch> {
        let Frames { drive, chunks, .. } = &self.frames;
        if self.frames.is_in_place || !drive.hosted().may_fetch() {
            return None;
        }
        let rest = &chunks[self.position..];
        let node = rest.first()?.node;
        let referenced = rest
            .iter()
            .take_while(|chunk| chunk.node == node)
            .filter(|chunk| chunk.is_referenced);
        let referenced: Vec<ChunkId> = referenced
            .take(READ_AHEAD_CHUNKS)
            .map(|chunk| chunk.id)
            .collect();
        let (next, upcoming) = referenced.split_at(referenced.len().min(FETCH_BATCH_CHUNKS));
        let (sender, receiver) = oneshot::channel();
        let started = drive
            .hosted()
            .fetch_missing(node, next, upcoming, move |outcome| {
                // Sending only fails if the client has disconnected.
                let _ = sender.send(outcome);
            });
        started.then_some(receiver)
    }

    /// Appends at least one frame, and continues until the batch reaches [`BATCH_BYTES`].
    fn read_batch(&mut self, out: &mut VecDeque<Bytes>) -> Result<()> {
        let mut bytes = 0;
        let max_count = if self.frames.drive.hosted().may_fetch() {
            FETCH_BATCH_CHUNKS
        } else {
            usize::MAX
        };
        let end = self
            .position
            .saturating_add(max_count)
            .min(self.frames.chunks.len());
        while bytes < BATCH_BYTES && self.position < end {
            self.read_ahead();
            bytes += self.frames.read_frame(self.position, out)?;
            self.position += 1;
        }
        Ok(())
    }

    /// Reads the next chunks ahead. To batch the work, this does nothing until half of the previous
    /// ones have been sent.
    fn read_ahead(&mut self) {
        let chunks = &self.frames.chunks;
        if self.read_ahead_end > self.position + READ_AHEAD_CHUNKS / 2
            || self.read_ahead_end == chunks.len()
        {
            return;
        }
        let end = (self.position + READ_AHEAD_CHUNKS).min(chunks.len());
        let ahead = &chunks[self.read_ahead_end.max(self.position)..end];
        let ids: Vec<ChunkId> = ahead
            .iter()
            .filter(|chunk| chunk.is_referenced)
            .map(|chunk| chunk.id)
            .collect();
        self.frames.drive.chunks().read_ahead(&ids);
        self.read_ahead_end = end;
    }
}

fn push_slice(out: &mut VecDeque<Bytes>, prover: &SliceProver, index: u8) {
    match prover.prove(index) {
        Some(payload) => push_chunk(out, payload, Encoding::Slice(index)),
        None => out.push_back(ABSENT_FRAME),
    }
}

/// Appends the frame of a damaged chunk, and returns the length of its padding.
fn push_damaged(out: &mut VecDeque<Bytes>, encoding: Encoding) -> usize {
    let len = match encoding {
        Encoding::Plain(len) => len,
        _ => 0,
    };
    push_frame(out, FrameHeader::Damaged(len), vec![0; len].into());
    len
}

fn push_chunk(out: &mut VecDeque<Bytes>, body: Bytes, encoding: Encoding) {
    if !matches!(encoding, Encoding::Plain(_))
        && let Some(payload) = compression::compress(&body)
    {
        push_frame(out, FrameHeader::Compressed(payload.len()), payload.into());
    } else {
        push_frame(out, FrameHeader::Plain(body.len()), body);
    }
}

fn push_frame(out: &mut VecDeque<Bytes>, header: FrameHeader, payload: Bytes) {
    out.push_back(Bytes::copy_from_slice(&header.encode()));
    out.push_back(payload);
}
