//! The file `backup-losses`, which lists the objects that were found missing or damaged and have not
//! been repaired, one name per line.
//!
//! A quick check does not rediscover damage in the middle of an object, so the list has to outlive
//! the process. The backup cannot hold the list, because the backup is what is failing. The file
//! needs no checksum: a name is only a reason to check an object, and a check drops a wrong one.

use crate::log::disk::Disk;
use larder_core::Result;
use std::collections::BTreeSet;

/// The name of the file, which exists only while the list is not empty.
pub(crate) const FILE_NAME: &str = "backup-losses";

/// Reads the names of the lost objects.
pub(crate) fn load(disk: &Disk) -> Result<BTreeSet<String>> {
    let bytes = disk.read(FILE_NAME)?.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.lines().map(str::to_owned).collect())
}

/// Replaces the list with `names`. A crash may bring back a list that was emptied, but never loses a
/// name.
pub(crate) fn save(disk: &Disk, names: &BTreeSet<String>) -> Result<()> {
    if names.is_empty() {
        return disk.remove(FILE_NAME);
    }
    let lines: Vec<&str> = names.iter().map(String::as_str).collect();
    disk.replace(FILE_NAME, lines.join("\n").as_bytes())
}
