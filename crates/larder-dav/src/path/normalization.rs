//! Unicode normalization of names. The same name has several encodings, and operating systems
//! differ in which one they write.

use larder_core::Name;
use unicode_normalization::UnicodeNormalization;

/// Returns the normalization forms of `name` that differ from it: composed (NFC) and decomposed
/// (NFD, as on macOS). See Unicode Standard Annex #15.
pub fn other_normalizations(name: &Name) -> impl Iterator<Item = Name> {
    let text = std::str::from_utf8(name.as_bytes())
        .ok()
        .filter(|text| !text.is_ascii());
    let composed = |text| normalize_with(text, |part, out| out.extend(part.nfc()));
    let decomposed = |text| normalize_with(text, |part, out| out.extend(part.nfd()));
    let forms = text.map(|text| [composed(text), decomposed(text)]);
    let names = forms
        .into_iter()
        .flatten()
        .filter_map(|form| Name::new(form).ok());
    names.filter(move |other| other != name)
}

/// Normalizes `text` with `normalize`, leaving alone the characters that macOS never normalizes.
fn normalize_with(text: &str, normalize: impl Fn(&str, &mut String)) -> String {
    let mut out = String::with_capacity(text.len());
    for part in text.split_inclusive(is_never_normalized) {
        // Only the last character of a part can be exempt.
        let exempt_at = part.find(is_never_normalized).unwrap_or(part.len());
        let (ordinary, exempt) = part.split_at(exempt_at);
        normalize(ordinary, &mut out);
        out.push_str(exempt);
    }
    out
}

/// Returns true for the characters that macOS never normalizes: symbols, and compatibility
/// ideographs, which occur in Japanese names. Source: Apple Technical Q&A QA1173.
fn is_never_normalized(character: char) -> bool {
    matches!(character, '\u{2000}'..='\u{2fff}' | '\u{f900}'..='\u{faff}' | '\u{2f800}'..='\u{2faff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_only_forms_that_differ() {
        let forms = |text: &str| -> Vec<String> {
            let name = Name::new(text).expect("the name is valid");
            other_normalizations(&name)
                .map(|name| name.to_string_lossy().into_owned())
                .collect()
        };
        assert_eq!(forms("u\u{308}.txt"), ["\u{fc}.txt"]);
        assert_eq!(forms("\u{fc}.txt"), ["u\u{308}.txt"]);
        assert_eq!(
            forms("\u{fc}u\u{308}"),
            ["\u{fc}\u{fc}", "u\u{308}u\u{308}"]
        );
        // A Japanese name: macOS decomposes the first character and leaves the second one alone.
        assert_eq!(
            forms("\u{304b}\u{3099}\u{fa19}.txt"),
            ["\u{304c}\u{fa19}.txt"]
        );
        for text in ["plain.txt", "\u{20ac}", "\u{65e5}\u{672c}", "\u{212b}"] {
            assert_eq!(forms(text), Vec::<String>::new(), "{text}");
        }
        assert_eq!(
            other_normalizations(&Name::new(&b"\xff"[..]).expect("the name is valid")).count(),
            0
        );
    }
}
