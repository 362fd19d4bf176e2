//! `larder versions`, `larder deleted` and `larder restore`.
//!
//! These commands use the REST API of the local drive or of a server. A file has one history,
//! which is on the server. A device falls back to the part that it has seen only if its server is
//! unreachable or does not know the path.

use crate::api::api_server::{ApiObject, ApiServer, ServerOption, local_drive};
use crate::api::folders;
use crate::api::undo::format_problems;
use crate::context::CliContext;
use crate::location::Location;
use crate::named_path::{NamedPath, pasteable};
use crate::output::{Table, count, size};
use crate::project_path::ProjectPath;
use crate::purge::{collect_garbage, explain_full_disk, format_purged};
use crate::version_times::VersionsAt;
use crate::{escape, progress, prompt, target};
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{DrivePath, Error, ErrorKind, Result, Timestamp, existing};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::{ControlRequest, StoreRequest};
use larder_device::origin_file::OriginFile;
use larder_device::project_url::ProjectUrl;
use larder_drive::Clock;
use larder_rest_proto::{
    DeletedFile, FileType, FileVersion, ListPage, PurgedVersions, RestoredFile, VersionToRestore,
};
use larder_services::HOME;
use larder_system::data_directory::is_device;
use larder_system::paths::check_service_disk;
use larder_system::source::MountSource;
use larder_system::time::{self, to_local};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Maximum number of versions listed.
const MAX_VERSIONS: usize = 2000;
/// How long a device waits for its changes to be uploaded before it asks for the server's history.
const UPLOAD_WAIT_MS: u64 = 3000;

/// The history that a request may use on a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// The server's history without a fallback, for a request with a version number or a cursor,
    /// which would mean something else in the device's history.
    Server,
    /// Like `Server`, but also fails if the server still lacks some of the device's changes.
    ServerOnly,
    /// The server's history if possible, and otherwise the device's.
    Any,
    /// Like `Any`, but fails if the server is reachable and still lacks some of the device's
    /// changes to the path, because the two would then disagree about the previous version.
    InSync,
    /// Like `InSync`, for a request that also changes another path. Any unsent change fails it.
    FullyInSync,
}

/// List the versions of a file or folder, even a deleted one
#[derive(Args, Debug)]
pub struct VersionsArgs {
    /// A path in a mount, or a project path such as photos/2026
    path: PathBuf,
    /// Permanently remove all earlier versions of this file to free their space. The current
    /// version stays
    #[arg(long)]
    purge: bool,
}

/// List deleted files and folders that can be restored
#[derive(Args, Debug)]
pub struct DeletedArgs {
    /// Folder to list with its subfolders, which may itself be deleted [default: all your projects]
    path: Option<PathBuf>,
    /// Maximum number of entries
    #[arg(long, value_name = "N", default_value_t = 1000)]
    limit: usize,
    /// Continue from this cursor, which is printed at the end of the previous page
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    after: Option<String>,
    /// Permanently remove deleted files at or below PATH to free their space. Without PATH, this
    /// applies to all projects
    #[arg(long, conflicts_with_all = ["limit", "after"])]
    purge: bool,
}

/// Restore one file or folder from its history
///
/// Brings back an earlier version, or a deleted file or folder. With --at, every file in a folder
/// gets the content that it had then, and newer files stay. To take back the changes of one user or
/// device, use `larder undo`.
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// A path in a mount, or a project path. A folder is restored together with the files that were
    /// deleted with it
    path: PathBuf,
    /// Version number, as shown by `larder versions`
    #[arg(long, value_name = "N", conflicts_with = "at")]
    version: Option<u64>,
    /// Restore the state at this time, such as 2026-11-20T18:00:00Z, or 2h for two hours ago. A
    /// folder gets the state that the server had, without work that was uploaded later
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Restore to this path instead, which must not exist yet
    #[arg(long, value_name = "PATH")]
    to: Option<PathBuf>,
}

/// A deleted entry, and its path as it is printed.
type Deletion = (String, ApiObject<DeletedFile>);

