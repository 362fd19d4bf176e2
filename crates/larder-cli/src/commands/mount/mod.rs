//! `larder mount`: mounts a drive in the process that has it open, or in this one. `all` mounts all projects
//! of a server, `connect` logs in there first, and `lasting` mounts at each log-in of the user.
//!
//! `larder-fuse` makes the mount, and `daemon` keeps it in service.

mod all;
mod connect;
pub mod joined;
pub mod lasting;
mod project_mount;
mod remount;
pub mod umount;

use super::serve::plan;
use crate::cli::context::CliContext;
use crate::cli::target::{self, absolute, shows};
use crate::config::data_directory::holds_others;
use crate::config::options::{MountOptions, MountPolicy, PausedReads};
use crate::config::paths;
use crate::control::client;
use crate::control::protocol::ControlRequest;
use crate::daemon::run::MountPlan;
use crate::daemon::{self, background, sd_notify};
use crate::drive::mount_table;
use crate::drive::mounts::{AGAIN, REMOUNT, make_mount_point};
use crate::remote::address::{RemoteAddress, devices_folder, whole_server};
use clap::Args;
use connect::FirstLogIn;
use larder_core::{Error, ErrorKind, Result};
use larder_sync::ConflictPolicy;
use project_mount::own_project;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Maximum number of attempts of `mount` to open the drive. Mounts of one drive are often made at the same
/// time, at boot, and only one process can open it.
const MOUNT_TRIES: u32 = 3;

/// Mount a server's projects, or a local data directory
#[derive(Args, Debug)]
pub struct MountArgs {
    /// Address of a server, for all of your projects, or of a project, such as https://host:4918/home, or a
    /// data directory
    source: PathBuf,
    /// Mount point. Without it, a server is mounted at ~/Shared, now and at each log-in of yours
    dir: Option<PathBuf>,
    /// Mount in the background, now and at each log-in of yours
    #[arg(long, conflicts_with_all = ["options", "daemon"])]
    always: bool,
    #[command(flatten)]
    log_in: FirstLogIn,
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
        let address = connect::address(&self.source, self.dir.is_none());
        if let Some(address) = &address {
            self.source = self.log_in.connect(address)?.into();
        }
        let lasts = self.always || (self.dir.is_none() && self.mount.options.is_empty());
        let dir = match (&self.dir, &address) {
            (Some(dir), _) => absolute(dir)?,
            (None, Some(_)) => paths::home().ok_or_else(paths::no_home)?.join(lasting::FOLDER),
            (None, None) => return Err(Error::invalid("DIR is needed: where to mount the data directory")),
        };
        if let Some(place) = among_all(&self.source, &dir)? {
            return Ok(present(context, &place));
        }
        self.say_who_has_access(&dir)?;
        if address.is_some() {
            make_mount_point(&dir)?;
        }
        if lasts && !background::is_child() && own_project().is_none() {
            if lasting::start(context, &self.source.display().to_string(), &dir)? {
                return Ok(ExitCode::SUCCESS);
            }
            self.daemon = true;
        }
        let Some(server) = whole_server(&self.source) else { return self.mount_one(context, &dir) };
        let data = context.common.data.clone().or_else(|| devices_folder(&server));
        let data = absolute(&data.ok_or_else(paths::no_home)?)?;
        if let Some(project) = own_project() {
            self.source = RemoteAddress::prepare_in(&data, &server, &project.id)?;
            return self.mount_one(context, &dir.join(project.name));
        }
        let has = |word: &str| self.mount.options.iter().any(|option| option == word);
        if has(REMOUNT) {
            let what = format!("{} has a mount for each project", dir.display());
            return Err(Error::invalid(what).advise("remount them one by one"));
        }
        if let Some(place) = all::place_of(&data).filter(|place| self.dir.is_none() || *place == dir)
            && !sd_notify::is_listening()
        {
            return Ok(present(context, &place));
        }
        let source = self.source.display().to_string();
        let plan = all::MountAllPlan { server, source, data, dir, may_hide: has("nonempty") };
        daemon::start_work(self.daemon, || all::run(context, &plan))
    }

    /// Says that a mount of a server's project by root is for root alone, unless an option shares it.
    fn say_who_has_access(&self, dir: &Path) -> Result<()> {
        let is_shared = ["allow_other", "default_permissions", REMOUNT]
            .iter()
            .any(|word| self.mount.options.iter().any(|option| option == word));
        let is_remote = whole_server(&self.source).is_some() || RemoteAddress::parse(&self.source)?.is_some();
        // The command has said it before it started others.
        let is_first = own_project().is_none() && !background::is_child();
        if is_remote && !is_shared && is_first && rustix::process::geteuid().is_root() {
            let dir = dir.display();
            eprintln!("larder: only root can use {dir}; `-o allow_other` shares it with all users here");
        }
        Ok(())
    }

    /// Mounts a data directory or one project, in the process that has it open or in this one.
    fn mount_one(self, context: &CliContext, dir: &Path) -> Result<ExitCode> {
        let Self { source, mount: MountOptions { options }, policy, daemon: in_background, .. } = self;
        // The source, here and in /proc/mounts, is the data directory that mirrors the project.
        let source = match RemoteAddress::parse(&source)? {
            Some(address) => address.prepare(context.common.data.clone())?,
            None => absolute(&source)?,
        };
        let mut store = context.store_in(Some(source.clone()))?;
        store.fetching.pause_holds_readers = policy.paused_reads == Some(PausedReads::Wait);
        store.conflicts = policy.conflicts.map(ConflictPolicy::from).unwrap_or_default();
        let mount = MountPlan { source, dir: dir.to_path_buf(), options, optional: false };
        if mount.options.iter().any(|option| option == REMOUNT) {
            remount::remount(&store, &mount.dir, &mount.options)?;
            let line = format!("Changed  {}", mount.dir.display());
            context.print(&line, &json!({ "ready": true, "mount": mount.dir.display().to_string() }));
            return Ok(ExitCode::SUCCESS);
        }
        let request = ControlRequest::Mount {
            source: mount.source.clone(),
            dir: mount.dir.clone(),
            options: mount.options.clone(),
            ways: policy,
        };
        let mut tries = MOUNT_TRIES;
        loop {
            if client::ask_lasting(&store, &request)?.is_some() {
                let source = mount.source.display();
                let dir = mount.dir.display().to_string();
                let line = format!("Mounted  {dir} (by the server that has {source} open)");
                context.print(&line, &json!({ "ready": true, "mount": dir, "by_server": true }));
                let stays = sd_notify::is_listening() && !in_background;
                return if stays { joined::stay(&store, &mount.dir) } else { Ok(()) }
                    .map(|()| ExitCode::SUCCESS);
            }
            if mount.options.iter().any(|option| option == AGAIN) {
                return Err(Error::unavailable(format!("no server has {} open", mount.source.display())));
            }
            tries -= 1;
            match daemon::start(plan(context, store.clone(), None, Some(mount.clone())), in_background) {
                // Another process opened the drive in between. It can make the mount.
                Err(error) if error.kind() == ErrorKind::Conflict && tries > 0 => {}
                done => return done,
            }
        }
    }
}

