//! `larder publish`: makes a local folder visible in a project, and uploads content only when
//! someone reads it.

use super::folders;
use crate::context::CliContext;
use crate::target;
use clap::{Args, ValueEnum};
use larder_core::{KeepHosted, Result, Role};
use larder_device::folders::{FolderMode, PublishOptions, read_only_error};
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

/// Make a local folder available in a project without uploading it
///
/// Members of the project see all files immediately. When someone opens a file, its content is
/// streamed from this machine, which keeps the folder published until `larder folders remove`.
#[derive(Args, Debug)]
pub struct PublishArgs {
    /// Local folder to publish
    dir: PathBuf,
    /// Project and optional folder in which the files appear, such as team/footage or its path in
    /// a mount
    #[arg(value_name = "PROJECT[/FOLDER]")]
    to: String,
    /// Server to use, which this machine must be logged in to [default: the only such server]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    /// Whether the server stores the content that others have read
    #[arg(long, value_name = "WHAT", value_enum, default_value = "cache")]
    keep_at_server: KeepAtServer,
    /// Also publish new files and folders that only their owner may read
    #[arg(long)]
    include_owner_only: bool,
    /// Change nothing if the folder is empty or was replaced, and more than this percentage of the
    /// published files is missing. This guards against an unmounted disk. Applies to the next scan
    /// only [default: 50, and at most 1000 files]
    #[arg(long, value_name = "PCT", value_parser = clap::value_parser!(u8).range(0..=100))]
    max_delete: Option<u8>,
}

/// How much of the content the server stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum KeepAtServer {
    /// Store nothing on the server
    Never,
    /// Store as much as fits in the server's cache
    Cache,
    /// Store everything that was read
    Always,
}

impl From<KeepAtServer> for KeepHosted {
    fn from(keep: KeepAtServer) -> Self {
        match keep {
            KeepAtServer::Never => KeepHosted::Never,
            KeepAtServer::Cache => KeepHosted::Cache,
            KeepAtServer::Always => KeepHosted::Always,
        }
    }
}

impl PublishArgs {
    /// Adds the folder to the device's list, or changes its options.
    ///
    /// # Errors
    /// `Invalid` if the folder is inside a Larder mount or the server is ambiguous; `Denied` if
    /// this machine is not logged in or the user has read-only access; errors from the device and
    /// the server.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let login = target::server(self.server.as_deref())?;
        let mode = FolderMode::Publish(PublishOptions {
            keep: self.keep_at_server.into(),
            with_owner_only: self.include_owner_only,
            max_delete: self.max_delete,
        });
        let remote = folders::destination(context, &login, &self.to)?;
        let folder = folders::resolve(context, &login, &self.dir, &remote, mode)?;
        let data = context.options.data.as_deref();
        larder_device::migrate::check_publishing_has_ended(&folder.local, data)?;

        let projects = login.connection()?.own_projects(None)?;
        if projects
            .iter()
            .any(|project| project.id == folder.project && project.role == Role::Viewer)
        {
            return Err(read_only_error());
        }

        folders::add(context, &login, &folder)?;
        let (local, remote) = (folder.local.display().to_string(), folder.remote_path());
        context.print(
            &format!(
                "Added    {local}, which is published in {remote}\n\
                 Next     check on it with `larder folders`"
            ),
            &json!({ "local_path": local, "remote_path": remote }),
        );
        Ok(ExitCode::SUCCESS)
    }
}
