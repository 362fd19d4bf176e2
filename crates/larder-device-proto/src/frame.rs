//! The framing of chunks in binary bodies. Each frame is a [`FrameHeader`] followed by its payload.

/// The bit of a 32-bit field that marks the data after it as compressed.
pub(crate) const COMPRESSED_BIT: u32 = 1 << 31;
/// The bit of a frame's header that marks the chunk as damaged.
const DAMAGED_BIT: u32 = 1 << 30;

/// The start of a frame. Payload lengths are in bytes, and must be checked by the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameHeader {
    /// The chunk is unavailable, and there is no payload.
    Absent,
    /// The payload is the chunk.
    Plain(usize),
    /// The payload is the chunk, compressed as one Zstandard frame that declares its content size.
    Compressed(usize),
    /// The sender's copy of the chunk is damaged. The payload is padding, so that a response keeps
    /// the length that it has announced.
    Damaged(usize),
}

impl FrameHeader {
    /// The encoded size in bytes.
    pub const BYTES: usize = 4;

    /// Encodes the header. Its length must be below 2^30.
    pub const fn encode(self) -> [u8; Self::BYTES] {
        let word = match self {
            Self::Absent => u32::MAX,
            Self::Plain(len) => len as u32,
            Self::Compressed(len) => len as u32 | COMPRESSED_BIT,
            Self::Damaged(len) => len as u32 | DAMAGED_BIT,
        };
        word.to_le_bytes()
    }

    /// Decodes a header.
    pub fn decode(bytes: [u8; Self::BYTES]) -> Self {
        match u32::from_le_bytes(bytes) {
            u32::MAX => Self::Absent,
            len @ ..DAMAGED_BIT => Self::Plain(len as usize),
            word @ DAMAGED_BIT..COMPRESSED_BIT => Self::Damaged((word & !DAMAGED_BIT) as usize),
            word => Self::Compressed((word & !COMPRESSED_BIT) as usize),
        }
    }

    /// Returns the number of bytes that follow the header.
    pub fn payload_bytes(self) -> usize {
        match self {
            Self::Absent => 0,
            Self::Plain(len) | Self::Compressed(len) | Self::Damaged(len) => len,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_have_a_fixed_layout() {
        for (header, bytes) in [
            (FrameHeader::Absent, [0xff; 4]),
            (FrameHeader::Plain(0x0102), [2, 1, 0, 0]),
            (FrameHeader::Compressed(0x0102), [2, 1, 0, 0x80]),
            (FrameHeader::Damaged(0x0102), [2, 1, 0, 0x40]),
        ] {
            assert_eq!(
                (header.encode(), FrameHeader::decode(bytes)),
                (bytes, header)
            );
        }
    }
}
