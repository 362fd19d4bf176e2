//! Decides which removed names the changelog announces.

use crate::Names;

/// Returns the names of `release` that are missing today, and that no upgrade step of a later
/// release lists. Listing a removed name also covers its parts, such as the flags of a command.
pub fn unannounced(released: &Names, today: &Names, changelog: &str, release: &str) -> Vec<String> {
    let mut announced = listed_since(changelog, release);
    announced.retain(|name| !today.contains(*name));

    released
        .difference(today)
        .filter(|name| !announced.iter().any(|whole| is_part_of(name, whole)))
        .cloned()
        .collect()
}

/// Returns true if `name` is `whole`, or one of its subcommands, flags, values or fields.
fn is_part_of(name: &str, whole: &str) -> bool {
    name.strip_prefix(whole)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '.', '[']))
}

/// Returns the names in the first column of the tables in the upgrade steps after `release`. Other
/// mentions do not count, because steps also name the commands to run and to use instead.
fn listed_since<'a>(changelog: &'a str, release: &str) -> Vec<&'a str> {
    let (later_entries, _) = changelog
        .split_once(&format!("\n## {release}\n"))
        .unwrap_or_else(|| panic!("the changelog has no entry for {release}"));

    let mut names = Vec::new();
    let mut is_in_steps = false;
    for line in later_entries.lines() {
        if line.starts_with("## ") || line.starts_with("### ") {
            is_in_steps = line == "### Upgrade steps";
        }
        if is_in_steps
            && let Some(row) = line.strip_prefix('|')
            && let Some((first_cell, _)) = row.split_once('|')
        {
            names.extend(first_cell.split('`').skip(1).step_by(2));
        }
    }
    names
}

#[test]
fn each_entry_starts_with_its_upgrade_steps() {
    let changelog = include_str!("../../CHANGELOG.md");
    let entries: Vec<&str> = changelog.split("\n## ").skip(1).collect();
    let newest = entries[0].lines().next();
    assert_eq!(newest, Some(env!("CARGO_PKG_VERSION")));
    for entry in entries {
        let mut lines = entry.lines().filter(|line| !line.is_empty());
        let version = lines.next();
        assert_eq!(lines.next(), Some("### Upgrade steps"), "{version:?}");
    }
}

#[test]
fn a_removal_needs_a_row_in_the_upgrade_steps_of_a_later_release() {
    let kept = ["larder share", "larder status", "GET /api/me"];
    let today: Names = kept.map(str::to_owned).into();

    for name in [
        "larder share add",
        "larder status --line",
        "larder status --json .fetches[].path",
        "history-days",
        "LARDER_LISTEN",
        "GET /api/me/limits",
        "DeviceState.problems",
    ] {
        let released = &today | &Names::from([name.to_owned()]);
        let missing = |later: &str, own: &str| {
            let changelog = format!("\n## 0.2.0\n{later}\n## 0.1.0\n{own}\n");
            unannounced(&released, &today, &changelog, "0.1.0")
        };
        let step = format!("### Upgrade steps\n| `{name}` | Do without it. |");
        assert_eq!(missing(&step, ""), [""; 0]);

        assert_eq!(missing("", &step), [name], "a step of the same release");
        for text in [
            String::new(),
            format!("### Changes\n| `{name}` | Removed. |"),
            format!("### Upgrade steps\nRun `{name}`."),
            format!("### Upgrade steps\n| `other` | Use `{name}`. |"),
            format!("### Upgrade steps\n| `{}` | Changed. |", kept.join("`, `")),
        ] {
            assert_eq!(missing(&text, ""), [name], "{text}");
        }
    }
}

#[test]
fn a_removed_command_takes_its_flags_and_fields_along() {
    let released = ["larder pin", "larder pin --json .text", "larder pins"];
    let released = released.map(str::to_owned).into();
    let changelog = "\n## 0.2.0\n### Upgrade steps\n| `larder pin` | Gone. |\n## 0.1.0\n";
    assert_eq!(
        unannounced(&released, &Names::new(), changelog, "0.1.0"),
        ["larder pins"]
    );
}
