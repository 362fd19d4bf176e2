//! Escapes untrusted text for a terminal: names may contain control sequences.

use std::borrow::Cow;
use std::fmt::Write;

/// Returns true if `character` could change how a terminal shows a line: control characters
/// (ECMA-48 § 5.2 and § 5.3), and characters that change the text direction (Unicode Standard
/// Annex #9 § 2).
fn is_terminal_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{200E}' | '\u{200F}' | '\u{202A}'..='\u{202E}' | '\u{2066}'..='\u{2069}')
}

/// Returns `text` as one line in which control characters are visible, as `\x1b` or `\u{202e}`.
pub fn line(text: &str) -> Cow<'_, str> {
    escape_matching(text, is_terminal_control)
}

/// Like [`line()`], but preserves newlines.
pub fn lines(text: &str) -> Cow<'_, str> {
    escape_matching(text, |character| {
        character != '\n' && is_terminal_control(character)
    })
}

fn escape_matching(text: &str, should_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&should_escape) {
        return Cow::Borrowed(text);
    }
    let mut output = String::with_capacity(text.len() + 16);
    for character in text.chars() {
        match u32::from(character) {
            _ if !should_escape(character) => output.push(character),
            code @ 0..0x80 => {
                write!(output, "\\x{code:02x}").expect("writing to a String succeeds")
            }
            code => write!(output, "\\u{{{code:x}}}").expect("writing to a String succeeds"),
        }
    }
    Cow::Owned(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_only_control_characters() {
        assert_eq!(line("\x1b]0;pwned\x07"), "\\x1b]0;pwned\\x07");
        assert_eq!(
            line("a\nb\tc\u{9b}31m\u{202e}gpj.exe\x7f"),
            "a\\x0ab\\x09c\\u{9b}31m\\u{202e}gpj.exe\\x7f"
        );
        assert_eq!(lines("a\nb\r"), "a\nb\\x0d");
        for plain in ["", "plain", "é 日本 \u{1F600} \\x1b", "עברית"] {
            assert!(
                matches!(line(plain), Cow::Borrowed(same) if same == plain),
                "{plain}"
            );
        }
    }
}
