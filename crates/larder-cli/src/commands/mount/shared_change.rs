//! Saves a change of limits or pauses for a mount of all projects, so that projects that are
//! mounted later inherit it. The command itself sends the change to the projects that are mounted
//! now.

use super::all::data_folder;
use larder_core::Result;
use larder_daemon::drive::mount_table;
use larder_daemon::remote::shared_settings::SharedSettings;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A saved change: the new settings for each project that is part of a mount of all projects, by
/// data directory. The default affects no project.
#[derive(Default)]
pub struct SharedChange(BTreeMap<PathBuf, SharedSettings>);

impl SharedChange {
    /// Applies `change` to each mount of all projects that contains one of the data directories
    /// `sources`.
    ///
    /// # Errors
    /// Errors from [`SharedSettings::update`], and from reading the mount table.
    pub fn save(
        sources: &[PathBuf],
        change: impl Fn(&mut SharedSettings) -> Result<()>,
    ) -> Result<Self> {
        let mut folders: BTreeMap<PathBuf, Vec<PathBuf>> = BTreeMap::new();
        for mount in mount_table::list()?
            .iter()
            .filter(|mount| sources.contains(&mount.source))
        {
            if let Some(folder) = data_folder(mount) {
                folders
                    .entry(folder.to_owned())
                    .or_default()
                    .push(mount.source.clone());
            }
        }
        let mut projects = BTreeMap::new();
        for (folder, sources) in folders {
            let settings = SharedSettings::update(&folder, &change)?;
            projects.extend(sources.into_iter().map(|source| (source, settings.clone())));
        }
        Ok(Self(projects))
    }

    /// Records that the project in `data` has received the change, so that it does not inherit it
    /// again.
    pub fn record_delivery(&self, data: &Path) -> Result<()> {
        match self.0.get(data) {
            Some(settings) => settings.save(data),
            None => Ok(()),
        }
    }
}
