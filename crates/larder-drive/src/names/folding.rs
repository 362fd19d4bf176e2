//! Case and accent folding for search and sorting. Names and queries go through the same function.
//! Its output is never persisted, so it can change without a store format change.

use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::canonical_combining_class;

/// Folds the case and strips the accents of a name or query. Folding a substring yields a substring
/// of the folded whole.
pub(crate) fn folded(name: &[u8]) -> Vec<u8> {
    if name.is_ascii() {
        return name.to_ascii_lowercase();
    }

    let text = String::from_utf8_lossy(name);
    let mut folded = String::with_capacity(text.len());
    let unaccented = text
        .nfkd()
        .filter(|character| canonical_combining_class(*character) == 0);
    for character in unaccented {
        // Uppercasing maps `ß` to `SS` and unifies all forms of sigma. It leaves `ẞ` unchanged, so
        // lowercase first.
        let upper = character.to_lowercase().flat_map(char::to_uppercase);
        for character in upper.flat_map(char::to_lowercase) {
            match character {
                // Unicode does not decompose these characters, but people search for them by these
                // spellings.
                'æ' => folded.push_str("ae"),
                'œ' => folded.push_str("oe"),
                'ø' => folded.push('o'),
                'đ' => folded.push('d'),
                'ł' => folded.push('l'),
                _ => folded.push(character),
            }
        }
    }
    folded.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folds_case_and_accents() {
        for (name, expected) in [
            ("IMG_01.JPG", "img_01.jpg"),
            ("Äpfel", "apfel"),
            ("A\u{308}pfel", "apfel"),
            ("STRASSE Straße STRAẞE", "strasse strasse strasse"),
            ("ΟΔΟΣ οδός", "οδοσ οδοσ"),
            ("İstanbul ısı", "istanbul isi"),
            ("Œuvre Łódź Øre Đà", "oeuvre lodz ore da"),
            ("\u{fb01}n ２０２７", "fin 2027"),
            ("Ёлка", "елка"),
            ("が", "か"),
            ("\u{301}", ""),
        ] {
            assert_eq!(folded(name.as_bytes()), expected.as_bytes(), "{name}");
        }
        assert_eq!(folded(b"A\xffB"), "a\u{fffd}b".as_bytes());
    }

    #[test]
    fn folding_preserves_substrings() {
        let name = "Žluťoučký_한글-ﷺ Ǆ \u{1f82}";
        let folded_name = String::from_utf8(folded(name.as_bytes())).expect("the name is UTF-8");
        let starts: Vec<usize> = name.char_indices().map(|(start, _)| start).collect();
        for (index, start) in starts.iter().enumerate() {
            for end in starts[index..].iter().copied().chain([name.len()]) {
                let part = String::from_utf8(folded(&name.as_bytes()[*start..end]))
                    .expect("the name is UTF-8");
                assert!(
                    folded_name.contains(&part),
                    "{:?}: {part:?} in {folded_name:?}",
                    &name[*start..end]
                );
            }
        }
    }
}
