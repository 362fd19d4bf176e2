//! Decides which letters count as the same in a search. Names and searched texts pass through the same
//! function. Its results are only in memory, so it can change without a new store format.

use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::canonical_combining_class;

/// Returns a name, or a part of one, without case and accents. The result for a part is a part of the result
/// for the whole.
pub(super) fn plain(name: &[u8]) -> Vec<u8> {
    if name.is_ascii() {
        return name.to_ascii_lowercase();
    }
    let text = String::from_utf8_lossy(name);
    let mut plain = String::with_capacity(text.len());
    for letter in text.nfkd().filter(|letter| canonical_combining_class(*letter) == 0) {
        // In upper case, `ß` is `SS`, and all forms of sigma are the same. Only `ẞ` stays as it is there.
        let upper = letter.to_lowercase().flat_map(char::to_uppercase);
        for letter in upper.flat_map(char::to_lowercase) {
            match letter {
                // Unicode takes these for letters of their own, but people search for them like this.
                'æ' => plain.push_str("ae"),
                'œ' => plain.push_str("oe"),
                'ø' => plain.push('o'),
                'đ' => plain.push('d'),
                'ł' => plain.push('l'),
                _ => plain.push(letter),
            }
        }
    }
    plain.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_and_accents_make_no_difference() {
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
            assert_eq!(plain(name.as_bytes()), expected.as_bytes(), "{name}");
        }
        assert_eq!(plain(b"A\xffB"), "a\u{fffd}b".as_bytes());
    }

    #[test]
    fn a_part_stays_a_part() {
        let name = "Žluťoučký_한글-ﷺ Ǆ \u{1f82}";
        let whole = String::from_utf8(plain(name.as_bytes())).expect("the name is UTF-8");
        let starts: Vec<usize> = name.char_indices().map(|(start, _)| start).collect();
        for (index, start) in starts.iter().enumerate() {
            for end in starts[index..].iter().copied().chain([name.len()]) {
                let part =
                    String::from_utf8(plain(&name.as_bytes()[*start..end])).expect("the name is UTF-8");
                assert!(whole.contains(&part), "{:?}: {part:?} in {whole:?}", &name[*start..end]);
            }
        }
    }
}
