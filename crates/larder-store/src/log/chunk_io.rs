//! Reads and writes chunk bodies. Reads hold no lock, so compaction may move a chunk mid-read. A
//! failed read therefore looks up the location again.

use super::appender::{ChunkRecord, Payload};
use super::engine::Engine;
use super::format::position::LogPosition;
use super::format::record::{HEADER_BYTES, Header, PLAIN, RecordKind, ZSTD};
use super::reserve::SpaceCheck;
use super::slot::{self, RecordLocation, Slot};
use crate::chunks::{Lease, PutOutcome};
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, Result};
use std::ops::Range;
use std::sync::atomic::Ordering;

/// The maximum number of chunks per write. pwritev(2) accepts 1024 buffers, and each chunk needs
/// two.
const MAX_CHUNKS_PER_WRITE: usize = 512;

/// A chunk that is about to be appended.
struct NewChunk<'a> {
    /// Its key in the index.
    key: Vec<u8>,
    /// The header of its record, without the position.
    header: Header,
    body: &'a [u8],
    /// `None` if the body is stored as it is.
    payload: Option<Payload>,
    /// True if the chunk replaces a quarantined record.
    was_quarantined: bool,
    /// True to append the chunk even if the index already has it.
    overwrite: bool,
}

impl NewChunk<'_> {
    fn record(&self) -> ChunkRecord<'_> {
        let stored = self
            .payload
            .as_ref()
            .map_or(self.body, |payload| payload.bytes.as_slice());
        ChunkRecord {
            header: self.header,
            stored,
        }
    }
}

impl Engine {
    /// Returns the verified body of chunk `id`.
    ///
    /// # Errors
    /// `NotFound` if the store does not have it, `Corrupt` if it is damaged, and errors of the
    /// disk.
    pub(crate) fn get_chunk(&self, id: &ChunkId) -> Result<Bytes> {
        let mut location = self.require_location(id)?;
        loop {
            if let Some(body) = self.read_verified_cached(id, location) {
                return Ok(body);
            }

            match self.read_chunk(id, location) {
                Ok(body) => return Ok(body),
                Err(error) => match self.require_location(id)? {
                    // Compaction moved the record after its position was looked up.
                    moved if moved != location => location = moved,
                    // If the segment is missing, the chunk is damaged, not absent.
                    _ if error.kind() == ErrorKind::NotFound => {
                        return Err(Error::corrupt(format!(
                            "the segment containing chunk {id} is missing"
                        ))
                        .with_source(error));
                    }
                    _ => return Err(error),
                },
            }
        }
    }

    /// Returns the location of chunk `id`. For a quarantined chunk, returns its last location: the
    /// record may be readable again.
    ///
    /// # Errors
    /// `NotFound` if the store does not have it, and errors of the index.
    pub(crate) fn require_location(&self, id: &ChunkId) -> Result<RecordLocation> {
        let location = match self.location(id)? {
            None => self.quarantined_at(id)?,
            found => found,
        };
        location.ok_or_else(|| Error::not_found(format!("chunk {id} not found")))
    }

    /// Returns the location of chunk `id`, or `None` if the store does not have it or has
    /// quarantined it.
    pub(crate) fn location(&self, id: &ChunkId) -> Result<Option<RecordLocation>> {
        let Some(slot) = self.slot(&slot::chunk_key(id))? else {
            return Ok(None);
        };
        let location = Slot::decode(&slot)?.chunk();
        location
            .map(Some)
            .ok_or_else(|| Error::corrupt(format!("invalid index entry for chunk {id}")))
    }

    /// Reads the body of chunk `id` at `location` and verifies it against the id.
    ///
    /// # Errors
    /// `NotFound` if the segment does not exist, `Corrupt` if the body is damaged, and other errors
    /// of the disk.
    pub(crate) fn read_chunk(&self, id: &ChunkId, location: RecordLocation) -> Result<Bytes> {
        let RecordLocation {
            position,
            stored_len,
            raw_len,
            flags,
        } = location;
        let body = self.segments.payload(position, stored_len, |stored| {
            self.codec.decode_chunk(id, flags, raw_len, stored)
        })?;
        if flags == PLAIN {
            self.verified_records.insert(position);
        }
        Ok(body.into())
    }

    /// Returns the location of chunk `id` if it is stored compressed.
    pub(crate) fn compressed_location(&self, id: &ChunkId) -> Option<RecordLocation> {
        self.location(id)
            .ok()
            .flatten()
            .filter(|location| location.flags & ZSTD != 0)
    }

