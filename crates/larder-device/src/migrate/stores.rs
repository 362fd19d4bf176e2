//! Merges the stores in `@earlier/` into the device's store, with their unsent changes, pins and
//! cached files. A store is deleted only after its copy is durable.

use super::copy::{Source, Target};
use super::directory::LIST_FILE;
use super::earlier_store::{EarlierStore, Progress};
use super::{entries, limits, lock, published, wait_for_lock};
use crate::known_projects::KnownProjects;
use crate::origin_file::OriginFile;
use crate::sent_marker;
use crate::state_file::read_json;
use larder_bandwidth::limit_table::{LimitTable, ModeChoice};
use larder_core::{ErrorKind, Result};
use larder_drive::Clock;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{CatalogRecords, RawTable};
use larder_store::log::{LogDeps, LogSettings, LogStore};
use larder_store::{Catalog, Commit, Durability, KvCatalog, Op, Projects};
use larder_system::actor;
use larder_system::data_directory::{EARLIER_FOLDER, ORIGIN_FILE};
use larder_system::paths::contains_store;
use serde::Deserialize;
use serde_json::json;
use std::cmp::Reverse;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The record of `larder pause` in [`RawTable::Fetches`]: a byte for both directions, and one for
/// each of them.
const PAUSE_FLAGS_KEY: &[u8] = b"paused";
/// The stored network mode of a paused device.
const PAUSED_MODE: &[u8] = br#""paused""#;

/// A store that could not be merged.
pub(crate) struct KeptStore {
    pub dir: PathBuf,
    pub reason: String,
}

/// The content of [`LIST_FILE`].
#[derive(Default, Deserialize)]
#[serde(default)]
struct EarlierList {
    projects: Vec<EarlierName>,
}

#[derive(Deserialize)]
struct EarlierName {
    id: String,
    name: String,
}

/// The device's own store, while it is open for merging.
struct DeviceStore {
    store: Arc<LogStore>,
    own: Arc<KvCatalog>,
    projects: Projects<LogStore>,
}

/// Merges the earlier stores of the device in `data`, before its store is opened with `settings`
/// and `deps`. A store that cannot ever be merged is [kept](kept_stores).
///
/// # Errors
/// `NoSpace`, `Denied` for a wrong key, and other errors that a later attempt may not have. The
/// device must then not be opened, because it would mirror the project a second time.
pub fn merge_stores(
    data: &Path,
    origin: &OriginFile,
    settings: LogSettings,
    deps: &LogDeps,
) -> Result<()> {
    let earlier = data.join(EARLIER_FOLDER);
    if !earlier.exists() && published::interrupted(data).is_empty() {
        return Ok(());
    }
    let _one_at_a_time = wait_for_lock(data)?;

    let mut stores = EarlierStore::all_in(&earlier);
    stores.retain(|store| store.published_folder().is_none());
    // The store that was used last passes on its network mode, and wins over another of its project.
    stores.sort_by_cached_key(|store| {
        let superblock = fs::metadata(store.dir.join("superblock"));
        Reverse(superblock.and_then(|file| file.modified()).ok())
    });
    stores.extend(published::interrupted(data));

    let mut merger = Merger {
        data,
        origin,
        settings,
        deps,
        device: None,
    };
    let merged = stores
        .iter()
        .try_for_each(|store| merger.merge_or_keep(store));
    let closed = merger.device.map_or(Ok(()), |device| device.store.close());
    merged
        .and(closed)
        .map_err(|error| error.context("upgrading the cache"))?;

    remove_remains(data);
    Ok(())
}

/// Returns the stores in `data` that could not be merged, and may have unsent changes.
pub(crate) fn kept_stores(data: &Path) -> Vec<KeptStore> {
    let mut kept = Vec::new();
    for store in EarlierStore::all_in(&data.join(EARLIER_FOLDER)) {
        if let Ok(Some(Progress::Kept { reason })) = store.progress()
            && !sent_marker::exists(&store.dir)
        {
            kept.push(KeptStore {
                dir: store.dir,
                reason,
            });
        }
    }
    kept
}

/// Removes what the deleted stores have left behind.
fn remove_remains(data: &Path) {
    let earlier = data.join(EARLIER_FOLDER);
    for dir in entries(&earlier) {
        if !dir.join(ORIGIN_FILE).exists() {
            let _ = fs::remove_dir_all(dir);
        }
    }
    if entries(&earlier).is_empty() {
        let _ = fs::remove_file(data.join(LIST_FILE));
        let _ = fs::remove_dir(earlier);
    }
}

struct Merger<'a> {
    data: &'a Path,
    origin: &'a OriginFile,
    settings: LogSettings,
    deps: &'a LogDeps,
    /// Opened only after an earlier store has accepted the encryption key, because a new store
    /// keeps its key for good.
    device: Option<DeviceStore>,
}

