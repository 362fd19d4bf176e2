//! The removal of a file drops its earlier unsent changes, so that no content is sent for nothing. A new file
//! that is renamed is sent under its last name only.

use super::device::{Device, head};
use super::{ROOT, follow, name, tree};
use larder_core::{NodeId, NodeKind, QueuedEntry, Timestamp};
use larder_protocol::Refused;
use larder_store::catalog::{Attrs, CatalogHistory, Location, OutboxStep, Removal, Replace};
use larder_store::{Catalog, Op};
use larder_sync::{ConflictPolicy, ResolveOptions, RetryStage};
use larder_testkit::Server;
use std::sync::Arc;

/// Returns a device with a file of content 1 that the server has.
fn device() -> (Arc<Server>, Device, NodeId) {
    let server = Server::new();
    let device = Device::new(&server);
    let file = device.make(ROOT, "file", Some(1)).expect("file was created");
    device.settle();
    (server, device, file)
}

fn queued(device: &Device) -> Vec<OutboxStep> {
    let entries: Vec<QueuedEntry> = device.mirror.store.queued(0, 100).expect("outbox is readable");
    entries.into_iter().flat_map(|entry| entry.steps).collect()
}

/// Returns the queued steps that change names.
fn renamings(device: &Device) -> Vec<OutboxStep> {
    queued(device).into_iter().filter(|step| !step.touches().names.is_empty()).collect()
}

fn spot(text: &str) -> Location {
    (ROOT, name(text))
}

#[test]
fn content_of_removed_files_is_not_sent() {
    let (server, device, file) = device();
    let before = server.catalog.node(file).expect("node exists").version;
    device.write(file, 2).expect("the file is written");
    device.write(file, 3).expect("the file is written");
    device.remove(ROOT, "file").expect("the name is removed");
    let at = spot("file");
    assert_eq!(
        queued(&device),
        [OutboxStep::Unlink { at, node: file, was: Some(head(1)), what: Removal::File }]
    );
    device.settle();
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
    assert_eq!(server.catalog.node(file).expect("in the history").version, before + 1, "only removed");
}

#[test]
fn content_of_replaced_files_is_not_sent() {
    let (server, device, file) = device();
    let new = device.make(ROOT, "new", Some(5)).expect("file was created");
    device.write(file, 2).expect("the file is written");
    device.rename((ROOT, "new"), (ROOT, "file")).expect("the file is renamed");
    let contents = queued(&device);
    let contents: Vec<NodeId> =
        contents.iter().filter(|s| s.head().is_some()).map(|s| s.touches().nodes[0]).collect();
    assert!(!contents.contains(&file), "{contents:?}");
    device.settle();
    assert_eq!(server.catalog.lookup(ROOT, &name("file")).expect("node exists").id, new);
    assert_eq!(server.catalog.node(file).expect("the node is in the history").head(), Some(&head(1)));
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn claimed_content_is_sent_before_the_removal() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    device.mirror.take(0, 100).expect("to be sent");
    device.write(file, 3).expect("the file is written");
    device.remove(ROOT, "file").expect("the name is removed");
    assert_eq!(queued(&device).len(), 2);
    device.settle();
    assert_eq!(server.catalog.node(file).expect("the node is in the history").head(), Some(&head(2)));
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn refused_content_of_a_removed_file_is_kept() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    device.mirror.take(0, 100).expect("to be sent");
    device.remove(ROOT, "file").expect("the name is removed");
    let head = head(5);
    let mtime = Timestamp(1);
    server
        .run(Op::SetContent { node: file, head, mtime, interim: None, base: None })
        .expect("the change is committed");
    device.settle();
    assert_eq!(Vec::from_iter(device.contents()), [3, 6]);
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn undeleted_files_have_their_last_content() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    device.remove(ROOT, "file").expect("the name is removed");
    for is_sent in [false, true] {
        if is_sent {
            device.remove(ROOT, "file").expect("removed once more");
            device.settle();
        }
        device.run(Op::Undelete { node: file, to: spot("file") }).expect("the change is committed");
        assert_eq!(device.mirror.node(file).expect("node exists").head(), Some(&head(2)));
    }
    device.settle();
    assert_eq!(server.catalog.node(file).expect("node exists").head(), Some(&head(2)));
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
    assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
}

