//! `larder admin logout`: ends the log-in of this machine at a server. Never deletes the data of a mount.

use super::sync::pairs::SyncPair;
use crate::cli::context::CliContext;
use crate::cli::target;
use crate::control::publication;
use crate::remote::credentials::{RegisteredServer, server_of};
use clap::Args;
use http::Method;
use larder_core::{Error, Result, existing};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::ExitCode;

/// End the log-in of this machine at a server
///
/// The server removes this device, and the token that was saved here is deleted. The data directories of
/// mounts stay. Changes in them that were not sent yet are sent after a new log-in.
#[derive(Args, Debug)]
pub struct LogoutArgs {
    /// URL of the server, such as https://host:4918
    url: String,
}

impl LogoutArgs {
    /// Removes the device at the server, and then its token here, also if the server does not answer.
    ///
    /// # Errors
    /// `Invalid` for a bad URL; `NotFound` if this machine is not logged in there; `Conflict` while a folder
    /// needs the log-in; errors of the disk.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let url = server_of(&self.url)?;
        if !RegisteredServer::is_known(&url) {
            return Err(Error::not_found(format!("this machine is not logged in at {url}")));
        }
        let dirs = folders_in_use(context, &url)?;
        if !dirs.is_empty() {
            let dirs: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
            let what = format!("the log-in at {url} is in use for {}", dirs.join(", "));
            let advice = "unmount the folder, or end `larder sync` or `larder publish` for it";
            return Err(Error::conflict(what).advise(advice));
        }
        let server = RegisteredServer::load(&url)?;
        let trouble = remove_device(&server).err().map(|error| error.to_string());
        server.forget()?;
        let RegisteredServer { user, device, .. } = server;
        let line = match &trouble {
            None => format!("Logged out at {url}, which has removed the device {device} of {user}"),
            Some(why) => format!(
                "Logged out on this machine only: {why}\n\
                 If {url} still lists the device {device}, remove it there with `larder access remove`"
            ),
        };
        let answer = json!({ "server": url, "user": user, "device": device, "trouble": trouble });
        context.print(&line, &answer);
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the mount points, and the published and synchronised folders, that need the log-in at `url` now.
fn folders_in_use(context: &CliContext, url: &str) -> Result<Vec<PathBuf>> {
    let mut remotes = existing(target::remotes())?.unwrap_or_default();
    if let Some(data) = &context.common.data {
        remotes.extend(publication::running_in(data).map(|dir| (data.clone(), dir)));
    }
    let remotes = remotes.into_iter().filter(|(data, _)| target::mirrors(data, url)).map(|(_, dir)| dir);
    let pairs = SyncPair::all(context).into_iter().filter(|pair| pair.is_running_with(url));
    Ok(remotes.chain(pairs.map(|pair| pair.local)).collect())
}

/// Removes this machine from the devices of the server.
fn remove_device(server: &RegisteredServer) -> Result<()> {
    server.connection()?.json::<Value>(Method::DELETE, "/api/devices/current", Vec::new()).map(drop)
}
