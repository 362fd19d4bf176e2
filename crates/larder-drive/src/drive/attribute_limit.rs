//! Limits the number and total size of a node's extended attributes.
//!
//! Listings, copies and responses to devices read all attributes of a node at once. Without a
//! limit, a client could create a node that takes gigabytes of memory to list.

use crate::{Actor, Frontend};
use larder_core::{Error, ErrorKind, NodeId, Result, existing};
use larder_device_proto::MAX_XATTRS;
use larder_store::catalog::{MAX_CREATE_XATTRS_BYTES, MAX_XATTR_BYTES, MAX_XATTR_NAME_BYTES};
use larder_store::{Catalog, Op};
use std::collections::{BTreeMap, HashSet};

/// Maximum total size of a node's attribute names and values. Equals the amount that a device can
/// send with a new node, or receive.
const MAX_BYTES_PER_NODE: usize = MAX_CREATE_XATTRS_BYTES;
/// This many attributes always fit in [`MAX_BYTES_PER_NODE`], regardless of their lengths.
const ALWAYS_FITTING_COUNT: usize = MAX_BYTES_PER_NODE / (MAX_XATTR_NAME_BYTES + MAX_XATTR_BYTES);

/// Maps each changed attribute to the length of its new value, or to `None` if it is being removed.
type AttributeChanges<'a> = BTreeMap<&'a [u8], Option<usize>>;

/// Checks that `ops` keep every node within the attribute limits. If a node already exceeds them,
/// changes that do not make its attributes any larger are allowed.
///
/// Nodes created by `ops` are not checked, because a copy has no more attributes than its source
/// and request sizes are bounded. Concurrent commits do not see each other, so together they can
/// overshoot the limit once.
///
/// # Errors
/// `NoSpace` if a limit would be exceeded. A device gets `Invalid` instead, because it would treat
/// `NoSpace` as a full disk and wait. Catalog errors.
pub(super) fn check(catalog: &dyn Catalog, actor: &Actor, ops: &[Op]) -> Result<()> {
    let mut created = HashSet::new();
    let mut changed: BTreeMap<NodeId, AttributeChanges<'_>> = BTreeMap::new();
    for op in ops {
        match op {
            Op::Create { node, .. } => {
                created.insert(node.id);
            }
            Op::SetXattr {
                node, name, value, ..
            } if !created.contains(node) => {
                changed
                    .entry(*node)
                    .or_default()
                    .insert(name, value.as_ref().map(Vec::len));
            }
            _ => {}
        }
    }

    for (node, changed) in changed {
        if !fits(catalog, node, &changed)? {
            // Devices push their changes through the API.
            let kind = if actor.frontend == Frontend::Api {
                ErrorKind::Invalid
            } else {
                ErrorKind::NoSpace
            };
            let message = format!(
                "node {node} would have more than {MAX_XATTRS} extended attributes, or more than \
                 {MAX_BYTES_PER_NODE} bytes of them"
            );
            return Err(Error::new(kind, message));
        }
    }
    Ok(())
}

/// Returns true if the change leaves the attributes of `node` within the limits, or no larger than
/// before.
fn fits(catalog: &dyn Catalog, node: NodeId, changed: &AttributeChanges<'_>) -> Result<bool> {
    let names = catalog.xattrs(node)?;
    if names.len() + changed.len() <= ALWAYS_FITTING_COUNT {
        return Ok(true);
    }

    let new_sizes = changed
        .iter()
        .filter_map(|(name, value)| Some(name.len() + (*value)?));
    let mut count = new_sizes.clone().count();
    let mut bytes: usize = new_sizes.sum();

    let mut before_bytes = 0;
    for name in &names {
        let value = match catalog.xattr(node, name) {
            // Count a corrupt value as empty, so that the other attributes can still be changed.
            Err(error) if error.kind() == ErrorKind::Corrupt => Some(Vec::new()),
            value => existing(value)?,
        };
        // The attribute may have been removed since the names were listed.
        let Some(value) = value else { continue };
        let attribute_bytes = name.len() + value.len();
        before_bytes += attribute_bytes;
        if !changed.contains_key(&name[..]) {
            count += 1;
            bytes += attribute_bytes;
        }
    }

    let count_fits = count <= MAX_XATTRS || count <= names.len();
    let bytes_fit = bytes <= MAX_BYTES_PER_NODE || bytes <= before_bytes;
    Ok(count_fits && bytes_fit)
}
