//! Lists and cancels the REST API's unfinished uploads, for `larder copy --list` and `--cancel`.

use super::api_server::ApiServer;
use crate::context::CliContext;
use crate::output::{Table, size};
use clap::Args;
use larder_core::Result;
use larder_core::percent::encoded;
use larder_rest_proto::OpenUpload;
use larder_system::time::to_local;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Options for managing unfinished uploads, which are used instead of paths.
#[derive(Args, Debug)]
pub(super) struct UnfinishedUploads {
    /// List your unfinished uploads from the web app and other clients
    #[arg(long)]
    list: bool,
    /// Cancel an unfinished upload and discard its data
    #[arg(long, value_name = "ID", conflicts_with = "list")]
    cancel: Option<String>,
}

impl UnfinishedUploads {
    /// Returns true if `--list` or `--cancel` was given.
    pub(super) fn is_requested(&self) -> bool {
        self.list || self.cancel.is_some()
    }

    /// Lists the unfinished uploads, or cancels one.
    pub(super) fn run(&self, context: &CliContext, server: &ApiServer) -> Result<ExitCode> {
        if let Some(id) = &self.cancel {
            server.request("DELETE", &format!("/api/uploads/{}", encoded(id)), None)?;
            context.print(&format!("Canceled {id}"), &json!({ "cancelled": id }));
        } else {
            context.show_entries(&Value::Array(server.list("/api/uploads")?), format_uploads)?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn format_uploads(uploads: &[OpenUpload]) -> String {
    if uploads.is_empty() {
        return "No unfinished uploads\n".to_owned();
    }

    let mut table = Table::new(["ID", "Project", "Path", "Received", "Size", "Expires"]);
    for upload in uploads {
        table.add([
            upload.upload_id.clone(),
            upload.project.clone().unwrap_or_else(|| "-".to_owned()),
            upload.path.clone(),
            size(upload.received_size),
            size(upload.total_size),
            to_local(&upload.expires_at),
        ]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_uploads_are_listed_with_bytes_received() {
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
            format_uploads(&[upload]),
            "ID  Project  Path  Received  Size     Expires\n\
             7f  home     film  1.0 MiB   4.0 MiB  then\n"
        );
        assert_eq!(format_uploads(&[]), "No unfinished uploads\n");
    }
}
