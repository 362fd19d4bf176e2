//! A program that works in the mount of a device until the test stops, whatever happens to the
//! device.

use super::author::{Author, FOLDERS, NAMES};
use super::record::RECORD_BYTES;
use larder_drive::LocalState;
use larder_testkit::Random;
use rustix::fs::{CWD, RenameFlags, getxattr, renameat_with};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsRawFd, IntoRawFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt};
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

/// Returns true if a file may have content that the server lacks.
fn is_unsent(path: &Path) -> io::Result<bool> {
    let mut state = [0; 32];
    let len = getxattr(path, "user.larder.state", &mut state[..])?;
    let sent = [
        LocalState::Available,
        LocalState::Partial,
        LocalState::OnlineOnly,
    ];
    Ok(sent
        .iter()
        .all(|sent| state[..len] != *sent.label().as_bytes()))
}

/// Returns the bytes of a file if it is unsent, and otherwise none. Only its bytes tell which
/// contents a file has, because conflicts and restarts change inode numbers.
fn unsent_bytes(path: &Path) -> io::Result<Vec<u8>> {
    if is_unsent(path)? {
        fs::read(path)
    } else {
        Ok(Vec::new())
    }
}

/// Opens a file to overwrite it, and also returns its [`unsent_bytes`].
fn open_to_overwrite(path: &Path, options: &OpenOptions) -> io::Result<(File, Vec<u8>)> {
    // If a conflict moves the open content into a copy, the descriptor has the original's state.
    let was_unsent = match is_unsent(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        checked => checked?,
    };
    let file = options.open(path)?;

    let mut unsent = Vec::new();
    if was_unsent || is_unsent(&path_of(&file))? {
        (&file).read_to_end(&mut unsent)?;
        (&file).rewind()?;
    }
    Ok((file, unsent))
}

/// Returns a path that leads to an open file or folder, whatever happens to its name.
fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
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
        self.mount_root.as_ref().map(path_of)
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
        options.read(true).write(true).create(true).truncate(false);
        let (file, unsent) = match open_to_overwrite(path, &options) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(path.parent().expect("the path has a parent"))?;
                open_to_overwrite(path, &options)?
            }
            opened => opened?,
        };
        self.author.overwrite(&unsent, || file.set_len(0))?;

        let record_count = self.random_record_count();
        let (id, body) = self.author.content(record_count);
        self.finish(file, &body)?;
        let note = format!("{description} {}", path.display());
        self.author.record_write(id, record_count, note);
        Ok(())
    }

    fn write(&mut self, path: &Path) -> io::Result<()> {
        self.put(path, "wrote")
    }

    fn append(&mut self, path: &Path) -> io::Result<()> {
        let file = OpenOptions::new().append(true).open(path)?;
        let record_count = 1 + self.random.below(3);
        let (id, body) = self.author.content(record_count);
        self.finish(file, &body)?;
        let note = format!("appended to {}", path.display());
        self.author.record_write(id, record_count, note);
        Ok(())
    }

    /// Overwrites some records, or truncates the file.
    fn change(&mut self, path: &Path) -> io::Result<()> {
        let (file, unsent) = open_to_overwrite(path, OpenOptions::new().read(true).write(true))?;
        let record_count = file.metadata()?.len() / RECORD_BYTES as u64;
        let offset = self.random.below(record_count + 1) * RECORD_BYTES as u64;
        if self.random.below(5) == 0 {
            self.author.overwrite(&unsent, || file.set_len(offset))?;
            return close(file);
        }

        let (id, body) = self.author.content(1);
        self.author
            .overwrite(&unsent, || file.write_all_at(&body, offset))?;
        self.finish(file, &[])?;
        let note = format!("changed {}", path.display());
        self.author.record_write(id, 1, note);
        Ok(())
    }

    /// Renames `from` to `to`, which is replaced.
    fn rename_over(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.author.note(&format!("renaming {from:?} to {to:?}"));
        match unsent_bytes(to) {
            // Someone else may move one of this writer's unsent files there at this moment.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE)?)
            }
            _ if from == to => fs::rename(from, to),
            unsent => self.author.overwrite(&unsent?, || fs::rename(from, to)),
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
        let unsent = unsent_bytes(path)?;
        self.author.overwrite(&unsent, || fs::remove_file(path))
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
