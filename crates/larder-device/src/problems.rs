//! The list of problems on a device: everything about its projects that needs a person.
//!
//! `status`, `push`, `doctor` and the event stream show this list, and decide nothing themselves.
//! A problem's text has no times or rates in it, so that an unchanged problem causes no new event.

use crate::conflicts::{self, ListedConflict};
use crate::credentials::RegisteredServer;
use crate::device::{Device, DeviceProject};
use crate::folders;
use crate::known_projects::{KnownProjects, ProjectState};
use crate::migrate::{self, KeptStore};
use crate::origin_file::check_device_format;
use crate::project_url::device_directory;
use crate::sent_marker;
use crate::session::RemoteSession;
use larder_core::{DrivePath, ErrorKind, NodeId, ProjectNumber, Result};
use larder_drive::fetch::{Download, FailedFetch};
use larder_rest_proto::{ChangeAuthor, ConflictCause, DeviceFolder, FolderState};
use larder_sync::{FeedFailure, PushStatus};
use larder_system::shell::shell_quote;
use larder_system::source;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

/// How long the server may be unreachable, or a change unsent, before that is a problem.
const PATIENCE: Duration = Duration::from_secs(3600);
/// A program is downloading everything once it has received this many bytes in at least
/// [`BULK_DOWNLOAD_FILES`] files.
const BULK_DOWNLOAD_BYTES: u64 = 1 << 30;
/// A media player downloads more than [`BULK_DOWNLOAD_BYTES`], but from few files.
const BULK_DOWNLOAD_FILES: usize = 100;
/// Maximum number of incomplete files that a problem names.
const MAX_NAMED_FILES: usize = 10;

/// Something on a device that needs the user's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceProblem {
    /// The kind of problem.
    pub code: DeviceProblemCode,
    /// What is wrong, in English.
    pub summary: String,
    /// What to do, in English. Commands are enclosed in backticks.
    pub next_step: String,
    /// The name of the project, unless the problem is the whole device's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// What the problem is about, depending on the code: the server's URL, a mount point, a local
    /// folder, a program's name, or the path of the first file in conflict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// The number of conflicts or rejected changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<usize>,
    /// For the conflicts of a synced folder, that folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
    /// Who wrote the first file in conflict and its copy, if both are known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authors: Option<[ChangeAuthor; 2]>,
    /// For `NotMounted`, the automatic mount that is missing, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mount: Option<MissingMount>,
    /// For `NotMounted`, true unless the server is known to have all changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_have_unsent: bool,
}

/// A mount that should exist, but does not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingMount {
    /// The mount point.
    pub dir: String,
    /// The arguments with which `larder mount` brings the mount back.
    pub arguments: Vec<String>,
    /// Why mounting has failed, if that is known.
    pub failure: Option<String>,
}

/// The kinds of problem, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceProblemCode {
    /// The server rejects this device's token.
    LoginNeeded,
    /// The server no longer has the project, or no longer shows it to this user.
    ProjectGone,
    /// A project cannot be opened on this device.
    ProjectUnavailable,
    /// The disk of this device or of the server is full.
    DiskFull,
    /// A file lacks a write, because the disk of this device was full.
    Incomplete,
    /// The unsent changes exceed a quota.
    QuotaFull,
    /// Files were moved to a project that does not accept their upload.
    MoveBlocked,
    /// Changes from before a new login wait for the user's decision.
    Held,
    /// The server did not accept a change, which is now in a recovery folder.
    Rejected,
    /// A local folder is stuck, or its last run has failed.
    FolderFailed,
    /// No process is running a local folder.
    FolderStopped,
    /// A folder that was added elsewhere waits for approval on this device.
    FolderUnapproved,
    /// A local folder has never been synced.
    FolderNeverRan,
    /// A file was changed in two places.
    Conflict,
    /// A folder that was deleted on this device stays on the server, because of excluded files.
    DeletionIncomplete,
    /// The server has been unreachable for an hour.
    Unreachable,
    /// A change has not been sent for an hour.
    Unsent,
    /// An automatic mount is missing, or a drive that is not mounted may have unsent changes.
    NotMounted,
    /// A fetched or pinned file cannot be downloaded at the moment, or its fetch has expired.
    DownloadFailed,
    /// A program is downloading a large part of the project.
    BulkDownload,
    /// Files have just moved to a project with fewer members, but their history has stayed behind.
    HistoryStayed,
    /// An error kept the device from checking for one of the other problems.
    CheckFailed,
}

