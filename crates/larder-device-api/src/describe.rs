//! Describes nodes for devices, with their extended attributes. Drafts and nodes without a name are hidden.

use larder_core::{Error, ErrorKind, Node, NodeId, Result};
use larder_drive::{Drive, is_purged};
use larder_protocol::{WireNode, XATTRS_MAX, text_of};

/// The size, in bytes, after which a response about many nodes ends early. One attribute can take 64 KiB.
pub(crate) const ANSWER_BYTES: usize = 4 << 20;
/// The most bytes of attribute names and values in the description of one node, so that every node fits into
/// a response.
const XATTRS_BYTES: usize = 1 << 20;

/// Returns a node, also one that has lost its last name.
///
/// # Errors
/// `NotFound`, also for drafts; errors from the catalog.
pub(crate) fn known(drive: &Drive, id: NodeId) -> Result<Node> {
    drive.node(id).map_err(|error| match error.kind() {
        ErrorKind::NotFound => no_such_node(id),
        _ => error,
    })
}

/// Returns a node that has a name.
///
/// # Errors
/// `NotFound`, also for drafts and for nodes that only the history contains; errors from the catalog.
pub(crate) fn named(drive: &Drive, id: NodeId) -> Result<Node> {
    let node = known(drive, id)?;
    if node.nlink == 0 { Err(no_such_node(id)) } else { Ok(node) }
}

/// Does the same for an id from a request: the node may lie in a folder that was deleted for good.
///
/// # Errors
/// `NotFound`, as for [`named`]; errors from the catalog.
pub(crate) fn readable(drive: &Drive, id: NodeId) -> Result<Node> {
    let node = named(drive, id)?;
    if is_purged(drive.catalog(), &node)? { Err(no_such_node(id)) } else { Ok(node) }
}

/// Returns the error for a node that does not exist.
pub(crate) fn no_such_node(id: NodeId) -> Error {
    Error::not_found(format!("node {id} does not exist"))
}

/// Describes `node`, with as many attributes as fit, in byte order of their names. Of a damaged one, only the
/// name is sent. An error would keep all devices from following the project, and without the name they would
/// remove their own values.
///
/// # Errors
/// `Corrupt` for other damaged data; errors from the catalog.
pub(crate) fn describe(drive: &Drive, node: &Node) -> Result<WireNode> {
    let mut xattrs = Vec::new();
    let mut damaged_xattrs = Vec::new();
    let mut bytes = 0;
    for name in drive.catalog().xattrs(node.id)?.into_iter().take(XATTRS_MAX) {
        let value = match drive.catalog().xattr(node.id, &name) {
            // Removed since the names were listed.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) if error.kind() == ErrorKind::Corrupt => {
                tracing::warn!(node = %node.id, %error, "attribute damaged");
                None
            }
            value => Some(value?),
        };
        bytes += name.len() + value.as_ref().map_or(0, Vec::len);
        if bytes > XATTRS_BYTES {
            break;
        }
        match value {
            Some(value) => xattrs.push((name, value)),
            None => damaged_xattrs.push(text_of(&name)),
        }
    }
    Ok(WireNode { damaged_xattrs, ..WireNode::new(node, &xattrs) })
}

/// Returns the approximate size of a node's JSON, in bytes.
pub(crate) fn json_bytes(node: &WireNode) -> usize {
    let text = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    let extents = node.file.as_ref().map_or(0, |head| head.extents.len());
    let xattrs: usize = node.xattrs.iter().map(|(name, value)| name.len() + value.len() + 6).sum();
    let damaged: usize = node.damaged_xattrs.iter().map(|name| name.len() + 3).sum();
    400 + text(&node.name) + text(&node.target) + extents + xattrs + damaged
}
