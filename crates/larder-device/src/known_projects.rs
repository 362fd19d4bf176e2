//! The list of the projects that a device mirrors, in `mirrors.json`.
//!
//! Only the process that has the data directory open writes the list. Commands read it to find the
//! project that a path in a mount belongs to.

use crate::state_file::read_json;
use larder_client::{OwnProject, save_json};
use larder_core::{ProjectNumber, Result, Role};
use larder_store::log::Disk;
use larder_system::json_path;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The file in the data directory that lists the projects.
pub const MIRRORS_FILE: &str = "mirrors.json";

/// A project that a device mirrors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownProject {
    /// The number of the project's catalog in the device's store. Numbers are never reused.
    pub number: ProjectNumber,
    /// The project's ID on the server. For a view of the past, it ends with `@TIME`.
    pub id: String,
    /// The name of the project's folder, which is unique in the list.
    pub name: String,
    /// What the server last said about the project.
    pub state: ProjectState,
}

/// What the server last said about a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProjectState {
    /// The user may change the project, or the server has not been asked yet.
    Writable,
    /// The user is a viewer.
    ReadOnly,
    /// The server no longer lists the project. It keeps its folder, so that the user can copy out
    /// unsent work.
    GoneWithWork,
    /// The server no longer lists the project, and all changes had been sent.
    Gone,
    /// This mirror belongs to a published folder, which tracks the state itself.
    Publishing,
}

impl KnownProject {
    /// Returns true if this is a view of a project's past.
    pub fn is_past(&self) -> bool {
        self.id.contains('@')
    }

    /// Returns true if the server no longer lists the project.
    pub fn is_gone(&self) -> bool {
        matches!(self.state, ProjectState::Gone | ProjectState::GoneWithWork)
    }

    /// Returns true if a mount of all projects has a folder for this one.
    pub fn is_shown(&self) -> bool {
        !self.is_past() && !matches!(self.state, ProjectState::Gone | ProjectState::Publishing)
    }
}

/// The mirror of a published folder. It outlives the folder's removal, so that publishing the
/// folder again can tell the owner's changes from those of other members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPublication {
    /// The mirrored project, whose ID and name need not be unique.
    pub mirror: KnownProject,
    #[serde(with = "json_path")]
    local: PathBuf,
    remote: String,
}

/// The projects that a device mirrors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownProjects {
    /// The projects, with those in the server's list first and in its order.
    pub projects: Vec<KnownProject>,
    /// The mirrors of published folders, which are never mounted.
    #[serde(default)]
    pub publications: Vec<KnownPublication>,
    /// The highest project number so far.
    last_number: u32,
}

impl KnownProjects {
    /// Reads the list in the data directory `data`.
    ///
    /// # Errors
    /// `Corrupt` if the file cannot be parsed; I/O errors.
    pub fn read(data: &Path) -> Result<Self> {
        read_json(data, MIRRORS_FILE).map(Option::unwrap_or_default)
    }

    pub(crate) fn save(&self, data: &Path) -> Result<()> {
        save_json(&Disk::new(data.to_owned(), None), MIRRORS_FILE, self)
    }

    /// Returns the project with this ID or, failing that, with this name.
    pub fn find(&self, project: &str) -> Option<&KnownProject> {
        let by_name = || self.projects.iter().find(|known| known.name == project);
        self.with_id(project).or_else(by_name)
    }

    pub(crate) fn with_id(&self, id: &str) -> Option<&KnownProject> {
        self.projects.iter().find(|known| known.id == id)
    }

    /// Returns the device's project if it has exactly one, not counting views of the past.
    pub fn only(&self) -> Option<&KnownProject> {
        let mut present = self.projects.iter().filter(|known| !known.is_past());
        match (present.next(), present.next()) {
            (Some(only), None) => Some(only),
            _ => None,
        }
    }

    /// Returns a number that no project has had.
    pub(crate) fn allocate_number(&mut self) -> ProjectNumber {
        self.last_number += 1;
        ProjectNumber(self.last_number)
    }

    /// Adds a project that the server has not listed yet.
    pub(crate) fn add(&mut self, id: &str, name: &str) {
        let number = self.allocate_number();
        self.add_numbered(number, id, name);
    }

    /// Like [`KnownProjects::add`], for a project whose number has been allocated.
    pub(crate) fn add_numbered(&mut self, number: ProjectNumber, id: &str, name: &str) {
        self.push(KnownProject {
            number,
            id: id.to_owned(),
            name: name.to_owned(),
            state: ProjectState::Writable,
        });
    }

    /// Returns the mirror through which `local` is published at `remote` in the project `id`, and
    /// adds the mirror if necessary.
    pub(crate) fn publication(
        &mut self,
        local: &Path,
        id: &str,
        name: &str,
        remote: &str,
    ) -> KnownProject {
        if let Some(mirror) = self.find_publication(local, id, remote) {
            return mirror.clone();
        }
        let number = self.allocate_number();
        self.add_publication(number, local, id, name, remote)
    }

