//! The exhaustive loss test of a backup, which runs against any [`ObjectStore`].
//!
//! It makes a backup with three epochs, and then loses or corrupts each object in turn. If the
//! server is alive, the backup must heal. Otherwise a restore must be complete, or must name what
//! is missing.

use crate::{Random, sample};
use bytes::Bytes;
use larder_core::{ChunkId, DAY_NS, ErrorKind, Result, Timestamp};
use larder_store::ChunkStore;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::backup::{
    BackupDeps, BackupSettings, LogBackup, ObjectStore, RestoreMode, restore, salvage,
};
use larder_store::log::{LogDeps, LogSettings, LogStore};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tempfile::TempDir;

/// The number of files in the drive.
const FILES: u8 = 11;
/// The number of files that are written before the last epoch.
const OLD_FILES: u8 = 6;
/// A file in the data directory that is backed up along with the log.
const EXTRA_FILE: &str = "certificate";

/// What happens to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// The object is deleted.
    Lose,
    /// One bit of the object is flipped.
    Corrupt,
}

/// The state of the server when the damage happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerState {
    /// The server is running.
    Running,
    /// The server starts afterward.
    Stopped,
    /// The server's disk is lost too.
    Gone,
}

/// Damages each object of a backup in turn, or a [`sample`] of them. `objects` must be empty.
///
/// # Panics
/// If the backup does not survive.
pub fn check_each_object(objects: Arc<dyn ObjectStore>, damage: Damage, server: ServerState) {
    let objects = Arc::new(Recording {
        objects,
        changed: Mutex::default(),
    });
    let original = make_backup(&objects);
    let mut bodies = BTreeMap::new();
    for name in objects.take_changed() {
        if let Some(body) = objects.get(&name, None).expect("the object is read") {
            bodies.insert(name, body);
        }
    }
    for kind in [
        "owner/", "state/", "newest/", "last/", "log/", "head/", "file/",
    ] {
        assert!(
            bodies.keys().any(|name| name.starts_with(kind)),
            "the backup has nothing under {kind}"
        );
    }
    for (name, body) in sample(&bodies) {
        println!("{damage:?} {name}");
        let apply_damage = || {
            let mut corrupted = body.to_vec();
            corrupted[body.len() / 3] ^= 1;
            match damage {
                Damage::Lose => objects.delete(name),
                Damage::Corrupt => objects.put(name, corrupted.into()),
            }
            .expect("the object is damaged");
        };
        if server == ServerState::Gone {
            apply_damage();
            check_restore(&objects, name);
        } else {
            let machine = Machine::new(&objects);
            copy_folder(original.folder.path(), machine.folder.path());
            let store = machine.open();
            if server == ServerState::Running {
                backup(&store).flush().expect("the server connects");
            }
            apply_damage();
            check_healing(&objects, &store);
        }
        for name in objects.take_changed() {
            match bodies.get(&name) {
                Some(body) => objects.objects.put(&name, body.clone()),
                None => objects.objects.delete(&name),
            }
            .expect("the object is reset");
        }
    }
}

/// Writes a backup whose last epoch has a pruned manifest, several parts in its last segment, and
/// deltas.
fn make_backup(objects: &Arc<Recording>) -> Machine {
    let first = Machine::new(objects);
    std::fs::write(first.folder.path().join(EXTRA_FILE), "secret").expect("the file is written");
    write_and_flush(&first.open(), 0..3);
    let machine = Machine::new(objects);
    restore(
        machine.folder.path(),
        &machine.deps,
        &machine.backup,
        RestoreMode::TakeOver,
    )
    .expect("it restores");
    let store = machine.open();
    // Read the files, so that the disk has all data.
    assert_eq!(unreadable(&store, 0..3), [0u8; 0]);
    write_and_flush(&store, 3..OLD_FILES);
    write_and_flush(&store, OLD_FILES..7);
    backup(&store)
        .delete_expired(true)
        .expect("the old manifests are deleted");
    write_and_flush(&store, 7..9);
    backup(&store)
        .delete_expired(true)
        .expect("the old manifests are deleted");
    (9..FILES).for_each(|file| write_and_flush(&store, file..file + 1));
    store.close().expect("the store closes");
    // Closing the store may append to the log.
    backup(&store).flush().expect("everything is uploaded");
    machine
}

fn check_healing(objects: &Arc<Recording>, store: &LogStore) {
    assert_eq!(
        backup(store)
            .verify(&mut |_| ())
            .expect("the backup is verified")
            .damaged,
        [""; 0]
    );
    assert_eq!(backup(store).status().lost_objects, BTreeSet::new());
    let machine = Machine::new(objects);
    let mode = RestoreMode::Inspect { at: None };
    let report =
        restore(machine.folder.path(), &machine.deps, &machine.backup, mode).expect("it restores");
    assert!(!report.is_index_lost && machine.folder.path().join(EXTRA_FILE).exists());
    let restored = machine.open();
    assert_eq!(
        (listed(&restored), unreadable(&restored, 0..FILES)),
        ((0..FILES).collect(), vec![])
    );
    assert_eq!(
        backup(&restored)
            .verify(&mut |_| ())
            .expect("the backup is verified")
            .damaged,
        [""; 0]
    );
}

