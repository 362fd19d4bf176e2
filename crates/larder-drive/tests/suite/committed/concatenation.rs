//! Tests concatenating content by reference, as is done for the parts of an upload.

use super::{Fixture, fixture, name, noise};
use larder_core::NodeId;
use larder_drive::{FinalizedUpload, WriteTarget};

impl Fixture {
    /// Stores content without attaching it to a file.
    fn finalized(&self, bytes: &[u8]) -> FinalizedUpload {
        let mut upload = self.drive.upload();
        upload.write(bytes).expect("the bytes are stored");
        upload.finalize().expect("the content is complete")
    }
}

#[test]
fn concatenation_reuses_chunks_and_outlives_its_parts() {
    let f = fixture();
    let bytes = noise(16 << 20, 3);
    // Some parts end with a chunk that is too short to be reused.
    let ends = [0, 5, 5 << 20, (5 << 20) + 70_000, 11 << 20, bytes.len()];
    let parts: Vec<FinalizedUpload> = ends
        .windows(2)
        .map(|ends| f.finalized(&bytes[ends[0]..ends[1]]))
        .collect();
    let (_, before_bytes) = f.chunks.size();
    let mut joined = f.drive.upload();
    parts
        .iter()
        .for_each(|part| joined.append(part.root()).expect("the chunks are there"));
    assert_eq!(joined.written_bytes(), bytes.len() as u64);
    let joined = joined.finalize().expect("the content is complete");
    let new_bytes = f.chunks.size().1 - before_bytes;
    assert!(
        new_bytes < bytes.len() as u64 / 2,
        "{new_bytes} bytes were stored again"
    );

    drop(parts);
    f.sweep();
    let mut read = Vec::new();
    joined
        .read(|part| read.extend_from_slice(part))
        .expect("the chunks are there");
    assert!(read == bytes);
    let target = WriteTarget {
        parent: NodeId::ROOT,
        name: name("a"),
        expect: vec![],
        mtime: None,
        mode: 0o644,
    };
    joined
        .publish(&f.actor, target, Vec::new())
        .expect("the file is published");
    f.sweep();
    assert!(f.read("/a").expect("file exists") == bytes);
}
