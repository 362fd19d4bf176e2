//! Names and paths as text, for JSON and for pages. A name may have any bytes, and must lose none of them.
//!
//! A byte that is not UTF-8 is written as the replacement character with two hexadecimal digits, such as
//! `caf\u{fffd}E9`. All other names stay as they are, unless they would look like that.
//!
//! See `docs/decisions/0507-names-lose-no-byte-in-json.md`.

use std::borrow::Cow;
use std::fmt::Write;

/// Comes before the digits of a byte.
const MARK: char = char::REPLACEMENT_CHARACTER;
/// The same in UTF-8.
const MARK_BYTES: &[u8] = "\u{fffd}".as_bytes();

/// Returns bytes as a text from which [`decoded`] gets them back.
pub fn encoded(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.contains(MARK)
    {
        return Cow::Borrowed(text);
    }
    let mut text = String::with_capacity(2 * bytes.len());
    for chunk in bytes.utf8_chunks() {
        let mut parts = chunk.valid().split(MARK);
        text.extend(parts.next());
        for part in parts {
            if first_byte(part).is_some() {
                mark(MARK_BYTES, &mut text);
            } else {
                text.push(MARK);
            }
            text.push_str(part);
        }
        mark(chunk.invalid(), &mut text);
    }
    Cow::Owned(text)
}

/// Returns the bytes that a text stands for.
pub fn decoded(text: &str) -> Cow<'_, [u8]> {
    let Some((start, rest)) = text.split_once(MARK) else { return Cow::Borrowed(text.as_bytes()) };
    let mut bytes = start.as_bytes().to_vec();
    for part in rest.split(MARK) {
        if let Some(byte) = first_byte(part) {
            bytes.push(byte);
            bytes.extend_from_slice(&part.as_bytes()[2..]);
        } else {
            bytes.extend_from_slice(MARK_BYTES);
            bytes.extend_from_slice(part.as_bytes());
        }
    }
    Cow::Owned(bytes)
}

/// Returns a name in which people see each character. Others would hide a part of it, or turn it around:
/// `exe` at its end could seem to be in its middle. Source: Unicode, UAX #9 § 2.1 to 2.5.
pub fn visible(name: &str) -> String {
    let shown = |letter: char| match letter {
        // Unicode has a picture for each of them.
        '\0'..='\x1f' => char::from_u32(0x2400 + u32::from(letter)).unwrap_or(MARK),
        '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => MARK,
        _ => letter,
    };
    name.chars().map(shown).collect()
}

fn mark(bytes: &[u8], text: &mut String) {
    for byte in bytes {
        write!(text, "{MARK}{byte:02X}").expect("a string takes any text");
    }
}

/// Returns the byte whose digits begin `text`. ASCII has none, so that a slash or a dot has only one form.
fn first_byte(text: &str) -> Option<u8> {
    let digits = text.get(..2)?;
    let is_upper = digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'A'..=b'F'));
    u8::from_str_radix(digits, 16).ok().filter(|byte| is_upper && !byte.is_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_not_text_is_marked() {
        for (bytes, text) in [
            ("caf\u{e9} 100%".as_bytes(), "caf\u{e9} 100%"),
            (b"caf\xe9/\xff\xfe", "caf\u{fffd}E9/\u{fffd}FF\u{fffd}FE"),
            ("\u{fffd}e9\u{fffd}2F\u{fffd}".as_bytes(), "\u{fffd}e9\u{fffd}2F\u{fffd}"),
            ("\u{fffd}E9".as_bytes(), "\u{fffd}EF\u{fffd}BF\u{fffd}BDE9"),
        ] {
            assert_eq!((&*encoded(bytes), &*decoded(text)), (text, bytes));
        }
        assert_eq!(visible("a\n\u{202e}txt.exe"), "a\u{240a}\u{fffd}txt.exe");
    }

    #[test]
    fn no_bytes_panic_or_get_lost_as_text() {
        let letters = [&b"\xef"[..], b"\xbf", b"\xbd", MARK_BYTES, b"E", b"9", "\u{e9}".as_bytes()];
        for number in 0..letters.len().pow(6) {
            let letter = |place| letters[number / letters.len().pow(place) % letters.len()];
            let bytes = (0..6).map(letter).collect::<Vec<_>>().concat();
            assert_eq!(*decoded(&encoded(&bytes)), *bytes);
        }
    }
}
