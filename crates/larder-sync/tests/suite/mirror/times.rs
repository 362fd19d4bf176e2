//! A device and its server have clocks of their own. Pushing a change alters no time that stat(2) shows, and
//! all devices see the same times.

use super::agreement::{Step, act, step};
use super::device::{Device, head};
use super::{ROOT, follow, name, tree};
use larder_core::{ErrorKind, HOUR_NS, NodeContent, NodeId, NodeKind, Timestamp};
use larder_protocol::Refused;
use larder_store::catalog::{AHEAD_MAX_NS, Attrs, CatalogFeed, CatalogHistory, NewNode, Unlink, commit_of};
use larder_store::{Catalog, Commit, Durability, Op};
use larder_sync::{ResolveOptions, RetryStage};
use larder_testkit::Server;
use larder_testkit::property_config;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Returns the mtime and ctime of everything that a catalog shows, by path.
fn times(catalog: &dyn Catalog) -> BTreeMap<String, (Timestamp, Timestamp)> {
    let root = catalog.node(ROOT).expect("the root exists");
    let mut times: BTreeMap<_, _> = tree(catalog)
        .into_iter()
        .map(|(path, described)| (path, (described.node.mtime, described.node.ctime)))
        .collect();
    times.insert("/".into(), (root.mtime, root.ctime));
    times
}

/// Returns a server with a folder, and a device whose clock is `offset` from the server's.
fn apart(offset: i64) -> (Arc<Server>, Device, NodeId) {
    let server = Server::new();
    let folder = server.make(ROOT, "folder", NodeKind::Folder);
    let device = Device::new(&server);
    device.clock.store(offset, Ordering::Relaxed);
    assert_eq!(device.look(ROOT, "folder"), folder);
    (server, device, folder)
}

#[test]
fn sending_a_change_keeps_all_times() {
    // Behind the server's clock, ahead of it, and as far ahead as a server accepts.
    for offset in [-3_600_000_000_000, 3_600_000_000_000, AHEAD_MAX_NS - 1000] {
        let (server, device, folder) = apart(offset);
        let file = device.make(folder, "file", Some(1)).expect("file was created");
        let set = Attrs { mtime: Some(Timestamp(981_000_000)), ..Attrs::default() };
        device.run(Op::SetAttrs { node: folder, attrs: set }).expect("the change is committed");
        device.push_all();
        device.write(file, 2).expect("the file is written");
        device.make(folder, "folder", None).expect("folder was created");
        device.rename((folder, "file"), (ROOT, "file")).expect("the file is renamed");
        device
            .run(Op::Link { node: file, parent: folder, name: name("other") })
            .expect("the change is committed");
        device.remove(ROOT, "file").expect("the name is removed");
        let before = times(&device.mirror);
        device.settle();
        assert_eq!(times(&device.mirror), before, "{offset}");
        assert_eq!(times(&server.catalog), before, "{offset}");
        let other = Device::new(&server);
        tree(&other.mirror);
        assert_eq!(times(&other.mirror), before, "{offset}, another device");
    }
}

#[test]
fn own_changes_are_not_reported_back() {
    let (_, device, folder) = apart(1_000_000);
    let file = device.make(folder, "file", Some(1)).expect("file was created");
    device.write(file, 2).expect("the file is written");
    let before = device.mirror.now().expect("the feed has a position");
    let entries = device.mirror.take(0, 9).expect("outbox is readable");
    device.mirror.push(&entries).expect("push succeeded");
    follow(&device.mirror);
    assert_eq!(device.mirror.changes(&before, 9).expect("the feed is readable").0, []);
}

/// Creates a draft, as a mount does when it begins to write a file.
fn begin(device: &Device, parent: NodeId, text: &str) -> NodeId {
    let id = device.mirror.new_id().expect("an id is reserved");
    let content = NodeContent::File(head(1));
    let node =
        NewNode { id, kind: NodeKind::File, mode: 0o644, uid: 1, gid: 2, content, mtime: None, draft: true };
    device.run(Op::Create { parent, name: name(text), node: Box::new(node) }).expect("node was created");
    id
}

