//! Focused sync: a device tells a peer which slices (chunks) of a file it already has, and the peer
//! responds with the rest. See `PROTOCOL.md` § Focused sync.
//!
//! The encryption key is derived from the root hash of the content, so the root hash must never be
//! sent in plaintext.

use crate::{Cancel, MAX_FETCH_CHUNKS};
use bytes::Bytes;
use larder_core::{ChunkId, DeterministicCipher, Error, ManifestRoot, NodeId, Result, hex};
use std::collections::HashMap;

/// The slices of a file that need to be fetched.
pub struct WantedSlices<'a> {
    /// The file.
    pub node: NodeId,
    /// The manifest root of the file's content.
    pub manifest_root: &'a ManifestRoot,
    /// All slices of the content.
    pub all_slices: &'a [ChunkId],
    /// The missing slices: between 1 and [`MAX_FETCH_CHUNKS`], without duplicates.
    pub missing: &'a [ChunkId],
    /// Fills a buffer with random bytes, to salt the Bloom filters.
    pub random: fn(&mut [u8]),
    /// Cancels the call from another thread.
    pub cancel: &'a Cancel,
}

/// The request for one round of focused sync. The response consists of `count` frames, each either
/// an encrypted slice or empty, followed by a frame containing [`SliceCipher::final_frame`].
pub struct SliceRequest<'a> {
    /// The file.
    pub node: NodeId,
    /// The [`SliceCipher::id`] of the file's content.
    pub file_id: [u8; 32],
    /// Maximum number of slices in the response, at most [`MAX_FETCH_CHUNKS`].
    pub count: usize,
    /// The salt and Bloom filters describing the slices that the requester already has.
    pub filters: &'a [u8],
}

impl<'a> SliceRequest<'a> {
    /// Size in bytes of the header that precedes the Bloom filters: `node`, `file_id` and `count`.
    pub const HEADER_BYTES: usize = 8 + 32 + 2;

    /// Encodes the request body.
    pub fn encode(&self) -> Vec<u8> {
        let count = (self.count as u16).to_le_bytes();
        [
            &self.node.0.to_le_bytes()[..],
            &self.file_id,
            &count,
            self.filters,
        ]
        .concat()
    }

    /// Decodes a request body, leaving the Bloom filters unparsed. Returns `None` if the body is
    /// invalid.
    pub fn decode(body: &'a [u8]) -> Option<Self> {
        let (node, rest) = body.split_first_chunk()?;
        let (file_id, rest) = rest.split_first_chunk()?;
        let (count, filters) = rest.split_first_chunk()?;
        let count = usize::from(u16::from_le_bytes(*count));
        let node = NodeId(u64::from_le_bytes(*node));
        if count > MAX_FETCH_CHUNKS {
            return None;
        }
        Some(Self {
            node,
            file_id: *file_id,
            count,
            filters,
        })
    }
}

/// Encrypts and decrypts the slices of one file's content with XChaCha20-Poly1305.
///
/// The id, the key and every nonce are derived from the content, and each authentication tag also
/// covers the id. A given id therefore corresponds to the same ciphertext on every device, and no
/// device has to read the file to compute the id.
pub struct SliceCipher {
    root_hash: [u8; 32],
    id: [u8; 32],
    cipher: DeterministicCipher,
}

impl SliceCipher {
    /// Derives the id and key from a manifest root.
    pub fn new(manifest_root: &ManifestRoot) -> Self {
        let mut root = blake3::Hasher::new();
        root.update(&manifest_root.size_bytes.to_le_bytes())
            .update(&[manifest_root.depth]);
        for extent in &manifest_root.extents {
            root.update(&extent.id.0)
                .update(&extent.len_bytes.to_le_bytes());
        }
        let root_hash: [u8; 32] = root.finalize().into();
        let id = blake3::derive_key("larder 2026 id of a sealed file", &root_hash);
        let cipher = DeterministicCipher::new(&blake3::derive_key(
            "larder 2026 slices of a file",
            &root_hash,
        ));
        Self {
            root_hash,
            id,
            cipher,
        }
    }

