//! `larder admin schedule serve`: runs this device's schedules as they become due.

use crate::context::CliContext;
use crate::target;
use larder_client::scheduled::{DeviceSchedules, RunOptions};
use larder_core::Result;
use larder_daemon::config::options::GlobalOptions;
use larder_daemon::sd_notify;
use larder_daemon::signals::{BlockingSignals, WakeReason};
use larder_device::credentials::RegisteredServer;
use larder_drive::Clock;
use serde_json::json;
use std::process::ExitCode;
use std::time::Duration;

/// Fallback interval between checks of the schedules.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Runs the schedules of `server`, or of every server this machine is logged in to, until a signal
/// arrives. With `once`, runs only the schedules that are due.
///
/// # Errors
/// Errors from [`target::server`] and from reading the saved logins. With `once`, also errors from
/// contacting a server.
pub fn run(context: &CliContext, server: Option<&str>, once: bool) -> Result<ExitCode> {
    let mut signals = BlockingSignals::listen()?;
    let mut urls = RegisteredServer::registered_urls();
    if server.is_some() || urls.is_empty() {
        // If there is no login, this fails with a helpful error.
        urls = vec![target::server(server)?.url];
    }

    let GlobalOptions { data, config, .. } = context.options.clone();
    let options = RunOptions { data, config, once };
    let mut per_server = Vec::new();
    for url in &urls {
        let server = RegisteredServer::load(url)?;
        per_server.push(DeviceSchedules::new(
            server.connection()?,
            server.folders()?,
            options.clone(),
            Clock::system(),
        ));
    }

    if !once {
        let line = format!("Ready: running schedules for {}", urls.join(", "));
        context.print(&line, &json!({ "ready": true, "servers": urls }));
        sd_notify::ready("running this device's schedules");
    }

    loop {
        let mut pauses = Vec::new();
        for schedules in &mut per_server {
            pauses.push(schedules.poll());
        }
        if once && per_server.iter().all(DeviceSchedules::is_idle) {
            break;
        }

        let pause = pauses.into_iter().min().unwrap_or(MAX_POLL_INTERVAL);
        if signals.wait(pause) == WakeReason::Stop {
            break;
        }
    }

    sd_notify::notify("STOPPING=1");
    // Stop the schedules of every server, and keep the first error.
    let mut outcome = Ok(());
    for schedules in per_server {
        let result = schedules.stop();
        outcome = outcome.and(result);
    }
    // In long-running mode, the errors have already been logged.
    if once {
        outcome?;
    }
    Ok(ExitCode::SUCCESS)
}
