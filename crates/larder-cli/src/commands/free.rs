//! `larder free`: evicts local content that the server also has. Handled by `control::residency`.

use crate::context::CliContext;
use crate::output::{count, size};
use crate::{progress, target};
use clap::Args;
use larder_core::Result;
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::residency::FreeResponse;
use larder_sync::evictor::FreeReport;
use std::path::PathBuf;
use std::process::ExitCode;

/// Free disk space by removing the local copy of a file or folder
#[derive(Args, Debug)]
pub struct FreeArgs {
    /// File or folder. It stays on the server, or on the device that publishes it, and is fetched
    /// again when you open it
    path: PathBuf,
}

impl FreeArgs {
    /// Removes the local copy and prints how much space was freed. Exits with status 1 if the server
    /// has not confirmed a project or a file.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let path = target::follow_symlinks(&self.path)?;
        let (store, request) = match target::drive_at(&path)? {
            Some(data) => (context.store_in(Some(data))?, ControlRequest::FreeAll),
            None => {
                let (store, path) = context.resolve(&path)?;
                (store, ControlRequest::Free { path })
            }
        };

        let response = progress::send_request(&store, request)?;
        context.show(&response, |shown: FreeResponse| format_freed(&shown.freed))?;

        let FreeResponse { freed, .. } = client::decode(&response)?;
        let unconfirmed_files = freed.last_copy_files + freed.hostless_files;
        if freed.skipped_projects.is_empty() && unconfirmed_files == 0 {
            Ok(ExitCode::SUCCESS)
        } else {
            Ok(ExitCode::FAILURE)
        }
    }
}

/// Describes how much was freed, and why the rest was kept.
fn format_freed(response: &FreeReport) -> String {
    let kept = [
        (response.pinned_files, "pinned (see `larder rules`)"),
        (response.unsent_files, "not sent to the server yet"),
        (response.open_files, "open in an application"),
        (
            response.last_copy_files,
            "damaged or missing on the server, so this may be the last copy",
        ),
        (
            response.hostless_files,
            "published by a device that is offline, so this may be the last copy",
        ),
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
        text += &format!("Kept {shared} in use by other files, by applications or by the trash\n");
    }
    for project in &response.skipped_projects {
        text += &format!("Skipped {}: {}\n", project.name, project.reason);
    }
    text
}
