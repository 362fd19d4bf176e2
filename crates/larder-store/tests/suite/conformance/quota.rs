//! Quotas: which files count, and which commits are rejected.

use super::history::{purge, unlink};
use super::{Case, ROOT, Session, location, name, set_content};
use larder_core::{ErrorKind, Result};
use larder_store::catalog::{Expect, Op, SizeEstimate};

pub(super) const CASES: &[Case] = &[
    (
        "a commit stays within its quota",
        a_commit_stays_within_its_quota,
    ),
    (
        "deleted files do not count against the quota",
        deleted_files_do_not_count_against_the_quota,
    ),
    (
        "restored files count against the quota",
        restored_files_count_against_the_quota,
    ),
    (
        "the size estimate is an upper bound",
        the_size_estimate_is_an_upper_bound,
    ),
    (
        "hard-linked files count until all links are deleted",
        hard_linked_files_count_until_all_links_are_deleted,
    ),
];

impl Session<'_> {
    /// Commits `op` with a quota of `max_bytes`.
    fn apply_with_quota(&self, max_bytes: u64, op: Op) -> Result<(), ErrorKind> {
        let result = self.run_if(vec![Expect::WithinQuota(max_bytes)], vec![op]);
        result.map(drop).map_err(|error| error.kind())
    }

    fn used_bytes(&self) -> u64 {
        self.catalog.used_bytes().expect("the files are counted")
    }
}

fn a_commit_stays_within_its_quota(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let set = |max_bytes, len| s.apply_with_quota(max_bytes, set_content(file, len));
    assert_eq!(set(10, 10), Ok(()));
    assert_eq!(set(10, 11), Err(ErrorKind::QuotaExceeded));
    assert_eq!(s.node(file).size_bytes(), 10);
    assert_eq!(set(5, 9), Ok(()), "the file has become shorter");
    assert_eq!(set(5, 9), Ok(()), "the file has not grown");
    assert_eq!(set(5, 10), Err(ErrorKind::QuotaExceeded));
}

fn deleted_files_do_not_count_against_the_quota(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    let files =
        [(ROOT, "one"), (top, "two"), (sub, "three")].map(|(parent, text)| s.file(parent, text));
    for file in files {
        assert_eq!(s.apply_with_quota(100, set_content(file, 30)), Ok(()));
    }
    assert_eq!(
        s.apply_with_quota(100, set_content(files[0], 41)),
        Err(ErrorKind::QuotaExceeded)
    );
    assert_eq!(s.used_bytes(), 90);
    s.apply(unlink(ROOT, "one"));
    let other = s.file(ROOT, "other");
    assert_eq!(
        s.apply_with_quota(100, set_content(other, 41)),
        Err(ErrorKind::QuotaExceeded)
    );
    assert_eq!(s.apply_with_quota(100, set_content(other, 40)), Ok(()));
    // Deleting a folder does not visit its files, but they must stop counting all the same.
    s.apply(unlink(ROOT, "top"));
    assert_eq!(
        s.apply_with_quota(100, set_content(other, 101)),
        Err(ErrorKind::QuotaExceeded)
    );
    assert_eq!(s.apply_with_quota(100, set_content(other, 100)), Ok(()));
    assert_eq!((s.used_bytes(), s.counts().allocated_bytes), (100, 190));
    purge(s, i64::MAX);
    assert_eq!((s.used_bytes(), s.counts().allocated_bytes), (100, 100));
}

fn restored_files_count_against_the_quota(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let file = s.file(top, "file");
    s.apply(set_content(file, 60));
    s.apply(unlink(ROOT, "top"));
    let other = s.file(ROOT, "other");
    assert_eq!(s.apply_with_quota(100, set_content(other, 60)), Ok(()));
    let restore = || Op::Undelete {
        node: top,
        to: location(ROOT, "back"),
    };
    assert_eq!(
        s.apply_with_quota(100, restore()),
        Err(ErrorKind::QuotaExceeded)
    );
    assert_eq!(s.apply_with_quota(120, restore()), Ok(()));
    assert_eq!(s.used_bytes(), 120);
}

fn hard_linked_files_count_until_all_links_are_deleted(s: &Session<'_>) {
    let [top, sub] = ["top", "sub"].map(|text| s.folder(ROOT, text));
    let files = [
        (top, "first", 30),
        (ROOT, "outside", 40),
        (ROOT, "deleted", 20),
        (ROOT, "kept", 10),
    ];
    let [twice, linked, ..] = files.map(|(parent, text, len)| {
        let file = s.file(parent, text);
        s.apply(set_content(file, len));
        file
    });
    s.apply(Op::Link {
        node: twice,
        parent: top,
        name: name("second"),
    });
    s.apply(Op::Link {
        node: linked,
        parent: sub,
        name: name("inside"),
    });
    assert_eq!(s.used_bytes(), 100);
    s.apply(unlink(ROOT, "top"));
    s.apply(unlink(ROOT, "sub"));
    assert_eq!(s.used_bytes(), 100, "they may have names elsewhere");
    s.apply(unlink(ROOT, "outside"));
    let cutoff = s.clock.get();
    s.apply(unlink(ROOT, "deleted"));
    assert_eq!(s.used_bytes(), 40, "its last name is in a deleted folder");
    // Purge only the folders.
    purge(s, cutoff);
    assert_eq!(s.used_bytes(), 10);
    assert_eq!(
        s.apply_with_quota(100, set_content(s.file(ROOT, "new"), 90)),
        Ok(())
    );
    purge(s, i64::MAX);
    assert_eq!((s.used_bytes(), s.counts().allocated_bytes), (100, 100));
}

fn the_size_estimate_is_an_upper_bound(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    for (parent, text) in [(top, "inside"), (ROOT, "outside")] {
        s.apply(set_content(s.file(parent, text), 30));
    }
    let size = |used_bytes, is_exact| SizeEstimate {
        used_bytes,
        is_exact,
    };
    assert_eq!((s.used_bytes(), s.estimate_size()), (60, size(60, true)));
    s.apply(unlink(ROOT, "top"));
    assert_eq!(
        s.estimate_size(),
        size(60, false),
        "the folder was not counted"
    );
    assert_eq!((s.used_bytes(), s.estimate_size()), (30, size(30, true)));
    s.apply(Op::Undelete {
        node: top,
        to: location(ROOT, "top"),
    });
    assert_eq!(s.estimate_size(), size(60, false));
    assert_eq!((s.used_bytes(), s.estimate_size()), (60, size(60, true)));
}
