//! Tests that a server never shows a state that the device did not have, whenever the device sends its
//! changes: programs rely on the order in which they write their files.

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

/// Number of transactions of each program.
const TRANSACTIONS: u64 = 60;
/// The times after which a device sends what is due.
const PAUSES_MS: [u64; 5] = [0, 20, 200, 3000, 20_000];
/// More files than one request brings.
const MANY: u64 = 280;

/// The names of a folder, with the contents.
type State = BTreeMap<String, Vec<Extent>>;

fn state(catalog: &dyn Catalog, folder: NodeId) -> State {
    let listed = catalog.list(folder, None, usize::MAX).expect("the folder is listed");
    let visible = listed.into_iter().filter(|entry| !entry.node.draft);
    visible
        .map(|entry| (entry.name.to_string(), entry.node.head().cloned().unwrap_or_default().extents))
        .collect()
}

/// A program on a device.
#[derive(Clone)]
struct Program {
    device: Arc<Device>,
    folder: NodeId,
    /// The states that the folder had.
    states: Arc<Mutex<HashSet<State>>>,
    /// Decides when the device sends something between two calls. `None` while it does.
    random: Option<Arc<Mutex<Random>>>,
}

impl Program {
    /// Starts a program in a new folder.
    fn new(device: &Arc<Device>, folder: &str) -> Self {
        let made = device.mount.make(&device.actor, (ROOT, name(folder)), MakeKind::Folder, 0o755);
        let folder = made.expect("the folder is created").id;
        let random = Some(Arc::new(Mutex::new(Random::seeded())));
        let program = Self { device: device.clone(), folder, states: Arc::default(), random };
        program.record();
        program
    }

    fn record(&self) {
        self.states.lock().insert(state(&*self.device.mirror, self.folder));
        let Some(mut random) = self.random.as_ref().map(|random| random.lock()) else { return };
        if random.once_in(3) {
            self.device.push_due(Duration::from_millis(*random.one_of(&PAUSES_MS)));
        }
    }

    /// Carries out `act` right after the next upload has read the outbox, or now if there is none.
    fn interrupt(&self, act: impl Fn(&Self) + Send + 'static) {
        let Some(random) = &self.random else { return };
        let pause = Duration::from_millis(*random.lock().one_of(&PAUSES_MS));
        let acts = Arc::new(Mutex::new(Some(act)));
        let next = acts.clone();
        let during = Self { random: None, ..self.clone() };
        let interrupts = move || {
            if let Some(act) = next.lock().take() {
                act(&during);
            }
        };
        self.device.faults.after_next_queued(Box::new(interrupts));
        self.device.push_due(pause);
        let left = acts.lock().take();
        if let Some(act) = left {
            act(self);
        }
    }

    /// Writes `bytes` at the start of a file, or at its end, and syncs it.
    fn write(&self, file: &str, bytes: &[u8], appends: bool) {
        let Device { mount, actor, .. } = &*self.device;
        let handle = match mount.lookup(self.folder, &name(file)) {
            Ok(node) => mount.open(actor, node.id, RDWR),
            Err(_) => mount.create(actor, (self.folder, name(file)), 0o644, RDWR).map(|made| made.1),
        };
        let handle = handle.expect("the file is open");
        let written = if appends { mount.append(handle, bytes) } else { mount.write(handle, 0, bytes) };
        assert_eq!(written.expect("the file is written"), bytes.len());
        mount.fsync(handle).expect("the file is safe on this device");
        self.record();
        mount.release(handle).expect("the handle is closed");
        self.record();
    }

    fn rename(&self, from: &str, to: &str) {
        let [from, to] = [from, to].map(|text| (self.folder, name(text)));
        let renamed = self.device.mount.rename(&self.device.actor, from, to, RenameFlags::Replace);
        renamed.expect("the file is renamed");
        self.record();
    }

    fn remove(&self, file: &str) {
        let removed = self.device.mount.unlink(&self.device.actor, self.folder, &name(file));
        removed.expect("the name is removed");
        self.record();
    }
}

/// Writes a segment, names it in the manifest, and deletes the oldest one. So do LevelDB and RocksDB.
fn merge_segments(program: &Program, number: u64) {
    program.write(&format!("segment{number}"), &number.to_le_bytes(), false);
    program.write("MANIFEST", &number.to_le_bytes(), true);
    if let Some(old) = number.checked_sub(3) {
        program.remove(&format!("segment{old}"));
    }
}

