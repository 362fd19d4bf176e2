//! Patterns for paths: a plain path, or a glob.
//!
//! The syntax is that of .gitignore without negation: `*`, `?`, `[a-z]` and `[!a-z]` within a name,
//! `**` for any number of folders, a backslash to escape a special character, and `\xHH` for a byte.
//! A pattern without `*`, `?` and `[` is a path from the top of the project. A glob with a slash
//! starts at the top, too; a glob without one matches in any folder. Alternatives in braces are
//! refused, because users of rclone would expect them to work. Source: gitignore(5) § PATTERN FORMAT.

use super::glob::{self, Token};
use super::name_pattern::{NamePattern, PreparedName};
use larder_core::{DrivePath, Error, Name, Result};
use std::fmt::Write;

/// The longest pattern, in bytes. Source: PATH_MAX of limits.h(0P) on Linux.
pub const PATTERN_BYTES_MAX: usize = 4096;
/// The most names in a glob. The state of a match has one bit for each, in one word.
pub const GLOB_NAMES_MAX: usize = 60;
/// The cost of one search step for one unit of a name, relative to a comparison.
const SEARCH_COST: usize = 16;

/// A pattern: its text and its compiled form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    written: String,
    parts: Parts,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Parts {
    Path(Vec<Box<[u8]>>),
    Glob(Vec<PatternPart>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PatternPart {
    /// `**`
    Folders,
    Name(NamePattern),
}

/// Prepares a path for comparison.
pub(super) fn prepared_names(path: &DrivePath) -> Vec<PreparedName> {
    path.names().iter().map(prepared_name).collect()
}

/// Prepares a name for comparison.
pub(super) fn prepared_name(name: &Name) -> PreparedName {
    PreparedName::new(glob::composed(name.as_bytes()).into_owned())
}

/// The part of a pattern that the names of a path have matched so far. It fits into one word, because a
/// request keeps it for many folders.
///
/// The three high bits are flags. The low bits are the positions: for a glob, one bit for each position in
/// the pattern that the names so far can lead to; for a plain path, the number of matched names plus one, or
/// 0 after a mismatch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress(u64);

const AT: u64 = 1 << 63;
const PARENT: u64 = 1 << 62;
const ABOVE: u64 = 1 << 61;
const PLACES: u64 = ABOVE - 1;
const _: () = assert!(GLOB_NAMES_MAX < ABOVE.trailing_zeros() as usize, "the positions fit below the flags");

impl Progress {
    /// Returns true if the pattern matches the path.
    pub(super) fn at(self) -> bool {
        self.0 & AT != 0
    }

    /// Returns true if the pattern matches the parent folder of the path.
    pub(super) fn parent(self) -> bool {
        self.0 & PARENT != 0
    }

    /// Returns true if the pattern matches any folder above the path.
    pub(super) fn above(self) -> bool {
        self.0 & ABOVE != 0
    }

    fn places(self) -> u64 {
        self.0 & PLACES
    }
}

/// An error in a pattern: byte offset, length in bytes, and reason.
pub(super) type Fault = (usize, usize, String);

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// `Invalid`, with the wrong part, its position and the reason.
    pub fn parse(text: &str) -> Result<Self> {
        Self::read(text).map_err(|(at, len, why)| {
            let character = text[..at].chars().count() + 1;
            let word = &text[at..at + len];
            Error::invalid(format!("invalid pattern {text:?}: {word:?} at character {character} {why}"))
        })
    }

    /// Returns the pattern that matches exactly this path.
    ///
    /// # Errors
    /// `Invalid` if the pattern would be longer than [`PATTERN_BYTES_MAX`].
    pub fn of_path(path: &DrivePath) -> Result<Self> {
        let mut written = String::from("/");
        for name in path.names() {
            written.extend((written.len() > 1).then_some('/'));
            match std::str::from_utf8(name.as_bytes()) {
                Ok(text) => text.chars().for_each(|letter| write_letter(&mut written, letter)),
                // In a name that is not valid UTF-8, ASCII letters are compared as bytes, too.
                Err(_) => name.as_bytes().iter().for_each(|byte| {
                    if byte.is_ascii() {
                        write_letter(&mut written, char::from(*byte))
                    } else {
                        write_byte(&mut written, *byte)
                    }
                }),
            }
        }
        Self::parse(&written)
    }

    /// Returns the pattern as it was written.
    pub fn as_str(&self) -> &str {
        &self.written
    }

    /// Returns true if the pattern is a plain path.
    pub fn is_path(&self) -> bool {
        matches!(self.parts, Parts::Path(_))
    }

    pub(super) fn read(text: &str) -> Result<Self, Fault> {
        if text.is_empty() {
            return Err((0, 0, "is empty; write / for the whole project".into()));
        }
        if text.len() > PATTERN_BYTES_MAX {
            let word = text.chars().next().map_or(0, char::len_utf8);
            return Err((0, word, format!("starts a pattern of more than {PATTERN_BYTES_MAX} bytes")));
        }
        let read = parts(text)?;
        // The text is parsed again after composing all of it, so that characters in classes are
        // composed, too. The first parse reports errors with their position in the original text.
        let composed = glob::composed_pattern(text);
        let parts = if composed == text {
            read
        } else {
            // A name may be too long in this form only. Positions in it are not positions in the text.
            parts(&composed).map_err(|(_, _, why)| (0, text.len(), why))?
        };
        Ok(Self { written: text.to_owned(), parts })
    }

    /// Returns the names of a plain path; `None` for a glob.
    pub(super) fn path(&self) -> Option<Vec<PreparedName>> {
        match &self.parts {
            Parts::Path(names) => Some(names.iter().map(|name| PreparedName::new(name.to_vec())).collect()),
            Parts::Glob(_) => None,
        }
    }

    /// Matches the pattern against the names of `path`.
    pub(super) fn match_path(&self, path: &[PreparedName]) -> Progress {
        let mut progress = self.start();
        path.iter().for_each(|name| self.step(&mut progress, name));
        progress
    }

    fn start(&self) -> Progress {
        let places = match &self.parts {
            Parts::Path(_) => 1,
            Parts::Glob(parts) => skip_folders(parts, 1),
        };
        Progress(places | if self.is_end(places) { AT } else { 0 })
    }

    /// Advances `progress` from a folder to the entry `name` in it.
    pub(super) fn step(&self, progress: &mut Progress, name: &PreparedName) {
        let was = progress.places();
        let places = match &self.parts {
            Parts::Path(names) => {
                let there = was.checked_sub(1).and_then(|at| names.get(at as usize));
                let goes_on = there.is_some_and(|there| **there == *name.composed);
                if goes_on { was + 1 } else { 0 }
            }
            Parts::Glob(parts) => glob_step(parts, was, name),
        };
        let above = if progress.at() { PARENT | ABOVE } else { progress.0 & ABOVE };
        *progress = Progress(places | above | if self.is_end(places) { AT } else { 0 });
    }

    fn is_end(&self, places: u64) -> bool {
        match &self.parts {
            Parts::Path(names) => places == names.len() as u64 + 1,
            Parts::Glob(parts) => places & 1 << parts.len() != 0,
        }
    }

    /// Returns true if the pattern could match something below.
    pub(super) fn may_match_below(&self, progress: &Progress) -> bool {
        match &self.parts {
            Parts::Path(names) => (1..=names.len() as u64).contains(&progress.places()),
            Parts::Glob(parts) => progress.places() & ((1 << parts.len()) - 1) != 0,
        }
    }

    /// Returns true if the pattern matches everything directly below.
    pub(super) fn matches_children(&self, progress: &Progress) -> bool {
        match &self.parts {
            Parts::Path(_) => false,
            Parts::Glob(parts) => (0..parts.len())
                .any(|index| progress.places() >> index & 1 == 1 && is_one_any_name(&parts[index..])),
        }
    }

    /// Returns the cost of matching one name: 1 for each name in the pattern, more for pieces that
    /// have to be searched for.
    pub(super) fn cost(&self) -> usize {
        match &self.parts {
            Parts::Path(_) => 1,
            Parts::Glob(parts) => parts
                .iter()
                .map(|part| match part {
                    PatternPart::Folders => 1,
                    PatternPart::Name(name) => 1 + SEARCH_COST * name.searches(),
                })
                .sum(),
        }
    }
}

/// Returns the positions to which `name` leads from `places`, following all alternatives at once.
fn glob_step(parts: &[PatternPart], places: u64, name: &PreparedName) -> u64 {
    let mut next = 0;
    let mut left = places & ((1 << parts.len()) - 1);
    while left != 0 {
        let index = left.trailing_zeros() as usize;
        left &= left - 1;
        match &parts[index] {
            PatternPart::Folders => next |= 1 << index,
            PatternPart::Name(one) if one.matches(name) => next |= 1 << (index + 1),
            PatternPart::Name(_) => {}
        }
    }
    skip_folders(parts, next)
}

/// Adds the positions after each `**` that is reached, because `**` also matches zero folders.
fn skip_folders(parts: &[PatternPart], mut places: u64) -> u64 {
    for (index, part) in parts.iter().enumerate() {
        if *part == PatternPart::Folders && places >> index & 1 == 1 {
            places |= 1 << (index + 1);
        }
    }
    places
}

/// Returns true if the parts match any single name: exactly one `*`, and otherwise only `**`.
fn is_one_any_name(parts: &[PatternPart]) -> bool {
    let is_any =
        |part: &&PatternPart| matches!(part, PatternPart::Name(name) if *name.tokens() == [Token::Many]);
    let folders = parts.iter().filter(|part| **part == PatternPart::Folders).count();
    parts.iter().filter(is_any).count() == 1 && folders + 1 == parts.len()
}

fn write_letter(written: &mut String, letter: char) {
    match letter {
        '\\' | '*' | '?' | '[' | ']' | '{' | '}' | '"' => written.extend(['\\', letter]),
        control if control.is_ascii_control() => write_byte(written, control as u8),
        letter => written.push(letter),
    }
}

fn write_byte(written: &mut String, byte: u8) {
    write!(written, "\\x{byte:02X}").expect("writing to a String succeeds");
}

fn parts(text: &str) -> Result<Parts, Fault> {
    let mut parts = Vec::new();
    let mut at = 0;
    for name in text.split('/') {
        match name {
            "" => {}
            "**" => parts.push(PatternPart::Folders),
            name => parts.push(PatternPart::Name(NamePattern::new(tokens(at, name)?))),
        }
        at += name.len() + 1;
    }
    let is_one = |token: &Token| matches!(token, Token::One(_));
    if parts.iter().all(|part| matches!(part, PatternPart::Name(name) if name.tokens().iter().all(is_one))) {
        let names = parts.iter().map(|part| match part {
            PatternPart::Name(name) => plain_name(name.tokens()),
            PatternPart::Folders => unreachable!("all parts are names"),
        });
        return Ok(Parts::Path(names.collect()));
    }
    if !text.trim_end_matches('/').contains('/') {
        parts.insert(0, PatternPart::Folders);
    }
    parts.dedup_by(|next, last| *next == PatternPart::Folders && *last == PatternPart::Folders);
    if parts.last() == Some(&PatternPart::Folders) {
        // A pattern that ends in /** matches the contents of the folder, not the folder itself.
        parts.push(PatternPart::Name(NamePattern::new(vec![Token::Many])));
    }
    if parts.len() > GLOB_NAMES_MAX {
        return Err((0, text.len(), format!("has more than {GLOB_NAMES_MAX} names")));
    }
    Ok(Parts::Glob(parts))
}

fn plain_name(tokens: &[Token]) -> Box<[u8]> {
    let units = tokens.iter().filter_map(|token| match token {
        Token::One(unit) => Some(*unit),
        _ => None,
    });
    glob::composed(&glob::bytes(units)).into()
}

/// Splits one name of a pattern into tokens. The name starts at byte `at` of the pattern.
fn tokens(at: usize, name: &str) -> Result<Vec<Token>, Fault> {
    let mut tokens = Vec::new();
    let mut rest = name;
    while let Some(letter) = rest.chars().next() {
        let here = at + name.len() - rest.len();
        let fault = |len: usize, why: &str| Err((here, len, why.to_owned()));
        let (token, len) = match letter {
            '*' if rest.starts_with("**") => {
                return fault(2, "must stand alone between slashes, as in a/**/b");
            }
            '*' => (Token::Many, 1),
            '?' => (Token::Any, 1),
            '[' => class(rest).ok_or_else(|| {
                (here, 1, "opens a class without a closing ]; write \\[ for the character itself".to_owned())
            })?,
            '{' | '}' => {
                return fault(
                    1,
                    "is not supported; write one rule per alternative, or \\{ and \\} for the characters",
                );
            }
            '\\' => escaped(rest).map_err(|(len, why)| (here, len, why.to_owned()))?,
            letter => (Token::One(u32::from(letter)), letter.len_utf8()),
        };
        tokens.push(token);
        rest = &rest[len..];
    }
    let is_plain = tokens.iter().all(|token| matches!(token, Token::One(_)));
    let plain = is_plain.then(|| plain_name(&tokens));
    match plain.map(Name::new) {
        Some(Err(error)) => Err((at, name.len(), format!("is not a valid name: {error}"))),
        _ => Ok(tokens),
    }
}

/// Parses a backslash escape and returns its length, too.
fn escaped(rest: &str) -> Result<(Token, usize), (usize, &'static str)> {
    let letter = rest[1..].chars().next().ok_or((1, "is not followed by a character"))?;
    if letter != 'x' {
        return Ok((Token::One(u32::from(letter)), 1 + letter.len_utf8()));
    }
    let digits = rest.get(2..4).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
    let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
    match byte.ok_or((2, "is not followed by two hexadecimal digits"))? {
        0 | b'/' => Err((4, "cannot occur in a name")),
        byte => Ok((Token::One(glob::byte_unit(byte)), 4)),
    }
}

/// Parses a character class and returns its length, too. A `]` in first place is a member.
fn class(rest: &str) -> Option<(Token, usize)> {
    let is_negated = rest[1..].starts_with(['!', '^']);
    let mut at = 1 + usize::from(is_negated);
    let first = at;
    let mut ranges = Vec::new();
    loop {
        let low = rest[at..].chars().next()?;
        if low == ']' && at > first {
            return Some((Token::Class { is_negated, ranges }, at + 1));
        }
        at += low.len_utf8();
        let high =
            rest[at..].strip_prefix('-').and_then(|rest| rest.chars().next()).filter(|high| *high != ']');
        at += high.map_or(0, |high| 1 + high.len_utf8());
        ranges.push((u32::from(low), u32::from(high.unwrap_or(low))));
    }
}
