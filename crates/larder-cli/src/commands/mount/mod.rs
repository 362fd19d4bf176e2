//! `larder mount`: mounts a drive, either in the process that already has it open or in this
//! process.
//!
//! `connect` logs in to the server first if necessary. `larder-fuse` implements the mount, and
//! `larder-daemon` keeps it running.

mod connect;
pub mod delegated;
mod remount;
pub mod umount;

use super::autostart::{self, Autostart};
use super::serve::base_plan;
use crate::context::CliContext;
use crate::device_process;
use crate::target::{self, absolute};
use clap::Args;
use connect::FirstLogin;
use larder_core::{Error, ErrorKind, Result};
use larder_daemon::config::options::{MountOptions, MountPolicy};
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::drive::mount_table;
use larder_daemon::drive::mounts::{
    REMOUNT_OPTION, REPLACE_DEAD_OPTION, create_mount_point, protect_mount_point,
};
use larder_daemon::run::{DaemonPlan, MountPlan};
use larder_daemon::{background, sd_notify};
use larder_device::folders;
use larder_device::project_url::{ProjectUrl, prepare_all, server_root_url};
use larder_drive::Clock;
use larder_policy::point_in_time::split_project;
use larder_sync::ConflictPolicy;
use larder_system::data_directory::{check_owner, has_unrelated_files, is_device};
use larder_system::paths;
use serde_json::json;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Maximum number of attempts to open the drive. Several mounts of one drive often start at once
/// during boot, and only one process can open the drive.
const MAX_MOUNT_ATTEMPTS: u32 = 3;

/// Mount projects from a server, or a local data directory
#[derive(Args, Debug)]
pub struct MountArgs {
    /// What to mount: a server address (all your projects), a project URL such as
    /// https://host:4918/home, or a data directory. PROJECT@TIME, such as home@yesterday, mounts a
    /// project as it was at that time
    source: PathBuf,
    /// Mount point. If omitted, the server is mounted at ~/Larder, now and whenever you log in
    dir: Option<PathBuf>,
    /// Mount in the background, now and whenever you log in
    #[arg(long, conflicts_with_all = ["options", "daemon"])]
    always: bool,
    #[command(flatten)]
    log_in: FirstLogin,
    #[command(flatten)]
    mount: MountOptions,
    #[command(flatten)]
    policy: MountPolicy,
    /// Run in the background once mounted
    #[arg(long)]
    daemon: bool,
}

impl MountArgs {
    /// Mounts a data directory or a server's projects.
    pub fn run(mut self, context: &CliContext) -> Result<ExitCode> {
        check_source(&self.source, self.dir.as_deref())?;
        if let Some(name) = past_project_name(&self.source) {
            self.source = format!("{}/{name}", target::server(None)?.url).into();
        }
        let is_past = self
            .source
            .file_name()
            .and_then(OsStr::to_str)
            .and_then(split_project)
            .is_some();
        if is_past && self.dir.is_none() {
            return Err(Error::invalid(
                "DIR is required: give a mount point for the past",
            ));
        }

        let address = connect::address(&self.source, self.dir.is_none());
        if let Some(address) = &address {
            self.source = self.log_in.connect(address)?.into();
        }

        let is_persistent = self.always || (self.dir.is_none() && self.mount.options.is_empty());
        let dir = match (&self.dir, &address) {
            (Some(dir), _) => absolute(dir)?,
            (None, Some(_)) => paths::home()
                .ok_or_else(paths::no_home_error)?
                .join(autostart::DEFAULT_FOLDER),
            (None, None) => {
                return Err(Error::invalid(
                    "DIR is required: give a mount point for the data directory",
                ));
            }
        };

        if !background::is_child() && !sd_notify::is_enabled() {
            super::desktop::set_up_for_mount();
        }
        if let Some(mount_point) = self.existing_mount(context, &dir)? {
            return Ok(report_already_mounted(context, &mount_point));
        }
        self.warn_if_root_only(&dir)?;
        if address.is_some() {
            larder_device::migrate::clear_projects_folder(&dir)?;
            create_mount_point(&dir)?;
        }
        // Any other folder that already exists, such as ~/mnt, may have further uses.
        let is_default =
            paths::home().is_some_and(|home| dir == home.join(autostart::DEFAULT_FOLDER));
        if is_default || is_persistent || sd_notify::is_enabled() {
            protect_mount_point(&dir);
        }

        let url = self.source.display().to_string();
        let mut should_remember = false;
        if is_persistent && !background::is_child() {
            match autostart::enable(context, &url, &dir)? {
                Autostart::Mounted => return Ok(ExitCode::SUCCESS),
                Autostart::NotMounted => {}
                Autostart::Unavailable => should_remember = context.options.data.is_none(),
            }
            self.daemon = true;
        }
        let moves_to_background = self.daemon && !background::is_child();
        if is_past && address.is_some() && moves_to_background {
            // Leave resolving the time to the background process, because a relative time such as
            // `2h` would resolve differently in each process.
            return background::start(&[]);
        }

        let status = self.mount(context, &dir)?;
        if should_remember && status == ExitCode::SUCCESS {
            autostart::remember(&url, &dir)?;
        }
        Ok(status)
    }

