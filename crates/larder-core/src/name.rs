//! File names and paths.
//!
//! A name is a byte string, as in POSIX; most names are UTF-8. Names are validated when they are
//! parsed, so the rest of the code can rely on them.

use crate::{Error, ErrorKind, Result, name_text};
use serde::de::value::SeqAccessDeserializer;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::sync::Arc;

/// The maximum length of a name in bytes. Source: NAME_MAX of limits.h(0P) on Linux.
pub const MAX_NAME_BYTES: usize = 255;

/// The maximum length of a suffix, including the dot, that is treated as a file extension.
const MAX_EXTENSION_BYTES: usize = 16;

/// The maximum number of names in a path. It bounds every walk from a node up to its root.
pub const MAX_PATH_DEPTH: usize = 2048;

/// One component of a path: 1 to 255 bytes without `/` and NUL, and neither `.` nor `..`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<[u8]>);

impl Name {
    /// Validates `bytes` as a name.
    ///
    /// # Errors
    /// `NameTooLong` if the name is too long; `Invalid` if it breaks any other rule. The error
    /// message says which.
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self> {
        let bytes = bytes.as_ref();
        let reason = match bytes {
            b"" => "is empty",
            b"." | b".." => "is reserved",
            _ if bytes.len() > MAX_NAME_BYTES => return Err(too_long()),
            _ if !bytes.iter().any(|byte| matches!(byte, b'/' | 0)) => {
                return Ok(Name(bytes.into()));
            }
            _ if bytes.contains(&b'/') => "contains a slash",
            _ => "contains a NUL byte",
        };
        Err(Error::invalid(format!(
            "name {:?} {reason}",
            String::from_utf8_lossy(bytes)
        )))
    }

    /// Converts `text` to a name, truncating the stem if the name is too long. Other systems limit
    /// names to 255 characters, which can take three times as many bytes.
    ///
    /// # Errors
    /// `Invalid`, as for [`Name::new`].
    pub fn truncated(text: &str) -> Result<Self> {
        Self::insert_before_extension(text.as_bytes(), "")
    }

    /// Returns the bytes of the name.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the name for display. Bytes that are not UTF-8 are replaced.
    pub fn to_string_lossy(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.0)
    }

    /// Returns the lossless text encoding of the name. See [`name_text`].
    pub fn to_text(&self) -> std::borrow::Cow<'_, str> {
        name_text::encode(&self.0)
    }

    /// Inserts a label before the extension, giving `name (label).ext`. The stem is truncated if
    /// the result would be too long.
    ///
    /// # Errors
    /// `NameTooLong` if the label itself is too long; `Invalid` if it contains a slash or a NUL
    /// byte.
    pub fn with_label(&self, label: &str) -> Result<Self> {
        Self::insert_before_extension(self.as_bytes(), &format!(" ({label})"))
    }

    /// Inserts `infix` before the extension of `bytes`, truncating the stem if the result would be
    /// too long.
    fn insert_before_extension(bytes: &[u8], infix: &str) -> Result<Self> {
        let dot = bytes.iter().rposition(|byte| *byte == b'.');
        // A leading dot marks a hidden file, not an extension.
        let dot = dot.filter(|at| *at > 0 && bytes.len() - at <= MAX_EXTENSION_BYTES);
        let (stem, extension) = bytes.split_at(dot.unwrap_or(bytes.len()));

        let max_stem_len = MAX_NAME_BYTES.saturating_sub(infix.len() + extension.len());
        let mut stem_len = stem.len().min(max_stem_len);
        if let Ok(text) = std::str::from_utf8(bytes) {
            // Cutting a character in half would make the name invalid UTF-8.
            while !text.is_char_boundary(stem_len) {
                stem_len -= 1;
            }
        }
        Self::new([&stem[..stem_len], infix.as_bytes(), extension].concat())
    }
}

fn too_long() -> Error {
    Error::new(
        ErrorKind::NameTooLong,
        format!("name is longer than {MAX_NAME_BYTES} bytes"),
    )
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_string_lossy())
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string_lossy())
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(NameVisitor)
    }
}

/// Deserializes a name without an intermediate buffer, because this happens on every node read.
struct NameVisitor;

impl<'de> Visitor<'de> for NameVisitor {
    type Value = Name;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the bytes of a name")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Name, E> {
        Name::new(bytes).map_err(E::custom)
    }

    /// In JSON, a name is an array of numbers.
    fn visit_seq<A: SeqAccess<'de>>(self, numbers: A) -> Result<Name, A::Error> {
        let bytes = Vec::<u8>::deserialize(SeqAccessDeserializer::new(numbers))?;
        self.visit_bytes(&bytes)
    }
}

