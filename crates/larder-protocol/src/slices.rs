//! Focused sync: a device says which slices of a file it has, and a neighbour answers with the others. A
//! slice is a chunk. Source: PROTOCOL.md § Focused sync.
//!
//! The root hash of a content is the secret from which its key comes. It must never be sent unsealed.
//!
//! See `docs/decisions/0580-focused-sync-is-one-call-of-the-planner.md`.

use crate::{Cancel, FETCHED_MAX};
use bytes::Bytes;
use larder_core::{ChunkId, Error, Head, NodeId, Result, Sealer, hex};
use std::collections::HashMap;

/// The slices that a requested file lacks.
pub struct WantedSlices<'a> {
    /// The file.
    pub of: NodeId,
    /// Its content.
    pub head: &'a Head,
    /// All slices of the content.
    pub all: &'a [ChunkId],
    /// 1 to [`FETCHED_MAX`] of them that are missing, each once.
    pub missing: &'a [ChunkId],
    /// Fills the salts of filters.
    pub random: fn(&mut [u8]),
    /// Ends the call from another thread.
    pub cancel: &'a Cancel,
}

/// One round of a focused sync. The answer has `count` frames with sealed slices or without a body, and then
/// one with [`SealedFile::end`].
pub struct SliceRequest<'a> {
    /// The file.
    pub of: NodeId,
    /// [`SealedFile::id`] of its content.
    pub file_id: [u8; 32],
    /// The most slices in the answer, up to [`FETCHED_MAX`].
    pub count: usize,
    /// The salt and the filters of the slices that the requester has.
    pub summary: &'a [u8],
}

impl<'a> SliceRequest<'a> {
    /// The number of bytes before the summary.
    pub const HEAD_BYTES: usize = 8 + 32 + 2;

    /// Returns the body of the request.
    pub fn encode(&self) -> Vec<u8> {
        let count = (self.count as u16).to_le_bytes();
        [&self.of.0.to_le_bytes()[..], &self.file_id, &count, self.summary].concat()
    }

    /// Reads the body of a request, but not its summary. Returns `None` if it is invalid.
    pub fn decode(body: &'a [u8]) -> Option<Self> {
        let (of, rest) = body.split_first_chunk()?;
        let (file_id, rest) = rest.split_first_chunk()?;
        let (count, summary) = rest.split_first_chunk()?;
        let count = usize::from(u16::from_le_bytes(*count));
        let of = NodeId(u64::from_le_bytes(*of));
        (count <= FETCHED_MAX).then_some(Self { of, file_id: *file_id, count, summary })
    }
}

/// Seals and opens the slices of one content with XChaCha20-Poly1305.
///
/// The id, the key and each nonce follow from the content, and each tag is over the id, too. So one id stands
/// for one ciphertext on all devices, and none of them has to read the file to compute it.
pub struct SealedFile {
    root_hash: [u8; 32],
    id: [u8; 32],
    sealer: Sealer,
}

impl SealedFile {
    /// Derives the id and the key of a content.
    pub fn new(head: &Head) -> Self {
        let mut root = blake3::Hasher::new();
        root.update(&head.size_bytes.to_le_bytes()).update(&[head.depth]);
        for extent in &head.extents {
            root.update(&extent.id.0).update(&extent.len_bytes.to_le_bytes());
        }
        let root_hash: [u8; 32] = root.finalize().into();
        let id = blake3::derive_key("larder 2026 id of a sealed file", &root_hash);
        let sealer = Sealer::new(&blake3::derive_key("larder 2026 slices of a file", &root_hash));
        Self { root_hash, id, sealer }
    }

    /// Returns the name of the content, which gives away neither its bytes nor its key.
    pub fn id(&self) -> [u8; 32] {
        self.id
    }

    /// Returns a slice as it is sent: [`Sealer::ADDED_BYTES`] longer.
    pub fn seal(&self, slice: &[u8]) -> Vec<u8> {
        self.sealer.seal_bytes(&self.context("slice"), slice)
    }

    /// Returns the slice that was sealed for this content, or `None` for any other bytes.
    fn open(&self, sealed: Vec<u8>) -> Option<Vec<u8>> {
        self.sealer.open_bytes(&self.context("slice"), sealed)
    }

    /// Returns the end of an answer: the root hash, sealed.
    pub fn end(&self) -> Vec<u8> {
        self.sealer.seal_bytes(&self.context("root"), &self.root_hash)
    }

    fn context(&self, what: &str) -> String {
        format!("{}/{what}", hex::digits(&self.id))
    }
}

/// Reads the answer of one round. The order of its slices, and repeated ones, make no difference.
pub struct SliceAnswer<'a> {
    file: &'a SealedFile,
    all: &'a [ChunkId],
    /// The slices that have not arrived, with the numbers by which the caller knows them.
    missing: HashMap<ChunkId, usize>,
    /// The slice that completes the file, until the root hash has arrived.
    last: Option<(usize, Bytes)>,
}

