//! Writes all projects of a data directory out as plain files.
//!
//! An export needs neither a server nor an index, and only reads the data directory. It continues
//! past damage, so that it also works as a rescue tool. That is why it reads the catalogs directly:
//! opening a drive and its services relies on records that may be lost.

use crate::config::StoreSettings;
use crate::drive::open_drive::log_deps;
use crate::migrate;
use larder_core::{
    ChunkId, Error, ManifestCursor, ManifestRoot, Name, Node, NodeContent, NodeId, NodeKind,
    ProjectNumber, Result, SECOND_NS, Timestamp, existing,
};
use larder_device::known_projects::KnownProjects;
use larder_drive::maintenance::TaskProgress;
use larder_drive::mount::autosaved_files;
use larder_services::{HOME, ProjectRecord, is_split_committed};
use larder_store::catalog::{
    CatalogOverview, CatalogRecords, PAGE_SIZE, RawTable, RecordCursor, RecordRange, RecordScan,
    RecordTable, VersionedRecord, paginate,
};
use larder_store::log::LogStore;
use larder_store::{Catalog, ChunkStore, KvCatalog, ProjectKv, Projects};
use larder_sync::outbox::MirrorStore;
use larder_system::data_directory::{create_private, is_device};
use larder_system::paths::contains_store;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use serde::Serialize;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The folder in the target where the index is rebuilt. `/tmp` is often small, and is less private.
const SCRATCH_FOLDER: &str = ".larder-export";
/// The folder in a project's export for the files that have no place in the tree.
const LOST_FOLDER: &str = "lost+found";

/// The result of an export.
#[derive(Debug, Default, Serialize)]
pub struct ExportReport {
    /// Number of files and symlinks written.
    pub files: u64,
    /// Total size of the files written, in bytes. Hard links count once.
    pub bytes: u64,
    /// The files and folders that were left out.
    pub skipped: Vec<Skipped>,
    /// True if a part of the log is damaged, missing or offloaded. Files may then be outdated or
    /// absent without appearing in `skipped`.
    pub is_log_incomplete: bool,
    /// Number of files that were written to a `lost+found` folder, because their place in the tree
    /// is lost or they were still being written.
    pub rescued: u64,
    /// True for the data directory of a device, which may know only a part of its project.
    pub is_device: bool,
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
/// Modification times, permissions, symlinks and hard links are kept. History, owners, set-id bits
/// and extended attributes are not. All files are durable when this function returns.
///
/// # Errors
/// - `NotFound` if there is no drive, and `Conflict` if a server has it open.
/// - `Denied` if the encryption key is wrong, or the data directory belongs to another user.
/// - `Exists` if `target` is not empty, and `NoSpace` if its disk fills up.
pub fn export(
    settings: &StoreSettings,
    target: &Path,
    progress: &dyn Fn(&TaskProgress),
) -> Result<ExportReport> {
    if let Err(error) = fs::read_dir(&settings.data)
        && error.kind() == io::ErrorKind::PermissionDenied
    {
        let error = Error::io(format!("read {}", settings.data.display()), error);
        return Err(error.with_hint("run the export as the directory's owner, or with sudo"));
    }
    let unmerged = larder_device::migrate::unmerged_stores(&settings.data);
    if !contains_store(&settings.data) {
        let error = Error::not_found(format!("no drive found in {}", settings.data.display()));
        return Err(match unmerged.first().and_then(|dir| dir.parent()) {
            Some(parent) => error.with_hint(format!("export each folder in {}", parent.display())),
            None => error,
        });
    }
    migrate::directory::check(&settings.data)?;
    if fs::read_dir(target).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Error::exists(format!("{} is not empty", target.display()))
            .with_hint("name a new folder"));
    }

    create_private(target)?;
    restrict_target(target);
    progress(&TaskProgress {
        step: "Reading the log".into(),
        ..TaskProgress::default()
    });

    let scratch = target.join(SCRATCH_FOLDER);
    let open = || LogStore::open_read_only(&settings.data, &scratch, &log_deps(settings)?);
    let exported = crate::startup::with_progress("Reading the log", open).and_then(|store| {
        let exported = export_projects(&store, settings, target, progress);
        let closed = store.close();
        closed.and(exported)
    });
    let removed = fs::remove_dir_all(&scratch);
    let mut report = exported?;
    report.skipped.extend(unmerged.iter().map(|dir| Skipped {
        path: dir.display().to_string(),
        reason: "this cache has not been upgraded, and has to be exported by itself".to_owned(),
    }));
    removed.map_err(|e| Error::io(format!("remove {}", scratch.display()), e))?;

    File::open(target)
        .and_then(|folder| Ok(rustix::fs::syncfs(folder)?))
        .map_err(|e| Error::io(format!("sync {}", target.display()), e))?;
    Ok(report)
}