/// A path from the root of a project, as the names from the top down. The path of the root is
/// empty.
///
/// # Examples
/// ```rust
/// use larder_core::{DrivePath, Name};
///
/// let folder = DrivePath::parse("/Photos/2024/")?;
/// let photo = folder.join(Name::new("beach.jpg")?);
/// assert_eq!(photo.to_string(), "/Photos/2024/beach.jpg");
/// assert!(folder.contains(&photo));
/// assert!(DrivePath::parse("/Photos/../secret").is_err());
/// # Ok::<(), larder_core::Error>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DrivePath(Vec<Name>);

impl DrivePath {
    /// Parses `a/b/c`. Leading, trailing and repeated slashes are ignored.
    ///
    /// # Errors
    /// `Invalid` if a component is not a valid name (such as `..`) or if there are more than
    /// [`MAX_PATH_DEPTH`] components.
    pub fn parse(path: impl AsRef<[u8]>) -> Result<Self> {
        let names: Vec<Name> = path
            .as_ref()
            .split(|b| *b == b'/')
            .filter(|c| !c.is_empty())
            .map(Name::new)
            .collect::<Result<_>>()?;
        if names.len() > MAX_PATH_DEPTH {
            return Err(Error::invalid(format!(
                "path has more than {MAX_PATH_DEPTH} components"
            )));
        }
        Ok(DrivePath(names))
    }

    /// Parses the output of [`DrivePath::to_text`].
    ///
    /// # Errors
    /// Same as [`DrivePath::parse`].
    pub fn from_text(text: &str) -> Result<Self> {
        Self::parse(name_text::decode(text))
    }

    /// Returns the lossless text encoding of the path, without a leading slash.
    pub fn to_text(&self) -> String {
        self.0
            .iter()
            .map(Name::to_text)
            .collect::<Vec<_>>()
            .join("/")
    }

    /// Returns the components of the path, starting at the root.
    pub fn names(&self) -> &[Name] {
        &self.0
    }

    /// Returns true if this is the root of the project.
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the path of the parent folder and the last name, or `None` for the root.
    pub fn split(&self) -> Option<(DrivePath, &Name)> {
        let (last, parents) = self.0.split_last()?;
        Some((DrivePath(parents.to_vec()), last))
    }

    /// Returns the path of the entry `name` in this folder.
    pub fn join(&self, name: Name) -> DrivePath {
        DrivePath(self.0.iter().cloned().chain([name]).collect())
    }

    /// Returns true if `self` is `other` or an ancestor of it.
    pub fn contains(&self, other: &DrivePath) -> bool {
        other.0.starts_with(&self.0)
    }
}

impl From<Vec<Name>> for DrivePath {
    fn from(names: Vec<Name>) -> Self {
        DrivePath(names)
    }
}

impl fmt::Display for DrivePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("/");
        }
        self.0.iter().try_for_each(|name| write!(f, "/{name}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_rejected() {
        for bad in [&b""[..], b".", b"..", b"a/b", b"a\0", &[b'x'; 256]] {
            assert!(Name::new(bad).is_err(), "{bad:?}");
        }
        for good in [&b"a"[..], b"...", b"\xff\xfe", &[b'x'; 255]] {
            assert_eq!(Name::new(good).expect("the name is valid").as_bytes(), good);
        }
    }

    #[test]
    fn labels_come_before_the_extension() {
        let long = "ü".repeat(127);
        for (name, labeled) in [
            ("a.txt", "a (2).txt".to_owned()),
            ("a.tar.gz", "a.tar (2).gz".to_owned()),
            (".profile", ".profile (2)".to_owned()),
            (
                "a. This is a sentence",
                "a. This is a sentence (2)".to_owned(),
            ),
            (long.as_str(), format!("{} (2)", "ü".repeat(125))),
        ] {
            let name = Name::new(name).expect("the name is valid");
            assert_eq!(
                name.with_label("2").expect("the name is valid").to_string(),
                labeled
            );
        }
    }

    #[test]
    fn long_names_keep_their_extension() {
        let characters = "写真".repeat(100);
        let expected = format!("{}写.jpeg", "写真".repeat(41));
        let name = Name::truncated(&format!("{characters}.jpeg")).expect("the name is valid");
        assert_eq!(name.to_string(), expected);
        assert_eq!(
            Name::truncated(&characters)
                .expect("the name is valid")
                .as_bytes()
                .len(),
            255
        );
        assert_eq!(
            Name::truncated("a.txt")
                .expect("the name is valid")
                .to_string(),
            "a.txt"
        );
        for bad in ["", "..", "a\0"] {
            assert!(Name::truncated(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn paths_with_dot_dot_are_rejected() {
        assert!(DrivePath::parse("a/../b").is_err());
        assert_eq!(
            DrivePath::parse("//a///b/")
                .expect("the path is valid")
                .to_string(),
            "/a/b"
        );
        assert!(DrivePath::parse("").expect("the path is valid").is_root());
    }

    #[test]
    fn containment_compares_whole_names() {
        let parse = |s: &str| DrivePath::parse(s).expect("the path is valid");
        assert!(parse("/a").contains(&parse("/a/b")));
        assert!(!parse("/a").contains(&parse("/ab")));
    }
}
