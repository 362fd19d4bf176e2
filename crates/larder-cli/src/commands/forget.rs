//! `larder admin forget`: removes a project from a device, handled by `remote::device`.

use crate::context::CliContext;
use crate::{escape, progress, prompt};
use clap::Args;
use larder_core::{Error, Result};
use larder_daemon::control::protocol::ControlRequest;
use larder_system::source::{MountSource, Scope};
use std::path::PathBuf;
use std::process::ExitCode;

/// Remove a project that is gone or damaged from this device, including its unsent changes
#[derive(Args, Debug)]
pub struct ForgetArgs {
    /// The project's folder, or the path that `larder status` names for it
    project: PathBuf,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl ForgetArgs {
    /// Removes the project after a confirmation.
    ///
    /// # Errors
    /// `Invalid` if the path is not a project on a device, or the user did not confirm; `Conflict`
    /// if the server still has the project.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let store = match MountSource::parse(&self.project).scope {
            Scope::Project(_) => context.store_in(Some(self.project))?,
            Scope::Default | Scope::AllProjects => context.resolve(&self.project)?.0,
        };

        let question = "Delete this project's cached files and unsent changes? [y/N] ";
        if !self.yes && !prompt::confirm(question)? {
            return Err(Error::invalid("nothing was removed").with_hint("confirm with --yes"));
        }

        let response = progress::send_request(&store, ControlRequest::Forget)?;
        let name = escape::line(response["forgotten"].as_str().unwrap_or_default());
        context.print(&format!("Removed {name} from this device"), &response);
        Ok(ExitCode::SUCCESS)
    }
}
