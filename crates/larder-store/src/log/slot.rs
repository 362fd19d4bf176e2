//! Index slots: the values that the index stores for its keys.
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 1 | 0: value follows; 1: position of a META record; 2: of a chunk; 3: encrypted value follows |
//! | 1 | 8 | position of the record: offset in the segment, then number of the segment, little endian |
//! | 9 | 4 | length of the stored payload |
//! | 13 | 4 | length of the plain payload |
//! | 17 | 1 | flags of the record |

use super::format::position::LogPosition;
use super::format::record::{HEADER_BYTES, Header};
use larder_core::{ChunkId, Error, Result};

/// The first byte of chunk keys.
pub(crate) const CHUNK: u8 = b'c';
/// The first byte of the keys of quarantined chunks.
pub(crate) const QUARANTINED: u8 = b'q';

const INLINE: u8 = 0;
const POINTER: u8 = 1;
const LOCATION: u8 = 2;
const ENCRYPTED: u8 = 3;
/// The length of an encoded [`RecordLocation`], without the slot's first byte.
const LOCATION_BYTES: usize = 17;

/// The position of a record, with the lengths and flags needed to read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordLocation {
    /// Position of the header.
    pub position: LogPosition,
    /// Length of the stored payload in bytes.
    pub stored_len: u32,
    /// Length of the plain payload in bytes.
    pub raw_len: u32,
    /// Flags of the record.
    pub flags: u8,
}

impl RecordLocation {
    /// Returns the location of the record that starts with `header`.
    pub(crate) fn from_header(header: &Header) -> Self {
        let Header {
            position,
            stored_len,
            raw_len,
            flags,
            ..
        } = *header;
        Self {
            position,
            stored_len,
            raw_len,
            flags,
        }
    }

    /// Returns the length of the record in bytes, with its header.
    pub(crate) fn record_bytes(&self) -> u64 {
        HEADER_BYTES as u64 + u64::from(self.stored_len)
    }

    /// Encodes the slot of a chunk at this location.
    pub(crate) fn chunk_slot(&self) -> Vec<u8> {
        self.encode(LOCATION)
    }

    /// Encodes the slot of a long value, which is the only edit of the META record at this
    /// location.
    pub(crate) fn pointer_slot(&self) -> Vec<u8> {
        self.encode(POINTER)
    }

    fn encode(&self, tag: u8) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(1 + LOCATION_BYTES);
        bytes.push(tag);
        bytes.extend_from_slice(&self.position.0.to_le_bytes());
        bytes.extend_from_slice(&self.stored_len.to_le_bytes());
        bytes.extend_from_slice(&self.raw_len.to_le_bytes());
        bytes.push(self.flags);
        bytes
    }
}

/// A decoded slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot<'a> {
    /// The value.
    Inline(&'a [u8]),
    /// The encrypted value.
    Encrypted(&'a [u8]),
    /// The location of the META record whose only edit is the value.
    Pointer(RecordLocation),
    /// The location of the CHUNK record.
    Chunk(RecordLocation),
}

impl<'a> Slot<'a> {
    /// Decodes a slot.
    ///
    /// # Errors
    /// `Corrupt` if the format is unknown.
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self> {
        match bytes.split_first() {
            Some((&INLINE, value)) => Ok(Slot::Inline(value)),
            Some((&ENCRYPTED, value)) => Ok(Slot::Encrypted(value)),
            Some((&POINTER, rest)) => decode_location(rest).map(Slot::Pointer),
            Some((&LOCATION, rest)) => decode_location(rest).map(Slot::Chunk),
            _ => Err(Error::corrupt("index entry has an unknown format")),
        }
    }

    /// Returns the location of the chunk, or `None` if this is the slot of a value.
    pub(crate) fn chunk(self) -> Option<RecordLocation> {
        match self {
            Slot::Chunk(record_location) => Some(record_location),
            Slot::Inline(_) | Slot::Encrypted(_) | Slot::Pointer(_) => None,
        }
    }
}

/// Encodes the slot of a short value.
pub(crate) fn inline(value: &[u8]) -> Vec<u8> {
    [&[INLINE], value].concat()
}

/// Extracts the value from an inline slot, reusing the allocation.
pub(crate) fn into_inline(mut slot: Vec<u8>) -> Vec<u8> {
    slot.remove(0);
    slot
}

/// Encodes the slot of a short, encrypted value.
pub(crate) fn encrypted(value: &[u8]) -> Vec<u8> {
    [&[ENCRYPTED], value].concat()
}

/// Returns the index key of a chunk.
pub(crate) fn chunk_key(id: &ChunkId) -> Vec<u8> {
    [&[CHUNK], &id.0[..]].concat()
}

/// Returns the index key that marks a chunk as quarantined.
pub(crate) fn quarantine_key(id: &ChunkId) -> Vec<u8> {
    [&[QUARANTINED], &id.0[..]].concat()
}

/// Returns the chunk id in a key of [`chunk_key`] or [`quarantine_key`].
///
/// # Errors
/// `Corrupt` if the key has the wrong length.
pub(crate) fn parse_chunk_key(key: &[u8]) -> Result<ChunkId> {
    let id = key.get(1..).and_then(|id| id.try_into().ok());
    id.map(ChunkId)
        .ok_or_else(|| Error::corrupt("invalid chunk key in the index"))
}

fn decode_location(bytes: &[u8]) -> Result<RecordLocation> {
    let bytes: &[u8; LOCATION_BYTES] = bytes
        .try_into()
        .map_err(|_| Error::corrupt("invalid record location in the index"))?;
    let word = |at: usize| {
        u32::from_le_bytes(bytes[at..at + 4].try_into().expect("the range has 4 bytes"))
    };
    let position = u64::from_le_bytes(bytes[..8].try_into().expect("the range has 8 bytes"));
    Ok(RecordLocation {
        position: LogPosition(position),
        stored_len: word(8),
        raw_len: word(12),
        flags: bytes[16],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_encoding_is_stable() {
        let at = RecordLocation {
            position: LogPosition::new(2, 64),
            stored_len: 5,
            raw_len: 9,
            flags: 3,
        };
        assert_eq!(
            at.chunk_slot(),
            [2, 64, 0, 0, 0, 2, 0, 0, 0, 5, 0, 0, 0, 9, 0, 0, 0, 3]
        );
        assert_eq!(
            Slot::decode(&at.chunk_slot()).expect("the slot is valid"),
            Slot::Chunk(at)
        );
        assert_eq!(
            Slot::decode(&at.pointer_slot()).expect("the slot is valid"),
            Slot::Pointer(at)
        );
        assert_eq!(
            Slot::decode(&inline(b"x")).expect("the slot is valid"),
            Slot::Inline(b"x")
        );
        assert!(
            Slot::decode(&[2, 1]).is_err()
                && Slot::decode(&[]).is_err()
                && Slot::decode(&[9]).is_err()
        );
    }
}
