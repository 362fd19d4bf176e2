//! Unicode has several spellings of the same name, and each system writes its own.

use larder_core::Name;
use unicode_normalization::UnicodeNormalization;

/// Returns the other spellings of a name: composed (NFC) and decomposed (NFD), as on macOS. Source: Unicode
/// Standard Annex #15.
pub fn spellings(name: &Name) -> impl Iterator<Item = Name> {
    let text = std::str::from_utf8(name.as_bytes()).ok().filter(|text| !text.is_ascii());
    let composed = |text| spelled(text, |part, out| out.extend(part.nfc()));
    let decomposed = |text| spelled(text, |part, out| out.extend(part.nfd()));
    let forms = text.map(|text| [composed(text), decomposed(text)]);
    let names = forms.into_iter().flatten().filter_map(|form| Name::new(form).ok());
    names.filter(move |other| other != name)
}

/// Returns `text` with each part as `spell` writes it, except for characters that macOS never changes.
fn spelled(text: &str, spell: impl Fn(&str, &mut String)) -> String {
    let mut out = String::with_capacity(text.len());
    for part in text.split_inclusive(is_fixed) {
        let (part, fixed) = part.split_at(part.find(is_fixed).unwrap_or(part.len()));
        spell(part, &mut out);
        out.push_str(fixed);
    }
    out
}

/// Returns true for symbols and for compatibility ideographs, which occur in Japanese names. Source: Apple
/// Technical Q&A QA1173.
fn is_fixed(character: char) -> bool {
    matches!(character, '\u{2000}'..='\u{2fff}' | '\u{f900}'..='\u{faff}' | '\u{2f800}'..='\u{2faff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_with_another_spelling_are_looked_up_again() {
        let of = |text: &str| -> Vec<String> {
            let name = Name::new(text).expect("the name is valid");
            spellings(&name).map(|name| name.to_string_lossy().into_owned()).collect()
        };
        assert_eq!(of("u\u{308}.txt"), ["\u{fc}.txt"]);
        assert_eq!(of("\u{fc}.txt"), ["u\u{308}.txt"]);
        assert_eq!(of("\u{fc}u\u{308}"), ["\u{fc}\u{fc}", "u\u{308}u\u{308}"]);
        // A Japanese name: macOS writes the first character as two, and leaves the second one.
        assert_eq!(of("\u{304b}\u{3099}\u{fa19}.txt"), ["\u{304c}\u{fa19}.txt"]);
        for text in ["plain.txt", "\u{20ac}", "\u{65e5}\u{672c}", "\u{212b}"] {
            assert_eq!(of(text), Vec::<String>::new(), "{text}");
        }
        assert_eq!(spellings(&Name::new(&b"\xff"[..]).expect("the name is valid")).count(), 0);
    }
}
