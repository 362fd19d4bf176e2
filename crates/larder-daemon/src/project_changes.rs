//! Keeps a running process up to date with its projects: their folders in a mount of all projects,
//! and on a device, its status reports.

use crate::control::handlers::RequestHandler;
use larder_device::device::Device;
use larder_device::reports;
use larder_store::workers::Activity;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;

/// How often a device retries the projects that it could not open or list.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Follows the projects until the task is aborted.
pub async fn follow(handler: Arc<RequestHandler>) {
    match handler.opened().shared_device() {
        Some(device) => {
            tokio::join!(
                reports::run(device.clone()),
                follow_device(&handler, device),
                poll_server(&handler, device)
            );
        }
        None => follow_server(&handler).await,
    }
}

/// Follows the projects of a server's owner.
async fn follow_server(handler: &Arc<RequestHandler>) {
    let Some(services) = handler.opened().open_services() else {
        return;
    };
    let mut changes = services.records().access_changes();
    let activity = Activity::register("larder-projects");
    loop {
        let handler = handler.clone();
        let activity = activity.clone();
        let update = move || {
            if let Err(error) = handler.opened().identify_owner() {
                tracing::warn!(%error, "cannot find the owner's account");
            }
            handler.update_projects();
        };
        let _ = spawn_blocking(move || activity.run(update)).await;

        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Applies each change of a device's list of projects.
async fn follow_device(handler: &Arc<RequestHandler>, device: &Device) {
    let mut changes = device.changes();
    loop {
        let handler = handler.clone();
        let _ = spawn_blocking(move || handler.update_projects()).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Updates a device's list of projects on request, and its server's address also regularly.
async fn poll_server(handler: &Arc<RequestHandler>, device: &Device) {
    let activity = Activity::register("larder-projects");
    let mut is_list_current = false;
    loop {
        // The server announces its projects on each new connection, for example after a restart.
        let requested = tokio::time::timeout(POLL_INTERVAL, device.list_requested()).await;

        let handler = handler.clone();
        let activity = activity.clone();
        let update = move || update_list(&handler, requested.is_ok(), is_list_current);
        let updated = spawn_blocking(move || activity.run(update)).await;
        is_list_current = updated.unwrap_or(false);
    }
}

/// Returns true if the list is current, so that it need not be read until the next request.
fn update_list(handler: &RequestHandler, is_requested: bool, was_current: bool) -> bool {
    let (Some(device), Some(mounts)) = (handler.opened().device(), handler.mounts()) else {
        return false;
    };

    let mut is_current = was_current && !is_requested && device.is_notified();
    // A device that mounts single projects mirrors only those.
    if is_current || !mounts.shows_all_projects() {
        device.retry_opening();
    } else if let Err(error) = device.refresh_list(None) {
        tracing::debug!(%error, "failed to list projects");
    } else {
        // The folder of a project that is gone disappears once it has no open or unsent files.
        let mut projects = device.known().projects.into_iter();
        is_current = !projects.any(|known| known.is_gone() && known.is_shown());
    }

    handler.update_projects();
    device.update_addresses(is_requested);
    is_current
}
