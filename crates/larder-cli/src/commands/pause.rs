//! `larder pause`, `larder resume` and `larder admin cancel`, handled by `control::fetches`.
//! Without a path, the request goes to every device.

use super::fetch::send_to_mount;
use crate::context::CliContext;
use crate::output::count;
use crate::target::{device_at, drive_at, for_each_drive, remote, remotes};
use clap::Args;
use larder_core::{Error, Result};
use larder_daemon::control::client::decode;
use larder_daemon::control::fetches::TransferCommandResponse;
use larder_daemon::control::protocol::ControlRequest;
use larder_drive::fetch::FetchCommand;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

/// The transfers that a command applies to.
#[derive(Args, Debug)]
#[group(multiple = false)]
pub struct TransferSelection {
    /// File or folder in a mounted project
    path: Option<PathBuf>,
    /// Apply to everything on this device (the default, except for cancel)
    #[arg(long)]
    all: bool,
}

impl TransferSelection {
    /// Applies `command` to the selected transfers, and prints the number of affected files in each
    /// mount.
    ///
    /// # Errors
    /// `Invalid` if the path is not in a remote mount; errors from [`send_to_mount`].
    pub fn run(self, context: &CliContext, command: FetchCommand) -> Result<ExitCode> {
        if let Some(path) = &self.path
            && drive_at(path)?.is_none()
        {
            let (data, target) = remote(path)?;
            let request = ControlRequest::Transfer {
                command,
                path: Some(target.bytes()),
            };
            let response = send_to_mount(context, data, &request)?;
            let TransferCommandResponse { files, .. } = decode(&response)?;
            context.print(
                &format!("{} {}", past_tense(command), count(files, "file")),
                &response,
            );
            return Ok(ExitCode::SUCCESS);
        }

        if command == FetchCommand::Cancel && !self.all && self.path.is_none() {
            return Err(Error::invalid("nothing selected to cancel")
                .with_hint("give a path, or pass --all"));
        }

        let mounts = if let Some(path) = &self.path {
            vec![(device_at(path)?, path.clone())]
        } else if let Some(data) = &context.options.data {
            // Messages show the data directory in place of a mount point.
            vec![(data.clone(), data.clone())]
        } else {
            remotes()?
        };
        for_each_drive(mounts, |(data, location)| {
            let request = ControlRequest::Transfer {
                command,
                path: None,
            };
            let response = send_to_mount(context, data.clone(), &request)?;
            let response: TransferCommandResponse = decode(&response)?;

            let verb = past_tense(command);
            let location = location.display();
            let files = count(response.files, "file");
            let response = json!(TransferCommandResponse {
                data: Some(data.display().to_string()),
                ..response
            });
            let line = match command {
                FetchCommand::Pause => format!("{verb} {location}: cached files still work"),
                FetchCommand::Resume => format!("{verb} {location}"),
                FetchCommand::Cancel => format!("{verb} all fetches in {location}: {files}"),
            };
            context.print(&line, &response);
            Ok(())
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

fn past_tense(command: FetchCommand) -> &'static str {
    match command {
        FetchCommand::Pause => "Paused",
        FetchCommand::Resume => "Resumed",
        FetchCommand::Cancel => "Canceled",
    }
}
