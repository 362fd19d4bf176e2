//! JSON serialization for file system paths. By default, serde rejects paths that are not valid
//! UTF-8.
//!
//! Use `#[serde(with = "json_path")]` on fields of requests and records. A path is then written as
//! a string if it is UTF-8, and as an array of bytes otherwise. Responses are meant for people, so
//! their paths are always strings.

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

/// Serializes a path losslessly, as a string or an array of bytes.
pub fn serialize<S: Serializer>(path: &Path, serializer: S) -> Result<S::Ok, S::Error> {
    match path.to_str() {
        Some(text) => serializer.serialize_str(text),
        None => path.as_os_str().as_bytes().serialize(serializer),
    }
}

/// Deserializes a path written by [`serialize`].
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PathBuf, D::Error> {
    Ok(match JsonPath::deserialize(deserializer)? {
        JsonPath::Text(text) => text.into(),
        JsonPath::Bytes(bytes) => OsString::from_vec(bytes).into(),
    })
}

/// Serializes a path as a display string, which is lossy if the path is not UTF-8.
pub fn shown<S: Serializer>(path: &Path, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&path.display())
}

/// Serializes a list of paths as display strings, like [`shown`].
pub fn all_shown<S: Serializer>(paths: &[PathBuf], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(paths.iter().map(|path| path.display().to_string()))
}
