//! Rule patterns: either a plain path, or a `.gitignore` pattern with wildcards.
//!
//! A pattern without `*`, `?` or `[` is a path relative to the project root. A backslash escapes a
//! special character and `\xHH` stands for a byte, so any name can be expressed. All other patterns
//! follow gitignore(5), without negation. Braces are rejected, because git treats them literally
//! whereas the `ignore` crate and rclone treat them as alternatives.

use super::match_path::{MAX_PATTERN_BYTES, MatchPath, normalized};
use super::wildcard::Wildcard;
use larder_core::{DrivePath, Error, Name, NodeKind, Result};
use std::fmt::Write;
use std::sync::Arc;

/// A pattern: its text and its parsed form.
#[derive(Clone, Debug)]
pub struct Pattern {
    source: String,
    kind: Kind,
}

#[derive(Clone, Debug)]
enum Kind {
    /// A plain path, in the form of [`MatchPath::full_path`].
    Path(Box<[u8]>),
    Wildcard(Arc<Wildcard>),
    /// A stored pattern that does not parse. It matches nothing.
    Invalid,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.source == other.source
    }
}

impl Eq for Pattern {}

/// An error in a pattern: byte offset, length in bytes, and reason.
pub(super) type SyntaxError = (usize, usize, String);

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// `Invalid`, naming the offending part, its position and the reason.
    pub fn parse(text: &str) -> Result<Self> {
        Self::parse_raw(text).map_err(|(at, len, why)| {
            let character = text[..at].chars().count() + 1;
            let word = &text[at..at + len];
            Error::invalid(format!(
                "invalid pattern {text:?}: {word:?} at character {character} {why}"
            ))
        })
    }

    /// Returns the pattern that matches exactly this path.
    ///
    /// # Errors
    /// `Invalid` if the pattern would be longer than [`MAX_PATTERN_BYTES`].
    pub fn from_path(path: &DrivePath) -> Result<Self> {
        let mut source = String::from("/");
        for name in path.names() {
            if source.len() > 1 {
                source.push('/');
            }
            if let Ok(text) = std::str::from_utf8(name.as_bytes()) {
                for character in text.chars() {
                    write_char(&mut source, character);
                }
                continue;
            }

            // In a name that is not valid UTF-8, keep the ASCII characters and escape the other
            // bytes. All of them are compared as bytes.
            for &byte in name.as_bytes() {
                if byte.is_ascii() {
                    write_char(&mut source, char::from(byte));
                } else {
                    write_byte(&mut source, byte);
                }
            }
        }
        Self::parse(&source)
    }

    /// Returns the pattern as it was written.
    pub fn as_str(&self) -> &str {
        &self.source
    }

    /// Returns true if the pattern is a plain path.
    pub fn is_path(&self) -> bool {
        matches!(self.kind, Kind::Path(_))
    }

    /// Returns the path of a plain pattern as it was spelled. Unlike the normalized path, it can be
    /// looked up in a catalog.
    pub fn literal_path(&self) -> Option<DrivePath> {
        if !self.is_path() {
            return None;
        }
        let mut names = Vec::new();
        for name in self.source.split('/').filter(|name| !name.is_empty()) {
            names.push(Name::new(scan_name(0, name).ok()?.bytes).ok()?);
        }
        Some(names.into())
    }

    pub(super) fn parse_raw(text: &str) -> Result<Self, SyntaxError> {
        if text.is_empty() {
            return Err((0, 0, "is empty; write / for the whole project".into()));
        }
        if text.len() > MAX_PATTERN_BYTES {
            let first_char_len = text.chars().next().map_or(0, char::len_utf8);
            return Err((
                0,
                first_char_len,
                format!("starts a pattern of more than {MAX_PATTERN_BYTES} bytes"),
            ));
        }
        Ok(Self {
            source: text.to_owned(),
            kind: kind(text)?,
        })
    }

    /// Returns a pattern that keeps its text and matches nothing.
    pub(super) fn invalid(text: &str) -> Self {
        Self {
            source: text.to_owned(),
            kind: Kind::Invalid,
        }
    }

    /// Returns the path of a plain pattern, with normalized names.
    pub(super) fn path(&self) -> Option<DrivePath> {
        match &self.kind {
            Kind::Path(path) => DrivePath::parse(path).ok(),
            Kind::Wildcard(_) | Kind::Invalid => None,
        }
    }

    /// Returns true if the pattern matches `path` itself.
    pub(super) fn matches(&self, path: &MatchPath, node_kind: NodeKind) -> bool {
        match &self.kind {
            Kind::Path(pattern_path) => path.full_path() == Some(&pattern_path[..]),
            Kind::Wildcard(wildcard) => wildcard.matches(path, node_kind),
            Kind::Invalid => false,
        }
    }

    /// Returns true if the pattern could match something below `folder`.
    pub(super) fn may_match_below(&self, folder: &MatchPath) -> bool {
        match &self.kind {
            Kind::Path(pattern_path) if folder.is_root() => !pattern_path.is_empty(),
            Kind::Path(pattern_path) => folder.full_path().is_some_and(|folder| {
                pattern_path.get(folder.len()) == Some(&b'/') && pattern_path.starts_with(folder)
            }),
            Kind::Wildcard(wildcard) => wildcard.may_match_below(folder),
            Kind::Invalid => false,
        }
    }

    /// Returns true if the pattern matches every entry of `folder`.
    pub(super) fn matches_children(&self, folder: &MatchPath) -> bool {
        matches!(&self.kind, Kind::Wildcard(wildcard) if wildcard.matches_children(folder))
    }

    /// Returns the cost of matching one name, in the unit of [`MAX_COST`](super::MAX_COST).
    pub(super) fn cost(&self) -> usize {
        match &self.kind {
            Kind::Wildcard(wildcard) => wildcard.cost(),
            Kind::Path(_) | Kind::Invalid => 1,
        }
    }
}

