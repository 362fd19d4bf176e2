//! A drive that is mounted for one test.

use larder_core::{DrivePath, Name, Node, NodeId};
use larder_drive::{Actor, Clock, Door, Drive, DriveParts, DriveSettings, WriteTarget};
use larder_fuse::{FuseMount, FuseOptions};
use larder_store::log::{self, LogStore};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Durability, KvCatalog, Op};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Default time limit of a mount.
pub const LIMIT_S: u64 = 300;
/// The time for which a change through another door waits until the kernel has been notified.
const NOTIFIED_WITHIN: Duration = Duration::from_millis(100);
/// Aborts the connection of the mount at the time limit. If the test process has exited, another mount may
/// have the same connection number by now, so then the connection is aborted only if it is still mounted at
/// the same path.
const GUARD: &str = r#"
second=0
while [ $second -lt $3 ] && kill -0 $4 2>/dev/null; do sleep 1; second=$((second + 1)); done
kill -0 $4 2>/dev/null || grep -q " 0:$1 / $2 " /proc/self/mountinfo || exit 0
echo "guard: cutting off $2" >&2
switch=/sys/fs/fuse/connections/$1/abort
if [ -e $switch ]; then echo 1 >$switch; else umount -f "$2"; fi
umount -l "$2"
"#;

/// A drive, in memory by default, that is mounted at a temporary folder until it is dropped.
pub struct TestMount {
    drive: Arc<Drive>,
    mounted: Option<FuseMount>,
    folder: TempDir,
    guard: Child,
}

impl TestMount {
    /// Mounts a new drive. Returns `None` if this machine cannot mount, and records the test as skipped.
    pub fn new() -> Option<Self> {
        Self::lasting(LIMIT_S)
    }

    /// Does the same as [`TestMount::new`], for a test that takes up to `limit_s` seconds.
    pub fn lasting(limit_s: u64) -> Option<Self> {
        Self::with(limit_s, |_| ())
    }

    /// Does the same as [`TestMount::lasting`], with changed mount options.
    pub fn with(limit_s: u64, change: impl FnOnce(&mut FuseOptions)) -> Option<Self> {
        Self::of(drive_in_memory(), limit_s, change)
    }

    /// Does the same as [`TestMount::with`], for an existing drive.
    pub fn of(drive: Arc<Drive>, limit_s: u64, change: impl FnOnce(&mut FuseOptions)) -> Option<Self> {
        if !can_mount() {
            return None;
        }
        let mut options = FuseOptions::new("larder-test");
        change(&mut options);
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let mounted = larder_fuse::spawn(&drive, folder.path(), &options).expect("the drive is mounted");
        let guard = guard(&mounted, limit_s);
        let mount = Self { drive, mounted: Some(mounted), folder, guard };
        // Other users get the access that the mode of the root folder allows.
        if !options.read_only {
            open_to_all(mount.folder.path());
        }
        Some(mount)
    }

    /// Returns the path of `name` in the mount; "" is the root folder.
    pub fn path(&self, name: &str) -> PathBuf {
        let root = self.folder.path().canonicalize().expect("the mount answers");
        if name.is_empty() { root } else { root.join(name) }
    }

    /// Returns the drive.
    pub fn drive(&self) -> &Arc<Drive> {
        &self.drive
    }

    /// Returns the mount.
    pub fn mounted(&self) -> &FuseMount {
        self.mounted.as_ref().expect("mounted until dropped")
    }

    /// Stores a file, like a WebDAV PUT.
    pub fn upload(&self, path: &str, bytes: &[u8]) -> Node {
        self.upload_as(&dav(), path, bytes)
    }

    /// Does the same as [`TestMount::upload`] for another actor. The kernel is not notified of changes by
    /// [`unannounced`].
    pub fn upload_as(&self, actor: &Actor, path: &str, bytes: &[u8]) -> Node {
        let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
        let parent = self.drive.resolve(&drive_path(folder)).expect("the folder exists").id;
        let mut upload = self.drive.upload();
        upload.write(bytes).expect("bytes are taken");
        let name = Name::new(name).expect("the name is valid");
        let target = WriteTarget { parent, name, expect: Vec::new(), mtime: None, mode: 0o644 };
        let published = self.change(|_| upload.finish(actor, target)).expect("the upload is published");
        self.drive.node(published.id).expect("the node exists")
    }

