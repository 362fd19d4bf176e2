//! Recognizes the folders into which desktops move deleted files. Source: the FreeDesktop.org Trash
//! specification.

/// Returns true for the name of a volume's trash: `.Trash-UID` or `.Trash` on Linux, and `.Trashes`
/// on macOS.
pub fn is_trash_name(name: &[u8]) -> bool {
    matches!(name, b".Trash" | b".Trashes") || name.strip_prefix(b".Trash-").is_some_and(is_uid)
}

/// Returns true if `name` is a decimal user id.
fn is_uid(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(u8::is_ascii_digit)
}
