//! The superblock: the data that a start needs before it reads the log and the index.
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 8 | `LRDSUPER` |
//! | 8 | 4 | version of the format, 1 to 4 |
//! | 12 | 4 | state of the index: 2 usable, 3 must be rebuilt |
//! | 16 | 16 | id of the store |
//! | 32 | 8 | generation: number of the newest checkpoint; above 0 once there are segments |
//! | 40 | 8 | position in the log up to which the index is at least complete |
//! | 48 | 16 | id of the boot during which this was written |
//! | 64 | 4 | 1 if the list of the segments is up to date |
//! | 68 | 28 | zeros |
//! | 96 | 12 | chunker parameters: minimum, average and maximum chunk size |
//! | 108 | 4 | 1 if the store was closed properly |
//! | 112 | 8 | check of the encryption key; zeros without one |
//! | 120 | 4 | zeros |
//! | 124 | 4 | CRC32C of bytes 0 to 123 |
//!
//! Format 2 is the same with keys of projects besides `home`, and other keys that programs for format 1 do
//! not know. The garbage collection of such a program would delete the chunks of these projects.
//!
//! Format 3 also has compressed META records.
//!
//! Format 4 has a copy, and its segments may have holes. An earlier program would take them for damage.
//!
//! Earlier programs do not know the list of the segments. At each start, they write a zero in its place.

use super::position::LogPosition;
use larder_core::chunker;

/// The name of the file.
pub(crate) const NAME: &str = "superblock";
/// The length of the superblock in bytes.
pub(crate) const BYTES: usize = 128;

const MAGIC: [u8; 8] = *b"LRDSUPER";

/// The version of the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u32)]
pub(crate) enum Version {
    /// Keys of `home` only.
    #[default]
    One = 1,
    /// All keys.
    Two = 2,
    /// Compressed META records, too.
    Three = 3,
    /// Holes in segments, too.
    Four = 4,
}

/// Whether a start can use the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum IndexState {
    /// It has everything up to the position that it records.
    Usable = 2,
    /// It must be rebuilt from the log.
    Lost = 3,
}

/// The decoded superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Superblock {
    /// Version of the format.
    pub version: Version,
    /// Id of the store.
    pub store_id: [u8; 16],
    /// Whether a start can use the index.
    pub index: IndexState,
    /// Number of the newest checkpoint. It is 0 only until the name of a segment is durable, so that a later
    /// start without segments can be refused.
    pub generation: u64,
    /// Position in the log up to which the index is complete.
    pub checkpoint: LogPosition,
    /// Id of the boot during which this was written.
    pub boot: [u8; 16],
    /// True if the list of the segments is up to date.
    pub has_segment_list: bool,
    /// True if the store was closed properly.
    pub clean: bool,
    /// Check of the encryption key.
    pub key_check: [u8; 8],
}

/// The result of [`Superblock::decode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DecodedSuperblock {
    /// An intact superblock.
    Whole(Superblock),
    /// The bytes are damaged.
    Damaged,
    /// It was written by another format version, or with other chunker parameters.
    Foreign,
}

