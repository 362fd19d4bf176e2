//! Tests which chunks of a changed file are kept, read and stored.

use super::*;
use larder_core::{Chunker, Extent, Manifest};
use std::collections::HashMap;

fn noise(len: usize) -> Vec<u8> {
    let mut out = vec![0; len];
    blake3::Hasher::new().finalize_xof().fill(&mut out);
    out
}

/// A file in memory.
#[derive(Default)]
struct InMemory<'a> {
    content: &'a [u8],
    read_bytes: u64,
    stored: HashMap<ChunkId, usize>,
    manifest: Manifest,
}

impl ChunkIo for InMemory<'_> {
    fn read(&mut self, fragment: Fragment, buffer: &mut Vec<u8>) -> Result<()> {
        self.read_bytes += fragment.len;
        buffer.extend_from_slice(&self.content[fragment.offset as usize..fragment.end() as usize]);
        Ok(())
    }

    fn put(&mut self, id: &ChunkId, body: &[u8]) -> Result<()> {
        self.stored.insert(*id, body.len());
        Ok(())
    }

    fn push_extent(&mut self, id: ChunkId, len_bytes: u64) -> Result<()> {
        self.manifest.push(id, len_bytes);
        Ok(())
    }
}

fn chunked(bytes: &[u8]) -> Manifest {
    let mut rechunker = Rechunker::new(InMemory::default());
    rechunker.add_bytes(bytes).expect("the bytes are stored");
    rechunker.finish().expect("the root is built").manifest
}

#[test]
fn chunks_do_not_depend_on_write_sizes_and_memory_is_bounded() {
    let bytes = noise(9 << 20);
    let mut chunker = Chunker::new();
    chunker.push(&bytes);
    let mut expected = Manifest::default();
    while let Some((id, body)) = chunker.finish() {
        expected.push(id, body.len() as u64);
    }
    for write_len in [4096, 65_537, 1 << 20, 3 << 20] {
        let mut rechunker = Rechunker::new(InMemory::default());
        for written in bytes.chunks(write_len) {
            rechunker.add_bytes(written).expect("the bytes are stored");
            assert!(
                rechunker.pending.len() <= 2 * MAX_BYTES + write_len,
                "writes of {write_len}"
            );
        }
        assert_eq!(
            rechunker.finish().expect("the root is built").manifest,
            expected,
            "writes of {write_len}"
        );
    }
}

#[test]
fn a_change_in_the_middle_replaces_only_nearby_chunks() {
    let old = noise(16 << 20);
    let manifest = chunked(&old);
    let mut new = old.clone();
    new[8 << 20] ^= 1;
    let mut rechunker = Rechunker::new(InMemory {
        content: &new,
        ..InMemory::default()
    });
    for located in manifest.locate(0) {
        let clean = Fragment::from_extent(located.start, located.extent);
        if located.start <= 8 << 20 && clean.end() > 8 << 20 {
            let mid = 8 << 20;
            if mid > clean.offset {
                rechunker
                    .add(clean.slice(clean.offset, mid))
                    .expect("the fragment is stored");
            }
            rechunker
                .add(Fragment {
                    offset: mid,
                    len: 1,
                    backing: BackingStore::Staged,
                })
                .expect("the fragment is stored");
            rechunker
                .add(clean.slice(mid + 1, clean.end()))
                .expect("the fragment is stored");
        } else {
            rechunker.add(clean).expect("the fragment is kept");
        }
    }
    let result = rechunker.finish().expect("the root is built");
    assert_eq!(result.manifest, chunked(&new));
    assert!(
        result.read_bytes < 4 << 20,
        "{} bytes read",
        result.read_bytes
    );
    assert!(
        result.stored.values().sum::<usize>() < 3 << 20,
        "{:?}",
        result.stored
    );
}

