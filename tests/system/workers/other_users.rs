//! Simulates other users who upload and delete files on the server, while a reader reads those
//! files through the mount of a device that gets killed.

use crate::support::eventually;
use crate::support::http::Client;
use crate::support::remote::{RemoteWorld, names};
use larder_testkit::Random;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{Error, ErrorKind, Result};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// Folder of the other users.
const FOLDER: &str = "others";
/// Maximum number of files that the other users keep. Together, these files exceed the device's
/// cache.
const MAX_FILES: usize = 20;
/// Maximum size of a file, in bytes.
const MAX_FILE_BYTES: u64 = 8 << 20;
/// Pause between two changes.
const PAUSE: Duration = Duration::from_millis(20);
/// Error codes of a mount whose process died.
const DEAD_MOUNT_ERRORS: [i32; 3] = [libc::ENOTCONN, libc::ECONNABORTED, libc::EIO];

/// Contents by name. Each file is written once.
type Files = BTreeMap<String, Arc<Vec<u8>>>;

/// The other users, and their files.
pub struct OtherUsers {
    files: Mutex<Files>,
    next_id: AtomicU64,
    /// True while the device may be offline, and so miss changes.
    may_be_offline: AtomicBool,
}

impl OtherUsers {
    /// Creates the users, with a few files.
    pub fn new(world: &RemoteWorld) -> OtherUsers {
        world.send("MKCOL", FOLDER, &[]);
        let others = OtherUsers {
            files: Mutex::default(),
            next_id: AtomicU64::new(0),
            may_be_offline: AtomicBool::new(false),
        };
        let mut client = world.server().client();
        (0..4).for_each(|_| others.put(&mut client, &world.random_bytes(MAX_FILE_BYTES / 2)));
        others
    }

    /// Sets whether the device may be offline.
    pub fn set_offline(&self, may_be_offline: bool) {
        self.may_be_offline.store(may_be_offline, Ordering::SeqCst);
    }

    fn put(&self, client: &mut Client, body: &[u8]) {
        let name = format!("o{}", self.next_id.fetch_add(1, Ordering::SeqCst));
        client.ok("PUT", &format!("/dav/home/{FOLDER}/{name}"), &[], body);
        self.files.lock().insert(name, Arc::new(body.to_vec()));
    }

    /// Uploads and deletes files until `stopped` receives a message or is disconnected.
    pub fn change(&self, client: &mut Client, mut random: Random, stopped: &Receiver<()>) {
        while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
            let length = random.below(MAX_FILE_BYTES);
            self.put(client, &random.bytes(length as usize));
            if self.files.lock().len() > MAX_FILES {
                let index = random.below(MAX_FILES as u64) as usize;
                let name = self
                    .files
                    .lock()
                    .keys()
                    .nth(index)
                    .expect("the index is within the number of files")
                    .clone();
                self.files.lock().remove(&name);
                client.ok("DELETE", &format!("/dav/home/{FOLDER}/{name}"), &[], b"");
            }
        }
    }

    /// Reads parts of files until the device is gone, and returns the number of reads. Each read
    /// must return the correct bytes, unless the file was deleted or is too new to have reached the
    /// device.
    pub fn read_until_killed(&self, mount: &Path, mut random: Random) -> usize {
        let Ok(root) = File::open(mount) else {
            return 0;
        };
        let parent_device = mount
            .parent()
            .expect("the mount point has a parent")
            .metadata()
            .expect("the file exists")
            .dev();
        if root.metadata().map_or(parent_device, |root| root.dev()) == parent_device {
            return 0;
        }
        let folder = PathBuf::from(format!("/proc/self/fd/{}", root.as_raw_fd())).join(FOLDER);
        let mut count = 0;
        let mut found = HashSet::new();
        loop {
            let files = self.files.lock().clone();
            let (name, body) = files
                .iter()
                .nth(random.below(files.len() as u64) as usize)
                .expect("the file exists");
            match read_random_range(&folder.join(name), body, &mut random) {
                Ok(true) => {
                    count += 1;
                    found.insert(name.clone());
                }
                Ok(false) => panic!("wrong bytes in {name}"),
                Err(error)
                    if DEAD_MOUNT_ERRORS.contains(&error.raw_os_error().unwrap_or_default()) =>
                {
                    return count;
                }
                Err(error)
                    if self.is_acceptable(&error, &folder.join(name), found.contains(name)) => {}
                Err(error) => panic!("{name}: {error}"),
            }
        }
    }

    /// Returns true if this error is acceptable for a read of the file at `path`. `was_found` is
    /// true if an earlier read has found the file.
    fn is_acceptable(&self, error: &Error, path: &Path, was_found: bool) -> bool {
        let is_offline = self.may_be_offline.load(Ordering::SeqCst);
        match error.raw_os_error() {
            Some(libc::ENOENT | libc::ESTALE) => {
                is_offline
                    || self.is_deleted(path)
                    || (!was_found && eventually(|| self.is_deleted(path) || exists(path)))
            }
            Some(libc::ETIMEDOUT) => is_offline,
            _ => false,
        }
    }

    fn is_deleted(&self, path: &Path) -> bool {
        let name = path
            .file_name()
            .expect("the file has a name")
            .to_string_lossy();
        !self.files.lock().contains_key(&*name)
    }

    /// Reads all files through the mount of a device that is online, and compares them.
    #[track_caller]
    pub fn verify(&self, mount: &Path) {
        let folder = mount.join(FOLDER);
        let files = self.files.lock().clone();
        let expected: Vec<String> = files.keys().cloned().collect();
        assert!(
            eventually(|| names(&folder) == expected),
            "{:?} instead of {expected:?}",
            names(&folder)
        );
        for (name, body) in files {
            assert!(
                std::fs::read(folder.join(&name)).expect("the file is read") == *body,
                "{name} at the end"
            );
        }
    }
}

/// Returns true unless the device is alive and reports that the file is missing. If the device is
/// gone, the next read reports that.
fn exists(path: &Path) -> bool {
    !path
        .metadata()
        .is_err_and(|error| error.kind() == ErrorKind::NotFound)
        || is_mount_dead(path)
}

/// Returns true if the process behind the mount is gone. This queries an extended attribute,
/// because those are not cached, whereas the kernel may keep a negative entry for an hour after the
/// process dies.
fn is_mount_dead(path: &Path) -> bool {
    let folder = path.parent().expect("the file is in a folder");
    let mut value = [0_u8; 32];
    let result = rustix::fs::getxattr(folder, "user.none", &mut value[..]);
    result.is_err_and(|error| DEAD_MOUNT_ERRORS.contains(&error.raw_os_error()))
}

/// Reads a random part of the file at `path`. Returns true if it matches `body`.
fn read_random_range(path: &Path, body: &[u8], random: &mut Random) -> Result<bool> {
    let file = File::open(path)?;
    if random.below(4) == 0 {
        // Drop the kernel's pages, so that the device's store is read.
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    let offset = random.below(body.len() as u64 + 1) as usize;
    let expected = &body[offset..body.len().min(offset + random.below(2 << 20) as usize)];
    let mut found = vec![0; expected.len()];
    let mut filled = 0;
    while filled < found.len() {
        match file.read_at(&mut found[filled..], (offset + filled) as u64)? {
            0 => return Ok(false),
            len => filled += len,
        }
    }
    Ok(found == expected)
}
