//! Held contents in the drive of a server: devices have their chunks, and the server may lack them.
//!
//! The manifest of such a content does not prove that the project may read a chunk, because a chunk with that
//! id may belong to another project. So the drive reads only chunks that its project possesses, and fetches
//! all others from a device that holds them.
//!
//! See `docs/design/published-folders.md` and `docs/decisions/0320-contents-can-stay-on-a-device.md`.

mod claims;
mod states;

pub use states::HeldStates;

use super::tree::is_concurrent_change;
use crate::fetch::{self, ChunkSource, Chunks, Fetch, MissingChunks, ReadContext};
use crate::{DriveParts, retry_on_conflict};
use bytes::Bytes;
use larder_core::{ChunkId, Head, KeepHeld, Node, NodeId, PageWalk, Result, chunker, existing, stop};
use larder_policy::plan::Priority;
use larder_store::catalog::{HOLDERS_MAX, HeldContent, Holder};
use larder_store::{Commit, Durability, HeldCache, Lease, Op};
use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Time limit for a read that waits for a device, which may have to start its program again.
const DEADLINE: Duration = Duration::from_secs(30);
/// The time for which a server tries to fetch the rest of a changed file. Devices may be off over a weekend.
const REST_WAIT: Duration = Duration::from_secs(7 * 24 * 3600);
/// The assumed length of a chunk, in bytes: the mean.
const SIZE_BYTES: u32 = chunker::AVG_BYTES as u32;

/// Asks the devices of a project for a chunk from their caches. It may wait for some seconds.
pub type FindCopy = Box<dyn Fn(&ChunkId) -> Option<Bytes> + Send + Sync>;

/// The contents of a project that devices hold. On a device, there are none.
pub struct HeldContents {
    parts: DriveParts,
    /// Fetches chunks from devices; not set while the project has no such contents.
    fetch: OnceLock<Fetch>,
    /// Finds chunks that this server has lost.
    find_copy: OnceLock<FindCopy>,
}

impl HeldContents {
    pub(super) fn new(parts: DriveParts) -> Self {
        Self { parts, fetch: OnceLock::new(), find_copy: OnceLock::new() }
    }

    /// Makes this drive repair lost chunks with what `find` returns. Does nothing if it does so already.
    pub fn heal_from(&self, find: FindCopy) {
        drop(self.find_copy.set(find));
    }

    /// Replaces a chunk that is damaged or missing here with the copy of a device. Returns `None` if no
    /// device has one. A copy that cannot be stored is still returned.
    pub fn heal(&self, id: &ChunkId) -> Option<Bytes> {
        let body = self.find_copy.get()?(id).filter(|body| ChunkId::from_body(body) == *id)?;
        let chunks = &self.parts.chunks;
        match chunks.repair(&chunks.lease(), id, &body).and_then(|()| chunks.sync()) {
            Ok(()) => tracing::warn!(chunk = %id, "lost chunk stored again from a device"),
            Err(error) => tracing::error!(chunk = %id, %error, "storing a fetched chunk failed"),
        }
        Some(body)
    }

    /// Makes this drive fetch missing chunks from `source`. `cache` limits how many of them are stored. Does
    /// nothing if there is a source already.
    pub fn fetch_from(&self, source: Arc<dyn ChunkSource>, cache: &Arc<HeldCache>) -> Result<()> {
        if self.fetch.get().is_none() {
            let parts = DriveParts { chunks: cache.over(self.parts.chunks.clone()), ..self.parts.clone() };
            let settings = fetch::FetchSettings { deadline: DEADLINE, pause_holds_readers: false };
            // If another thread was faster, dropping this fetch ends its threads.
            drop(self.fetch.set(Fetch::start_from(source, &parts, settings)?));
        }
        Ok(())
    }

    /// Returns what fetches chunks from devices; `None` for a project without such contents.
    pub(super) fn fetch(&self) -> Option<&Fetch> {
        self.fetch.get()
    }

    /// Returns true if devices hold contents of the project.
    pub fn any(&self) -> bool {
        self.fetch().is_some()
    }

    /// Returns the record of a file's content if devices hold it.
    pub fn content(&self, file: &Node) -> Result<Option<HeldContent>> {
        match file.head().filter(|_| self.any()) {
            Some(head) => HeldContent::read(&*self.parts.catalog, head),
            None => Ok(None),
        }
    }

