//! Tests folder sync between regular directories on devices and a folder on an in-process server.

mod applications;
mod changes;
mod conflicts;
mod deletions;
mod displaced;
mod faults;
mod histories;
mod ignore_files;
mod ignored_moves;
mod in_use;
mod interrupted;
mod links;
mod listing;
mod merges;
mod moved;
mod old_marker;
mod patterns;
mod pauses;
mod restores;
mod safety;
mod sparse;
mod times;
mod trash;
mod upload;
mod watched;

use larder_core::{DrivePath, Name, Node, NodeId, Result};
use larder_drive::Clock;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::SyncAction;
use larder_sync::conflict::Keep;
use larder_sync::folder::{
    FolderConflict, FolderDeps, FolderSettings, FolderSync, OwnFiles, Preview, SyncSummary,
    folder_conflicts,
};
use larder_sync::{ChangedFolders, LocalTransfers, SharedIds};
use larder_testkit::Server;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tempfile::TempDir;

/// The name of the synced folder on the server.
const REMOTE: &str = "docs";

/// Held while a test runs another program. Until it has started, that program shares the open files
/// of all tests, so a sync would find a file that was just closed still open for writing.
static CHILD_PROCESS: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
/// The trash directory that receives the files removed by any sync run.
const TRASH_DIR: &str = ".larder-trash/today";

/// A device that syncs deletions, with no limit on their number.
struct Device {
    name: &'static str,
    server: Arc<Server>,
    local: TempDir,
    data_dir: TempDir,
    settings: FolderSettings,
    clock: Clock,
    transfers: LocalTransfers,
}

