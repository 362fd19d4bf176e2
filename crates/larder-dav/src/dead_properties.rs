//! Dead properties, which clients set and the server stores without interpreting them. They are
//! stored as extended attributes that are hidden from mounts.
//!
//! The attribute is named `dav.{NAMESPACE}LOCAL`. Its value is the whole element including
//! namespace declarations, as written by [`crate::xml_writer`]. However, another frontend may have
//! stored anything at all. A value that is not a well-formed element of that name is not served,
//! but is kept until it is replaced or removed.

use crate::xml::parse_stored;
use crate::xml_names::PropName;
use crate::xml_writer::Canonical;
use larder_core::{ErrorKind, NodeId, Result};
use larder_drive::Drive;
use larder_store::catalog::MAX_XATTR_NAME_BYTES;

/// The prefix of these attributes' names.
const PREFIX: &str = "dav.{";
/// The maximum length of a property name including its namespace, in bytes.
pub(crate) const MAX_NAME_BYTES: usize = 1024;
/// The maximum total size of a node's properties in bytes, including their names. Properties that
/// another frontend stored beyond this limit can still be read and removed.
pub(crate) const MAX_NODE_BYTES: usize = 1 << 20;
const _: () = assert!(PREFIX.len() + MAX_NAME_BYTES + "}".len() <= MAX_XATTR_NAME_BYTES);

/// Returns the name of the attribute that stores the property.
pub(crate) fn key(name: &PropName) -> Vec<u8> {
    format!("{PREFIX}{}}}{}", name.ns(), name.local()).into_bytes()
}

fn name(key: &[u8]) -> Option<PropName> {
    let rest = std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?;
    let (ns, local) = rest.rsplit_once('}')?;
    PropName::new(ns, local)
}

/// Returns the property's element, or `None` if the node does not have the property.
pub(crate) fn get(drive: &Drive, node: NodeId, property: &PropName) -> Result<Option<Canonical>> {
    Ok(get_raw(drive, node, property)?.and_then(|bytes| parse_stored(&bytes, property)))
}

/// Returns the stored value without validating it. A corrupt value is returned as empty, so that
/// listings continue without the property and clients can replace it.
pub(crate) fn get_raw(drive: &Drive, node: NodeId, property: &PropName) -> Result<Option<Vec<u8>>> {
    match drive.catalog().xattr(node, &key(property)) {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == ErrorKind::Corrupt => Ok(Some(Vec::new())),
        Err(error) => Err(error),
    }
}

/// Returns the names of all dead properties of a node. Note that a dead property may have the same
/// name as a live (server-computed) property.
pub(crate) fn names(drive: &Drive, node: NodeId) -> Result<Vec<PropName>> {
    let keys = drive.catalog().xattrs(node)?;
    Ok(keys.iter().filter_map(|key| name(key)).collect())
}

/// Returns the total size of a node's dead properties in bytes, including their names.
pub(crate) fn total_bytes(drive: &Drive, node: NodeId) -> Result<usize> {
    let keys = drive.catalog().xattrs(node)?;
    let mut total_bytes = 0;
    for key in keys.iter().filter(|key| key.starts_with(b"dav.")) {
        // An unreadable value counts as empty.
        let value = drive.catalog().xattr(node, key).unwrap_or_default();
        total_bytes += key.len() + value.len();
    }
    Ok(total_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attribute_keys_decode_to_the_property_name() {
        for (ns, local) in [("DAV:", "x"), ("", "y"), ("urn:{odd}", "z")] {
            let property = PropName::new(ns, local).expect("the name is valid");
            assert_eq!(name(&key(&property)), Some(property));
        }
        for forged in [
            "dav.{u}",
            "dav.{u}x><y",
            "dav.{u}a:b",
            "dav.{\u{1}}x",
            "dav.{http://www.w3.org/2000/xmlns/}x",
        ] {
            assert_eq!(name(forged.as_bytes()), None, "{forged}");
        }
        assert_eq!(name(b"user.other"), None);
    }
}
