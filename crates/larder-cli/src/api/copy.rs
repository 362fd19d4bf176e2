//! `larder copy`: copies files and folders between this machine and a project, without a mount.

use super::access::ProjectAccess;
use super::api_server::ServerOption;
use super::device_link::with_device;
use super::folders::PathArgument;
use super::move_guard::MoveGuard;
use super::upload::UnfinishedUploads;
use crate::context::CliContext;
use crate::escape;
use crate::location::{Location, is_local_path, two_meanings_error};
use crate::output::count;
use crate::progress::Bar;
use crate::project_path::ProjectPath;
use crate::sync_state::{own_files, shared_ids, state_directory};
use clap::Args;
use larder_client::HttpOrigin;
use larder_client::transfer::{
    DownloadOptions, DownloadedFile, RemoteFile, TransferDeps, download, upload,
};
use larder_core::{DrivePath, Error, ErrorKind, Result, existing};
use larder_drive::Clock;
use larder_policy::Direction;
use larder_services::{HOME, Scopes};
use larder_sync::folder::{Upload, UploadDeps, UploadEvent};
use larder_system::shell::shell_quote;
use larder_system::{paths, random};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Copy files to or from a project without mounting it
///
/// If a transfer is interrupted, run the same command again to resume it.
#[derive(Args, Debug)]
pub struct CopyArgs {
    #[command(flatten)]
    server: ServerOption,
    #[command(flatten)]
    unfinished: UnfinishedUploads,
    /// Source files and folders, followed by the destination. One side is a local path, and the
    /// other is a project path such as photos/2026, or a path in a mount. Downloads go to the current
    /// directory by default
    #[arg(value_name = "PATH", required = true, conflicts_with_all = ["list", "cancel"])]
    paths: Vec<String>,
    /// Delete each local file once it is stored and verified. Never replaces a different file in
    /// the project
    #[arg(long = "move", conflicts_with_all = ["list", "cancel"])]
    is_move: bool,
    /// Also upload the items that .larderignore files exclude
    #[arg(long, conflicts_with_all = ["list", "cancel"])]
    no_ignore: bool,
    /// Download priority, from 1 (lowest) to 10 (highest). A higher priority uses more connections
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=10))]
    priority: u8,
    /// Keep retrying until the server is reachable
    #[arg(long)]
    wait: bool,
}

