//! Reads verified chunks and manifest pages from the cache, the local store or a remote source.

use super::hosted::ASSUMED_CHUNK_BYTES;
use crate::cache::{CacheCounts, Caches};
use crate::fetch::{
    self, Chunks, Fetcher, FileChunks, FileResidency, MissingChunks, PAGE_BYTES, ReadContext,
};
use crate::{HostedContents, Tree};
use bytes::Bytes;
use larder_core::manifest::LocatedExtent;
use larder_core::{
    ChunkId, Error, ErrorKind, Extent, LazyManifest, ManifestCursor, ManifestEntry, ManifestRoot,
    Node, NodeId, PageWalk, Result, chunker,
};
use larder_store::{ChunkStore, Lease};
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::{Arc, LazyLock};

/// Maximum number of manifest pages per request (2.5 MiB).
const MAX_PAGES_PER_REQUEST: usize = 64;
/// Number of chunks that are requested at once for a file that is being changed, about 8 MiB.
const STORE_BATCH_CHUNKS: usize = 32;
/// The errno of a failed disk read. See errno(3).
const EIO: i32 = 5;
/// A read length that covers a whole chunk of any size.
const WHOLE_CHUNK: usize = usize::MAX;

/// Zeros returned for holes. Allocated lazily, because a static array would add 1 MiB to the
/// binary.
pub(crate) static ZEROS: LazyLock<Bytes> = LazyLock::new(|| vec![0; chunker::MAX_BYTES].into());

/// How a reader intends to use a chunk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkUse {
    /// Number of bytes being read now.
    pub(crate) bytes: usize,
    /// True if the reader is likely to read more of this chunk later.
    pub(crate) should_cache: bool,
}

/// Reads a project's chunks, whether they are local or remote.
pub struct Contents {
    pub(super) chunks: Arc<dyn ChunkStore>,
    /// Shared by all projects of a server.
    pub(super) caches: Arc<Caches>,
    /// Used to log the paths of damaged files.
    pub(super) tree: Tree,
    /// On a device, fetches chunks from the server.
    pub(super) server_fetcher: Option<Fetcher>,
    pub(super) hosted: Arc<HostedContents>,
}

impl Contents {
    /// Returns the fetcher for remote chunks, or `None` if all chunks are local.
    pub(crate) fn fetcher(&self) -> Option<&Fetcher> {
        self.server_fetcher
            .as_ref()
            .or_else(|| self.hosted.fetcher())
    }

    /// Hints that a reader of `file` will probably need `upcoming` next.
    pub(crate) fn read_ahead(&self, file: NodeId, upcoming: Chunks, context: ReadContext) {
        // The store passes the hint to the disk, and fetches what was offloaded to the backup.
        let ids: Vec<ChunkId> = upcoming.iter().map(|(id, _)| *id).collect();
        self.chunks.read_ahead(&ids);

        if let Some(fetcher) = self.fetcher() {
            fetcher.read_ahead(file, upcoming, context);
        }
    }

    /// Looks up a chunk in the cache. The cache is shared between projects, so a chunk is returned
    /// only if this project possesses it.
    fn cached(&self, id: &ChunkId) -> Option<Bytes> {
        if self.hosted.possesses(id) {
            self.caches.peek(id)
        } else {
            None
        }
    }

