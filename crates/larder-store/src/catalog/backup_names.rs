//! Recognizes the names that editors give to the previous version of a file.
//!
//! A share link passes to the file that takes the old name, so only names that programs generate
//! count. A name that a person would choose, such as `contract.pdf.signed`, is an ordinary rename.

use larder_core::Name;

/// What programs append to the name of a backup. KiCad uses `-bak`, and JetBrains' editors use
/// `___jb_old___`.
const SUFFIXES: [&[u8]; 7] = [
    b"~",
    b".bak",
    b"-bak",
    b".old",
    b".orig",
    b".tmp",
    b"___jb_old___",
];

/// Returns true if editors use `name` for a previous version of `original`, such as `a.txt~`,
/// `a.blend1`, `a.bak` or `~WRL0001.tmp`.
pub fn is_backup_name(name: &Name, original: &Name) -> bool {
    let [name, original] = [name, original].map(|name| name.as_bytes().to_ascii_lowercase());
    if name == original {
        return false;
    }

    let added = name.strip_prefix(&original[..]);
    added.is_some_and(|suffix| is_backup_suffix(suffix, &original))
        || has_backup_extension(&name, &original)
        || has_backup_prefix(&name, &original)
        || is_office_temporary(&name)
}

fn is_backup_suffix(suffix: &[u8], original: &[u8]) -> bool {
    // `cp --backup=numbered` and Emacs.
    let number = suffix
        .strip_prefix(b".~")
        .and_then(|rest| rest.strip_suffix(b"~"));
    // `ReplaceFile` on Windows.
    let is_replaced_on_windows = suffix.starts_with(b"~rf") && suffix.ends_with(b".tmp");
    let is_safe_save_on_macos = suffix.starts_with(b".sb-");

    SUFFIXES.contains(&suffix)
        || number.is_some_and(is_number)
        || is_replaced_on_windows
        || is_safe_save_on_macos
        || (original.ends_with(b".blend") && is_number(suffix))
}

/// Returns true for `plan.bak` or `plan.~wg` as the backup of `plan.dwg`.
fn has_backup_extension(name: &[u8], original: &[u8]) -> bool {
    let Some(dot) = original.iter().rposition(|byte| *byte == b'.') else {
        return false;
    };
    name.strip_prefix(&original[..=dot])
        .is_some_and(|extension| extension == b"bak" || extension.starts_with(b"~"))
}

/// Returns true for `~a.txt` and `.a.txt~`, and for `!home!anna!a.txt~` in the backup folder of
/// Emacs or Vim.
fn has_backup_prefix(name: &[u8], original: &[u8]) -> bool {
    let prefix = name
        .strip_suffix(b"~")
        .and_then(|name| name.strip_suffix(original));
    name.strip_prefix(b"~") == Some(original) || matches!(prefix, Some([b'.'] | [.., b'!' | b'%']))
}

/// Returns true for the random names that Microsoft Office gives the old file during a save, such
/// as `~WRL0001.tmp` and `9F3C41A7.tmp`.
fn is_office_temporary(name: &[u8]) -> bool {
    let Some(stem) = name.strip_suffix(b".tmp") else {
        return false;
    };
    let is_random = (6..=8).contains(&stem.len()) && stem.iter().all(u8::is_ascii_hexdigit);
    is_random || stem.starts_with(b"~")
}

fn is_number(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(u8::is_ascii_digit)
}
