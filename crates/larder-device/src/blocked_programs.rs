//! The programs that may read only what is already on this device, in all of the user's mounts.
//!
//! `~/.config/larder/blocked-programs.json` stores how the user's list differs from [`INDEXERS`],
//! so that a later release can add to the defaults.

use larder_client::save_json;
use larder_core::{Error, Result};
use larder_drive::fetch::INDEXERS;
use larder_store::log::Disk;
use larder_system::directory_format::LOGINS;
use larder_system::paths::{config_directory, logins_directory};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::File;

const FILE_NAME: &str = "blocked-programs.json";

/// The user's changes to the default list of blocked programs.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockedPrograms {
    added: BTreeSet<String>,
    removed: BTreeSet<String>,
}

impl BlockedPrograms {
    /// Loads the user's list.
    ///
    /// # Errors
    /// `Unsupported` if a newer release has saved this user's logins, whose version covers the list
    /// too. `Corrupt` if the file cannot be parsed; I/O errors.
    pub fn load() -> Result<Self> {
        if let Some(logins) = logins_directory() {
            LOGINS.check(&logins)?;
        }
        let Some(folder) = config_directory() else {
            return Ok(Self::default());
        };

        let path = folder.join(FILE_NAME);
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| {
                Error::corrupt(path.display().to_string())
                    .with_source(e)
                    .with_hint("correct the file, or rename it to return to the default list")
            }),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(e) => Err(Error::io(path.display().to_string(), e)),
        }
    }

    /// Changes and saves the user's list, and returns the result.
    ///
    /// # Errors
    /// Errors from `change` and from [`BlockedPrograms::load`].
    pub fn update(change: impl FnOnce(&mut Self) -> Result<()>) -> Result<Self> {
        let folder =
            config_directory().ok_or_else(|| Error::invalid("this user has no home directory"))?;

        // Without the lock, one of two concurrent commands could be lost.
        let io_error = |e| Error::io(folder.display().to_string(), e);
        std::fs::create_dir_all(&folder).map_err(io_error)?;
        let locked_folder = File::open(&folder).map_err(io_error)?;
        locked_folder.lock().map_err(io_error)?;

        let mut programs = Self::load()?;
        change(&mut programs)?;
        save_json(&Disk::new(folder, None), FILE_NAME, &programs)?;
        Ok(programs)
    }

    /// Adds a program, by the name of its process or its executable.
    pub fn block(&mut self, name: &str) {
        self.removed.remove(name);
        self.added.insert(name.to_owned());
    }

    /// Removes a program.
    ///
    /// # Errors
    /// `NotFound` if the program is not blocked.
    pub fn unblock(&mut self, name: &str) -> Result<()> {
        if !self.names().iter().any(|blocked| blocked == name) {
            return Err(Error::not_found(format!("{name} is not blocked"))
                .with_hint("list the blocked programs with `larder block list`"));
        }

        self.added.remove(name);
        if INDEXERS.contains(&name) {
            self.removed.insert(name.to_owned());
        }
        Ok(())
    }

    /// Returns the names of all blocked programs, sorted.
    pub fn names(&self) -> Vec<String> {
        let defaults = BTreeSet::from(INDEXERS.map(str::to_owned));
        let all = &defaults | &self.added;
        all.difference(&self.removed).cloned().collect()
    }
}
