//! Verified chunks and manifest pages: from the cache, the store, or the server that has them.

use crate::Drive;
use crate::cache::CacheCounts;
use crate::fetch::{Chunks, Fetch, MissingChunks, PAGE_BYTES, ReadContext};
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, Extent, LazyManifest, Node, NodeId, Result};
use std::collections::HashMap;
use std::ops::Range;

/// The most manifest pages that are requested together: 2.5 MiB.
const PAGES_MAX: usize = 64;

/// The intended use of a chunk by a reader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkUse {
    /// The number of bytes that it reads now.
    pub(crate) bytes: usize,
    /// It will probably read more of the chunk.
    pub(crate) keeps: bool,
}

impl Drive {
    /// Prefetch hint: a reader of `of` will probably need `soon` next.
    pub(crate) fn read_ahead(&self, of: NodeId, soon: Chunks, context: ReadContext) {
        if !self.fetches() {
            self.chunks().prefetch(&soon.iter().map(|(id, _)| *id).collect::<Vec<_>>());
        }
        if let Some(fetch) = self.fetch.get() {
            fetch.read_ahead(of, soon, context);
        }
    }

    /// Returns a chunk from the cache. All projects of a server share it, so this one has to possess the
    /// chunk.
    fn cached(&self, id: &ChunkId) -> Option<Bytes> {
        if self.possesses(id) { self.caches.peek(id) } else { None }
    }

