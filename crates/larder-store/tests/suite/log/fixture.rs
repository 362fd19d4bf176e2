//! Fixtures for the log backend tests: stores in temporary folders, and generated content.

use larder_core::ChunkId;
use larder_store::ChunkStore;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{IoTrace, LogDeps, LogSettings, LogStore};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Small limits, so that new segments and checkpoints are frequent.
pub const SMALL: LogSettings = LogSettings {
    segment_bytes: 1 << 20,
    memtable_bytes: 64 << 10,
    checkpoint_log_bytes: 4 << 20,
    checkpoint_interval_ns: i64::MAX,
    index_cache_bytes: 8 << 20,
    reserve_bytes: 1 << 20,
    is_cache: false,
};

/// Settings with which a store checkpoints only when the test requests it, so that its files can be
/// copied while it is open.
pub const MANUAL_CHECKPOINTS: LogSettings = LogSettings {
    memtable_bytes: 1 << 30,
    checkpoint_log_bytes: 1 << 40,
    ..SMALL
};

pub fn log_deps() -> LogDeps {
    log_deps_for_boot("first boot")
}

pub fn log_deps_for_boot(id: &str) -> LogDeps {
    LogDeps {
        boot_id: id.into(),
        random: |bytes| bytes.fill(7),
        key: None,
        trace: None,
    }
}

pub fn open(folder: &Path) -> Arc<LogStore> {
    LogStore::open(folder, SMALL, &log_deps()).expect("the store opens")
}

/// Opens a store for fault injection. It takes no checkpoints in the background, because they
/// could consume a fault that is meant for the test's next call.
pub fn open_with_trace(folder: &Path) -> (Arc<LogStore>, Arc<IoTrace>) {
    let trace = Arc::new(IoTrace::default());
    let deps = LogDeps {
        trace: Some(trace.clone()),
        ..log_deps()
    };
    (
        LogStore::open(folder, MANUAL_CHECKPOINTS, &deps).expect("the store opens"),
        trace,
    )
}

/// Returns incompressible bytes that depend only on the seed.
pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes());
    hasher.finalize_xof().fill(&mut bytes);
    bytes
}

pub fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder)
        .expect("the folder is listed")
        .map(|entry| entry.expect("the entry is readable").path());
    entries
        .flat_map(|path| {
            if path.is_dir() {
                files(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

/// Returns the content of every file below `folder`.
pub fn snapshot(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    files(folder)
        .into_iter()
        .map(|path| (path.clone(), fs::read(path).expect("the file is read")))
        .collect()
}

/// Returns the index files that contain entries, largest first.
pub fn index_files(folder: &Path) -> Vec<PathBuf> {
    let mut found = files(&folder.join("index"));
    found.retain(|path| {
        path.parent()
            .is_some_and(|parent| parent.ends_with("tables"))
    });
    found.sort_by_key(|path| std::cmp::Reverse(path.metadata().map_or(0, |file| file.len())));
    found
}

/// Overwrites all index entries with garbage. Returns the files and their previous content.
pub fn corrupt_index(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    // A merge may have deleted some of the files.
    let found = index_files(folder)
        .into_iter()
        .filter_map(|path| fs::read(&path).ok().map(|b| (path, b)));
    let found: Vec<_> = found.collect();
    for (path, bytes) in &found {
        fs::write(path, vec![0xAA; bytes.len()]).expect("the file is written");
    }
    found
}

/// Undoes [`corrupt_index`]. Returns false if the store has deleted some of the files.
pub fn restore_index(originals: &[(PathBuf, Vec<u8>)]) -> bool {
    let all_exist = originals.iter().all(|(path, _)| path.exists());
    for (path, bytes) in originals.iter().filter(|_| all_exist) {
        fs::write(path, bytes).expect("the file is written");
    }
    all_exist
}

pub fn put(store: &LogStore, body: &[u8]) -> ChunkId {
    let id = ChunkId::from_body(body);
    store
        .put(&store.lease(), &id, body)
        .expect("the chunk is stored");
    id
}

pub fn set(store: &Arc<LogStore>, key: &str, value: Option<&[u8]>) -> u64 {
    let edits = vec![(key.as_bytes().to_vec(), value.map(<[u8]>::to_vec))];
    store
        .kv()
        .apply(WriteBatch {
            edits,
            changes: Vec::new(),
        })
        .expect("the batch is applied")
}

pub fn value(store: &Arc<LogStore>, key: &str) -> Option<Vec<u8>> {
    store
        .kv()
        .get(key.as_bytes())
        .expect("the index lookup succeeds")
}

/// Copies the files of an open store, as a crash of the process would leave them.
pub fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("the folder is created");
    for entry in std::fs::read_dir(from).expect("the folder is listed") {
        let entry = entry.expect("the entry is readable");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("the file type is known").is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("the file is copied");
        }
    }
}

/// Flips one bit in the first segment that contains `needle`, `at` bytes after the start of the
/// match.
pub fn flip_bit(folder: &Path, needle: &[u8], at: isize) {
    let mut paths: Vec<std::path::PathBuf> = std::fs::read_dir(folder.join("segments"))
        .expect("the folder is listed")
        .map(|e| e.expect("the entry is readable").path())
        .collect();
    paths.sort();
    for path in paths {
        let mut bytes = std::fs::read(&path).expect("the segment is read");
        if let Some(found) = bytes
            .windows(needle.len())
            .position(|window| window == needle)
        {
            bytes[found
                .checked_add_signed(at)
                .expect("the offset is in the file")] ^= 0x10;
            std::fs::write(&path, bytes).expect("the file is written");
            return;
        }
    }
    panic!("no segment contains the bytes");
}

/// Returns a temporary folder, in memory if possible so that syncs are free.
pub fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .expect("the folder is created")
}
