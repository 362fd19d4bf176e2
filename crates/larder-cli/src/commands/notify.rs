//! `larder admin notify`: makes the running server send a test message.

use super::status::send_to_server;
use crate::context::CliContext;
use clap::Args;
use larder_core::Result;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::status::NotifyStatus;
use std::process::ExitCode;

/// Send a test message to the server's `notify` URL or command
#[derive(Args, Debug)]
pub struct NotifyArgs {}

impl NotifyArgs {
    /// Sends the message from the server's process, whose user and sandbox decide whether a command
    /// works.
    ///
    /// # Errors
    /// `Invalid` if the server has no `notify` setting; `Unavailable` if no server is running, or
    /// if the message was not delivered.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let response = send_to_server(&context.store()?, &ControlRequest::TestNotification)?;
        context.show(&response, |status: NotifyStatus| {
            format!("Sent a test message to {}\n", status.target)
        })?;
        Ok(ExitCode::SUCCESS)
    }
}
