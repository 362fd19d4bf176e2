//! The projects of a server that this device's user is a member of: asks for them each minute, and keeps the
//! last answer for times without a connection.

use crate::ApiClient;
use crate::origin::HOME;
use crate::saved::save_json;
use larder_core::{Name, Result, Role};
use larder_drive::{Stoppable, Worker};
use larder_messages::Project;
use larder_store::log::Disk;
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Time between two questions.
const PERIOD: Duration = Duration::from_secs(60);
/// Maximum number of answers that are read for one list. Admins also get the projects of others.
const PAGES_MAX: usize = 100;
/// File with the last list, in the folder with the data directories of the projects.
const KNOWN: &str = "projects.json";

/// A project of which the user is a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnProject {
    /// The id at the server.
    pub id: String,
    /// The name under which the user sees it. No other project has it.
    pub name: String,
}

/// The last list of a server.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownProjects {
    /// The URL of the server.
    pub server: String,
    /// The projects.
    pub projects: Vec<OwnProject>,
}

impl KnownProjects {
    /// Returns the list that was saved in `folder`, if there is one.
    pub fn saved(folder: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(folder.join(KNOWN)).ok()?).ok()
    }

    /// Saves the list in `folder`.
    pub fn save(&self, folder: &Path) -> Result<()> {
        save_json(&Disk::new(folder.to_owned(), None), KNOWN, self)
    }
}

/// Returns the projects in an answer of which the user is a member, with their places in the list: `home`
/// first, then those that the user owns. Their ids and their names become names of folders.
fn own(projects: Vec<Project>) -> impl Iterator<Item = (usize, OwnProject)> {
    let is_name = |text: &str| Name::new(text).is_ok();
    projects.into_iter().filter_map(move |Project { id, name, role, .. }| {
        let place = match role? {
            _ if id == HOME => 0,
            Role::Owner => 1,
            Role::Editor => 2,
            Role::Viewer => 3,
        };
        (is_name(&id) && is_name(&name)).then_some((place, OwnProject { id, name }))
    })
}

/// Asks a server for the projects, again and again.
pub struct ProjectFollower {
    connection: ApiClient,
    state: Mutex<FollowedProjects>,
    changed: Condvar,
}

#[derive(Default)]
struct FollowedProjects {
    /// The last answer, until it is taken.
    listed: Option<Vec<OwnProject>>,
    /// Ask now.
    hurries: bool,
    ended: bool,
}

impl ProjectFollower {
    /// Creates a follower that asks over `connection`.
    pub fn new(connection: ApiClient) -> Arc<Self> {
        Arc::new(Self { connection, state: Mutex::default(), changed: Condvar::new() })
    }

    /// Starts to ask each minute, the first time in a minute.
    pub fn start(self: &Arc<Self>) -> Result<Worker<Self>> {
        Worker::spawn("larder-projects", self, Self::run)
    }

    fn run(&self) {
        loop {
            let mut state = self.state.lock();
            let is_idle = |state: &mut FollowedProjects| !state.hurries && !state.ended;
            self.changed.wait_while_for(&mut state, is_idle, PERIOD);
            if state.ended {
                return;
            }
            state.hurries = false;
            drop(state);
            match self.ask() {
                Ok(listed) => self.state.lock().listed = Some(listed),
                // The server may be back in a minute.
                Err(error) => tracing::debug!(%error, "projects not listed"),
            }
        }
    }

    /// Asks for the projects. Those that matter most to the user come first.
    ///
    /// # Errors
    /// `Denied` if this machine is not a device of the server any more; errors from reaching the server.
    pub fn ask(&self) -> Result<Vec<OwnProject>> {
        let mut cursor = None;
        let mut projects = Vec::new();
        for _ in 0..PAGES_MAX {
            let page = self.connection.projects(cursor.as_deref())?;
            projects.extend(own(page.items));
            let Some(next) = page.next_cursor else { break };
            cursor = Some(next);
        }
        projects.sort_by_key(|(place, _)| *place);
        Ok(projects.into_iter().map(|(_, project)| project).collect())
    }

    /// Asks soon, without waiting for the end of the minute.
    pub fn hurry(&self) {
        self.state.lock().hurries = true;
        self.changed.notify_all();
    }

    /// Returns the last answer, unless it was returned before.
    pub fn take(&self) -> Option<Vec<OwnProject>> {
        self.state.lock().listed.take()
    }
}

impl Stoppable for ProjectFollower {
    fn stop(&self) {
        self.state.lock().ended = true;
        self.changed.notify_all();
        self.connection.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_messages::ListPage;

    #[test]
    fn only_own_projects_with_names_of_folders_are_mounted() {
        let answer = r#"{"items": [
            {"id": "home", "name": "home", "role": "owner", "used": 5, "members": 2},
            {"id": "p1", "name": "Our photos", "role": "viewer", "used": 0, "members": 1},
            {"id": "p2", "name": "of others", "role": null, "used": 0, "members": 1},
            {"id": "p3", "name": "../../etc", "role": "owner", "used": 0, "members": 1},
            {"id": "..", "name": "up", "role": "owner", "used": 0, "members": 1}
        ], "next_cursor": null}"#;
        let page: ListPage<Project> = serde_json::from_str(answer).expect("the text is valid JSON");
        let projects: Vec<(usize, OwnProject)> = own(page.items).collect();
        let names: Vec<(usize, &str)> = projects.iter().map(|(at, it)| (*at, it.name.as_str())).collect();
        assert_eq!((names, page.next_cursor), (vec![(0, "home"), (3, "Our photos")], None));
    }

    #[test]
    fn the_last_list_is_kept_for_times_without_a_server() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        assert_eq!(KnownProjects::saved(folder.path()), None);
        let project = OwnProject { id: "p1".into(), name: "photos".into() };
        let known = KnownProjects { server: "https://host".into(), projects: vec![project] };
        known.save(folder.path()).expect("the list is saved");
        assert_eq!(KnownProjects::saved(folder.path()), Some(known));
    }
}
