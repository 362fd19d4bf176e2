//! The pattern of a rule: a plain path, or a .gitignore pattern with wildcards.
//!
//! A pattern without `*`, `?` and `[` is a path from the top of the project. A backslash escapes a special
//! character, and `\xHH` stands for a byte, so that every name can be written. All other patterns mean what
//! gitignore(5) says, without negation. Braces are rejected, because git takes them literally while the
//! `ignore` crate and rclone read them as alternatives.

use super::match_path::{MatchPath, PATTERN_BYTES_MAX, normalized};
use super::wildcard::Wildcard;
use larder_core::{DrivePath, Error, Name, Result};
use std::fmt::Write;
use std::sync::Arc;

/// A pattern: its text and its parsed form.
#[derive(Clone, Debug)]
pub struct Pattern {
    written: String,
    kind: Kind,
}

#[derive(Clone, Debug)]
enum Kind {
    /// A plain path, in the form of [`MatchPath::whole`].
    Path(Box<[u8]>),
    Wildcard(Arc<Wildcard>),
    /// A stored pattern that does not parse. It matches nothing.
    Invalid,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.written == other.written
    }
}

impl Eq for Pattern {}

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
        matches!(self.kind, Kind::Path(_))
    }

    pub(super) fn read(text: &str) -> Result<Self, Fault> {
        if text.is_empty() {
            return Err((0, 0, "is empty; write / for the whole project".into()));
        }
        if text.len() > PATTERN_BYTES_MAX {
            let word = text.chars().next().map_or(0, char::len_utf8);
            return Err((0, word, format!("starts a pattern of more than {PATTERN_BYTES_MAX} bytes")));
        }
        Ok(Self { written: text.to_owned(), kind: kind(text)? })
    }

    /// Returns a pattern that keeps its text and matches nothing.
    pub(super) fn invalid(text: &str) -> Self {
        Self { written: text.to_owned(), kind: Kind::Invalid }
    }

    /// Returns the path of a plain pattern, with normalized names.
    pub(super) fn path(&self) -> Option<DrivePath> {
        match &self.kind {
            Kind::Path(path) => DrivePath::parse(path).ok(),
            Kind::Wildcard(_) | Kind::Invalid => None,
        }
    }

    /// Returns true if the pattern matches `path` itself.
    pub(super) fn matches(&self, path: &MatchPath, is_folder: bool) -> bool {
        match &self.kind {
            Kind::Path(own) => path.whole() == Some(&own[..]),
            Kind::Wildcard(wildcard) => wildcard.matches(path, is_folder),
            Kind::Invalid => false,
        }
    }

    /// Returns true if the pattern could match something below `folder`.
    pub(super) fn may_match_below(&self, folder: &MatchPath) -> bool {
        match &self.kind {
            Kind::Path(own) if folder.is_root() => !own.is_empty(),
            Kind::Path(own) => folder
                .whole()
                .is_some_and(|folder| own.get(folder.len()) == Some(&b'/') && own.starts_with(folder)),
            Kind::Wildcard(wildcard) => wildcard.may_match_below(folder),
            Kind::Invalid => false,
        }
    }

    /// Returns true if the pattern matches every entry of `folder`.
    pub(super) fn matches_children(&self, folder: &MatchPath) -> bool {
        matches!(&self.kind, Kind::Wildcard(wildcard) if wildcard.matches_children(folder))
    }

    /// Returns the cost of matching one name, in the unit of [`COST_MAX`](super::COST_MAX).
    pub(super) fn cost(&self) -> usize {
        match &self.kind {
            Kind::Wildcard(wildcard) => wildcard.cost(),
            Kind::Path(_) | Kind::Invalid => 1,
        }
    }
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

fn kind(text: &str) -> Result<Kind, Fault> {
    let mut path = MatchPath::default();
    let mut has_wildcard = false;
    let mut byte_escape = None;
    let mut at = 0;
    for name in text.split('/') {
        let scanned = scan(at, name)?;
        let fault = |why: String| (at, name.len(), why);
        byte_escape = byte_escape.or(scanned.byte_escape);
        if scanned.has_wildcard {
            has_wildcard = true;
            Wildcard::check_name(name).map_err(|why| fault(format!("is not a valid pattern: {why}")))?;
        } else if !name.is_empty() {
            let name = Name::new(normalized(&scanned.bytes));
            path.push(name.map_err(|error| fault(format!("is not a valid name: {error}")))?.as_bytes());
        }
        at += name.len() + 1;
    }
    if !has_wildcard {
        let too_long = || (0, text.len(), format!("is a path of more than {PATTERN_BYTES_MAX} bytes"));
        return Ok(Kind::Path(path.whole().ok_or_else(too_long)?.into()));
    }
    match byte_escape {
        Some(at) => Err((at, 4, "cannot be combined with wildcards; write ? for the byte".to_owned())),
        None => Ok(Kind::Wildcard(Arc::new(Wildcard::new(text)))),
    }
}

/// One name of a pattern.
#[derive(Default)]
struct ScannedName {
    /// The name with its escapes resolved.
    bytes: Vec<u8>,
    has_wildcard: bool,
    /// The offset in the pattern of a `\xHH`.
    byte_escape: Option<usize>,
}

/// Resolves the escapes of a name that starts at byte `at` of the pattern, and looks for wildcards.
fn scan(at: usize, name: &str) -> Result<ScannedName, Fault> {
    let mut scanned = ScannedName::default();
    let mut letters = name.char_indices();
    while let Some((offset, mut letter)) = letters.next() {
        let fault = |len: usize, why: &str| (at + offset, len, why.to_owned());
        match letter {
            '*' if name[offset..].starts_with("**") && name != "**" => {
                return Err(fault(2, "must stand alone between slashes, as in a/**/b"));
            }
            '*' | '?' | '[' => scanned.has_wildcard = true,
            '{' | '}' => {
                let why =
                    "is not supported; write one rule per alternative, or \\{ and \\} for the characters";
                return Err(fault(1, why));
            }
            '\\' if name[offset..].starts_with("\\x") => {
                scanned.bytes.push(escaped_byte(&name[offset..]).map_err(|(len, why)| fault(len, why))?);
                scanned.byte_escape = Some(at + offset);
                // Skips the x and both digits.
                letters.nth(2);
                continue;
            }
            '\\' => letter = letters.next().ok_or_else(|| fault(1, "is not followed by a character"))?.1,
            _ => {}
        }
        scanned.bytes.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
    }
    Ok(scanned)
}

/// Parses the `\xHH` at the start of `text`. An error has the length of the wrong part and the reason.
fn escaped_byte(text: &str) -> Result<u8, (usize, &'static str)> {
    let digits = text.get(2..4).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
    match digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
        None => Err((2, "is not followed by two hexadecimal digits")),
        Some(0 | b'/') => Err((4, "cannot occur in a name")),
        Some(byte) => Ok(byte),
    }
}
