//! Reads the kernel's tables of mounts and locks, `/proc/self/mountinfo` and `/proc/locks`.
//!
//! Unlike a request to the mount point, this never waits for a file system that does not respond.

use std::collections::HashSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The file system type of Larder mounts.
pub const KIND: &str = "fuse.larder";

/// A device number. Source: makedev(3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeviceNumber {
    pub(crate) major: u32,
    pub(crate) minor: u32,
}

impl DeviceNumber {
    /// Returns the device number of a FUSE mount. The kernel gives such mounts the major number 0.
    pub(crate) fn of_fuse(minor: u32) -> Self {
        Self { major: 0, minor }
    }
}

/// A mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    pub(crate) device: DeviceNumber,
    /// False for a bind mount of a folder in the file system.
    pub(crate) is_whole: bool,
    pub(crate) mountpoint: PathBuf,
    /// The options of this mount point: `ro` or `rw`, `nosuid`, and others.
    pub(crate) flags: Vec<String>,
    pub(crate) kind: String,
    /// The source, as given by the user who mounted.
    pub(crate) source: PathBuf,
    /// The options of the file system, which all of its mount points share.
    pub(crate) options: Vec<String>,
}

impl Entry {
    /// Returns the user who mounted. FUSE only.
    pub(crate) fn user(&self) -> Option<u32> {
        self.options.iter().find_map(|option| option.strip_prefix("user_id=")?.parse().ok())
    }
}

fn entries() -> std::io::Result<Vec<Entry>> {
    let table = std::fs::read("/proc/self/mountinfo")?;
    Ok(table.split(|b| *b == b'\n').filter_map(parse).collect())
}

/// Returns the mount with this id.
pub(crate) fn numbered(id: u64) -> std::io::Result<Option<Entry>> {
    Ok(entries()?.into_iter().find(|entry| entry.id == id))
}

/// Returns the topmost mount at `path`, if `path` is a mount point.
pub(crate) fn mounted_at(path: &Path) -> std::io::Result<Option<Entry>> {
    Ok(entries()?.into_iter().rfind(|entry| entry.mountpoint == path))
}

/// Returns the paths at which the drive `source` is mounted as `device`, except where another mount covers
/// it: an unmount of such a path would remove the other one. The number alone is not enough, because the next
/// file system of any kind gets it after an unmount.
pub(crate) fn places(device: DeviceNumber, source: &Path) -> std::io::Result<Vec<PathBuf>> {
    let is_own = |entry: &Entry| entry.device == device && entry.kind == KIND && entry.source == source;
    let mut seen = HashSet::new();
    let mut on_top: Vec<Entry> = entries()?;
    on_top.reverse();
    on_top.retain(|entry| seen.insert(entry.mountpoint.clone()) && is_own(entry) && entry.is_whole);
    Ok(on_top.into_iter().rev().map(|entry| entry.mountpoint).collect())
}

/// Returns true if something is mounted in the file system of `device`, or if the table cannot be read.
pub(crate) fn is_covered(device: DeviceNumber) -> bool {
    let Ok(entries) = entries() else { return true };
    let places: Vec<&Path> =
        entries.iter().filter(|entry| entry.device == device).map(|entry| &*entry.mountpoint).collect();
    let is_inside = |path: &Path| places.iter().any(|place| path != *place && path.starts_with(place));
    entries.iter().any(|entry| is_inside(&entry.mountpoint))
}

/// Parses one line. Source: proc_pid_mountinfo(5).
fn parse(line: &[u8]) -> Option<Entry> {
    let mut fields = line.split(|b| *b == b' ');
    let id = std::str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let (major, minor) = std::str::from_utf8(fields.nth(1)?).ok()?.split_once(':')?;
    let device = DeviceNumber { major: major.parse().ok()?, minor: minor.parse().ok()? };
    let words = |field| String::from_utf8_lossy(field).split(',').map(str::to_owned).collect();
    let is_whole = fields.next()? == b"/";
    let mountpoint = listed_path(fields.next()?);
    let flags = words(fields.next()?);
    let mut fields = fields.skip_while(|field| *field != b"-").skip(1);
    let kind = String::from_utf8_lossy(fields.next()?).into_owned();
    let source = listed_path(fields.next()?);
    let options = words(fields.next()?);
    Some(Entry { id, device, is_whole, mountpoint, flags, kind, source, options })
}

