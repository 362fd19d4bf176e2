//! The mount that this process serves, its mount points and their options. A drive is never served twice:
//! programs in two mounts would undo one another's writes. The lock must not be held while the mount ends, so
//! that `larder status` gets an answer.

use super::mount_table;
use crate::remote::address::RemoteAddress;
use larder_core::{Error, Result};
use larder_drive::Drive;
use larder_fuse::{FolderCommand, FuseMount, Requests};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Maximum time that a mount has to end after it was unmounted.
const END_WAIT: Duration = Duration::from_secs(10);

/// Mount option for a mount that only replaces an earlier one of the same drive, whose process died.
pub const AGAIN: &str = "x-larder.again";
/// Mount option that changes the options of an existing mount.
pub const REMOUNT: &str = "remount";
/// Options that are ignored, because they are for mount(8) itself or about times that the drive decides on:
/// reads set no access time, and times are saved with the file.
const IGNORED: [&str; 24] = [
    "defaults",
    "auto",
    "noauto",
    "nofail",
    "_netdev",
    "silent",
    "loud",
    "user",
    "users",
    "nouser",
    "owner",
    "noowner",
    "group",
    "nogroup",
    "atime",
    "noatime",
    "relatime",
    "norelatime",
    "strictatime",
    "nostrictatime",
    "diratime",
    "nodiratime",
    "lazytime",
    "nolazytime",
];
/// Prefixes of further ignored options, which have a value. mount(8) passes those with an id for a remount.
const IGNORED_PREFIXES: [&str; 8] =
    ["x-", "X-", "comment=", "user=", "user_id=", "group_id=", "uhelper=", "helper="];

/// The mount of the drive that a process has open, at any number of mount points. Dropping it unmounts all.
#[derive(Default)]
pub struct Mounts {
    held: Mutex<HeldMount>,
    /// Notified when a mount that was being unmounted is gone.
    gone: Condvar,
    /// Counts the requests of all mounts.
    requests: Arc<Requests>,
    /// Carries out the commands of users of the mounts.
    command: Option<FolderCommand>,
}

#[derive(Default)]
struct HeldMount {
    mount: Option<FuseMount>,
    /// True while the mount is being unmounted. Its users get a few seconds, and then their writes are
    /// committed.
    is_leaving: bool,
    /// True if the process is shutting down and accepts no more mounts.
    is_ending: bool,
}

impl HeldMount {
    /// Returns the mount points.
    fn places(&self) -> Result<Vec<PathBuf>> {
        self.mount.as_ref().map_or(Ok(Vec::new()), FuseMount::places)
    }
}

/// A mount that is being unmounted. The process does not exit while it exists.
struct EndingMount<'a>(&'a Mounts);

impl Drop for EndingMount<'_> {
    fn drop(&mut self) {
        self.0.held.lock().is_leaving = false;
        self.0.gone.notify_all();
    }
}

impl Mounts {
    /// Creates an empty list of mounts, for which `command` carries out the commands of their users.
    pub fn new(command: FolderCommand) -> Self {
        Self { command: Some(command), ..Self::default() }
    }

    /// Returns the counters of the requests of all mounts, also of those that have ended.
    pub fn requests(&self) -> &Arc<Requests> {
        &self.requests
    }

    /// Mounts `drive` at `dir`, with `source` as the source in /proc/mounts.
    ///
    /// # Errors
    /// `Invalid` for an unknown option; `Unsupported` if FUSE is not available; `Conflict` if the process is
    /// shutting down; errors of [`larder_fuse::mount_also`] if it is mounted already; errors from mount(2).
    pub fn add(&self, drive: &Arc<Drive>, source: &Path, dir: &Path, options: &[String]) -> Result<()> {
        self.add_parsed(drive, dir, parse_options(source, options)?)
    }

    fn add_parsed(&self, drive: &Arc<Drive>, dir: &Path, options: larder_fuse::FuseOptions) -> Result<()> {
        let mut held = self.held.lock();
        if let Some(first) = self.first_place(&mut held)? {
            return larder_fuse::mount_also(&first, dir, &options);
        }
        held.mount = Some(larder_fuse::spawn(drive, dir, &self.counted(options))?);
        Ok(())
    }

    fn counted(&self, options: larder_fuse::FuseOptions) -> larder_fuse::FuseOptions {
        larder_fuse::FuseOptions { requests: self.requests.clone(), command: self.command, ..options }
    }