/// Makes the target private even if it already existed, because it will contain the files of all
/// users. Only warns if that is impossible, because a rescue may have no other disk to write to.
fn restrict_target(target: &Path) {
    // Check the outcome rather than the result, because file systems such as exFAT can report
    // success without changing the mode.
    let _ = fs::set_permissions(target, Permissions::from_mode(0o700));
    let is_private =
        fs::metadata(target).is_ok_and(|metadata| metadata.permissions().mode() & 0o077 == 0);
    if !is_private {
        tracing::warn!(
            path = %target.display(),
            "cannot make the target private, so other users of this machine may be able to read it"
        );
    }
}

fn export_projects(
    store: &Arc<LogStore>,
    settings: &StoreSettings,
    target: &Path,
    progress: &dyn Fn(&TaskProgress),
) -> Result<ExportReport> {
    let is_log_incomplete = store.check_complete().is_err();
    let mut report = ExportReport {
        is_log_incomplete,
        is_device: is_device(&settings.data),
        ..ExportReport::default()
    };
    let home = Arc::new(KvCatalog::open_for_salvage(store.kv()));
    let projects = Projects::open(home.clone(), store.clone(), store.leases().clone())?;

    // An export is the way out for a device directory that cannot be mounted, including those that
    // hold their only project as a server holds `home`.
    let is_cache = report.is_device && !projects.numbers()?.is_empty();
    let mut names = if is_cache {
        mirror_names(settings, projects.numbers()?)?
    } else {
        project_names(store, &home, &mut report)?
    };
    if !is_cache && let Some(project) = &settings.project {
        names.retain(|_, name| name == project);
    }

    for (number, name) in names {
        let catalog = KvCatalog::open_for_salvage(ProjectKv::new(store.kv(), number));
        let mut project = ProjectExport {
            catalog: &Arc::new(catalog),
            store,
            possesses: &|id| Ok(is_cache || projects.possesses(number, id)?),
            target,
            progress,
            report: &mut report,
            seen: HashSet::new(),
            links: HashMap::new(),
        };
        // Any user can name a project `.git`, which would put their hooks above everyone's files.
        let name = if name.starts_with(['.', '-']) {
            format!("_{name}")
        } else {
            name
        };
        let path = unused_path(child(target, &Name::truncated(&name)?), number.0.into());
        let written = project.write_project(&path);
        project.skip_on_error(written, &path)?;
    }
    Ok(report)
}

/// Returns the projects to export from a device, whose store has catalogs with these `numbers`.
fn mirror_names(
    settings: &StoreSettings,
    numbers: Vec<ProjectNumber>,
) -> Result<BTreeMap<ProjectNumber, String>> {
    // The files matter more than the names of their projects.
    let mut known = KnownProjects::read(&settings.data).unwrap_or_default();
    known.add_orphans(&numbers);

    let wanted = match &settings.project {
        Some(project) => {
            let missing = || Error::not_found(format!("this device has no project {project}"));
            vec![known.find(project).ok_or_else(missing)?]
        }
        None => known
            .projects
            .iter()
            .filter(|known| !known.is_past())
            .collect(),
    };
    let stored = wanted
        .into_iter()
        .filter(|known| numbers.contains(&known.number));
    Ok(stored
        .map(|known| (known.number, known.name.clone()))
        .collect())
}

