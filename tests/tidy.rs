//! House rules that the compiler does not enforce: crate ranks, cycles of files, lengths, sizes of folders,
//! clear statements, documentation, and banned words.
//!
//! The checks read only source text. rustfmt formats the code, so indentation shows where an item ends.

mod tidy {
    pub mod ceilings;
    pub mod habits;
    pub mod lines;
    pub mod modules;
    pub mod names;
    pub mod pages;
    pub mod source;
    pub mod types;
    pub mod words;
}

use std::collections::BTreeMap;
use std::path::Path;
use tidy::source::{Source, scripts, sources};

/// Maximum length of a file, in lines.
const FILE_LINES_MAX: usize = 600;
/// Maximum length of a function, from `fn` to its closing brace.
const FN_LINES_MAX: usize = 70;

/// Maximum length of the name of a function. That of a test is a promise, and has to fit into a table.
const FN_NAME_MAX: usize = 60;

/// Maximum number of Rust files in a folder.
const FOLDER_FILES_MAX: usize = 20;

/// Ranks of the crates. A crate may use only crates of lower ranks.
const RANKS: [(&str, u8); 22] = [
    ("larder-core", 0),
    ("larder-gate", 1),
    ("larder-pages", 1),
    ("larder-policy", 1),
    ("larder-protocol", 1),
    ("larder-store", 1),
    ("larder-thumbnails", 1),
    ("larder-drive", 2),
    ("larder-engines", 2),
    ("larder-messages", 2),
    ("larder-rooms", 3),
    ("larder-sync", 3),
    ("larder-team", 3),
    ("larder-fuse", 4),
    ("larder-dav", 4),
    ("larder-api", 4),
    ("larder-remote", 4),
    ("larder-web", 4),
    ("larder-device-api", 5),
    ("larder-rest", 5),
    ("larder-http", 6),
    // Above all others, so that they can depend on it for their tests only.
    ("larder-testkit", 7),
];

/// The list of banned phrases, which cannot follow its own rule.
const PHRASES: &str = "tests/tidy/words.rs";

/// Banned pieces of code, each with the reason. They are split so that this file does not contain them.
const BANNED: [(&str, &str); 8] = [
    (concat!("TO", "DO"), "finish it or leave it out"),
    (concat!("FIX", "ME"), "finish it or leave it out"),
    (concat!("hydr", "ate"), "say online-only, or available on this device"),
    (concat!("fn ge", "t_"), "a getter is named after what it returns"),
    (concat!("mod ut", "il"), "name the module after what it is about"),
    (concat!("mod hel", "per"), "name the module after what it is about"),
    (concat!("mod com", "mon"), "name the module after what it is about"),
    (concat!("Man", "ager"), "name the type after what it is"),
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn code_and_pages() -> Vec<Source> {
    let mut texts = sources(root(), &["crates", "tests", "examples"]);
    texts.extend(scripts(root()));
    texts.extend(tidy::pages::pages(root()));
    texts
}

/// Returns the code that users run.
fn product() -> Vec<Source> {
    let mut product = sources(root(), &["crates"]);
    product.retain(|source| !["/tests/", "testkit", "bench"].iter().any(|part| source.path.contains(part)));
    product
}

fn fail_on(faults: Vec<String>) {
    assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
}

#[test]
fn crates_depend_only_on_lower_ranks() {
    let rank: BTreeMap<&str, u8> = RANKS.into_iter().collect();
    let mut faults = Vec::new();
    for (name, own) in RANKS {
        let Ok(manifest) = std::fs::read_to_string(root().join("crates").join(name).join("Cargo.toml"))
        else {
            continue;
        };
        let dependencies = manifest.split("\n[").find(|section| section.starts_with("dependencies]"));
        for line in dependencies.unwrap_or_default().lines() {
            let used = line.split(['.', ' ', '=']).next().unwrap_or_default();
            if rank.get(used).is_some_and(|used| *used >= own) {
                faults.push(format!("{name} uses {used}, which is not below it"));
            }
        }
    }
    fail_on(faults);
}

#[test]
fn every_dependency_has_a_comment() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).expect("the root manifest is read");
    let mut faults = Vec::new();
    for section in manifest.split("\n[").filter(|section| section.starts_with("workspace.dependencies]")) {
        let lines: Vec<&str> = section.lines().skip(1).collect();
        for (index, line) in lines.iter().enumerate() {
            let own = line.starts_with("larder");
            if line.contains(" = ") && !own && (index == 0 || !lines[index - 1].starts_with('#')) {
                faults.push(format!("no comment above {line}"));
            }
        }
    }
    fail_on(faults);
}

