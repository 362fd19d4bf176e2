//! Locks: which commits and other locks they block, and which commits release them.

use super::{Case, ROOT, Session, create, location, name, set_content};
use larder_core::{ErrorKind, NodeId, NodeKind, Result, Timestamp};
use larder_store::catalog::{Commit, Durability, Expect, Op, Replace, Unlink};
use larder_store::locks::{HeldLock, Lock, LockHolder, LockOp};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(super) const CASES: &[Case] = &[
    (
        "a lock blocks everyone without its token",
        a_lock_blocks_everyone_without_its_token,
    ),
    ("a lock can exempt its holder", a_lock_can_exempt_its_holder),
    (
        "a deep lock covers descendants",
        a_deep_lock_covers_descendants,
    ),
    (
        "an expired lock does not count",
        an_expired_lock_does_not_count,
    ),
    (
        "renaming or deleting a node releases its lock",
        rename_or_delete_releases_a_lock,
    ),
    (
        "locks overlap only if they are shared",
        locks_overlap_only_if_they_are_shared,
    ),
    (
        "a lock and a commit exclude each other",
        a_lock_and_a_commit_exclude_each_other,
    ),
];

/// The uptime at which all locks are acquired.
const ACQUIRED_AT: Duration = Duration::from_secs(100);
/// The uptime at which the locks expire.
const EXPIRES_AT: Duration = Duration::from_secs(160);

/// Returns an exclusive lock whose token is the user's name.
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
        exempts_holder: false,
    };
    HeldLock {
        lock,
        deadline: EXPIRES_AT,
        boot_id: None,
        unconfirmed_boot_id: None,
    }
}

pub(super) fn acquire(lock: HeldLock) -> Op {
    Op::Lock(LockOp::Acquire {
        lock: Box::new(lock),
        uptime: ACQUIRED_AT,
    })
}

pub(super) fn release(token: &str) -> Op {
    Op::Lock(LockOp::Release(token.to_owned()))
}

/// Returns the lock precondition for a commit by `user`, who presents `tokens`.
fn unlocked(user: &str, tokens: &[&str], uptime: Duration) -> Vec<Expect> {
    let tokens = tokens.iter().map(|token| (*token).to_owned()).collect();
    vec![Expect::Unlocked(LockHolder {
        user: user.to_owned(),
        tokens,
        uptime,
    })]
}

impl Session<'_> {
    /// Makes a change for `user`, who presents `tokens`.
    fn change(&self, user: &str, tokens: &[&str], op: Op) -> Result<(), ErrorKind> {
        let result = self.run_if(unlocked(user, tokens, ACQUIRED_AT), vec![op]);
        result.map(drop).map_err(|error| error.kind())
    }
}

fn a_lock_blocks_everyone_without_its_token(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let other = s.file(ROOT, "other");
    s.apply(acquire(lock(file, "ann", false)));
    let set = |user: &str, tokens: &[&str]| s.change(user, tokens, set_content(file, 5));
    assert_eq!(set("ben", &[]), Err(ErrorKind::Locked));
    assert_eq!(
        set("ben", &["ann"]),
        Err(ErrorKind::Locked),
        "the token belongs to another user"
    );
    assert_eq!(
        set("ann", &[]),
        Err(ErrorKind::Locked),
        "another of her applications may hold the lock"
    );
    assert_eq!(s.node(file).size_bytes(), 0);
    assert_eq!(set("ann", &["ann"]), Ok(()));
    assert_eq!(s.change("ben", &[], set_content(other, 5)), Ok(()));
    s.apply(release("ann"));
    assert_eq!(set("ben", &[]), Ok(()));
}

fn a_lock_can_exempt_its_holder(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let file = s.file(top, "file");
    let mut exempting = lock(file, "ann", false);
    exempting.lock.exempts_holder = true;
    s.apply(acquire(exempting));
    let remove = Op::Unlink {
        parent: ROOT,
        name: name("top"),
        mode: Unlink::Tree,
    };
    for op in [set_content(file, 5), remove] {
        assert_eq!(
            s.change("ben", &["ann"], op.clone()),
            Err(ErrorKind::Locked)
        );
        assert_eq!(s.change("ann", &[], op), Ok(()));
    }
}

