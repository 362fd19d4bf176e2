//! A program that works in the mount of a device until the test stops, whatever happens to the
//! device.

use super::author::{Author, FOLDERS, NAMES};
use super::record::RECORD_BYTES;
use super::views::is_conflict_copy;
use larder_testkit::Random;
use rustix::fs::getxattr;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, IntoRawFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Number of small files in a burst, such as git creates.
const BURST_FILES: u64 = 12;
/// Number of records in a large file.
const LARGE_FILE_RECORDS: u64 = 1500;
/// Pause while the mount does not exist.
const UNMOUNTED_PAUSE: Duration = Duration::from_millis(20);

/// A program that writes in a mount.
pub struct MountWriter {
    pub author: Author,
    random: Random,
    mount: PathBuf,
    mount_root: Option<File>,
}

/// Closes a file and returns errors, which dropping it would hide.
fn close(file: File) -> io::Result<()> {
    // SAFETY: the descriptor was ours alone and is not used again.
    match unsafe { libc::close(file.into_raw_fd()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Given the results of looking up the inodes of a rename's source and target, returns the inode
/// that the rename replaces, or `None` if it replaces nothing.
fn replaced_inode(from: io::Result<u64>, to: io::Result<u64>) -> io::Result<Option<u64>> {
    let from = from?;
    match to {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        // Propagate any other error, so that the rename is skipped. A device that was paused may
        // fail this lookup and still carry out the rename.
        to => to.map(|to| (to != from).then_some(to)),
    }
}

/// Returns true if all bytes of a file are on this machine.
fn is_cached(path: &Path) -> bool {
    let mut percent = [0; 8];
    match getxattr(path, "user.larder.percent", &mut percent[..]) {
        Ok(len) => percent[..len] == *b"100",
        // Only devices have this attribute.
        Err(_) => true,
    }
}

impl MountWriter {
    pub fn new(label: char, seed: u64, mount: &Path) -> MountWriter {
        MountWriter {
            author: Author::new(label),
            random: Random::new(seed),
            mount: mount.to_path_buf(),
            mount_root: None,
        }
    }

    /// Makes random changes until `stop` is set.
    pub fn run(&mut self, stop: &AtomicBool) {
        let (_sender, never) = std::sync::mpsc::channel::<()>();
        while !stop.load(Ordering::Relaxed) {
            let Some(root) = self.root() else {
                let _ = never.recv_timeout(UNMOUNTED_PAUSE);
                continue;
            };
            let outcome = match self.step(&root) {
                Ok(()) => "done".to_owned(),
                Err(error) => {
                    let disconnect_errors = [
                        libc::ENOTCONN,
                        libc::ECONNABORTED,
                        libc::ESTALE,
                        libc::ENODEV,
                    ];
                    if error
                        .raw_os_error()
                        .is_some_and(|errno| disconnect_errors.contains(&errno))
                    {
                        self.mount_root = None;
                    }
                    error.kind().to_string()
                }
            };
            self.author.count(outcome);
        }
        self.mount_root = None;
    }

    /// Returns a path to the mount that goes through a file descriptor. Once a dead mount is
    /// detached, the ordinary path leads to the underlying folder, where no guarantees hold.
    fn root(&mut self) -> Option<PathBuf> {
        if self.mount_root.is_none() {
            // The folder underneath the mount has no project in it.
            self.mount_root = Some(File::open(&self.mount).ok()?);
        }
        self.mount_root
            .as_ref()
            .map(|mount_root| PathBuf::from(format!("/proc/self/fd/{}", mount_root.as_raw_fd())))
    }

    fn folder(&mut self, root: &Path) -> PathBuf {
        let top_folder = root.join(format!("D{}", self.random.below(FOLDERS.0)));
        match self.random.below(FOLDERS.1 + 1) {
            0 => top_folder,
            number => top_folder.join(format!("s{}", number - 1)),
        }
    }

    fn file(&mut self, root: &Path) -> PathBuf {
        self.folder(root)
            .join(NAMES[self.random.below(NAMES.len() as u64) as usize])
    }

    fn random_record_count(&mut self) -> u64 {
        match self.random.below(60) {
            0 => 1 + self.random.below(LARGE_FILE_RECORDS),
            1..10 => 1 + self.random.below(80),
            _ => 1 + self.random.below(4),
        }
    }

    fn step(&mut self, root: &Path) -> io::Result<()> {
        let path = self.file(root);
        match self.random.below(100) {
            0..26 => self.write(&path),
            26..36 => self.append(&path),
            36..46 => self.change(&path),
            46..58 => self.replace(&path),
            58..64 => self.rename(&path, root),
            64..72 => self.remove(&path),
            72..77 => self.move_folder(root),
            77..80 => self.remove_folder(root),
            80..82 => self.burst(root),
            82..92 => {
                let body = fs::read(&path)?;
                self.author.check_read(&path.display().to_string(), &body);
                Ok(())
            }
            92..96 => fs::read_dir(self.folder(root))?.try_for_each(|entry| entry.map(drop)),
            96..98 => self.set_mode(&path),
            _ => DirBuilder::new()
                .recursive(true)
                .mode(0o755)
                .create(self.folder(root)),
        }
    }

    /// Writes `body`, sometimes with fsync, and closes the file. After that, the content is
    /// acknowledged.
    fn finish(&mut self, mut file: File, body: &[u8]) -> io::Result<()> {
        body.chunks(50 * RECORD_BYTES)
            .try_for_each(|block| file.write_all(block))?;
        if self.random.below(4) == 0 {
            file.sync_all()?;
        }
        close(file)
    }

    fn put(&mut self, path: &Path, description: &str) -> io::Result<()> {
        let mut options = OpenOptions::new();
        let opened = options.write(true).create(true).truncate(false).open(path);
        let file = match opened {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(path.parent().expect("the path has a parent"))?;
                options.open(path)?
            }
            opened => opened?,
        };
        let inode = file.metadata()?.ino();
        self.author.overwrite(inode, || file.set_len(0))?;
        let record_count = self.random_record_count();
        let (id, body) = self.author.content(record_count);
        self.finish(file, &body)?;
        self.author.record_write(
            Some(inode),
            id,
            record_count,
            format!("{description} {}", path.display()),
        );
        Ok(())
    }

    fn write(&mut self, path: &Path) -> io::Result<()> {
        self.put(path, "wrote")
    }

    fn append(&mut self, path: &Path) -> io::Result<()> {
        let file = OpenOptions::new().append(true).open(path)?;
        let inode = file.metadata()?.ino();
        let record_count = 1 + self.random.below(3);
        let (id, body) = self.author.content(record_count);
        self.finish(file, &body)?;
        self.author.record_write(
            Some(inode),
            id,
            record_count,
            format!("appended to {}", path.display()),
        );
        Ok(())
    }

    /// Overwrites some records, or truncates the file.
    fn change(&mut self, path: &Path) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        let metadata = file.metadata()?;
        let record_count = metadata.len() / RECORD_BYTES as u64;
        let index = self.random.below(record_count + 1);
        if self.random.below(5) == 0 {
            self.author
                .overwrite(metadata.ino(), || file.set_len(index * RECORD_BYTES as u64))?;
            return close(file);
        }
        let (id, body) = self.author.content(1);
        self.author.overwrite(metadata.ino(), || {
            file.write_all_at(&body, index * RECORD_BYTES as u64)
        })?;
        self.finish(file, &[])?;
        self.author.record_write(
            Some(metadata.ino()),
            id,
            1,
            format!("changed {}", path.display()),
        );
        Ok(())
    }

    /// Renames `from` to `to`, which is replaced.
    fn rename_over(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.author.note(&format!("renaming {from:?} to {to:?}"));
        let inode = |path: &Path| path.symlink_metadata().map(|metadata| metadata.ino());
        match replaced_inode(inode(from), inode(to))? {
            Some(target) => self.author.overwrite(target, || fs::rename(from, to)),
            None => fs::rename(from, to),
        }
    }

    /// Changes the permissions. Setting the same mode again would change the ctime on this device
    /// only.
    fn set_mode(&mut self, path: &Path) -> io::Result<()> {
        let mode = 0o600 | self.random.below(64) as u32;
        if path.metadata()?.permissions().mode() & 0o7777 == mode {
            return Ok(());
        }
        fs::set_permissions(path, fs::Permissions::from_mode(mode))
    }

    /// Writes a new file next to the old one and renames it over the old one, as editors do.
    fn replace(&mut self, path: &Path) -> io::Result<()> {
        let temp = path.with_extension(format!("{}.tmp", self.random.below(3)));
        self.put(&temp, "replaced with")?;
        self.rename_over(&temp, path)
    }

    fn rename(&mut self, path: &Path, root: &Path) -> io::Result<()> {
        let to = self.file(root);
        self.rename_over(path, &to)
    }

    fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.author.note(&format!("removing {path:?}"));

        // Only read a conflict copy if it is cached. If its content is not on this device, it has
        // already been sent to the server.
        if is_conflict_copy(path) && is_cached(path) {
            let body = fs::read(path)?;
            return self.author.overwrite_copy(&body, || fs::remove_file(path));
        }
        let inode = path.symlink_metadata()?.ino();
        self.author.overwrite(inode, || fs::remove_file(path))
    }

    fn move_folder(&mut self, root: &Path) -> io::Result<()> {
        let from = self.folder(root);
        let to = self.folder(root);
        self.author.note(&format!("moving {from:?} to {to:?}"));
        fs::rename(from, to)
    }

    fn remove_folder(&mut self, root: &Path) -> io::Result<()> {
        let mut pending = vec![(self.folder(root), false)];
        while let Some((path, is_empty)) = pending.pop() {
            if is_empty {
                fs::remove_dir(&path)?;
                continue;
            }
            pending.push((path.clone(), true));
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    pending.push((entry.path(), false))
                } else {
                    self.remove(&entry.path())?
                }
            }
        }
        Ok(())
    }

    /// Creates small files, each under a temporary name first, as git does for objects and refs.
    fn burst(&mut self, root: &Path) -> io::Result<()> {
        let folder = self
            .folder(root)
            .join(format!("objects{}", self.random.below(3)));
        fs::create_dir_all(&folder)?;
        for number in 0..BURST_FILES {
            let lock = folder.join(format!("{number}.lock"));
            self.put(&lock, "made")?;
            self.rename_over(&lock, &folder.join(number.to_string()))?;
        }
        Ok(())
    }
}

#[test]
fn rename_is_skipped_unless_its_target_is_known() {
    let timed_out = || Err(io::Error::from_raw_os_error(libc::ETIMEDOUT));
    assert!(
        replaced_inode(Ok(1), timed_out()).is_err() && replaced_inode(timed_out(), Ok(2)).is_err()
    );
    assert_eq!(
        replaced_inode(Ok(1), Ok(2)).expect("both are known"),
        Some(2)
    );
    assert_eq!(replaced_inode(Ok(1), Ok(1)).expect("both are known"), None);
    assert_eq!(
        replaced_inode(Ok(1), Err(io::ErrorKind::NotFound.into())).expect("the name is free"),
        None
    );
}
