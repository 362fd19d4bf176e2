//! Messages between a server and a host device, which is a device that stores file content for a
//! project. The server side of the connection is in `larder-services/src/hosts/link.rs`, and the
//! device side is in `larder-client`.

use crate::frame::COMPRESSED_BIT;
use crate::limits::{CHUNK_ID_BYTES, MAX_CHUNK_BYTES, MAX_FETCH_CHUNKS};
use crate::text::{invalid_input, parse_hash, parse_node_id};
use crate::{WireManifestRoot, WirePeerAnnouncement};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use larder_core::{ChunkId, KeepHosted, ManifestRoot, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize};

/// Maximum number of files in one call to
/// [`Origin::register_hosted`](crate::Origin::register_hosted).
pub const MAX_HOSTED_FILES: usize = 256;
/// Maximum size in bytes of a message from a host device: a [`ChunkReply`] header plus one chunk.
pub const MAX_HOST_MESSAGE_BYTES: usize = ChunkReply::HEADER_BYTES + MAX_CHUNK_BYTES;

/// File content whose chunks are hosted on a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostedFile {
    /// The file id that the device uses to locate the chunks.
    pub node: NodeId,
    /// The manifest root of the content.
    pub root: ManifestRoot,
    /// The BLAKE3 hash of the whole content, if the device knows the hash and the manifest root
    /// does not already contain it.
    pub hash: Option<ChunkId>,
}

/// A file whose content depends on a host device, because the server lacks that content or only
/// caches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostedOnlyFile {
    /// The file.
    pub node: NodeId,
    /// True if one of the file's hosts is connected to the server.
    pub is_host_connected: bool,
}

/// The response of `POST /projects/PROJECT/held/only`, which lists [`HostedOnlyFile`]s.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct WireHostedOnly {
    /// The files with a connected host, as decimal strings.
    pub connected: Vec<String>,
    /// The files without a connected host, as decimal strings.
    pub disconnected: Vec<String>,
}

/// The JSON form of [`HostedFile`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireHostedFile {
    /// The file id, as a decimal string.
    pub node: String,
    /// The manifest root of the content.
    pub file: WireManifestRoot,
    /// The hash of the whole content, in hex.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
}

/// The request body of `POST /projects/PROJECT/held`, which registers device-hosted content.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WireHostedFiles {
    /// How much of this content the server should keep.
    pub keep: KeepHosted,
    /// Between 1 and [`MAX_HOSTED_FILES`] files.
    pub files: Vec<WireHostedFile>,
}

impl WireHostedFiles {
    /// Encodes `files`.
    pub fn new(files: &[HostedFile], keep: KeepHosted) -> Self {
        let file = |hosted: &HostedFile| WireHostedFile {
            node: hosted.node.to_string(),
            file: WireManifestRoot::new(&hosted.root),
            hash: hosted.hash.map(|hash| hash.to_string()),
        };
        Self {
            keep,
            files: files.iter().map(file).collect(),
        }
    }

    /// Decodes and validates the files.
    ///
    /// # Errors
    /// `Corrupt` for anything that a Larder device would not send.
    pub fn decode(&self) -> Result<Vec<HostedFile>> {
        if !(1..=MAX_HOSTED_FILES).contains(&self.files.len()) {
            return Err(invalid_input("no hosted files, or too many"));
        }
        let file = |hosted: &WireHostedFile| {
            let hash = hosted.hash.as_deref().map(parse_hash).transpose()?;
            Ok(HostedFile {
                node: parse_node_id(&hosted.node)?,
                root: hosted.file.decode()?,
                hash,
            })
        };
        self.files.iter().map(file).collect()
    }
}

/// A period during which a device does not upload content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendingPause {
    /// When the pause expires, or `None` if it lasts until the user resumes.
    pub until: Option<Timestamp>,
}

/// The state of a host device, which the device sends as a text message whenever the state changes.
#[derive(Default, Serialize, Deserialize)]
pub struct WireHostState {
    /// Whether uploads are paused, either by the user or because the current time is outside their
    /// schedule.
    pub paused: bool,
    /// When the pause expires, in Unix seconds, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<i64>,
    /// The information that the server passes on to the device's peers so that they can connect to
    /// it, or `None` if unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "neighbourhood")]
    pub neighborhood: Option<WirePeerAnnouncement>,
    /// The Bloom filter of the device's cache in base64, or `None` if unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// The number of a call that the device stops answering, because its file is paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused_call: Option<u32>,
}

impl WireHostState {
    /// Encodes the state of a device.
    pub fn new(pause: Option<SendingPause>) -> Self {
        let until = pause.and_then(|pause| pause.until).map(Timestamp::secs);
        Self {
            paused: pause.is_some(),
            until,
            neighborhood: None,
            summary: None,
            paused_call: None,
        }
    }

    /// Attaches the encoded Bloom filter of the cache.
    pub fn set_bloom_filter(&mut self, bytes: &[u8]) {
        self.summary = Some(STANDARD.encode(bytes));
    }

    /// Returns the encoded Bloom filter of the cache, if the message includes one.
    pub fn bloom_filter_bytes(&self) -> Option<Vec<u8>> {
        STANDARD.decode(self.summary.as_ref()?).ok()
    }

    /// Returns the current pause, if any.
    pub fn pause(&self) -> Option<SendingPause> {
        let until = self.until.map(|secs| Timestamp::new(secs, 0));
        self.paused.then_some(SendingPause { until })
    }
}

