//! Property tests with random histories of two devices and a server.

use super::device::Device;
use super::{ROOT, follow, name, tree};
use larder_core::{Name, NodeId, Result};
use larder_store::catalog::{Attrs, CatalogHistory, Replace, Unlink};
use larder_store::{Catalog, Op};
use larder_sync::ConflictPolicy;
use larder_testkit::Server;
use larder_testkit::property_config;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// Returns the sizes of all file contents on the server, including old versions and deleted files.
pub fn all_content_sizes(server: &Server, nodes: &[NodeId]) -> BTreeSet<u64> {
    let mut sizes = BTreeSet::new();
    for id in nodes {
        let versions = server.catalog.versions(*id).expect("there are versions");
        sizes.extend(versions.iter().filter_map(|old| {
            old.node
                .manifest_root()
                .map(|manifest_root| manifest_root.size_bytes)
        }));
        sizes.extend(server.catalog.node(*id).ok().and_then(|node| {
            node.manifest_root()
                .map(|manifest_root| manifest_root.size_bytes)
        }));
    }
    sizes
}

/// An action on a device. The numbers select nodes from the device's current tree.
#[derive(Clone, Debug)]
pub enum Step {
    Create {
        parent: usize,
        name: usize,
        folder: bool,
    },
    Write {
        node: usize,
    },
    Remove {
        node: usize,
    },
    Rename {
        node: usize,
        parent: usize,
        name: usize,
    },
    Link {
        node: usize,
        parent: usize,
        name: usize,
    },
    Exchange {
        a: usize,
        b: usize,
    },
    Mode {
        node: usize,
        mode: u16,
    },
    Push {
        limit: usize,
        deferred: Option<usize>,
    },
    Follow {
        limit: Option<usize>,
    },
}

/// Generates an action on one of two devices. `link_weight` is the weight of the link and exchange
/// actions.
pub fn step(link_weight: u32) -> impl Strategy<Value = (usize, Step)> {
    let index = 0..6_usize;
    let name_index = 0..3_usize;
    let step = prop_oneof![
        5 => (index.clone(), name_index.clone(), any::<bool>())
            .prop_map(|(parent, name, folder)| Step::Create { parent, name, folder }),
        4 => index.clone().prop_map(|node| Step::Write { node }),
        2 => index.clone().prop_map(|node| Step::Remove { node }),
        4 => (index.clone(), index.clone(), name_index.clone())
            .prop_map(|(node, parent, name)| Step::Rename { node, parent, name }),
        link_weight => (index.clone(), index.clone(), name_index)
            .prop_map(|(node, parent, name)| Step::Link { node, parent, name }),
        link_weight => (index.clone(), index.clone()).prop_map(|(a, b)| Step::Exchange { a, b }),
        1 => (index, 0..0o7777_u16).prop_map(|(node, mode)| Step::Mode { node, mode }),
        3 => (1..6_usize, proptest::option::of(0..4_usize))
            .prop_map(|(limit, deferred)| Step::Push { limit, deferred }),
        2 => proptest::option::of(1..4_usize).prop_map(|limit| Step::Follow { limit }),
    ];
    (0..2_usize, step)
}

/// Generates histories of two devices. In half of them, files have many hard links.
fn histories() -> impl Strategy<Value = Vec<(usize, Step)>> {
    let steps = |link_weight| proptest::collection::vec(step(link_weight), 1..40);
    prop_oneof![steps(1), steps(5)]
}

fn policy() -> impl Strategy<Value = ConflictPolicy> {
    prop_oneof![
        3 => Just(ConflictPolicy::KeepBoth),
        1 => Just(ConflictPolicy::KeepNewest),
        1 => Just(ConflictPolicy::KeepLocal),
        1 => Just(ConflictPolicy::KeepServer),
    ]
}

