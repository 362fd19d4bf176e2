//! Receives the pieces of uploads.
//!
//! The bytes of a piece become chunks while they arrive. The piece belongs to the upload once one commit has
//! written its record and the receipt.

use super::{PIECES_MAX, UploadSession, UploadStatus, Uploads};
use crate::callers::Caller;
use crate::records::{Piece, Precondition, RecordChanges, Upload, Versioned};
use crate::retry;
use larder_core::{Error, ErrorKind, MINUTE_NS, Result};
use larder_drive::SealedUpload;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The longest numbered piece. Source: Nextcloud, "Chunked file upload", the maximum size of chunks.
const NUMBERED_MAX_BYTES: u64 = 5 << 30;
/// Pieces record the use of their upload once in this time: a minute.
const USE_PAUSE_NS: i64 = MINUTE_NS;

/// The key of an upload, and an offset in its file.
type PieceKey = (Vec<u8>, u64);

/// The pieces that are being received, each with a flag that a newer request has taken over.
#[derive(Default)]
pub(super) struct Writers(Mutex<HashMap<PieceKey, Arc<AtomicBool>>>);

impl Writers {
    /// Returns true while a piece of the upload with this key arrives.
    pub(super) fn has_piece_of(&self, upload: &[u8]) -> bool {
        self.0.lock().keys().any(|(key, _)| key == upload)
    }
}

/// The present writer of a piece. A newer one replaces it.
struct Turn {
    uploads: Arc<Uploads>,
    key: PieceKey,
    is_replaced: Arc<AtomicBool>,
}

impl Turn {
    /// Begins to write a piece, and stops its earlier writer.
    fn begin(uploads: Arc<Uploads>, key: PieceKey) -> Self {
        let is_replaced = Arc::new(AtomicBool::new(false));
        let older = uploads.writers.0.lock().insert(key.clone(), is_replaced.clone());
        if let Some(older) = older {
            older.store(true, Ordering::Release);
        }
        Self { uploads, key, is_replaced }
    }

    fn check(&self) -> Result<()> {
        if self.is_replaced.load(Ordering::Acquire) {
            return Err(Error::conflict("another request sends the same piece"));
        }
        Ok(())
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut writers = self.uploads.writers.0.lock();
        if writers.get(&self.key).is_some_and(|newest| Arc::ptr_eq(newest, &self.is_replaced)) {
            writers.remove(&self.key);
        }
    }
}

/// Receives the bytes of one piece. Dropping it forgets them.
pub struct PieceWriter {
    turn: Turn,
    by: Caller,
    id: String,
    /// The most bytes of the piece.
    max_bytes: u64,
    /// True if it must have that many.
    is_exact: bool,
    written_bytes: u64,
    /// `None` if the file is published already, so that the piece is not needed, and after an error.
    content: Option<larder_drive::FileUpload>,
}

impl PieceWriter {
    /// Appends bytes to the piece.
    ///
    /// # Errors
    /// `Conflict` if another request has begun to send the same piece; `TooLarge` beyond the end of the piece
    /// or the file; `NoSpace` and other errors of the disk.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.turn.check()?;
        let written_bytes = self.written_bytes.saturating_add(bytes.len() as u64);
        if written_bytes > self.max_bytes {
            let what = format!("too many bytes: {} were expected", self.max_bytes);
            return Err(Error::new(ErrorKind::TooLarge, what));
        }
        if let Some(mut content) = self.content.take() {
            content.write(bytes)?;
            self.content = Some(content);
        }
        self.written_bytes = written_bytes;
        Ok(())
    }

    /// Returns the number of bytes received so far.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Stores what was written as a piece, durably. The caller has checked its hash. Repeating a piece
    /// changes nothing.
    ///
    /// # Errors
    /// `Invalid` if an equal piece is too short; `Conflict` if another request sends the same piece, or has
    /// sent it; errors of [`Uploads::status`].
    pub fn store(self) -> Result<UploadStatus> {
        let Self { turn, by, id, max_bytes, is_exact, written_bytes, content } = self;
        turn.check()?;
        if is_exact && written_bytes != max_bytes {
            let what = format!("the piece has {written_bytes} bytes: {max_bytes} were expected");
            return Err(Error::invalid(what));
        }
        let Some(content) = content.filter(|_| written_bytes > 0) else {
            return turn.uploads.status(&by, &id);
        };
        let content = content.seal()?;
        let offset = turn.key.1;
        let stored = retry(|| turn.uploads.store_piece(&by, &id, offset, &content))?;
        stored.ok_or_else(|| another_place(offset))
    }
}

