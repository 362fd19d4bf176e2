//! The superblock, which holds what startup needs to know before it reads the log and the index.
//! `docs/format/drive.md` specifies the layout and the format versions.

use super::position::LogPosition;
use larder_core::{Error, chunker};

/// The name of the file.
pub(crate) const FILE_NAME: &str = "superblock";
/// The length of the superblock in bytes.
pub(crate) const SUPERBLOCK_BYTES: usize = 128;

const MAGIC: [u8; 8] = *b"LRDSUPER";
const CRC_OFFSET: usize = 124;

/// The version of the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u32)]
pub(crate) enum Version {
    /// Keys of `home` only.
    #[default]
    One = 1,
    /// Adds keys for other projects, and other keys unknown to format 1.
    Two = 2,
    /// Adds compressed META records.
    Three = 3,
    /// Adds holes in segments.
    Four = 4,
}

/// Whether the index can be used at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum IndexState {
    /// The index is complete up to the position it records.
    Usable = 2,
    /// The index must be rebuilt from the log.
    Lost = 3,
}

/// The decoded superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Superblock {
    /// Version of the format.
    pub version: Version,
    /// Id of the store.
    pub store_id: [u8; 16],
    /// Whether the index can be used at startup.
    pub index: IndexState,
    /// The number of the newest checkpoint. It is 0 only until the first segment's directory entry
    /// is durable. If it is above 0 and there are no segments, startup therefore knows that they
    /// have gone missing, and refuses to open the store.
    pub generation: u64,
    /// Position in the log up to which the index is complete.
    pub checkpoint: LogPosition,
    /// Id of the boot during which this was written.
    pub boot_id: [u8; 16],
    /// True if the segment list is up to date.
    pub has_segment_list: bool,
    /// True if the store was closed cleanly.
    pub closed_cleanly: bool,
    /// The check value that identifies the encryption key.
    pub key_check: [u8; 8],
}

/// The result of [`Superblock::decode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DecodedSuperblock {
    /// An intact superblock.
    Valid(Superblock),
    /// The bytes are damaged.
    Damaged,
    /// It was written by another format version, or with other chunker parameters.
    Unsupported,
}

