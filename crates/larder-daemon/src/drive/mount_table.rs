//! Reads the kernel's mount table. Source: proc_pid_mounts(5).
//!
//! Any local user can create a mount that names an arbitrary data directory as its source, because
//! fusermount3 does not check the name. The kernel only vouches for the user who created the mount.
//! The source is therefore trusted only for mounts created by root or by the current user.

use larder_core::{Error, Result};
use larder_fuse::{FS_TYPE, LocalUsers, unescape_path};
use larder_system::source::{MountSource, Scope};
use rustix::fs::{Access, access};
use rustix::io::Errno;
use std::collections::HashSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

/// How long to wait for a mount's process to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A Larder mount, as listed in the kernel's mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountEntry {
    /// The [source](larder_system::source), as it was given.
    pub source: PathBuf,
    /// Mount point.
    pub dir: PathBuf,
    /// Mount options, as the kernel lists them.
    pub options: Vec<String>,
}

impl MountEntry {
    /// Returns the mount(8) options that recreate this mount, except for `suid` and `dev`. Those
    /// two grant privileges, so they have to be requested again.
    pub fn remount_options(&self) -> Vec<String> {
        let has_option = |name: &&str| match *name {
            // The kernel also lists this option for a mount that admits only one group.
            "allow_other" => LocalUsers::of_mount(&self.options) == LocalUsers::All,
            name => self.options.iter().any(|option| option == name),
        };
        let preserved = [
            "ro",
            "rw",
            "nosuid",
            "nodev",
            "noexec",
            "sync",
            "allow_other",
            "default_permissions",
        ];
        preserved
            .into_iter()
            .filter(has_option)
            .map(str::to_owned)
            .collect()
    }

    /// Returns the data directory of the mounted drive.
    pub fn data(&self) -> PathBuf {
        MountSource::parse(&self.source).data
    }

    /// Returns true if the mount shows all of its user's projects as folders.
    pub fn shows_all_projects(&self) -> bool {
        MountSource::parse(&self.source).scope == Scope::AllProjects
    }

    /// Returns the user who made the mount.
    pub fn user(&self) -> Option<u32> {
        self.options
            .iter()
            .find_map(|option| option.strip_prefix("user_id=")?.parse().ok())
    }

    /// Returns true if the current user made the mount.
    pub fn is_own(&self) -> bool {
        self.user() == Some(rustix::process::getuid().as_raw())
    }

    /// Returns a message that says that the mount's process has died, and how to recover.
    pub fn dead_message(&self) -> String {
        let dir = self.dir.display();
        format!("{dir}: its process died; mount it again, or run `larder umount {dir}`")
    }

    /// Returns advice if the mount is writable but the current user lacks permission to create
    /// files in it. Returns `None` if the user has permission, or if the mount does not respond in
    /// time.
    pub fn write_permission_hint(&self) -> Option<String> {
        // Nobody can create files beside the projects.
        let folder = if self.shows_all_projects() {
            self.dir.join(larder_services::HOME)
        } else {
            self.dir.clone()
        };
        let dir = folder.clone();
        let (sender, response) = mpsc::channel();
        let probe = move || {
            let outcome = (access(&dir, Access::WRITE_OK), std::fs::metadata(&dir));
            // Fails if the caller has stopped waiting.
            let _ = sender.send(outcome);
        };
        // If the mount's process is suspended, this thread hangs instead of the caller.
        std::thread::Builder::new()
            .name("larder-access".into())
            .spawn(probe)
            .ok()?;
        let (write_access, metadata) = response.recv_timeout(RESPONSE_TIMEOUT).ok()?;
        if write_access != Err(Errno::ACCESS) {
            return None;
        }
        // If even stat(2) fails, as in another user's private mount, there is no advice to give.
        let metadata = metadata.ok()?;

        let dir = folder.display();
        let is_group_writable = metadata.permissions().mode() & 0o020 != 0;
        let hint = if is_group_writable {
            format!(
                "join its group with `sudo adduser $USER $(stat -c %G {dir})`, then log in again"
            )
        } else {
            format!("check its owner and mode with `ls -ld {dir}`")
        };
        Some(format!("{dir}: you cannot create files here; {hint}"))
    }

    /// Returns true if the source can be trusted.
    pub fn is_trusted(&self) -> bool {
        self.is_own() || self.user() == Some(0)
    }
}

/// Returns the mounts whose source is trusted, oldest first.
pub fn list() -> Result<Vec<MountEntry>> {
    let mut entries = all()?;
    entries.retain(MountEntry::is_trusted);
    Ok(entries)
}

/// Returns all users' Larder mounts, oldest first. Their sources must not be trusted.
pub fn all() -> Result<Vec<MountEntry>> {
    let table =
        std::fs::read("/proc/self/mounts").map_err(|e| Error::io("/proc/self/mounts", e))?;
    Ok(parse(&table))
}

/// Returns all users' Larder mounts, except those covered by another Larder mount.
pub fn topmost() -> Result<Vec<MountEntry>> {
    let mut entries = all()?;
    // Keep only the newest mount at each mount point.
    entries.reverse();
    let mut seen = HashSet::new();
    entries.retain(|mount| seen.insert(mount.dir.clone()));
    Ok(entries)
}