#[test]
fn rechunking_reads_little_even_if_boundaries_never_align() {
    let content = vec![0; 100 << 20];
    let mut rechunker = Rechunker::new(InMemory {
        content: &content,
        ..InMemory::default()
    });
    let len_bytes = 100_003;
    rechunker
        .add(Fragment {
            offset: 0,
            len: 1,
            backing: BackingStore::Staged,
        })
        .expect("the fragment is stored");
    for at in (0..content.len() as u64 - len_bytes).step_by(len_bytes as usize) {
        let whole_chunk = Fragment::from_extent(
            at,
            Extent {
                id: ChunkId([7; 32]),
                len_bytes,
            },
        );
        let fragment = if at == 0 {
            whole_chunk.slice(1, len_bytes)
        } else {
            whole_chunk
        };
        rechunker.add(fragment).expect("the fragment is kept");
    }
    let result = rechunker.finish().expect("the root is built");
    assert!(
        result.read_bytes < 10 << 20,
        "{} bytes read",
        result.read_bytes
    );
    assert_eq!(result.manifest.size_bytes(), 1048 * len_bytes);
}

/// Rechunks a file of `count` short records separated by holes, and returns its manifest.
/// `fragment` returns the fragment for the record at a given offset.
fn records(count: u64, fragment: impl Fn(u64) -> Fragment) -> Manifest {
    let content = vec![7; 14];
    let mut rechunker = Rechunker::new(Records {
        content: &content,
        manifest: Manifest::default(),
    });
    for at in (0..count).map(|number| number * 70_000) {
        rechunker.add(fragment(at)).expect("the fragment is stored");
        rechunker
            .add(Fragment {
                offset: at + 14,
                len: 70_000 - 14,
                backing: BackingStore::Hole,
            })
            .expect("the fragment is stored");
    }
    rechunker.finish().expect("the root is built").manifest
}

struct Records<'a> {
    content: &'a [u8],
    manifest: Manifest,
}

impl ChunkIo for Records<'_> {
    fn read(&mut self, fragment: Fragment, buffer: &mut Vec<u8>) -> Result<()> {
        buffer.extend_from_slice(&self.content[..fragment.len as usize]);
        Ok(())
    }

    fn put(&mut self, _: &ChunkId, _: &[u8]) -> Result<()> {
        Ok(())
    }

    fn push_extent(&mut self, id: ChunkId, len_bytes: u64) -> Result<()> {
        self.manifest.push(id, len_bytes);
        Ok(())
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn padding_keeps_sparse_files_within_the_server_extent_limit() {
    let chunk = BackingStore::Chunk {
        id: ChunkId([7; 32]),
        skip: 0,
        chunk_len: 14,
    };
    // The short records are either new or reused from an earlier version.
    for backing in [BackingStore::Staged, chunk] {
        let manifest = records(131_100, |offset| Fragment {
            offset,
            len: 14,
            backing,
        });
        assert_eq!(manifest.size_bytes(), 131_100 * 70_000);
        let extents = manifest.extents();
        let data: u64 = extents
            .iter()
            .filter(|e| !e.id.is_hole())
            .map(|e| e.len_bytes)
            .sum();
        assert!(
            data / 2048 >= extents.len() as u64,
            "{data} bytes in {}",
            extents.len()
        );
        let few = records(1000, |offset| Fragment {
            offset,
            len: 14,
            backing,
        });
        assert!(
            few.extents()
                .iter()
                .all(|e| e.id.is_hole() || e.len_bytes == 14)
        );
    }
}

#[test]
fn large_holes_are_kept_and_small_ones_become_data() {
    let content = [7; 100];
    let mut rechunker = Rechunker::new(InMemory {
        content: &content,
        ..InMemory::default()
    });
    let fragments = [
        (0, 100, BackingStore::Staged),
        (100, 50, BackingStore::Hole),
        (150, 1 << 20, BackingStore::Hole),
    ];
    for (offset, len, backing) in fragments {
        rechunker
            .add(Fragment {
                offset,
                len,
                backing,
            })
            .expect("the fragment is stored");
    }
    let manifest = rechunker.finish().expect("the root is built").manifest;
    let lens: Vec<_> = manifest
        .extents()
        .iter()
        .map(|e| (e.id.is_hole(), e.len_bytes))
        .collect();
    assert_eq!(lens, [(false, 150), (true, 1 << 20)]);
}
