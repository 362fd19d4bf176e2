//! `larder fetch`: queues files for download and returns without waiting. Handled by
//! `control::fetches`.

use crate::context::CliContext;
use crate::output::{count, size};
use crate::target::{follow_symlinks, for_each_drive, remote, split_by_project};
use clap::Args;
use larder_core::{Error, Result};
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_drive::fetch::FetchSummary;
use larder_policy::Rate;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Download a file or folder to this device in the background
#[derive(Args, Debug)]
pub struct FetchArgs {
    /// File or folder in a mount. The command returns as soon as the fetch is queued
    path: PathBuf,
    /// Priority, from 1 (lowest) to 10 (highest)
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=10))]
    priority: u8,
    /// Give up on a file after this long without progress, such as 30m, 2h or 7d; 0 means never
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    ttl: Option<Duration>,
    /// Rate limit for each file, such as 2MiB/s. Reads by applications are not limited
    #[arg(long, value_name = "RATE")]
    limit: Option<Rate>,
}

impl FetchArgs {
    /// Queues the fetch and prints its size.
    ///
    /// # Errors
    /// `Invalid` if the path is not in a remote mount; errors from [`send_to_mount`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let mut total: Option<FetchSummary> = None;
        let folders = split_by_project(&follow_symlinks(&self.path)?)?;
        let outcome = for_each_drive(folders, |folder| {
            let queued = self.queue(context, &folder)?;
            let total = total.get_or_insert_default();
            total.files += queued.files;
            total.missing_bytes += queued.missing_bytes;
            total.local_files += queued.local_files;
            total.local_bytes += queued.local_bytes;
            Ok(())
        });

        if let Some(total) = total {
            context.print(&summary(&total), &json!(total));
        }
        outcome.map(|()| ExitCode::SUCCESS)
    }

    /// Queues a file or folder within one project.
    fn queue(&self, context: &CliContext, path: &Path) -> Result<FetchSummary> {
        let (data, target) = remote(path)?;
        let request = ControlRequest::Fetch {
            path: target.bytes(),
            priority: self.priority,
            ttl_ms: self
                .ttl
                .filter(|ttl| !ttl.is_zero())
                .map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
            limit_bytes_per_s: self.limit.map(Rate::bytes_per_s),
        };
        client::decode(&send_to_mount(context, data, &request)?)
    }
}

/// Sends `request` to the process that serves the mount of `data`.
///
/// # Errors
/// `Unavailable` if no such process is running; errors from the request.
fn send_to_mount(context: &CliContext, data: PathBuf, request: &ControlRequest) -> Result<Value> {
    let not_mounted = || {
        Error::unavailable(format!("{} is not mounted", data.display()))
            .with_hint("mount it with `larder mount`")
    };
    client::send_to_running(&context.store_in(Some(data.clone()))?, request)?
        .ok_or_else(not_mounted)
}

fn parse_ttl(text: &str) -> Result<Duration> {
    if text == "0" {
        Ok(Duration::ZERO)
    } else {
        larder_policy::parse_duration(text)
    }
}

fn summary(response: &FetchSummary) -> String {
    let local = format!(
        "{}, {}",
        count(response.local_files, "file"),
        size(response.local_bytes)
    );
    let missing = size(response.missing_bytes);
    match (response.files, response.local_bytes) {
        (0, _) => format!("Nothing to fetch ({local} already on this device)"),
        (files, 0) => format!("Fetching {}, {missing}", count(files, "file")),
        (files, _) => {
            format!(
                "Fetching {}, {missing} ({local} already on this device)",
                count(files, "file")
            )
        }
    }
}
