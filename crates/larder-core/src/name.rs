//! File names and paths.
//!
//! A name is a byte string, as in POSIX; most names are UTF-8. Names are validated when they are parsed, so
//! the rest of the code can rely on them.

use crate::{Error, ErrorKind, Result, name_text};
use serde::de::value::SeqAccessDeserializer;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::sync::Arc;

/// The maximum length of a name in bytes. Source: NAME_MAX of limits.h(0P) on Linux.
pub const NAME_MAX_BYTES: usize = 255;

/// The longest suffix that counts as an extension, with its dot.
const EXTENSION_MAX_BYTES: usize = 16;

/// The maximum number of names in a path. It bounds every walk from a node up to its root.
pub const DEPTH_MAX: usize = 2048;

/// One component of a path: 1 to 255 bytes without `/` and NUL, and neither `.` nor `..`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<[u8]>);

impl Name {
    /// Validates `bytes` as a name.
    ///
    /// # Errors
    /// `NameTooLong`; `Invalid` if `bytes` breaks another rule, which the message names.
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self> {
        let bytes = bytes.as_ref();
        let fault = match bytes {
            b"" => "is empty",
            b"." | b".." => "is reserved",
            _ if bytes.len() > NAME_MAX_BYTES => return Err(too_long()),
            _ if bytes.contains(&b'/') => "contains a slash",
            _ if bytes.contains(&0) => "contains a NUL byte",
            _ => return Ok(Name(bytes.into())),
        };
        Err(Error::invalid(format!("name {:?} {fault}", String::from_utf8_lossy(bytes))))
    }

    /// Returns `text` as a name. If it is too long, the part before its extension is cut: other systems count
    /// letters, and a name of 255 letters may have three times as many bytes.
    ///
    /// # Errors
    /// `Invalid`, as for [`Name::new`].
    pub fn shortened(text: &str) -> Result<Self> {
        Self::with_middle(text.as_bytes(), "")
    }

    /// Returns the bytes of the name.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the name for display. Bytes that are not UTF-8 are replaced.
    pub fn to_string_lossy(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.0)
    }

    /// Returns the name as a text that loses no byte: see [`name_text`].
    pub fn to_text(&self) -> std::borrow::Cow<'_, str> {
        name_text::encoded(&self.0)
    }

    /// Returns the name with a label: `name (label).ext`. If that is too long, the part before the label is
    /// cut.
    ///
    /// # Errors
    /// `NameTooLong` if the label itself is too long; `Invalid` if it contains a slash or a NUL byte.
    pub fn labelled(&self, label: &str) -> Result<Self> {
        Self::with_middle(self.as_bytes(), &format!(" ({label})"))
    }

    /// Returns `bytes` with `middle` before the extension. If that is too long, the part before it is cut.
    fn with_middle(bytes: &[u8], middle: &str) -> Result<Self> {
        let dot = bytes.iter().rposition(|byte| *byte == b'.');
        let dot = dot.filter(|at| *at > 0 && bytes.len() - at <= EXTENSION_MAX_BYTES);
        let (stem, end) = bytes.split_at(dot.unwrap_or(bytes.len()));
        let text = std::str::from_utf8(bytes).ok();
        let mut len = stem.len().min(NAME_MAX_BYTES.saturating_sub(middle.len() + end.len()));
        // Cutting a character in half would make the name invalid UTF-8.
        while text.is_some_and(|text| !text.is_char_boundary(len)) {
            len -= 1;
        }
        Self::new([&stem[..len], middle.as_bytes(), end].concat())
    }
}

fn too_long() -> Error {
    Error::new(ErrorKind::NameTooLong, format!("name is longer than {NAME_MAX_BYTES} bytes"))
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

/// Reads the bytes of a name in place, because every read of a node reads one.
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

/// A path from the root of a project, as the names from the top down. The path of the root is empty.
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
    /// `Invalid` if a component is not a valid name (such as `..`) or if there are more than [`DEPTH_MAX`]
    /// components.
    pub fn parse(path: impl AsRef<[u8]>) -> Result<Self> {
        let names: Vec<Name> = path
            .as_ref()
            .split(|b| *b == b'/')
            .filter(|c| !c.is_empty())
            .map(Name::new)
            .collect::<Result<_>>()?;
        if names.len() > DEPTH_MAX {
            return Err(Error::invalid(format!("path has more than {DEPTH_MAX} components")));
        }
        Ok(DrivePath(names))
    }

    /// Parses what [`DrivePath::to_text`] returns.
    ///
    /// # Errors
    /// Same as [`DrivePath::parse`].
    pub fn from_text(text: &str) -> Result<Self> {
        Self::parse(name_text::decoded(text))
    }

    /// Returns the path as a text that loses no byte, without a slash at its start.
    pub fn to_text(&self) -> String {
        self.0.iter().map(Name::to_text).collect::<Vec<_>>().join("/")
    }

    /// Returns the names from the top down.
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
    fn invalid_names_are_refused() {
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
        for (name, labelled) in [
            ("a.txt", "a (2).txt".to_owned()),
            ("a.tar.gz", "a.tar (2).gz".to_owned()),
            (".profile", ".profile (2)".to_owned()),
            ("a. This is a sentence", "a. This is a sentence (2)".to_owned()),
            (long.as_str(), format!("{} (2)", "ü".repeat(125))),
        ] {
            let name = Name::new(name).expect("the name is valid");
            assert_eq!(name.labelled("2").expect("the name is valid").to_string(), labelled);
        }
    }

    #[test]
    fn long_names_keep_their_extension() {
        let letters = "写真".repeat(100);
        let expected = format!("{}写.jpeg", "写真".repeat(41));
        let name = Name::shortened(&format!("{letters}.jpeg")).expect("the name is valid");
        assert_eq!(name.to_string(), expected);
        assert_eq!(Name::shortened(&letters).expect("the name is valid").as_bytes().len(), 255);
        assert_eq!(Name::shortened("a.txt").expect("the name is valid").to_string(), "a.txt");
        for bad in ["", "..", "a\0"] {
            assert!(Name::shortened(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn paths_with_dot_dot_are_refused() {
        assert!(DrivePath::parse("a/../b").is_err());
        assert_eq!(DrivePath::parse("//a///b/").expect("the path is valid").to_string(), "/a/b");
        assert!(DrivePath::parse("").expect("the path is valid").is_root());
    }

    #[test]
    fn containment_compares_whole_names() {
        let parse = |s: &str| DrivePath::parse(s).expect("the path is valid");
        assert!(parse("/a").contains(&parse("/a/b")));
        assert!(!parse("/a").contains(&parse("/ab")));
    }
}
