//! Parses and matches patterns in the syntax of gitignore(5).
//!
//! The `ignore` crate does the matching, but its dialect differs from git's, for example in braces
//! and brackets. Each line is therefore translated first. A line that git would accept although it
//! cannot match what its author meant is an error.

use super::inner::{InnerPattern, InnerPatterns};
use ignore::Match;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use larder_core::{Error, Result};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::iter::Peekable;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::str::Chars;
use std::sync::OnceLock;
use unicode_normalization::UnicodeNormalization;

/// The result of translating part of a line. The error completes the sentence "Line 3 …".
type Translation<T> = std::result::Result<T, &'static str>;

/// The patterns of one file.
pub(in crate::folder) struct Patterns {
    items: Gitignore,
    /// Matches the folders on the paths of the patterns, such as `a` and `a/b` for `a/b/*.key`.
    folders: Gitignore,
    /// The translated lines.
    globs: Vec<String>,
    /// Is needed only once the server has moved a folder.
    inner: OnceLock<InnerPatterns>,
}

impl Patterns {
    /// Returns a list without patterns.
    pub(in crate::folder) fn empty() -> Self {
        Self {
            items: Gitignore::empty(),
            folders: Gitignore::empty(),
            globs: Vec::new(),
            inner: OnceLock::new(),
        }
    }

    /// Parses `text`, whose patterns are relative to the local `folder`. Errors call it `file`.
    ///
    /// # Errors
    /// `Invalid` for a line that cannot work. The message does not quote the line, which may be
    /// private, because errors from scheduled runs are sent to the server.
    pub(in crate::folder) fn parse(file: &str, text: &str, folder: Option<&Path>) -> Result<Self> {
        if text.contains('\0') {
            return Err(encoding_error(file));
        }

        // Editors on Windows may start the file with a byte order mark, which git skips too.
        let text = text.trim_start_matches('\u{feff}');
        let mut builder = GitignoreBuilder::new("");
        let mut globs = Vec::new();
        for (line, number) in text.split('\n').zip(1_u32..) {
            let line = line.strip_suffix('\r').unwrap_or(line);
            let error = |reason| Error::invalid(format!("line {number} of {file} {reason}"));
            if folder.is_some_and(|folder| is_local_path(line, folder)) {
                return Err(error("is an absolute path: make it relative to its folder"));
            }

            // The matcher tells which file a pattern came from, but not which line.
            let position = PathBuf::from(format!("{number:010}"));
            for form in BTreeSet::from([line.to_owned(), line.nfc().collect()]) {
                if let Some(glob) = translate(&form).map_err(error)? {
                    let added = builder.add_line(Some(position.clone()), &glob);
                    added.map_err(|_| error("is not a valid pattern"))?;
                    globs.push(glob);
                }
            }
        }

        let mut folders = GitignoreBuilder::new("");
        for glob in BTreeSet::from_iter(globs.iter().flat_map(|glob| folders_on_path(glob))) {
            // A slash between brackets separates no folders, and leaves an invalid pattern.
            let _ = folders.add_line(None, glob);
        }
        match (builder.build(), folders.build()) {
            (Ok(items), Ok(folders)) => Ok(Self {
                items,
                folders,
                globs,
                inner: OnceLock::new(),
            }),
            _ => Err(Error::invalid(format!("{file} has too many patterns"))),
        }
    }

    /// Returns true if there are no patterns.
    pub(in crate::folder) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns true if a pattern has the name of `folder` on its path, so that a rename of the folder
    /// could expose items.
    pub(super) fn lead_through(&self, folder: &[u8]) -> bool {
        self.pattern_through(folder).is_some()
    }

    /// Returns the part of such a pattern that matches `folder`.
    pub(super) fn pattern_through(&self, folder: &[u8]) -> Option<&str> {
        let find = |path: &[u8]| {
            let matched = self.folders.matched(OsStr::from_bytes(path), true);
            matched.inner().map(|glob| glob.original())
        };
        match find(folder) {
            None if !folder.is_ascii() => find(&composed(folder)),
            found => found,
        }
    }

    /// Returns what is left of the patterns inside `folder`.
    pub(super) fn inside(&self, folder: &[u8]) -> Vec<&InnerPattern> {
        let inner = self.inner.get_or_init(|| InnerPatterns::new(&self.globs));
        inner.inside(&composed(folder))
    }

    /// Returns whether the last pattern that matches `path` excludes it, or `None` if none matches.
    /// Composed and decomposed accents count as the same.
    pub(in crate::folder) fn excludes(&self, path: &[u8], is_folder: bool) -> Option<bool> {
        let find = |path: &[u8]| match self.items.matched(OsStr::from_bytes(path), is_folder) {
            Match::None => None,
            Match::Ignore(glob) | Match::Whitelist(glob) => Some(glob),
        };

        let mut last = find(path);
        if !path.is_ascii() {
            let matches = last.into_iter().chain(find(&composed(path)));
            last = matches.max_by_key(|glob| glob.from());
        }
        last.map(|glob| !glob.is_whitelist())
    }
}