    /// Returns the fetcher to fall back to after reading a chunk of `file` from the store failed
    /// with `error`.
    fn fallback_fetcher(&self, error: &Error, file: NodeId) -> Option<&Fetcher> {
        // The remote source may still have an intact copy of a chunk that is missing or damaged
        // locally.
        let is_recoverable = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt);
        if !is_recoverable {
            return None;
        }
        self.fetcher()
            .filter(|fetcher| fetcher.source().may_have(file))
    }

    /// Reads a chunk or page of `file` from the store. On a server, tries to recover a lost chunk
    /// from a device.
    ///
    /// # Errors
    /// Errors from [`larder_store::ChunkStore::get`].
    fn read_stored(&self, file: NodeId, id: &ChunkId) -> Result<Bytes> {
        self.chunks.get(id).or_else(|error| {
            let is_lost = match error.kind() {
                // Chunks of device-hosted content are expected to be missing on the server.
                ErrorKind::NotFound => self.fallback_fetcher(&error, file).is_none(),
                kind => kind == ErrorKind::Corrupt || error.errno() == Some(EIO),
            };
            if is_lost && let Some(body) = self.hosted.heal(id) {
                return Ok(body);
            }
            if is_lost && let Some(fetcher) = self.fetcher() {
                fetcher.report_damage();
            }
            Err(error)
        })
    }

    /// Returns a verified chunk of `file` if it is stored locally, or `None` if it must be fetched.
    pub(crate) fn local_chunk(
        &self,
        file: NodeId,
        id: &ChunkId,
        usage: ChunkUse,
    ) -> Result<Option<Bytes>> {
        let Some(fetcher) = self.fetcher() else {
            let chunk = if usage.should_cache {
                self.chunk(file, id)
            } else {
                self.chunk_uncached(file, id)
            };
            return chunk.map(Some);
        };

        if let Some(chunk) = self.cached(id) {
            return Ok(Some(chunk));
        }
        if let Some(chunk) = fetcher.take_fetched(id, usage.bytes) {
            return Ok(Some(chunk));
        }

        self.caches.count_miss();
        match self.read_stored(file, id) {
            Err(error) if self.fallback_fetcher(&error, file).is_some() => Ok(None),
            Err(error) => Err(error),
            Ok(chunk) => {
                if usage.should_cache {
                    self.caches.insert(id, &chunk);
                }
                Ok(Some(chunk))
            }
        }
    }

    /// Returns a verified chunk of file `file` from the cache, the store or the remote source.
    ///
    /// # Errors
    /// Errors from [`larder_store::ChunkStore::get`]; `Unavailable` if fetching the chunk times
    /// out.
    pub fn chunk(&self, file: NodeId, id: &ChunkId) -> Result<Bytes> {
        if self.fetcher().is_none() {
            return self.caches.chunk(id, || self.load(file, id));
        }

        // Do not coalesce loads here. A reader should not have to wait for another reader's fetch
        // to fail before starting its own.
        if let Some(chunk) = self.cached(id) {
            return Ok(chunk);
        }
        let chunk = self.load(file, id)?;
        self.caches.insert(id, &chunk);
        Ok(chunk)
    }

    /// Like [`Contents::chunk`], but fetches the chunk if `stored` withholds it.
    pub(crate) fn chunk_from(
        &self,
        stored: FileChunks<'_>,
        file: NodeId,
        id: &ChunkId,
    ) -> Result<Bytes> {
        match self.fetcher() {
            Some(fetcher) if stored.is_withheld(id)? => fetcher.chunk(file, id),
            _ => self.chunk(file, id),
        }
    }

    /// Takes a just-fetched chunk from memory, for a caller that consumes or caches all of it.
    /// Reading it from the store would be slower, and it may not have been stored yet.
    fn take_fetched(&self, id: &ChunkId) -> Option<Bytes> {
        self.fetcher()?.take_fetched(id, WHOLE_CHUNK)
    }

    /// Returns a chunk of `file` from the store, or else from the remote source.
    fn load(&self, file: NodeId, id: &ChunkId) -> Result<Bytes> {
        if let Some(body) = self.take_fetched(id) {
            return Ok(body);
        }
        self.caches.count_miss();
        self.read_stored(file, id)
            .or_else(|error| match self.fallback_fetcher(&error, file) {
                // If the fetch fails too, no damage is logged: that error comes from the source.
                Some(fetcher) => fetcher.chunk(file, id),
                None => {
                    self.log_damage(file, &error);
                    Err(error)
                }
            })
    }

    /// Like `load`, but returns `None` instead of blocking.
    fn try_load(&self, id: &ChunkId) -> Option<Bytes> {
        if let Some(chunk) = self.take_fetched(id) {
            return Some(chunk);
        }
        let chunk = self.chunks.try_get(id)?;
        self.caches.count_miss();
        Some(chunk)
    }

    /// Logs the path of a damaged file, because the error names only a chunk.
    fn log_damage(&self, file: NodeId, error: &Error) {
        if error.kind() != ErrorKind::Corrupt {
            return;
        }
        let path = self
            .tree
            .path_of(file)
            .map_or_else(|_| "a deleted file".into(), |path| path.to_string());
        tracing::error!(
            path,
            node = %file,
            %error,
            "file is damaged; run `larder admin scrub` to list all damaged files"
        );
    }

    /// Like [`Contents::chunk`], but returns `None` instead of blocking.
    pub fn try_chunk(&self, id: &ChunkId) -> Option<Bytes> {
        if let Some(chunk) = self.cached(id) {
            return Some(chunk);
        }
        let chunk = self.try_load(id)?;
        self.caches.insert(id, &chunk);
        Some(chunk)
    }

    /// Returns the content of a single-chunk file if that is possible without blocking. This fast
    /// path avoids creating a [`FileReader`](crate::FileReader).
    pub fn try_content(&self, file: &Node) -> Option<Bytes> {
        let root = file.manifest_root().filter(|root| root.depth == 0)?;
        let [Extent { id, .. }] = &root.extents[..] else {
            return None;
        };
        // Anything unusual is left to the reader, which also reports damage.
        if id.is_hole() {
            return None;
        }
        self.try_chunk(id)
            .filter(|chunk| chunk.len() as u64 == root.size_bytes)
    }

    /// Like [`Contents::chunk`], but does not cache the chunk. For readers that consume the whole
    /// chunk once.
    pub fn chunk_uncached(&self, file: NodeId, id: &ChunkId) -> Result<Bytes> {
        match self.cached(id) {
            Some(chunk) => Ok(chunk),
            None => self.load(file, id),
        }
    }

    /// Like [`Contents::chunk_uncached`], but returns `None` instead of blocking.
    pub fn try_chunk_uncached(&self, id: &ChunkId) -> Option<Bytes> {
        self.cached(id).or_else(|| self.try_load(id))
    }

    /// Returns the chunk cache's hit and miss counts since the drive was opened.
    pub fn cache_counts(&self) -> CacheCounts {
        self.caches.counts()
    }

    /// Returns the next manifest pages of `file` that are needed to resolve `range`. Missing pages
    /// are fetched in one batch.
    ///
    /// # Errors
    /// Same as [`Contents::chunk`]; `Denied` if the reader is a file indexer, which may not trigger
    /// downloads.
    pub(crate) fn pages(
        &self,
        file: NodeId,
        lazy_manifest: &LazyManifest,
        range: &Range<u64>,
        context: ReadContext,
    ) -> Result<HashMap<ChunkId, Bytes>> {
        let ids = lazy_manifest.unread_pages(range, MAX_PAGES_PER_REQUEST);
        // Cache the pages of files up to a few GB, since they are likely to be needed again. The
        // pages of a larger file would evict everything else.
        let usage = ChunkUse {
            bytes: WHOLE_CHUNK,
            should_cache: ids.len() < MAX_PAGES_PER_REQUEST,
        };

        let mut pages = HashMap::new();
        let mut missing = Chunks::new();
        for id in ids {
            match self.local_chunk(file, &id, usage)? {
                Some(page) => _ = pages.insert(id, page),
                None => missing.push((id, PAGE_BYTES)),
            }
        }

        if !missing.is_empty()
            && let Some(fetcher) = self.fetcher()
        {
            let fetched = fetcher.wait_for(MissingChunks {
                context,
                ..MissingChunks::new(file, missing)
            })?;
            pages.extend(fetched);
        }
        Ok(pages)
    }

    /// Fetches and stores the chunks `ids` of the published `file`, so that other content may
    /// reference them while `lease` lasts. The hosts know nothing of such content, and may change
    /// or delete their file at any time.
    ///
    /// # Errors
    /// `Unavailable` if the chunks do not arrive in time; store errors.
    pub(crate) fn store_chunks(
        &self,
        file: NodeId,
        ids: &[ChunkId],
        lease: &Lease,
        context: ReadContext,
    ) -> Result<()> {
        let Some(fetcher) = self.fetcher() else {
            return Ok(());
        };
        // Lease before the lookup, so that cached chunks stay present.
        for id in ids {
            lease.protect(id);
        }

        let stored = FileChunks {
            store: &*self.chunks,
            is_hosted: true,
        };
        let mut missing = stored.missing(ids)?;
        let mut seen = HashSet::new();
        missing.retain(|id| seen.insert(*id));
        for batch in missing.chunks(STORE_BATCH_CHUNKS) {
            self.hosted.check_chunks(file, batch)?;
            let chunks = batch.iter().map(|id| (*id, ASSUMED_CHUNK_BYTES)).collect();
            let wanted = MissingChunks {
                context,
                ..MissingChunks::new(file, chunks)
            };
            for (id, body) in fetcher.wait_for(wanted)? {
                self.chunks.put(lease, &id, &body)?;
            }
        }
        Ok(())
    }

    /// Returns the stored chunks that `file` may use.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn chunks_of(&self, file: NodeId) -> Result<FileChunks<'_>> {
        FileChunks::of(&**self.tree.catalog(), &*self.chunks, file)
    }

    /// Returns how much of `node` is stored locally. Fetches nothing.
    pub fn residency(&self, node: &Node) -> Result<FileResidency> {
        let fully_local = FileResidency {
            bytes: node.size_bytes(),
            ranges: if node.size_bytes() == 0 { 0 } else { 1 },
        };
        match (node.manifest_root(), self.fetcher()) {
            (Some(root), Some(fetcher)) => {
                fetch::file_residency(self.chunks_of(node.id)?, root, &fetcher.unstored())
            }
            _ => Ok(fully_local),
        }
    }

    /// Calls `visit` with the chunk ids of each manifest page. Pages that are not available locally
    /// are skipped.
    pub fn for_each_chunk(
        &self,
        root: &ManifestRoot,
        mut visit: impl FnMut(&[ChunkId]) -> Result<()>,
    ) -> Result<()> {
        let read = |page: &ChunkId| fetch::local_page(&*self.chunks, page);
        PageWalk::default().visit(root, read, |extents, levels| {
            let is_leaf = levels == 0;
            if is_leaf {
                let ids = extents
                    .iter()
                    .map(|extent| extent.id)
                    .filter(|id| !id.is_hole());
                visit(&ids.collect::<Vec<ChunkId>>())?;
            }
            let should_continue = true;
            Ok(should_continue)
        })
    }

    /// Returns the manifest under `root`, expanded with all locally available pages.
    ///
    /// # Errors
    /// `Corrupt` for an invalid manifest; `Unsupported` if it has too many chunks.
    pub fn local_manifest(&self, root: &ManifestRoot) -> Result<LazyManifest> {
        let mut manifest = LazyManifest::new(root)?;
        for _ in 0..root.depth {
            manifest.expand_pages(&(0..root.size_bytes), |page| {
                fetch::local_page(&*self.chunks, page)
            })?;
        }
        Ok(manifest)
    }
}

