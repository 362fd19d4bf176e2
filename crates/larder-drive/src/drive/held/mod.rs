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

use super::Drive;
use super::tree::is_concurrent_change;
use crate::fetch::{self, ChunkSource, Chunks, Fetch, MissingChunks, ReadContext};
use crate::{DriveParts, LocalState, retry_on_conflict};
use larder_core::{
    ChunkId, Head, KeepHeld, LazyManifest, Node, NodeId, PageWalk, Result, chunker, existing, stop,
};
use larder_policy::plan::Priority;
use larder_store::catalog::{HOLDERS_MAX, HeldContent, Holder};
use larder_store::{Durability, HeldCache, Lease, Op};
use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// Time limit for a read that waits for a device, which may have to start its program again.
const DEADLINE: Duration = Duration::from_secs(30);
/// The time for which a server tries to fetch the rest of a changed file. Devices may be off over a weekend.
const REST_WAIT: Duration = Duration::from_secs(7 * 24 * 3600);
/// The assumed length of a chunk, in bytes: the mean.
const SIZE_BYTES: u32 = chunker::AVG_BYTES as u32;

impl Drive {
    /// Makes this drive fetch missing chunks from `source`. `cache` limits how many of them are stored. Does
    /// nothing if there is a source already.
    pub fn fetch_held_from(&self, source: Arc<dyn ChunkSource>, cache: &Arc<HeldCache>) -> Result<()> {
        if self.fetch.get().is_none() {
            let parts = DriveParts { chunks: cache.over(self.parts.chunks.clone()), ..self.parts.clone() };
            let settings = fetch::FetchSettings { deadline: DEADLINE, pause_holds_readers: false };
            // If another thread was faster, dropping this fetch ends its threads.
            drop(self.fetch.set(Fetch::start_from(source, &parts, settings)?));
        }
        Ok(())
    }

    /// Returns what fetches chunks from devices; `None` on a device, and for a project without such contents.
    fn held_fetch(&self) -> Option<&Fetch> {
        self.fetch.get().filter(|_| !self.is_mirror)
    }

    /// Returns true if devices hold contents of the project.
    pub fn has_held(&self) -> bool {
        self.held_fetch().is_some()
    }

    /// Returns the record of a file's content if devices hold it.
    pub fn held_content(&self, file: &Node) -> Result<Option<HeldContent>> {
        match file.head().filter(|_| self.has_held()) {
            Some(head) => HeldContent::read(self.catalog(), head),
            None => Ok(None),
        }
    }

    /// Returns the name of a device that holds contents of the project; an empty one if it was removed.
    pub fn device_name(&self, id: &str) -> Result<String> {
        self.held_fetch().map_or_else(|| Ok(String::new()), |fetch| fetch.device_name(id))
    }

    /// Returns the names of the devices that have published a file. Those that were removed are left out.
    ///
    /// On a device, this asks the server, which may take some seconds, but only about a file that is not
    /// completely on the device. For other files, and without an answer, the result is empty.
    pub fn held_by(&self, file: &Node) -> Result<Vec<String>> {
        if let Some(fetch) = self.fetching() {
            let state = self.local_state(file)?.0;
            let is_lacking = matches!(state, LocalState::Partial | LocalState::OnlineOnly);
            let path = if is_lacking { self.path_of(file.id).ok() } else { None };
            return Ok(path.map(|path| fetch.held_by(&path)).unwrap_or_default());
        }
        let holders = self.held_content(file)?.map(|held| held.holders).unwrap_or_default();
        let devices: BTreeSet<String> = holders.into_iter().map(|holder| holder.device).collect();
        let names = devices.iter().map(|device| self.device_name(device));
        let mut names = names.collect::<Result<Vec<String>>>()?;
        names.retain(|name| !name.is_empty());
        Ok(names)
    }

    /// Returns true if the project has the chunk. Needed only if contents may list others.
    pub(super) fn possesses(&self, id: &ChunkId) -> bool {
        !self.has_held()
            || self.chunks().missing(std::slice::from_ref(id)).is_ok_and(|missing| missing.is_empty())
    }

    /// Checks that a file can be read now: all of it is here, or a device that holds it is online.
    ///
    /// # Errors
    /// `Unavailable`, with the devices that hold it; errors of the index.
    pub fn check_reachable(&self, file: &Node) -> Result<()> {
        let Some((fetch, head)) = self.held_fetch().zip(file.head()) else { return Ok(()) };
        if self.held_content(file)?.is_none() {
            return Ok(());
        }
        match fetch.refusal(file.id) {
            Some(refusal) if self.lacks(head)? => Err(refusal),
            _ => Ok(()),
        }
    }

    /// Does the same for chunks of file `of`.
    ///
    /// # Errors
    /// Same as [`Drive::check_reachable`].
    pub fn check_chunks(&self, of: NodeId, ids: &[ChunkId]) -> Result<()> {
        match self.held_fetch() {
            Some(fetch) if !self.chunks().missing(ids)?.is_empty() => fetch.refusal(of).map_or(Ok(()), Err),
            _ => Ok(()),
        }
    }

