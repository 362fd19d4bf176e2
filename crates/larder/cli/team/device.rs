//! `larder device`: lists the devices of a server, or revokes one.

use super::team_server::ServerOption;
use super::token::{all_tokens, remove};
use crate::cli::context::CliContext;
use crate::cli::output::Table;
use crate::time::local;
use clap::{Args, Subcommand};
use larder_core::Result;
use larder_messages::TokenEntry;
use larder_team::TokenKind;
use std::process::ExitCode;

/// Manage devices, which are added by `larder login`
#[derive(Args, Debug)]
pub struct DeviceArgs {
    #[command(flatten)]
    server: ServerOption,
    #[command(subcommand)]
    command: DeviceCommand,
}

/// Subcommands of `larder device`.
#[derive(Subcommand, Debug)]
enum DeviceCommand {
    /// List devices
    List,
    /// Remove a device, which can then no longer log in
    Remove {
        /// Id of the device, as shown by `larder device list`
        id: String,
    },
}

impl DeviceArgs {
    /// Lists the devices, or removes one.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let server = self.server.find(context)?;
        match self.command {
            DeviceCommand::List => {
                let devices = all_tokens(&server, None, Some(TokenKind::Device))?;
                context.show_entries(&serde_json::json!(devices), listed)?;
            }
            DeviceCommand::Remove { id } => remove(context, &server, &id)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn listed(devices: &[TokenEntry]) -> String {
    if devices.is_empty() {
        return "No devices: `larder login` on another machine adds one\n".to_owned();
    }
    let mut table = Table::new(["Id", "Name", "User", "Added"]);
    for TokenEntry { id, name, user, made, .. } in devices {
        table.add([id.clone(), name.clone(), user.clone(), local(made)]);
    }
    table.to_string()
}
