//! `larder umount`: unmounts through the process that serves the mount, or directly if no process
//! does. Given a folder with all projects of a server, it unmounts each project.

use crate::context::CliContext;
use crate::escape;
use crate::output::{self, count, size};
use crate::target::absolute;
use clap::Args;
use larder_core::{Error, ErrorKind, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::{ControlRequest, Unmounted};
use larder_daemon::drive::mount_table::{self, MountEntry};
use larder_daemon::drive::projects_folder::{ProjectsFolder, remove_mount_point};
use larder_daemon::remote::project_url::ProjectUrl;
use larder_sync::UnsentFiles;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Timeout for uploading pending changes with `--wait`.
const PUSH_TIMEOUT_MS: u64 = 7 * 24 * 3600 * 1000;

/// Unmount a drive, or all projects of a server
#[derive(Args, Debug)]
pub struct UmountArgs {
    /// Mount point [default: the only mount]
    dir: Option<PathBuf>,
    /// Wait until all changes are uploaded to the server
    #[arg(long)]
    wait: bool,
}

impl UmountArgs {
    /// Unmounts a drive, as [`unmount`] does, or all projects of a server.
    ///
    /// # Errors
    /// Errors from [`unmount`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let dir = match self.dir {
            Some(dir) => absolute(&dir)?,
            None => only_mount()?,
        };
        // Only look inside `dir` if it is not itself a mount, because accessing a mount blocks if
        // its process is unresponsive.
        let folder = if mount_table::find_at(&dir)?.is_some() {
            None
        } else {
            ProjectsFolder::find(&dir)
        };
        let dirs = match &folder {
            Some(folder) => folder
                .mounts()?
                .into_iter()
                .map(|mount| mount.dir)
                .collect(),
            None => vec![dir.clone()],
        };

        if self.wait {
            for dir in &dirs {
                wait_for_push(context, dir)?;
            }
        }
        // Look this up now, while the mount is still in the mount table.
        let mount_again = remount_command(&dir)?;
        let unsent = match folder {
            Some(folder) => unmount_all(context, &folder, &dirs)?,
            None => unmount(context, &dir)?,
        };

        if context.options.json {
            output::print(&format!(
                "{}\n",
                json!({ "dir": dir.display().to_string(), "unsent": unsent })
            ));
        } else if unsent.changes > 0 {
            output::print(&format_unsent(&unsent));
        } else if let Some(command) = mount_again {
            output::print(&format!(
                "Unmounted. To mount it again, run `{}`\n",
                escape::line(&command)
            ));
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the command that mounts a local drive at `dir` again, if one is mounted there.
fn remount_command(dir: &Path) -> Result<Option<String>> {
    let Some(mount) = mount_table::find_at(dir)?.filter(MountEntry::is_trusted) else {
        return Ok(None);
    };
    let is_local = ProjectUrl::read(&mount.source).is_ok_and(|address| address.is_none());
    let [data, dir] = [&mount.source, &mount.dir].map(|path| path.display());
    Ok(is_local.then(|| format!("larder mount {data} {dir}")))
}

/// Describes the changes that have not reached the server.
fn format_unsent(
    UnsentFiles {
        changes,
        files,
        bytes,
    }: &UnsentFiles,
) -> String {
    let description = match files {
        0 => count(*changes, "change"),
        _ => format!("{}, {}", count(*files, "file"), size(*bytes)),
    };
    format!("Not sent yet: {description}. Sending resumes when you mount the project again\n")
}

/// Waits until the server has all changes of the mount at `dir`.
fn wait_for_push(context: &CliContext, dir: &Path) -> Result<()> {
    let Some(mount) = mount_table::find_at(dir)?.filter(MountEntry::is_trusted) else {
        return Ok(());
    };
    let store = context.store_in(Some(mount.source))?;
    match client::send_to_running(
        &store,
        &ControlRequest::Push {
            wait_ms: PUSH_TIMEOUT_MS,
        },
    ) {
        // A local drive has no server to upload to.
        Err(error) if error.kind() == ErrorKind::Invalid => Ok(()),
        sent => sent.map(drop),
    }
}

/// Returns this user's only mount point. A folder with all projects of a server counts as one
/// mount.
fn only_mount() -> Result<PathBuf> {
    let mounts = mount_table::topmost()?
        .into_iter()
        .filter(MountEntry::is_own);
    let top_level_dir = |dir: PathBuf| match dir.parent() {
        Some(parent) if ProjectsFolder::find(parent).is_some() => parent.to_path_buf(),
        _ => dir,
    };
    let mount_points: BTreeSet<PathBuf> = mounts.map(|mount| top_level_dir(mount.dir)).collect();
    let mount_points: Vec<PathBuf> = mount_points.into_iter().collect();
    match &mount_points[..] {
        [] => Err(Error::not_found("nothing is mounted")),
        [only] => Ok(only.clone()),
        several => {
            let names: Vec<String> = several
                .iter()
                .map(|dir| dir.display().to_string())
                .collect();
            Err(Error::invalid("no mount point given")
                .with_hint(format!("choose one of {}", names.join(", "))))
        }
    }
}

/// The process that served a mount.
struct MountProcess {
    store: StoreSettings,
    /// The process ID, if the process announced that it is exiting.
    exiting_pid: Option<u32>,
    /// The changes that the process has not uploaded.
    unsent: UnsentFiles,
}

impl MountProcess {
    /// Waits for the process to exit. See [`client::wait_for_exit`].
    fn wait_for_exit(&self) -> Result<()> {
        client::wait_for_exit(&self.store, self.exiting_pid)
    }
}

/// Unmounts the projects at `dirs` in `folder`, and returns the unsent changes. The parent process
/// that mounted them exits on its own.
fn unmount_all(
    context: &CliContext,
    folder: &ProjectsFolder,
    dirs: &[PathBuf],
) -> Result<UnsentFiles> {
    let mut outcome = Ok(());
    let mut processes = Vec::new();
    for dir in dirs {
        let removed = request_unmount(context, dir);
        remove_mount_point(dir);
        match removed {
            Ok(Some(process)) => processes.push(process),
            Ok(None) => {}
            Err(error) => outcome = outcome.and(Err(error)),
        }
    }
    let cleared = folder.clear();
    outcome = outcome.and(cleared);

    // Wait only now, so that the processes shut down in parallel.
    for process in &processes {
        let exited = process.wait_for_exit();
        outcome = outcome.and(exited);
    }
    outcome?;

    let mut total = UnsentFiles::default();
    for process in &processes {
        total.changes += process.unsent.changes;
        total.files += process.unsent.files;
        total.bytes += process.unsent.bytes;
    }
    Ok(total)
}

/// Unmounts the drive at `dir` once all writes through the mount are committed, and returns the
/// unsent changes.
///
/// If unmounting makes the process exit, the data directory is safe to copy or delete when this
/// function returns.
///
/// # Errors
/// `NotFound` if `dir` is not a Larder mount; errors from committing writes, and from
/// [`client::wait_for_exit`].
pub fn unmount(context: &CliContext, dir: &Path) -> Result<UnsentFiles> {
    let Some(process) = request_unmount(context, dir)? else {
        return Ok(UnsentFiles::default());
    };
    process.wait_for_exit()?;
    Ok(process.unsent)
}

/// Unmounts the drive at `dir`. Returns the process that may still have the data directory open, if
/// any.
fn request_unmount(context: &CliContext, dir: &Path) -> Result<Option<MountProcess>> {
    let mount = mount_table::find_at(dir)?
        .ok_or_else(|| Error::not_found(format!("{} is not a Larder mount", dir.display())))?;
    if !mount.is_trusted() {
        // Another user chose this mount's source path, so do not open or connect to anything in it.
        return larder_fuse::unmount(&mount.dir).map(|()| None);
    }

    let store = context.store_in(Some(mount.source.clone()))?;
    // Only the process that serves the mount knows when the last write is committed.
    let request = ControlRequest::Umount {
        dir: mount.dir.clone(),
    };
    match client::send_to_running(&store, &request) {
        Ok(Some(response)) => {
            let Unmounted {
                exiting_pid,
                unsent,
                ..
            } = client::decode(&response)?;
            if exiting_pid.is_none() {
                // The process keeps running, so there is no exit to wait for.
                return Ok(None);
            }
            Ok(Some(MountProcess {
                store,
                exiting_pid,
                unsent,
            }))
        }
        Ok(None) => {
            // No process answered, so the mount's process is shutting down or has died. If it has
            // died, do not wait for the drive to close: another command may have it open by now.
            let is_dead = larder_fuse::is_abandoned(&mount.dir).unwrap_or(false);
            let result = larder_fuse::unmount(&mount.dir);
            // The process may have been shutting down and removed the mount first.
            if let Err(error) = result
                && is_still_mounted(&mount)?
            {
                return Err(error);
            }
            if is_dead {
                return Ok(None);
            }
            Ok(Some(MountProcess {
                store,
                exiting_pid: None,
                unsent: UnsentFiles::default(),
            }))
        }
        // The process answers `NotFound` if it does not serve this mount, or if the drive has other
        // mount points too. Unmount directly, and do not wait, because the process keeps running.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            larder_fuse::unmount(&mount.dir).map(|()| None)
        }
        Err(error) => {
            if is_still_mounted(&mount)? {
                larder_fuse::unmount(&mount.dir)?;
            }
            Err(error)
        }
    }
}

fn is_still_mounted(mount: &MountEntry) -> Result<bool> {
    Ok(mount_table::find_at(&mount.dir)?.as_ref() == Some(mount))
}
