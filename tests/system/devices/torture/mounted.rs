//! A program that works in the mount of a device until the test stops, whatever happens to the device.

use super::author::{Author, FOLDERS, NAMES};
use super::record::RECORD_BYTES;
use super::views::is_copy;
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
const BURST: u64 = 12;
/// Number of records in a large file.
const LARGE: u64 = 1500;
/// The first inode number that a mount gives to replaced content. Source: larder-drive, mount/inodes.rs.
const RENUMBERED: u64 = 0xFF_FFFF << 40;
/// Pause while the mount does not exist.
const AWAY: Duration = Duration::from_millis(20);

/// A program that writes in a mount.
pub struct Program {
    pub author: Author,
    random: Random,
    mount: PathBuf,
    top: Option<File>,
}

/// Closes a file and returns errors, which dropping it would hide.
fn close(file: File) -> io::Result<()> {
    // SAFETY: the descriptor was ours alone and is not used again.
    match unsafe { libc::close(file.into_raw_fd()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns the inode that a rename replaces, given those of both names; `None` if it replaces nothing.
fn replaced(from: io::Result<u64>, to: io::Result<u64>) -> io::Result<Option<u64>> {
    let from = from?;
    match to {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        // A device that was stopped may refuse this question, and still carry out the rename.
        to => to.map(|to| (to != from).then_some(to)),
    }
}

/// Returns true if all bytes of a file are on this machine.
fn is_here(path: &Path) -> bool {
    let mut percent = [0; 8];
    match getxattr(path, "user.larder.percent", &mut percent[..]) {
        Ok(len) => percent[..len] == *b"100",
        // Only devices have this attribute.
        Err(_) => true,
    }
}

impl Program {
    pub fn new(letter: char, seed: u64, mount: &Path) -> Program {
        Program {
            author: Author::new(letter),
            random: Random::new(seed),
            mount: mount.to_path_buf(),
            top: None,
        }
    }

    /// Makes changes until `stop`.
    pub fn work(&mut self, stop: &AtomicBool) {
        let (_sender, never) = std::sync::mpsc::channel::<()>();
        while !stop.load(Ordering::Relaxed) {
            let Some(root) = self.root() else {
                let _ = never.recv_timeout(AWAY);
                continue;
            };
            let outcome = match self.step(&root) {
                Ok(()) => "done".to_owned(),
                Err(error) => {
                    let is_away = [libc::ENOTCONN, libc::ECONNABORTED, libc::ESTALE, libc::ENODEV];
                    if error.raw_os_error().is_some_and(|errno| is_away.contains(&errno)) {
                        self.top = None;
                    }
                    error.kind().to_string()
                }
            };
            self.author.count(outcome);
        }
        self.top = None;
    }

    /// Returns the mount by way of a descriptor: once a dead mount is removed, its path leads to the folder
    /// below, where no guarantee holds.
    fn root(&mut self) -> Option<PathBuf> {
        if self.top.is_none() {
            let top = File::open(&self.mount).ok()?;
            let below = self.mount.parent().expect("the mount point has a parent").metadata().ok()?;
            self.top = (top.metadata().ok()?.dev() != below.dev()).then_some(top);
            self.author.forget(|inode| inode >= RENUMBERED);
        }
        self.top.as_ref().map(|top| PathBuf::from(format!("/proc/self/fd/{}", top.as_raw_fd())))
    }

    fn folder(&mut self, root: &Path) -> PathBuf {
        let top = root.join(format!("D{}", self.random.below(FOLDERS.0)));
        match self.random.below(FOLDERS.1 + 1) {
            0 => top,
            number => top.join(format!("s{}", number - 1)),
        }
    }

    fn file(&mut self, root: &Path) -> PathBuf {
        self.folder(root).join(NAMES[self.random.below(NAMES.len() as u64) as usize])
    }

    fn records(&mut self) -> u64 {
        match self.random.below(60) {
            0 => 1 + self.random.below(LARGE),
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
                self.author.read(&path.display().to_string(), &body);
                Ok(())
            }
            92..96 => fs::read_dir(self.folder(root))?.try_for_each(|entry| entry.map(drop)),
            96..98 => self.set_mode(&path),
            _ => DirBuilder::new().recursive(true).mode(0o755).create(self.folder(root)),
        }
    }

    /// Writes `body`, sometimes with fsync, and closes the file. After that, the content is acknowledged.
    fn finish(&mut self, mut file: File, body: &[u8]) -> io::Result<()> {
        body.chunks(50 * RECORD_BYTES).try_for_each(|piece| file.write_all(piece))?;
        if self.random.below(4) == 0 {
            file.sync_all()?;
        }
        close(file)
    }

    fn put(&mut self, path: &Path, how: &str) -> io::Result<()> {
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
        self.author.ends(inode, || file.set_len(0))?;
        let records = self.records();
        let (id, body) = self.author.content(records);
        self.finish(file, &body)?;
        self.author.wrote(Some(inode), id, records, format!("{how} {}", path.display()));
        Ok(())
    }

    fn write(&mut self, path: &Path) -> io::Result<()> {
        self.put(path, "wrote")
    }

    fn append(&mut self, path: &Path) -> io::Result<()> {
        let file = OpenOptions::new().append(true).open(path)?;
        let inode = file.metadata()?.ino();
        let records = 1 + self.random.below(3);
        let (id, body) = self.author.content(records);
        self.finish(file, &body)?;
        self.author.wrote(Some(inode), id, records, format!("appended to {}", path.display()));
        Ok(())
    }

    /// Overwrites some records, or truncates the file.
    fn change(&mut self, path: &Path) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        let data = file.metadata()?;
        let records = data.len() / RECORD_BYTES as u64;
        let place = self.random.below(records + 1);
        if self.random.below(5) == 0 {
            self.author.ends(data.ino(), || file.set_len(place * RECORD_BYTES as u64))?;
            return close(file);
        }
        let (id, body) = self.author.content(1);
        self.author.ends(data.ino(), || file.write_all_at(&body, place * RECORD_BYTES as u64))?;
        self.finish(file, &[])?;
        self.author.wrote(Some(data.ino()), id, 1, format!("changed {}", path.display()));
        Ok(())
    }

    /// Renames `from` to `to`, which is replaced.
    fn rename_over(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let inode = |path: &Path| path.symlink_metadata().map(|data| data.ino());
        match replaced(inode(from), inode(to))? {
            Some(target) => self.author.ends(target, || fs::rename(from, to)),
            None => fs::rename(from, to),
        }
    }

    /// Sets other permissions. Setting the present ones would change the ctime on this device only.
    fn set_mode(&mut self, path: &Path) -> io::Result<()> {
        let mode = 0o600 | self.random.below(64) as u32;
        if path.metadata()?.permissions().mode() & 0o7777 == mode {
            return Ok(());
        }
        fs::set_permissions(path, fs::Permissions::from_mode(mode))
    }

    /// Writes a new file beside the old one and renames it over that, as editors do.
    fn replace(&mut self, path: &Path) -> io::Result<()> {
        let beside = path.with_extension(format!("{}.tmp", self.random.below(3)));
        self.put(&beside, "replaced with")?;
        self.rename_over(&beside, path)
    }

    fn rename(&mut self, path: &Path, root: &Path) -> io::Result<()> {
        let to = self.file(root);
        self.rename_over(path, &to)
    }

    fn remove(&mut self, path: &Path) -> io::Result<()> {
        // Content that is not on this device was sent before.
        if is_copy(path) && is_here(path) {
            let body = fs::read(path)?;
            return self.author.ends_copy(&body, || fs::remove_file(path));
        }
        let inode = path.symlink_metadata()?.ino();
        self.author.ends(inode, || fs::remove_file(path))
    }

    fn move_folder(&mut self, root: &Path) -> io::Result<()> {
        let from = self.folder(root);
        let to = self.folder(root);
        fs::rename(from, to)
    }

    fn remove_folder(&mut self, root: &Path) -> io::Result<()> {
        let mut left = vec![(self.folder(root), false)];
        while let Some((path, is_empty)) = left.pop() {
            if is_empty {
                fs::remove_dir(&path)?;
                continue;
            }
            left.push((path.clone(), true));
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    left.push((entry.path(), false))
                } else {
                    self.remove(&entry.path())?
                }
            }
        }
        Ok(())
    }

    /// Creates small files, each under a temporary name first, as git does for objects and refs.
    fn burst(&mut self, root: &Path) -> io::Result<()> {
        let folder = self.folder(root).join(format!("objects{}", self.random.below(3)));
        fs::create_dir_all(&folder)?;
        for number in 0..BURST {
            let lock = folder.join(format!("{number}.lock"));
            self.put(&lock, "made")?;
            self.rename_over(&lock, &folder.join(number.to_string()))?;
        }
        Ok(())
    }
}

#[test]
fn a_rename_waits_until_its_target_is_known() {
    let late = || Err(io::Error::from_raw_os_error(libc::ETIMEDOUT));
    assert!(replaced(Ok(1), late()).is_err() && replaced(late(), Ok(2)).is_err());
    assert_eq!(replaced(Ok(1), Ok(2)).expect("both are known"), Some(2));
    assert_eq!(replaced(Ok(1), Ok(1)).expect("both are known"), None);
    assert_eq!(replaced(Ok(1), Err(io::ErrorKind::NotFound.into())).expect("the name is free"), None);
}
