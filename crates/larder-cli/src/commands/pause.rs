//! `larder pause`, `larder resume` and `larder admin cancel`, handled by `control::fetches`.
//! Without a path, the request goes to every mount's process.

use super::fetch::send_to_mount;
use super::mount::shared_change::SharedChange;
use crate::context::CliContext;
use crate::output::count;
use crate::target::{for_each_drive, remote, remotes, remotes_in};
use clap::Args;
use larder_core::{Error, Result};
use larder_daemon::control::client::decode;
use larder_daemon::control::fetches::TransferCommandResponse;
use larder_daemon::control::protocol::ControlRequest;
use larder_drive::fetch::FetchCommand;
use larder_policy::TransferScope;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

/// The fetches and pushes that a command applies to.
#[derive(Args, Debug)]
#[group(multiple = false)]
pub struct TransferSelection {
    /// File or folder in a mounted project
    path: Option<PathBuf>,
    /// Apply to all fetches and pushes in your mounts (the default, except for cancel)
    #[arg(long)]
    all: bool,
    /// Apply to all fetches (downloads) in your mounts
    #[arg(long)]
    down: bool,
    /// Apply to all pushes (uploads) in your mounts
    #[arg(long)]
    up: bool,
}

impl TransferSelection {
    /// Applies `command` to the selected transfers, and prints the number of affected files in each
    /// mount.
    ///
    /// # Errors
    /// `Invalid` if the path is not in a remote mount, or when trying to cancel pushes; errors from
    /// [`send_to_mount`].
    pub fn run(self, context: &CliContext, command: FetchCommand) -> Result<ExitCode> {
        let projects = match &self.path {
            Some(path) => remotes_in(path)?,
            None => Vec::new(),
        };
        // A path with no project mounts inside it names a file or folder in a single project.
        if let Some(path) = &self.path
            && projects.is_empty()
        {
            let (data, target) = remote(path)?;
            let request = ControlRequest::Transfer {
                command,
                scope: TransferScope::Only(target.bytes()),
            };
            let response = send_to_mount(context, data, &request)?;
            let TransferCommandResponse { files, .. } = decode(&response)?;
            context.print(
                &format!("{} {}", past_tense(command), count(files, "file")),
                &response,
            );
            return Ok(ExitCode::SUCCESS);
        }

        if self.up && command == FetchCommand::Cancel {
            let error = Error::invalid("unsent changes cannot be canceled");
            return Err(error.with_hint("to hold them back, run `larder pause --up`"));
        }
        let scope = match (self.down, self.up) {
            (true, _) => TransferScope::Down,
            (_, true) => TransferScope::Up,
            _ if command == FetchCommand::Cancel && !self.all && self.path.is_none() => {
                return Err(Error::invalid("nothing selected to cancel")
                    .with_hint("give a path, or pass --all"));
            }
            _ => TransferScope::All,
        };

        let covers_all_projects = !projects.is_empty() || context.options.data.is_none();
        let mounts = if !projects.is_empty() {
            projects
        } else if let Some(data) = &context.options.data {
            // Messages show the data directory in place of a mount point.
            vec![(data.clone(), data.clone())]
        } else {
            remotes()?
        };
        // Save a change for all projects, so that projects that are mounted later inherit it.
        let shared = if covers_all_projects && command != FetchCommand::Cancel {
            let sources: Vec<PathBuf> = mounts.iter().map(|(data, _)| data.clone()).collect();
            SharedChange::save(&sources, |settings| {
                settings.set_paused(&scope, command == FetchCommand::Pause);
                Ok(())
            })?
        } else {
            SharedChange::default()
        };

        for_each_drive(mounts, |(data, location)| {
            let request = ControlRequest::Transfer {
                command,
                scope: scope.clone(),
            };
            let response = send_to_mount(context, data.clone(), &request)?;
            let response: TransferCommandResponse = decode(&response)?;
            shared.record_delivery(&data)?;

            let verb = past_tense(command);
            let location = location.display();
            let files = count(response.files, "file");
            let response = json!(TransferCommandResponse {
                data: Some(data.display().to_string()),
                ..response
            });
            let line = match &scope {
                TransferScope::Up => format!("{verb} all pushes in {location}"),
                TransferScope::All if command != FetchCommand::Cancel => {
                    format!("{verb} all fetches and pushes in {location}: {files}")
                }
                _ => format!("{verb} all fetches in {location}: {files}"),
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
