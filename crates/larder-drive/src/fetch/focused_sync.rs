//! Both ends of a focused sync in a drive: the call that fetches what a requested file lacks from neighbours,
//! and the search for what a neighbour lacks.
//!
//! Such a call is one of the planner's. So priorities, time limits, pauses and progress are those of any
//! fetch. It fails nothing: what it has not brought is requested by id.
//!
//! See `docs/decisions/0580-focused-sync-is-one-call-of-the-planner.md`.

use super::residency::{Survey, page_here};
use super::scheduler::Call;
use super::{Fetch, FetchState};
use larder_core::{ChunkId, Head, PageWalk, Result};
use larder_policy::peers::Summary;
use larder_policy::plan::PlannerEvent;
use larder_protocol::{ChunkCallback, FETCHED_MAX, SealedFile, SliceRequest, WantedSlices};
use std::collections::HashSet;

impl Fetch {
    /// Returns the slices of a file that are not in the filters of `request`, and what seals them.
    /// Returns `None` if the request is invalid, or the file has another content here. Asks no server.
    pub fn slices_for(&self, request: &SliceRequest<'_>) -> Option<(SealedFile, Vec<ChunkId>)> {
        let shared = &*self.shared;
        let summary = Summary::from_bytes(request.summary)?;
        // The server may never have had these contents, and an answer would confirm a guess of them.
        let node = shared.catalog.node(request.of).ok().filter(|node| !node.draft && node.nlink > 0)?;
        let head = node.head()?;
        let file = Some(SealedFile::new(head)).filter(|file| file.id() == request.file_id)?;
        let mut slices = shared.slices_of(head).ok()?;
        slices.retain(|id| !summary.may_have(id));
        slices.truncate(request.count);
        Some((file, slices))
    }
}

impl FetchState {
    /// Returns true if the missing chunks of a requested file are fetched in one call, from neighbours. More
    /// than [`FETCHED_MAX`] are better shared among several sources.
    pub(super) fn is_focused(&self, found: &Survey) -> bool {
        let fits = found.missing.len() <= FETCHED_MAX && found.total.chunks <= Summary::CHUNKS_MAX as u64;
        fits && !found.are_pages && self.source.neighbours().is_some()
    }

    /// Carries out such a call for the chunks `missing`.
    pub(super) fn fetch_slices(
        &self,
        call: &Call,
        missing: &[ChunkId],
        arrived: ChunkCallback<'_>,
    ) -> Result<()> {
        let node = self.catalog.node(call.of)?;
        let Some((head, neighbours)) = node.head().zip(self.source.neighbours()) else { return Ok(()) };
        let all = &self.slices_of(head)?;
        let wanted =
            WantedSlices { of: call.of, head, all, missing, random: self.random, cancel: &call.cancel };
        neighbours.slices(&wanted, arrived)
    }

    /// Gives the requests that such a call has left open back to the planner.
    pub(super) fn return_rest(&self, call: &Call, outcome: Result<()>) {
        if let Err(error) = outcome {
            tracing::debug!(%error, "fetching a chunk failed");
        }
        let mut scheduler = self.scheduler.lock();
        // Each goes to the front of the queue.
        for (request, _) in call.parts.iter().rev() {
            if scheduler.close(*request) {
                scheduler.dispatch(self.now(), PlannerEvent::Returned(*request));
            }
        }
        self.pump(&mut scheduler, None);
    }

    /// Returns the chunks of a content, each once, as far as its pages are here and a summary has room.
    fn slices_of(&self, head: &Head) -> Result<Vec<ChunkId>> {
        let mut seen = HashSet::new();
        let mut slices = Vec::new();
        PageWalk::default().visit(
            head,
            |page| page_here(&*self.chunks, page),
            |extents, levels| {
                if levels == 0 {
                    slices.extend(
                        extents.iter().map(|extent| extent.id).filter(|id| !id.is_hole() && seen.insert(*id)),
                    );
                }
                Ok(slices.len() < Summary::CHUNKS_MAX)
            },
        )?;
        Ok(slices)
    }
}
