//! Encodes the records of a zip archive. See PKWARE APPNOTE 6.3.10, § 4.3 to § 4.5.
//!
//! Files are stored uncompressed and their checksums follow the content, so the length of every
//! record is known before any file is read. The content is wrapped in uncompressed DEFLATE blocks
//! (RFC 1951 § 3.2.4), because streaming readers such as Java's accept a trailing checksum only for
//! DEFLATE.

use jiff::tz::Offset;
use larder_core::Timestamp;
use std::ops::Range;

/// The sentinel in a 32-bit field whose real value is too large and is stored in the zip64 field.
const ZIP64_U32: u32 = u32::MAX;
/// The zip64 sentinel for a 16-bit field.
const ZIP64_U16: u16 = u16::MAX;
/// The version of the format that a reader needs: 4.5, for zip64.
const VERSION: u16 = 45;
/// The "version made by" field: the format version, with Unix as the host system because entries
/// carry Unix permissions.
const MADE_BY: u16 = (3 << 8) | VERSION;
/// The flag for UTF-8 names.
const UTF8: u16 = 1 << 11;
/// The flag for entries whose checksum follows the content in a data descriptor.
const HAS_DATA_DESCRIPTOR: u16 = 1 << 3;
/// The compression methods.
const STORED: u16 = 0;
const DEFLATE: u16 = 8;
/// The content in each DEFLATE block but the last.
const BLOCK_BYTES: u64 = u16::MAX as u64;
/// The length of the header of an uncompressed DEFLATE block.
const BLOCK_HEADER_BYTES: u64 = 5;

/// The signatures with which the records begin.
const LOCAL_HEADER: &[u8] = b"PK\x03\x04";
const DATA_DESCRIPTOR: &[u8] = b"PK\x07\x08";
const DIRECTORY_RECORD: &[u8] = b"PK\x01\x02";
const ZIP64_END_RECORD: &[u8] = b"PK\x06\x06";
const ZIP64_END_LOCATOR: &[u8] = b"PK\x06\x07";
const END_RECORD: &[u8] = b"PK\x05\x06";
/// The length of the zip64 end record, without its signature and its length field.
const ZIP64_END_RECORD_BYTES: u64 = 44;
/// The ID of the zip64 extra field.
const ZIP64_FIELD_ID: u16 = 1;
/// The MS-DOS attribute of a folder.
const DOS_DIRECTORY: u32 = 1 << 4;

/// The range of MS-DOS timestamps: from the start of 1980 to the end of 2107.
const DOS_FIRST_S: i64 = 315_532_800;
const DOS_LAST_S: i64 = 4_354_819_198;

/// A file or folder in an archive.
pub struct ZipEntry {
    /// The path within the archive, at most 65,535 bytes long. A folder's path ends with a slash.
    pub path: Box<str>,
    /// The size of its content; 0 for a folder.
    pub size_bytes: u64,
    /// The modification time.
    pub mtime: Timestamp,
    /// True if the file is executable.
    pub is_executable: bool,
    /// The CRC-32 of the content, once known. Until then, records contain 0 instead.
    pub crc: Option<u32>,
    /// The offset of the entry's local header in the archive.
    pub start: u64,
}

impl ZipEntry {
    /// Returns the length of the content including its block headers, saturating at `u64::MAX`.
    pub fn encoded_bytes(&self) -> u64 {
        encoded_length(self.size_bytes)
    }

    /// Returns how many bytes of the content precede `position` in the archive.
    pub fn content_before(&self, position: u64) -> u64 {
        content_length(position.saturating_sub(self.content_start())).min(self.size_bytes)
    }

    /// Returns the header of the block that holds the content byte at `offset`, and the range of
    /// the content that the block covers.
    pub fn block(&self, offset: u64) -> (Vec<u8>, Range<u64>) {
        let start = offset - offset % BLOCK_BYTES;
        let end = start.saturating_add(BLOCK_BYTES).min(self.size_bytes);
        let [low, high] = ((end - start) as u16).to_le_bytes();
        // The header holds a flag for the final block, the length, and the length's complement.
        let is_final = end == self.size_bytes;
        let header = vec![u8::from(is_final), low, high, !low, !high];
        (header, start..end)
    }

    /// Returns true if the sizes are stored in zip64 fields.
    fn is_large(&self) -> bool {
        to_u32_field(self.encoded_bytes()) == ZIP64_U32
    }

