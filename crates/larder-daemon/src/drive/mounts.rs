//! The FUSE mount that this process serves, along with its mount points and their options.
//!
//! A drive is never served by two separate mounts, because applications using them would undo each
//! other's writes. The mutex in `Mounts` must not be held while the mount shuts down, so that
//! `larder status` stays responsive.

use super::mount_table;
use crate::remote::desktop_thumbnails::DesktopThumbnails;
use crate::remote::project_url::ProjectUrl;
use larder_core::{Error, Result};
use larder_drive::Drive;
use larder_fuse::{FolderCommand, FuseMount, RequestMetrics};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for a mount to shut down after it was unmounted.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Mount option for a mount that should only replace a dead mount of the same drive.
pub const REPLACE_DEAD_OPTION: &str = "x-larder.again";
/// Mount option that changes the options of an existing mount.
pub const REMOUNT_OPTION: &str = "remount";
/// Options that are ignored, either because they are meant for mount(8) itself or because the drive
/// has its own timestamp policy: reads never update the access time, and timestamps are saved with
/// the file.
const IGNORED_OPTIONS: [&str; 24] = [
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
/// Prefixes of ignored options that take a value. mount(8) passes the ID options when it remounts.
const IGNORED_PREFIXES: [&str; 8] = [
    "x-",
    "X-",
    "comment=",
    "user=",
    "user_id=",
    "group_id=",
    "uhelper=",
    "helper=",
];

/// The mount of this process's drive, which can have any number of mount points. Dropping it
/// unmounts them all.
#[derive(Default)]
pub struct Mounts {
    state: Mutex<MountState>,
    /// Notified when an unmount has completed.
    unmounted: Condvar,
    /// Counts the requests of all mounts.
    request_metrics: Arc<RequestMetrics>,
    /// Handles commands that users send through a mount.
    command_handler: Option<FolderCommand>,
    /// `None` on a server.
    thumbnails: Option<DesktopThumbnails>,
}

#[derive(Default)]
struct MountState {
    mount: Option<FuseMount>,
    /// True while an unmount is in progress. Applications that use the mount get a few seconds to
    /// finish, and then their writes are committed.
    is_unmounting: bool,
    /// True if the process is shutting down and accepts no more mounts.
    is_shutting_down: bool,
}

impl MountState {
    /// Returns the mount points.
    fn mount_points(&self) -> Result<Vec<PathBuf>> {
        match &self.mount {
            Some(mount) => mount.mount_points(),
            None => Ok(Vec::new()),
        }
    }
}

/// A guard for an unmount in progress. The process does not exit while the guard exists.
struct UnmountGuard<'a>(&'a Mounts);

impl Drop for UnmountGuard<'_> {
    fn drop(&mut self) {
        self.0.state.lock().is_unmounting = false;
        self.0.unmounted.notify_all();
    }
}

impl Mounts {
    /// Creates an empty set of mounts. `command_handler` handles the commands that users send
    /// through them.
    pub fn new(command_handler: FolderCommand, thumbnails: Option<DesktopThumbnails>) -> Self {
        Self {
            command_handler: Some(command_handler),
            thumbnails,
            ..Self::default()
        }
    }

    /// Returns the request counters, accumulated over all current and past mounts.
    pub fn request_metrics(&self) -> &Arc<RequestMetrics> {
        &self.request_metrics
    }

    /// Mounts `drive` at `dir`, with `source` as the source in `/proc/mounts`.
    ///
    /// # Errors
    /// - `Invalid` for an unknown option.
    /// - `Unsupported` if FUSE is not available.
    /// - `Conflict` if the process is shutting down.
    /// - Errors from mount(2), or from [`larder_fuse::bind_mount`] if the drive is already mounted.
    pub fn add(
        &self,
        drive: &Arc<Drive>,
        source: &Path,
        dir: &Path,
        options: &[String],
    ) -> Result<()> {
        self.add_parsed(drive, dir, parse_options(source, options)?)
    }

