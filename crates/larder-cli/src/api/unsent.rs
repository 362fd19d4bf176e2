//! Sends this device's deletions and edits before a link is handed out, so that the link shows
//! nothing that the user has removed. Also sends its moves before a file's readers are listed.

use super::api_server::ApiServer;
use crate::context::CliContext;
use crate::named_path::NamedPath;
use crate::project_path::ProjectPath;
use crate::sync_state::synced_pairs;
use crate::{device_process, screen, target};
use larder_core::{DrivePath, Error, ErrorCode, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client::{self, decode};
use larder_daemon::control::protocol::ControlRequest;
use larder_device::folders;
use larder_device::unsent::{UnsentAt, find_in_pair};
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
    let Some(login) = server.login() else {
        return Ok(());
    };
    pairs.retain(|pair| pair.belongs_to(login.id()));
    if pairs.is_empty() {
        return Ok(());
    }
    let project = server.request("GET", &server.project_api_path(&target.project)?, None)?;
    let Project { id, .. } = decode(&project)?;
    let path = DrivePath::from_text(&target.path)?;
    for pair in pairs {
        if let UnsentAt::Change(file) = find_in_pair(&pair, login.id(), &id, &path)? {
            return Err(unsent_error(argument, file).with_hint(format!(
                "repeat the `larder sync` of {}, and try again; if you no longer sync that folder, \
                 delete its subfolder {MARKER_DIR}",
                pair.local.display()
            )));
        }
    }
    Ok(())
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
    for store in devices(context, server, &argument)? {
        let request = || ControlRequest::FindUnsentMove {
            project: project.to_owned(),
            path: target.path.to_owned(),
        };
        let started = tick();
        while let Some(source) =
            decode::<Option<String>>(&client::execute(&store, request(), &|_| {})?)?
        {
            if tick().since(started) >= SEND_TIMEOUT {
                let error = Error::conflict(format!(
                    "a move from {source} to {argument} is not fully sent, so the readers of \
                     {source} can still read what was moved"
                ));
                return Err(error.with_hint(PUSH_HINT).with_code(ErrorCode::Unsent));
            }
            let _ = client::execute(&store, ControlRequest::Push { wait_ms: 0 }, &|_| {});
            screen::pause();
        }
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
    while let UnsentAt::Change(file) = find_unsent()? {
        if tick().since(started) >= SEND_TIMEOUT {
            return Err(unsent_error(argument, file));
        }
        screen::pause();
    }
    Ok(())
}

/// `file` is a changed item in a synced or published folder.
fn unsent_error(argument: &str, file: Option<String>) -> Error {
    let problem = format!("{argument} has unsent changes, so a link would not show what you see");
    let error = match file {
        Some(file) => Error::conflict(format!("{problem} at {file}")).with_hint(
            "bring that folder up to date, and try again; `larder folders` shows its state",
        ),
        None => Error::conflict(problem).with_hint(PUSH_HINT),
    };
    error.with_code(ErrorCode::Unsent)
}
