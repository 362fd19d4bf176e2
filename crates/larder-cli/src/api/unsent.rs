//! Sends this device's deletions and edits before a link is handed out, so that the link shows
//! nothing that the user has removed. Also sends its moves before a file's readers are listed.

use super::api_server::ApiServer;
use crate::context::CliContext;
use crate::named_path::NamedPath;
use crate::project_path::ProjectPath;
use crate::sync_state::synced_pairs;
use crate::{device_process, screen, target};
use larder_core::percent::encoded;
use larder_core::{DrivePath, Error, ErrorCode, Result, Timestamp, existing};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client::{self, decode};
use larder_daemon::control::protocol::ControlRequest;
use larder_device::folders;
use larder_device::folders::pair::SyncPair;
use larder_device::unsent::{UnsentAt, find_in_pair, find_move_from_pair};
use larder_rest_proto::{FileEntry, Project};
use larder_sync::folder::MARKER_DIR;
use larder_system::clock::tick;
use larder_system::data_directory::is_device;
use larder_system::time;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// How long to wait for the changes that a link would otherwise miss.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The next step if changes wait in an outbox.
const PUSH_HINT: &str = "resume any paused uploads, run `larder push --wait`, and try again";
/// The next step if changes wait in a synced or published folder.
const FOLDER_HINT: &str =
    "bring that folder up to date, and try again; `larder folders` shows its state";

/// Sends the changes at or below `target`, which the user has typed as `argument`.
///
/// # Errors
/// `Conflict` with the code `Unsent` if they cannot be sent now; errors from the device.
pub(super) fn send_changes(
    context: &CliContext,
    server: &ApiServer,
    argument: &str,
    target: &ProjectPath,
) -> Result<()> {
    let mut pairs = synced_pairs(context);
    let mut is_unsynced = false;
    for store in devices(context, server, argument)? {
        is_unsynced |= send_from(&store, argument, target)? == UnsentAt::NewItem;
        // The device reports a list that cannot be read.
        let kept = folders::stored(&store.data).unwrap_or_default();
        pairs.retain(|pair| kept.iter().all(|folder| folder.local != pair.local));
    }

    // The other folders are synced only by commands, whose options are not known here.
    if let Some((login, project)) = keep_own_pairs(&mut pairs, server, &target.project)? {
        let path = DrivePath::from_text(&target.path)?;
        for pair in pairs {
            match find_in_pair(&pair, login, &project, &path)? {
                UnsentAt::Change(file) => {
                    return Err(unsent_error(argument, file).with_hint(sync_hint(&pair)));
                }
                unsent => is_unsynced |= unsent == UnsentAt::NewItem,
            }
        }
    }

    if is_unsynced {
        check_same_file(server, argument, target)?;
    }
    Ok(())
}

/// Keeps the `pairs` of the server's login. If any are left, returns the IDs of that login and of
/// `project`.
fn keep_own_pairs<'a>(
    pairs: &mut Vec<SyncPair>,
    server: &'a ApiServer,
    project: &str,
) -> Result<Option<(&'a str, String)>> {
    let Some(login) = server.login() else {
        return Ok(None);
    };
    pairs.retain(|pair| pair.belongs_to(login.id()));
    if pairs.is_empty() {
        return Ok(None);
    }
    let project = server.request("GET", &server.project_api_path(project)?, None)?;
    let Project { id, .. } = decode(&project)?;
    Ok(Some((login.id(), id)))
}

fn sync_hint(pair: &SyncPair) -> String {
    format!(
        "repeat the `larder sync` of {}, and try again; if you no longer sync that folder, \
         delete its subfolder {MARKER_DIR}",
        pair.local.display()
    )
}

/// Checks that the server has no other version of the local file `argument`, which is not synced.
/// For example, the user has ignored a synced file, and then edited it.
fn check_same_file(server: &ApiServer, argument: &str, target: &ProjectPath) -> Result<()> {
    let Some(file) = fs::symlink_metadata(argument)
        .ok()
        .filter(Metadata::is_file)
    else {
        return Ok(());
    };
    let names: Vec<String> = target.path.split_terminator('/').map(encoded).collect();
    let project = server.project_api_path(&target.project)?;
    let request = format!("{project}/files/{}?meta", names.join("/"));
    let Some(entry) = existing(server.request("GET", &request, None))? else {
        return Ok(());
    };

    let entry: FileEntry = decode(&entry)?;
    let modified_at = time::parse(&entry.modified_at, Timestamp(0))?;
    if (entry.size, modified_at.secs()) == (file.len(), file.mtime()) {
        return Ok(());
    }
    let error = Error::conflict(format!(
        "{argument} is not synced, and a link would show the server's version, which differs"
    ));
    let hint = "if a .larderignore file or a rule excludes it, remove that pattern, and sync again";
    Err(error.with_hint(hint).with_code(ErrorCode::Unsent))
}