    /// Makes a change through another door, which the mount must show at once. On a busy machine, the kernel
    /// may be notified only after the change has stopped waiting for that. Then this waits for it.
    pub fn change<T>(&self, change: impl FnOnce(&Arc<Drive>) -> T) -> T {
        let started = Instant::now();
        let changed = change(&self.drive);
        if started.elapsed() >= NOTIFIED_WITHIN {
            self.settle();
        }
        changed
    }

    /// Commits operations directly to the drive, which is much faster than a system call for each.
    pub fn commit(&self, ops: &[Op]) {
        for batch in ops.chunks(1000) {
            let committed = self.drive.commit(&dav(), Vec::new(), batch.to_vec(), Durability::Process);
            committed.expect("the change is committed");
        }
        self.settle();
    }

    /// Returns the content of a file as other doors see it.
    pub fn download(&self, path: &str) -> larder_core::Result<Vec<u8>> {
        let reader = self.drive.reader(&self.drive.resolve(&drive_path(path))?)?;
        let mut bytes = Vec::new();
        loop {
            let piece = reader.read(bytes.len() as u64, usize::MAX)?;
            if piece.is_empty() {
                return Ok(bytes);
            }
            bytes.extend_from_slice(&piece);
        }
    }

    /// Waits until the kernel has processed all notifications about changes through other doors.
    pub fn settle(&self) {
        assert!(
            self.mounted().wait_notified(Duration::from_secs(60)),
            "the kernel does not take notifications"
        );
    }

    /// Waits until no program has the file open for writing.
    pub fn until_closed(&self, path: &str) {
        // The server learns of the last close only after close(2) has returned.
        assert!(
            super::soon(|| !self.drive.files_in_use().is_busy(self.node(path))),
            "{path} is still being written"
        );
    }

    /// Returns the id of the node at `path`.
    pub fn node(&self, path: &str) -> NodeId {
        self.drive.resolve(&drive_path(path)).expect("the path exists").id
    }
}

impl Drop for TestMount {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.mounted.take().map(FuseMount::unmount) {
            eprintln!("unmount: {error}");
        }
        let _ = self.guard.kill();
        let _ = self.guard.wait();
    }
}

/// Returns an actor that changes files over WebDAV.
pub fn dav() -> Actor {
    Actor::new(Door::Dav, 0, 0, "ann")
}

/// Returns an actor whose changes are not reported to the kernel.
pub fn unannounced() -> Actor {
    Actor::new(Door::Mount, 0, 0, "")
}

/// Parses a path in the drive.
pub fn drive_path(path: &str) -> DrivePath {
    DrivePath::parse(path).expect("the path is valid")
}

/// Creates a drive in memory.
pub fn drive_in_memory() -> Arc<Drive> {
    let clock = Clock::system();
    let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
    let chunks = Arc::new(MemoryChunks::default());
    let parts = DriveParts { chunks, catalog: Arc::new(catalog), clock, random };
    Drive::open(parts, DriveSettings::default()).expect("the file opens")
}

/// Creates a drive in `folder`.
pub fn drive_in(folder: &Path) -> Arc<Drive> {
    let clock = Clock::system();
    let parts = log::LogParts { boot_id: "test".to_owned(), random, key: None, trace: None };
    let store = LogStore::open(folder, log::LogSettings::default(), &parts).expect("the store opens");
    let catalog = KvCatalog::open(store.kv(), clock.now(), (0, 0)).expect("the catalog opens");
    let parts = DriveParts { chunks: store, catalog: Arc::new(catalog), clock, random };
    Drive::open(parts, DriveSettings { data: Some(folder.to_owned()), ..DriveSettings::default() })
        .expect("the file opens")
}

fn random(bytes: &mut [u8]) {
    bytes.fill(7);
}

/// Starts the process that aborts the mount at its time limit. The test process itself could be waiting for
/// the kernel, or have been killed.
fn guard(mounted: &FuseMount, limit_s: u64) -> Child {
    let child = Command::new("setsid")
        .args(["sh", "-c", GUARD, "guard", &mounted.minor().to_string()])
        .arg(mounted.mountpoint())
        .args([limit_s.to_string(), std::process::id().to_string()])
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn();
    child.expect("setsid and sh are everywhere")
}

/// Returns true if this machine can mount. Otherwise it records the test as skipped, with the reason.
pub fn can_mount() -> bool {
    larder_fuse::is_available().map_err(|reason| super::skip(&reason.to_string())).is_ok()
}

fn open_to_all(folder: &Path) {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o777)).expect("mode was changed");
}
