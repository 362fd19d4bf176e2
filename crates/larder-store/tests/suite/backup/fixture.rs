//! Fixtures for the backup tests: machines that share an object store, and a drive of generated
//! files.

use crate::log::fixture::{MANUAL_CHECKPOINTS, noise, scratch};
use larder_core::{ChunkId, NodeId, Result, Timestamp};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::backup::{BackupDeps, BackupSettings, LogBackup, RestoreMode, restore};
use larder_store::log::{GcStats, LogDeps, LogSettings, LogStore, MarkFn};
use larder_store::{CatalogChange, ChunkStore};
use larder_testkit::Random;
use larder_testkit::objects::MemoryObjects;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

pub const SECOND: i64 = 1_000_000_000;
pub const HOUR: i64 = 3600 * SECOND;
pub const DAY: i64 = 24 * HOUR;
/// Settings for segments that hold two or three long chunks.
pub const TINY: LogSettings = LogSettings {
    segment_bytes: 200 << 10,
    ..MANUAL_CHECKPOINTS
};
/// The number of names that random writes choose from.
const NAMES: u64 = 8;

/// Maps each file name to the seed of its content.
pub type Files = BTreeMap<u64, u64>;

/// A data directory and its object store client.
#[derive(Clone)]
pub struct Machine {
    pub folder: PathBuf,
    pub objects: MemoryObjects,
    pub key: [u8; 32],
    pub settings: BackupSettings,
    pub log: LogSettings,
    pub deps: LogDeps,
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
            // The free space of the machine that runs the tests must not matter.
            settings: BackupSettings {
                low_space_percent: 0,
                ..BackupSettings::default()
            },
            log: TINY,
            deps: LogDeps {
                boot_id: "boot".into(),
                random: unique_bytes,
                key: None,
                trace: None,
            },
            clock: Arc::new(AtomicI64::new(20_000 * DAY)),
            _scratch: scratch,
        }
    }

    /// Creates a machine whose backup retention is zero.
    pub fn without_retention() -> Self {
        let mut machine = Self::new();
        machine.settings.retention_ns = 0;
        machine
    }

    /// Returns an empty machine with the same settings and objects. Its clock starts at the same
    /// time.
    pub fn other_machine(&self) -> Self {
        self.other_machine_with(self.objects.other_client())
    }

    /// Like `other_machine`, but uses `objects` as the object store.
    pub fn other_machine_with(&self, objects: MemoryObjects) -> Self {
        let Self {
            folder,
            deps,
            _scratch,
            ..
        } = Self::new();
        let deps = LogDeps {
            key: self.deps.key,
            ..deps
        };
        let clock = Arc::new(AtomicI64::new(self.now().0));
        Self {
            folder,
            objects,
            deps,
            clock,
            _scratch,
            ..self.clone()
        }
    }

    pub fn now(&self) -> Timestamp {
        Timestamp(self.clock.load(Ordering::Relaxed))
    }

    pub fn advance(&self, ns: i64) {
        self.clock.fetch_add(ns, Ordering::Relaxed);
    }

    /// Changes the boot id, so that the next start recovers as it would after a power failure.
    pub fn reboot(&mut self) {
        self.deps.boot_id.push('+');
    }

    pub fn backup_deps(&self) -> BackupDeps {
        // The store holds this clone, which keeps its temporary directory alive.
        let machine = self.clone();
        BackupDeps {
            objects: Arc::new(self.objects.clone()),
            key: self.key,
            host: "some-host".into(),
            now: Arc::new(move || machine.now()),
            settings: self.settings.clone(),
        }
    }

    pub fn try_open(&self) -> Result<Arc<LogStore>> {
        LogStore::open_with_backup(&self.folder, self.log, &self.deps, self.backup_deps(), None)
    }

    #[track_caller]
    pub fn open(&self) -> Arc<LogStore> {
        self.try_open().expect("the store opens")
    }

    pub fn try_restore(&self, mode: RestoreMode) -> Result<Arc<LogStore>> {
        restore(&self.folder, &self.deps, &self.backup_deps(), mode)?;
        self.try_open()
    }

    #[track_caller]
    pub fn restore(&self) -> Arc<LogStore> {
        self.try_restore(RestoreMode::TakeOver)
            .expect("the drive is restored")
    }

    /// Returns the files that a restore would produce now, without modifying the object store.
    #[track_caller]
    pub fn backed_up_files(&self) -> Files {
        files(&self.other_machine_with(self.objects.snapshot()).restore())
    }

    /// Flushes the backup, advances the clock by two days and deletes expired objects. Returns the
    /// number deleted.
    pub fn expire(&self, store: &LogStore) -> Result<u64> {
        backup(store).flush()?;
        self.advance(2 * DAY);
        backup(store).delete_expired(true)
    }

    /// Returns the paths of the segment files, oldest first.
    pub fn segments(&self) -> Vec<PathBuf> {
        let mut paths = crate::log::fixture::files(&self.folder.join("segments"));
        paths.sort();
        paths
    }

    /// Returns the disk space allocated to the segments.
    pub fn occupied_bytes(&self) -> u64 {
        self.segments()
            .iter()
            .map(|path| path.metadata().expect("the segment exists").blocks() * 512)
            .sum()
    }
}