/// Sends the moves from other projects that concern `target`. Until then, the server cannot know
/// that the readers of those projects still have the files.
///
/// # Errors
/// `Conflict` with the code `Unsent` if they cannot be sent now; errors from the device.
pub(super) fn send_moves(
    context: &CliContext,
    server: &ApiServer,
    project: &str,
    target: NamedPath<'_>,
) -> Result<()> {
    let argument = target.argument.to_string_lossy();
    let stores = devices(context, server, &argument)?;
    let mut pairs = synced_pairs(context);
    let ids = keep_own_pairs(&mut pairs, server, project)?;
    let path = DrivePath::from_text(target.path)?;

    // Returns where a move comes from, and how to send it.
    let find_move = || -> Result<Option<(String, &str)>> {
        for store in &stores {
            let request = ControlRequest::FindUnsentMove {
                project: project.to_owned(),
                path: target.path.to_owned(),
            };
            if let Some(source) = decode(&client::execute(store, request, &|_| {})?)? {
                return Ok(Some((source, PUSH_HINT)));
            }
        }
        let Some((login, project)) = &ids else {
            return Ok(None);
        };
        let pair = find_move_from_pair(&pairs, login, (project, &path), target.argument)?;
        Ok(pair.map(|pair| (pair.local.display().to_string(), FOLDER_HINT)))
    };

    let started = tick();
    while let Some((source, hint)) = find_move()? {
        if tick().since(started) >= SEND_TIMEOUT {
            let error = Error::conflict(format!(
                "a move from {source} to {argument} is not fully sent, so the readers of \
                 {source} can still read what was moved"
            ));
            return Err(error.with_hint(hint).with_code(ErrorCode::Unsent));
        }
        for store in &stores {
            let _ = client::execute(store, ControlRequest::Push { wait_ms: 0 }, &|_| {});
        }
        screen::pause();
    }
    Ok(())
}

/// Returns the devices on this machine that may have changes to `argument`.
fn devices(context: &CliContext, server: &ApiServer, argument: &str) -> Result<Vec<StoreSettings>> {
    // A mount may have another data directory than the synced folders.
    let mut stores = Vec::new();
    if let Ok((source, _)) = target::remote(Path::new(argument)) {
        stores.push(context.store_in(Some(source))?);
    }
    if let Some(login) = server.login() {
        stores.push(device_process::locate(context, login)?);
    }
    stores.dedup_by(|one, other| one.data == other.data);
    stores.retain(|store| is_device(&store.data));

    // Only a push of the whole device includes its folders.
    for store in &mut stores {
        store.project = None;
    }
    Ok(stores)
}

/// Sends a device's changes, and returns what it still has not sent.
fn send_from(store: &StoreSettings, argument: &str, target: &ProjectPath) -> Result<UnsentAt> {
    let find_unsent = || -> Result<UnsentAt> {
        let request = ControlRequest::FindUnsent {
            project: target.project.clone(),
            path: target.path.clone(),
        };
        decode(&client::execute(store, request, &|_| {})?)
    };
    if find_unsent()? == UnsentAt::Nothing {
        return Ok(UnsentAt::Nothing);
    }

    // A device delays the changes to a busy folder. If it cannot send them, the wait below fails.
    let started = tick();
    let _ = client::execute(store, ControlRequest::Push { wait_ms: 0 }, &|_| {});
    loop {
        match find_unsent()? {
            UnsentAt::Change(file) if tick().since(started) >= SEND_TIMEOUT => {
                return Err(unsent_error(argument, file));
            }
            UnsentAt::Change(_) => screen::pause(),
            unsent => return Ok(unsent),
        }
    }
}

/// `file` is a changed item in a synced or published folder.
fn unsent_error(argument: &str, file: Option<String>) -> Error {
    let problem = format!("{argument} has unsent changes, so a link would not show what you see");
    let error = match file {
        Some(file) => Error::conflict(format!("{problem} at {file}")).with_hint(FOLDER_HINT),
        None => Error::conflict(problem).with_hint(PUSH_HINT),
    };
    error.with_code(ErrorCode::Unsent)
}
