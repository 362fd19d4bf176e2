//! The normalized form of paths that patterns are matched against.

use std::borrow::Cow;
use unicode_normalization::{UnicodeNormalization, is_nfc};

/// Maximum pattern length in bytes. This is `PATH_MAX` on Linux; see limits.h(0P).
pub const MAX_PATTERN_BYTES: usize = 4096;

/// Returns a name in Unicode NFC, or unchanged if it is not valid UTF-8. macOS writes decomposed
/// names and other systems composed ones, and a rule has to match both.
pub(super) fn normalized(name: &[u8]) -> Cow<'_, [u8]> {
    match std::str::from_utf8(name) {
        Ok(text) if !text.is_ascii() && !is_nfc(text) => {
            Cow::Owned(text.nfc().collect::<String>().into())
        }
        _ => Cow::Borrowed(name),
    }
}

/// A path as normalized names with slashes between them. The default is the root, which is empty.
///
/// A path of more than [`MAX_PATTERN_BYTES`] bytes keeps only its last name. Every folder on a path
/// is matched, so without this limit a path of 512 KiB would cost half a gigabyte of matching for
/// each pattern.
#[derive(Clone, Debug, Default)]
pub(super) struct MatchPath {
    bytes: Vec<u8>,
    name_start: usize,
    is_truncated: bool,
}

impl MatchPath {
    /// Appends a name.
    pub(super) fn push(&mut self, name: &[u8]) {
        let name = normalized(name);
        if self.is_truncated || self.bytes.len() + 1 + name.len() > MAX_PATTERN_BYTES {
            self.is_truncated = true;
            self.bytes.clear();
        } else if !self.is_root() {
            self.bytes.push(b'/');
        }
        self.name_start = self.bytes.len();
        self.bytes.extend_from_slice(&name);
    }

    /// Returns the path of `name` in this folder.
    pub(super) fn join(&self, name: &[u8]) -> Self {
        let mut path = self.clone();
        path.push(name);
        path
    }

    pub(super) fn is_root(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the whole path, or `None` if it is too long.
    pub(super) fn full_path(&self) -> Option<&[u8]> {
        if self.is_truncated {
            None
        } else {
            Some(&self.bytes)
        }
    }

    /// Returns the last name.
    pub(super) fn name(&self) -> &[u8] {
        &self.bytes[self.name_start..]
    }
}