impl DeviceProblemCode {
    /// Returns one or two words for a status bar.
    pub fn label(self) -> &'static str {
        match self {
            Self::LoginNeeded => "login needed",
            Self::ProjectGone => "project gone",
            Self::ProjectUnavailable => "project unavailable",
            Self::DiskFull => "disk full",
            Self::Incomplete => "file incomplete",
            Self::QuotaFull => "quota full",
            Self::MoveBlocked => "move blocked",
            Self::Held => "changes held",
            Self::Rejected => "change rejected",
            Self::FolderFailed => "folder stuck",
            Self::FolderStopped => "folder stopped",
            Self::FolderUnapproved => "approval needed",
            Self::FolderNeverRan => "never synced",
            Self::Conflict => "conflict",
            Self::DeletionIncomplete => "deletion incomplete",
            Self::Unreachable => "no server",
            Self::Unsent => "uploads stuck",
            Self::NotMounted => "not mounted",
            Self::DownloadFailed => "download failed",
            Self::BulkDownload => "bulk download",
            Self::HistoryStayed => "history stayed",
            Self::CheckFailed => "not checked",
        }
    }
}

impl DeviceProblem {
    fn new(
        code: DeviceProblemCode,
        summary: impl Into<String>,
        next_step: impl Into<String>,
    ) -> Self {
        Self {
            code,
            summary: summary.into(),
            next_step: next_step.into(),
            project: None,
            subject: None,
            count: None,
            folder: None,
            authors: None,
            mount: None,
            may_have_unsent: false,
        }
    }

    fn about(self, subject: &str) -> Self {
        Self {
            subject: Some(subject.to_owned()),
            ..self
        }
    }

    fn in_project(self, name: &str) -> Self {
        Self {
            project: Some(name.to_owned()),
            ..self
        }
    }
}

/// Returns the problems of a device, most urgent first. With `only`, leaves out the problems of the
/// other projects. Sends no request to the server.
pub fn list(device: &Device, only: Option<ProjectNumber>) -> Vec<DeviceProblem> {
    let known = device.known();
    let names_projects = only.is_none() && known.only().is_none();

    let mut problems = Vec::new();
    for project in device.projects() {
        if only.is_some_and(|only| only != project.known.number) {
            continue;
        }
        let connection = availability_problem(device, &project);
        if let Some(problem) = connection.filter(|problem| !problems.contains(problem)) {
            problems.push(problem);
        }

        let Ok(session) = &project.session else {
            continue;
        };
        for mut problem in mirror_problems(session)
            .into_iter()
            .chain(move_problem(device, session))
            .chain(left_history_problem(session))
        {
            // The mount reports the project's conflicts, and a published folder loses nothing.
            let is_conflict = matches!(
                problem.code,
                DeviceProblemCode::Conflict | DeviceProblemCode::Rejected
            );
            if is_conflict && session.published().is_some() && known.find(&session.id).is_some() {
                continue;
            }
            if names_projects {
                problem.summary = format!("{}: {}", project.known.name, problem.summary);
            }
            problems.push(problem.in_project(&project.known.name));
        }
    }

    if let Some(program) = device.backpressure().rejected_program() {
        problems.push(DeviceProblem::new(
            DeviceProblemCode::DiskFull,
            format!("{program} could not write, because this device's disk is full"),
            "Free up space on the disk, for example in the desktop's trash or a synced folder's \
             .larder-trash, or run `larder unpin PATH` while the server is reachable. Unsent \
             changes also make room once they have been uploaded.",
        ));
    }
    if only.is_none() {
        let folders = device.folders().list();
        problems.extend(of_folders(&folders, device.data(), &device.deps.login));
        for (_, conflicts) in conflicts::only_in_folders(device) {
            add_conflict_problems(&conflicts, &mut problems);
        }
    }

    problems.sort_by_key(|problem| problem.code);
    problems
}

