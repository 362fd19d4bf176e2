//! Mounts a drive on behalf of an unprivileged server. A command running as root creates the mount
//! and hands it over to the server.
//!
//! The server trusts whatever root sends, because root could do the same things without the server.
//! No other user may hand over a mount.

use super::handlers::RequestHandler;
use super::protocol::{ControlRequest, MountPoint};
use crate::drive::mount_table;
use crate::drive::mounts::{REPLACE_DEAD_OPTION, parse_options};
use larder_core::{Error, Result};
use larder_fuse::{LocalUsers, MountRequest, PassedMount};
use std::ffi::OsString;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

/// What a command running as root did on behalf of another user's server.
pub enum Handover {
    /// No handover is needed, because the server can execute the request itself.
    NotNeeded,
    /// The drive was already mounted and now has an additional mount point. The server does not
    /// need to be told.
    BindMounted(MountPoint),
    /// A new mount, and the request to send with it.
    NewMount(PassedMount, ControlRequest),
}

/// Creates the mount for `request`, if the server at the other end of `stream` runs as a different
/// user and this process has permission to mount.
///
/// # Errors
/// `Invalid` for an unknown option, and errors from mounting.
pub fn prepare(stream: &UnixStream, request: &ControlRequest) -> Result<Handover> {
    let ControlRequest::Mount {
        source,
        dir,
        options,
        policy,
    } = request
    else {
        return Ok(Handover::NotNeeded);
    };
    let (server_pid, server_uid, server_gid) =
        larder_fuse::credentials(stream.as_fd()).map_err(|e| Error::io("control socket", e))?;
    if server_uid == rustix::process::getuid().as_raw() || !larder_fuse::may_mount() {
        return Ok(Handover::NotNeeded);
    }

    // Let the kernel check permissions, so that one user's process cannot decide what other users
    // may do.
    let mut options = options.clone();
    options.push("default_permissions".into());
    let mut mount_point_options = options.clone();
    if options.iter().any(|option| option == REPLACE_DEAD_OPTION) {
        // A dead mount is being replaced. The given options belong to the drive's first mount
        // point, so add any restrictions that this mount point had of its own.
        if let Some(dead_mount) = mount_table::find_at(dir)? {
            mount_point_options.extend(dead_mount.remount_options());
        }
    }
    let mut parsed = parse_options(source, &mount_point_options)?;
    if parsed.users != LocalUsers::All {
        parsed.users = LocalUsers::Group(server_gid);
    }

    if let Some(existing_mount) = mount_table::live(source)? {
        larder_fuse::bind_mount(&existing_mount.dir, dir, &parsed)?;
        return Ok(Handover::BindMounted(MountPoint { dir: dir.clone() }));
    }

    // Build the command that replaces this mount if the server dies. `REPLACE_DEAD_OPTION` may be
    // among the options already, and should appear only once.
    let mut remount_options = options.clone();
    remount_options.retain(|option| option != REPLACE_DEAD_OPTION);
    remount_options.push(REPLACE_DEAD_OPTION.into());
    let remount_args = vec![
        "mount".into(),
        "-o".into(),
        OsString::from(remount_options.join(",")),
        source.into(),
    ];

    let (passed, dir) = PassedMount::mount(MountRequest {
        server_pid,
        dir,
        options: &parsed,
        remount_args,
    })?;
    let request = ControlRequest::Mount {
        source: source.clone(),
        dir,
        options,
        policy: *policy,
    };
    Ok(Handover::NewMount(passed, request))
}

/// Starts serving the mount that was handed over with `request`.
///
/// # Errors
/// `Invalid` if `request` is not a mount request, or if the mount is writable but the drive is
/// read-only here. Also errors from serving the mount.
pub fn accept(
    handler: &RequestHandler,
    passed: PassedMount,
    request: ControlRequest,
) -> Result<MountPoint> {
    let unexpected =
        || Error::invalid("a mount was passed with a request that does not accept one");
    let ControlRequest::Mount {
        source,
        dir,
        options,
        policy,
    } = request
    else {
        return Err(unexpected());
    };
    let mounts = handler.mounts().ok_or_else(unexpected)?;

    handler.set_mount_policy(policy);
    mounts.adopt(handler.opened(), &source, passed, dir.clone(), &options)?;
    Ok(MountPoint { dir })
}