    /// Returns true if a part of a content is not here.
    ///
    /// # Errors
    /// Errors of the index; `Corrupt` for an invalid manifest; `Unavailable` if the work of this thread was
    /// cancelled.
    pub fn lacks(&self, head: &Head) -> Result<bool> {
        self.lacks_any(head, PageWalk::default(), None)
    }

    /// Does the same, except for what `pages` leaves out. If there is a `lease`, it then protects all chunks
    /// of the content that are here.
    fn lacks_any(&self, head: &Head, mut pages: PageWalk, lease: Option<&Lease>) -> Result<bool> {
        let is_lacking = Cell::new(false);
        let read = |page: &ChunkId| {
            let body = fetch::page_here(self.chunks(), page)?;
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
                is_lacking.set(!self.chunks().missing(&ids)?.is_empty());
            }
            Ok(lease.is_some() || !is_lacking.get())
        })?;
        Ok(is_lacking.get())
    }

    /// Calls `visit` with the chunks of a content, page by page, as far as its pages are here.
    ///
    /// # Errors
    /// Errors of `visit`; otherwise the same as for [`Drive::lacks`].
    pub fn each_chunk(&self, head: &Head, mut visit: impl FnMut(&[ChunkId]) -> Result<()>) -> Result<()> {
        let read = |page: &ChunkId| fetch::page_here(self.chunks(), page);
        PageWalk::default().visit(head, read, |extents, levels| {
            if levels == 0 {
                let ids = extents.iter().map(|extent| extent.id).filter(|id| !id.is_hole());
                visit(&ids.collect::<Vec<ChunkId>>())?;
            }
            Ok(true)
        })
    }

    /// Returns the manifest of a content, with those pages that are here.
    ///
    /// # Errors
    /// `Corrupt` for an invalid manifest; `Unsupported` for too many chunks.
    pub fn known_manifest(&self, head: &Head) -> Result<LazyManifest> {
        let mut manifest = LazyManifest::new(head)?;
        for _ in 0..head.depth {
            manifest.expand_pages(&(0..head.size_bytes), |page| fetch::page_here(self.chunks(), page))?;
        }
        Ok(manifest)
    }

    /// Fetches the chunks in `needed` that this drive lacks, and then calls `then`, so that a later read has
    /// them without waiting. Those in `soon` follow. Returns false, and does not call `then`, if nothing in
    /// `needed` has to be fetched from a device.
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
        let Some(fetch) = self.held_fetch() else { return false };
        // The read itself reports an error of the index.
        let mut lacking = self.chunks().missing(needed).unwrap_or_default();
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
    pub fn held_in(&self, file: NodeId) -> Result<Option<HeldContent>> {
        Ok(existing(HeldContent::of_file(self.catalog(), file))?.flatten())
    }

    /// Allows commits to refer to `head`, a content that was made from held ones, although only their holders
    /// have all of its chunks. The first of these commits requests the rest. Changes nothing if all of the
    /// content is here, or if its holders are known, or if there are none. Calls `holders` only if they are
    /// needed.
    pub fn hold_made(&self, head: &Head, holders: impl Fn() -> Result<Vec<Holder>>) -> Result<()> {
        // Like the search of a commit, this one does not end with its client.
        if !self.has_held() || !stop::finish(|| self.lacks(head))? {
            return Ok(());
        }
        let attempt = || {
            let (known, unchanged) = HeldContent::expected(self.catalog(), head)?;
            let mut holders = if known.is_none() { holders()? } else { Vec::new() };
            if holders.is_empty() {
                return Ok(());
            }
            holders.truncate(HOLDERS_MAX);
            let keep = KeepHeld::Always;
            let made = HeldContent { is_made: true, ..HeldContent::new(self.now(), keep, holders) };
            self.apply(None, vec![unchanged], vec![made.store(head)], Durability::Process).map(drop)
        };
        retry_on_conflict(is_concurrent_change, attempt)
    }

    /// Fetches and stores the missing chunks of files that were changed here, and of their copies. The
    /// devices that hold them do not know of the change, and may drop them. This runs in the background, and
    /// gives up after a week without such a device.
    fn fetch_rest(&self, files: &[NodeId]) {
        let Some(fetch) = self.held_fetch().filter(|_| !files.is_empty()) else { return };
        if let Err(error) = fetch.ask_unsurveyed(files, lowest(), REST_WAIT) {
            tracing::warn!(files = files.len(), %error, "the rest of changed files is not fetched");
        }
    }

    /// Returns the operation that records this request, so that the next start knows of it.
    fn rest_request(&self, file: NodeId) -> Option<Op> {
        self.held_fetch().map(|fetch| fetch.request_record(file, lowest(), REST_WAIT))
    }
}

fn lowest() -> Priority {
    Priority::new(1).expect("1 is the lowest priority")
}
