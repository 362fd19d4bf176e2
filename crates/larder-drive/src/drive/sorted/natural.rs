//! The order in which people expect names: `a` next to `A` and `Ä`, and 2 before 10. It is the same
//! in every language, so that one index serves all users.

use std::cmp::Ordering;

/// A name that compares in natural order. Names that differ only in case, accents or leading zeros
/// compare by their bytes, so different names are never equal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct NaturalName<'a> {
    pub bytes: &'a [u8],
    /// The name with its case and accents folded.
    pub folded: &'a [u8],
}

impl Ord for NaturalName<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        // Names in one folder often share a long prefix. Skip it, but never start in the middle of
        // a number.
        let mut start = self
            .folded
            .iter()
            .zip(other.folded)
            .take_while(|(left, right)| left == right)
            .count();
        while start > 0 && self.folded[start - 1].is_ascii_digit() {
            start -= 1;
        }
        let order = tokens(&self.folded[start..]).cmp(tokens(&other.folded[start..]));
        order.then_with(|| self.bytes.cmp(other.bytes))
    }
}

impl PartialOrd for NaturalName<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A number or a single byte of a name. The variants are declared in sort order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Token<'a> {
    Punctuation(u8),
    /// The number of digits without leading zeros, and those digits. They may not fit in any
    /// integer.
    Number(usize, &'a [u8]),
    Letter(u8),
}

fn tokens(text: &[u8]) -> impl Iterator<Item = Token<'_>> {
    text.chunk_by(|left, right| left.is_ascii_digit() && right.is_ascii_digit())
        .map(|token| match token[0] {
            b'0'..=b'9' => {
                let zeros = token.iter().take_while(|digit| **digit == b'0').count();
                Token::Number(token.len() - zeros, &token[zeros..])
            }
            byte if byte.is_ascii_alphabetic() || !byte.is_ascii() => Token::Letter(byte),
            byte => Token::Punctuation(byte),
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::folded;

    #[test]
    fn names_sort_as_people_expect() {
        let sorted = "_old|~tmp|0|007|7|10|99999999999999999999999|100000000000000000000000|A|a|a 9|a1|Äpfel|\
                      apple|Bank|v1.9|v1.10|Zoo 7|zoo 7b|Zoo 19|Zoo 69|Zoo 70|Zoo 100|Zoo folder|ёлка|Яма";
        let names: Vec<_> = sorted
            .split('|')
            .map(|name| (name, folded(name.as_bytes())))
            .collect();
        let natural = |index: usize| NaturalName {
            bytes: names[index].0.as_bytes(),
            folded: &names[index].1,
        };
        for (left, (left_name, _)) in names.iter().enumerate() {
            for (right, (right_name, _)) in names.iter().enumerate() {
                assert_eq!(
                    natural(left).cmp(&natural(right)),
                    left.cmp(&right),
                    "{left_name}, {right_name}"
                );
            }
        }
    }
}
