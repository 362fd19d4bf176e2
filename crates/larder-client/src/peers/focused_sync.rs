//! The requesting side of a focused sync. In each round it sends a Bloom filter of the slices that
//! it has, and a peer responds with the missing ones. The server is never involved. See
//! `crates/larder-device-proto/PROTOCOL.md` § Focused sync.

use super::fetch::{FailedPart, PeerFetch};
use super::peer::Peer;
use crate::chunk_connection::{ChunkFetch, FetchKind};
use larder_core::{ChunkId, Result};
use larder_device_proto::{ChunkCallback, SliceCipher, SliceRequest, SliceResponse, WantedSlices};
use larder_policy::peers::{FocusRound, PartOutcome, SourcePart, WantedChunks};
use std::sync::atomic::Ordering;
use std::time::Instant;

/// A focused sync of one file.
pub(crate) struct FocusedSync<'a> {
    call: PeerFetch<'a>,
    wanted: &'a WantedSlices<'a>,
    cipher: SliceCipher,
    chunks: WantedChunks,
}

impl<'a> FocusedSync<'a> {
    /// Prepares a focused sync of `wanted`. The chunks that `call` asks for must be the missing
    /// slices of `wanted`.
    pub(crate) fn new(call: PeerFetch<'a>, wanted: &'a WantedSlices<'a>) -> Self {
        let chunks = WantedChunks::focused(wanted.missing.len());
        Self {
            call,
            wanted,
            cipher: SliceCipher::new(wanted.manifest_root),
            chunks,
        }
    }

    /// Fetches the slices, as [`Origin::slices`](larder_device_proto::Origin::slices) does.
    ///
    /// # Errors
    /// Errors from `on_chunk`; `Unavailable` if the call was canceled.
    pub(crate) fn run(mut self, on_chunk: ChunkCallback<'_>) -> Result<()> {
        let peers = self.call.peers;
        let offers = self.call.offers()?;
        for (peer, offer) in &offers {
            self.chunks.offer(peer.id, &|at| offer[at]);
        }
        for _ in 0..FocusRound::MAX_ROUNDS {
            let part = peers
                .sources
                .lock()
                .next_part(peers.now(), &mut self.chunks);
            let Some(part) = part else { break };
            let (peer, _) = offers
                .get(part.offer_index)
                .expect("only peers get parts of a focused sync");
            let result = self.focus_round(peer, &part, on_chunk);
            let outcome = *result.as_ref().unwrap_or(&PartOutcome::Abandoned);
            peers
                .sources
                .lock()
                .record_outcome(peers.now(), &mut self.chunks, &part, outcome);
            result?;
        }
        Ok(())
    }

    fn focus_round(
        &mut self,
        peer: &Peer,
        part: &SourcePart,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<PartOutcome> {
        let started_at = Instant::now();
        let Self {
            call,
            wanted,
            cipher,
            chunks,
        } = self;

        let missing = wanted
            .missing
            .iter()
            .copied()
            .zip(0..)
            .filter(|(_, at)| chunks.is_missing(*at));
        let ids: Vec<ChunkId> = missing.clone().map(|(id, _)| id).collect();
        let mut response = SliceResponse::new(cipher, wanted.all_slices, missing.collect());
        let focus_round = FocusRound::new(wanted.all_slices, &ids, &mut || {
            let mut salt = [0; 16];
            (wanted.random)(&mut salt);
            salt
        });

        let count = focus_round.visible_missing;
        let filter = &focus_round.filter.to_bytes();
        let body = SliceRequest {
            node: wanted.node,
            file_id: cipher.id(),
            count,
            filters: filter,
        }
        .encode();
        peer.stats.rounds.fetch_add(1, Ordering::Relaxed);
        peer.record_sent(body.len());
        let request = ChunkFetch {
            // The response has a frame for each slice, and one closing frame.
            kind: FetchKind::Slices {
                body: &body,
                frames: count + 1,
            },
            ..call.wanted
        };

        let mut callback_failed = false;
        let mut is_corrupt = false;
        let mut knows_file = false;
        let timeout = part.timeout.unwrap_or_default();
        let result = peer.fetch(&request, timeout, &mut |frame, encrypted| {
            let Some(encrypted) = encrypted else {
                return Ok(());
            };
            knows_file = true;
            let is_closing_frame = frame == count;
            let decrypted = if is_closing_frame {
                response.finish(&encrypted)
            } else {
                response.accept_slice(encrypted.into())
            };
            is_corrupt = decrypted.is_err();
            let Some((at, slice)) = decrypted? else {
                return Ok(());
            };

            peer.stats
                .received_bytes
                .fetch_add(slice.len() as u64, Ordering::Relaxed);
            call.peers
                .sources
                .lock()
                .record_arrival(call.peers.now(), chunks, part, at);
            on_chunk(at, Some(slice)).inspect_err(|_| callback_failed = true)
        });

        match result {
            Ok(()) if knows_file => Ok(focus_round.outcome(part, wanted.missing)),
            // The peer does not know this file. It has these chunks from another file, so they have
            // to be requested by ID instead.
            Ok(()) => Ok(PartOutcome::Complete),
            Err(error) if callback_failed => Err(error),
            Err(error) => {
                let failed = FailedPart {
                    part,
                    started_at,
                    is_corrupt,
                    error,
                };
                call.classify_failure(peer, failed)
            }
        }
    }
}
