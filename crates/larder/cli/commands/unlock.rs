//! `larder admin unlock`: ends the WebDAV locks of all users on a path. `control::status` answers it.

use crate::cli::context::CliContext;
use crate::cli::output::Table;
use crate::control::protocol::ControlRequest;
use crate::control::status::BrokenLock;
use crate::time::local;
use clap::Args;
use larder_core::Result;
use std::path::PathBuf;
use std::process::ExitCode;

/// End the WebDAV locks that prevent changes to a file or folder
#[derive(Args, Debug)]
pub struct UnlockArgs {
    /// File or folder, in a mount or in the drive; the locks of all users end
    path: PathBuf,
}

impl UnlockArgs {
    /// Ends the locks, and lists them.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (store, path) = context.resolve(&self.path)?;
        context.answer(&store, ControlRequest::Unlock { path }, |locks: Vec<BrokenLock>| ended(&locks))
    }
}

fn ended(locks: &[BrokenLock]) -> String {
    if locks.is_empty() {
        return "No locks\n".to_owned();
    }
    let mut table = Table::new(["Held by", "Until", "Path"]);
    for BrokenLock { user, until, path } in locks {
        table.add([user.clone(), local(until), path.clone()]);
    }
    table.to_string()
}
