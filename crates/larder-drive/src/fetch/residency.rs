//! Determines which chunks of a file are local and which are missing, without contacting the
//! server.
//!
//! Manifests are read page by page, and identical pages only once. Memory use therefore stays low
//! for very large files, and for manifests that repeat a few pages many times.

use super::FileChunks;
use bytes::Bytes;
use larder_core::manifest::{self, EXTENT_BYTES, PAGE_EXTENTS};
use larder_core::{ChunkId, ErrorKind, Extent, ManifestRoot, Result, stop};
use larder_policy::Amount;
use larder_store::ChunkStore;
use std::collections::{HashMap, HashSet};

/// Maximum number of a file's chunks to request at once (1 GiB at the average chunk size).
pub(super) const MAX_CHUNKS_PER_SCAN: usize = 4096;
/// Maximum size of a manifest page in bytes. A page's actual size is unknown until it is read.
pub(crate) const PAGE_BYTES: u32 = (PAGE_EXTENTS * EXTENT_BYTES) as u32;

/// The local state of a file: how much of it is on this machine, and whether its changes have been
/// stored and uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalState {
    /// Created or changed in a mount, and not closed or synced since.
    BeingWritten,
    /// Written data could not be stored, and will be lost on unmount.
    NotStored,
    /// Fully local, with a change that the server does not have yet.
    Pending,
    /// Fully local.
    Available,
    /// Partly local.
    Partial,
    /// No content is local.
    OnlineOnly,
}

impl LocalState {
    /// Returns the label reported to tools. These labels are a stable interface.
    pub fn label(self) -> &'static str {
        match self {
            LocalState::BeingWritten => "being written",
            LocalState::NotStored => "not stored",
            LocalState::Pending => "pending",
            LocalState::Available => "available",
            LocalState::Partial => "partial",
            LocalState::OnlineOnly => "online-only",
        }
    }
}

/// The part of a file that is on this device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileResidency {
    /// Bytes, including holes.
    pub bytes: u64,
    /// Number of contiguous runs that these bytes form.
    pub ranges: u64,
}

/// The result of scanning a file's manifest for missing chunks.
pub(super) struct ScanResult {
    /// The size of the whole file. Its `chunks` count is 0 while manifest pages are missing.
    pub(super) total: Amount,
    pub(super) local: Amount,
    /// Up to [`MAX_CHUNKS_PER_SCAN`] missing chunks with their lengths; empty if the whole file is
    /// local.
    pub(super) missing: Vec<(ChunkId, u32)>,
    /// True if the missing chunks are manifest pages.
    pub(super) are_pages: bool,
    /// Where the next scan resumes once `missing` has arrived. `None` while manifest pages are
    /// missing.
    pub(super) scanned_prefix: Option<ScannedPrefix>,
}

/// The prefix of a file that has been scanned and whose missing chunks have been requested. The
/// next scan resumes after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ScannedPrefix {
    /// The digest of the content.
    content_digest: [u8; 16],
    /// Length of the prefix in bytes.
    bytes: u64,
    /// Size of the whole content.
    total: Amount,
    /// The amount that will be local once the requested chunks have arrived.
    local: Amount,
}

/// Finds the next missing chunks of a file. If `scanned_prefix` is given, its chunks must have
/// arrived, and the scan resumes after it.
///
/// # Errors
/// `Corrupt` for an invalid manifest; `Unavailable` if this thread's work was canceled; index
/// errors.
pub(super) fn scan(
    chunks: FileChunks<'_>,
    root: &ManifestRoot,
    scanned_prefix: Option<ScannedPrefix>,
) -> Result<ScanResult> {
    let content_digest = root.digest();
    let scanned_prefix = scanned_prefix.filter(|prefix| prefix.content_digest == content_digest);
    let mut scanner = Scanner {
        resume_from: scanned_prefix.map(|prefix| prefix.bytes),
        ..Scanner::new(chunks, &[])
    };
    let result = scanner.scan_file(root)?;

    if !scanner.missing_pages.is_empty() {
        let missing = scanner
            .missing_pages
            .into_iter()
            .map(|id| (id, PAGE_BYTES))
            .collect();
        let total = Amount {
            bytes: root.allocated_bytes,
            chunks: 0,
        };
        return Ok(ScanResult {
            total,
            local: Amount::default(),
            missing,
            are_pages: true,
            scanned_prefix: None,
        });
    }

    let missing = scanner.missing;
    let total = scanned_prefix.map_or(result.total, |prefix| prefix.total);
    let local = match scanned_prefix {
        // Nothing is missing, so the whole file is local. `prefix.local` could be too low, because
        // it does not count the chunks that readers have fetched in the meantime.
        _ if missing.is_empty() => total,
        Some(prefix) => prefix.local,
        None => result.local,
    };

    let requested = missing.iter().map(|(_, len)| Amount {
        bytes: u64::from(*len),
        chunks: 1,
    });
    let scanned_prefix = ScannedPrefix {
        content_digest,
        bytes: scanner.overflow_offset.unwrap_or(root.size_bytes),
        total,
        local: requested.fold(local, Amount::plus),
    };
    Ok(ScanResult {
        total,
        local,
        missing,
        are_pages: false,
        scanned_prefix: Some(scanned_prefix),
    })
}

