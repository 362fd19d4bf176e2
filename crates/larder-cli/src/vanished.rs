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
use serde::Serialize;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// A project that only this device still has files of.
#[derive(Serialize)]
pub struct VanishedProject {
    name: String,
    /// The data directory to pass to `larder export`.
    data: String,
    /// The number of unsent changes, or `None` if the data directory cannot be opened.
    pub changes: Option<u64>,
}

impl VanishedProject {
    /// Returns true unless all changes are known to have been sent.
    pub fn may_have_unsent_work(&self) -> bool {
        self.changes != Some(0)
    }
}

/// Returns the vanished projects, and tells the user how to get their files. `stores` are the
/// drives that the command's argument `path` selects.
pub fn report(
    context: &CliContext,
    path: Option<&Path>,
    stores: &[StoreSettings],
) -> Vec<VanishedProject> {
    let mut projects = Vec::new();
    for (name, data) in find(context, path, stores) {
        let changes = unsent_changes(context, data.clone());
        let unsent = match changes {
            Some(changes) => count(changes, "unsent change"),
            None => "any unsent changes".to_owned(),
        };
        let data = data.display().to_string();
        let message = format!(
            "project {name} is no longer available on the server, but its cached files and \
             {unsent} are kept: get them with `larder export {data} FOLDER`, then delete {data}"
        );
        eprintln!("larder: {}", escape::line(&message));
        projects.push(VanishedProject {
            name,
            data,
            changes,
        });
    }
    projects
}

/// Returns the name and the data directory of each vanished project, without opening any.
pub fn find(
    context: &CliContext,
    path: Option<&Path>,
    stores: &[StoreSettings],
) -> Vec<(String, PathBuf)> {
    let is_about_one_project = match path {
        Some(path) => target::projects_in(path).unwrap_or_default().is_empty(),
        None => context.options.data.is_some(),
    };
    if is_about_one_project {
        return Vec::new();
    }

    let parents = stores.iter().filter_map(|store| store.data.parent());
    let mut folders: BTreeSet<PathBuf> = parents.map(Path::to_path_buf).collect();
    if path.is_none() {
        let urls = RegisteredServer::registered_urls();
        folders.extend(urls.iter().filter_map(|url| devices_folder(url)));
    }

    let mounted = target::mounted().unwrap_or_default();
    let mut found = Vec::new();
    for folder in folders {
        let Some(known) = KnownProjects::load(&folder) else {
            continue;
        };
        for project in known.vanished {
            let Some(data) = ProjectUrl::find_in(&folder, &known.server, &project.id) else {
                continue;
            };
            // A project that is still mounted reports this itself.
            if mounted.iter().all(|(other, _)| *other != data) {
                found.push((project.name, data));
            }
        }
    }
    found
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
