//! Tests a folder with up to a million names: each is listed once and found quickly, while others are created
//! and deleted.

use super::{errno, raw};
use crate::support::mount::{TestMount, dav};
use larder_core::{Name, NodeId};
use larder_store::Durability;
use larder_testkit::Random;
use larder_testkit::load::assert_within;
use larder_testkit::million::{self, text};
use rustix::fs::Dir;
use rustix::io::Errno;
use std::collections::HashSet;
use std::fs::{self, File};
use std::time::{Duration, Instant};

/// Time limit of the mount, in seconds. A slow machine needs minutes for a million names.
const LIMIT_S: u64 = 550;
/// Number of names that are looked up, and number of changes during a listing.
const SOME: u64 = 500;
/// Maximum average time of a call about one name. Each takes some tens of microseconds, however many names
/// the folder has.
const QUICK: Duration = Duration::from_millis(2);

fn names() -> u64 {
    larder_testkit::scaled(50_000).min(million::NAMES)
}

/// Creates the folder `d` with its names.
fn fill(mount: &TestMount) {
    let name = Name::new("d").expect("the name is valid");
    let folder = mount.drive().make_folder(&dav(), NodeId::ROOT, name, 0o777).expect("folder was created");
    for ops in million::batches(mount.drive().catalog(), folder.id).take((names() / million::BATCH) as usize)
    {
        mount.drive().commit(&dav(), Vec::new(), ops, Durability::Process).expect("the change is committed");
    }
    mount.settle();
}

/// Lists the names in `d`, one after the other.
fn listing(mount: &TestMount) -> impl Iterator<Item = String> {
    let mut folder =
        Dir::new(File::open(mount.path("d")).expect("the file opens")).expect("the folder is listed");
    std::iter::from_fn(move || {
        let entry = folder.read()?.expect("the entry is readable");
        Some(entry.file_name().to_string_lossy().into_owned())
    })
    .filter(|name| name != "." && name != "..")
}

/// Prints how long a step took.
fn timed<T>(what: &str, step: impl FnOnce() -> T) -> (T, Duration) {
    let started = Instant::now();
    let result = step();
    let took = started.elapsed();
    println!("{took:?}: {what}");
    (result, took)
}

/// Counts how often each numbered name was listed, and collects all other names.
struct Listed {
    numbers: Vec<u8>,
    others: HashSet<String>,
}

impl Listed {
    fn new() -> Listed {
        Listed { numbers: vec![0; names() as usize], others: HashSet::new() }
    }

    fn note(&mut self, name: String) {
        match name.parse::<usize>() {
            Ok(number) => self.numbers[number] += 1,
            Err(_) => assert!(self.others.insert(name.clone()), "{name} is listed twice"),
        }
    }
}

#[test]
fn huge_folders_are_listed_once_and_found_quickly() {
    let Some(mount) = TestMount::lasting(LIMIT_S) else { return };
    timed("made", || fill(&mount));
    look_up(&mount);
    let mut listed = Listed::new();
    timed("listed", || listing(&mount).for_each(|name| listed.note(name)));
    assert!(listed.others.is_empty(), "{:?}", listed.others);
    assert_eq!(
        listed.numbers.iter().position(|times| *times != 1),
        None,
        "a name is not listed exactly once"
    );
    list_while_others_come_and_go(&mount);
}

fn look_up(mount: &TestMount) {
    let mut random = Random::seeded();
    let ((), took) = timed("lookups of some names", || {
        for _ in 0..SOME {
            let number = random.below(names());
            assert!(
                fs::metadata(mount.path(&format!("d/{}", text(number)))).expect("the file exists").is_file()
            );
            let missing = mount.path(&format!("d/{}-", text(number)));
            assert_eq!(errno(fs::metadata(missing)), raw(Errno::NOENT));
        }
    });
    assert_within(took, QUICK * SOME as u32 * 2, "looking up names");
}

/// Deletes and creates names on both sides of the present position of a listing. Returns the numbers of the
/// deleted names.
fn disturb(mount: &TestMount, at: u64) -> [u64; 2] {
    let gone = [at / 2, names() - 1 - at / 3];
    for number in gone {
        // The file may have been deleted by an earlier call.
        let _ = fs::remove_file(mount.path(&format!("d/{}", text(number))));
    }
    for new in [format!("d/{}-new", text(at / 2)), format!("d/{}-new", text(names() - 1 - at / 3))] {
        File::create(mount.path(&new)).expect("file was created");
    }
    gone
}

fn list_while_others_come_and_go(mount: &TestMount) {
    let mut listed = Listed::new();
    let mut gone = HashSet::new();
    let mut changing = Duration::ZERO;
    timed("listed again meanwhile", || {
        for (at, name) in (1..).zip(listing(mount)) {
            listed.note(name);
            if at % (names() / SOME) == 0 && at < names() {
                let started = Instant::now();
                gone.extend(disturb(mount, at));
                changing += started.elapsed();
            }
        }
    });
    assert!(gone.len() as u64 > SOME, "{} names were removed", gone.len());
    for (number, times) in listed.numbers.iter().enumerate() {
        let stayed = !gone.contains(&(number as u64));
        assert!(
            *times == 1 || (!stayed && *times == 0),
            "{number} is listed {times} times; not removed: {stayed}"
        );
    }
    assert_within(changing, QUICK * SOME as u32 * 4, "changes of names");
    let left = listing(mount).count() as u64;
    assert!(left > names() - gone.len() as u64, "{left} names are left");
}
