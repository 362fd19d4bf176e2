//! Encrypts objects in frames, so that a part of one can be read and verified alone.
//!
//! An object is a row of frames. Each has 64 KiB of plain bytes, the last one fewer, sealed by
//! [`PieceCipher`]. The context of a frame is the name of the object, its plain length and the number of the
//! frame. So the store can neither change, cut nor exchange objects unnoticed.

use super::engines::Objects;
use larder_core::{Error, ErrorKind, PieceCipher, Result};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;

const FRAME_BYTES: usize = 64 << 10;
const SEALED_FRAME_BYTES: usize = FRAME_BYTES + PieceCipher::ADDED_BYTES;

/// The requests to the object store since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Number of requests that store an object.
    pub puts: u64,
    /// Number of requests that read one.
    pub gets: u64,
    /// Number of requests that delete one.
    pub deletes: u64,
    /// Bytes of objects that were sent.
    pub sent_bytes: u64,
    /// Bytes of objects that were received.
    pub received_bytes: u64,
    /// Number of requests that failed.
    pub failures: u64,
}

/// An object store whose objects are encrypted.
pub(crate) struct SealedObjects {
    objects: Arc<dyn Objects>,
    cipher: PieceCipher,
    random: fn(&mut [u8]),
    traffic: Mutex<Traffic>,
}

impl SealedObjects {
    pub(crate) fn new(objects: Arc<dyn Objects>, key: &[u8; 32], random: fn(&mut [u8])) -> Self {
        let cipher = PieceCipher(blake3::derive_key("larder 2026 copy of the log", key));
        Self { objects, cipher, random, traffic: Mutex::default() }
    }

    pub(crate) fn traffic(&self) -> Traffic {
        *self.traffic.lock()
    }

    /// Returns bytes that no other call returns.
    pub(crate) fn random_bytes(&self) -> [u8; PieceCipher::SALT_BYTES] {
        let mut bytes = [0; PieceCipher::SALT_BYTES];
        (self.random)(&mut bytes);
        bytes
    }

    pub(crate) fn put(&self, name: &str, plain: &[u8]) -> Result<()> {
        let sealed = self.seal(name, plain);
        let len = sealed.len() as u64;
        let put = self.objects.put(name, sealed.into());
        let mut traffic = self.traffic.lock();
        traffic.puts += 1;
        traffic.sent_bytes += len;
        traffic.failures += u64::from(put.is_err());
        put
    }

    pub(crate) fn delete(&self, name: &str) -> Result<()> {
        let deleted = self.objects.delete(name);
        let mut traffic = self.traffic.lock();
        traffic.deletes += 1;
        traffic.failures += u64::from(deleted.is_err());
        deleted
    }

    /// Returns an object, or `None` if there is none.
    ///
    /// # Errors
    /// `Corrupt` if it is damaged or has another key, and errors of [`Objects`].
    pub(crate) fn find(&self, name: &str) -> Result<Option<Vec<u8>>> {
        self.receive(name, None, |sealed| self.open(name, sealed))
    }

    /// Returns an object that must exist.
    ///
    /// # Errors
    /// `Corrupt` if it is missing or damaged, and errors of [`Objects`].
    pub(crate) fn get(&self, name: &str) -> Result<Vec<u8>> {
        self.find(name)?.ok_or_else(|| missing(name))
    }

    /// Does the same as [`SealedObjects::get`] for a part, which is not empty, of an object of `len` bytes.
    pub(crate) fn part(&self, name: &str, len: usize, part: Range<usize>) -> Result<Vec<u8>> {
        let first = part.start / FRAME_BYTES;
        let frames = part.end.div_ceil(FRAME_BYTES);
        let end = (frames * FRAME_BYTES).min(len) + frames * PieceCipher::ADDED_BYTES;
        let range = (first * SEALED_FRAME_BYTES) as u64..end as u64;
        let wanted = part.start - first * FRAME_BYTES..part.end - first * FRAME_BYTES;
        let found = self.receive(name, Some(range), |sealed| {
            let mut plain = self.open_frames(name, len, first, sealed)?;
            plain.get(wanted.clone()).ok_or_else(|| damaged(name))?;
            plain.truncate(wanted.end);
            plain.drain(..wanted.start);
            Ok(plain)
        });
        found?.ok_or_else(|| missing(name))
    }

    /// Returns the frames of `plain`.
    pub(crate) fn seal(&self, name: &str, plain: &[u8]) -> Vec<u8> {
        let frames = plain.len().div_ceil(FRAME_BYTES).max(1);
        let mut sealed = Vec::with_capacity(plain.len() + frames * PieceCipher::ADDED_BYTES);
        // The number of the frame takes the place of the first four bytes.
        let mut salt = self.random_bytes();
        for frame in 0..frames {
            let start = sealed.len();
            let body = &plain[frame * FRAME_BYTES..plain.len().min((frame + 1) * FRAME_BYTES)];
            salt[..4].copy_from_slice(&(frame as u32).to_le_bytes());
            sealed.extend_from_slice(&salt);
            sealed.extend_from_slice(body);
            sealed.resize(start + body.len() + PieceCipher::ADDED_BYTES, 0);
            self.cipher.seal(&context(name, plain.len(), frame), &mut sealed[start..]);
        }
        sealed
    }

    /// Returns the plain bytes for the result of [`SealedObjects::seal`].
    ///
    /// # Errors
    /// `Corrupt` if `sealed` is anything else.
    pub(crate) fn open(&self, name: &str, sealed: Vec<u8>) -> Result<Vec<u8>> {
        let frames = sealed.len().div_ceil(SEALED_FRAME_BYTES).max(1);
        let len = sealed.len().checked_sub(frames * PieceCipher::ADDED_BYTES).ok_or_else(|| damaged(name))?;
        self.open_frames(name, len, 0, sealed)
    }

    fn open_frames(&self, name: &str, len: usize, first: usize, mut sealed: Vec<u8>) -> Result<Vec<u8>> {
        let mut plain = Vec::with_capacity(sealed.len());
        for (frame, bytes) in (first..).zip(sealed.chunks_mut(SEALED_FRAME_BYTES)) {
            let body = self.cipher.open(&context(name, len, frame), bytes);
            plain.extend_from_slice(body.ok_or_else(|| damaged(name))?);
        }
        Ok(plain)
    }

    /// Reads and opens an object. A damaged answer is requested once more: the way may have damaged it.
    fn receive(
        &self,
        name: &str,
        range: Option<Range<u64>>,
        open: impl Fn(Vec<u8>) -> Result<Vec<u8>>,
    ) -> Result<Option<Vec<u8>>> {
        let attempt = || {
            let found = self.objects.get(name, range.clone());
            let mut traffic = self.traffic.lock();
            traffic.gets += 1;
            traffic.failures += u64::from(found.is_err());
            let Some(sealed) = found? else { return Ok(None) };
            traffic.received_bytes += sealed.len() as u64;
            drop(traffic);
            open(sealed.into()).map(Some)
        };
        attempt().or_else(|error| if error.kind() == ErrorKind::Corrupt { attempt() } else { Err(error) })
    }
}

fn context(name: &str, len: usize, frame: usize) -> String {
    format!("{name} {len} {frame}")
}

fn missing(name: &str) -> Error {
    Error::corrupt(format!("object {name} of the copy is missing")).advise("run `larder copy verify`")
}

pub(super) fn damaged(name: &str) -> Error {
    Error::corrupt(format!("object {name} of the copy is damaged")).advise("run `larder copy verify`")
}
