//! Repository checks that the compiler does not cover: crate layering, module cycles, a comment on
//! every dependency, dead links, tests that would never run, known faults, the merge gate, and the
//! versions of stored formats.

mod formats;
mod gate;
mod known_faults;
mod modules;
mod pages;
mod source;

use source::{Source, sources};
use std::collections::BTreeMap;
use std::path::Path;

/// The layer of each crate. A crate may only depend on crates with a lower rank.
const RANKS: [(&str, u8); 25] = [
    ("larder-core", 0),
    ("larder-http", 1),
    ("larder-policy", 1),
    ("larder-device-proto", 1),
    ("larder-store", 1),
    ("larder-thumbnails", 1),
    ("larder-drive", 2),
    ("larder-backends", 2),
    ("larder-rest-proto", 2),
    ("larder-rooms", 3),
    ("larder-sync", 3),
    ("larder-services", 3),
    ("larder-system", 3),
    ("larder-bandwidth", 4),
    ("larder-fuse", 4),
    ("larder-dav", 4),
    ("larder-api-common", 4),
    ("larder-client", 4),
    ("larder-device", 5),
    ("larder-device-api", 5),
    ("larder-rest-api", 5),
    ("larder-server", 6),
    ("larder-daemon", 7),
    ("larder-cli", 8),
    // Ranked highest, so that other crates can only use it as a dev-dependency.
    ("larder-testkit", 9),
];

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

fn fail_on(problems: Vec<String>) {
    assert!(
        problems.is_empty(),
        "{} problems:\n{}",
        problems.len(),
        problems.join("\n")
    );
}

#[test]
fn crates_depend_only_on_lower_ranks() {
    let rank: BTreeMap<&str, u8> = RANKS.into_iter().collect();
    let mut problems = Vec::new();
    for (name, own_rank) in RANKS {
        let Ok(manifest) =
            std::fs::read_to_string(root().join("crates").join(name).join("Cargo.toml"))
        else {
            continue;
        };
        let dependencies = manifest
            .split("\n[")
            .find(|section| section.starts_with("dependencies]"));
        for line in dependencies.unwrap_or_default().lines() {
            let dependency = line.split(['.', ' ', '=']).next().unwrap_or_default();
            if rank
                .get(dependency)
                .is_some_and(|dependency| *dependency >= own_rank)
            {
                problems.push(format!("{name} uses {dependency}, which is not below it"));
            }
        }
    }
    fail_on(problems);
}

/// Ranks rule out the rest of the server.
#[test]
fn the_device_does_not_depend_on_the_server() {
    for name in ["larder-device", "larder-bandwidth", "larder-client"] {
        let manifest = std::fs::read_to_string(root().join("crates").join(name).join("Cargo.toml"))
            .expect("the manifest is read");
        for server_crate in ["larder-services", "larder-api-common", "larder-dav"] {
            assert!(!manifest.contains(server_crate), "{name}: {server_crate}");
        }
    }
}

#[test]
fn every_dependency_has_a_comment() {
    let manifest =
        std::fs::read_to_string(root().join("Cargo.toml")).expect("the root manifest is read");
    let mut problems = Vec::new();
    for section in manifest
        .split("\n[")
        .filter(|section| section.starts_with("workspace.dependencies]"))
    {
        let lines: Vec<&str> = section.lines().skip(1).collect();
        for (index, line) in lines.iter().enumerate() {
            let is_workspace_crate = line.starts_with("larder");
            if line.contains(" = ")
                && !is_workspace_crate
                && (index == 0 || !lines[index - 1].starts_with('#'))
            {
                problems.push(format!("no comment above {line}"));
            }
        }
    }
    fail_on(problems);
}

#[test]
fn libraries_without_a_test_binary_have_no_unit_tests() {
    let mut problems = Vec::new();
    for (name, _) in RANKS {
        let manifest = std::fs::read_to_string(root().join("crates").join(name).join("Cargo.toml"))
            .expect("the manifest is read");
        let skips_tests = manifest
            .split("\n[")
            .any(|section| section.starts_with("lib]") && section.contains("\ntest = false"));
        if !skips_tests {
            continue;
        }

        for Source { path, text } in sources(root(), &[&format!("crates/{name}/src")]) {
            if text.contains("#[test]") || text.contains("#[tokio::test") {
                problems.push(format!("{path} has a test, but {name} sets `test = false`"));
            }
        }
    }
    fail_on(problems);
}

#[test]
fn modules_have_no_cycles() {
    fail_on(modules::cycles(&sources(root(), &["crates"])));
}

#[test]
fn docs_mentioned_in_code_exist() {
    let code = sources(root(), &["crates", "tools"]);
    fail_on(
        code.iter()
            .flat_map(|source| pages::missing_pages(root(), source))
            .collect(),
    );
}

#[test]
fn docs_have_no_dead_links() {
    fail_on(pages::dead_links(root()));
}

#[test]
fn gate_tests_every_feature() {
    fail_on(gate::untested_features(root()));
    fail_on(gate::unknown_tests(root()));
}

#[test]
fn every_known_fault_has_a_test_and_is_listed() {
    fail_on(known_faults::mismatches(root()));
}

#[test]
fn stored_formats_change_only_with_a_new_version() {
    fail_on(formats::unversioned_changes(root()));
}

#[test]
fn recorded_formats_are_never_rewritten() {
    fail_on(formats::rewritten_records(root()));
}
