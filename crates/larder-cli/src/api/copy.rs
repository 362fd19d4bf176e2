//! `larder copy`: copies files and folders between this machine and a project, without a mount.
//!
//! `upload` and `download` copy single files, and continue what was interrupted.

use super::access::ProjectAccess;
use super::download::{connections, receive};
use super::team_server::{Described, ServerOption, TeamServer};
use super::upload::{UnfinishedUploads, send};
use crate::cli::context::CliContext;
use crate::cli::drive_copy::CopyCommand;
use crate::cli::escape;
use crate::cli::project_path::{ProjectPath, is_on_this_machine};
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{Error, ErrorKind, Name, Result};
use larder_messages::{FileEntry, FileType};
use larder_remote::ApiClient;
use larder_remote::transfer::{DownloadOptions, RemoteFile, RemoteFolder};
use larder_team::Scopes;
use std::path::Path;
use std::process::ExitCode;

/// Copy files to or from a project; manage the copy in a bucket
///
/// After an interruption, the same command copies only what is missing. The commands below are about the
/// drive's copy in a bucket: write ./status for a file with such a name.
#[derive(Args, Debug)]
#[command(subcommand_negates_reqs = true, disable_help_subcommand = true)]
pub struct CopyArgs {
    #[command(subcommand)]
    command: Option<CopyCommand>,
    #[command(flatten)]
    server: ServerOption,
    #[command(flatten)]
    unfinished: UnfinishedUploads,
    /// Files and folders, and where they go. One side is on this machine, the other one in a project, such as
    /// photos/2026. What comes from a project goes to the current directory if nothing else is given
    #[arg(value_name = "PATH", required = true, conflicts_with_all = ["list", "cancel"])]
    paths: Vec<String>,
    /// Priority of what is received, from 1 to 10, the most urgent: it gets more connections
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=10))]
    priority: u8,
    /// Wait for the server as long as it takes
    #[arg(long)]
    wait: bool,
}

/// The side to which a command copies.
#[derive(Debug, PartialEq, Eq)]
enum Direction {
    ToProject,
    ToThisMachine,
}

impl CopyArgs {
    /// Copies, and prints where each file is. Names what is neither a file nor a folder, and then ends with
    /// 1.
    ///
    /// # Errors
    /// `Invalid` for a path that is neither on this machine nor in a project; errors from [`send`] and
    /// [`receive`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if let Some(command) = self.command {
            if !self.paths.is_empty() {
                let advice = "write ./ before a file with this name, or / after a project";
                return Err(
                    Error::invalid("the last word is a command about the drive's copy").advise(advice)
                );
            }
            return command.run(context);
        }
        if self.unfinished.are_meant() {
            return self.unfinished.run(context, &self.server.find(context)?);
        }
        let here = ".".to_owned();
        let (to, from) = match &self.paths[..] {
            [only] => (&here, std::slice::from_ref(only)),
            paths => paths.split_last().expect("clap requires a path"),
        };
        let mut left_out = 0;
        match direction(from, to, &|path| path.symlink_metadata().is_ok()) {
            Direction::ToProject => {
                let to = ProjectPath::parse(to)?;
                let server = self.server.find_for(context, &to)?;
                let access = ProjectAccess::find(&server, &to.project, Scopes::Write)?;
                let upload = Upload { context, connection: access.connection()?, project: &to.project };
                for file in from {
                    left_out += upload.send(Path::new(file), &to.path)?;
                }
            }
            Direction::ToThisMachine => {
                for file in from {
                    let from = ProjectPath::parse(file)?;
                    let server = self.server.find_for(context, &from)?;
                    let access = ProjectAccess::find(&server, &from.project, Scopes::Read);
                    let access = access.map_err(|error| match error.kind() {
                        ErrorKind::NotFound => error.about(format!("{file} is not on this machine")),
                        _ => error,
                    })?;
                    let args = &self;
                    let download =
                        Download { args, context, server: &server, access, project: &from.project };
                    left_out += download.receive(&from.path, Path::new(to))?;
                }
            }
        }
        Ok(if left_out == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

/// Finds out which side is on this machine. `exists` returns whether a file is there.
fn direction(from: &[String], to: &str, exists: &dyn Fn(&Path) -> bool) -> Direction {
    if !is_on_this_machine(to) && from.iter().all(|path| is_on_this_machine(path) || exists(Path::new(path)))
    {
        Direction::ToProject
    } else {
        Direction::ToThisMachine
    }
}

/// Says that a file was left out. Returns how many that are.
fn left_out(path: &str) -> u64 {
    eprintln!("larder: {} was left out: it is neither a file nor a folder", escape::line(path));
    1
}

/// Sends files to a project.
struct Upload<'a> {
    context: &'a CliContext,
    connection: ApiClient,
    project: &'a str,
}

