//! Quotas: which files count, and which commits are refused.

use super::history::{purge, unlink};
use super::{Case, ROOT, Session, name, place, set_content};
use larder_core::{ErrorKind, Result};
use larder_store::catalog::{Expect, KnownSize, Op};

pub(super) const CASES: &[Case] = &[
    ("a commit stays within its quota", a_commit_stays_within_its_quota),
    ("deleted files are outside of the quota", deleted_files_are_outside_of_the_quota),
    ("restored files need room in the quota", restored_files_need_room_in_the_quota),
    ("the known size is never too small", the_known_size_is_never_too_small),
    ("a file with several names makes room once all are gone", a_file_makes_room_once_all_names_are_gone),
];

impl Session<'_> {
    /// Carries out `op` if the files then have at most `max_bytes`.
    fn within(&self, max_bytes: u64, op: Op) -> Result<(), ErrorKind> {
        let done = self.run_if(vec![Expect::Fits(max_bytes)], vec![op]);
        done.map(drop).map_err(|error| error.kind())
    }

    fn used_bytes(&self) -> u64 {
        self.catalog.used_bytes().expect("the files are counted")
    }
}

fn a_commit_stays_within_its_quota(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let set = |max_bytes, len| s.within(max_bytes, set_content(file, len));
    assert_eq!(set(10, 10), Ok(()));
    assert_eq!(set(10, 11), Err(ErrorKind::QuotaExceeded));
    assert_eq!(s.node(file).size_bytes(), 10);
    assert_eq!(set(5, 9), Ok(()), "the file has become shorter");
    assert_eq!(set(5, 9), Ok(()), "the file has not grown");
    assert_eq!(set(5, 10), Err(ErrorKind::QuotaExceeded));
}

fn deleted_files_are_outside_of_the_quota(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    let files = [(ROOT, "one"), (top, "two"), (sub, "three")].map(|(parent, text)| s.file(parent, text));
    for file in files {
        assert_eq!(s.within(100, set_content(file, 30)), Ok(()));
    }
    assert_eq!(s.within(100, set_content(files[0], 41)), Err(ErrorKind::QuotaExceeded));
    assert_eq!(s.used_bytes(), 90);
    s.done(unlink(ROOT, "one"));
    let other = s.file(ROOT, "other");
    assert_eq!(s.within(100, set_content(other, 41)), Err(ErrorKind::QuotaExceeded));
    assert_eq!(s.within(100, set_content(other, 40)), Ok(()));
    // A folder is deleted in one step.
    s.done(unlink(ROOT, "top"));
    assert_eq!(s.within(100, set_content(other, 101)), Err(ErrorKind::QuotaExceeded));
    assert_eq!(s.within(100, set_content(other, 100)), Ok(()));
    assert_eq!((s.used_bytes(), s.counts().allocated_bytes), (100, 190));
    purge(s, i64::MAX);
    assert_eq!((s.used_bytes(), s.counts().allocated_bytes), (100, 100));
}

fn restored_files_need_room_in_the_quota(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let file = s.file(top, "file");
    s.done(set_content(file, 60));
    s.done(unlink(ROOT, "top"));
    let other = s.file(ROOT, "other");
    assert_eq!(s.within(100, set_content(other, 60)), Ok(()));
    let restore = || Op::Undelete { node: top, to: place(ROOT, "back") };
    assert_eq!(s.within(100, restore()), Err(ErrorKind::QuotaExceeded));
    assert_eq!(s.within(120, restore()), Ok(()));
    assert_eq!(s.used_bytes(), 120);
}

fn a_file_makes_room_once_all_names_are_gone(s: &Session<'_>) {
    let [top, sub] = ["top", "sub"].map(|text| s.folder(ROOT, text));
    let files = [(top, "first", 30), (ROOT, "outside", 40), (ROOT, "deleted", 20), (ROOT, "kept", 10)];
    let [twice, linked, ..] = files.map(|(parent, text, len)| {
        let file = s.file(parent, text);
        s.done(set_content(file, len));
        file
    });
    s.done(Op::Link { node: twice, parent: top, name: name("second") });
    s.done(Op::Link { node: linked, parent: sub, name: name("inside") });
    assert_eq!(s.used_bytes(), 100);
    s.done(unlink(ROOT, "top"));
    s.done(unlink(ROOT, "sub"));
    assert_eq!(s.used_bytes(), 100, "they may have names elsewhere");
    s.done(unlink(ROOT, "outside"));
    let until = s.clock.get();
    s.done(unlink(ROOT, "deleted"));
    assert_eq!(s.used_bytes(), 40, "its last name is in a deleted folder");
    // Only the folders go for good.
    purge(s, until);
    assert_eq!(s.used_bytes(), 10);
    assert_eq!(s.within(100, set_content(s.file(ROOT, "new"), 90)), Ok(()));
    purge(s, i64::MAX);
    assert_eq!((s.used_bytes(), s.counts().allocated_bytes), (100, 100));
}

fn the_known_size_is_never_too_small(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    for (parent, text) in [(top, "inside"), (ROOT, "outside")] {
        s.done(set_content(s.file(parent, text), 30));
    }
    let size = |used_bytes, is_exact| KnownSize { used_bytes, is_exact };
    assert_eq!((s.used_bytes(), s.known_size()), (60, size(60, true)));
    s.done(unlink(ROOT, "top"));
    assert_eq!(s.known_size(), size(60, false), "the folder was not counted");
    assert_eq!((s.used_bytes(), s.known_size()), (30, size(30, true)));
    s.done(Op::Undelete { node: top, to: place(ROOT, "top") });
    assert_eq!(s.known_size(), size(60, false));
    assert_eq!((s.used_bytes(), s.known_size()), (60, size(60, true)));
}