/// A folder whose deleted files are listed.
enum ListedFolder {
    /// A PATH argument, or the mount point of a project.
    Path(PathBuf),
    /// The name of a project that is not mounted.
    Unmounted(String),
}

/// A path, together with the server that holds its history.
struct PathHistory {
    server: ApiServer,
    /// The API path of the project.
    api_path: String,
    /// The project as the user specified it, or `None` for a local drive.
    project: Option<String>,
    /// The path within the project, in the REST API's format.
    path: String,
    /// The data directory of the local drive, which may be a device's mirror.
    store: Option<StoreSettings>,
}

impl VersionsArgs {
    /// Lists the versions, oldest first, or purges them with `--purge`.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let history = PathHistory::find(context, &self.path)?;
        if self.purge {
            return purge_versions(context, history);
        }
        let (versions, is_fallback) =
            history.request(context, Source::Any, |server, api_path| {
                let versions: Vec<Value> = history.versions(server, api_path)?;
                Ok((versions, history.is_fallback(server)))
            })?;
        context.show(
            &versions.into_iter().rev().collect(),
            |versions: Vec<FileVersion>| {
                format_versions(&versions, history.named(&self.path), is_fallback)
            },
        )?;
        Ok(ExitCode::SUCCESS)
    }
}

impl DeletedArgs {
    /// Lists one page of deleted entries, or purges them with `--purge`.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if self.purge {
            return purge(context, self.path);
        }
        if self.limit == 0 {
            return Err(Error::invalid("--limit: expected 1 or more"));
        }

        let folders = self.folders(context)?;
        let has_several = folders.len() > 1;
        if has_several && self.after.is_some() {
            return Err(Error::invalid(
                "--after requires the folder from the previous listing",
            ));
        }

        let mut deletions = Vec::new();
        let mut next = None;
        let mut more = String::new();
        // A project that fails must not hide the files of the others.
        let outcome = target::for_each_drive(folders, |folder| {
            let (history, argument) = match folder {
                ListedFolder::Path(path) => (PathHistory::find(context, &path)?, path),
                ListedFolder::Unmounted(name) => {
                    let history = PathHistory::in_project(context, name.clone(), String::new())?;
                    (history, name.into())
                }
            };
            let folder = history.named(&argument);
            let page = self.list(context, &history)?;
            for mut file in page.items {
                file.fields
                    .insert("listed_in".into(), json!(argument.to_string_lossy()));
                deletions.push((folder.pasteable(&file.entry.path), file));
            }
            if let Some(cursor) = page.next_cursor {
                let folder = folder.pasteable(&history.path);
                more += &format!("\nFor more, run `larder deleted {folder} --after {cursor}`\n");
                next = Some(cursor);
            }
            Ok(())
        });
        if outcome.is_err() && deletions.is_empty() {
            return outcome.map(|()| ExitCode::FAILURE);
        }

        if has_several {
            deletions.sort_by(|(_, a), (_, b)| b.entry.deleted_at.cmp(&a.entry.deleted_at));
        }
        let files: Vec<_> = deletions.iter().map(|(_, file)| file).collect();
        let response = json!({ "deleted": files, "next": next });
        context.show(&response, |_: Value| format_deleted(&deletions) + &more)?;
        outcome.map(|()| ExitCode::SUCCESS)
    }

    /// Returns the folders to list, each within one project.
    fn folders(&self, context: &CliContext) -> Result<Vec<ListedFolder>> {
        if let Some(path) = &self.path {
            let paths = target::split_by_project(path)?;
            return Ok(paths.into_iter().map(ListedFolder::Path).collect());
        }
        let expanded = folders::expand(context, &ServerOption::default(), None);
        if let Ok(folders) = &expanded
            && !folders.is_empty()
        {
            let listed = folders.iter().map(|folder| match folder.target.source {
                Some(_) => ListedFolder::Path(folder.argument.clone()),
                None => ListedFolder::Unmounted(folder.target.project.clone()),
            });
            return Ok(listed.collect());
        }

        // A drive whose disk is missing must not be mistaken for a mount of another server.
        let data = context.store()?.data;
        check_service_disk(&data)?;

        // Mounts have a history even if their server is unreachable, or belongs to another user.
        let mounted = target::mounted_projects()?;
        if context.options.data.is_none() && !mounted.is_empty() {
            return Ok(mounted
                .into_iter()
                .map(|(_, dir)| ListedFolder::Path(dir))
                .collect());
        }
        // A drive that has never been served has no users, and only the project `home`.
        expanded.map(|_| vec![ListedFolder::Path("/".into())])
    }

    /// Returns a page of what was deleted at or below `folder`, or else of what the deleted `folder`
    /// contained.
    fn list(
        &self,
        context: &CliContext,
        folder: &PathHistory,
    ) -> Result<ListPage<ApiObject<DeletedFile>>> {
        let source = if self.after.is_some() {
            Source::Server
        } else {
            Source::Any
        };
        folder.request(context, source, |server, api_path| {
            let contents = format!("{api_path}/trash?path={}", encoded(&folder.path));
            let below = format!("{contents}&recursive=true");

            let is_folder_itself = |file: &DeletedFile| {
                file.kind == FileType::Folder
                    && file.path.trim_matches('/') == folder.path.trim_matches('/')
            };
            let newest: Vec<DeletedFile> = server.list_up_to(&below, 1)?;
            let request = if newest.iter().all(is_folder_itself) {
                contents
            } else {
                below
            };
            server.page(&request, self.after.clone(), self.limit)
        })
    }
}

