//! Reads the kernel's tables of mounts and locks, `/proc/self/mountinfo` and `/proc/locks`.
//!
//! Unlike a request to the mount point, this never waits for a file system that does not respond.

use std::collections::HashSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The file system type of Larder mounts.
pub const FS_TYPE: &str = "fuse.larder";

/// A device number. Source: makedev(3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeviceNumber {
    pub(crate) major: u32,
    pub(crate) minor: u32,
}

impl DeviceNumber {
    /// Returns the device number of a FUSE mount. The kernel gives such mounts the major number 0.
    pub(crate) fn fuse(minor: u32) -> Self {
        Self { major: 0, minor }
    }
}

/// A mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MountEntry {
    pub(crate) id: u64,
    pub(crate) device: DeviceNumber,
    /// True if the mount shows the root of its file system. False for a bind mount of a subfolder.
    pub(crate) is_fs_root: bool,
    pub(crate) mountpoint: PathBuf,
    /// The options of this mount point: `ro` or `rw`, `nosuid`, and others.
    pub(crate) flags: Vec<String>,
    pub(crate) fs_type: String,
    /// The source, as given by the user who mounted.
    pub(crate) source: PathBuf,
    /// The options of the file system, which all of its mount points share.
    pub(crate) options: Vec<String>,
}

impl MountEntry {
    /// Returns the uid of the user who made the mount. Only FUSE mounts record it.
    pub(crate) fn user(&self) -> Option<u32> {
        self.options
            .iter()
            .find_map(|option| option.strip_prefix("user_id=")?.parse().ok())
    }
}

fn entries() -> std::io::Result<Vec<MountEntry>> {
    let table = std::fs::read("/proc/self/mountinfo")?;
    Ok(table.split(|b| *b == b'\n').filter_map(parse).collect())
}

/// Returns the mount with this id.
pub(crate) fn find_by_id(id: u64) -> std::io::Result<Option<MountEntry>> {
    Ok(entries()?.into_iter().find(|entry| entry.id == id))
}

/// Returns the topmost mount at `path`, if `path` is a mount point.
pub(crate) fn mounted_at(path: &Path) -> std::io::Result<Option<MountEntry>> {
    Ok(entries()?
        .into_iter()
        .rfind(|entry| entry.mountpoint == path))
}

/// Returns the paths where the drive `source` is mounted as `device`. Skips paths covered by
/// another mount, because unmounting them would remove that other mount. The device number alone is
/// not enough, since any file system can reuse it after an unmount.
pub(crate) fn mount_points(device: DeviceNumber, source: &Path) -> std::io::Result<Vec<PathBuf>> {
    let is_own = |entry: &MountEntry| {
        entry.device == device && entry.fs_type == FS_TYPE && entry.source == source
    };

    // The last entry for a path is the mount on top.
    let mut seen = HashSet::new();
    let mut paths = Vec::new();
    for entry in entries()?.into_iter().rev() {
        let is_on_top = seen.insert(entry.mountpoint.clone());
        if is_on_top && is_own(&entry) && entry.is_fs_root {
            paths.push(entry.mountpoint);
        }
    }
    paths.reverse();
    Ok(paths)
}

/// Returns true if something is mounted inside the file system of `device`, or if the mount table
/// cannot be read.
pub(crate) fn has_submounts(device: DeviceNumber) -> bool {
    let Ok(entries) = entries() else { return true };
    let mount_points: Vec<&Path> = entries
        .iter()
        .filter(|entry| entry.device == device)
        .map(|entry| &*entry.mountpoint)
        .collect();
    let is_inside = |path: &Path| {
        mount_points
            .iter()
            .any(|mountpoint| path != *mountpoint && path.starts_with(mountpoint))
    };
    entries.iter().any(|entry| is_inside(&entry.mountpoint))
}

