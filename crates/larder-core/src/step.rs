//! The individual steps of a device's changes. A step records both the new state and the state the
//! device started from.
//!
//! Steps refer to nodes by id, so they keep their meaning when the server's tree changes. If a
//! precondition fails, the server rejects the whole entry and the device resolves the conflict.

use crate::{Attrs, ManifestRoot, Name, NodeContent, NodeId, NodeWithXattrs, Timestamp};
use serde::{Deserialize, Serialize};

/// The maximum total size of the extended attribute names and values in one [`OutboxStep::Create`].
/// Further attributes are sent separately, so that an entry stays below the server's request size
/// limit even when encoded as base64.
pub const MAX_CREATE_XATTRS_BYTES: usize = 1 << 20;

/// A folder and a name in it.
pub type Location = (NodeId, Name);

/// One step of an [`OutboxEntry`](crate::OutboxEntry).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutboxStep {
    /// Creates a node with its content, attributes and extended attributes.
    Create {
        /// The new name.
        at: Location,
        /// The node; the server sets its link count, version and ctime.
        node: Box<NodeWithXattrs>,
    },
    /// Replaces a file's content.
    Content {
        /// The file.
        node: NodeId,
        /// The expected previous content; `None` accepts any.
        was: Option<ManifestRoot>,
        /// The manifest root of the new content.
        head: ManifestRoot,
        /// The new mtime.
        mtime: Timestamp,
    },
    /// Sets attributes.
    Attrs {
        /// The node.
        node: NodeId,
        /// The attributes.
        attrs: Attrs,
    },
    /// Sets or removes an extended attribute.
    Xattr {
        /// The node.
        node: NodeId,
        /// The attribute's name.
        name: Vec<u8>,
        /// The value; `None` removes the attribute.
        value: Option<Vec<u8>>,
    },
    /// Adds a hard link to a node.
    Link {
        /// The node.
        node: NodeId,
        /// The new name.
        at: Location,
    },
    /// Removes a name.
    Unlink {
        /// The name.
        at: Location,
        /// The node that the name must refer to.
        node: NodeId,
        /// The expected content of the file, if this may be its last name.
        was: Option<ManifestRoot>,
        /// Which kinds of node may be removed.
        what: Removal,
    },
    /// Renames a node.
    Rename {
        /// The node that `from` must refer to.
        node: NodeId,
        /// The current name.
        from: Location,
        /// The new name.
        to: Location,
        /// The node that `to` must refer to, and its expected content. If `None`, the name must be
        /// unused.
        over: Option<(NodeId, Option<ManifestRoot>)>,
    },
    /// Swaps two names.
    Exchange {
        /// The first name and the node it must refer to.
        a: (Location, NodeId),
        /// The second name and the node it must refer to.
        b: (Location, NodeId),
    },
    /// Restores a deleted node. Does nothing if the node already has this name, and is rejected if
    /// the node is elsewhere in the tree.
    Undelete {
        /// The node.
        node: NodeId,
        /// The name to restore it under.
        to: Location,
    },
    /// Restores a folder if it is deleted, but leaves its contents deleted.
    UndeleteEmpty {
        /// The folder.
        node: NodeId,
        /// The name to restore it under.
        to: Location,
    },
    /// Changes nothing, but makes its entry depend on another file, as a database depends on its
    /// journal. A device adds this step when it sends an entry, and never queues it.
    Expect {
        /// The name.
        at: Location,
        /// The node that the name must refer to, and its expected content. If `None`, the name must
        /// be unused.
        file: Option<(NodeId, Option<ManifestRoot>)>,
    },
}

/// The nodes that [`OutboxStep::Unlink`] may remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Removal {
    /// Anything but a folder.
    File,
    /// An empty folder.
    Folder,
    /// Any node. Folders are removed recursively.
    Tree,
}

/// The names and nodes that a step may change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Touched {
    /// The names that the step may add or remove.
    pub names: Vec<Location>,
    /// Nodes, including the parent folders of `names`.
    pub nodes: Vec<NodeId>,
}

impl OutboxStep {
    /// Returns the names and nodes that the step may change.
    pub fn touched(&self) -> Touched {
        let (names, mut nodes) = match self {
            OutboxStep::Create { at, node } => (vec![at], vec![node.node.id]),
            OutboxStep::Content { node, .. }
            | OutboxStep::Attrs { node, .. }
            | OutboxStep::Xattr { node, .. } => (vec![], vec![*node]),
            OutboxStep::Link { node, at }
            | OutboxStep::Unlink { at, node, .. }
            | OutboxStep::Undelete { node, to: at }
            | OutboxStep::UndeleteEmpty { node, to: at } => (vec![at], vec![*node]),
            OutboxStep::Rename {
                node,
                from,
                to,
                over,
            } => match over {
                Some((replaced, _)) => (vec![from, to], vec![*node, *replaced]),
                None => (vec![from, to], vec![*node]),
            },
            OutboxStep::Exchange {
                a: (at_a, node_a),
                b: (at_b, node_b),
            } => (vec![at_a, at_b], vec![*node_a, *node_b]),
            OutboxStep::Expect { at, file } => (vec![at], file.iter().map(|(id, _)| *id).collect()),
        };

        nodes.extend(names.iter().map(|(folder, _)| *folder));
        nodes.sort_unstable();
        nodes.dedup();
        Touched {
            names: names.into_iter().cloned().collect(),
            nodes,
        }
    }