impl RestoreArgs {
    /// Restores the file or folder, and prints what has changed. Fails if any path could not be
    /// restored.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let at = match &self.at {
            Some(at) => Some(time::parse(at, Clock::system().now())?),
            None => None,
        };
        // Only a time means the same in every project.
        let paths = if at.is_some() && self.to.is_none() {
            target::split_by_project(&self.path)?
        } else {
            vec![self.path.clone()]
        };

        let has_several = paths.len() > 1;
        let mut problem_count = 0;
        target::for_each_drive(paths, |path| {
            let restored = match self.restore(context, &path, at) {
                Err(error) if has_several => return Err(error.context(path.display())),
                restored => restored?,
            };
            problem_count += restored.problem_count;
            Ok(())
        })?;

        Ok(if problem_count == 0 {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }

    /// Restores a file or folder within one project, and prints what has changed.
    fn restore(
        &self,
        context: &CliContext,
        path: &Path,
        at: Option<Timestamp>,
    ) -> Result<RestoredFile> {
        let history = PathHistory::find(context, path)?;
        let to = match &self.to {
            Some(to) => Some(history.resolve_in_same_project(context, path, to)?),
            None => None,
        };

        let source = match (self.version, at) {
            (Some(_), _) => Source::Server,
            (None, Some(_)) => Source::Any,
            (None, None) if to.is_some() => Source::FullyInSync,
            (None, None) => Source::InSync,
        };

        let response = history.request(context, source, |server, api_path| {
            let number = match at {
                Some(at) => history.choose_version(server, api_path, at)?,
                None => self.version,
            };
            let version = VersionToRestore {
                path: history.path.clone(),
                number,
                at: if number.is_some() {
                    None
                } else {
                    at.map(time::rfc3339_nanos)
                },
                to: to.clone(),
            };
            server.request(
                "POST",
                &format!("{api_path}/versions/restore"),
                Some(json!(version)),
            )
        })?;

        let restored: RestoredFile = client::decode(&response)?;
        let destination = NamedPath {
            argument: self.to.as_deref().unwrap_or(path),
            path: to.as_ref().unwrap_or(&history.path),
        };
        context.print(
            format_restored(destination, &restored).trim_end(),
            &response,
        );
        Ok(restored)
    }
}

impl PathHistory {
    fn find(context: &CliContext, argument: &Path) -> Result<Self> {
        if let Location::Project { project, path } = Location::parse(argument)?
            && context.mounted_source(&project)?.is_none()
        {
            return Self::in_project(context, project, path.to_text());
        }
        let (store, path) = context.resolve(argument)?;
        Self::in_drive(store, path)
    }

