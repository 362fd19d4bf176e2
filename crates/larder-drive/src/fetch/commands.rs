//! User commands that request, pause, resume and cancel file fetches. This module only updates the
//! requests. `records` persists them, and `planner_feed` finds and schedules the missing chunks.

use super::downloads::is_at_or_below;
use super::paused_paths::PausedPaths;
use super::records::{self, FetchRecord};
use super::requested_files::{JobUpdate, Phase};
use super::residency::scan;
use super::scheduler::Scheduler;
use super::{FetchState, Fetcher};
use larder_core::{Error, Node, NodeId, Result};
use larder_device_proto::SendingPause;
use larder_policy::plan::{PlannerEvent, Priority, Urgency};
use larder_policy::{Amount, Direction, Gate, Hold, Tick};
use larder_store::Op;
use larder_store::catalog::entries;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

/// Maximum number of unfinished file requests. Each has a stored record, and together they use
/// 30 MB of memory.
pub const MAX_REQUESTED_FILES: usize = 100_000;

/// A command that applies to requested files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FetchCommand {
    /// Pauses the fetch until it is resumed.
    Pause,
    /// Resumes a paused fetch.
    Resume,
    /// Cancels the fetch, keeping the chunks that have already arrived. A pin stays in effect.
    Cancel,
}

/// Returns the current state of the device's gate.
pub type GateSource = Box<dyn Fn() -> Gate + Send + Sync>;

impl Fetcher {
    /// Sets the gate for outgoing data. By default, only this fetcher's network mode applies.
    pub fn set_gate(&self, gate: GateSource) {
        *self.shared.gate.write() = Some(gate);
    }

    /// Returns the current state of the gate.
    pub fn gate(&self) -> Gate {
        match &*self.shared.gate.read() {
            Some(gate) => gate(),
            None => Gate {
                mode: self.network_mode(),
                uploads_resume_at: None,
            },
        }
    }

    /// Returns the current pause on outgoing data, if any. A pause applies both to pushing changes
    /// and to serving reads from other machines.
    pub fn sending_pause(&self) -> Option<SendingPause> {
        let gate = self.gate();
        let until = match gate.hold(Direction::Up, false)? {
            Hold::Paused | Hold::Metered => None,
            Hold::OutsideWindow => gate.uploads_resume_at,
        };
        Some(SendingPause { until })
    }

    /// Applies a command to the requested files at or below `root`, and returns the number of
    /// affected files. Pausing and resuming also apply to the [downloads](Self::downloads) there.
    ///
    /// # Errors
    /// `NotFound` if nothing there is being fetched; `Unavailable` for resuming while the whole
    /// device is paused; index errors.
    pub fn command(&self, command: FetchCommand, root: NodeId) -> Result<usize> {
        let shared = &*self.shared;
        let _guard = shared.records.lock();
        if command == FetchCommand::Resume
            && let Some(rejection) = shared.scheduler.lock().read_rejection()
        {
            return Err(rejection);
        }

        let mut read_files = match command {
            FetchCommand::Pause => self.pause_downloads(root),
            FetchCommand::Resume => self.resume_downloads(root),
            FetchCommand::Cancel => Vec::new(),
        };
        let mut requested_files = self.unfinished();
        // A file that is both read and requested counts once.
        read_files.retain(|file| !requested_files.contains(file));

        requested_files.retain(|id| is_at_or_below(&*shared.catalog, *id, root));
        if requested_files.is_empty() && read_files.is_empty() {
            return Err(Error::not_found("nothing is being fetched at this path"));
        }
        Ok(self.apply_to_files(command, requested_files.into_iter())? + read_files.len())
    }

