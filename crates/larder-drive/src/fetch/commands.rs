//! Requests files, and pauses, resumes and cancels their fetches. Only the requests change here, and
//! `records` stores them. `planner_feed` finds out what the files lack, and has it fetched.

use super::Fetch;
use super::records::{self, FetchRecord};
use super::requested_files::Phase;
use super::residency::survey;
use super::scheduler::Scheduler;
use larder_core::{Error, Node, NodeId, Result, Timestamp, name};
use larder_policy::plan::{PlannerEvent, Priority, Urgency};
use larder_policy::{Amount, Tick, TransferScope};
use larder_protocol::SendingPause;
use larder_store::catalog::entries;
use larder_store::{Catalog, ChunkStore, Op};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of unfinished files: 30 MB of memory, and as many records.
pub const FILES_MAX: usize = 100_000;

/// An action on requested files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FetchOrder {
    /// Stops their fetch until they are resumed.
    Pause,
    /// Continues paused files.
    Resume,
    /// Ends their fetch. Chunks that have arrived stay.
    Cancel,
}

/// Returns when this device may send again; `None` if the user allows it now.
pub type SendingTimes = Box<dyn Fn() -> Option<Timestamp> + Send + Sync>;

impl Fetch {
    /// Sets the times at which the user lets this device send. Without this call, that is always.
    pub fn set_sending_times(&self, times: SendingTimes) {
        *self.shared.sending_times.write() = times;
    }

    /// Returns the present pause of pushes, and of what others read from this device.
    pub fn sending_pause(&self) -> Option<SendingPause> {
        let switches = self.shared.scheduler.lock().requested.switches;
        if switches.all || switches.up {
            return Some(SendingPause { until: None });
        }
        let until = (self.shared.sending_times.read())();
        until.is_some().then_some(SendingPause { until })
    }

    /// Carries out an order and returns the number of files that it applies to. The switches for everything
    /// and for a direction are independent of those of single files.
    ///
    /// # Errors
    /// `NotFound` if nothing below the scope is being fetched; errors from the index.
    pub fn order(&self, order: FetchOrder, scope: TransferScope<NodeId>) -> Result<usize> {
        let shared = &*self.shared;
        let _one = shared.records.lock();
        let meant = match scope {
            TransferScope::Only(top) => {
                let mut below = self.unfinished();
                below.retain(|id| is_below(&*shared.catalog, *id, top));
                if below.is_empty() {
                    return Err(Error::not_found("nothing is being fetched at this path"));
                }
                below
            }
            _ if order != FetchOrder::Cancel => return self.switch(order == FetchOrder::Pause, scope),
            TransferScope::Up => return Ok(0),
            TransferScope::All | TransferScope::Down => self.unfinished(),
        };
        self.order_files(order, meant.into_iter())
    }

    /// Applies an order to files, and returns how many it has changed. The caller has locked the records.
    pub(super) fn order_files(
        &self,
        order: FetchOrder,
        files: impl Iterator<Item = NodeId>,
    ) -> Result<usize> {
        let shared = &*self.shared;
        let mut scheduler = shared.scheduler.lock();
        let ops: Vec<_> = files.filter_map(|id| scheduler.apply_order(shared.now(), order, id)).collect();
        shared.pump(&mut scheduler, None);
        shared.feed_cv.notify_one();
        drop(scheduler);
        let met = ops.len();
        shared.records.store(ops).map(|()| met)
    }

    /// Pauses or resumes everything or one direction.
    fn switch(&self, is_paused: bool, scope: TransferScope<NodeId>) -> Result<usize> {
        let shared = &*self.shared;
        let mut scheduler = shared.scheduler.lock();
        let switches = scheduler.requested.switches.after(is_paused, scope);
        scheduler.requested.switches = switches;
        scheduler.hold_fetches(shared.now());
        shared.pump(&mut scheduler, None);
        let met = scheduler.requested.unfinished();
        drop(scheduler);
        shared.records.store(vec![records::of_switches(switches)]).map(|()| met)
    }

