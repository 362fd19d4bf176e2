//! `larder free`: drops the local content of files that the server has, too. `control::residency` answers it.

use crate::cli::context::CliContext;
use crate::cli::output::{count, size};
use crate::control::protocol::ControlRequest;
use crate::control::residency::FreeAnswer;
use clap::Args;
use larder_core::Result;
use larder_sync::evictor::Freed;
use std::path::PathBuf;
use std::process::ExitCode;

/// Free up space: remove the local copy of a file or folder
#[derive(Args, Debug)]
pub struct FreeArgs {
    /// File or folder, which is fetched again when it is opened
    path: PathBuf,
}

impl FreeArgs {
    /// Removes the local copy, and prints how much space is free now.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (store, path) = context.resolve(&self.path)?;
        context.answer(&store, ControlRequest::Free { path }, |answer: FreeAnswer| freed(&answer.freed))
    }
}

/// Says how much was freed, and why the rest stays.
fn freed(answer: &Freed) -> String {
    let files = [
        (answer.pinned_files, "pinned (`larder admin rules` lists the rule)"),
        (answer.unsent_files, "not sent to the server yet"),
        (answer.open_files, "open for writing"),
        (answer.fetching_files, "being fetched (`larder admin cancel` ends that)"),
    ];
    let stays = files.into_iter().filter(|(files, _)| *files > 0);
    let stays = stays.map(|(files, why)| format!("Kept {}: {why}\n", count(files, "file")));
    let shared = (answer.kept_bytes > 0)
        .then(|| format!("Kept {} that other files or programs use\n", size(answer.kept_bytes)));
    let freed = format!("Freed {}\n", size(answer.freed_bytes));
    [freed].into_iter().chain(stays).chain(shared).collect()
}