    /// Returns the name of a device that holds contents of the project; an empty one if it was removed.
    pub fn device_name(&self, id: &str) -> Result<String> {
        self.fetch().map_or_else(|| Ok(String::new()), |fetch| fetch.source().device_name(id))
    }

    /// Returns the names of the devices that have published a file. Those that were removed are left out.
    pub(super) fn device_names(&self, file: &Node) -> Result<Vec<String>> {
        let holders = self.content(file)?.map(|held| held.holders).unwrap_or_default();
        let devices: BTreeSet<String> = holders.into_iter().map(|holder| holder.device).collect();
        let names = devices.iter().map(|device| self.device_name(device));
        let mut names = names.collect::<Result<Vec<String>>>()?;
        names.retain(|name| !name.is_empty());
        Ok(names)
    }

    /// Returns true if the project has the chunk. Needed only if contents may list others.
    pub(super) fn possesses(&self, id: &ChunkId) -> bool {
        !self.any()
            || self.parts.chunks.missing(std::slice::from_ref(id)).is_ok_and(|missing| missing.is_empty())
    }

    /// Checks that a file can be read now: a device that holds it is online, or all of it is here or in
    /// the caches of other devices.
    ///
    /// # Errors
    /// `Unavailable`, with the devices that hold it; errors of the index.
    pub fn check_reachable(&self, file: &Node) -> Result<()> {
        let Some((fetch, head)) = self.fetch().zip(file.head()) else { return Ok(()) };
        if self.content(file)?.is_none() {
            return Ok(());
        }
        let Some(refusal) = fetch.source().refusal(file.id) else { return Ok(()) };
        if self.needs_holder(head)? { Err(refusal) } else { Ok(()) }
    }

    /// Does the same for chunks of file `of`.
    pub fn check_chunks(&self, of: NodeId, ids: &[ChunkId]) -> Result<()> {
        match self.fetch() {
            Some(fetch) if !fetch.source().has_copies(&self.parts.chunks.missing(ids)?) => {
                fetch.source().refusal(of).map_or(Ok(()), Err)
            }
            _ => Ok(()),
        }
    }

    /// Returns true if a part of a content is not here.
    ///
    /// # Errors
    /// Errors of the index; `Corrupt` for an invalid manifest; `Unavailable` if the work of this thread was
    /// cancelled.
    pub fn lacks(&self, head: &Head) -> Result<bool> {
        self.lacks_any(head, PageWalk::default(), None, &|_| true)
    }

    /// Does the same for a part that does not seem to be in the cache of a device either.
    ///
    /// # Errors
    /// Same as [`HeldContents::lacks`].
    pub fn needs_holder(&self, head: &Head) -> Result<bool> {
        let has_copies = |ids: &[ChunkId]| self.fetch().is_some_and(|fetch| fetch.source().has_copies(ids));
        self.lacks_any(head, PageWalk::default(), None, &|missing| !has_copies(missing))
    }

    /// Does the same as [`HeldContents::lacks`], except for what `pages` leaves out. If there is a `lease`,
    /// it then protects all chunks of the content that are here. Missing chunks are passed to `counts`, which
    /// may excuse them.
    fn lacks_any(
        &self,
        head: &Head,
        mut pages: PageWalk,
        lease: Option<&Lease>,
        counts: &dyn Fn(&[ChunkId]) -> bool,
    ) -> Result<bool> {
        let is_lacking = Cell::new(false);
        let read = |page: &ChunkId| {
            let body = fetch::page_here(&*self.parts.chunks, page)?;
            is_lacking.set(is_lacking.get() || body.is_none());
            Ok(body)
        };
        pages.visit(head, read, |extents, _| {
            let ids = extents.iter().map(|extent| extent.id).filter(|id| !id.is_hole());
            let ids: Vec<ChunkId> = ids.collect();
            if let Some(lease) = lease {
                // Before the lookup, so that the chunks found there stay.
                ids.iter().for_each(|id| lease.hold(id));
            }
            if !is_lacking.get() {
                let missing = self.parts.chunks.missing(&ids)?;
                is_lacking.set(!missing.is_empty() && counts(&missing));
            }
            Ok(lease.is_some() || !is_lacking.get())
        })?;
        Ok(is_lacking.get())
    }

