//! Hexadecimal encoding and decoding.

use data_encoding::HEXLOWER_PERMISSIVE;

/// Returns bytes as lowercase hexadecimal digits.
pub fn encode(bytes: &[u8]) -> String {
    HEXLOWER_PERMISSIVE.encode(bytes)
}

/// Appends bytes to `out` as lowercase hexadecimal digits.
pub fn encode_into(bytes: &[u8], out: &mut String) {
    HEXLOWER_PERMISSIVE.encode_append(bytes, out);
}

/// Decodes a hexadecimal string. Returns `None` if the string is not valid hex.
pub fn decode(digits: &str) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_invalid_hex() {
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(decode(&encode(&all)), Some(all));
        assert_eq!(
            (encode(&[0x0a, 0xf0]).as_str(), decode("0AF0")),
            ("0af0", Some(vec![0x0a, 0xf0]))
        );
        for invalid in ["0", "+1", "0x", " 1", "ä"] {
            assert_eq!(decode(invalid), None, "{invalid}");
        }
    }
}
