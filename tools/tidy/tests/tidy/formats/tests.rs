//! Tests that the checks notice a changed format, and accept a refactoring.

use super::*;

const FORMAT: Format = Format {
    name: "sample",
    version: "a/src/stored.rs#VERSION",
    contains: &[],
    items: &["a/src/stored.rs"],
};

const STORED: &str = r#"
    use larder_b::Step;

    const VERSION: u8 = 1;
    const KEY: &[u8] = b"e";

    #[derive(Deserialize)]
    struct Entry { len: u64, next: u64, steps: Vec<Step> }

    #[cfg(test)]
    mod tests {
        fn header_is_stable() { assert_eq!(header(), b"LRD1", "a message"); }
    }
"#;

const IMPORTED: &str = "
    #[derive(Deserialize)]
    enum Step { Create(Id), Delete, Undo(Box<Step>) }

    #[derive(Deserialize)]
    struct Id(u64);
";

/// Returns the sample's sources, with `old` replaced by `new`.
fn sample(old: &str, new: &str) -> [Source; 2] {
    assert!(STORED.contains(old) || IMPORTED.contains(old), "{old}");
    [
        ("a/src/stored.rs", STORED),
        ("larder-b/src/lib.rs", IMPORTED),
    ]
    .map(|(path, text)| Source {
        path: path.to_owned(),
        text: text.replace(old, new),
    })
}

/// Returns true if replacing `old` by `new` contradicts the record of the sample.
fn needs_new_version(old: &str, new: &str) -> bool {
    let dir = tempfile::tempdir().expect("the directory is created");
    let compare = |sources: [Source; 2]| {
        let items = Items::parse(&sources);
        compare_with_record(
            &dir.path().join("record"),
            &FORMAT,
            &shapes(&items, &FORMAT).lines,
        )
    };
    assert!(
        compare(sample("", "")).is_some(),
        "a new version is reported"
    );
    compare(sample(old, new)).is_some()
}

#[test]
fn a_change_of_the_stored_bytes_needs_a_new_version() {
    for (old, new) in [
        ("len: u64, next: u64", "next: u64, len: u64"),
        ("next: u64", "next: u64, note: Option<String>"),
        ("next: u64", "following: u64"),
        ("next: u64", "#[serde(skip)] next: u64"),
        ("Delete,", "Delete, Move,"),
        ("Create(Id), Delete", "Delete, Create(Id)"),
        ("enum Step", "#[serde(untagged)] enum Step"),
        ("Id(u64)", "Id(u32)"),
        ("b\"e\"", "b\"f\""),
        ("LRD1", "LRD2"),
        (
            "const KEY",
            "#[derive(Deserialize)] struct New(bool); const KEY",
        ),
    ] {
        assert!(needs_new_version(old, new), "{old} -> {new}");
    }
}

#[test]
fn a_refactoring_needs_no_new_version() {
    for (old, new) in [
        ("Step", "Change"),
        ("KEY", "STATE_KEY"),
        ("next: u64", "#[serde(rename = \"next\")] following: u64"),
        ("next: u64", "next: u64, #[serde(skip)] cached: bool"),
        ("Create(Id)", "Create(u64)"),
        ("Vec<Step>", "Box<[Step]>"),
        ("a message", "another message"),
    ] {
        assert!(!needs_new_version(old, new), "{old} -> {new}");
    }
}

#[test]
fn a_type_or_file_outside_the_inventory_is_reported() {
    for (added, count) in [
        ("", 0),
        ("#[derive(Deserialize)] struct New(bool);", 1),
        ("const NEW_FILE: &str = \"new.json\";", 1),
    ] {
        let sources = sample("struct Id(u64);", &format!("struct Id(u64); {added}"));
        let items = Items::parse(&sources);
        let problems = unlisted_items(&items, &sources, &shapes(&items, &FORMAT).reached);
        assert_eq!(problems.len(), count, "{problems:?}");
    }
}

#[test]
fn a_committed_record_cannot_be_refreshed() {
    let dir = tempfile::tempdir().expect("the directory is created");
    let root = dir.path();
    if git(root, &["init"]).is_none() {
        eprintln!("skipped: git cannot create a repository");
        return;
    }
    let commit = || {
        let settings = [
            "-c",
            "user.name=test",
            "-c",
            "user.email=test@example.com",
            "-c",
            "commit.gpgsign=false",
        ];
        git(root, &["add", "--all"]).expect("the files are added");
        git(root, &[&settings[..], &["commit", "-m", "test"]].concat())
            .expect("they are committed");
    };
    let write = |name: &str, text: &str| {
        fs::write(root.join(RECORDS).join(name), text).expect("the record is written");
    };
    fs::create_dir_all(root.join(RECORDS)).expect("the directory is created");

    write("sample-1.txt", "first");
    commit();
    write("sample-2.txt", "second");
    assert_eq!(rewritten_records(root).len(), 0);

    fs::remove_file(root.join(RECORDS).join("sample-1.txt")).expect("the record is removed");
    assert_eq!(rewritten_records(root).len(), 1);
    commit();
    write("sample-1.txt", "refreshed");
    commit();
    assert_eq!(rewritten_records(root).len(), 1);

    write("sample-1.txt", "first");
    assert_eq!(rewritten_records(root).len(), 0);
}
