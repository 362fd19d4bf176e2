//! Recognizes the names that editors give to the previous version of a file.

use larder_core::Name;

/// Returns true if editors use `name` for a previous version of `original`, such as `a.txt~`,
/// `a.blend1`, `a.bak` or `~WRL0001.tmp`.
pub fn is_backup_name(name: &Name, original: &Name) -> bool {
    let [name, original] = [name, original].map(|name| name.as_bytes().to_ascii_lowercase());
    // Without an extension, a longer name is more likely a real one: `notes` becomes `notes 2025`.
    let has_added_suffix = original.contains(&b'.') && name.starts_with(&original);
    let has_backup_suffix = ["~", ".bak", ".old", ".orig", ".tmp"]
        .iter()
        .any(|end| name.ends_with(end.as_bytes()));
    name != original && (has_added_suffix || has_backup_suffix || name.starts_with(b"~"))
}
