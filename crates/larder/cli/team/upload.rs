//! Sends files to a project of a server, without a mount, and lists and ends unfinished uploads: for
//! `larder copy`, and for `larder upload`, the word of earlier versions.

use super::access::{ProjectAccess, with_progress};
use super::team_server::{ServerOption, TeamServer};
use crate::cli::context::CliContext;
use crate::cli::output::{Table, size};
use crate::cli::project_path::ProjectPath;
use crate::time::local;
use clap::Args;
use larder_core::Result;
use larder_core::percent::encoded;
use larder_messages::{OpenUpload, PublishedFile};
use larder_remote::ApiClient;
use larder_remote::transfer::{RemoteFolder, upload};
use larder_team::Scopes;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Send files to a project, without a mount
///
/// After an interruption, the same command sends only what is missing.
#[derive(Args, Debug)]
pub struct UploadArgs {
    #[command(flatten)]
    server: ServerOption,
    /// Files to send
    #[arg(value_name = "FILE", required = true, conflicts_with_all = ["list", "cancel"])]
    files: Vec<PathBuf>,
    /// Name or id of the project, and a folder in it, such as photos/2026
    // Both are required, unless an option below takes their place.
    #[arg(value_name = "PROJECT[/FOLDER]", required = true, conflicts_with_all = ["list", "cancel"])]
    to: Option<String>,
    #[command(flatten)]
    unfinished: UnfinishedUploads,
}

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

impl UploadArgs {
    /// Sends the files one after the other, and prints where each is. Or lists the unfinished uploads, or
    /// ends one.
    ///
    /// # Errors
    /// `Invalid` for a bad destination; `Unavailable` if no server runs for the drive on this machine; errors
    /// from [`send`], and of the calls.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if self.unfinished.are_meant() {
            return self.unfinished.run(context, &self.server.find(context)?);
        }
        let to = ProjectPath::parse(self.to.as_deref().unwrap_or_default())?;
        let server = self.server.find_for(context, &to)?;
        // Has to last until the end.
        let access = ProjectAccess::find(&server, &to.project, Scopes::Write)?;
        let connection = access.connection()?;
        let to = RemoteFolder { project: &to.project, folder: &to.path };
        self.files.iter().try_for_each(|file| send(context, &connection, file, &to))?;
        Ok(ExitCode::SUCCESS)
    }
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
            server.ask("DELETE", &format!("/api/sync/upload/{}", encoded(id)), None)?;
            context.print(&format!("Cancelled {id}"), &json!({ "cancelled": id }));
        } else {
            context.show_entries(&Value::Array(server.list("/api/sync/upload")?), listed)?;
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
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        upload: UploadArgs,
    }

    #[test]
    fn files_need_a_destination_and_lists_need_neither() {
        let parse = |line: &str| Line::try_parse_from(line.split(' ')).map(|line| line.upload);
        let sent = parse("upload a b home").expect("two files and a destination");
        assert_eq!((sent.files.len(), sent.to.as_deref()), (2, Some("home")));
        assert!(parse("upload --list").expect("nothing else is needed").unfinished.list);
        let cancelled = parse("upload --cancel 7").expect("the id is valid").unfinished.cancel;
        assert_eq!(cancelled.as_deref(), Some("7"));
        for wrong in ["upload", "upload a", "upload a home --list", "upload --list --cancel 7"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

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
