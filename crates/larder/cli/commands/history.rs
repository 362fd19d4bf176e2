//! `larder versions`, `deleted` and `restore`. `control::history` answers them for drives on this machine,
//! and `team::history` asks the server of a project that is not mounted here.

use crate::cli::context::CliContext;
use crate::cli::output::{Table, count, size};
use crate::cli::team::history::ProjectHistory;
use crate::cli::{escape, progress, prompt, target};
use crate::control::client;
use crate::control::history::{DeletedAnswer, RestoreAnswer, VersionAnswer};
use crate::control::protocol::{ControlRequest, StoreRequest};
use crate::control::store::GcAnswer;
use crate::time::{self, local};
use clap::Args;
use larder_core::{Error, Result};
use larder_drive::Clock;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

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

impl VersionsArgs {
    /// Lists the versions.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if let Some(project) = ProjectHistory::find(context, &self.path)? {
            return project.versions(context, listed).map(|()| ExitCode::SUCCESS);
        }
        let (store, path) = context.resolve(&self.path)?;
        context.answer(&store, ControlRequest::Versions { path }, |versions: Vec<VersionAnswer>| {
            listed(&versions)
        })
    }
}

impl DeletedArgs {
    /// Lists one page of what was deleted.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if self.purge {
            return purge(context, self.path);
        }
        let path = self.path.as_deref();
        if let Some(project) = path.map_or(Ok(None), |path| ProjectHistory::find(context, path))? {
            return project.deleted(context, self.limit, deleted).map(|()| ExitCode::SUCCESS);
        }
        let folders = context.resolve_folders(path)?;
        let are_several = folders.len() > 1;
        if are_several && self.after.is_some() {
            return Err(Error::invalid("--after needs the folder of the previous list"));
        }
        let mounts = target::mounted().unwrap_or_default();
        target::for_each_drive(folders, |(store, path)| {
            let request = ControlRequest::Deleted { path, after: self.after.clone(), limit: self.limit };
            let answer = progress::ask(&store, request)?;
            let mount = mounts.iter().find(|(data, _)| are_several && *data == store.data);
            let place = mount.map_or_else(String::new, |(_, dir)| format!("{}:\n", dir.display()));
            context.show(&answer, |answer: DeletedAnswer| place + &deleted(&answer))
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

impl RestoreArgs {
    /// Restores, and prints where.
    ///
    /// # Errors
    /// `Invalid` for a time that cannot be parsed, and for a target in another drive; errors of the request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let now = Clock::system().now();
        let at = self.at.map(|at| time::parse(&at, now)).transpose()?;
        if let Some(project) = ProjectHistory::find(context, &self.path)? {
            let to = self.to.map(|to| project.path_beside(&to)).transpose()?;
            let restored = project.restore(context, self.version, at.map(time::rfc3339), to, restored);
            return restored.map(|()| ExitCode::SUCCESS);
        }
        let to = self.to.map(|to| target::path_beside(&self.path, &to)).transpose()?;
        let (store, path) = context.resolve(&self.path)?;
        let request = ControlRequest::Restore { path, version: self.version, at_ns: at.map(|at| at.0), to };
        context.answer(&store, request, |answer: RestoreAnswer| restored(&answer))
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
    let purged: u64 = client::decoded(&progress::ask(&store, ControlRequest::Purge { path })?)?;
    let collected = progress::ask(&store, StoreRequest::Gc { accept_clock: false }.into())?;
    let freed_bytes = client::decoded::<GcAnswer>(&collected)?.freed_bytes;
    // The space at the end of the log is freed once the disk is nearly full.
    let freed = if freed_bytes == 0 { String::new() } else { format!(", and freed {}", size(freed_bytes)) };
    let line = format!("Deleted {} for good{freed}", count(purged, "item"));
    context.print(&line, &json!({ "purged": purged, "freed_bytes": freed_bytes }));
    Ok(ExitCode::SUCCESS)
}

fn listed(versions: &[VersionAnswer]) -> String {
    let mut table = Table::new(["Version", "Modified", "Size", "Kind", "Until", "By", "Now at"]);
    for VersionAnswer { node, version, until, now_at, by, .. } in versions {
        table.add([
            version.to_string(),
            local(&node.modified),
            size(node.size_bytes),
            node.kind.clone(),
            until.as_deref().map_or_else(|| "current".to_owned(), local),
            by.to_string(),
            now_at.clone().unwrap_or_default(),
        ]);
    }
    table.to_string()
}

fn deleted(answer: &DeletedAnswer) -> String {
    if answer.deleted.is_empty() && answer.next.is_none() {
        return format!("No deleted files in {}\n", escape::line(&answer.path));
    }
    let mut table = Table::new(["Deleted", "Size", "Kind", "By", "Name"]);
    for gone in &answer.deleted {
        table.add([
            local(&gone.deleted),
            // What was in a folder is listed there.
            if gone.node.kind == "folder" { String::new() } else { size(gone.node.size_bytes) },
            gone.node.kind.clone(),
            gone.by.to_string(),
            gone.name.clone(),
        ]);
    }
    let more = answer.next.as_ref().map(|next| format!("\nThere may be more: --after {next}\n"));
    format!("{table}{}", more.unwrap_or_default())
}

fn restored(answer: &RestoreAnswer) -> String {
    let path = escape::line(&answer.path);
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
