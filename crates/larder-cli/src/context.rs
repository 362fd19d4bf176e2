//! State shared by all commands: the global options, the configuration file, and the logic that
//! maps a path to its drive.

use super::location::{self, Location, path_bytes};
use super::{escape, progress};
use super::{output, target};
use larder_core::{DrivePath, Error, ErrorKind, Result};
use larder_daemon::config::options::GlobalOptions;
use larder_daemon::config::{Config, StoreSettings, logging};
use larder_daemon::control::client::{self, decode};
use larder_daemon::control::protocol::{ControlRequest, FoldersRequest};
use larder_daemon::drive::mount_table;
use larder_device::credentials::RegisteredServer;
use larder_device::folders;
use larder_device::problems::{self, DeviceProblem};
use larder_rest_proto::{DeviceFolder, HOME};
use larder_system::data_directory::is_device;
use larder_system::paths::is_set_up;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::OnceLock;

/// Settings that every command needs.
#[derive(Default)]
pub struct CliContext {
    /// The global options from the command line and the environment.
    pub options: GlobalOptions,
    /// The contents of the configuration file.
    pub config: Config,
    /// A PATH argument that is not in any mount, and was therefore looked up in the default drive.
    unmounted_path: OnceLock<PathBuf>,
}

impl CliContext {
    /// Returns true if the command may fetch chunks from peers.
    pub fn has_peers(&self) -> bool {
        self.config.peers_enabled(&self.options)
    }

    /// Loads the configuration file and initializes logging.
    ///
    /// # Errors
    /// `Invalid` for a malformed configuration file or log filter.
    pub fn load(options: GlobalOptions) -> Result<Self> {
        let config = Config::load(&options)?;
        logging::start(config.log_filter(&options).as_deref())?;
        Ok(Self {
            options,
            config,
            unmounted_path: OnceLock::new(),
        })
    }

    /// Returns the settings of the store that `--data` names, or of the default one.
    ///
    /// # Errors
    /// Errors from [`Config::store`].
    pub fn store(&self) -> Result<StoreSettings> {
        self.config.store(&self.options)
    }

    /// Like [`CliContext::store`], but falls back to the only remote mount if there is no default
    /// drive.
    ///
    /// # Errors
    /// `Invalid` if there are several remote mounts; errors from [`Config::store`].
    pub fn store_or_mount(&self) -> Result<StoreSettings> {
        let store = self.store()?;
        if self.options.data.is_some() || is_set_up(&store.data) {
            return Ok(store);
        }
        match target::devices().and_then(|devices| target::only(&devices)) {
            Ok(data) => self.store_in(Some(data)),
            Err(error) if error.kind() == ErrorKind::Invalid => Err(error),
            // With no remote mount either, use the default drive, whose error explains what to do.
            Err(_) => Ok(store),
        }
    }

    /// Returns the settings of the store and project that the source `data` selects, or of the
    /// default store.
    ///
    /// # Errors
    /// Errors from [`Config::store`].
    pub fn store_in(&self, data: Option<PathBuf>) -> Result<StoreSettings> {
        self.config.store(&GlobalOptions {
            data,
            ..self.options.clone()
        })
    }

    /// Returns the settings of the store and project that hold `argument`, and the path in that
    /// project. A project that is not mounted is looked up in the default drive, and so is every
    /// project with `--data`. An absolute path outside the mounts is a path in that drive's `home`.
    ///
    /// # Errors
    /// `Invalid` for any other path outside the mounts; errors from [`Location::parse`] and
    /// [`Config::store`].
    pub fn resolve(&self, argument: &Path) -> Result<(StoreSettings, Vec<u8>)> {
        let mut store = self.store()?;
        let path = match Location::parse(argument)? {
            Location::AllProjects(mount) => return Err(target::several_projects_error(&mount)),
            Location::Mounted { target, .. } => {
                return Ok((self.store_in(Some(target.source.clone()))?, target.bytes()));
            }
            Location::Project { project, path } => {
                if let Some(source) = self.mounted_source(&project)? {
                    return Ok((self.store_in(Some(source))?, path_bytes(&path)));
                }
                // A server finds `home` even if its owner is not a member.
                let is_default = project == HOME && !is_device(&store.data);
                store.project = if is_default { None } else { Some(project) };
                path
            }
            Location::Outside(local) => match DrivePath::parse(argument.as_os_str().as_bytes()) {
                Ok(path) if argument.is_absolute() => path,
                _ => return Err(location::outside_error(&local)),
            },
        };

        // Remember the path for `explain`. If a path is already set, keep the first one.
        let _ = self.unmounted_path.set(argument.to_owned());
        Ok((store, path_bytes(&path)))
    }

