//! Finds the server and the project of a PATH argument, for commands that use the REST API.

use crate::location::{Location, outside_error, path_bytes};
use crate::target::several_projects_error;
use larder_core::{Error, Result};
use larder_device::project_url::ProjectUrl;
use larder_services::HOME;
use larder_system::data_directory::is_device;
use larder_system::source::{MountSource, Scope};
use std::path::{Path, PathBuf};

/// A file or folder of a project.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProjectPath {
    /// Where the project is stored. `None` means the command's default server.
    pub source: Option<ProjectSource>,
    /// Name or id of the project.
    pub project: String,
    /// Path within the project, without leading or trailing slashes. Empty for the root.
    pub path: String,
}

/// Where a mounted project is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProjectSource {
    /// On the server with this URL.
    Server(String),
    /// In the local drive with this data directory.
    Drive(PathBuf),
}

impl ProjectPath {
    /// Parses `argument`.
    ///
    /// # Errors
    /// `Invalid` for a local path outside any project, or a non-UTF-8 name; `NotFound` for a
    /// project that a device's mount does not have; errors from [`Location::parse_online`].
    pub fn parse(argument: &str) -> Result<Self> {
        let (source, project, path) = match Location::parse_online(Path::new(argument))? {
            Location::Project { project, path } => (None, project, path),
            Location::Mounted { target, .. } => {
                let (source, project) = mounted_project(&target.source)?;
                (Some(source), project, target.path)
            }
            Location::AllProjects(mount) => return Err(several_projects_error(&mount)),
            Location::Outside(_) => return Err(outside_error(Path::new(argument))),
        };

        let path = String::from_utf8(path_bytes(&path))
            .map_err(|_| Error::invalid(format!("{argument}: its name is not UTF-8")))?;
        Ok(Self {
            source,
            project,
            path,
        })
    }
}

/// Returns where the project with the mount source `source` is stored, and its name or ID.
fn mounted_project(source: &Path) -> Result<(ProjectSource, String)> {
    if let Some(url) = ProjectUrl::of_source(source)? {
        return Ok((ProjectSource::Server(url.server), url.project));
    }
    let MountSource { data, scope } = MountSource::parse(source);
    let project = match scope {
        Scope::Project(project) => project,
        Scope::Default | Scope::AllProjects => HOME.to_owned(),
    };
    if is_device(&data) {
        return Err(unknown_project_error(&project));
    }
    Ok((ProjectSource::Drive(data), project))
}

/// Returns the error for a project that the user does not have.
pub fn unknown_project_error(project: &str) -> Error {
    Error::not_found(format!("project {project} does not exist"))
        .with_hint("list your projects with `larder project list`")
}
