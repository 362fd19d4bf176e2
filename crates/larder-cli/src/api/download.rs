//! Downloads a file of a project for `larder copy`.

use super::access::{ProjectAccess, with_progress};
use crate::context::CliContext;
use larder_client::transfer::{DownloadOptions, DownloadedFile, RemoteFile, download};
use larder_core::Result;
use serde_json::json;

/// Downloads a file and prints its destination.
///
/// # Errors
/// Errors from [`download`].
pub(super) fn download_file(
    context: &CliContext,
    access: &ProjectAccess<'_>,
    from: &RemoteFile<'_>,
    options: DownloadOptions<'_>,
) -> Result<()> {
    let connect = || access.connection();
    let downloaded = with_progress(|deps| download(&connect, from, options, deps));
    let DownloadedFile { path, size_bytes, received_bytes } = downloaded?;
    let path = path.display().to_string();
    let response = json!({
        "project": from.project,
        "path": from.path,
        "file": path,
        "size_bytes": size_bytes,
        "received_bytes": received_bytes,
    });
    context.print(&format!("Downloaded {}/{} to {path}", from.project, from.path), &response);
    Ok(())
}

/// Returns the number of connections for a download with this priority, from one to four.
pub(super) fn connection_count(priority: u8) -> usize {
    (usize::from(priority) * 4).div_ceil(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn higher_priority_gets_more_connections() {
        assert_eq!([1, 2, 3, 5, 7, 8, 10].map(connection_count), [1, 1, 2, 2, 3, 4, 4]);
    }
}