    /// Returns the user's limit for the fetch of a file, in bytes per second. Reads by programs are not
    /// limited.
    pub fn limit_of(&self, file: NodeId) -> Option<u64> {
        let scheduler = self.shared.scheduler.lock();
        scheduler.requested.files.get(&file)?.transfer.limit_bytes_per_s
    }

    /// Returns the requested files that may still lack chunks.
    pub fn unfinished(&self) -> Vec<NodeId> {
        let scheduler = self.shared.scheduler.lock();
        let files = scheduler.requested.files.iter();
        files.filter(|(_, file)| !file.phase.has_ended()).map(|(id, _)| *id).collect()
    }
}

impl Scheduler {
    /// Applies an order to one file. Returns the record to store if that changed anything.
    fn apply_order(&mut self, now: Tick, order: FetchOrder, id: NodeId) -> Option<Op> {
        let file = self.requested.files.get_mut(&id).filter(|file| !file.phase.has_ended())?;
        let was_paused = file.phase == Phase::Paused;
        let phase = match order {
            FetchOrder::Pause if !was_paused => Phase::Paused,
            FetchOrder::Resume if was_paused => Phase::Waiting,
            FetchOrder::Cancel => Phase::CANCELLED,
            _ => return None,
        };
        file.transfer.is_paused = order == FetchOrder::Pause;
        let transfer = (order != FetchOrder::Cancel).then_some(file.transfer);
        if let Phase::Transferring { job, are_pages, .. } = file.phase {
            let progress = self.planner.progress(job, now).filter(|_| !are_pages);
            if let (Some((_, here)), Some(progress)) = (&mut file.known, progress) {
                *here = progress.done;
            }
            self.requested.enter(id, phase, now);
            self.cancel(now, job);
        } else {
            self.requested.enter(id, phase, now);
        }
        let readers = match order {
            FetchOrder::Pause if self.settings.pause_holds_readers => self.readers.hold(id),
            FetchOrder::Pause => Vec::new(),
            FetchOrder::Resume | FetchOrder::Cancel => self.readers.let_go(id),
        };
        readers.into_iter().for_each(|event| self.dispatch(now, event));
        Some(records::of_file(id, transfer.as_ref()))
    }
}

/// Result of [`Fetch::ask`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FetchSummary {
    /// Files that are being fetched now.
    pub files: u64,
    /// Bytes that these files lack.
    pub missing_bytes: u64,
    /// Files that lack nothing.
    pub here_files: u64,
    /// Bytes on this device, of all these files.
    pub here_bytes: u64,
}

impl Fetch {
    /// Requests a file, or all files below a folder, with a `priority`. A fetch fails after `ttl` without
    /// progress, and moves at most `limit_bytes_per_s`. Folders that are not in the catalog yet are listed at
    /// the server. Files that are being fetched already take over all of these values.
    ///
    /// # Errors
    /// Errors from listing folders; `Unavailable` beyond [`FILES_MAX`].
    pub fn ask(
        &self,
        top: NodeId,
        priority: Priority,
        ttl: Option<Duration>,
        limit_bytes_per_s: Option<u64>,
    ) -> Result<FetchSummary> {
        let (wanted, asked) = self.find_lacking(top)?;
        self.add(wanted, FetchRecord::new(priority.number(), ttl, limit_bytes_per_s))?;
        Ok(asked)
    }

    /// Returns what a fetch of a file or folder would request.
    pub fn lacking(&self, top: NodeId) -> Result<FetchSummary> {
        self.find_lacking(top).map(|(_, lacking)| lacking)
    }

    /// Requests files without looking for what they lack, which takes seconds for a very long one.
    ///
    /// # Errors
    /// Errors of the index; `Unavailable` beyond [`FILES_MAX`].
    pub fn ask_unsurveyed(&self, files: &[NodeId], priority: Priority, ttl: Duration) -> Result<()> {
        let wanted = files.iter().map(|file| (*file, None)).collect();
        self.add(wanted, FetchRecord::new(priority.number(), Some(ttl), None))
    }

    /// Returns the operation that records such a request for one file. A commit that is the reason for it
    /// contains this operation, so that no crash comes between them.
    pub(crate) fn request_record(&self, file: NodeId, priority: Priority, ttl: Duration) -> Op {
        let order = self.shared.scheduler.lock().requested.next_order;
        records::of_file(
            file,
            Some(&FetchRecord { order, ..FetchRecord::new(priority.number(), Some(ttl), None) }),
        )
    }

