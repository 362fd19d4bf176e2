//! Recognizes the files that are stored and synced like any other, but that people do not want to
//! see.

/// Returns true for `.DS_Store` and the AppleDouble files `._*`, which macOS leaves in network
/// folders. Sorted listings, recent files and search results omit them.
pub fn is_clutter(name: &[u8]) -> bool {
    name.starts_with(b"._") || name.eq_ignore_ascii_case(b".DS_Store")
}
