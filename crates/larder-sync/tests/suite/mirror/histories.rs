//! Random histories of a server and a mirror.

use super::{ROOT, compare, follow, mirror_of, name, tree};
use larder_core::{NodeKind, NodeWithXattrs};
use larder_store::catalog::{Attrs, Replace, Unlink, XattrMode};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use larder_testkit::property_config;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// Everything below the root, by path.
type Tree = BTreeMap<String, NodeWithXattrs>;

/// An action on the server or on the mirror.
#[derive(Clone, Debug)]
enum Step {
    Make { parent: usize, name: usize, folder: bool },
    Remove { parent: usize, name: usize },
    Rename { from: (usize, usize), to: (usize, usize) },
    Link { node: usize, parent: usize, name: usize },
    Attribute { node: usize, value: Option<u8> },
    Mode { node: usize, mode: u16 },
    Follow,
    Compare,
    Look { parent: usize, name: usize },
    List { parent: usize, limit: usize },
}

fn step() -> impl Strategy<Value = Step> {
    let place = 0..8_usize;
    let label = 0..6_usize;
    prop_oneof![
        4 => (place.clone(), label.clone(), any::<bool>())
            .prop_map(|(parent, name, folder)| Step::Make { parent, name, folder }),
        2 => (place.clone(), label.clone()).prop_map(|(parent, name)| Step::Remove { parent, name }),
        3 => ((place.clone(), label.clone()), (place.clone(), label.clone()))
            .prop_map(|(from, to)| Step::Rename { from, to }),
        1 => (place.clone(), place.clone(), label.clone())
            .prop_map(|(node, parent, name)| Step::Link { node, parent, name }),
        1 => (place.clone(), any::<Option<u8>>()).prop_map(|(node, value)| Step::Attribute { node, value }),
        1 => (place.clone(), 0..0o7777_u16).prop_map(|(node, mode)| Step::Mode { node, mode }),
        2 => Just(Step::Follow),
        1 => Just(Step::Compare),
        2 => (place.clone(), label).prop_map(|(parent, name)| Step::Look { parent, name }),
        2 => (place, 1..5_usize).prop_map(|(parent, limit)| Step::List { parent, limit }),
    ]
}

/// Applies `steps` to a server and its mirror, which then follows the feed to its end. Returns the tree that
/// the mirror shows, and that of the server.
fn trees_after(steps: impl IntoIterator<Item = Step>) -> [Tree; 2] {
    let server = Server::new();
    let mirror = mirror_of(&server);
    let mut nodes = vec![ROOT];
    let label = |i: usize| name(&format!("n{i}"));
    for step in steps {
        let node = |i: usize| nodes[i % nodes.len()];
        // Impossible actions fail and change nothing.
        let _ = match step {
            Step::Make { parent, name, folder } => {
                let parent = node(parent);
                let kind = if folder { NodeKind::Folder } else { NodeKind::File };
                let is_free = server.is_alive(parent)
                    && server.catalog.node(parent).is_ok_and(|n| n.is_folder())
                    && server.catalog.lookup(parent, &label(name)).is_err();
                if is_free {
                    nodes.push(server.make(parent, &format!("n{name}"), kind));
                }
                Ok(())
            }
            Step::Remove { parent, name } => {
                server.run(Op::Unlink { parent: node(parent), name: label(name), what: Unlink::Tree })
            }
            Step::Rename { from, to } => server.run(Op::Rename {
                from: (node(from.0), label(from.1)),
                to: (node(to.0), label(to.1)),
                replace: Replace::Tree,
            }),
            Step::Link { node: id, parent, name } => {
                server.run(Op::Link { node: node(id), parent: node(parent), name: label(name) })
            }
            Step::Attribute { node: id, value } => server.run(Op::SetXattr {
                node: node(id),
                name: b"user.x".to_vec(),
                value: value.map(|byte| vec![byte]),
                mode: XattrMode::Any,
            }),
            Step::Mode { node: id, mode } => {
                let attrs = Attrs { mode: Some(mode), ..Attrs::default() };
                server.run(Op::SetAttrs { node: node(id), attrs })
            }
            Step::Follow => {
                follow(&mirror);
                Ok(())
            }
            Step::Compare => {
                compare(&mirror);
                Ok(())
            }
            Step::Look { parent, name } => mirror.lookup(node(parent), &label(name)).map(drop),
            Step::List { parent, limit } => mirror.list(node(parent), None, limit).map(drop),
        };
    }
    follow(&mirror);
    // A file with several names is up to date once the folders of all of them are listed.
    tree(&mirror);
    let mut here = tree(&mirror);
    let there = tree(&server.catalog);
    replace_stale_versions(&mut here, &there);
    [here, there]
}

/// Gives files that the mirror has marked as stale, by version 0, their version at the server. Only files
/// with another name outside the tree may have this mark.
///
/// A mirror marks everything below a folder that returns, because it may have been created again, with lower
/// versions. Listing the folder ends that. If the folder is deleted before, a file keeps the mark under its
/// other names. Its state is current, because the feed reports all changes of it.
fn replace_stale_versions(here: &mut Tree, there: &Tree) {
    for (path, shown) in here {
        let Some(known) = there.get(path).map(|known| &known.node) else { continue };
        let names = there.values().filter(|other| other.node.id == known.id).count();
        if shown.node.version == 0 && !known.is_folder() && known.nlink as usize > names {
            shown.node.version = known.version;
        }
    }
}

proptest! {
    #![proptest_config(property_config(128))]

    #[test]
    fn mirror_equals_its_server_after_following(steps in proptest::collection::vec(step(), 1..60)) {
        let [here, there] = trees_after(steps);
        prop_assert_eq!(here, there);
    }
}

#[test]
fn a_file_stays_current_while_a_folder_with_it_comes_and_goes() {
    let steps = [
        Step::Make { parent: 0, name: 0, folder: true },
        Step::Make { parent: 0, name: 3, folder: false },
        Step::Make { parent: 3, name: 4, folder: false },
        Step::List { parent: 0, limit: 1 },
        Step::Make { parent: 0, name: 2, folder: true },
        // The file `/n4` is also `/n0/n0`.
        Step::Link { node: 3, parent: 6, name: 0 },
        // The mirror does not know the other folder, so `/n0` counts as deleted after the comparison.
        Step::Rename { from: (5, 0), to: (4, 2) },
        Step::Make { parent: 0, name: 0, folder: false },
        Step::Compare,
        // It returns as `/n3`.
        Step::Rename { from: (4, 2), to: (6, 3) },
        Step::List { parent: 7, limit: 1 },
        Step::Follow,
        Step::Remove { parent: 6, name: 3 },
    ];
    for last in [Step::Follow, Step::Mode { node: 3, mode: 0o600 }] {
        let [here, there] = trees_after(steps.iter().cloned().chain([last]));
        assert_eq!(here, there);
    }
}