    /// Returns those of `files` that are at or below one of the [`PausedPaths`].
    fn in_paused_paths<'a>(
        &self,
        files: impl Iterator<Item = &'a NodeId>,
    ) -> Result<HashSet<NodeId>> {
        let catalog = &*self.shared.catalog;
        let paths = PausedPaths::load(catalog)?;
        let mut paused = HashSet::new();
        for id in files {
            if paths.covers(catalog, *id)? {
                paused.insert(*id);
            }
        }
        Ok(paused)
    }

    /// Applies a command to `files` and returns how many changed. The caller must hold the records
    /// lock.
    pub(super) fn apply_to_files(
        &self,
        command: FetchCommand,
        files: impl Iterator<Item = NodeId>,
    ) -> Result<usize> {
        let shared = &*self.shared;
        let mut scheduler = shared.scheduler.lock();
        let mut ops = Vec::new();
        for id in files {
            if let Some(op) = scheduler.apply_command(shared.now(), command, id) {
                ops.push(op);
            }
        }
        shared.pump(&mut scheduler);
        shared.feed_task.wake();
        drop(scheduler);
        let affected = ops.len();
        shared.records.store(ops)?;
        Ok(affected)
    }

    /// Returns the user's rate limit for fetching a file, in bytes per second. Reads by
    /// applications are not limited.
    pub fn rate_limit(&self, file: NodeId) -> Option<u64> {
        let scheduler = self.shared.scheduler.lock();
        scheduler
            .requested
            .files
            .get(&file)?
            .request
            .limit_bytes_per_s
    }

    /// Returns true if any requested file may still lack chunks.
    pub fn has_unfinished(&self) -> bool {
        self.shared.scheduler.lock().requested.unfinished_count() > 0
    }

    /// Returns true if the file `id` is requested, and may still lack chunks.
    pub fn is_unfinished(&self, id: NodeId) -> bool {
        self.shared.scheduler.lock().requested.get(id).is_some()
    }

    /// Returns the requested files that may still lack chunks.
    pub fn unfinished(&self) -> Vec<NodeId> {
        let scheduler = self.shared.scheduler.lock();
        let files = scheduler.requested.files.iter();
        files
            .filter(|(_, file)| !file.phase.is_finished())
            .map(|(id, _)| *id)
            .collect()
    }
}

impl Scheduler {
    /// Applies a command to one file. Returns the record update if anything changed.
    fn apply_command(&mut self, now: Tick, command: FetchCommand, id: NodeId) -> Option<Op> {
        let file = self.requested.files.get_mut(&id)?;
        if file.phase.is_finished() {
            return None;
        }

        let was_paused = file.phase == Phase::Paused;
        let phase = match command {
            FetchCommand::Pause if !was_paused => Phase::Paused,
            FetchCommand::Resume if was_paused => Phase::Waiting,
            FetchCommand::Cancel if !file.is_only_pinned() => Phase::CANCELLED,
            _ => return None,
        };
        file.request.is_paused = command == FetchCommand::Pause;
        let record = match command {
            FetchCommand::Pause | FetchCommand::Resume => Some(file.request),
            FetchCommand::Cancel => None,
        };

        if let Phase::Transferring { job, are_pages, .. } = file.phase {
            // Save the progress before the job is canceled. A job that fetches manifest pages does
            // not count toward the file's progress.
            if !are_pages
                && let Some(progress) = self.planner.progress(job, now)
                && let Some((_, local)) = &mut file.total_and_local
            {
                *local = progress.done;
            }
            self.cancel(now, job);
        }
        if command == FetchCommand::Cancel {
            self.requested.end_request(id, phase, now);
        } else {
            self.requested.set_phase(id, phase, now);
        }
        Some(records::file_op(id, record.as_ref()))
    }
}

/// Result of [`Fetcher::request_files`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FetchSummary {
    /// Files that are being fetched now.
    pub files: u64,
    /// Total bytes missing from those files.
    pub missing_bytes: u64,
    /// Files that are already fully local.
    pub local_files: u64,
    /// Total local bytes across all files.
    pub local_bytes: u64,
}

impl Fetcher {
    /// Requests a file, or all files below a folder, with the given `priority`. Each fetch fails
    /// after `ttl` without progress and is rate limited to `limit_bytes_per_s`. Folders not yet in
    /// the catalog are listed from the server. Files that are already being fetched adopt the new
    /// settings.
    ///
    /// # Errors
    /// Errors from listing folders; `Unavailable` above [`MAX_REQUESTED_FILES`] files.
    pub fn request_files(
        &self,
        root: NodeId,
        priority: Priority,
        ttl: Option<Duration>,
        limit_bytes_per_s: Option<u64>,
    ) -> Result<FetchSummary> {
        let (files_to_request, summary) = self.find_incomplete(root)?;
        self.add_requests(
            files_to_request,
            FetchRecord::new(priority.number(), ttl, limit_bytes_per_s),
        )?;
        Ok(summary)
    }

    /// Returns a summary of what fetching a file or folder would request, without requesting
    /// anything.
    pub fn summary(&self, root: NodeId) -> Result<FetchSummary> {
        self.find_incomplete(root).map(|(_, summary)| summary)
    }

