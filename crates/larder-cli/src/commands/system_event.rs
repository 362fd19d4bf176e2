//! `larder admin system-event`: passes an event of this machine on to all of the user's devices.

use crate::context::CliContext;
use crate::output::count;
use crate::target::for_each_drive;
use clap::Args;
use larder_core::{Result, existing};
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_device::device::SystemEvent;
use serde_json::json;
use std::process::ExitCode;

/// Tell mounts that the network has changed, or that this machine is going to sleep
#[derive(Args, Debug)]
pub struct SystemEventArgs {
    /// What has happened
    event: SystemEvent,
}

impl SystemEventArgs {
    /// Sends the event to each running device, and prints their number.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let request = ControlRequest::SystemEvent { event: self.event };
        let sources = existing(context.remote_sources())?.unwrap_or_default();

        let mut drives = 0_u64;
        for_each_drive(sources, |data| {
            let response = client::send_to_running(&context.store_in(Some(data))?, &request)?;
            if response.is_some() {
                drives += 1;
            }
            Ok(())
        })?;

        context.print(
            &format!("Told {}", count(drives, "drive")),
            &json!({ "drives": drives }),
        );
        Ok(ExitCode::SUCCESS)
    }
}
