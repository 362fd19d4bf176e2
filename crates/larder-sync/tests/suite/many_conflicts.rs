//! Tests that the conflicts of many files share their requests.

use super::overtaking::SlowDevice;
use larder_core::{NodeId, NodeKind, Result, Timestamp};
use larder_store::{Catalog, Op};
use larder_sync::StepOutcome;
use larder_testkit::reduced;

/// Lets the device `save` many files that the server has changed, and checks that both sides stay.
fn resolve_many(is_new: bool, save: fn(&mut SlowDevice, &str)) -> Result<()> {
    let count = reduced(1000) as usize;
    let paths: Vec<String> = (0..count).map(|number| format!("{number}.txt")).collect();
    let names: Vec<&str> = paths.iter().map(String::as_str).collect();
    let mut device = SlowDevice::new(if is_new { &[] } else { &names });
    let server = device.server.clone();
    for path in &paths {
        save(&mut device, path);
        if is_new {
            server.create(NodeId::ROOT, path, NodeKind::File);
            continue;
        }
        let (parent, name) = device.locate(path);
        server.run(Op::SetContent {
            node: server.catalog.lookup(parent, &name)?.id,
            root: Default::default(),
            mtime: Timestamp(1),
            interim: None,
            base: None,
        })?;
    }

    let before = server.request_count();
    assert!((0..10 * count).any(|_| matches!(device.step(), StepOutcome::Idle)));
    let requests = server.request_count() - before;
    assert!(requests <= 100, "{requests} requests");

    let mirror = &device.device.deps.mirror;
    let files = server.catalog.list(NodeId::ROOT, None, 9999)?;
    let copies = files.iter().filter(|file| file.node.size_bytes() == 20);
    assert_eq!((copies.count(), files.len()), (count, 2 * count));
    assert_eq!(mirror.conflicts()?.len(), count);
    assert_eq!(mirror.local().list(NodeId::ROOT, None, 9999)?, files);
    Ok(())
}

#[test]
fn edits_in_place_are_resolved_together() -> Result<()> {
    resolve_many(false, |device, path| device.save(path, 20))
}

#[test]
fn new_files_with_taken_names_are_resolved_together() -> Result<()> {
    resolve_many(true, |device, path| device.save(path, 20))
}

#[test]
fn saves_through_temporary_files_are_resolved_together() -> Result<()> {
    resolve_many(false, |device, path| {
        let temporary = format!("{path}.tmp");
        device.save(&temporary, 20);
        device.rename(&temporary, path);
    })
}
