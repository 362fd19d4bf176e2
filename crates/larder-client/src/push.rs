//! Sends outbox entries and the chunks that the server lacks for them. Source:
//! crates/larder-protocol/PROTOCOL.md § Writing.

use crate::connection::{ApiRequest, Purpose};
use crate::origin::{HttpOrigin, remote_change};
use bytes::Bytes;
use http::Method;
use larder_core::{ChunkId, Error, ErrorKind, KeepHeld, NodeId, OutboxEntry, RANGE_BITS, Result};
use larder_protocol::{
    ASKED_MAX, CHUNK_ID_BYTES, HELD_MAX, HeldFile, PUSHED_MAX, PUSHED_MAX_BYTES, Pushed, Refused, SENT_MAX,
    SENT_MAX_BYTES, WireHeld, WireOutboxEntry, WirePushed, WireRange, WireRefused, cursor_of,
};

/// Media type of ids and chunks.
const BINARY: &str = "application/octet-stream";

impl HttpOrigin {
    pub(crate) fn missing_of(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        debug_assert!(ids.len() <= ASKED_MAX, "within the limits of the protocol");
        let body: Vec<u8> = ids.iter().flat_map(|id| id.0).collect();
        let missing = self.post("/chunks/missing", body, ids.len() * CHUNK_ID_BYTES)?;
        let missing: Vec<ChunkId> =
            read_ids(&missing).ok_or_else(|| self.invalid_response("an incomplete chunk id"))?;
        let mut asked = ids.iter();
        if missing.iter().all(|id| asked.any(|asked| asked == id)) {
            Ok(missing)
        } else {
            Err(self.invalid_response("a chunk id that was not in the request"))
        }
    }

    pub(crate) fn ask_for_room(&self, growth_bytes: u64) -> Result<()> {
        self.post(&format!("/chunks?growth={growth_bytes}"), Vec::new(), 0).map(drop)
    }

    pub(crate) fn send_bodies(&self, bodies: &[Bytes]) -> Result<()> {
        let bytes = bodies.iter().map(|body| 4 + body.len()).sum();
        let mut frames = Vec::with_capacity(bytes);
        for body in bodies {
            frames.extend_from_slice(&(body.len() as u32).to_le_bytes());
            frames.extend_from_slice(body);
        }
        debug_assert!(bytes <= SENT_MAX_BYTES + 4 * bodies.len(), "within the limits of the protocol");
        debug_assert!(bodies.len() <= SENT_MAX, "within the limits of the protocol");
        let came = self.post("/chunks", frames, bodies.len() * CHUNK_ID_BYTES)?;
        let ids: Vec<ChunkId> = bodies.iter().map(|body| ChunkId::from_body(body)).collect();
        if read_ids(&came).is_some_and(|came| came == ids) {
            Ok(())
        } else {
            Err(self.invalid_response("wrong ids for the uploaded chunks"))
        }
    }

    pub(crate) fn hold_files(&self, files: &[HeldFile], keep: KeepHeld) -> Result<()> {
        debug_assert!(files.len() <= HELD_MAX, "within the limits of the protocol");
        let body = serde_json::to_vec(&WireHeld::new(files, keep)).expect("plain values become JSON");
        self.connection().json_later(&self.path("/held"), body)
    }

    /// Pushes entries. With `sources`, they may refer to held contents.
    pub(crate) fn push_entries(&self, entries: &[OutboxEntry], sources: Option<&[NodeId]>) -> Result<Pushed> {
        debug_assert!(entries.len() <= PUSHED_MAX, "within the limits of the protocol");
        let (body, included) = body_of(entries, sources);
        let pushed: WirePushed = self.connection().json_later(&self.path("/commits"), body)?;
        let is_whole = match pushed.refused {
            Some(_) => pushed.done < included,
            None => pushed.done == included,
        };
        if !is_whole {
            return Err(self.invalid_response("a wrong number of entries"));
        }
        let refused = pushed.refused.map(refused).transpose()?;
        let news = pushed.changes.iter().map(remote_change).collect::<Result<_>>()?;
        let cursor = pushed.cursor.as_deref().map(cursor_of).transpose()?;
        Ok(Pushed { done: pushed.done, refused, news, cursor })
    }

    pub(crate) fn new_range(&self) -> Result<u32> {
        let WireRange { range } = self.json(Method::POST, "/ranges", b"{}".to_vec())?;
        if range == 0 || range >> (u64::BITS - RANGE_BITS) != 0 {
            return Err(self.invalid_response("an invalid id range"));
        }
        Ok(range)
    }