    fn add_parsed(
        &self,
        drive: &Arc<Drive>,
        dir: &Path,
        options: larder_fuse::FuseOptions,
    ) -> Result<()> {
        let mut state = self.state.lock();
        if let Some(existing_mount_point) = self.first_mount_point(&mut state)? {
            return larder_fuse::bind_mount(&existing_mount_point, dir, &options);
        }
        state.mount = Some(larder_fuse::spawn(
            drive,
            dir,
            &self.with_hooks(dir, options),
        )?);
        Ok(())
    }

    fn with_hooks(
        &self,
        dir: &Path,
        options: larder_fuse::FuseOptions,
    ) -> larder_fuse::FuseOptions {
        larder_fuse::FuseOptions {
            requests: self.request_metrics.clone(),
            command: self.command_handler,
            thumbnails: self
                .thumbnails
                .as_ref()
                .map(|thumbnails| thumbnails.at(dir)),
            ..options
        }
    }

    /// Returns one of the mount points, or `None` if the drive is not mounted. First waits for a
    /// mount that was just unmounted to shut down, so that the next mount sees everything written
    /// through it.
    fn first_mount_point(&self, state: &mut MutexGuard<'_, MountState>) -> Result<Option<PathBuf>> {
        let mount_points = state.mount_points()?;
        // A mount that has no mount points left was unmounted externally.
        if mount_points.is_empty()
            && let Some((guard, old)) = self.begin_unmount(state)
        {
            MutexGuard::unlocked(state, || {
                old.wait(Some(SHUTDOWN_TIMEOUT));
                drop(old);
                drop(guard);
            });
        }
        self.unmounted
            .wait_while(state, |state| state.is_unmounting);
        if state.is_shutting_down {
            let message = "the process that has the drive open is shutting down";
            return Err(Error::conflict(message).with_hint("try again in a moment"));
        }
        Ok(mount_points.into_iter().next())
    }

    /// Serves a mount that root created for this process at `dir`, which must not contain symlinks.
    ///
    /// # Errors
    /// - `Conflict` if the process is shutting down, or if root created another mount concurrently.
    /// - `Exists` if this process has already mounted the drive for its own user.
    /// - Errors from serving the mount.
    pub fn adopt(
        &self,
        drive: &Arc<Drive>,
        passed: larder_fuse::PassedMount,
        dir: PathBuf,
        options: larder_fuse::FuseOptions,
    ) -> Result<()> {
        let mut state = self.state.lock();
        if let Some(existing) = self.first_mount_point(&mut state)? {
            let message = format!("the drive is already mounted at {}", existing.display());
            if state.mount.as_ref().is_some_and(FuseMount::is_passed) {
                return Err(Error::conflict(message));
            }
            let hint = format!("run `larder umount {}` first", existing.display());
            return Err(Error::exists(message).with_hint(hint));
        }

        let options = self.with_hooks(&dir, options);
        state.mount = Some(larder_fuse::serve_passed(drive, passed, dir, &options)?);
        Ok(())
    }

    /// Takes the mount so that it can be unmounted without holding the lock. Unmounting can take a
    /// while, and `status` should stay responsive.
    fn begin_unmount(&self, state: &mut MountState) -> Option<(UnmountGuard<'_>, FuseMount)> {
        let mount = state.mount.take()?;
        state.is_unmounting = true;
        Some((UnmountGuard(self), mount))
    }

    /// Returns, for each mount point, the number of entries that the mount hides in the underlying
    /// folder. Returns `None` if no mount hides any.
    pub fn hidden(&self) -> Option<BTreeMap<String, usize>> {
        let state = self.state.lock();
        let mount = state.mount.as_ref()?;
        let mount_points = mount.mount_points().unwrap_or_default();
        let mut hidden = BTreeMap::new();
        for mount_point in &mount_points {
            if let Some(entries) = mount.hidden_entries(mount_point)
                && entries > 0
            {
                hidden.insert(mount_point.display().to_string(), entries);
            }
        }
        (!hidden.is_empty()).then_some(hidden)
    }

