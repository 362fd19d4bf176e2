//! Finds the projects that are no longer mounted because the server stopped listing them, for
//! example after a restore. Their data directories may hold the last copy of someone's work.

use crate::context::CliContext;
use crate::output::count;
use crate::{escape, target};
use larder_client::KnownProjects;
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::status::StatusResponse;
use larder_daemon::remote::credentials::RegisteredServer;
use larder_daemon::remote::project_url::{ProjectUrl, devices_folder};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Tells the user how to get the files of each vanished project, and returns the number of unsent
/// changes in those projects. `stores` are the drives that the command's argument `path` selects.
pub fn report(context: &CliContext, path: Option<&Path>, stores: &[StoreSettings]) -> u64 {
    let is_about_one_project = match path {
        Some(path) => target::projects_in(path).unwrap_or_default().is_empty(),
        None => context.options.data.is_some(),
    };
    if is_about_one_project {
        return 0;
    }

    let parents = stores.iter().filter_map(|store| store.data.parent());
    let mut folders: BTreeSet<PathBuf> = parents.map(Path::to_path_buf).collect();
    if path.is_none() {
        let urls = RegisteredServer::registered_urls();
        folders.extend(urls.iter().filter_map(|url| devices_folder(url)));
    }

    let mounted = target::mounted().unwrap_or_default();
    let mut total_changes = 0;
    for folder in folders {
        let Some(known) = KnownProjects::load(&folder) else {
            continue;
        };
        for project in known.vanished {
            let Some(data) = ProjectUrl::find_in(&folder, &known.server, &project.id) else {
                continue;
            };
            // A project that is still mounted reports this itself.
            if mounted.iter().any(|(other, _)| *other == data) {
                continue;
            }

            let changes = unsent_changes(context, data.clone()).unwrap_or(0);
            total_changes += changes;
            let data = data.display();
            let message = format!(
                "project {} is no longer available on the server, but its cached files and {} are \
                 kept: get them with `larder export {data} FOLDER`, then delete {data}",
                project.name,
                count(changes, "unsent change")
            );
            eprintln!("larder: {}", escape::line(&message));
        }
    }
    total_changes
}

/// Returns the number of unsent changes in the unmounted mirror `data`, if it can be opened.
pub fn unsent_changes(context: &CliContext, data: PathBuf) -> Option<u64> {
    let store = context.store_in(Some(data)).ok()?;
    let request = ControlRequest::Status {
        path: None,
        space: false,
    };
    let response = client::execute(&store, request, &|_| {}).ok()?;
    let status: StatusResponse = client::decode(&response).ok()?;
    Some(status.unsent?.changes)
}
