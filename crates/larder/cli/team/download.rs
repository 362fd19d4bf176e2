//! Receives a file of a project, without a mount: for `larder copy`, and for `larder download`, the word of
//! earlier versions.

use super::access::{ProjectAccess, with_progress};
use super::team_server::ServerOption;
use crate::cli::context::CliContext;
use crate::cli::project_path::ProjectPath;
use clap::Args;
use larder_core::Result;
use larder_remote::transfer::{DownloadOptions, DownloadedFile, RemoteFile, download};
use larder_team::Scopes;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Receive a file of a project, without a mount
///
/// After an interruption, the same command receives only what is missing. The file appears once all of it is
/// there. It replaces an earlier copy, of which it takes over what is the same.
#[derive(Args, Debug)]
pub struct DownloadArgs {
    #[command(flatten)]
    server: ServerOption,
    /// Name or id of the project, and the path of the file in it, such as photos/2026/beach.jpg
    #[arg(value_name = "PROJECT/PATH")]
    from: String,
    /// File to write, or folder for it [default: the current directory]
    #[arg(value_name = "DEST")]
    to: Option<PathBuf>,
    /// Priority from 1 to 10, the most urgent: it gets more connections
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=10))]
    priority: u8,
    /// Wait for the server as long as it takes
    #[arg(long)]
    wait: bool,
}

impl DownloadArgs {
    /// Receives the file, and prints where it is.
    ///
    /// # Errors
    /// `Invalid` for a bad source; errors from [`ProjectAccess::find`] and [`receive`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let from = ProjectPath::parse(&self.from)?;
        let server = self.server.find_for(context, &from)?;
        let access = ProjectAccess::find(&server, &from.project, Scopes::Read)?;
        let to = self.to.as_deref().unwrap_or(Path::new("."));
        let options = DownloadOptions {
            to,
            connections: connections(self.priority),
            waits: self.wait,
            has_peers: context.has_peers(),
        };
        let from = RemoteFile { project: &from.project, path: &from.path };
        receive(context, &access, &from, options)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Receives a file, and prints where it is.
///
/// # Errors
/// Errors from [`download`].
pub(super) fn receive(
    context: &CliContext,
    access: &ProjectAccess<'_>,
    from: &RemoteFile<'_>,
    options: DownloadOptions<'_>,
) -> Result<()> {
    let connect = || access.connection();
    let downloaded = with_progress(|parts| download(&connect, from, options, parts));
    let DownloadedFile { path, size_bytes, received_bytes } = downloaded?;
    let path = path.display().to_string();
    let answer = json!({
        "project": from.project,
        "path": from.path,
        "file": path,
        "size_bytes": size_bytes,
        "received_bytes": received_bytes,
    });
    context.print(&format!("Downloaded {}/{} to {path}", from.project, from.path), &answer);
    Ok(())
}

/// Returns how many connections a download gets: one to four.
pub(super) fn connections(priority: u8) -> usize {
    (usize::from(priority) * 4).div_ceil(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_downloads_get_more_connections() {
        assert_eq!([1, 2, 3, 5, 7, 8, 10].map(connections), [1, 1, 2, 2, 3, 4, 4]);
    }
}