    /// Returns the source of the mounted project with this name. With `--data`, there is none.
    ///
    /// # Errors
    /// Errors from [`location::mounted_source`].
    pub fn mounted_source(&self, project: &str) -> Result<Option<PathBuf>> {
        if self.options.data.is_some() {
            return Ok(None);
        }
        location::mounted_source(project)
    }

    /// Like [`CliContext::resolve`], but with an optional path, for commands about a device.
    ///
    /// The default is the root of the drive in `--data`, then the current directory if it is in a
    /// remote mount, then the root of the only remote mount.
    ///
    /// # Errors
    /// Errors from [`CliContext::resolve`] and [`target::only`].
    pub fn resolve_on_device(&self, path: Option<&Path>) -> Result<(StoreSettings, Vec<u8>)> {
        let current_dir = Path::new(".");
        match path {
            Some(path) => self.resolve(path),
            None if self.options.data.is_some() => Ok((self.store()?, Vec::new())),
            None if target::remote(current_dir).is_ok() => self.resolve(current_dir),
            None => Ok((
                self.store_in(Some(target::only(&target::mounted()?)?))?,
                Vec::new(),
            )),
        }
    }

    /// Returns the settings of the drive that is mounted or published at `path`, or else of the
    /// project that contains `path`.
    ///
    /// # Errors
    /// Errors from [`CliContext::resolve`].
    pub fn store_at(&self, path: &Path) -> Result<StoreSettings> {
        match self.drive_at(path)? {
            Some(data) => self.store_in(Some(data)),
            None => Ok(self.resolve(path)?.0),
        }
    }

    /// Like [`target::drive_at`], but also finds the device that has a local folder at or above
    /// `path`. Does not touch that folder, which may hang.
    pub fn drive_at(&self, path: &Path) -> Result<Option<PathBuf>> {
        // Try the path as it is written first, because looking for symlinks would touch the folder.
        let written = target::normalize(&target::absolute(path)?);
        let mounts = mount_table::all()?;
        if location::is_local_path(path)
            && !mounts.iter().any(|mount| written.starts_with(&mount.dir))
            && let Some(data) = self.device_with_folder(&written)?
        {
            return Ok(Some(data));
        }

        match Location::parse(path)? {
            Location::AllProjects(mount) => Ok(Some(mount.data())),
            Location::Mounted { .. } => Ok(None),
            Location::Outside(local) if local == written => Ok(None),
            Location::Outside(local) => self.device_with_folder(&local),
            Location::Project { .. } => match self.device_with_folder(&written)? {
                Some(data) if matches!(Location::parse_or_local(path)?, Location::Outside(_)) => {
                    Ok(Some(data))
                }
                _ => Ok(None),
            },
        }
    }