    fn in_drive(store: StoreSettings, path: Vec<u8>) -> Result<Self> {
        if let Ok(Some(url)) = ProjectUrl::of_source(&store.source())
            && url.is_past()
        {
            let error = Error::invalid("a mount of the past has no history of its own");
            return Err(
                error.with_hint("copy the files out of it, or give a path in the project itself")
            );
        }
        let text = DrivePath::parse(&path)?.to_text();
        let server = ApiServer::for_history(store.clone(), path);
        Ok(Self {
            server,
            api_path: format!("/api/projects/{HOME}"),
            project: None,
            path: text,
            store: Some(store),
        })
    }

    /// Returns the history of `path` in a project of the default server.
    fn in_project(context: &CliContext, project: String, path: String) -> Result<Self> {
        // `--data` may name a device, which stands for its server.
        let origin = OriginFile::read(&context.store()?.data).ok().flatten();
        let url = origin.map(|origin| origin.server);
        let server = ServerOption::default().or(url.as_deref()).find(context)?;
        let api_path = match server.project_api_path(&project) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let hint =
                    "give a path in a mount, or start with a name from `larder project list`";
                return Err(error.with_hint(hint));
            }
            found => found?,
        };

        Ok(Self {
            api_path,
            server,
            project: Some(project),
            path,
            store: None,
        })
    }

    /// Pairs the path with the `argument` that it was found by.
    fn named<'a>(&'a self, argument: &'a Path) -> NamedPath<'a> {
        NamedPath {
            argument,
            path: &self.path,
        }
    }

    /// Returns the versions of the path, newest first.
    fn versions<T: DeserializeOwned>(&self, server: &ApiServer, api_path: &str) -> Result<Vec<T>> {
        let list_path = format!("{api_path}/versions?path={}", encoded(&self.path));
        server.list_up_to(&list_path, MAX_VERSIONS)
    }

    /// Returns true if `server` is a device that responds in place of its server.
    fn is_fallback(&self, server: &ApiServer) -> bool {
        let is_mirror = |store: &StoreSettings| is_device(&store.data);
        std::ptr::eq(server, &self.server) && self.store.as_ref().is_some_and(is_mirror)
    }

    /// Tells the user which state of the path the time `at` stands for. Returns the version's
    /// number if a device saved it offline, because the server only finds versions by the time of
    /// their arrival.
    fn choose_version(
        &self,
        server: &ApiServer,
        api_path: &str,
        at: Timestamp,
    ) -> Result<Option<u64>> {
        let versions: Vec<FileVersion> = if self.path.trim_matches('/').is_empty() {
            Vec::new()
        } else {
            existing(self.versions(server, api_path))?.unwrap_or_default()
        };
        let VersionsAt {
            arrived,
            late,
            is_replayed,
            is_near_thinned,
        } = VersionsAt::find(&versions, at)?;

        if self.is_fallback(server) {
            // A device records no versions for the changes of others, so newer content can appear
            // to have been there all along. A folder has no such version to check.
            if arrived.is_none_or(|arrived| arrived.modified > at) {
                let error = Error::not_found("this device does not have the version of that time");
                return Err(error.with_hint("try again when the server is reachable"));
            }
            return Ok(None);
        }

        let (chosen, other) = if is_replayed {
            (late, arrived)
        } else {
            (arrived, late)
        };
        match chosen {
            Some(chosen) if is_replayed => {
                eprintln!("larder: using {chosen}, by the clock of the device that saved it");
            }
            Some(chosen) => eprintln!("larder: using {chosen}"),
            None => eprintln!("larder: using what had reached the server by that time"),
        }
        if is_near_thinned {
            eprintln!("larder: versions from around that time were thinned out to save disk space");
        }
        if let Some(other) = other {
            eprintln!("larder: that time also matches {other}: select it with --version");
        }
        Ok(match chosen {
            Some(chosen) if is_replayed => Some(chosen.number),
            _ => None,
        })
    }

    /// Returns true if the device confirms that the server has all its changes to the path.
    fn is_sent(&self, store: &StoreSettings) -> bool {
        let request = ControlRequest::IsSent {
            path: self.path.clone(),
        };
        matches!(
            client::send_to_running(store, &request),
            Ok(Some(Value::Bool(true)))
        )
    }

    /// Calls `send` with the server that has the history, and with the API path of the project
    /// there.
    fn request<T>(
        &self,
        context: &CliContext,
        source: Source,
        send: impl Fn(&ApiServer, &str) -> Result<T>,
    ) -> Result<T> {
        let own_history = || send(&self.server, &self.api_path);

        let Some(store) = &self.store else {
            return own_history();
        };
        // Only a device's mirror has a project URL, and with it a server to ask.
        let url = match ProjectUrl::of_source(&store.source()) {
            Ok(Some(url)) => url,
            Ok(None) => return own_history(),
            // Other users of this machine get the history through the mount, which asks no server
            // and lists no subfolders.
            Err(error) if error.kind() == ErrorKind::Denied => {
                eprintln!(
                    "larder: this mount belongs to another user, so the history may be incomplete: \
                     run this with `sudo` to see all of it"
                );
                return own_history();
            }
            Err(error) => return Err(error),
        };

        // Test the connection by looking up the project, rather than with `send`. If `send` is a
        // restore whose response gets lost, falling back would repeat the restore on the device.
        let connected = ServerOption::default()
            .or(Some(&url.server))
            .find(context)
            .and_then(|server| Ok((server.project_api_path(&url.project)?, server)));
        let (api_path, server) = match connected {
            Ok(connected) => connected,
            Err(error) if matches!(source, Source::Server | Source::ServerOnly) => {
                return Err(error);
            }
            Err(error) => {
                let reason = escape::line(error.message());
                eprintln!(
                    "larder: using this device's own history, which may be incomplete: {reason}"
                );
                return own_history();
            }
        };

        // Upload this device's changes first, so that the server's history includes them.
        let push = ControlRequest::Push {
            wait_ms: UPLOAD_WAIT_MS,
        };
        if let Err(error) = client::send_to_running(store, &push) {
            // Until the changes are uploaded, the path may name a different file on the server.
            if source == Source::ServerOnly {
                return Err(error.with_hint("finish the upload, and try again"));
            }
            // A long or paused upload elsewhere in the project does not matter.
            if source == Source::FullyInSync || !self.is_sent(store) {
                if matches!(source, Source::InSync | Source::FullyInSync) {
                    return Err(error.with_hint("finish the upload, or choose a time with --at"));
                }
                eprintln!(
                    "larder: the server's history may be incomplete: {}",
                    escape::line(error.message())
                );
            }
        }

        match send(&server, &api_path) {
            Err(error)
                if error.kind() == ErrorKind::NotFound
                    && matches!(source, Source::Any | Source::InSync | Source::FullyInSync) =>
            {
                let found = own_history().map_err(|_| error)?;
                eprintln!(
                    "larder: used this device's own history, because the server's does not have \
                     this"
                );
                Ok(found)
            }
            result => result,
        }
    }

    /// Resolves `destination_path`, which must be in the same project. `original` is the argument
    /// that `self` was created from.
    fn resolve_in_same_project(
        &self,
        context: &CliContext,
        original: &Path,
        destination: &Path,
    ) -> Result<String> {
        let path = if let Some(project) = &self.project {
            let parsed = ProjectPath::parse(&destination.to_string_lossy())?;
            (parsed.project == *project).then_some(parsed.path)
        } else {
            let (store, path) = context.resolve(destination)?;
            let is_same = self
                .store
                .as_ref()
                .is_some_and(|own| own.source() == store.source());
            is_same.then_some(DrivePath::parse(path)?.to_text())
        };

        path.ok_or_else(|| {
            let message = format!(
                "{} and {} are not in the same project",
                original.display(),
                destination.display()
            );
            let example = original.with_file_name(destination.file_name().unwrap_or_default());
            Error::invalid(message).with_hint(format!("use a path such as {}", pasteable(&example)))
        })
    }
}

