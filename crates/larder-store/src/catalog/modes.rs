//! Modes that restrict what rename, unlink and xattr operations may replace or remove.

/// The nodes that a rename may replace at its destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replace {
    /// Nothing; `Exists` if the name is taken. renameat2(2) RENAME_NOREPLACE, RFC 4918 Overwrite:
    /// F.
    Nothing,
    /// The same as rename(2): a file replaces a file, and a folder replaces an empty folder.
    Posix,
    /// Any node, including a folder with its contents. RFC 4918 § 9.9.3 Overwrite: T.
    Tree,
}

/// The nodes that [`Op::Unlink`](super::Op::Unlink) may remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unlink {
    /// unlink(2): anything but a folder (`IsADirectory`).
    File,
    /// rmdir(2): an empty folder (`NotADirectory`, `NotEmpty`).
    EmptyFolder,
    /// Any node. A folder is removed with its contents in one step, regardless of its size.
    Tree,
}

/// Whether [`Op::SetXattr`](super::Op::SetXattr) requires the attribute to exist or to be absent.
/// Source: setxattr(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum XattrMode {
    /// Creates or replaces.
    Any,
    /// Creates only; `Exists` if the attribute exists.
    Create,
    /// Replaces only; `NotFound` if the attribute does not exist.
    Replace,
}
