//! Changes valid inputs at random, to find those at which a parser panics.
//!
//! Parsers see bytes and text only. So this works beside the code of any crate, also of those that this one
//! uses. The inputs depend on `LARDER_TEST_SEED` only.

use crate::{Random, scaled};
use std::ops::Range;

/// How many changed inputs a parser gets at scale 1.
const RUNS: u64 = 2000;
/// The most changes of an input.
const CHANGES_MAX: u64 = 4;
/// The longest piece that is removed or repeated, in bytes.
const PIECE_MAX_BYTES: u64 = 16;
/// The most repetitions of a piece, as a power of two. Deep nesting and long lists need many.
const REPEATS_MAX_LOG: u64 = 6;

/// Text that has a meaning in some format, and characters of several bytes.
const SYNTAX: &[&str] = &[
    "\0", "\t", "\n", "\r\n", "\r\n\r\n", " ", "\"", "'", "\\", "\\x", "/", "//", "..", ".", "%", "%00",
    "%2F", "%ff", "+", "-", "--", ":", "::", ";", ",", "=", "==", "&", "&#0;", "?", "#", "*", "**", "!", "@",
    "[", "]", "(", ")", "{", "}", "<", "</", ">", "]]>", "null", "1e999", "NaN", "\u{e9}", "e\u{301}",
    "\u{958}", "\u{2028}",
];
/// Powers of two at which types of numbers end.
const LIMITS_LOG: &[u32] = &[0, 7, 8, 15, 16, 31, 32, 63, 64];

/// Prints an input if its parser panics.
struct Shown<'a>(&'a [u8]);

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("this input panics: b\"{}\"", self.0.escape_ascii());
        }
    }
}

/// Passes `inputs`, at least one, and thousands of changed copies to `parse`, which must not panic.
///
/// # Panics
/// If `parse` does. The input is printed.
pub fn fuzz<I: AsRef<[u8]>, T>(inputs: &[I], mut parse: impl FnMut(&[u8]) -> T) {
    let mut check = |input: &[u8]| {
        let _shown = Shown(input);
        drop(parse(input));
    };
    inputs.iter().for_each(|input| check(input.as_ref()));
    let mut random = Random::seeded();
    for _ in 0..scaled(RUNS) {
        let input = random.one_of(inputs).as_ref();
        let other = random.one_of(inputs).as_ref();
        check(&changed(&mut random, input, other));
    }
}

/// Does the same for a parser of text. What is not UTF-8 becomes U+FFFD.
///
/// # Panics
/// Same as [`fuzz`].
pub fn fuzz_text<T>(inputs: &[&str], mut parse: impl FnMut(&str) -> T) {
    fuzz(inputs, |input| parse(&String::from_utf8_lossy(input)));
}

/// Returns `input` with one to four changes. It may end as `other` does.
pub fn changed(random: &mut Random, input: &[u8], other: &[u8]) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for _ in 0..=random.below(CHANGES_MAX) {
        change(random, &mut bytes, other);
    }
    bytes
}

fn change(random: &mut Random, bytes: &mut Vec<u8>, other: &[u8]) {
    let at = random.below(bytes.len() as u64 + 1) as usize;
    let end = bytes.len().min(at + random.below(PIECE_MAX_BYTES + 1) as usize);
    match random.below(7) {
        0 => bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1_u8 << random.below(8)),
        1 => replace(bytes, at..end, &[]),
        2 => {
            let piece = bytes[at..end].repeat(1_usize << random.below(REPEATS_MAX_LOG + 1));
            replace(bytes, at..at, &piece);
        }
        // All ones are the highest number of a binary format.
        3 => bytes[at..end].fill(0xff),
        4 => replace(bytes, at..at, random.one_of(SYNTAX).as_bytes()),
        5 => {
            let digits = digits_from(bytes, at);
            let sign = *random.one_of(&["", "", "-", "+"]);
            let number = (1_u128 << random.one_of(LIMITS_LOG)) - u128::from(random.below(2));
            replace(bytes, digits, format!("{sign}{number}").as_bytes());
        }
        _ => {
            let from = random.below(other.len() as u64 + 1) as usize;
            bytes.truncate(at);
            bytes.extend_from_slice(&other[from..]);
        }
    }
}

fn replace(bytes: &mut Vec<u8>, range: Range<usize>, by: &[u8]) {
    drop(bytes.splice(range, by.iter().copied()));
}

/// Returns where the next digits are, from `at` on. Without any, this is the end.
fn digits_from(bytes: &[u8], at: usize) -> Range<usize> {
    let is_digit = |byte: &&u8| byte.is_ascii_digit();
    let start = at + bytes[at..].iter().take_while(|byte| !is_digit(byte)).count();
    start..start + bytes[start..].iter().take_while(is_digit).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_reach_limits_of_numbers_and_mix_inputs() {
        let mut random = Random::new(1);
        let mut made = (0..100_000).map(|_| changed(&mut random, b"length=5;", b"depth=1,"));
        assert!(made.any(|input| input == b"length=4294967296;"));
        assert!(made.any(|input| input == b"length=1,"));
    }
}
