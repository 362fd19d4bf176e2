//! The context of a command: the common options, the configuration file, and the search for the drive of a
//! path.

use super::output;
use super::target::{self, DriveTarget};
use super::{escape, progress};
use crate::config::data_directory::holds_drive;
use crate::config::options::Common;
use crate::config::{Config, StoreSettings, logging};
use crate::control::client::decoded;
use crate::control::protocol::ControlRequest;
use crate::control::publication;
use crate::drive::mount_table::MountEntry;
use larder_core::{Error, ErrorKind, Result};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Settings that every command needs.
#[derive(Default)]
pub struct CliContext {
    /// From the command line.
    pub common: Common,
    /// From the configuration file.
    pub config: Config,
    /// A PATH argument outside of all mounts. It was taken for a path in the drive.
    outside: OnceCell<PathBuf>,
}

impl CliContext {
    /// Returns true if the command may take chunks from peers.
    pub fn has_peers(&self) -> bool {
        self.config.has_peers(&self.common)
    }

    /// Loads the configuration file and starts the log.
    ///
    /// # Errors
    /// `Invalid` for a configuration file or a log filter that cannot be parsed.
    pub fn load(common: Common) -> Result<Self> {
        let config = Config::load(&common)?;
        logging::start(config.log(&common).as_deref())?;
        Ok(Self { common, config, outside: OnceCell::new() })
    }

    /// Returns the settings of the drives of all projects that are mounted in `folder`. Returns none for any
    /// other folder, and for a path in a mount.
    ///
    /// # Errors
    /// Errors from [`target::projects_in`] and [`Config::store`].
    pub fn projects_in(&self, folder: &Path) -> Result<Vec<StoreSettings>> {
        let mounts = target::projects_in(folder)?.into_iter().filter(MountEntry::is_trusted);
        mounts.map(|mount| self.store_in(Some(mount.source))).collect()
    }

    /// Returns the settings of the store that `--data` names, or of the default one.
    ///
    /// # Errors
    /// Errors from [`Config::store`].
    pub fn store(&self) -> Result<StoreSettings> {
        self.config.store(&self.common)
    }

    /// Does the same as [`CliContext::store`]. If there is no default drive, it returns the settings of the
    /// only mount of a server's project.
    ///
    /// # Errors
    /// `Invalid` if there are several such mounts; errors from [`Config::store`].
    pub fn store_or_mount(&self) -> Result<StoreSettings> {
        let store = self.store()?;
        if self.common.data.is_some() || holds_drive(&store.data) {
            return Ok(store);
        }
        match target::only_remote() {
            Ok(data) => self.store_in(Some(data)),
            Err(error) if error.kind() == ErrorKind::Invalid => Err(error),
            // Without such a mount, the error of the default drive says what to do.
            Err(_) => Ok(store),
        }
    }

    /// Returns the settings of the store in `data`, or of the default one.
    ///
    /// # Errors
    /// Errors from [`Config::store`].
    pub fn store_in(&self, data: Option<PathBuf>) -> Result<StoreSettings> {
        self.config.store(&Common { data, ..self.common.clone() })
    }

    /// Finds the drive and path of a PATH argument. With `--data`, it can only be in a mount or in that
    /// drive.
    ///
    /// # Errors
    /// Errors from [`DriveTarget::resolve`].
    pub fn target(&self, path: &Path) -> Result<DriveTarget> {
        if self.common.data.is_some() { DriveTarget::resolve(path) } else { DriveTarget::find(path) }
    }

    /// Returns the settings of the store that holds `path`, and the path in its drive.
    ///
    /// # Errors
    /// Errors from [`DriveTarget::resolve`] and [`Config::store`].
    pub fn resolve(&self, path: &Path) -> Result<(StoreSettings, Vec<u8>)> {
        let target = self.target(path)?;
        if target.source.is_none() {
            // Only the first one is needed.
            let _ = self.outside.set(path.to_path_buf());
        }
        let store = self.store_in(target.source.clone().or_else(|| self.common.data.clone()))?;
        Ok((store, target.bytes()))
    }

    /// Does the same as [`CliContext::resolve`] for a command about a device. Without `path`, it returns the
    /// top of the drive in `--data`, else the current directory, else the top of the only mount of a server's
    /// project.
    ///
    /// # Errors
    /// Errors from [`CliContext::resolve`] and [`target::only_remote`].
    pub fn resolve_on_device(&self, path: Option<&Path>) -> Result<(StoreSettings, Vec<u8>)> {
        let here = Path::new(".");
        match path {
            Some(path) => self.resolve(path),
            None if self.common.data.is_some() => Ok((self.store()?, Vec::new())),
            None if target::remote(here).is_ok() => self.resolve(here),
            None => Ok((self.store_in(Some(target::only_remote()?))?, Vec::new())),
        }
    }

