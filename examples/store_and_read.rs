//! Stores two nearly identical files as chunks in a data directory, and reads them back.
//!
//! Run with `cargo run --example store_and_read [DIR]`.

use larder_core::Chunker;
use larder_store::log::{LogDeps, LogSettings, LogStore};
use larder_store::{ChunkStore, PutOutcome};
use std::error::Error;
use std::io::Read;
use std::path::PathBuf;

fn random(bytes: &mut [u8]) {
    std::fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(bytes))
        .expect("random bytes were read");
}

fn main() -> Result<(), Box<dyn Error>> {
    let temporary = tempfile::tempdir()?;
    let folder = std::env::args_os()
        .nth(1)
        .map_or(temporary.path().join("data"), PathBuf::from);
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let deps = LogDeps {
        boot_id,
        random,
        key: None,
        trace: None,
    };
    let store = LogStore::open(&folder, LogSettings::default(), &deps)?;

    // The first file is five million random bytes. The second is a copy with one byte prepended.
    let mut first = vec![0; 5_000_000];
    random(&mut first);
    let second = [&[1], &first[..]].concat();
    for file in [&first, &second] {
        let mut ids = Vec::new();
        let mut new_bytes = 0;
        let lease = store.lease(); // protects new chunks from garbage collection until they are referenced
        let mut chunker = Chunker::new();
        chunker.push(file);
        while let Some((id, body)) = chunker.next_chunk().or_else(|| chunker.finish()) {
            if let PutOutcome::New { stored_bytes } = store.put(&lease, &id, &body)? {
                new_bytes += stored_bytes;
            }
            ids.push(id);
        }
        store.sync()?; // from here on the chunks survive a power cut
        let mut read = Vec::new();
        for id in &ids {
            read.extend_from_slice(&store.get(id)?); // verified against the chunk's hash
        }
        assert!(read == *file, "the file read back differs");
        println!(
            "{} bytes in {} chunks: {new_bytes} bytes newly stored",
            file.len(),
            ids.len()
        );
    }
    Ok(store.close()?)
}