    /// Returns the verified body of chunk `id` in compressed form, if it is stored that way.
    ///
    /// # Errors
    /// Same as [`Engine::read_chunk`].
    pub(crate) fn compressed_chunk(&self, id: &ChunkId) -> Result<Option<Bytes>> {
        let Some(location) = self.compressed_location(id) else {
            return Ok(None);
        };
        let RecordLocation {
            position,
            stored_len,
            raw_len,
            flags,
        } = location;
        let verify = |stored| self.codec.verify_compressed(id, flags, raw_len, stored);
        Ok(Some(
            self.segments.payload(position, stored_len, verify)?.into(),
        ))
    }

    /// Returns the verified body of chunk `id` if it is stored uncompressed and unencrypted and is
    /// in the page cache.
    pub(crate) fn cached_chunk(&self, id: &ChunkId) -> Option<Bytes> {
        let location = self.location(id).ok().flatten()?;
        if self.verified_records.contains(location.position) {
            return self.read_verified_cached(id, location);
        }

        let body = self.cached_record(location)?.slice(HEADER_BYTES..);
        if ChunkId::from_body(&body) != *id {
            return None;
        }
        self.verified_records.insert(location.position);
        Some(body)
    }

    /// Like [`Engine::cached_chunk`], but verifies only the CRC32C of the record. Returns `None` if
    /// the record at `location` was not verified against the id before.
    fn read_verified_cached(&self, id: &ChunkId, location: RecordLocation) -> Option<Bytes> {
        if !self.verified_records.contains(location.position) {
            return None;
        }

        let record = self.cached_record(location)?;
        let (header, payload) = record.split_first_chunk()?;
        let header = self.segments.format().decode(header, location.position)?;
        let is_valid = header.id == *id && header.payload_crc == crc32c::crc32c(payload);
        is_valid.then(|| record.slice(HEADER_BYTES..))
    }

    /// Returns the record of a chunk if it is stored uncompressed and unencrypted and is in the
    /// page cache.
    fn cached_record(&self, location: RecordLocation) -> Option<Bytes> {
        if location.flags != PLAIN {
            return None;
        }
        self.segments
            .cached_record(location.position, location.stored_len)
            .map(Bytes::from)
    }

    /// Asks the kernel to read ahead the bodies of `ids`. Adjacent records are requested together.
    pub(crate) fn read_ahead(&self, ids: &[ChunkId]) {
        let mut run: Option<Range<LogPosition>> = None;
        for location in ids.iter().filter_map(|id| self.location(id).ok().flatten()) {
            let end = LogPosition(location.position.0 + location.record_bytes());
            match &mut run {
                Some(run) if run.end == location.position => run.end = end,
                _ => {
                    if let Some(finished) = &run {
                        self.segments.read_ahead(finished);
                    }
                    run = Some(location.position..end);
                }
            }
        }

        if let Some(last) = &run {
            self.segments.read_ahead(last);
        }
    }

    /// Stores `body` as chunk `id`.
    ///
    /// # Errors
    /// `Invalid` if the body is too long for a record, `NoSpace` and other errors of the disk.
    /// After an error nothing has changed.
    pub(crate) fn put_chunk(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<PutOutcome> {
        let Some(chunk) = self.prepare_chunk(lease, id, body)? else {
            return Ok(PutOutcome::Duplicate);
        };
        match self.append_chunks(vec![chunk])? {
            0 => Ok(PutOutcome::Duplicate),
            stored_bytes => Ok(PutOutcome::New { stored_bytes }),
        }
    }

    /// Stores chunks, using one write for up to [`MAX_CHUNKS_PER_WRITE`] chunks.
    ///
    /// # Errors
    /// Same as [`Engine::put_chunk`], but some chunks may have been stored.
    pub(crate) fn put_chunks(&self, lease: &Lease, chunks: &[(ChunkId, Bytes)]) -> Result<()> {
        for part in chunks.chunks(MAX_CHUNKS_PER_WRITE) {
            let mut new_chunks = Vec::new();
            for (id, body) in part {
                if let Some(chunk) = self.prepare_chunk(lease, id, body)? {
                    new_chunks.push(chunk);
                }
            }
            self.append_chunks(new_chunks)?;
        }
        Ok(())
    }

    /// Stores `body` as chunk `id`, replacing a possibly damaged record, which becomes garbage.
    ///
    /// # Errors
    /// Same as [`Engine::put_chunk`].
    pub(crate) fn replace_chunk(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<()> {
        lease.protect(id);
        let chunk = NewChunk {
            overwrite: true,
            ..self.encode_chunk(slot::chunk_key(id), id, body)?
        };
        self.append_chunks(vec![chunk]).map(drop)
    }

    /// Prepares a chunk for [`Engine::append_chunks`]. Returns `None` if the store has it.
    fn prepare_chunk<'a>(
        &self,
        lease: &Lease,
        id: &ChunkId,
        body: &'a [u8],
    ) -> Result<Option<NewChunk<'a>>> {
        lease.protect(id);
        let key = slot::chunk_key(id);
        if self.slot(&key)?.is_some() {
            return Ok(None);
        }
        self.encode_chunk(key, id, body).map(Some)
    }

