//! Encrypts objects in frames, so that a byte range can be read and authenticated on its own.
//!
//! An object is a sequence of frames, each encrypted with [`PartCipher`] and holding 64 KiB of
//! plaintext (less for the last frame). Each frame is bound to the object's name, its plaintext
//! length and the frame number, so the object store cannot modify, truncate or swap objects
//! undetected.

use super::backends::{ObjectStore, StoreSpace};
use larder_core::{Error, ErrorKind, PartCipher, Result};
use parking_lot::{Mutex, RwLock};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const FRAME_BYTES: usize = 64 << 10;
const ENCRYPTED_FRAME_BYTES: usize = FRAME_BYTES + PartCipher::OVERHEAD_BYTES;

/// Counters of object store requests since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficStats {
    /// The number of PUT requests.
    pub puts: u64,
    /// The number of GET requests.
    pub gets: u64,
    /// The number of DELETE requests.
    pub deletes: u64,
    /// The number of bytes uploaded.
    pub sent_bytes: u64,
    /// The number of bytes downloaded.
    pub received_bytes: u64,
    /// Number of requests that failed.
    pub failures: u64,
}

/// What has happened to an object that cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    Missing,
    Damaged,
}

/// How much of each object a check reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckDepth {
    /// Only the last frame, which proves that the object exists and is not truncated.
    Quick,
    Full,
}

/// An object store whose objects are encrypted.
pub(crate) struct EncryptedObjects {
    objects: RwLock<Arc<dyn ObjectStore>>,
    /// The key of the [`PartCipher`], which is derived from the backup key.
    cipher_key: RwLock<[u8; 32]>,
    random: fn(&mut [u8]),
    traffic: Mutex<TrafficStats>,
    /// True if the store is given up for good, so that every object counts as missing.
    pub is_abandoned: AtomicBool,
}

impl EncryptedObjects {
    pub(crate) fn new(
        objects: Arc<dyn ObjectStore>,
        key: &[u8; 32],
        random: fn(&mut [u8]),
    ) -> Self {
        Self::with_cipher_key(objects, derive_cipher_key(key), random)
    }

    fn with_cipher_key(
        objects: Arc<dyn ObjectStore>,
        cipher_key: [u8; 32],
        random: fn(&mut [u8]),
    ) -> Self {
        Self {
            objects: RwLock::new(objects),
            cipher_key: RwLock::new(cipher_key),
            random,
            traffic: Mutex::default(),
            is_abandoned: AtomicBool::new(false),
        }
    }

    /// Returns a client for another store that uses the same key.
    pub(crate) fn with_store(&self, objects: Arc<dyn ObjectStore>) -> Self {
        Self::with_cipher_key(objects, *self.cipher_key.read(), self.random)
    }

    /// Switches to another store and key. No upload may be running.
    pub(crate) fn switch_to(&self, objects: Arc<dyn ObjectStore>, key: &[u8; 32]) {
        *self.objects.write() = objects;
        *self.cipher_key.write() = derive_cipher_key(key);
    }

    fn store(&self) -> Arc<dyn ObjectStore> {
        self.objects.read().clone()
    }

    fn cipher(&self) -> PartCipher {
        PartCipher(*self.cipher_key.read())
    }

    /// See [`ObjectStore::space`].
    pub(crate) fn space(&self) -> Option<StoreSpace> {
        self.store().space()
    }

    pub(crate) fn traffic(&self) -> TrafficStats {
        *self.traffic.lock()
    }

    /// Returns random bytes, enough of them that the value can be assumed to be unique.
    pub(crate) fn random_bytes(&self) -> [u8; PartCipher::SALT_BYTES] {
        let mut bytes = [0; PartCipher::SALT_BYTES];
        (self.random)(&mut bytes);
        bytes
    }

    /// Returns a new token for a data directory.
    pub(crate) fn random_token(&self) -> [u8; 16] {
        let mut token = [0; 16];
        (self.random)(&mut token);
        token
    }

    pub(crate) fn put(&self, name: &str, plaintext: &[u8]) -> Result<()> {
        let ciphertext = self.encrypt(name, plaintext);
        let len = ciphertext.len() as u64;
        let put = self.store().put(name, ciphertext.into());

        let mut traffic = self.traffic.lock();
        traffic.puts += 1;
        traffic.sent_bytes += len;
        if put.is_err() {
            traffic.failures += 1;
        }
        put
    }