#[test]
fn modules_have_no_cycles() {
    fail_on(tidy::modules::cycles(&sources(root(), &["crates"])));
}

#[test]
fn files_and_functions_are_short() {
    let mut faults = Vec::new();
    for source in sources(root(), &["crates", "tests", "examples"]) {
        let count = source.lines().count();
        if count > FILE_LINES_MAX {
            faults.push(format!("{}: {count} lines, at most {FILE_LINES_MAX}", source.path));
        }
        for (line, length) in source.functions() {
            if length > FN_LINES_MAX {
                faults.push(format!(
                    "{}:{line}: function of {length} lines, at most {FN_LINES_MAX}",
                    source.path
                ));
            }
        }
    }
    fail_on(faults);
}

#[test]
fn names_of_tests_and_other_functions_are_short() {
    let mut faults = Vec::new();
    for source in sources(root(), &["crates", "tests", "examples"]) {
        for name in source.function_names().filter(|name| name.len() > FN_NAME_MAX) {
            faults.push(format!("{}: {name}: {} letters, at most {FN_NAME_MAX}", source.path, name.len()));
        }
    }
    fail_on(faults);
}

#[test]
fn types_are_named_after_things() {
    fail_on(product().iter().flat_map(tidy::names::vague).collect());
}

#[test]
fn functions_say_what_they_do() {
    fail_on(product().iter().flat_map(tidy::names::bare).collect());
}

#[test]
fn few_files_extend_a_type() {
    fail_on(tidy::types::too_wide(&product()));
}

#[test]
fn folders_are_small() {
    let all = sources(root(), &["crates", "tests", "examples"]);
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for (folder, _) in all.iter().filter_map(|source| source.path.rsplit_once('/')) {
        *counts.entry(folder).or_default() += 1;
    }
    let mut faults = Vec::new();
    for (folder, count) in counts {
        if count > FOLDER_FILES_MAX {
            faults.push(format!(
                "{folder}: {count} files, at most {FOLDER_FILES_MAX}: move some into a folder"
            ));
        }
    }
    fail_on(faults);
}

#[test]
fn every_file_starts_with_what_it_is_for() {
    let undocumented = |source: &Source| !source.text.trim_start_matches("#!").contains("//! ");
    let all = sources(root(), &["crates", "tests", "examples"]);
    fail_on(all.iter().filter(|s| undocumented(s)).map(|s| format!("{}: no module doc", s.path)).collect());
}

#[test]
fn lines_of_code_and_pages_fit() {
    fail_on(code_and_pages().iter().flat_map(tidy::lines::too_long).collect());
}

#[test]
fn merges_leave_no_conflicts() {
    fail_on(code_and_pages().iter().flat_map(tidy::lines::of_conflicts).collect());
}

#[test]
fn statements_and_parameters_are_clear() {
    let all = sources(root(), &["crates", "tests", "examples"]);
    fail_on(all.iter().flat_map(tidy::habits::unclear).collect());
}

#[test]
fn habits_that_hinder_reading_become_rarer() {
    fail_on(tidy::ceilings::exceeded(&product()));
}

#[test]
fn panics_give_a_reason() {
    let code = sources(root(), &["crates", "tests", "examples"]);
    fail_on(code.iter().flat_map(tidy::habits::terse).collect());
}

#[test]
fn banned_words_are_absent() {
    let texts = code_and_pages();
    let mut faults = Vec::new();
    for source in texts.iter().filter(|text| !text.path.ends_with(".md")) {
        for (number, line) in source.lines().enumerate() {
            for (word, reason) in BANNED.iter().filter(|(word, _)| line.contains(word)) {
                faults.push(format!("{}:{}: `{word}`: {reason}", source.path, number + 1));
            }
        }
    }
    faults.extend(texts.iter().filter(|text| text.path != PHRASES).flat_map(tidy::words::banned));
    fail_on(faults);
}

#[test]
fn code_names_pages_that_exist() {
    fail_on(product().iter().flat_map(|source| tidy::pages::missing_pages(root(), source)).collect());
}

#[test]
fn pages_name_files_and_tests_that_exist() {
    let page = std::fs::read_to_string(root().join("tests/README.md")).expect("the page about tests is read");
    let missing = tidy::pages::missing_tests(&page, &sources(root(), &["crates", "tests"]));
    fail_on([tidy::pages::dead_links(root()), missing].concat());
}
