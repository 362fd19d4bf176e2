//! `larder pause`, `larder resume` and `larder admin cancel`, handled by `control::transfers`.
//! Without a path, the request goes to every device.

use super::transfers::Selection;
use crate::context::CliContext;
use crate::named_path::pasteable;
use crate::output::count;
use crate::progress::send_request;
use crate::target::for_each_drive;
use clap::Args;
use larder_core::{Error, Result};
use larder_daemon::control::client::decode;
use larder_daemon::control::protocol::{ControlRequest, TransferPath};
use larder_daemon::control::transfers::TransferCommandResponse;
use larder_drive::fetch::FetchCommand;
use larder_rest_proto::TransferList;
use std::path::PathBuf;
use std::process::ExitCode;

/// The transfers that a command applies to.
#[derive(Args, Debug)]
#[group(multiple = false)]
pub struct TransferSelection {
    /// File or folder, in a mount or anywhere else
    path: Option<PathBuf>,
    /// Apply to everything on this device (the default, except for cancel)
    #[arg(long)]
    all: bool,
}

impl TransferSelection {
    /// Applies `command` to the selected transfers, and prints the outcome for each device.
    ///
    /// # Errors
    /// Errors from [`Selection::new`], and from the request.
    pub fn run(self, context: &CliContext, command: FetchCommand) -> Result<ExitCode> {
        if command == FetchCommand::Cancel && !self.all && self.path.is_none() {
            return Err(Error::invalid("nothing selected to cancel")
                .with_hint("give a path, or pass --all"));
        }

        let mut selection = Selection::new(context, self.path.as_deref())?;
        // The folder may have been paused before the mount appeared.
        if command != FetchCommand::Resume {
            selection.check_contains_no_mount()?;
        }
        narrow(&mut selection, command)?;
        let Selection { devices, path } = selection;

        for_each_drive(devices, |(store, location)| {
            let request = ControlRequest::Transfer {
                command,
                path: path.clone(),
            };
            let response = send_request(&store, request)?;
            let TransferCommandResponse { files, .. } = decode(&response)?;

            let verb = past_tense(command);
            let location = match &self.path {
                Some(path) => pasteable(path),
                None => location.display().to_string(),
            };
            let line = match (command, &path, files) {
                (FetchCommand::Cancel, ..) | (_, Some(_), 1..) => {
                    format!("{verb} {}", count(files, "file"))
                }
                (FetchCommand::Pause, Some(_), _) => {
                    format!("{verb} {location}: later transfers there will wait")
                }
                (FetchCommand::Pause, None, _) => {
                    format!("{verb} {location}: cached files still work")
                }
                (FetchCommand::Resume, ..) => format!("{verb} {location}"),
            };
            context.print(&line, &response);
            Ok(())
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Keeps only the devices that know a local path, if the path is to be canceled or does not exist.
/// A mistyped path must not appear to be paused.
fn narrow(selection: &mut Selection, command: FetchCommand) -> Result<()> {
    let Some(TransferPath::Local(path)) = &selection.path else {
        return Ok(());
    };
    if command != FetchCommand::Cancel && path.exists() {
        return Ok(());
    }

    let request = ControlRequest::Transfers {
        path: selection.path.clone(),
    };
    for (store, location) in std::mem::take(&mut selection.devices) {
        let list: TransferList = decode(&send_request(&store, request.clone())?)?;
        if !list.transfers.is_empty() || !list.paused.is_empty() {
            selection.devices.push((store, location));
        }
    }

    if selection.devices.is_empty() {
        let message = format!("nothing is being transferred at {}", path.display());
        return Err(Error::not_found(message).with_hint("see `larder transfers`"));
    }
    Ok(())
}

fn past_tense(command: FetchCommand) -> &'static str {
    match command {
        FetchCommand::Pause => "Paused",
        FetchCommand::Resume => "Resumed",
        FetchCommand::Cancel => "Canceled",
    }
}
