//! `larder versions`, `deleted` and `restore` for a project that is not mounted on this machine. The REST API
//! answers them.

use super::team_server::{ServerOption, TeamServer};
use crate::cli::context::CliContext;
use crate::cli::project_path::{ProjectPath, is_on_this_machine};
use crate::config::data_directory::holds_drive;
use crate::control::history::{DeletedAnswer, GoneAnswer, NodeAnswer, RestoreAnswer, VersionAnswer};
use larder_core::percent::encoded;
use larder_core::{Error, ErrorKind, Result};
use larder_store::catalog::Author;
use serde::Deserialize;
use serde_json::{Value, json};
use std::path::Path;

/// A path in a project that is not mounted here.
pub struct ProjectHistory {
    server: TeamServer,
    /// Address of the calls about the project.
    project: String,
    /// Name or id of the project, as the user gave it.
    name: String,
    path: String,
}

/// A version, as the REST API describes one.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ListedVersion {
    number: u64,
    #[serde(rename = "type")]
    kind: String,
    size: u64,
    modified_at: String,
    until: Option<String>,
    now_at: Option<String>,
    by: Author,
}

/// A deleted entry, as the REST API describes one.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ListedDeletion {
    path: String,
    #[serde(rename = "type")]
    kind: String,
    size: u64,
    deleted_at: String,
    by: Author,
}

/// The answer to a restore.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RestoredFile {
    file: RestoredPath,
    members: u64,
    left: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RestoredPath {
    path: String,
}

impl ProjectHistory {
    /// Returns the project of `argument`, or `None` for a path in a mount, and for one that begins with no
    /// project: earlier versions looked for it in `home`.
    ///
    /// # Errors
    /// Errors from [`CliContext::target`] and of the server.
    pub fn find(context: &CliContext, argument: &Path) -> Result<Option<Self>> {
        let Some(text) = argument.to_str().filter(|text| !is_on_this_machine(text)) else { return Ok(None) };
        if context.target(argument)?.source.is_some() {
            return Ok(None);
        }
        let ProjectPath { project, path, .. } = ProjectPath::parse(text)?;
        let server = ServerOption::default().find(context)?;
        match server.project(&project) {
            Ok(address) => Ok(Some(Self { server, project: address, name: project, path })),
            Err(error) if error.kind() == ErrorKind::NotFound && holds_drive(&context.store()?.data) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the path of `other`, which must be in the same project.
    ///
    /// # Errors
    /// `Invalid` if it is in another project; errors from [`ProjectPath::parse`].
    pub fn path_beside(&self, other: &Path) -> Result<String> {
        let there = ProjectPath::parse(&other.to_string_lossy())?;
        if there.project != self.name {
            let what = format!("{} is not in the project {}", other.display(), self.name);
            return Err(
                Error::invalid(what).advise(format!("name a path such as {}/{}", self.name, self.path))
            );
        }
        Ok(there.path)
    }

    /// Prints the versions of the path.
    pub fn versions(&self, context: &CliContext, text: fn(&[VersionAnswer]) -> String) -> Result<()> {
        let path = encoded(&self.path);
        let versions = self.server.list(&format!("{}/versions?path={path}", self.project))?;
        context.show(&Value::Array(versions), |versions: Vec<ListedVersion>| {
            let answers: Vec<VersionAnswer> = versions.into_iter().map(VersionAnswer::from).collect();
            text(&answers)
        })
    }

    /// Prints up to `limit` entries that were deleted from the folder.
    pub fn deleted(
        &self,
        context: &CliContext,
        limit: usize,
        text: fn(&DeletedAnswer) -> String,
    ) -> Result<()> {
        let path = encoded(&self.path);
        let deleted = self.server.list_up_to(&format!("{}/trash?path={path}", self.project), limit)?;
        context.show(&Value::Array(deleted), |deleted: Vec<ListedDeletion>| {
            let deleted = deleted.into_iter().map(GoneAnswer::from).collect();
            text(&DeletedAnswer { path: format!("/{}", self.path), deleted, next: None })
        })
    }

    /// Restores the version with a number, that of a time, or the last one that is not the present one.
    pub fn restore(
        &self,
        context: &CliContext,
        number: Option<u64>,
        at: Option<String>,
        to: Option<String>,
        text: fn(&RestoreAnswer) -> String,
    ) -> Result<()> {
        let version = json!({ "path": self.path, "number": number, "at": at, "to": to });
        let restored =
            self.server.ask("POST", &format!("{}/versions/restore", self.project), Some(version))?;
        context.show(&restored, |RestoredFile { file, members, left }: RestoredFile| {
            text(&RestoreAnswer {
                path: format!("/{}", file.path),
                members,
                left,
                ..RestoreAnswer::default()
            })
        })
    }
}

impl From<ListedVersion> for VersionAnswer {
    fn from(version: ListedVersion) -> Self {
        let ListedVersion { number, kind, size, modified_at, until, now_at, by } = version;
        let node = NodeAnswer { kind, size_bytes: size, modified: modified_at, ..NodeAnswer::default() };
        Self { node, version: number, until, now_at, by, ..Self::default() }
    }
}

impl From<ListedDeletion> for GoneAnswer {
    fn from(gone: ListedDeletion) -> Self {
        let ListedDeletion { path, kind, size, deleted_at, by } = gone;
        let name = path.rsplit('/').next().unwrap_or_default().to_owned();
        let node = NodeAnswer { kind, size_bytes: size, ..NodeAnswer::default() };
        Self { node, name, deleted: deleted_at, by }
    }
}