#[test]
fn files_removed_here_and_moved_there_follow_the_server() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    device.remove(ROOT, "file").expect("the name is removed");
    let renamed = Op::Rename { from: spot("file"), to: spot("moved"), replace: Replace::Nothing };
    server.run(renamed).expect("the change is committed");
    follow(&device.mirror);
    assert_eq!(device.mirror.lookup(ROOT, &name("moved")).expect("node exists").head(), Some(&head(1)));
    device.settle();
    assert_eq!(device.mirror.lookup(ROOT, &name("moved")).expect("node exists").head(), Some(&head(1)));
    let versions = device.mirror.versions(file).expect("there are versions");
    assert!(versions.iter().any(|old| old.node.head() == Some(&head(2))), "{versions:?}");
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn temporary_files_are_not_sent() {
    let (server, device, _) = device();
    let passing = device.make(ROOT, "passing", Some(2)).expect("file was created");
    device.write(passing, 3).expect("the file is written");
    device.remove(ROOT, "passing").expect("the name is removed");
    assert!(queued(&device).iter().all(|step| !step.touches().nodes.contains(&passing)));
    device.settle();
    assert!(server.catalog.node(passing).is_err(), "the server does not know it");
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn a_refused_file_that_was_removed_since_is_not_sent() {
    let (server, device, _) = device();
    let passing = device.make(ROOT, "part", Some(2)).expect("file was created");
    let claimed = device.mirror.take(0, 9).expect("the entry is claimed");
    device.rename((ROOT, "part"), (ROOT, "whole")).expect("the file is renamed");
    device.remove(ROOT, "whole").expect("the name is removed");
    assert_eq!(device.mirror.take(0, 9).expect("all entries are claimed").len(), 3);
    device.mirror.reopen(&claimed[..1]).expect("the server had no room for it");
    assert!(queued(&device).iter().all(|step| !step.touches().nodes.contains(&passing)));
    device.settle();
    assert!(server.catalog.node(passing).is_err(), "the server does not know it");
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn refused_content_of_a_file_removed_since_is_not_sent() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    let claimed = device.mirror.take(0, 9).expect("the entry is claimed");
    device.remove(ROOT, "file").expect("the name is removed");
    assert_eq!(device.mirror.take(0, 9).expect("all entries are claimed").len(), 2);
    device.mirror.reopen(&claimed[..1]).expect("the server had no room for it");
    let removal =
        OutboxStep::Unlink { at: spot("file"), node: file, was: Some(head(1)), what: Removal::File };
    assert_eq!(queued(&device), [removal]);
    device.settle();
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn many_temporary_files_leave_one_entry_for_their_folder() {
    let (server, device, file) = device();
    let attrs = Attrs { mode: Some(0o750), ..Attrs::default() };
    device.run(Op::SetAttrs { node: ROOT, attrs }).expect("the change is committed");
    for content in 2..50 {
        device.make(ROOT, "file-journal", Some(content)).expect("file was created");
        device.write(file, content).expect("the file is written");
        device.remove(ROOT, "file-journal").expect("the name is removed");
    }
    let steps = queued(&device);
    let are_attrs: Vec<bool> = steps.iter().map(|step| matches!(step, OutboxStep::Attrs { .. })).collect();
    assert_eq!(are_attrs, [true, false, true], "mode, content and mtime, in this order: {steps:?}");
    device.settle();
    assert_eq!(server.catalog.node(ROOT).expect("node exists").mode & 0o777, 0o750);
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn temporary_files_that_replaced_another_are_not_sent() {
    for is_replaced in [false, true] {
        let (server, device, file) = device();
        let passing = device.make(ROOT, "part", Some(2)).expect("file was created");
        device.rename((ROOT, "part"), (ROOT, "whole")).expect("the file is renamed");
        let attrs = Attrs { mode: Some(0o600), ..Attrs::default() };
        device.run(Op::SetAttrs { node: passing, attrs }).expect("the change is committed");
        device.rename((ROOT, "whole"), (ROOT, "file")).expect("renamed over a file of the server");
        if is_replaced {
            device.make(ROOT, "part", Some(4)).expect("file was created");
            device.rename((ROOT, "part"), (ROOT, "file")).expect("the file is renamed");
        } else {
            device.remove(ROOT, "file").expect("the name is removed");
        }
        assert!(queued(&device).iter().all(|step| !step.touches().nodes.contains(&passing)));
        device.settle();
        assert!(server.catalog.node(passing).is_err(), "the server does not know it");
        assert_eq!(server.catalog.node(file).expect("the node is in the history").nlink, 0);
        assert_eq!(server.catalog.lookup(ROOT, &name("file")).is_ok(), is_replaced);
        assert_eq!(tree(&server.catalog), tree(&device.mirror));
        assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
    }
}

#[test]
fn reordered_changes_of_one_device_do_not_conflict() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    let attrs = Attrs { mode: Some(0o600), ..Attrs::default() };
    device
        .run(Op::SetAttrs { node: file, attrs })
        .expect("an entry between the contents prevents coalescing");
    device.write(file, 3).expect("the file is written");
    let entries = device.mirror.take(0, 9).expect("the entry is claimed");
    let (why, news) = device
        .mirror
        .push(&entries[2..])
        .expect("push succeeded")
        .refused
        .expect("the server refuses an entry");
    let Refused::Failed(why) = why else { panic!("this server has every chunk") };
    for stage in [RetryStage::Some, RetryStage::None, RetryStage::Over] {
        let label = "conflict";
        let recovered = "Recovered";
        let at = Timestamp(1);
        let how = ResolveOptions { label, recovered, policy: ConflictPolicy::KeepBoth, stage, at };
        assert!(device.mirror.resolve(&entries[2], &why, &news, &how).expect("looked at").is_none());
    }
    assert_eq!(device.mirror.node(file).expect("node exists").head(), Some(&head(3)));
    device.settle();
    assert_eq!(server.catalog.node(file).expect("node exists").head(), Some(&head(3)));
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
    assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
}

#[test]
fn unchanged_attributes_are_not_sent() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    let before = device.mirror.node(file).expect("node exists");
    let attrs = Attrs { uid: Some(before.uid), gid: Some(before.gid), ..Attrs::default() };
    device.run(Op::SetAttrs { node: file, attrs }).expect("the change is committed");
    device.write(file, 3).expect("the entries coalesce");
    let of_file = OutboxStep::Content { node: file, was: Some(head(1)), head: head(3), mtime: Timestamp(1) };
    assert_eq!(queued(&device), [of_file]);
    assert!(device.mirror.node(file).expect("node exists").ctime > before.ctime, "as POSIX has it");
    device
        .run(Op::SetAttrs { node: file, attrs: Attrs { uid: Some(77), ..attrs } })
        .expect("the change is committed");
    device.settle();
    assert_eq!(server.catalog.node(file).expect("node exists").uid, 77);
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn deferred_entries_coalesce_while_others_are_sent() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    let other = device.make(ROOT, "other", Some(9)).expect("file was created");
    let is_of_file = |entry: &QueuedEntry| entry.steps[0].touches().nodes == [file];
    let (kept, others): (Vec<QueuedEntry>, Vec<QueuedEntry>) =
        device.mirror.store.queued(0, 100).expect("outbox is readable").into_iter().partition(is_of_file);
    assert_eq!((kept.len(), others.is_empty()), (1, false));
    assert_eq!(device.mirror.claim(&others, &[kept[0].number]).expect("the entries are claimed"), others);
    device.write(file, 3).expect("the entries coalesce");
    device.write(other, 8).expect("a new entry, as the old one may be sent");
    let contents: Vec<OutboxStep> = queued(&device);
    let of_file = OutboxStep::Content { node: file, was: Some(head(1)), head: head(3), mtime: Timestamp(1) };
    assert_eq!(contents.iter().filter(|step| **step == of_file).count(), 1, "{contents:?}");
    // Nothing is coalesced into an entry that may have been sent.
    assert_eq!(device.mirror.take(0, 100).expect("the entry is claimed").len(), 3);
    device.write(file, 4).expect("the file is written");
    assert!(queued(&device).contains(&of_file));
    device.settle();
    assert_eq!(server.catalog.node(file).expect("node exists").head(), Some(&head(4)));
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn new_files_are_created_under_their_last_name() {
    let (server, device, _) = device();
    let file = device.make(ROOT, "part", Some(2)).expect("file was created");
    // The folder is created after the file, and gets another name as well.
    let folder = device.make(ROOT, "new folder", None).expect("folder was created");
    device.rename((ROOT, "new folder"), (ROOT, "folder")).expect("the folder is renamed");
    device.rename((ROOT, "part"), (folder, "half")).expect("the file is moved");
    device.write(file, 3).expect("the file is written");
    device.rename((folder, "half"), (folder, "whole")).expect("the file is renamed");
    let steps = renamings(&device);
    let [OutboxStep::Create { at: one, .. }, OutboxStep::Create { at: two, .. }] = &steps[..] else {
        panic!("expected two creations: {steps:?}")
    };
    assert_eq!([one, two], [&spot("folder"), &(folder, name("whole"))]);
    device.settle();
    assert_eq!(server.catalog.node(file).expect("the file arrives").head(), Some(&head(3)));
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn a_folder_with_one_new_file_is_renamed() {
    let (server, device, _) = device();
    let folder = device.make(ROOT, "folder", None).expect("folder was created");
    device.settle();
    device.make(folder, "new", Some(2)).expect("file was created");
    device.rename((ROOT, "folder"), (ROOT, "moved")).expect("the folder is renamed");
    device.settle();
    assert_eq!(tree(&server.catalog).into_keys().collect::<Vec<_>>(), ["/file", "/moved", "/moved/new"]);
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn new_content_is_sent_before_the_old_file_moves_away() {
    let (server, device, file) = device();
    device.make(ROOT, "part", Some(2)).expect("file was created");
    device.rename((ROOT, "file"), (ROOT, "file~")).expect("the old file is renamed");
    device.rename((ROOT, "part"), (ROOT, "file")).expect("the new file is renamed");
    let steps = renamings(&device);
    let [OutboxStep::Create { .. }, OutboxStep::Rename { node, .. }, OutboxStep::Rename { .. }] = &steps[..]
    else {
        panic!("expected a creation and two renames: {steps:?}")
    };
    assert_eq!(*node, file);
    device.settle();
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn files_that_are_being_sent_are_renamed_afterwards() {
    let (server, device, _) = device();
    device.make(ROOT, "part", Some(2)).expect("file was created");
    device.mirror.take(0, 9).expect("the entry is claimed");
    device.rename((ROOT, "part"), (ROOT, "whole")).expect("the file is renamed");
    let steps = renamings(&device);
    assert!(matches!(steps[..], [OutboxStep::Create { .. }, OutboxStep::Rename { .. }]), "{steps:?}");
    device.settle();
    assert_eq!(tree(&server.catalog).into_keys().collect::<Vec<_>>(), ["/file", "/whole"]);
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn a_file_that_is_replaced_twice_never_disappears() {
    let (server, device, file) = device();
    for content in [2, 3] {
        device.make(ROOT, "part", Some(content)).expect("file was created");
        device.rename((ROOT, "part"), (ROOT, "file")).expect("renamed over a file of the server");
    }
    let steps = renamings(&device);
    let [OutboxStep::Create { .. }, OutboxStep::Rename { to, over, .. }] = &steps[..] else {
        panic!("expected a creation and a replacement: {steps:?}")
    };
    assert_eq!((to, over), (&spot("file"), &Some((file, Some(head(1))))));
    device.settle();
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
    assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
}

#[test]
fn names_that_new_files_leave_show_files_of_the_server() {
    let (server, device, _) = device();
    assert_eq!(tree(&device.mirror).len(), 1, "all names are known");
    device.make(ROOT, "part", Some(2)).expect("file was created");
    let theirs = server.make(ROOT, "part", NodeKind::File);
    follow(&device.mirror);
    device.rename((ROOT, "part"), (ROOT, "whole")).expect("the file is renamed");
    assert_eq!(device.look(ROOT, "part"), theirs);
    device.settle();
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
    assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
}
