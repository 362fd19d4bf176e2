//! Manifests: the ordered chunks and holes that make up one version of a file.
//!
//! A node stores only the manifest root, a [`ManifestRoot`]. For a small file, the root lists the
//! extents directly. For a large file, it lists pages of extents, and each page is stored as a
//! chunk. A localized edit therefore rewrites only one page, and a node stays below 4 KiB.
//!
//! A page is encoded as a sequence of extents:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 40·i | 32 | id of the chunk or page; all zeros for a hole; zeros and a final 1 for an unwritten extent |
//! | 40·i + 32 | 8 | number of file bytes the extent covers, little endian, at least 1 |

use crate::{ChunkId, Error, Result, hex};
use serde::{Deserialize, Serialize};

/// The maximum number of extents in a manifest root. 64 extents take about 2.3 KiB in a node.
pub const MAX_ROOT_EXTENTS: usize = 64;
/// The number of extents in a full page. A full page is 40 KiB and covers about 256 MiB of a file.
pub const PAGE_EXTENTS: usize = 1024;
/// The size of one extent in a page, in bytes.
pub const EXTENT_BYTES: usize = 40;
/// The maximum number of page levels below a valid manifest root. Larder itself writes at most two
/// levels, because they already hold [`MAX_EXTENTS`] extents.
pub const MAX_DEPTH: u8 = 4;

/// The maximum number of extents in a file. This is the capacity of two page levels, or 16 TiB at
/// the average chunk size. The limit is needed because a page may reference the same child page
/// repeatedly, so a few untrusted bytes could otherwise describe more extents than fit in memory.
pub const MAX_EXTENTS: usize = MAX_ROOT_EXTENTS * PAGE_EXTENTS * PAGE_EXTENTS;

/// A range of a file that is covered by one chunk, one page of extents, or a hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Extent {
    /// The id of the chunk or page, [`ChunkId::HOLE`] or [`ChunkId::UNWRITTEN`].
    pub id: ChunkId,
    /// The number of file bytes covered. At least 1.
    pub len_bytes: u64,
}

/// The manifest root: the part of a manifest that is stored in the node itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ManifestRoot {
    /// The file size, including holes.
    pub size_bytes: u64,
    /// The file size excluding holes. [`ChunkId::UNWRITTEN`] extents count as allocated.
    pub allocated_bytes: u64,
    /// The number of page levels below the root. If 0, `extents` are chunks and holes.
    pub depth: u8,
    /// At most [`MAX_ROOT_EXTENTS`] extents.
    pub extents: Vec<Extent>,
}

impl ManifestRoot {
    /// Checks that there are at most [`MAX_DEPTH`] levels, and that the extents add up to the size
    /// of the file.
    ///
    /// # Errors
    /// `Corrupt` if either check fails.
    pub fn check(&self) -> Result<()> {
        if self.depth > MAX_DEPTH {
            return Err(Error::corrupt(format!(
                "manifest has too many levels: {}",
                self.depth
            )));
        }
        check_total(&self.extents, self.size_bytes)
    }

    /// Returns a strong validator: equal for equal manifests, different for different content.
    /// Source: RFC 9110 § 8.8.1.
    pub fn etag(&self) -> String {
        hex::encode(&self.digest())
    }

    /// Returns the raw bytes of [`ManifestRoot::etag`], used as the key of records about this
    /// content.
    pub fn digest(&self) -> [u8; 16] {
        // All bytes are hashed in one call, because the state of an incremental hasher takes 2 KB.
        let header_bytes = size_of_val(&self.size_bytes) + size_of_val(&self.depth);
        let mut bytes = Vec::with_capacity(header_bytes + self.extents.len() * EXTENT_BYTES);
        bytes.extend_from_slice(&self.size_bytes.to_le_bytes());
        bytes.push(self.depth);
        encode_into(&mut bytes, &self.extents);
        blake3::hash(&bytes).as_bytes()[..16]
            .try_into()
            .expect("the range has 16 bytes")
    }

    /// Returns the BLAKE3 hash of the whole content if it is known without reading the file. This
    /// is the case for empty files and single-chunk files (up to a few hundred KiB).
    pub fn content_hash(&self) -> Option<ChunkId> {
        match &self.extents[..] {
            [] => Some(ChunkId::from_body(b"")),
            [only] if self.depth == 0 && !only.id.is_hole() => Some(only.id),
            _ => None,
        }
    }