/// Returns the error for a file that is not in UTF-8.
pub(super) fn encoding_error(file: &str) -> Error {
    Error::invalid(format!(
        "{file} is in UTF-16 or another encoding: save it as UTF-8"
    ))
}

/// Returns a pattern for `path`, with the wildcard `?` for every byte that might be special.
pub(in crate::folder) fn pattern_for(path: &[u8]) -> String {
    let mut pattern = String::from("/");
    for chunk in path.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_alphanumeric() || "/.-_".contains(character) {
                pattern.push(character);
            } else {
                pattern += &"?".repeat(character.len_utf8());
            }
        }
        pattern += &"?".repeat(chunk.invalid().len());
    }
    pattern
}

/// Returns a pattern for each folder that the translated pattern `glob` names on its path.
fn folders_on_path(glob: &str) -> impl Iterator<Item = &str> {
    let slashes = glob.trim_end_matches('/').match_indices('/');
    slashes.map(|(end, _)| &glob[..end]).filter(|folder| {
        let has_name = !folder.ends_with("/*") && !folder.ends_with("/**");
        folder.starts_with('/') && has_name
    })
}

/// Converts the valid UTF-8 in `path` to Unicode NFC.
fn composed(path: &[u8]) -> Vec<u8> {
    let mut composed = Vec::with_capacity(path.len());
    for chunk in path.utf8_chunks() {
        composed.extend(chunk.valid().nfc().collect::<String>().into_bytes());
        composed.extend(chunk.invalid());
    }
    composed
}

/// Returns true if `line` names something in `folder` by its absolute path. `/app/cache` in the
/// folder `/app` is an ordinary pattern if `/app/app` exists.
fn is_local_path(line: &str, folder: &Path) -> bool {
    let pattern = line.strip_prefix('!').unwrap_or(line);
    let Some(relative) = pattern.strip_prefix('/') else {
        return false;
    };

    // The path may lead to the folder through a symlink, such as `/home` on Fedora.
    let mut prefixes = Path::new(relative).ancestors().skip(1);
    prefixes.any(|prefix| {
        let real = || Path::new("/").join(prefix).canonicalize().ok();
        !prefix.as_os_str().is_empty()
            && real().is_some_and(|real| Some(real) == folder.canonicalize().ok())
            && !folder.join(prefix).exists()
    })
}

/// Translates a line into the dialect of the `ignore` crate. Returns `None` if it has no pattern.
fn translate(line: &str) -> Translation<Option<String>> {
    // `Icon\r` and `Icon[\r]` are common patterns for the folder icons of macOS.
    if line
        .trim_end_matches('\r')
        .replace("\r]", "")
        .contains('\r')
    {
        return Err("has a carriage return: save the file with LF or CRLF line ends");
    }
    if line.starts_with('#') {
        return Ok(None);
    }

    let line = without_trailing_spaces(line);
    let (negation, pattern) = match line.strip_prefix('!') {
        Some(pattern) => ("!", pattern),
        None => ("", line),
    };
    let (pattern, folder_mark) = match pattern.strip_suffix('/') {
        Some(pattern) => (pattern, "/"),
        None => (pattern, ""),
    };
    if pattern.is_empty() {
        return Ok(None);
    }
    if pattern.starts_with("~/") {
        return Err("starts with ~/: make the path relative to its folder");
    }

    let mut names = Vec::new();
    if !pattern.contains('/') {
        names.push("**".to_owned());
    }
    for name in pattern.strip_prefix('/').unwrap_or(pattern).split('/') {
        names.push(translate_name(name)?);
    }
    names.dedup_by(|one, other| one == "**" && other == "**");
    Ok(Some(format!("{negation}/{}{folder_mark}", names.join("/"))))
}

/// Removes the spaces at the end of `line`, except for one that is escaped.
fn without_trailing_spaces(line: &str) -> &str {
    let trimmed = line.trim_end_matches(' ');
    let backslashes = trimmed.len() - trimmed.trim_end_matches('\\').len();
    let end = trimmed.len() + backslashes % 2;
    line.get(..end).unwrap_or(line)
}

/// Translates the part of a pattern between two slashes.
fn translate_name(name: &str) -> Translation<String> {
    match name {
        "" => return Err("has two slashes in a row"),
        "." | ".." => {
            return Err("has ./ or ../: write /name for an item in the same folder as this file");
        }
        _ if name.len() > 1 && name.bytes().all(|byte| byte == b'*') => return Ok("**".to_owned()),
        _ => {}
    }

    let mut glob = String::new();
    // The last of `{` and `,` since the last `}`.
    let mut list_mark = None;
    let mut rest = name.chars().peekable();
    while let Some(character) = rest.next() {
        match (list_mark, character) {
            (None, '{') | (Some(_), ',') => list_mark = Some(character),
            // Git takes this literally, whereas a shell and Larder 0.1.0 expand it.
            (Some(','), '}') => {
                return Err("has a list in braces: use one line for each name, or write \\{");
            }
            (_, '}') => list_mark = None,
            _ => {}
        }

        match character {
            '*' => {
                while rest.next_if_eq(&'*').is_some() {}
                glob.push('*');
            }
            '?' => glob.push('?'),
            '[' => {
                let mut after = rest.clone();
                if let Some(class) = translate_class(&mut after)? {
                    glob += &class;
                    rest = after;
                } else {
                    push_literal(&mut glob, '[');
                }
            }
            '\\' => match rest.next() {
                Some(escaped) if !escaped.is_alphanumeric() => push_literal(&mut glob, escaped),
                _ => return Err("has a backslash that escapes nothing: separate folders with /"),
            },
            _ => push_literal(&mut glob, character),
        }
    }
    Ok(glob)
}