    /// Returns a mount point; `None` if the drive is not mounted. A mount that was just unmounted ends first,
    /// so that the next one shows everything that was written through it.
    fn first_place(&self, held: &mut MutexGuard<'_, HeldMount>) -> Result<Option<PathBuf>> {
        let places = held.places()?;
        if places.is_empty()
            && let Some((leaving, old)) = self.take(held)
        {
            MutexGuard::unlocked(held, || {
                old.wait(Some(END_WAIT));
                drop(old);
                drop(leaving);
            });
        }
        self.gone.wait_while(held, |held| held.is_leaving);
        if held.is_ending {
            let what = "the process that has the drive open is shutting down";
            return Err(Error::conflict(what).advise("try again in a moment"));
        }
        Ok(places.into_iter().next())
    }

    /// Serves a mount that root made for this process at `dir`, a path without symlinks.
    ///
    /// # Errors
    /// `Conflict` if the process is shutting down, and if root has made another mount at the same time;
    /// `Exists` if this process has mounted the drive for its user; errors from serving.
    pub fn take_over(
        &self,
        drive: &Arc<Drive>,
        passed: larder_fuse::PassedMount,
        dir: PathBuf,
        options: larder_fuse::FuseOptions,
    ) -> Result<()> {
        let mut held = self.held.lock();
        if let Some(first) = self.first_place(&mut held)? {
            let what = format!("the drive is already mounted at {}", first.display());
            let is_passed = held.mount.as_ref().is_some_and(FuseMount::is_passed);
            return Err(if is_passed {
                Error::conflict(what)
            } else {
                Error::exists(what).advise(format!("run `larder umount {}` first", first.display()))
            });
        }
        held.mount = Some(larder_fuse::serve_passed(drive, passed, dir, &self.counted(options))?);
        Ok(())
    }

    /// Takes the mount, to be unmounted without the lock: that may take a while, and `status` should answer
    /// meanwhile.
    fn take(&self, held: &mut HeldMount) -> Option<(EndingMount<'_>, FuseMount)> {
        let mounted = held.mount.take()?;
        held.is_leaving = true;
        Some((EndingMount(self), mounted))
    }

    /// Returns, for each mount point, how many entries of the folder below the mount hides. Returns `None` if
    /// no mount hides any.
    pub fn hidden(&self) -> Option<BTreeMap<String, usize>> {
        let held = self.held.lock();
        let mount = held.mount.as_ref()?;
        let places = mount.places().unwrap_or_default();
        let counted = places.iter().filter_map(|place| Some((place, mount.hidden(place)?)));
        let hiding = counted.filter(|(_, entries)| *entries > 0);
        let hidden: BTreeMap<_, _> =
            hiding.map(|(place, entries)| (place.display().to_string(), entries)).collect();
        (!hidden.is_empty()).then_some(hidden)
    }

    /// Returns the mount points, without symlinks.
    pub fn list(&self) -> Vec<PathBuf> {
        self.held.lock().places().unwrap_or_default()
    }

    /// Returns true if no mount is left or being unmounted. From then on, no mount can be added.
    pub fn end_if_none(&self) -> bool {
        let mut held = self.held.lock();
        // It may have been unmounted by other means.
        held.mount.take_if(|mounted| mounted.wait(Some(Duration::ZERO)));
        held.is_ending |= held.mount.is_none() && !held.is_leaving;
        held.is_ending
    }

    /// Returns true if the drive is mounted at `dir`.
    pub fn is_at(&self, dir: &Path) -> bool {
        let held = self.held.lock();
        held.mount.is_some() && held.places().is_ok_and(|places| places.iter().any(|place| place == dir))
    }

    /// Unmounts the drive, of which `dir` is the last mount point. Returns false if it is not mounted there.
    pub fn remove(&self, dir: &Path) -> Result<bool> {
        let mut held = self.held.lock();
        if held.is_leaving {
            // Another caller is unmounting it, and gets the outcome.
            self.gone.wait_while(&mut held, |held| held.is_leaving);
            return Ok(true);
        }
        if held.places()? != [dir] {
            return Ok(false);
        }
        let Some((_leaving, mounted)) = self.take(&mut held) else { return Ok(false) };
        drop(held);
        mounted.unmount().map(|()| true)
    }

    /// Commits everything that was written through the mount so far.
    pub fn save(&self) -> Result<()> {
        self.held.lock().mount.as_ref().map_or(Ok(()), FuseMount::save)
    }

    /// Unmounts the drive, and accepts no more mounts. Returns once everything that was written is committed.
    pub fn end(&self) -> Result<()> {
        let mut held = self.held.lock();
        held.is_ending = true;
        let taken = self.take(&mut held);
        let outcome = MutexGuard::unlocked(&mut held, || {
            let (_leaving, mounted) = taken?;
            Some(mounted.unmount())
        });
        // A command may still be unmounting it.
        self.gone.wait_while(&mut held, |held| held.is_leaving);
        outcome.unwrap_or(Ok(()))
    }
}