    /// Returns where a mount of all projects already shows the requested server or project, if
    /// that makes this command unnecessary.
    ///
    /// # Errors
    /// `Exists` if `dir` shows the projects of another drive.
    fn existing_mount(&self, context: &CliContext, dir: &Path) -> Result<Option<PathBuf>> {
        let (server, project) = match server_root_url(&self.source) {
            Some(server) => (server, None),
            None => match ProjectUrl::parse(&self.source)? {
                Some(url) => (url.server, Some(url.project)),
                None => return Ok(None),
            },
        };
        // A service has to keep running, and a remount is about an existing mount.
        let is_remount = self
            .mount
            .options
            .iter()
            .any(|option| option == REMOUNT_OPTION);
        if is_remount || sd_notify::is_enabled() {
            return Ok(None);
        }

        let mut mounts = mount_table::topmost()?;
        mounts.retain(|mount| mount.is_trusted() && mount.shows_all_projects());
        mounts.retain(|mount| self.dir.is_none() || mount.dir == dir);
        mounts.retain(|mount| !larder_fuse::is_abandoned(&mount.dir).unwrap_or(false));
        for mount in &mounts {
            let is_other_data = context
                .options
                .data
                .as_ref()
                .is_some_and(|data| *data != mount.data());
            if is_other_data || !target::mirrors(&mount.source, &server) {
                continue;
            }
            let shown = match &project {
                Some(project) => mount.dir.join(project),
                None => mount.dir.clone(),
            };
            if project.is_none() || shown.exists() {
                return Ok(Some(shown));
            }
        }

        if mounts.iter().any(|mount| mount.dir == dir) {
            let message = format!("{} already contains a drive's projects", dir.display());
            let source = self.source.display();
            let hint = format!("choose another folder: `larder mount {source} ~/OTHER`");
            return Err(Error::exists(message).with_hint(hint));
        }
        Ok(None)
    }

    /// Warns that a remote mount made by root is only accessible to root, unless a mount option
    /// shares it.
    fn warn_if_root_only(&self, dir: &Path) -> Result<()> {
        let is_shared = ["allow_other", "default_permissions", REMOUNT_OPTION]
            .iter()
            .any(|name| self.mount.options.iter().any(|option| option == name));
        let is_remote =
            server_root_url(&self.source).is_some() || ProjectUrl::parse(&self.source)?.is_some();
        // The parent has already printed the warning, so child processes stay quiet.
        let is_parent = !background::is_child();
        if is_remote && !is_shared && is_parent && rustix::process::geteuid().is_root() {
            let dir = dir.display();
            eprintln!(
                "larder: only root can access {dir}; use `-o allow_other` to share it with all \
                 local users"
            );
        }
        Ok(())
    }