    /// Returns the node whose content or attributes the step sets.
    pub fn subject(&self) -> Option<NodeId> {
        match self {
            OutboxStep::Create { node, .. } => Some(node.node.id),
            OutboxStep::Content { node, .. }
            | OutboxStep::Attrs { node, .. }
            | OutboxStep::Xattr { node, .. } => Some(*node),
            _ => None,
        }
    }

    /// Returns the node that the step creates or restores.
    pub fn added_node(&self) -> Option<NodeId> {
        match self {
            OutboxStep::Create { node, .. } => Some(node.node.id),
            OutboxStep::Undelete { node, .. } | OutboxStep::UndeleteEmpty { node, .. } => {
                Some(*node)
            }
            _ => None,
        }
    }

    /// Returns the nodes that lose a name or their content in the step.
    pub fn displaced_nodes(&self) -> Vec<NodeId> {
        match self {
            OutboxStep::Content { node, .. } | OutboxStep::Unlink { node, .. } => vec![*node],
            OutboxStep::Rename { node, over, .. } => match over {
                Some((replaced, _)) => vec![*node, *replaced],
                None => vec![*node],
            },
            OutboxStep::Exchange { a, b } => vec![a.1, b.1],
            _ => Vec::new(),
        }
    }

    /// Returns the file whose last name the step may remove. If the file has earlier steps in the
    /// outbox, the name is its last one on this device.
    pub fn removed_file(&self) -> Option<NodeId> {
        match self {
            OutboxStep::Unlink {
                node, was: Some(_), ..
            } => Some(*node),
            OutboxStep::Rename {
                over: Some((node, Some(_))),
                ..
            } => Some(*node),
            _ => None,
        }
    }

    /// Sets the expected content of the file whose last name the step removes; `None` accepts any.
    pub fn set_expected_removed_content(&mut self, content: Option<ManifestRoot>) {
        match self {
            OutboxStep::Unlink { was, .. }
            | OutboxStep::Rename {
                over: Some((_, was)),
                ..
            } => *was = content,
            _ => {}
        }
    }

    /// Returns mutable references to the locations in the step.
    pub fn locations_mut(&mut self) -> Vec<&mut Location> {
        match self {
            OutboxStep::Content { .. } | OutboxStep::Attrs { .. } | OutboxStep::Xattr { .. } => {
                vec![]
            }
            OutboxStep::Create { at, .. }
            | OutboxStep::Expect { at, .. }
            | OutboxStep::Link { at, .. }
            | OutboxStep::Unlink { at, .. }
            | OutboxStep::Undelete { to: at, .. }
            | OutboxStep::UndeleteEmpty { to: at, .. } => vec![at],
            OutboxStep::Rename { from, to, .. } => vec![from, to],
            OutboxStep::Exchange { a, b } => vec![&mut a.0, &mut b.0],
        }
    }

    /// Returns true if the step creates a node that was renamed on the device after its creation.
    /// The embedded node still has the original name.
    pub fn is_renamed_creation(&self) -> bool {
        let OutboxStep::Create { at, node } = self else {
            return false;
        };
        let (folder, name) = at;
        node.node.parent != *folder || node.node.name.as_ref() != Some(name)
    }

    /// Returns the content that the step sets.
    pub fn manifest_root(&self) -> Option<&ManifestRoot> {
        match self {
            OutboxStep::Create { node, .. } => node.node.manifest_root(),
            OutboxStep::Content {
                head: manifest_root,
                ..
            } => Some(manifest_root),
            _ => None,
        }
    }

    /// Returns a mutable reference to the content that the step sets.
    pub fn manifest_root_mut(&mut self) -> Option<&mut ManifestRoot> {
        match self {
            OutboxStep::Create { node, .. } => match &mut node.node.content {
                NodeContent::File(manifest_root) => Some(manifest_root),
                _ => None,
            },
            OutboxStep::Content {
                head: manifest_root,
                ..
            } => Some(manifest_root),
            _ => None,
        }
    }

    /// Coalesces a later step about the same node into this one. Returns false if one step cannot
    /// express both.
    pub fn coalesce(&mut self, later: &OutboxStep) -> bool {
        match (self, later) {
            (
                OutboxStep::Content {
                    head: manifest_root,
                    mtime,
                    ..
                },
                OutboxStep::Content {
                    head: new_root,
                    mtime: new_mtime,
                    ..
                },
            ) => {
                *manifest_root = new_root.clone();
                *mtime = *new_mtime;
                true
            }
            (
                OutboxStep::Create { node, .. },
                OutboxStep::Content {
                    head: manifest_root,
                    mtime,
                    ..
                },
            ) => {
                node.node.content = NodeContent::File(manifest_root.clone());
                node.node.mtime = *mtime;
                true
            }
            (OutboxStep::Create { node, .. }, OutboxStep::Attrs { attrs, .. }) => {
                attrs.apply_to(&mut node.node);
                true
            }
            (OutboxStep::Attrs { attrs, .. }, OutboxStep::Attrs { attrs: later, .. }) => {
                attrs.merge(later);
                true
            }
            (OutboxStep::Create { node, .. }, OutboxStep::Xattr { name, value, .. }) => {
                let others = node.xattrs.iter().filter(|(existing, _)| existing != name);
                let other_bytes: usize = others.map(|(name, value)| name.len() + value.len()).sum();
                let new_bytes = name.len() + value.as_ref().map_or(0, Vec::len);
                if other_bytes + new_bytes > MAX_CREATE_XATTRS_BYTES {
                    return false;
                }

                node.xattrs.retain(|(existing, _)| existing != name);
                if let Some(value) = value {
                    node.xattrs.push((name.clone(), value.clone()));
                }
                true
            }
            _ => false,
        }
    }
}
