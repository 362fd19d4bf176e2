//! Messages between a server and a device that holds contents of a project. `larder-team/src/holders/link.rs`
//! is the server's end of the connection, and `larder-remote/src/holder.rs` that of the device.

use crate::limits::{CHUNK_ID_BYTES, CHUNK_MAX_BYTES, FETCHED_MAX};
use crate::text::{hash_of, id_of, invalid_input};
use crate::{WireHead, WireNeighbourhood};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use larder_core::{ChunkId, Head, KeepHeld, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize};

/// The most contents in one call of [`Origin::hold`](crate::Origin::hold).
pub const HELD_MAX: usize = 256;
/// The longest message of a holder, in bytes: the head of a [`ChunkReply`] and a chunk.
pub const HOLDER_MESSAGE_MAX_BYTES: usize = ChunkReply::HEAD_BYTES + CHUNK_MAX_BYTES;

/// A content whose chunks a device has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldFile {
    /// The file, by which the device will find the chunks.
    pub node: NodeId,
    /// The content.
    pub head: Head,
    /// The BLAKE3 hash of the whole content, if the device knows it and the head does not have it.
    pub hash: Option<ChunkId>,
}

/// The JSON form of [`HeldFile`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireHeldFile {
    /// The id of the file, decimal.
    pub node: String,
    /// The content.
    pub file: WireHead,
    /// The hash of the whole content, in hexadecimal digits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
}

/// Contents that a device holds: the body of `POST /projects/PROJECT/held`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WireHeld {
    /// The setting for how much of them the server keeps.
    pub keep: KeepHeld,
    /// 1 to [`HELD_MAX`] contents.
    pub files: Vec<WireHeldFile>,
}

impl WireHeld {
    /// Encodes `files`.
    pub fn new(files: &[HeldFile], keep: KeepHeld) -> Self {
        let file = |held: &HeldFile| WireHeldFile {
            node: held.node.to_string(),
            file: WireHead::new(&held.head),
            hash: held.hash.map(|hash| hash.to_string()),
        };
        Self { keep, files: files.iter().map(file).collect() }
    }

    /// Decodes and validates the contents.
    ///
    /// # Errors
    /// `Corrupt` for anything that a Larder device would not send.
    pub fn read(&self) -> Result<Vec<HeldFile>> {
        if !(1..=HELD_MAX).contains(&self.files.len()) {
            return Err(invalid_input("no contents, or too many"));
        }
        let file = |held: &WireHeldFile| {
            let hash = held.hash.as_deref().map(hash_of).transpose()?;
            Ok(HeldFile { node: id_of(&held.node)?, head: held.file.read()?, hash })
        };
        self.files.iter().map(file).collect()
    }
}

/// A time in which a device sends no content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendingPause {
    /// When it ends; `None` for a pause that lasts until the user ends it.
    pub until: Option<Timestamp>,
}

/// The state of a holder, which it sends as text when it changes.
#[derive(Default, Serialize, Deserialize)]
pub struct WireHolderState {
    /// The device sends nothing now, because its user has paused it or allows that only at other times.
    pub paused: bool,
    /// When the pause ends, in seconds of Unix time, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<i64>,
    /// What the server needs to introduce the device to its peers; `None` if that has not changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub neighbourhood: Option<WireNeighbourhood>,
    /// The summary of its cache in Base64; `None` if that has not changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
}

impl WireHolderState {
    /// Encodes the state of a device.
    pub fn new(pause: Option<SendingPause>) -> Self {
        let until = pause.and_then(|pause| pause.until).map(Timestamp::secs);
        Self { paused: pause.is_some(), until, neighbourhood: None, summary: None }
    }

    /// Adds the encoded summary of the cache.
    pub fn set_summary(&mut self, bytes: &[u8]) {
        self.summary = Some(STANDARD.encode(bytes));
    }

    /// Returns the encoded summary of the cache, if the state has one.
    pub fn summary_bytes(&self) -> Option<Vec<u8>> {
        STANDARD.decode(self.summary.as_ref()?).ok()
    }

    /// Returns the present pause.
    pub fn pause(&self) -> Option<SendingPause> {
        let until = self.until.map(|secs| Timestamp::new(secs, 0));
        self.paused.then_some(SendingPause { until })
    }
}

/// A request of the server for chunks of a file that the device holds. The numbers are little endian.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkCall {
    /// The number of the call: 4 bytes.
    pub number: u32,
    /// The file: 8 bytes.
    pub node: NodeId,
    /// The chunks: 32 bytes each, at most [`FETCHED_MAX`]. Without any, the call is cancelled.
    pub ids: Vec<ChunkId>,
}

impl ChunkCall {
    /// The longest message, in bytes.
    pub const MAX_BYTES: usize = 12 + FETCHED_MAX * CHUNK_ID_BYTES;

