//! Writes all projects of a data directory out as plain files.
//!
//! An export needs neither a server nor an index, and only reads the data directory. It continues past
//! damage, so that it also works as a rescue tool.

use crate::config::StoreSettings;
use crate::config::data_directory::{contains_drive, create_private};
use crate::drive::open_drive::OpenDrive;
use larder_core::{Error, Name, Node, NodeContent, NodeId, NodeKind, Result, SECOND_NS, Timestamp};
use larder_drive::maintenance::TaskProgress;
use larder_drive::{Drive, LocalState};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use serde::Serialize;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The folder in the target where the index is rebuilt. `/tmp` is often small, and is less private.
const SCRATCH_FOLDER: &str = ".larder-export";
/// Number of folder entries listed at a time.
const PAGE_ENTRIES: usize = 1000;
/// Maximum number of bytes read at a time.
const BLOCK_BYTES: usize = 1 << 20;

/// The result of an export.
#[derive(Debug, Default, Serialize)]
pub struct ExportReport {
    /// Number of files and symlinks written.
    pub files: u64,
    /// Total size of the files written, in bytes. Hard links count once.
    pub bytes: u64,
    /// The files and folders that were left out.
    pub skipped: Vec<Skipped>,
    /// True if a part of the log is damaged, missing or offloaded. Files may then be outdated or absent
    /// without appearing in `skipped`.
    pub is_log_incomplete: bool,
}

/// A file or folder that could not be exported.
#[derive(Debug, Serialize)]
pub struct Skipped {
    /// The path, starting with the name of the project.
    pub path: String,
    /// What went wrong.
    pub reason: String,
}

/// Writes the current files of each project to a folder in `target`, which must be empty or absent.
///
/// Modification times, permissions, symlinks and hard links are kept. History, owners, set-id bits and
/// extended attributes are not. All files are durable when this function returns.
///
/// # Errors
/// - `NotFound` if there is no drive, and `Conflict` if a server has it open.
/// - `Denied` if the encryption key is wrong.
/// - `Exists` if `target` is not empty, and `NoSpace` if its disk fills up.
pub fn export(
    settings: &StoreSettings,
    target: &Path,
    progress: &dyn Fn(&TaskProgress),
) -> Result<ExportReport> {
    if !contains_drive(&settings.data) {
        return Err(Error::not_found(format!("no drive found in {}", settings.data.display())));
    }
    if fs::read_dir(target).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(
            Error::exists(format!("{} is not empty", target.display())).with_hint("name a new folder")
        );
    }
    // The export contains the files of all users.
    create_private(target)?;
    progress(&TaskProgress { step: "Reading the log".into(), ..TaskProgress::default() });
    let scratch = target.join(SCRATCH_FOLDER);
    let exported = OpenDrive::open_read_only(settings, &scratch).and_then(|opened| {
        let exported = export_projects(&opened, target, progress);
        opened.close().and(exported)
    });
    let removed = fs::remove_dir_all(&scratch);
    let report = exported?;
    removed.map_err(|e| Error::io(format!("remove {}", scratch.display()), e))?;
    let synced = File::open(target).and_then(|folder| Ok(rustix::fs::syncfs(folder)?));
    synced.map_err(|e| Error::io(format!("sync {}", target.display()), e))?;
    Ok(report)
}

fn export_projects(
    opened: &OpenDrive,
    target: &Path,
    progress: &dyn Fn(&TaskProgress),
) -> Result<ExportReport> {
    let is_log_incomplete = opened.store.check_complete().is_err();
    let mut report = ExportReport { is_log_incomplete, ..ExportReport::default() };
    for (name, drive) in opened.services()?.drives().by_name()? {
        let root = drive.tree().node(NodeId::ROOT)?;
        let mut project =
            ProjectExport { drive, target, progress, report: &mut report, links: HashMap::new() };
        project.export(&root, &child(target, &Name::new(name)?))?;
    }
    Ok(report)
}

/// The export of one project.
struct ProjectExport<'a> {
    drive: Arc<Drive>,
    target: &'a Path,
    progress: &'a dyn Fn(&TaskProgress),
    report: &'a mut ExportReport,
    /// Where each file with several hard links was first written.
    links: HashMap<NodeId, PathBuf>,
}