    /// Returns the files at and below `top` that lack chunks.
    fn find_lacking(&self, top: NodeId) -> Result<(FileAmounts, FetchSummary)> {
        let catalog = &*self.shared.catalog;
        let mut lacking = LackingFiles::default();
        lacking.count(&*self.shared.chunks, &catalog.node(top)?)?;
        while let Some(folder) = lacking.folders.pop() {
            for entry in entries(catalog, folder) {
                let node = entry?.node;
                if !node.draft {
                    lacking.count(&*self.shared.chunks, &node)?;
                }
            }
        }
        Ok((lacking.wanted, lacking.summary))
    }

    /// Makes the same `request` for each of the `wanted` files.
    fn add(&self, wanted: FileAmounts, request: FetchRecord) -> Result<()> {
        let shared = &*self.shared;
        let urgency = Urgency::Requested(Priority::new(request.priority)?);
        let _one = shared.records.lock();
        let now = shared.now();
        let mut added = Vec::with_capacity(wanted.len());
        {
            let requested = &shared.scheduler.lock().requested;
            if requested.unfinished() + wanted.len() > FILES_MAX {
                return Err(too_many());
            }
            for (order, id) in (requested.next_order..).zip(wanted.keys()) {
                let order = requested.get(*id).map_or(order, |file| file.transfer.order);
                added.push((*id, FetchRecord { order, ..request }));
            }
        }
        shared
            .records
            .store(added.iter().map(|(id, record)| records::of_file(*id, Some(record))).collect())?;
        let mut scheduler = shared.scheduler.lock();
        for (id, transfer) in added {
            // A new request for a paused file resumes it.
            scheduler.apply_order(shared.now(), FetchOrder::Resume, id);
            match scheduler.requested.replace_request(id, transfer, now) {
                Some(Some(job)) if scheduler.requested.is_waiting(id) => scheduler.cancel(now, job),
                Some(Some(job)) => scheduler.dispatch(now, PlannerEvent::Reprioritize(job, urgency)),
                Some(None) => {}
                None => scheduler.requested.add(id, transfer, wanted.get(&id).copied().flatten(), now),
            }
        }
        shared.pump(&mut scheduler, None);
        shared.feed_cv.notify_one();
        Ok(())
    }
}

/// Files to request, each with its total amount and the amount on this device, if these are known.
type FileAmounts = BTreeMap<NodeId, Option<(Amount, Amount)>>;

/// The files that a walk has found to lack chunks.
#[derive(Default)]
struct LackingFiles {
    wanted: FileAmounts,
    summary: FetchSummary,
    /// The folders that are not listed yet.
    folders: Vec<NodeId>,
}

impl LackingFiles {
    fn count(&mut self, chunks: &dyn ChunkStore, node: &Node) -> Result<()> {
        let Some(head) = node.head() else {
            self.folders.extend(node.is_folder().then_some(node.id));
            return Ok(());
        };
        let found = survey(chunks, head, None)?;
        self.summary.here_bytes += found.here.bytes;
        if found.missing.is_empty() {
            self.summary.here_files += 1;
        } else if self.wanted.insert(node.id, Some((found.total, found.here))).is_none() {
            self.summary.files += 1;
            self.summary.missing_bytes += found.total.bytes - found.here.bytes;
        }
        if self.wanted.len() > FILES_MAX { Err(too_many()) } else { Ok(()) }
    }
}

fn too_many() -> Error {
    Error::unavailable(format!("more than {FILES_MAX} files would be fetched; fetch fewer at a time"))
}

/// Returns true if a node is `top` or below it.
pub(super) fn is_below(catalog: &dyn Catalog, id: NodeId, top: NodeId) -> bool {
    let mut at = id;
    for _ in 0..=name::DEPTH_MAX {
        if at == top {
            return true;
        }
        match catalog.node(at) {
            Ok(node) if at != NodeId::ROOT => at = node.parent,
            _ => return false,
        }
    }
    false
}