/// Returns the problem of a local folder, if its state needs the user.
pub fn of_folder(folder: &DeviceFolder) -> Option<DeviceProblem> {
    let code = match folder.state {
        FolderState::Failed => DeviceProblemCode::FolderFailed,
        FolderState::Stopped => DeviceProblemCode::FolderStopped,
        FolderState::Unapproved => DeviceProblemCode::FolderUnapproved,
        FolderState::NeverRan => DeviceProblemCode::FolderNeverRan,
        FolderState::Waiting
        | FolderState::Paused
        | FolderState::Syncing
        | FolderState::Disabled
        | FolderState::Scheduled
        | FolderState::UpToDate => return None,
    };
    let summary = format!("{} is {}", folder.local_path, folder.state_text());
    let next_step = folder.next_step.clone().unwrap_or_default();
    Some(DeviceProblem::new(code, summary, next_step).about(&folder.local_path))
}

/// Returns the problems of the folders of a device whose process is not running. `server` is the
/// URL that identifies its login.
pub fn of_stopped_folders(server: &str) -> Vec<DeviceProblem> {
    let Ok(login) = RegisteredServer::load(server) else {
        return Vec::new();
    };
    let Some(data) = device_directory(&login) else {
        return Vec::new();
    };
    of_folders(&folders::without_process(&data), &data, &login)
}

/// Returns the problems of the `folders` of the device in `data`, and those of its upgrade. A folder
/// that the upgrade has left behind cannot run, so it needs no second problem that says so.
fn of_folders(
    folders: &[DeviceFolder],
    data: &Path,
    login: &RegisteredServer,
) -> Vec<DeviceProblem> {
    let mut problems = of_earlier_release(data, login);
    let mut others: Vec<DeviceProblem> = folders.iter().filter_map(of_folder).collect();
    others.retain(|other| !problems.iter().any(|it| it.subject == other.subject));
    problems.extend(others);
    problems
}

/// Returns the problems with what an earlier release has stored for the device in `data`.
fn of_earlier_release(data: &Path, login: &RegisteredServer) -> Vec<DeviceProblem> {
    let mut problems = Vec::new();
    for KeptStore { dir, reason } in migrate::kept_stores(data) {
        let dir = dir.display().to_string();
        let problem = DeviceProblem::new(
            DeviceProblemCode::ProjectUnavailable,
            format!("the cache in {dir} was not upgraded, and may have unsent changes: {reason}"),
            format!(
                "Send the changes with `larder push --wait --data {0}`. If that fails, save the \
                 files with `larder export {0} FOLDER`, and move that cache elsewhere.",
                shell_quote(&dir)
            ),
        );
        problems.push(problem.about(&dir));
    }

    let chosen_root = data.join(folders::pair::STATE_DIR);
    for state_root in folders::pair::default_state_root()
        .into_iter()
        .chain([chosen_root])
    {
        let kept = migrate::synced::kept(&state_root, &login.url);
        problems.extend(kept.iter().filter_map(of_folder));
    }
    let schedules = migrate::waiting_schedules(login);
    problems.extend(schedules.iter().filter_map(of_folder));

    for waiting in migrate::waiting_publications(Some(data)) {
        if RegisteredServer::first_url(&waiting.server) != login.url {
            continue;
        }
        let local = waiting.local.display().to_string();
        let command = format!(
            "`larder publish {} PROJECT/FOLDER` with the same destination as before",
            shell_quote(&local)
        );
        let (summary, next_step) = if waiting.is_running() {
            (
                format!("an earlier version of Larder is still publishing {local}"),
                format!("Stop that program, and run {command}."),
            )
        } else {
            (
                format!(
                    "{local} has not been published since the upgrade, so its files do not open"
                ),
                format!(
                    "Run {command}. If you no longer publish the folder, move {} elsewhere.",
                    waiting.dir.display()
                ),
            )
        };
        let problem = DeviceProblem::new(DeviceProblemCode::FolderFailed, summary, next_step);
        problems.push(problem.about(&local));
    }
    problems
}

