//! A drive that is mounted for one test.

use larder_core::{DrivePath, Name, Node, NodeId};
use larder_drive::{Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend, WriteTarget};
use larder_fuse::{FuseMount, FuseOptions, LocalUsers};
use larder_store::log::{self, LogStore};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Durability, KvCatalog, Op};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Default time limit of a mount.
pub const TIME_LIMIT_S: u64 = 300;
/// How long a change made through another frontend waits for the kernel to be notified.
const NOTIFY_TIMEOUT: Duration = Duration::from_millis(100);
/// Script that aborts the mount's FUSE connection at the time limit. If the test process has
/// exited, another mount may have reused the connection number, so the script first checks that the
/// connection is still mounted at the same path.
const GUARD_SCRIPT: &str = r#"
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
    /// Mounts a new drive. Returns `None` if this machine cannot mount, and records the test as
    /// skipped.
    pub fn new() -> Option<Self> {
        Self::with_time_limit(TIME_LIMIT_S)
    }

    /// Like [`TestMount::new`], for a test that takes up to `limit_s` seconds.
    pub fn with_time_limit(limit_s: u64) -> Option<Self> {
        Self::with_options(limit_s, |_| ())
    }

    /// Like [`TestMount::with_time_limit`], but lets `change` adjust the mount options.
    pub fn with_options(limit_s: u64, change: impl FnOnce(&mut FuseOptions)) -> Option<Self> {
        Self::for_drive(drive_in_memory(), limit_s, change)
    }

    /// Like [`TestMount::with_options`], but mounts an existing drive.
    pub fn for_drive(
        drive: Arc<Drive>,
        limit_s: u64,
        change: impl FnOnce(&mut FuseOptions),
    ) -> Option<Self> {
        if !can_mount() {
            return None;
        }
        let mut options = FuseOptions::new("larder-test");
        // Tests that run as root also act as other users.
        if super::is_root() {
            options.users = LocalUsers::All;
        }
        change(&mut options);
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let mounted =
            larder_fuse::spawn(&drive, folder.path(), &options).expect("the drive is mounted");
        let guard = guard(&mounted, limit_s);
        let mount = Self {
            drive,
            mounted: Some(mounted),
            folder,
            guard,
        };
        // Open up the root folder, because its mode determines what other users can access.
        if !options.read_only {
            make_world_writable(mount.folder.path());
        }
        Some(mount)
    }

    /// Returns the path of `name` in the mount; "" is the root folder.
    pub fn path(&self, name: &str) -> PathBuf {
        let root = self
            .folder
            .path()
            .canonicalize()
            .expect("the mount responds");
        if name.is_empty() {
            root
        } else {
            root.join(name)
        }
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
        self.upload_as(&dav_actor(), path, bytes)
    }

    /// Like [`TestMount::upload`], but as `actor`. The kernel is not notified of changes by
    /// [`silent_actor`].
    pub fn upload_as(&self, actor: &Actor, path: &str, bytes: &[u8]) -> Node {
        let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
        let parent = self
            .drive
            .resolve(&drive_path(folder))
            .expect("the folder exists")
            .id;
        let mut upload = self.drive.upload();
        upload.write(bytes).expect("the bytes are written");
        let name = Name::new(name).expect("the name is valid");
        let target = WriteTarget {
            parent,
            name,
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        let published = self
            .change(|_| upload.finish(actor, target))
            .expect("the upload is published");
        self.drive.node(published.id).expect("the node exists")
    }

    /// Makes a change through another frontend, which the mount must show immediately. The change
    /// normally waits until the kernel has been notified. On a busy machine that wait may time out,
    /// in which case this method waits for the notification instead.
    pub fn change<T>(&self, change: impl FnOnce(&Arc<Drive>) -> T) -> T {
        let started = Instant::now();
        let changed = change(&self.drive);
        if started.elapsed() >= NOTIFY_TIMEOUT {
            self.settle();
        }
        changed
    }

    /// Commits operations directly to the drive, which is much faster than a system call for each.
    pub fn commit(&self, ops: &[Op]) {
        for batch in ops.chunks(1000) {
            let committed = self.drive.commit(
                &dav_actor(),
                Vec::new(),
                batch.to_vec(),
                Durability::Process,
            );
            committed.expect("the change is committed");
        }
        self.settle();
    }

    /// Returns the content of a file as other frontends see it.
    pub fn download(&self, path: &str) -> larder_core::Result<Vec<u8>> {
        let reader = self.drive.reader(&self.drive.resolve(&drive_path(path))?)?;
        let mut bytes = Vec::new();
        loop {
            let block = reader.read(bytes.len() as u64, usize::MAX)?;
            if block.is_empty() {
                return Ok(bytes);
            }
            bytes.extend_from_slice(&block);
        }
    }

    /// Waits until the kernel has processed all notifications about changes made through other
    /// frontends.
    pub fn settle(&self) {
        assert!(
            self.mounted().wait_notified(Duration::from_secs(60)),
            "the kernel is not accepting notifications"
        );
    }

    /// Waits until no process has the file open for writing.
    pub fn wait_until_closed(&self, path: &str) {
        // The mount is told about the last close only after close(2) has returned.
        assert!(
            super::eventually(|| !self.drive.files_in_use().is_busy(self.node_id(path))),
            "{path} is still being written"
        );
    }

    /// Returns the id of the node at `path`.
    pub fn node_id(&self, path: &str) -> NodeId {
        self.drive
            .resolve(&drive_path(path))
            .expect("the path exists")
            .id
    }
}

