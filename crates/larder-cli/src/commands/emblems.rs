//! `larder admin emblems`: polls `control::emblems` for a file manager, and prints the changes.

use super::transfers::Selection;
use crate::context::CliContext;
use crate::location::Location;
use crate::{output, target};
use clap::Args;
use larder_core::{Error, Result, percent};
use larder_daemon::control::client;
use larder_daemon::control::emblems::FolderEmblems;
use larder_daemon::control::protocol::ControlRequest;
use larder_drive::Clock;
use larder_rest_proto::{TransferActivity, TransferDirection, TransferList};
use larder_sync::Emblem;
use serde_json::json;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The shortest pause between two rounds of polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause is at least this many times as long as the last round, which bounds the CPU use.
const PAUSE_FACTOR: u32 = 4;
/// The longest pause, because a round can also be slow for lack of a server.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Stream the emblems of files, for a file manager
///
/// Each line of standard input replaces the folders to follow. It is a JSON object that maps labels
/// to percent-encoded paths. Each line of output is a JSON object with a folder's label and its
/// changed emblems, by percent-encoded name. The emblem of an entry that is gone is null.
#[derive(Args, Debug)]
pub struct EmblemsArgs {}

/// A folder that is being followed.
struct Folder {
    path: PathBuf,
    /// `None` before the first poll.
    reported: Option<FolderEmblems>,
    /// The revision that the last two responses had, if they agree.
    settled_revision: Option<u64>,
}

impl EmblemsArgs {
    /// Prints changes until standard input is closed.
    ///
    /// # Errors
    /// `Invalid` for a malformed line.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (sender, lists) = mpsc::channel();
        let read_lists = move || {
            let mut lines = std::io::stdin().lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.send(line))
        };
        std::thread::Builder::new()
            .spawn(read_lists)
            .map_err(|e| Error::io("start a thread", e))?;

        let clock = Clock::system();
        let mut folders = BTreeMap::new();
        let mut next_round = Duration::ZERO;
        loop {
            match lists.recv_timeout(next_round.saturating_sub(clock.monotonic())) {
                Ok(line) => follow(context, &mut folders, &line)?,
                Err(RecvTimeoutError::Disconnected) => return Ok(ExitCode::SUCCESS),
                Err(RecvTimeoutError::Timeout) => {
                    let started = clock.monotonic();
                    for (label, folder) in &mut folders {
                        folder.report_changes(context, label);
                    }

                    let now = clock.monotonic();
                    let pause = (now - started) * PAUSE_FACTOR;
                    next_round = now + pause.clamp(POLL_INTERVAL, MAX_PAUSE);
                }
            }
        }
    }
}

/// Replaces `folders` with those in `line`, and reports the new ones at once.
fn follow(context: &CliContext, folders: &mut BTreeMap<String, Folder>, line: &str) -> Result<()> {
    let wanted: BTreeMap<String, String> = serde_json::from_str(line)
        .map_err(|e| Error::invalid("expected a JSON object of paths").with_source(e))?;
    folders.retain(|label, _| wanted.contains_key(label));

    for (label, path) in wanted {
        if folders.contains_key(&label) {
            continue;
        }
        let mut folder = Folder {
            path: OsStr::from_bytes(&percent::decoded(path.as_bytes())?).into(),
            reported: None,
            settled_revision: None,
        };
        folder.report_changes(context, &label);
        folders.insert(label, folder);
    }
    Ok(())
}

impl Folder {
    fn report_changes(&mut self, context: &CliContext, label: &str) {
        let current = match self.poll(context) {
            Ok(Some(current)) => current,
            Ok(None) => return,
            // The entries may still exist, but nothing is known about them any more.
            Err(_) => {
                let names = self.reported.iter().flat_map(|old| old.emblems.keys());
                FolderEmblems {
                    emblems: names.map(|name| (name.clone(), Emblem::None)).collect(),
                    ..FolderEmblems::default()
                }
            }
        };
        let is_first = self.reported.is_none();
        let mut old = self.reported.take().unwrap_or_default();

        let mut changes = BTreeMap::new();
        for (name, emblem) in &current.emblems {
            if old.emblems.remove(name) != Some(*emblem) {
                changes.insert(name, Some(emblem));
            }
        }
        changes.extend(old.emblems.keys().map(|name| (name, None)));
        if is_first || !changes.is_empty() || old.mode != current.mode {
            let line = json!({ "folder": label, "mode": current.mode, "emblems": changes });
            output::print(&format!("{line}\n"));
        }

        self.settled_revision = (old.revision == current.revision).then_some(current.revision);
        self.reported = Some(current);
    }

    /// Returns the folder's emblems, or `None` if they are unchanged.
    fn poll(&self, context: &CliContext) -> Result<Option<FolderEmblems>> {
        let (source, path) = match Location::parse(&target::absolute(&self.path)?)? {
            Location::AllProjects(mount) => (mount.source, None),
            Location::Mounted { target, .. } => (target.source.clone(), Some(target.bytes())),
            Location::Project { .. } | Location::Outside(_) => {
                return transfer_emblems(context, &self.path).map(Some);
            }
        };

        let request = ControlRequest::Emblems {
            path,
            known_revision: self.settled_revision,
        };
        client::decode(&super::status::send_to_server(
            &context.store_in(Some(source))?,
            &request,
        )?)
    }
}

/// Returns the emblems in a folder outside the mounts, where only transfers and pauses have one.
fn transfer_emblems(context: &CliContext, folder: &Path) -> Result<FolderEmblems> {
    let Selection { devices, path } = Selection::new(context, Some(folder))?;
    let request = ControlRequest::Transfers { path };

    let mut marked = Vec::new();
    for (store, _) in &devices {
        let Some(response) = client::send_to_running(store, &request)? else {
            continue;
        };
        let list: TransferList = client::decode(&response)?;
        for transfer in list.transfers.into_iter().map(|row| row.transfer) {
            let emblem = match (transfer.state, transfer.direction) {
                (TransferActivity::Paused, _) => Emblem::Paused,
                (_, TransferDirection::Up) => Emblem::Unsent,
                (_, TransferDirection::Down) => Emblem::Downloading,
            };
            marked.push((transfer.path, emblem));
        }
        marked.extend(
            list.paused
                .into_iter()
                .map(|paused| (paused.path, Emblem::Paused)),
        );
    }

    // Active transfers come first, so they decide the emblem of a folder above them.
    let mut result = FolderEmblems::default();
    for (path, emblem) in marked {
        if let Ok(relative) = Path::new(&path).strip_prefix(folder)
            && let Some(name) = relative.iter().next()
        {
            let name = percent::encoded(&name.to_string_lossy());
            result.emblems.entry(name).or_insert(emblem);
        }
    }
    Ok(result)
}
