//! Tests reading the index while checkpoints write it.

use super::fixture::*;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::LogStore;
use larder_testkit::scaled;
use std::sync::atomic::{AtomicBool, Ordering};

/// The number of permanent keys. Each is followed by a key that is repeatedly added and removed,
/// and that index merges drop.
const KEYS: usize = 3000;
const ROUNDS: u64 = 2;

#[test]
fn readers_miss_no_key_while_checkpoints_write() {
    let folder = scratch();
    let store =
        LogStore::open(folder.path(), MANUAL_CHECKPOINTS, &log_deps()).expect("the store opens");
    let key = |number: usize, suffix: char| format!("nkey{number:05}{suffix}").into_bytes();
    let apply = |suffix: char, value: Option<&[u8]>| {
        let edits = (0..KEYS)
            .map(|number| (key(number, suffix), value.map(<[u8]>::to_vec)))
            .collect();
        store
            .kv()
            .apply(WriteBatch {
                edits,
                changes: Vec::new(),
            })
            .expect("the batch is applied");
        store.checkpoint().expect("the index is written");
    };
    apply('a', Some(b"stays"));
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..2)
            .map(|_| {
                scope.spawn(|| {
                    let mut reads = 0;
                    while !is_done.load(Ordering::Acquire) || reads == 0 {
                        let pairs = store
                            .kv()
                            .scan(b"n", None, usize::MAX)
                            .expect("the index lookup succeeds");
                        let permanent: Vec<&Vec<u8>> = pairs
                            .iter()
                            .map(|(key, _)| key)
                            .filter(|key| key.ends_with(b"a"))
                            .collect();
                        assert_eq!(permanent.len(), KEYS);
                        assert!(permanent.is_sorted());
                        let one = store
                            .kv()
                            .get(&key(reads % KEYS, 'a'))
                            .expect("the index lookup succeeds");
                        assert_eq!(one.as_deref(), Some(&b"stays"[..]));
                        reads += 1;
                    }
                })
            })
            .collect();
        for _ in 0..scaled(ROUNDS) {
            apply('b', Some(b"comes"));
            apply('b', None);
        }
        is_done.store(true, Ordering::Release);
        readers
            .into_iter()
            .for_each(|reader| reader.join().expect("no reader failed"));
    });
}
