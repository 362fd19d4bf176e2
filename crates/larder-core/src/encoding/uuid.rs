//! UUIDs in their text form, with hyphens. Source: RFC 9562.

use super::hex;

/// Returns the bytes of a new version 4 UUID. `fill` supplies the randomness. Source: § 5.4.
pub fn random(fill: fn(&mut [u8])) -> [u8; 16] {
    let mut bytes = [0; 16];
    fill(&mut bytes);

    // Six bits are fixed: the version and the variant.
    bytes[6] = 0x40 | (bytes[6] & 0x0f);
    bytes[8] = 0x80 | (bytes[8] & 0x3f);
    bytes
}

/// Returns the 16 bytes of a UUID as lowercase text.
pub fn encode(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (index, byte) in bytes.iter().enumerate() {
        if matches!(index, 4 | 6 | 8 | 10) {
            text.push('-');
        }
        hex::encode_into(&[*byte], &mut text);
    }
    text
}

/// Returns the bytes of a UUID in uppercase or lowercase, or `None` if `text` is not a UUID.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    if !text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) {
        return None;
    }
    hex::decode(&text.replace('-', ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_other_forms() {
        let bytes = random(|bytes| bytes.fill(0xff));
        let text = encode(&bytes);
        assert_eq!(text, "ffffffff-ffff-4fff-bfff-ffffffffffff");
        for valid in [text.clone(), text.to_uppercase()] {
            assert_eq!(decode(&valid), Some(bytes.to_vec()), "{valid}");
        }
        for invalid in [
            "",
            &text[1..],
            &text.replace('-', ""),
            &text.replace('4', "+"),
            &text.replace("ff", "ä"),
        ] {
            assert_eq!(decode(invalid), None, "{invalid}");
        }
    }
}