/// Returns the projects to export, including those that have lost their record.
fn project_names(
    store: &Arc<LogStore>,
    home: &KvCatalog,
    report: &mut ExportReport,
) -> Result<BTreeMap<ProjectNumber, String>> {
    let mut names = BTreeMap::from([(ProjectNumber::HOME, HOME.to_owned())]);
    // Start with a placeholder name for each project, in case its record is lost.
    for (number, _) in home.other_projects()? {
        names.insert(number, format!("project ({number})"));
    }

    let scan = RecordScan {
        table: RecordTable::Projects,
        index: None,
        range: RecordRange::All,
    };
    let records = paginate(|last: Option<&(RecordCursor, VersionedRecord)>| {
        home.versioned_records_page(&scan, last.map(|(cursor, _)| cursor), PAGE_SIZE)
    });

    for record in records {
        let (_, record) = record?;
        let Ok(project) = serde_json::from_slice::<ProjectRecord>(&record.value) else {
            continue;
        };
        // The project has a record after all, so drop its placeholder name.
        names.remove(&project.number);
        if project.purge_at.is_some() || project.is_purged {
            continue;
        }
        // If damage hides the outcome of an interrupted split, a duplicate is better than a gap.
        if let Some(source) = project.split_source() {
            let source = KvCatalog::open_for_salvage(ProjectKv::new(store.kv(), source));
            if !is_split_committed(&source, project.number).unwrap_or(true) {
                continue;
            }
        }
        if let Some(folder) = project.shown_folder {
            report.skipped.push(Skipped {
                path: project.name,
                reason: format!("the files are in {folder}"),
            });
        } else {
            names.insert(project.number, project.name);
        }
    }
    Ok(names)
}

/// The export of one project.
struct ProjectExport<'a> {
    catalog: &'a Arc<KvCatalog>,
    store: &'a LogStore,
    /// Returns true if the project has stored a chunk itself.
    possesses: &'a dyn Fn(&ChunkId) -> Result<bool>,
    target: &'a Path,
    progress: &'a dyn Fn(&TaskProgress),
    report: &'a mut ExportReport,
    /// The nodes that were reached from the root.
    seen: HashSet<NodeId>,
    /// Where each file with several hard links was first written.
    links: HashMap<NodeId, PathBuf>,
}