impl Upload<'_> {
    /// Sends a file, or a folder with all that it contains, into `folder`. Returns how many entries were left
    /// out. It follows no symbolic links in folders.
    fn send(&self, path: &Path, folder: &str) -> Result<u64> {
        let failed = |e| Error::io(path.display().to_string(), e);
        if !path.metadata().map_err(failed)?.is_dir() {
            let to = RemoteFolder { project: self.project, folder };
            return send(self.context, &self.connection, path, &to).map(|()| 0);
        }
        // `.` and `..` have no name of their own.
        let path = &path.canonicalize().map_err(failed)?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let folder = if folder.is_empty() { name.into_owned() } else { format!("{folder}/{name}") };
        let entries: std::io::Result<Vec<_>> = std::fs::read_dir(path).map_err(failed)?.collect();
        let mut entries = entries.map_err(failed)?;
        entries.sort_by_key(std::fs::DirEntry::file_name);
        let mut skipped = 0;
        for entry in entries {
            let kind = entry.file_type().map_err(failed)?;
            skipped += if kind.is_dir() || kind.is_file() {
                self.send(&entry.path(), &folder)?
            } else {
                left_out(&entry.path().display().to_string())
            };
        }
        Ok(skipped)
    }
}

/// Receives files of a project.
struct Download<'a> {
    args: &'a CopyArgs,
    context: &'a CliContext,
    server: &'a TeamServer,
    access: ProjectAccess<'a>,
    project: &'a str,
}

impl Download<'_> {
    /// Receives a file, or a folder with all that it contains. `to` is its new place, or the folder for it.
    /// Returns how many entries were left out.
    fn receive(&self, path: &str, to: &Path) -> Result<u64> {
        let list = format!("{}/files-paginated?path={}", self.server.project(self.project)?, encoded(path));
        let entries: Vec<Described<FileEntry>> = match self.server.list(&list) {
            Err(error) if error.kind() == ErrorKind::NotADirectory => {
                let connections = connections(self.args.priority);
                let options = DownloadOptions {
                    to,
                    connections,
                    waits: self.args.wait,
                    has_peers: self.context.has_peers(),
                };
                let from = RemoteFile { project: self.project, path };
                return receive(self.context, &self.access, &from, options).map(|()| 0);
            }
            listed => listed?,
        };
        let name = path.rsplit('/').next().filter(|name| !name.is_empty()).unwrap_or(self.project);
        let folder = if to.is_dir() { to.join(name) } else { to.to_owned() };
        std::fs::create_dir_all(&folder).map_err(|e| Error::io(folder.display().to_string(), e))?;
        let mut skipped = 0;
        for Described { entry: FileEntry { path, name, kind, .. }, .. } in entries {
            // The server chose the name, which must not lead to another folder.
            Name::new(name.as_bytes())?;
            skipped += match kind {
                FileType::File | FileType::Folder => self.receive(&path, &folder)?,
                FileType::Symlink | FileType::Special => left_out(&path),
            };
        }
        Ok(skipped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        copy: CopyArgs,
    }

    #[test]
    fn paths_are_required_unless_uploads_are_listed_or_canceled() {
        let parse = |line: &str| Line::try_parse_from(line.split(' ')).map(|line| line.copy);
        assert_eq!(parse("copy a b home").expect("the paths are valid").paths, ["a", "b", "home"]);
        for line in ["copy --list", "copy --cancel 7"] {
            assert!(parse(line).expect("no path is needed").unfinished.are_meant(), "{line}");
        }
        for wrong in ["copy", "copy a home --list", "copy --list --cancel 7"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn one_side_of_a_copy_is_on_this_machine() {
        let exists = |path: &Path| path == Path::new("film.mkv");
        for (from, to, expected) in [
            ("film.mkv", "photos/2026", Direction::ToProject),
            ("/tmp/a", "photos", Direction::ToProject),
            ("./missing", "photos", Direction::ToProject),
            ("photos/film.mkv", ".", Direction::ToThisMachine),
            ("photos/film.mkv", "film.mkv", Direction::ToThisMachine),
        ] {
            assert_eq!(direction(&[from.to_owned()], to, &exists), expected, "{from} {to}");
        }
    }
}