    /// Returns what fetches a chunk of file `of` that the store cannot return because of `error`.
    fn fetch_after(&self, error: &Error, of: NodeId) -> Option<&Fetch> {
        // The other side may still have a good copy of a chunk that is missing or damaged here.
        let may_be_there = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt);
        self.fetch.get().filter(|fetch| may_be_there && fetch.may_have(of))
    }

    /// Returns a verified chunk of file `of` if it is on this device; `None` if only the server has it.
    ///
    /// # Errors
    /// Returns errors of [`larder_store::ChunkStore::get`].
    pub(crate) fn chunk_here(&self, of: NodeId, id: &ChunkId, usage: ChunkUse) -> Result<Option<Bytes>> {
        let Some(fetch) = self.fetch.get() else {
            let chunk = if usage.keeps { self.chunk(of, id) } else { self.chunk_once(of, id) };
            return chunk.map(Some);
        };
        if let Some(body) = self.cached(id).or_else(|| fetch.arrived(id, usage.bytes)) {
            return Ok(Some(body));
        }
        self.caches.count_miss();
        match self.chunks().get(id) {
            Err(error) if self.fetch_after(&error, of).is_some() => Ok(None),
            Err(error) => Err(error),
            Ok(body) => {
                if usage.keeps {
                    self.caches.insert(id, &body);
                }
                Ok(Some(body))
            }
        }
    }

    /// Returns a verified chunk of file `of` from the cache, the store, or the server that has it.
    ///
    /// # Errors
    /// Returns errors of [`larder_store::ChunkStore::get`]; `Unavailable` if the chunk has to be fetched and
    /// does not arrive in time.
    pub fn chunk(&self, of: NodeId, id: &ChunkId) -> Result<Bytes> {
        if self.fetch.get().is_none() {
            return self.caches.chunk(id, || self.body(of, id));
        }
        // Loads are not shared here: a reader should not have to wait for another reader's fetch to fail
        // before its own begins.
        let cached = self.cached(id).map(Ok);
        cached.unwrap_or_else(|| self.body(of, id).inspect(|body| self.caches.insert(id, body)))
    }

    /// Returns a chunk that was just fetched, for a caller that uses all of it, or puts it into the cache.
    /// Reading it from the store would take longer, and it may not be there yet.
    fn arrived(&self, id: &ChunkId) -> Option<Bytes> {
        self.fetch.get()?.arrived(id, usize::MAX)
    }

    /// Returns a chunk of file `of` from the store, or else from the server.
    fn body(&self, of: NodeId, id: &ChunkId) -> Result<Bytes> {
        if let Some(body) = self.arrived(id) {
            return Ok(body);
        }
        self.caches.count_miss();
        self.chunks().get(id).or_else(|error| match self.fetch_after(&error, of) {
            // What another machine sends says nothing about damage here.
            Some(fetch) => fetch.chunk(of, id),
            None => {
                self.log_damage(of, &error);
                Err(error)
            }
        })
    }

    /// Does the same, but returns `None` instead of waiting.
    fn try_body(&self, id: &ChunkId) -> Option<Bytes> {
        self.arrived(id).or_else(|| self.chunks().try_get(id).inspect(|_| self.caches.count_miss()))
    }

    /// Logs the path of a damaged file, because the error names only a chunk.
    fn log_damage(&self, of: NodeId, error: &Error) {
        if error.kind() != ErrorKind::Corrupt {
            return;
        }
        let path = self.path_of(of).map_or_else(|_| "a deleted file".into(), |path| path.to_string());
        tracing::error!(path, node = %of, %error, "file is damaged; `larder admin scrub` lists all");
    }

    /// Does the same as [`Drive::chunk`], but returns `None` instead of waiting.
    pub fn try_chunk(&self, id: &ChunkId) -> Option<Bytes> {
        let cached = self.cached(id);
        cached.or_else(|| self.try_body(id).inspect(|body| self.caches.insert(id, body)))
    }

    /// Returns the content of a short file, one chunk, unless that would mean waiting. Needs no
    /// [`FileReader`](crate::FileReader).
    pub fn try_content(&self, file: &Node) -> Option<Bytes> {
        let head = file.head().filter(|head| head.depth == 0)?;
        let [Extent { id, .. }] = &head.extents[..] else { return None };
        // Anything unusual is left to the reader, which also reports damage.
        let chunk = if id.is_hole() { None } else { self.try_chunk(id) };
        chunk.filter(|chunk| chunk.len() as u64 == head.size_bytes)
    }

    /// Does the same as [`Drive::chunk`] without caching the chunk, for a reader that needs all of it once.
    ///
    /// # Errors
    /// Same as [`Drive::chunk`].
    pub fn chunk_once(&self, of: NodeId, id: &ChunkId) -> Result<Bytes> {
        self.cached(id).map_or_else(|| self.body(of, id), Ok)
    }

    /// Does the same as [`Drive::chunk_once`], but returns `None` instead of waiting.
    pub fn try_chunk_once(&self, id: &ChunkId) -> Option<Bytes> {
        self.cached(id).or_else(|| self.try_body(id))
    }

    /// Returns how often the cache had a chunk that was read, since the drive was opened.
    pub fn cache_counts(&self) -> CacheCounts {
        self.caches.counts()
    }

    /// Returns the manifest pages of file `of` that have to be read next to resolve `range`. Missing ones are
    /// requested together.
    ///
    /// # Errors
    /// Same as [`Drive::chunk`]; `Denied` for an indexer.
    pub(crate) fn pages(
        &self,
        of: NodeId,
        lazy_manifest: &LazyManifest,
        range: &Range<u64>,
        context: ReadContext,
    ) -> Result<HashMap<ChunkId, Bytes>> {
        let ids = lazy_manifest.pages(range, PAGES_MAX);
        // Pages of a file of some GB are likely to be needed again. Those of a longer file would evict
        // everything else.
        let usage = ChunkUse { bytes: usize::MAX, keeps: ids.len() < PAGES_MAX };
        let mut pages = HashMap::new();
        let mut missing = Chunks::new();
        for id in ids {
            match self.chunk_here(of, &id, usage)? {
                Some(page) => _ = pages.insert(id, page),
                None => missing.push((id, PAGE_BYTES)),
            }
        }
        if let Some(fetch) = self.fetch.get().filter(|_| !missing.is_empty()) {
            pages.extend(fetch.wait_for(MissingChunks { context, ..MissingChunks::new(of, missing) })?);
        }
        Ok(pages)
    }
}
