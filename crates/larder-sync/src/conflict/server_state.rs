//! Claimed → rewritten: the server's state of everything that a refused entry touches. A node that is missing
//! here counts as gone. So `resolve` adds those that earlier steps of the entry create.

use larder_core::{Head, Node, NodeId, NodeWithXattrs};
use larder_protocol::RemoteChange;
use larder_store::catalog::Location;
use std::collections::HashMap;

/// The names and values of a node's extended attributes.
type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// The state that the server returned with a refusal, by name and by node.
#[derive(Default)]
pub(super) struct ServerState {
    pub(super) names: HashMap<Location, Option<NodeId>>,
    pub(super) nodes: HashMap<NodeId, Option<Node>>,
    pub(super) folders: HashMap<NodeId, NodeWithXattrs>,
    /// The extended attributes of the nodes with a name.
    xattrs: HashMap<NodeId, Xattrs>,
}

impl ServerState {
    pub(super) fn from_news(news: &[RemoteChange]) -> Self {
        let mut remote = Self::default();
        for news in news {
            match news {
                RemoteChange::Name { parent, name, node } => {
                    let named = node.as_ref().map(|described| described.node.clone());
                    if let Some(described) = node.as_ref().filter(|described| described.node.is_folder()) {
                        remote.folders.insert(described.node.id, (**described).clone());
                    }
                    let xattrs = node.iter().map(|described| (described.node.id, described.xattrs.clone()));
                    remote.xattrs.extend(xattrs);
                    remote.names.insert((*parent, name.clone()), named.as_ref().map(|node| node.id));
                    if let Some(node) = named {
                        remote.nodes.insert(node.id, Some(node));
                    }
                }
                RemoteChange::Node(described) => {
                    drop(remote.nodes.insert(described.node.id, Some(described.node.clone())))
                }
                RemoteChange::Gone(id) => drop(remote.nodes.insert(*id, None)),
            }
        }
        remote
    }

    pub(super) fn is_alive(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(Option::is_some)
    }

    /// Returns true if the server's node with the id of `made` is the one that was created here: it has the
    /// same kind and creation time.
    pub(super) fn is_same(&self, made: &Node) -> bool {
        let there = self.nodes.get(&made.id).and_then(Option::as_ref);
        there.is_some_and(|there| (there.kind, there.btime) == (made.kind, made.btime))
    }

    pub(super) fn named(&self, spot: &Location) -> Option<NodeId> {
        self.names.get(spot).copied().flatten()
    }

    /// Returns the extended attributes of the server's node; none if the node has no name here.
    pub(super) fn xattrs_of(&self, id: NodeId) -> &[(Vec<u8>, Vec<u8>)] {
        self.xattrs.get(&id).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the server's node at `spot` if it has the kind, content and mode of `made`, and at least these
    /// extended attributes. Attributes that were set here, or came from the folder's default ACL, must still
    /// reach the server.
    pub(super) fn equal_at(
        &self,
        spot: &Location,
        made: &Node,
        xattrs: &[(Vec<u8>, Vec<u8>)],
    ) -> Option<NodeId> {
        let there = self.nodes.get(&self.named(spot)?)?.as_ref()?;
        let is_equal = (there.kind, there.mode, &there.content) == (made.kind, made.mode, &made.content)
            && xattrs.iter().all(|xattr| self.xattrs_of(there.id).contains(xattr));
        is_equal.then_some(there.id)
    }

    pub(super) fn holds(&self, id: NodeId, head: &Head) -> bool {
        self.nodes.get(&id).and_then(Option::as_ref).and_then(Node::head) == Some(head)
    }
}