#[test]
fn folders_keep_their_times_while_drafts_are_written() {
    for offset in [-3_600_000_000_000, 3_600_000_000_000] {
        let (server, device, folder) = apart(offset);
        let one = begin(&device, folder, "one");
        let two = begin(&device, folder, "two");
        device.write(two, 2).expect("the file is published");
        let entries = device.mirror.take(0, 9).expect("outbox is readable");
        // The next file is begun while the first one is being sent.
        begin(&device, folder, "three");
        device.mirror.push(&entries).expect("push succeeded");
        let before = device.mirror.node(folder).expect("node exists");
        follow(&device.mirror);
        let after = device.mirror.node(folder).expect("node exists");
        assert_eq!((after.mtime, after.ctime), (before.mtime, before.ctime), "{offset}");
        device.write(one, 3).expect("the file is published");
        let before = times(&device.mirror);
        device.settle();
        assert_eq!(times(&device.mirror), before, "{offset}");
        let there = server.catalog.node(folder).expect("node exists");
        assert_eq!((there.mtime, there.ctime), before["/folder"], "{offset}");
    }
}

#[test]
fn a_draft_changes_the_time_of_a_folder_after_other_clients() {
    let (server, device, folder) = apart(HOUR_NS);
    let draft = begin(&device, folder, "draft");
    server.make(folder, "other", NodeKind::File);
    follow(&device.mirror);
    let seen = server.catalog.node(folder).expect("node exists");
    device.write(draft, 2).expect("the file is published");
    let before = times(&device.mirror);
    device.settle();
    let now = server.catalog.node(folder).expect("node exists");
    assert!(now.mtime != seen.mtime && now.ctime != seen.ctime, "programs at the server see a change");
    assert_eq!(times(&device.mirror), before);
    assert_eq!(times(&server.catalog), before);
}

#[test]
fn discarded_drafts_leave_the_same_folder_times_everywhere() {
    let (server, device, folder) = apart(3_600_000_000_000);
    begin(&device, folder, "removed");
    device.remove(folder, "removed").expect("the name is removed");
    let before = times(&device.mirror);
    device.settle();
    assert_eq!(times(&device.mirror), before);
    assert_eq!(times(&server.catalog), before);
    // A crash removes drafts.
    begin(&device, folder, "lost");
    let device = Device::over(device.backup(), &server);
    assert_eq!(
        device.mirror.lookup(folder, &name("lost")).expect_err("the draft is lost").kind(),
        ErrorKind::NotFound
    );
    device.settle();
    assert_eq!(times(&device.mirror), times(&server.catalog));
}

#[test]
fn folders_changed_by_two_devices_get_a_new_time() {
    // If the folder had the time of the last device, that device would not notice the other's change.
    let (server, one, folder) = apart(5_000_000);
    let two = Device::new(&server);
    two.clock.store(-5_000_000, Ordering::Relaxed);
    for device in [&one, &two] {
        assert_eq!(device.look(ROOT, "folder"), folder);
    }
    one.make(folder, "one", None).expect("folder was created");
    two.make(folder, "two", None).expect("folder was created");
    let seen = [&one, &two].map(|device| device.mirror.node(folder).expect("node exists"));
    one.settle();
    two.settle();
    one.settle();
    for (device, seen) in [&one, &two].into_iter().zip(seen) {
        let now = device.mirror.node(folder).expect("node exists");
        assert!(now.mtime != seen.mtime && now.ctime != seen.ctime, "{now:?}");
    }
    assert_eq!(times(&one.mirror), times(&two.mirror));
}

#[test]
fn servers_reject_times_days_ahead_but_devices_keep_them() {
    let (server, device, folder) = apart(AHEAD_MAX_NS + 1_000_000);
    let file = device.make(folder, "file", Some(1)).expect("file was created");
    let before = times(&device.mirror);
    device.settle();
    let there = server.catalog.node(folder).expect("node exists");
    assert!(there.ctime.0 < 1000 && there.mtime.0 < 1000, "{there:?}");
    assert_eq!(times(&device.mirror), before);
    // What another client changes from now on has the server's time.
    server
        .run(Op::SetAttrs { node: file, attrs: Attrs { mode: Some(0o600), ..Attrs::default() } })
        .expect("the change is committed");
    follow(&device.mirror);
    let now = |catalog: &dyn Catalog| catalog.node(file).expect("node exists").ctime;
    assert_eq!(now(&device.mirror), now(&server.catalog));
}

