//! After a refusal, the mirror is compared with the server page by page, while changes continue.

use super::device::Device;
use super::{ROOT, name};
use larder_core::{NodeId, NodeKind};
use larder_store::Op;
use larder_testkit::Server;
use std::sync::Arc;

/// The number of folders that the device knows.
const FOLDERS: usize = 40;

/// Returns a device that must be compared with its server: its last folder shows a name that the server does
/// not have.
fn in_doubt() -> (Arc<Server>, Device, NodeId) {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = one.make(ROOT, "file", Some(0)).expect("file was created");
    one.settle();
    let mut last = ROOT;
    for number in 0..FOLDERS {
        let text = format!("folder {number:02}");
        last = server.make(ROOT, &text, NodeKind::Folder);
        server.make(last, "kept", NodeKind::File);
        assert_eq!(two.look(ROOT, &text), last);
        two.look(last, "kept");
    }
    let gone = server.make(last, "gone", NodeKind::File);
    let removed = server.named(last, &name("gone")).expect("server responds").expect("node exists");
    server
        .run(Op::Unlink { parent: last, name: name("gone"), what: larder_store::catalog::Unlink::File })
        .expect("the change is committed");
    two.settle();
    let stale = larder_protocol::RemoteChange::Name {
        parent: last,
        name: name("gone"),
        node: Some(Box::new(removed)),
    };
    super::adopt(&two.mirror, stale);
    assert_eq!(two.look(last, "gone"), gone);
    two.look(ROOT, "file");
    one.write(file, 1).expect("the file is written");
    one.settle();
    two.write(file, 2).expect("the file is written");
    (server, two, last)
}

fn doubts(device: &Device) -> bool {
    device.mirror.queue_len().expect("outbox is readable").in_doubt
}

#[test]
fn reconciling_completes_under_constant_writes() {
    let (_server, device, last) = in_doubt();
    let mut rounds = 0;
    while rounds == 0 || doubts(&device) {
        device.make(ROOT, &format!("new {rounds}"), Some(3)).expect("file was created");
        device.make(ROOT, &format!("more {rounds}"), Some(3)).expect("file was created");
        assert!(device.push(1));
        rounds += 1;
        assert!(rounds < 4 * FOLDERS, "reconciling does not end");
        assert!(device.mirror.queue_len().expect("outbox is readable").len > 0, "the queue is never empty");
    }
    assert!(rounds > FOLDERS / 2, "reconciling took several rounds: {rounds}");
    assert!(device.mirror.local().lookup(last, &name("gone")).is_err());
}

#[test]
fn interrupted_reconciling_resumes_where_it_stopped() {
    let (server, device, last) = in_doubt();
    device.push_all();
    while !device.compare_some(1) && server.asked() == 0 {}
    let begun = server.asked();
    for _ in 0..FOLDERS / 2 {
        assert!(!device.compare_some(1), "more folders are left");
    }
    let half = server.asked() - begun;
    let device = Device::over(device.backup(), &server);
    let before = server.asked();
    while !device.compare_some(1) {}
    let rest = server.asked() - before;
    assert!(half >= FOLDERS / 2 && rest <= FOLDERS / 2 + 4, "{half} and {rest} requests");
    assert!(!doubts(&device));
    assert!(device.mirror.local().lookup(last, &name("gone")).is_err());
}
