//! Manifests: the ordered chunks and holes of one version of a file.
//!
//! A node stores a [`Head`]. The head of a short file lists its extents. The head of a long file lists pages
//! of extents, and each page is itself a chunk. So a local change rewrites one page, and a node stays below
//! 4 KiB.
//!
//! The plain bytes of a page are its extents, one after the other:
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 40·i | 32 | id of the chunk or page; zeros for a hole; zeros and a final 1 for one that is allocated |
//! | 40·i + 32 | 8 | bytes of the file that the extent covers, little endian, at least 1 |

use crate::{ChunkId, Error, Result, hex};
use serde::{Deserialize, Serialize};

/// The maximum number of extents in a head. 64 extents take about 2.3 KiB of a node.
pub const HEAD_MAX: usize = 64;
/// The number of extents in a full page. The page has 40 KiB and covers about 256 MiB of a file.
pub const PAGE_EXTENTS: usize = 1024;
/// The size of one extent in a page, in bytes.
pub const EXTENT_BYTES: usize = 40;
/// The maximum number of page levels in a valid head. Two levels hold [`EXTENTS_MAX`] extents.
pub const DEPTH_MAX: u8 = 4;

/// The maximum number of extents of a file: as many as two levels of pages hold, which is 16 TiB of average
/// chunks. The limit is needed because a page may list the same page repeatedly: a few untrusted bytes could
/// otherwise describe more extents than fit into memory.
pub const EXTENTS_MAX: usize = HEAD_MAX * PAGE_EXTENTS * PAGE_EXTENTS;

/// A run of a file that is covered by one chunk, one page of extents, or a hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Extent {
    /// The id of the chunk or page, [`ChunkId::HOLE`] or [`ChunkId::UNWRITTEN`].
    pub id: ChunkId,
    /// Number of bytes of the file that it covers, at least 1.
    pub len_bytes: u64,
}

/// The part of a manifest that the node itself stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Head {
    /// Size of the file, with holes.
    pub size_bytes: u64,
    /// Size of the file without its holes, except those that are [`ChunkId::UNWRITTEN`].
    pub allocated_bytes: u64,
    /// Number of page levels below the head; 0 if `extents` are chunks and holes.
    pub depth: u8,
    /// At most [`HEAD_MAX`] extents.
    pub extents: Vec<Extent>,
}

impl Head {
    /// Checks that there are at most [`DEPTH_MAX`] levels, and that the extents add up to the size of the
    /// file.
    ///
    /// # Errors
    /// `Corrupt` if not.
    pub fn check(&self) -> Result<()> {
        if self.depth > DEPTH_MAX {
            return Err(Error::corrupt(format!("manifest has too many levels: {}", self.depth)));
        }
        check_total(&self.extents, self.size_bytes)
    }

    /// Returns a strong validator: equal for equal manifests, different for different content. Source:
    /// RFC 9110 § 8.8.1.
    pub fn etag(&self) -> String {
        hex::digits(&self.digest())
    }

    /// Returns the bytes of [`Head::etag`], a key for records about a content.
    pub fn digest(&self) -> [u8; 16] {
        // All bytes are hashed in one call, because the state of an incremental hasher takes 2 KB.
        let mut bytes = Vec::with_capacity(9 + self.extents.len() * EXTENT_BYTES);
        bytes.extend_from_slice(&self.size_bytes.to_le_bytes());
        bytes.push(self.depth);
        encode_into(&mut bytes, &self.extents);
        blake3::hash(&bytes).as_bytes()[..16].try_into().expect("the range has 16 bytes")
    }

    /// Returns the BLAKE3 hash of the content if the head has it: for files of one chunk, up to some 100 KiB,
    /// and for empty ones.
    pub fn content_hash(&self) -> Option<ChunkId> {
        match &self.extents[..] {
            [] => Some(ChunkId::from_body(b"")),
            [only] if self.depth == 0 && !only.id.is_hole() => Some(only.id),
            _ => None,
        }
    }