/// Permanently removes deleted files and frees their space. Asks for confirmation on a terminal if
/// this affects all projects.
fn purge(context: &CliContext, path: Option<PathBuf>) -> Result<ExitCode> {
    if is_on_other_machine(context, path.as_deref())? {
        let Some(path) = path else {
            return Err(Error::invalid("only the server can purge all projects")
                .with_hint("give a path, or run this on the server"));
        };
        return purge_from_device(context, &path);
    }

    let (store, path) = match path {
        Some(path) => context
            .resolve(&path)
            .map(|(store, path)| (store, Some(path)))?,
        None => (context.store()?, None),
    };
    let question =
        "Permanently remove all deleted files from all projects? This cannot be undone. [y/N] ";
    if path.is_none() && prompt::is_interactive() && !prompt::confirm(question)? {
        return Ok(ExitCode::FAILURE);
    }
    let response = progress::send_request(&store, StoreRequest::Purge { path }.into())
        .map_err(|error| explain_full_disk(error, &store, "run this command again"))?;
    let purged: u64 = client::decode(&response)?;
    print_purged(context, purged, collect_garbage(&store)?);
    Ok(ExitCode::SUCCESS)
}

/// Returns true if the history of `argument`, or of all projects, is on a server that this machine
/// is a device of.
fn is_on_other_machine(context: &CliContext, argument: Option<&Path>) -> Result<bool> {
    let source = match argument.map(Location::parse).transpose()? {
        Some(Location::Mounted { target, .. }) => Some(target.source),
        Some(Location::Project { project, .. }) => context.mounted_source(&project)?,
        _ => None,
    };
    Ok(match source {
        Some(source) => is_device(&MountSource::parse(&source).data),
        None => local_drive(context)?.is_none_or(|store| is_device(&store.data)),
    })
}