/// Creates the folder for a mount, unless it exists.
pub fn make_mount_point(dir: &Path) -> Result<()> {
    // Looking at a folder that exists could wait for its process, or for this very mount.
    match std::fs::create_dir(dir) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            std::fs::create_dir_all(dir).map_err(|e| Error::io(format!("mount point {}", dir.display()), e))
        }
        // An error about a folder that is there comes from the mount, which knows more.
        _ => Ok(()),
    }
}

/// Logs which mounts of the drive in `data` are dead. Nothing can be read or written there until the drive is
/// mounted again. This process must have the drive open.
pub fn warn_of_abandoned(data: &Path) {
    for mount in mount_table::abandoned(data) {
        let dir = mount.dir.display();
        tracing::warn!(%dir, "mount is dead; mount it again, or run `larder umount`");
    }
}

/// Mounts `drive` again at each mount point where a process of this user died, with the options that the
/// mount had. This process must have the drive open, so that no other one does the same.
pub fn mount_again(mounts: &Mounts, drive: &Arc<Drive>, data: &Path) {
    for mount in mount_table::abandoned(data) {
        let options = parse_options(&mount.source, &mount.options_again());
        let options = options.map(|options| larder_fuse::FuseOptions { again: true, ..options });
        match options.and_then(|options| mounts.add_parsed(drive, &mount.dir, options)) {
            Ok(()) => tracing::info!(dir = %mount.dir.display(), "remounted after a crash"),
            Err(error) => tracing::warn!(%error, "cannot remount after a crash"),
        }
    }
}

/// Parses options as mount(8) passes them on, and skips those that are for mount(8) itself. In a mount of a
/// server's project, the kernel checks permissions only on request. Then everyone with access to the mount
/// has that of the user, so root, too, has to share it explicitly.
///
/// # Errors
/// `Invalid` for an unknown option; errors of [`RemoteAddress::read`].
pub fn parse_options(source: &Path, options: &[String]) -> Result<larder_fuse::FuseOptions> {
    let mut parsed = larder_fuse::FuseOptions {
        source: source.display().to_string(),
        supervised: true,
        default_permissions: RemoteAddress::read(source)?.is_none(),
        ..Default::default()
    };
    for option in options.iter().map(|option| option.trim()).filter(|option| !option.is_empty()) {
        match option {
            "allow_other" => parsed.allow_other = true,
            "default_permissions" => parsed.default_permissions = true,
            "allow_idmap" => {
                parsed.allow_idmap = true;
                parsed.default_permissions = true;
            }
            "ro" | "rw" => parsed.read_only = option == "ro",
            // mount(8) does not pass `suid` and `dev` on, because they are its defaults.
            "suid" | "nosuid" | "allow_suid" => parsed.suid = option != "nosuid",
            "dev" | "nodev" | "allow_dev" => parsed.dev = option != "nodev",
            "exec" | "noexec" => parsed.exec = option == "exec",
            "sync" | "async" => parsed.sync = option == "sync",
            "nonempty" => parsed.nonempty = true,
            AGAIN => parsed.again = true,
            other if IGNORED.contains(&other) => {}
            other if IGNORED_PREFIXES.iter().any(|start| other.starts_with(start)) => {}
            other => return Err(Error::invalid(format!("unknown mount option {other}"))),
        }
    }
    let is_shared = || options.iter().any(|option| option.trim() == "allow_other");
    parsed.allow_other &= parsed.default_permissions || is_shared();
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(options: &str) -> Result<larder_fuse::FuseOptions> {
        let options: Vec<String> = options.split(',').map(str::to_owned).collect();
        parse_options(Path::new("/data"), &options)
    }

    #[test]
    fn later_options_win() {
        assert!(!read("ro,rw").expect("the options are valid").read_only);
        let options = read("defaults,nosuid,dev,noexec,sync,ro").expect("the options are valid");
        assert!(options.read_only && options.sync && options.dev && !options.suid && !options.exec);
    }

    #[test]
    fn suid_and_dev_need_an_explicit_option() {
        let usual = read("defaults,allow_other").expect("the options are valid");
        assert!(!usual.suid && !usual.dev && usual.allow_other);
        for (suid, dev) in [("suid", "dev"), ("allow_suid", "allow_dev")] {
            assert!(read(suid).expect("suid is valid").suid && read(dev).expect("dev is valid").dev);
        }
    }

    #[test]
    fn options_of_fstab_are_accepted() {
        let all = [&IGNORED[..], &["x-systemd.automount", "comment=x", "user=anna"]].concat();
        let shown = |options: &str| format!("{:?}", read(options).expect("the options are valid"));
        assert_eq!(shown(&all.join(",")), shown(""), "all are ignored");
        for unknown in ["sideways", "allow_root", "remount", "dirsync"] {
            assert!(read(unknown).expect_err(unknown).to_string().contains(unknown));
        }
    }
}