impl Merger<'_> {
    fn merge_or_keep(&mut self, store: &EarlierStore) -> Result<()> {
        if let Some(Progress::Kept { .. }) = store.progress()? {
            // The user may have sent its changes with `larder push --data`.
            if sent_marker::exists(&store.dir)
                && let Ok(_lock) = lock(&store.dir)
            {
                store.delete()?;
            }
            return Ok(());
        }

        let reason = match Source::open(store, self.deps) {
            Ok(Some(source)) => self.merge(source)?,
            Ok(None) => None,
            Err(error) if error.kind() == ErrorKind::Corrupt => Some(error.to_string()),
            // If the device's own store accepts the key, this store needs another one.
            Err(error) if error.kind() == ErrorKind::Denied && contains_store(self.data) => {
                self.device()?;
                Some(error.to_string())
            }
            Err(error) => return Err(error),
        };
        match reason {
            Some(reason) => store.set_progress(&Progress::Kept { reason }),
            None => store.delete(),
        }
    }

    /// Merges a store. Returns why it has to be kept, if it does.
    fn merge(&mut self, mut source: Source<'_>) -> Result<Option<String>> {
        let earlier = source.earlier;
        if source.project.id.contains('@') {
            return Ok(None);
        }
        let remote = match earlier.progress()? {
            Some(Progress::Copying(destination)) => Some(destination.remote),
            _ => None,
        };
        let has_begun = remote.is_some();
        if !has_begun && earlier.origin.server != self.origin.server {
            return Ok(Some(format!("it belongs to {}", earlier.origin.server)));
        }

        let data = self.data;
        let device = self.device().map_err(|error| {
            if !error.kind().is_full() {
                return error;
            }
            error.with_hint(format!(
                "free up space on the disk of {}, and try again",
                data.display()
            ))
        })?;
        let target = Target {
            data,
            store: &device.store,
            projects: &device.projects,
        };
        let mut known = KnownProjects::read(data)?;
        if !has_begun && let Some(first) = known.with_id(&source.project.id) {
            if source.has_unsent()? {
                let reason = format!("it is a second cache of the project {}", first.name);
                return Ok(Some(reason));
            }
            source.check_fits(&target)?;
            source.copy_chunks(&target, first.number)?;
            return Ok(None);
        }

        if let Some(name) = listed_name(data, &source.project.id) {
            source.project.name = name;
        }
        let remote = remote.flatten();
        source.copy_to(&target, &mut known, remote.as_deref())?;
        if remote.is_none() {
            inherit_limits(&source.catalog(), &device.own)?;
        }
        Ok(None)
    }

    fn device(&mut self) -> Result<&DeviceStore> {
        let device = match self.device.take() {
            Some(device) => device,
            None => {
                let store = LogStore::open(self.data, self.settings, self.deps)?;
                let now = Clock::system().now();
                let own = Arc::new(KvCatalog::open(store.kv(), now, actor::ids())?);
                let leases = store.leases().clone();
                let projects = Projects::open_cache(own.clone(), store.clone(), leases)?;
                DeviceStore {
                    store,
                    own,
                    projects,
                }
            }
        };
        Ok(self.device.insert(device))
    }
}

/// Returns the name under which a mount of all projects last showed the project `id`.
fn listed_name(data: &Path, id: &str) -> Option<String> {
    let list: EarlierList = read_json(data, LIST_FILE).ok()??;
    let listed = list.projects.into_iter().find(|listed| listed.id == id)?;
    Some(listed.name)
}

/// Gives the device those limits of a project that are lower than its own. A pause of any project
/// pauses the device, because the user may be on an expensive network.
fn inherit_limits(project: &KvCatalog, device: &KvCatalog) -> Result<()> {
    let setting =
        |catalog: &KvCatalog, key: &str| catalog.record(RawTable::Settings, key.as_bytes());
    let set = |key: &str, value| Op::SetRecord {
        table: RawTable::Settings,
        key: key.into(),
        value,
    };

    let mut table = LimitTable::load(device)?;
    let earlier = LimitTable::load(project)?;
    let has_mode = setting(device, settings::NETWORK_MODE)?.is_some();
    if !has_mode {
        table.network_mode = earlier.network_mode;
    }
    limits::lower(&mut table, earlier.global);
    let lowest = table.global.to_texts();
    let mut ops = vec![
        set(settings::LIMIT_DOWN, lowest.down.map(String::into_bytes)),
        set(settings::LIMIT_UP, lowest.up.map(String::into_bytes)),
        set(settings::LIMIT_TOTAL, lowest.total.map(String::into_bytes)),
    ];

    let mode = setting(project, settings::NETWORK_MODE)?;
    if !has_mode {
        ops.push(set(settings::NETWORK_MODE, mode.clone()));
    }
    let is_offline = mode.as_deref() == Some(br#""offline""#);
    let flags = project.record(RawTable::Fetches, PAUSE_FLAGS_KEY)?;
    if is_offline || flags.is_some_and(|flags| flags.contains(&1)) {
        ops.push(set(settings::NETWORK_MODE, Some(PAUSED_MODE.to_vec())));
        ops.push(set(settings::RESUMED_MODE, mode.filter(|_| !is_offline)));
    } else if table.network_mode == ModeChoice::Paused {
        let resumed = json!(table.resumed_mode).to_string().into_bytes();
        ops.push(set(settings::NETWORK_MODE, Some(PAUSED_MODE.to_vec())));
        ops.push(set(settings::RESUMED_MODE, Some(resumed)));
    }

    let commit = Commit::new(Clock::system().now(), ops, Durability::Power);
    device.commit(commit).map(drop)
}
