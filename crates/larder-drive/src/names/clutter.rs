//! Recognizes the files that are stored and synced like any other, but that people do not want to
//! see.

/// Returns true for `.DS_Store` and the AppleDouble files `._*`, which macOS leaves in network
/// folders. Sorted listings, recent files and search results omit them.
pub fn is_clutter(name: &[u8]) -> bool {
    name.starts_with(b"._") || name.eq_ignore_ascii_case(b".DS_Store")
}

/// Returns true for the name of a volume's trash: `.Trash-UID` or `.Trash` on Linux, and `.Trashes`
/// on macOS.
pub fn is_trash_name(name: &[u8]) -> bool {
    matches!(name, b".Trash" | b".Trashes") || name.strip_prefix(b".Trash-").is_some_and(is_uid)
}

pub(crate) fn is_uid(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(u8::is_ascii_digit)
}
