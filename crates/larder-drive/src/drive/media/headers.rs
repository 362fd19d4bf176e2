//! Finds the metadata in the headers of JPEG, HEIC, AVIF, MP4, QuickTime, TIFF, PNG and GIF files.
//!
//! This code parses untrusted input in the server process. It decodes no pixels, does not recurse,
//! and gets all input from [`Parser::bytes`], which limits the number and size of reads. Its
//! functions store what they find in `Parser::info`, and return `None` when the input ends or is
//! invalid. Callers often ignore that `None`, because partial metadata is still useful.
//!
//! Sources: ITU-T T.81 annex B; ISO/IEC 14496-12 and 23008-12; Apple's QuickTime File Format.

use super::MediaInfo;
use super::exif::{Exif, MAX_TEXT_BYTES, camera_name, clean_text, from_unix_seconds, parse_time};
use bytes::Bytes;
use std::ops::Range;

/// Maximum number of reads per file. A HEIC image needs about six for each of its up to 200 tiles.
const MAX_READS: usize = 4096;
/// Maximum number of bytes of Exif data to read, which is as much as a JPEG can hold.
const MAX_EXIF_BYTES: u64 = 64 << 10;
/// The seconds from 1904, when MP4 times start, to 1970.
const MP4_EPOCH_S: u64 = 2_082_844_800;
/// The length of the version and flags with which many boxes start.
const VERSION_AND_FLAGS_BYTES: u64 = 4;
/// The Exif orientation of an image that is neither rotated nor mirrored.
const UPRIGHT: u32 = 1;

/// Returns the metadata of a file. `read` returns one or more bytes at an offset, or `None` if it
/// cannot.
pub(super) fn parse(size_bytes: u64, read: &mut dyn FnMut(u64) -> Option<Bytes>) -> MediaInfo {
    // This leaves room to add header lengths to any offset in the file.
    let size_bytes = size_bytes.min(u64::MAX / 2);
    let mut parser = Parser {
        read,
        size_bytes,
        reads_left: MAX_READS,
        info: MediaInfo::default(),
    };
    parser.file();
    parser.info
}

struct Parser<'a> {
    read: &'a mut dyn FnMut(u64) -> Option<Bytes>,
    size_bytes: u64,
    reads_left: usize,
    info: MediaInfo,
}