    /// Returns an identifier for the content that reveals neither the data nor the key.
    pub fn id(&self) -> [u8; 32] {
        self.id
    }

    /// Encrypts a slice for sending. The result is [`DeterministicCipher::OVERHEAD_BYTES`] longer
    /// than the input.
    pub fn encrypt(&self, slice: &[u8]) -> Vec<u8> {
        self.cipher.encrypt_bytes(&self.context("slice"), slice)
    }

    /// Decrypts a slice. Returns `None` unless it was encrypted for this content.
    fn decrypt(&self, encrypted: Vec<u8>) -> Option<Vec<u8>> {
        self.cipher.decrypt_bytes(&self.context("slice"), encrypted)
    }

    /// Returns the final frame of a response, which is the encrypted root hash.
    pub fn final_frame(&self) -> Vec<u8> {
        self.cipher
            .encrypt_bytes(&self.context("root"), &self.root_hash)
    }

    fn context(&self, label: &str) -> String {
        format!("{}/{label}", hex::encode(&self.id))
    }
}

/// Processes the response to one round. Slices may arrive in any order, and duplicates are ignored.
pub struct SliceResponse<'a> {
    cipher: &'a SliceCipher,
    all_slices: &'a [ChunkId],
    /// The slices that have not arrived yet, each with the caller's index for it.
    missing: HashMap<ChunkId, usize>,
    /// The slice that completes the file, withheld until the root hash has been verified.
    withheld: Option<(usize, Bytes)>,
}

impl<'a> SliceResponse<'a> {
    /// Creates a reader that expects the `missing` slices of a file made up of `all_slices`.
    pub fn new(
        cipher: &'a SliceCipher,
        all_slices: &'a [ChunkId],
        missing: HashMap<ChunkId, usize>,
    ) -> Self {
        Self {
            cipher,
            all_slices,
            missing,
            withheld: None,
        }
    }

    /// Decrypts a slice and returns it with its index. Returns `None` if the slice was not missing,
    /// or if it is the last missing slice, which `finish` returns instead.
    ///
    /// # Errors
    /// `Corrupt` if the data is not a slice of this file.
    pub fn accept_slice(&mut self, encrypted: Vec<u8>) -> Result<Option<(usize, Bytes)>> {
        let body = Bytes::from(
            self.cipher
                .decrypt(encrypted)
                .ok_or_else(wrong_file_error)?,
        );
        let id = ChunkId::from_body(&body);
        match self.missing.remove(&id) {
            Some(index) if self.missing.is_empty() => {
                self.withheld = Some((index, body));
                Ok(None)
            }
            Some(index) => Ok(Some((index, body))),
            None if self.all_slices.contains(&id) => Ok(None),
            None => Err(wrong_file_error()),
        }
    }

    /// Verifies the final frame of the response. Returns the slice that completes the file, if that
    /// slice has arrived.
    ///
    /// # Errors
    /// `Corrupt` if the frame is not the encrypted root hash of this file.
    pub fn finish(&mut self, encrypted: &[u8]) -> Result<Option<(usize, Bytes)>> {
        if encrypted == self.cipher.final_frame() {
            Ok(self.withheld.take())
        } else {
            Err(wrong_file_error())
        }
    }
}

fn wrong_file_error() -> Error {
    Error::corrupt("the device sent data that does not belong to this file")
}

