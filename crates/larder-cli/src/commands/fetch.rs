//! `larder fetch`: requests files from the server, and returns before they arrive. `control::fetches` answers
//! it.

use crate::cli::context::CliContext;
use crate::cli::output::{count, size};
use crate::cli::target::remote;
use crate::control::client;
use crate::control::protocol::ControlRequest;
use clap::Args;
use larder_core::{Error, Result};
use larder_drive::fetch::FetchSummary;
use larder_policy::Rate;
use serde_json::Value;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Fetch a file or folder from the server in advance
#[derive(Args, Debug)]
pub struct FetchArgs {
    /// File or folder in a mount of a server's project; the command returns once it is queued
    path: PathBuf,
    /// Priority from 1 to 10, the most urgent
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=10))]
    priority: u8,
    /// Give up on a file after this time without progress, such as 30m, 2h or 7d; 0 means never
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    ttl: Option<Duration>,
    /// Maximum rate for each file, such as 2MiB/s; reads by programs are not limited by it
    #[arg(long, value_name = "RATE")]
    limit: Option<Rate>,
}

impl FetchArgs {
    /// Requests the fetch, and prints how much it is.
    ///
    /// # Errors
    /// `Invalid` for a path outside of all mounts of servers' projects; errors from [`ask_mount`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (data, target) = remote(&self.path)?;
        let request = ControlRequest::Fetch {
            path: target.bytes(),
            priority: self.priority,
            ttl_ms: self
                .ttl
                .filter(|ttl| !ttl.is_zero())
                .map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
            limit_bytes_per_s: self.limit.map(Rate::bytes_per_s),
        };
        let answer = ask_mount(context, data, &request)?;
        context.print(&summary(&client::decoded(&answer)?), &answer);
        Ok(ExitCode::SUCCESS)
    }
}

/// Sends `request` to the process that serves the mount of `data`.
///
/// # Errors
/// `Unavailable` if there is none; errors of the request.
pub fn ask_mount(context: &CliContext, data: PathBuf, request: &ControlRequest) -> Result<Value> {
    let none = || {
        Error::unavailable(format!("{} is not mounted", data.display()))
            .advise("mount it with `larder mount`")
    };
    client::ask_running(&context.store_in(Some(data.clone()))?, request)?.ok_or_else(none)
}

fn parse_ttl(text: &str) -> Result<Duration> {
    if text == "0" { Ok(Duration::ZERO) } else { larder_policy::parse_duration(text) }
}

fn summary(answer: &FetchSummary) -> String {
    let here = format!("{}, {}", count(answer.here_files, "file"), size(answer.here_bytes));
    let missing = size(answer.missing_bytes);
    match (answer.files, answer.here_bytes) {
        (0, _) => format!("Nothing to fetch ({here} here)"),
        (files, 0) => format!("Fetching {}, {missing}", count(files, "file")),
        (files, _) => format!("Fetching {}, {missing} ({here} here already)", count(files, "file")),
    }
}
