//! Tracks the projects that this device's user is a member of. Polls the server every minute, and
//! saves the last list for offline use.

use crate::ApiClient;
use crate::origin::HOME_PROJECT;
use crate::state_file::save_json;
use larder_core::{Name, Result, Role};
use larder_drive::{Stoppable, Worker};
use larder_rest_proto::Project;
use larder_store::log::Disk;
use larder_store::workers::WaitQueue;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of pages read for one list. The list can be long, because admins also receive
/// other users' projects.
const MAX_PAGES: usize = 100;
/// The file that stores the last list, in the folder that contains the projects' data directories.
const PROJECTS_FILE: &str = "projects.json";

/// A project of which the user is a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnProject {
    /// The project ID on the server.
    pub id: String,
    /// The name as the user sees it, which is unique among the user's projects.
    pub name: String,
}

/// The most recent project list from a server.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownProjects {
    /// The URL of the server.
    pub server: String,
    /// The projects.
    pub projects: Vec<OwnProject>,
    /// The projects that are no longer listed, but still have a data directory on this device.
    #[serde(default)]
    pub vanished: Vec<OwnProject>,
}

impl KnownProjects {
    /// Returns the list that was saved in `folder`, if there is one.
    pub fn load(folder: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(folder.join(PROJECTS_FILE)).ok()?).ok()
    }

    /// Saves the list in `folder`.
    pub fn save(&self, folder: &Path) -> Result<()> {
        save_json(&Disk::new(folder.to_owned(), None), PROJECTS_FILE, self)
    }
}

/// Keeps the projects that the user is a member of, and ranks them: `home` first, then owned
/// projects, then the rest. IDs and names must be valid file names, because they are used as folder
/// names.
fn rank_own_projects(projects: Vec<Project>) -> impl Iterator<Item = (usize, OwnProject)> {
    let is_name = |text: &str| Name::new(text).is_ok();
    projects
        .into_iter()
        .filter_map(move |Project { id, name, role, .. }| {
            let rank = match role? {
                _ if id == HOME_PROJECT => 0,
                Role::Owner => 1,
                Role::Editor => 2,
                Role::Viewer => 3,
            };
            (is_name(&id) && is_name(&name)).then_some((rank, OwnProject { id, name }))
        })
}

/// Polls a server for the user's projects.
pub struct ProjectFollower {
    connection: ApiClient,
    state: Mutex<FollowerState>,
    changed: WaitQueue,
}

#[derive(Default)]
struct FollowerState {
    /// The latest list, or `None` once the caller has taken it.
    latest: Option<Vec<OwnProject>>,
    /// True to poll immediately.
    poll_requested: bool,
    stopped: bool,
}

impl ProjectFollower {
    /// Creates a follower that polls over `connection`.
    pub fn new(connection: ApiClient) -> Arc<Self> {
        Arc::new(Self {
            connection,
            state: Mutex::default(),
            changed: WaitQueue::new(),
        })
    }

    /// Starts polling every minute, beginning one minute from now.
    pub fn start(self: &Arc<Self>) -> Result<Worker<Self>> {
        Worker::spawn("larder-projects", self, Self::run)
    }

    fn run(&self) {
        loop {
            let mut state = self.state.lock();
            let is_idle = |state: &mut FollowerState| !state.poll_requested && !state.stopped;
            self.changed
                .wait_while_for(&mut state, is_idle, POLL_INTERVAL);
            if state.stopped {
                return;
            }
            state.poll_requested = false;
            drop(state);
            match self.fetch_projects() {
                Ok(latest) => self.state.lock().latest = Some(latest),
                // The server may be back in a minute.
                Err(error) => tracing::debug!(%error, "failed to list projects"),
            }
        }
    }

    /// Fetches the project list, with the projects most relevant to the user first.
    ///
    /// # Errors
    /// `Denied` if this machine is no longer a registered device; connection errors.
    pub fn fetch_projects(&self) -> Result<Vec<OwnProject>> {
        let mut cursor = None;
        let mut projects = Vec::new();
        for _ in 0..MAX_PAGES {
            let page = self.connection.projects(cursor.as_deref())?;
            projects.extend(rank_own_projects(page.items));
            let Some(next) = page.next_cursor else { break };
            cursor = Some(next);
        }
        projects.sort_by_key(|(rank, _)| *rank);
        Ok(projects.into_iter().map(|(_, project)| project).collect())
    }

    /// Triggers a poll without waiting for the next interval.
    pub fn poll_now(&self) {
        self.state.lock().poll_requested = true;
        self.changed.notify_all();
    }

    /// Returns the latest list, unless it has already been taken.
    pub fn take_latest(&self) -> Option<Vec<OwnProject>> {
        self.state.lock().latest.take()
    }
}

impl Stoppable for ProjectFollower {
    fn stop(&self) {
        self.state.lock().stopped = true;
        self.changed.notify_all();
        self.connection.shut_down();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_rest_proto::ListPage;

    #[test]
    fn keeps_only_own_projects_with_valid_folder_names() {
        let response = r#"{"items": [
            {"id": "home", "name": "home", "role": "owner", "used": 5, "members": 2},
            {"id": "p1", "name": "Our photos", "role": "viewer", "used": 0, "members": 1},
            {"id": "p2", "name": "of others", "role": null, "used": 0, "members": 1},
            {"id": "p3", "name": "../../etc", "role": "owner", "used": 0, "members": 1},
            {"id": "..", "name": "up", "role": "owner", "used": 0, "members": 1}
        ], "next_cursor": null}"#;
        let page: ListPage<Project> =
            serde_json::from_str(response).expect("the text is valid JSON");
        let projects: Vec<(usize, OwnProject)> = rank_own_projects(page.items).collect();
        let names: Vec<(usize, &str)> = projects
            .iter()
            .map(|(rank, project)| (*rank, project.name.as_str()))
            .collect();
        assert_eq!(
            (names, page.next_cursor),
            (vec![(0, "home"), (3, "Our photos")], None)
        );
    }

    #[test]
    fn last_list_is_saved_for_offline_use() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        assert_eq!(KnownProjects::load(folder.path()), None);
        let project = OwnProject {
            id: "p1".into(),
            name: "photos".into(),
        };
        let known = KnownProjects {
            server: "https://host".into(),
            projects: vec![project],
            vanished: Vec::new(),
        };
        known.save(folder.path()).expect("the list is saved");
        assert_eq!(KnownProjects::load(folder.path()), Some(known));
    }
}