impl ProjectExport<'_> {
    /// Fails only if the disk is full, and reports any other error as a skipped path.
    fn skip_on_error(&mut self, written: Result<()>, path: &Path) -> Result<()> {
        match written {
            Err(error) if !error.kind().is_full() => {
                let path = path
                    .strip_prefix(self.target)
                    .unwrap_or(path)
                    .display()
                    .to_string();
                self.report.skipped.push(Skipped {
                    path,
                    reason: error.to_string(),
                });
                Ok(())
            }
            written => written,
        }
    }

    fn write_project(&mut self, path: &Path) -> Result<()> {
        self.write_folder(NodeId::ROOT, path)?;

        let lost_folder = unused_path(path.join(LOST_FOLDER), 1);
        if self.report.is_log_incomplete {
            self.write_orphans(&lost_folder)?;
        }
        for autosave in autosaved_files(&**self.catalog) {
            let written =
                autosave.and_then(|(node, root)| self.write_autosave(&node, &root, &lost_folder));
            self.skip_on_error(written, &lost_folder)?;
        }
        if self.report.is_device {
            let written = self.write_unsent(&lost_folder);
            self.skip_on_error(written, &lost_folder)?;
        }

        if let Some(root) = existing(self.catalog.node(NodeId::ROOT))? {
            set_attributes(&root, path);
        }
        Ok(())
    }

    /// Writes a node and everything below it to `path`.
    fn write_node(&mut self, id: NodeId, path: &Path) -> Result<()> {
        let node = existing(self.catalog.node(id))?
            .ok_or_else(|| Error::corrupt("the metadata is lost"))?;
        if !is_current(&node) {
            return Ok(());
        }

        let is_first_name = self.seen.insert(id);
        match &node.content {
            NodeContent::File(root) => self.write_file(&node, root, path)?,
            NodeContent::Target(target) => {
                std::os::unix::fs::symlink(OsStr::from_bytes(target), path).map_err(write_error)?;
            }
            _ if !node.is_folder() => {
                return Err(Error::unsupported("special files are not exported"));
            }
            _ if is_first_name => self.write_folder(id, path)?,
            // If the record of a rename is lost, a folder can have two names or contain itself.
            _ => {
                return Err(Error::corrupt(
                    "the folder was already exported under another name",
                ));
            }
        }

        if !node.is_folder() {
            self.report.files += 1;
        }
        set_attributes(&node, path);
        Ok(())
    }

    fn write_folder(&mut self, folder: NodeId, path: &Path) -> Result<()> {
        // This fails if the name exists, so the export never follows a symlink that it has created,
        // even on a file system that ignores case.
        fs::create_dir(path).map_err(write_error)?;
        let catalog = self.catalog;
        for entry in catalog.entry_ids(folder) {
            let (name, id) = entry?;
            let path = child(path, &name);
            let written = self.write_node(id, &path);
            self.skip_on_error(written, &path)?;
        }
        Ok(())
    }

    /// Writes the regular files that are neither deleted nor reachable from the root into `folder`.
    fn write_orphans(&mut self, folder: &Path) -> Result<()> {
        let mut last = NodeId::ROOT;
        while let Some(next) = last.0.checked_add(1)
            && let Some(id) = self.catalog.first_node_from(NodeId(next))?
        {
            last = id;
            if self.seen.contains(&id) {
                continue;
            }
            let Some(path) = self.orphan_path(id)? else {
                continue;
            };

            let path = unused_path(folder.join(path), id.0);
            let written = match fs::create_dir_all(path.parent().unwrap_or(folder)) {
                Ok(()) => self.write_node(id, &path),
                Err(error) => Err(write_error(error)),
            };
            if written.is_ok() {
                self.report.rescued += 1;
            }
            self.skip_on_error(written, &path)?;
        }
        Ok(())
    }

    /// Writes the unpublished content of a file that was open in a mount into `folder`.
    fn write_autosave(&mut self, node: &Node, root: &ManifestRoot, folder: &Path) -> Result<()> {
        let path = self.rescue(node.id, root, "interrupted", folder)?;
        set_attributes(node, &path);
        Ok(())
    }

    /// Writes a device's unsent contents into `folder`, unless the exported tree has them.
    fn write_unsent(&mut self, folder: &Path) -> Result<()> {
        for (file, root) in MirrorStore::new(self.catalog.clone()).unsent_contents()? {
            let node = existing(self.catalog.node(file))?;
            let node = node.filter(|node| node.manifest_root() == Some(&root));
            if node.is_some() && self.seen.contains(&file) {
                continue;
            }

            let written = self.rescue(file, &root, "unsent", folder);
            if let (Ok(path), Some(node)) = (&written, &node) {
                set_attributes(node, path);
            }
            self.skip_on_error(written.map(drop), folder)?;
        }
        Ok(())
    }

    /// Writes a content of `file` that is not in the tree into `folder`, with `label` in its name.
    /// Returns the new path.
    fn rescue(
        &mut self,
        file: NodeId,
        root: &ManifestRoot,
        label: &str,
        folder: &Path,
    ) -> Result<PathBuf> {
        let name = match existing(self.catalog.node(file))?.and_then(|node| node.name) {
            Some(name) => name,
            None => Name::new(file.to_string())?,
        };
        let path = unused_path(child(folder, &name.with_label(label)?), file.0);

        fs::create_dir_all(folder).map_err(write_error)?;
        self.create_file(root, &path)
            .map_err(|error| error.context(&name))?;

        self.report.files += 1;
        self.report.rescued += 1;
        Ok(path)
    }

    /// Returns as much of a file's path as its ancestors remember, with node ids in place of lost
    /// names. Returns `None` for other kinds of nodes, and for files that belong to the history.
    fn orphan_path(&self, file: NodeId) -> Result<Option<PathBuf>> {
        let mut names = Vec::new();
        let mut ancestors = HashSet::from([NodeId::ROOT]);
        let mut id = file;
        // Walk up until the root is reached, or until the parents form a cycle.
        while ancestors.insert(id) {
            let Some(node) = existing(self.catalog.node(id))? else {
                names.push(Name::new(id.to_string())?);
                break;
            };
            if !is_current(&node) || (id == file && !node.is_file()) {
                return Ok(None);
            }
            names.push(match node.name {
                Some(name) => name,
                None => Name::new(id.to_string())?,
            });
            id = node.parent;
        }
        Ok(Some(
            names
                .iter()
                .rev()
                .map(|name| OsStr::from_bytes(name.as_bytes()))
                .collect(),
        ))
    }

    fn write_file(&mut self, node: &Node, root: &ManifestRoot, path: &Path) -> Result<()> {
        // If the file was already written under another name, link to it. If linking fails, for
        // example because the target does not support hard links, write another copy.
        if let Some(first) = self.links.get(&node.id) {
            let is_linked = fs::hard_link(first, path).is_ok();
            if is_linked {
                return Ok(());
            }
        }
        self.create_file(root, path)?;
        if node.nlink > 1 {
            self.links.insert(node.id, path.to_owned());
        }
        Ok(())
    }

    fn create_file(&mut self, root: &ManifestRoot, path: &Path) -> Result<()> {
        let file = File::create_new(path).map_err(write_error)?;
        if let Err(error) = self.write_content(root, &file, path) {
            // A partial file could be mistaken for the real one.
            fs::remove_file(path).map_err(write_error)?;
            return Err(error);
        }
        self.report.bytes += root.size_bytes;
        Ok(())
    }

    fn write_content(&self, root: &ManifestRoot, file: &File, path: &Path) -> Result<()> {
        let is_hosted = self
            .catalog
            .record(RawTable::Hosted, &root.digest())?
            .is_some();
        let read = |id: &ChunkId| {
            let chunk = self.store.get(id);
            // A hosted file was published by a device, which can list any chunk in it. Only export
            // chunks that this project has stored, or another project's content could leak.
            if is_hosted && (chunk.is_err() || !(self.possesses)(id)?) {
                return Err(Error::not_found(
                    "the content is on the device that published it",
                ));
            }
            chunk.map_err(|_| Error::corrupt("the content is damaged, missing or offloaded"))
        };

        let step = format!(
            "Exporting {}",
            path.file_name().unwrap_or_default().to_string_lossy()
        );
        let mut progress = TaskProgress {
            step,
            done: 0,
            total: root.size_bytes,
            bytes: true,
        };

        let mut cursor = ManifestCursor::new(root)?;
        let mut offset = 0;
        while let Some(entry) = cursor.locate(offset, |page| read(page).map(Some))? {
            let len = entry.located().extent.len_bytes;
            if let Some(id) = entry.chunk() {
                let chunk = read(&id)?;
                if chunk.len() as u64 != len {
                    return Err(Error::corrupt(format!("chunk {id} has the wrong length")));
                }
                file.write_all_at(&chunk, offset).map_err(write_error)?;
            }
            offset += len;
            progress.done = offset;
            (self.progress)(&progress);
        }
        // Holes are not written, so a file that ends with one is still too short.
        file.set_len(root.size_bytes).map_err(write_error)
    }
}

