//! Uploads files to a project for `larder copy`, and lists and cancels unfinished uploads.

use super::access::with_progress;
use super::team_server::TeamServer;
use crate::cli::context::CliContext;
use crate::cli::output::{Table, size};
use crate::time::local;
use clap::Args;
use larder_core::Result;
use larder_core::percent::encoded;
use larder_messages::{OpenUpload, PublishedFile};
use larder_remote::ApiClient;
use larder_remote::transfer::{RemoteFolder, upload};
use serde_json::{Value, json};
use std::path::Path;
use std::process::ExitCode;

/// Options about uploads that have not ended. They take the place of all paths.
#[derive(Args, Debug)]
pub(super) struct UnfinishedUploads {
    /// List your unfinished uploads, also those of other programs
    #[arg(long)]
    list: bool,
    /// End an unfinished upload, and forget what has arrived of it
    #[arg(long, value_name = "ID", conflicts_with = "list")]
    cancel: Option<String>,
}

/// Sends a file, and prints where it is.
///
/// # Errors
/// Errors from [`upload`].
pub(super) fn send(
    context: &CliContext,
    connection: &ApiClient,
    file: &Path,
    to: &RemoteFolder<'_>,
) -> Result<()> {
    let uploaded = with_progress(|parts| upload(connection, file, to, parts));
    let PublishedFile { path, version, .. } = uploaded?;
    let file = file.display().to_string();
    let line = format!("Uploaded {file} to {}/{path}", to.project);
    let answer = json!({ "file": file, "project": to.project, "path": path, "version": version });
    context.print(&line, &answer);
    Ok(())
}

impl UnfinishedUploads {
    /// Returns true if one of the options was given.
    pub(super) fn are_meant(&self) -> bool {
        self.list || self.cancel.is_some()
    }

    /// Lists them, or ends one.
    pub(super) fn run(&self, context: &CliContext, server: &TeamServer) -> Result<ExitCode> {
        if let Some(id) = &self.cancel {
            server.ask("DELETE", &format!("/api/uploads/{}", encoded(id)), None)?;
            context.print(&format!("Cancelled {id}"), &json!({ "cancelled": id }));
        } else {
            context.show_entries(&Value::Array(server.list("/api/uploads")?), listed)?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn listed(uploads: &[OpenUpload]) -> String {
    if uploads.is_empty() {
        return "No unfinished uploads\n".to_owned();
    }
    let mut table = Table::new(["Id", "Project", "Path", "Received", "Size", "Ends"]);
    for OpenUpload { upload_id, project, path, total_size, received_size, expires_at, .. } in uploads {
        let project = project.clone().unwrap_or_else(|| "-".to_owned());
        let [received, total] = [*received_size, *total_size].map(size);
        table.add([upload_id.clone(), project, path.clone(), received, total, local(expires_at)]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_uploads_are_listed_with_what_has_arrived() {
        let upload = OpenUpload {
            upload_id: "7f".into(),
            project: Some("home".into()),
            path: "film".into(),
            total_size: 4 << 20,
            received_size: 1 << 20,
            expires_at: "then".into(),
            ..OpenUpload::default()
        };
        assert_eq!(
            listed(&[upload]),
            "Id  Project  Path  Received  Size     Ends\n\
             7f  home     film  1.0 MiB   4.0 MiB  then\n"
        );
        assert_eq!(listed(&[]), "No unfinished uploads\n");
    }
}
