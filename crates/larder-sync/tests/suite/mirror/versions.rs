//! Tests that the versions which a device saves offline reach the server's history.

use super::convergence::{all_content_sizes, apply_step, step};
use super::device::manifest_root;
use super::{Device, ROOT, name, tree};
use larder_core::{HOUR_NS, MINUTE_NS, NodeId, Result, SECOND_NS, Timestamp};
use larder_drive::conflict::Conflict;
use larder_store::catalog::{RawTable, records};
use larder_store::kv::Kv;
use larder_store::memory::MemoryKv;
use larder_store::{Catalog, Op};
use larder_testkit::{Server, property_config};
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// Ways to save the file `f`: in place, through a temporary file, and with a backup.
const SAVES: [fn(&Device, u8) -> Result<()>; 3] = [
    |device, content| device.write(device.lookup(ROOT, "f"), content),
    |device, content| {
        device.create_node(ROOT, "tmp", Some(content))?;
        device.rename((ROOT, "tmp"), (ROOT, "f"))
    },
    |device, content| {
        device.rename((ROOT, "f"), (ROOT, "f~"))?;
        device.create_node(ROOT, "f", Some(content))?;
        device.remove(ROOT, "f~")
    },
];

fn wait(device: &Device, duration_ns: i64) {
    device.clock.fetch_add(duration_ns, Ordering::Relaxed);
}

fn save_with_size(device: &Device, node: NodeId, content: u8, size_bytes: u64) -> Result<()> {
    let mut root = manifest_root(content);
    root.size_bytes = size_bytes;
    root.allocated_bytes = root.size_bytes;
    root.extents[0].len_bytes = root.size_bytes;
    device.run(Op::SetContent {
        node,
        root,
        mtime: Timestamp(1),
        interim: None,
        base: None,
    })
}

/// Returns the sizes of all contents that the server has, each of which is its number plus one.
fn sizes_on(server: &Server) -> BTreeSet<u64> {
    let created = server.created.lock().clone();
    all_content_sizes(server, &created)
}

#[test]
fn lasting_states_are_sent_however_they_were_saved() -> Result<()> {
    for (style, save) in SAVES.iter().enumerate() {
        for variant in ["existing", "new", "deleted", "failing pushes"] {
            let server = Server::new();
            let device = Device::new(&server);
            device.create_node(ROOT, "f", Some(0))?;
            if variant == "existing" {
                device.settle();
            }

            for (content, pause_ns) in [(1, MINUTE_NS), (2, MINUTE_NS), (3, SECOND_NS)] {
                wait(&device, pause_ns);
                let limit = if variant == "failing pushes" { 99 } else { 0 };
                let claimed = device.mirror.claim_from(0, limit)?;
                save(&device, content)?;
                device.mirror.reopen(&claimed)?;
            }
            if variant == "deleted" {
                wait(&device, MINUTE_NS);
                device.remove(ROOT, "f")?;
            }

            device.settle();
            assert_eq!(sizes_on(&server), [1, 2, 4].into(), "{style}, {variant}");
        }
    }
    Ok(())
}

#[test]
fn the_time_that_a_new_file_was_open_counts() -> Result<()> {
    let server = Server::new();
    let device = Device::new(&server);
    device.create_draft(ROOT, "f")?;
    let file = device.lookup(ROOT, "f");
    let written_at = device.clock.load(Ordering::Relaxed);

    wait(&device, MINUTE_NS);
    device.write_at(file, 0, written_at)?;
    device.write(file, 1)?;
    device.settle();
    assert_eq!(sizes_on(&server), [1, 2].into());
    Ok(())
}

#[test]
fn temporary_and_short_lived_files_are_not_sent() -> Result<()> {
    let server = Server::new();
    let device = Device::new(&server);
    for (file, lifetime_ns) in [(".f.swp", HOUR_NS), ("secret", 59 * SECOND_NS)] {
        device.create_node(ROOT, file, Some(0))?;
        wait(&device, lifetime_ns);
        device.remove(ROOT, file)?;
    }

    device.settle();
    assert_eq!(sizes_on(&server), [].into());
    Ok(())
}

#[test]
fn versions_are_thinned_out_and_bounded() -> Result<()> {
    let server = Server::new();
    let device = Device::new(&server);
    let node = device.create_node(ROOT, "f", Some(0))?;
    let queue_saves = |pause_ns| -> Result<u64> {
        for content in 1..=20 {
            save_with_size(&device, node, content, 100 << 20)?;
            wait(&device, pause_ns);
        }
        Ok(device.mirror.queue_state()?.len - 1)
    };

    // The second round shows that sent versions no longer count.
    for _ in 0..2 {
        device.settle();
        assert_eq!(queue_saves(59 * SECOND_NS)?, 0);
        assert_eq!(queue_saves(MINUTE_NS)?, 2);
        assert_eq!(queue_saves(2 * HOUR_NS)?, 10);
    }
    Ok(())
}

