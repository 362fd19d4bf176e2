//! `larder block`: chooses which programs may download by reading files.

use crate::context::CliContext;
use crate::target;
use clap::Subcommand;
use larder_core::{Error, Result, existing};
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_device::blocked_programs::BlockedPrograms;
use serde_json::json;
use std::process::ExitCode;

/// Subcommands of `larder block`.
#[derive(Subcommand, Debug)]
pub enum BlockCommand {
    /// Keep a program from downloading files; it can still read cached files
    Add {
        /// Name of the program, as shown by `larder status`
        #[arg(value_parser = parse_name)]
        program: String,
    },
    /// List the blocked programs
    List,
    /// Let a blocked program download files again
    Remove {
        /// Name of the program, as shown by `larder block list`
        #[arg(value_parser = parse_name)]
        program: String,
    },
}

impl BlockCommand {
    /// Prints the list, or changes it for all current and future mounts.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        match self {
            Self::Add { program } => {
                let blocked = BlockedPrograms::update(|blocked| {
                    blocked.block(&program);
                    Ok(())
                })?;
                let line = format!("Blocked {program}, which can now read only cached files");
                apply_and_print(context, &blocked, &line)
            }
            Self::List => {
                let names = BlockedPrograms::load()?.names();
                context.print(&names.join("\n"), &json!({ "blocked": names }));
                Ok(ExitCode::SUCCESS)
            }
            Self::Remove { program } => {
                let blocked = BlockedPrograms::update(|blocked| blocked.unblock(&program))?;
                apply_and_print(context, &blocked, &format!("Unblocked {program}"))
            }
        }
    }
}

/// Makes all running mounts reread the list, and then prints `line`.
fn apply_and_print(
    context: &CliContext,
    blocked: &BlockedPrograms,
    line: &str,
) -> Result<ExitCode> {
    let request = ControlRequest::ReloadBlockedPrograms;
    let mounts = existing(target::devices())?.unwrap_or_default();
    target::for_each_drive(mounts, |(data, dir)| {
        // A dead mount reads the list when it is mounted again.
        let sent = client::send_to_running(&context.store_in(Some(data))?, &request);
        sent.map(drop).map_err(|error| error.context(dir.display()))
    })?;

    context.print(line, &json!({ "blocked": blocked.names() }));
    Ok(ExitCode::SUCCESS)
}

/// Accepts a program's name, or the path of its executable.
fn parse_name(text: &str) -> Result<String> {
    match text.rsplit('/').next() {
        Some(name) if !name.is_empty() => Ok(name.to_owned()),
        _ => Err(Error::invalid(
            "expected the name of a program, such as restic",
        )),
    }
}
