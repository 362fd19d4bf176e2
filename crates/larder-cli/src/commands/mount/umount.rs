//! `larder umount`: unmounts through the process that serves the mount, or directly if there is none. In a
//! folder with all projects of a server, it unmounts each of them.

use crate::cli::context::CliContext;
use crate::cli::escape;
use crate::cli::output::{self, count, size};
use crate::cli::target::absolute;
use crate::config::StoreSettings;
use crate::control::client;
use crate::control::protocol::{ControlRequest, Unmounted};
use crate::drive::mount_table::{self, MountEntry};
use crate::drive::projects_folder::{ProjectsFolder, remove_place};
use crate::remote::address::RemoteAddress;
use clap::Args;
use larder_core::{Error, ErrorKind, Result};
use larder_sync::UnsentFiles;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The longest wait for the server with `--wait`.
const SEND_WAIT_MS: u64 = 7 * 24 * 3600 * 1000;

/// Unmount a drive, or all projects of a server
#[derive(Args, Debug)]
pub struct UmountArgs {
    /// Mount point [default: the only one]
    dir: Option<PathBuf>,
    /// Wait until the server has all changes
    #[arg(long)]
    wait: bool,
}

impl UmountArgs {
    /// Unmounts a drive, as [`unmount`] does, or all projects of a server.
    ///
    /// # Errors
    /// Errors of [`unmount`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let dir = self.dir.map_or_else(only_mount, |dir| absolute(&dir))?;
        // Looking into a mount would wait for its process.
        let folder = if mount_table::at(&dir)?.is_some() { None } else { ProjectsFolder::find(&dir) };
        let dirs = match &folder {
            Some(folder) => folder.mounts()?.into_iter().map(|mount| mount.dir).collect(),
            None => vec![dir.clone()],
        };
        if self.wait {
            dirs.iter().try_for_each(|dir| send(context, dir))?;
        }
        let again = again(&dir)?;
        let unsent = match folder {
            Some(folder) => unmount_all(context, &folder, &dirs)?,
            None => unmount(context, &dir)?,
        };
        if context.common.json {
            output::print(&format!("{}\n", json!({ "dir": dir.display().to_string(), "not_sent": unsent })));
        } else if unsent.changes > 0 {
            output::print(&text(&unsent));
        } else if let Some(command) = again {
            output::print(&format!("Unmounted: `{}` mounts it again\n", escape::line(&command)));
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the command that mounts a local drive at `dir` again, if one is mounted there.
fn again(dir: &Path) -> Result<Option<String>> {
    let Some(mount) = mount_table::at(dir)?.filter(MountEntry::is_trusted) else { return Ok(None) };
    let is_local = RemoteAddress::read(&mount.source).is_ok_and(|address| address.is_none());
    let [data, dir] = [&mount.source, &mount.dir].map(|path| path.display());
    Ok(is_local.then(|| format!("larder mount {data} {dir}")))
}

/// Returns what to say about changes that the server does not have.
fn text(UnsentFiles { changes, files, bytes }: &UnsentFiles) -> String {
    let what = match files {
        0 => count(*changes, "change"),
        _ => format!("{}, {}", count(*files, "file"), size(*bytes)),
    };
    format!("Not sent yet: {what}. The rest is sent when this device mounts the project again\n")
}

/// Waits until the server has all changes of the mount at `dir`.
fn send(context: &CliContext, dir: &Path) -> Result<()> {
    let Some(mount) = mount_table::at(dir)?.filter(MountEntry::is_trusted) else { return Ok(()) };
    let store = context.store_in(Some(mount.source))?;
    match client::ask_running(&store, &ControlRequest::Push { wait_ms: SEND_WAIT_MS }) {
        // The drive is not that of a server.
        Err(error) if error.kind() == ErrorKind::Invalid => Ok(()),
        sent => sent.map(drop),
    }
}

/// Returns the only mount point of this user, or the folder with all projects of a server if there is nothing
/// else.
fn only_mount() -> Result<PathBuf> {
    let mounts = mount_table::on_top()?.into_iter().filter(MountEntry::is_own);
    let folder_of = |dir: PathBuf| match dir.parent().map(ProjectsFolder::find) {
        Some(Some(_)) => dir.parent().map(Path::to_path_buf).unwrap_or_default(),
        _ => dir,
    };
    let places: BTreeSet<PathBuf> = mounts.map(|mount| folder_of(mount.dir)).collect();
    let places: Vec<PathBuf> = places.into_iter().collect();
    match &places[..] {
        [] => Err(Error::not_found("nothing is mounted")),
        [only] => Ok(only.clone()),
        several => {
            let names: Vec<String> = several.iter().map(|dir| dir.display().to_string()).collect();
            Err(Error::invalid("which mount?").advise(format!("choose one of {}", names.join(", "))))
        }
    }
}

/// The process that had a mount.
struct LastProcess {
    store: StoreSettings,
    /// Its id, if it has said that it ends.
    ending: Option<u32>,
    /// What it has not sent.
    unsent: UnsentFiles,
}

impl LastProcess {
    /// Waits as [`client::await_end`] does.
    fn await_end(&self) -> Result<()> {
        client::await_end(&self.store, self.ending)
    }
}

/// Unmounts all projects in `folder`, which are at `dirs`. The process that mounted them ends by itself.
/// Returns what was not sent.
fn unmount_all(context: &CliContext, folder: &ProjectsFolder, dirs: &[PathBuf]) -> Result<UnsentFiles> {
    let mut outcome = Ok(());
    let mut processes = Vec::new();
    for dir in dirs {
        let removed = remove(context, dir);
        remove_place(dir);
        outcome = outcome.and(removed.map(|process| processes.extend(process)));
    }
    let cleared = folder.clear();
    // They end at the same time.
    let ended = processes.iter().map(LastProcess::await_end).fold(Ok(()), Result::and);
    outcome.and(cleared).and(ended)?;
    let mut all = UnsentFiles::default();
    for UnsentFiles { changes, files, bytes } in processes.iter().map(|process| process.unsent) {
        all = UnsentFiles {
            changes: all.changes + changes,
            files: all.files + files,
            bytes: all.bytes + bytes,
        };
    }
    Ok(all)
}

/// Unmounts the drive at `dir`, once everything that was written through the mount is committed. If its
/// process ends with that, the data directory can be copied or deleted afterwards. Returns what was not sent
/// to the server.
///
/// # Errors
/// `NotFound` if it is not a mount of Larder; errors from committing what programs wrote, and of
/// [`client::await_end`].
pub fn unmount(context: &CliContext, dir: &Path) -> Result<UnsentFiles> {
    let Some(process) = remove(context, dir)? else { return Ok(UnsentFiles::default()) };
    process.await_end()?;
    Ok(process.unsent)
}

/// Unmounts the drive at `dir`. Returns the process that may still have the data directory, if there was one.
fn remove(context: &CliContext, dir: &Path) -> Result<Option<LastProcess>> {
    let mount = mount_table::at(dir)?
        .ok_or_else(|| Error::not_found(format!("{} is not a Larder mount", dir.display())))?;
    if !mount.is_trusted() {
        // The user who made the mount chose its source, so nothing there is opened or connected to.
        return larder_fuse::unmount(&mount.dir).map(|()| None);
    }
    let store = context.store_in(Some(mount.source.clone()))?;
    // Only the process that serves the mount knows when the last write is committed.
    match client::ask_running(&store, &ControlRequest::Umount { dir: mount.dir.clone() }) {
        Ok(Some(answer)) => {
            let Unmounted { ending, unsent, .. } = client::decoded(&answer)?;
            Ok(ending.map(|_| LastProcess { store, ending, unsent }))
        }
        Ok(None) => {
            // If the process died, a command may have the drive open now. It does not delay the unmount.
            let is_dead = larder_fuse::is_abandoned(&mount.dir).unwrap_or(false);
            let done = larder_fuse::unmount(&mount.dir);
            // The process may have been ending, and have removed the mount first.
            if done.is_err() && mount_table::at(&mount.dir)?.as_ref() == Some(&mount) {
                return done.map(|()| None);
            }
            Ok((!is_dead).then_some(LastProcess { store, ending: None, unsent: UnsentFiles::default() }))
        }
        // The process that has the drive open now did not make this mount, or it has the drive mounted at
        // other places, too, and goes on.
        Err(error) if error.kind() == ErrorKind::NotFound => larder_fuse::unmount(&mount.dir).map(|()| None),
        Err(error) => {
            if mount_table::at(&mount.dir)?.as_ref() == Some(&mount) {
                larder_fuse::unmount(&mount.dir)?;
            }
            Err(error)
        }
    }
}