fn check_restore(objects: &Arc<Recording>, name: &str) {
    let machine = Machine::new(objects);
    let Machine {
        folder,
        deps,
        backup: backup_deps,
    } = &machine;
    let mut named = Vec::new();
    if let Err(error) = restore(folder.path(), deps, backup_deps, RestoreMode::TakeOver) {
        assert!(
            error.kind() == ErrorKind::Corrupt && error.message().contains(name),
            "{error}"
        );
        assert_eq!(
            objects.changed.lock().len(),
            1,
            "a failed restore leaves the backup alone"
        );
        named = salvage(folder.path(), deps, backup_deps, RestoreMode::TakeOver)
            .expect("it is salvaged")
            .lost;
        assert_eq!(named, [name]);
    }
    let store = machine.open();
    let files = listed(&store);
    if named.is_empty() {
        assert!(
            files.len() == usize::from(FILES) && folder.path().join(EXTRA_FILE).exists(),
            "{files:?}"
        );
    } else {
        assert!(
            (0..OLD_FILES).all(|file| files.contains(&file)),
            "too little was salvaged: {files:?}"
        );
        store.scrub(&mut |_| ()).expect("the store is scrubbed");
    }
    named.extend(
        backup(&store)
            .verify(&mut |_| ())
            .expect("the backup is verified")
            .damaged,
    );
    let quarantined = store.quarantined().expect("the index is read");
    for file in unreadable(&store, files) {
        let id = ChunkId::from_body(&body(file));
        let is_known =
            quarantined.contains(&id) || store.missing(&[id]).is_ok_and(|missing| missing == [id]);
        assert!(
            named == [name] && is_known,
            "file {file} is silently lost: {named:?}"
        );
    }
    // Uploading the files again heals both the drive and its backup.
    write_and_flush(&store, 0..FILES);
    let mode = RestoreMode::Inspect { at: None };
    assert_eq!(
        backup(&store)
            .verify(&mut |_| ())
            .expect("the backup is verified")
            .damaged,
        [""; 0]
    );
    let next = Machine::new(objects);
    restore(next.folder.path(), &next.deps, &next.backup, mode).expect("it restores");
    let restored = next.open();
    assert_eq!(
        (listed(&restored), unreadable(&restored, 0..FILES)),
        ((0..FILES).collect(), vec![])
    );
}

/// Returns the content of a file. Most files are large enough to be offloaded.
fn body(file: u8) -> Vec<u8> {
    Random::new(file.into()).bytes(if file % 3 == 1 || file > 8 {
        3000
    } else {
        66_000
    })
}

fn write_and_flush(store: &Arc<LogStore>, files: Range<u8>) {
    for file in files {
        let body = body(file);
        store
            .put(&store.lease(), &ChunkId::from_body(&body), &body)
            .expect("the chunk is stored");
        let edits = vec![(vec![b'n', file], Some(vec![file]))];
        store
            .kv()
            .apply(WriteBatch {
                edits,
                changes: Vec::new(),
            })
            .expect("the name is stored");
    }
    backup(store).flush().expect("everything is uploaded");
}

fn listed(store: &Arc<LogStore>) -> Vec<u8> {
    let entries = store
        .kv()
        .scan(b"n", None, usize::MAX)
        .expect("the files are listed");
    entries.iter().map(|(key, _)| key[1]).collect()
}

fn unreadable(store: &LogStore, files: impl IntoIterator<Item = u8>) -> Vec<u8> {
    files
        .into_iter()
        .filter(|file| store.get(&ChunkId::from_body(&body(*file))).is_err())
        .collect()
}

fn backup(store: &LogStore) -> &LogBackup {
    store.backup().expect("the store has a backup")
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("the folder is created");
    for entry in std::fs::read_dir(from)
        .expect("the folder is listed")
        .flatten()
    {
        if entry.path().is_dir() {
            copy_folder(&entry.path(), &to.join(entry.file_name()));
        } else {
            std::fs::copy(entry.path(), to.join(entry.file_name())).expect("the file is copied");
        }
    }
}

/// A data directory, and its connection to the backup.
struct Machine {
    folder: TempDir,
    deps: LogDeps,
    backup: BackupDeps,
}

impl Machine {
    fn new(objects: &Arc<Recording>) -> Self {
        static CALLS: AtomicU64 = AtomicU64::new(1 << 32);
        let random = |bytes: &mut [u8]| {
            bytes.copy_from_slice(
                &Random::new(CALLS.fetch_add(1, Ordering::Relaxed)).bytes(bytes.len()),
            );
        };
        let settings = BackupSettings {
            retention_ns: 0,
            files: vec![EXTRA_FILE.into()],
            ..Default::default()
        };
        let now = Arc::new(|| Timestamp(20_000 * DAY_NS));
        Self {
            folder: tempfile::tempdir_in("/dev/shm")
                .or_else(|_| tempfile::tempdir())
                .expect("it is created"),
            deps: LogDeps {
                boot_id: "boot".into(),
                random,
                key: None,
                trace: None,
            },
            backup: BackupDeps {
                objects: objects.clone(),
                key: [3; 32],
                host: "host".into(),
                now,
                settings,
            },
        }
    }

    fn open(&self) -> Arc<LogStore> {
        let settings = LogSettings {
            segment_bytes: 160 << 10,
            reserve_bytes: 0,
            ..LogSettings::default()
        };
        LogStore::open_with_backup(
            self.folder.path(),
            settings,
            &self.deps,
            self.backup.clone(),
            None,
        )
        .expect("the store opens")
    }
}

/// Records the names of changed objects, because an [`ObjectStore`] cannot list them.
struct Recording {
    objects: Arc<dyn ObjectStore>,
    changed: Mutex<BTreeSet<String>>,
}

impl Recording {
    fn take_changed(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed.lock())
    }
}

impl ObjectStore for Recording {
    fn put(&self, name: &str, body: Bytes) -> Result<()> {
        self.changed.lock().insert(name.to_owned());
        self.objects.put(name, body)
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        self.objects.get(name, range)
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.changed.lock().insert(name.to_owned());
        self.objects.delete(name)
    }
}