/// Says that something is mounted already, as the user wants it.
fn present(context: &CliContext, place: &Path) -> ExitCode {
    let place = place.display().to_string();
    context.print(&format!("Already mounted at {place}"), &json!({ "ready": true, "mount": place }));
    ExitCode::SUCCESS
}

/// Returns where the project at `source` is mounted if `dir` shows all projects of its server. Returns `None`
/// if `dir` shows no projects.
///
/// # Errors
/// `Exists` if `dir` shows others.
fn among_all(source: &Path, dir: &Path) -> Result<Option<PathBuf>> {
    // Looking into an autofs trigger would wait for this very mount. It has no mounts inside.
    let has_mounts = mount_table::all()?.iter().any(|mount| mount.dir.parent() == Some(dir));
    if !has_mounts || whole_server(source).is_some() || own_project().is_some() {
        return Ok(None);
    }
    let projects = target::projects_in(dir)?;
    if projects.is_empty() {
        return Ok(None);
    }
    let address = RemoteAddress::parse(source)?;
    if let Some(mount) =
        projects.iter().find(|mount| address.as_ref().is_some_and(|address| shows(mount, address)))
    {
        return Ok(Some(mount.dir.clone()));
    }
    let what = format!("{} has a folder for each project of a server", dir.display());
    let advice = format!("name another folder: `larder mount {} ~/OTHER`", source.display());
    Err(Error::exists(what).advise(advice))
}

/// Checks that `source` is an address or a data directory, before anything is created in a wrong folder.
fn check_source(source: &Path, dir: Option<&Path>) -> Result<()> {
    let from = source.display();
    if let Some(to) = dir.map(Path::display).filter(|to| to.to_string().contains("://")) {
        let what = format!("{to} is the address of a server, not a folder");
        return Err(Error::invalid(what).advise(format!("`larder mount {to} {from}` has the right order")));
    }
    // An address cannot be read.
    if holds_others(source).unwrap_or(false) {
        let what = format!("{from} is an ordinary folder, not a drive");
        return Err(Error::invalid(what).advise("name the address of a server, such as https://HOST:4918"));
    }
    Ok(())
}
