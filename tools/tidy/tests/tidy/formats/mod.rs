//! Checks that no stored format changes without a new version. See `docs/format/versions.md`.
//!
//! `inventory` says which items each version governs, and `shape` derives their shapes from the
//! source. The shapes of each version are recorded once, in [`RECORDS`], and never change.

mod inventory;
mod items;
mod shape;
mod tests;

use crate::source::{Source, sources};
use inventory::{FORMATS, Format, NOT_STORED, OLD_LAYOUTS};
use items::{Item, Items, Kind};
use quote::ToTokens;
use shape::{Shapes, literals};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

/// The directory that has a file for each version of each format.
const RECORDS: &str = "tools/tidy/formats";
const PAGE: &str = "docs/format/versions.md";
/// The constants in a file that mentions one of these are likely to be stored.
const STORAGE_CALLS: [&str; 3] = ["RawTable::", "postcard::", "save_json("];

/// Returns a problem for each format that differs from the record of its version, and for each item
/// that seems to be stored but is not in the inventory. Records a version that is new.
pub fn unversioned_changes(root: &Path) -> Vec<String> {
    let mut sources = sources(root, &["crates"]);
    sources.retain(is_relevant);
    let items = Items::parse(&sources);
    let page = fs::read_to_string(root.join(PAGE)).expect("the page is read");

    let mut problems = stale_entries(root, &items);
    let mut reached = BTreeSet::new();
    for format in &FORMATS {
        let (name, version) = (format.name, version(&items, format));
        let shapes = shapes(&items, format);
        let record = root.join(format!("{RECORDS}/{name}-{version}.txt"));
        problems.extend(compare_with_record(&record, format, &shapes.lines));
        reached.extend(shapes.reached);
        for name in shapes.unknown_types {
            problems.push(format!(
                "{name} derives no encoding; add it to OPAQUE_TYPES, and pin its bytes in a test"
            ));
        }

        if !page.contains(&format!("\n| {name} | {version} |")) {
            problems.push(format!("{PAGE} does not list version {version} of {name}"));
        }
    }
    problems.extend(unlisted_items(&items, &sources, &reached));
    problems
}

/// Returns false for the files that cannot matter, because parsing is slow.
fn is_relevant(source: &Source) -> bool {
    let file = source.path.trim_start_matches("crates/");
    let entries = FORMATS.iter().flat_map(|format| format.items);
    let is_listed = entries
        .filter_map(|entry| entry.split('#').next())
        .any(|entry| file.starts_with(entry));
    let words = [
        "Deserialize",
        "\ntype ",
        "pub type ",
        ") type ",
        "pub use larder_",
        "FILE",
    ];
    let has_word = words
        .iter()
        .chain(&STORAGE_CALLS)
        .any(|word| source.text.contains(word));
    file.split('/').nth(1) == Some("src") && (is_listed || has_word)
}

/// Returns the current version of a format: the last number in the item that defines it.
fn version(items: &Items, format: &Format) -> String {
    let tokens = match &items.get(format.version).kind {
        Kind::Const(value) => value.to_token_stream(),
        Kind::Enum(versions) => versions.to_token_stream(),
        _ => panic!("{} is neither a constant nor an enum", format.version),
    };
    literals(tokens, false)
        .pop()
        .expect("a version is a number")
}

fn shapes<'a>(items: &'a Items, format: &Format) -> Shapes<'a> {
    let mut shapes = Shapes::new(items);
    for item in &items.all {
        let path = item.path();
        let is_named = FORMATS.iter().any(|any| any.items.contains(&&*path));
        let is_in_listed_file = item.is_stored_by_default()
            && !is_named
            && is_below_any(item, format.items)
            && !is_below_any(item, OLD_LAYOUTS)
            && !NOT_STORED.contains(&&*path);
        if is_in_listed_file || format.items.contains(&&*path) {
            // A newtype has no line unless it is stored on its own.
            let reference = shapes.add(item);
            if !shapes.lines.contains_key(&reference) {
                shapes.add_line(&item.name, &reference);
            }
        }
    }

    for inner in FORMATS
        .iter()
        .filter(|inner| format.contains.contains(&inner.name))
    {
        shapes.add_line(
            "contains",
            &format!("{} {}", inner.name, version(items, inner)),
        );
    }
    shapes
}

/// Returns true if one of `entries` is the item's file, or a directory above it.
fn is_below_any(item: &Item, entries: &[&str]) -> bool {
    entries.iter().any(|entry| item.file.starts_with(entry))
}

