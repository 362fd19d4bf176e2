//! Locks: which commits and other locks they refuse, and which commits end them.

use super::{Case, ROOT, Session, create, name, place, set_content};
use larder_core::{ErrorKind, NodeId, NodeKind, Result, Timestamp};
use larder_store::catalog::{Commit, Durability, Expect, Op, Replace, Unlink};
use larder_store::locks::{HeldLock, Lock, LockHolder, LockOp};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(super) const CASES: &[Case] = &[
    ("a lock binds all who lack its token", a_lock_binds_all_who_lack_its_token),
    ("a lock can spare its user", a_lock_can_spare_its_user),
    ("a deep lock covers what is below", a_deep_lock_covers_what_is_below),
    ("an expired lock does not count", an_expired_lock_does_not_count),
    ("a lock ends with the name of its node", a_lock_ends_with_the_name_of_its_node),
    ("locks overlap only if they are shared", locks_overlap_only_if_they_are_shared),
    ("a lock and a commit exclude each other", a_lock_and_a_commit_exclude_each_other),
];

/// The time at which all locks are taken, counted since the machine booted.
const TAKEN: Duration = Duration::from_secs(100);
/// When they expire.
const END: Duration = Duration::from_secs(160);

/// Returns an exclusive lock, whose token is the name of its user.
pub(super) fn lock(root: NodeId, user: &str, deep: bool) -> HeldLock {
    let lock = Lock {
        token: user.to_owned(),
        root,
        deep,
        shared: false,
        owner_xml: String::new(),
        user: user.to_owned(),
        expires: Timestamp(0),
        timeout_s: 60,
        spares_user: false,
    };
    HeldLock { lock, deadline: END, boot: None, unconfirmed_in: None }
}

pub(super) fn take(lock: HeldLock) -> Op {
    Op::Lock(LockOp::Take { lock: Box::new(lock), uptime: TAKEN })
}

pub(super) fn end(token: &str) -> Op {
    Op::Lock(LockOp::End(token.to_owned()))
}

/// Returns what a commit expects of the locks for `user`, who presents `tokens`.
fn unlocked(user: &str, tokens: &[&str], uptime: Duration) -> Vec<Expect> {
    let tokens = tokens.iter().map(|token| (*token).to_owned()).collect();
    vec![Expect::Unlocked(LockHolder { user: user.to_owned(), tokens, uptime })]
}

impl Session<'_> {
    /// Makes a change for `user`, who presents `tokens`.
    fn change(&self, user: &str, tokens: &[&str], op: Op) -> Result<(), ErrorKind> {
        let done = self.run_if(unlocked(user, tokens, TAKEN), vec![op]);
        done.map(drop).map_err(|error| error.kind())
    }
}

fn a_lock_binds_all_who_lack_its_token(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let other = s.file(ROOT, "other");
    s.done(take(lock(file, "ann", false)));
    let set = |user: &str, tokens: &[&str]| s.change(user, tokens, set_content(file, 5));
    assert_eq!(set("ben", &[]), Err(ErrorKind::Locked));
    assert_eq!(set("ben", &["ann"]), Err(ErrorKind::Locked), "it is the token of another user");
    assert_eq!(set("ann", &[]), Err(ErrorKind::Locked), "another program of hers may have taken it");
    assert_eq!(s.node(file).size_bytes(), 0);
    assert_eq!(set("ann", &["ann"]), Ok(()));
    assert_eq!(s.change("ben", &[], set_content(other, 5)), Ok(()));
    s.done(end("ann"));
    assert_eq!(set("ben", &[]), Ok(()));
}

fn a_lock_can_spare_its_user(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let file = s.file(top, "file");
    let mut sparing = lock(file, "ann", false);
    sparing.lock.spares_user = true;
    s.done(take(sparing));
    let remove = Op::Unlink { parent: ROOT, name: name("top"), what: Unlink::Tree };
    for op in [set_content(file, 5), remove] {
        assert_eq!(s.change("ben", &["ann"], op.clone()), Err(ErrorKind::Locked));
        assert_eq!(s.change("ann", &[], op), Ok(()));
    }
}

