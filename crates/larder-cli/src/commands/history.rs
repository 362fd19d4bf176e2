//! `larder versions`, `deleted` and `restore`. The REST API answers them: on a drive of this machine, which
//! may be a mirror, or at the server of a project that is not mounted here.

use crate::cli::context::CliContext;
use crate::cli::output::{self, Table, count, size};
use crate::cli::project_path::{ProjectPath, is_on_this_machine};
use crate::cli::team::team_server::{ServerOption, TeamServer};
use crate::cli::{escape, progress, prompt, target};
use crate::config::StoreSettings;
use crate::config::data_directory::holds_drive;
use crate::control::client;
use crate::control::protocol::StoreRequest;
use crate::control::store::GcAnswer;
use crate::time::{self, local};
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{DrivePath, Error, ErrorKind, Result};
use larder_drive::Clock;
use larder_messages::{DeletedFile, FileType, FileVersion, RestoredFile, VersionToRestore};
use larder_team::HOME;
use serde::Deserialize;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The most versions that are listed.
const VERSIONS_MAX: usize = 2000;

/// List the versions of a file or folder, also of deleted ones
#[derive(Args, Debug)]
pub struct VersionsArgs {
    /// File or folder, in a mount or in a project, such as photos/2026
    path: PathBuf,
}

/// List deleted files and folders that can be restored
#[derive(Args, Debug)]
pub struct DeletedArgs {
    /// Folder, which may itself be deleted [default: the current one if it is in a mount, else the
    /// top of the drive on this machine, else that of each mounted project]
    path: Option<PathBuf>,
    /// Maximum number of entries
    #[arg(long, value_name = "N", default_value_t = 1000)]
    limit: usize,
    /// Continue after this position, as printed at the end of the previous list
    #[arg(long, value_name = "PLACE", allow_hyphen_values = true)]
    after: Option<String>,
    /// Delete for good what was deleted at or below PATH, or in all projects without PATH, and free its space
    #[arg(long, conflicts_with_all = ["limit", "after"])]
    purge: bool,
}

/// Restore an earlier version, or a deleted file or folder
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// File or folder, in a mount or in a project; a folder comes back with what was deleted with it
    path: PathBuf,
    /// Number of the version, as shown by `larder versions`
    #[arg(long, value_name = "N", conflicts_with = "at")]
    version: Option<u64>,
    /// Restore the state at this time, such as 2026-11-20T18:00:00Z, or 2h for two hours ago
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Restore to this path, where nothing may exist yet
    #[arg(long, value_name = "PATH")]
    to: Option<PathBuf>,
}

/// A page of what was deleted from a folder.
#[derive(Deserialize)]
struct DeletedPage {
    path: String,
    deleted: Vec<DeletedFile>,
    next: Option<String>,
}

/// A path, and who knows its history.
struct PathHistory {
    server: TeamServer,
    /// The address of the calls about its project.
    address: String,
    /// The project as the user has named it; `None` for a drive on this machine.
    project: Option<String>,
    /// The path in the project, as the REST API takes it.
    path: String,
}

impl VersionsArgs {
    /// Lists the versions, the oldest first.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let history = PathHistory::find(context, &self.path)?;
        let versions: Vec<Value> = history.server.list_up_to(&history.list("versions"), VERSIONS_MAX)?;
        context
            .show(&versions.into_iter().rev().collect(), |versions: Vec<FileVersion>| listed(&versions))?;
        Ok(ExitCode::SUCCESS)
    }
}

impl DeletedArgs {
    /// Lists one page of what was deleted.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if self.purge {
            return purge(context, self.path);
        }
        if self.limit == 0 {
            return Err(Error::invalid("--limit: expected 1 or more"));
        }
        let path = self.path.as_deref();
        if let Some(history) = path.map_or(Ok(None), |path| PathHistory::in_project(context, path))? {
            return self.list(context, &history, "").map(|()| ExitCode::SUCCESS);
        }
        let folders = context.resolve_folders(path)?;
        let are_several = folders.len() > 1;
        if are_several && self.after.is_some() {
            return Err(Error::invalid("--after needs the folder of the previous list"));
        }
        let mounts = target::mounted().unwrap_or_default();
        target::for_each_drive(folders, |(store, path)| {
            let mount = mounts.iter().find(|(data, _)| are_several && *data == store.data);
            let title = mount.map_or_else(String::new, |(_, dir)| format!("{}:\n", dir.display()));
            self.list(context, &PathHistory::in_drive(store, path)?, &title)
        })?;
        Ok(ExitCode::SUCCESS)
    }

    fn list(&self, context: &CliContext, folder: &PathHistory, title: &str) -> Result<()> {
        let page = folder.server.page::<Value>(&folder.list("trash"), self.after.clone(), self.limit)?;
        let answer =
            json!({ "path": output::path(&folder.path), "deleted": page.items, "next": page.next_cursor });
        context.show(&answer, |page| format!("{title}{}", deleted(&page)))
    }
}

impl RestoreArgs {
    /// Restores, and prints where.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let at = self.at.map(|at| time::parse(&at, Clock::system().now())).transpose()?.map(time::exact);
        let history = PathHistory::find(context, &self.path)?;
        let to = self.to.map(|to| history.path_beside(&self.path, &to)).transpose()?;
        let PathHistory { server, address, path, .. } = history;
        let version = VersionToRestore { path, number: self.version, at, to };
        let answer = server.ask("POST", &format!("{address}/versions/restore"), Some(json!(version)))?;
        context.show(&answer, |answer| restored(&answer))?;
        Ok(ExitCode::SUCCESS)
    }
}

