//! Tests that the server never shows a state that the device did not have, no matter when the
//! device uploads its changes. Applications rely on the order in which they write their files.

use crate::mount::device::Device;
use crate::mount::name;
use crate::mount::world::{RDWR, ROOT};
use larder_core::{Extent, NodeId};
use larder_drive::{MakeKind, RenameFlags};
use larder_store::{Catalog, KvCatalog};
use larder_testkit::Random;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// The number of transactions that each application runs.
const TRANSACTIONS: u64 = 60;
/// The delays after which a device uploads the changes that are due.
const PAUSES_MS: [u64; 5] = [0, 20, 200, 3000, 20_000];
/// More files than fit in one request.
const MANY_FILES: u64 = 280;

/// The names in a folder, with their contents.
type State = BTreeMap<String, Vec<Extent>>;

fn state(catalog: &dyn Catalog, folder: NodeId) -> State {
    let listed = catalog
        .list(folder, None, usize::MAX)
        .expect("the folder is listed");
    let visible = listed.into_iter().filter(|entry| !entry.node.draft);
    visible
        .map(|entry| {
            (
                entry.name.to_string(),
                entry
                    .node
                    .manifest_root()
                    .cloned()
                    .unwrap_or_default()
                    .extents,
            )
        })
        .collect()
}

/// An application running on a device.
#[derive(Clone)]
struct App {
    device: Arc<Device>,
    folder: NodeId,
    /// Every state that the folder has had.
    states: Arc<Mutex<HashSet<State>>>,
    /// Decides when the device uploads between two calls. `None` disables these uploads, for
    /// example while an upload is already running.
    random: Option<Arc<Mutex<Random>>>,
}

impl App {
    /// Starts an application in a new folder.
    fn new(device: &Arc<Device>, folder: &str) -> Self {
        let created =
            device
                .mount
                .make(&device.actor, (ROOT, name(folder)), MakeKind::Folder, 0o755);
        let folder = created.expect("the folder is created").id;
        let random = Some(Arc::new(Mutex::new(Random::seeded())));
        let app = Self {
            device: device.clone(),
            folder,
            states: Arc::default(),
            random,
        };
        app.record();
        app
    }

    fn record(&self) {
        self.states
            .lock()
            .insert(state(&*self.device.mirror, self.folder));
        let Some(mut random) = self.random.as_ref().map(|random| random.lock()) else {
            return;
        };
        if random.one_in(3) {
            self.device
                .push_due(Duration::from_millis(*random.choose(&PAUSES_MS)));
        }
    }

    /// Starts an upload and runs `action` right after it has read the outbox. If the outbox is not
    /// read, runs `action` afterwards.
    fn interrupt(&self, action: impl Fn(&Self) + Send + 'static) {
        let Some(random) = &self.random else { return };
        let pause = Duration::from_millis(*random.lock().choose(&PAUSES_MS));
        let pending = Arc::new(Mutex::new(Some(action)));
        let pending_in_hook = pending.clone();
        let app_during_upload = Self {
            random: None,
            ..self.clone()
        };
        let interrupts = move || {
            if let Some(action) = pending_in_hook.lock().take() {
                action(&app_during_upload);
            }
        };
        self.device
            .faults
            .after_next_outbox_read(Box::new(interrupts));
        self.device.push_due(pause);
        let not_yet_run = pending.lock().take();
        if let Some(action) = not_yet_run {
            action(self);
        }
    }

    /// Writes `bytes` at the start of a file, or at its end, and syncs it.
    fn write(&self, file: &str, bytes: &[u8], appends: bool) {
        let Device { mount, actor, .. } = &*self.device;
        let handle = match mount.lookup(self.folder, &name(file)) {
            Ok(node) => mount.open(actor, node.id, RDWR),
            Err(_) => mount
                .create(actor, (self.folder, name(file)), 0o644, RDWR)
                .map(|created| created.1),
        };
        let handle = handle.expect("the file is open");
        let written = if appends {
            mount.append(handle, bytes)
        } else {
            mount.write(handle, 0, bytes)
        };
        assert_eq!(written.expect("the file is written"), bytes.len());
        mount.fsync(handle).expect("the file is synced");
        self.record();
        mount.release(handle).expect("the handle is closed");
        self.record();
    }

    fn rename(&self, from: &str, to: &str) {
        let [from, to] = [from, to].map(|text| (self.folder, name(text)));
        let renamed = self
            .device
            .mount
            .rename(&self.device.actor, from, to, RenameFlags::Replace);
        renamed.expect("the file is renamed");
        self.record();
    }

    fn remove(&self, file: &str) {
        let removed = self
            .device
            .mount
            .unlink(&self.device.actor, self.folder, &name(file));
        removed.expect("the name is removed");
        self.record();
    }
}

