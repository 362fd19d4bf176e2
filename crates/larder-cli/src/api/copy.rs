//! `larder copy`: copies files and folders between this machine and a project, without a mount.
//!
//! The `upload` and `download` modules transfer individual files and resume interrupted transfers.

use super::access::ProjectAccess;
use super::api_server::{ApiObject, ApiServer, ServerOption};
use super::download::{connection_count, download_file};
use super::upload::{UnfinishedUploads, upload_file};
use crate::context::CliContext;
use crate::escape;
use crate::project_path::{ProjectPath, is_local_path};
use clap::Args;
use larder_client::ApiClient;
use larder_client::transfer::{DownloadOptions, RemoteFile, RemoteFolder};
use larder_core::percent::encoded;
use larder_core::{Error, ErrorKind, Name, Result};
use larder_rest_proto::{FileEntry, FileType};
use larder_services::Scopes;
use std::path::Path;
use std::process::ExitCode;

/// Copy files to or from a project without mounting it
///
/// If a transfer is interrupted, run the same command again to resume it.
#[derive(Args, Debug)]
pub struct CopyArgs {
    #[command(flatten)]
    server: ServerOption,
    #[command(flatten)]
    unfinished: UnfinishedUploads,
    /// Source files and folders, followed by the destination. One side is a local path, and the other is a
    /// project path such as photos/2026. Downloads go to the current directory by default
    #[arg(value_name = "PATH", required = true, conflicts_with_all = ["list", "cancel"])]
    paths: Vec<String>,
    /// Download priority, from 1 (lowest) to 10 (highest). A higher priority uses more connections
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=10))]
    priority: u8,
    /// Keep retrying until the server is reachable
    #[arg(long)]
    wait: bool,
}

/// The direction of a copy.
#[derive(Debug, PartialEq, Eq)]
enum Direction {
    Upload,
    Download,
}

impl CopyArgs {
    /// Copies the files and prints each destination. Entries that are neither files nor folders are reported
    /// and skipped, and make the command exit with status 1.
    ///
    /// # Errors
    /// `Invalid` for a path that is neither local nor in a project; errors from the uploads and downloads.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if self.unfinished.is_requested() {
            return self.unfinished.run(context, &self.server.find(context)?);
        }
        let current_dir = ".".to_owned();
        let (to, from) = match &self.paths[..] {
            [only] => (&current_dir, std::slice::from_ref(only)),
            paths => paths.split_last().expect("clap requires a path"),
        };
        let mut skipped = 0;
        match direction(from, to, &|path| path.symlink_metadata().is_ok()) {
            Direction::Upload => {
                let to = ProjectPath::parse(to)?;
                let server = self.server.find_for(context, &to)?;
                let access = ProjectAccess::acquire(&server, &to.project, Scopes::Write)?;
                let upload = Upload { context, connection: access.connection()?, project: &to.project };
                for file in from {
                    skipped += upload.upload(Path::new(file), &to.path)?;
                }
            }
            Direction::Download => {
                for file in from {
                    let from =
                        ProjectPath::parse(file).map_err(|error| explain_bad_source(error, file, to))?;
                    let server = self.server.find_for(context, &from)?;
                    let access = ProjectAccess::acquire(&server, &from.project, Scopes::Read);
                    let access = access.map_err(|error| match error.kind() {
                        ErrorKind::NotFound => explain_bad_source(error, file, to),
                        _ => error,
                    })?;
                    let args = &self;
                    let download =
                        Download { args, context, server: &server, access, project: &from.project };
                    skipped += download.download(&from.path, Path::new(to))?;
                }
            }
        }
        Ok(if skipped == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

/// Determines whether the command uploads or downloads, based on which side is local. `exists` checks whether
/// a local path exists.
fn direction(from: &[String], to: &str, exists: &dyn Fn(&Path) -> bool) -> Direction {
    if !is_local_path(to) && from.iter().all(|path| is_local_path(path) || exists(Path::new(path))) {
        Direction::Upload
    } else {
        Direction::Download
    }
}

/// Explains why `file` cannot be downloaded, given the `error` from looking it up in a project.
fn explain_bad_source(error: Error, file: &str, to: &str) -> Error {
    let exists = Path::new(file).symlink_metadata().is_ok();
    if exists && is_local_path(to) {
        return Error::invalid(format!("both {file} and {to} are local paths")).with_hint(format!(
            "to upload the file, name a project: `larder copy {file} home`; to copy it into a mount, use `cp`"
        ));
    }
    if !exists && error.kind() == ErrorKind::NotFound {
        return error.context(format!("{file} is not on this machine"));
    }
    error
}

/// Reports a skipped file. Returns 1, for the caller's count of skipped entries.
fn report_skipped(path: &str) -> u64 {
    eprintln!("larder: skipped {}: not a regular file or folder", escape::line(path));
    1
}

/// Uploads files to a project.
struct Upload<'a> {
    context: &'a CliContext,
    connection: ApiClient,
    project: &'a str,
}

