//! When the server rejects an outbox entry, the entry is rewritten to fit the server's state of
//! every name and node that it touches. This module holds that state.
//!
//! A node missing from the state counts as deleted, so `resolve` adds the nodes that earlier steps
//! of the entry create.

use larder_core::{ManifestRoot, Node, NodeId, NodeWithXattrs};
use larder_device_proto::RemoteChange;
use larder_store::catalog::Location;
use std::collections::HashMap;

/// The names and values of a node's extended attributes.
type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// The state that the server returned with a rejection, indexed by name and by node.
#[derive(Default)]
pub(super) struct ServerState {
    pub(super) names: HashMap<Location, Option<NodeId>>,
    pub(super) nodes: HashMap<NodeId, Option<Node>>,
    pub(super) folders: HashMap<NodeId, NodeWithXattrs>,
    xattrs: HashMap<NodeId, Xattrs>,
}

impl ServerState {
    pub(super) fn from_changes(changes: &[RemoteChange]) -> Self {
        let mut remote = Self::default();
        for change in changes {
            match change {
                RemoteChange::Name { parent, name, node } => {
                    let id = node.as_ref().map(|described| described.node.id);
                    remote.names.insert((*parent, name.clone()), id);

                    let Some(described) = node else { continue };
                    let node = &described.node;
                    remote.nodes.insert(node.id, Some(node.clone()));
                    remote.xattrs.insert(node.id, described.xattrs.clone());
                    if node.is_folder() {
                        remote.folders.insert(node.id, (**described).clone());
                    }
                }
                RemoteChange::Node(described) => {
                    let node = &described.node;
                    remote.nodes.insert(node.id, Some(node.clone()));
                    remote.xattrs.insert(node.id, described.xattrs.clone());
                }
                RemoteChange::Gone(id) => {
                    remote.nodes.insert(*id, None);
                }
            }
        }
        remote
    }

    /// Returns the server's node, or `None` if it is deleted.
    pub(super) fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(&id)?.as_ref()
    }

    pub(super) fn exists(&self, id: NodeId) -> bool {
        self.node(id).is_some()
    }

    /// Returns true if the server already has `created`: a node with the same id, kind and creation
    /// time.
    pub(super) fn is_same_node(&self, created: &Node) -> bool {
        self.node(created.id).is_some_and(|server_node| {
            (server_node.kind, server_node.btime) == (created.kind, created.btime)
        })
    }

    pub(super) fn lookup(&self, location: &Location) -> Option<NodeId> {
        self.names.get(location).copied().flatten()
    }

    /// Returns the extended attributes of the server's node.
    pub(super) fn xattrs_of(&self, id: NodeId) -> &[(Vec<u8>, Vec<u8>)] {
        self.xattrs.get(&id).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the server's node at `location` if it has the same kind, content and mode as
    /// `created`, and has all of `xattrs`. A node that lacks one of them is not identical, because
    /// attributes that were set locally, or inherited from the folder's default ACL, must still
    /// reach the server.
    pub(super) fn identical_node_at(
        &self,
        location: &Location,
        created: &Node,
        xattrs: &[(Vec<u8>, Vec<u8>)],
    ) -> Option<NodeId> {
        let server_node = self.node(self.lookup(location)?)?;
        let is_equal = (server_node.kind, server_node.mode, &server_node.content)
            == (created.kind, created.mode, &created.content)
            && xattrs
                .iter()
                .all(|xattr| self.xattrs_of(server_node.id).contains(xattr));
        is_equal.then_some(server_node.id)
    }

    pub(super) fn has_content(&self, id: NodeId, root: &ManifestRoot) -> bool {
        self.node(id).and_then(Node::manifest_root) == Some(root)
    }
}