impl PathHistory {
    fn find(context: &CliContext, argument: &Path) -> Result<Self> {
        if let Some(history) = Self::in_project(context, argument)? {
            return Ok(history);
        }
        let (store, path) = context.resolve(argument)?;
        Self::in_drive(store, path)
    }

    fn in_drive(store: StoreSettings, path: Vec<u8>) -> Result<Self> {
        let text = DrivePath::parse(&path)?.to_text();
        let server = TeamServer::for_history(store, path);
        Ok(Self { server, address: format!("/api/projects/{HOME}"), project: None, path: text })
    }

    /// Returns `None` for a path in a mount, and for one that begins with no project: earlier versions looked
    /// for it in `home`.
    fn in_project(context: &CliContext, argument: &Path) -> Result<Option<Self>> {
        let Some(text) = argument.to_str().filter(|text| !is_on_this_machine(text)) else { return Ok(None) };
        if context.target(argument)?.source.is_some() {
            return Ok(None);
        }
        let ProjectPath { project, path, .. } = ProjectPath::parse(text)?;
        let server = ServerOption::default().find(context)?;
        match server.project(&project) {
            Err(error) if error.kind() == ErrorKind::NotFound && holds_drive(&context.store()?.data) => {
                Ok(None)
            }
            address => Ok(Some(Self { address: address?, server, project: Some(project), path })),
        }
    }

    /// Returns the address of a list about the path.
    fn list(&self, name: &str) -> String {
        format!("{}/{name}?path={}", self.address, encoded(&self.path))
    }

    /// Returns the path of `other`, which must be in the same project. `own` is the argument for this path.
    fn path_beside(&self, own: &Path, other: &Path) -> Result<String> {
        let Some(project) = &self.project else { return Ok(target::path_beside(own, other)?.to_text()) };
        let there = ProjectPath::parse(&other.to_string_lossy())?;
        if there.project != *project {
            let what = format!("{} is not in the project {project}", other.display());
            return Err(Error::invalid(what).advise(format!("name a path such as {project}/{}", self.path)));
        }
        Ok(there.path)
    }
}

/// Deletes for good what was deleted, and frees its space. Asks first if that concerns all projects.
fn purge(context: &CliContext, path: Option<PathBuf>) -> Result<ExitCode> {
    let (store, path) = match path {
        Some(path) => context.resolve(&path).map(|(store, path)| (store, Some(path)))?,
        None => (context.store()?, None),
    };
    let question = "Delete all deleted files of all projects for good? No one can restore them then. [y/N] ";
    if path.is_none() && prompt::can_ask() && !prompt::confirm(question)? {
        return Ok(ExitCode::FAILURE);
    }
    let purged: u64 = client::decoded(&progress::ask(&store, StoreRequest::Purge { path }.into())?)?;
    let collected = progress::ask(&store, StoreRequest::Gc { accept_clock: false }.into())?;
    let freed_bytes = client::decoded::<GcAnswer>(&collected)?.freed_bytes;
    // The space at the end of the log is freed once the disk is nearly full.
    let freed = if freed_bytes == 0 { String::new() } else { format!(", and freed {}", size(freed_bytes)) };
    let line = format!("Deleted {} for good{freed}", count(purged, "item"));
    context.print(&line, &json!({ "purged": purged, "freed_bytes": freed_bytes }));
    Ok(ExitCode::SUCCESS)
}

fn listed(versions: &[FileVersion]) -> String {
    let mut table = Table::new(["Version", "Modified", "Size", "Kind", "Until", "By", "Now at"]);
    for version in versions {
        table.add([
            version.number.to_string(),
            local(&version.modified_at),
            size(version.size),
            version.kind.word().to_owned(),
            version.until.as_deref().map_or_else(|| "current".to_owned(), local),
            version.by.to_string(),
            version.now_at.as_deref().map(output::path).unwrap_or_default(),
        ]);
    }
    table.to_string()
}

fn deleted(page: &DeletedPage) -> String {
    if page.deleted.is_empty() && page.next.is_none() {
        return format!("No deleted files in {}\n", escape::line(&page.path));
    }
    let mut table = Table::new(["Deleted", "Size", "Kind", "By", "Name"]);
    for gone in &page.deleted {
        table.add([
            local(&gone.deleted_at),
            // What was in a folder is listed there.
            if gone.kind == FileType::Folder { String::new() } else { size(gone.size) },
            gone.kind.word().to_owned(),
            gone.by.to_string(),
            output::path(&gone.name).trim_start_matches('/').to_owned(),
        ]);
    }
    let more = page.next.as_ref().map(|next| format!("\nThere may be more: --after {next}\n"));
    format!("{table}{}", more.unwrap_or_default())
}

fn restored(answer: &RestoredFile) -> String {
    let path = escape::line(&output::path(&answer.file.path)).into_owned();
    let members = match answer.members {
        0 => String::new(),
        1 => ", with one file or folder in it".to_owned(),
        members => format!(", with {members} files and folders in it"),
    };
    let left = match answer.left {
        0 => String::new(),
        left => format!(
            "{left} files and folders deleted at other times stay deleted: `larder deleted {path}` lists \
             them\n"
        ),
    };
    format!("Restored {path}{members}\n{left}")
}
