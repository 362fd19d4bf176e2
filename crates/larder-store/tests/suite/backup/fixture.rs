//! Shared by the tests of the copy: machines around one object store, and a drive of generated files.

use crate::log::fixture::{QUIET, noise, scratch};
use larder_core::{ChunkId, NodeId, Result, Timestamp};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::copy::{CopyParts, CopySettings, LogCopy, Restore, restore};
use larder_store::log::{GcStats, LogParts, LogSettings, LogStore, Mark};
use larder_store::{CatalogChange, ChunkStore};
use larder_testkit::objects::MemoryObjects;
use larder_testkit::{Random, scaled};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

pub const SECOND: i64 = 1_000_000_000;
pub const HOUR: i64 = 3600 * SECOND;
pub const DAY: i64 = 24 * HOUR;
/// Segments of two or three long chunks.
pub const TINY: LogSettings = LogSettings { segment_bytes: 200 << 10, ..QUIET };
/// The number of names that random writes choose from.
const NAMES: u64 = 8;

/// The seed of the content of each file.
pub type Files = BTreeMap<u64, u64>;

/// Returns `usual`, or a multiple of it in a long run.
pub fn rounds(usual: u64) -> u64 {
    scaled(usual)
}

/// A data directory, and its way to the object store.
#[derive(Clone)]
pub struct Machine {
    pub folder: PathBuf,
    pub objects: MemoryObjects,
    pub key: [u8; 32],
    pub settings: CopySettings,
    pub log: LogSettings,
    pub parts: LogParts,
    clock: Arc<AtomicI64>,
    _scratch: Arc<tempfile::TempDir>,
}

impl Machine {
    /// Creates an empty machine with an empty object store.
    pub fn new() -> Self {
        let scratch = Arc::new(scratch());
        Self {
            folder: scratch.path().join("store"),
            objects: MemoryObjects::new(),
            key: [3; 32],
            settings: CopySettings::default(),
            log: TINY,
            parts: LogParts { boot_id: "boot".into(), random: unique, key: None, trace: None },
            clock: Arc::new(AtomicI64::new(20_000 * DAY)),
            _scratch: scratch,
        }
    }

    /// Creates one whose copy keeps nothing that the drive no longer needs.
    pub fn forgetful() -> Self {
        let mut machine = Self::new();
        machine.settings.keep_ns = 0;
        machine
    }

    /// Returns an empty machine with the same settings and objects. Its clock starts at the same time.
    pub fn other(&self) -> Self {
        self.other_with(self.objects.other_client())
    }

    /// Does the same with other objects.
    pub fn other_with(&self, objects: MemoryObjects) -> Self {
        let Self { folder, parts, _scratch, .. } = Self::new();
        let parts = LogParts { key: self.parts.key, ..parts };
        let clock = Arc::new(AtomicI64::new(self.now().0));
        Self { folder, objects, parts, clock, _scratch, ..self.clone() }
    }

    pub fn now(&self) -> Timestamp {
        Timestamp(self.clock.load(Ordering::Relaxed))
    }

    pub fn pass(&self, ns: i64) {
        self.clock.fetch_add(ns, Ordering::Relaxed);
    }

    /// Makes the next start as careful as one after a power cut.
    pub fn reboot(&mut self) {
        self.parts.boot_id.push('+');
    }

    pub fn copy_parts(&self) -> CopyParts {
        // So a store keeps its folder from being deleted.
        let machine = self.clone();
        CopyParts {
            objects: Arc::new(self.objects.clone()),
            key: self.key,
            host: "some-host".into(),
            now: Arc::new(move || machine.now()),
            settings: self.settings.clone(),
        }
    }

    pub fn try_open(&self) -> Result<Arc<LogStore>> {
        LogStore::open_with_copy(&self.folder, self.log, &self.parts, self.copy_parts(), None)
    }

    #[track_caller]
    pub fn open(&self) -> Arc<LogStore> {
        self.try_open().expect("the store opens")
    }

    pub fn try_restore(&self, how: Restore) -> Result<Arc<LogStore>> {
        restore(&self.folder, &self.parts, &self.copy_parts(), how)?;
        self.try_open()
    }

    #[track_caller]
    pub fn restore(&self) -> Arc<LogStore> {
        self.try_restore(Restore::Continue).expect("the drive is restored")
    }

    /// Returns the files that a restore would find now. The objects do not change.
    #[track_caller]
    pub fn copied_files(&self) -> Files {
        files(&self.other_with(self.objects.snapshot()).restore())
    }

    /// Lets two days pass, and deletes what has expired. Returns the number of objects.
    pub fn expire(&self, store: &LogStore) -> Result<u64> {
        copy(store).flush()?;
        self.pass(2 * DAY);
        copy(store).delete_expired(true)
    }

    /// Returns the files of the segments, oldest first.
    pub fn segments(&self) -> Vec<PathBuf> {
        let mut paths = crate::log::fixture::files(&self.folder.join("segments"));
        paths.sort();
        paths
    }

    /// Returns what the segments take of the disk.
    pub fn occupied_bytes(&self) -> u64 {
        self.segments().iter().map(|path| path.metadata().expect("the segment exists").blocks() * 512).sum()
    }
}