    /// Returns the mount points, with symlinks resolved.
    pub fn list(&self) -> Vec<PathBuf> {
        self.state.lock().mount_points().unwrap_or_default()
    }

    /// If no mount is left and no unmount is in progress, starts shutting down and returns true.
    /// Once this has returned true, no more mounts can be added.
    pub fn shut_down_if_empty(&self) -> bool {
        let mut state = self.state.lock();
        // The drive may have been unmounted externally.
        let has_ended = |mount: &FuseMount| mount.wait(Some(Duration::ZERO));
        if state.mount.as_ref().is_some_and(has_ended) {
            state.mount = None;
        }
        if state.mount.is_none() && !state.is_unmounting {
            state.is_shutting_down = true;
        }
        state.is_shutting_down
    }

    /// Returns true if the drive is mounted at `dir`.
    pub fn is_mounted_at(&self, dir: &Path) -> bool {
        let state = self.state.lock();
        state.mount.is_some()
            && state
                .mount_points()
                .is_ok_and(|mount_points| mount_points.iter().any(|mount_point| mount_point == dir))
    }

    /// Unmounts the drive if `dir` is its only mount point. Otherwise does nothing and returns
    /// false.
    pub fn remove(&self, dir: &Path) -> Result<bool> {
        let mut state = self.state.lock();
        if state.is_unmounting {
            // Another caller is already unmounting it, and will receive the result.
            self.unmounted
                .wait_while(&mut state, |state| state.is_unmounting);
            return Ok(true);
        }
        if state.mount_points()? != [dir] {
            return Ok(false);
        }
        let Some((_guard, mount)) = self.begin_unmount(&mut state) else {
            return Ok(false);
        };
        drop(state);
        mount.unmount()?;
        Ok(true)
    }

    /// Commits everything that was written through the mount so far.
    pub fn save(&self) -> Result<()> {
        let state = self.state.lock();
        match &state.mount {
            Some(mount) => mount.save(),
            None => Ok(()),
        }
    }

    /// Unmounts the drive and stops accepting mounts. Returns once all writes are committed.
    pub fn shut_down(&self) -> Result<()> {
        let mut state = self.state.lock();
        state.is_shutting_down = true;
        let taken = self.begin_unmount(&mut state);
        let outcome = MutexGuard::unlocked(&mut state, || {
            let Some((_guard, mount)) = taken else {
                return Ok(());
            };
            mount.unmount()
        });
        // A command may still be unmounting it.
        self.unmounted
            .wait_while(&mut state, |state| state.is_unmounting);
        outcome
    }
}

/// Creates the mount point directory if it does not exist.
pub fn create_mount_point(dir: &Path) -> Result<()> {
    // Try `create_dir` first. `create_dir_all` calls stat(2) on an existing directory, which blocks
    // if a mount there does not respond.
    match std::fs::create_dir(dir) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => std::fs::create_dir_all(dir)
            .map_err(|e| Error::io(format!("mount point {}", dir.display()), e)),
        // Leave other errors to the mount call, which can report them more precisely.
        _ => Ok(()),
    }
}

/// Logs a warning for each dead mount of the drive in `data`. A dead mount is unusable until the
/// drive is mounted again. This process must have the drive open.
pub fn warn_about_dead_mounts(data: &Path) {
    for mount in mount_table::abandoned(data) {
        let dir = mount.dir.display();
        tracing::warn!(%dir, "mount is dead; mount it again, or run `larder umount`");
    }
}

/// Remounts `drive` wherever one of this user's mount processes died, with the same options as
/// before. This process must have the drive open, so that no other process can remount it at the
/// same time.
pub fn remount_dead_mounts(mounts: &Mounts, drive: &Arc<Drive>, data: &Path) {
    for mount in mount_table::abandoned(data) {
        let options = parse_options(&mount.source, &mount.remount_options());
        let options = options.map(|options| larder_fuse::FuseOptions {
            replace_dead: true,
            ..options
        });
        match options.and_then(|options| mounts.add_parsed(drive, &mount.dir, options)) {
            Ok(()) => tracing::info!(dir = %mount.dir.display(), "remounted after a crash"),
            Err(error) => tracing::warn!(%error, "cannot remount after a crash"),
        }
    }
}

