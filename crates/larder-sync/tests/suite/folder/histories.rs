//! Random histories of two devices, while requests fail, answers get lost, a disk takes no new files, users
//! change what is being synchronised, and others rename folders at the server. In the end both folders are
//! equal. Whatever no user has removed, and whatever was synchronised at some time, is in a folder, in its
//! trash, or in the history of the server.

use super::{Device, REMOTE, name, server, top};
use larder_core::{ChunkId, Error, ErrorKind, Node, NodeId};
use larder_store::catalog::CatalogHistory;
use larder_store::{Catalog, Op};
use larder_sync::folder::TRASH;
use larder_testkit::{Random, Request, Server, scaled};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Runs in a history.
const RUNS: u64 = 20;
/// Runs of each device without faults, in which everything must arrive.
const LAST_RUNS: u64 = 3;
/// Names of folders, and the number of files in each.
const FOLDERS: [&str; 4] = ["a", "b", "c", "a/d"];
const FILES: u64 = 4;
/// Files that are being received.
const INCOMING: &str = ".larder-trash/incoming";

/// A user of both devices.
struct User {
    random: Random,
    /// The contents that the user has written and not removed. No two are the same.
    wanted: BTreeSet<String>,
}

impl User {
    /// Changes something in a folder. A run may change the same meanwhile, so each step can fail.
    fn change(&mut self, top: &Path) {
        let [from, to] = [(); 2].map(|()| top.join(self.random.one_of(&FOLDERS)));
        let [file, other] = [&from, &to].map(|folder| folder.join(self.random.below(FILES).to_string()));
        match self.random.below(10) {
            // Most of these are impossible.
            0 => drop(fs::rename(from, to)),
            8 => {
                let item = if self.random.once_in(4) { from } else { file };
                let mode = *self.random.one_of(&[0o700, 0o750, 0o755]);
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
                if fs::create_dir_all(from).and_then(|()| fs::write(file, &text)).is_ok() {
                    self.wanted.insert(text);
                }
            }
        }
    }

    /// Notes that the user replaces or removes a file.
    fn forget(&mut self, file: &Path) {
        if let Ok(text) = fs::read_to_string(file) {
            self.wanted.remove(&text);
        }
    }
}

/// Lets about one request in eight fail, and the user change the folder `top` during some of them.
fn disturb(server: &Server, user: &Arc<Mutex<User>>, top: PathBuf) {
    let user = user.clone();
    *server.fault.lock() = Some(Box::new(move |request: Request<'_>| {
        let mut user = user.lock();
        if user.random.once_in(10) {
            user.change(&top);
        }
        if !user.random.once_in(8) {
            return Ok(());
        }
        let kinds = match request {
            Request::Names => [ErrorKind::Unavailable, ErrorKind::Internal, ErrorKind::Denied],
            Request::Chunks => [ErrorKind::Unavailable, ErrorKind::Internal, ErrorKind::NoSpace],
            Request::Entry(_) => [ErrorKind::Locked, ErrorKind::Conflict, ErrorKind::QuotaExceeded],
        };
        Err(Error::new(*user.random.one_of(&kinds), "a fault"))
    }));
}

/// An item in a folder. The modes of folders are left out: those that both devices have made before the first
/// run keep them.
#[derive(Debug, PartialEq)]
enum Found {
    Folder { time: SystemTime },
    File { mode: u32, time: SystemTime, text: String },
}

impl Found {
    fn text(&self) -> Option<&str> {
        match self {
            Found::Folder { .. } => None,
            Found::File { text, .. } => Some(text),
        }
    }
}

/// Returns all items below `top`, by path.
fn items(top: &Path) -> BTreeMap<PathBuf, Found> {
    let mut items = BTreeMap::new();
    let mut folders = vec![top.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("the folder is listed") {
            let path = entry.expect("the entry is readable").path();
            let attributes = path.metadata().expect("it has attributes");
            let time = attributes.modified().expect("it has a time");
            let found = if path.is_file() {
                let text = fs::read_to_string(&path).expect("it has a content");
                Found::File { mode: attributes.permissions().mode(), time, text }
            } else {
                folders.push(path.clone());
                Found::Folder { time }
            };
            items.insert(path.strip_prefix(top).expect("the path is below the folder").to_owned(), found);
        }
    }
    items
}

