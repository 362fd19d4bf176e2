//! Expands the optional PATH of a command that treats all projects as one drive.

use super::api_server::{ApiServer, ServerOption};
use crate::context::CliContext;
use crate::project_path::{ProjectPath, ProjectSource};
use crate::target;
use larder_core::{DrivePath, Result};
use larder_device::credentials::RegisteredServer;
use larder_rest_proto::Project;
use larder_system::shell::shell_quote;
use std::path::{Path, PathBuf};

/// Returns the folders that `path` stands for, each within one project and in a form that commands
/// accept. The top of a mount of all projects stands for each of them, and so does `None`.
///
/// # Errors
/// Errors from reading the mount table; without `path`, errors from listing the projects.
pub fn expand(
    context: &CliContext,
    server: &ServerOption,
    path: Option<&Path>,
) -> Result<Vec<PathBuf>> {
    let Some(path) = path else {
        return all_projects(&server.find(context)?);
    };
    let projects = target::projects_in(path)?;
    if projects.is_empty() {
        return Ok(vec![path.to_owned()]);
    }
    Ok(projects.into_iter().map(|(_, dir)| dir).collect())
}

/// Returns the mount point of each of the user's projects, or else its name.
fn all_projects(server: &ApiServer) -> Result<Vec<PathBuf>> {
    let mut mounted = Vec::new();
    for (_, dir) in target::mounted_projects()? {
        if let Ok(parsed) = ProjectPath::parse(&dir.to_string_lossy())
            && parsed
                .source
                .as_ref()
                .is_some_and(|source| is_on(server, source))
        {
            mounted.push((parsed.project, dir));
        }
    }

    let mut folders = Vec::new();
    for project in server.list::<Project>("/api/projects")? {
        // An admin also sees the projects of others, but not their files.
        if project.role.is_none() {
            continue;
        }
        let mount = mounted
            .iter()
            .find(|(own, _)| *own == project.id || *own == project.name);
        folders.push(match mount {
            Some((_, dir)) => dir.clone(),
            None => project.name.into(),
        });
    }
    Ok(folders)
}

fn is_on(server: &ApiServer, source: &ProjectSource) -> bool {
    match source {
        ProjectSource::Drive(data) => server.store().is_some_and(|store| store.data == *data),
        ProjectSource::Server(url) => server
            .login()
            .is_some_and(|login| login.url == RegisteredServer::first_url(url)),
    }
}

/// A folder as the user has named it, for printing the paths below it in the same way.
pub struct NamedFolder<'a> {
    /// The folder as a command's argument.
    pub argument: &'a Path,
    /// The folder's path in its project, in the REST API's format.
    pub path: &'a str,
}

impl NamedFolder<'_> {
    /// Returns true if `path`, in the REST API's format, is this folder or is below it.
    pub fn contains(&self, path: &str) -> bool {
        Path::new(path.trim_matches('/')).starts_with(self.path.trim_matches('/'))
    }

    /// Returns `path`, which this folder contains, in a form that can be pasted into a shell.
    pub fn pasteable(&self, path: &str) -> String {
        let depth = self.path.split('/').filter(|name| !name.is_empty()).count();
        let mut full = self.argument.to_owned();
        for name in DrivePath::from_text(path)
            .unwrap_or_default()
            .names()
            .iter()
            .skip(depth)
        {
            full.push(name.to_string());
        }
        shell_quote(&full.to_string_lossy())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_continue_the_argument() {
        for (argument, path, expected) in [
            ("home", "", "'home/Trips/New York'"),
            ("/mnt/home/Trips/", "Trips", "'/mnt/home/Trips/New York'"),
            (".", "Trips", "'./New York'"),
        ] {
            let argument = Path::new(argument);
            let folder = NamedFolder { argument, path };
            assert_eq!(folder.pasteable("Trips/New York"), expected);
            assert_eq!(folder.contains("Trips 2/a"), path.is_empty());
        }
    }
}
