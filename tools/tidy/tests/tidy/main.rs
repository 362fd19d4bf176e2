//! Checks of the source that the compiler does not make: layering, module cycles, reasons for dependencies,
//! and dead links.

mod tidy {
    pub mod modules;
    pub mod pages;
    pub mod source;
}

use std::collections::BTreeMap;
use std::path::Path;
use tidy::source::sources;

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

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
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
fn code_names_pages_that_exist() {
    let code = sources(root(), &["crates"]);
    fail_on(code.iter().flat_map(|source| tidy::pages::missing_pages(root(), source)).collect());
}

#[test]
fn pages_have_no_dead_links() {
    fail_on(tidy::pages::dead_links(root()));
}
