//! Requests files, and pauses, resumes and cancels their fetches. Only the requests change here, and
//! `records` stores them. `planner_feed` finds out what the files lack, and has it fetched.

use super::records::{self, FetchRecord};
use super::requested_files::Phase;
use super::residency::survey;
use super::scheduler::Scheduler;
use super::{Fetch, FetchState};
use larder_core::{Error, Node, NodeId, Result, Timestamp, name};
use larder_policy::Direction;
use larder_policy::plan::{Amount, PlannerEvent, Priority, Urgency};
use larder_protocol::SendingPause;
use larder_store::catalog::entries;
use larder_store::{Catalog, Op};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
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

/// The files that an order applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchScope {
    /// A file, or the files below a folder.
    Below(NodeId),
    /// Everything, including later requests.
    All,
    /// All fetches or all pushes, including later ones.
    Direction(Direction),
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
        let switches = self.shared.scheduler.lock().requested.switches();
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
    pub fn order(&self, order: FetchOrder, scope: FetchScope) -> Result<usize> {
        let shared = &*self.shared;
        let _one = shared.records_lock.lock();
        let meant = match scope {
            FetchScope::Below(top) => shared.unfinished_below(top)?,
            _ if order != FetchOrder::Cancel => return shared.switch(order == FetchOrder::Pause, scope),
            FetchScope::Direction(Direction::Up) => return Ok(0),
            FetchScope::All | FetchScope::Direction(Direction::Down) => shared.unfinished(),
        };
        if let (FetchScope::Below(_), true) = (scope, meant.is_empty()) {
            return Err(Error::not_found("nothing is being fetched at this path"));
        }
        let mut scheduler = shared.scheduler.lock();
        let ops: Vec<_> =
            meant.iter().filter_map(|id| shared.apply_order(&mut scheduler, order, *id)).collect();
        shared.pump(&mut scheduler, None);
        shared.feed_cv.notify_one();
        drop(scheduler);
        let met = ops.len();
        shared.store_records(ops).map(|()| met)
    }

    /// Returns the user's limit for the fetch of a file, in bytes per second. Reads by programs are not
    /// limited.
    pub fn limit_of(&self, file: NodeId) -> Option<u64> {
        let scheduler = self.shared.scheduler.lock();
        scheduler.requested.files.get(&file)?.transfer.limit_bytes_per_s
    }

    /// Returns the requested files that may still lack chunks.
    pub fn unfinished(&self) -> Vec<NodeId> {
        self.shared.unfinished()
    }
}

impl FetchState {
    fn unfinished(&self) -> Vec<NodeId> {
        let scheduler = self.scheduler.lock();
        let files = scheduler.requested.files.iter();
        files.filter(|(_, file)| !file.phase.has_ended()).map(|(id, _)| *id).collect()
    }

    fn unfinished_below(&self, top: NodeId) -> Result<Vec<NodeId>> {
        let mut below = self.unfinished();
        below.retain(|id| is_below(&*self.catalog, *id, top));
        Ok(below)
    }

    /// Pauses or resumes everything or one direction.
    fn switch(&self, is_paused: bool, scope: FetchScope) -> Result<usize> {
        let mut scheduler = self.scheduler.lock();
        let direction = match scope {
            FetchScope::Direction(direction) => Some(direction),
            FetchScope::All | FetchScope::Below(_) => None,
        };
        let switches = scheduler.requested.switches().after(is_paused, direction);
        scheduler.requested.set_switches(switches);
        scheduler.hold_fetches(self.now());
        self.pump(&mut scheduler, None);
        let met = scheduler.requested.unfinished();
        drop(scheduler);
        self.store_records(vec![records::of_switches(switches)]).map(|()| met)
    }

    /// Applies an order to one file. Returns the record to store if that changed anything.
    pub(super) fn apply_order(&self, scheduler: &mut Scheduler, order: FetchOrder, id: NodeId) -> Option<Op> {
        let now = self.now();
        let file = scheduler.requested.files.get_mut(&id).filter(|file| !file.phase.has_ended())?;
        let was_paused = file.phase == Phase::Paused;
        let phase = match order {
            FetchOrder::Pause if !was_paused => Phase::Paused,
            FetchOrder::Resume if was_paused => Phase::Waiting,
            FetchOrder::Cancel => Phase::Cancelled,
            _ => return None,
        };
        file.transfer.is_paused = order == FetchOrder::Pause;
        let transfer = (order != FetchOrder::Cancel).then_some(file.transfer);
        if let Phase::Transferring { job, are_pages, .. } = file.phase {
            let progress = scheduler.planner.progress(job, now).filter(|_| !are_pages);
            if let (Some((_, here)), Some(progress)) = (&mut file.known, progress) {
                *here = progress.done;
            }
            scheduler.requested.enter(id, phase, now);
            scheduler.cancel(now, job);
        } else {
            scheduler.requested.enter(id, phase, now);
        }
        let readers = match order {
            FetchOrder::Pause if self.holds_readers.load(Ordering::Relaxed) => scheduler.readers.hold(id),
            FetchOrder::Pause => Vec::new(),
            FetchOrder::Resume | FetchOrder::Cancel => scheduler.readers.let_go(id),
        };
        readers.into_iter().for_each(|event| scheduler.dispatch(now, event));
        Some(records::of_file(id, transfer.as_ref()))
    }
}