impl CopyArgs {
    /// Copies the files and prints each destination. Items that cannot be copied are reported and
    /// skipped, and make the command exit with status 1.
    ///
    /// # Errors
    /// `Invalid` for a path that is neither local nor in a project; errors from the uploads and
    /// downloads.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if self.unfinished.is_requested() {
            return self.unfinished.run(context, &self.server.find(context)?);
        }

        let current_dir = ".".to_owned();
        let (to, from, direction) = match &self.paths[..] {
            [only] => (&current_dir, std::slice::from_ref(only), Direction::Down),
            paths => {
                self.check_unambiguous(context)?;
                let (to, from) = paths.split_last().expect("clap requires a path");
                (to, from, direction(from, to, &Place::of))
            }
        };
        let is_mounted = self.paths.len() > 1 && Place::of(to) == Place::Mount;
        if self.is_move && is_local_path(to) && !is_mounted {
            return Err(
                Error::invalid("--move only moves local files into a project").with_hint(
                    "name a project as the destination: `larder copy --move Photos home`",
                ),
            );
        }

        let output = Output {
            context,
            bar: Bar::default(),
            has_skipped: AtomicBool::new(false),
            ignored_count: AtomicU64::new(0),
        };

        // A move is always an upload. `direction` could mistake a resumed move for a download,
        // because the sources that were already moved no longer exist.
        let outcome = if self.is_move || direction == Direction::Up {
            self.upload(from, to, &output)
        } else {
            check_download_destination(from, to)?;
            from.iter()
                .try_for_each(|from| self.download(from, to, &output))
        };
        output.bar.clear();
        let ignored_count = output.ignored_count.into_inner();
        if ignored_count > 0 {
            let items = count(ignored_count, "item");
            eprintln!("Excluded by .larderignore: {items} (add --no-ignore to copy everything)");
        }
        outcome?;

        Ok(if output.has_skipped.into_inner() {
            ExitCode::FAILURE
        } else {
            ExitCode::SUCCESS
        })
    }

    /// Rejects a name that is both a local path and a project, if another path is in a mount. For
    /// example, `larder copy home ~/Larder/team` must not upload a local folder `home` by mistake.
    fn check_unambiguous(&self, context: &CliContext) -> Result<()> {
        // A path that cannot be parsed has no place.
        for path in &self.paths {
            match Location::parse(Path::new(path)) {
                Err(error) if error.kind() == ErrorKind::Invalid && !is_local_path(path) => {
                    return Err(error);
                }
                _ => {}
            }
        }

        let in_place = |place| {
            self.paths
                .iter()
                .filter(move |path| Place::of(path) == place)
        };
        let Some(mounted) = in_place(Place::Mount).next() else {
            return Ok(());
        };

        for path in in_place(Place::Local).filter(|path| !is_local_path(path)) {
            let server = self
                .server
                .find_for(context, &ProjectPath::parse(mounted)?)?;
            let name = path.split('/').next().unwrap_or_default();
            if existing(server.resolve_project(name))?.is_some() {
                return Err(two_meanings_error(Path::new(path), None));
            }
        }
        Ok(())
    }

    /// Uploads files and folders into the folder `to`.
    fn upload(&self, from: &[String], to: &str, output: &Output<'_>) -> Result<()> {
        let to = PathArgument::parse(to)?;
        let project = &to.target.project;
        let server = self.server.find_for(output.context, &to.target)?;
        let access = ProjectAccess::acquire(&server, project, Scopes::Write)?;
        with_device(
            output.context,
            server.login(),
            Direction::Up,
            &output.bar,
            |device, deps| {
                let origin = HttpOrigin::new(device.govern(access.connection()?), project);
                self.upload_to(&origin, access.id(), from, &to, output, deps)
            },
        )
    }

    fn upload_to(
        &self,
        origin: &HttpOrigin,
        login_id: &str,
        from: &[String],
        to: &PathArgument,
        output: &Output<'_>,
        deps: TransferDeps<'_>,
    ) -> Result<()> {
        let project = &to.target.project;
        let project_id = if project == HOME {
            HOME.to_owned()
        } else {
            origin.project_id()?
        };
        let ids = &shared_ids(output.context, login_id, &project_id)?;
        let state_dir = state_directory(output.context).ok_or_else(paths::no_home_error)?;

        let on_event = &|event: UploadEvent<'_>| match event {
            UploadEvent::Uploaded {
                file,
                path,
                version,
            } => {
                let file = file.display().to_string();
                let path = path.to_text();
                let path = path.trim_start_matches('/');
                let mut value =
                    json!({ "file": file, "project": project, "path": path, "version": version });
                if self.is_move {
                    value["moved"] = true.into();
                }
                let verb = if self.is_move { "Moved" } else { "Uploaded" };
                let paths = format!("{} to {}", shell_quote(&file), to.named().pasteable(path));
                output.copied(&format!("{verb} {paths}"), &value);
            }
            UploadEvent::Ignored(_) => {
                output.ignored_count.fetch_add(1, Ordering::Relaxed);
            }
            UploadEvent::Warning(warning) => output.warn(&warning),
            UploadEvent::Skipped(file, error) => {
                output.skipped(&file.display().to_string(), &error)
            }
        };

        let sources: Vec<PathBuf> = from.iter().map(PathBuf::from).collect();
        let upload_deps = UploadDeps {
            transfers: deps.transfers,
            origin,
            ids,
            own_files: &own_files(output.context),
            obeys_ignore_files: !self.no_ignore,
            state_dir: &state_dir,
            clock: Clock::system(),
            random: random::fill,
            on_event,
        };
        let folder = DrivePath::from_text(&to.target.path)?;
        if !self.is_move {
            let files = Upload::new(upload_deps, &sources, &folder)?;
            return upload(&files, self.wait, deps);
        }

        let guard = MoveGuard::new()?;
        let files = Upload::new_move(upload_deps, &sources, &folder, &|path| guard.check(path))?;
        upload(&files, self.wait, deps).map_err(|error| match error.kind() {
            ErrorKind::NoSpace => error.with_hint(
                "the remaining files are still in place; make room for the largest, and try again",
            ),
            _ => error,
        })
    }

    /// Downloads a file or folder. `to` is either the destination path or its parent folder.
    fn download(&self, source: &str, to: &str, output: &Output<'_>) -> Result<()> {
        let from =
            PathArgument::parse(source).map_err(|error| explain_bad_source(error, source, to))?;
        let project = &from.target.project;
        let server = self.server.find_for(output.context, &from.target)?;
        let access = ProjectAccess::acquire(&server, project, Scopes::Read);
        let access = access.map_err(|error| match error.kind() {
            ErrorKind::NotFound => explain_bad_source(error, source, to),
            _ => error,
        })?;

        let options = DownloadOptions {
            destination: Path::new(to),
            connections: connection_count(self.priority),
            wait_forever: self.wait,
            use_peers: output.context.has_peers(),
        };
        let on_done = |path: &str, outcome| match outcome {
            Ok(DownloadedFile {
                path: file,
                size_bytes,
                received_bytes,
            }) => {
                let file = file.display().to_string();
                let value = json!({
                    "project": project,
                    "path": path,
                    "file": file,
                    "size_bytes": size_bytes,
                    "received_bytes": received_bytes,
                });
                let paths = format!("{} to {}", from.named().pasteable(path), shell_quote(&file));
                output.copied(&format!("Downloaded {paths}"), &value);
            }
            Err(error) => output.skipped(path, &error),
        };

        let source = RemoteFile {
            project,
            path: &from.target.path,
        };
        with_device(
            output.context,
            server.login(),
            Direction::Down,
            &output.bar,
            |device, deps| {
                let connect = || Ok(device.govern(access.connection()?));
                download(&connect, &source, options, deps, &on_done)
            },
        )
    }
}

