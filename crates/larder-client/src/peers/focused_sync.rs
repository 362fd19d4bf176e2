//! The requester's end of a focused sync: it sends filters of the slices that it has, in rounds, and peers
//! answer with the missing ones. It never asks the server. Source: crates/larder-protocol/PROTOCOL.md §
//! Focused sync.

use super::fetch::{FailedPart, PeerFetch};
use super::neighbour::Neighbour;
use crate::chunk_connection::ChunkFetch;
use larder_core::{ChunkId, Result};
use larder_policy::peers::{FocusRound, PartEnd, SourcePart, WantedChunks};
use larder_protocol::{ChunkCallback, SealedFile, SliceAnswer, SliceRequest, WantedSlices};
use std::sync::atomic::Ordering;
use std::time::Instant;

/// A focused sync of one file.
pub(crate) struct FocusedSync<'a> {
    call: PeerFetch<'a>,
    wanted: &'a WantedSlices<'a>,
    file: SealedFile,
    chunks: WantedChunks,
}

impl<'a> FocusedSync<'a> {
    /// Prepares the sync of `wanted`, whose missing slices are the chunks of `call`.
    pub(crate) fn new(call: PeerFetch<'a>, wanted: &'a WantedSlices<'a>) -> Self {
        let chunks = WantedChunks::focused(wanted.missing.len());
        Self { call, wanted, file: SealedFile::new(wanted.head), chunks }
    }

    /// Fetches the slices, as [`Origin::slices`](larder_protocol::Origin::slices) does.
    ///
    /// # Errors
    /// Errors from `arrived`; `Unavailable` if the call was cancelled.
    pub(crate) fn run(mut self, arrived: ChunkCallback<'_>) -> Result<()> {
        let peers = self.call.peers;
        let offers = self.call.offers()?;
        offers.iter().for_each(|(neighbour, offer)| self.chunks.offer(neighbour.id, &|at| offer[at]));
        for _ in 0..FocusRound::ROUNDS_MAX {
            let part = peers.sources.lock().next_part(peers.now(), &mut self.chunks);
            let Some(part) = part else { break };
            let (neighbour, _) = offers.get(part.offer).expect("only neighbours get parts of a focused sync");
            let end = self.round(neighbour, &part, arrived);
            let how = *end.as_ref().unwrap_or(&PartEnd::Abandoned);
            peers.sources.lock().ended(peers.now(), &mut self.chunks, &part, how);
            end?;
        }
        Ok(())
    }

    fn round(
        &mut self,
        neighbour: &Neighbour,
        part: &SourcePart,
        arrived: ChunkCallback<'_>,
    ) -> Result<PartEnd> {
        let began = Instant::now();
        let Self { call, wanted, file, chunks } = self;
        let missing = wanted.missing.iter().copied().zip(0..).filter(|(_, at)| chunks.is_missing(*at));
        let ids: Vec<ChunkId> = missing.clone().map(|(id, _)| id).collect();
        let mut answer = SliceAnswer::new(file, wanted.all, missing.collect());
        let round = FocusRound::new(wanted.all, &ids, &mut || {
            let mut salt = [0; 16];
            (wanted.random)(&mut salt);
            salt
        });
        let count = round.count;
        let summary = &round.summary.to_bytes();
        let body = SliceRequest { of: wanted.of, file_id: file.id(), count, summary }.encode();
        neighbour.moved.rounds.fetch_add(1, Ordering::Relaxed);
        neighbour.note_sent(body.len());
        let request = ChunkFetch { slices: Some((&body, count + 1)), ..call.wanted };
        let [mut is_refused, mut has_lied, mut knows_file] = [false; 3];
        let asked = neighbour.fetch(&request, part.limit.unwrap_or_default(), &mut |frame, sealed| {
            let Some(sealed) = sealed else { return Ok(()) };
            knows_file = true;
            let opened = if frame == count { answer.end(&sealed) } else { answer.slice(sealed.into()) };
            has_lied = opened.is_err();
            let Some((at, slice)) = opened? else { return Ok(()) };
            neighbour.moved.received_bytes.fetch_add(slice.len() as u64, Ordering::Relaxed);
            call.peers.sources.lock().arrived(call.peers.now(), chunks, part, at);
            arrived(at, Some(slice)).inspect_err(|_| is_refused = true)
        });
        match asked {
            Ok(()) if knows_file => Ok(round.answered(part, wanted.missing)),
            // It has these chunks from another file, and gives them by id.
            Ok(()) => Ok(PartEnd::Answered),
            Err(error) if is_refused => Err(error),
            Err(error) => call.failure(neighbour, FailedPart { part, began, has_lied, error }),
        }
    }
}