/// Returns true if a run synchronises what has this path in the folder.
fn is_shared(path: &Path) -> bool {
    !path.starts_with(".larder-sync") && !path.starts_with(TRASH)
}

/// Exchanges the names of two folders at the server, as another client does.
fn exchange(server: &Server, random: &mut Random) {
    let top = top(server);
    let [a, b] = [(); 2].map(|()| (top, name(FOLDERS[random.below(3) as usize])));
    // One of them may not exist.
    drop(server.run(Op::Exchange { a, b }));
}

/// Lets a device synchronise while nothing fails. Returns the contents that both sides have then.
fn sync_all(device: &Device) -> Vec<String> {
    device.sync();
    let shared = items(device.local.path()).into_iter().filter(|(path, _)| is_shared(path));
    shared.filter_map(|(_, found)| found.text().map(str::to_owned)).collect()
}

/// Returns the chunks of all versions of all files that devices have created at the server.
fn history(server: &Server) -> BTreeSet<ChunkId> {
    let mut chunks = BTreeSet::new();
    let mut add =
        |node: &Node| chunks.extend(node.head().iter().flat_map(|head| &head.extents).map(|at| at.id));
    for id in server.made.lock().iter() {
        // A step may have been refused.
        server.catalog.node(*id).iter().for_each(&mut add);
        let versions = server.catalog.versions(*id).unwrap_or_default();
        versions.iter().for_each(|version| add(&version.node));
    }
    chunks
}

/// Lets a device synchronise while something fails.
fn sync_with_faults(server: &Server, user: &Arc<Mutex<User>>, device: &Device) {
    let [loses_answer, takes_no_files] = [4, 6].map(|times| user.lock().random.once_in(times));
    disturb(server, user, device.local.path().to_owned());
    server.loses_answer.store(loses_answer, Ordering::Relaxed);
    let incoming = device.path(INCOMING);
    if takes_no_files {
        // As if the disk were full.
        drop(fs::remove_dir_all(&incoming));
        device.write(INCOMING, "");
    }
    // The run may fail in any way, but must lose nothing.
    drop(device.try_sync());
    if takes_no_files {
        fs::remove_file(incoming).expect("the file is removed");
    }
    *server.fault.lock() = None;
    server.loses_answer.store(false, Ordering::Relaxed);
}

#[test]
fn nothing_is_lost_while_both_sides_fail() {
    let random = Random::seeded();
    let user = Arc::new(Mutex::new(User { random, wanted: BTreeSet::new() }));
    for _ in 0..scaled(2) {
        user.lock().wanted.clear();
        // What a run has synchronised. Users may have replaced or deleted it since.
        let mut synced = BTreeSet::new();
        let server = server();
        let devices = [(); 2].map(|()| Device::new(&server));
        for _ in 0..RUNS {
            let mut now = user.lock();
            let device = &devices[now.random.below(2) as usize];
            (0..now.random.below(10)).for_each(|_| now.change(device.local.path()));
            let has_faults = !now.random.once_in(4);
            if now.random.once_in(4)
                && server.named(NodeId::ROOT, &name(REMOTE)).is_ok_and(|top| top.is_some())
            {
                exchange(&server, &mut now.random);
            }
            drop(now);
            if has_faults {
                sync_with_faults(&server, &user, device);
            } else {
                synced.extend(sync_all(device));
            }
        }
        for device in (0..LAST_RUNS).flat_map(|_| &devices) {
            let summary = device.try_sync().expect("the server works");
            assert!(summary.failed.is_empty(), "{summary:?}");
        }
        let all = devices.each_ref().map(|device| items(device.local.path()));
        let [one, other] = all
            .each_ref()
            .map(|items| items.iter().filter(|(path, _)| is_shared(path)).collect::<BTreeMap<_, _>>());
        assert_eq!(one, other);
        let texts = all.iter().flat_map(BTreeMap::values).filter_map(Found::text);
        let here: BTreeSet<&str> = texts.collect();
        let there = history(&server);
        let is_kept =
            |text: &str| here.contains(text) || there.contains(&ChunkId::from_body(text.as_bytes()));
        let now = user.lock();
        let lost: Vec<&String> = now.wanted.union(&synced).filter(|text| !is_kept(text)).collect();
        assert!(lost.is_empty(), "{lost:?}");
    }
}