impl Superblock {
    /// Encodes the superblock.
    pub(crate) fn encode(&self) -> [u8; BYTES] {
        let mut bytes = [0; BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&(self.version as u32).to_le_bytes());
        bytes[12..16].copy_from_slice(&(self.index as u32).to_le_bytes());
        bytes[16..32].copy_from_slice(&self.store_id);
        bytes[32..40].copy_from_slice(&self.generation.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.checkpoint.0.to_le_bytes());
        bytes[48..64].copy_from_slice(&self.boot);
        bytes[64..68].copy_from_slice(&u32::from(self.has_segment_list).to_le_bytes());
        bytes[96..108].copy_from_slice(&chunker_bytes());
        bytes[108..112].copy_from_slice(&u32::from(self.clean).to_le_bytes());
        bytes[112..120].copy_from_slice(&self.key_check);
        let crc = crc32c::crc32c(&bytes[..124]);
        bytes[124..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a superblock.
    pub(crate) fn decode(bytes: &[u8]) -> DecodedSuperblock {
        let Ok(bytes) = <&[u8; BYTES]>::try_from(bytes) else { return DecodedSuperblock::Damaged };
        let word = |at| u32::from_le_bytes(array(bytes, at));
        if bytes[..8] != MAGIC || word(124) != crc32c::crc32c(&bytes[..124]) {
            return DecodedSuperblock::Damaged;
        }
        let version = match word(8) {
            1 => Version::One,
            2 => Version::Two,
            3 => Version::Three,
            4 => Version::Four,
            _ => return DecodedSuperblock::Foreign,
        };
        if bytes[96..108] != chunker_bytes() {
            return DecodedSuperblock::Foreign;
        }
        let index = match word(12) {
            2 => IndexState::Usable,
            _ => IndexState::Lost,
        };
        DecodedSuperblock::Whole(Self {
            version,
            store_id: array(bytes, 16),
            index,
            generation: u64::from_le_bytes(array(bytes, 32)),
            checkpoint: LogPosition(u64::from_le_bytes(array(bytes, 40))),
            boot: array(bytes, 48),
            has_segment_list: word(64) == 1,
            clean: word(108) & 1 == 1,
            key_check: array(bytes, 112),
        })
    }
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("the slice has N bytes")
}

fn chunker_bytes() -> [u8; 12] {
    let mut bytes = [0; 12];
    let sizes = [chunker::MIN_BYTES, chunker::AVG_BYTES, chunker::MAX_BYTES];
    for (at, size) in bytes.chunks_exact_mut(4).zip(sizes) {
        at.copy_from_slice(&(size as u32).to_le_bytes());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    fn block() -> Superblock {
        Superblock {
            version: Version::One,
            store_id: [1; 16],
            index: IndexState::Usable,
            generation: 0x0304,
            checkpoint: LogPosition::new(5, 6),
            boot: [7; 16],
            has_segment_list: true,
            clean: true,
            key_check: [8; 8],
        }
    }

    #[test]
    fn superblock_is_golden() {
        let block = block();
        let bytes = block.encode();
        assert_eq!(bytes[..16], *b"LRDSUPER\x01\0\0\0\x02\0\0\0");
        assert_eq!(bytes[16..32], [1; 16]);
        assert_eq!(bytes[32..48], [4, 3, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 5, 0, 0, 0]);
        assert_eq!((&bytes[48..64], &bytes[64..68]), (&[7; 16][..], &[1, 0, 0, 0][..]));
        assert_eq!(bytes[68..96], [0; 28]);
        assert_eq!(bytes[96..108], [0, 0, 1, 0, 0, 0, 4, 0, 0, 0, 16, 0]);
        assert_eq!(bytes[108..120], [1, 0, 0, 0, 8, 8, 8, 8, 8, 8, 8, 8]);
        assert_eq!(Superblock::decode(&bytes), DecodedSuperblock::Whole(block));
        for bit in 0..BYTES * 8 {
            let mut bad = bytes;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Superblock::decode(&bad), DecodedSuperblock::Damaged, "bit {bit}");
        }
        let mut bytes = bytes;
        for (version, word) in [(Version::Two, 2), (Version::Three, 3), (Version::Four, 4)] {
            let next = Superblock { version, ..block };
            bytes = next.encode();
            assert_eq!(bytes[8..12], [word, 0, 0, 0], "earlier programs accept only lower numbers here");
            assert_eq!(Superblock::decode(&bytes), DecodedSuperblock::Whole(next));
        }
        bytes[8] = 5;
        let crc = crc32c::crc32c(&bytes[..124]);
        bytes[124..].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(Superblock::decode(&bytes), DecodedSuperblock::Foreign);
    }

    #[test]
    fn no_superblock_panics_even_with_a_right_sum() {
        fuzz(&[block().encode()], |bytes| {
            let mut bytes = bytes.to_vec();
            bytes.resize(BYTES, 0);
            let crc = crc32c::crc32c(&bytes[..124]);
            bytes[124..].copy_from_slice(&crc.to_le_bytes());
            let DecodedSuperblock::Whole(block) = Superblock::decode(&bytes) else { return };
            assert_eq!(Superblock::decode(&block.encode()), DecodedSuperblock::Whole(block));
        });
    }
}
