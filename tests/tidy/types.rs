//! Finds types that many files extend. Each of these files sees all fields of the type.

use super::source::Source;
use std::collections::{BTreeMap, BTreeSet};

/// The most files with `impl` blocks of one type.
const FILES_MAX: usize = 8;

/// Describes the types with too many files.
pub fn too_wide(sources: &[Source]) -> Vec<String> {
    let wide = files_by_type(sources).into_iter().filter(|(_, count)| *count > FILES_MAX);
    wide.map(|((owner, name), count)| {
        format!("{owner}: `{name}` is extended by {count} files, at most {FILES_MAX}")
    })
    .collect()
}

/// Counts the files with `impl` blocks, by crate and type. Implementations of traits count, too.
fn files_by_type(sources: &[Source]) -> BTreeMap<(&str, String), usize> {
    let mut counts = BTreeMap::new();
    for source in sources {
        let owner = source.path.split('/').nth(1).expect("the file is in a crate");
        let code = source.code();
        for name in code.lines().filter_map(extended_type).collect::<BTreeSet<_>>() {
            *counts.entry((owner, name.to_owned())).or_default() += 1;
        }
    }
    counts
}

/// Returns the name of the type whose `impl` block a line of code begins.
fn extended_type(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl").filter(|rest| rest.starts_with([' ', '<']))?;
    let mut depth = 0;
    let after_parameters = rest.trim_start_matches(|letter: char| {
        let is_inside = depth > 0 || letter == '<';
        depth += i32::from(letter == '<') - i32::from(letter == '>');
        is_inside
    });
    let path = rest.rsplit_once(" for ").map_or(after_parameters, |(_, path)| path);
    path.trim_start().split([' ', '<']).next()?.rsplit("::").next()
}

#[test]
fn each_file_counts_once_for_a_type() {
    let file = |text: &str| Source { path: "crates/x/src/a.rs".into(), text: text.into() };
    let files = [
        file("impl Wide {\n}\nimpl Drop for Wide {\n}\nimpl Narrow {\n}\n"),
        file("impl<K: Into<u8>> Wide<K> {\n}\n// impl Narrow {\n"),
        file("impl<K> From<K> for crate::Wide<K> {\n}\nfn f(a: impl Narrow) {}\n"),
    ];
    let counts: Vec<_> = files_by_type(&files).into_iter().map(|((_, name), count)| (name, count)).collect();
    assert_eq!(counts, [("Narrow".to_owned(), 1), ("Wide".to_owned(), 3)]);
}
