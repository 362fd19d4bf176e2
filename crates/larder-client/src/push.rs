//! Pushes outbox entries, along with the chunks that the server is missing for them. See
//! `crates/larder-device-proto/PROTOCOL.md` § Writing.

use crate::connection::{ApiRequest, CallOptions};
use crate::frames::push_frame;
use crate::origin::{HttpOrigin, decode_change};
use bytes::Bytes;
use http::Method;
use larder_core::{ChunkId, Error, ErrorKind, KeepHosted, OutboxEntry, RANGE_BITS, Result};
use larder_device_proto::{
    CHUNK_ID_BYTES, Cancel, FrameHeader, HostedFile, LaterConflict, MAX_HOSTED_FILES,
    MAX_MISSING_QUERY_IDS, MAX_PUSH_BYTES, MAX_REQUEST_ENTRIES, MAX_UPLOAD_BYTES,
    MAX_UPLOAD_CHUNKS, PushOutcome, PushRejection, WireHostedFiles, WireIdRange, WireLaterConflict,
    WireOutboxEntry, WirePushResponse, WireRejection, parse_cursor,
};

/// Media type of IDs and chunks.
const BINARY: &str = "application/octet-stream";

impl HttpOrigin {
    pub(crate) fn query_missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        debug_assert!(
            ids.len() <= MAX_MISSING_QUERY_IDS,
            "the request exceeds the protocol limit"
        );
        let body: Vec<u8> = ids.iter().flat_map(|id| id.0).collect();
        let missing = self
            .connection()
            .retry_held(|| self.post("/chunks/missing", body.clone(), body.len()))?;
        let missing: Vec<ChunkId> =
            parse_ids(&missing).ok_or_else(|| self.invalid_response("an incomplete chunk id"))?;
        // The response must be a subsequence of the request, so each search continues where the
        // previous one stopped.
        let mut requested = ids.iter();
        if missing
            .iter()
            .all(|id| requested.any(|requested| requested == id))
        {
            Ok(missing)
        } else {
            Err(self.invalid_response("a chunk id that was not in the request"))
        }
    }

    pub(crate) fn check_server_space(&self, growth_bytes: u64) -> Result<()> {
        // An upload without chunks only checks the space, and has an empty response.
        let path = format!("/chunks?growth={growth_bytes}");
        self.connection()
            .retry_held(|| self.post(&path, Vec::new(), 0))
            .map(drop)
    }

    pub(crate) fn upload_chunks(&self, mut bodies: &[Bytes], cancel: &Cancel) -> Result<()> {
        let client = self.connection();
        let uploads = match &self.uploads {
            // A command does not queue behind background uploads.
            Some(uploads) if !client.gate.is_explicit => uploads,
            _ => return client.retry_held(|| self.post_chunks(bodies, cancel)),
        };

        while !bodies.is_empty() {
            let sent = client.retry_held(|| {
                let turn = client.block_on(async { Ok(uploads.wait(bodies).await) })?;
                self.post_chunks(&bodies[..turn.chunks], cancel)?;
                Ok(turn.chunks)
            })?;
            bodies = &bodies[sent..];
        }
        Ok(())
    }

    fn post_chunks(&self, bodies: &[Bytes], cancel: &Cancel) -> Result<()> {
        let bytes = bodies
            .iter()
            .map(|body| FrameHeader::BYTES + body.len())
            .sum();
        let mut frames = Vec::with_capacity(bytes);
        for body in bodies {
            push_frame(&mut frames, body);
        }
        debug_assert!(
            bytes <= MAX_UPLOAD_BYTES + FrameHeader::BYTES * bodies.len(),
            "the request exceeds the protocol limit"
        );
        debug_assert!(
            bodies.len() <= MAX_UPLOAD_CHUNKS,
            "the request exceeds the protocol limit"
        );
        let request = self.post_async("/chunks", frames, bodies.len() * CHUNK_ID_BYTES);
        let stored = self.connection().block_on(async {
            tokio::select! {
                biased;
                () = cancel.cancelled() => Err(Error::unavailable("the upload was canceled")),
                stored = request => stored,
            }
        })?;
        let ids: Vec<ChunkId> = bodies.iter().map(|body| ChunkId::from_body(body)).collect();
        if parse_ids(&stored).is_some_and(|stored| stored == ids) {
            Ok(())
        } else {
            Err(self.invalid_response("wrong ids for the uploaded chunks"))
        }
    }

    pub(crate) fn register_hosted_files(
        &self,
        files: &[HostedFile],
        keep: KeepHosted,
    ) -> Result<()> {
        debug_assert!(
            files.len() <= MAX_HOSTED_FILES,
            "the request exceeds the protocol limit"
        );
        let body = serde_json::to_vec(&WireHostedFiles::new(files, keep))
            .expect("plain values serialize to JSON");
        self.connection()
            .post_json_in_background(&self.path("/held"), &body)
    }

    /// Pushes entries. They may refer to device-hosted content only if `may_be_hosted` is set.
    pub(crate) fn push_entries(
        &self,
        entries: &[OutboxEntry],
        may_be_hosted: bool,
    ) -> Result<PushOutcome> {
        debug_assert!(
            entries.len() <= MAX_REQUEST_ENTRIES,
            "the request exceeds the protocol limit"
        );

        let (body, included) = encode_push_body(entries, may_be_hosted);
        let pushed: WirePushResponse = self
            .connection()
            .post_json_in_background(&self.path("/commits"), &body)?;

        let is_consistent = match pushed.rejected {
            Some(_) => pushed.done < included,
            None => pushed.done == included,
        };
        if !is_consistent {
            return Err(self.invalid_response("a wrong number of entries"));
        }

        let mut later_conflicts = Vec::new();
        for WireLaterConflict {
            entry,
            step,
            changes,
        } in pushed.later_conflicts
        {
            if !(pushed.done + 1..included).contains(&entry) {
                return Err(self.invalid_response("a conflict of an unknown entry"));
            }
            let changes = changes.iter().map(decode_change).collect::<Result<_>>()?;
            later_conflicts.push(LaterConflict {
                entry,
                step,
                changes,
            });
        }

        let rejected = pushed.rejected.map(decode_rejection).transpose()?;
        let changes = pushed
            .changes
            .iter()
            .map(decode_change)
            .collect::<Result<_>>()?;
        let cursor = pushed.cursor.as_deref().map(parse_cursor).transpose()?;
        Ok(PushOutcome {
            applied: pushed.done,
            rejected,
            later_conflicts,
            changes,
            cursor,
        })
    }

    pub(crate) fn request_id_range(&self) -> Result<u32> {
        let WireIdRange { range } = self.json(Method::POST, "/ranges", b"{}".to_vec())?;
        // Range 0 is the server's own. A range number forms the high bits of a node ID.
        let fits_in_node_id = range >> (u64::BITS - RANGE_BITS) == 0;
        if range == 0 || !fits_in_node_id {
            return Err(self.invalid_response("an invalid id range"));
        }
        Ok(range)
    }

    /// Posts bytes and returns the response, which may have at most `limit` bytes.
    fn post(&self, path: &str, body: Vec<u8>, limit: usize) -> Result<Vec<u8>> {
        self.connection()
            .block_on(self.post_async(path, body, limit))
    }

    async fn post_async(&self, path: &str, body: Vec<u8>, limit: usize) -> Result<Vec<u8>> {
        let path = self.path(path);
        let options = CallOptions {
            is_background: true,
            ..CallOptions::default()
        };
        let request = ApiRequest {
            method: Method::POST,
            path: &path,
            body,
            options,
            ..ApiRequest::default()
        };
        let mut response = self.connection().send(request, BINARY).await?;
        let mut bytes = Vec::new();
        while let Some(data) = self.connection().next_bytes(&mut response).await? {
            if bytes.len() + data.len() > limit {
                return Err(self.invalid_response("a response that is too long"));
            }
            bytes.extend_from_slice(&data);
        }
        Ok(bytes)
    }
}

