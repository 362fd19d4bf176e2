//! Builds manifest heads of files whose extents do not fit into memory. The result must equal that of
//! [`Manifest::to_head`](crate::Manifest::to_head), because equal contents are recognised by their heads.

use crate::manifest::{EXTENTS_MAX, Extent, HEAD_MAX, Head, PAGE_EXTENTS, store_page};
use crate::{ChunkId, Error, Result};

/// The maximum size of a file in bytes. Source: off_t of sys_types.h(0P) is signed.
pub const FILE_MAX_BYTES: u64 = i64::MAX as u64;

/// Builds the head of a file from its extents in file order, and stores each page as soon as it is full, so
/// that 1024 extents take only 40 bytes of memory.
#[derive(Debug, Default)]
pub struct HeadBuilder {
    size_bytes: u64,
    allocated_bytes: u64,
    /// Extents that are not in a page yet.
    rest: Vec<Extent>,
    pages: Vec<Extent>,
}

impl HeadBuilder {
    /// Appends `len_bytes` bytes of chunk `id` (or of a hole). Adjacent holes of a kind are merged. Full
    /// pages are passed to `put`, which must store them as chunks.
    ///
    /// # Errors
    /// Returns errors of `put`, `Invalid` over [`FILE_MAX_BYTES`] bytes, and `Unsupported` over
    /// [`EXTENTS_MAX`] extents.
    pub fn push(
        &mut self,
        id: ChunkId,
        len_bytes: u64,
        put: impl FnMut(ChunkId, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let size = self.size_bytes.checked_add(len_bytes).filter(|size| *size <= FILE_MAX_BYTES);
        self.size_bytes =
            size.ok_or_else(|| Error::invalid(format!("file is larger than {FILE_MAX_BYTES} bytes")))?;
        if id != ChunkId::HOLE {
            self.allocated_bytes += len_bytes;
        }
        match self.rest.last_mut() {
            _ if len_bytes == 0 => return Ok(()),
            Some(last) if id.is_hole() && last.id == id => {
                last.len_bytes += len_bytes;
                return Ok(());
            }
            _ => {}
        }
        if self.rest.len() == PAGE_EXTENTS {
            self.end_page(put)?;
        }
        if self.pages.len() * PAGE_EXTENTS + self.rest.len() >= EXTENTS_MAX {
            return Err(Error::unsupported(format!("file has more than {EXTENTS_MAX} chunks and holes")));
        }
        self.rest.push(Extent { id, len_bytes });
        Ok(())
    }

    /// Builds the head, storing the remaining pages with `put`.
    pub fn finish(mut self, mut put: impl FnMut(ChunkId, &[u8]) -> Result<()>) -> Result<Head> {
        let size_bytes = self.size_bytes;
        let allocated_bytes = self.allocated_bytes;
        if self.pages.is_empty() && self.rest.len() <= HEAD_MAX {
            return Ok(Head { size_bytes, allocated_bytes, depth: 0, extents: self.rest });
        }
        if !self.rest.is_empty() {
            self.end_page(&mut put)?;
        }
        Head { size_bytes, allocated_bytes, depth: 1, extents: self.pages }.into_paged(put)
    }

    fn end_page(&mut self, put: impl FnMut(ChunkId, &[u8]) -> Result<()>) -> Result<()> {
        self.pages.push(store_page(&self.rest, put)?);
        self.rest.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ErrorKind, Manifest};
    use std::collections::HashMap;

    #[test]
    fn builder_and_manifest_give_the_same_head() {
        for count in [0, 1, 64, 65, 1024, 1025, 2048, 70_000] {
            let mut manifest = Manifest::default();
            let mut builder = HeadBuilder::default();
            let mut pages = HashMap::new();
            let mut same_pages = HashMap::new();
            let mut put = |id, body: &[u8]| {
                pages.insert(id, body.to_vec());
                Ok(())
            };
            for i in 0..count {
                // Two holes in a row every 7 extents, and at the start of each page. Two unwritten ranges
                // after most of them.
                let id = match i {
                    _ if i % 7 < 2 || i % 1024 < 2 => ChunkId::HOLE,
                    _ if i % 7 < 4 => ChunkId::UNWRITTEN,
                    _ => ChunkId::from_body(&u32::to_le_bytes(i)),
                };
                manifest.push(id, 10);
                builder.push(id, 10, &mut put).expect("the page is stored");
            }
            let head = builder.finish(&mut put).expect("the upload is stored");
            let put_same = |id, body: &[u8]| {
                same_pages.insert(id, body.to_vec());
                Ok(())
            };
            let whole = manifest.to_head(put_same).expect("the page is stored");
            assert_eq!(head, whole, "{count} extents");
            assert_eq!(pages, same_pages, "{count} extents");
        }
    }

    #[test]
    fn a_file_larger_than_any_offset_is_refused() {
        let mut builder = HeadBuilder::default();
        builder.push(ChunkId::HOLE, FILE_MAX_BYTES, |_, _| Ok(())).expect("file has the maximum size");
        let error = builder.push(ChunkId::from_body(b"x"), 1, |_, _| Ok(())).expect_err("one byte too many");
        assert_eq!(error.kind(), ErrorKind::Invalid);
        let error = builder.push(ChunkId::HOLE, u64::MAX, |_, _| Ok(())).expect_err("size overflows");
        assert_eq!(error.kind(), ErrorKind::Invalid);
    }
}
