//! The `displayname` property. It defaults to the name in the URL, but a client can override it.
//! The override applies only while the resource keeps its name, so that a renamed file is not
//! displayed under its old name. See RFC 4918 § 15.2.

use crate::dead_properties;
use crate::xml_names::PropName;
use larder_core::percent::encode;
use larder_core::{Name, Node};
use larder_drive::Drive;
use std::sync::LazyLock;
use unicode_normalization::UnicodeNormalization;

/// The version of a node that has not changed since it was created. Such a node cannot have this
/// property.
const FIRST_VERSION: u64 = 1;

/// The name of the attribute that stores the property.
static KEY: LazyLock<Vec<u8>> = LazyLock::new(|| {
    dead_properties::key(
        &PropName::new("DAV:", "displayname").expect("`displayname` is a valid name"),
    )
});

/// Returns the value of the attribute for a resource called `name`: the encoded name, a space, and
/// the text.
pub(crate) fn attribute(name: Option<&Name>, text: &str) -> String {
    format!("{} {text}", encoded(name))
}

/// Returns the text that a client has set for a resource called `name`.
pub(crate) fn stored(drive: &Drive, node: &Node, name: Option<&Name>) -> Option<String> {
    if node.version <= FIRST_VERSION {
        return None;
    }
    let value = String::from_utf8(drive.catalog().xattr(node.id, &KEY).ok()?).ok()?;
    let (stored_name, text) = value.split_once(' ')?;
    (stored_name == encoded(name)).then(|| text.to_owned())
}

/// Normalizes and percent-encodes the name, so that all its Unicode spellings compare equal. See
/// [`crate::path`].
fn encoded(name: Option<&Name>) -> String {
    let name = name.map_or(&[][..], Name::as_bytes);
    let mut out = Vec::new();
    match std::str::from_utf8(name) {
        Ok(text) => encode(text.nfc().collect::<String>().as_bytes(), &mut out),
        Err(_) => encode(name, &mut out),
    }
    String::from_utf8(out).unwrap_or_default()
}
