//! `larder logout`: logs this machine out of a server. Never deletes the data of a mount.

use super::sync::pairs::SyncPair;
use crate::context::CliContext;
use crate::target;
use clap::Args;
use http::Method;
use larder_core::{Error, Result, existing};
use larder_daemon::control::publication;
use larder_daemon::remote::credentials::{RegisteredServer, parse_server_url};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::ExitCode;

/// Log out of a server
///
/// Removes this device from the server and deletes its saved token. The local data of mounts is
/// kept. After the next login, `larder push` lets you send or discard any pending changes.
#[derive(Args, Debug)]
pub struct LogoutArgs {
    /// Server URL, such as https://host:4918
    url: String,
}

impl LogoutArgs {
    /// Revokes this device on the server, then deletes the local token even if the server was
    /// unreachable.
    ///
    /// # Errors
    /// `Invalid` for a bad URL; `NotFound` if this machine is not logged in there; `Conflict` while
    /// a folder is using the login; disk errors.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let url = parse_server_url(&self.url)?;
        if !RegisteredServer::is_registered(&url) {
            return Err(Error::not_found(format!("not logged in to {url}")));
        }

        let dirs = folders_in_use(context, &url)?;
        if !dirs.is_empty() {
            let dirs: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
            let message = format!("the login to {url} is still in use by {}", dirs.join(", "));
            let hint = "unmount the folder, or stop its `larder sync` or `larder publish`";
            return Err(Error::conflict(message).with_hint(hint));
        }

        let server = RegisteredServer::load(&url)?;
        let revoke_error = remove_device(&server).err().map(|error| error.to_string());
        server.delete_login()?;

        let RegisteredServer { user, device, .. } = server;
        let line = match &revoke_error {
            None => format!("Logged out of {url} and removed {user}'s device {device}"),
            Some(reason) => format!(
                "Logged out on this machine only: {reason}\n\
                 If {url} still lists the device {device}, remove it there with \
                 `larder access remove`"
            ),
        };
        let response =
            json!({ "server": url, "user": user, "device": device, "error": revoke_error });
        context.print(&line, &response);
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the mount points, published folders and synced folders that are using the login to
/// `url`.
fn folders_in_use(context: &CliContext, url: &str) -> Result<Vec<PathBuf>> {
    let mut remotes = existing(target::remotes())?.unwrap_or_default();
    if let Some(data) = &context.options.data
        && let Some(dir) = publication::published_folder(data)
    {
        remotes.push((data.clone(), dir));
    }
    let remotes = remotes
        .into_iter()
        .filter(|(data, _)| target::mirrors(data, url))
        .map(|(_, dir)| dir);
    let pairs = SyncPair::all(context)
        .into_iter()
        .filter(|pair| pair.is_running_with(url));
    Ok(remotes.chain(pairs.map(|pair| pair.local)).collect())
}

/// Revokes this device on the server.
fn remove_device(server: &RegisteredServer) -> Result<()> {
    server
        .connection()?
        .json::<Value>(Method::DELETE, "/api/devices/current", Vec::new())
        .map(drop)
}
