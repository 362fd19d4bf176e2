//! Reads the extended attributes that travel with a new node.

use larder_core::{MAX_CREATE_XATTRS_BYTES, Node, NodeWithXattrs, Result};
use larder_store::kv_catalog::Txn;

/// Names and values of extended attributes.
type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns a node with as many of its extended attributes as fit into one step, along with the
/// remaining attributes.
pub(super) fn with_xattrs(txn: &Txn<'_>, node: Node) -> Result<(NodeWithXattrs, Xattrs)> {
    let mut xattrs = Vec::new();
    let mut rest = Vec::new();
    let mut bytes = 0;
    for name in txn.xattr_names(node.id)? {
        let value = txn.xattr(node.id, &name)?.unwrap_or_default();
        bytes += name.len() + value.len();
        if bytes <= MAX_CREATE_XATTRS_BYTES {
            xattrs.push((name, value));
        } else {
            rest.push((name, value));
        }
    }
    Ok((NodeWithXattrs::new(node, xattrs), rest))
}