/// An index on a disk with this many bytes of room.
struct SmallDiskKv(MemoryKv, u64);

impl Kv for SmallDiskKv {
    fn disk_room_bytes(&self) -> Result<Option<u64>> {
        Ok(Some(self.1))
    }

    larder_store::forward_kv!(this => this.0; get, scan, apply, wait_durable, changes, latest_cursor);
}

#[test]
fn versions_leave_room_for_further_saves() -> Result<()> {
    for (room_mib, kept) in [(0, 2), (21, 5), (1000, 19)] {
        let disk = SmallDiskKv(MemoryKv::default(), room_mib << 20);
        let device = Device::with_index(disk, &Server::new());
        let node = device.create_node(ROOT, "f", Some(0))?;
        device.settle();

        for content in 1..=20 {
            save_with_size(&device, node, content, 4 << 20)?;
            wait(&device, HOUR_NS);
        }
        assert_eq!(device.mirror.queue_state()?.len - 1, kept, "{room_mib} MiB");
    }
    Ok(())
}

#[test]
fn version_that_cannot_be_sent_gives_way_to_the_next() -> Result<()> {
    for save in SAVES {
        let server = Server::new();
        let device = Device::new(&server);
        device.create_node(ROOT, "f", Some(0))?;
        device.settle();
        for content in 1..=3 {
            save(&device, content)?;
            wait(&device, MINUTE_NS);
        }

        let entries = device.mirror.store.queued(0, 99)?;
        let oldest = entries.iter().find(|entry| entry.has_content());
        device
            .mirror
            .give_up_version(oldest.expect("a version is queued"))?;
        device.settle();
        assert_eq!(sizes_on(&server), [1, 3, 4].into());
        assert_eq!(device.contents(), [4].into());
    }
    Ok(())
}

#[test]
fn conflicting_versions_make_one_listed_copy() -> Result<()> {
    for save in SAVES {
        let server = Server::new();
        let other = Device::new(&server);
        let file = other.create_node(ROOT, "f", Some(0))?;
        other.settle();
        let device = Device::new(&server);
        device.lookup(ROOT, "f");
        for content in 1..=3 {
            save(&device, content)?;
            wait(&device, MINUTE_NS);
        }
        other.write(file, 9)?;
        other.settle();

        device.settle();
        assert_eq!(sizes_on(&server), [1, 2, 3, 4, 10].into());
        assert_eq!(device.contents(), [4, 10].into());
        assert_eq!(server.catalog.lookup(ROOT, &name("f"))?.id, file);
        assert_eq!(tree(&device.mirror), tree(&server.catalog));
        let copy = server.catalog.lookup(ROOT, &name("f (conflict)"))?;
        let mut listed = Vec::new();
        for record in records(&device.mirror, RawTable::Conflicts) {
            // Conflicts of deleted files, such as an editor's backups, are not listed.
            let ours = Conflict::decode(&record?.1)?.ours;
            if device.mirror.node(ours)?.nlink > 0 {
                listed.push(ours);
            }
        }
        assert_eq!(listed, [copy.id]);
    }
    Ok(())
}

proptest! {
    #![proptest_config(property_config(128))]
    #[test]
    fn no_lasting_state_is_lost(
        steps in proptest::collection::vec((step(1), any::<bool>()), 1..40),
    ) {
        let server = Server::new();
        server.set_clock(Timestamp(HOUR_NS));
        let devices = [Device::new(&server), Device::new(&server)];
        let mut lasting = BTreeSet::new();
        for (content, ((index, step), pauses)) in steps.iter().enumerate() {
            let device = &devices[*index];
            // Impossible actions fail and change nothing.
            let _ = apply_step(device, step, content as u8);
            if *pauses {
                wait(device, MINUTE_NS);
                lasting.extend(device.contents());
            }
        }

        for index in [0, 1, 0, 1] {
            devices[index].settle();
        }
        prop_assert_eq!(tree(&devices[0].mirror), tree(&server.catalog));
        let sent = sizes_on(&server);
        prop_assert!(lasting.is_subset(&sent), "{lasting:?} is not a subset of {sent:?}");
    }
}
