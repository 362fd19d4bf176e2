//! `larder admin url`: finds the page of the web app for a file or folder.

use super::api_server::ServerOption;
use crate::context::CliContext;
use crate::project_path::ProjectPath;
use crate::target;
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{Error, Result};
use larder_rest_proto::FileType;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

/// Print the address of a file or folder in the web app
#[derive(Args, Debug)]
pub struct UrlArgs {
    /// A path in a mount, or a project path
    path: String,
    /// Open the pane with the file's versions
    #[arg(long)]
    versions: bool,
}

impl UrlArgs {
    /// Prints the URL, with an address that works from this machine.
    ///
    /// # Errors
    /// `Invalid` if the path is not in a project; `Unavailable` if a local drive is not being served.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let mut local = PathBuf::from(&self.path);
        // The web app has no page for the folder that lists the projects.
        if let Some((_, first_project)) = target::projects_in(&local)?.into_iter().next() {
            local = first_project;
        }
        let target = ProjectPath::parse(&local.to_string_lossy())?;

        let server = ServerOption::default().find_for(context, &target)?;
        let mut url = if let Some(login) = server.login() {
            let connection = login.connection()?;
            connection.reconsider_address();
            connection.address()
        } else {
            let running = server
                .running()
                .ok_or_else(|| Error::unavailable("the server is not running"))?;
            running.local_url
        };

        let mut names: Vec<String> = target.path.split_terminator('/').map(encoded).collect();
        let is_folder = if target.source.is_some() {
            local.is_dir()
        } else {
            let project = server.project_api_path(&target.project)?;
            let entry = format!("{project}/files/{}?meta", names.join("/"));
            names.is_empty()
                || server.request("GET", &entry, None)?["type"] == json!(FileType::Folder)
        };
        let file = if is_folder { None } else { names.pop() };
        url += &format!("/p/{}/{}", encoded(&target.project), names.join("/"));
        if let Some(file) = file {
            let pane = if self.versions { "&details" } else { "" };
            url += &format!("?open={file}{pane}");
        }

        context.print(&url, &json!({ "url": url }));
        Ok(ExitCode::SUCCESS)
    }
}