#[test]
fn the_history_uses_the_clock_of_the_server() {
    let (server, device, folder) = apart(3_600_000_000_000);
    let file = device.make(folder, "file", Some(1)).expect("file was created");
    device.push_all();
    device.write(file, 2).expect("the file is written");
    device.push_all();
    device.remove(folder, "file").expect("the name is removed");
    device.settle();
    assert!(server.catalog.versions(file).expect("there are versions")[0].until.0 < 1000);
    assert!(server.catalog.deleted(folder, None).expect("the history is readable")[0].at.0 < 1000);
}

#[test]
fn recreated_folders_have_the_times_of_the_server() {
    let (server, device, folder) = apart(3_600_000_000_000);
    let first = server.catalog.node(folder).expect("node exists").ctime;
    device.make(folder, "file", Some(1)).expect("file was created");
    device
        .run(Op::Unlink { parent: ROOT, name: name("folder"), what: Unlink::Tree })
        .expect("the change is committed");
    device.settle();
    let before = Timestamp(i64::MAX);
    server
        .run(Op::PurgeHistory { before, interim_before: before, limit: 100 })
        .expect("the change is committed");
    // By a device that has received nothing since.
    let node = Box::new(NewNode {
        id: folder,
        kind: NodeKind::Folder,
        mode: 0o755,
        uid: 1,
        gid: 2,
        content: NodeContent::None,
        mtime: None,
        draft: false,
    });
    let ops = vec![Op::Create { parent: ROOT, name: name("folder"), node }];
    server
        .catalog
        .commit(Commit { at: first, op_id: None, expect: Vec::new(), ops, durability: Durability::Process })
        .expect("node was created");
    follow(&device.mirror);
    assert_eq!(times(&device.mirror)["/folder"], (first, first));
}

/// Pushes the first entry, which the server refuses, and puts what it restores into the recovery folder, as a
/// device does after too many refusals.
fn recover(device: &Device) {
    let entries = device.mirror.take(0, 1).expect("outbox is readable");
    let (why, news) =
        device.mirror.push(&entries).expect("push succeeded").refused.expect("the server refuses an entry");
    let Refused::Failed(why) = why else { panic!("this server has every chunk") };
    let how = ResolveOptions {
        label: "conflict",
        recovered: "Recovered",
        policy: device.policy,
        stage: RetryStage::Over,
        at: Timestamp(1),
    };
    let ops = device
        .mirror
        .resolve(&entries[0], &why, &news, &how)
        .expect("the refusal is resolved")
        .expect("the change is recovered");
    device.mirror.rewrite(ops, news).expect("the entry is rewritten");
}

#[test]
fn recovering_a_folder_changes_no_time_of_its_files() {
    let (server, device, folder) = apart(HOUR_NS);
    let file = server.make(folder, "file", NodeKind::File);
    assert_eq!(device.look(folder, "file"), file);
    // The server removes the folder, and gives its name to another one. The device restores it.
    server
        .run(Op::Unlink { parent: ROOT, name: name("folder"), what: Unlink::Tree })
        .expect("the change is committed");
    follow(&device.mirror);
    device.run(Op::Undelete { node: folder, to: (ROOT, name("folder")) }).expect("the folder is restored");
    server.make(ROOT, "folder", NodeKind::Folder);
    recover(&device);
    let now = |catalog: &dyn Catalog| catalog.node(file).expect("node exists").ctime;
    assert_eq!(now(&device.mirror), now(&server.catalog), "the file is in the recovery folder here");
    // The folder returns at the server before the device has sent its changes.
    server.run(Op::Undelete { node: folder, to: (ROOT, name("back")) }).expect("the folder is restored");
    follow(&device.mirror);
    device.settle();
    assert_eq!(device.look(folder, "file"), file);
    assert_eq!(times(&device.mirror), times(&server.catalog));
}

