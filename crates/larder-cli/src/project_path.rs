//! Parses arguments that refer to a file in a project: either a path in a mount, or `PROJECT/PATH`.

use super::target::DriveTarget;
use larder_core::{Error, Result};
use larder_device::project_url::ProjectUrl;
use larder_services::HOME;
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
    /// `Invalid` for a local path outside any mount, a URL, or a non-UTF-8 name in a mount; errors
    /// from [`DriveTarget::resolve`].
    pub fn parse(argument: &str) -> Result<Self> {
        let is_local = is_local_path(argument);
        let target = match DriveTarget::resolve(Path::new(argument)) {
            Err(error) if is_local => return Err(error),
            target => target.ok(),
        };

        if let Some(target) = target
            && let Some(data) = target.source.clone()
        {
            let path = String::from_utf8(target.bytes())
                .map_err(|_| Error::invalid(format!("{argument}: its name is not UTF-8")))?;
            let (source, project) = match ProjectUrl::of_source(&data)? {
                Some(url) => (ProjectSource::Server(url.server), url.project),
                None => match MountSource::parse(&data) {
                    MountSource {
                        data,
                        scope: Scope::Project(project),
                    } => (ProjectSource::Drive(data), project),
                    MountSource { data, .. } => (ProjectSource::Drive(data), HOME.to_owned()),
                },
            };
            return Ok(Self {
                source: Some(source),
                project,
                path,
            });
        }

        if is_local {
            let message = format!("{argument} is not in a Larder mount");
            return Err(Error::invalid(message)
                .with_hint("give a path inside a mount, or a project path such as photos/2026"));
        }
        if argument.contains("://") {
            let message = format!(
                "invalid path {argument:?}: expected a project and a path, such as photos/2026"
            );
            return Err(Error::invalid(message).with_hint("for another server, add --server URL"));
        }

        let (project, path) = argument.split_once('/').unwrap_or((argument, ""));
        Ok(Self {
            source: None,
            project: project.to_owned(),
            path: path.trim_matches('/').to_owned(),
        })
    }
}

/// Returns true if `argument` is clearly a local path, because its first component cannot be a
/// project name.
pub fn is_local_path(argument: &str) -> bool {
    let first = argument.split('/').next().unwrap_or_default();
    matches!(first, "" | "." | ".." | "~")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_outside_a_mount_starts_with_a_project() {
        let parse =
            |text: &str| ProjectPath::parse(text).map(|parsed| (parsed.project, parsed.path));
        assert_eq!(
            parse("photos/2026/").expect("the folder is created"),
            ("photos".to_owned(), "2026".to_owned())
        );
        assert_eq!(
            parse("photos").expect("a project"),
            ("photos".to_owned(), String::new())
        );
        for invalid in ["/etc/passwd", "./photos", "..", "https://host/photos", ""] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