/// Writes a segment, records it in the manifest, and deletes the oldest segment, as LevelDB and
/// RocksDB do.
fn merge_segments(app: &App, number: u64) {
    app.write(&format!("segment{number}"), &number.to_le_bytes(), false);
    app.write("MANIFEST", &number.to_le_bytes(), true);
    if let Some(old) = number.checked_sub(3) {
        app.remove(&format!("segment{old}"));
    }
}

/// Commits as SQLite does with a rollback journal.
fn commit_with_journal(app: &App, number: u64) {
    app.write("database-journal", &number.to_le_bytes(), false);
    app.write("database", &number.to_le_bytes(), true);
    app.write("database", &number.to_le_bytes(), false);
    app.remove("database-journal");
}

/// Commits as SQLite does with a write-ahead log, deleting the log occasionally.
fn commit_with_log(app: &App, number: u64) {
    app.write("database-wal", &number.to_le_bytes(), true);
    if number % 7 == 6 {
        app.write("database", &number.to_le_bytes(), true);
        app.remove("database-wal");
    }
}

/// Saves a document the way office applications do.
fn save_by_renaming(app: &App, number: u64) {
    app.write("lock", b"me", false);
    app.write("new", &number.to_le_bytes(), false);
    if number > 0 {
        app.rename("letter", "letter.bak");
    }
    app.rename("new", "letter");
    app.remove("lock");
}

/// Calls `check` with the server's state of `folder` after each commit.
fn watch(device: &Device, folder: NodeId, mut check: impl FnMut(&State) + Send + 'static) {
    *device.server.on_commit.lock() = Some(Box::new(move |server: &KvCatalog| {
        check(&state(server, folder))
    }));
}

#[test]
fn a_server_shows_only_states_that_the_device_had() {
    for transact in [
        merge_segments,
        commit_with_journal,
        commit_with_log,
        save_by_renaming,
    ] {
        let device = Device::new();
        let app = App::new(&device, "folder");
        let states = app.states.clone();
        let count = Arc::new(Mutex::new(0));
        let counted = count.clone();
        watch(&device, app.folder, move |visible| {
            assert!(
                states.lock().contains(visible),
                "the device never had {visible:?}"
            );
            *counted.lock() += 1;
        });
        for number in 0..TRANSACTIONS {
            if number % 3 == 0 {
                app.interrupt(move |app| transact(app, number));
            } else {
                transact(&app, number);
            }
        }
        device.settle(&[]);
        assert_eq!(
            state(&device.server.catalog, app.folder),
            state(&*device.mirror, app.folder)
        );
        assert!(*count.lock() > 3, "the server's state was checked");
    }
}

/// Returns the number of the newest file that the file `index` refers to. That number is encoded as
/// the length of the index file.
fn newest(visible: &State, index: &str) -> u64 {
    visible.get(index).map_or(0, |extents| {
        extents.iter().map(|extent| extent.len_bytes).sum()
    })
}

#[test]
fn index_is_not_sent_before_the_files_it_references() {
    let device = Device::new();
    // Git keeps objects and refs in separate folders, as a photo library does with photos and their
    // catalog.
    let [objects, references] = ["objects", "references"].map(|folder| App::new(&device, folder));
    let objects_folder = objects.folder;
    let references_folder = references.folder;
    *device.server.on_commit.lock() = Some(Box::new(move |server: &KvCatalog| {
        let stored = state(server, objects_folder);
        let referenced = newest(&state(server, references_folder), "main");
        assert!(
            (1..=referenced).all(|number| stored.contains_key(&number.to_string())),
            "{referenced} of {stored:?}"
        );
    }));
    for number in 1..=TRANSACTIONS {
        objects.write("new", &number.to_le_bytes(), false);
        objects.rename("new", &number.to_string());
        // The file length encodes the number of objects.
        references.write("main.lock", &vec![7; number as usize], false);
        references.rename("main.lock", "main");
    }
    device.settle(&[]);
    assert_eq!(
        newest(&state(&device.server.catalog, references.folder), "main"),
        TRANSACTIONS
    );
}