    /// Returns the offset of the entry's first block.
    pub fn content_start(&self) -> u64 {
        self.start.saturating_add(self.header().len() as u64)
    }

    /// Returns the offset of the next entry, saturating at `u64::MAX`.
    pub fn end_offset(&self) -> u64 {
        self.content_start()
            .saturating_add(self.encoded_bytes())
            .saturating_add(self.trailer().len() as u64)
    }

    /// Returns the local file header, which precedes the content.
    pub fn header(&self) -> Vec<u8> {
        let zip64_field = if self.is_large() {
            zip64(&[self.size_bytes, self.encoded_bytes()])
        } else {
            Vec::new()
        };
        let extra = [self.time_field(), zip64_field].concat();
        let unknown_crc = 0;
        [
            LOCAL_HEADER,
            &self.common_fields(unknown_crc, &extra),
            self.path.as_bytes(),
            &extra,
        ]
        .concat()
    }

    /// Returns the data descriptor, which follows the content and holds the checksum. It is empty
    /// if there is no content.
    pub fn trailer(&self) -> Vec<u8> {
        let sizes = [self.encoded_bytes(), self.size_bytes];
        let sizes = match to_u32_field(self.encoded_bytes()) {
            0 => return Vec::new(),
            ZIP64_U32 => sizes.map(u64::to_le_bytes).concat(),
            _ => sizes.map(|size| to_u32_field(size).to_le_bytes()).concat(),
        };
        [
            DATA_DESCRIPTOR,
            &self.crc.unwrap_or_default().to_le_bytes(),
            &sizes,
        ]
        .concat()
    }

    /// Returns the entry's record in the central directory.
    pub fn directory_record(&self) -> Vec<u8> {
        let mut large_values = Vec::new();
        if self.is_large() {
            large_values.extend([self.size_bytes, self.encoded_bytes()]);
        }
        if to_u32_field(self.start) == ZIP64_U32 {
            large_values.push(self.start);
        }
        let zip64_field = if large_values.is_empty() {
            Vec::new()
        } else {
            zip64(&large_values)
        };
        let extra = [self.time_field(), zip64_field].concat();

        [
            DIRECTORY_RECORD,
            &MADE_BY.to_le_bytes(),
            &self.common_fields(self.crc.unwrap_or_default(), &extra),
            // The comment's length, the disk number and the internal attributes are all 0.
            &[0; 6],
            &self.attributes().to_le_bytes(),
            &to_u32_field(self.start).to_le_bytes(),
            self.path.as_bytes(),
            &extra,
        ]
        .concat()
    }

    /// Returns the external attributes: the Unix file type and permissions, plus the MS-DOS
    /// directory flag.
    fn attributes(&self) -> u32 {
        if self.path.ends_with('/') {
            return (0o040_755 << 16) | DOS_DIRECTORY;
        }
        let unix_mode = if self.is_executable {
            0o100_755
        } else {
            0o100_644
        };
        unix_mode << 16
    }

    /// Returns the fields shared by the local header and the central directory record.
    fn common_fields(&self, crc: u32, extra: &[u8]) -> Vec<u8> {
        let encoded = to_u32_field(self.encoded_bytes());
        let size = if self.is_large() {
            ZIP64_U32
        } else {
            to_u32_field(self.size_bytes)
        };
        let (flags, method) = if size == 0 {
            (UTF8, STORED)
        } else {
            (UTF8 | HAS_DATA_DESCRIPTOR, DEFLATE)
        };
        let [time, date] = dos_time(self.mtime);
        let lengths = [self.path.len() as u16, extra.len() as u16];

        let u16_fields = [VERSION, flags, method, time, date]
            .map(u16::to_le_bytes)
            .concat();
        // The local header also gets the real sizes. The format allows them to be 0 there, but some
        // applications read only that header.
        let u32_fields = [crc, encoded, size].map(u32::to_le_bytes).concat();
        [
            u16_fields,
            u32_fields,
            lengths.map(u16::to_le_bytes).concat(),
        ]
        .concat()
    }

    /// Returns the extended timestamp field, with the modification time in UTC seconds. Every
    /// record includes it, because Info-ZIP reuses the previous record's extra fields for a record
    /// that has none.
    fn time_field(&self) -> Vec<u8> {
        let secs = self.mtime.secs().clamp(i32::MIN.into(), i32::MAX.into()) as i32;
        // The ID is `UT`, the length is 5, and the flags say that only this one time follows.
        [&b"UT\x05\0\x01"[..], &secs.to_le_bytes()].concat()
    }
}

