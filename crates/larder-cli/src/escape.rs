//! Escapes untrusted text for a terminal: names may contain control sequences.

use std::borrow::Cow;
use std::fmt::Write;

/// Returns true if `letter` could change how a terminal shows a line: control characters (ECMA-48 § 5.2 and §
/// 5.3), and characters that change the text direction (Unicode Standard Annex #9 § 2).
fn is_command(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{200E}' | '\u{200F}' | '\u{202A}'..='\u{202E}' | '\u{2066}'..='\u{2069}')
}

/// Returns `text` as one line in which control characters are visible, as `\x1b` or `\u{202e}`.
pub fn line(text: &str) -> Cow<'_, str> {
    escaped(text, is_command)
}

/// Does the same as [`line()`], but keeps line ends.
pub fn lines(text: &str) -> Cow<'_, str> {
    escaped(text, |letter| letter != '\n' && is_command(letter))
}

fn escaped(text: &str, is_meant: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_meant) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 16);
    for letter in text.chars() {
        match u32::from(letter) {
            _ if !is_meant(letter) => shown.push(letter),
            code @ 0..0x80 => write!(shown, "\\x{code:02x}").expect("a String takes all"),
            code => write!(shown, "\\u{{{code:x}}}").expect("a String takes all"),
        }
    }
    Cow::Owned(shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_letters_are_kept() {
        assert_eq!(line("\x1b]0;pwned\x07"), "\\x1b]0;pwned\\x07");
        assert_eq!(
            line("a\nb\tc\u{9b}31m\u{202e}gpj.exe\x7f"),
            "a\\x0ab\\x09c\\u{9b}31m\\u{202e}gpj.exe\\x7f"
        );
        assert_eq!(lines("a\nb\r"), "a\nb\\x0d");
        for plain in ["", "plain", "é 日本 \u{1F600} \\x1b", "עברית"] {
            assert!(matches!(line(plain), Cow::Borrowed(same) if same == plain), "{plain}");
        }
    }
}
