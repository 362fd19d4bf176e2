//! Tests that a folder keeps its patterns when the server moves it out of their reach.

use super::ignore_files::on_server;
use super::{Device, devices};
use std::fs;

/// Checks that a new key in `folder` stays here, and that a warning names the folder.
fn check_key_stays(device: &Device, folder: &str) {
    let key = format!("{folder}/new.key");
    device.write(&key, "secret");
    let summary = device.sync_as_previewed();
    assert_eq!(summary.sent, 0, "{key}");
    let moved = format!("was moved to {folder} on the server");
    assert!(
        matches!(&summary.warnings[..], [only] if only.contains(&moved)),
        "{summary:?}"
    );
    device.remove(&key);
}

/// Returns two devices. The first has `patterns` in the ignore file of `folder`.
fn devices_ignoring(folder: &str, patterns: &str) -> [Device; 2] {
    let (_, [one, other]) = devices(["app/api/in/a", "app/api/main.c", "app/b", "site/c"]);
    one.write(&format!("{folder}.larderignore"), patterns);
    one.sync();
    [one, other]
}

#[test]
fn new_files_stay_ignored_until_the_user_decides() {
    for (folder, patterns) in [
        ("app/", "*.key"),
        ("app/", "api/*.key"),
        ("", "app/*/*.key"),
        ("", "app/**/*.key"),
        ("", "*/*/*.key"),
        ("", "*.key\n!public/**"),
    ] {
        for (decision, sent) in [("*.key", 0), ("!*.key", 1)] {
            let [one, other] = devices_ignoring(folder, patterns);
            other.rename("app/api", "public");
            other.sync();
            assert_eq!(one.sync_as_previewed().warnings.len(), 1, "{patterns}");
            check_key_stays(&one, "public");

            one.write("public/new.key", "secret");
            one.write("public/new.c", "code");
            assert_eq!(one.sync().sent, 1);
            one.write("public/.larderignore", decision);
            let summary = one.sync();
            assert_eq!((summary.sent, summary.needs_user()), (sent, false));
        }
    }
}

#[test]
fn removing_the_pattern_includes_the_files() {
    let [one, other] = devices_ignoring("app/", "*.key");
    other.rename("app/api", "public");
    other.sync();
    one.sync();

    one.write("public/new.key", "secret");
    one.write("app/.larderignore", "");
    let summary = one.sync();
    assert_eq!((summary.sent, summary.needs_user()), (1, false));
}

#[test]
fn exception_at_the_destination_includes_nothing() {
    let [one, other] = devices_ignoring("", "*.key");
    one.write("site/.larderignore", "!*.key");
    other.rename("app/api", "site/api");
    other.sync();
    one.sync();
    check_key_stays(&one, "site/api");
}

#[test]
fn patterns_follow_further_moves_on_both_sides() {
    let [one, other] = devices_ignoring("app/", "v0/*.key");
    one.rename("app/api", "app/v0");
    one.sync();
    for (mover, from, to, folder) in [
        (&other, "app/v0", "app/v1", None),
        (&other, "app/v1", "site/api", Some("site/api")),
        (&other, "site", "web", Some("web/api")),
        (&one, "web/api", "web/mine", Some("web/mine")),
        (&other, "app", "old", Some("web/mine")),
        (&one, "old", "older", Some("web/mine")),
        (&other, "web/mine", "last", Some("last")),
    ] {
        other.sync();
        mover.rename(from, to);
        other.sync();
        one.sync();
        if let Some(folder) = folder {
            check_key_stays(&one, folder);
        }
    }

    fs::remove_dir_all(one.path("last")).expect("the folder is removed");
    assert_eq!(one.sync().warnings, [""; 0]);
}

#[test]
fn ignore_file_that_stays_behind_still_applies() {
    let [one, other] = devices_ignoring("app/api/", "*.key");
    // This item keeps the folder from moving as a whole.
    one.write("app/.larderignore", "/api/.env");
    one.write("app/api/.env", "secret");
    one.sync();
    other.rename("app/api", "public");
    other.sync();
    one.sync();
    assert_eq!(one.read("app/api/.larderignore"), "*.key");

    one.write("public/in/deep.key", "secret");
    one.write("public/.env", "secret");
    check_key_stays(&one, "public");
    assert_eq!(
        on_server(&one),
        ["app/b", "public/in/a", "public/main.c", "site/c"]
    );
}

#[test]
fn patterns_follow_a_folder_that_replaces_another() {
    let [one, other] = devices_ignoring("app/", "*.key");
    fs::remove_dir_all(other.path("site")).expect("the folder is removed");
    other.sync();
    other.rename("app/api", "site");
    other.sync();
    one.sync();
    check_key_stays(&one, "site");
}

#[test]
fn move_that_loses_no_pattern_needs_no_decision() {
    for (folder, patterns) in [
        ("", "*.key\n!public.key\n**/in/cache"),
        ("app/", "/*.key\nother/*.key"),
        ("app/api/", "*.key"),
    ] {
        let [one, other] = devices_ignoring(folder, patterns);
        other.rename("app/api", "public");
        other.sync();
        assert!(!one.sync_as_previewed().needs_user(), "{patterns}");
    }
}

#[test]
fn exclude_list_follows_a_move_too() {
    let [mut one, other] = devices_ignoring("", "");
    one.settings.excluded = "app/api/*.key".to_owned();
    one.sync();
    other.rename("app", "job");
    other.sync();
    one.sync();

    one.write("job/api/new.key", "secret");
    let summary = one.sync_as_previewed();
    assert_eq!((summary.sent, summary.warnings.len()), (0, 1));
}
