//! Compares the log's index against a plain map over random histories of changes, checkpoints,
//! rebuilds, crashes and garbage collections.

use crate::log::fixture::copy_dir;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{LogDeps, LogSettings, LogStore};
use larder_testkit::property_config;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

const SETTINGS: LogSettings = LogSettings {
    segment_bytes: 16 << 10,
    // Checkpoint only when the history says so, because the files are copied while the store is
    // open.
    memtable_bytes: 1 << 30,
    checkpoint_log_bytes: 1 << 40,
    checkpoint_interval_ns: i64::MAX,
    index_cache_bytes: 8 << 20,
    reserve_bytes: 1 << 20,
    is_cache: false,
};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Clone, Debug)]
enum Step {
    Apply(Vec<(Vec<u8>, Option<Vec<u8>>)>),
    Scan {
        prefix: Vec<u8>,
        after: Option<Vec<u8>>,
        limit: usize,
    },
    Checkpoint,
    Rebuild,
    Collect,
    Close,
    Crash,
    LoseIndex,
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    // Few keys, some of them prefixes of others, so that steps of a history often use the same
    // keys.
    let characters = prop_oneof![Just(b'a'), Just(b'b'), Just(0), Just(255)];
    prop::collection::vec(characters, 0..4).prop_map(|rest| [&b"n"[..], &rest].concat())
}

fn content() -> impl Strategy<Value = Vec<u8>> {
    (
        any::<u8>(),
        prop_oneof![0..100usize, 3000..3200usize, 9000..9001usize],
    )
        .prop_map(|(byte, len)| vec![byte; len])
}

fn step() -> impl Strategy<Value = Step> {
    let edits = prop::collection::btree_map(key(), prop::option::weighted(0.7, content()), 1..6);
    prop_oneof![
        12 => edits.prop_map(|edits| Step::Apply(edits.into_iter().collect())),
        6 => (key(), prop::option::of(key()), 0..6usize)
            .prop_map(|(prefix, after, limit)| Step::Scan { prefix, after, limit }),
        2 => Just(Step::Checkpoint),
        1 => Just(Step::Rebuild),
        1 => Just(Step::Collect),
        1 => Just(Step::Close),
        1 => Just(Step::Crash),
        1 => Just(Step::LoseIndex),
    ]
}

fn open(folder: &Path) -> Arc<LogStore> {
    let deps = LogDeps {
        boot_id: "boot".into(),
        random: |bytes| bytes.fill(7),
        key: None,
        trace: None,
    };
    LogStore::open(folder, SETTINGS, &deps).expect("the store opens")
}

fn scan_model(
    model: &Model,
    prefix: &[u8],
    after: Option<&[u8]>,
    limit: usize,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let pairs = model.iter().filter(|(key, _)| key.starts_with(prefix));
    let pairs = pairs.filter(|(key, _)| after.is_none_or(|after| key.as_slice() > after));
    pairs
        .take(limit)
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

fn run(steps: Vec<Step>) {
    let folder = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .expect("it is created");
    let mut generation = 0;
    let mut dir = folder.path().join("0");
    let mut store = open(&dir);
    let mut model = Model::new();
    for step in steps {
        match step {
            Step::Apply(edits) => {
                store
                    .kv()
                    .apply(WriteBatch {
                        edits: edits.clone(),
                        changes: Vec::new(),
                    })
                    .expect("the change is committed");
                for (key, value) in edits {
                    match value {
                        Some(value) => model.insert(key, value),
                        None => model.remove(&key),
                    };
                }
            }
            Step::Scan {
                prefix,
                after,
                limit,
            } => {
                // A scan can only resume after a key that has the scan's prefix.
                let after = after.filter(|after| after.starts_with(&prefix));
                let found = store
                    .kv()
                    .scan(&prefix, after.as_deref(), limit)
                    .expect("the index lookup succeeds");
                let keys = store
                    .kv()
                    .keys(&prefix, after.as_deref(), limit)
                    .expect("the index lookup succeeds");
                assert!(found.iter().map(|(key, _)| key).eq(&keys), "{prefix:?}");
                assert_eq!(found, scan_model(&model, &prefix, after.as_deref(), limit));
                let mut visited = Vec::new();
                let outcome =
                    store
                        .kv()
                        .visit(&prefix, after.as_deref(), limit, &mut |key, value| {
                            visited.push((key.to_vec(), value.to_vec()));
                            Ok(())
                        });
                outcome.expect("the index lookup succeeds");
                assert_eq!(visited, found);
            }
            Step::Checkpoint => store.checkpoint().expect("the index is written"),
            Step::Rebuild => store.rebuild().expect("the index is rebuilt"),
            Step::Collect => drop(
                store
                    .collect(|_| Ok(0), &mut |_| ())
                    .expect("the garbage is collected"),
            ),
            Step::Close | Step::LoseIndex => {
                store.close().expect("the store is closed");
                drop(store);
                if matches!(step, Step::LoseIndex) {
                    std::fs::remove_dir_all(dir.join("index")).expect("the folder is deleted");
                }
                store = open(&dir);
            }
            Step::Crash => {
                generation += 1;
                let next = folder.path().join(generation.to_string());
                copy_dir(&dir, &next);
                store = open(&next);
                std::fs::remove_dir_all(&dir).expect("the folder is removed");
                dir = next;
            }
        }
        assert_eq!(
            store
                .kv()
                .scan(b"n", None, usize::MAX)
                .expect("the index lookup succeeds"),
            scan_model(&model, b"n", None, usize::MAX)
        );
        for key in model.keys() {
            assert_eq!(
                store
                    .kv()
                    .get(key)
                    .expect("the index lookup succeeds")
                    .as_ref(),
                model.get(key)
            );
        }
    }
}

proptest! {
    #![proptest_config(property_config(24))]

    #[test]
    fn log_behaves_like_a_map(steps in prop::collection::vec(step(), 1..60)) {
        run(steps);
    }
}
