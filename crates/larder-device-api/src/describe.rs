//! Converts nodes to their wire format, including extended attributes. Drafts and unlinked nodes
//! are hidden from devices.

use larder_core::{Error, ErrorKind, Node, NodeId, Result};
use larder_device_proto::{MAX_XATTRS, WireNode, escape_bytes};
use larder_drive::{Drive, is_purged};

/// A response that lists many nodes is cut short once it reaches this many bytes. A limit on the
/// number of nodes is not enough, because a single attribute can be 64 KiB.
pub(crate) const RESPONSE_BUDGET_BYTES: usize = 4 << 20;
/// Maximum total size of the attribute names and values in one node's description, so that any node
/// fits in a response.
const MAX_XATTRS_BYTES: usize = 1 << 20;

/// Returns a node, even if it has been unlinked.
///
/// # Errors
/// `NotFound` if the node does not exist or is a draft, and catalog errors.
pub(crate) fn existing_node(drive: &Drive, id: NodeId) -> Result<Node> {
    drive.node(id).map_err(|error| match error.kind() {
        ErrorKind::NotFound => no_such_node(id),
        _ => error,
    })
}

/// Returns a node that has at least one name.
///
/// # Errors
/// `NotFound` if the node does not exist, is a draft, or only exists in the history. Also catalog
/// errors.
pub(crate) fn linked_node(drive: &Drive, id: NodeId) -> Result<Node> {
    let node = existing_node(drive, id)?;
    if node.nlink == 0 {
        Err(no_such_node(id))
    } else {
        Ok(node)
    }
}

/// Like [`linked_node`], but for an ID from a request, which could refer to a node inside a
/// permanently deleted folder.
///
/// # Errors
/// `NotFound` as for [`linked_node`] and for such nodes, and catalog errors.
pub(crate) fn readable_node(drive: &Drive, id: NodeId) -> Result<Node> {
    let node = linked_node(drive, id)?;
    if is_purged(drive.catalog(), &node)? {
        Err(no_such_node(id))
    } else {
        Ok(node)
    }
}

/// Returns the error for a node that does not exist.
pub(crate) fn no_such_node(id: NodeId) -> Error {
    Error::not_found(format!("node {id} does not exist"))
}

/// Describes `node`, with as many extended attributes as fit, sorted bytewise by name.
///
/// For a damaged attribute, only the name is sent. Returning an error would stop all devices from
/// following the project, and omitting the name would make them delete their own copy of the value.
///
/// # Errors
/// `Corrupt` for other damaged data, and catalog errors.
pub(crate) fn describe(drive: &Drive, node: &Node) -> Result<WireNode> {
    let mut xattrs = Vec::new();
    let mut damaged_xattrs = Vec::new();
    let mut bytes = 0;

    let names = drive.catalog().xattrs(node.id)?;
    for name in names.into_iter().take(MAX_XATTRS) {
        let value = match drive.catalog().xattr(node.id, &name) {
            // Removed since the names were listed.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) if error.kind() == ErrorKind::Corrupt => {
                tracing::warn!(node = %node.id, %error, "damaged extended attribute");
                None
            }
            value => Some(value?),
        };

        bytes += name.len() + value.as_ref().map_or(0, Vec::len);
        if bytes > MAX_XATTRS_BYTES {
            break;
        }
        match value {
            Some(value) => xattrs.push((name, value)),
            None => damaged_xattrs.push(escape_bytes(&name)),
        }
    }

    Ok(WireNode {
        damaged_xattrs,
        hosted: drive.hosted().record(node)?.is_some(),
        ..WireNode::new(node, &xattrs)
    })
}

/// Returns the approximate size of a node's JSON, in bytes.
pub(crate) fn json_bytes(node: &WireNode) -> usize {
    /// The field names and the fields of a fixed size.
    const BASE_BYTES: usize = 400;
    /// The quotes around a string, and the separator after it.
    const PUNCTUATION_BYTES: usize = 3;

    let text_len = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    let extents = node.file.as_ref().map_or(0, |root| root.extents.len());
    let xattrs: usize = node
        .xattrs
        .iter()
        .map(|(name, value)| name.len() + value.len() + 2 * PUNCTUATION_BYTES)
        .sum();
    let damaged: usize = node
        .damaged_xattrs
        .iter()
        .map(|name| name.len() + PUNCTUATION_BYTES)
        .sum();
    BASE_BYTES + text_len(&node.name) + text_len(&node.target) + extents + xattrs + damaged
}
