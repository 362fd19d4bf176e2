//! Property tests with random histories of a server and a mirror.

use super::{ROOT, follow, name, new_mirror, reconcile, tree};
use larder_core::{NodeKind, NodeWithXattrs};
use larder_store::catalog::{Attrs, Replace, Unlink, XattrMode};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use larder_testkit::property_config;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// Every node below the root, by path.
type Tree = BTreeMap<String, NodeWithXattrs>;

/// An action on the server or on the mirror.
#[derive(Clone, Debug)]
enum Step {
    Create {
        parent: usize,
        name: usize,
        folder: bool,
    },
    Remove {
        parent: usize,
        name: usize,
    },
    Rename {
        from: (usize, usize),
        to: (usize, usize),
    },
    Link {
        node: usize,
        parent: usize,
        name: usize,
    },
    Attribute {
        node: usize,
        value: Option<u8>,
    },
    Mode {
        node: usize,
        mode: u16,
    },
    Follow,
    Reconcile,
    Lookup {
        parent: usize,
        name: usize,
    },
    List {
        parent: usize,
        limit: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let index = 0..8_usize;
    let name_index = 0..6_usize;
    prop_oneof![
        4 => (index.clone(), name_index.clone(), any::<bool>())
            .prop_map(|(parent, name, folder)| Step::Create { parent, name, folder }),
        2 => (index.clone(), name_index.clone()).prop_map(|(parent, name)| Step::Remove { parent, name }),
        3 => ((index.clone(), name_index.clone()), (index.clone(), name_index.clone()))
            .prop_map(|(from, to)| Step::Rename { from, to }),
        1 => (index.clone(), index.clone(), name_index.clone())
            .prop_map(|(node, parent, name)| Step::Link { node, parent, name }),
        1 => (index.clone(), any::<Option<u8>>()).prop_map(|(node, value)| Step::Attribute { node, value }),
        1 => (index.clone(), 0..0o7777_u16).prop_map(|(node, mode)| Step::Mode { node, mode }),
        2 => Just(Step::Follow),
        1 => Just(Step::Reconcile),
        2 => (index.clone(), name_index).prop_map(|(parent, name)| Step::Lookup { parent, name }),
        2 => (index, 1..5_usize).prop_map(|(parent, limit)| Step::List { parent, limit }),
    ]
}

/// Applies `steps` to a server and its mirror, then has the mirror catch up with the change feed.
/// Returns the mirror's tree and the server's tree.
fn trees_after(steps: impl IntoIterator<Item = Step>) -> [Tree; 2] {
    let server = Server::new();
    let mirror = new_mirror(&server);
    let mut nodes = vec![ROOT];
    let nth_name = |i: usize| name(&format!("n{i}"));
    for step in steps {
        let node = |i: usize| nodes[i % nodes.len()];
        // Impossible actions fail and change nothing.
        let _ = match step {
            Step::Create {
                parent,
                name,
                folder,
            } => {
                let parent = node(parent);
                let kind = if folder {
                    NodeKind::Folder
                } else {
                    NodeKind::File
                };
                let is_free = server.is_alive(parent)
                    && server.catalog.node(parent).is_ok_and(|n| n.is_folder())
                    && server.catalog.lookup(parent, &nth_name(name)).is_err();
                if is_free {
                    nodes.push(server.create(parent, &format!("n{name}"), kind));
                }
                Ok(())
            }
            Step::Remove { parent, name } => server.run(Op::Unlink {
                parent: node(parent),
                name: nth_name(name),
                mode: Unlink::Tree,
            }),
            Step::Rename { from, to } => server.run(Op::Rename {
                from: (node(from.0), nth_name(from.1)),
                to: (node(to.0), nth_name(to.1)),
                replace: Replace::Tree,
            }),
            Step::Link {
                node: id,
                parent,
                name,
            } => server.run(Op::Link {
                node: node(id),
                parent: node(parent),
                name: nth_name(name),
            }),
            Step::Attribute { node: id, value } => server.run(Op::SetXattr {
                node: node(id),
                name: b"user.x".to_vec(),
                value: value.map(|byte| vec![byte]),
                mode: XattrMode::Any,
            }),
            Step::Mode { node: id, mode } => {
                let attrs = Attrs {
                    mode: Some(mode),
                    ..Attrs::default()
                };
                server.run(Op::SetAttrs {
                    node: node(id),
                    attrs,
                })
            }
            Step::Follow => {
                follow(&mirror);
                Ok(())
            }
            Step::Reconcile => {
                reconcile(&mirror);
                Ok(())
            }
            Step::Lookup { parent, name } => mirror.lookup(node(parent), &nth_name(name)).map(drop),
            Step::List { parent, limit } => mirror.list(node(parent), None, limit).map(drop),
        };
    }
    follow(&mirror);
    // A file with several hard links is up to date only after all of their folders have been
    // listed.
    tree(&mirror);
    [tree(&mirror), tree(&server.catalog)]
}

proptest! {
    #![proptest_config(property_config(128))]

    #[test]
    fn mirror_equals_its_server_after_following(steps in proptest::collection::vec(step(), 1..60)) {
        let [local, remote] = trees_after(steps);
        prop_assert_eq!(local, remote);
    }
}

#[test]
fn linked_file_stays_current_when_its_folder_disappears_and_returns() {
    let steps = [
        Step::Create {
            parent: 0,
            name: 0,
            folder: true,
        },
        Step::Create {
            parent: 0,
            name: 3,
            folder: false,
        },
        Step::Create {
            parent: 3,
            name: 4,
            folder: false,
        },
        Step::List {
            parent: 0,
            limit: 1,
        },
        Step::Create {
            parent: 0,
            name: 2,
            folder: true,
        },
        // The file `/n4` is also linked as `/n0/n0`.
        Step::Link {
            node: 3,
            parent: 6,
            name: 0,
        },
        // The mirror does not know the target folder, so it considers `/n0` deleted after
        // reconciling.
        Step::Rename {
            from: (5, 0),
            to: (4, 2),
        },
        Step::Create {
            parent: 0,
            name: 0,
            folder: false,
        },
        Step::Reconcile,
        // The folder reappears as `/n3`.
        Step::Rename {
            from: (4, 2),
            to: (6, 3),
        },
        Step::List {
            parent: 7,
            limit: 1,
        },
        Step::Follow,
        Step::Remove { parent: 6, name: 3 },
    ];
    for last in [
        Step::Follow,
        Step::Mode {
            node: 3,
            mode: 0o600,
        },
    ] {
        let [local, remote] = trees_after(steps.iter().cloned().chain([last]));
        assert_eq!(local, remote);
    }
}