    /// Moves the extents into pages until at most [`HEAD_MAX`] are left. Each page is passed to `put`.
    pub(crate) fn into_paged(mut self, mut put: impl FnMut(ChunkId, &[u8]) -> Result<()>) -> Result<Self> {
        while self.extents.len() > HEAD_MAX {
            let pages = self.extents.chunks(PAGE_EXTENTS).map(|page| store_page(page, &mut put));
            self.extents = pages.collect::<Result<_>>()?;
            self.depth += 1;
        }
        Ok(self)
    }
}

/// The ordered extents of one version of a file, with all pages expanded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    extents: Vec<Extent>,
    /// `ends[i]` is the offset just after extent `i`.
    ends: Vec<u64>,
}

/// An extent with its position in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocatedExtent {
    /// Offset of the extent's first byte in the file.
    pub start: u64,
    /// The extent.
    pub extent: Extent,
}

impl Manifest {
    pub(crate) fn from_extents(extents: &[Extent]) -> Self {
        let mut manifest = Self::default();
        manifest.reserve(extents.len());
        extents.iter().for_each(|extent| manifest.push(extent.id, extent.len_bytes));
        manifest
    }

    /// Appends `len_bytes` bytes of chunk `id` (or of a hole). Adjacent holes of a kind are merged.
    pub fn push(&mut self, id: ChunkId, len_bytes: u64) {
        if len_bytes == 0 {
            return;
        }
        let end = self.size_bytes() + len_bytes;
        match self.extents.last_mut() {
            Some(last) if id.is_hole() && last.id == id => {
                last.len_bytes += len_bytes;
                *self.ends.last_mut().expect("each extent has an end") = end;
            }
            _ => {
                self.extents.push(Extent { id, len_bytes });
                self.ends.push(end);
            }
        }
    }

    /// Returns the size of the file in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Returns the extents in file order.
    pub fn extents(&self) -> &[Extent] {
        &self.extents
    }

    /// Returns the index of the extent that contains byte `offset`, or the number of extents if `offset` is
    /// not below the size of the file.
    pub fn index_at(&self, offset: u64) -> usize {
        self.ends.partition_point(|end| *end <= offset)
    }

    /// Returns the extents in file order, starting with the one that contains byte `offset`.
    pub fn locate(&self, offset: u64) -> impl Iterator<Item = LocatedExtent> + '_ {
        (self.index_at(offset)..self.extents.len()).map(|i| LocatedExtent {
            start: self.ends[i] - self.extents[i].len_bytes,
            extent: self.extents[i],
        })
    }

    /// Builds the head. Each page is passed to `put`, which must store it as a chunk.
    ///
    /// # Errors
    /// Returns errors of `put`, and `Unsupported` over [`EXTENTS_MAX`] extents.
    pub fn to_head(&self, put: impl FnMut(ChunkId, &[u8]) -> Result<()>) -> Result<Head> {
        if self.extents.len() > EXTENTS_MAX {
            return Err(Error::unsupported(format!("file has more than {EXTENTS_MAX} chunks and holes")));
        }
        let allocated_bytes =
            self.extents.iter().filter(|e| e.id != ChunkId::HOLE).map(|e| e.len_bytes).sum();
        Head { size_bytes: self.size_bytes(), allocated_bytes, depth: 0, extents: self.extents.clone() }
            .into_paged(put)
    }

    pub(crate) fn reserve(&mut self, extents: usize) {
        self.extents.reserve_exact(extents);
        self.ends.reserve_exact(extents);
    }
}

/// Stores a page and returns the extent that refers to it.
pub(crate) fn store_page(
    page: &[Extent],
    mut put: impl FnMut(ChunkId, &[u8]) -> Result<()>,
) -> Result<Extent> {
    let body = encode(page);
    let id = ChunkId::from_body(&body);
    put(id, &body)?;
    Ok(Extent { id, len_bytes: page.iter().map(|extent| extent.len_bytes).sum() })
}