fn a_deep_lock_covers_descendants(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let sub = s.folder(top, "sub");
    let file = s.file(sub, "file");
    for (deep, outcome) in [(true, Err(ErrorKind::Locked)), (false, Ok(()))] {
        s.apply(acquire(lock(top, "ann", deep)));
        assert_eq!(s.change("ben", &[], set_content(file, 5)), outcome);
        assert_eq!(s.change("ann", &["ann"], set_content(file, 6)), Ok(()));
        // Both deep and shallow locks protect the folder's own entries.
        let new = create(s.new_id(), top, "new", NodeKind::File);
        assert_eq!(s.change("ben", &[], new), Err(ErrorKind::Locked));
        s.apply(release("ann"));
    }
}

fn an_expired_lock_does_not_count(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let second = Duration::from_secs(1);
    let change = |uptime| {
        let result = s.run_if(unlocked("ben", &[], uptime), vec![set_content(file, 5)]);
        result.map(drop).map_err(|error| error.kind())
    };
    let renewal = || {
        let held = HeldLock {
            deadline: EXPIRES_AT + second,
            ..lock(file, "ann", false)
        };
        Op::Lock(LockOp::Renew(Box::new(held)))
    };
    s.apply(acquire(lock(file, "ann", false)));
    assert_eq!(change(EXPIRES_AT - second), Err(ErrorKind::Locked));
    s.apply(renewal());
    assert_eq!(change(EXPIRES_AT), Err(ErrorKind::Locked));
    assert_eq!(change(EXPIRES_AT + second), Ok(()));
    assert_eq!(s.expect_rejection(renewal()), ErrorKind::NotFound);
}

fn rename_or_delete_releases_a_lock(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let file = s.file(top, "file");
    let from = location(ROOT, "top");
    let removals = [
        Op::Rename {
            from,
            to: location(ROOT, "moved"),
            replace: Replace::Nothing,
        },
        Op::Unlink {
            parent: ROOT,
            name: name("moved"),
            mode: Unlink::Tree,
        },
    ];
    for op in removals {
        s.apply(acquire(lock(file, "ann", false)));
        assert_eq!(s.change("ben", &[], op.clone()), Err(ErrorKind::Locked));
        assert_eq!(s.change("ann", &["ann"], op), Ok(()));
        // If Ann's lock still existed, this lock would conflict with it.
        s.apply(acquire(lock(file, "ben", false)));
        s.apply(release("ben"));
    }
}

fn locks_overlap_only_if_they_are_shared(s: &Session<'_>) {
    let top = s.folder(ROOT, "top");
    let file = s.file(top, "file");
    let try_acquire = |mut new: HeldLock, shared| {
        new.lock.shared = shared;
        s.run(vec![acquire(new)])
            .map(drop)
            .map_err(|error| error.kind())
    };
    assert_eq!(try_acquire(lock(file, "ann", false), true), Ok(()));
    assert_eq!(
        try_acquire(lock(top, "ben", true), false),
        Err(ErrorKind::Locked)
    );
    assert_eq!(try_acquire(lock(top, "ben", true), true), Ok(()));
    assert_eq!(
        try_acquire(lock(file, "cid", false), false),
        Err(ErrorKind::Locked)
    );
    // The token of one shared lock is enough.
    assert_eq!(s.change("ann", &["ann"], set_content(file, 5)), Ok(()));
    assert_eq!(
        s.change("cid", &[], set_content(file, 6)),
        Err(ErrorKind::Locked)
    );
    assert_eq!(
        try_acquire(lock(NodeId(999), "cid", false), false),
        Err(ErrorKind::NotFound)
    );
}

fn a_lock_and_a_commit_exclude_each_other(s: &Session<'_>) {
    let file = s.file(ROOT, "file");
    let catalog = s.catalog;
    let commit = |preconditions, op| {
        let at = Timestamp(1);
        catalog.commit(Commit {
            at,
            op_id: None,
            preconditions,
            ops: vec![op],
            durability: Durability::Process,
        })
    };
    let is_done = AtomicBool::new(false);
    let is_stable = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Acquire) {
                // This fails while the file is locked.
                let _ = commit(unlocked("ben", &[], ACQUIRED_AT), set_content(file, 5));
            }
        });
        let version = || catalog.node(file).map_or(0, |node| node.version);
        let is_stable = (0..200).all(|_| {
            let is_locked = commit(Vec::new(), acquire(lock(file, "ann", false))).is_ok();
            let before = version();
            let is_unchanged = (0..20).all(|_| version() == before);
            is_locked && is_unchanged && commit(Vec::new(), release("ann")).is_ok()
        });
        is_done.store(true, Ordering::Release);
        is_stable
    });
    assert!(
        is_stable,
        "a commit was checked before the lock was acquired and applied after it"
    );
}
