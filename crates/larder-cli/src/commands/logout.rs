//! `larder logout`: logs this machine out of a server, and says which of its files stay.

use super::autostart;
use crate::context::CliContext;
use crate::output::Fields;
use crate::sync_state::synced_pairs;
use crate::{escape, target};
use clap::Args;
use larder_core::{Error, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::logout::{KeptDirectory, LogoutReport, log_out};
use larder_device::credentials::{RegisteredServer, parse_server_url};
use larder_device::folders::pair::SyncPair;
use larder_device::folders::stored;
use larder_device::origin_file::check_device_format;
use larder_device::project_url::{device_directory, is_device_of};
use larder_system::shell::shell_quote;
use serde::Serialize;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

/// Log out of a server
///
/// Removes this device from the server, and deletes its token and cached files. Unless the server
/// confirms that it has everything, the cache stays and the command exits with status 1. Synced and
/// published folders always stay.
#[derive(Args, Debug)]
pub struct LogoutArgs {
    /// Server URL, such as https://host:4918
    url: String,
}

impl LogoutArgs {
    /// Logs out, even if the server is unreachable.
    ///
    /// # Errors
    /// `Invalid` for a bad URL; `NotFound` if this machine is not logged in there; errors from
    /// [`Logout::run`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let url = parse_server_url(&self.url)?;
        if !RegisteredServer::is_registered(&url) {
            return Err(Error::not_found(format!("not logged in to {url}")));
        }

        let logout = Logout::run(context, &RegisteredServer::load(&url)?)?;
        let report = &logout.report;

        // Only this command mentions an export, because `login` may be talking to the next user.
        let mut lines = vec![logout.text().trim_end().to_owned()];
        for KeptDirectory { path, .. } in &report.kept {
            lines.push(format!(
                "To save its files without the server, run `larder export {} FOLDER`.\n\
                 Deleting that directory removes the cache, and loses whatever exists only there.",
                shell_quote(path)
            ));
        }
        context.print(&lines.join("\n"), &json!(logout));

        Ok(
            if report.kept.is_empty() && report.kept_thumbnails.is_none() {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            },
        )
    }
}

/// A completed logout.
#[derive(Serialize)]
pub struct Logout {
    server: String,
    user: String,
    device: String,
    #[serde(flatten)]
    report: LogoutReport,
    /// The synced and published folders, which are the user's own and always stay.
    folders: Vec<KeptFolder>,
}

#[derive(Serialize)]
struct KeptFolder {
    path: String,
    /// The directory with a synced folder's state, which includes file names.
    state: Option<String>,
}

impl Logout {
    /// Ends `login`.
    ///
    /// # Errors
    /// `Conflict` while a folder is using the login; `Unsupported` if another version of Larder
    /// wrote its cache; disk errors.
    pub fn run(context: &CliContext, login: &RegisteredServer) -> Result<Self> {
        let mut pairs = synced_pairs(context);
        pairs.retain(|pair| pair.belongs_to(login.id()));
        let caches = caches(context, login)?;
        check_unused(context, login, &caches, &pairs)?;

        // The list of folders goes with the cache.
        let mut folders = Vec::new();
        for cache in &caches {
            for folder in stored(&cache.data).unwrap_or_default() {
                if folder.is_published() {
                    folders.push(KeptFolder {
                        path: folder.local.display().to_string(),
                        state: None,
                    });
                }
            }
        }

        let report = log_out(login, &caches)?;
        for cache in &caches {
            autostart::disable_folders(&cache.data);
        }

        folders.extend(pairs.into_iter().map(|pair| KeptFolder {
            path: pair.local.display().to_string(),
            state: Some(pair.data.display().to_string()),
        }));
        Ok(Self {
            server: login.address().to_owned(),
            user: login.user.clone(),
            device: login.device.clone(),
            report,
            folders,
        })
    }

    /// Describes what was removed, and what stays.
    pub fn text(&self) -> String {
        let Self { server, report, .. } = self;
        let [user, device] = [&self.user, &self.device].map(|name| escape::line(name));
        let summary = match &report.error {
            None => format!("Logged out of {server} and removed {user}'s device {device}"),
            Some(reason) => format!(
                "Logged {user} out on this machine only: {}\n\
                 If the server still lists the device {device}, remove it there with \
                 `larder access remove`",
                escape::line(reason)
            ),
        };

        let mut fields = Fields::default();
        for path in &report.removed {
            fields.add("Removed", format!("the cache in {path}"));
        }
        for KeptFolder { path, state } in &self.folders {
            let text = match state {
                Some(state) => format!("the folder {path}, and its state in {state}"),
                None => format!("the folder {path}, which is no longer published"),
            };
            fields.add("Kept", text);
        }
        if let Some(KeptDirectory { path, reason }) = &report.kept_thumbnails {
            fields.add("Kept", format!("thumbnails in {path}: {reason}"));
        }
        for KeptDirectory { path, reason } in &report.kept {
            fields.add("Kept", format!("the cache in {path}: {reason}"));
            fields.add(
                "",
                format!("It is used again when {user} logs in to the same drive."),
            );
        }
        format!("{summary}\n{fields}")
    }
}

/// Returns the data directories of the mounts of `login`: the default one, and that in `--data`.
fn caches(context: &CliContext, login: &RegisteredServer) -> Result<Vec<StoreSettings>> {
    let mut dirs = Vec::from_iter(device_directory(login));
    dirs.extend(context.options.data.clone());
    for data in &dirs {
        check_device_format(data)?;
    }

    dirs.retain(|data| is_device_of(data, login));
    dirs.dedup_by_key(|data| data.canonicalize().ok());
    dirs.into_iter()
        .map(|data| context.store_in(Some(data)))
        .collect()
}

/// Fails if a mount, a synced folder or a published folder is using `login`.
fn check_unused(
    context: &CliContext,
    login: &RegisteredServer,
    caches: &[StoreSettings],
    pairs: &[SyncPair],
) -> Result<()> {
    let mut dirs = Vec::new();
    for (data, dir) in target::all_mounts()? {
        if is_device_of(&data, login) {
            dirs.push(dir);
        }
    }
    for pair in pairs.iter().filter(|pair| pair.is_running()) {
        dirs.push(pair.local.clone());
    }
    for cache in caches {
        if client::is_running(cache)? {
            let folders = context.folders_of(cache)?.into_iter();
            dirs.extend(folders.map(|folder| PathBuf::from(folder.local_path)));
        }
    }
    dirs.sort();
    dirs.dedup();
    if dirs.is_empty() {
        return Ok(());
    }

    let dirs: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
    let message = format!(
        "{}'s login to {} is still in use by {}",
        login.user,
        login.address(),
        dirs.join(", ")
    );
    let hint = match caches.last() {
        Some(cache) => format!(
            "run `larder stop --data {}`, and try again",
            shell_quote(&cache.data.to_string_lossy())
        ),
        None => "unmount the folder, and try again".to_owned(),
    };
    Err(Error::conflict(message).with_hint(hint))
}
