//! Reads Rust and Markdown files as text.

use std::path::Path;

/// A Rust or Markdown file.
pub struct Source {
    /// Path relative to the repository root.
    pub path: String,
    /// Content.
    pub text: String,
}

/// Returns all Rust files below `folders`, sorted by path.
pub fn sources(root: &Path, folders: &[&str]) -> Vec<Source> {
    files(root, folders, |path| {
        path.extension().is_some_and(|extension| extension == "rs")
    })
}

/// Directories that hold generated or third-party files.
const IGNORED_DIRS: [&str; 3] = ["target", "node_modules", "dist"];

/// Returns all files below `folders` that `filter` accepts, sorted by path.
pub fn files(root: &Path, folders: &[&str], filter: fn(&Path) -> bool) -> Vec<Source> {
    let mut found = Vec::new();
    let mut pending: Vec<_> = folders.iter().map(|folder| root.join(folder)).collect();
    while let Some(folder) = pending.pop() {
        let Ok(entries) = std::fs::read_dir(&folder) else {
            continue;
        };
        for entry in entries.flatten() {
            let path = entry.path();
            let name = entry.file_name();
            if path.is_dir() {
                let is_hidden = name.as_encoded_bytes().starts_with(b".");
                if !is_hidden && !IGNORED_DIRS.iter().any(|other| name == *other) {
                    pending.push(path);
                }
            } else if path.is_file() && filter(&path) {
                let text = std::fs::read_to_string(&path).expect("the file is read");
                let path = path
                    .strip_prefix(root)
                    .expect("the path is below the root")
                    .display()
                    .to_string();
                found.push(Source { path, text });
            }
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    assert!(!found.is_empty(), "no source below {}", root.display());
    found
}

impl Source {
    /// Returns the lines.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        self.text.lines()
    }

    /// Returns the text without `//` comments, string and character literals, and the trailing
    /// tests.
    pub fn code(&self) -> String {
        let lines: Vec<&str> = self
            .lines()
            .take_while(|line| *line != "#[cfg(test)]")
            .collect();
        let text = lines.join("\n");
        let mut code = String::new();
        let mut rest = text.as_str();
        while let Some(character) = rest.chars().next() {
            match comment_or_literal_len(rest) {
                0 => {
                    code.push(character);
                    rest = &rest[character.len_utf8()..];
                }
                length => rest = &rest[length..],
            }
        }
        code
    }
}

/// Returns the length of the comment, string literal or character literal at the start of `text`,
/// or 0 if there is none.
fn comment_or_literal_len(text: &str) -> usize {
    if text.starts_with("//") {
        return text.find('\n').unwrap_or(text.len());
    }
    let raw = text
        .strip_prefix('r')
        .map_or("", |raw| raw.trim_start_matches('#'));
    if let Some(inner) = raw.strip_prefix('"') {
        let start = text.len() - inner.len();
        let end = format!("\"{}", "#".repeat(start - 2));
        return inner
            .find(&end)
            .map_or(text.len(), |at| start + at + end.len());
    }
    let is_character = text.starts_with("'\\") || text.chars().nth(2) == Some('\'');
    let quote = match text.chars().next() {
        Some('"') => '"',
        Some('\'') if is_character => '\'',
        _ => return 0,
    };
    let mut is_escaped = false;
    let end = text[1..].find(|character: char| {
        let is_end = character == quote && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_end
    });
    end.map_or(text.len(), |at| at + 2)
}

#[test]
fn code_strips_comments_and_strings() {
    let text = r##"
        open("https://host", a); // b
        find('"', "\"//", r#"crate::"c"#, '\'', d);
        fn e<'a>(f: &'a str) {}
    "##;
    let code = Source {
        path: String::new(),
        text: text.into(),
    }
    .code();
    let words: Vec<&str> = code
        .split(|character: char| !character.is_alphanumeric())
        .filter(|w| !w.is_empty())
        .collect();
    assert_eq!(
        words,
        ["open", "a", "find", "d", "fn", "e", "a", "f", "a", "str"]
    );
}
