//! Tests how many reads lock checks add to a commit, during which other writers are blocked.

use super::{Fixture, ROOT, create};
use larder_core::{NodeKind, Timestamp};
use larder_store::locks::{HeldLock, Lock, LockHolder, LockOp};
use larder_store::{Catalog, Commit, Durability, Expect, Op};
use std::sync::atomic::Ordering;
use std::time::Duration;

#[test]
fn lock_checks_add_few_reads_and_none_without_locks() {
    const FILES: usize = 100;
    let f = Fixture::new();
    let folder = f.create_node(ROOT, "folder", NodeKind::Folder);
    let other = f.create_node(ROOT, "other", NodeKind::Folder);
    let (reopened, reads) = f.reopen();
    let commit = |preconditions, ops| {
        let before = reads.load(Ordering::Relaxed);
        let at = Timestamp(100);
        let commit = Commit {
            at,
            op_id: None,
            preconditions,
            ops,
            durability: Durability::Process,
        };
        reopened.commit(commit).expect("the change is committed");
        reads.load(Ordering::Relaxed) - before
    };
    let fill = |text: &str, expect| {
        let create_file = |i| {
            let id = reopened.new_id().expect("an id is reserved");
            create(id, folder, &format!("{text}{i:03}"), NodeKind::File, false)
        };
        commit(expect, (0..FILES).map(create_file).collect())
    };
    let holder = LockHolder {
        user: "ben".into(),
        tokens: Vec::new(),
        uptime: Duration::ZERO,
    };
    let unlocked = || vec![Expect::Unlocked(holder.clone())];
    let baseline = fill("a", Vec::new());
    assert_eq!(fill("b", unlocked()), baseline);
    let lock = Lock {
        token: "ann".into(),
        root: other,
        deep: true,
        shared: false,
        owner_xml: String::new(),
        user: "ann".into(),
        expires: Timestamp(0),
        timeout_s: 60,
        exempts_holder: false,
    };
    let deadline = Duration::from_secs(60);
    let lock = Box::new(HeldLock {
        lock,
        deadline,
        boot_id: None,
        unconfirmed_boot_id: None,
    });
    commit(
        Vec::new(),
        vec![Op::Lock(LockOp::Acquire {
            lock,
            uptime: Duration::ZERO,
        })],
    );
    let reads = fill("c", unlocked());
    assert!(
        reads < baseline + 5,
        "{reads} reads instead of {baseline}: the folder is checked once"
    );
}