fn compare_with_record(
    record: &Path,
    format: &Format,
    lines: &BTreeMap<String, String>,
) -> Option<String> {
    let Ok(text) = fs::read_to_string(record) else {
        let mut lines: Vec<_> = lines.iter().collect();
        lines.sort_by_key(|(_, line)| *line);
        let lines: Vec<_> = lines
            .iter()
            .map(|(digest, line)| format!("{digest} {line}\n"))
            .collect();
        fs::write(record, lines.concat()).expect("the record is written");
        return Some(format!(
            "recorded a new version; review and commit {}",
            record.display()
        ));
    };

    let recorded: BTreeMap<&str, &str> = text
        .lines()
        .filter_map(|line| line.split_once(' '))
        .collect();
    let mut differences = String::new();
    for (digest, line) in &recorded {
        if !lines.contains_key(*digest) {
            differences += &format!("\n  - {digest} {line}");
        }
    }
    for (digest, line) in lines {
        if !recorded.contains_key(digest.as_str()) {
            differences += &format!("\n  + {digest} {line}");
        }
    }

    if differences.is_empty() {
        return None;
    }
    Some(format!(
        "the format `{}` has changed; raise {} as {PAGE} describes{differences}",
        format.name, format.version
    ))
}

/// Returns a problem for each entry of the inventory that refers to nothing.
fn stale_entries(root: &Path, items: &Items) -> Vec<String> {
    let paths: BTreeSet<String> = items.all.iter().map(Item::path).collect();
    let entries = FORMATS
        .iter()
        .flat_map(|format| format.items)
        .chain(NOT_STORED)
        .chain(OLD_LAYOUTS);
    entries
        .filter(|entry| !paths.contains(**entry) && !root.join("crates").join(entry).exists())
        .map(|entry| format!("the inventory of formats lists {entry}, which does not exist"))
        .collect()
}

/// Returns a problem for each item that seems to be stored, but that the inventory does not mention.
fn unlisted_items(items: &Items, sources: &[Source], reached: &BTreeSet<String>) -> Vec<String> {
    let storing_files: BTreeSet<&str> = sources
        .iter()
        .filter(|source| STORAGE_CALLS.iter().any(|call| source.text.contains(call)))
        .map(|source| source.path.trim_start_matches("crates/"))
        .collect();

    let mut problems = Vec::new();
    for item in &items.all {
        let path = item.path();
        if reached.contains(&path)
            || NOT_STORED.contains(&&*path)
            || is_below_any(item, OLD_LAYOUTS)
        {
            continue;
        }

        let is_file_name = item.name.ends_with("_FILE") || item.name == "FILE_NAME";
        let may_be_stored = if item.is_name() {
            is_file_name || storing_files.contains(&*item.file)
        } else {
            item.derives_deserialize() && !is_below_any(item, NOT_STORED)
        };
        if may_be_stored {
            problems.push(format!(
                "add {path} to a format in tools/tidy/tests/tidy/formats/inventory.rs, or to NOT_STORED"
            ));
        }
    }
    problems
}

/// Returns a problem for each record that differs from the commit that added it. Without the
/// repository's history, as in a source archive, there is nothing to compare with.
pub fn rewritten_records(root: &Path) -> Vec<String> {
    let arguments = [
        "log",
        "--diff-filter=A",
        "--no-renames",
        "--format=%H",
        "--name-only",
        "--relative",
        "--",
        RECORDS,
    ];
    let log = git(root, &arguments).unwrap_or_default();

    // The newest commit comes first, so the oldest one that added a file is inserted last.
    let mut added_in = BTreeMap::new();
    let mut commit = "";
    for line in log.lines().filter(|line| !line.is_empty()) {
        if line.starts_with(RECORDS) {
            added_in.insert(line, commit);
        } else {
            commit = line;
        }
    }

    let mut problems = Vec::new();
    for (path, commit) in added_in {
        if fs::read_to_string(root.join(path)).ok()
            != git(root, &["show", &format!("{commit}:./{path}")])
        {
            problems.push(format!(
                "{path} must stay as it was in {commit}; a changed format needs a new version"
            ));
        }
    }
    problems
}

/// Returns the output of a git command, or `None` if the command fails.
fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    // In a git hook, these variables would override `root`.
    let output = Command::new("git")
        .env_remove("GIT_DIR")
        .env_remove("GIT_INDEX_FILE")
        .env_remove("GIT_WORK_TREE")
        .current_dir(root)
        .args(arguments)
        .output()
        .ok()?;
    if !output.status.success() {
        return None;
    }
    String::from_utf8(output.stdout).ok()
}