/// Fills `bytes` differently at each call.
fn unique(bytes: &mut [u8]) {
    static CALLS: AtomicU64 = AtomicU64::new(1 << 60);
    bytes.copy_from_slice(&noise(CALLS.fetch_add(1, Ordering::Relaxed), bytes.len()));
}

pub fn copy(store: &LogStore) -> &LogCopy {
    store.copy().expect("the store has a copy")
}

#[track_caller]
pub fn flush(store: &LogStore) {
    copy(store).flush().expect("everything is sent");
}

/// Sends everything, and evicts all that may be evicted. Returns its size.
#[track_caller]
pub fn evict(store: &LogStore) -> u64 {
    flush(store);
    copy(store).evict_all().expect("the payloads are evicted")
}

/// Returns the content of a file. Most are long enough for an eviction, some only before their compression.
pub fn body(seed: u64) -> Vec<u8> {
    match seed % 8 {
        0 => noise(seed, 3000),
        1 => noise(seed, 700).repeat(100),
        2 => [noise(seed, 66_000), vec![0; 30_000]].concat(),
        _ => noise(seed, (64 << 10) + (seed % 9973) as usize),
    }
}

pub fn id(seed: u64) -> ChunkId {
    ChunkId::from_body(&body(seed))
}

/// Returns the value of the key of a file. Some are too long for the index.
pub fn entry(seed: u64) -> Vec<u8> {
    [seed.to_le_bytes().to_vec(), noise(!seed, if seed.is_multiple_of(3) { 4000 } else { 40 })].concat()
}

/// Stores a file, with `seed` as its entry in the change feed. Returns the position of the commit.
pub fn try_write(store: &Arc<LogStore>, name: u64, seed: u64) -> Result<u64> {
    let lease = store.lease();
    store.put(&lease, &id(seed), &body(seed))?;
    let edits = vec![([&b"n"[..], &name.to_be_bytes()].concat(), Some(entry(seed)))];
    store.kv().apply(WriteBatch { edits, changes: vec![CatalogChange::Content(NodeId(seed))] })
}

/// Stores a file for each of the `seeds`, with the seed as its name, and returns them.
#[track_caller]
pub fn fill(store: &Arc<LogStore>, seeds: std::ops::Range<u64>) -> Files {
    for seed in seeds.clone() {
        try_write(store, seed, seed).expect("the file is stored");
    }
    seeds.map(|seed| (seed, seed)).collect()
}

/// Returns the name and the seed of a new file, which often replaces another one.
pub fn any_file(random: &mut Random) -> (u64, u64) {
    (random.below(NAMES), random.next())
}

/// Stores `count` random files, and adds them to `files`.
#[track_caller]
pub fn change(store: &Arc<LogStore>, files: &mut Files, count: u64, random: &mut Random) {
    for _ in 0..count {
        let (name, seed) = any_file(random);
        try_write(store, name, seed).expect("the file is stored");
        files.insert(name, seed);
    }
}

/// Returns the files, without reading their content.
pub fn listed(store: &Arc<LogStore>) -> Result<Files> {
    let mut files = Files::new();
    for (key, value) in store.kv().scan(b"n", None, usize::MAX)? {
        let seed = u64::from_le_bytes(value[..8].try_into().expect("8 bytes"));
        assert!(value == entry(seed), "wrong bytes in the value of {seed}");
        files.insert(u64::from_be_bytes(key[1..].try_into().expect("8 bytes")), seed);
    }
    Ok(files)
}

/// Reads all files. Panics if a byte is wrong.
pub fn try_files(store: &Arc<LogStore>) -> Result<Files> {
    let files = listed(store)?;
    for seed in files.values() {
        assert!(store.get(&id(*seed))? == body(*seed), "wrong bytes in the chunk of {seed}");
    }
    Ok(files)
}

#[track_caller]
pub fn files(store: &Arc<LogStore>) -> Files {
    try_files(store).expect("every file is readable")
}

/// Collects the garbage.
pub fn try_collect(store: &Arc<LogStore>) -> Result<GcStats> {
    let mark = |mark: Mark<'_>| {
        listed(store)?.into_values().for_each(|seed| mark(&id(seed)));
        Ok(0)
    };
    store.collect(mark, &mut |_| ())
}

#[track_caller]
pub fn collect(store: &Arc<LogStore>) -> GcStats {
    try_collect(store).expect("the garbage is collected")
}

/// Checks that a scrub finds no damage, and that the store has `expected`.
#[track_caller]
pub fn assert_whole(store: &Arc<LogStore>, expected: &Files) {
    let scrubbed = store.scrub(&mut |_| ()).expect("the store is scrubbed");
    let found = (scrubbed.damaged.len(), scrubbed.damaged_records, scrubbed.lost, scrubbed.unreadable);
    assert_eq!(found, (0, 0, 0, 0), "{scrubbed:?}");
    assert_eq!(store.missing_segments(), None);
    store.check_complete().expect("the index is complete");
    assert_eq!(&files(store), expected);
}