/// Parses options as passed on by mount(8), skipping those meant for mount(8) itself.
///
/// In a mount of a server's project, the kernel only checks permissions if `default_permissions` is
/// given. Without it, anyone who can access the mount has the user's full access, so even root must
/// share the mount explicitly with `allow_other`.
///
/// # Errors
/// `Invalid` for an unknown option, and errors from [`ProjectUrl::read`].
pub fn parse_options(source: &Path, options: &[String]) -> Result<larder_fuse::FuseOptions> {
    let is_mirror = ProjectUrl::read(source)?.is_some();
    let mut parsed = larder_fuse::FuseOptions {
        source: source.display().to_string(),
        supervised: true,
        default_permissions: !is_mirror,
        ..Default::default()
    };

    for option in options {
        let option = option.trim();
        match option {
            "" => {}
            "allow_other" => parsed.allow_other = true,
            "default_permissions" => parsed.default_permissions = true,
            "allow_idmap" => {
                parsed.allow_idmap = true;
                parsed.default_permissions = true;
            }
            "ro" | "rw" => parsed.read_only = option == "ro",
            // The aliases `allow_suid` and `allow_dev` are for use with mount(8), which treats
            // `suid` and `dev` as defaults and does not pass them on.
            "suid" | "nosuid" | "allow_suid" => parsed.suid = option != "nosuid",
            "dev" | "nodev" | "allow_dev" => parsed.dev = option != "nodev",
            "exec" | "noexec" => parsed.exec = option == "exec",
            "sync" | "async" => parsed.sync = option == "sync",
            "nonempty" => parsed.nonempty = true,
            REPLACE_DEAD_OPTION => parsed.replace_dead = true,
            other if IGNORED_OPTIONS.contains(&other) => {}
            other
                if IGNORED_PREFIXES
                    .iter()
                    .any(|start| other.starts_with(start)) => {}
            other => return Err(Error::invalid(format!("unknown mount option {other}"))),
        }
    }

    // `allow_other` is on by default for root, so check whether it was given explicitly.
    let is_shared = options.iter().any(|option| option.trim() == "allow_other");
    if !parsed.default_permissions && !is_shared {
        parsed.allow_other = false;
    }
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(options: &str) -> Result<larder_fuse::FuseOptions> {
        let options: Vec<String> = options.split(',').map(str::to_owned).collect();
        parse_options(Path::new("/data"), &options)
    }

    #[test]
    fn later_options_override_earlier_ones() {
        assert!(!parse("ro,rw").expect("the options are valid").read_only);
        let options = parse("defaults,nosuid,dev,noexec,sync,ro").expect("the options are valid");
        assert!(options.read_only && options.sync && options.dev && !options.suid && !options.exec);
    }

    #[test]
    fn suid_and_dev_need_an_explicit_option() {
        let defaults = parse("defaults,allow_other").expect("the options are valid");
        assert!(!defaults.suid && !defaults.dev && defaults.allow_other);
        for (suid, dev) in [("suid", "dev"), ("allow_suid", "allow_dev")] {
            assert!(
                parse(suid).expect("suid is valid").suid && parse(dev).expect("dev is valid").dev
            );
        }
    }

    #[test]
    fn accepts_fstab_options() {
        let all = [
            &IGNORED_OPTIONS[..],
            &["x-systemd.automount", "comment=x", "user=anna"],
        ]
        .concat();
        let shown = |options: &str| format!("{:?}", parse(options).expect("the options are valid"));
        assert_eq!(shown(&all.join(",")), shown(""), "all are ignored");
        for unknown in ["sideways", "allow_root", "remount", "dirsync"] {
            assert!(
                parse(unknown)
                    .expect_err(unknown)
                    .to_string()
                    .contains(unknown)
            );
        }
    }
}
