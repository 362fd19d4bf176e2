//! Validates a file's manifest and checks that the store has all its chunks. A `ContentCheck` holds
//! the lease on those chunks, so it must outlive the commit.

use larder_core::chunker::MAX_BYTES;
use larder_core::{
    ChunkId, Error, ErrorKind, Extent, MAX_FILE_BYTES, ManifestRoot, Result, manifest, stop,
};
use larder_store::{ChunkStore, Lease};
use std::collections::{BTreeSet, HashMap};

/// Maximum number of missing chunks listed in one rejection. The rest are listed once these have
/// arrived.
pub(crate) const MAX_MISSING_CHUNKS: usize = 4096;

/// Content with up to this many extents is accepted however small they are. That many extents take
/// 12 MiB of a reader's memory.
const MAX_UNCHECKED_EXTENTS: u64 = 262_144;
/// Minimum average extent length in bytes, for content with more than `MAX_UNCHECKED_EXTENTS`
/// extents. FastCDC produces chunks of at least 64 KiB. Chunks between large holes can be smaller,
/// but even an application that writes single memory pages produces 4 KiB for each pair of a chunk
/// and a hole.
const MIN_AVG_EXTENT_BYTES: u64 = 2048;

/// Number of manifest pages that are accepted however short they are. Content with more pages must
/// average at least [`MIN_AVG_PAGE_EXTENTS`] extents per page. Larder itself fills every page
/// except the last of each level. Millions of short pages would need millions of entries in memory.
const MAX_SHORT_PAGES: usize = 1024;
/// Minimum average number of extents per page, for content with many pages.
const MIN_AVG_PAGE_EXTENTS: usize = manifest::PAGE_EXTENTS / 4;

/// Which chunks are allowed to be missing from the store, because devices host them.
#[derive(Clone, Copy)]
pub(crate) enum HostedChunks {
    /// No chunks.
    Nothing,
    /// All chunks.
    Everything,
}

/// Validates file content. While this value is alive, a lease protects the referenced chunks from
/// garbage collection.
pub(crate) struct ContentCheck<'a> {
    chunks: &'a dyn ChunkStore,
    lease: Lease,
    missing_chunks: BTreeSet<ChunkId>,
    /// Memoized totals of the pages checked so far, by ID and level. Without this, a few pages that
    /// reference each other repeatedly could take practically forever to check.
    page_totals: HashMap<(ChunkId, u8), Totals>,
    /// Number of pages read for the current content. `page_extents` counts the extents in them.
    page_count: usize,
    page_extents: usize,
}

/// The totals of a list of extents.
#[derive(Clone, Copy, Default)]
struct Totals {
    size_bytes: u64,
    allocated_bytes: u64,
    /// Bytes in chunks. This is the allocated size minus unwritten ranges, which can be arbitrarily
    /// long.
    stored_bytes: u64,
    /// The number of chunks and holes.
    extents: u64,
}

impl Totals {
    /// Returns the totals of a single chunk, hole or unwritten range.
    fn of_leaf(extent: &Extent) -> Self {
        // An unwritten range is allocated but not stored, and `is_hole` is true for it as well.
        let is_allocated = extent.id != ChunkId::HOLE;
        let is_stored = !extent.id.is_hole();
        Self {
            size_bytes: extent.len_bytes,
            allocated_bytes: if is_allocated { extent.len_bytes } else { 0 },
            stored_bytes: if is_stored { extent.len_bytes } else { 0 },
            extents: 1,
        }
    }
}

impl<'a> ContentCheck<'a> {
    pub(crate) fn new(chunks: &'a dyn ChunkStore) -> Self {
        let lease = chunks.lease();
        Self {
            chunks,
            lease,
            missing_chunks: BTreeSet::new(),
            page_totals: HashMap::new(),
            page_count: 0,
            page_extents: 0,
        }
    }

    /// Returns the chunks that the store lacks, up to [`MAX_MISSING_CHUNKS`].
    pub(crate) fn missing_chunks(&self) -> &BTreeSet<ChunkId> {
        &self.missing_chunks
    }

    /// Validates every level of a manifest, as far as the store has its pages. Missing chunks are
    /// not an error: they are added to [`ContentCheck::missing_chunks`].
    ///
    /// The check continues if the client disconnects, so that the work can benefit the client's
    /// next request. A device times out after 20 s, and then sends the same content again.
    ///
    /// # Errors
    /// - `Invalid` if the sizes are inconsistent, if there are too many extents or short pages, or
    ///   if the content is larger than [`MAX_FILE_BYTES`].
    /// - `Unavailable` if the request was canceled.
    /// - Chunk store errors.
    pub(crate) fn check_content(&mut self, root: &ManifestRoot) -> Result<()> {
        self.check_hosted(root, HostedChunks::Nothing)
    }