    /// Returns true if only a device or the copy may have some chunks, so that
    /// [`HeldContents::fetch_missing`] is worth a call.
    pub fn may_fetch(&self) -> bool {
        self.any() || self.parts.chunks.has_evicted()
    }

    /// Fetches the chunks in `needed` that this drive lacks, and then calls `then`, so that a later read has
    /// them without waiting. Those in `soon` follow. Returns false, and does not call `then`, if nothing in
    /// `needed` has to be fetched from a device or from the copy.
    ///
    /// # Errors
    /// `then` gets `Unavailable` if they did not arrive in time, and `Corrupt`.
    pub fn fetch_missing(
        &self,
        of: NodeId,
        needed: &[ChunkId],
        soon: &[ChunkId],
        then: impl FnOnce(Result<()>) + Send + 'static,
    ) -> bool {
        let Some(then) = self.parts.chunks.fetch(needed, Box::new(then)) else {
            self.parts.chunks.prefetch(soon);
            return true;
        };
        let Some(fetch) = self.fetch().filter(|_| self.any()) else { return false };
        // The read itself reports an error of the index.
        let mut lacking = self.parts.chunks.missing(needed).unwrap_or_default();
        lacking.retain(|id| fetch.arrived(id, 0).is_none());
        if lacking.is_empty() {
            return false;
        }
        let mut seen = HashSet::new();
        let mut once = |ids: &[ChunkId]| -> Chunks {
            ids.iter().filter(|id| seen.insert(**id)).map(|id| (*id, SIZE_BYTES)).collect()
        };
        let chunks = once(&lacking);
        // The request itself leaves out chunks that are here.
        let wanted = MissingChunks { of, chunks, soon: once(soon), context: ReadContext::default() };
        fetch.request(wanted, Box::new(move |bodies| then(bodies.map(drop))));
        true
    }

    /// Returns the holders of a file's content, or else of its newest version that devices hold. `None` also
    /// for a file that does not exist any more.
    pub fn newest_in(&self, file: NodeId) -> Result<Option<HeldContent>> {
        Ok(existing(HeldContent::of_file(&*self.parts.catalog, file))?.flatten())
    }

    /// Allows commits to refer to `head`, a content that was made from held ones, although only their holders
    /// have all of its chunks. The first of these commits requests the rest. Changes nothing if all of the
    /// content is here, or if its holders are known, or if there are none. Calls `holders` only if they are
    /// needed.
    pub fn hold_made(&self, head: &Head, holders: impl Fn() -> Result<Vec<Holder>>) -> Result<()> {
        // Like the search of a commit, this one does not end with its client.
        if !self.any() || !stop::finish(|| self.lacks(head))? {
            return Ok(());
        }
        retry_on_conflict(is_concurrent_change, || {
            let (known, unchanged) = HeldContent::expected(&*self.parts.catalog, head)?;
            let mut holders = if known.is_none() { holders()? } else { Vec::new() };
            if holders.is_empty() {
                return Ok(());
            }
            holders.truncate(HOLDERS_MAX);
            let keep = KeepHeld::Always;
            let made =
                HeldContent { is_made: true, ..HeldContent::new(self.parts.clock.now(), keep, holders) };
            let expect = vec![unchanged];
            let ops = vec![made.store(head)];
            let commit = Commit { at: made.at, op_id: None, expect, ops, durability: Durability::Process };
            self.parts.catalog.commit(commit).map(drop)
        })
    }

    /// Fetches and stores the missing chunks of files that were changed here, and of their copies. The
    /// devices that hold them do not know of the change, and may drop them. This runs in the background, and
    /// gives up after a week without such a device.
    fn fetch_rest(&self, files: &[NodeId]) {
        let Some(fetch) = self.fetch().filter(|_| !files.is_empty()) else { return };
        if let Err(error) = fetch.ask_unsurveyed(files, lowest(), REST_WAIT) {
            tracing::warn!(files = files.len(), %error, "the rest of changed files is not fetched");
        }
    }

    /// Returns the operation that records this request, so that the next start knows of it.
    fn rest_request(&self, file: NodeId) -> Option<Op> {
        self.fetch().map(|fetch| fetch.request_record(file, lowest(), REST_WAIT))
    }
}

fn lowest() -> Priority {
    Priority::new(1).expect("1 is the lowest priority")
}