impl Superblock {
    /// Encodes the superblock.
    pub(crate) fn encode(&self) -> [u8; SUPERBLOCK_BYTES] {
        let mut bytes = [0; SUPERBLOCK_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&(self.version as u32).to_le_bytes());
        bytes[12..16].copy_from_slice(&(self.index as u32).to_le_bytes());
        bytes[16..32].copy_from_slice(&self.store_id);
        bytes[32..40].copy_from_slice(&self.generation.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.checkpoint.0.to_le_bytes());
        bytes[48..64].copy_from_slice(&self.boot_id);
        bytes[64..68].copy_from_slice(&u32::from(self.has_segment_list).to_le_bytes());
        bytes[96..108].copy_from_slice(&chunker_bytes());
        bytes[108..112].copy_from_slice(&u32::from(self.closed_cleanly).to_le_bytes());
        bytes[112..120].copy_from_slice(&self.key_check);
        let crc = crc32c::crc32c(&bytes[..CRC_OFFSET]);
        bytes[CRC_OFFSET..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a superblock.
    pub(crate) fn decode(bytes: &[u8]) -> DecodedSuperblock {
        // A later version may append fields, but keeps the meaning of the version and the checksum.
        let Some((bytes, appended)) = bytes.split_first_chunk::<SUPERBLOCK_BYTES>() else {
            return DecodedSuperblock::Damaged;
        };
        let word = |at| u32::from_le_bytes(read_array(bytes, at));
        if bytes[..8] != MAGIC || word(CRC_OFFSET) != crc32c::crc32c(&bytes[..CRC_OFFSET]) {
            return DecodedSuperblock::Damaged;
        }

        let version = match word(8) {
            1 => Version::One,
            2 => Version::Two,
            3 => Version::Three,
            4 => Version::Four,
            _ => return DecodedSuperblock::Unsupported,
        };
        if bytes[96..108] != chunker_bytes() {
            return DecodedSuperblock::Unsupported;
        }
        if !appended.is_empty() {
            return DecodedSuperblock::Damaged;
        }

        let index = match word(12) {
            2 => IndexState::Usable,
            _ => IndexState::Lost,
        };
        DecodedSuperblock::Valid(Self {
            version,
            store_id: read_array(bytes, 16),
            index,
            generation: u64::from_le_bytes(read_array(bytes, 32)),
            checkpoint: LogPosition(u64::from_le_bytes(read_array(bytes, 40))),
            boot_id: read_array(bytes, 48),
            has_segment_list: word(64) == 1,
            closed_cleanly: word(108) & 1 == 1,
            key_check: read_array(bytes, 112),
        })
    }
}

/// Returns the error for a store whose superblock is [`DecodedSuperblock::Unsupported`].
pub(crate) fn unsupported_error() -> Error {
    Error::unsupported("the store was written by another version of Larder")
        .with_hint("install that version")
}

fn read_array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("the slice has N bytes")
}

/// Encodes this build's chunk sizes, which a store must match.
fn chunker_bytes() -> [u8; 12] {
    let mut bytes = [0; 12];
    let sizes = [chunker::MIN_BYTES, chunker::AVG_BYTES, chunker::MAX_BYTES];
    let (fields, _) = bytes.as_chunks_mut();
    for (field, size) in fields.iter_mut().zip(sizes) {
        *field = (size as u32).to_le_bytes();
    }
    bytes
}

/// Gives a superblock the right checksum, and checks that it round-trips if accepted.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(bytes: &[u8]) {
    let mut bytes = bytes.to_vec();
    bytes.resize(SUPERBLOCK_BYTES, 0);
    let crc = crc32c::crc32c(&bytes[..CRC_OFFSET]);
    bytes[CRC_OFFSET..].copy_from_slice(&crc.to_le_bytes());
    let DecodedSuperblock::Valid(block) = Superblock::decode(&bytes) else {
        return;
    };
    assert_eq!(
        Superblock::decode(&block.encode()),
        DecodedSuperblock::Valid(block)
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    fn block() -> Superblock {
        Superblock {
            version: Version::One,
            store_id: [1; 16],
            index: IndexState::Usable,
            generation: 0x0304,
            checkpoint: LogPosition::new(5, 6),
            boot_id: [7; 16],
            has_segment_list: true,
            closed_cleanly: true,
            key_check: [8; 8],
        }
    }

    #[test]
    fn superblock_encoding_is_stable() {
        let block = block();
        let bytes = block.encode();
        assert_eq!(bytes[..16], *b"LRDSUPER\x01\0\0\0\x02\0\0\0");
        assert_eq!(bytes[16..32], [1; 16]);
        assert_eq!(
            bytes[32..48],
            [4, 3, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 5, 0, 0, 0]
        );
        assert_eq!(
            (&bytes[48..64], &bytes[64..68]),
            (&[7; 16][..], &[1, 0, 0, 0][..])
        );
        assert_eq!(bytes[68..96], [0; 28]);
        assert_eq!(bytes[96..108], [0, 0, 1, 0, 0, 0, 4, 0, 0, 0, 16, 0]);
        assert_eq!(bytes[108..120], [1, 0, 0, 0, 8, 8, 8, 8, 8, 8, 8, 8]);
        assert_eq!(Superblock::decode(&bytes), DecodedSuperblock::Valid(block));
        for bit in 0..SUPERBLOCK_BYTES * 8 {
            let mut bad = bytes;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                Superblock::decode(&bad),
                DecodedSuperblock::Damaged,
                "bit {bit}"
            );
        }
        let mut bytes = bytes;
        for (version, word) in [(Version::Two, 2), (Version::Three, 3), (Version::Four, 4)] {
            let next = Superblock { version, ..block };
            bytes = next.encode();
            assert_eq!(
                bytes[8..12],
                [word, 0, 0, 0],
                "older versions accept only lower format versions"
            );
            assert_eq!(Superblock::decode(&bytes), DecodedSuperblock::Valid(next));
        }
        bytes[8] = 5;
        let crc = crc32c::crc32c(&bytes[..124]);
        bytes[124..].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(Superblock::decode(&bytes), DecodedSuperblock::Unsupported);
    }

    #[test]
    fn fuzzed_superblocks_with_valid_checksums_never_panic() {
        fuzz(&seeds("store/superblock"), fuzz_check);
    }
}
