//! A store that holds a single project, as each mounted project had up to commit aadf18b5, and each
//! published folder up to commit 6d78432d.

use super::{entries, io_error, sync_folder};
use crate::folders::StoredPath;
use crate::known_projects::KnownProjects;
use crate::state_file::read_json;
use larder_client::save_json;
use larder_core::{Error, ProjectNumber, Result};
use larder_store::log::Disk;
use larder_system::data_directory::{EARLIER_FOLDER, ORIGIN_FILE, contains_drive};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The file that holds the path of a store's published folder.
pub(super) const PUBLICATION_FILE: &str = "publication.json";
/// The file that holds a store's [`Progress`].
const PROGRESS_FILE: &str = "upgrade.json";

/// The content of `origin.json` in any release.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct EarlierOrigin {
    pub server: String,
    /// Absent before 0.1.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub names: BTreeMap<String, String>,
    /// The name under which the project was mounted, if the store keeps that project the way a
    /// server keeps `home`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The ID of `project`, unless that is its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

/// How far the merging of a store has come. A store that is still waiting has no progress.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Progress {
    /// The store is being copied.
    Copying(Destination),
    /// The store cannot be merged, and stays until the user has dealt with it.
    Kept { reason: String },
}

/// The mirror that a store becomes.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Destination {
    /// The device's data directory.
    pub device: StoredPath,
    pub number: ProjectNumber,
    /// For a published folder, its place in the project.
    pub remote: Option<String>,
}

/// The project in a store.
pub(super) struct StoredProject {
    /// The number of its catalog in that store.
    pub number: ProjectNumber,
    pub id: String,
    pub name: String,
}

/// The directory of an earlier store.
pub(super) struct EarlierStore {
    pub dir: PathBuf,
    pub origin: EarlierOrigin,
}

impl EarlierStore {
    /// Returns the store in `dir`, if `dir` has an origin file.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>> {
        let origin = read_json(dir, ORIGIN_FILE)?;
        Ok(origin.map(|origin| Self {
            dir: dir.to_owned(),
            origin,
        }))
    }

    /// Returns the stores in the subfolders of `parent`.
    pub(super) fn all_in(parent: &Path) -> Vec<Self> {
        let dirs = entries(parent);
        dirs.iter()
            .filter_map(|dir| Self::read(dir).ok()?)
            .collect()
    }

    /// Returns the store's project, or `None` if nothing was ever stored.
    pub(super) fn project(&self) -> Result<Option<StoredProject>> {
        if !contains_drive(&self.dir) {
            return Ok(None);
        }
        if let Some(name) = &self.origin.project {
            return Ok(Some(StoredProject {
                number: ProjectNumber::HOME,
                id: self.origin.id.as_ref().unwrap_or(name).clone(),
                name: name.clone(),
            }));
        }

        match KnownProjects::read(&self.dir)?.only() {
            Some(known) => Ok(Some(StoredProject {
                number: known.number,
                id: known.id.clone(),
                name: known.name.clone(),
            })),
            None => Err(Error::corrupt("it does not name exactly one project")),
        }
    }

    /// Returns the local folder that the store has published, if any.
    pub(super) fn published_folder(&self) -> Option<PathBuf> {
        let StoredPath(folder) = read_json(&self.dir, PUBLICATION_FILE).ok()??;
        Some(folder)
    }

    /// Returns true if `destination`, which this store has recorded, is in the device in `data`.
    pub(super) fn is_for(&self, destination: &Destination, data: &Path) -> bool {
        self.dir.starts_with(data)
            || data
                .canonicalize()
                .is_ok_and(|data| data == destination.device.0)
    }

    pub(super) fn progress(&self) -> Result<Option<Progress>> {
        read_json(&self.dir, PROGRESS_FILE)
    }

    pub(super) fn set_progress(&self, progress: &Progress) -> Result<()> {
        save_json(&Disk::new(self.dir.clone(), None), PROGRESS_FILE, progress)
    }

    /// Deletes the store, which must hold nothing that has no other copy.
    pub(super) fn delete(&self) -> Result<()> {
        // Without this file, the rest is never taken for a store again.
        fs::remove_file(self.dir.join(ORIGIN_FILE)).map_err(io_error(&self.dir))?;
        sync_folder(&self.dir)?;
        fs::remove_dir_all(&self.dir).map_err(io_error(&self.dir))
    }
}

/// Returns the directories of the stores that lie in the data directory `data`, and are not part of
/// its own store.
pub fn unmerged_stores(data: &Path) -> Vec<PathBuf> {
    let stores = EarlierStore::all_in(&data.join(EARLIER_FOLDER)).into_iter();
    let mounted = stores.filter(|store| store.published_folder().is_none());
    mounted.map(|store| store.dir).collect()
}