    /// Returns the mirror through which `local` is published at `remote` in the project `id`.
    pub(crate) fn find_publication(
        &self,
        local: &Path,
        id: &str,
        remote: &str,
    ) -> Option<&KnownProject> {
        let mut publications = self.publications.iter();
        let known = publications.find(|known| {
            known.local == local && known.mirror.id == id && known.remote == remote
        })?;
        Some(&known.mirror)
    }

    /// Adds the mirror of a published folder, whose number has been allocated.
    pub(crate) fn add_publication(
        &mut self,
        number: ProjectNumber,
        local: &Path,
        id: &str,
        name: &str,
        remote: &str,
    ) -> KnownProject {
        let mirror = KnownProject {
            number,
            id: id.to_owned(),
            name: name.to_owned(),
            state: ProjectState::Publishing,
        };
        self.publications.push(KnownPublication {
            mirror: mirror.clone(),
            local: local.to_owned(),
            remote: remote.to_owned(),
        });
        mirror
    }

    /// Returns the projects, and then the mirrors of published folders.
    pub(crate) fn mirrors(&self) -> impl Iterator<Item = &KnownProject> {
        self.projects
            .iter()
            .chain(self.publications.iter().map(|known| &known.mirror))
    }

    /// Adds an entry for each catalog among `numbers` that has none, which happens only if the list
    /// was lost. Such a catalog may hold unsent work, so the user has to learn about it.
    pub fn add_orphans(&mut self, numbers: &[ProjectNumber]) {
        for &number in numbers {
            self.last_number = self.last_number.max(number.0);
            if self.mirrors().all(|known| known.number != number) {
                let name = format!("unknown-{number}");
                self.push(KnownProject {
                    number,
                    id: name.clone(),
                    name,
                    state: ProjectState::GoneWithWork,
                });
            }
        }
    }

    /// Applies the server's list. `has_work` returns whether a project has unsent changes.
    pub(crate) fn update(
        &mut self,
        listed: &[OwnProject],
        has_work: impl Fn(ProjectNumber) -> bool,
    ) {
        let mut unlisted = std::mem::take(&mut self.projects);
        for project in listed {
            let number = match unlisted.iter().position(|known| known.id == project.id) {
                Some(index) => unlisted.remove(index).number,
                None => self.allocate_number(),
            };
            self.push(KnownProject {
                number,
                id: project.id.clone(),
                name: project.name.clone(),
                state: match project.role {
                    Role::Viewer => ProjectState::ReadOnly,
                    Role::Owner | Role::Editor => ProjectState::Writable,
                },
            });
        }

        for mut known in unlisted {
            if !known.is_past() {
                known.state = if has_work(known.number) {
                    ProjectState::GoneWithWork
                } else {
                    ProjectState::Gone
                };
            }
            self.push(known);
        }
    }

    /// Appends a project, under another name if its name is taken.
    fn push(&mut self, mut project: KnownProject) {
        let mut suffix = 1;
        while self.projects.iter().any(|other| other.name == project.name) {
            project.name = format!("project {}-{suffix}", project.number);
            suffix += 1;
        }
        self.projects.push(project);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(id: &str, name: &str) -> OwnProject {
        OwnProject {
            id: id.to_owned(),
            name: name.to_owned(),
            role: Role::Editor,
        }
    }

    fn shown(known: &KnownProjects) -> Vec<(u32, &str)> {
        let shown = known.projects.iter().filter(|project| project.is_shown());
        shown
            .map(|project| (project.number.0, project.name.as_str()))
            .collect()
    }

    #[test]
    fn a_project_keeps_its_catalog_when_it_is_renamed_or_comes_back() {
        let mut known = KnownProjects::default();
        known.update(&[own("a", "Taxes"), own("b", "Trip")], |_| false);
        known.update(&[own("b", "Holiday")], |_| false);
        assert_eq!(shown(&known), [(2, "Holiday")]);

        known.update(&[own("a", "Taxes"), own("b", "Holiday")], |_| false);
        assert_eq!(shown(&known), [(1, "Taxes"), (2, "Holiday")]);
    }

    #[test]
    fn unsent_work_stays_visible_beside_a_new_project_of_the_same_name() {
        let mut known = KnownProjects::default();
        known.update(&[own("old", "Taxes")], |_| false);
        known.update(&[own("new", "Taxes")], |_| true);
        assert_eq!(shown(&known), [(2, "Taxes"), (1, "project 1-1")]);
    }

    #[test]
    fn a_device_mirrors_all_projects_of_its_user() {
        let listed: Vec<OwnProject> = (0..1000)
            .map(|index| own(&index.to_string(), &index.to_string()))
            .collect();
        let mut known = KnownProjects::default();
        known.update(&listed, |_| false);
        assert_eq!(shown(&known).len(), 1000);
    }

    #[test]
    fn a_catalog_that_lost_its_entry_is_listed_and_its_number_is_not_reused() {
        let mut known = KnownProjects::default();
        known.add_orphans(&[ProjectNumber(7)]);
        known.update(&[own("a", "Taxes")], |_| true);
        assert_eq!(shown(&known), [(8, "Taxes"), (7, "unknown-7")]);
    }
}
