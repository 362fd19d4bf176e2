//! Lists the projects that this device's user is a member of.

use crate::ApiClient;
use crate::connection::CallOptions;
use crate::origin::HOME_PROJECT;
use http::Method;
use larder_core::{Name, Result, Role};
use larder_rest_proto::{ListPage, Project};
use std::time::Duration;

/// The number of projects to request at a time.
const PAGE_SIZE: usize = 1000;
/// The maximum number of pages read for one list. The list can be long, because admins also receive
/// other users' projects.
const MAX_PAGES: usize = 100;

/// A project of which the user is a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnProject {
    /// The project ID on the server, which is a valid file name.
    pub id: String,
    /// The name as the user sees it: a valid file name that is unique among the user's projects.
    pub name: String,
    /// The user's role.
    pub role: Role,
}

impl ApiClient {
    /// Returns the user's projects: `home` first, then owned projects, then the rest. `deadline`
    /// shortens how long each request waits for an unresponsive server.
    ///
    /// # Errors
    /// `Denied` if this machine is no longer a registered device; connection errors.
    pub fn own_projects(&self, deadline: Option<Duration>) -> Result<Vec<OwnProject>> {
        let options = CallOptions {
            deadline,
            ..CallOptions::default()
        };

        let mut projects = Vec::new();
        let mut cursor = String::new();
        for _ in 0..MAX_PAGES {
            let path = format!("/api/projects?limit={PAGE_SIZE}{cursor}");
            let page: ListPage<Project> =
                self.json_with_options(Method::GET, &path, Vec::new(), options)?;
            projects.extend(page.items);
            let Some(next) = page.next_cursor else { break };
            cursor = format!("&cursor={next}");
        }
        Ok(select_own(projects))
    }
}

/// Keeps the projects that the user is a member of, and sorts them.
fn select_own(projects: Vec<Project>) -> Vec<OwnProject> {
    let mut own = Vec::new();
    for Project { id, name, role, .. } in projects {
        // Both become parts of paths, so a server must not be able to send `..`.
        if let Some(role) = role
            && Name::new(id.as_str()).is_ok()
            && Name::new(name.as_str()).is_ok()
        {
            own.push(OwnProject { id, name, role });
        }
    }

    own.sort_by_key(|project| match project.role {
        _ if project.id == HOME_PROJECT => 0,
        Role::Owner => 1,
        Role::Editor => 2,
        Role::Viewer => 3,
    });
    own
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let projects = select_own(page.items);
        let names: Vec<&str> = projects
            .iter()
            .map(|project| project.name.as_str())
            .collect();
        assert_eq!(names, ["home", "Our photos"]);
    }
}
