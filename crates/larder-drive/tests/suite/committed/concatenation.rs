//! Tests that contents are joined by reference, as those of the pieces of an upload.

use super::{Fixture, fixture, name, noise};
use larder_core::NodeId;
use larder_drive::{SealedUpload, WriteTarget};

impl Fixture {
    /// Stores content that no file has.
    fn sealed(&self, bytes: &[u8]) -> SealedUpload {
        let mut upload = self.drive.upload();
        upload.write(bytes).expect("the bytes are stored");
        upload.seal().expect("the content is complete")
    }
}

#[test]
fn joined_contents_store_little_and_outlive_their_pieces() {
    let f = fixture();
    let bytes = noise(16 << 20, 3);
    // Some pieces end with a chunk that is too short to stay.
    let ends = [0, 5, 5 << 20, (5 << 20) + 70_000, 11 << 20, bytes.len()];
    let pieces: Vec<SealedUpload> = ends.windows(2).map(|ends| f.sealed(&bytes[ends[0]..ends[1]])).collect();
    let (_, before_bytes) = f.chunks.size();
    let mut joined = f.drive.upload();
    pieces.iter().for_each(|piece| joined.append(piece.head()).expect("the chunks are there"));
    assert_eq!(joined.written_bytes(), bytes.len() as u64);
    let joined = joined.seal().expect("the content is complete");
    let new_bytes = f.chunks.size().1 - before_bytes;
    assert!(new_bytes < bytes.len() as u64 / 2, "{new_bytes} bytes were stored again");

    drop(pieces);
    f.sweep();
    let mut read = Vec::new();
    joined.read(|part| read.extend_from_slice(part)).expect("the chunks are there");
    assert!(read == bytes);
    let target =
        WriteTarget { parent: NodeId::ROOT, name: name("a"), expect: vec![], mtime: None, mode: 0o644 };
    joined.publish(&f.actor, target, Vec::new()).expect("the file is published");
    f.sweep();
    assert!(f.read("/a").expect("file exists") == bytes);
}
