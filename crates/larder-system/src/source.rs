//! The source of a mount, as the mount table shows it. It names a data directory, and the part of
//! its drive that is mounted:
//!
//! | source | files |
//! |---|---|
//! | `DATA` | the `home` project of a server, or the only project of a device |
//! | `DATA/@projects` | all of the user's projects, as folders |
//! | `DATA/@projects/PROJECT` | one project, by its ID or name |
//!
//! Only `DATA` exists on disk. The other forms are recognized without any file system access,
//! because a user may not be able to read the data directory of a mount.

use std::path::{Path, PathBuf};

/// The name that separates the data directory from the project.
const PROJECTS: &str = "@projects";

/// The part of a drive that a mount shows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// The `home` project of a server, or the only project of a device.
    Default,
    /// All of the user's projects.
    AllProjects,
    /// The project with this ID or name.
    Project(String),
}

/// A data directory, and the part of its drive that is mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountSource {
    /// The data directory.
    pub data: PathBuf,
    /// The mounted part of the drive.
    pub scope: Scope,
}

impl MountSource {
    /// Splits a source into its parts.
    pub fn parse(source: &Path) -> Self {
        let parent = source.parent().unwrap_or(source);
        let (data, scope) = if parent.ends_with(PROJECTS) {
            let project = source.file_name().unwrap_or_default().to_string_lossy();
            let data = parent.parent().unwrap_or(parent);
            (data, Scope::Project(project.into_owned()))
        } else if source.ends_with(PROJECTS) {
            (parent, Scope::AllProjects)
        } else {
            (source, Scope::Default)
        };
        Self {
            data: data.to_owned(),
            scope,
        }
    }

    /// Returns the source as the mount table shows it.
    pub fn path(&self) -> PathBuf {
        match &self.scope {
            Scope::Default => self.data.clone(),
            Scope::AllProjects => all_projects(&self.data),
            Scope::Project(project) => one_project(&self.data, project),
        }
    }
}

/// Returns the source that stands for all projects in the data directory `data`.
pub fn all_projects(data: &Path) -> PathBuf {
    data.join(PROJECTS)
}

/// Returns the source that stands for one project in the data directory `data`.
pub fn one_project(data: &Path, project: &str) -> PathBuf {
    all_projects(data).join(project)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_names_a_data_directory_and_a_scope() {
        let data = Path::new("/srv/projects");
        for (source, scope) in [
            (data.to_owned(), Scope::Default),
            (all_projects(data), Scope::AllProjects),
            (
                one_project(data, "Taxes 2026"),
                Scope::Project("Taxes 2026".into()),
            ),
        ] {
            let data = data.to_owned();
            assert_eq!(MountSource::parse(&source), MountSource { data, scope });
        }
    }
}