/// Commits as SQLite does with a rollback journal.
fn commit_with_journal(program: &Program, number: u64) {
    program.write("database-journal", &number.to_le_bytes(), false);
    program.write("database", &number.to_le_bytes(), true);
    program.write("database", &number.to_le_bytes(), false);
    program.remove("database-journal");
}

/// Commits as SQLite does with a write-ahead log, which it deletes now and then.
fn commit_with_log(program: &Program, number: u64) {
    program.write("database-wal", &number.to_le_bytes(), true);
    if number % 7 == 6 {
        program.write("database", &number.to_le_bytes(), true);
        program.remove("database-wal");
    }
}

/// Saves a document as office programs do.
fn save_by_renaming(program: &Program, number: u64) {
    program.write("lock", b"me", false);
    program.write("new", &number.to_le_bytes(), false);
    if number > 0 {
        program.rename("letter", "letter.bak");
    }
    program.rename("new", "letter");
    program.remove("lock");
}

/// Checks a folder at the server after each commit.
fn watch(device: &Device, folder: NodeId, mut check: impl FnMut(&State) + Send + 'static) {
    *device.server.on_commit.lock() = Some(Box::new(move |server: &KvCatalog| check(&state(server, folder))));
}

#[test]
fn a_server_shows_only_states_that_the_device_had() {
    for transact in [merge_segments, commit_with_journal, commit_with_log, save_by_renaming] {
        let device = Device::new();
        let program = Program::new(&device, "folder");
        let states = program.states.clone();
        let count = Arc::new(Mutex::new(0));
        let counted = count.clone();
        watch(&device, program.folder, move |shown| {
            assert!(states.lock().contains(shown), "the device never had {shown:?}");
            *counted.lock() += 1;
        });
        for number in 0..TRANSACTIONS {
            if number % 3 == 0 {
                program.interrupt(move |program| transact(program, number));
            } else {
                transact(&program, number);
            }
        }
        device.settle(&[]);
        assert_eq!(state(&device.server.catalog, program.folder), state(&*device.mirror, program.folder));
        assert!(*count.lock() > 3, "the server was looked at");
    }
}

/// Returns the number of the newest file that an index names.
fn newest(shown: &State, index: &str) -> u64 {
    shown.get(index).map_or(0, |extents| extents.iter().map(|extent| extent.len_bytes).sum())
}

#[test]
fn an_index_is_not_sent_before_the_files_that_it_names() {
    let device = Device::new();
    // Objects and references of git are in two folders, like photos and their catalogue.
    let [objects, references] = ["objects", "references"].map(|folder| Program::new(&device, folder));
    let objects_folder = objects.folder;
    let references_folder = references.folder;
    *device.server.on_commit.lock() = Some(Box::new(move |server: &KvCatalog| {
        let there = state(server, objects_folder);
        let named = newest(&state(server, references_folder), "main");
        assert!((1..=named).all(|number| there.contains_key(&number.to_string())), "{named} of {there:?}");
    }));
    for number in 1..=TRANSACTIONS {
        objects.write("new", &number.to_le_bytes(), false);
        objects.rename("new", &number.to_string());
        // The length says how many objects there are.
        references.write("main.lock", &vec![7; number as usize], false);
        references.rename("main.lock", "main");
    }
    device.settle(&[]);
    assert_eq!(newest(&state(&device.server.catalog, references.folder), "main"), TRANSACTIONS);
}