    /// Like [`ContentCheck::check_content`], but for device-hosted content. The store must have the
    /// manifest pages, but may lack the chunks that are `hosted`.
    ///
    /// # Errors
    /// Same as [`ContentCheck::check_content`].
    pub(crate) fn check_hosted(&mut self, root: &ManifestRoot, hosted: HostedChunks) -> Result<()> {
        if root.size_bytes > MAX_FILE_BYTES {
            return Err(invalid(&format!("more than {MAX_FILE_BYTES} bytes")));
        }

        self.page_count = 0;
        self.page_extents = 0;
        if self.page_totals.len() > MAX_SHORT_PAGES {
            // An entry can contain many files, so limit the size of `page_totals`. Files that share
            // pages then have those pages read again, which could take a long time, so give up here
            // if the client has disconnected.
            stop::check()?;
            self.page_totals.clear();
        }

        let totals = stop::finish(|| self.check_level(&root.extents, root.depth, hosted))?;
        if !matches!(hosted, HostedChunks::Nothing) {
            // These pages were accepted even if the store lacks their chunks. The next content may
            // not be hosted, so it must not skip them as already checked.
            self.page_totals.clear();
        }

        // The totals are meaningless if a chunk is missing.
        if !self.missing_chunks.is_empty() {
            return Ok(());
        }
        if totals.extents > MAX_UNCHECKED_EXTENTS
            && totals.stored_bytes / MIN_AVG_EXTENT_BYTES < totals.extents
        {
            return Err(invalid("too many small chunks and holes"));
        }
        if (totals.size_bytes, totals.allocated_bytes) == (root.size_bytes, root.allocated_bytes) {
            Ok(())
        } else {
            Err(size_mismatch_error())
        }
    }

    /// Returns the totals of `extents`. They are meaningless if a chunk is missing.
    fn check_level(
        &mut self,
        extents: &[Extent],
        depth: u8,
        hosted: HostedChunks,
    ) -> Result<Totals> {
        let ids: Vec<ChunkId> = extents
            .iter()
            .map(|extent| extent.id)
            .filter(|id| !id.is_hole())
            .collect();
        self.chunks.verify_possession(&ids)?;

        // Take the lease before the lookup, so that chunks that are found cannot be collected
        // afterwards.
        for id in &ids {
            self.lease.protect(id);
        }

        // At depth 0, the extents are the file's chunks. Above that, they are manifest pages.
        let missing = if depth > 0 {
            self.chunks.missing(&ids)?
        } else {
            self.find_missing(extents, &ids, hosted)?
        };
        let capacity = MAX_MISSING_CHUNKS - self.missing_chunks.len();
        self.missing_chunks.extend(missing.iter().take(capacity));

        let mut total = Totals::default();
        for extent in extents {
            let part = match depth {
                0 => Totals::of_leaf(extent),
                _ if missing.contains(&extent.id) => continue,
                _ => self.check_page(extent, depth, hosted)?,
            };

            let size_bytes = total
                .size_bytes
                .checked_add(part.size_bytes)
                .ok_or_else(size_mismatch_error)?;
            // Cannot overflow: there are at most as many extents as bytes.
            total.extents += part.extents;
            // Cannot overflow: neither sum ever exceeds the size.
            total.allocated_bytes += part.allocated_bytes;
            total.stored_bytes += part.stored_bytes;
            total.size_bytes = size_bytes;
            if extent.len_bytes == 0 || total.extents > manifest::MAX_EXTENTS as u64 {
                return Err(size_mismatch_error());
            }
        }
        Ok(total)
    }

    /// Returns the chunks in `ids` that are missing from the store, unless all chunks are allowed
    /// to be elsewhere.
    ///
    /// # Errors
    /// `Invalid` if a chunk's length differs from its extent's length, which would make the file
    /// unreadable. Also chunk store errors.
    fn find_missing(
        &self,
        extents: &[Extent],
        ids: &[ChunkId],
        hosted: HostedChunks,
    ) -> Result<Vec<ChunkId>> {
        let lengths = self.chunks.lengths(ids)?;
        let extent_lengths = extents
            .iter()
            .filter(|extent| !extent.id.is_hole())
            .map(|extent| extent.len_bytes);

        let may_be_hosted = !matches!(hosted, HostedChunks::Nothing);
        let mut missing = Vec::new();
        for ((id, length), extent_len) in ids.iter().zip(lengths).zip(extent_lengths) {
            match length {
                None if may_be_hosted && extent_len > MAX_BYTES as u64 => {
                    return Err(invalid("a chunk is too long"));
                }
                None if may_be_hosted => {}
                None => missing.push(*id),
                Some(length) if length != extent_len => {
                    return Err(invalid("a chunk and its extent have different lengths"));
                }
                Some(_) => {}
            }
        }
        Ok(missing)
    }

