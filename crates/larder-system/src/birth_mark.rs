//! Tells a server's data directory from a copy of it.
//!
//! The mark is a file that contains its own creation time. No program can set that time, so it
//! differs in a copy, but survives a restart, a rename, a remount and `chown`. Each start makes a
//! new mark, because a copy that is written over the original keeps the original's inodes.

use larder_core::{Error, Result};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// Name of the mark in a data directory. The file contains nanoseconds since 1970, in decimal.
pub const BIRTH_FILE: &str = "birth";
/// The length of the longest valid mark.
const MAX_MARK_BYTES: u64 = 64;

/// The file systems whose creation times never change: ext4, XFS, Btrfs, ZFS, F2FS, bcachefs, tmpfs
/// and overlayfs. Others round them, shift them with the time zone, or move files between disks.
/// Source: statfs(2).
const STABLE_FILE_SYSTEMS: [u32; 8] = [
    0xEF53,
    0x5846_5342,
    0x9123_683E,
    0x2FC1_2FC1,
    0xF2F5_2010,
    0xCA45_1A4E,
    0x0102_1994,
    0x794C_7630,
];

/// Returns true if `data` has been copied since [`renew`] last ran. Returns false if there is no way
/// to tell.
pub fn is_copy(data: &Path) -> bool {
    let times = || {
        let file = File::open(data.join(BIRTH_FILE)).ok()?;
        let mut text = String::new();
        (&file)
            .take(MAX_MARK_BYTES)
            .read_to_string(&mut text)
            .ok()?;
        Some((text.trim().parse::<u128>().ok()?, created_ns(&file)?))
    };
    times().is_some_and(|(recorded, actual)| recorded != actual)
}

/// Declares that `data` is the original. The caller must have locked the directory.
///
/// # Errors
/// Disk errors. The earlier mark then stays.
pub fn renew(data: &Path) -> Result<()> {
    let path = data.join(BIRTH_FILE);
    let temp = path.with_extension("new");
    let write = || -> io::Result<()> {
        let _ = fs::remove_file(&temp);
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&temp)?;
        if is_on_stable_file_system(&file)
            && let Some(created) = created_ns(&file)
        {
            writeln!(file, "{created}")?;
        }
        file.sync_all()?;
        fs::rename(&temp, &path)
    };

    write().map_err(|error| {
        let _ = fs::remove_file(&temp);
        Error::io(path.display().to_string(), error)
    })
}

fn created_ns(file: &File) -> Option<u128> {
    let created = file.metadata().ok()?.created().ok()?;
    Some(created.duration_since(UNIX_EPOCH).ok()?.as_nanos())
}

fn is_on_stable_file_system(file: &File) -> bool {
    // The type of the field differs between architectures, but its values have 32 bits.
    rustix::fs::fstatfs(file).is_ok_and(|stat| STABLE_FILE_SYSTEMS.contains(&(stat.f_type as u32)))
}
