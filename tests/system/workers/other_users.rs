//! Other users at the server: they upload and delete files, while a program reads those files through the
//! mount of a device that is killed.

use crate::support::http::Client;
use crate::support::remote::{World, names};
use crate::support::soon;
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
/// Maximum number of files that they keep. All of them together exceed the cache of the device.
const FILES: usize = 20;
/// Maximum size of a file, in bytes.
const LONGEST: u64 = 8 << 20;
/// Pause between two changes.
const PAUSE: Duration = Duration::from_millis(20);
/// Error codes of a mount whose process died.
const GONE: [i32; 3] = [libc::ENOTCONN, libc::ECONNABORTED, libc::EIO];

/// Contents by name. Each file is written once.
type Files = BTreeMap<String, Arc<Vec<u8>>>;

/// The other users, and their files.
pub struct OtherUsers {
    files: Mutex<Files>,
    made: AtomicU64,
    /// True while the device may be offline, and so miss changes.
    late: AtomicBool,
}

impl OtherUsers {
    /// Creates the users, with a few files.
    pub fn new(world: &World) -> OtherUsers {
        world.send("MKCOL", FOLDER, &[]);
        let others =
            OtherUsers { files: Mutex::default(), made: AtomicU64::new(0), late: AtomicBool::new(false) };
        let mut client = world.server().client();
        (0..4).for_each(|_| others.put(&mut client, &world.random_bytes(LONGEST / 2)));
        others
    }

    /// Sets whether the device may be offline.
    pub fn set_offline(&self, late: bool) {
        self.late.store(late, Ordering::SeqCst);
    }

    fn put(&self, client: &mut Client, body: &[u8]) {
        let name = format!("o{}", self.made.fetch_add(1, Ordering::SeqCst));
        client.ok("PUT", &format!("/dav/home/{FOLDER}/{name}"), &[], body);
        self.files.lock().insert(name, Arc::new(body.to_vec()));
    }

    /// Uploads and deletes files until `stopped`.
    pub fn change(&self, client: &mut Client, mut random: Random, stopped: &Receiver<()>) {
        while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
            let length = random.below(LONGEST);
            self.put(client, &random.bytes(length as usize));
            if self.files.lock().len() > FILES {
                let at = random.below(FILES as u64) as usize;
                let name = self
                    .files
                    .lock()
                    .keys()
                    .nth(at)
                    .expect("the index is within the number of files")
                    .clone();
                self.files.lock().remove(&name);
                client.ok("DELETE", &format!("/dav/home/{FOLDER}/{name}"), &[], b"");
            }
        }
    }

    /// Reads parts of files until the device is gone. Returns how many were read. Each must be right, or
    /// belong to a file that is deleted, or so new that the device has not received it yet.
    pub fn read_until_death(&self, mount: &Path, mut random: Random) -> usize {
        let Ok(top) = File::open(mount) else { return 0 };
        let below =
            mount.parent().expect("the mount point has a parent").metadata().expect("the file exists").dev();
        if top.metadata().map_or(below, |top| top.dev()) == below {
            return 0;
        }
        let folder = PathBuf::from(format!("/proc/self/fd/{}", top.as_raw_fd())).join(FOLDER);
        let mut count = 0;
        let mut found = HashSet::new();
        loop {
            let files = self.files.lock().clone();
            let (name, body) =
                files.iter().nth(random.below(files.len() as u64) as usize).expect("the file exists");
            match read_piece(&folder.join(name), body, &mut random) {
                Ok(true) => {
                    count += 1;
                    found.insert(name.clone());
                }
                Ok(false) => panic!("wrong bytes in {name}"),
                Err(error) if GONE.contains(&error.raw_os_error().unwrap_or_default()) => return count,
                Err(error) if self.explains(&error, &folder.join(name), found.contains(name)) => {}
                Err(error) => panic!("{name}: {error}"),
            }
        }
    }

    /// Returns true if this error is acceptable for a read of the file at `path`. `was_found` is true if an
    /// earlier read has found the file.
    fn explains(&self, error: &Error, path: &Path, was_found: bool) -> bool {
        let is_late = self.late.load(Ordering::SeqCst);
        match error.raw_os_error() {
            Some(libc::ENOENT | libc::ESTALE) => {
                is_late
                    || self.is_deleted(path)
                    || (!was_found && soon(|| self.is_deleted(path) || exists(path)))
            }
            Some(libc::ETIMEDOUT) => is_late,
            _ => false,
        }
    }

    fn is_deleted(&self, path: &Path) -> bool {
        let name = path.file_name().expect("the file has a name").to_string_lossy();
        !self.files.lock().contains_key(&*name)
    }

    /// Reads all files through the mount of a device that is online, and compares them.
    #[track_caller]
    pub fn verify(&self, mount: &Path) {
        let folder = mount.join(FOLDER);
        let files = self.files.lock().clone();
        let wanted: Vec<String> = files.keys().cloned().collect();
        assert!(soon(|| names(&folder) == wanted), "{:?} instead of {wanted:?}", names(&folder));
        for (name, body) in files {
            assert!(
                std::fs::read(folder.join(&name)).expect("the file is read") == *body,
                "{name} at the end"
            );
        }
    }
}

/// Returns true unless the device lives and reports that the file is missing. The next read reports that the
/// device is gone.
fn exists(path: &Path) -> bool {
    !path.metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) || is_gone(path)
}

/// Returns true if the process behind the mount is gone. For a missing name, the kernel may answer from its
/// cache for an hour after that. Extended attributes are not cached.
fn is_gone(path: &Path) -> bool {
    let folder = path.parent().expect("the file is in a folder");
    let mut value = [0_u8; 32];
    let asked = rustix::fs::getxattr(folder, "user.none", &mut value[..]);
    asked.is_err_and(|error| GONE.contains(&error.raw_os_error()))
}

/// Reads a part of the file with the content `body`. Returns true if it is right.
fn read_piece(path: &Path, body: &[u8], random: &mut Random) -> Result<bool> {
    let file = File::open(path)?;
    if random.below(4) == 0 {
        // Drop the kernel's pages, so that the device's store is read.
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    let at = random.below(body.len() as u64 + 1) as usize;
    let wanted = &body[at..body.len().min(at + random.below(2 << 20) as usize)];
    let mut found = vec![0; wanted.len()];
    let mut filled = 0;
    while filled < found.len() {
        match file.read_at(&mut found[filled..], (at + filled) as u64)? {
            0 => return Ok(false),
            len => filled += len,
        }
    }
    Ok(found == wanted)
}