#[test]
fn catalog_does_not_overtake_photos_in_a_busy_folder() {
    let device = Device::new();
    let [photos, catalog] = ["photos", "catalogue"].map(|folder| App {
        random: None,
        ..App::new(&device, folder)
    });
    photos.write("notes", b"1", true);
    catalog.write("index", b"", true);
    device.push();
    let edit_notes = || {
        for _ in 0..50 {
            photos.write("notes", b"1", true);
            device.push_due(Duration::from_millis(100));
        }
    };
    edit_notes();
    let [photos_folder, catalog_folder] = [photos.folder, catalog.folder];
    *device.server.on_commit.lock() = Some(Box::new(move |server: &KvCatalog| {
        let stored = state(server, photos_folder);
        let referenced = newest(&state(server, catalog_folder), "index");
        assert!(
            (1..=referenced).all(|number| stored.contains_key(&number.to_string())),
            "{referenced} of {stored:?}"
        );
    }));
    for number in 1..=5 {
        photos.write(&number.to_string(), b"photo", false);
        catalog.write("index", b"1", true);
        // This moves the photo after the catalog in the outbox.
        photos.write(&number.to_string(), b"tags", true);
        edit_notes();
        assert_eq!(
            newest(&state(&device.server.catalog, catalog.folder), "index"),
            number
        );
    }
    device.settle(&[]);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn an_index_comes_after_many_files_and_before_removals() {
    let device = Device::new();
    let app = App {
        random: None,
        ..App::new(&device, "folder")
    };
    watch(&device, app.folder, |visible| {
        let last = newest(visible, "index");
        let first = last.saturating_sub(MANY_FILES);
        assert!(
            (first + 1..=last).all(|number| visible.contains_key(&number.to_string())),
            "up to {last}"
        );
    });
    let add = |number: u64| {
        app.write(&number.to_string(), &number.to_le_bytes(), false);
        app.write("index", b"1", true);
    };
    (1..=MANY_FILES).for_each(add);
    device.settle(&[]);
    // Replace all files without uploading in between.
    for number in MANY_FILES + 1..=2 * MANY_FILES {
        add(number);
        app.remove(&(number - MANY_FILES).to_string());
    }
    device.settle(&[]);
    let stored = state(&device.server.catalog, app.folder);
    assert_eq!(
        (newest(&stored, "index"), stored.len() as u64),
        (2 * MANY_FILES, MANY_FILES + 1)
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn many_changed_files_are_sent_as_a_consistent_snapshot() {
    let device = Device::new();
    let app = App {
        random: None,
        ..App::new(&device, "folder")
    };
    let write_all = |byte: &[u8]| {
        (0..MANY_FILES).for_each(|number| app.write(&number.to_string(), byte, false));
        app.write("index", b"1", true);
    };
    app.write("old", b"1", false);
    write_all(b"1");
    device.settle(&[]);
    // From here on, the index no longer refers to the old file.
    write_all(b"2");
    app.remove("old");
    // The application continues writing after the first request.
    let faults = device.faults.clone();
    let later = app.clone();
    let mut continuation = Some(move || later.write("index", b"1", true));
    watch(&device, app.folder, move |visible| {
        assert!(
            visible.contains_key("old") || newest(visible, "index") > 1,
            "the index names a removed file"
        );
        if let Some(action) = continuation.take() {
            faults.after_next_outbox_read(Box::new(action));
        }
    });
    device.settle(&[]);
    assert_eq!(
        newest(&state(&device.server.catalog, app.folder), "index"),
        3
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn changes_during_an_upload_do_not_wait_for_an_unmount() {
    let device = Device::new();
    let app = App {
        random: None,
        ..App::new(&device, "folder")
    };
    let write_all = |byte: &[u8]| {
        (0..MANY_FILES).for_each(|number| app.write(&number.to_string(), byte, false))
    };
    write_all(b"1");
    device.settle(&[]);
    write_all(b"2");
    device.push_one_request();
    app.write("0", b"more", true);
    device.push_immediately(Duration::from_secs(1));
    assert_eq!(newest(&state(&device.server.catalog, app.folder), "0"), 5);
}

#[test]
fn busy_folder_does_not_delay_other_folders() {
    let device = Device::new();
    let [busy, quiet] = ["busy", "calm"].map(|folder| App {
        random: None,
        ..App::new(&device, folder)
    });
    let uploaded = |app: &App, file: &str| newest(&state(&device.server.catalog, app.folder), file);
    busy.write("database", &[7; 1000], true);
    quiet.write("letter", b"1", true);
    device.push();
    let mut count = 1;
    for number in 2..200 {
        if number % 50 == 0 {
            count += 1;
            quiet.write("letter", b"1", true);
        }
        busy.write("database", &[7; 1000], true);
        device.push_due(Duration::from_millis(100));
        assert_eq!(uploaded(&quiet, "letter"), count, "it is sent at once");
    }
    assert!(uploaded(&busy, "database") < 10_000, "it waits");
    // Finished changes in the busy folder are uploaded too, because the letter may refer to them.
    device.push_due(Duration::from_secs(4));
    quiet.write("letter", b"1", true);
    device.push_due(Duration::from_millis(100));
    assert_eq!(
        [uploaded(&busy, "database"), uploaded(&quiet, "letter")],
        [199_000, count + 1]
    );
    device.settle(&[]);
}