    /// Does the same as [`CliContext::resolve_on_device`] for a command that can be about several drives. For
    /// a folder with all projects of a server, it returns the top of each. In place of the only mount of a
    /// server's project, it returns the top of each one.
    ///
    /// # Errors
    /// `NotFound` if there is none; errors from [`CliContext::resolve`].
    pub fn resolve_all_on_device(&self, path: Option<&Path>) -> Result<Vec<(StoreSettings, Vec<u8>)>> {
        let here = Path::new(".");
        let folder = path.or(self.common.data.is_none().then_some(here));
        let mut drives = folder.map_or(Ok(Vec::new()), |folder| self.projects_in(folder))?;
        if drives.is_empty() {
            if folder.is_none_or(|folder| path.is_some() || target::remote(folder).is_ok()) {
                return Ok(vec![self.resolve_on_device(path)?]);
            }
            let mounted = target::mounted()?.into_iter();
            drives = mounted.map(|(data, _)| self.store_in(Some(data))).collect::<Result<_>>()?;
        }
        Ok(drives.into_iter().map(|store| (store, Vec::new())).collect())
    }

    /// Returns the drives and folders that a command about files applies to: `path`, or without one the
    /// current directory if it is in a mount, else the top of the drive on this machine, else that of each
    /// mounted project.
    ///
    /// # Errors
    /// Same as [`CliContext::resolve_all_on_device`].
    pub fn resolve_folders(&self, path: Option<&Path>) -> Result<Vec<(StoreSettings, Vec<u8>)>> {
        let here = Path::new(".");
        let is_in_mount = || DriveTarget::resolve(here).is_ok_and(|target| target.source.is_some());
        if path.is_none() && is_in_mount() {
            return Ok(vec![self.resolve(here)?]);
        }
        let store = self.store()?;
        if path.is_none() && self.projects_in(here)?.is_empty() && holds_drive(&store.data) {
            return Ok(vec![(store, Vec::new())]);
        }
        self.resolve_all_on_device(path)
    }

    /// Adds advice to the error of a command whose PATH argument was not found in the drive, if it exists on
    /// this machine, or if there is no drive.
    pub fn explain(&self, error: Error) -> Error {
        let Some(path) = self.outside.get().filter(|_| error.kind() == ErrorKind::NotFound) else {
            return error;
        };
        let what = format!("{} is not in a Larder mount", path.display());
        // On a device without a drive of its own, the error would advise to make one.
        if self.common.data.is_none() && self.store().is_ok_and(|store| !holds_drive(&store.data)) {
            return Error::not_found(what).advise("mount the project, or name a path in one of its mounts");
        }
        if !path.exists() {
            return error;
        }
        error.advise(format!("{what}, so it was taken for a path in the drive"))
    }

    /// Returns the data directories that a command without a path applies to: the one that `--data`
    /// names, else the default drive if it exists, else all mounts of servers' projects. With
    /// `of_devices` the default drive is skipped.
    ///
    /// # Errors
    /// `NotFound` if there is none; errors from reading the mount table.
    pub fn sources(&self, of_devices: bool) -> Result<Vec<PathBuf>> {
        let usual = self.store()?.data;
        if self.common.data.is_some() || (holds_drive(&usual) && !of_devices) {
            return Ok(vec![usual]);
        }
        Ok(target::remotes()?.into_iter().map(|(data, _)| data).collect())
    }

    /// Returns the settings of the drive on this machine, if there is one, and those of all that is mounted
    /// or published here. With `--data` it is only that drive. Scripts expect one drive: with `--json`, there
    /// are others only if this machine has none.
    ///
    /// # Errors
    /// Errors from [`Config::store`], and from reading the mount table.
    pub fn all_drives(&self) -> Result<Vec<StoreSettings>> {
        let own = self.store()?;
        let is_chosen = self.common.data.is_some();
        let has_own = is_chosen || holds_drive(&own.data);
        let mut others = if is_chosen || (has_own && self.common.json) {
            Vec::new()
        } else {
            [target::all_mounts()?, publication::running()].concat()
        };
        others.retain(|(data, _)| *data != own.data);
        let others = others.into_iter().map(|(data, _)| self.store_in(Some(data)));
        has_own.then_some(Ok(own)).into_iter().chain(others).collect()
    }

    /// Sends `request` as [`progress::ask`] does, and prints the answer as [`CliContext::show`] does.
    ///
    /// # Errors
    /// Errors from [`progress::ask`] and [`CliContext::show`].
    pub fn answer<T: DeserializeOwned>(
        &self,
        store: &StoreSettings,
        request: ControlRequest,
        text: impl FnOnce(T) -> String,
    ) -> Result<ExitCode> {
        self.show(&progress::ask(store, request)?, text)?;
        Ok(ExitCode::SUCCESS)
    }

    /// Prints an answer as one line of JSON with `--json`, otherwise as the whole lines that `text` returns
    /// for it.
    ///
    /// # Errors
    /// `Unavailable` if a server of another version sent an answer that cannot be read.
    pub fn show<T: DeserializeOwned>(&self, answer: &Value, text: impl FnOnce(T) -> String) -> Result<()> {
        let shown = if self.common.json {
            format!("{answer}\n")
        } else {
            escape::lines(&text(decoded(answer)?)).into_owned()
        };
        output::print(&shown);
        Ok(())
    }

    /// Prints `line`, or `value` with `--json`.
    pub fn print(&self, line: &str, value: &Value) {
        let shown = if self.common.json { value.to_string() } else { escape::lines(line).into_owned() };
        output::print(&format!("{shown}\n"));
    }
}
