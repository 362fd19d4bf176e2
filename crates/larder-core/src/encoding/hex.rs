//! Hexadecimal encoding and decoding.

const DIGITS: &[u8; 16] = b"0123456789abcdef";

/// Returns bytes as lowercase hexadecimal digits.
pub fn encode(bytes: &[u8]) -> String {
    let mut digits = String::with_capacity(2 * bytes.len());
    encode_into(bytes, &mut digits);
    digits
}

/// Appends bytes to `out` as lowercase hexadecimal digits.
pub fn encode_into(bytes: &[u8], out: &mut String) {
    for byte in bytes {
        out.push(char::from(DIGITS[usize::from(byte >> 4)]));
        out.push(char::from(DIGITS[usize::from(byte & 15)]));
    }
}

/// Decodes a hexadecimal string. Returns `None` if the string is not valid hex.
pub fn decode(digits: &str) -> Option<Vec<u8>> {
    let value = |digit: u8| char::from(digit).to_digit(16).map(|value| value as u8);
    let byte = |pair: &[u8]| match pair {
        [high, low] => Some(value(*high)? * 16 + value(*low)?),
        _ => None,
    };
    digits.as_bytes().chunks(2).map(byte).collect()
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