fn server() -> Arc<Server> {
    let server = Server::new();
    server.stores_chunks.store(true, Ordering::Relaxed);
    // Otherwise, the device clocks would be so far ahead that the server would ignore their
    // timestamps.
    server.set_clock(Clock::system().now());
    server
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

/// Returns the id of the synced folder on the server.
fn remote_root(server: &Server) -> NodeId {
    server
        .lookup(NodeId::ROOT, &name(REMOTE))
        .expect("the catalog is readable")
        .expect("the node exists")
        .node
        .id
}

/// Returns the server's node with the given name in the synced folder.
fn node(server: &Server, text: &str) -> Node {
    server
        .lookup(remote_root(server), &name(text))
        .expect("the catalog is readable")
        .expect("the node exists")
        .node
}

/// Fills `bytes` with a unique number, as a deterministic stand-in for random bytes.
fn counter(bytes: &mut [u8]) {
    static LAST: AtomicU64 = AtomicU64::new(1);
    let counter = LAST.fetch_add(1, Ordering::Relaxed).to_le_bytes();
    bytes
        .iter_mut()
        .rev()
        .zip(counter)
        .for_each(|(byte, part)| *byte = part);
}

impl Device {
    fn new(server: &Arc<Server>) -> Self {
        let folder = || tempfile::tempdir().expect("the temporary folder is created");
        let mut settings = FolderSettings::default();
        settings.options.sync_deletions = true;
        settings.max_delete.percent = Some(100);
        Self {
            name: "laptop",
            server: server.clone(),
            local: folder(),
            data_dir: folder(),
            settings,
            clock: Clock::system(),
            transfers: LocalTransfers::default(),
        }
    }

    fn open(&self) -> FolderSync {
        drop(CHILD_PROCESS.lock());

        let name = self.name;
        let deps = FolderDeps {
            conflict_label: Arc::new(move |_| format!("conflict from {name}")),
            cache: None,
            transfers: self.transfers.clone(),
            origin: self.server.clone(),
            project: "home".to_owned(),
            remote: DrivePath::parse(REMOTE).expect("the path is valid"),
            local: self.local.path().to_owned(),
            data_dir: self.data_dir.path().to_owned(),
            ids: SharedIds::new(self.data_dir.path().join("ids")),
            clock: self.clock.clone(),
            trash_folder_name: |_| "today".to_owned(),
            random: counter,
            own_files: OwnFiles::new([self.path("config/larder")]),
        };
        FolderSync::open(deps, self.settings.clone()).expect("the state of the folder opens")
    }

    fn try_sync(&self) -> Result<SyncSummary> {
        self.open().run(ChangedFolders::All, &|_| {})
    }

    /// Runs a full sync and asserts that no item failed or is left waiting.
    fn sync(&self) -> SyncSummary {
        let summary = self.try_sync().expect("the folder syncs");
        assert!(
            summary.failed.is_empty() && summary.waiting.is_empty(),
            "{summary:?}"
        );
        summary
    }

    /// Like [`Device::sync`], and asserts that a dry run has predicted the steps.
    #[track_caller]
    fn sync_as_previewed(&self) -> SyncSummary {
        let Preview { plan, warnings, .. } =
            self.open().preview().expect("the folders are compared");
        let [mut sent, mut received, mut renamed, mut deleted] = [0; 4];
        for action in &plan.actions {
            match action {
                SyncAction::Copy(Side::Remote, _) | SyncAction::MakeFolder(Side::Remote, _) => {
                    sent += 1
                }
                SyncAction::Copy(..) | SyncAction::MakeFolder(..) => received += 1,
                SyncAction::Rename { .. } => renamed += 1,
                SyncAction::Delete(..) => deleted += 1,
                _ => {}
            }
        }

        let summary = self.sync();
        assert_eq!(
            [sent, received, renamed, deleted],
            [
                summary.sent,
                summary.received,
                summary.renamed,
                summary.deleted
            ],
            "{plan:?}"
        );
        assert_eq!(warnings, summary.warnings);
        summary
    }

    fn conflicts(&self) -> Vec<FolderConflict> {
        folder_conflicts(self.data_dir.path(), self.local.path())
    }

    fn resolve(&self, conflict: &FolderConflict, keep: Keep) -> Result<()> {
        conflict.resolve(
            self.data_dir.path(),
            self.local.path(),
            keep,
            "today".to_owned(),
        )
    }

    fn path(&self, path: &str) -> PathBuf {
        self.local.path().join(path)
    }

    /// Writes a file, creating its parent directories as needed.
    fn write(&self, path: &str, text: impl AsRef<[u8]>) {
        let path = self.path(path);
        std::fs::create_dir_all(path.parent().expect("there is a parent"))
            .expect("the folders are created");
        std::fs::write(path, text).expect("the file is written");
        drop(CHILD_PROCESS.lock());
    }

    fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.path(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
    }

    fn remove(&self, path: &str) {
        std::fs::remove_file(self.path(path)).expect("the file is removed");
    }

    fn rename(&self, from: &str, to: &str) {
        std::fs::rename(self.path(from), self.path(to)).expect("the path is renamed");
    }

    /// Returns the permissions, modification time and content of every synced item, by path.
    fn snapshot(&self) -> BTreeMap<PathBuf, String> {
        let mut snapshot = BTreeMap::new();
        let mut folders = vec![self.local.path().to_owned()];
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).expect("the folder is listed") {
                let path = entry.expect("the entry is readable").path();
                let name = path
                    .strip_prefix(self.local.path())
                    .expect("below the folder")
                    .to_owned();
                if name.starts_with(".larder-sync") || name.starts_with(".larder-trash") {
                    continue;
                }
                let metadata = path.symlink_metadata().expect("the file exists");
                let time = format!("{}.{}", metadata.mtime(), metadata.mtime_nsec());
                let content = if metadata.is_dir() {
                    folders.push(path);
                    format!("{:o} {time}", metadata.mode())
                } else if metadata.is_symlink() {
                    let target = std::fs::read_link(path).expect("the link is read");
                    format!("{time} {target:?}")
                } else {
                    let bytes = std::fs::read(path).expect("the file is read");
                    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(100)]).into_owned();
                    format!("{:o} {time} {} {text}", metadata.mode(), bytes.len())
                };
                snapshot.insert(name, content);
            }
        }
        snapshot
    }
}

/// Returns a server and two synced devices. Each file in `paths` contains its own path.
fn devices<const N: usize>(paths: [&str; N]) -> (Arc<Server>, [Device; 2]) {
    let server = server();
    let [one, other] = [Device::new(&server), Device::new(&server)];
    paths.into_iter().for_each(|path| one.write(path, path));
    one.sync();
    other.sync();
    assert_eq!(one.snapshot(), other.snapshot());
    (server, [one, other])
}
