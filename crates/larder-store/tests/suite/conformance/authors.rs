//! Authorship of changes.

use super::history::purge;
use super::{Case, ROOT, Session, create, set_content};
use larder_core::{DAY_NS, NodeId, NodeKind, Timestamp};
use larder_store::catalog::{Author, Commit, Durability, NodeTimes, Op};

const YEAR_NS: i64 = 365 * DAY_NS;

pub(super) const CASES: &[Case] = &[
    (
        "each change has its author, even if the clock jumps",
        each_change_has_its_author,
    ),
    (
        "a device's own timestamps are attributed to the device",
        device_timestamps_are_attributed_to_the_device,
    ),
    (
        "authors are purged with the history, after at least a year",
        authors_are_purged_with_the_history,
    ),
];

fn author(user: &str) -> Author {
    Author {
        user: Some(user.to_owned()),
        device: Some(format!("{user}'s laptop")),
    }
}

/// Commits a change to a file as `user` at time `at`, and returns that time.
fn change(s: &Session<'_>, file: NodeId, user: &str, at: i64, mut ops: Vec<Op>) -> i64 {
    let set_author = (!user.is_empty()).then(|| Op::SetAuthor(Box::new(author(user))));
    ops.splice(0..0, set_author);
    ops.push(set_content(file, at.unsigned_abs() + 1));
    let at = Timestamp(at);
    let commit = Commit {
        at,
        op_id: None,
        preconditions: Vec::new(),
        ops,
        durability: Durability::Process,
    };
    s.catalog.commit(commit).expect("the change is committed");
    at.0
}

fn author_at(s: &Session<'_>, at: i64) -> Option<String> {
    s.catalog
        .author_at(Timestamp(at))
        .expect("the authors are readable")
        .user
}

fn each_change_has_its_author(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    assert_eq!(author_at(s, 5), None, "no author is known yet");
    let mut commits = Vec::new();
    // In this sequence the clock is set back once, and one commit overtakes another.
    for (user, at) in [
        ("ann", 100),
        ("ann", 110),
        ("ben", 200),
        ("ben", 300),
        ("cleo", 105),
        ("ann", 106),
        ("ann", 250),
        ("", 310),
        ("ben", 299),
        ("ben", 400),
    ] {
        commits.push((user, change(s, file, user, at, Vec::new())));
        for (user, at) in &commits {
            assert_eq!(
                author_at(s, *at).unwrap_or_default(),
                *user,
                "at {at} after {commits:?}"
            );
        }
    }
    assert_eq!(author_at(s, 99), None);
    assert_eq!(
        s.catalog
            .author_at(Timestamp(i64::MAX))
            .expect("the authors are readable"),
        author("ben")
    );
}

fn device_timestamps_are_attributed_to_the_device(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    change(s, file, "ann", 100, Vec::new());
    let seen = Some(s.node(file).ctime);
    let times = |ctime, base_ctime| {
        vec![Op::SetTimes(vec![NodeTimes {
            node: file,
            base_ctime,
            mtime: None,
            ctime: Timestamp(ctime),
        }])]
    };
    change(s, file, "ben", 200, times(50, seen));
    assert_eq!([50, 51, 100, 199, 200].map(|at| author_at(s, at)), {
        let [ann, ben] = ["ann", "ben"].map(|user| Some(user.to_owned()));
        [ben.clone(), None, ann.clone(), ann, ben]
    });
    // This device's clock is ahead of the server's.
    change(s, file, "cleo", 300, times(350, Some(Timestamp(50))));
    change(s, file, "ann", 320, Vec::new());
    let users = [300, 320, 321, 350].map(|at| author_at(s, at).unwrap_or_default());
    assert_eq!(users, ["cleo", "ann", "cleo", "cleo"]);
}

fn authors_are_purged_with_the_history(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    for (user, at) in [("ann", 100), ("ben", 200), ("cleo", 300), ("ann", 400)] {
        change(s, file, user, at, Vec::new());
    }
    purge(s, i64::MAX);
    assert_eq!(
        author_at(s, 100).as_deref(),
        Some("ann"),
        "a year has not passed"
    );
    s.clock.set(YEAR_NS + 350);
    purge(s, i64::MAX);
    let users = [100, 299, 300, 399, 400].map(|at| author_at(s, at).unwrap_or_default());
    assert_eq!(users, ["", "", "cleo", "cleo", "ann"]);
    s.apply(create(s.new_id(), ROOT, "other", NodeKind::File));
    assert_eq!(author_at(s, s.clock.get()), None, "its author is unknown");
}