#[test]
fn a_catalogue_does_not_overtake_photos_in_a_busy_folder() {
    let device = Device::new();
    let [photos, catalogue] =
        ["photos", "catalogue"].map(|folder| Program { random: None, ..Program::new(&device, folder) });
    photos.write("notes", b"1", true);
    catalogue.write("index", b"", true);
    device.push();
    let edit_notes = || {
        for _ in 0..50 {
            photos.write("notes", b"1", true);
            device.push_due(Duration::from_millis(100));
        }
    };
    edit_notes();
    let [photos_folder, catalogue_folder] = [photos.folder, catalogue.folder];
    *device.server.on_commit.lock() = Some(Box::new(move |server: &KvCatalog| {
        let there = state(server, photos_folder);
        let named = newest(&state(server, catalogue_folder), "index");
        assert!((1..=named).all(|number| there.contains_key(&number.to_string())), "{named} of {there:?}");
    }));
    for number in 1..=5 {
        photos.write(&number.to_string(), b"photo", false);
        catalogue.write("index", b"1", true);
        // This moves the photo behind the catalogue in the outbox.
        photos.write(&number.to_string(), b"tags", true);
        edit_notes();
        assert_eq!(newest(&state(&device.server.catalog, catalogue.folder), "index"), number);
    }
    device.settle(&[]);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn an_index_comes_after_many_files_and_before_removals() {
    let device = Device::new();
    let program = Program { random: None, ..Program::new(&device, "folder") };
    watch(&device, program.folder, |shown| {
        let last = newest(shown, "index");
        let first = last.saturating_sub(MANY);
        assert!((first + 1..=last).all(|number| shown.contains_key(&number.to_string())), "up to {last}");
    });
    let add = |number: u64| {
        program.write(&number.to_string(), &number.to_le_bytes(), false);
        program.write("index", b"1", true);
    };
    (1..=MANY).for_each(add);
    device.settle(&[]);
    // Nothing is sent while all files are replaced.
    for number in MANY + 1..=2 * MANY {
        add(number);
        program.remove(&(number - MANY).to_string());
    }
    device.settle(&[]);
    let there = state(&device.server.catalog, program.folder);
    assert_eq!((newest(&there, "index"), there.len() as u64), (2 * MANY, MANY + 1));
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn many_changed_files_are_sent_as_they_were_at_one_moment() {
    let device = Device::new();
    let program = Program { random: None, ..Program::new(&device, "folder") };
    let write_all = |byte: &[u8]| {
        (0..MANY).for_each(|number| program.write(&number.to_string(), byte, false));
        program.write("index", b"1", true);
    };
    program.write("old", b"1", false);
    write_all(b"1");
    device.settle(&[]);
    // From now on, the index does not name the old file.
    write_all(b"2");
    program.remove("old");
    // The program goes on after the first request.
    let faults = device.faults.clone();
    let later = program.clone();
    let mut goes_on = Some(move || later.write("index", b"1", true));
    watch(&device, program.folder, move |shown| {
        assert!(shown.contains_key("old") || newest(shown, "index") > 1, "the index names a removed file");
        if let Some(act) = goes_on.take() {
            faults.after_next_queued(Box::new(act));
        }
    });
    device.settle(&[]);
    assert_eq!(newest(&state(&device.server.catalog, program.folder), "index"), 3);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn changes_during_an_upload_do_not_wait_for_an_unmount() {
    let device = Device::new();
    let program = Program { random: None, ..Program::new(&device, "folder") };
    let write_all =
        |byte: &[u8]| (0..MANY).for_each(|number| program.write(&number.to_string(), byte, false));
    write_all(b"1");
    device.settle(&[]);
    write_all(b"2");
    device.push_some();
    program.write("0", b"more", true);
    device.push_at_once(Duration::from_secs(1));
    assert_eq!(newest(&state(&device.server.catalog, program.folder), "0"), 5);
}

#[test]
fn a_busy_folder_delays_no_other_one() {
    let device = Device::new();
    let [busy, calm] =
        ["busy", "calm"].map(|folder| Program { random: None, ..Program::new(&device, folder) });
    let uploaded =
        |program: &Program, file: &str| newest(&state(&device.server.catalog, program.folder), file);
    busy.write("database", &[7; 1000], true);
    calm.write("letter", b"1", true);
    device.push();
    let mut count = 1;
    for number in 2..200 {
        if number % 50 == 0 {
            count += 1;
            calm.write("letter", b"1", true);
        }
        busy.write("database", &[7; 1000], true);
        device.push_due(Duration::from_millis(100));
        assert_eq!(uploaded(&calm, "letter"), count, "it is sent at once");
    }
    assert!(uploaded(&busy, "database") < 10_000, "it waits");
    // What is finished goes along: the letter may refer to it.
    device.push_due(Duration::from_secs(4));
    calm.write("letter", b"1", true);
    device.push_due(Duration::from_millis(100));
    assert_eq!([uploaded(&busy, "database"), uploaded(&calm, "letter")], [199_000, count + 1]);
    device.settle(&[]);
}