fn write_char(source: &mut String, character: char) {
    match character {
        '\\' | '*' | '?' | '[' | ']' | '{' | '}' | '"' => source.extend(['\\', character]),
        control if control.is_ascii_control() => write_byte(source, control as u8),
        character => source.push(character),
    }
}

fn write_byte(source: &mut String, byte: u8) {
    write!(source, "\\x{byte:02X}").expect("writing to a String succeeds");
}

fn kind(text: &str) -> Result<Kind, SyntaxError> {
    let mut path = MatchPath::default();
    let mut has_wildcard = false;
    let mut byte_escape = None;
    let mut at = 0;
    for name in text.split('/') {
        let scanned = scan_name(at, name)?;
        let syntax_error = |why: String| (at, name.len(), why);
        byte_escape = byte_escape.or(scanned.byte_escape_offset);
        if scanned.has_wildcard {
            has_wildcard = true;
            Wildcard::check_name(name)
                .map_err(|why| syntax_error(format!("is not a valid pattern: {why}")))?;
        } else if !name.is_empty() {
            let name = Name::new(normalized(&scanned.bytes))
                .map_err(|error| syntax_error(format!("is not a valid name: {error}")))?;
            path.push(name.as_bytes());
        }
        at += name.len() + 1;
    }

    if !has_wildcard {
        let Some(full_path) = path.full_path() else {
            let why = format!("is a path of more than {MAX_PATTERN_BYTES} bytes");
            return Err((0, text.len(), why));
        };
        return Ok(Kind::Path(full_path.into()));
    }
    if let Some(at) = byte_escape {
        let why = "cannot be combined with wildcards; write ? for the byte";
        return Err((at, r"\xNN".len(), why.to_owned()));
    }
    Ok(Kind::Wildcard(Arc::new(Wildcard::new(text))))
}

/// One path component of a pattern.
#[derive(Default)]
struct ScannedName {
    /// The name with its escapes resolved.
    bytes: Vec<u8>,
    has_wildcard: bool,
    /// The offset of a `\xHH` escape in the pattern, if this name contains one.
    byte_escape_offset: Option<usize>,
}

/// Resolves the escapes of a name that starts at byte `at` of the pattern, and looks for wildcards.
fn scan_name(at: usize, name: &str) -> Result<ScannedName, SyntaxError> {
    let mut scanned = ScannedName::default();
    let mut characters = name.char_indices();
    while let Some((offset, mut character)) = characters.next() {
        let syntax_error = |len: usize, why: &str| (at + offset, len, why.to_owned());
        match character {
            '*' if name[offset..].starts_with("**") && name != "**" => {
                return Err(syntax_error(
                    2,
                    "must stand alone between slashes, as in a/**/b",
                ));
            }
            '*' | '?' | '[' => scanned.has_wildcard = true,
            '{' | '}' => {
                let why = "is not supported; write one rule per alternative, or \\{ and \\} for \
                           the characters";
                return Err(syntax_error(1, why));
            }
            '\\' if name[offset..].starts_with("\\x") => {
                let byte = parse_byte_escape(&name[offset..])
                    .map_err(|(len, why)| syntax_error(len, why))?;
                scanned.bytes.push(byte);
                scanned.byte_escape_offset = Some(at + offset);
                // Skips the x and both digits.
                characters.nth(2);
                continue;
            }
            '\\' => match characters.next() {
                Some((_, escaped)) => character = escaped,
                None => return Err(syntax_error(1, "is not followed by a character")),
            },
            _ => {}
        }

        scanned
            .bytes
            .extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    }
    Ok(scanned)
}

/// Parses the `\xHH` at the start of `text`. An error holds the length of the invalid part and the
/// reason.
fn parse_byte_escape(text: &str) -> Result<u8, (usize, &'static str)> {
    let digits = text
        .get(2..4)
        .filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
    match digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
        None => Err((2, "is not followed by two hexadecimal digits")),
        Some(0 | b'/') => Err((4, "cannot occur in a name")),
        Some(byte) => Ok(byte),
    }
}