    /// Encodes the call.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(12 + self.ids.len() * CHUNK_ID_BYTES);
        bytes.extend_from_slice(&self.number.to_le_bytes());
        bytes.extend_from_slice(&self.node.0.to_le_bytes());
        self.ids.iter().for_each(|id| bytes.extend_from_slice(&id.0));
        bytes
    }

    /// Decodes a call.
    ///
    /// # Errors
    /// `Corrupt` for anything that a Larder server would not send.
    pub fn decode(mut bytes: &[u8]) -> Result<Self> {
        let number = bytes.try_get_u32_le();
        let node = bytes.try_get_u64_le();
        let (ids, rest) = bytes.as_chunks::<CHUNK_ID_BYTES>();
        match (number, node) {
            (Ok(number), Ok(node)) if rest.is_empty() && ids.len() <= FETCHED_MAX => {
                Ok(Self { number, node: NodeId(node), ids: ids.iter().copied().map(ChunkId).collect() })
            }
            _ => Err(invalid_input("an invalid request for chunks")),
        }
    }
}

/// The answer of a holder for one chunk of a [`ChunkCall`]. Chunks are answered in the order of the call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkReply {
    /// The number of the call: 4 bytes.
    pub number: u32,
    /// The index of the chunk in the call: 4 bytes.
    pub index: u32,
    /// The chunk; empty if the device does not have it any more.
    pub body: Bytes,
}

impl ChunkReply {
    /// Bytes before the chunk.
    pub const HEAD_BYTES: usize = 8;

    /// Encodes the answer.
    pub fn encode(&self) -> Vec<u8> {
        [&self.number.to_le_bytes()[..], &self.index.to_le_bytes(), &self.body].concat()
    }

    /// Decodes an answer.
    ///
    /// # Errors
    /// `Corrupt` for anything that a Larder device would not send.
    pub fn decode(mut bytes: Bytes) -> Result<Self> {
        match (bytes.try_get_u32_le(), bytes.try_get_u32_le()) {
            (Ok(number), Ok(index)) if bytes.len() <= CHUNK_MAX_BYTES => {
                Ok(Self { number, index, body: bytes })
            }
            _ => Err(invalid_input("an invalid chunk")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    #[test]
    fn calls_and_their_answers_have_fixed_layouts() {
        let call = ChunkCall { number: 1, node: NodeId(0x0203), ids: vec![ChunkId([7; 32])] };
        let bytes = call.encode();
        assert_eq!(bytes[..12], [1, 0, 0, 0, 3, 2, 0, 0, 0, 0, 0, 0]);
        assert_eq!(ChunkCall::decode(&bytes).expect("the call is valid"), call);
        let reply = ChunkReply { number: 1, index: 2, body: Bytes::from_static(b"abc") };
        assert_eq!(reply.encode(), b"\x01\0\0\0\x02\0\0\0abc");
        assert_eq!(ChunkReply::decode(reply.encode().into()).expect("the answer is valid"), reply);
        for length in [0, 3, 11, 13, 45] {
            assert!(ChunkCall::decode(&vec![0; length]).is_err(), "{length}");
        }
        assert!(ChunkReply::decode(Bytes::from_static(b"\0\0\0\0\0\0\0")).is_err());
        assert!(ChunkReply::decode(vec![0; HOLDER_MESSAGE_MAX_BYTES + 1].into()).is_err());
    }

    #[test]
    fn the_state_of_a_holder_says_when_a_pause_ends() {
        let until = Some(Timestamp::new(1_800_000_000, 0));
        for (pause, text) in [
            (None, r#"{"paused":false}"#),
            (Some(SendingPause { until: None }), r#"{"paused":true}"#),
            (Some(SendingPause { until }), r#"{"paused":true,"until":1800000000}"#),
        ] {
            let sent = serde_json::to_string(&WireHolderState::new(pause)).expect("plain values");
            assert_eq!(sent, text);
            let received: WireHolderState = serde_json::from_str(text).expect("the text is valid JSON");
            assert_eq!(received.pause(), pause);
        }
    }

    #[test]
    fn no_message_of_a_holder_panics_and_valid_ones_come_back() {
        let call = ChunkCall { number: 1, node: NodeId(2), ids: vec![ChunkId([7; 32]); 2] };
        let reply = ChunkReply { number: 1, index: 2, body: Bytes::from_static(b"abc") };
        fuzz(&[call.encode(), reply.encode()], |bytes| {
            if let Ok(call) = ChunkCall::decode(bytes) {
                assert_eq!(call.encode(), bytes);
            }
            if let Ok(reply) = ChunkReply::decode(Bytes::copy_from_slice(bytes)) {
                assert_eq!(reply.encode(), bytes);
            }
        });
    }
}