/// Returns the problem of a drive that is not mounted, unless all its changes are known to have
/// been sent. `server` is the URL that identifies its login.
pub fn of_unmounted(server: &str) -> Option<DeviceProblem> {
    let login = RegisteredServer::load(server).ok()?;
    let data = device_directory(&login)?;
    let format = check_device_format(&data);
    let was_never_mounted = format.is_ok()
        && migrate::unmerged_stores(&data).is_empty()
        && KnownProjects::read(&data).is_ok_and(|known| known.projects.is_empty());
    if was_never_mounted || (format.is_ok() && sent_marker::exists(&data)) {
        return None;
    }

    let address = login.address();
    let (summary, next_step) = match format {
        Ok(()) => (
            format!("{address} is not mounted, and may have unsent changes"),
            format!("Run `larder mount {address}`."),
        ),
        Err(error) => (
            format!("{address} may have unsent changes: {error}"),
            format!(
                "To send them, {}.",
                error.hint().unwrap_or("mount the drive")
            ),
        ),
    };
    let problem = DeviceProblem::new(DeviceProblemCode::NotMounted, summary, next_step);
    Some(DeviceProblem {
        may_have_unsent: true,
        ..problem.about(address)
    })
}

/// Returns the problem of an automatic mount that is missing. `opt_out` is the command that makes
/// the mount no longer automatic.
pub fn of_missing_mount(
    mount: MissingMount,
    may_have_unsent: bool,
    opt_out: Option<&str>,
) -> DeviceProblem {
    let mut summary = format!("{} is not mounted", mount.dir);
    if may_have_unsent {
        summary += ", and may have unsent changes";
    }
    if let Some(failure) = &mount.failure {
        summary += &format!(": {failure}");
    }

    let arguments: Vec<_> = mount
        .arguments
        .iter()
        .map(|argument| shell_quote(argument))
        .collect();
    let mut next_step = format!("Run `larder mount {}`.", arguments.join(" "));
    if let Some(command) = opt_out {
        next_step += &format!(" If you no longer want this mount, run `{command}`.");
    }

    let problem =
        DeviceProblem::new(DeviceProblemCode::NotMounted, summary, next_step).about(&mount.dir);
    DeviceProblem {
        mount: Some(mount),
        may_have_unsent,
        ..problem
    }
}

/// Returns what keeps a project from being in sync with the server. The text for a lost connection
/// is the same for all projects.
fn availability_problem(device: &Device, project: &DeviceProject) -> Option<DeviceProblem> {
    let name = &project.known.name;
    let source = source::one_project(device.data(), &project.known.id);
    let rescue = format!(
        "To save its cached and unsent files, unmount the drive and run `larder export {0} \
         FOLDER`. Then run `larder admin forget {0}`, which permanently deletes them from this \
         device.",
        shell_quote(&source.to_string_lossy())
    );

    // A published folder reports this itself, and has no files to rescue.
    if project.is_gone() && project.known.state != ProjectState::Publishing {
        return Some(
            DeviceProblem::new(
                DeviceProblemCode::ProjectGone,
                format!("project {name} is no longer available on the server"),
                rescue,
            )
            .in_project(name),
        );
    }
    match &project.session {
        Ok(session) => connection_problem(&session.connection_failure()?, &device.address()),
        Err(error) => Some(
            DeviceProblem::new(
                DeviceProblemCode::ProjectUnavailable,
                format!("project {name} cannot be opened: {error}"),
                match error.kind() {
                    ErrorKind::Corrupt => rescue,
                    _ => {
                        "Larder tries again every minute. Run `larder doctor` if this lasts.".into()
                    }
                },
            )
            .in_project(name),
        ),
    }
}