/// Checks that an accepted request is within the limit, and round-trips.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(body: &[u8]) {
    let Some(read) = SliceRequest::decode(body) else {
        return;
    };
    assert!(read.count <= MAX_FETCH_CHUNKS && read.encode() == body);
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Extent;
    use larder_testkit::{Random, fuzz, seeds};

    fn file(body: &[u8]) -> SliceCipher {
        let len_bytes = body.len() as u64;
        let extents = vec![Extent {
            id: ChunkId::from_body(body),
            len_bytes,
        }];
        SliceCipher::new(&ManifestRoot {
            size_bytes: len_bytes,
            allocated_bytes: len_bytes,
            depth: 0,
            extents,
        })
    }

    /// Covers the requirements "XChaCha20-Poly1305 encryption for file slices" and "File ID
    /// computation from ciphertext".
    #[test]
    fn file_id_is_bound_to_the_ciphertext() {
        let slice = [7; 450];
        let [cipher, other] = [file(&slice), file(&[8; 450])];
        let encrypted = cipher.encrypt(&slice);
        assert_eq!(encrypted.len(), 24 + 450 + 16);
        assert!(!encrypted.windows(8).any(|bytes| bytes == [7; 8]));
        assert_eq!(
            (file(&slice).id(), file(&slice).encrypt(&slice)),
            (cipher.id(), encrypted.clone()),
            "on each device"
        );
        assert_eq!(
            cipher.decrypt(encrypted.clone()).as_deref(),
            Some(&slice[..])
        );
        assert!(other.id() != cipher.id() && other.final_frame() != cipher.final_frame());
        assert_eq!(
            [
                other.decrypt(encrypted.clone()),
                cipher.decrypt(cipher.final_frame())
            ],
            [None, None]
        );
        for index in 0..encrypted.len() {
            let mut changed = encrypted.clone();
            changed[index] ^= 1;
            assert_eq!(cipher.decrypt(changed), None, "{index}");
        }
    }

    /// Covers the requirements "Reprojection and convergence tests" and "Root hash integrity
    /// checking".
    #[test]
    fn slices_may_be_reordered_and_duplicated() {
        let random = &mut Random::seeded();
        // "2 KB file (5 slices)"
        let content = random.bytes(2 << 10);
        let slices: Vec<&[u8]> = content.chunks(450).collect();
        let all: Vec<ChunkId> = slices
            .iter()
            .map(|slice| ChunkId::from_body(slice))
            .collect();
        let cipher = file(&content);
        for _ in 0..100 {
            // The first slice is already present.
            let mut response = SliceResponse::new(
                &cipher,
                &all,
                all.iter().copied().zip(0..).skip(1).collect(),
            );
            let mut sent: Vec<usize> = (0..5)
                .chain((0..random.below(9)).map(|_| random.below(5) as usize))
                .collect();
            sent.sort_by_cached_key(|_| random.next());
            let arrived = sent.iter().map(|index| {
                response
                    .accept_slice(cipher.encrypt(slices[*index]))
                    .expect("it belongs to the file")
            });
            let mut arrived: Vec<(usize, Bytes)> = arrived.flatten().collect();
            assert_eq!(
                arrived.len(),
                3,
                "the file is not complete before its root hash"
            );
            assert!(
                response
                    .accept_slice(cipher.encrypt(b"a lie with the right key"))
                    .is_err()
            );
            assert!(
                response
                    .accept_slice(file(b"other").encrypt(slices[1]))
                    .is_err()
            );
            assert!(response.finish(&file(b"other").final_frame()).is_err());
            arrived.extend(
                response
                    .finish(&cipher.final_frame())
                    .expect("it is the root hash"),
            );
            arrived.sort();
            assert!(
                arrived
                    .iter()
                    .map(|(index, body)| (*index, &body[..]))
                    .eq((1..5).map(|index| (index, slices[index])))
            );
        }
    }

    #[test]
    fn fuzzed_slice_requests_never_panic() {
        let request = SliceRequest {
            node: NodeId(7),
            file_id: [1; 32],
            count: 3,
            filters: &[2; 80],
        };
        assert_eq!(request.encode().len(), SliceRequest::HEADER_BYTES + 80);
        fuzz(&seeds("device_protocol/slices"), fuzz_check);
    }
}
