//! Expands the optional PATH of a command that treats all projects as one drive.

use super::api_server::{ApiServer, ServerOption};
use crate::context::CliContext;
use crate::named_path::NamedPath;
use crate::project_path::{ProjectPath, ProjectSource};
use crate::target;
use larder_core::Result;
use larder_device::credentials::RegisteredServer;
use larder_rest_proto::Project;
use std::path::{Path, PathBuf};

/// A file or folder within one project.
pub struct PathArgument {
    /// The form that commands accept.
    pub argument: PathBuf,
    pub target: ProjectPath,
}

impl PathArgument {
    /// Parses a path in a mount, or `PROJECT/PATH`.
    ///
    /// # Errors
    /// Errors from [`ProjectPath::parse`].
    pub fn parse(argument: impl Into<PathBuf>) -> Result<Self> {
        let argument: PathBuf = argument.into();
        let target = ProjectPath::parse(&argument.to_string_lossy())?;
        Ok(Self { argument, target })
    }

    /// Returns the top of a project on the default server. The name is not parsed, because it would
    /// be a relative path inside a mount.
    pub fn project(name: String) -> Self {
        Self {
            argument: name.clone().into(),
            target: ProjectPath {
                source: None,
                project: name,
                path: String::new(),
            },
        }
    }

    pub fn named(&self) -> NamedPath<'_> {
        NamedPath {
            argument: &self.argument,
            path: &self.target.path,
        }
    }
}

/// Returns the folders that `path` stands for. The top of a mount of all projects stands for each
/// of them, and so does `None`.
///
/// # Errors
/// Errors from [`ProjectPath::parse`]; without `path`, errors from listing the projects.
pub fn expand(
    context: &CliContext,
    server: &ServerOption,
    path: Option<&Path>,
) -> Result<Vec<PathArgument>> {
    match path {
        Some(path) => target::split_by_project(path)?
            .into_iter()
            .map(PathArgument::parse)
            .collect(),
        None => all_projects(&server.find(context)?),
    }
}

/// Returns the mount point of each of the user's projects, or else its name.
fn all_projects(server: &ApiServer) -> Result<Vec<PathArgument>> {
    let mut mounted = Vec::new();
    for (_, dir) in target::mounted_projects()? {
        if let Ok(folder) = PathArgument::parse(dir)
            && let Some(source) = &folder.target.source
            && is_on(server, source)
        {
            mounted.push(folder);
        }
    }

    let mut folders = Vec::new();
    for project in server.list::<Project>("/api/projects")? {
        // An admin also sees the projects of others, but not their files.
        if project.role.is_none() {
            continue;
        }
        let position = mounted
            .iter()
            .position(|mount| [&project.id, &project.name].contains(&&mount.target.project));
        folders.push(match position {
            Some(position) => mounted.remove(position),
            None => PathArgument::project(project.name),
        });
    }
    Ok(folders)
}

/// Returns true if `source` is the drive of `server`.
pub(super) fn is_on(server: &ApiServer, source: &ProjectSource) -> bool {
    match source {
        ProjectSource::Drive(data) => server.store().is_some_and(|store| store.data == *data),
        ProjectSource::Server(url) => server
            .login()
            .is_some_and(|login| login.url == RegisteredServer::first_url(url)),
    }
}