/// Result of [`Fetch::ask`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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
        let (wanted, asked) = self.shared.lacking(top)?;
        self.shared.add(wanted, priority, ttl, limit_bytes_per_s)?;
        Ok(asked)
    }

    /// Returns what a fetch of a file or folder would request.
    ///
    /// # Errors
    /// Same as [`Fetch::ask`].
    pub fn lacking(&self, top: NodeId) -> Result<FetchSummary> {
        self.shared.lacking(top).map(|(_, lacking)| lacking)
    }

    /// Requests files without looking for what they lack, which takes seconds for a very long one.
    ///
    /// # Errors
    /// Errors of the index; `Unavailable` beyond [`FILES_MAX`].
    pub fn ask_unsurveyed(&self, files: &[NodeId], priority: Priority, ttl: Duration) -> Result<()> {
        let wanted = files.iter().map(|file| (*file, None)).collect();
        self.shared.add(wanted, priority, Some(ttl), None)
    }

    /// Returns the operation that records such a request for one file. A commit that is the reason for it
    /// contains this operation, so that no crash comes between them.
    pub(crate) fn request_record(&self, file: NodeId, priority: Priority, ttl: Duration) -> Op {
        let order = self.shared.scheduler.lock().requested.next_order;
        let priority = priority.number();
        let ttl_ms = Some(milliseconds(ttl));
        let request = FetchRecord { priority, ttl_ms, order, is_paused: false, limit_bytes_per_s: None };
        records::of_file(file, Some(&request))
    }
}

/// Files to request, each with its total amount and the amount on this device, if these are known.
type FileAmounts = BTreeMap<NodeId, Option<(Amount, Amount)>>;

impl FetchState {
    /// Returns the files at and below `top` that lack chunks.
    fn lacking(&self, top: NodeId) -> Result<(FileAmounts, FetchSummary)> {
        let mut asked = FetchSummary::default();
        let mut wanted = BTreeMap::new();
        let mut folders = Vec::new();
        self.count(self.catalog.node(top)?, &mut folders, &mut wanted, &mut asked)?;
        while let Some(folder) = folders.pop() {
            for entry in entries(&*self.catalog, folder) {
                let node = entry?.node;
                if !node.draft {
                    self.count(node, &mut folders, &mut wanted, &mut asked)?;
                }
            }
        }
        Ok((wanted, asked))
    }

    /// Counts a node: a folder is added to `folders`, a file to `wanted` if it lacks chunks.
    fn count(
        &self,
        node: Node,
        folders: &mut Vec<NodeId>,
        wanted: &mut FileAmounts,
        asked: &mut FetchSummary,
    ) -> Result<()> {
        let Some(head) = node.head() else {
            folders.extend(node.is_folder().then_some(node.id));
            return Ok(());
        };
        let found = survey(&*self.chunks, head, None)?;
        asked.here_bytes += found.here.bytes;
        if found.missing.is_empty() {
            asked.here_files += 1;
        } else if wanted.insert(node.id, Some((found.total, found.here))).is_none() {
            asked.files += 1;
            asked.missing_bytes += found.total.bytes - found.here.bytes;
        }
        if wanted.len() > FILES_MAX { Err(too_many()) } else { Ok(()) }
    }

    fn add(
        &self,
        wanted: FileAmounts,
        priority: Priority,
        ttl: Option<Duration>,
        limit_bytes_per_s: Option<u64>,
    ) -> Result<()> {
        let _one = self.records_lock.lock();
        let now = self.now();
        let ttl_ms = ttl.map(milliseconds);
        let mut added = Vec::with_capacity(wanted.len());
        {
            let scheduler = self.scheduler.lock();
            let requested = &scheduler.requested;
            if requested.unfinished() + wanted.len() > FILES_MAX {
                return Err(too_many());
            }
            for (order, id) in (requested.next_order..).zip(wanted.keys()) {
                let old = requested.files.get(id).filter(|file| !file.phase.has_ended());
                let order = old.map_or(order, |file| file.transfer.order);
                let priority = priority.number();
                added.push((
                    *id,
                    FetchRecord { priority, ttl_ms, order, is_paused: false, limit_bytes_per_s },
                ));
            }
        }
        self.store_records(
            added.iter().map(|(id, transfer)| records::of_file(*id, Some(transfer))).collect(),
        )?;
        let mut scheduler = self.scheduler.lock();
        for (id, transfer) in added {
            // A new request for a paused file resumes it.
            self.apply_order(&mut scheduler, FetchOrder::Resume, id);
            match scheduler.requested.replace_request(id, transfer, now) {
                Some(Some(job)) if scheduler.requested.is_waiting(id) => scheduler.cancel(now, job),
                Some(Some(job)) => {
                    scheduler.dispatch(now, PlannerEvent::Reprioritize(job, Urgency::Requested(priority)))
                }
                Some(None) => {}
                None => scheduler.requested.add(id, transfer, wanted.get(&id).copied().flatten(), now),
            }
        }
        self.pump(&mut scheduler, None);
        self.feed_cv.notify_one();
        Ok(())
    }
}

fn milliseconds(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)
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
