//! Tests that a device's trash keeps files long enough and stays bounded, even if the device's
//! clock is wrong.

use super::{Device, devices};
use larder_core::{DAY_NS, Timestamp};
use larder_drive::Clock;
use larder_sync::ConflictPolicy;
use std::fs::File;
use std::os::unix::fs::PermissionsExt;

/// Puts a file of `gib` GiB into the trash, as if an earlier run had discarded it.
fn discard(device: &Device, run: &str, gib: u64) {
    let folder = device.path(".larder-trash").join(run);
    std::fs::create_dir_all(&folder).expect("the folder is created");
    // The file is sparse, so it takes no space.
    File::create(folder.join("file"))
        .and_then(|file| file.set_len(gib << 30))
        .expect("the file is created");
}

/// Runs a sync that replaces a file on the first device. Returns, for each of the trash subfolders
/// `runs`, whether it still exists afterward.
fn kept_after_run<const N: usize>([one, other]: &[Device; 2], runs: [&str; N]) -> [bool; N] {
    other.write("a", other.read("a") + "+");
    other.sync();
    one.sync();
    runs.map(|run| one.path(".larder-trash").join(run).exists())
}

#[test]
fn trash_is_bounded_by_age_and_size() {
    let (_, mut device_pair) = devices(["a"]);
    let clock = Clock::manual(Clock::system().now());
    device_pair[0].clock = clock.clone();
    discard(&device_pair[0], "old", 0);
    assert_eq!(kept_after_run(&device_pair, ["today", "old"]), [true, true]);
    clock.advance(29 * DAY_NS);
    discard(&device_pair[0], "recent", 6);
    assert_eq!(
        kept_after_run(&device_pair, ["recent", "old"]),
        [true, true]
    );
    clock.advance(2 * DAY_NS);
    assert_eq!(
        kept_after_run(&device_pair, ["today", "recent", "old"]),
        [true, true, false]
    );
    discard(&device_pair[0], "large", 6);
    assert_eq!(
        kept_after_run(&device_pair, ["today", "large", "recent"]),
        [true, true, false]
    );
}

#[test]
fn a_wrong_clock_does_not_empty_the_trash() {
    let (_, mut device_pair) = devices(["a"]);
    let now = Clock::system().now();
    discard(&device_pair[0], "kept", 0);
    // Each new manual clock simulates a new boot.
    for days_ahead in [0, 400, 0, 400, -400, 0] {
        device_pair[0].clock = Clock::manual(Timestamp(now.0 + days_ahead * DAY_NS));
        assert_eq!(
            kept_after_run(&device_pair, ["kept"]),
            [true],
            "a boot, {days_ahead} days ahead"
        );
    }
    for days in [800, -400, 30] {
        device_pair[0].clock.jump(days * DAY_NS);
        assert_eq!(
            kept_after_run(&device_pair, ["kept"]),
            [true],
            "a jump of {days} days"
        );
    }
    device_pair[0].clock.advance(31 * DAY_NS);
    assert_eq!(kept_after_run(&device_pair, ["kept"]), [false]);
}

#[test]
fn a_wrong_clock_does_not_remove_partial_downloads() {
    let (_, mut device_pair) = devices(["a"]);
    let clock = Clock::manual(Clock::system().now());
    device_pair[0].clock = clock.clone();
    discard(&device_pair[0], "incoming", 0);
    let is_kept = || kept_after_run(&device_pair, ["incoming/file"]) == [true];
    assert!(is_kept());
    clock.jump(400 * DAY_NS);
    clock.advance(2 * DAY_NS);
    assert!(is_kept(), "the download has been idle for only two days");
    clock.advance(29 * DAY_NS);
    assert!(!is_kept());
}

#[test]
fn other_users_cannot_read_the_trash() {
    let (_, device_pair) = devices(["a"]);
    for run in ["", "today"] {
        assert_eq!(kept_after_run(&device_pair, [run]), [true]);
        let metadata = std::fs::metadata(device_pair[0].path(".larder-trash").join(run))
            .expect("the folder exists");
        assert_eq!(metadata.permissions().mode() & 0o777, 0o700, "{run:?}");
    }
}

#[test]
fn each_losing_version_stays_in_the_trash() {
    let (_, [one, mut other]) = devices(["a"]);
    other.settings.options.policy = ConflictPolicy::KeepServer;
    // The second run reuses the same trash directory, as happens when two runs start within one
    // second.
    for text in ["first", "second"] {
        one.write("a", format!("{text} at the server"));
        one.sync();
        other.write("a", text);
        other.sync();
    }
    let copies = ["today", "today 2"].map(|run| other.read(&format!(".larder-trash/{run}/a")));
    assert_eq!(copies, ["first", "second"]);
}
