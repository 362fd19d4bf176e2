//! `larder admin unlock`: ends the WebDAV locks of all users on a path.

use crate::cli::context::CliContext;
use crate::cli::output::{self, Table};
use crate::cli::progress;
use crate::control::protocol::ControlRequest;
use crate::remote::address::RemoteAddress;
use crate::time::local;
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{DrivePath, Error, Result};
use larder_messages::EndedLock;
use larder_rest::RestCall;
use larder_team::HOME;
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
        if RemoteAddress::read(&store.data)?.is_some() {
            let what = "the server keeps the locks of its project: run `larder admin unlock` there";
            return Err(Error::invalid(what));
        }
        let path = format!("/api/projects/{HOME}/locks?path={}", encoded(&DrivePath::parse(path)?.to_text()));
        let call = RestCall { method: "DELETE".to_owned(), path, body: None };
        let answer = progress::ask(&store, ControlRequest::RestOnDrive { call })?;
        context.show(&answer["locks"], |locks: Vec<EndedLock>| ended(&locks))?;
        Ok(ExitCode::SUCCESS)
    }
}

fn ended(locks: &[EndedLock]) -> String {
    if locks.is_empty() {
        return "No locks\n".to_owned();
    }
    let mut table = Table::new(["Held by", "Until", "Path"]);
    for EndedLock { user, until, path } in locks {
        table.add([user.clone(), local(until), output::path(path)]);
    }
    table.to_string()
}
