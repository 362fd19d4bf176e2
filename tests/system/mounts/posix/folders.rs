//! Tests listings: long ones, ones that change while they are read, and returning to an earlier
//! position.

use crate::support::mount::TestMount;
use larder_testkit::million::empty_file;
use rustix::fs::Dir;
use std::collections::BTreeSet;
use std::fs::{self, File};

/// Number of names: enough for several maximum-size FUSE replies, for each kind of request.
const NAMES: usize = 20_000;

fn fill(mount: &TestMount, count: usize) -> BTreeSet<String> {
    fs::create_dir(mount.path("d")).expect("folder was created");
    let names: BTreeSet<String> = (0..count)
        .map(|i| format!("{:07}-{}", i * 7919 % count, "n".repeat(i % 40)))
        .collect();
    let folder = mount.node_id("d");
    let ops: Vec<_> = names
        .iter()
        .map(|name| empty_file(mount.drive().catalog(), folder, name))
        .collect();
    mount.commit(&ops);
    names
}

fn open(mount: &TestMount) -> Dir {
    Dir::new(File::open(mount.path("d")).expect("the file opens")).expect("the folder is listed")
}

/// Returns the next name other than `.` and `..`, and the position after it.
fn next_entry(folder: &mut Dir) -> Option<(String, i64)> {
    loop {
        let entry = folder.read()?.expect("the entry is readable");
        let name = entry.file_name().to_string_lossy().into_owned();
        if name != "." && name != ".." {
            return Some((name, entry.offset()));
        }
    }
}

#[test]
fn large_folder_is_listed_completely() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let names = fill(&mount, NAMES);
    let mut folder = open(&mount);
    let listed: Vec<String> = std::iter::from_fn(|| next_entry(&mut folder))
        .map(|(name, _)| name)
        .collect();
    assert_eq!(listed.len(), names.len());
    assert_eq!(BTreeSet::from_iter(listed), names);
    folder.rewind();
    let dots: Vec<_> = (0..2)
        .filter_map(|_| folder.read())
        .map(|e| e.expect("the entry is readable").ino())
        .collect();
    assert_eq!(
        dots,
        [
            fs::metadata(mount.path("d"))
                .map(|s| std::os::unix::fs::MetadataExt::ino(&s))
                .expect("the file exists"),
            1
        ]
    );
    assert_eq!(
        std::iter::from_fn(|| next_entry(&mut folder)).count(),
        names.len()
    );
}

#[test]
fn unchanged_entries_are_listed_once_during_changes() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let names: Vec<String> = fill(&mount, NAMES).into_iter().collect();
    let mut folder = open(&mount);
    let mut seen = Vec::new();
    while let Some((name, _)) = next_entry(&mut folder) {
        seen.push(name);
        let at = seen.len();
        if at % 50 == 0 {
            // Delete one name that was listed and one that was not, and create one on either side
            // of the position.
            let to_delete = [at / 3 * 2, NAMES - at / 3].map(|i| &names[i.min(NAMES - 1)]);
            to_delete
                .iter()
                .for_each(|name| drop(fs::remove_file(mount.path(&format!("d/{name}")))));
            for new in [format!("d/0000000-{at}-new"), format!("d/9999999-{at}-new")] {
                File::create(mount.path(&new)).expect("file was created");
            }
        }
    }
    let unique: BTreeSet<&String> = seen.iter().collect();
    assert_eq!(unique.len(), seen.len(), "a name was listed twice");
    let remaining: Vec<&String> = names
        .iter()
        .filter(|n| mount.path(&format!("d/{n}")).exists())
        .collect();
    assert!(remaining.len() > NAMES / 2);
    assert!(
        remaining.iter().all(|name| unique.contains(*name)),
        "an unchanged entry was not listed"
    );
}

#[test]
fn listing_skips_nothing_when_the_kernel_cache_is_dropped() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let names = fill(&mount, NAMES);
    for should_remove in [true, false] {
        // This listing fills the kernel's cache, from which the next one reads.
        let mut full_listing = open(&mount);
        let listed: BTreeSet<String> = std::iter::from_fn(|| next_entry(&mut full_listing))
            .map(|(name, _)| name)
            .collect();
        let mut folder = open(&mount);
        let mut seen: Vec<String> = (0..9000)
            .map_while(|_| next_entry(&mut folder))
            .map(|(name, _)| name)
            .collect();
        if should_remove {
            let remove = |name: &String| {
                fs::remove_file(mount.path(&format!("d/{name}"))).expect("the file is removed")
            };
            seen.iter().for_each(remove);
        }
        File::create(mount.path("d/another")).expect("file was created");
        // This opens the folder again, which clears the kernel's cache of the listing.
        assert!(open(&mount).read().is_some());
        seen.extend(std::iter::from_fn(|| next_entry(&mut folder)).map(|(name, _)| name));
        let count = seen.len();
        let names_seen = BTreeSet::from_iter(seen);
        assert!(
            names_seen.is_superset(&listed),
            "{} of {}",
            names_seen.len(),
            listed.len()
        );
        assert!(
            count <= names_seen.len() + 1,
            "{} were listed twice",
            count - names_seen.len()
        );
    }
    assert_eq!(names.len(), NAMES);
}

#[test]
fn seekdir_returns_to_every_position() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    fill(&mount, 3000);
    let mut folder = open(&mount);
    let entries: Vec<(String, i64)> = std::iter::from_fn(|| next_entry(&mut folder)).collect();
    let step = 37;
    for i in (0..entries.len() - 1).rev().step_by(step) {
        folder.seek(entries[i].1).expect("the position is valid");
        assert_eq!(
            next_entry(&mut folder).map(|(name, _)| name).as_ref(),
            Some(&entries[i + 1].0)
        );
    }
    // Deleting earlier names must not change the position.
    entries[..1000].iter().for_each(|(name, _)| {
        fs::remove_file(mount.path(&format!("d/{name}"))).expect("the file is removed")
    });
    for i in (1000..entries.len() - 1).step_by(step) {
        folder.seek(entries[i].1).expect("the position is valid");
        assert_eq!(
            next_entry(&mut folder).map(|(name, _)| name).as_ref(),
            Some(&entries[i + 1].0)
        );
    }
}

#[test]
fn listings_and_stat_agree() {
    use std::os::unix::fs::{DirEntryExt, MetadataExt};
    let Some(mount) = TestMount::new() else {
        return;
    };
    fill(&mount, 300);
    fs::write(mount.path("d/written"), "some bytes").expect("the file is written");
    fs::create_dir(mount.path("d/folder")).expect("folder was created");
    for entry in fs::read_dir(mount.path("d")).expect("the folder is listed") {
        let entry = entry.expect("the entry is readable");
        let stat = entry.metadata().expect("the file exists");
        assert_eq!(entry.ino(), stat.ino());
        assert_eq!(
            entry.file_type().expect("file type is known"),
            stat.file_type()
        );
    }
    assert_eq!(
        fs::metadata(mount.path("d/written"))
            .expect("the file exists")
            .len(),
        10
    );
}
