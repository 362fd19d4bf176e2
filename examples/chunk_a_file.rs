//! Splits a file into chunks, inserts one byte, and shows how few chunks change.
//!
//! Run with `cargo run --example chunk_a_file [FILE]`.

use larder_core::{ChunkId, Chunker};
use std::collections::HashSet;
use std::error::Error;

fn chunks(bytes: &[u8]) -> Vec<(ChunkId, usize)> {
    let mut chunker = Chunker::new();
    chunker.push(bytes);
    let next = || chunker.next_chunk().or_else(|| chunker.finish());
    std::iter::from_fn(next)
        .map(|(id, body)| (id, body.len()))
        .collect()
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut bytes = match std::env::args_os().nth(1) {
        Some(path) => std::fs::read(path)?,
        // The digits of all numbers below a million: nearly six million bytes.
        None => (0..1_000_000)
            .flat_map(|number: u32| number.to_string().into_bytes())
            .collect(),
    };
    let before = chunks(&bytes);
    for (id, len) in &before {
        println!("{id} {len}");
    }
    // This shifts all later bytes. Chunk boundaries are content-defined, so they shift with the
    // data.
    bytes.insert(bytes.len() / 2, b'!');
    let original_ids: HashSet<ChunkId> = before.iter().map(|(id, _)| *id).collect();
    let after = chunks(&bytes);
    let changed = after
        .iter()
        .filter(|(id, _)| !original_ids.contains(id))
        .count();
    println!(
        "after inserting one byte, {changed} of {} chunks are new",
        after.len()
    );
    Ok(())
}
