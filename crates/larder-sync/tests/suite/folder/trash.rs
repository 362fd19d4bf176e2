//! The trash of a device keeps enough, but not too much, whatever its clock says.

use super::{Device, devices};
use larder_core::{DAY_NS, Timestamp};
use larder_drive::Clock;
use larder_sync::ConflictPolicy;
use larder_sync::folder::folder_conflicts;
use std::fs::File;
use std::os::unix::fs::PermissionsExt;

/// Puts a file of this size into the trash, as an earlier run does.
fn discard(device: &Device, run: &str, gib: u64) {
    let folder = device.path(".larder-trash").join(run);
    std::fs::create_dir_all(&folder).expect("the folder is created");
    // Without content, it takes no space.
    File::create(folder.join("file")).and_then(|file| file.set_len(gib << 30)).expect("the file is created");
}

/// Replaces a file of `one` by a run. Returns which of the folders `runs` its trash has then.
fn kept_after_run<const N: usize>([one, other]: &[Device; 2], runs: [&str; N]) -> [bool; N] {
    other.write("a", other.read("a") + "+");
    other.sync();
    one.sync();
    runs.map(|run| one.path(".larder-trash").join(run).exists())
}

#[test]
fn the_trash_keeps_nothing_too_long_and_not_too_much() {
    let (_, mut pair) = devices(["a"]);
    let clock = Clock::manual(Clock::system().now());
    pair[0].clock = clock.clone();
    discard(&pair[0], "old", 0);
    assert_eq!(kept_after_run(&pair, ["today", "old"]), [true, true]);
    clock.advance(29 * DAY_NS);
    discard(&pair[0], "recent", 6);
    assert_eq!(kept_after_run(&pair, ["recent", "old"]), [true, true]);
    clock.advance(2 * DAY_NS);
    assert_eq!(kept_after_run(&pair, ["today", "recent", "old"]), [true, true, false]);
    discard(&pair[0], "large", 6);
    assert_eq!(kept_after_run(&pair, ["today", "large", "recent"]), [true, true, false]);
}

#[test]
fn a_wrong_clock_does_not_empty_the_trash() {
    let (_, mut pair) = devices(["a"]);
    let now = Clock::system().now();
    discard(&pair[0], "kept", 0);
    // Each manual clock is that of another boot.
    for days_ahead in [0, 400, 0, 400, -400, 0] {
        pair[0].clock = Clock::manual(Timestamp(now.0 + days_ahead * DAY_NS));
        assert_eq!(kept_after_run(&pair, ["kept"]), [true], "a boot, {days_ahead} days ahead");
    }
    for days in [800, -400, 30] {
        pair[0].clock.jump(days * DAY_NS);
        assert_eq!(kept_after_run(&pair, ["kept"]), [true], "a jump of {days} days");
    }
    pair[0].clock.advance(31 * DAY_NS);
    assert_eq!(kept_after_run(&pair, ["kept"]), [false]);
}

#[test]
fn a_wrong_clock_removes_no_file_received_in_part() {
    let (_, mut pair) = devices(["a"]);
    let clock = Clock::manual(Clock::system().now());
    pair[0].clock = clock.clone();
    discard(&pair[0], "incoming", 0);
    let is_kept = || kept_after_run(&pair, ["incoming/file"]) == [true];
    assert!(is_kept());
    clock.jump(400 * DAY_NS);
    clock.advance(2 * DAY_NS);
    assert!(is_kept(), "no run has continued it for two days");
    clock.advance(29 * DAY_NS);
    assert!(!is_kept());
}

#[test]
fn other_users_cannot_read_the_trash() {
    let (_, pair) = devices(["a"]);
    for run in ["", "today"] {
        assert_eq!(kept_after_run(&pair, [run]), [true]);
        let found = std::fs::metadata(pair[0].path(".larder-trash").join(run)).expect("the folder exists");
        assert_eq!(found.permissions().mode() & 0o777, 0o700, "{run:?}");
    }
}

#[test]
fn each_conflict_lists_the_content_that_has_lost() {
    let (_, [one, mut other]) = devices(["a"]);
    other.settings.options.policy = ConflictPolicy::KeepServer;
    // The second run uses the same folder in the trash, as runs within one second do.
    for text in ["first", "second"] {
        one.write("a", format!("{text} at the server"));
        one.sync();
        other.write("a", text);
        other.sync();
        let listed = folder_conflicts(other.data.path(), other.local.path(), Clock::system().now());
        let copies = listed.iter().map(|conflict| {
            let [_, copy] = conflict.places(other.local.path());
            std::fs::read_to_string(copy).expect("the file is read")
        });
        let copies: Vec<String> = copies.collect();
        assert!(copies.iter().any(|copy| copy == text), "{copies:?}");
    }
}