impl Upload<'_> {
    /// Uploads a file, or a folder recursively, into `folder`, and returns the number of skipped entries.
    /// Symlinks inside folders are not followed.
    fn upload(&self, path: &Path, folder: &str) -> Result<u64> {
        let io_error = |e| Error::io(path.display().to_string(), e);
        if !path.metadata().map_err(io_error)?.is_dir() {
            let to = RemoteFolder { project: self.project, folder };
            return upload_file(self.context, &self.connection, path, &to).map(|()| 0);
        }
        // `.` and `..` have no name of their own.
        let path = &path.canonicalize().map_err(io_error)?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let folder = if folder.is_empty() { name.into_owned() } else { format!("{folder}/{name}") };
        let entries: std::io::Result<Vec<_>> = std::fs::read_dir(path).map_err(io_error)?.collect();
        let mut entries = entries.map_err(io_error)?;
        entries.sort_by_key(std::fs::DirEntry::file_name);
        let mut skipped = 0;
        for entry in entries {
            let kind = entry.file_type().map_err(io_error)?;
            skipped += if kind.is_dir() || kind.is_file() {
                self.upload(&entry.path(), &folder)?
            } else {
                report_skipped(&entry.path().display().to_string())
            };
        }
        Ok(skipped)
    }
}

/// Downloads files from a project.
struct Download<'a> {
    args: &'a CopyArgs,
    context: &'a CliContext,
    server: &'a ApiServer,
    access: ProjectAccess<'a>,
    project: &'a str,
}

impl Download<'_> {
    /// Downloads a file, or a folder recursively, and returns the number of skipped entries. `destination` is
    /// either the destination path or its parent folder.
    fn download(&self, path: &str, destination: &Path) -> Result<u64> {
        let list_path =
            format!("{}/files-paginated?path={}", self.server.project_api_path(self.project)?, encoded(path));
        let entries: Vec<ApiObject<FileEntry>> = match self.server.list(&list_path) {
            Err(error) if error.kind() == ErrorKind::NotADirectory => {
                let connections = connection_count(self.args.priority);
                let options = DownloadOptions {
                    destination,
                    connections,
                    wait_forever: self.args.wait,
                    use_peers: self.context.has_peers(),
                };
                let from = RemoteFile { project: self.project, path };
                return download_file(self.context, &self.access, &from, options).map(|()| 0);
            }
            listed => listed?,
        };
        let name = path.rsplit('/').next().filter(|name| !name.is_empty()).unwrap_or(self.project);
        let folder = if destination.is_dir() { destination.join(name) } else { destination.to_owned() };
        std::fs::create_dir_all(&folder).map_err(|e| Error::io(folder.display().to_string(), e))?;
        let mut skipped = 0;
        for ApiObject { entry: FileEntry { path, name, kind, .. }, .. } in entries {
            // The name comes from the server, so validate it to prevent path traversal.
            Name::new(name.as_bytes())?;
            skipped += match kind {
                FileType::File | FileType::Folder => self.download(&path, &folder)?,
                FileType::Symlink | FileType::Special => report_skipped(&path),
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
    struct TestCli {
        #[command(flatten)]
        copy: CopyArgs,
    }

    #[test]
    fn paths_are_required_unless_uploads_are_listed_or_canceled() {
        let parse = |line: &str| TestCli::try_parse_from(line.split(' ')).map(|line| line.copy);
        assert_eq!(parse("copy a b home").expect("the paths are valid").paths, ["a", "b", "home"]);
        for line in ["copy --list", "copy --cancel 7"] {
            assert!(parse(line).expect("no path is needed").unfinished.is_requested(), "{line}");
        }
        for invalid in ["copy", "copy a home --list", "copy --list --cancel 7"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn local_source_is_not_reported_as_missing() {
        let explain =
            |file| explain_bad_source(Error::not_found("no such project"), file, "/mount").to_string();
        // Tests run in the crate's directory.
        assert_eq!(explain("Cargo.toml"), "both Cargo.toml and /mount are local paths");
        assert!(explain("film.mkv").starts_with("film.mkv is not on this machine"));
    }

    #[test]
    fn infers_the_direction_from_the_paths() {
        let exists = |path: &Path| path == Path::new("film.mkv");
        for (from, to, expected) in [
            ("film.mkv", "photos/2026", Direction::Upload),
            ("/tmp/a", "photos", Direction::Upload),
            ("./missing", "photos", Direction::Upload),
            ("photos/film.mkv", ".", Direction::Download),
            ("photos/film.mkv", "film.mkv", Direction::Download),
        ] {
            assert_eq!(direction(&[from.to_owned()], to, &exists), expected, "{from} {to}");
        }
    }
}