    fn encode_chunk<'a>(&self, key: Vec<u8>, id: &ChunkId, body: &'a [u8]) -> Result<NewChunk<'a>> {
        let was_quarantined = self.quarantined_at(id)?.is_some();
        self.wait_for_memtable()?;
        let payload = self.codec.encode_chunk(body);
        let (flags, stored) = match &payload {
            Some(payload) => (payload.flags, payload.bytes.as_slice()),
            None => (PLAIN, body),
        };
        let header = Header {
            kind: RecordKind::Chunk,
            flags,
            stored_len: stored.len() as u32,
            raw_len: body.len() as u32,
            position: LogPosition::default(),
            id: *id,
            payload_crc: crc32c::crc32c(stored),
        };
        Ok(NewChunk {
            key,
            header,
            body,
            payload,
            was_quarantined,
            overwrite: false,
        })
    }

    /// Appends chunks in one write. Returns the number of bytes written, which is 0 if other
    /// writers have stored them all in the meantime.
    fn append_chunks(&self, mut chunks: Vec<NewChunk<'_>>) -> Result<u64> {
        let mut log = self.appender.lock()?;
        // Two concurrent writers may both have found a chunk missing. Under this lock the second
        // one sees the record of the first.
        let tables = self.tables.read();
        let is_stored = |key: &[u8]| tables.find(key).flatten().is_some();
        chunks.retain(|chunk| chunk.overwrite || !is_stored(&chunk.key));
        drop(tables);
        if chunks.is_empty() {
            return Ok(0);
        }

        let stored_lengths = chunks
            .iter()
            .map(|chunk| u64::from(chunk.header.stored_len));
        match self.reserve.check(stored_lengths.sum()) {
            Ok(SpaceCheck::Estimated) => {}
            Ok(SpaceCheck::Measured) => self.leases.shortage().report_space_available(),
            Err(error) => {
                self.leases.shortage().report_full();
                return Err(error);
            }
        }

        let records: Vec<ChunkRecord<'_>> = chunks.iter().map(NewChunk::record).collect();
        let headers = match log.append_chunks(&records) {
            Err(error) if error.kind() == ErrorKind::NoSpace => {
                self.leases.shortage().report_full();
                return Err(self.reserve.on_disk_full(error));
            }
            appended => appended?,
        };

        // The caller has just hashed the bodies, so records that store them unchanged count as
        // verified.
        for header in headers.iter().filter(|header| header.flags == PLAIN) {
            self.verified_records.insert(header.position);
        }

        // Index each chunk, and delete its quarantine entry if it had one.
        let slots = chunks
            .into_iter()
            .zip(&headers)
            .flat_map(|(chunk, header)| {
                let unquarantine = chunk
                    .was_quarantined
                    .then(|| (slot::quarantine_key(&header.id), None));
                let slot = RecordLocation::from_header(header).chunk_slot();
                std::iter::once((chunk.key, Some(slot))).chain(unquarantine)
            });
        self.apply_slots(log, slots);

        Ok(headers
            .iter()
            .map(|header| u64::from(header.record_bytes()))
            .sum())
    }

    /// Returns the last location of chunk `id` if it is quarantined.
    pub(crate) fn quarantined_at(&self, id: &ChunkId) -> Result<Option<RecordLocation>> {
        if !self.has_quarantined.load(Ordering::Acquire) {
            return Ok(None);
        }
        let Some(slot_bytes) = self.value(&slot::quarantine_key(id))? else {
            return Ok(None);
        };
        let location = Slot::decode(&slot_bytes)?.chunk();
        location.map(Some).ok_or_else(|| {
            Error::corrupt(format!("invalid index entry for quarantined chunk {id}"))
        })
    }
}
