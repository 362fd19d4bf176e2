//! Property tests that a path never loses any of its past contents, and that a deleted folder is
//! restored as it was.

use super::{Fixture, path};
use larder_drive::RestorePoint;
use proptest::prelude::*;
use proptest::test_runner::TestCaseResult;
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
enum Step {
    Put(usize, u8),
    Mkdir(usize),
    Rm(usize),
    Move(usize, usize),
    Wait,
}

/// Paths that overlap, so that steps affect one another.
const PATHS: [&str; 10] = [
    "/a", "/b", "/a/x", "/a/y", "/b/x", "/a/x/p", "/a/x/q", "/b/x/p", "/a/y/p", "/b/y",
];

fn step() -> impl Strategy<Value = Step> {
    let path_index = || 0..PATHS.len();
    prop_oneof![
        4 => (path_index(), any::<u8>()).prop_map(|(at, seed)| Step::Put(at, seed)),
        4 => path_index().prop_map(Step::Mkdir),
        2 => path_index().prop_map(Step::Rm),
        1 => (path_index(), path_index()).prop_map(|(from, to)| Step::Move(from, to)),
        1 => Just(Step::Wait),
    ]
}

impl Fixture {
    /// Performs a step if it would succeed in a shell, and skips it otherwise.
    fn step(&self, step: &Step) {
        let is_folder = |text: &str| {
            self.drive
                .resolve(&path(text))
                .ok()
                .map(|node| node.is_folder())
        };
        let has_parent = |text: &str| {
            let parent = path(text).split().expect("the path is not the root").0;
            self.drive
                .resolve(&parent)
                .is_ok_and(|node| node.is_folder())
        };
        match *step {
            Step::Put(at, seed) if has_parent(PATHS[at]) && is_folder(PATHS[at]) != Some(true) => {
                self.put(PATHS[at], &format!("{seed}"));
            }
            Step::Mkdir(at) if has_parent(PATHS[at]) && is_folder(PATHS[at]).is_none() => {
                self.mkdir(PATHS[at]);
            }
            Step::Rm(at) if is_folder(PATHS[at]).is_some() => self.rm(PATHS[at]),
            Step::Move(from, to)
                if is_folder(PATHS[from]).is_some()
                    && has_parent(PATHS[to])
                    && is_folder(PATHS[to]).is_none()
                    && !PATHS[to].starts_with(&format!("{}/", PATHS[from])) =>
            {
                self.mv(PATHS[from], PATHS[to]);
            }
            Step::Wait => self.advance_secs(3600),
            _ => {}
        }
    }
}

/// Generates the steps before a top-level folder is deleted, the steps after, and the index of that
/// folder.
fn history() -> impl Strategy<Value = (Vec<Step>, Vec<Step>, usize)> {
    (
        prop::collection::vec(step(), 1..30),
        prop::collection::vec(step(), 0..15),
        0..2usize,
    )
}

/// Checks that every content a path ever had is among its versions, that a deleted folder is
/// restored as it was, and that all folders can be viewed as of any past time.
fn check(before: &[Step], after: &[Step], deleted_folder: usize) -> TestCaseResult {
    let f = Fixture::new();
    let mut contents_by_path: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut snapshots = Vec::new();
    for (number, step) in before.iter().chain(after).enumerate() {
        f.step(step);
        if number + 1 == before.len() {
            let root = PATHS[deleted_folder];
            if f.drive
                .resolve(&path(root))
                .is_ok_and(|node| node.is_folder())
            {
                f.advance_secs(3600);
                let tree = f.tree();
                f.rm(root);
                f.advance_secs(3600);
                f.restore(root, RestorePoint::Latest, None)
                    .expect("the path is restored");
                prop_assert_eq!(f.tree(), tree);
            }
        }
        // Advance the clock, so that each snapshot has a unique time.
        f.advance_secs(1);
        snapshots.push((f.drive.now(), f.tree()));
        for (at, content) in f.tree() {
            let contents = contents_by_path.entry(at).or_default();
            contents.extend(content.filter(|content| !contents.contains(content)));
        }
    }
    for (at, contents) in contents_by_path {
        let versions = f
            .drive
            .history()
            .versions(&path(&at))
            .expect("path has versions");
        for content in contents {
            let is_found = versions.iter().any(|version| {
                version.node.is_file()
                    && f.drive.reader(&version.node).is_ok_and(|reader| {
                        reader
                            .read(0, usize::MAX)
                            .is_ok_and(|bytes| bytes == content.as_bytes())
                    })
            });
            prop_assert!(is_found, "{} of {}", content, at);
        }
    }
    for (number, (time, tree)) in snapshots.into_iter().enumerate() {
        prop_assert_eq!(&f.tree_at(time), &tree, "at {}", time.0);
        for (at, content) in tree {
            let Some(content) = content else { continue };
            let copy = format!("/copy{number}{}", at.replace('/', "-"));
            f.restore(&at, RestorePoint::At(time), Some(&copy))
                .expect("file existed at that time");
            let copied = f.tree()[&copy].clone();
            prop_assert_eq!(copied, Some(content), "{} at {}", at, time.0);
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(larder_testkit::property_config(32))]

    #[test]
    fn no_content_of_a_path_is_lost((before, after, deleted_folder) in history()) {
        check(&before, &after, deleted_folder)?;
    }
}

/// The shrunk failure of seed 2457094247: `put /a; mv /a /b; mv /b /a`.
#[test]
fn a_file_that_is_moved_away_and_back_loses_no_content() {
    let steps = [Step::Put(0, 0), Step::Move(0, 1), Step::Move(1, 0)];
    check(&steps, &[], 0).expect("the property holds");
}

/// The shrunk failure of seed 2196288679: `mkdir /b; mkdir /a; mv /a /b/y; mv /b/y /a`.
#[test]
fn a_folder_that_is_moved_away_and_back_loses_no_content() {
    let steps = [
        Step::Mkdir(1),
        Step::Mkdir(0),
        Step::Move(0, 9),
        Step::Move(9, 0),
    ];
    check(&steps, &[], 0).expect("the property holds");
    check(&[Step::Put(2, 0)], &steps, 0).expect("the property holds");
}
