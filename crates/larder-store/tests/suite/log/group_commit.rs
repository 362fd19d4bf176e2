//! Group commit: callers that wait for the disk at the same time share one sync. Chunks that are
//! stored together share one write.

use super::fixture::*;
use bytes::Bytes;
use larder_core::ChunkId;
use larder_store::ChunkStore;
use larder_store::kv::Kv;
use larder_store::log::{IoEvent, IoTrace, LogDeps, LogStore};
use std::sync::{Arc, Barrier};

const CALLERS: u64 = 8;
const ROUNDS: u64 = 20;

#[test]
fn callers_that_wait_together_share_a_sync() {
    let folder = scratch();
    let trace = Arc::new(IoTrace::recording());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    let store = LogStore::open(folder.path(), MANUAL_CHECKPOINTS, &deps).expect("the store opens");
    let all_have_committed = Barrier::new(CALLERS as usize);
    let before = trace.events().len();
    std::thread::scope(|scope| {
        for caller in 0..CALLERS {
            let store = &store;
            let all_have_committed = &all_have_committed;
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    let position = set(store, &format!("nkey{caller}{round}"), Some(b"value"));
                    all_have_committed.wait();
                    store
                        .kv()
                        .wait_durable(position)
                        .expect("the log is durable");
                }
            });
        }
    });
    let is_sync =
        |event: &&IoEvent| matches!(event, IoEvent::Sync(name) if name.starts_with("segments/"));
    let syncs = trace.events()[before..].iter().filter(is_sync).count() as u64;
    assert_eq!(syncs, ROUNDS, "for {} durable commits", CALLERS * ROUNDS);
}

#[test]
fn chunks_that_are_stored_together_share_a_write() {
    let folder = scratch();
    let trace = Arc::new(IoTrace::recording());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    let store = LogStore::open(folder.path(), MANUAL_CHECKPOINTS, &deps).expect("the store opens");
    let chunk = |body: Vec<u8>| (ChunkId::from_body(&body), Bytes::from(body));
    let chunks: Vec<(ChunkId, Bytes)> = (0..20).map(|seed| chunk(noise(seed, 10_000))).collect();
    let before = trace.events().len();
    store
        .put_all(&store.lease(), &chunks)
        .expect("the chunks are stored");
    let writes = trace.events()[before..]
        .iter()
        .filter(|event| matches!(event, IoEvent::Write(..)))
        .count();
    assert_eq!(writes, 1);
    for (id, body) in &chunks {
        assert_eq!(store.get(id).expect("the chunk is readable"), body);
    }
}
