//! Tests a folder with up to a million names: each is listed once and can be found, while others
//! are created and deleted.

use super::{errno, raw};
use crate::support::mount::{TestMount, dav_actor};
use larder_core::{Name, NodeId};
use larder_store::Durability;
use larder_testkit::Random;
use larder_testkit::million::{self, file_name};
use rustix::fs::Dir;
use rustix::io::Errno;
use std::collections::HashSet;
use std::fs::{self, File};

/// Time limit of the mount, in seconds. A slow machine needs minutes for a million names.
const MOUNT_TIMEOUT_SECS: u64 = 550;
/// Number of names that are looked up, and number of changes during a listing.
const SAMPLES: u64 = 500;

fn name_count() -> u64 {
    larder_testkit::scaled(50_000).min(million::FILE_COUNT)
}

/// Creates the folder `d` with its names.
fn fill(mount: &TestMount) {
    let name = Name::new("d").expect("the name is valid");
    let folder = mount
        .drive()
        .make_folder(&dav_actor(), NodeId::ROOT, name, 0o777)
        .expect("folder was created");
    for ops in million::batches(mount.drive().catalog(), folder.id)
        .take((name_count() / million::BATCH_SIZE) as usize)
    {
        mount
            .drive()
            .commit(&dav_actor(), Vec::new(), ops, Durability::Process)
            .expect("the change is committed");
    }
    mount.settle();
}

/// Lists the names in `d`, one after the other.
fn listing(mount: &TestMount) -> impl Iterator<Item = String> {
    let mut folder = Dir::new(File::open(mount.path("d")).expect("the file opens"))
        .expect("the folder is listed");
    std::iter::from_fn(move || {
        let entry = folder.read()?.expect("the entry is readable");
        Some(entry.file_name().to_string_lossy().into_owned())
    })
    .filter(|name| name != "." && name != "..")
}

/// Counts how often each numbered name was listed, and collects all other names.
struct ListingTally {
    counts: Vec<u8>,
    others: HashSet<String>,
}

impl ListingTally {
    fn new() -> ListingTally {
        ListingTally {
            counts: vec![0; name_count() as usize],
            others: HashSet::new(),
        }
    }

    fn record(&mut self, name: String) {
        match name.parse::<usize>() {
            Ok(number) => self.counts[number] += 1,
            Err(_) => assert!(self.others.insert(name.clone()), "{name} is listed twice"),
        }
    }
}

#[test]
fn huge_folders_list_each_name_once() {
    let Some(mount) = TestMount::with_time_limit(MOUNT_TIMEOUT_SECS) else {
        return;
    };
    fill(&mount);
    check_lookups(&mount);
    let mut listed = ListingTally::new();
    listing(&mount).for_each(|name| listed.record(name));
    assert!(listed.others.is_empty(), "{:?}", listed.others);
    assert_eq!(
        listed.counts.iter().position(|times| *times != 1),
        None,
        "a name is not listed exactly once"
    );
    list_during_churn(&mount);
}

fn check_lookups(mount: &TestMount) {
    let mut random = Random::seeded();
    for _ in 0..SAMPLES {
        let number = random.below(name_count());
        assert!(
            fs::metadata(mount.path(&format!("d/{}", file_name(number))))
                .expect("the file exists")
                .is_file()
        );
        let missing = mount.path(&format!("d/{}-", file_name(number)));
        assert_eq!(errno(fs::metadata(missing)), raw(Errno::NOENT));
    }
}

/// Deletes and creates names on both sides of the current position of a listing. Returns the
/// numbers of the deleted names.
fn churn(mount: &TestMount, position: u64) -> [u64; 2] {
    let deleted = [position / 2, name_count() - 1 - position / 3];
    for number in deleted {
        // The file may have been deleted by an earlier call.
        let _ = fs::remove_file(mount.path(&format!("d/{}", file_name(number))));
    }
    for new in [
        format!("d/{}-new", file_name(position / 2)),
        format!("d/{}-new", file_name(name_count() - 1 - position / 3)),
    ] {
        File::create(mount.path(&new)).expect("file was created");
    }
    deleted
}

fn list_during_churn(mount: &TestMount) {
    let mut listed = ListingTally::new();
    let mut deleted = HashSet::new();
    for (position, name) in (1..).zip(listing(mount)) {
        listed.record(name);
        if position % (name_count() / SAMPLES) == 0 && position < name_count() {
            deleted.extend(churn(mount, position));
        }
    }
    assert!(
        deleted.len() as u64 > SAMPLES,
        "{} names were removed",
        deleted.len()
    );
    for (number, times) in listed.counts.iter().enumerate() {
        let stayed = !deleted.contains(&(number as u64));
        assert!(
            *times == 1 || (!stayed && *times == 0),
            "{number} is listed {times} times; not removed: {stayed}"
        );
    }
    let remaining = listing(mount).count() as u64;
    assert!(
        remaining > name_count() - deleted.len() as u64,
        "{remaining} names are left"
    );
}