    fn check_page(&mut self, page: &Extent, depth: u8, hosted: HostedChunks) -> Result<Totals> {
        let cached = self.page_totals.get(&(page.id, depth)).copied();
        let totals = match cached {
            Some(totals) => totals,
            None if page.id.is_hole() => return Err(invalid("expected a page instead of a hole")),
            None => {
                stop::check()?;
                let mut children = Vec::new();
                let body = self.chunks.get(&page.id)?;
                manifest::decode(&body, &mut children).map_err(|error| invalid(error.message()))?;

                self.page_count += 1;
                self.page_extents += children.len();
                if self.page_count > MAX_SHORT_PAGES
                    && self.page_extents / self.page_count < MIN_AVG_PAGE_EXTENTS
                {
                    return Err(invalid("too many short pages"));
                }

                let totals = self.check_level(&children, depth - 1, hosted)?;
                self.page_totals.insert((page.id, depth), totals);
                totals
            }
        };

        let is_complete = self.missing_chunks.is_empty();
        if is_complete && totals.size_bytes != page.len_bytes {
            return Err(size_mismatch_error());
        }
        Ok(totals)
    }
}

fn size_mismatch_error() -> Error {
    invalid("its sizes are inconsistent")
}

fn invalid(reason: &str) -> Error {
    Error::new(
        ErrorKind::Invalid,
        format!("invalid file content: {reason}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Stop;
    use larder_store::memory::MemoryChunks;

    fn put(chunks: &MemoryChunks, body: &[u8]) -> ChunkId {
        let id = ChunkId::from_body(body);
        chunks
            .put(&chunks.lease(), &id, body)
            .expect("the content is stored");
        id
    }

    /// Stores a page that lists the given extent `times` times.
    fn page(chunks: &MemoryChunks, child: Extent, times: usize) -> Extent {
        let extents = vec![child; times];
        let id = put(chunks, &manifest::encode(&extents));
        Extent {
            id,
            len_bytes: child.len_bytes * times as u64,
        }
    }

    fn root(extents: Vec<Extent>, depth: u8) -> ManifestRoot {
        let size_bytes = extents.iter().map(|extent| extent.len_bytes).sum();
        ManifestRoot {
            size_bytes,
            allocated_bytes: size_bytes,
            depth,
            extents,
        }
    }

    #[test]
    fn checked_chunks_are_protected_from_gc() {
        let chunks = MemoryChunks::default();
        let chunk = Extent {
            id: put(&chunks, b"a"),
            len_bytes: 1,
        };
        let page = page(&chunks, chunk, 2);
        let mut contents = ContentCheck::new(&chunks);
        contents
            .check_content(&root(vec![page], 1))
            .expect("the content is valid");
        assert!(contents.missing_chunks().is_empty());
        chunks.sweep(|_| false);
        assert_eq!(
            chunks
                .missing(&[chunk.id, page.id])
                .expect("the index lookup succeeds"),
            []
        );
        drop(contents);
        chunks.sweep(|_| false);
        assert_eq!(
            chunks
                .missing(&[chunk.id, page.id])
                .expect("the index lookup succeeds"),
            [chunk.id, page.id]
        );
    }

    #[test]
    fn check_continues_after_client_disconnects() {
        let chunks = MemoryChunks::default();
        let chunk = Extent {
            id: put(&chunks, b"a"),
            len_bytes: 1,
        };
        let long = root(vec![page(&chunks, chunk, 2)], 1);
        let stop = Stop::new();
        stop.set();
        stop.scope(|| ContentCheck::new(&chunks).check_content(&long))
            .expect("the content is valid");
    }

    #[test]
    fn extent_length_must_match_chunk_length() {
        let chunks = MemoryChunks::default();
        let id = put(&chunks, b"four");
        for (len_bytes, is_valid) in [
            (4, true),
            (3, false),
            (5, false),
            (1 << 63, false),
            (u64::MAX, false),
        ] {
            let extent = Extent { id, len_bytes };
            let page = Extent {
                id: put(&chunks, &manifest::encode(&[extent])),
                len_bytes,
            };
            for root in [root(vec![extent], 0), root(vec![page], 1)] {
                let outcome = ContentCheck::new(&chunks).check_content(&root);
                assert_eq!(
                    outcome.map_err(|error| error.kind()),
                    is_valid.then_some(()).ok_or(ErrorKind::Invalid)
                );
            }
        }
        let hole = Extent {
            id: ChunkId::HOLE,
            len_bytes: 1 << 62,
        };
        let sparse = ManifestRoot {
            allocated_bytes: 0,
            ..root(vec![hole], 0)
        };
        ContentCheck::new(&chunks)
            .check_content(&sparse)
            .expect("holes can have any length");
    }

    #[test]
    fn unwritten_ranges_do_not_raise_the_small_chunk_limit() {
        let chunks = MemoryChunks::default();
        let unwritten = Extent {
            id: ChunkId::UNWRITTEN,
            len_bytes: 1 << 40,
        };
        ContentCheck::new(&chunks)
            .check_content(&root(vec![unwritten], 0))
            .expect("unwritten ranges count as allocated");
        let small = Extent {
            id: put(&chunks, b"a"),
            len_bytes: 1,
        };
        let extents = [vec![unwritten], vec![small; manifest::PAGE_EXTENTS - 1]].concat();
        let len_bytes = extents.iter().map(|extent| extent.len_bytes).sum();
        let children = Extent {
            id: put(&chunks, &manifest::encode(&extents)),
            len_bytes,
        };
        let many = root(vec![page(&chunks, children, manifest::PAGE_EXTENTS)], 2);
        let rejected = ContentCheck::new(&chunks)
            .check_content(&many)
            .expect_err("too many small chunks");
        assert_eq!(rejected.kind(), ErrorKind::Invalid);
    }

    #[test]
    fn files_beyond_the_largest_offset_are_rejected() {
        let chunks = MemoryChunks::default();
        for (len_bytes, fits) in [
            (MAX_FILE_BYTES, true),
            (MAX_FILE_BYTES + 1, false),
            (u64::MAX, false),
        ] {
            let hole = Extent {
                id: ChunkId::HOLE,
                len_bytes,
            };
            let outcome = ContentCheck::new(&chunks).check_content(&ManifestRoot {
                allocated_bytes: 0,
                ..root(vec![hole], 0)
            });
            assert_eq!(
                outcome.map_err(|error| error.kind()),
                fits.then_some(()).ok_or(ErrorKind::Invalid)
            );
        }
    }

    #[test]
    fn sparse_files_may_have_small_chunks_between_holes() {
        let chunks = MemoryChunks::default();
        let data = Extent {
            id: put(&chunks, &[7; 4096]),
            len_bytes: 4096,
        };
        let hole = Extent {
            id: ChunkId::HOLE,
            len_bytes: 65_536,
        };
        let extents: Vec<Extent> = [data, hole]
            .into_iter()
            .cycle()
            .take(manifest::PAGE_EXTENTS)
            .collect();
        let len_bytes = extents.iter().map(|extent| extent.len_bytes).sum();
        let mut page = Extent {
            id: put(&chunks, &manifest::encode(&extents)),
            len_bytes,
        };
        page = self::page(&chunks, page, manifest::PAGE_EXTENTS);
        let many = ManifestRoot {
            allocated_bytes: 4 * 512 * 1024 * 4096,
            ..root(vec![page; 4], 2)
        };
        ContentCheck::new(&chunks)
            .check_content(&many)
            .expect("a sparse file may have 4 million extents");
    }

    #[test]
    fn many_short_pages_are_rejected() {
        let chunks = MemoryChunks::default();
        for (count, is_accepted) in [(MAX_SHORT_PAGES - 1, true), (MAX_SHORT_PAGES, false)] {
            let leaf = |len_bytes| {
                page(
                    &chunks,
                    Extent {
                        id: ChunkId::HOLE,
                        len_bytes,
                    },
                    1,
                )
            };
            let leaves: Vec<Extent> = (1..=count as u64).map(leaf).collect();
            let len_bytes = leaves.iter().map(|leaf| leaf.len_bytes).sum();
            let top = Extent {
                id: put(&chunks, &manifest::encode(&leaves)),
                len_bytes,
            };
            let sparse = ManifestRoot {
                allocated_bytes: 0,
                ..root(vec![top], 2)
            };
            assert_eq!(
                ContentCheck::new(&chunks).check_content(&sparse).is_ok(),
                is_accepted,
                "{count}"
            );
        }
    }

    #[test]
    fn endlessly_repeated_pages_are_rejected_early() {
        let chunks = MemoryChunks::default();
        let mut top = Extent {
            id: put(&chunks, b"a"),
            len_bytes: 1,
        };
        for depth in 1..=manifest::MAX_DEPTH {
            top = page(&chunks, top, manifest::PAGE_EXTENTS);
            let mut contents = ContentCheck::new(&chunks);
            let outcome =
                contents.check_content(&root(vec![top; manifest::MAX_ROOT_EXTENTS], depth));
            match depth {
                // The most extents that a file with small chunks may have.
                1 => outcome.expect("the content is valid"),
                _ => assert_eq!(
                    outcome.expect_err("there are too many").kind(),
                    ErrorKind::Invalid
                ),
            }
        }
    }
}