/// Returns the problems with the files and changes of an open project.
fn mirror_problems(session: &RemoteSession) -> Vec<DeviceProblem> {
    let drive = &*session.drive;
    let mut problems = Vec::new();
    if !drive.unsaved().is_empty() {
        problems.push(DeviceProblem::new(
            DeviceProblemCode::DiskFull,
            "some files could not be stored on this device",
            "Free up space on its disk, and keep the mount running until they are stored.",
        ));
    }
    if let Some(fetcher) = drive.fetcher() {
        let downloads = fetcher.downloads(NodeId::ROOT);
        problems.extend(downloads.iter().filter_map(download_problem));

        // Each of these groups has its own next step.
        let group = |file: &FailedFetch| (!file.is_pinned, !file.is_retried);
        let mut failures = fetcher.failures();
        failures.sort_by_key(group);
        for files in failures.chunk_by(|a, b| group(a) == group(b)) {
            problems.push(failed_fetch_problem(session, files));
        }
    }
    if let Some(failure) = session.pin_scan_failure() {
        problems.push(DeviceProblem::new(
            DeviceProblemCode::CheckFailed,
            format!("cannot check for pinned files: {}", failure.reason),
            "Larder keeps trying. Run `larder doctor` if this lasts.",
        ));
    }

    if let Err(error) = add_stored_problems(session, &mut problems) {
        problems.push(DeviceProblem::new(
            DeviceProblemCode::CheckFailed,
            format!("cannot check for conflicts and unsent changes: {error}"),
            "Run `larder doctor`.",
        ));
    }
    problems
}

/// Returns a problem if files have left the project of `session`, and cannot arrive in the other
/// one.
fn move_problem(device: &Device, session: &RemoteSession) -> Option<DeviceProblem> {
    // The check for unsent changes reports an unreadable outbox.
    let held = session.mirror().held_deletions().ok()?;
    let destinations: HashSet<ProjectNumber> = held.into_values().collect();
    if destinations.is_empty() {
        return None;
    }

    let projects = device.projects();
    let is_blocked = |number: &ProjectNumber| {
        let project = projects
            .iter()
            .find(|project| project.known.number == *number);
        let Some(Ok(other)) = project.map(|project| &project.session) else {
            return true;
        };
        let stall_kind = other
            .pusher
            .status()
            .ok()
            .and_then(|status| status.stall_kind);
        let is_rejected =
            stall_kind.is_some_and(|kind| kind.is_full() || kind == ErrorKind::Denied);
        is_rejected || other.is_project_gone()
    };
    destinations.iter().any(is_blocked).then(|| {
        DeviceProblem::new(
            DeviceProblemCode::MoveBlocked,
            "files that were moved to another project cannot be uploaded there, so the server keeps them in their old place",
            "Make room in the other project. To get the files back in their old place instead, run `larder push --put-back`, and then delete their copies.",
        )
    })
}

/// Returns a problem if files have just moved into the project of `session` and are still there,
/// while people outside the project can read their earlier versions.
fn left_history_problem(session: &RemoteSession) -> Option<DeviceProblem> {
    let (node, readers) = session.mirror().left_history()?;
    let path = session.drive.path_of(node).ok()?.to_string();
    let summary = format!(
        "{path} was moved here, but its earlier versions stayed in the old project, which {} can read",
        readers.join(", ")
    );
    let next_step = "The versions stay there until its history expires. To remove them sooner, ask \
                     an owner of that project to purge them from its deleted files. `larder share \
                     readers` shows whether they are gone.";
    Some(DeviceProblem::new(DeviceProblemCode::HistoryStayed, summary, next_step).about(&path))
}

/// Adds the problems that are read from the outbox and from the conflict records.
fn add_stored_problems(session: &RemoteSession, problems: &mut Vec<DeviceProblem>) -> Result<()> {
    problems.extend(upload_problem(&session.pusher.status()?));
    problems.extend(incomplete_problem(&session.drive.incomplete_files()?));
    problems.extend(deletion_problem(&session.drive.commits().kept_folders()?));

    add_conflict_problems(
        &conflicts::in_project(session, &DrivePath::default())?,
        problems,
    );
    Ok(())
}

