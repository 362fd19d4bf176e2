//! Tests that the changes of a revoked device wait for the user after a new login.

use super::convergence::{Step, apply_step, step};
use super::{Device, ROOT, name, tree};
use larder_core::Result;
use larder_store::Op;
use larder_sync::HeldChanges;
use larder_testkit::{Server, property_config};
use proptest::prelude::*;

#[test]
fn hold_survives_a_restart_and_ends_with_the_users_decision() -> Result<()> {
    for (discard, sizes) in [(true, vec![1, 2, 6, 7]), (false, vec![3, 6, 7])] {
        let server = Server::new();
        let device = Device::new(&server);
        device.mirror.set_device("old")?;
        let photo = device.create_node(ROOT, "photo", Some(0))?;
        device.create_node(ROOT, "letter", Some(1))?;
        device.settle();

        device.write(photo, 2)?;
        device.remove(ROOT, "letter")?;
        let folder = device.create_node(ROOT, "folder", None)?;
        let note = device.create_node(ROOT, "note", Some(3))?;
        device.mirror.set_device("old")?;
        assert!(!device.mirror.is_held()?, "the login was only renewed");
        device.mirror.set_device("new")?;
        // New work survives even if it builds on discarded changes.
        device.create_node(folder, "later", Some(5))?;
        device.write(note, 6)?;

        let device = Device::with_index(device.backup(), &server);
        device.mirror.set_device("new")?;
        let entries = device.mirror.claim_from(0, 9)?;
        assert!(device.mirror.push(&entries).is_err());
        let summary = HeldChanges {
            overwritten: 1,
            deleted: 1,
            moved: 0,
            created: 2,
            paths: ["/photo", "/letter", "/folder", "/note"]
                .map(String::from)
                .into(),
        };
        assert_eq!(device.mirror.held_changes()?, Some(summary));

        if discard {
            device.mirror.discard_held()?;
        } else {
            device.mirror.send_held()?;
        }
        device.settle();
        assert_eq!(Vec::from_iter(device.contents()), sizes);
        assert_eq!(tree(&device.mirror), tree(&server.catalog));
    }
    Ok(())
}

#[test]
fn renaming_a_held_new_file_does_not_send_it() -> Result<()> {
    for target in ["free", "photo"] {
        let server = Server::new();
        let device = Device::new(&server);
        device.create_node(ROOT, "photo", Some(0))?;
        device.settle();
        device.create_node(ROOT, "encrypted", Some(1))?;

        device.mirror.set_device("new")?;
        device.rename((ROOT, "encrypted"), (ROOT, target))?;
        device.mirror.discard_held()?;
        device.settle();
        assert_eq!(device.contents(), [1].into());
        assert_eq!(tree(&device.mirror), tree(&server.catalog));
    }
    Ok(())
}

/// The folder reappears during reconciliation, which marks the file in it as stale. The mark
/// outlasts the discarded link, and must not get in the way of later edits.
#[test]
fn a_file_syncs_both_ways_after_its_link_in_a_moved_folder_is_discarded() -> Result<()> {
    for writer in 0..2 {
        let server = Server::new();
        let devices = [Device::new(&server), Device::new(&server)];
        let device = &devices[0];
        let photo = device.create_node(ROOT, "photo", Some(0))?;
        let outer = device.create_node(ROOT, "outer", None)?;
        let inner = device.create_node(outer, "inner", None)?;
        devices.iter().for_each(Device::settle);
        tree(&device.mirror);

        device.run(Op::Link {
            node: photo,
            parent: inner,
            name: name("link"),
        })?;
        device.run(Op::Exchange {
            a: (outer, name("inner")),
            b: (ROOT, name("photo")),
        })?;
        device.mirror.set_device("new")?;
        device.mirror.discard_held()?;
        device.settle();
        assert_eq!(tree(&device.mirror), tree(&server.catalog));

        let writer = &devices[writer];
        writer.write(writer.lookup(ROOT, "photo"), 4)?;
        writer.settle();
        device.settle();
        assert_eq!(device.contents(), [5].into());
        assert_eq!(tree(&device.mirror), tree(&server.catalog));
    }
    Ok(())
}

proptest! {
    #![proptest_config(property_config(256))]
    #[test]
    fn discarding_returns_the_mirror_to_the_servers_state(
        before in proptest::collection::vec(step(1), 0..20),
        held in proptest::collection::vec(step(1), 1..20),
    ) {
        let server = Server::new();
        let device = Device::new(&server);
        let unsent = held.iter().filter(|(_, step)| !matches!(step, Step::Push { .. }));
        for (content, (_, step)) in before.iter().chain(unsent).enumerate() {
            if content == before.len() {
                device.settle();
            }
            // Impossible actions fail and change nothing.
            let _ = apply_step(&device, step, content as u8);
        }

        let expected = tree(&server.catalog);
        device.mirror.set_device("new").expect("the outbox is held");
        device.mirror.discard_held().expect("the outbox is discarded");
        device.settle();
        prop_assert_eq!(&tree(&server.catalog), &expected);
        prop_assert_eq!(tree(&device.mirror), expected);
    }
}
