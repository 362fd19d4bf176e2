//! Verified chunks and manifest pages: from the cache, the store, or the server that has them.

use crate::cache::{CacheCounts, Caches};
use crate::fetch::{self, Chunks, Fetch, FileResidency, MissingChunks, PAGE_BYTES, ReadContext};
use crate::{HeldContents, Tree};
use bytes::Bytes;
use larder_core::manifest::LocatedExtent;
use larder_core::{
    ChunkId, Error, ErrorKind, Extent, Head, LazyManifest, ManifestCursor, ManifestEntry, Node, NodeId,
    PageWalk, Result, chunker,
};
use larder_store::ChunkStore;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, LazyLock};

/// The most manifest pages that are requested together: 2.5 MiB.
const PAGES_MAX: usize = 64;
/// The number of the error with which a disk fails to read. Source: errno(3).
const EIO: i32 = 5;

/// The content of holes. Not part of the file of the program, which it would make a mebibyte larger.
pub(crate) static ZEROS: LazyLock<Bytes> = LazyLock::new(|| vec![0; chunker::MAX_BYTES].into());

/// The intended use of a chunk by a reader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkUse {
    /// The number of bytes that it reads now.
    pub(crate) bytes: usize,
    /// It will probably read more of the chunk.
    pub(crate) keeps: bool,
}

/// Reads the chunks of a project, wherever they are.
pub struct Contents {
    pub(super) chunks: Arc<dyn ChunkStore>,
    /// All projects of a server share them.
    pub(super) caches: Arc<Caches>,
    /// Names damaged files.
    pub(super) tree: Tree,
    /// On a device, what fetches from its server.
    pub(super) from_server: Option<Fetch>,
    pub(super) held: Arc<HeldContents>,
}

impl Contents {
    /// Returns what fetches the chunks that are not on this machine; `None` if all of them are.
    pub(crate) fn fetch(&self) -> Option<&Fetch> {
        self.from_server.as_ref().or_else(|| self.held.fetch())
    }

    /// Prefetch hint: a reader of `of` will probably need `soon` next.
    pub(crate) fn read_ahead(&self, of: NodeId, soon: Chunks, context: ReadContext) {
        if self.from_server.is_none() {
            self.chunks.prefetch(&soon.iter().map(|(id, _)| *id).collect::<Vec<_>>());
        }
        if let Some(fetch) = self.fetch() {
            fetch.read_ahead(of, soon, context);
        }
    }

    /// Returns a chunk from the cache. All projects of a server share it, so this one has to possess the
    /// chunk.
    fn cached(&self, id: &ChunkId) -> Option<Bytes> {
        if self.held.possesses(id) { self.caches.peek(id) } else { None }
    }

