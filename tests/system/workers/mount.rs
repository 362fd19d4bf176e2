//! A worker that changes files through the mount.

use super::dav::new_content;
use super::folder::{Files, FolderModel, Worker};
use crate::support::server::{Server, TestEnv};
use larder_testkit::Random;
use std::fs::{File, OpenOptions};
use std::io::{Result, Write};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, IntoRawFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Number of file names in a folder.
const NAME_COUNT: u64 = 12;

/// Writes, appends, changes, renames and deletes files.
pub struct MountWorker {
    folder: FolderModel,
    random: Random,
    mount: PathBuf,
    /// Path of the worker's folder. It is valid only until the server restarts.
    path: PathBuf,
    is_created: bool,
}

/// Closes a file and returns any error from close(2), which dropping the file would hide.
fn close(file: File) -> Result<()> {
    // SAFETY: the descriptor was ours alone and is not used again.
    match unsafe { libc::close(file.into_raw_fd()) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

impl MountWorker {
    /// Creates a worker for the folder `name` of the mount.
    pub fn new(name: &str, seed: u64, mount: &Path) -> MountWorker {
        MountWorker {
            folder: FolderModel::new(name),
            random: Random::new(seed),
            mount: mount.to_path_buf(),
            path: PathBuf::new(),
            is_created: false,
        }
    }

    /// Opens the root of the mount, so that all paths can go through this descriptor. Once a dead
    /// mount is detached, the ordinary path leads to the underlying folder, where no guarantees
    /// hold. Returns `None` if the mount is already gone.
    fn open_root(&self) -> Option<File> {
        let root = File::open(&self.mount).ok()?;
        let file_system = rustix::fs::fstatfs(&root).ok()?;
        (file_system.f_type == libc::FUSE_SUPER_MAGIC).then_some(root)
    }

    fn step(&mut self) -> Result<()> {
        let name = format!("m{}", self.random.below(NAME_COUNT));
        let path = self.path.join(&name);
        match (
            self.random.below(10),
            self.folder.files().get(&name).cloned(),
        ) {
            (0, Some(_)) => {
                self.folder.begin_change(|files| drop(files.remove(&name)));
                std::fs::remove_file(path)?;
            }
            (1, Some(content)) => {
                let other = format!("m{}", NAME_COUNT + self.random.below(4));
                self.folder.begin_change(|files| {
                    files.remove(&name);
                    files.insert(other.clone(), content);
                });
                std::fs::rename(path, self.path.join(other))?;
            }
            (2 | 3, Some(content)) => self.append(&name, &content)?,
            (4 | 5, Some(content)) if !content.is_empty() => {
                self.change_in_place(&name, &content)?
            }
            (6 | 7, _) => self.write_and_sync(&name)?,
            _ => {
                let content = Arc::new(new_content(&mut self.random));
                self.folder
                    .begin_change(|files| drop(files.insert(name, content.clone())));
                let mut file = File::create(path)?;
                content
                    .chunks(50_000)
                    .try_for_each(|block| file.write_all(block))?;
                // A close does not acknowledge a bare truncation. See `Mount::flush`.
                if content.is_empty() {
                    file.sync_all()?;
                }
                close(file)?;
            }
        }
        self.folder.acknowledge_all();
        Ok(())
    }

    fn append(&mut self, name: &str, content: &[u8]) -> Result<()> {
        let appended = new_content(&mut self.random);
        let full_content = Arc::new([content, &appended].concat());
        self.folder
            .begin_change(|files| drop(files.insert(name.to_string(), full_content)));
        let mut file = OpenOptions::new().append(true).open(self.path.join(name))?;
        file.write_all(&appended)?;
        close(file)
    }

    fn change_in_place(&mut self, name: &str, content: &[u8]) -> Result<()> {
        let mut changed = content.to_vec();
        let offset = self.random.below(content.len() as u64) as usize;
        let length = (content.len() - offset).min(5000);
        changed[offset..offset + length].copy_from_slice(&self.random.bytes(length));
        let block = changed[offset..offset + length].to_vec();
        self.folder
            .begin_change(|files| drop(files.insert(name.to_string(), Arc::new(changed))));
        let file = OpenOptions::new().write(true).open(self.path.join(name))?;
        file.write_all_at(&block, offset as u64)?;
        close(file)
    }

    /// Writes a file with fsync in the middle. Data before the fsync must survive, whether the file
    /// is closed or not.
    fn write_and_sync(&mut self, name: &str) -> Result<()> {
        let first = Arc::new(new_content(&mut self.random));
        let second = new_content(&mut self.random);
        self.folder
            .begin_change(|files| drop(files.insert(name.to_string(), first.clone())));
        let mut file = File::create(self.path.join(name))?;
        file.write_all(&first)?;
        file.sync_all()?;
        self.folder.acknowledge_all();
        let full_content = Arc::new([&first[..], &second].concat());
        self.folder
            .begin_change(|files| drop(files.insert(name.to_string(), full_content)));
        file.write_all(&second)?;
        close(file)
    }
}

impl Worker for MountWorker {
    fn work(&mut self, _: SocketAddr) -> usize {
        let Some(root) = self.open_root() else {
            return 0;
        };
        self.path =
            PathBuf::from(format!("/proc/self/fd/{}", root.as_raw_fd())).join(&self.folder.name);
        if !self.is_created
            && std::fs::create_dir(&self.path)
                .is_err_and(|e| e.kind() != std::io::ErrorKind::AlreadyExists)
        {
            return 0;
        }
        self.is_created = true;
        let dead_mount_errors = [libc::ENOTCONN, libc::ECONNABORTED, libc::EIO];
        let mut count = 0;
        loop {
            match self.step() {
                Ok(()) => count += 1,
                Err(e) if dead_mount_errors.contains(&e.raw_os_error().unwrap_or_default()) => {
                    return count;
                }
                Err(e) => panic!("{}: {e}", self.path.display()),
            }
        }
    }

    fn verify(
        &mut self,
        server: &Server,
        _: &TestEnv,
        round: u64,
    ) -> std::result::Result<(), String> {
        if !self.is_created {
            return Ok(());
        }
        let actual = match round % 2 {
            0 => read_through_mount(&self.mount.join(&self.folder.name)),
            _ => super::dav::read_over_dav(server, &self.folder.name),
        };
        self.folder.accept(actual?)
    }
}

/// Reads all files of a folder through the mount.
///
/// # Errors
/// A description of what failed.
pub fn read_through_mount(folder: &Path) -> std::result::Result<Files, String> {
    let describe_error = |e: std::io::Error| format!("{}: {e}", folder.display());
    let mut files = Files::new();
    for entry in std::fs::read_dir(folder).map_err(describe_error)? {
        let entry = entry.map_err(describe_error)?;
        let content = std::fs::read(entry.path()).map_err(describe_error)?;
        files.insert(
            entry.file_name().to_string_lossy().into_owned(),
            Arc::new(content),
        );
    }
    Ok(files)
}