    /// Moves the extents into pages until at most [`MAX_ROOT_EXTENTS`] are left. Each page is
    /// passed to `put`.
    pub(crate) fn into_paged(
        mut self,
        mut put: impl FnMut(ChunkId, &[u8]) -> Result<()>,
    ) -> Result<Self> {
        while self.extents.len() > MAX_ROOT_EXTENTS {
            let pages = self
                .extents
                .chunks(PAGE_EXTENTS)
                .map(|page| store_page(page, &mut put));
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
        for extent in extents.iter() {
            manifest.push(extent.id, extent.len_bytes);
        }
        manifest
    }

    /// Appends `len_bytes` bytes of chunk `id`, or a hole. Adjacent holes of the same kind are
    /// merged.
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

    /// Returns the index of the extent that contains byte `offset`, or the number of extents if
    /// `offset` is not below the size of the file.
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

    /// Builds the manifest root. Each page is passed to `put`, which must store it as a chunk.
    ///
    /// # Errors
    /// Any error from `put`; `Unsupported` if there are more than [`MAX_EXTENTS`] extents.
    pub fn to_root(&self, put: impl FnMut(ChunkId, &[u8]) -> Result<()>) -> Result<ManifestRoot> {
        if self.extents.len() > MAX_EXTENTS {
            return Err(Error::unsupported(format!(
                "file has more than {MAX_EXTENTS} chunks and holes"
            )));
        }
        let allocated_bytes = self
            .extents
            .iter()
            .filter(|e| e.id != ChunkId::HOLE)
            .map(|e| e.len_bytes)
            .sum();
        ManifestRoot {
            size_bytes: self.size_bytes(),
            allocated_bytes,
            depth: 0,
            extents: self.extents.clone(),
        }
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
    Ok(Extent {
        id,
        len_bytes: page.iter().map(|extent| extent.len_bytes).sum(),
    })
}

/// Decodes a page and appends its extents to `into`.
///
/// # Errors
/// `Corrupt` unless `page` consists of between 1 and [`PAGE_EXTENTS`] whole extents.
pub fn decode(page: &[u8], into: &mut Vec<Extent>) -> Result<()> {
    let (extents, rest) = page.as_chunks::<EXTENT_BYTES>();
    if extents.is_empty() || !rest.is_empty() || extents.len() > PAGE_EXTENTS {
        return Err(Error::corrupt(format!(
            "manifest page has an invalid length: {} bytes",
            page.len()
        )));
    }
    into.extend(extents.iter().map(|bytes| Extent {
        id: ChunkId(bytes[..32].try_into().expect("the range has 32 bytes")),
        len_bytes: u64::from_le_bytes(bytes[32..].try_into().expect("the rest has 8 bytes")),
    }));
    Ok(())
}

/// Decodes a page that is expected to cover `len_bytes` bytes of a file.
///
/// # Errors
/// Same as [`decode`], and `Corrupt` if the page covers a different number of bytes.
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

/// Returns `Corrupt` unless every extent is at least 1 byte long and their lengths add up to
/// `len_bytes`.
fn check_total(extents: &[Extent], len_bytes: u64) -> Result<()> {
    let sum = extents
        .iter()
        .try_fold(0u64, |sum, extent| match extent.len_bytes {
            0 => None,
            len => sum.checked_add(len),
        });
    if sum == Some(len_bytes) {
        return Ok(());
    }
    Err(Error::corrupt(format!(
        "manifest covers {sum:?} bytes, expected {len_bytes}"
    )))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use bytes::Bytes;
    use std::collections::HashMap;

    /// Returns the manifest root, the manifest and the pages of a file with `chunks` chunks of 10
    /// bytes each.
    pub(crate) fn file(chunks: u32) -> (ManifestRoot, Manifest, HashMap<ChunkId, Bytes>) {
        let mut manifest = Manifest::default();
        (0..chunks).for_each(|i| manifest.push(ChunkId::from_body(&i.to_le_bytes()), 10));
        let mut pages = HashMap::new();
        let put = |id, body: &[u8]| {
            pages.insert(id, Bytes::copy_from_slice(body));
            Ok(())
        };
        let root = manifest.to_root(put).expect("the root is built");
        (root, manifest, pages)
    }

    fn manifest_with_extents(extents: u32) -> Manifest {
        let mut manifest = Manifest::default();
        for i in 0..extents {
            manifest.push(ChunkId::from_body(&i.to_le_bytes()), 100 + u64::from(i));
        }
        manifest
    }

    #[test]
    fn locate_finds_the_extent_containing_an_offset() {
        let manifest = manifest_with_extents(10);
        let at = |offset| manifest.locate(offset).next().map(|l| l.start);
        assert_eq!(
            (at(0), at(99), at(100), at(201)),
            (Some(0), Some(0), Some(100), Some(201))
        );
        assert_eq!(at(manifest.size_bytes()), None);
    }

    #[test]
    fn unwritten_ranges_count_as_allocated() {
        let mut manifest = Manifest::default();
        for (id, len_bytes) in [
            (ChunkId::HOLE, 1),
            (ChunkId::UNWRITTEN, 2),
            (ChunkId::UNWRITTEN, 3),
        ] {
            manifest.push(id, len_bytes);
        }
        let root = manifest
            .to_root(|_, _| Ok(()))
            .expect("a short manifest has no pages");
        assert_eq!(
            (root.size_bytes, root.allocated_bytes, root.extents.len()),
            (6, 5, 2)
        );
    }

    #[test]
    fn page_layout_is_stable() {
        let extent = Extent {
            id: ChunkId([7; 32]),
            len_bytes: 0x0102,
        };
        let page = encode(&[extent]);
        assert_eq!(page[..32], [7; 32]);
        assert_eq!(page[32..], [2, 1, 0, 0, 0, 0, 0, 0]);
        let mut decoded = Vec::new();
        decode(&page, &mut decoded).expect("page is valid");
        assert_eq!(decoded, [extent]);
    }
}