    pub(crate) fn delete(&self, name: &str) -> Result<()> {
        let deleted = self.store().delete(name);

        let mut traffic = self.traffic.lock();
        traffic.deletes += 1;
        if deleted.is_err() {
            traffic.failures += 1;
        }
        deleted
    }

    /// Reads and decrypts an object. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// `Corrupt` if the object is damaged or was encrypted with another key; any error from
    /// [`ObjectStore`].
    pub(crate) fn find(&self, name: &str) -> Result<Option<Vec<u8>>> {
        self.get_with_retry(name, None, |ciphertext| self.decrypt(name, ciphertext))
    }

    /// Returns true if an object exists. Reads one byte, and does not authenticate it.
    pub(crate) fn exists(&self, name: &str) -> Result<bool> {
        let first_byte = self.get_with_retry(name, Some(0..1), Ok)?;
        Ok(first_byte.is_some_and(|bytes| !bytes.is_empty()))
    }

    /// Returns an object that must exist.
    ///
    /// # Errors
    /// `Corrupt` if it is missing or damaged, and errors of [`ObjectStore`].
    pub(crate) fn get(&self, name: &str) -> Result<Vec<u8>> {
        self.find(name)?.ok_or_else(|| missing_error(name))
    }

    /// Like [`EncryptedObjects::get`], but reads only the given non-empty range of an object with
    /// `len` plaintext bytes.
    pub(crate) fn get_range(&self, name: &str, len: usize, part: Range<usize>) -> Result<Vec<u8>> {
        self.find_range(name, len, part)?
            .ok_or_else(|| missing_error(name))
    }

    /// Checks an object that should have `len` plaintext bytes. Returns `None` if it is intact.
    pub(crate) fn check(&self, name: &str, len: u64, depth: CheckDepth) -> Result<Option<Loss>> {
        let len = len as usize;
        let found = match depth {
            CheckDepth::Quick => self.find_range(name, len, len - 1..len),
            CheckDepth::Full => self.find(name),
        };
        match found {
            Ok(Some(bytes)) if depth == CheckDepth::Quick || bytes.len() == len => Ok(None),
            Ok(None) => Ok(Some(Loss::Missing)),
            Err(error) if error.kind() != ErrorKind::Corrupt => Err(error),
            _ => Ok(Some(Loss::Damaged)),
        }
    }

    /// Calls `visit` with the offset and content of whatever is left of an object with `len`
    /// plaintext bytes. Returns `None` if that was the whole object.
    pub(crate) fn salvage(
        &self,
        name: &str,
        len: usize,
        mut visit: impl FnMut(usize, &[u8]) -> Result<()>,
    ) -> Result<Option<Loss>> {
        match self.find(name) {
            Ok(Some(bytes)) => {
                visit(0, &bytes)?;
                return Ok(None);
            }
            Ok(None) => return Ok(Some(Loss::Missing)),
            Err(error) if error.kind() != ErrorKind::Corrupt => return Err(error),
            Err(_) => {}
        }

        // Read the object again without decrypting it, and keep the frames that are intact.
        let ciphertext = self.get_with_retry(name, None, Ok)?.unwrap_or_default();
        for (frame, bytes) in ciphertext.chunks(ENCRYPTED_FRAME_BYTES).enumerate() {
            if let Ok(plaintext) = self.decrypt_frames(name, len, frame, bytes.to_vec()) {
                visit(frame * FRAME_BYTES, &plaintext)?;
            }
        }
        Ok(Some(Loss::Damaged))
    }

    fn find_range(&self, name: &str, len: usize, part: Range<usize>) -> Result<Option<Vec<u8>>> {
        let first_frame = part.start / FRAME_BYTES;
        let end_frame = part.end.div_ceil(FRAME_BYTES);
        let encrypted_start = first_frame * ENCRYPTED_FRAME_BYTES;
        let encrypted_end =
            (end_frame * FRAME_BYTES).min(len) + end_frame * PartCipher::OVERHEAD_BYTES;
        let range = encrypted_start as u64..encrypted_end as u64;

        let skipped_bytes = first_frame * FRAME_BYTES;
        let wanted = part.start - skipped_bytes..part.end - skipped_bytes;
        self.get_with_retry(name, Some(range), |ciphertext| {
            let mut plaintext = self.decrypt_frames(name, len, first_frame, ciphertext)?;
            if plaintext.get(wanted.clone()).is_none() {
                return Err(damaged_error(name));
            }
            plaintext.truncate(wanted.end);
            plaintext.drain(..wanted.start);
            Ok(plaintext)
        })
    }

