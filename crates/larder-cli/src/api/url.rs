//! `larder admin url`: finds the page of the web app for a path in a mount.

use super::api_server::ServerOption;
use crate::context::CliContext;
use crate::project_path::ProjectPath;
use crate::target;
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{Error, Result};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Print the address of a file or folder in the web app
#[derive(Args, Debug)]
pub struct UrlArgs {
    /// File or folder in a mount
    path: String,
    /// Open the pane with the file's versions
    #[arg(long)]
    versions: bool,
}

impl UrlArgs {
    /// Prints the URL, with an address that works from this machine.
    ///
    /// # Errors
    /// `Invalid` if the path is not in a mount; `Unavailable` if a local drive is not being served.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let mut local: PathBuf = target::absolute(Path::new(&self.path))?;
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
        let file = if local.is_dir() { None } else { names.pop() };
        url += &format!("/p/{}/{}", encoded(&target.project), names.join("/"));
        if let Some(file) = file {
            let pane = if self.versions { "&details" } else { "" };
            url += &format!("?open={file}{pane}");
        }

        context.print(&url, &json!({ "url": url }));
        Ok(ExitCode::SUCCESS)
    }
}
