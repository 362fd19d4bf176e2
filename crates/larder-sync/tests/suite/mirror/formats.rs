//! Tests that the outbox of an older release is sent, and that a newer one is refused.

use super::{Device, ROOT, tree};
use larder_core::{ErrorKind, OutboxStep, Result, Timestamp};
use larder_store::KvCatalog;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::kv_catalog::{OUTBOX_PREFIX, decode, encode};
use larder_store::memory::MemoryKv;
use larder_sync::Mirror;
use larder_testkit::Server;
use std::sync::Arc;

/// Returns the index of a device that has three unsent changes.
fn index_with_unsent_changes(server: &Arc<Server>) -> Result<MemoryKv> {
    let device = Device::new(server);
    let photo = device.create_node(ROOT, "photo", Some(0))?;
    device.create_node(ROOT, "letter", Some(1))?;
    device.settle();

    device.write(photo, 2)?;
    device.remove(ROOT, "letter")?;
    device.create_node(ROOT, "note", Some(3))?;
    Ok(device.backup())
}

/// Changes the value of each key that starts with `prefix`.
fn rewrite(kv: &MemoryKv, prefix: &[u8], change: impl Fn(&[u8]) -> Vec<u8>) -> Result<()> {
    let pairs = kv.scan(prefix, None, usize::MAX)?;
    assert!(!pairs.is_empty());
    let edits = pairs
        .into_iter()
        .map(|(key, value)| (key, Some(change(&value))));
    kv.apply(WriteBatch {
        edits: edits.collect(),
        changes: Vec::new(),
    })?;
    Ok(())
}

#[test]
fn entries_without_a_trailer_are_sent() -> Result<()> {
    let server = Server::new();
    let kv = index_with_unsent_changes(&server)?;
    rewrite(&kv, OUTBOX_PREFIX, |entry| {
        encode(&decode::<(u128, Vec<OutboxStep>)>(entry).expect("the entry is valid"))
    })?;
    // The state of the queue ended with a flag.
    rewrite(&kv, b"e", |state| [state, &[0]].concat())?;

    let device = Device::with_index(kv, &server);
    let oldest = device.mirror.store.oldest_queued_at()?;
    assert!(oldest >= Some(Timestamp(1_000_000)), "{oldest:?}");
    let expected = tree(&device.mirror);
    device.settle();

    let other = Device::new(&server);
    assert_eq!(tree(&other.mirror).len(), expected.len());
    assert_eq!(tree(&other.mirror), tree(&device.mirror));
    assert_eq!(device.mirror.queue_state()?.len, 0);
    Ok(())
}

#[test]
fn values_in_a_newer_format_are_refused_and_untouched() -> Result<()> {
    // The entries, the state of the queue, and the totals of the catalog.
    for prefix in [OUTBOX_PREFIX, b"e", b"m"] {
        let server = Server::new();
        let kv = Arc::new(index_with_unsent_changes(&server)?);
        rewrite(&kv, prefix, |value| [&[2], &value[1..]].concat())?;
        let before = kv.scan(b"", None, usize::MAX)?;

        let opened = KvCatalog::open(kv.clone(), Timestamp(1), (0, 0)).and_then(|catalog| {
            Mirror::open(Arc::new(catalog), server.clone(), || Timestamp(1), 7)
        });

        assert_eq!(
            opened.err().map(|error| error.kind()),
            Some(ErrorKind::Unsupported)
        );
        assert!(kv.scan(b"", None, usize::MAX)? == before);
    }
    Ok(())
}