/// Returns the nodes in a device's tree, each with its parent and name, starting with the root.
fn visible_nodes(device: &Device) -> Vec<(NodeId, Option<(NodeId, Name)>)> {
    let mut nodes = vec![(ROOT, None)];
    let mut folders = vec![ROOT];
    while let Some(folder) = folders.pop() {
        for entry in device
            .mirror
            .list(folder, None, 1000)
            .expect("the folder is listed")
        {
            if entry.node.is_folder() {
                folders.push(entry.node.id);
            }
            nodes.push((entry.node.id, Some((folder, entry.name))));
        }
    }
    nodes
}

pub fn apply_step(device: &Device, step: &Step, content: u8) -> Result<()> {
    let nodes = visible_nodes(device);
    let pick = |index: usize| nodes[index % nodes.len()].clone();
    let text = |index: usize| format!("n{index}");
    match *step {
        Step::Create {
            parent,
            name,
            folder,
        } => device
            .create_node(pick(parent).0, &text(name), (!folder).then_some(content))
            .map(drop),
        Step::Write { node } => device.write_at(pick(node).0, content, i64::from(content)),
        Step::Remove { node } => {
            let (id, Some((parent, name))) = pick(node) else {
                return Ok(());
            };
            let is_folder = device.mirror.node(id)?.is_folder();
            let mode = if is_folder {
                Unlink::EmptyFolder
            } else {
                Unlink::File
            };
            device.run(Op::Unlink { parent, name, mode })
        }
        Step::Rename {
            node,
            parent,
            name: to,
        } => {
            let (_, Some(from)) = pick(node) else {
                return Ok(());
            };
            let to = (pick(parent).0, name(&text(to)));
            device.run(Op::Rename {
                from,
                to,
                replace: Replace::Posix,
            })
        }
        Step::Link {
            node,
            parent,
            name: to,
        } => device.run(Op::Link {
            node: pick(node).0,
            parent: pick(parent).0,
            name: name(&text(to)),
        }),
        Step::Exchange { a, b } => {
            let ((_, Some(a)), (_, Some(b))) = (pick(a), pick(b)) else {
                return Ok(());
            };
            device.run(Op::Exchange { a, b })
        }
        // Setting the mode to its current value would change the ctime on this device only.
        Step::Mode { node, mode } if device.mirror.node(pick(node).0)?.mode == mode => Ok(()),
        Step::Mode { node, mode } => {
            let attrs = Attrs {
                mode: Some(mode),
                ..Attrs::default()
            };
            device.run(Op::SetAttrs {
                node: pick(node).0,
                attrs,
            })
        }
        Step::Push { limit, deferred } => {
            device.push_deferring(limit, deferred);
            Ok(())
        }
        Step::Follow { limit: None } => {
            follow(&device.mirror);
            Ok(())
        }
        Step::Follow { limit: Some(limit) } => device.mirror.follow(limit).map(drop),
    }
}

proptest! {
    #![proptest_config(property_config(128))]
    #[test]
    fn devices_converge_and_lose_nothing(
        policies in (policy(), policy()),
        files in 0..3_usize,
        steps in histories(),
    ) {
        let server = Server::new();
        let mut devices = [Device::new(&server), Device::new(&server)];
        for file in 0..files {
            devices[0].create_node(ROOT, &format!("n{file}"), Some(100)).expect("file was created");
        }
        devices.iter().for_each(Device::settle);
        (devices[0].policy, devices[1].policy) = policies;
        for (content, (device_index, step)) in steps.iter().enumerate() {
            // One device learns about new folders as the crawler does, and the other one by listing
            // them.
            devices[0].mirror.load_subtrees(&[ROOT]).expect("the tree is listed");
            // Impossible actions fail and change nothing.
            let _ = apply_step(&devices[*device_index], step, content as u8);
        }
        let written: BTreeSet<u64> = devices.iter().flat_map(Device::contents).collect();
        for device in [0, 1, 0, 1] {
            devices[device].settle();
        }
        for device in &devices {
            prop_assert_eq!(device.mirror.queue_state().expect("outbox is readable").len, 0);
            prop_assert_eq!(tree(&device.mirror), tree(&server.catalog));
        }
        let created = server.created.lock().clone();
        let on_server = all_content_sizes(&server, &created);
        prop_assert!(written.is_subset(&on_server), "{written:?} is not a subset of {on_server:?}");
    }
}
