//! `larder mount -o remount`: changes the options of an existing mount, as `mount -o remount` does.

use larder_core::{Error, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::drive::mount_table;
use larder_daemon::drive::mounts::{REMOUNT_OPTION, parse_options};
use std::path::Path;

/// Applies `options` to the mount at `dir`. Existing options are kept, except that `suid` and `dev`
/// are dropped unless listed again.
///
/// # Errors
/// `NotFound` if the drive in `settings` is not mounted there; `Invalid` for an unknown option;
/// errors from [`larder_fuse::remount`].
pub fn remount(settings: &StoreSettings, dir: &Path, options: &[String]) -> Result<()> {
    let not_mounted = || Error::not_found(format!("{} is not a Larder mount", dir.display()));
    let mount = mount_table::find_at(dir)?.ok_or_else(not_mounted)?;
    let listed = options
        .iter()
        .filter(|option| *option != REMOUNT_OPTION)
        .cloned();
    let options: Vec<String> = mount.remount_options().into_iter().chain(listed).collect();
    let parsed = parse_options(&mount.source, &options)?;
    // Ask the server first, because it rejects making a read-only drive writable.
    let request = ControlRequest::Remount {
        dir: mount.dir.clone(),
        options,
    };
    client::send_to_running(settings, &request)?.ok_or_else(not_mounted)?;
    larder_fuse::remount(&mount.dir, &parsed)
}