/// Adds the problems for the conflicts of one project or synced folder.
fn add_conflict_problems(conflicts: &[ListedConflict], problems: &mut Vec<DeviceProblem>) {
    let (rejected, both_kept): (Vec<_>, Vec<_>) = conflicts
        .iter()
        .partition(|conflict| conflict.over == ConflictCause::Recovered);
    for (code, found, state) in [
        (
            DeviceProblemCode::Rejected,
            rejected,
            "could not be saved in its place",
        ),
        (
            DeviceProblemCode::Conflict,
            both_kept,
            "has an unresolved conflict",
        ),
    ] {
        let [first, rest @ ..] = &found[..] else {
            continue;
        };
        let authors = [first.by.clone(), first.copy_by.clone()];
        let authors = (!authors.contains(&ChangeAuthor::default())).then_some(authors);
        let folder = first.mount.as_deref().unwrap_or_default();

        let mut summary = format!("{folder}{} {state}", first.path);
        if let Some([file, copy]) = &authors {
            summary += &format!(" between {file} and {copy}");
        }
        if !rest.is_empty() {
            summary += &format!(", and {} more", rest.len());
        }
        let next_step = "Run `larder conflicts`, and choose what to keep.";
        problems.push(DeviceProblem {
            count: Some(found.len()),
            folder: first.mount.clone(),
            authors,
            ..DeviceProblem::new(code, summary, next_step).about(&first.path)
        });
    }
}

fn incomplete_problem(files: &[DrivePath]) -> Option<DeviceProblem> {
    let first = files.first()?;
    let named = files.iter().take(MAX_NAMED_FILES);
    let mut names = named
        .map(DrivePath::to_string)
        .collect::<Vec<_>>()
        .join(", ");
    if files.len() > MAX_NAMED_FILES {
        names += &format!(" and {} more", files.len() - MAX_NAMED_FILES);
    }

    let verb = if files.len() == 1 { "is" } else { "are" };
    let problem = DeviceProblem::new(
        DeviceProblemCode::Incomplete,
        format!("{names} {verb} incomplete, because this device's disk was full"),
        "Copy or save each file again, or accept it as it is with `touch FILE`. Upload a file that \
         is larger than the free space with `larder copy`.",
    );
    Some(DeviceProblem {
        count: Some(files.len()),
        ..problem.about(&first.to_string())
    })
}

/// Returns the problem of `folders` that were deleted here, but hold excluded files on the server.
fn deletion_problem(folders: &[DrivePath]) -> Option<DeviceProblem> {
    let first = folders.first()?;
    let mut summary = format!(
        "{first} was deleted here, but stays on the server with the files that this device excludes"
    );
    if folders.len() > 1 {
        summary += &format!(", and so do {} more", folders.len() - 1);
    }

    let problem = DeviceProblem::new(
        DeviceProblemCode::DeletionIncomplete,
        summary,
        "Other devices, and links to a folder above it, still show those files. To delete them, \
         delete the folder in the web app. To keep them, create the folder here again.",
    );
    Some(DeviceProblem {
        count: Some(folders.len()),
        ..problem.about(&first.to_string())
    })
}

fn connection_problem(failure: &FeedFailure, server: &str) -> Option<DeviceProblem> {
    if failure.needs_login {
        return Some(
            DeviceProblem::new(
                DeviceProblemCode::LoginNeeded,
                "the server no longer accepts this device",
                format!("Run `larder login {server}`."),
            )
            .about(server),
        );
    }
    if failure.since.elapsed() < PATIENCE {
        return None;
    }
    Some(DeviceProblem::new(
        DeviceProblemCode::Unreachable,
        format!("{server} has been unreachable for more than an hour"),
        "Check that the server is running, and that this machine is online. If the server has a \
         new address or certificate, run `larder login ADDRESS`.",
    ).about(server))
}

