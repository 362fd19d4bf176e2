//! Reads the kernel's mount table. Source: proc_pid_mounts(5).
//!
//! Every user of the machine can make a mount that names any data directory as its source, because
//! fusermount3 does not check the name. The kernel vouches only for the user who made the mount. So the
//! source is trusted only for mounts by root and by the current user.

use larder_core::{Error, Result};
use larder_fuse::{KIND, listed_path};
use rustix::fs::{Access, access};
use rustix::io::Errno;
use std::collections::HashSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

/// Maximum time for the process of a mount to answer.
const RESPONSE_WAIT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountEntry {
    /// Data directory, as it was given.
    pub source: PathBuf,
    /// Mount point.
    pub dir: PathBuf,
    /// Mount options, as the kernel lists them.
    pub options: Vec<String>,
}

impl MountEntry {
    /// Returns the options of mount(8) that make a mount like this one, but without `suid` and `dev`. Earlier
    /// releases gave those two to every mount by root, so the table does not show whether they were
    /// requested.
    pub fn options_again(&self) -> Vec<String> {
        let has = |word: &&str| self.options.iter().any(|option| option == word);
        let words = ["ro", "rw", "nosuid", "nodev", "noexec", "sync", "allow_other", "default_permissions"];
        words.into_iter().filter(has).map(str::to_owned).collect()
    }

    /// Returns the user who made the mount.
    pub fn user(&self) -> Option<u32> {
        self.options.iter().find_map(|option| option.strip_prefix("user_id=")?.parse().ok())
    }

    /// Returns true if the current user made the mount.
    pub fn is_own(&self) -> bool {
        self.user() == Some(rustix::process::getuid().as_raw())
    }

    /// Says that the process of the mount died, and what to do.
    pub fn death(&self) -> String {
        let dir = self.dir.display();
        format!("{dir}: its process died; mount it again, or run `larder umount {dir}`")
    }

    /// Says what to do if the current user may not create files in the mount, although it is writable.
    /// Returns `None` if that user may, and if the mount does not respond in time.
    pub fn refusal(&self) -> Option<String> {
        let dir = self.dir.clone();
        let (send, answer) = mpsc::channel();
        let look = move || drop(send.send((access(&dir, Access::WRITE_OK), std::fs::metadata(&dir))));
        // If the process of the mount is stopped, this thread hangs, not the caller.
        std::thread::Builder::new().name("larder-access".into()).spawn(look).ok()?;
        // Private mounts of others cannot even be entered.
        let (Err(Errno::ACCESS), Ok(top)) = answer.recv_timeout(RESPONSE_WAIT).ok()? else { return None };
        let dir = self.dir.display();
        let advice = if top.permissions().mode() & 0o020 != 0 {
            format!("join its group with `sudo adduser $USER $(stat -c %G {dir})`, and log in again")
        } else {
            format!("its owner and mode forbid that, as `ls -ld {dir}` shows")
        };
        Some(format!("{dir}: you cannot create files here; {advice}"))
    }

    /// Returns true if the source can be trusted.
    pub fn is_trusted(&self) -> bool {
        self.is_own() || self.user() == Some(0)
    }
}

/// Returns the mounts with a trusted source, the newest last.
pub fn list() -> Result<Vec<MountEntry>> {
    let mut listed = all()?;
    listed.retain(MountEntry::is_trusted);
    Ok(listed)
}

/// Returns the Larder mounts of all users, the newest last. Their sources are not to be trusted.
pub fn all() -> Result<Vec<MountEntry>> {
    let table = std::fs::read("/proc/self/mounts").map_err(|e| Error::io("/proc/self/mounts", e))?;
    Ok(parse(&table))
}

/// Returns the Larder mounts of all users that no other Larder mount covers.
pub fn on_top() -> Result<Vec<MountEntry>> {
    let mut listed = all()?;
    listed.reverse();
    let mut seen = HashSet::new();
    listed.retain(|mount| seen.insert(mount.dir.clone()));
    Ok(listed)
}

/// Returns the mounts that this user made of the drive in `data` and whose processes died. A mount that does
/// not respond takes 2 s.
pub fn abandoned(data: &Path) -> Vec<MountEntry> {
    let mut left = on_top().unwrap_or_default();
    let is_dead = |dir: &Path| larder_fuse::is_abandoned(dir).unwrap_or(false);
    left.retain(|mount| mount.is_own() && mount.source == data && is_dead(&mount.dir));
    left
}

/// Returns the oldest mount of the drive in `data` whose process lives. A mount that does not respond takes
/// 2 s.
pub fn live(data: &Path) -> Result<Option<MountEntry>> {
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_path_buf());
    let data = real(data);
    let is_dead = |dir: &Path| larder_fuse::is_abandoned(dir).unwrap_or(false);
    Ok(list()?.into_iter().find(|mount| real(&mount.source) == data && !is_dead(&mount.dir)))
}

/// Returns the newest mount at `dir`, regardless of the user who made it. `dir` may contain symlinks.
pub fn at(dir: &Path) -> Result<Option<MountEntry>> {
    let mut listed = all()?;
    listed.reverse();
    let find = |dir: &Path| listed.iter().find(|mount| mount.dir == dir).cloned();
    // The table contains paths without symlinks. The plain path is tried first, because resolving it asks the
    // mount's server, which may not answer.
    Ok(find(dir).or_else(|| find(&dir.canonicalize().ok()?)))
}

/// Returns the Larder mounts in a mount table.
pub fn parse(table: &[u8]) -> Vec<MountEntry> {
    let mount = |line: &[u8]| {
        let mut fields = line.split(|byte| *byte == b' ');
        let source = fields.next()?;
        let dir = fields.next()?;
        let kind = fields.next()?;
        let options = String::from_utf8_lossy(fields.next().unwrap_or_default());
        let options = options.split(',').map(str::to_owned).collect();
        (kind == KIND.as_bytes()).then(|| MountEntry {
            source: listed_path(source),
            dir: listed_path(dir),
            options,
        })
    };
    table.split(|byte| *byte == b'\n').filter_map(mount).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[u8] =
        b"/dev/vda / ext4 rw 0 0\n/my\\040data /mnt/a\\134b fuse.larder rw,nosuid,user_id=0 0 0\n\
                           /other /mnt/a\\134b/deep fuse.larder rw,user_id=0 0 0\nx /y fuse.other rw 0 0\n\
                           /data /home/eve/x fuse.larder rw,user_id=4294967294,group_id=0 0 0\n";

    #[test]
    fn own_mounts_are_found_whatever_their_names() {
        let mounts = parse(TABLE);
        assert_eq!((&mounts[0].source, &mounts[0].dir), (&"/my data".into(), &"/mnt/a\\b".into()));
        assert_eq!(mounts.len(), 3);
    }

    #[test]
    fn a_remount_never_gets_suid_or_dev() {
        let table = b"/data /mnt fuse.larder ro,nosuid,nodev,noexec,relatime,user_id=0,allow_other 0 0\n\
                      /data /open fuse.larder rw,noatime,user_id=0 0 0\n";
        let again: Vec<Vec<String>> = parse(table).iter().map(MountEntry::options_again).collect();
        let expected = [&["ro", "nosuid", "nodev", "noexec", "allow_other"][..], &["rw"]];
        assert_eq!(again, expected);
    }

    #[test]
    fn only_mounts_of_root_and_the_own_user_are_trusted() {
        let trusted: Vec<bool> = parse(TABLE).iter().map(MountEntry::is_trusted).collect();
        assert_eq!(trusted, [true, true, false]);
    }
}
