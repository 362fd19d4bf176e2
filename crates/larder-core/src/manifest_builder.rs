//! Builds manifest roots incrementally, for files whose extents do not fit in memory. The result
//! must be identical to the root from [`Manifest::to_root`](crate::Manifest::to_root), because
//! contents are compared by their manifest roots.

use crate::manifest::{
    Extent, MAX_EXTENTS, MAX_ROOT_EXTENTS, ManifestRoot, PAGE_EXTENTS, store_page,
};
use crate::{ChunkId, Error, Result};

/// The maximum size of a file in bytes, which is the largest value of the signed type `off_t`.
/// Source: sys_types.h(0P).
pub const MAX_FILE_BYTES: u64 = i64::MAX as u64;

/// Builds a manifest root from extents supplied in file order. Each page of 1024 extents is stored
/// as soon as it is full, and only a 40-byte reference to it stays in memory.
#[derive(Debug, Default)]
pub struct ManifestBuilder {
    size_bytes: u64,
    allocated_bytes: u64,
    /// Extents that are not in a page yet.
    pending: Vec<Extent>,
    pages: Vec<Extent>,
}

impl ManifestBuilder {
    /// Appends `len_bytes` bytes of chunk `id`, or a hole. Adjacent holes of the same kind are
    /// merged. Full pages are passed to `put`, which must store them as chunks.
    ///
    /// # Errors
    /// Any error from `put`; `Invalid` if the file exceeds [`MAX_FILE_BYTES`]; `Unsupported` if it
    /// exceeds [`MAX_EXTENTS`] extents.
    pub fn push(
        &mut self,
        id: ChunkId,
        len_bytes: u64,
        put: impl FnMut(ChunkId, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let size = self
            .size_bytes
            .checked_add(len_bytes)
            .filter(|size| *size <= MAX_FILE_BYTES);
        self.size_bytes = size
            .ok_or_else(|| Error::invalid(format!("file is larger than {MAX_FILE_BYTES} bytes")))?;
        if id != ChunkId::HOLE {
            self.allocated_bytes += len_bytes;
        }

        if len_bytes == 0 {
            return Ok(());
        }
        if id.is_hole()
            && let Some(last) = self.pending.last_mut()
            && last.id == id
        {
            last.len_bytes += len_bytes;
            return Ok(());
        }

        if self.pending.len() == PAGE_EXTENTS {
            self.flush_page(put)?;
        }
        if self.pages.len() * PAGE_EXTENTS + self.pending.len() >= MAX_EXTENTS {
            return Err(Error::unsupported(format!(
                "file has more than {MAX_EXTENTS} chunks and holes"
            )));
        }
        self.pending.push(Extent { id, len_bytes });
        Ok(())
    }

    /// Stores the remaining pages with `put` and returns the manifest root.
    pub fn finish(
        mut self,
        mut put: impl FnMut(ChunkId, &[u8]) -> Result<()>,
    ) -> Result<ManifestRoot> {
        let size_bytes = self.size_bytes;
        let allocated_bytes = self.allocated_bytes;
        if self.pages.is_empty() && self.pending.len() <= MAX_ROOT_EXTENTS {
            return Ok(ManifestRoot {
                size_bytes,
                allocated_bytes,
                depth: 0,
                extents: self.pending,
            });
        }
        if !self.pending.is_empty() {
            self.flush_page(&mut put)?;
        }
        ManifestRoot {
            size_bytes,
            allocated_bytes,
            depth: 1,
            extents: self.pages,
        }
        .into_paged(put)
    }

    fn flush_page(&mut self, put: impl FnMut(ChunkId, &[u8]) -> Result<()>) -> Result<()> {
        self.pages.push(store_page(&self.pending, put)?);
        self.pending.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ErrorKind, Manifest};
    use std::collections::HashMap;

    #[test]
    fn builder_produces_the_same_root_as_manifest() {
        for count in [0, 1, 64, 65, 1024, 1025, 2048, 70_000] {
            let mut manifest = Manifest::default();
            let mut builder = ManifestBuilder::default();
            let mut pages = HashMap::new();
            let mut expected_pages = HashMap::new();
            let mut put = |id, body: &[u8]| {
                pages.insert(id, body.to_vec());
                Ok(())
            };
            for i in 0..count {
                // Adjacent holes every 7 extents and at the start of each page, usually followed by
                // two unwritten ranges.
                let id = match i {
                    _ if i % 7 < 2 || i % 1024 < 2 => ChunkId::HOLE,
                    _ if i % 7 < 4 => ChunkId::UNWRITTEN,
                    _ => ChunkId::from_body(&u32::to_le_bytes(i)),
                };
                manifest.push(id, 10);
                builder.push(id, 10, &mut put).expect("the page is stored");
            }
            let root = builder.finish(&mut put).expect("the root is built");
            let put_expected = |id, body: &[u8]| {
                expected_pages.insert(id, body.to_vec());
                Ok(())
            };
            let expected_root = manifest.to_root(put_expected).expect("the page is stored");
            assert_eq!(root, expected_root, "{count} extents");
            assert_eq!(pages, expected_pages, "{count} extents");
        }
    }

    #[test]
    fn rejects_files_above_the_maximum_size() {
        let mut builder = ManifestBuilder::default();
        builder
            .push(ChunkId::HOLE, MAX_FILE_BYTES, |_, _| Ok(()))
            .expect("file has the maximum size");
        let error = builder
            .push(ChunkId::from_body(b"x"), 1, |_, _| Ok(()))
            .expect_err("one byte too many");
        assert_eq!(error.kind(), ErrorKind::Invalid);
        let error = builder
            .push(ChunkId::HOLE, u64::MAX, |_, _| Ok(()))
            .expect_err("size overflows");
        assert_eq!(error.kind(), ErrorKind::Invalid);
    }
}