impl Uploads {
    /// Begins to receive the piece of an upload at `offset`. Another writer of the same piece stops. If the
    /// file is published already, the bytes are accepted and dropped, so that a client can repeat its last
    /// piece.
    ///
    /// # Errors
    /// `Conflict` if pieces come in order, and another one is next; `Invalid` if no piece begins at `offset`;
    /// `Denied` for a file that is joined from parts; errors of [`Uploads::status`].
    pub fn begin_piece(self: &Arc<Self>, by: &Caller, id: &str, offset: u64) -> Result<PieceWriter> {
        let session = self.changing_session(by, id)?;
        if !session.upload.parts.is_empty() {
            return Err(Error::denied("this file is joined from parts, and has no pieces of its own"));
        }
        let is_needed = session.upload.is_open() && session.receipt.record.published.is_none();
        let content = is_needed.then(|| session.drive.upload());
        let UploadStatus { upload, received_bytes } = session.status();
        let is_in_order = upload.piece_bytes == 0 && !upload.is_numbered;
        if is_in_order && offset != received_bytes {
            return Err(another_place(offset).advise(format!("go on at byte {received_bytes}")));
        }
        let max_bytes = length_at(&upload, offset)?;
        if is_needed && !self.was_used_within(&upload, USE_PAUSE_NS) {
            self.extend(by, id, None)?;
        }
        let is_exact = upload.piece_bytes > 0;
        let turn = Turn::begin(self.clone(), (upload.key, offset));
        let id = id.to_owned();
        Ok(PieceWriter { turn, by: by.clone(), id, max_bytes, is_exact, written_bytes: 0, content })
    }

    /// Records a piece. Returns `None` if another one is next.
    fn store_piece(
        &self,
        by: &Caller,
        id: &str,
        offset: u64,
        content: &SealedUpload,
    ) -> Result<Option<UploadStatus>> {
        let session = self.changing_session(by, id)?;
        if !session.upload.is_open() || session.receipt.record.published.is_some() {
            return self.status(by, id).map(Some);
        }
        let UploadSession { upload, receipt, drive, records } = session;
        let piece = Piece { key: Piece::key_of(&upload.key, offset), head: content.head().clone() };
        let earlier: Option<Versioned<Piece>> = records.find(&piece.key)?;
        if earlier.as_ref().is_some_and(|kept| kept.record == piece) {
            // A new receipt would make a publication start again. The request that has sent the piece before
            // may still wait for the disk.
            drive.chunks().sync()?;
            return Ok(Some(UploadStatus::new(upload, &receipt.record)));
        }
        let mut after = receipt.record;
        if upload.piece_bytes == 0 && !upload.is_numbered && offset != after.received_bytes {
            return Ok(None);
        }
        let replaced_bytes = earlier.as_ref().map_or(0, |kept| kept.record.head.size_bytes);
        after.received_bytes = (after.received_bytes + piece.head.size_bytes).saturating_sub(replaced_bytes);
        after.pieces += u64::from(earlier.is_none());
        if after.pieces > PIECES_MAX {
            let what = format!("more than {PIECES_MAX} pieces: send longer ones");
            return Err(Error::new(ErrorKind::TooLarge, what));
        }
        if upload.is_numbered {
            // Several long pieces may have begun while there was room for each of them.
            drive.quota().check_room(after.received_bytes)?;
            self.reserve_more(&drive, &upload.key, after.received_bytes)?;
        }
        let mut changes = RecordChanges::default();
        changes.put(&piece, Precondition::Any);
        changes.put(&after, Precondition::Version(receipt.version));
        records.commit(changes)?;
        Ok(Some(UploadStatus::new(upload, &after)))
    }
}

/// Returns the most bytes that a piece at `offset` has.
///
/// # Errors
/// `Invalid` if no piece begins there.
fn length_at(upload: &Upload, offset: u64) -> Result<u64> {
    let Upload { size_bytes, piece_bytes, .. } = *upload;
    if upload.is_numbered {
        return Ok(NUMBERED_MAX_BYTES);
    }
    let rest_bytes = size_bytes.saturating_sub(offset);
    if piece_bytes == 0 {
        return Ok(rest_bytes);
    }
    // An empty file has one piece, which is empty.
    let is_within = offset == 0 || offset < size_bytes;
    if is_within && offset.is_multiple_of(piece_bytes) {
        return Ok(rest_bytes.min(piece_bytes));
    }
    Err(Error::invalid(format!("no piece begins at byte {offset}")))
}

fn another_place(offset: u64) -> Error {
    Error::conflict(format!("byte {offset} is not the next one"))
}