#[test]
fn times_of_unchanged_nodes_are_ignored() {
    let (server, _, folder) = apart(0);
    let other = server.make(ROOT, "other", NodeKind::Folder);
    let before = server.catalog.node(other).expect("node exists");
    let times = |node| larder_store::catalog::NodeTimes {
        node,
        seen: Some(before.ctime),
        mtime: Some(Timestamp(77)),
        ctime: Timestamp(77),
    };
    let attrs = Attrs { mode: Some(0o700), ..Attrs::default() };
    let steps = vec![larder_store::catalog::OutboxStep::Attrs { node: folder, attrs }];
    let op_id = larder_core::OpId(1);
    let entry = larder_store::catalog::OutboxEntry { op_id, steps, times: vec![times(other), times(folder)] };
    let ops = commit_of(&[entry]);
    let commit =
        Commit { at: Timestamp(50), op_id: None, expect: vec![], ops, durability: Durability::Process };
    server.catalog.commit(commit).expect("carried out");
    assert_eq!(server.catalog.node(other).expect("node exists"), before);
    let changed = server.catalog.node(folder).expect("node exists");
    assert_eq!(changed.ctime, Timestamp(50), "the device saw another ctime");
    server
        .run(Op::Unlink { parent: ROOT, name: name("other"), what: Unlink::Tree })
        .expect("the change is committed");
}

proptest! {
    #![proptest_config(property_config(64))]

    #[test]
    fn changes_of_one_device_keep_their_times(
        offset in prop_oneof![Just(-HOUR_NS), Just(1), Just(HOUR_NS), Just(48 * HOUR_NS)],
        steps in proptest::collection::vec(step(1), 1..40),
    ) {
        let (server, device, _) = apart(offset);
        tree(&device.mirror);
        for (content, (_, step)) in steps.iter().enumerate() {
            let is_exchange = matches!(step, Step::Push { .. } | Step::Follow { .. });
            let before = times(&device.mirror);
            // Impossible actions fail and change nothing.
            let _ = act(&device, step, content as u8);
            if is_exchange {
                prop_assert_eq!(times(&device.mirror), before, "{:?}", step);
            }
        }
        let before = times(&device.mirror);
        device.settle();
        prop_assert_eq!(&times(&device.mirror), &before);
        // A server rejects times that are far ahead of its own.
        if offset <= 24 * HOUR_NS {
            prop_assert_eq!(&times(&server.catalog), &before);
        }
    }
}

#[test]
fn setting_unchanged_attributes_changes_only_the_local_ctime() {
    let (server, one, _) = apart(HOUR_NS);
    let two = Device::new(&server);
    let file = one.make(ROOT, "file", Some(1)).expect("file was created");
    one.settle();
    two.settle();
    assert_eq!(two.look(ROOT, "file"), file);
    let before = one.mirror.node(file).expect("node exists");
    // As SQLite does whenever it opens a file.
    for _ in 0..5 {
        let attrs = Attrs { mode: Some(before.mode), ..Attrs::default() };
        one.run(Op::SetAttrs { node: file, attrs }).expect("the change is committed");
    }
    assert!(one.mirror.node(file).expect("node exists").ctime > before.ctime);
    assert_eq!(one.mirror.queue_len().expect("outbox is readable").len, 0);
    // Later states from the server still count as newer.
    two.write(file, 2).expect("the file is written");
    two.settle();
    one.settle();
    assert_eq!(one.mirror.node(file).expect("node exists").head(), Some(&head(2)));
    assert_eq!(server.catalog.node(file).expect("node exists").head(), Some(&head(2)));
}

#[test]
fn a_file_that_is_elsewhere_returns_without_a_trace() {
    let (server, device, folder) = apart(HOUR_NS);
    let file = server.make(folder, "file", NodeKind::File);
    assert_eq!(device.look(folder, "file"), file);
    server.remove(folder, "file");
    follow(&device.mirror);
    // A program still has the file open and writes it, so this device restores it. The server has it back at
    // another place, and changes nothing.
    device.run(Op::Revive { node: file, to: (folder, name("file")) }).expect("the file is restored");
    server.run(Op::Undelete { node: file, to: (ROOT, name("file")) }).expect("the file is restored");
    device.settle();
    assert_eq!(times(&device.mirror), times(&server.catalog));
}
