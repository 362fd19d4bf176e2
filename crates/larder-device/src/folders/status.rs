//! Describes folders to the user.

use super::list::{self, Entry, EntryState, FOLDERS_FILE, Failure, Folder, FolderMode};
use super::runner::{Outcome, RunnerState};
use larder_rest_proto::{DeviceFolder, FolderState, ScheduleEntry};
use larder_system::shell::shell_quote;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long runs may keep leaving changes for later.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3600);

/// Describes the folders in the data directory `data`, given that no process is running them.
pub fn without_process(data: &Path) -> Vec<DeviceFolder> {
    let stopped = |entry: &Entry| {
        if entry.state != EntryState::Enabled {
            return between_runs(entry);
        }
        let data = data.to_string_lossy();
        let reason = "the device's process is not running";
        DeviceFolder {
            next_step: Some(format!(
                "Run `larder folders start --data {}`.",
                shell_quote(&data)
            )),
            ..describe(&entry.folder, FolderState::Stopped, Some(reason))
        }
    };
    match list::read(data) {
        Ok(entries) => entries.iter().map(stopped).collect(),
        Err(error) => vec![unreadable_list(data, &Failure::from(&error))],
    }
}

/// Stands in for the folders of a list that cannot be read.
pub(super) fn unreadable_list(data: &Path, failure: &Failure) -> DeviceFolder {
    DeviceFolder {
        local_path: format!("every folder in {}", data.join(FOLDERS_FILE).display()),
        remote_path: "the server".to_owned(),
        schedule_id: None,
        state: FolderState::Failed,
        reason: Some(failure.reason.clone()),
        next_step: failure.hint.as_deref().map(sentence),
    }
}

/// Describes a schedule that the user has not approved on this device.
pub(super) fn unapproved(schedule: &ScheduleEntry) -> DeviceFolder {
    let id = shell_quote(&schedule.schedule_id);
    let remote_path = schedule.remote_path.clone().unwrap_or_default();
    DeviceFolder {
        local_path: schedule.local_path.clone().unwrap_or_default(),
        schedule_id: Some(schedule.schedule_id.clone()),
        state: FolderState::Unapproved,
        reason: None,
        next_step: Some(format!(
            "If you want to sync it with {remote_path}, run `larder folders approve {id}`. \
             Otherwise, run `larder folders remove {id}`."
        )),
        remote_path,
    }
}

/// Describes a stored folder that has no thread at the moment.
pub(super) fn between_runs(entry: &Entry) -> DeviceFolder {
    let folder = &entry.folder;
    match &entry.failure {
        _ if entry.state == EntryState::Orphaned => orphaned(folder),
        _ if entry.state == EntryState::Disabled => describe(folder, FolderState::Disabled, None),
        Some(failure) => failed(folder, failure),
        None if !entry.has_run => never_ran(folder, None),
        None if folder.is_watched() => describe(folder, FolderState::Waiting, None),
        None => describe(folder, FolderState::Scheduled, None),
    }
}

/// Describes a folder that has a thread. A failure stays until a run succeeds, so that the problem
/// does not come and go with each retry.
pub(super) fn running(
    folder: &Folder,
    has_run: bool,
    state: &RunnerState,
    now: Instant,
) -> DeviceFolder {
    if state.seems_hung(now) {
        let reason = "it has made no progress for 15 minutes";
        return DeviceFolder {
            next_step: Some("Check that its disk responds.".to_owned()),
            ..describe(folder, FolderState::Failed, Some(reason))
        };
    }

    let is_late = state
        .waiting_since
        .is_some_and(|since| since + WAIT_TIMEOUT <= now);
    match &state.outcome {
        Some(Outcome::Failed(failure)) => failed(folder, failure),
        Some(Outcome::Waiting(reason)) if is_late => {
            let reason = format!("it has been waiting for more than an hour: {reason}");
            failed(folder, &Failure { reason, hint: None })
        }
        Some(Outcome::Waiting(reason)) if !has_run => never_ran(folder, Some(reason)),
        _ if state.is_busy() => describe(folder, FolderState::Syncing, None),
        Some(Outcome::Waiting(reason)) => describe(folder, FolderState::Waiting, Some(reason)),
        Some(Outcome::Paused(reason)) => describe(folder, FolderState::Paused, Some(reason)),
        Some(Outcome::UpToDate) => describe(folder, FolderState::UpToDate, None),
        Some(Outcome::Transferring) | None => describe(folder, FolderState::Syncing, None),
    }
}

fn describe(folder: &Folder, state: FolderState, reason: Option<&str>) -> DeviceFolder {
    DeviceFolder {
        local_path: folder.local.display().to_string(),
        remote_path: folder.remote_path(),
        schedule_id: folder.schedule_id().map(str::to_owned),
        state,
        reason: reason.map(str::to_owned),
        next_step: None,
    }
}

fn orphaned(folder: &Folder) -> DeviceFolder {
    let reason = "its schedule ended when this machine logged in as a new device";
    let id = shell_quote(folder.schedule_id().unwrap_or_default());
    DeviceFolder {
        next_step: Some(format!(
            "Set it up again with `larder admin schedule add`, or stop syncing it with `larder \
             folders remove {id}`."
        )),
        ..describe(folder, FolderState::Failed, Some(reason))
    }
}

fn never_ran(folder: &Folder, reason: Option<&str>) -> DeviceFolder {
    DeviceFolder {
        next_step: Some(format!("To sync it now, run `{}`.", retry_command(folder))),
        ..describe(folder, FolderState::NeverRan, reason)
    }
}

fn failed(folder: &Folder, failure: &Failure) -> DeviceFolder {
    let mut steps = Vec::from_iter(failure.hint.as_deref().map(sentence));
    steps.push(format!("To try again, run `{}`.", retry_command(folder)));
    DeviceFolder {
        next_step: Some(steps.join(" ")),
        ..describe(folder, FolderState::Failed, Some(&failure.reason))
    }
}

/// Returns the command for one run. It repeats the folder's options, because a run without
/// `--keep-deleted`, for example, would delete files.
fn retry_command(folder: &Folder) -> String {
    let FolderMode::Sync(options) = &folder.mode else {
        return format!(
            "larder push {}",
            shell_quote(&folder.local.to_string_lossy())
        );
    };
    // The name may belong to another project by now.
    let remote = format!("{}{}", folder.project, folder.remote);
    let local = folder.local.to_string_lossy();
    let mut command = "larder sync".to_owned();

    for (flag, is_set) in [
        (" --keep-deleted", options.keep_deleted),
        (" --selective", options.is_selective),
        (" --xattrs", options.with_xattrs),
    ] {
        if is_set {
            command += flag;
        }
    }
    if let Some(resolution) = options.resolve {
        command += &format!(" --resolve {}", resolution.name());
    }
    if let Some(percent) = options.max_delete {
        command += &format!(" --max-delete {percent}");
    }
    format!("{command} {} {}", shell_quote(&local), shell_quote(&remote))
}

/// Turns an error's hint into a sentence.
fn sentence(hint: &str) -> String {
    let mut text = format!("{hint}.");
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text
}