    /// Returns the files at and below `root` that lack chunks.
    fn find_incomplete(&self, root: NodeId) -> Result<(FileAmounts, FetchSummary)> {
        let catalog = &*self.shared.catalog;
        let mut incomplete = IncompleteFiles::default();
        incomplete.visit(&self.shared, &catalog.node(root)?)?;
        while let Some(folder) = incomplete.unlisted_folders.pop() {
            for entry in entries(catalog, folder) {
                let node = entry?.node;
                if !node.draft {
                    incomplete.visit(&self.shared, &node)?;
                }
            }
        }
        Ok((incomplete.files_to_request, incomplete.summary))
    }

    /// Stores and queues a copy of `request` for each file, replacing any earlier request.
    fn add_requests(&self, files_to_request: FileAmounts, request: FetchRecord) -> Result<()> {
        let shared = &*self.shared;
        let urgency = Urgency::Requested(Priority::new(request.priority)?);
        let _guard = shared.records.lock();
        let now = shared.now();

        let paused = self.in_paused_paths(files_to_request.keys())?;
        let mut added = Vec::with_capacity(files_to_request.len());
        {
            let requested = &shared.scheduler.lock().requested;
            if requested.unfinished_count() + files_to_request.len() > MAX_REQUESTED_FILES {
                return Err(too_many_files_error());
            }
            for (order, id) in (requested.next_order..).zip(files_to_request.keys()) {
                // A file that was already requested keeps its place in the order.
                let order = requested.get(*id).map_or(order, |file| file.request.order);
                let is_paused = paused.contains(id);
                added.push((
                    *id,
                    FetchRecord {
                        order,
                        is_paused,
                        ..request
                    },
                ));
            }
        }

        let ops = added
            .iter()
            .map(|(id, record)| records::file_op(*id, Some(record)));
        shared.records.store(ops.collect())?;

        let mut scheduler = shared.scheduler.lock();
        for (id, record) in added {
            // A new request resumes a paused fetch, unless its path is paused.
            let command = if record.is_paused {
                FetchCommand::Pause
            } else {
                FetchCommand::Resume
            };
            scheduler.apply_command(shared.now(), command, id);
            let Some(update) = scheduler.requested.replace_request(id, record, now) else {
                let amounts = files_to_request.get(&id).copied();
                scheduler.requested.add(id, record, amounts, now);
                continue;
            };
            match update {
                JobUpdate::Cancel(job) => scheduler.cancel(now, job),
                JobUpdate::Reprioritize(job) => {
                    scheduler.dispatch(now, PlannerEvent::Reprioritize(job, urgency))
                }
                JobUpdate::Nothing => {}
            }
        }
        shared.pump(&mut scheduler);
        shared.feed_task.wake();
        Ok(())
    }
}

/// Files to request, each with its total amount and the amount that is already on this device.
type FileAmounts = BTreeMap<NodeId, (Amount, Amount)>;

/// The files with missing chunks that a walk has found so far.
#[derive(Default)]
struct IncompleteFiles {
    files_to_request: FileAmounts,
    summary: FetchSummary,
    /// The folders that are not listed yet.
    unlisted_folders: Vec<NodeId>,
}

impl IncompleteFiles {
    fn visit(&mut self, state: &FetchState, node: &Node) -> Result<()> {
        let Some(root) = node.manifest_root() else {
            if node.is_folder() {
                self.unlisted_folders.push(node.id);
            }
            return Ok(());
        };

        let file_scan = scan(state.chunks_of(node.id)?, root, None)?;
        self.summary.local_bytes += file_scan.local.bytes;
        if file_scan.missing.is_empty() {
            self.summary.local_files += 1;
        } else {
            let amounts = (file_scan.total, file_scan.local);
            // A file with several hard links counts only once.
            let previous = self.files_to_request.insert(node.id, amounts);
            if previous.is_none() {
                self.summary.files += 1;
                self.summary.missing_bytes += file_scan.total.bytes - file_scan.local.bytes;
            }
        }

        if self.files_to_request.len() > MAX_REQUESTED_FILES {
            Err(too_many_files_error())
        } else {
            Ok(())
        }
    }
}

fn too_many_files_error() -> Error {
    Error::unavailable(format!(
        "more than {MAX_REQUESTED_FILES} files would be fetched; fetch fewer at a time"
    ))
}
