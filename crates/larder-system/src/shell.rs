//! Formats commands that people paste into a shell.

/// Quotes `word` so that a shell passes it on unchanged.
pub fn shell_quote(word: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "._-@/".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    // A quote becomes `'\''`. A backslash becomes `'\\'`, because fish interprets backslashes even
    // in single quotes. Both escapes contain both characters, so backslashes are first replaced
    // with NUL to keep anything from being escaped twice.
    format!(
        "'{}'",
        word.replace('\\', "\0")
            .replace('\'', r"'\''")
            .replace('\0', r"'\\'")
    )
}
