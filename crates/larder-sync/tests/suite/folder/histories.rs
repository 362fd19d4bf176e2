//! Randomized histories of two devices, in which requests fail, responses are lost, a disk accepts
//! no new files, users edit files during a sync, and other clients rename folders on the server.
//!
//! In the end, both folders must be identical. Any content that no user removed, and any content
//! that was ever synced, must still be in a folder, in its trash or in the server's history.

use super::{Device, REMOTE, name, remote_root, server};
use larder_core::{ChunkId, Error, ErrorKind, Node, NodeId};
use larder_store::catalog::CatalogHistory;
use larder_store::{Catalog, Op};
use larder_sync::folder::TRASH;
use larder_testkit::{Random, Request, Server, rounds};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The number of sync runs in one history.
const RUNS: u64 = 20;
/// The number of final fault-free runs per device, after which everything must be in sync.
const FINAL_RUNS: u64 = 3;
/// The folder names. `FILES` is the number of files in each folder.
const FOLDERS: [&str; 4] = ["a", "b", "c", "a/d"];
const FILES: u64 = 4;
/// The directory for files that are being downloaded.
const INCOMING: &str = ".larder-trash/incoming";

/// A simulated user who works on both devices.
struct User {
    random: Random,
    /// The file contents that the user has written and not removed. Every content is unique.
    live_contents: BTreeSet<String>,
}

impl User {
    /// Makes a random change below `top`. Any step can fail, because a sync run may be changing the
    /// same paths.
    fn change(&mut self, top: &Path) {
        let [from, to] = [(); 2].map(|()| top.join(self.random.choose(&FOLDERS)));
        let [file, other] =
            [&from, &to].map(|folder| folder.join(self.random.below(FILES).to_string()));
        match self.random.below(10) {
            // Most of these renames fail.
            0 => drop(fs::rename(from, to)),
            8 => {
                let item = if self.random.one_in(4) { from } else { file };
                let mode = *self.random.choose(&[0o700, 0o750, 0o755]);
                drop(fs::set_permissions(item, Permissions::from_mode(mode)));
            }
            9 => {
                let time = UNIX_EPOCH + Duration::from_secs(self.random.below(1_000_000));
                drop(File::open(file).and_then(|file| file.set_modified(time)));
            }
            1 => {
                self.forget(&file);
                drop(fs::remove_file(file));
            }
            2 if file != other && file.is_file() => {
                self.forget(&other);
                drop(fs::rename(file, other));
            }
            _ => {
                self.forget(&file);
                let text = format!("content {}", self.random.next());
                if fs::create_dir_all(from)
                    .and_then(|()| fs::write(file, &text))
                    .is_ok()
                {
                    self.live_contents.insert(text);
                }
            }
        }
    }

    /// Records that the user is replacing or removing a file.
    fn forget(&mut self, file: &Path) {
        if let Ok(text) = fs::read_to_string(file) {
            self.live_contents.remove(&text);
        }
    }
}

/// Makes about one request in eight fail, and has the user change the folder `top` during some
/// requests.
fn inject_faults(server: &Server, user: &Arc<Mutex<User>>, top: PathBuf) {
    let user = user.clone();
    *server.fault.lock() = Some(Box::new(move |request: Request<'_>| {
        let mut user = user.lock();
        if user.random.one_in(10) {
            user.change(&top);
        }
        if !user.random.one_in(8) {
            return Ok(());
        }
        let kinds = match request {
            Request::Names => [
                ErrorKind::Unavailable,
                ErrorKind::Internal,
                ErrorKind::Denied,
            ],
            Request::Chunks => [
                ErrorKind::Unavailable,
                ErrorKind::Internal,
                ErrorKind::NoSpace,
            ],
            Request::Entry(_) => [
                ErrorKind::Locked,
                ErrorKind::Conflict,
                ErrorKind::QuotaExceeded,
            ],
        };
        Err(Error::new(*user.random.choose(&kinds), "a fault"))
    }));
}

/// An item in a folder. Folder modes are omitted, because a folder that both devices created before
/// the first run keeps its own mode on each device.
#[derive(Debug, PartialEq)]
enum Entry {
    Folder {
        time: SystemTime,
    },
    File {
        mode: u32,
        time: SystemTime,
        text: String,
    },
}

impl Entry {
    fn text(&self) -> Option<&str> {
        match self {
            Entry::Folder { .. } => None,
            Entry::File { text, .. } => Some(text),
        }
    }
}

/// Returns all items below `top`, by path.
fn items(top: &Path) -> BTreeMap<PathBuf, Entry> {
    let mut items = BTreeMap::new();
    let mut folders = vec![top.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("the folder is listed") {
            let path = entry.expect("the entry is readable").path();
            let attributes = path.metadata().expect("it has attributes");
            let time = attributes.modified().expect("it has a time");
            let found = if path.is_file() {
                let text = fs::read_to_string(&path).expect("it has a content");
                Entry::File {
                    mode: attributes.permissions().mode(),
                    time,
                    text,
                }
            } else {
                folders.push(path.clone());
                Entry::Folder { time }
            };
            items.insert(
                path.strip_prefix(top)
                    .expect("the path is below the folder")
                    .to_owned(),
                found,
            );
        }
    }
    items
}

