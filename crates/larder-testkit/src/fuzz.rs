//! A small mutation fuzzer, which randomly mutates valid inputs to find ones that make a parser
//! panic.
//!
//! Its interface uses only bytes and text, so it works in the unit tests of any crate, including
//! the crates that this one depends on. The generated inputs are determined entirely by
//! `LARDER_TEST_SEED`.
//!
//! The coverage-guided targets in `fuzz/` search much deeper, with the same checks and [`seeds`].

use crate::{Random, rounds};
use std::fs;
use std::ops::Range;
use std::path::Path;

/// The number of mutated inputs per parser at scale 1.
const RUNS: u64 = 2000;
/// The maximum number of mutations per input.
const MAX_MUTATIONS: u64 = 4;
/// The maximum length of a slice that is removed or repeated, in bytes.
const MAX_SLICE_BYTES: u64 = 16;
/// The maximum number of times a slice is repeated, as a power of two. Deep nesting and long lists
/// need many repetitions.
const MAX_REPEATS_LOG2: u64 = 6;

/// Tokens that are significant in various formats, and some multi-byte characters.
const SYNTAX: &[&str] = &[
    "\0", "\t", "\n", "\r\n", "\r\n\r\n", " ", "\"", "'", "\\", "\\x", "/", "//", "..", ".", "%",
    "%00", "%2F", "%ff", "+", "-", "--", ":", "::", ";", ",", "=", "==", "&", "&#0;", "?", "#",
    "*", "**", "!", "@", "[", "]", "(", ")", "{", "}", "<", "</", ">", "]]>", "null", "1e999",
    "NaN", "\u{e9}", "e\u{301}", "\u{958}", "\u{2028}",
];
/// The powers of two at the limits of integer types.
const INTEGER_LIMITS_LOG2: &[u32] = &[0, 7, 8, 15, 16, 31, 32, 63, 64];

/// Prints an input if its parser panics.
struct PrintOnPanic<'a>(&'a [u8]);

impl Drop for PrintOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("this input panics: b\"{}\"", self.0.escape_ascii());
        }
    }
}

/// Calls `parse` with each of `inputs` and then with many mutated copies. `inputs` must not be
/// empty.
///
/// # Panics
/// If `parse` panics. The offending input is printed.
pub fn fuzz<I: AsRef<[u8]>, T>(inputs: &[I], mut parse: impl FnMut(&[u8]) -> T) {
    let mut check = |input: &[u8]| {
        let _guard = PrintOnPanic(input);
        drop(parse(input));
    };
    inputs.iter().for_each(|input| check(input.as_ref()));
    let mut random = Random::seeded();
    for _ in 0..rounds(RUNS) {
        let input = random.choose(inputs).as_ref();
        let other = random.choose(inputs).as_ref();
        check(&mutate(&mut random, input, other));
    }
}

/// Returns the seed inputs of a parser, ordered by file name. For `webdav/xml`, these are the files
/// `fuzz/seeds/webdav/xml-*`.
///
/// # Panics
/// If there are none.
pub fn seeds(name: &str) -> Vec<Vec<u8>> {
    let (target, parser) = name.split_once('/').expect("the name starts with a target");
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../fuzz/seeds")
        .join(target);
    let prefix = format!("{parser}-");

    let mut paths: Vec<_> = fs::read_dir(folder)
        .expect("the target has seeds")
        .map(|entry| entry.expect("the folder is readable"))
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .map(|entry| entry.path())
        .collect();
    assert!(!paths.is_empty(), "{name} has no seeds");
    paths.sort();

    paths
        .iter()
        .map(|path| fs::read(path).expect("the seed is readable"))
        .collect()
}

/// Like [`fuzz`], but for a parser that takes text. Invalid UTF-8 is replaced with U+FFFD.
///
/// # Panics
/// Same as [`fuzz`].
pub fn fuzz_text<T>(inputs: &[&str], mut parse: impl FnMut(&str) -> T) {
    fuzz(inputs, |input| parse(&String::from_utf8_lossy(input)));
}

/// Returns `input` with one to four mutations, which may include splicing in the end of `other`.
pub fn mutate(random: &mut Random, input: &[u8], other: &[u8]) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for _ in 0..=random.below(MAX_MUTATIONS) {
        mutate_once(random, &mut bytes, other);
    }
    bytes
}

fn mutate_once(random: &mut Random, bytes: &mut Vec<u8>, other: &[u8]) {
    let at = random.below(bytes.len() as u64 + 1) as usize;
    let end = bytes
        .len()
        .min(at + random.below(MAX_SLICE_BYTES + 1) as usize);
    match random.below(7) {
        0 => bytes
            .iter_mut()
            .skip(at)
            .take(1)
            .for_each(|byte| *byte ^= 1_u8 << random.below(8)),
        1 => replace(bytes, at..end, &[]),
        2 => {
            let repeated = bytes[at..end].repeat(1_usize << random.below(MAX_REPEATS_LOG2 + 1));
            replace(bytes, at..at, &repeated);
        }
        // Setting all bits produces the largest number in a binary format.
        3 => bytes[at..end].fill(0xff),
        4 => replace(bytes, at..at, random.choose(SYNTAX).as_bytes()),
        5 => {
            let digits = digits_from(bytes, at);
            let sign = *random.choose(&["", "", "-", "+"]);
            let number =
                (1_u128 << random.choose(INTEGER_LIMITS_LOG2)) - u128::from(random.below(2));
            replace(bytes, digits, format!("{sign}{number}").as_bytes());
        }
        _ => {
            let from = random.below(other.len() as u64 + 1) as usize;
            bytes.truncate(at);
            bytes.extend_from_slice(&other[from..]);
        }
    }
}

fn replace(bytes: &mut Vec<u8>, range: Range<usize>, replacement: &[u8]) {
    drop(bytes.splice(range, replacement.iter().copied()));
}

/// Returns the range of the next run of digits at or after `at`, or an empty range at the end if
/// there is none.
fn digits_from(bytes: &[u8], at: usize) -> Range<usize> {
    let is_digit = |byte: &&u8| byte.is_ascii_digit();
    let start = at
        + bytes[at..]
            .iter()
            .take_while(|byte| !is_digit(byte))
            .count();
    start..start + bytes[start..].iter().take_while(is_digit).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_hit_integer_limits_and_splice_inputs() {
        let mut random = Random::new(1);
        let mut mutated = (0..100_000).map(|_| mutate(&mut random, b"length=5;", b"depth=1,"));
        assert!(mutated.any(|input| input == b"length=4294967296;"));
        assert!(mutated.any(|input| input == b"length=1,"));
    }
}