/// Decodes a path in a table of mounts, which has octal escapes such as `\040` for a space.
pub fn listed_path(field: &[u8]) -> PathBuf {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((byte, after)) = rest.split_first() {
        let octal = after.get(..3).filter(|_| *byte == b'\\').and_then(|digits| {
            digits
                .iter()
                .try_fold(0u32, |n, d| (b'0'..=b'7').contains(d).then(|| n * 8 + u32::from(d - b'0')))
        });
        match octal.and_then(|n| u8::try_from(n).ok()) {
            Some(byte) => {
                out.push(byte);
                rest = &after[3..];
            }
            None => {
                out.push(*byte);
                rest = after;
            }
        }
    }
    OsString::from_vec(out).into()
}

/// Returns true if a process holds or waits for a lock of flock(2) or fcntl(2) on `inode` of `device`.
pub(crate) fn is_locked(device: DeviceNumber, inode: u64) -> bool {
    std::fs::read_to_string("/proc/locks").is_ok_and(|table| locks(&table, device, inode))
}

/// Searches lines such as `1: FLOCK  ADVISORY  WRITE 708 00:2f:1234 0 EOF`. Waiting locks have `->` after the
/// number. Source: proc_locks(5).
fn locks(table: &str, device: DeviceNumber, inode: u64) -> bool {
    let DeviceNumber { major, minor } = device;
    let place = format!("{major:02x}:{minor:02x}:{inode}");
    table.lines().any(|line| {
        let mut fields = line.split_ascii_whitespace().skip(1).skip_while(|field| *field == "->");
        fields.next().is_some_and(|kind| matches!(kind, "FLOCK" | "POSIX" | "OFDLCK"))
            && fields.any(|field| field == place)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_mountinfo_is_parsed() {
        let line = b"36 35 0:47 / /mnt/my\\040drive rw,nosuid shared:1 - fuse.larder /data rw,user_id=0";
        let expected = Entry {
            id: 36,
            device: DeviceNumber::of_fuse(47),
            is_whole: true,
            mountpoint: "/mnt/my drive".into(),
            flags: vec!["rw".into(), "nosuid".into()],
            kind: "fuse.larder".into(),
            source: "/data".into(),
            options: vec!["rw".into(), "user_id=0".into()],
        };
        assert_eq!(expected.user(), Some(0));
        assert_eq!(parse(line), Some(expected));
        assert_eq!(parse(b""), None);
    }

    #[test]
    fn mounts_below_a_folder_are_found() {
        let device = |path: &str| {
            let entry = mounted_at(Path::new(path)).expect("the mount table is read");
            entry.expect("something is mounted there").device
        };
        assert!(is_covered(device("/")), "/proc is mounted there");
        assert!(!is_covered(DeviceNumber::of_fuse(u32::MAX)));
        let of_drive = places(device("/proc"), Path::new("proc")).expect("the mount table is read");
        assert!(of_drive.is_empty(), "only a drive has places");
    }

    #[test]
    fn locks_are_found_by_device_and_inode() {
        let table = "1: FLOCK  ADVISORY  WRITE 708 00:2f:1234 0 EOF\n\
                     1: -> FLOCK  ADVISORY  WRITE 709 00:2f:1234 0 EOF\n\
                     2: POSIX  ADVISORY  READ 5433 00:2f:77 128 128\n\
                     3: LEASE  ACTIVE    WRITE 99 00:2f:88 0 EOF\n";
        let is_locked = |minor, inode| locks(table, DeviceNumber::of_fuse(minor), inode);
        assert!(is_locked(0x2f, 1234));
        assert!(is_locked(0x2f, 77));
        assert!(!is_locked(0x2f, 88) && !is_locked(0x2e, 77) && !is_locked(0x2f, 123));
    }
}
