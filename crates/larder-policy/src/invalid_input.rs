//! Error messages for invalid user input that point at the offending word.

use larder_core::Error;

/// A string entered by the user.
#[derive(Clone, Copy)]
pub(crate) struct Input<'a> {
    /// The kind of input, such as `rate`.
    pub(crate) kind: &'a str,
    /// The whole text.
    pub(crate) text: &'a str,
}

impl Input<'_> {
    /// Returns an `Invalid` error that names `word`, its position in the text, and the reason.
    /// `word` must be a slice of the text.
    pub(crate) fn invalid_word(self, word: &str, reason: &str) -> Error {
        let Self { kind, text } = self;
        let offset = word.as_ptr() as usize - text.as_ptr() as usize;
        let character = text[..offset].chars().count() + 1;
        Error::invalid(format!(
            "invalid {kind} {text:?}: {word:?} at character {character} {reason}"
        ))
    }
}