/// Encodes as many leading `entries` as the server accepts in one request, and at least one.
/// Returns the request body and the number of entries included.
fn encode_push_body(entries: &[OutboxEntry], may_be_hosted: bool) -> (Vec<u8>, usize) {
    let mut body = format!(r#"{{"held":{may_be_hosted},"entries":["#).into_bytes();

    let mut included = 0;
    for entry in entries {
        let entry = serde_json::to_vec(&WireOutboxEntry::new(entry))
            .expect("plain values always serialize");
        if included > 0 {
            // The 3 extra bytes are the comma before the entry and the closing `]}`.
            if body.len() + entry.len() + 3 > MAX_PUSH_BYTES {
                break;
            }
            body.push(b',');
        }
        body.extend_from_slice(&entry);
        included += 1;
    }

    body.extend_from_slice(b"]}");
    (body, included)
}

fn parse_ids(bytes: &[u8]) -> Option<Vec<ChunkId>> {
    let (ids, rest) = bytes.as_chunks::<CHUNK_ID_BYTES>();
    rest.is_empty()
        .then(|| ids.iter().copied().map(ChunkId).collect())
}

fn decode_rejection(wire: WireRejection) -> Result<PushRejection> {
    if wire.missing_chunks.is_empty() {
        let kind = ErrorKind::from_name(&wire.kind).unwrap_or(ErrorKind::Invalid);
        return Ok(PushRejection::Failed(
            Error::new(kind, wire.message),
            wire.step,
        ));
    }
    let id = |text: &String| blake3::Hash::from_hex(text).map(|hash| ChunkId(*hash.as_bytes()));
    let missing = wire
        .missing_chunks
        .iter()
        .map(id)
        .collect::<std::result::Result<_, _>>();
    missing
        .map(PushRejection::MissingChunks)
        .map_err(|e| Error::corrupt("the server sent an invalid chunk id").with_source(e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::NodeId;
    use larder_core::{OpId, OutboxStep};
    use larder_device_proto::MAX_PUSH_ENTRIES;

    /// Returns `count` entries of `steps` steps, each with about `bytes` bytes.
    fn entries(count: usize, steps: usize, bytes: usize) -> Vec<OutboxEntry> {
        let name = b"user.a".to_vec();
        let value = Some(vec![7; bytes]);
        let steps = vec![
            OutboxStep::Xattr {
                node: NodeId::ROOT,
                name,
                value
            };
            steps
        ];
        (0..count)
            .map(|op| OutboxEntry {
                op_id: OpId(op as u128),
                steps: steps.clone(),
                times: Vec::new(),
                name_changes: Vec::new(),
            })
            .collect()
    }

    #[test]
    #[ignore = "slow; tests/run runs it"]
    fn push_requests_stay_within_the_size_limit() {
        for (count, steps, bytes) in [
            (MAX_PUSH_ENTRIES, 1, 1),
            (MAX_PUSH_ENTRIES, 1, 60_000),
            (3, 60, 60_000),
        ] {
            let entries = entries(count, steps, bytes);
            let mut remaining = &entries[..];
            while !remaining.is_empty() {
                let (body, included) = encode_push_body(remaining, false);
                assert!(
                    (1..=remaining.len()).contains(&included)
                        && (included == 1 || body.len() <= MAX_PUSH_BYTES)
                );
                let again = || encode_push_body(&remaining[..included], false).0;
                assert!(
                    included == remaining.len() || again() == body,
                    "as many as fit"
                );
                let decoded: serde_json::Value =
                    serde_json::from_slice(&body).expect("the JSON is valid");
                let decoded = decoded["entries"]
                    .as_array()
                    .expect("there is a list")
                    .clone();
                let round_tripped = decoded
                    .into_iter()
                    .map(serde_json::from_value::<WireOutboxEntry>);
                let round_tripped = round_tripped.map(|entry| {
                    entry
                        .expect("it is readable")
                        .decode()
                        .expect("it is valid")
                });
                assert!(round_tripped.eq(remaining[..included].iter().cloned()));
                remaining = &remaining[included..];
            }
        }
        assert_eq!(
            encode_push_body(&entries(MAX_PUSH_ENTRIES, 1, 60_000), false).1,
            52
        );
    }
}
