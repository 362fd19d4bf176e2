//! The place of a file in a project, as commands about projects take it: a path in a mount, or
//! `PROJECT/PATH`.

use super::target::DriveTarget;
use crate::remote::address::RemoteAddress;
use larder_core::{Error, Result};
use larder_team::HOME;
use std::path::{Path, PathBuf};

/// A file or folder of a project.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProjectPath {
    /// Where the project is. `None` means the server that the command finds by itself.
    pub source: Option<ProjectSource>,
    /// Name or id of the project.
    pub project: String,
    /// Path in the project without slashes at its ends; empty for its top.
    pub path: String,
}

/// Where the project of a mount is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProjectSource {
    /// At the server with this URL.
    Server(String),
    /// In the drive in this data directory.
    Drive(PathBuf),
}

impl ProjectPath {
    /// Reads `argument`.
    ///
    /// # Errors
    /// `Invalid` for a path of this machine that is in no mount, for a URL, and for a name in a mount that is
    /// not UTF-8; errors from [`DriveTarget::resolve`].
    pub fn parse(argument: &str) -> Result<Self> {
        let is_here = is_on_this_machine(argument);
        let target = DriveTarget::resolve(Path::new(argument));
        let target = if is_here { Some(target?) } else { target.ok() };
        if let Some((data, target)) = target.and_then(|target| Some((target.source.clone()?, target))) {
            let path = String::from_utf8(target.bytes());
            let path = path.map_err(|_| Error::invalid(format!("{argument}: its name is not UTF-8")))?;
            let (source, project) = match RemoteAddress::read(&data)? {
                Some(at) => (ProjectSource::Server(at.server.clone()), at.lasting_project().to_owned()),
                None => (ProjectSource::Drive(data), HOME.to_owned()),
            };
            return Ok(Self { source: Some(source), project, path });
        }
        if is_here {
            let what = format!("{argument} is in no mount");
            return Err(Error::invalid(what).advise("name a path in a mount, or one such as photos/2026"));
        }
        if argument.contains("://") {
            let what = format!("invalid path {argument:?}: expected a project and a path: photos/2026");
            return Err(Error::invalid(what).advise("for another server, add --server URL"));
        }
        let (project, path) = argument.split_once('/').unwrap_or((argument, ""));
        Ok(Self { source: None, project: project.to_owned(), path: path.trim_matches('/').to_owned() })
    }
}

/// Returns true for a path that cannot begin with a project.
pub fn is_on_this_machine(argument: &str) -> bool {
    let first = argument.split('/').next().unwrap_or_default();
    matches!(first, "" | "." | ".." | "~")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_outside_of_mounts_begins_with_a_project() {
        let parse = |text: &str| ProjectPath::parse(text).map(|place| (place.project, place.path));
        assert_eq!(parse("photos/2026/").expect("a folder"), ("photos".to_owned(), "2026".to_owned()));
        assert_eq!(parse("photos").expect("a project"), ("photos".to_owned(), String::new()));
        for wrong in ["/etc/passwd", "./photos", "..", "https://host/photos", ""] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
