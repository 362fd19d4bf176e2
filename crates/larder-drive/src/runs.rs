//! Keeps files that are uploaded at the same time mostly contiguous in the log.
//!
//! A large upload that finds another one writing collects its chunks into *runs*, and the uploads
//! take turns storing whole runs. An upload that is alone stores each chunk at once, without
//! copying it.

use crate::cache::{CacheLoan, Caches};
use larder_core::{ChunkId, Result};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The maximum size of a run. A spinning disk reads this much in about five times the duration of a
/// seek.
const RUN_BYTES: usize = 8 << 20;
/// The maximum number of chunks in a run. Only the tiny chunks of a sparse file reach it.
const MAX_RUN_CHUNKS: usize = 1024;
/// The start of each upload is stored at once, so that small files never wait for a turn.
const DIRECT_BYTES: usize = 1 << 20;
/// After this time a run is stored out of turn, because the other upload may be waiting for disk
/// space.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// The state that all uploads of a server share.
pub(crate) struct Runs {
    /// Lends the memory for the runs.
    caches: Arc<Caches>,
    /// Held while a large upload stores chunks.
    turn: Mutex<()>,
    /// The number of chunks that large uploads have produced.
    chunk_count: AtomicU64,
}

/// Orders the chunks of one upload. Dropping it discards the chunks that are not stored yet.
pub struct RunWriter {
    runs: Arc<Runs>,
    direct_bytes: usize,
    /// The value of [`Runs::chunk_count`] after this upload's previous chunk.
    seen_count: Option<u64>,
    /// True if another large upload has produced a chunk since this upload last stored one.
    is_contended: bool,
    run: Option<Run>,
}

struct Run {
    bytes: Vec<u8>,
    chunks: Vec<(ChunkId, Range<usize>)>,
    _loan: CacheLoan,
}

impl Runs {
    pub(crate) fn new(caches: Arc<Caches>) -> Self {
        Self {
            caches,
            turn: Mutex::default(),
            chunk_count: AtomicU64::new(0),
        }
    }

    pub(crate) fn writer(self: &Arc<Self>) -> RunWriter {
        RunWriter {
            runs: self.clone(),
            direct_bytes: 0,
            seen_count: None,
            is_contended: false,
            run: None,
        }
    }
}

impl RunWriter {
    /// Passes a chunk to `store`, either now or during a later call.
    ///
    /// # Errors
    /// Errors from `store`, which may concern an earlier chunk.
    pub fn put(
        &mut self,
        id: &ChunkId,
        body: &[u8],
        mut store: impl FnMut(&ChunkId, &[u8]) -> Result<()>,
    ) -> Result<()> {
        if self.direct_bytes < DIRECT_BYTES {
            self.direct_bytes += body.len();
            return store(id, body);
        }

        // If the shared count has moved since the last call, another writer is active.
        let count = self.runs.chunk_count.fetch_add(1, Ordering::Relaxed);
        self.is_contended |= self.seen_count.is_some_and(|seen| seen != count);
        self.seen_count = Some(count + 1);
        if self.is_contended
            && self.run.is_none()
            && let Some(loan) = self.runs.caches.lend(RUN_BYTES)
        {
            self.run = Some(Run {
                bytes: Vec::with_capacity(RUN_BYTES),
                chunks: Vec::new(),
                _loan: loan,
            });
        }

        if let Some(Run { bytes, chunks, .. }) = &mut self.run
            && bytes.len() + body.len() <= RUN_BYTES
            && chunks.len() < MAX_RUN_CHUNKS
        {
            chunks.push((*id, bytes.len()..bytes.len() + body.len()));
            bytes.extend_from_slice(body);
            return Ok(());
        }

        // The run is full, or there is none, so store the collected chunks and then this one.
        let _turn = self.runs.turn.try_lock_for(TURN_TIMEOUT);
        if let Some(run) = &mut self.run {
            run.drain(&mut store)?;
        }
        // An upload that is alone again returns the run's memory to the cache.
        if !self.is_contended {
            self.run = None;
        }
        self.is_contended = false;
        store(id, body)
    }

    /// Passes the remaining chunks to `store`, and returns its first error.
    pub fn finish(&mut self, store: impl FnMut(&ChunkId, &[u8]) -> Result<()>) -> Result<()> {
        let Some(mut run) = self.run.take() else {
            return Ok(());
        };
        let _turn = self.runs.turn.try_lock_for(TURN_TIMEOUT);
        run.drain(store)
    }
}

impl Run {
    /// Stores all chunks. After an error they all stay in the run, because a manifest already lists
    /// them.
    fn drain(&mut self, mut store: impl FnMut(&ChunkId, &[u8]) -> Result<()>) -> Result<()> {
        for (id, range) in &self.chunks {
            store(id, &self.bytes[range.clone()])?;
        }
        self.chunks.clear();
        self.bytes.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Error;

    const CHUNK_BYTES: usize = 256 << 10;

    /// Uploads, and the number of the upload that each stored chunk belongs to.
    struct Uploads {
        writers: Vec<RunWriter>,
        log: Vec<u8>,
    }

    impl Uploads {
        fn new(count: usize) -> Self {
            let runs = Arc::new(Runs::new(Arc::new(Caches::new(64 << 20))));
            Self {
                writers: (0..count).map(|_| runs.writer()).collect(),
                log: Vec::new(),
            }
        }

        /// Gives each upload `count` chunks, in rotation.
        fn write(&mut self, count: usize) {
            for _ in 0..count {
                for (number, writer) in (0..).zip(&mut self.writers) {
                    let store = |id: &ChunkId, body: &[u8]| {
                        assert!(body == vec![id.0[0]; CHUNK_BYTES]);
                        self.log.push(body[0]);
                        Ok(())
                    };
                    writer
                        .put(&ChunkId([number; 32]), &vec![number; CHUNK_BYTES], store)
                        .expect("it fits");
                }
            }
        }
    }

    #[test]
    fn concurrent_uploads_are_stored_in_long_runs() {
        let mut uploads = Uploads::new(5);
        uploads.write(5);
        uploads.log.clear();
        uploads.write(99);
        let lengths: Vec<usize> = uploads
            .log
            .chunk_by(|a, b| a == b)
            .map(<[u8]>::len)
            .collect();
        assert_eq!(lengths, [33; 15]);
    }

    #[test]
    fn lone_upload_holds_nothing_back() {
        let mut uploads = Uploads::new(1);
        uploads.write(20);
        assert_eq!(uploads.log.len(), 20);

        let mut uploads = Uploads::new(2);
        uploads.write(20);
        uploads.writers.pop();
        uploads.write(70);
        assert!(
            uploads.writers[0].run.is_none(),
            "the memory is returned once the other upload is gone"
        );
    }

    #[test]
    fn uploads_without_memory_store_their_chunks_at_once() {
        let mut uploads = Uploads::new(12);
        uploads.write(10);
        assert_eq!(uploads.log.len(), 6 * 5 + 6 * 10);
        uploads.writers.drain(..6);
        uploads.write(1);
        assert!(
            uploads.writers.iter().all(|writer| writer.run.is_some()),
            "aborted uploads return memory"
        );
    }

    #[test]
    fn failure_to_store_the_last_run_fails_the_upload() {
        let mut uploads = Uploads::new(2);
        uploads.write(10);
        assert!(
            uploads
                .writers
                .remove(0)
                .finish(|_, _| Err(Error::unavailable("no disk")))
                .is_err()
        );
    }
}