impl Parser<'_> {
    fn file(&mut self) -> Option<()> {
        match self.bytes(0, 12)?[..] {
            [0xff, 0xd8, ..] => self.jpeg(),
            // TIFF, in either byte order.
            [b'I', b'I', 42, 0, ..] | [b'M', b'M', 0, 42, ..] => {
                self.exif(0..self.size_bytes).map(drop)
            }
            [0x89, b'P', b'N', b'G', ..] => {
                let size = (self.number(16, 4)?, self.number(20, 4)?);
                let is_sideways = false;
                self.set_dimensions(size, is_sideways)
            }
            [b'G', b'I', b'F', _, _, _, w0, w1, h0, h1, ..] => {
                let size = (
                    u16::from_le_bytes([w0, w1]).into(),
                    u16::from_le_bytes([h0, h1]).into(),
                );
                let is_sideways = false;
                self.set_dimensions(size, is_sideways)
            }
            // Old QuickTime files have no signature.
            _ => self.boxes(),
        }
    }

    fn jpeg(&mut self) -> Option<()> {
        let mut offset = 2;
        let mut orientation = None;
        loop {
            let [0xff, marker, high, low] = self.bytes(offset, 4)?[..] else {
                return None;
            };
            let mut end = offset + 2 + u64::from(u16::from_be_bytes([high, low]));
            match marker {
                // A fill byte.
                0xff => end = offset + 1,
                // The first APP1 segment that holds Exif data.
                0xe1 if orientation.is_none() && self.bytes(offset + 4, 5)? == b"Exif\0" => {
                    orientation = Some(self.exif(offset + 10..end).unwrap_or(UPRIGHT));
                }
                // The frame header, which follows all metadata.
                0xc0..=0xc3 | 0xc9..=0xcb => {
                    let size = (self.number(offset + 7, 2)?, self.number(offset + 5, 2)?);
                    let is_sideways = matches!(orientation, Some(5..=8));
                    return self.set_dimensions(size, is_sideways);
                }
                _ => {}
            }
            offset = end;
        }
    }

    /// Reads the Exif data in `range`, and returns its orientation.
    fn exif(&mut self, range: Range<u64>) -> Option<u32> {
        let bytes = self.bytes(
            range.start,
            range.end.checked_sub(range.start)?.min(MAX_EXIF_BYTES),
        )?;
        Exif(&bytes).read_into(&mut self.info);
        Exif(&bytes).orientation()
    }

    /// Reads a file that consists of boxes, which may be a video or an image.
    fn boxes(&mut self) -> Option<()> {
        let mut rest = 0..self.size_bytes;
        loop {
            let (kind, body) = self.next_box(&mut rest)?;
            if &kind == b"moov" {
                self.creation_time(body.clone());
                self.video_dimensions(body.clone());
                return self.quicktime_metadata(body);
            }
            if &kind == b"meta" {
                let meta = skip(&body, VERSION_AND_FLAGS_BYTES);
                let is_image = self.image_dimensions(meta.clone()).is_some();
                if is_image {
                    return self.image_exif(meta);
                }
            }
        }
    }

    fn creation_time(&mut self, movie: Range<u64>) -> Option<()> {
        let header = self.find_box(movie, b"mvhd")?.start;
        let version = self.number(header, 1)?;
        let length = if version == 0 { 4 } else { 8 };
        let seconds = self
            .number(header + VERSION_AND_FLAGS_BYTES, length)?
            .checked_sub(MP4_EPOCH_S)?;
        self.info.taken_at = from_unix_seconds(seconds.try_into().ok()?);
        Some(())
    }

    fn video_dimensions(&mut self, mut movie: Range<u64>) -> Option<()> {
        while self.info.dimensions.is_none() {
            let track = self.find_box(movie.clone(), b"trak")?;
            movie.start = track.end;
            // The header ends with a matrix of 36 bytes, and the size as two 16.16 fixed-point
            // numbers.
            let matrix = self.find_box(track, b"tkhd")?.end.checked_sub(44)?;
            // The first element of the matrix is the cosine of the rotation.
            let is_sideways = self.number(matrix, 4)? == 0;
            let size = (self.number(matrix + 36, 2)?, self.number(matrix + 40, 2)?);
            // An audio track has a size of zero, which leaves the dimensions unset.
            self.set_dimensions(size, is_sideways);
        }
        Some(())
    }

    /// Reads the keys that iPhones write. Their date survives an export, which resets the creation
    /// time.
    fn quicktime_metadata(&mut self, movie: Range<u64>) -> Option<()> {
        let meta = self.find_box(movie, b"meta")?;
        let [date, make, model] =
            ["creationdate", "make", "model"].map(|key| self.quicktime_value(&meta, key));
        self.info.taken_at = date
            .and_then(|date| parse_time(&date))
            .or(self.info.taken_at);
        self.info.camera = camera_name(make, model);
        Some(())
    }

    fn quicktime_value(&mut self, meta: &Range<u64>, key: &str) -> Option<String> {
        // The keys follow the version, flags and count. A value's box is named by its key's index.
        let mut keys = skip(&self.find_box(meta.clone(), b"keys")?, 8);
        let mut index = 1_u32;
        loop {
            let (_, name) = self.next_box(&mut keys)?;
            if self.text(name)?.strip_prefix("com.apple.quicktime.") == Some(key) {
                let values = self.find_box(meta.clone(), b"ilst")?;
                let value = self.find_box(values, &index.to_be_bytes())?;
                // Skip the header, type and locale of the inner `data` box.
                return self.text(skip(&value, 16));
            }
            index += 1;
        }
    }

    /// Takes the size of the largest image in the file. The others are tiles, previews and depth
    /// maps.
    fn image_dimensions(&mut self, meta: Range<u64>) -> Option<()> {
        let properties = self.find_box(meta, b"iprp")?;
        let mut rest = self.find_box(properties, b"ipco")?;
        let mut size = (0, 0);
        let mut is_sideways = false;
        while let Some((kind, body)) = self.next_box(&mut rest) {
            match &kind {
                // The width and height of one image.
                b"ispe" => {
                    size = size.max((
                        self.number(body.start + 4, 4)?,
                        self.number(body.start + 8, 4)?,
                    ))
                }
                // The rotation, in quarter turns.
                b"irot" => is_sideways |= self.number(body.start, 1)? % 2 == 1,
                _ => {}
            }
        }
        self.set_dimensions(size, is_sideways)
    }

    fn image_exif(&mut self, meta: Range<u64>) -> Option<()> {
        let items = self.find_box(meta.clone(), b"iinf")?;
        let version = self.number(items.start, 1)?;
        let count_bytes = if version == 0 { 2 } else { 4 };
        let mut rest = skip(&items, VERSION_AND_FLAGS_BYTES + count_bytes);
        loop {
            let (_, item) = self.next_box(&mut rest)?;
            // Version 2, flags, the item's ID, a protection index, and the type.
            if let [2, _, _, _, high, low, _, _, b'E', b'x', b'i', b'f'] =
                self.bytes(item.start, 12)?[..]
            {
                let data = self.locate_item(meta, u16::from_be_bytes([high, low]).into())?;
                let prefix_bytes = self.number(data.start, 4)?;
                return self.exif(skip(&data, 4 + prefix_bytes)).map(drop);
            }
        }
    }

    /// Returns the first extent of an item. Source: ISO/IEC 14496-12 § 8.11.3.
    fn locate_item(&mut self, meta: Range<u64>, id: u64) -> Option<Range<u64>> {
        let table = self.find_box(meta, b"iloc")?;
        let version = self.number(table.start, 1)?;

        // The widths of an entry's fields depend on the version and on four nibbles.
        let sizes = self.number(table.start + 4, 2)?;
        let [offset_bytes, length_bytes, base_bytes] =
            [12, 8, 4].map(|shift| (sizes >> shift) & 15);
        let (method_bytes, index_bytes) = if version == 0 {
            (0, 0)
        } else {
            (2, sizes & 15)
        };
        let id_bytes = if version < 2 { 2 } else { 4 };

        // An entry has an id, a construction method, a data reference (2 bytes), a base offset, an
        // extent count (2 bytes) and the extents.
        let mut entry = table.start + 6 + id_bytes;
        while entry < table.end {
            let base = entry + id_bytes + method_bytes + 2;
            let extents = base + base_bytes + 2;
            if self.number(entry, id_bytes)? == id {
                let offset = self.number(extents + index_bytes, offset_bytes)?;
                let length = self.number(extents + index_bytes + offset_bytes, length_bytes)?;
                let start = self.number(base, base_bytes)?.checked_add(offset)?;
                return Some(start..start.checked_add(length)?);
            }
            let extent_count = self.number(extents - 2, 2)?;
            entry = extents + extent_count * (index_bytes + offset_bytes + length_bytes);
        }
        None
    }

    /// Returns the body of the first box of this kind in `range`.
    fn find_box(&mut self, mut range: Range<u64>, wanted: &[u8]) -> Option<Range<u64>> {
        loop {
            let (kind, body) = self.next_box(&mut range)?;
            if kind == wanted {
                return Some(body);
            }
        }
    }

    /// Removes the first box from `rest`, and returns its kind and body.
    fn next_box(&mut self, rest: &mut Range<u64>) -> Option<([u8; 4], Range<u64>)> {
        let available_bytes = rest
            .end
            .checked_sub(rest.start)
            .filter(|bytes| *bytes >= 8)?;
        // The header holds the size and the kind. A size of 0 means "to the end", and 1 means that
        // a 64-bit size follows.
        let header = self.number(rest.start, 8)?;
        let (header_bytes, box_bytes) = match header >> 32 {
            0 => (8, available_bytes),
            1 => (16, self.number(rest.start + 8, 8)?),
            box_bytes => (8, box_bytes),
        };
        if box_bytes < header_bytes || box_bytes > available_bytes {
            return None;
        }
        let body = rest.start + header_bytes..rest.start + box_bytes;
        rest.start = body.end;
        Some(((header as u32).to_be_bytes(), body))
    }

    fn set_dimensions(&mut self, (width, height): (u64, u64), is_sideways: bool) -> Option<()> {
        let [width, height] =
            [width, height].map(|side| u32::try_from(side).ok().filter(|side| *side > 0));
        self.info.dimensions = Some(if is_sideways {
            (height?, width?)
        } else {
            (width?, height?)
        });
        Some(())
    }

    fn text(&mut self, range: Range<u64>) -> Option<String> {
        let length = range.end.checked_sub(range.start)?;
        clean_text(&self.bytes(range.start, length.min(MAX_TEXT_BYTES as u64))?)
    }

    /// Reads a big-endian number of `length` bytes.
    fn number(&mut self, offset: u64, length: u64) -> Option<u64> {
        Some(
            self.bytes(offset, length)?
                .iter()
                .fold(0, |number, byte| number << 8 | u64::from(*byte)),
        )
    }

    /// Reads exactly `length` bytes.
    fn bytes(&mut self, offset: u64, length: u64) -> Option<Vec<u8>> {
        if length > MAX_EXIF_BYTES || offset.checked_add(length)? > self.size_bytes {
            return None;
        }
        let mut bytes = Vec::with_capacity(length as usize);
        while bytes.len() < length as usize {
            self.reads_left = self.reads_left.checked_sub(1)?;
            let block = (self.read)(offset + bytes.len() as u64)?;
            bytes.extend_from_slice(&block[..block.len().min(length as usize - bytes.len())]);
        }
        Some(bytes)
    }
}

