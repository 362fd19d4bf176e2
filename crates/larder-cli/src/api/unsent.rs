//! Sends this device's deletions and edits before a link is handed out, so that the link shows
//! nothing that the user has removed or ignores. Also sends its moves before a file's readers are
//! listed.

use super::api_server::ApiServer;
use crate::context::CliContext;
use crate::named_path::NamedPath;
use crate::output::count;
use crate::project_path::ProjectPath;
use crate::sync_state::synced_pairs;
use crate::{device_process, escape, prompt, screen, target};
use larder_client::HttpOrigin;
use larder_core::{DrivePath, Error, ErrorCode, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client::{self, decode};
use larder_daemon::control::protocol::ControlRequest;
use larder_device::folders;
use larder_device::folders::pair::SyncPair;
use larder_device::unsent::{
    MissingItems, UnsentAt, find_in_pair, find_move_from_folder, find_unsynced_in_pairs,
};
use larder_rest_proto::Project;
use larder_sync::folder::MARKER_DIR;
use larder_system::clock::tick;
use larder_system::data_directory::is_device;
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
    for store in devices(context, server, argument)? {
        send_from(&store, argument, target)?;
        // The device reports a list that cannot be read.
        let kept = folders::stored(&store.data).unwrap_or_default();
        pairs.retain(|pair| kept.iter().all(|folder| folder.local != pair.local));
    }

    // The other folders are synced only by commands, whose options are not known here.
    if let Some((login, project)) = keep_own_pairs(&mut pairs, server, &target.project)? {
        let path = DrivePath::from_text(&target.path)?;
        for pair in pairs {
            if let UnsentAt::Change(file) = find_in_pair(&pair, login, &project, &path)? {
                return Err(unsent_error(argument, file).with_hint(sync_hint(&pair)));
            }
        }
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
    Ok(Some((login.id(), project_id(server, project)?)))
}

fn project_id(server: &ApiServer, project: &str) -> Result<String> {
    let project = server.request("GET", &server.project_api_path(project)?, None)?;
    Ok(decode::<Project>(&project)?.id)
}

fn sync_hint(pair: &SyncPair) -> String {
    format!(
        "repeat the `larder sync` of {}, and try again; if you no longer sync that folder, \
         delete its subfolder {MARKER_DIR}",
        pair.local.display()
    )
}

/// Asks before a link to `target` shows the server's versions of items that this machine does not
/// sync. For example, the user has ignored a synced file, and then edited or deleted it.
///
/// # Errors
/// `Conflict` with the code `IgnoredWouldBeReadable` unless the user agrees; errors from the server.
pub(super) fn confirm_unsynced(
    context: &CliContext,
    server: &ApiServer,
    target: &ProjectPath,
) -> Result<()> {
    let mut pairs = synced_pairs(context);
    let ids = keep_own_pairs(&mut pairs, server, &target.project)?;
    let (Some(login), Some((login_id, project))) = (server.login(), ids) else {
        return Ok(());
    };
    let origin = HttpOrigin::new(login.connection()?, &project);
    let path = DrivePath::from_text(&target.path)?;
    let found = find_unsynced_in_pairs(&pairs, &origin, login_id, (&project, &path))?;
    let Some(first) = found.first() else {
        return Ok(());
    };

    let mut consequence = format!(
        "{} is not synced, but the link would show the version that the server has",
        first.display()
    );
    if found.len() > 1 {
        consequence += &format!(", and {}", count(found.len() as u64 - 1, "more such item"));
    }
    if prompt::confirm(&format!(
        "{}.\nContinue? [y/N] ",
        escape::line(&consequence)
    ))? {
        return Ok(());
    }
    let hint = "move the server's version elsewhere in the web app, or pass `--reveal-ignored`";
    let error = Error::conflict(consequence).with_hint(hint);
    Err(error.with_code(ErrorCode::IgnoredWouldBeReadable))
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
    let pairs = synced_pairs(context);
    let path = DrivePath::from_text(target.path)?;

    // Returns where a move comes from, and how to send it.
    let find_move = || -> Result<Option<(String, &str)>> {
        let mut published: Vec<MissingItems> = Vec::new();
        for store in &stores {
            let ask = |request| client::execute(store, request, &|_| {});
            let request = ControlRequest::FindUnsentMove {
                project: project.to_owned(),
                path: target.path.to_owned(),
            };
            if let Some(source) = decode(&ask(request)?)? {
                return Ok(Some((source, PUSH_HINT)));
            }
            published.append(&mut decode(&ask(ControlRequest::FindMissingPublished)?)?);
        }

        let has_folders = !pairs.is_empty() || !published.is_empty();
        let Some(login) = server.login().filter(|_| has_folders) else {
            return Ok(None);
        };
        let destination = (&*project_id(server, project)?, &path);
        let folders = (&pairs[..], &published[..]);
        let source = find_move_from_folder(folders, login.id(), destination, target.argument)?;
        Ok(source.map(|folder| (folder.display().to_string(), FOLDER_HINT)))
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

/// Sends a device's changes.
fn send_from(store: &StoreSettings, argument: &str, target: &ProjectPath) -> Result<()> {
    let find_unsent = || -> Result<UnsentAt> {
        let request = ControlRequest::FindUnsent {
            project: target.project.clone(),
            path: target.path.clone(),
        };
        decode(&client::execute(store, request, &|_| {})?)
    };
    if find_unsent()? == UnsentAt::Nothing {
        return Ok(());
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
            _ => return Ok(()),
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