/// Returns true unless the node is deleted or was never finished.
fn is_current(node: &Node) -> bool {
    node.nlink > 0 && !node.draft
}

/// Appends `number` to `path` for as long as the path is taken.
fn unused_path(mut path: PathBuf, number: u64) -> PathBuf {
    while path.symlink_metadata().is_ok() {
        path.as_mut_os_string().push(format!(" ({number})"));
    }
    path
}

/// Sets the permissions and times of `path`. Errors are ignored, because file systems such as exFAT
/// cannot store all of them.
fn set_attributes(node: &Node, path: &Path) {
    if node.kind != NodeKind::Symlink {
        let _ = fs::set_permissions(path, Permissions::from_mode(u32::from(node.mode) & 0o777));
    }
    let timespec = |Timestamp(ns)| Timespec {
        tv_sec: ns.div_euclid(SECOND_NS),
        tv_nsec: ns.rem_euclid(SECOND_NS),
    };
    let times = Timestamps {
        last_access: timespec(node.atime),
        last_modification: timespec(node.mtime),
    };
    let _ = rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW);
}

fn child(folder: &Path, name: &Name) -> PathBuf {
    folder.join(OsStr::from_bytes(name.as_bytes()))
}

fn write_error(error: io::Error) -> Error {
    Error::io("write to the target", error)
}
