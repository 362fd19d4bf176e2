//! Reads source files and pages as text.

use std::path::Path;

/// A Rust file or a page.
pub struct Source {
    /// Path from the root of the repository.
    pub path: String,
    /// Content.
    pub text: String,
}

/// Returns all Rust files below `folders`, sorted by path.
pub fn sources(root: &Path, folders: &[&str]) -> Vec<Source> {
    files(root, folders, |path| path.extension().is_some_and(|own| own == "rs"))
}

/// Folders with generated files, and with those of other projects.
const NOT_OURS: [&str; 3] = ["target", "node_modules", "dist"];

/// Returns all files below `folders` that `is_meant` accepts, sorted by path.
pub fn files(root: &Path, folders: &[&str], is_meant: fn(&Path) -> bool) -> Vec<Source> {
    let mut found = Vec::new();
    let mut pending: Vec<_> = folders.iter().map(|folder| root.join(folder)).collect();
    while let Some(folder) = pending.pop() {
        let Ok(entries) = std::fs::read_dir(&folder) else { continue };
        for entry in entries.flatten() {
            let path = entry.path();
            let name = entry.file_name();
            if path.is_dir() {
                let is_hidden = name.as_encoded_bytes().starts_with(b".");
                if !is_hidden && !NOT_OURS.iter().any(|other| name == *other) {
                    pending.push(path);
                }
            } else if path.is_file() && is_meant(&path) {
                let text = std::fs::read_to_string(&path).expect("the file is read");
                let path = path.strip_prefix(root).expect("the path is below the root").display().to_string();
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

    /// Returns the text without `//` comments, strings, characters and the tests at its end.
    pub fn code(&self) -> String {
        let lines: Vec<&str> = self.lines().take_while(|line| *line != "#[cfg(test)]").collect();
        let text = lines.join("\n");
        let mut code = String::new();
        let mut rest = text.as_str();
        while let Some(letter) = rest.chars().next() {
            match skipped(rest) {
                0 => {
                    code.push(letter);
                    rest = &rest[letter.len_utf8()..];
                }
                length => rest = &rest[length..],
            }
        }
        code
    }
}

/// Returns the length of the comment, string or character at the start of `text`, or 0 for anything else.
fn skipped(text: &str) -> usize {
    if text.starts_with("//") {
        return text.find('\n').unwrap_or(text.len());
    }
    let raw = text.strip_prefix('r').map_or("", |raw| raw.trim_start_matches('#'));
    if let Some(inner) = raw.strip_prefix('"') {
        let start = text.len() - inner.len();
        let end = format!("\"{}", "#".repeat(start - 2));
        return inner.find(&end).map_or(text.len(), |at| start + at + end.len());
    }
    let is_character = text.starts_with("'\\") || text.chars().nth(2) == Some('\'');
    let quote = match text.chars().next() {
        Some('"') => '"',
        Some('\'') if is_character => '\'',
        _ => return 0,
    };
    let mut is_escaped = false;
    let end = text[1..].find(|letter: char| {
        let is_end = letter == quote && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        is_end
    });
    end.map_or(text.len(), |at| at + 2)
}

#[test]
fn code_has_neither_comments_nor_strings() {
    let text = r##"
        open("https://host", a); // b
        find('"', "\"//", r#"crate::"c"#, '\'', d);
        fn e<'a>(f: &'a str) {}
    "##;
    let code = Source { path: String::new(), text: text.into() }.code();
    let words: Vec<&str> =
        code.split(|letter: char| !letter.is_alphanumeric()).filter(|w| !w.is_empty()).collect();
    assert_eq!(words, ["open", "a", "find", "d", "fn", "e", "a", "f", "a", "str"]);
}