/// Returns `range` without its first `bytes` bytes.
fn skip(range: &Range<u64>, bytes: u64) -> Range<u64> {
    range.start + bytes..range.end
}

/// Checks that reads are limited in number and stay within the file, and that the result is fit
/// for display.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let file = Bytes::copy_from_slice(input);
    let mut reads = 0;
    let info = parse(file.len() as u64, &mut |offset| {
        assert!(offset < file.len() as u64);
        reads += 1;
        Some(file.slice(offset as usize..))
    });

    assert!(reads <= MAX_READS);
    if let Some((width, height)) = info.dimensions {
        assert!(width > 0 && height > 0);
    }
    if let Some(camera) = info.camera {
        assert!(!camera.is_empty() && !camera.contains(char::is_control));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::photos::{exif, jpeg};
    use larder_testkit::{fuzz, seeds};

    fn info(file: &[u8]) -> MediaInfo {
        let file = Bytes::copy_from_slice(file);
        parse(file.len() as u64, &mut |offset| {
            Some(file.slice(offset as usize..))
        })
    }

    fn boxed(kind: &[u8], parts: &[&[u8]]) -> Vec<u8> {
        let body = parts.concat();
        [&(body.len() as u32 + 8).to_be_bytes()[..], kind, &body].concat()
    }

    fn heic() -> Vec<u8> {
        let data = boxed(
            b"mdat",
            &[
                b"\0\0\0\x06Exif\0\0",
                &exif("2019:07:11 12:00:00", "+02:00"),
            ],
        );
        let size = |width, height| boxed(b"ispe", &[&[0; 4], &[0, 0, 0, width, 0, 0, 0, height]]);
        let properties = boxed(
            b"ipco",
            &[&size(8, 8), &size(40, 30), &boxed(b"irot", &[&[3]])],
        );
        let item = |id, kind: &[u8]| boxed(b"infe", &[&[2, 0, 0, 0, 0, id, 0, 0], kind]);
        let items = boxed(
            b"iinf",
            &[&[0, 0, 0, 0, 0, 2], &item(1, b"hvc1"), &item(2, b"Exif")],
        );
        let place = |id, offset| {
            [
                0,
                id,
                0,
                0,
                0,
                0,
                0,
                1,
                0,
                0,
                0,
                offset,
                0,
                0,
                0,
                data.len() as u8 - 8,
            ]
        };
        let places = boxed(
            b"iloc",
            &[&[1, 0, 0, 0, 0x44, 0, 0, 2], &place(1, 0), &place(2, 20)],
        );
        let meta = boxed(
            b"meta",
            &[&[0; 4], &items, &places, &boxed(b"iprp", &[&properties])],
        );
        [boxed(b"ftyp", &[b"heic"]), data, meta].concat()
    }

    /// Returns a sideways video whose first track is audio.
    fn video(created_s: u32, meta: &[u8]) -> Vec<u8> {
        let track = |size: &[u8]| boxed(b"trak", &[&boxed(b"tkhd", &[&[0; 76], size])]);
        let header = boxed(b"mvhd", &[&[0; 4], &created_s.to_be_bytes()]);
        let movie = boxed(
            b"moov",
            &[
                &header,
                &track(&[0; 8]),
                &track(&[0, 40, 0, 0, 0, 30, 0, 0]),
                meta,
            ],
        );
        [
            boxed(b"ftyp", &[b"qt  "]),
            boxed(b"mdat", &[&[7; 20]]),
            movie,
        ]
        .concat()
    }

    fn exported_video() -> Vec<u8> {
        let key = |name: &[u8]| boxed(b"mdta", &[b"com.apple.quicktime.", name]);
        let value =
            |index, text: &[u8]| boxed(&[0, 0, 0, index], &[&boxed(b"data", &[&[0; 8], text])]);
        let keys = boxed(b"keys", &[&[0; 8], &key(b"model"), &key(b"creationdate")]);
        let values = boxed(
            b"ilst",
            &[&value(1, b"LG G6"), &value(2, b"2019-07-11T12:00:00+0200")],
        );
        video(u32::MAX, &boxed(b"meta", &[&keys, &values]))
    }

    #[test]
    fn reads_the_date_the_upright_size_and_the_camera() {
        let expected = MediaInfo {
            taken_at: from_unix_seconds(1_562_839_200),
            is_local_time: false,
            dimensions: Some((30, 40)),
            camera: Some("LG G6".to_owned()),
        };
        for file in [
            jpeg("2019:07:11 12:00:00", "+02:00"),
            heic(),
            exported_video(),
        ] {
            assert_eq!(info(&file), expected);
        }
        assert_eq!(
            info(&video(3_645_684_000, b"")),
            MediaInfo {
                camera: None,
                ..expected
            }
        );
        let without_zone = jpeg("2019:07:11 10:00:00", "   :  ");
        assert_eq!(
            info(&without_zone),
            MediaInfo {
                is_local_time: true,
                ..expected
            }
        );
    }

    #[test]
    fn ignores_dates_that_are_unset_or_out_of_range() {
        for date in [
            "0000:00:00 00:00:00",
            "    :  :     :  :  ",
            "9000:01:01 00:00:00",
        ] {
            assert_eq!(info(&jpeg(date, "+00:00")).taken_at, None, "{date}");
        }
        assert_eq!(info(&video(0, b"")).taken_at, None);
    }

    #[test]
    fn endless_headers_cost_a_limited_number_of_reads() {
        let mut reads = 0;
        parse(u64::MAX, &mut |_| {
            reads += 1;
            Some(Bytes::from_static(b"\0\0\0\x08free"))
        });
        assert_eq!(reads, MAX_READS);
    }

    #[test]
    fn parsing_never_panics() {
        fuzz(&seeds("media/media"), fuzz_check);
    }
}