impl<'a> SliceAnswer<'a> {
    /// Expects the `missing` ones of `all` slices of a file.
    pub fn new(file: &'a SealedFile, all: &'a [ChunkId], missing: HashMap<ChunkId, usize>) -> Self {
        Self { file, all, missing, last: None }
    }

    /// Opens a slice. Returns it with its number if it was missing, and is not the last one.
    ///
    /// # Errors
    /// `Corrupt` unless it is a slice of this file.
    pub fn slice(&mut self, sealed: Vec<u8>) -> Result<Option<(usize, Bytes)>> {
        let body = Bytes::from(self.file.open(sealed).ok_or_else(another_file)?);
        let id = ChunkId::from_body(&body);
        match self.missing.remove(&id) {
            Some(at) if self.missing.is_empty() => self.last = Some((at, body)),
            Some(at) => return Ok(Some((at, body))),
            None if self.all.contains(&id) => {}
            None => return Err(another_file()),
        }
        Ok(None)
    }

    /// Checks the end of the answer. Returns the slice that completes the file, if that has arrived.
    ///
    /// # Errors
    /// `Corrupt` unless it is the root hash of this file.
    pub fn end(&mut self, sealed: &[u8]) -> Result<Option<(usize, Bytes)>> {
        if sealed == self.file.end() { Ok(self.last.take()) } else { Err(another_file()) }
    }
}

fn another_file() -> Error {
    Error::corrupt("the device sent bytes that are not of this file")
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Extent;
    use larder_testkit::{Random, fuzz};

    fn file(body: &[u8]) -> SealedFile {
        let len_bytes = body.len() as u64;
        let extents = vec![Extent { id: ChunkId::from_body(body), len_bytes }];
        SealedFile::new(&Head { size_bytes: len_bytes, allocated_bytes: len_bytes, depth: 0, extents })
    }

    /// "XChaCha20-Poly1305 encryption for file slices", "File ID computation from ciphertext"
    #[test]
    fn the_id_of_a_file_covers_its_ciphertext() {
        let slice = [7; 450];
        let [own, other] = [file(&slice), file(&[8; 450])];
        let sealed = own.seal(&slice);
        assert_eq!(sealed.len(), 24 + 450 + 16);
        assert!(!sealed.windows(8).any(|bytes| bytes == [7; 8]));
        assert_eq!(
            (file(&slice).id(), file(&slice).seal(&slice)),
            (own.id(), sealed.clone()),
            "on each device"
        );
        assert_eq!(own.open(sealed.clone()).as_deref(), Some(&slice[..]));
        assert!(other.id() != own.id() && other.end() != own.end());
        assert_eq!([other.open(sealed.clone()), own.open(own.end())], [None, None]);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(own.open(changed), None, "{at}");
        }
    }

    /// "Reprojection and convergence tests", "Root hash integrity checking"
    #[test]
    fn order_and_repetition_of_slices_change_nothing() {
        let random = &mut Random::seeded();
        // "2 KB file (5 slices)"
        let content = random.bytes(2 << 10);
        let slices: Vec<&[u8]> = content.chunks(450).collect();
        let all: Vec<ChunkId> = slices.iter().map(|slice| ChunkId::from_body(slice)).collect();
        let own = file(&content);
        for _ in 0..100 {
            // The first one is here already.
            let mut answer = SliceAnswer::new(&own, &all, all.iter().copied().zip(0..).skip(1).collect());
            let mut sent: Vec<usize> =
                (0..5).chain((0..random.below(9)).map(|_| random.below(5) as usize)).collect();
            sent.sort_by_cached_key(|_| random.next());
            let arrived =
                sent.iter().map(|at| answer.slice(own.seal(slices[*at])).expect("it is of the file"));
            let mut arrived: Vec<(usize, Bytes)> = arrived.flatten().collect();
            assert_eq!(arrived.len(), 3, "the file is not complete before its root hash");
            assert!(answer.slice(own.seal(b"a lie with the right key")).is_err());
            assert!(answer.slice(file(b"other").seal(slices[1])).is_err());
            assert!(answer.end(&file(b"other").end()).is_err());
            arrived.extend(answer.end(&own.end()).expect("it is the root hash"));
            arrived.sort();
            assert!(arrived.iter().map(|(at, body)| (*at, &body[..])).eq((1..5).map(|at| (at, slices[at]))));
        }
    }

    #[test]
    fn no_request_for_slices_panics() {
        let request = SliceRequest { of: NodeId(7), file_id: [1; 32], count: 3, summary: &[2; 80] };
        assert_eq!(request.encode().len(), SliceRequest::HEAD_BYTES + 80);
        fuzz(&[request.encode()], |body| {
            let Some(read) = SliceRequest::decode(body) else { return };
            assert!(read.count <= FETCHED_MAX && read.encode() == body);
        });
    }
}