/// What a path is on this machine.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// In a mount, whether or not the path exists.
    Mount,
    /// An existing path outside the mounts.
    Local,
    Missing,
}

impl Place {
    fn of(path: &str) -> Self {
        let local = Path::new(path);
        let exists = local.symlink_metadata().is_ok();
        let is_in_mount = matches!(
            Location::parse(local),
            Ok(Location::Mounted { .. } | Location::AllProjects(_))
        );

        // Inside a mount, a missing name without a leading `.` or `/` is no local file to upload.
        if is_in_mount && (exists || is_local_path(path)) {
            Place::Mount
        } else if exists {
            Place::Local
        } else {
            Place::Missing
        }
    }
}

/// Determines whether the command uploads or downloads, based on which side is local. A path in a
/// mount stands for its project if the other side is outside the mounts.
fn direction(from: &[String], to: &str, place: &dyn Fn(&str) -> Place) -> Direction {
    let is_local_source = |path: &String| is_local_path(path) || place(path) != Place::Missing;
    let has_mounted_source = from.iter().any(|path| place(path) == Place::Mount);
    let is_project = match place(to) {
        Place::Mount if !has_mounted_source => true,
        Place::Local if has_mounted_source => false,
        _ => !is_local_path(to),
    };

    if is_project && from.iter().all(is_local_source) {
        Direction::Up
    } else {
        Direction::Down
    }
}

/// Checks that several sources go into a folder, as `cp` does. Otherwise each download would
/// replace the previous one.
fn check_download_destination(from: &[String], to: &str) -> Result<()> {
    if from.len() > 1 && !Path::new(to).is_dir() {
        return Err(Error::invalid(format!("{to} is not a folder")).with_hint(
            "to download several items, create the folder first; to upload them, check that they \
             all exist",
        ));
    }
    Ok(())
}

