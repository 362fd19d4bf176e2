//! `larder admin schedule serve`: runs the schedules of this device when they are due.

use crate::cli::context::CliContext;
use crate::cli::target;
use crate::config::options::Common;
use crate::daemon::sd_notify;
use crate::daemon::signals::{BlockingSignals, Wake};
use crate::remote::credentials::RegisteredServer;
use larder_core::Result;
use larder_drive::Clock;
use larder_remote::scheduled::{DeviceSchedules, RunOptions};
use serde_json::json;
use std::process::ExitCode;
use std::time::Duration;

/// The longest time without a look at the schedules.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Runs the schedules of `server`, or of all servers at which this machine is logged in, until a signal
/// arrives. With `once`, runs only what is due.
///
/// # Errors
/// Errors from [`target::server`] and from reading the log-ins, and with `once` from reaching a server.
pub fn run(context: &CliContext, server: Option<&str>, once: bool) -> Result<ExitCode> {
    let mut signals = BlockingSignals::listen()?;
    let mut urls = RegisteredServer::known();
    if server.is_some() || urls.is_empty() {
        // Without a log-in, this error says what to do.
        urls = vec![target::server(server)?.url];
    }
    let Common { data, config, .. } = context.common.clone();
    let options = RunOptions { data, config, once };
    let mut all = Vec::new();
    for url in &urls {
        let server = RegisteredServer::load(url)?;
        all.push(DeviceSchedules::new(
            server.connection()?,
            server.folders()?,
            options.clone(),
            Clock::system(),
        ));
    }
    if !once {
        let line = format!("Ready: runs the schedules of {}", urls.join(", "));
        context.print(&line, &json!({ "ready": true, "servers": urls }));
        sd_notify::ready("runs the schedules of this device");
    }
    loop {
        let pause = all.iter_mut().map(DeviceSchedules::poll).min().unwrap_or(PAUSE_MAX);
        let is_done = once && all.iter().all(DeviceSchedules::is_idle);
        if is_done || signals.wait(pause) == Wake::Stop {
            break;
        }
    }
    sd_notify::notify("STOPPING=1");
    let mut outcome = Ok(());
    for schedules in all {
        let ended = schedules.end();
        outcome = outcome.and(ended);
    }
    // A process that keeps running has logged its errors.
    if once { outcome.map(|()| ExitCode::SUCCESS) } else { Ok(ExitCode::SUCCESS) }
}
