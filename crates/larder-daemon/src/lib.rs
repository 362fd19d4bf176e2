//! Assembles the other Larder crates into a running server or device.
//!
//! This crate covers configuration, startup and shutdown, and the control socket through which
//! commands reach a running process. `larder-cli` builds the `larder` binary on top of it. See
//! `docs/design/application.md`.
//!
//! [`config::Config`] merges flags, environment variables and the configuration file into settings.
//! A [`run::DaemonPlan`] combines those settings into a description of what the process should do:
//! serve a drive over HTTP, mount it, publish a local folder, or several of these. [`start`]
//! executes the plan. It opens the data directory as a [`drive::open_drive::OpenDrive`], which only
//! one process can do at a time, and serves requests from other processes with a
//! [`control::handlers::RequestHandler`].
//!
//! Start reading at [`run`], which starts the components and shuts them down in the right order.
//! From there:
//!
//! - [`http_server`] assembles the HTTP services, and [`drive`] opens and mounts the drive.
//! - [`address`] finds the URL at which other machines reach the server, and [`qr`] shows it to
//!   phones.
//! - [`control`] is the control socket, including its client.
//! - [`logout`] ends a login, and removes its caches. The rest of a device is [`larder_device`].
//! - [`backup`] sets up backups and restores from them, and [`cluster`] runs a server in a
//!   high-availability cluster.
//! - `migrate` brings the data of earlier releases into today's form.
//! - [`export`] writes the files of a data directory out as plain files.
//! - [`health`] lists a server's problems, and [`notify`] tells the operator about them.
//! - [`process`], [`background`], [`signals`], [`ready`] and [`sd_notify`] integrate with the
//!   operating system and systemd, and [`startup`] reports the progress of a slow start.
//!
//! # Example
//!
//! Serve the default data directory over HTTP until the process receives SIGINT or SIGTERM:
//!
//! ```no_run
//! use larder_daemon::config::Config;
//! use larder_daemon::config::options::{GlobalOptions, ServerOptions};
//! use larder_daemon::run::DaemonPlan;
//!
//! larder_daemon::process::init();
//! let common = GlobalOptions::default();
//! let config = Config::load(&common)?;
//! let plan = DaemonPlan {
//!     store: config.store(&common)?,
//!     http: Some(config.server(&ServerOptions::default())?),
//!     mount: None,
//!     own_files: config.own_files(&common, &ServerOptions::default()),
//!     may_vacate: false,
//!     first_user: Default::default(),
//!     command_prefix: "larder".to_owned(),
//!     json: false,
//! };
//! let in_background = false;
//! larder_daemon::start(plan, in_background)?;
//! # Ok::<(), larder_core::Error>(())
//! ```

pub mod address;
#[cfg(target_env = "gnu")]
mod allocator;
pub mod background;
pub mod backup;
pub mod cluster;
pub mod config;
pub mod control;
pub mod drive;
pub mod export;
pub mod health;
pub mod http_server;
pub mod logout;
mod maintenance;
mod memory;
mod metrics;
mod migrate;
pub mod notify;
pub mod process;
mod project_changes;
pub mod qr;
pub mod ready;
pub mod run;
mod scheduler;
pub mod sd_notify;
pub mod signals;
mod space;
mod standby;
pub mod startup;

use larder_core::Result;
use run::DaemonPlan;
use std::process::ExitCode;

/// Runs `plan` in this process or, if `in_background` is true, in a child process that outlives the
/// command.
///
/// # Errors
/// Errors from starting the child, and from [`run::run`].
pub fn start(plan: DaemonPlan, in_background: bool) -> Result<ExitCode> {
    start_with(in_background, &[], || run::run(plan))
}

/// Like [`start`], but runs arbitrary `work`, which must announce its readiness through
/// [`ready::Ready`]. A child runs the same command line, so it gets the user's answers to prompts as
/// environment `variables`.
pub fn start_with(
    in_background: bool,
    variables: &[(&str, String)],
    work: impl FnOnce() -> Result<()>,
) -> Result<ExitCode> {
    if background::is_child() {
        background::detach();
    } else if in_background {
        return background::start(variables);
    }
    work().map(|()| ExitCode::SUCCESS)
}
