//! Builds the headers of photos. Source: Exif 2.32 (CIPA DC-008), § 4.6.

/// Returns the Exif data of a sideways photo from an `LG G6`. `date` has the form
/// `2019:07:11 12:00:00`, and `zone` the form `+02:00`.
pub fn exif(date: &str, zone: &str) -> Vec<u8> {
    let parts: [&[u8]; 9] = [
        b"MM\0\x2a\0\0\0\x08\0\x04",
        // The make, the model, the orientation, and the offset of the Exif directory.
        b"\x01\x0f\0\x02\0\0\0\x03LG\0\0",
        b"\x01\x10\0\x02\0\0\0\x03G6\0\0",
        b"\x01\x12\0\x03\0\0\0\x01\0\x06\0\0",
        b"\x87\x69\0\x04\0\0\0\x01\0\0\0\x3e",
        b"\0\0\0\0\0\x02",
        // The offsets of the date and the zone.
        b"\x90\x03\0\x02\0\0\0\x14\0\0\0\x5c",
        b"\x90\x11\0\x02\0\0\0\x07\0\0\0\x70",
        b"\0\0\0\0",
    ];
    [parts.concat(), format!("{date}\0{zone}\0").into_bytes()].concat()
}

/// Returns the start of a JPEG with [`exif`] data. Upright, it is 30 pixels wide and 40 high.
pub fn jpeg(date: &str, zone: &str) -> Vec<u8> {
    let exif = exif(date, zone);
    let length = (exif.len() as u16 + 8).to_be_bytes();
    let frame = b"\xff\xc0\0\x0b\x08\0\x1e\0\x28\x01\x01\x11\0";
    [&b"\xff\xd8\xff\xe1"[..], &length, b"Exif\0\0", &exif, frame].concat()
}