/// Decodes a page and appends its extents to `into`.
///
/// # Errors
/// `Corrupt` if `page` does not have the length of 1 to [`PAGE_EXTENTS`] extents.
pub fn decode(page: &[u8], into: &mut Vec<Extent>) -> Result<()> {
    let (extents, rest) = page.as_chunks::<EXTENT_BYTES>();
    if extents.is_empty() || !rest.is_empty() || extents.len() > PAGE_EXTENTS {
        return Err(Error::corrupt(format!("manifest page has an invalid length: {} bytes", page.len())));
    }
    into.extend(extents.iter().map(|bytes| Extent {
        id: ChunkId(bytes[..32].try_into().expect("the range has 32 bytes")),
        len_bytes: u64::from_le_bytes(bytes[32..].try_into().expect("the rest has 8 bytes")),
    }));
    Ok(())
}

/// Decodes a page that covers `len_bytes` bytes of a file.
///
/// # Errors
/// Same as [`decode`]; `Corrupt` if the page covers another number of bytes.
pub fn decode_page(page: &[u8], len_bytes: u64) -> Result<Vec<Extent>> {
    let mut extents = Vec::new();
    decode(page, &mut extents)?;
    check_total(&extents, len_bytes)?;
    Ok(extents)
}

/// Encodes `extents` as a page.
pub fn encode(extents: &[Extent]) -> Vec<u8> {
    let mut page = Vec::with_capacity(extents.len() * EXTENT_BYTES);
    encode_into(&mut page, extents);
    page
}

fn encode_into(page: &mut Vec<u8>, extents: &[Extent]) {
    for extent in extents {
        page.extend_from_slice(&extent.id.0);
        page.extend_from_slice(&extent.len_bytes.to_le_bytes());
    }
}

/// Returns `Corrupt` unless every extent is at least 1 byte long and their lengths add up to `len_bytes`.
fn check_total(extents: &[Extent], len_bytes: u64) -> Result<()> {
    let sum =
        extents.iter().try_fold(0u64, |sum, e| sum.checked_add(e.len_bytes).filter(|_| e.len_bytes > 0));
    if sum == Some(len_bytes) {
        return Ok(());
    }
    Err(Error::corrupt(format!("manifest covers {sum:?} bytes, expected {len_bytes}")))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use bytes::Bytes;
    use std::collections::HashMap;

    /// Returns a file of `chunks` chunks of 10 bytes each, and its pages.
    pub(crate) fn file(chunks: u32) -> (Head, Manifest, HashMap<ChunkId, Bytes>) {
        let mut manifest = Manifest::default();
        (0..chunks).for_each(|i| manifest.push(ChunkId::from_body(&i.to_le_bytes()), 10));
        let mut pages = HashMap::new();
        let put = |id, body: &[u8]| {
            pages.insert(id, Bytes::copy_from_slice(body));
            Ok(())
        };
        let head = manifest.to_head(put).expect("the head is built");
        (head, manifest, pages)
    }

    fn long(extents: u32) -> Manifest {
        let mut manifest = Manifest::default();
        for i in 0..extents {
            manifest.push(ChunkId::from_body(&i.to_le_bytes()), 100 + u64::from(i));
        }
        manifest
    }

    #[test]
    fn a_byte_is_found_in_its_extent() {
        let manifest = long(10);
        let at = |offset| manifest.locate(offset).next().map(|l| l.start);
        assert_eq!((at(0), at(99), at(100), at(201)), (Some(0), Some(0), Some(100), Some(201)));
        assert_eq!(at(manifest.size_bytes()), None);
    }

    #[test]
    fn unwritten_ranges_count_as_allocated() {
        let mut manifest = Manifest::default();
        for (id, len_bytes) in [(ChunkId::HOLE, 1), (ChunkId::UNWRITTEN, 2), (ChunkId::UNWRITTEN, 3)] {
            manifest.push(id, len_bytes);
        }
        let head = manifest.to_head(|_, _| Ok(())).expect("a short manifest has no pages");
        assert_eq!((head.size_bytes, head.allocated_bytes, head.extents.len()), (6, 5, 2));
    }

    #[test]
    fn page_layout_is_golden() {
        let extent = Extent { id: ChunkId([7; 32]), len_bytes: 0x0102 };
        let page = encode(&[extent]);
        assert_eq!(page[..32], [7; 32]);
        assert_eq!(page[32..], [2, 1, 0, 0, 0, 0, 0, 0]);
        let mut back = Vec::new();
        decode(&page, &mut back).expect("page is valid");
        assert_eq!(back, [extent]);
    }
}
