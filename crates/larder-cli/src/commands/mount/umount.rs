//! `larder umount`: unmounts through the process that serves the mount, or directly if no process
//! does.

use crate::commands::autostart;
use crate::context::CliContext;
use crate::output::{self, count, size};
use crate::target::absolute;
use crate::{escape, screen};
use clap::Args;
use larder_core::{Error, ErrorKind, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::{ControlRequest, Unmounted};
use larder_daemon::drive::mount_table::{self, MountEntry};
use larder_device::migrate;
use larder_device::origin_file::OriginFile;
use larder_sync::UnsentFiles;
use larder_system::clock::tick;
use larder_system::shell::shell_quote;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Timeout for uploading pending changes with `--wait`.
const PUSH_TIMEOUT_MS: u64 = 7 * 24 * 3600 * 1000;
/// How long to wait for files to be closed. The kernel reports a close only after close(2) has
/// returned.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Unmount a drive, or all projects of a server
#[derive(Args, Debug)]
pub struct UmountArgs {
    /// Mount point [default: the only mount]
    dir: Option<PathBuf>,
    /// Wait until all changes are uploaded to the server
    #[arg(long)]
    wait: bool,
    /// Unmount even if programs have files open for writing. Their later writes fail
    #[arg(long)]
    force: bool,
}

impl UmountArgs {
    /// Unmounts a drive, as [`unmount`] does.
    ///
    /// # Errors
    /// `Conflict` if files are open for writing; errors from [`unmount`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let dir = match self.dir {
            Some(dir) => absolute(&dir)?,
            None => only_mount()?,
        };
        if self.wait {
            wait_for_push(context, &dir)?;
        }
        if !self.force {
            check_no_writers(context, &dir)?;
        }

        // Look this up now, while the mount is still in the mount table.
        let mount_again = remount_command(&dir)?;
        let was_automatic = autostart::forget(&dir);
        let unsent = if migrate::is_projects_folder(&dir) {
            unmount_each_project(context, &dir)?
        } else if was_automatic && mount_table::find_at(&dir)?.is_none() {
            UnsentFiles::default()
        } else {
            unmount(context, &dir)?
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

/// Checks that no program has a file open for writing in the mount at `dir`, as a database or a
/// recording does.
fn check_no_writers(context: &CliContext, dir: &Path) -> Result<()> {
    let Some(mount) = mount_table::find_at(dir)?.filter(MountEntry::is_trusted) else {
        return Ok(());
    };
    let store = context.store_in(Some(mount.source))?;
    let request = ControlRequest::CountWrittenFiles { dir: mount.dir };

    let started = tick();
    loop {
        // A mount whose process does not answer has to remain removable.
        let response = client::send_to_running(&store, &request).ok().flatten();
        let files = response.and_then(|files| files.as_u64()).unwrap_or(0);
        if files == 0 {
            return Ok(());
        }

        if tick().since(started) >= CLOSE_TIMEOUT {
            let dir = dir.display();
            let message = format!(
                "{dir} is busy, with {} open for writing",
                count(files, "file")
            );
            let hint = format!(
                "close the programs that `fuser -vm {}` lists, or add --force",
                shell_quote(&dir.to_string())
            );
            return Err(Error::conflict(message).with_hint(hint));
        }
        screen::pause();
    }
}

/// Returns the command that mounts a local drive at `dir` again, if one is mounted there.
fn remount_command(dir: &Path) -> Result<Option<String>> {
    let Some(mount) = mount_table::find_at(dir)?.filter(MountEntry::is_trusted) else {
        return Ok(None);
    };
    let is_local = OriginFile::read(&mount.data()).is_ok_and(|origin| origin.is_none());
    let [data, dir] = [&mount.source, &mount.dir].map(|path| path.display());
    Ok(is_local.then(|| format!("larder mount {data} {dir}")))
}

/// Describes the changes that have not reached the server.
fn format_unsent(
    UnsentFiles {
        changes,
        files,
        bytes,
        has_paused,
    }: &UnsentFiles,
) -> String {
    let description = match files {
        0 => count(*changes, "change"),
        _ => format!("{}, {}", count(*files, "file"), size(*bytes)),
    };
    let exception = if *has_paused {
        ", except for paused files"
    } else {
        ""
    };
    format!(
        "Not sent yet: {description}. Sending resumes when you mount the drive again{exception}\n"
    )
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

/// Returns this user's only mount point.
fn only_mount() -> Result<PathBuf> {
    let mounts = mount_table::topmost()?
        .into_iter()
        .filter(MountEntry::is_own);
    let mut mount_points: Vec<PathBuf> = mounts.map(|mount| mount.dir).collect();
    mount_points.sort();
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

/// Unmounts the drive at `dir` once all writes through the mount are committed, and returns the
/// unsent changes.
///
/// If unmounting makes the process exit, the data directory is safe to copy or delete when this
/// function returns.
///
/// # Errors
/// `NotFound` if `dir` is not a Larder mount; errors from committing writes, and from
/// [`client::wait_for_exit`].
fn unmount(context: &CliContext, dir: &Path) -> Result<UnsentFiles> {
    let Some(process) = request_unmount(context, dir)? else {
        return Ok(UnsentFiles::default());
    };
    process.wait_for_exit()?;
    Ok(process.unsent)
}

/// Ends the mounts that an earlier release has made in the subfolders of `dir`. Its processes keep
/// their unsent changes, but do not count them here.
fn unmount_each_project(context: &CliContext, dir: &Path) -> Result<UnsentFiles> {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    for mount in mount_table::all()? {
        if mount.dir.parent() == Some(&dir) && !larder_fuse::is_abandoned(&mount.dir)? {
            unmount(context, &mount.dir)?;
        }
    }
    migrate::clear_projects_folder(&dir)?;
    Ok(UnsentFiles::default())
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
