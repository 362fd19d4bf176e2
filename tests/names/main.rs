//! Checks that the names which programs rely on do not disappear unnoticed: commands, flags,
//! settings, `--json` fields, and the operations and fields of the REST API.
//!
//! Each release has a folder here with the names that its binary reported. A name that today's
//! binary lacks is accepted only if an upgrade step of a later release lists it. To add the folder
//! of a release, run this test with `RECORD_NAMES=1`.

mod changelog;
mod help;
mod json;
mod rest;
mod session;
#[path = "../support/mod.rs"]
mod support;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use support::server::binary;
use support::{missing_requirement, process, setting, skip};

const REPOSITORY: &str = env!("CARGO_MANIFEST_DIR");

/// Names, written as an upgrade step has to write them.
type Names = BTreeSet<String>;

/// Compares today's names with the list `file` of each release.
fn check(file: &str, today: &Names) {
    let lists = Path::new(REPOSITORY).join("tests/names");
    if setting("RECORD_NAMES").is_some() {
        return record(&lists, file, today);
    }
    let changelog = Path::new(REPOSITORY).join("CHANGELOG.md");
    let changelog = fs::read_to_string(changelog).expect("the changelog is read");

    let mut releases = Vec::new();
    for entry in fs::read_dir(&lists).expect("the folder is listed") {
        let path = entry.expect("the entry is readable").path();
        if path.is_dir() {
            let name = path.file_name().expect("the folder has a name");
            releases.push(name.display().to_string());
        }
    }
    assert!(releases.iter().any(|release| release == "0.1.0"));

    for release in releases {
        let list = fs::read_to_string(lists.join(&release).join(file)).expect("the list is read");
        let released: Names = list.lines().map(str::to_owned).collect();
        let unannounced = changelog::unannounced(&released, today, &changelog, &release);
        assert!(
            unannounced.is_empty(),
            "these names of {release} are gone. Restore them, or list them in the first column of \
             a table under \"Upgrade steps\" in CHANGELOG.md:\n`{}`",
            unannounced.join("`\n`")
        );
    }
}

/// Writes the list of the release that the binary belongs to.
fn record(lists: &Path, file: &str, names: &Names) {
    let version = process::ok(binary(), &["--version"], 60).stdout;
    let version = version.split_whitespace().nth(1);
    let folder = lists.join(version.expect("the binary has a version"));
    fs::create_dir_all(&folder).expect("the folder is created");

    let text: String = names.iter().flat_map(|name| [name, "\n"]).collect();
    fs::write(folder.join(file), text).expect("the list is written");
}

#[test]
fn released_commands_and_flags_still_exist() {
    check("commands.txt", &help::commands_and_flags());
}

#[test]
fn released_settings_still_exist() {
    check("settings.txt", &help::settings());
}

#[test]
fn released_rest_operations_and_fields_still_exist() {
    check("rest.txt", &rest::operations_and_fields());
}

#[test]
fn released_json_fields_still_exist() {
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    check("json.txt", &json::fields());
}