fn upload_problem(status: &PushStatus) -> Option<DeviceProblem> {
    if status.is_held {
        return Some(DeviceProblem::new(
            DeviceProblemCode::Held,
            "changes from before the last login are held",
            "Review them with `larder push`.",
        ));
    }

    let is_late = status.oldest_age.is_some_and(|age| age >= PATIENCE);
    match status.stall_kind {
        Some(ErrorKind::QuotaExceeded) => Some(DeviceProblem::new(
            DeviceProblemCode::QuotaFull,
            "the unsent changes exceed the quota",
            "Delete files, or ask for a larger quota.",
        )),
        Some(ErrorKind::NoSpace) => Some(DeviceProblem::new(
            DeviceProblemCode::DiskFull,
            "changes cannot be sent because a disk is full",
            "Run `larder push` to see which disk, and free up space there.",
        )),
        _ if is_late => Some(DeviceProblem::new(
            DeviceProblemCode::Unsent,
            "some changes have not been sent for more than an hour",
            "Run `larder push` to see why.",
        )),
        _ => None,
    }
}

/// Describes `files`, which must not be empty, by the first of them.
fn failed_fetch_problem(session: &RemoteSession, files: &[FailedFetch]) -> DeviceProblem {
    let first = &files[0];
    let path = match session.drive.path_of(first.node) {
        Ok(path) => path.to_string(),
        Err(_) => format!("file {}", first.node),
    };
    let is_disk_full = first.failure.kind.is_full();
    let reason = if is_disk_full {
        "the disk of this device is full"
    } else {
        &*first.failure.reason
    };
    let summary = match files.len() - 1 {
        0 => format!("{path} could not be downloaded: {reason}"),
        more => format!("{path} and {more} more could not be downloaded: {reason}"),
    };

    let remedy = if !first.is_retried {
        "Try again with `larder fetch PATH`."
    } else if is_disk_full {
        "The download continues once you free up disk space, for example in the desktop's trash or \
         a synced folder's .larder-trash."
    } else {
        "Larder keeps trying."
    };
    let way_out = if first.is_pinned {
        "`larder unpin` and the path that you pinned"
    } else {
        "`larder admin cancel PATH`"
    };
    let next_step =
        format!("{remedy} List the files with `larder transfers`, or give up with {way_out}.");
    DeviceProblem {
        count: Some(files.len()),
        ..DeviceProblem::new(DeviceProblemCode::DownloadFailed, summary, next_step).about(&path)
    }
}

fn download_problem(download: &Download) -> Option<DeviceProblem> {
    let is_bulk = download.received_bytes >= BULK_DOWNLOAD_BYTES
        && download.file_count >= BULK_DOWNLOAD_FILES;
    if !is_bulk {
        return None;
    }

    let program = &download.process.name;
    Some(
        DeviceProblem::new(
            DeviceProblemCode::BulkDownload,
            format!("{program} is downloading file after file"),
            format!(
                "If you do not want that, run `larder block add {}`.",
                shell_quote(program)
            ),
        )
        .about(program),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_drive::fetch::ReadingProcess;

    #[test]
    fn uploads_are_a_problem_if_they_need_a_person_or_are_late() {
        let code = |stall_kind, age_s| {
            let status = PushStatus {
                stall_kind,
                oldest_age: Some(Duration::from_secs(age_s)),
                ..PushStatus::default()
            };
            upload_problem(&status).map(|problem| problem.code)
        };

        assert_eq!(code(Some(ErrorKind::Unavailable), 3599), None);
        assert_eq!(code(None, 3600), Some(DeviceProblemCode::Unsent));
        assert_eq!(
            code(Some(ErrorKind::QuotaExceeded), 0),
            Some(DeviceProblemCode::QuotaFull)
        );
    }

    #[test]
    fn a_backup_program_is_a_problem_and_a_film_is_not() {
        let problem = |file_count| {
            let process = ReadingProcess {
                pid: 7,
                name: "restic".to_owned(),
                executable: None,
                is_thumbnailer: false,
            };
            download_problem(&Download {
                process: process.into(),
                files: vec![NodeId(2)],
                is_paused: false,
                speed_bytes_per_s: 1,
                received_bytes: 4 << 30,
                file_count,
            })
        };

        assert_eq!(problem(2), None);
        let next_step = problem(500).expect("there is a problem").next_step;
        assert!(
            next_step.contains("`larder block add restic`"),
            "{next_step}"
        );
    }
}
