//! The records of a zip archive. Source: PKWARE APPNOTE 6.3.10, § 4.3 to § 4.5.
//!
//! Files are stored without compression, and their checksum follows them. So the length of each record is
//! known before the first byte of a file is read.

use larder_core::Timestamp;
use std::ops::Range;

/// The value of a 32-bit field whose number is too large for it, and is in the zip64 field instead.
const LARGE: u32 = u32::MAX;
/// The same for a field of 16 bits.
const MANY: u16 = u16::MAX;
/// The version of the format that a reader needs: 4.5, for zip64.
const VERSION: u16 = 45;
/// The same, with the number of Unix, whose permissions the archive has.
const MADE_BY: u16 = (3 << 8) | VERSION;
/// The flag of names in UTF-8.
const UTF8: u16 = 1 << 11;
/// The flag of files whose checksum follows them.
const SUM_FOLLOWS: u16 = 1 << 3;

/// A file or folder of an archive.
pub struct ZipEntry {
    /// Its path in the archive; that of a folder ends with a slash. At most 65,535 bytes.
    pub path: Box<str>,
    /// The size of its content; 0 for a folder.
    pub size_bytes: u64,
    /// The time of its last change.
    pub mtime: Timestamp,
    /// True for a file that may be executed.
    pub is_program: bool,
    /// The CRC-32 of its content, once that is known. Until then, records have 0 in its place.
    pub crc: Option<u32>,
    /// The position of its first record.
    pub start: u64,
}

impl ZipEntry {
    /// Returns the position of its content.
    pub fn content_start(&self) -> u64 {
        self.start.saturating_add(self.header().len() as u64)
    }

    /// Returns the position of the next entry, or `u64::MAX` if that is too large.
    pub fn end(&self) -> u64 {
        self.content_start().saturating_add(self.size_bytes).saturating_add(self.trailer().len() as u64)
    }

    /// Returns the record before the content.
    pub fn header(&self) -> Vec<u8> {
        let size = self.size_bytes;
        let large = if small(size) == LARGE { zip64(&[size, size]) } else { Vec::new() };
        let extra = [self.time_field(), large].concat();
        [&b"PK\x03\x04"[..], &self.description(0, &extra), self.path.as_bytes(), &extra].concat()
    }

    /// Returns the record after the content, with its checksum. It is empty if there is no content.
    pub fn trailer(&self) -> Vec<u8> {
        let size = self.size_bytes;
        let sizes = match small(size) {
            0 => return Vec::new(),
            LARGE => [size.to_le_bytes(); 2].concat(),
            bytes => [bytes.to_le_bytes(); 2].concat(),
        };
        [&b"PK\x07\x08"[..], &self.crc.unwrap_or_default().to_le_bytes(), &sizes].concat()
    }

    /// Returns the record in the directory at the end of the archive.
    pub fn listing(&self) -> Vec<u8> {
        let size = self.size_bytes;
        let numbers = [size, size, self.start];
        let large: Vec<u64> = numbers.into_iter().filter(|number| small(*number) == LARGE).collect();
        let large = if large.is_empty() { Vec::new() } else { zip64(&large) };
        let extra = [self.time_field(), large].concat();
        [
            &b"PK\x01\x02"[..],
            &MADE_BY.to_le_bytes(),
            &self.description(self.crc.unwrap_or_default(), &extra),
            // There is no comment, and only one disk.
            &[0; 6],
            &self.attributes().to_le_bytes(),
            &small(self.start).to_le_bytes(),
            self.path.as_bytes(),
            &extra,
        ]
        .concat()
    }

    /// Returns the kind of the node and its permissions, as in Unix, and the flag of MS-DOS for folders.
    fn attributes(&self) -> u32 {
        if self.path.ends_with('/') {
            return (0o040_755 << 16) | (1 << 4);
        }
        (if self.is_program { 0o100_755 } else { 0o100_644 }) << 16
    }

    /// Returns the common fields of the first and the last record.
    fn description(&self, crc: u32, extra: &[u8]) -> Vec<u8> {
        let size = small(self.size_bytes);
        let flags = if size == 0 { UTF8 } else { UTF8 | SUM_FOLLOWS };
        let [time, date] = crate::date::dos(self.mtime);
        let lengths = [self.path.len() as u16, extra.len() as u16];
        // The third number says that nothing is compressed.
        let short = [VERSION, flags, 0, time, date].map(u16::to_le_bytes).concat();
        // The format would allow 0 for the sizes before the content. But some programs read only that record.
        let long = [crc, size, size].map(u32::to_le_bytes).concat();
        [short, long, lengths.map(u16::to_le_bytes).concat()].concat()
    }

    /// Returns the field with the time of the last change, in seconds and in UTC. Each record has it: for a
    /// record without fields, Info-ZIP would use the fields of the previous record.
    fn time_field(&self) -> Vec<u8> {
        let secs = self.mtime.secs().clamp(i32::MIN.into(), i32::MAX.into()) as i32;
        [&b"UT\x05\0\x01"[..], &secs.to_le_bytes()].concat()
    }
}

/// Returns the end of an archive with `count` entries, whose directory is at `directory`.
pub fn end(count: usize, directory: &Range<u64>) -> Vec<u8> {
    let size = directory.end - directory.start;
    let few = u16::try_from(count).unwrap_or(MANY);
    let count = count as u64;
    let is_large = few == MANY || small(size) == LARGE || small(directory.start) == LARGE;
    let large = if is_large {
        let versions = [MADE_BY, VERSION].map(u16::to_le_bytes).concat();
        let numbers = [count, count, size, directory.start].map(u64::to_le_bytes).concat();
        let record = [&b"PK\x06\x06"[..], &44_u64.to_le_bytes(), &versions, &[0; 8], &numbers].concat();
        let place = directory.end.to_le_bytes();
        [&record[..], b"PK\x06\x07", &[0; 4], &place, &1_u32.to_le_bytes()].concat()
    } else {
        Vec::new()
    };
    let counts = [few, few].map(u16::to_le_bytes).concat();
    let places = [small(size), small(directory.start)].map(u32::to_le_bytes).concat();
    [&large[..], b"PK\x05\x06", &[0; 4], &counts, &places, &[0; 2]].concat()
}

/// Returns a number for a field of 32 bits.
fn small(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(LARGE)
}

/// Returns the field of zip64 with the numbers that are too large for their own fields.
fn zip64(numbers: &[u64]) -> Vec<u8> {
    let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
    [&1_u16.to_le_bytes()[..], &(bytes.len() as u16).to_le_bytes(), &bytes].concat()
}