/// Fills `bytes` with different data on each call.
fn unique_bytes(bytes: &mut [u8]) {
    static CALLS: AtomicU64 = AtomicU64::new(1 << 60);
    bytes.copy_from_slice(&noise(CALLS.fetch_add(1, Ordering::Relaxed), bytes.len()));
}

pub fn backup(store: &LogStore) -> &LogBackup {
    store.backup().expect("the store has a backup")
}

#[track_caller]
pub fn flush(store: &LogStore) {
    backup(store).flush().expect("everything is uploaded");
}

/// Flushes the backup and offloads everything that is eligible. Returns the number of bytes
/// offloaded.
#[track_caller]
pub fn offload(store: &LogStore) -> u64 {
    flush(store);
    backup(store)
        .offload_all()
        .expect("the payloads are offloaded")
}

/// Returns the content of the file with this seed. Most contents are long enough to be offloaded,
/// but some of those become too short once they are compressed.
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

/// Returns the value stored under a file's key. Some values are too long to be kept in the index.
pub fn entry(seed: u64) -> Vec<u8> {
    [
        seed.to_le_bytes().to_vec(),
        noise(!seed, if seed.is_multiple_of(3) { 4000 } else { 40 }),
    ]
    .concat()
}

/// Stores a file, with `seed` as its entry in the change feed. Returns the position of the commit.
pub fn try_write(store: &Arc<LogStore>, name: u64, seed: u64) -> Result<u64> {
    let lease = store.lease();
    store.put(&lease, &id(seed), &body(seed))?;
    let edits = vec![([&b"n"[..], &name.to_be_bytes()].concat(), Some(entry(seed)))];
    store.kv().apply(WriteBatch {
        edits,
        changes: vec![CatalogChange::Content(NodeId(seed))],
    })
}

/// Stores one file per seed, named after the seed, and returns the files.
#[track_caller]
pub fn fill(store: &Arc<LogStore>, seeds: std::ops::Range<u64>) -> Files {
    for seed in seeds.clone() {
        try_write(store, seed, seed).expect("the file is stored");
    }
    seeds.map(|seed| (seed, seed)).collect()
}

/// Returns the name and seed of a random file, which often replaces an existing file.
pub fn random_file(random: &mut Random) -> (u64, u64) {
    (random.below(NAMES), random.next())
}

/// Stores `count` random files, and adds them to `files`.
#[track_caller]
pub fn write_random_files(
    store: &Arc<LogStore>,
    files: &mut Files,
    count: u64,
    random: &mut Random,
) {
    for _ in 0..count {
        let (name, seed) = random_file(random);
        try_write(store, name, seed).expect("the file is stored");
        files.insert(name, seed);
    }
}

/// Returns the files, without reading their content.
pub fn list_files(store: &Arc<LogStore>) -> Result<Files> {
    let mut files = Files::new();
    for (key, value) in store.kv().scan(b"n", None, usize::MAX)? {
        let seed = u64::from_le_bytes(value[..8].try_into().expect("8 bytes"));
        assert!(value == entry(seed), "wrong bytes in the value of {seed}");
        files.insert(
            u64::from_be_bytes(key[1..].try_into().expect("8 bytes")),
            seed,
        );
    }
    Ok(files)
}

/// Reads all files. Panics if a byte is wrong.
pub fn try_files(store: &Arc<LogStore>) -> Result<Files> {
    let files = list_files(store)?;
    for seed in files.values() {
        assert!(
            store.get(&id(*seed))? == body(*seed),
            "wrong bytes in the chunk of {seed}"
        );
    }
    Ok(files)
}

#[track_caller]
pub fn files(store: &Arc<LogStore>) -> Files {
    try_files(store).expect("every file is readable")
}

/// Runs garbage collection.
pub fn try_collect(store: &Arc<LogStore>) -> Result<GcStats> {
    let mark = |mark: MarkFn<'_>| {
        list_files(store)?
            .into_values()
            .for_each(|seed| mark(&id(seed)));
        Ok(0)
    };
    store.collect(mark, &mut |_| ())
}

#[track_caller]
pub fn collect(store: &Arc<LogStore>) -> GcStats {
    try_collect(store).expect("the garbage is collected")
}

/// Checks that a scrub finds no corruption and that the store contains exactly the `expected`
/// files.
#[track_caller]
pub fn assert_intact(store: &Arc<LogStore>, expected: &Files) {
    let stats = store.scrub(&mut |_| ()).expect("the store is scrubbed");
    let found = (
        stats.damaged.len(),
        stats.damaged_records,
        stats.lost,
        stats.unreadable,
    );
    assert_eq!(found, (0, 0, 0, 0), "{stats:?}");
    assert_eq!(store.missing_segments(), None);
    store.check_complete().expect("the index is complete");
    assert_eq!(&files(store), expected);
}