/// Returns how much of a file is local, counting the `unstored` chunks as local. Extents listed in
/// missing pages count as missing.
///
/// # Errors
/// Same as [`scan`].
pub(crate) fn file_residency(
    chunks: FileChunks<'_>,
    root: &ManifestRoot,
    unstored: &[ChunkId],
) -> Result<FileResidency> {
    Ok(Scanner::new(chunks, unstored).scan_file(root)?.residency)
}

/// Returns a page of a manifest if it is on this device.
pub(crate) fn local_page(chunks: &dyn ChunkStore, page: &ChunkId) -> Result<Option<Bytes>> {
    match chunks.get(page) {
        Ok(body) => Ok(Some(body)),
        // Treat a damaged page as missing, so that it is fetched again from the server.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the chunks in `extents` that the file has to fetch.
fn missing_ids(chunks: FileChunks<'_>, extents: &[Extent]) -> Result<HashSet<ChunkId>> {
    let ids: Vec<ChunkId> = extents
        .iter()
        .map(|extent| extent.id)
        .filter(|id| !id.is_hole())
        .collect();
    Ok(chunks.missing(&ids)?.into_iter().collect())
}

/// How much of a byte range of a file is on this device.
#[derive(Clone, Copy, Debug, Default)]
struct RangeResidency {
    /// All chunks in the range, excluding holes.
    total: Amount,
    /// The local chunks.
    local: Amount,
    residency: FileResidency,
    /// True if the first byte is local.
    is_start_local: bool,
    /// True if the last byte is local.
    is_end_local: bool,
}

impl RangeResidency {
    fn extent(extent: &Extent, is_local: bool) -> Self {
        let bytes = extent.len_bytes;
        let total = if extent.id.is_hole() {
            Amount::default()
        } else {
            Amount { bytes, chunks: 1 }
        };
        if !is_local {
            return Self {
                total,
                ..Self::default()
            };
        }
        let residency = FileResidency { bytes, ranges: 1 };
        Self {
            total,
            local: total,
            residency,
            is_start_local: true,
            is_end_local: true,
        }
    }

    fn followed_by(self, next: Self) -> Self {
        let [first, second] = [self.residency, next.residency];
        let mut ranges = first.ranges + second.ranges;
        if self.is_end_local && next.is_start_local {
            // The two runs that meet at the boundary become one.
            ranges -= 1;
        }
        Self {
            total: self.total.plus(next.total),
            local: self.local.plus(next.local),
            residency: FileResidency {
                bytes: first.bytes + second.bytes,
                ranges,
            },
            is_start_local: self.is_start_local,
            is_end_local: next.is_end_local,
        }
    }
}

/// Scans a file's manifest for local and missing chunks.
struct Scanner<'a> {
    chunks: FileChunks<'a>,
    /// Chunks that have arrived but are not in the store yet.
    unstored: &'a [ChunkId],
    /// If set, the search starts at this offset and stops when `missing` is full.
    resume_from: Option<u64>,
    /// Memoized results, by page and level.
    pages: HashMap<(Extent, u8), RangeResidency>,
    /// The missing manifest pages, up to [`MAX_CHUNKS_PER_SCAN`] of them.
    missing_pages: Vec<ChunkId>,
    /// The missing chunks with their lengths, up to [`MAX_CHUNKS_PER_SCAN`] of them.
    missing: Vec<(ChunkId, u32)>,
    /// The position of the first missing chunk that did not fit into `missing`.
    overflow_offset: Option<u64>,
}

impl<'a> Scanner<'a> {
    fn new(chunks: FileChunks<'a>, unstored: &'a [ChunkId]) -> Self {
        Self {
            chunks,
            unstored,
            resume_from: None,
            pages: HashMap::new(),
            missing_pages: Vec::new(),
            missing: Vec::new(),
            overflow_offset: None,
        }
    }

    fn scan_file(&mut self, root: &ManifestRoot) -> Result<RangeResidency> {
        root.check()?;
        self.scan_extents(&root.extents, root.depth, 0)
    }

    /// Scans the given extents, which begin at byte `start` of the file and have `levels` levels of
    /// pages below them.
    fn scan_extents(
        &mut self,
        extents: &[Extent],
        levels: u8,
        start: u64,
    ) -> Result<RangeResidency> {
        let mut missing = HashSet::new();
        if levels == 0 {
            missing = missing_ids(self.chunks, extents)?;
            missing.retain(|id| !self.unstored.contains(id));
        }

        let mut combined: Option<RangeResidency> = None;
        let mut end = start;
        for extent in extents {
            let start = end;
            end += extent.len_bytes;
            // Only a resumed scan may skip extents, because the first scan computes the totals.
            let is_full = self.overflow_offset.is_some();
            if let Some(from) = self.resume_from
                && (end <= from || is_full)
            {
                continue;
            }

            let result = if levels > 0 {
                self.scan_page(extent, levels, start)?
            } else {
                let is_local = !missing.contains(&extent.id);
                if !is_local {
                    self.add_missing(extent, start);
                }
                RangeResidency::extent(extent, is_local)
            };
            combined = match combined {
                Some(earlier) => Some(earlier.followed_by(result)),
                None => Some(result),
            };
        }
        Ok(combined.unwrap_or_default())
    }

    fn add_missing(&mut self, extent: &Extent, start: u64) {
        if self.missing.len() < MAX_CHUNKS_PER_SCAN {
            // An extent longer than any chunk cannot be fetched, and the server will reject the
            // request.
            self.missing.push((
                extent.id,
                u32::try_from(extent.len_bytes).unwrap_or(u32::MAX),
            ));
        } else if self.overflow_offset.is_none() {
            self.overflow_offset = Some(start);
        }
    }

    fn scan_page(&mut self, page: &Extent, level: u8, start: u64) -> Result<RangeResidency> {
        // A repeated page's missing chunks were already added on the first visit.
        if let Some(result) = self.pages.get(&(*page, level)) {
            return Ok(*result);
        }
        stop::check()?;
        let result = match local_page(self.chunks.store, &page.id)? {
            Some(body) => self.scan_extents(
                &manifest::decode_page(&body, page.len_bytes)?,
                level - 1,
                start,
            )?,
            None => {
                if self.missing_pages.len() < MAX_CHUNKS_PER_SCAN {
                    self.missing_pages.push(page.id);
                }
                RangeResidency::default()
            }
        };
        self.pages.insert((*page, level), result);
        Ok(result)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use larder_core::Manifest;
    use larder_store::memory::MemoryChunks;

    pub(in crate::fetch) fn unhosted(store: &dyn ChunkStore) -> FileChunks<'_> {
        let is_hosted = false;
        FileChunks { store, is_hosted }
    }

    /// Builds a file of `chunks` chunks. The store gets the chunks for which `local` returns true,
    /// and also the manifest pages if `pages` is true.
    fn file(
        store: &MemoryChunks,
        chunks: u32,
        local: impl Fn(u32) -> bool,
        pages: bool,
    ) -> ManifestRoot {
        let mut manifest = Manifest::default();
        let lease = store.lease();
        for number in 0..chunks {
            let body = number.to_le_bytes();
            let id = ChunkId::from_body(&body);
            manifest.push(id, 4);
            if local(number) {
                store.put(&lease, &id, &body).expect("chunk was stored");
            }
        }
        let keep = |id, body: &[u8]| {
            if pages {
                store.put(&lease, &id, body).map(drop)
            } else {
                Ok(())
            }
        };
        manifest.to_root(keep).expect("the manifest root is built")
    }

    #[test]
    fn local_ranges_are_counted() {
        let store = MemoryChunks::default();
        for (chunks, ranges) in [(60, 6), (3000, 300)] {
            // Some of the ranges span two pages.
            let root = file(
                &store,
                chunks,
                |number| (2..5).contains(&(number % 10)),
                true,
            );
            let local = u64::from(chunks) * 3 / 10;
            let residency =
                file_residency(unhosted(&store), &root, &[]).expect("the data is readable");
            assert_eq!(
                residency,
                FileResidency {
                    bytes: local * 4,
                    ranges
                }
            );
            let result = scan(unhosted(&store), &root, None).expect("the data is readable");
            assert_eq!(
                (result.local.chunks, result.total.chunks),
                (local, chunks.into())
            );
            assert_eq!(result.missing.len() as u64, u64::from(chunks) - local);
        }
    }

    #[test]
    fn missing_pages_are_fetched_before_their_chunks() {
        let store = MemoryChunks::default();
        let root = file(&store, 3000, |number| number < 100, false);
        let result = scan(unhosted(&store), &root, None).expect("the data is readable");
        assert!(
            result.are_pages && result.missing.len() == 3,
            "{:?}",
            result.missing.len()
        );
        assert_eq!(
            result.total,
            Amount {
                bytes: 12_000,
                chunks: 0
            }
        );
        assert_eq!(
            file_residency(unhosted(&store), &root, &[]).expect("the data is readable"),
            FileResidency::default()
        );
    }

    #[test]
    fn long_file_is_scanned_in_parts() {
        let store = MemoryChunks::default();
        let root = file(&store, 10_000, |number| number == 5, true);
        let mut scanned_prefix = None;
        for (local, missing) in [
            (1, MAX_CHUNKS_PER_SCAN),
            (4097, MAX_CHUNKS_PER_SCAN),
            (8193, 1807),
        ] {
            let result =
                scan(unhosted(&store), &root, scanned_prefix).expect("the data is readable");
            assert_eq!(
                (result.local.chunks, result.missing.len()),
                (local, missing)
            );
            assert_eq!(
                result.total,
                Amount {
                    bytes: 40_000,
                    chunks: 10_000
                }
            );
            scanned_prefix = result.scanned_prefix;
        }
        let other = file(&store, 9000, |_| false, true);
        let result = scan(unhosted(&store), &other, scanned_prefix).expect("the data is readable");
        assert_eq!(
            result.local.chunks, 1,
            "different content is scanned from the start"
        );
    }

    #[test]
    fn repeated_pages_are_counted_without_reading_them_again() {
        const REPEATS: u64 = PAGE_EXTENTS as u64;
        let store = MemoryChunks::default();
        let lease = store.lease();
        let put = |body: &[u8]| {
            let id = ChunkId::from_body(body);
            store.put(&lease, &id, body).expect("the chunk is stored");
            id
        };
        let local = Extent {
            id: put(b"a"),
            len_bytes: 1,
        };
        let absent = Extent {
            id: ChunkId::from_body(b"b"),
            len_bytes: 1,
        };
        let extents: Vec<Extent> = [local, absent]
            .into_iter()
            .cycle()
            .take(PAGE_EXTENTS)
            .collect();
        let mut page = Extent {
            id: put(&manifest::encode(&extents)),
            len_bytes: REPEATS,
        };
        for _ in 0..2 {
            let body = manifest::encode(&[page; PAGE_EXTENTS]);
            page = Extent {
                id: put(&body),
                len_bytes: page.len_bytes * REPEATS,
            };
        }
        // The file now has 2^30 extents.
        let size_bytes = page.len_bytes;
        let root = ManifestRoot {
            size_bytes,
            allocated_bytes: size_bytes,
            depth: 3,
            extents: vec![page],
        };
        let residency = file_residency(unhosted(&store), &root, &[]).expect("the data is readable");
        assert_eq!(
            residency,
            FileResidency {
                bytes: size_bytes / 2,
                ranges: size_bytes / 2
            }
        );
        let result = scan(unhosted(&store), &root, None).expect("the data is readable");
        assert_eq!(
            (result.local.chunks, result.missing.len()),
            (size_bytes / 2, PAGE_EXTENTS / 2)
        );
    }
}
