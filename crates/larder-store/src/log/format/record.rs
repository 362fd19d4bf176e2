//! Encodes and decodes segment headers and record headers. `docs/format/drive.md` specifies the
//! layout.

use super::position::LogPosition;
use super::superblock::Version;
use larder_core::ChunkId;

/// The length of a segment header and of a record header in bytes.
pub(crate) const HEADER_BYTES: usize = 64;
/// Stands in for the length of the previous segment, where that length does not matter.
pub(crate) const UNKNOWN_PREDECESSOR: u32 = 0;
/// The [`Header::flags`] of a payload that is neither compressed nor encrypted.
pub(crate) const PLAIN: u8 = 0;
/// Flag in [`Header::flags`]: the payload is compressed.
pub(crate) const ZSTD: u8 = 1;
/// Flag in [`Header::flags`]: the payload is encrypted.
pub(crate) const ENCRYPTED: u8 = 2;
/// Flag in [`Header::flags`]: the META record contains data that format 1 readers do not
/// understand.
pub(crate) const FORMAT_2: u8 = 4;
/// The maximum length of a payload in bytes. A chunk has at most 1 MiB, a META record less than
/// 2 MiB, and encryption adds little.
pub(crate) const MAX_PAYLOAD_BYTES: u32 = 8 << 20;

const MAGIC: [u8; 4] = *b"LRD1";
const SEGMENT_MAGIC: [u8; 8] = *b"LRDSEGM1";
const CRC_OFFSET: usize = 60;
/// The kind of a META record of format 2.
const META_2: u8 = 4;
/// The kind of a META record of format 3.
const META_3: u8 = 5;

/// The kind of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum RecordKind {
    /// The body of a chunk.
    Chunk = 1,
    /// A part of a batch.
    Meta = 2,
    /// The end of a batch. The batch's META records are valid only if this record follows them.
    Commit = 3,
}

/// Returns the format of a META record with these flags.
pub(crate) fn meta_version(flags: u8) -> Version {
    match flags {
        flags if flags & ZSTD != 0 => Version::Three,
        flags if flags & FORMAT_2 != 0 => Version::Two,
        _ => Version::One,
    }
}

/// The format parameters that all headers of a store share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Format {
    /// Id of the store.
    pub store_id: [u8; 16],
}

/// The header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// Kind of the record.
    pub kind: RecordKind,
    /// A combination of [`ZSTD`], [`ENCRYPTED`] and [`FORMAT_2`].
    pub flags: u8,
    /// Length of the stored payload in bytes.
    pub stored_len: u32,
    /// Length of the plain payload in bytes; in a COMMIT the number of META records.
    pub raw_len: u32,
    /// Position of the header.
    pub position: LogPosition,
    /// Id of the chunk; zeros in other records.
    pub id: ChunkId,
    /// CRC32C of the stored payload; in a COMMIT, CRC32C of the CRCs of its META records.
    pub payload_crc: u32,
}

impl LogPosition {
    /// Returns the position of the first record in `segment`, after the header of the segment.
    pub(crate) fn first_in(segment: u32) -> Self {
        Self::new(segment, HEADER_BYTES as u32)
    }
}

impl Header {
    /// Returns the length of the record in bytes, with its header.
    pub(crate) fn record_bytes(&self) -> u32 {
        HEADER_BYTES as u32 + self.stored_len
    }

    /// Returns the position after the record.
    pub(crate) fn end(&self) -> LogPosition {
        LogPosition(self.position.0 + u64::from(self.record_bytes()))
    }
}

impl Format {
    /// Encodes a record header.
    pub(crate) fn encode(&self, header: &Header) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4] = match (header.kind, meta_version(header.flags)) {
            (RecordKind::Meta, Version::Two) => META_2,
            (RecordKind::Meta, Version::Three) => META_3,
            (kind, _) => kind as u8,
        };
        bytes[5] = header.flags;
        bytes[8..12].copy_from_slice(&header.stored_len.to_le_bytes());
        bytes[12..16].copy_from_slice(&header.raw_len.to_le_bytes());
        bytes[16..24].copy_from_slice(&header.position.0.to_le_bytes());
        bytes[24..56].copy_from_slice(&header.id.0);
        bytes[56..60].copy_from_slice(&header.payload_crc.to_le_bytes());
        let crc = self.header_crc(&bytes);
        bytes[CRC_OFFSET..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the header at `position`. Returns `None` if the bytes are not a header of this store
    /// and position.
    pub(crate) fn decode(
        &self,
        bytes: &[u8; HEADER_BYTES],
        position: LogPosition,
    ) -> Option<Header> {
        if bytes[..4] != MAGIC || read_u32(bytes, CRC_OFFSET) != self.header_crc(bytes) {
            return None;
        }

        let kind = match bytes[4] {
            1 => RecordKind::Chunk,
            2 | META_2 | META_3 => RecordKind::Meta,
            3 => RecordKind::Commit,
            _ => return None,
        };
        let raw_position = bytes[16..24].try_into().expect("the range has 8 bytes");
        let header = Header {
            kind,
            flags: bytes[5],
            stored_len: read_u32(bytes, 8),
            raw_len: read_u32(bytes, 12),
            position: LogPosition(u64::from_le_bytes(raw_position)),
            id: ChunkId(bytes[24..56].try_into().expect("the range has 32 bytes")),
            payload_crc: payload_crc(bytes),
        };

        let is_valid = header.position == position && header.stored_len <= MAX_PAYLOAD_BYTES;
        is_valid.then_some(header)
    }

    /// Encodes the header of segment `number`. `predecessor_bytes` is the length of the previous
    /// segment, or [`UNKNOWN_PREDECESSOR`].
    pub(crate) fn encode_segment(&self, number: u32, predecessor_bytes: u32) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&SEGMENT_MAGIC);
        bytes[8..12].copy_from_slice(&number.to_le_bytes());
        bytes[12..28].copy_from_slice(&self.store_id);
        bytes[28..32].copy_from_slice(&predecessor_bytes.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[..CRC_OFFSET]);
        bytes[CRC_OFFSET..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the header of segment `number`: the format of its store and the length of the
    /// previous segment. Returns `None` if the header is damaged.
    pub(crate) fn decode_segment(bytes: &[u8; HEADER_BYTES], number: u32) -> Option<(Format, u32)> {
        let is_valid = bytes[..8] == SEGMENT_MAGIC
            && read_u32(bytes, 8) == number
            && read_u32(bytes, CRC_OFFSET) == crc32c::crc32c(&bytes[..CRC_OFFSET]);
        let store_id = bytes[12..28].try_into().expect("the range has 16 bytes");
        is_valid.then_some((Format { store_id }, read_u32(bytes, 28)))
    }

    fn header_crc(&self, bytes: &[u8; HEADER_BYTES]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&self.store_id), &bytes[..CRC_OFFSET])
    }
}