    /// Encrypts `plaintext` into frames.
    pub(crate) fn encrypt(&self, name: &str, plaintext: &[u8]) -> Vec<u8> {
        let frames = plaintext.len().div_ceil(FRAME_BYTES).max(1);
        let mut ciphertext =
            Vec::with_capacity(plaintext.len() + frames * PartCipher::OVERHEAD_BYTES);
        // Each frame's salt is this random value with its first four bytes replaced by the frame
        // number.
        let mut salt = self.random_bytes();
        for frame in 0..frames {
            let start = ciphertext.len();
            let body =
                &plaintext[frame * FRAME_BYTES..plaintext.len().min((frame + 1) * FRAME_BYTES)];
            salt[..4].copy_from_slice(&(frame as u32).to_le_bytes());
            ciphertext.extend_from_slice(&salt);
            ciphertext.extend_from_slice(body);
            ciphertext.resize(start + body.len() + PartCipher::OVERHEAD_BYTES, 0);
            self.cipher().encrypt(
                &context(name, plaintext.len(), frame),
                &mut ciphertext[start..],
            );
        }
        ciphertext
    }

    /// Decrypts the output of [`EncryptedObjects::encrypt`].
    ///
    /// # Errors
    /// `Corrupt` if `ciphertext` fails authentication.
    pub(crate) fn decrypt(&self, name: &str, ciphertext: Vec<u8>) -> Result<Vec<u8>> {
        let frames = ciphertext.len().div_ceil(ENCRYPTED_FRAME_BYTES).max(1);
        let len = ciphertext
            .len()
            .checked_sub(frames * PartCipher::OVERHEAD_BYTES)
            .ok_or_else(|| damaged_error(name))?;
        self.decrypt_frames(name, len, 0, ciphertext)
    }

    fn decrypt_frames(
        &self,
        name: &str,
        len: usize,
        first_frame: usize,
        mut ciphertext: Vec<u8>,
    ) -> Result<Vec<u8>> {
        let mut plaintext = Vec::with_capacity(ciphertext.len());
        for (frame, bytes) in (first_frame..).zip(ciphertext.chunks_mut(ENCRYPTED_FRAME_BYTES)) {
            let body = self.cipher().decrypt(&context(name, len, frame), bytes);
            plaintext.extend_from_slice(body.ok_or_else(|| damaged_error(name))?);
        }
        Ok(plaintext)
    }

    /// Reads and decrypts an object. Retries once if the response is corrupt, because it may have
    /// been damaged in transit.
    fn get_with_retry(
        &self,
        name: &str,
        range: Option<Range<u64>>,
        decrypt: impl Fn(Vec<u8>) -> Result<Vec<u8>>,
    ) -> Result<Option<Vec<u8>>> {
        if self.is_abandoned.load(Ordering::Relaxed) {
            return Ok(None);
        }

        let attempt = || {
            let found = self.store().get(name, range.clone());
            let mut traffic = self.traffic.lock();
            traffic.gets += 1;
            if found.is_err() {
                traffic.failures += 1;
            }
            let Some(ciphertext) = found? else {
                return Ok(None);
            };
            traffic.received_bytes += ciphertext.len() as u64;
            drop(traffic);
            decrypt(ciphertext.into()).map(Some)
        };

        match attempt() {
            Err(error) if error.kind() == ErrorKind::Corrupt => attempt(),
            outcome => outcome,
        }
    }
}

fn derive_cipher_key(key: &[u8; 32]) -> [u8; 32] {
    blake3::derive_key("larder 2026 copy of the log", key)
}

fn context(name: &str, len: usize, frame: usize) -> String {
    format!("{name} {len} {frame}")
}

fn missing_error(name: &str) -> Error {
    Error::corrupt(format!("backup object {name} is missing"))
        .with_hint("run `larder backup verify`")
}

pub(super) fn damaged_error(name: &str) -> Error {
    Error::corrupt(format!("backup object {name} is damaged"))
        .with_hint("run `larder backup verify`")
}