/// Returns the current user's mounts of the drive in `data` whose process has died. Blocks for 2 s
/// on each unresponsive mount.
pub fn abandoned(data: &Path) -> Vec<MountEntry> {
    let mut entries = topmost().unwrap_or_default();
    let is_dead = |dir: &Path| larder_fuse::is_abandoned(dir).unwrap_or(false);
    entries.retain(|mount| mount.is_own() && mount.data() == data && is_dead(&mount.dir));
    entries
}

/// Returns the oldest mount of `source` whose process is alive. Blocks for 2 s on each unresponsive
/// mount.
pub fn live(source: &Path) -> Result<Option<MountEntry>> {
    let canonical = |source: &Path| {
        let MountSource { data, scope } = MountSource::parse(source);
        (data.canonicalize().unwrap_or(data), scope)
    };
    let source = canonical(source);
    let is_dead = |dir: &Path| larder_fuse::is_abandoned(dir).unwrap_or(false);
    Ok(list()?
        .into_iter()
        .find(|mount| canonical(&mount.source) == source && !is_dead(&mount.dir)))
}

/// Returns the newest mount at `dir`, regardless of the user who made it. `dir` may contain
/// symlinks.
pub fn find_at(dir: &Path) -> Result<Option<MountEntry>> {
    let mut entries = all()?;
    entries.reverse();
    let find = |dir: &Path| entries.iter().find(|mount| mount.dir == dir).cloned();
    // Paths in the table have no symlinks. Try the path as given first, because resolving it sends
    // a request to the mount's process, which may not respond.
    Ok(find(dir).or_else(|| find(&dir.canonicalize().ok()?)))
}

/// Names the disk that holds `path` for a message, as in `/dev/sda1 (/mnt/data/larder)`.
pub fn describe_disk(path: &Path) -> String {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let table = std::fs::read("/proc/self/mounts").unwrap_or_default();
    match find_source(&table, &path) {
        Some(source) => format!("{} ({})", source.display(), path.display()),
        None => path.display().to_string(),
    }
}

/// Returns the source of the innermost file system that contains `path`, of any type.
fn find_source(table: &[u8], path: &Path) -> Option<PathBuf> {
    let mounts = table.split(|byte| *byte == b'\n').filter_map(|line| {
        let mut fields = line.split(|byte| *byte == b' ').map(unescape_path);
        Some((fields.next()?, fields.next()?))
    });
    // Among mounts at the same place, this picks the last one, which covers the others.
    let innermost = mounts
        .filter(|(_, dir)| path.starts_with(dir))
        .max_by_key(|(_, dir)| dir.components().count());
    innermost.map(|(source, _)| source)
}

/// Parses a mount table and returns its Larder mounts.
pub fn parse(table: &[u8]) -> Vec<MountEntry> {
    let mount = |line: &[u8]| {
        let mut fields = line.split(|byte| *byte == b' ');
        let source = fields.next()?;
        let dir = fields.next()?;
        let kind = fields.next()?;
        let options = String::from_utf8_lossy(fields.next().unwrap_or_default());
        let options = options.split(',').map(str::to_owned).collect();
        (kind == FS_TYPE.as_bytes()).then(|| MountEntry {
            source: unescape_path(source),
            dir: unescape_path(dir),
            options,
        })
    };
    table
        .split(|byte| *byte == b'\n')
        .filter_map(mount)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_on_the_innermost_and_newest_mount() {
        let table = b"systemd-1 /mnt/my\\040data autofs rw\n/dev/sdb1 /mnt/my\\040data ext4 rw\n\
                      /dev/sda1 / ext4 rw\n";
        let source = |path: &str| find_source(table, Path::new(path));
        assert_eq!(source("/mnt/my data/larder"), Some("/dev/sdb1".into()));
        assert_eq!(source("/mnt/my database"), Some("/dev/sda1".into()));
    }

    const TABLE: &[u8] = b"/dev/vda / ext4 rw 0 0\n\
          /my\\040data /mnt/a\\134b fuse.larder rw,nosuid,user_id=0 0 0\n\
          /other /mnt/a\\134b/deep fuse.larder rw,user_id=0 0 0\n\
          x /y fuse.other rw 0 0\n\
          /data /home/eve/x fuse.larder rw,user_id=4294967294,group_id=0 0 0\n";

    #[test]
    fn parses_larder_mounts_with_escaped_paths() {
        let mounts = parse(TABLE);
        assert_eq!(
            (&mounts[0].source, &mounts[0].dir),
            (&"/my data".into(), &"/mnt/a\\b".into())
        );
        assert_eq!(mounts.len(), 3);
    }

    #[test]
    fn remount_never_gets_suid_or_dev() {
        let table =
            b"/data /mnt fuse.larder ro,nosuid,nodev,noexec,relatime,user_id=0,allow_other 0 0\n\
                      /data /open fuse.larder rw,noatime,user_id=0 0 0\n";
        let options: Vec<Vec<String>> = parse(table)
            .iter()
            .map(MountEntry::remount_options)
            .collect();
        let expected = [
            &["ro", "nosuid", "nodev", "noexec", "allow_other"][..],
            &["rw"],
        ];
        assert_eq!(options, expected);
    }

    #[test]
    fn trusts_only_mounts_by_root_or_the_current_user() {
        let trusted: Vec<bool> = parse(TABLE).iter().map(MountEntry::is_trusted).collect();
        assert_eq!(trusted, [true, true, false]);
    }
}