    /// Returns what fetches a chunk of file `of` that the store cannot return because of `error`.
    fn fetch_after(&self, error: &Error, of: NodeId) -> Option<&Fetch> {
        // The other side may still have a good copy of a chunk that is missing or damaged here.
        let may_be_there = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt);
        self.fetch().filter(|fetch| may_be_there && fetch.source().may_have(of))
    }

    /// Returns a chunk or page of file `of` from the store. If a server has lost it, a device may heal it.
    ///
    /// # Errors
    /// Returns errors of [`larder_store::ChunkStore::get`].
    fn stored(&self, of: NodeId, id: &ChunkId) -> Result<Bytes> {
        self.chunks.get(id).or_else(|error| {
            let is_lost = match error.kind() {
                // A server is meant to lack the chunks of held contents.
                ErrorKind::NotFound => self.fetch_after(&error, of).is_none(),
                kind => kind == ErrorKind::Corrupt || error.errno() == Some(EIO),
            };
            is_lost.then(|| self.held.heal(id)).flatten().ok_or(error)
        })
    }

    /// Returns a verified chunk of file `of` if it is on this device; `None` if only the server has it.
    pub(crate) fn chunk_here(&self, of: NodeId, id: &ChunkId, usage: ChunkUse) -> Result<Option<Bytes>> {
        let Some(fetch) = self.fetch() else {
            let chunk = if usage.keeps { self.chunk(of, id) } else { self.chunk_once(of, id) };
            return chunk.map(Some);
        };
        if let Some(body) = self.cached(id).or_else(|| fetch.arrived(id, usage.bytes)) {
            return Ok(Some(body));
        }
        self.caches.count_miss();
        match self.stored(of, id) {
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
        if self.fetch().is_none() {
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
        self.fetch()?.arrived(id, usize::MAX)
    }

    /// Returns a chunk of file `of` from the store, or else from the server.
    fn body(&self, of: NodeId, id: &ChunkId) -> Result<Bytes> {
        if let Some(body) = self.arrived(id) {
            return Ok(body);
        }
        self.caches.count_miss();
        self.stored(of, id).or_else(|error| match self.fetch_after(&error, of) {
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
        self.arrived(id).or_else(|| self.chunks.try_get(id).inspect(|_| self.caches.count_miss()))
    }

    /// Logs the path of a damaged file, because the error names only a chunk.
    fn log_damage(&self, of: NodeId, error: &Error) {
        if error.kind() != ErrorKind::Corrupt {
            return;
        }
        let path = self.tree.path_of(of).map_or_else(|_| "a deleted file".into(), |path| path.to_string());
        tracing::error!(path, node = %of, %error, "file is damaged; `larder admin scrub` lists all");
    }

    /// Does the same as [`Contents::chunk`], but returns `None` instead of waiting.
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

    /// Does the same as [`Contents::chunk`] without caching it, for a reader that needs all of it once.
    pub fn chunk_once(&self, of: NodeId, id: &ChunkId) -> Result<Bytes> {
        self.cached(id).map_or_else(|| self.body(of, id), Ok)
    }

    /// Does the same as [`Contents::chunk_once`], but returns `None` instead of waiting.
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
    /// Same as [`Contents::chunk`]; `Denied` for an indexer.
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
        if let Some(fetch) = self.fetch().filter(|_| !missing.is_empty()) {
            pages.extend(fetch.wait_for(MissingChunks { context, ..MissingChunks::new(of, missing) })?);
        }
        Ok(pages)
    }

    /// Returns how much of `node` is on this device. Fetches nothing.
    pub fn residency(&self, node: &Node) -> Result<FileResidency> {
        let whole = FileResidency { bytes: node.size_bytes(), ranges: u64::from(node.size_bytes() > 0) };
        match node.head().zip(self.fetch()) {
            Some((head, fetching)) => fetch::residency_of(&*self.chunks, head, &fetching.unstored()),
            None => Ok(whole),
        }
    }

    /// Calls `visit` with the chunks of a content, page by page, as far as its pages are here.
    pub fn each_chunk(&self, head: &Head, mut visit: impl FnMut(&[ChunkId]) -> Result<()>) -> Result<()> {
        let read = |page: &ChunkId| fetch::page_here(&*self.chunks, page);
        PageWalk::default().visit(head, read, |extents, levels| {
            if levels == 0 {
                let ids = extents.iter().map(|extent| extent.id).filter(|id| !id.is_hole());
                visit(&ids.collect::<Vec<ChunkId>>())?;
            }
            Ok(true)
        })
    }

    /// Returns the manifest of a content, with those pages that are here.
    ///
    /// # Errors
    /// `Corrupt` for an invalid manifest; `Unsupported` for too many chunks.
    pub fn known_manifest(&self, head: &Head) -> Result<LazyManifest> {
        let mut manifest = LazyManifest::new(head)?;
        for _ in 0..head.depth {
            manifest.expand_pages(&(0..head.size_bytes), |page| fetch::page_here(&*self.chunks, page))?;
        }
        Ok(manifest)
    }
}

/// Returns the part of one chunk or hole. `body` gets the chunk id, and true if the entire chunk is needed.
///
/// # Errors
/// `Corrupt` if the chunk has another length than its extent; errors of `body`.
pub(super) fn read_extent(
    located: LocatedExtent,
    offset: u64,
    max_bytes: u64,
    body: impl Fn(&ChunkId, bool) -> Result<Option<Bytes>>,
) -> Result<Option<Bytes>> {
    let skip = offset - located.start;
    let rest = located.extent.len_bytes - skip;
    if located.extent.id.is_hole() {
        let len = rest.min(max_bytes).min(ZEROS.len() as u64) as usize;
        return Ok(Some(ZEROS.slice(..len)));
    }
    let whole = skip == 0 && rest <= max_bytes;
    let Some(body) = body(&located.extent.id, whole)? else { return Ok(None) };
    if body.len() as u64 != located.extent.len_bytes {
        let what = format!("chunk {} differs in length from its extent", located.extent.id);
        return Err(Error::corrupt(what));
    }
    let len = rest.min(max_bytes) as usize;
    Ok(Some(body.slice(skip as usize..skip as usize + len)))
}

/// Returns the part of a content that begins at `offset`, at most 1 MiB. Returns `None` at the end.
pub(super) fn next_part(
    trail: &mut ManifestCursor,
    offset: u64,
    chunks: &dyn ChunkStore,
) -> Result<Option<Bytes>> {
    let read = |id: &ChunkId| chunks.get(id).map(Some);
    let Some(found) = trail.locate(offset, read)?.map(ManifestEntry::located) else { return Ok(None) };
    let bytes = read_extent(found, offset, u64::MAX, |id, _| read(id))?;
    bytes.map(Some).ok_or_else(|| Error::corrupt("a part of the content is empty"))
}