/// Extracts [`Header::payload_crc`] from an encoded header whose other fields may be damaged.
pub(crate) fn payload_crc(header: &[u8; HEADER_BYTES]) -> u32 {
    read_u32(header, 56)
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("the range has 4 bytes"))
}

/// Gives a header the right checksum and position, and checks that it round-trips if accepted.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let Some(mut bytes) = input.first_chunk().copied() else {
        return;
    };
    let format = Format { store_id: [7; 16] };
    let crc = format.header_crc(&bytes);
    bytes[CRC_OFFSET..].copy_from_slice(&crc.to_le_bytes());
    let position = LogPosition::new(read_u32(&bytes, 20), read_u32(&bytes, 16));

    let Some(header) = format.decode(&bytes, position) else {
        return;
    };
    assert!(header.stored_len <= MAX_PAYLOAD_BYTES);
    assert_eq!(
        format.decode(&format.encode(&header), position),
        Some(header)
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    const FORMAT: Format = Format { store_id: [9; 16] };

    fn header() -> Header {
        Header {
            kind: RecordKind::Chunk,
            flags: ZSTD,
            stored_len: 0x0102,
            raw_len: 0x0304,
            position: LogPosition::new(7, 64),
            id: ChunkId([5; 32]),
            payload_crc: 0xA1B2_C3D4,
        }
    }

    #[test]
    fn record_header_encoding_is_stable() {
        let bytes = FORMAT.encode(&header());
        assert_eq!(bytes[..16], *b"LRD1\x01\x01\0\0\x02\x01\0\0\x04\x03\0\0");
        assert_eq!(bytes[16..24], [64, 0, 0, 0, 7, 0, 0, 0]);
        assert_eq!(bytes[24..56], [5; 32]);
        assert_eq!(bytes[56..60], [0xD4, 0xC3, 0xB2, 0xA1]);
        assert_eq!(
            FORMAT.decode(&bytes, LogPosition::new(7, 64)),
            Some(header())
        );
        for (flags, kind) in [
            (ENCRYPTED, 2),
            (ENCRYPTED | FORMAT_2, 4),
            (ZSTD, 5),
            (ZSTD | FORMAT_2, 5),
        ] {
            let next = Header {
                kind: RecordKind::Meta,
                flags,
                ..header()
            };
            let bytes = FORMAT.encode(&next);
            assert_eq!(
                bytes[4..6],
                [kind, flags],
                "older versions must not recognize newer formats"
            );
            assert_eq!(FORMAT.decode(&bytes, LogPosition::new(7, 64)), Some(next));
        }
    }

    #[test]
    fn rejects_headers_from_another_position_or_store() {
        let bytes = FORMAT.encode(&header());
        assert_eq!(FORMAT.decode(&bytes, LogPosition::new(7, 65)), None);
        assert_eq!(
            Format { store_id: [8; 16] }.decode(&bytes, LogPosition::new(7, 64)),
            None
        );
    }

    #[test]
    fn every_flipped_bit_of_a_header_is_detected() {
        let good = FORMAT.encode(&header());
        for bit in 0..HEADER_BYTES * 8 {
            let mut bytes = good;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                FORMAT.decode(&bytes, LogPosition::new(7, 64)),
                None,
                "bit {bit}"
            );
        }
    }

    #[test]
    fn segment_header_encoding_is_stable() {
        let bytes = FORMAT.encode_segment(3, 0x0506);
        assert_eq!(bytes[..12], *b"LRDSEGM1\x03\0\0\0");
        assert_eq!(bytes[12..28], [9; 16]);
        assert_eq!(
            bytes[28..60],
            *b"\x06\x05\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0"
        );
        assert_eq!(Format::decode_segment(&bytes, 3), Some((FORMAT, 0x0506)));
        assert_eq!(Format::decode_segment(&bytes, 4), None);
    }

    #[test]
    fn fuzzed_headers_with_valid_checksums_round_trip() {
        fuzz(&seeds("store/record"), fuzz_check);
    }
}