impl Drop for TestMount {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.mounted.take().map(FuseMount::unmount) {
            eprintln!("unmount: {error}");
        }
        // Kill the whole group, or the guard's `sleep` would outlive the test with its stderr open.
        super::process::signal(-(self.guard.id() as i32), libc::SIGKILL);
        let _ = self.guard.wait();
    }
}

/// Returns an actor that changes files over WebDAV.
pub fn dav_actor() -> Actor {
    Actor::new(Frontend::Dav, 0, 0, "ann")
}

/// Returns an actor whose changes are not reported to the kernel.
pub fn silent_actor() -> Actor {
    Actor::new(Frontend::Mount, 0, 0, "")
}

/// Parses a path in the drive.
pub fn drive_path(path: &str) -> DrivePath {
    DrivePath::parse(path).expect("the path is valid")
}

/// Creates a drive in memory.
pub fn drive_in_memory() -> Arc<Drive> {
    let clock = Clock::system();
    let catalog =
        KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
    let chunks = Arc::new(MemoryChunks::default());
    let deps = DriveDeps {
        chunks,
        catalog: Arc::new(catalog),
        clock,
        random,
    };
    Drive::open(deps, DriveSettings::default()).expect("the file opens")
}

/// Creates a drive in `folder`.
pub fn drive_in(folder: &Path) -> Arc<Drive> {
    let clock = Clock::system();
    let deps = log::LogDeps {
        boot_id: "test".to_owned(),
        random,
        key: None,
        trace: None,
    };
    let store =
        LogStore::open(folder, log::LogSettings::default(), &deps).expect("the store opens");
    let catalog = KvCatalog::open(store.kv(), clock.now(), (0, 0)).expect("the catalog opens");
    let deps = DriveDeps {
        chunks: store,
        catalog: Arc::new(catalog),
        clock,
        random,
    };
    Drive::open(
        deps,
        DriveSettings {
            data_dir: Some(folder.to_owned()),
            ..DriveSettings::default()
        },
    )
    .expect("the file opens")
}

fn random(bytes: &mut [u8]) {
    bytes.fill(7);
}

/// Starts the process that aborts the mount at its time limit. This needs a separate process
/// because the test process could be blocked in the kernel, or have been killed.
fn guard(mounted: &FuseMount, limit_s: u64) -> Child {
    let child = Command::new("sh")
        .process_group(0)
        .args(["-c", GUARD_SCRIPT, "guard", &mounted.minor().to_string()])
        .arg(mounted.mountpoint())
        .args([limit_s.to_string(), std::process::id().to_string()])
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn();
    child.expect("sh is installed")
}

/// Returns true if this machine can mount. Otherwise it records the test as skipped, with the
/// reason.
pub fn can_mount() -> bool {
    larder_fuse::is_available()
        .map_err(|reason| super::skip(&reason.to_string()))
        .is_ok()
}

fn make_world_writable(folder: &Path) {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o777))
        .expect("mode was changed");
}