/// Explains why `file` cannot be downloaded, given the `error` from looking it up in a project.
fn explain_bad_source(error: Error, file: &str, to: &str) -> Error {
    let exists = Path::new(file).symlink_metadata().is_ok();
    if exists && is_local_path(to) {
        return Error::invalid(format!("both {file} and {to} are local paths")).with_hint(format!(
            "to upload the file, name a project: `larder copy {} home`",
            shell_quote(file)
        ));
    }
    if !exists && error.kind() == ErrorKind::NotFound {
        return error.context(format!("{file} is not on this machine"));
    }
    error
}

/// Returns the number of connections for a download with this priority, from one to four.
fn connection_count(priority: u8) -> usize {
    const MAX_CONNECTIONS: usize = 4;
    const MAX_PRIORITY: usize = 10;
    (usize::from(priority) * MAX_CONNECTIONS).div_ceil(MAX_PRIORITY)
}

/// Prints one line for each file, above the progress bar.
struct Output<'a> {
    context: &'a CliContext,
    bar: Bar,
    has_skipped: AtomicBool,
    /// The number of items that ignore files have excluded. A folder counts as one.
    ignored_count: AtomicU64,
}

impl Output<'_> {
    fn copied(&self, line: &str, value: &Value) {
        self.bar.suspend(|| self.context.print(line, value));
    }

    fn skipped(&self, path: &str, error: &Error) {
        // The message of an I/O error only repeats the path.
        let reason = match std::error::Error::source(error) {
            Some(cause) => cause.to_string(),
            None => error.to_string(),
        };
        self.warn(&format!("skipped {path}: {reason}"));
    }

    /// Says why something was left out.
    fn warn(&self, message: &str) {
        self.has_skipped.store(true, Ordering::Relaxed);
        self.bar
            .suspend(|| eprintln!("larder: {}", escape::line(message)));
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
        assert_eq!(
            parse("copy a b home").expect("the paths are valid").paths,
            ["a", "b", "home"]
        );
        for line in ["copy --list", "copy --cancel 7"] {
            assert!(
                parse(line)
                    .expect("no path is needed")
                    .unfinished
                    .is_requested(),
                "{line}"
            );
        }
        for invalid in ["copy", "copy a home --list", "copy --list --cancel 7"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn local_source_is_not_reported_as_missing() {
        let explain = |file| {
            explain_bad_source(Error::not_found("no such project"), file, "/mount").to_string()
        };
        // Tests run in the crate's directory.
        assert_eq!(
            explain("Cargo.toml"),
            "both Cargo.toml and /mount are local paths"
        );
        assert!(explain("film.mkv").starts_with("film.mkv is not on this machine"));
    }

    #[test]
    fn higher_priority_gets_more_connections() {
        assert_eq!(
            [1, 2, 3, 5, 7, 8, 10].map(connection_count),
            [1, 1, 2, 2, 3, 4, 4]
        );
    }

    #[test]
    fn infers_the_direction_from_the_paths() {
        let place = |path: &str| match path {
            "film.mkv" | "out" | "." => Place::Local,
            _ if path.starts_with("/mount/") => Place::Mount,
            _ => Place::Missing,
        };
        for (from, to, expected) in [
            ("film.mkv", "photos/2026", Direction::Up),
            ("/tmp/a", "photos", Direction::Up),
            ("./missing", "photos", Direction::Up),
            ("photos/film.mkv", ".", Direction::Down),
            ("photos/film.mkv", "film.mkv", Direction::Down),
            ("film.mkv", "/mount/photos", Direction::Up),
            ("/mount/photos/a", "out", Direction::Down),
            ("/mount/photos/a", "home", Direction::Up),
            ("/mount/photos/a", "/mount/home", Direction::Down),
            ("photos/a", "/mount/home", Direction::Down),
        ] {
            assert_eq!(
                direction(&[from.to_owned()], to, &place),
                expected,
                "{from} {to}"
            );
        }
    }
}
