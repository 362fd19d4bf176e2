//! A process that keeps running: it serves a drive, mounts it, or does both.
//!
//! - `run` starts the parts and ends them in the right order.
//! - `turns` runs a server that takes turns with others, and `standby` waits for its turn.
//! - `http_server` opens the HTTP server.
//! - `upkeep` runs periodic maintenance, and `scheduled` the tasks that admins have scheduled.
//! - `reports` answers the server of a device, which asks for its state and has orders of its user.
//! - `ready` reports the start: on standard output, and through `sd_notify` to systemd.
//! - `background` detaches the process from its terminal.
//! - `process` sets limits and memory of the whole process, also for short commands.

#[cfg(target_env = "gnu")]
mod allocator;
pub mod background;
pub mod http_server;
pub mod process;
pub mod ready;
mod reports;
pub mod run;
mod scheduled;
pub mod sd_notify;
pub mod signals;
mod standby;
pub mod turns;
mod upkeep;

use larder_core::Result;
use run::DaemonPlan;
use std::process::ExitCode;

/// Runs `plan` in this process, or with `in_background` in a child that outlives the command.
///
/// # Errors
/// Errors from starting the child, and from [`run::run`].
pub fn start(plan: DaemonPlan, in_background: bool) -> Result<ExitCode> {
    start_work(in_background, || run::run(plan))
}

/// Does the same for any `work` that reports its start by [`ready::Ready`].
pub fn start_work(in_background: bool, work: impl FnOnce() -> Result<()>) -> Result<ExitCode> {
    if in_background && !background::is_child() {
        return background::start();
    }
    if background::is_child() {
        background::detach();
    }
    work().map(|()| ExitCode::SUCCESS)
}