/// A request from the server for chunks of a device-hosted file. Integers are little-endian.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkCall {
    /// The request number (4 bytes).
    pub number: u32,
    /// The file id (8 bytes).
    pub node: NodeId,
    /// The chunk ids (32 bytes each), at most [`MAX_FETCH_CHUNKS`]. An empty list cancels the
    /// request.
    pub ids: Vec<ChunkId>,
}

impl ChunkCall {
    /// Size in bytes of the request number and the file id.
    const HEADER_BYTES: usize = 4 + 8;
    /// Maximum encoded size in bytes.
    pub const MAX_BYTES: usize = Self::HEADER_BYTES + MAX_FETCH_CHUNKS * CHUNK_ID_BYTES;

    /// Encodes the request.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::HEADER_BYTES + self.ids.len() * CHUNK_ID_BYTES);
        bytes.extend_from_slice(&self.number.to_le_bytes());
        bytes.extend_from_slice(&self.node.0.to_le_bytes());
        for id in &self.ids {
            bytes.extend_from_slice(&id.0);
        }
        bytes
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// `Corrupt` for anything that a Larder server would not send.
    pub fn decode(mut bytes: &[u8]) -> Result<Self> {
        let number = bytes.try_get_u32_le();
        let node = bytes.try_get_u64_le();
        let (ids, rest) = bytes.as_chunks::<CHUNK_ID_BYTES>();
        match (number, node) {
            (Ok(number), Ok(node)) if rest.is_empty() && ids.len() <= MAX_FETCH_CHUNKS => {
                Ok(Self {
                    number,
                    node: NodeId(node),
                    ids: ids.iter().copied().map(ChunkId).collect(),
                })
            }
            _ => Err(invalid_input("an invalid request for chunks")),
        }
    }
}

/// A host device's response for one chunk of a [`ChunkCall`]. Responses are sent in request order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkReply {
    /// The request number (4 bytes).
    pub number: u32,
    /// The index of the chunk in the request (4 bytes).
    pub index: u32,
    /// Whether `body` is compressed like the payload of a [frame](crate::FrameHeader::Compressed).
    /// This is encoded as the highest bit of the index.
    pub is_compressed: bool,
    /// The chunk data, or empty if the device no longer has the chunk.
    pub body: Bytes,
}

impl ChunkReply {
    /// Size in bytes of the header that precedes the chunk data.
    pub const HEADER_BYTES: usize = 8;

    /// Encodes the response.
    pub fn encode(&self) -> Vec<u8> {
        let index = if self.is_compressed {
            self.index | COMPRESSED_BIT
        } else {
            self.index
        };
        [
            &self.number.to_le_bytes()[..],
            &index.to_le_bytes(),
            &self.body,
        ]
        .concat()
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// `Corrupt` for anything that a Larder device would not send.
    pub fn decode(mut bytes: Bytes) -> Result<Self> {
        match (bytes.try_get_u32_le(), bytes.try_get_u32_le()) {
            (Ok(number), Ok(index)) if bytes.len() <= MAX_CHUNK_BYTES => {
                let is_compressed = index & COMPRESSED_BIT != 0;
                Ok(Self {
                    number,
                    index: index & !COMPRESSED_BIT,
                    is_compressed,
                    body: bytes,
                })
            }
            _ => Err(invalid_input("an invalid chunk")),
        }
    }
}

/// Checks that accepted calls and replies round-trip.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(bytes: &[u8]) {
    if let Ok(call) = ChunkCall::decode(bytes) {
        assert_eq!(call.encode(), bytes);
    }
    if let Ok(reply) = ChunkReply::decode(Bytes::copy_from_slice(bytes)) {
        assert_eq!(reply.encode(), bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn calls_and_replies_have_fixed_layouts() {
        let call = ChunkCall {
            number: 1,
            node: NodeId(0x0203),
            ids: vec![ChunkId([7; 32])],
        };
        let bytes = call.encode();
        assert_eq!(bytes[..12], [1, 0, 0, 0, 3, 2, 0, 0, 0, 0, 0, 0]);
        assert_eq!(ChunkCall::decode(&bytes).expect("the call is valid"), call);
        let reply = ChunkReply {
            number: 1,
            index: 2,
            is_compressed: false,
            body: Bytes::from_static(b"abc"),
        };
        assert_eq!(reply.encode(), b"\x01\0\0\0\x02\0\0\0abc");
        assert_eq!(
            ChunkReply::decode(reply.encode().into()).expect("the reply is valid"),
            reply
        );
        for length in [0, 3, 11, 13, 45] {
            assert!(ChunkCall::decode(&vec![0; length]).is_err(), "{length}");
        }
        assert!(ChunkReply::decode(Bytes::from_static(b"\0\0\0\0\0\0\0")).is_err());
        assert!(ChunkReply::decode(vec![0; MAX_HOST_MESSAGE_BYTES + 1].into()).is_err());
    }

    #[test]
    fn host_state_includes_the_pause_expiry() {
        let until = Some(Timestamp::new(1_800_000_000, 0));
        for (pause, text) in [
            (None, r#"{"paused":false}"#),
            (Some(SendingPause { until: None }), r#"{"paused":true}"#),
            (
                Some(SendingPause { until }),
                r#"{"paused":true,"until":1800000000}"#,
            ),
        ] {
            let sent = serde_json::to_string(&WireHostState::new(pause)).expect("plain values");
            assert_eq!(sent, text);
            let received: WireHostState =
                serde_json::from_str(text).expect("the text is valid JSON");
            assert_eq!(received.pause(), pause);
        }
    }

    #[test]
    fn fuzzed_host_messages_never_panic_and_round_trip() {
        fuzz(&seeds("device_protocol/host"), fuzz_check);
    }
}
