//! `larder mount -o remount`: changes the options of an existing mount, as `mount -o remount` does.

use crate::config::StoreSettings;
use crate::control::client;
use crate::control::protocol::ControlRequest;
use crate::drive::mount_table;
use crate::drive::mounts::{REMOUNT, parse_options};
use larder_core::{Error, Result};
use std::path::Path;

/// Gives the mount at `dir` the listed options. Others stay, except that `suid` and `dev` end unless they are
/// listed.
///
/// # Errors
/// `NotFound` if the drive in `settings` is not mounted there; `Invalid` for an unknown option; errors of
/// [`larder_fuse::remount`].
pub fn remount(settings: &StoreSettings, dir: &Path, options: &[String]) -> Result<()> {
    let none = || Error::not_found(format!("{} is not a Larder mount", dir.display()));
    let mount = mount_table::at(dir)?.ok_or_else(none)?;
    let listed = options.iter().filter(|option| *option != REMOUNT).cloned();
    let options: Vec<String> = mount.options_again().into_iter().chain(listed).collect();
    let parsed = parse_options(&mount.source, &options)?;
    // The server first: it refuses to make a drive writable that is read-only here.
    let request = ControlRequest::Remount { dir: mount.dir.clone(), options };
    client::ask_running(settings, &request)?.ok_or_else(none)?;
    larder_fuse::remount(&mount.dir, &parsed)
}
