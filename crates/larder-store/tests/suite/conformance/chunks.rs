//! The guarantees of every chunk store.

use super::ChunkCase;
use bytes::Bytes;
use larder_core::{ChunkId, ErrorKind, chunker};
use larder_store::chunks::{ChunkStore, PutOutcome};

pub(super) const CASES: &[ChunkCase] = &[
    ("stored chunks are returned", stored_chunks_are_returned),
    ("a missing chunk is not found", a_missing_chunk_is_not_found),
    ("a second put writes nothing", a_second_put_writes_nothing),
    (
        "chunks can be stored together",
        chunks_can_be_stored_together,
    ),
    (
        "missing returns absent chunks in order",
        missing_returns_absent_chunks_in_order,
    ),
    (
        "concurrent writers of one chunk do not interfere",
        concurrent_writers_do_not_interfere,
    ),
];

/// Returns incompressible bytes.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new()
        .update(&seed.to_le_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}

fn bodies() -> Vec<Vec<u8>> {
    let text = b"a line of text, and another one\n".repeat(3000);
    let mut half = noise(1, 100_000);
    half.resize(300_000, 0);
    let lens = [
        0,
        1,
        63,
        4096,
        65_536,
        chunker::AVG_BYTES,
        chunker::MAX_BYTES,
    ];
    lens.iter()
        .map(|len| noise(*len as u64, *len))
        .chain([text, half, vec![0; chunker::MAX_BYTES]])
        .collect()
}

fn stored_chunks_are_returned(store: &dyn ChunkStore) {
    let lease = store.lease();
    for body in bodies() {
        let put = store
            .put(&lease, &ChunkId::from_body(&body), &body)
            .expect("the content is stored");
        assert!(
            matches!(put, PutOutcome::New { .. }),
            "{} bytes",
            body.len()
        );
    }
    let check = || {
        for body in bodies() {
            let id = ChunkId::from_body(&body);
            store.read_ahead(&[id]);
            let cached = store.try_get(&id);
            assert!(
                cached.is_none_or(|found| found == body),
                "{} bytes in memory",
                body.len()
            );
            let found = store.get(&id).expect("chunk exists");
            assert!(found == body, "{} bytes", body.len());
            let lengths = store
                .lengths(&[id, ChunkId([9; 32])])
                .expect("store is readable");
            assert_eq!(lengths, [Some(body.len() as u64), None]);
        }
    };
    check();
    store.sync().expect("the log is durable");
    drop(lease);
    check();
}

fn a_missing_chunk_is_not_found(store: &dyn ChunkStore) {
    assert_eq!(
        store
            .get(&ChunkId([9; 32]))
            .expect_err("never stored")
            .kind(),
        ErrorKind::NotFound
    );
    assert_eq!(store.try_get(&ChunkId([9; 32])), None);
    store.read_ahead(&[ChunkId([9; 32]), ChunkId::HOLE]);
    assert_eq!(
        store
            .get(&ChunkId::HOLE)
            .expect_err("holes are not stored")
            .kind(),
        ErrorKind::NotFound
    );
}

fn a_second_put_writes_nothing(store: &dyn ChunkStore) {
    let body = noise(1, 10_000);
    let id = ChunkId::from_body(&body);
    assert!(matches!(
        store
            .put(&store.lease(), &id, &body)
            .expect("the content is stored"),
        PutOutcome::New { .. }
    ));
    assert_eq!(
        store
            .put(&store.lease(), &id, &body)
            .expect("chunk is stored"),
        PutOutcome::Duplicate
    );
    store.sync().expect("the log is durable");
    assert_eq!(
        store
            .put(&store.lease(), &id, &body)
            .expect("chunk is stored"),
        PutOutcome::Duplicate
    );
}

fn chunks_can_be_stored_together(store: &dyn ChunkStore) {
    let lease = store.lease();
    let chunk = |body: Vec<u8>| (ChunkId::from_body(&body), Bytes::from(body));
    let chunks: Vec<(ChunkId, Bytes)> = bodies().into_iter().map(chunk).collect();
    // On the first call the store already has one of the chunks, and on the second it has all of
    // them.
    store
        .put(&lease, &chunks[3].0, &chunks[3].1)
        .expect("the content is stored");
    for _ in 0..2 {
        store
            .put_all(&lease, &chunks)
            .expect("the contents are stored");
    }
    for (id, body) in &chunks {
        assert!(
            store.get(id).expect("chunk exists") == *body,
            "{} bytes",
            body.len()
        );
    }
}

fn missing_returns_absent_chunks_in_order(store: &dyn ChunkStore) {
    let lease = store.lease();
    let bodies: Vec<Vec<u8>> = (0..20).map(|i| noise(i, 100)).collect();
    let ids: Vec<ChunkId> = bodies.iter().map(|body| ChunkId::from_body(body)).collect();
    for (id, body) in ids.iter().zip(&bodies).step_by(3) {
        store.put(&lease, id, body).expect("the content is stored");
    }
    let absent: Vec<ChunkId> = (0..20).filter(|i| i % 3 != 0).map(|i| ids[i]).collect();
    assert_eq!(store.missing(&ids).expect("store is readable"), absent);
    assert_eq!(store.missing(&[]).expect("store is readable"), []);
}

fn concurrent_writers_do_not_interfere(store: &dyn ChunkStore) {
    std::thread::scope(|scope| {
        for writer in 0..4u64 {
            scope.spawn(move || {
                let lease = store.lease();
                for i in 0..50 {
                    // Half of the bodies are the same for all writers.
                    let body = noise(
                        if i % 2 == 0 {
                            i
                        } else {
                            1000 * (writer + 1) + i
                        },
                        5000,
                    );
                    store
                        .put(&lease, &ChunkId::from_body(&body), &body)
                        .expect("the content is stored");
                    assert!(store.get(&ChunkId::from_body(&body)).expect("chunk exists") == body);
                    if i % 10 == 0 {
                        store.sync().expect("the log is durable");
                    }
                }
            });
        }
    });
}