/// Has the server remove the deleted files at or below `argument` permanently. Its daily garbage
/// collection frees their space.
fn purge_from_device(context: &CliContext, argument: &Path) -> Result<ExitCode> {
    let history = PathHistory::find(context, argument)?;
    let named = history.named(argument);
    history.request(context, Source::ServerOnly, |server, api_path| {
        let path = encoded(&history.path);
        let mut files: Vec<DeletedFile> =
            server.list(&format!("{api_path}/trash?path={path}&recursive=true"))?;
        files.retain(|file| named.contains(&file.path));
        if files.is_empty() {
            let message = format!("nothing was deleted at {}", argument.display());
            return Err(Error::not_found(message).with_hint(
                "list deleted files with `larder deleted FOLDER`; a file that was deleted with \
                 its folder is purged with that folder",
            ));
        }

        let mut purged = 0;
        let mut outcome = Ok(ExitCode::SUCCESS);
        for file in files {
            let request = format!("{api_path}/trash/{}", encoded(&file.id));
            // An entry may have gone with its folder.
            match existing(server.request("DELETE", &request, None)) {
                Ok(response) => purged += u64::from(response.is_some()),
                // A hard link or a file in use must not keep the other files from being purged.
                Err(error)
                    if matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::Locked) =>
                {
                    eprintln!("larder: {}", escape::line(error.message()));
                    outcome = Ok(ExitCode::FAILURE);
                }
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            }
        }
        if purged > 0 || outcome.is_ok() {
            print_purged(context, purged, 0);
        }
        outcome
    })
}

fn print_purged(context: &CliContext, purged: u64, freed_bytes: u64) {
    let text = format_purged(&count(purged, "item"), freed_bytes)
        + "\nFiles that still exist keep their earlier versions";
    context.print(
        &text,
        &json!({ "purged": purged, "freed_bytes": freed_bytes }),
    );
}