fn a_deep_lock_covers_what_is_below(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    let file = s.file(sub, "file");
    for (deep, outcome) in [(true, Err(ErrorKind::Locked)), (false, Ok(()))] {
        s.done(take(lock(top, "ann", deep)));
        assert_eq!(s.change("ben", &[], set_content(file, 5)), outcome);
        assert_eq!(s.change("ann", &["ann"], set_content(file, 6)), Ok(()));
        // Either protects the names in the folder itself.
        let new = create(s.new_id(), top, "new", NodeKind::File);
        assert_eq!(s.change("ben", &[], new), Err(ErrorKind::Locked));
        s.done(end("ann"));
    }
}

fn an_expired_lock_does_not_count(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let second = Duration::from_secs(1);
    let change = |uptime| {
        let done = s.run_if(unlocked("ben", &[], uptime), vec![set_content(file, 5)]);
        done.map(drop).map_err(|error| error.kind())
    };
    let renewal = || {
        let held = HeldLock { deadline: END + second, ..lock(file, "ann", false) };
        Op::Lock(LockOp::Renew(Box::new(held)))
    };
    s.done(take(lock(file, "ann", false)));
    assert_eq!(change(END - second), Err(ErrorKind::Locked));
    s.done(renewal());
    assert_eq!(change(END), Err(ErrorKind::Locked));
    assert_eq!(change(END + second), Ok(()));
    assert_eq!(s.refused(renewal()), ErrorKind::NotFound);
}

fn a_lock_ends_with_the_name_of_its_node(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let file = s.file(top, "file");
    let from = place(ROOT, "top");
    let removals = [
        Op::Rename { from, to: place(ROOT, "moved"), replace: Replace::Nothing },
        Op::Unlink { parent: ROOT, name: name("moved"), what: Unlink::Tree },
    ];
    for op in removals {
        s.done(take(lock(file, "ann", false)));
        assert_eq!(s.change("ben", &[], op.clone()), Err(ErrorKind::Locked));
        assert_eq!(s.change("ann", &["ann"], op), Ok(()));
        // Otherwise these would overlap.
        s.done(take(lock(file, "ben", false)));
        s.done(end("ben"));
    }
}

fn locks_overlap_only_if_they_are_shared(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let file = s.file(top, "file");
    let taken = |mut new: HeldLock, shared| {
        new.lock.shared = shared;
        s.run(vec![take(new)]).map(drop).map_err(|error| error.kind())
    };
    assert_eq!(taken(lock(file, "ann", false), true), Ok(()));
    assert_eq!(taken(lock(top, "ben", true), false), Err(ErrorKind::Locked));
    assert_eq!(taken(lock(top, "ben", true), true), Ok(()));
    assert_eq!(taken(lock(file, "cid", false), false), Err(ErrorKind::Locked));
    // The token of one is enough.
    assert_eq!(s.change("ann", &["ann"], set_content(file, 5)), Ok(()));
    assert_eq!(s.change("cid", &[], set_content(file, 6)), Err(ErrorKind::Locked));
    assert_eq!(taken(lock(NodeId(999), "cid", false), false), Err(ErrorKind::NotFound));
}

fn a_lock_and_a_commit_exclude_each_other(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let catalog = s.catalog;
    let commit = |expect, op| {
        let at = Timestamp(1);
        catalog.commit(Commit { at, op_id: None, expect, ops: vec![op], durability: Durability::Process })
    };
    let is_over = AtomicBool::new(false);
    let is_stable = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Acquire) {
                // This fails while the file is locked.
                let _ = commit(unlocked("ben", &[], TAKEN), set_content(file, 5));
            }
        });
        let version = || catalog.node(file).map_or(0, |node| node.version);
        let is_stable = (0..200).all(|_| {
            let is_locked = commit(Vec::new(), take(lock(file, "ann", false))).is_ok();
            let before = version();
            let is_kept = (0..20).all(|_| version() == before);
            is_locked && is_kept && commit(Vec::new(), end("ann")).is_ok()
        });
        is_over.store(true, Ordering::Release);
        is_stable
    });
    assert!(is_stable, "a commit was checked before the lock and made after it");
}