/// Returns true if the item at this relative path is synced.
fn is_synced(path: &Path) -> bool {
    !path.starts_with(".larder-sync") && !path.starts_with(TRASH)
}

/// Swaps the names of two folders on the server, as another client might.
fn swap_folders_on_server(server: &Server, random: &mut Random) {
    let top = remote_root(server);
    let [a, b] = [(); 2].map(|()| (top, name(FOLDERS[random.below(3) as usize])));
    // One of the folders may not exist.
    drop(server.run(Op::Exchange { a, b }));
}

/// Syncs a device without faults. Returns the file contents that both sides have afterward.
fn sync_all(device: &Device) -> Vec<String> {
    device.sync();
    let shared = items(device.local.path())
        .into_iter()
        .filter(|(path, _)| is_synced(path));
    shared
        .filter_map(|(_, found)| found.text().map(str::to_owned))
        .collect()
}

/// Returns the chunks of every version of every file that devices have created on the server.
fn chunks_in_history(server: &Server) -> BTreeSet<ChunkId> {
    let mut chunks = BTreeSet::new();
    let mut add = |node: &Node| {
        chunks.extend(
            node.manifest_root()
                .iter()
                .flat_map(|manifest_root| &manifest_root.extents)
                .map(|extent| extent.id),
        )
    };
    for id in server.created.lock().iter() {
        // The step that creates the node may have been rejected.
        server.catalog.node(*id).iter().for_each(&mut add);
        let versions = server.catalog.versions(*id).unwrap_or_default();
        versions.iter().for_each(|version| add(&version.node));
    }
    chunks
}

/// Syncs a device with injected faults.
fn sync_with_faults(server: &Server, user: &Arc<Mutex<User>>, device: &Device) {
    let [loses_response, is_disk_full] = [4, 6].map(|times| user.lock().random.one_in(times));
    inject_faults(server, user, device.local.path().to_owned());
    server
        .loses_response
        .store(loses_response, Ordering::Relaxed);
    let incoming = device.path(INCOMING);
    if is_disk_full {
        // Simulate a full disk by putting a file where the staging folder belongs, so that no
        // download can be stored.
        drop(fs::remove_dir_all(&incoming));
        device.write(INCOMING, "");
    }
    // The run may fail in any way, but must lose nothing.
    drop(device.try_sync());
    if is_disk_full {
        fs::remove_file(incoming).expect("the file is removed");
    }
    *server.fault.lock() = None;
    server.loses_response.store(false, Ordering::Relaxed);
}

#[test]
fn nothing_is_lost_while_both_sides_fail() {
    let random = Random::seeded();
    let user = Arc::new(Mutex::new(User {
        random,
        live_contents: BTreeSet::new(),
    }));
    for _ in 0..rounds(2) {
        user.lock().live_contents.clear();
        // Contents that have been synced. Users may have replaced or deleted them since.
        let mut synced = BTreeSet::new();
        let server = server();
        let devices = [(); 2].map(|()| Device::new(&server));
        for _ in 0..RUNS {
            let mut locked_user = user.lock();
            let device = &devices[locked_user.random.below(2) as usize];
            (0..locked_user.random.below(10)).for_each(|_| locked_user.change(device.local.path()));
            let has_faults = !locked_user.random.one_in(4);
            if locked_user.random.one_in(4)
                && server
                    .lookup(NodeId::ROOT, &name(REMOTE))
                    .is_ok_and(|top| top.is_some())
            {
                swap_folders_on_server(&server, &mut locked_user.random);
            }
            if locked_user.random.one_in(4) {
                *server.expired_cursor.lock() = device.open().cursor();
            }
            drop(locked_user);
            if has_faults {
                sync_with_faults(&server, &user, device);
            } else {
                synced.extend(sync_all(device));
            }
        }
        for device in (0..FINAL_RUNS).flat_map(|_| &devices) {
            let summary = device.try_sync().expect("the server works");
            assert!(summary.failed.is_empty(), "{summary:?}");
        }
        let items_by_device = devices.each_ref().map(|device| items(device.local.path()));
        let [one, other] = items_by_device.each_ref().map(|items| {
            items
                .iter()
                .filter(|(path, _)| is_synced(path))
                .collect::<BTreeMap<_, _>>()
        });
        assert_eq!(one, other);
        let texts = items_by_device
            .iter()
            .flat_map(BTreeMap::values)
            .filter_map(Entry::text);
        let on_devices: BTreeSet<&str> = texts.collect();
        let on_server = chunks_in_history(&server);
        let is_kept = |text: &str| {
            on_devices.contains(text) || on_server.contains(&ChunkId::from_body(text.as_bytes()))
        };
        let locked_user = user.lock();
        let lost: Vec<&String> = locked_user
            .live_contents
            .union(&synced)
            .filter(|text| !is_kept(text))
            .collect();
        assert!(lost.is_empty(), "{lost:?}");
    }
}
