//! Checks the list of known faults in `tests/README.md`.

use super::source::sources;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Returns a problem for each expected failure that is not listed, and each entry without a test.
pub fn mismatches(root: &Path) -> Vec<String> {
    let readme = fs::read_to_string(root.join("tests/README.md")).expect("the README is read");
    let section = readme
        .split("\n## ")
        .find(|section| section.starts_with("Known faults"))
        .expect("the README lists known faults");
    let listed = names_after("- `", section);

    let sources = sources(root, &[""]);
    let tested = sources
        .iter()
        .flat_map(|source| names_after("fn ", &source.text))
        .collect();

    let mut problems = Vec::new();
    for name in listed.difference(&tested) {
        problems.push(format!(
            "tests/README.md lists {name}, which does not exist"
        ));
    }
    for name in tested.difference(&listed) {
        problems.push(format!("tests/README.md does not list {name}"));
    }
    problems
}

/// Returns the names of known faults that follow `marker` in `text`.
fn names_after<'a>(marker: &str, text: &'a str) -> BTreeSet<&'a str> {
    text.split(marker)
        .filter(|rest| rest.starts_with("known_fault_"))
        .filter_map(|rest| rest.split(['(', '`']).next())
        .collect()
}
