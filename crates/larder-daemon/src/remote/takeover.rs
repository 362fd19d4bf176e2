//! Takes over the data directories of earlier versions, which had one for each project.
//!
//! Their catalogs and chunks are copied into the device's store, so unsent changes, pins and cached
//! files all survive. A directory is deleted only after its copy is durable, and each step can be
//! repeated after a crash.

use super::known_projects::KnownProjects;
use super::origin_file::{OriginFile, read_json};
use super::sent_marker;
use crate::config::data_directory::{ORIGIN_FILE, contains_drive, create_private};
use larder_core::{Error, ProjectNumber, Result};
use larder_drive::maintenance::Maintenance;
use larder_server::bandwidth::limit_table::{LimitTable, ModeChoice};
use larder_store::catalog::{CatalogRecords, RawTable};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{CHUNK_KEY_PREFIXES, LogDeps, LogStore};
use larder_store::{ChunkStore, KvCatalog, ProjectKv};
use larder_sync::evictor;
use larder_sync::outbox::MirrorStore;
use serde::Deserialize;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The folder in the data directory where the earlier directories wait. They are moved there first,
/// because a project may have the same name as a folder of the store.
const EARLIER_FOLDER: &str = "@earlier";
/// The list of projects that an earlier mount of all projects kept.
const LIST_FILE: &str = "projects.json";
/// The other files of such a mount.
const OBSOLETE_FILES: [&str; 2] = ["projects.lock", "shared-settings.json"];
/// The entries that stay where they are when the data directory itself is an earlier one.
const KEPT_ENTRIES: [&str; 5] = [
    EARLIER_FOLDER,
    ORIGIN_FILE,
    "lock",
    "lost+found",
    "publication.json",
];
/// The record of an earlier `larder pause`: a byte for each direction, and one for both.
const PAUSE_FLAGS_KEY: &[u8] = b"paused";
/// The number of keys or chunks that are copied at a time.
const BATCH: usize = 1024;

/// The data directory of one project, from an earlier version.
pub(super) struct EarlierMirror {
    pub(super) dir: PathBuf,
    origin: OriginFile,
}

/// The content of [`LIST_FILE`].
#[derive(Default, Deserialize)]
#[serde(default)]
struct EarlierList {
    projects: Vec<EarlierName>,
    vanished: Vec<EarlierName>,
}

#[derive(Deserialize)]
struct EarlierName {
    id: String,
    name: String,
}

/// Moves the earlier data directories in `data` out of the way of the store. If `data` is itself
/// such a directory, its content is moved.
///
/// # Errors
/// `Conflict` if a process has one of them open; I/O errors.
pub(crate) fn move_aside(data: &Path) -> Result<()> {
    let io_error = |e| Error::io(data.display().to_string(), e);
    // Several mounts of one drive often start at once.
    let folder = File::open(data).map_err(io_error)?;
    folder.lock().map_err(io_error)?;
    let earlier = data.join(EARLIER_FOLDER);

    if let Some(own) = read_earlier(data) {
        let _lock = lock(data)?;
        let target = earlier.join("@self");
        create_private(&target)?;
        own.origin.save(&target)?;
        for path in entries(data) {
            let name = path.file_name().unwrap_or_default();
            if !KEPT_ENTRIES.iter().any(|kept| name == *kept) {
                fs::rename(&path, target.join(name)).map_err(io_error)?;
            }
        }
        File::open(&target)
            .and_then(|target| target.sync_all())
            .map_err(io_error)?;

        let origin = OriginFile {
            project: None,
            id: None,
            ..own.origin
        };
        origin.save(data)?;
    }

    for mirror in entries(data).iter().filter_map(|dir| read_earlier(dir)) {
        let _lock = lock(&mirror.dir)?;
        create_private(&earlier)?;
        let name = mirror.dir.file_name().unwrap_or_default();
        fs::rename(&mirror.dir, earlier.join(name)).map_err(io_error)?;
    }
    for name in OBSOLETE_FILES {
        let _ = fs::remove_file(data.join(name));
    }
    Ok(())
}

/// Returns the data directories that [`move_aside`] has moved, and that are not taken over yet.
pub(super) fn earlier_mirrors(data: &Path) -> Vec<EarlierMirror> {
    let mut mirrors = Vec::new();
    for dir in entries(&data.join(EARLIER_FOLDER)) {
        if let Ok(Some(origin)) = OriginFile::read(&dir) {
            mirrors.push(EarlierMirror { dir, origin });
        }
    }
    mirrors
}

