//! `larder pause`, `resume` and `cancel`. `control::fetches` answers them. Without a path, the process of
//! each mount gets a request.

use super::fetch::ask_mount;
use crate::cli::context::CliContext;
use crate::cli::output::count;
use crate::cli::target::{for_each_drive, remote, remotes};
use crate::control::client::decoded;
use crate::control::fetches::OrderAnswer;
use crate::control::protocol::ControlRequest;
use clap::Args;
use larder_core::{Error, Result};
use larder_drive::fetch::FetchOrder;
use larder_policy::TransferScope;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

/// The fetches and pushes that a command applies to.
#[derive(Args, Debug)]
#[group(multiple = false)]
pub struct TransferSelection {
    /// File or folder in a mount of a server's project
    path: Option<PathBuf>,
    /// All fetches and pushes of your mounts [default, except for cancel]
    #[arg(long)]
    all: bool,
    /// All fetches of your mounts
    #[arg(long)]
    down: bool,
    /// All pushes of your mounts
    #[arg(long)]
    up: bool,
}

impl TransferSelection {
    /// Applies `order` to them, and prints how many files it concerns in each mount.
    ///
    /// # Errors
    /// `Invalid` for a path outside of all mounts of servers' projects, and to cancel pushes; errors from
    /// [`ask_mount`].
    pub fn run(self, context: &CliContext, order: FetchOrder) -> Result<ExitCode> {
        if let Some(path) = self.path {
            let (data, target) = remote(&path)?;
            let request = ControlRequest::Order { order, scope: TransferScope::Only(target.bytes()) };
            let answer = ask_mount(context, data, &request)?;
            let OrderAnswer { files, .. } = decoded(&answer)?;
            context.print(&format!("{} {}", done(order), count(files, "file")), &answer);
            return Ok(ExitCode::SUCCESS);
        }
        if self.up && order == FetchOrder::Cancel {
            let error = Error::invalid("changes that are not sent yet cannot be cancelled");
            return Err(error.advise("`larder pause --up` holds them back"));
        }
        let scope = match (self.down, self.up) {
            (true, _) => TransferScope::Down,
            (_, true) => TransferScope::Up,
            _ if order == FetchOrder::Cancel && !self.all => {
                return Err(Error::invalid("what to cancel is missing").advise("name a path, or give --all"));
            }
            _ => TransferScope::All,
        };
        let data = context.common.data.clone();
        let mounts = data.map_or_else(remotes, |data| Ok(vec![(data.clone(), data)]))?;
        for_each_drive(mounts, |(data, shown)| {
            let request = ControlRequest::Order { order, scope: scope.clone() };
            let answer: OrderAnswer = decoded(&ask_mount(context, data.clone(), &request)?)?;
            let done = done(order);
            let shown = shown.display();
            let files = count(answer.files, "file");
            let answer = json!(OrderAnswer { data: Some(data.display().to_string()), ..answer });
            let line = match &scope {
                TransferScope::Up => format!("{done} all pushes of {shown}"),
                TransferScope::All if order != FetchOrder::Cancel => {
                    format!("{done} all fetches and pushes of {shown}: {files}")
                }
                _ => format!("{done} all fetches of {shown}: {files}"),
            };
            context.print(&line, &answer);
            Ok(())
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

fn done(order: FetchOrder) -> &'static str {
    match order {
        FetchOrder::Pause => "Paused",
        FetchOrder::Resume => "Resumed",
        FetchOrder::Cancel => "Cancelled",
    }
}
