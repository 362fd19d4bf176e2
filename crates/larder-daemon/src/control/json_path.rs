//! Paths in JSON. Not every path is UTF-8, and serde refuses those that are not.
//!
//! For the field of a request or a record: `#[serde(with = "json_path")]`. Such a path is text, as in earlier
//! releases, or else an array of its bytes. In answers, which are for people, it is always text.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

#[derive(Deserialize)]
#[serde(untagged)]
enum JsonPath {
    Text(String),
    Bytes(Vec<u8>),
}

/// Writes a path.
pub fn serialize<S: Serializer>(path: &Path, to: S) -> Result<S::Ok, S::Error> {
    match path.to_str() {
        Some(text) => to.serialize_str(text),
        None => path.as_os_str().as_bytes().serialize(to),
    }
}

/// Reads what [`serialize`] has written.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<PathBuf, D::Error> {
    Ok(match JsonPath::deserialize(from)? {
        JsonPath::Text(text) => text.into(),
        JsonPath::Bytes(bytes) => OsString::from_vec(bytes).into(),
    })
}

/// Writes a path as text for people.
pub fn shown<S: Serializer>(path: &Path, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(&path.display())
}

/// Does the same for several paths.
pub fn all_shown<S: Serializer>(paths: &[PathBuf], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(paths.iter().map(|path| path.display().to_string()))
}
