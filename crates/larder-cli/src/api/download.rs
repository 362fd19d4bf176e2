//! Downloads a file of a project for `larder copy`.

use super::access::{ProjectAccess, with_progress};
use crate::cli::context::CliContext;
use larder_core::Result;
use larder_remote::transfer::{DownloadOptions, DownloadedFile, RemoteFile, download};
use serde_json::json;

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