/// Parses one line. Source: proc_pid_mountinfo(5).
fn parse(line: &[u8]) -> Option<MountEntry> {
    let mut fields = line.split(|b| *b == b' ');
    let id = std::str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let _parent_id = fields.next()?;
    let (major, minor) = std::str::from_utf8(fields.next()?).ok()?.split_once(':')?;
    let device = DeviceNumber {
        major: major.parse().ok()?,
        minor: minor.parse().ok()?,
    };

    let split_options = |field| {
        String::from_utf8_lossy(field)
            .split(',')
            .map(str::to_owned)
            .collect()
    };
    let is_fs_root = fields.next()? == b"/";
    let mountpoint = unescape_path(fields.next()?);
    let flags = split_options(fields.next()?);

    // A hyphen ends the optional fields.
    let mut fields = fields.skip_while(|field| *field != b"-").skip(1);
    let fs_type = String::from_utf8_lossy(fields.next()?).into_owned();
    let source = unescape_path(fields.next()?);
    let options = split_options(fields.next()?);

    Some(MountEntry {
        id,
        device,
        is_fs_root,
        mountpoint,
        flags,
        fs_type,
        source,
        options,
    })
}

/// Decodes a path from a mount table, which uses octal escapes such as `\040` for a space.
pub fn unescape_path(field: &[u8]) -> PathBuf {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((byte, after)) = rest.split_first() {
        if let [
            b'\\',
            high @ b'0'..=b'3',
            middle @ b'0'..=b'7',
            low @ b'0'..=b'7',
            tail @ ..,
        ] = rest
        {
            out.push((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'));
            rest = tail;
        } else {
            out.push(*byte);
            rest = after;
        }
    }
    OsString::from_vec(out).into()
}

/// Returns true if a process holds or waits for a flock(2) or fcntl(2) lock on `inode` of `device`.
pub(crate) fn is_locked(device: DeviceNumber, inode: u64) -> bool {
    std::fs::read_to_string("/proc/locks").is_ok_and(|table| has_lock(&table, device, inode))
}

/// Searches lines such as `1: FLOCK  ADVISORY  WRITE 708 00:2f:1234 0 EOF`. Waiting locks have `->`
/// after the number. Source: proc_locks(5).
fn has_lock(table: &str, device: DeviceNumber, inode: u64) -> bool {
    let DeviceNumber { major, minor } = device;
    let file_id = format!("{major:02x}:{minor:02x}:{inode}");
    table.lines().any(|line| {
        let mut fields = line
            .split_ascii_whitespace()
            .skip(1)
            .skip_while(|field| *field == "->");
        fields
            .next()
            .is_some_and(|kind| matches!(kind, "FLOCK" | "POSIX" | "OFDLCK"))
            && fields.any(|field| field == file_id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_mountinfo_is_parsed() {
        let line =
            b"36 35 0:47 / /mnt/my\\040drive rw,nosuid shared:1 - fuse.larder /data rw,user_id=0";
        let expected = MountEntry {
            id: 36,
            device: DeviceNumber::fuse(47),
            is_fs_root: true,
            mountpoint: "/mnt/my drive".into(),
            flags: vec!["rw".into(), "nosuid".into()],
            fs_type: "fuse.larder".into(),
            source: "/data".into(),
            options: vec!["rw".into(), "user_id=0".into()],
        };
        assert_eq!(expected.user(), Some(0));
        assert_eq!(parse(line), Some(expected));
        assert_eq!(parse(b""), None);
    }

    #[test]
    fn detects_submounts() {
        let device = |path: &str| {
            let entry = mounted_at(Path::new(path)).expect("the mount table is read");
            entry.expect("something is mounted there").device
        };
        assert!(has_submounts(device("/")), "/proc is mounted there");
        assert!(!has_submounts(DeviceNumber::fuse(u32::MAX)));
        let found =
            mount_points(device("/proc"), Path::new("proc")).expect("the mount table is read");
        assert!(found.is_empty(), "only Larder mounts are returned");
    }

    #[test]
    fn locks_are_found_by_device_and_inode() {
        let table = "1: FLOCK  ADVISORY  WRITE 708 00:2f:1234 0 EOF\n\
                     1: -> FLOCK  ADVISORY  WRITE 709 00:2f:1234 0 EOF\n\
                     2: POSIX  ADVISORY  READ 5433 00:2f:77 128 128\n\
                     3: LEASE  ACTIVE    WRITE 99 00:2f:88 0 EOF\n";
        let is_locked = |minor, inode| has_lock(table, DeviceNumber::fuse(minor), inode);
        assert!(is_locked(0x2f, 1234));
        assert!(is_locked(0x2f, 77));
        assert!(!is_locked(0x2f, 88) && !is_locked(0x2e, 77) && !is_locked(0x2f, 123));
    }
}