    /// Returns the data directory of the device that has a local folder at or above `path`.
    fn device_with_folder(&self, path: &Path) -> Result<Option<PathBuf>> {
        // The folders' paths have lost any bytes that are not UTF-8.
        let path = PathBuf::from(path.display().to_string());
        for data in self.device_directories()? {
            let folders = self.folders_of(&self.store_in(Some(data.clone()))?)?;
            if folders
                .iter()
                .any(|folder| path.starts_with(&folder.local_path))
            {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// Returns the data directory of the device in `--data`, or else of each login's device.
    pub fn device_directories(&self) -> Result<Vec<PathBuf>> {
        let mut devices = match self.options.data {
            Some(_) => vec![self.store()?.data],
            None => target::login_devices()
                .into_iter()
                .map(|(data, _)| data)
                .collect(),
        };
        devices.retain(|data| is_device(data));
        Ok(devices)
    }

    /// Describes the local folders of a device, without starting its process or opening its store.
    pub fn folders_of(&self, store: &StoreSettings) -> Result<Vec<DeviceFolder>> {
        let request = ControlRequest::Folders {
            request: FoldersRequest::List,
        };
        match client::send_to_running(store, &request)? {
            Some(response) => decode(&response),
            None => Ok(folders::without_process(&store.data)),
        }
    }

    /// Like [`CliContext::resolve`], but for commands that cover all projects of a device.
    ///
    /// A folder with all projects of a server resolves to the root of each project. The default is
    /// the root of the drive in `--data`, or else of every remote mount.
    ///
    /// # Errors
    /// `NotFound` if there is no remote mount to fall back to; errors from [`CliContext::resolve`].
    pub fn resolve_all_on_device(
        &self,
        path: Option<&Path>,
    ) -> Result<Vec<(StoreSettings, Vec<u8>)>> {
        match path {
            Some(path) => target::split_by_project(path)?
                .iter()
                .map(|folder| self.resolve(folder))
                .collect(),
            None if self.options.data.is_some() => Ok(vec![(self.store()?, Vec::new())]),
            None => target::mounted()?
                .into_iter()
                .map(|(source, _)| Ok((self.store_in(Some(source))?, Vec::new())))
                .collect(),
        }
    }

    /// Improves a `NotFound` error for a PATH argument outside any mount, if the path exists
    /// locally or there is no drive.
    pub fn explain(&self, error: Error) -> Error {
        if error.kind() != ErrorKind::NotFound {
            return error;
        }
        let Some(path) = self.unmounted_path.get() else {
            return error;
        };

        let message = format!("{} is not in a Larder mount", path.display());
        // On a device without its own drive, the original error would suggest creating one.
        if self.options.data.is_none() && self.store().is_ok_and(|store| !is_set_up(&store.data)) {
            return Error::not_found(message)
                .with_hint("mount the project, or give a path inside one of its mounts");
        }
        if !path.exists() {
            return error;
        }
        let meaning = if path.is_absolute() {
            "a path in the drive"
        } else {
            "PROJECT/PATH"
        };
        error.with_hint(format!("{message}, so it was treated as {meaning}"))
    }

    /// Returns the problems of the drives that are not mounted, which a command without a path also
    /// has to mention. With `--data`, there are none.
    pub fn unmounted_problems(&self) -> Vec<DeviceProblem> {
        if self.options.data.is_some() {
            return Vec::new();
        }

        let mounted = target::devices().unwrap_or_default();
        let mut servers = RegisteredServer::registered_urls();
        servers.retain(|url| !mounted.iter().any(|(data, _)| target::mirrors(data, url)));
        let mut found = Vec::new();
        for url in &servers {
            found.extend(problems::of_unmounted(url));
            found.extend(problems::of_stopped_folders(url));
        }
        found
    }

    /// Returns the data directory in `--data`, or else those of the running devices.
    pub fn remote_sources(&self) -> Result<Vec<PathBuf>> {
        let store = self.store()?;
        if self.options.data.is_some() {
            return Ok(vec![store.data]);
        }
        Ok(target::devices()?
            .into_iter()
            .map(|(data, _)| data)
            .collect())
    }

    /// Returns the settings of the local drive, if any, and of everything mounted or published on
    /// this machine.
    ///
    /// With `--data`, only that drive is returned. With `--json`, the others are only included if
    /// there is no local drive, because scripts expect a single drive.
    ///
    /// # Errors
    /// Errors from [`Config::store`], and from reading the mount table.
    pub fn all_drives(&self) -> Result<Vec<StoreSettings>> {
        let local = self.store()?;
        let is_explicit = self.options.data.is_some();
        let has_local = is_explicit || is_set_up(&local.data);
        let mut others = if is_explicit || (has_local && self.options.json) {
            Vec::new()
        } else {
            target::open_drives()?
        };
        others.retain(|(data, _)| *data != local.data);

        let mut drives = Vec::new();
        if has_local {
            drives.push(local);
        }
        for (data, _) in others {
            drives.push(self.store_in(Some(data))?);
        }
        Ok(drives)
    }

    /// Sends `request` with [`progress::send_request`], and prints the response with
    /// [`CliContext::show`].
    ///
    /// # Errors
    /// Errors from [`progress::send_request`] and [`CliContext::show`].
    pub fn request_and_show<T: DeserializeOwned>(
        &self,
        store: &StoreSettings,
        request: ControlRequest,
        format: impl FnOnce(T) -> String,
    ) -> Result<ExitCode> {
        self.show(&progress::send_request(store, request)?, format)?;
        Ok(ExitCode::SUCCESS)
    }

    /// Prints a response as one line of JSON with `--json`, and otherwise formatted by `format`,
    /// which must return complete lines.
    ///
    /// # Errors
    /// `Unavailable` if the response cannot be decoded because the server runs a different version.
    pub fn show<T: DeserializeOwned>(
        &self,
        response: &Value,
        format: impl FnOnce(T) -> String,
    ) -> Result<()> {
        let text = if self.options.json {
            format!("{response}\n")
        } else {
            escape::lines(&format(decode(response)?)).into_owned()
        };
        output::print(&text);
        Ok(())
    }

    /// Prints `line`, or `value` with `--json`.
    pub fn print(&self, line: &str, value: &Value) {
        let text = if self.options.json {
            value.to_string()
        } else {
            escape::lines(line).into_owned()
        };
        output::print(&format!("{text}\n"));
    }
}