fn push_literal(glob: &mut String, character: char) {
    match character {
        // The `ignore` crate has rules of its own for these at the end of a line.
        '\\' | ' ' => glob.extend(['[', character, ']']),
        '*' | '?' | '[' | ']' | '{' | '}' => glob.extend(['\\', character]),
        _ => glob.push(character),
    }
}

/// Translates a bracket expression, given the characters after its `[`. Returns `None` if it has no
/// end. Source: glob(7).
fn translate_class(rest: &mut Peekable<Chars<'_>>) -> Translation<Option<String>> {
    let is_negated = rest.next_if(|next| "!^".contains(*next)).is_some();
    let mut members = BTreeSet::new();
    let mut range_start = None;
    loop {
        let Some(character) = rest.next() else {
            return Ok(None);
        };
        if character == ']' && !members.is_empty() {
            break;
        }

        if character == '[' && rest.peek() == Some(&':') {
            let name: String = rest.clone().take_while(|next| *next != ']').collect();
            if let Some(name) = name[1..].strip_suffix(':') {
                let contains = named_class(name).ok_or("has an unknown character class")?;
                members.extend(('\0'..='\x7f').filter(contains));
                rest.find(|next| *next == ']');
                range_start = None;
                continue;
            }
        }

        let mut first = None;
        let mut last = Some(character);
        if character == '-' && range_start.is_some() && rest.peek() != Some(&']') {
            first = range_start;
            last = rest.next();
        }
        if last == Some('\\') {
            last = rest.next();
        }
        let Some(last) = last else { return Ok(None) };
        if first.is_some_and(|first| first > last) {
            return Err("has a range that runs backward");
        }

        members.insert(last);
        members.extend(first.unwrap_or(last)..=last.min('\x7f'));
        range_start = if first.is_some() { None } else { Some(last) };
    }

    // Like git, the matcher compares bytes.
    if !members.iter().all(char::is_ascii) {
        return Err(
            "has brackets around a character that is not ASCII: escape them as \\[ and \\]",
        );
    }

    let mut class = String::from("[");
    if is_negated {
        class.push('!');
        members.insert('/');
    } else {
        members.remove(&'/');
    }
    // The dialect has no escapes here, so `]` has to be first and `-` last. No name contains NUL,
    // which keeps `!` and `^` from being first.
    class.push(if members.contains(&']') { ']' } else { '\0' });
    class.extend(members.iter().filter(|member| !"]-".contains(**member)));
    class.extend(members.get(&'-'));
    class.push(']');
    Ok(Some(class))
}

/// Returns the test for the members of a class such as `[:digit:]`.
fn named_class(name: &str) -> Option<fn(&char) -> bool> {
    Some(match name {
        "alnum" => char::is_ascii_alphanumeric,
        "alpha" => char::is_ascii_alphabetic,
        "blank" => |member| " \t".contains(*member),
        "cntrl" => char::is_ascii_control,
        "digit" => char::is_ascii_digit,
        "graph" => char::is_ascii_graphic,
        "lower" => char::is_ascii_lowercase,
        "print" => |member| !member.is_ascii_control(),
        "punct" => char::is_ascii_punctuation,
        "space" => char::is_ascii_whitespace,
        "upper" => char::is_ascii_uppercase,
        "xdigit" => char::is_ascii_hexdigit,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn added_pattern_matches_any_name() -> Result<()> {
        for path in [
            "Jörg [old]/{a,b}*\\ ".as_bytes(),
            "Jo\u{308}rg".as_bytes(),
            "#–\n".as_bytes(),
            b"caf\xe9",
        ] {
            let patterns = Patterns::parse("file", &pattern_for(path), None)?;
            assert_eq!(patterns.excludes(path, false), Some(true), "{path:?}");
        }
        Ok(())
    }

    #[test]
    fn patterns_never_panic() {
        let seeds = ["*.log\n!a.log\n/b/\n", "# c\n**/a[!b-d[:digit:]]{?}\\ \n"];
        fuzz_text(&seeds, |text| {
            // Compiling a long pattern takes a millisecond.
            if text.len() <= 50
                && let Ok(patterns) = Patterns::parse("file", text, None)
            {
                patterns.excludes(b"b/a \xff.log", false);
            }
        });
    }
}
