//! Dead properties, stored as extended attributes that mounts do not show.
//!
//! The attribute's name is `dav.{NAMESPACE}LOCAL`. Its value is the whole element with its
//! namespace declarations, as [`crate::xml_writer`] writes it. Older values are as their clients
//! wrote them, and another door may have stored anything. A value that is not a well-formed element
//! of that name is not served; it stays until it is replaced or removed.

use crate::xml::stored;
use crate::xml_lexis::PropName;
use crate::xml_writer::Canonical;
use larder_core::{ErrorKind, NodeId, Result};
use larder_drive::Drive;
use larder_store::catalog::XATTR_NAME_MAX_BYTES;

/// The prefix of these attributes' names.
const PREFIX: &str = "dav.{";
/// The longest name of a property with its namespace, in bytes.
pub(crate) const NAME_MAX_BYTES: usize = 1024;
/// The most bytes that all properties of a node take, names included. Properties that were stored
/// before this limit existed can still be read and removed.
pub(crate) const NODE_MAX_BYTES: usize = 1 << 20;
const _: () = assert!(PREFIX.len() + NAME_MAX_BYTES + "}".len() <= XATTR_NAME_MAX_BYTES);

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
    Ok(raw(drive, node, property)?.and_then(|bytes| stored(&bytes, property)))
}

/// Returns the stored value without checking it; an empty one if it is damaged. So a listing goes on without
/// the property, which can be replaced.
pub(crate) fn raw(drive: &Drive, node: NodeId, property: &PropName) -> Result<Option<Vec<u8>>> {
    match drive.catalog().xattr(node, &key(property)) {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == ErrorKind::Corrupt => Ok(Some(Vec::new())),
        Err(error) => Err(error),
    }
}

/// Returns the names of all dead properties of a node. One of them may equal the name of a live
/// property.
pub(crate) fn names(drive: &Drive, node: NodeId) -> Result<Vec<PropName>> {
    let keys = drive.catalog().xattrs(node)?;
    Ok(keys.iter().filter_map(|key| name(key)).collect())
}

/// Returns the bytes that all dead properties of a node take, names included.
pub(crate) fn bytes(drive: &Drive, node: NodeId) -> Result<usize> {
    let mut bytes = 0;
    for key in drive.catalog().xattrs(node)?.iter().filter(|key| key.starts_with(b"dav.")) {
        bytes += key.len() + drive.catalog().xattr(node, key).map_or(0, |value| value.len());
    }
    Ok(bytes)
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
        for forged in
            ["dav.{u}", "dav.{u}x><y", "dav.{u}a:b", "dav.{\u{1}}x", "dav.{http://www.w3.org/2000/xmlns/}x"]
        {
            assert_eq!(name(forged.as_bytes()), None, "{forged}");
        }
        assert_eq!(name(b"user.other"), None);
    }
}