/// Permanently removes the earlier versions of a file. On the server, also frees their space. Exits
/// with status 1 if versions remain because they belong to other files that once had this path.
fn purge_versions(context: &CliContext, history: PathHistory) -> Result<ExitCode> {
    let history = PathHistory {
        server: history.server.with_accounts(),
        ..history
    };
    let (response, store) = history.request(context, Source::ServerOnly, |server, api_path| {
        let path = format!("{api_path}/versions/all?path={}", encoded(&history.path));
        let response = server.request("DELETE", &path, None)?;
        Ok((response, server.store().cloned()))
    })?;
    let PurgedVersions { purged, kept } = client::decode(&response)?;

    let freed_bytes = match store {
        Some(store) if purged > 0 => collect_garbage(&store)?,
        _ => 0,
    };

    let mut text = format_purged(&count(purged, "earlier version"), freed_bytes);
    if kept > 0 {
        text += &format!(
            "\n\
             Kept {} of other files that had this path: `larder versions` lists them",
            count(kept, "version")
        );
    }

    context.print(
        &text,
        &json!({ "purged": purged, "kept": kept, "freed_bytes": freed_bytes }),
    );
    Ok(if kept == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Formats a table of versions. Only the server numbers versions and knows when they arrived.
fn format_versions(versions: &[FileVersion], named: NamedPath<'_>, is_fallback: bool) -> String {
    let mut table = Table::new([
        "Version", "Modified", "Arrived", "Size", "Kind", "Until", "By", "Now at",
    ]);
    for version in versions {
        let (number, arrived) = if is_fallback {
            ("-".to_owned(), "-".to_owned())
        } else {
            (version.number.to_string(), to_local(&version.since))
        };
        table.add([
            number,
            to_local(&version.modified_at),
            arrived,
            size(version.size),
            version.kind.as_str().to_owned(),
            version
                .until
                .as_deref()
                .map_or_else(|| "current".to_owned(), to_local),
            version.by.to_string(),
            version
                .now_at
                .as_deref()
                .map(|path| named.pasteable(path))
                .unwrap_or_default(),
        ]);
    }

    let mut gaps = Vec::new();
    for version in versions.iter().filter(|version| version.thinned_before > 0) {
        gaps.push(format!(
            "{} before version {}",
            version.thinned_before, version.number
        ));
    }
    if gaps.is_empty() {
        return table.to_string();
    }
    format!(
        "{table}\nThinned out to save disk space: {}\n",
        gaps.join(", ")
    )
}

fn format_deleted(deletions: &[Deletion]) -> String {
    if deletions.is_empty() {
        return "No deleted files\n".to_owned();
    }
    let mut table = Table::new(["Deleted", "Size", "Kind", "By", "Path"]);
    for (path, ApiObject { entry, .. }) in deletions {
        let mut kind = entry.kind.as_str().to_owned();
        if entry.moved_out.is_some() {
            kind += ", moved out";
        }
        table.add([
            to_local(&entry.deleted_at),
            // A folder has no size here, because its contents are listed separately.
            if entry.kind == FileType::Folder {
                String::new()
            } else {
                size(entry.size)
            },
            kind,
            entry.by.to_string(),
            path.clone(),
        ]);
    }
    table.to_string()
}

fn format_restored(named: NamedPath<'_>, response: &RestoredFile) -> String {
    let path = escape::line(&pasteable(named.argument)).into_owned();
    let RestoredFile {
        restored,
        reverted,
        skipped,
        problem_count,
        ..
    } = *response;

    let mut text = match (response.file.kind, restored + reverted) {
        (_, 0) if problem_count == 0 => {
            format!("Nothing to restore: {path} has not changed since then\n")
        }
        (FileType::Folder, _) => {
            format!(
                "Restored {path}: {} brought back, {} reverted\n",
                count(restored, "item"),
                count(reverted, "file")
            )
        }
        _ => format!("Restored {path}\n"),
    };

    if skipped > 0 {
        let items = count(skipped, "item");
        text += &format!(
            "Left out {items} deleted at other times: see Deleted files in the web app, or run \
             `larder deleted` on each restored folder\n"
        );
    }
    text + &format_problems(
        "Could not restore",
        named,
        &response.problems,
        problem_count,
    )
}