    /// Posts bytes and returns the response, which may have at most `limit` bytes.
    fn post(&self, path: &str, body: Vec<u8>, limit: usize) -> Result<Vec<u8>> {
        let path = self.path(path);
        self.connection().block_on(async {
            let purpose = Purpose { waits: true, ..Purpose::default() };
            let request =
                ApiRequest { method: Method::POST, path: &path, body, purpose, ..ApiRequest::default() };
            let mut answer = self.connection().send(request, BINARY).await?;
            let mut bytes = Vec::new();
            while let Some(piece) = self.connection().piece(&mut answer).await? {
                if bytes.len() + piece.len() > limit {
                    return Err(self.invalid_response("a response that is too long"));
                }
                bytes.extend_from_slice(&piece);
            }
            Ok(bytes)
        })
    }
}

/// Encodes as many of the first `entries` as the server accepts in one request, at least one. Returns the
/// request body and their number.
fn body_of(entries: &[OutboxEntry], sources: Option<&[NodeId]>) -> (Vec<u8>, usize) {
    let held = sources.is_some();
    let sources: Vec<String> = sources.unwrap_or_default().iter().map(NodeId::to_string).collect();
    let sources = serde_json::to_string(&sources).expect("plain values always serialize");
    let mut body = format!(r#"{{"held":{held},"sources":{sources},"entries":["#).into_bytes();
    let mut included = 0;
    for entry in entries {
        let entry = serde_json::to_vec(&WireOutboxEntry::new(entry)).expect("plain values always serialize");
        if included > 0 {
            // With a comma before the entry and the two brackets at the end.
            if body.len() + entry.len() + 3 > PUSHED_MAX_BYTES {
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

fn read_ids(bytes: &[u8]) -> Option<Vec<ChunkId>> {
    let (ids, rest) = bytes.as_chunks::<CHUNK_ID_BYTES>();
    rest.is_empty().then(|| ids.iter().copied().map(ChunkId).collect())
}

fn refused(wire: WireRefused) -> Result<Refused> {
    if wire.lacks.is_empty() {
        let kind = ErrorKind::from_name(&wire.kind).unwrap_or(ErrorKind::Invalid);
        return Ok(Refused::Failed(Error::new(kind, wire.what)));
    }
    let id = |text: &String| blake3::Hash::from_hex(text).map(|hash| ChunkId(*hash.as_bytes()));
    let lacks = wire.lacks.iter().map(id).collect::<std::result::Result<_, _>>();
    lacks
        .map(Refused::Lacks)
        .map_err(|e| Error::corrupt("the server sent an invalid chunk id").with_source(e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{OpId, OutboxStep};

    /// Returns `count` entries of `steps` steps, each with about `bytes` bytes.
    fn entries(count: usize, steps: usize, bytes: usize) -> Vec<OutboxEntry> {
        let name = b"user.a".to_vec();
        let value = Some(vec![7; bytes]);
        let steps = vec![OutboxStep::Xattr { node: NodeId::ROOT, name, value }; steps];
        (0..count)
            .map(|op| OutboxEntry { op_id: OpId(op as u128), steps: steps.clone(), times: Vec::new() })
            .collect()
    }

    #[test]
    fn a_request_is_no_longer_than_the_server_accepts() {
        for (count, steps, bytes) in [(PUSHED_MAX, 1, 1), (PUSHED_MAX, 1, 60_000), (3, 60, 60_000)] {
            let entries = entries(count, steps, bytes);
            let mut left = &entries[..];
            while !left.is_empty() {
                let (body, included) = body_of(left, None);
                assert!(
                    (1..=left.len()).contains(&included) && (included == 1 || body.len() <= PUSHED_MAX_BYTES)
                );
                let again = || body_of(&left[..included], None).0;
                assert!(included == left.len() || again() == body, "as many as fit");
                let said: serde_json::Value = serde_json::from_slice(&body).expect("the JSON is valid");
                let said = said["entries"].as_array().expect("there is a list").clone();
                let back = said.into_iter().map(serde_json::from_value::<WireOutboxEntry>);
                let back = back.map(|entry| entry.expect("it is readable").read().expect("it is valid"));
                assert!(back.eq(left[..included].iter().cloned()));
                left = &left[included..];
            }
        }
        assert_eq!(body_of(&entries(PUSHED_MAX, 1, 60_000), None).1, 52);
    }
}