fn read_earlier(dir: &Path) -> Option<EarlierMirror> {
    let origin = OriginFile::read(dir).ok()??;
    origin.project.is_some().then(|| EarlierMirror {
        dir: dir.to_owned(),
        origin,
    })
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Takes the lock that the process with an open data directory holds.
pub(crate) fn lock(dir: &Path) -> Result<File> {
    let path = dir.join("lock");
    let lock = File::options().create(true).append(true).open(&path);
    let lock = lock.map_err(|e| Error::io(path.display().to_string(), e))?;
    if lock.try_lock().is_err() {
        let message = format!("another larder process has {} open", dir.display());
        return Err(Error::conflict(message).with_hint("unmount that project, and try again"));
    }
    Ok(lock)
}

impl EarlierMirror {
    /// Copies the project into the store of `device`, adds it to `known`, and deletes its
    /// directory. `data` is the device's data directory.
    ///
    /// # Errors
    /// `Exists` if the device already mirrors the project, and this directory has unsent changes
    /// too; errors of both stores. The directory is then kept.
    pub(super) fn take_over(
        &self,
        data: &Path,
        known: &mut KnownProjects,
        device: &Maintenance,
        log_deps: &LogDeps,
    ) -> Result<()> {
        let Some(mounted_as) = self.origin.project.as_deref() else {
            // `larder push --data` has turned the directory into a device of its own.
            if !sent_marker::exists(&self.dir) {
                return Err(second_mirror_error());
            }
            return self.delete(data);
        };
        let id = self.origin.id.as_deref().unwrap_or(mounted_as);
        let is_past = id.contains('@');
        if is_past || !contains_drive(&self.dir) {
            return self.delete(data);
        }

        let store = LogStore::open(&self.dir, evictor::log_settings(u64::MAX), log_deps)?;
        let copied = if known.with_id(id).is_some() {
            check_all_sent(&store)
        } else {
            // Store the number first, so that the keys of a failed copy never get a new owner.
            let number = known.allocate_number();
            known
                .save(data)
                .and_then(|()| copy_project(&store, device, number))
                .and_then(|()| {
                    known.add(number, id, &self.name(data, id));
                    known.save(data)
                })
        };
        copied.and(store.close())?;

        let mut origin = OriginFile::read(data)?.unwrap_or_default();
        origin.names.insert(mounted_as.to_owned(), id.to_owned());
        origin.save(data)?;
        self.delete(data)
    }

    /// Returns the name under which the project was last shown.
    fn name(&self, data: &Path, id: &str) -> String {
        let list: Option<EarlierList> = read_json(data, LIST_FILE).ok().flatten();
        let EarlierList { projects, vanished } = list.unwrap_or_default();
        match projects
            .into_iter()
            .chain(vanished)
            .find(|listed| listed.id == id)
        {
            Some(listed) => listed.name,
            None => self.origin.project.clone().unwrap_or_default(),
        }
    }

    fn delete(&self, data: &Path) -> Result<()> {
        let io_error = |e| Error::io(self.dir.display().to_string(), e);
        // Without this file, the rest is not taken for a mirror after a crash.
        fs::remove_file(self.dir.join(ORIGIN_FILE)).map_err(io_error)?;
        fs::remove_dir_all(&self.dir).map_err(io_error)?;

        let was_last = fs::remove_dir(data.join(EARLIER_FOLDER)).is_ok();
        if was_last {
            let _ = fs::remove_file(data.join(LIST_FILE));
        }
        Ok(())
    }
}

/// Checks that a second mirror of a project holds nothing that the server lacks.
fn check_all_sent(store: &Arc<LogStore>) -> Result<()> {
    let catalog = Arc::new(KvCatalog::open_for_salvage(store.kv()));
    let has_open_files = larder_drive::has_autosaves(&*catalog);
    if has_open_files || MirrorStore::new(catalog).queue_state()?.len > 0 {
        return Err(second_mirror_error());
    }
    Ok(())
}

fn second_mirror_error() -> Error {
    Error::exists("it is a second mirror of a project, and has unsent changes")
}

/// Copies the chunks and the catalog in `from`, and makes the copy durable.
fn copy_project(from: &Arc<LogStore>, device: &Maintenance, number: ProjectNumber) -> Result<()> {
    from.check_complete()?;
    let lease = device.store.lease();
    for ids in from.newest_chunks(usize::MAX)?.chunks(BATCH) {
        for id in ids {
            device.store.put(&lease, id, &from.get(id)?)?;
        }
        device.projects.record_received(number, ids)?;
    }

    let source = from.kv();
    let target = ProjectKv::new(device.store.kv(), number);
    for prefix in (0..=u8::MAX).filter(|byte| !CHUNK_KEY_PREFIXES.contains(byte)) {
        let mut after = None;
        loop {
            let pairs = source.scan(&[prefix], after.as_deref(), BATCH)?;
            let Some((last, _)) = pairs.last() else { break };
            after = Some(last.clone());

            let pairs = pairs
                .into_iter()
                .filter(|(key, _)| key != KvCatalog::TOTALS_KEY);
            let edits = pairs.map(|(key, value)| (key, Some(value))).collect();
            target.apply(WriteBatch::from_edits(edits))?;
        }
    }

    // The limits were per project. The first project that has any passes them on.
    let catalog = KvCatalog::open_for_salvage(from.kv());
    let mut limits = LimitTable::load(&catalog)?;
    let pause_flags = catalog.record(RawTable::Fetches, PAUSE_FLAGS_KEY)?;
    if pause_flags.is_some_and(|flags| flags.contains(&1)) {
        limits.network_mode = ModeChoice::Paused;
    }
    let own_limits = LimitTable::load(&*device.catalog)?;
    if own_limits == LimitTable::default() && limits != own_limits {
        limits.save(&device.drive, &own_limits, Vec::new())?;
    }

    // A catalog exists once it has totals, so they come last.
    let totals = (
        KvCatalog::TOTALS_KEY.to_vec(),
        source.get(KvCatalog::TOTALS_KEY)?,
    );
    let position = target.apply(WriteBatch::from_edits(vec![totals]))?;
    target.wait_durable(position)
}
