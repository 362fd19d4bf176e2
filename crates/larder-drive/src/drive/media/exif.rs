//! Reads a few tags from Exif data. Source: Exif 2.32 (CIPA DC-008), § 4.6.

use super::MediaInfo;
use larder_core::{SECOND_NS, Timestamp};

const MAKE: u32 = 0x010f;
const MODEL: u32 = 0x0110;
const ORIENTATION: u32 = 0x0112;
const EXIF_DIRECTORY: u32 = 0x8769;
/// `DateTimeOriginal` and `DateTimeDigitized`, each with the tag of its time zone.
const DATES: [(u32, u32); 2] = [(0x9003, 0x9011), (0x9004, 0x9012)];
/// The size of a directory entry: a tag (2 bytes), a type (2), a count (4), and a value or its
/// offset (4).
const ENTRY_BYTES: usize = 12;
/// The position of the count in a directory entry.
const COUNT_OFFSET: usize = 4;
/// The position of the value in a directory entry.
const VALUE_OFFSET: usize = 8;
/// Maximum length in bytes of a text value. Longer values are truncated.
pub(super) const MAX_TEXT_BYTES: usize = 64;

/// Exif data, starting with its TIFF header.
pub(super) struct Exif<'a>(pub &'a [u8]);

impl Exif<'_> {
    /// Sets the camera and the date taken. Returns `None` if there is no date.
    pub fn read_into(&self, info: &mut MediaInfo) -> Option<()> {
        let first = self.first_directory()?;
        info.camera = camera_name(self.text(first, MAKE), self.text(first, MODEL));
        let directory = self.number(self.entry(first, EXIF_DIRECTORY)? + VALUE_OFFSET, 4)?;

        for (date_tag, zone_tag) in DATES {
            let Some(date) = self.text(directory, date_tag) else {
                continue;
            };
            // Convert `YYYY:MM:DD hh:mm:ss` to ISO 8601.
            let date = date.replacen(':', "-", 2).replace(' ', "T");
            let zoned = self
                .text(directory, zone_tag)
                .and_then(|zone| parse_time(&format!("{date}{zone}")));
            if let Some(time) = zoned.or_else(|| parse_time(&format!("{date}Z"))) {
                info.taken_at = Some(time);
                info.is_local_time = zoned.is_none();
                return Some(());
            }
        }
        None
    }

    /// Returns the orientation, from 1 to 8. The values from 5 on swap width and height.
    pub fn orientation(&self) -> Option<u32> {
        let entry = self.entry(self.first_directory()?, ORIENTATION)?;
        self.number(entry + VALUE_OFFSET, 2)
    }

    /// Returns the offset of the first directory, which follows the 4-byte TIFF signature.
    fn first_directory(&self) -> Option<u32> {
        self.number(4, 4)
    }

    /// Returns the offset of the entry for `tag` in the directory at offset `directory`.
    fn entry(&self, directory: u32, tag: u32) -> Option<usize> {
        let count = self.number(directory as usize, 2)? as usize;
        let mut offsets = (directory as usize + 2..self.0.len())
            .step_by(ENTRY_BYTES)
            .take(count);
        offsets.find(|offset| self.number(*offset, 2) == Some(tag))
    }

    fn text(&self, directory: u32, tag: u32) -> Option<String> {
        let entry = self.entry(directory, tag)?;
        let length = self.number(entry + COUNT_OFFSET, 4)? as usize;
        // A value of up to four bytes is stored in the entry itself.
        let start = if length <= 4 {
            entry + VALUE_OFFSET
        } else {
            self.number(entry + VALUE_OFFSET, 4)? as usize
        };
        clean_text(self.0.get(start..)?.get(..length.min(MAX_TEXT_BYTES))?)
    }

    fn number(&self, offset: usize, length: usize) -> Option<u32> {
        let bytes = self.0.get(offset..)?.get(..length)?.iter();
        let append = |number: u32, byte: &u8| number << 8 | u32::from(*byte);
        let is_little_endian = self.0.starts_with(b"II");
        Some(if is_little_endian {
            bytes.rfold(0, append)
        } else {
            bytes.fold(0, append)
        })
    }
}

/// Returns the text up to the first control character and without padding, unless that is empty.
pub(super) fn clean_text(bytes: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(bytes);
    let text = text.split(char::is_control).next()?.trim();
    (!text.is_empty()).then(|| text.to_owned())
}

/// Joins make and model, unless the model repeats the make, as `NIKON D70` by `NIKON CORPORATION`
/// does.
pub(super) fn camera_name(make: Option<String>, model: Option<String>) -> Option<String> {
    let (Some(make), Some(model)) = (&make, &model) else {
        return model.or(make);
    };
    let brand = make.split(' ').next()?.to_lowercase();
    Some(if model.to_lowercase().starts_with(&brand) {
        model.clone()
    } else {
        format!("{make} {model}")
    })
}

/// Parses an ISO 8601 time with an offset.
pub(super) fn parse_time(text: &str) -> Option<Timestamp> {
    from_unix_seconds(text.parse::<jiff::Timestamp>().ok()?.as_second())
}

/// Returns `None` for a time that is out of range, or zero because the camera's clock was not set.
pub(super) fn from_unix_seconds(seconds: i64) -> Option<Timestamp> {
    if seconds == 0 {
        return None;
    }
    seconds.checked_mul(SECOND_NS).map(Timestamp)
}
