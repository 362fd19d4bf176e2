//! `larder admin unlock`: releases all users' WebDAV locks on a path.

use crate::context::CliContext;
use crate::named_path::NamedPath;
use crate::output::Table;
use crate::progress;
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{DrivePath, Error, Result};
use larder_daemon::control::protocol::ControlRequest;
use larder_rest_api::RestCall;
use larder_rest_proto::ReleasedLock;
use larder_services::HOME;
use larder_system::data_directory::is_device;
use larder_system::time::to_local;
use std::path::PathBuf;
use std::process::ExitCode;

/// Release the WebDAV locks on a file or folder
#[derive(Args, Debug)]
pub struct UnlockArgs {
    /// A path in a mount, or a project path. The locks of all users are released
    path: PathBuf,
}

impl UnlockArgs {
    /// Releases the locks and lists them.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (store, path) = context.resolve(&self.path)?;
        if is_device(&store.data) {
            let message = "locks are managed by the server: run `larder admin unlock` there";
            return Err(Error::invalid(message));
        }
        let project = encoded(store.project.as_deref().unwrap_or(HOME));
        let named = NamedPath {
            argument: &self.path,
            path: &DrivePath::parse(path)?.to_text(),
        };
        let call = RestCall {
            method: "DELETE".to_owned(),
            path: format!("/api/projects/{project}/locks?path={}", encoded(named.path)),
            body: None,
        };
        let response = progress::send_request(&store, ControlRequest::RestOnDrive { call })?;
        context.show(&response["locks"], |locks: Vec<ReleasedLock>| {
            format_released(&locks, named)
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

fn format_released(locks: &[ReleasedLock], named: NamedPath<'_>) -> String {
    if locks.is_empty() {
        return "No locks\n".to_owned();
    }
    let mut table = Table::new(["Held by", "Until", "Path"]);
    for ReleasedLock {
        user,
        expires,
        path,
    } in locks
    {
        table.add([user.clone(), to_local(expires), named.pasteable(path)]);
    }
    table.to_string()
}
