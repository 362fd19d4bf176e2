//! Sends this device's deletions and edits before a link is handed out, so that the link shows
//! nothing that the user has removed.

use super::api_server::ApiServer;
use crate::context::CliContext;
use crate::project_path::ProjectPath;
use crate::{device_process, screen, target};
use larder_core::{Error, ErrorCode, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client::{self, decode};
use larder_daemon::control::protocol::ControlRequest;
use larder_device::unsent::UnsentAt;
use larder_system::clock::tick;
use larder_system::data_directory::is_device;
use std::path::Path;
use std::time::Duration;

/// How long to wait for the changes that a link would otherwise miss.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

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
    // A mount may have another data directory than the synced folders.
    let mut stores = Vec::new();
    if let Ok((source, _)) = target::remote(Path::new(argument)) {
        stores.push(context.store_in(Some(source))?);
    }
    if let Some(login) = server.login() {
        stores.push(device_process::locate(context, login)?);
    }
    stores.dedup_by(|one, other| one.data == other.data);

    for mut store in stores.into_iter().filter(|store| is_device(&store.data)) {
        // Only a push of the whole device includes its folders.
        store.project = None;
        send_from(&store, argument, target)?;
    }
    Ok(())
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
        None => Error::conflict(problem)
            .with_hint("resume any paused uploads, run `larder push --wait`, and try again"),
    };
    error.with_code(ErrorCode::Unsent)
}
