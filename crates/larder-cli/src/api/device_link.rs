//! Runs `copy`, `send` and `receive` under the limits and pauses of this machine's device.

use crate::context::CliContext;
use crate::progress::Bar;
use crate::{device_process, escape};
use larder_client::transfer::TransferDeps;
use larder_core::Result;
use larder_daemon::control::client;
use larder_device::commands::{DeviceLink, LinkDeps};
use larder_device::credentials::RegisteredServer;
use larder_policy::Direction;
use larder_system::clock::tick;
use larder_system::paths::contains_drive;
use larder_system::random::jitter;
use std::os::unix::net::UnixStream;

/// Runs `work` as part of the device of `login`, and shows its progress in `bar`.
pub(super) fn with_device(
    context: &CliContext,
    login: Option<&RegisteredServer>,
    direction: Direction,
    bar: &Bar,
    work: impl FnOnce(&DeviceLink, TransferDeps<'_>) -> Result<()>,
) -> Result<()> {
    let deps = LinkDeps {
        direction,
        connect: &|| login.map_or(Ok(None), |login| connect(context, login)),
        notify: &|message| bar.suspend(|| eprintln!("larder: {}", escape::line(message))),
    };
    DeviceLink::run(deps, |link| {
        let deps = TransferDeps {
            report: &|progress| bar.show(progress),
            transfers: link.transfers(),
            tick,
            jitter,
        };
        work(link, deps)
    })
}

/// Connects to the device's process, and starts it if necessary. A login that has no data directory
/// has no settings either, and needs no process.
fn connect(context: &CliContext, login: &RegisteredServer) -> Result<Option<UnixStream>> {
    let store = device_process::locate(context, login)?;
    if !contains_drive(&store.data) {
        return Ok(None);
    }

    let socket = device_process::reach(context, &store, |_child| match client::attach(&store) {
        Err(error) if device_process::is_exiting(&error) => Ok(None),
        attached => attached,
    })?;
    Ok(Some(socket))
}