    /// Mounts the source in the process that has its drive open, or else in this process.
    fn mount(self, context: &CliContext, dir: &Path) -> Result<ExitCode> {
        let Self {
            source,
            mount: MountOptions { options },
            policy,
            daemon: in_background,
            ..
        } = self;

        // For a URL, the mount's source is in the data directory that mirrors the server's
        // projects. That is also what /proc/mounts shows.
        let data = context.options.data.clone();
        let source = match server_root_url(&source) {
            Some(server) => prepare_all(&server, data)?,
            None => match ProjectUrl::parse(&source)? {
                Some(project) => project.prepare_at(data, Clock::system().now())?,
                None => absolute(&source)?,
            },
        };

        let mut store = context.store_in(Some(source.clone()))?;
        larder_device::migrate::device_directory(&store.data)?;
        store.conflicts = policy
            .conflicts
            .map(ConflictPolicy::from)
            .unwrap_or_default();
        let mount = MountPlan {
            source,
            dir: dir.to_path_buf(),
            options,
            is_optional: false,
        };

        if mount.options.iter().any(|option| option == REMOUNT_OPTION) {
            remount::remount(&store, &mount.dir, &mount.options)?;
            let line = format!("Changed  {}", mount.dir.display());
            context.print(
                &line,
                &json!({ "ready": true, "mount": mount.dir.display().to_string() }),
            );
            return Ok(ExitCode::SUCCESS);
        }

        let request = ControlRequest::Mount {
            source: mount.source.clone(),
            dir: mount.dir.clone(),
            options: mount.options.clone(),
            policy,
        };
        let mut attempts_left = MAX_MOUNT_ATTEMPTS;
        let only_replaces = mount
            .options
            .iter()
            .any(|option| option == REPLACE_DEAD_OPTION);
        let has_folders = check_owner(&store.data).is_ok()
            && folders::stored(&store.data).is_ok_and(|stored| !stored.is_empty());
        loop {
            // A process that was started for the folders lacks this command's settings.
            if has_folders && !only_replaces {
                device_process::vacate(&store)?;
            }
            let is_mounted_by_server = client::request_with_retry(&store, &request)?.is_some();
            if is_mounted_by_server {
                let dir = mount.dir.display().to_string();
                let line = if is_device(&store.data) {
                    format!("Mounted  {dir}")
                } else {
                    let data = store.data.display();
                    format!("Mounted  {dir} (by the server that has {data} open)")
                };
                context.print(
                    &line,
                    &json!({ "ready": true, "mount": dir, "by_server": true }),
                );
                // If this command is a systemd service, keep running as long as the mount exists.
                if sd_notify::is_enabled() && !in_background {
                    delegated::wait_until_unmounted(&store, &mount.dir)?;
                }
                return Ok(ExitCode::SUCCESS);
            }

            // A command that only replaces a dead mount must not open the drive itself.
            if only_replaces {
                return Err(Error::unavailable(format!(
                    "no server has {} open",
                    mount.source.display()
                )));
            }

            // No process has the drive open, so open it here.
            attempts_left -= 1;
            let plan = DaemonPlan {
                mount: Some(mount.clone()),
                may_vacate: !sd_notify::is_enabled(),
                ..base_plan(context, store.clone())
            };
            match larder_daemon::start(plan, in_background) {
                // Another process opened the drive in the meantime, so ask that process to mount
                // it.
                Err(error) if error.kind() == ErrorKind::Conflict && attempts_left > 0 => {}
                Err(error) if has_folders => {
                    // The folders must not stop with a failed mount, nor each time that systemd
                    // retries it.
                    let flags = Vec::from_iter(sd_notify::is_enabled().then_some("--stay"));
                    if let Err(error) = device_process::start(context, &store, &flags) {
                        tracing::warn!(%error, "cannot start the folders");
                    }
                    return Err(error);
                }
                result => return result,
            }
        }
    }
}

/// Returns `source` if it is `PROJECT@TIME` without a server, and not the name of a data directory.
fn past_project_name(source: &Path) -> Option<&str> {
    source
        .to_str()
        .filter(|text| !text.contains('/') && split_project(text).is_some() && !source.exists())
}

/// Reports that the requested mount already exists.
fn report_already_mounted(context: &CliContext, mount_point: &Path) -> ExitCode {
    let mount_point = mount_point.display().to_string();
    context.print(
        &format!("Already mounted at {mount_point}"),
        &json!({ "ready": true, "mount": mount_point }),
    );
    ExitCode::SUCCESS
}

/// Checks that `source` is an address or a data directory, so that nothing is created in the wrong
/// folder.
fn check_source(source: &Path, dir: Option<&Path>) -> Result<()> {
    let from = source.display();
    if let Some(to) = dir
        .map(Path::display)
        .filter(|to| to.to_string().contains("://"))
    {
        let message = format!("{to} is a server URL, not a folder");
        return Err(
            Error::invalid(message).with_hint(format!("did you mean `larder mount {to} {from}`?"))
        );
    }
    // Reading fails for a server address, which is fine.
    if has_unrelated_files(source).unwrap_or(false) {
        let message = format!("{from} is an ordinary folder, not a drive");
        return Err(
            Error::invalid(message).with_hint("give a server URL, such as https://HOST:4918")
        );
    }
    Ok(())
}