impl ProjectExport<'_> {
    /// Writes `node` and everything below it to `path`. Fails only if the disk is full, and reports any other
    /// problem as a skipped path.
    fn export(&mut self, node: &Node, path: &Path) -> Result<()> {
        let written = match (node.kind, &node.content) {
            (NodeKind::Folder, _) => self.write_folder(node, path),
            (NodeKind::File, _) => self.write_file(node, path),
            (_, NodeContent::Target(target)) => {
                std::os::unix::fs::symlink(OsStr::from_bytes(target), path).map_err(write_error)
            }
            _ => Err(Error::unsupported("special files are not exported")),
        };
        match written {
            Ok(()) => {
                self.report.files += u64::from(!node.is_folder());
                set_attributes(node, path);
            }
            Err(error) if error.kind().is_full() => return Err(error),
            Err(error) => {
                let path = path.strip_prefix(self.target).unwrap_or(path).display().to_string();
                self.report.skipped.push(Skipped { path, reason: error.to_string() });
            }
        }
        Ok(())
    }

    fn write_folder(&mut self, folder: &Node, path: &Path) -> Result<()> {
        // This fails if the name exists, so the export never follows a symlink that it has created, even on a
        // file system that ignores case.
        fs::create_dir(path).map_err(write_error)?;
        let mut after = None;
        loop {
            let entries = self.drive.tree().list(folder.id, after.as_ref(), PAGE_ENTRIES)?;
            let Some(last) = entries.last() else { return Ok(()) };
            after = Some(last.name.clone());
            for entry in &entries {
                self.export(&entry.node, &child(path, &entry.name))?;
            }
        }
    }

    fn write_file(&mut self, node: &Node, path: &Path) -> Result<()> {
        // A file system without hard links gets another copy.
        if self.links.get(&node.id).is_some_and(|first| fs::hard_link(first, path).is_ok()) {
            return Ok(());
        }
        if self.drive.local_state(node)?.0 != LocalState::Available {
            return Err(Error::not_found("the content is not in this data directory"));
        }
        let file = File::create_new(path).map_err(write_error)?;
        if let Err(error) = self.write_content(node, &file) {
            // A partial file could be mistaken for the real one.
            fs::remove_file(path).map_err(write_error)?;
            return Err(error);
        }
        self.report.bytes += node.size_bytes();
        if node.nlink > 1 {
            self.links.insert(node.id, path.to_owned());
        }
        Ok(())
    }

    fn write_content(&self, node: &Node, file: &File) -> Result<()> {
        let step = format!("Exporting {}", node.name.as_ref().map(Name::to_string_lossy).unwrap_or_default());
        let mut progress = TaskProgress { step, done: 0, total: node.size_bytes(), bytes: true };
        let reader = self.drive.reader(node)?;
        while progress.done < progress.total {
            let block = reader.read(progress.done, BLOCK_BYTES)?;
            if block.is_empty() {
                return Err(Error::corrupt("the content is truncated"));
            }
            // Skipping zeros keeps sparse files sparse.
            if block.iter().any(|byte| *byte != 0) {
                file.write_all_at(&block, progress.done).map_err(write_error)?;
            }
            progress.done += block.len() as u64;
            (self.progress)(&progress);
        }
        file.set_len(progress.total).map_err(write_error)
    }
}

/// Sets the permissions and times of `path`. Errors are ignored, because file systems such as exFAT cannot
/// store all of them.
fn set_attributes(node: &Node, path: &Path) {
    if node.kind != NodeKind::Symlink {
        let _ = fs::set_permissions(path, Permissions::from_mode(u32::from(node.mode) & 0o777));
    }
    let timespec =
        |Timestamp(ns)| Timespec { tv_sec: ns.div_euclid(SECOND_NS), tv_nsec: ns.rem_euclid(SECOND_NS) };
    let times = Timestamps { last_access: timespec(node.atime), last_modification: timespec(node.mtime) };
    let _ = rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW);
}

fn child(folder: &Path, name: &Name) -> PathBuf {
    folder.join(OsStr::from_bytes(name.as_bytes()))
}

fn write_error(error: io::Error) -> Error {
    Error::io("write to the target", error)
}