/// Reads up to `max_bytes` at `offset` from one chunk or hole. The callback `load` returns the
/// chunk, given its id and whether the entire chunk is needed.
///
/// # Errors
/// `Corrupt` if the chunk's length differs from its extent's; errors from the callback.
pub(super) fn read_extent(
    located: LocatedExtent,
    offset: u64,
    max_bytes: u64,
    load: impl Fn(&ChunkId, bool) -> Result<Option<Bytes>>,
) -> Result<Option<Bytes>> {
    let skip = offset - located.start;
    let rest = located.extent.len_bytes - skip;
    if located.extent.id.is_hole() {
        let len = rest.min(max_bytes).min(ZEROS.len() as u64) as usize;
        return Ok(Some(ZEROS.slice(..len)));
    }

    let needs_whole_chunk = skip == 0 && rest <= max_bytes;
    let Some(chunk) = load(&located.extent.id, needs_whole_chunk)? else {
        return Ok(None);
    };
    if chunk.len() as u64 != located.extent.len_bytes {
        let message = format!(
            "the length of chunk {} does not match its extent",
            located.extent.id
        );
        return Err(Error::corrupt(message));
    }

    let len = rest.min(max_bytes) as usize;
    Ok(Some(chunk.slice(skip as usize..skip as usize + len)))
}

/// Reads up to 1 MiB of content at `offset`. Returns `None` at the end of the content.
pub(super) fn read_next_block(
    cursor: &mut ManifestCursor,
    offset: u64,
    get: impl Fn(&ChunkId) -> Result<Bytes>,
) -> Result<Option<Bytes>> {
    let read = |id: &ChunkId| get(id).map(Some);
    let Some(located) = cursor.locate(offset, read)?.map(ManifestEntry::located) else {
        return Ok(None);
    };
    match read_extent(located, offset, u64::MAX, |id, _| read(id))? {
        Some(bytes) => Ok(Some(bytes)),
        None => Err(Error::corrupt("a part of the content is empty")),
    }
}