/// Returns the length of the first `content_bytes` of a file including their block headers.
pub fn encoded_length(content_bytes: u64) -> u64 {
    content_bytes.saturating_add(content_bytes.div_ceil(BLOCK_BYTES) * BLOCK_HEADER_BYTES)
}

/// Returns how much content is in the first `encoded_bytes` of a file's blocks.
pub fn content_length(encoded_bytes: u64) -> u64 {
    let block = BLOCK_HEADER_BYTES + BLOCK_BYTES;
    let full_blocks = encoded_bytes / block;
    let in_last_block = (encoded_bytes % block).saturating_sub(BLOCK_HEADER_BYTES);
    full_blocks * BLOCK_BYTES + in_last_block
}

/// Returns the end-of-central-directory records for an archive with `count` entries, whose central
/// directory occupies the byte range `directory`.
pub fn end_records(count: usize, directory: &Range<u64>) -> Vec<u8> {
    let size = directory.end - directory.start;
    // Each end record states the count twice: for this disk, and for all disks.
    let short_count = u16::try_from(count).unwrap_or(ZIP64_U16);
    let count = count as u64;

    let needs_zip64 = short_count == ZIP64_U16
        || to_u32_field(size) == ZIP64_U32
        || to_u32_field(directory.start) == ZIP64_U32;
    let zip64_records = if needs_zip64 {
        let versions = [MADE_BY, VERSION].map(u16::to_le_bytes).concat();
        let numbers = [count, count, size, directory.start]
            .map(u64::to_le_bytes)
            .concat();
        let record = [
            ZIP64_END_RECORD,
            &ZIP64_END_RECORD_BYTES.to_le_bytes(),
            &versions,
            // This record and the directory are on disk 0.
            &[0; 8],
            &numbers,
        ]
        .concat();
        let record_disk = 0_u32;
        let record_offset = directory.end;
        let disk_count = 1_u32;
        [
            &record[..],
            ZIP64_END_LOCATOR,
            &record_disk.to_le_bytes(),
            &record_offset.to_le_bytes(),
            &disk_count.to_le_bytes(),
        ]
        .concat()
    } else {
        Vec::new()
    };

    let counts = [short_count, short_count].map(u16::to_le_bytes).concat();
    let offsets = [to_u32_field(size), to_u32_field(directory.start)]
        .map(u32::to_le_bytes)
        .concat();
    [
        &zip64_records[..],
        END_RECORD,
        // This record and the directory are on disk 0.
        &[0; 4],
        &counts,
        &offsets,
        // There is no comment.
        &[0; 2],
    ]
    .concat()
}

/// Returns the value for a 32-bit field, or the zip64 sentinel if `number` does not fit.
fn to_u32_field(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(ZIP64_U32)
}

/// Returns the zip64 extra field, which holds the numbers that are too large for their regular
/// fields.
fn zip64(numbers: &[u64]) -> Vec<u8> {
    let bytes: Vec<u8> = numbers
        .iter()
        .flat_map(|number| number.to_le_bytes())
        .collect();
    [
        &ZIP64_FIELD_ID.to_le_bytes()[..],
        &(bytes.len() as u16).to_le_bytes(),
        &bytes,
    ]
    .concat()
}

/// Returns the MS-DOS time and date, which have a resolution of two seconds. Times outside the
/// years 1980 to 2107 are clamped. See PKWARE APPNOTE § 4.4.6.
fn dos_time(time: Timestamp) -> [u16; 2] {
    let secs = time.secs().clamp(DOS_FIRST_S, DOS_LAST_S);
    let date = Offset::UTC.to_datetime(jiff::Timestamp::from_second(secs).unwrap_or_default());
    let clock =
        ((date.hour() as u16) << 11) | ((date.minute() as u16) << 5) | (date.second() as u16 / 2);
    let day = ((date.year() as u16 - 1980) << 9) | ((date.month() as u16) << 5) | date.day() as u16;
    [clock, day]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dos_times_are_clamped_to_their_range() {
        for (secs, expected) in [
            (784_111_777, [17_970, 7526]),
            (-1, [0, 33]),
            (DOS_LAST_S, [49_021, 65_439]),
            (9_000_000_000, [49_021, 65_439]),
        ] {
            assert_eq!(dos_time(Timestamp::new(secs, 0)), expected, "{secs}");
        }
    }
}
