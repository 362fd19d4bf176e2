//! `larder free`: evicts local content that the server also has. Handled by `control::residency`.

use crate::context::CliContext;
use crate::output::{count, size};
use clap::Args;
use larder_core::Result;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::residency::FreeResponse;
use larder_sync::evictor::FreeReport;
use std::path::PathBuf;
use std::process::ExitCode;

/// Free disk space by removing the local copy of a file or folder
#[derive(Args, Debug)]
pub struct FreeArgs {
    /// File or folder. It stays on the server, and is fetched again when you open it
    path: PathBuf,
}

impl FreeArgs {
    /// Removes the local copy and prints how much space was freed.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (store, path) = context.resolve(&self.path)?;
        context.request_and_show(
            &store,
            ControlRequest::Free { path },
            |response: FreeResponse| format_freed(&response.freed),
        )
    }
}

/// Describes how much was freed, and why the rest was kept.
fn format_freed(response: &FreeReport) -> String {
    let kept = [
        (response.pinned_files, "pinned (see `larder rules`)"),
        (response.unsent_files, "not sent to the server yet"),
        (response.open_files, "open for writing"),
        (
            response.fetching_files,
            "being fetched (cancel with `larder admin cancel`)",
        ),
    ];

    let mut text = format!("Freed {}\n", size(response.freed_bytes));
    for (files, reason) in kept {
        if files > 0 {
            text += &format!("Kept {}: {reason}\n", count(files, "file"));
        }
    }
    if response.kept_bytes > 0 {
        let shared = size(response.kept_bytes);
        text += &format!("Kept {shared} in use by other files or applications\n");
    }
    text
}
