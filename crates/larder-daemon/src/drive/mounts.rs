//! The FUSE mounts that this process serves, along with their mount points and options.
//!
//! There is one mount for each [`Scope`]. Further mount points of a scope are bind mounts, so that
//! applications share pages and locks. The mutex in `Mounts` must not be held while a mount shuts
//! down, so that `larder status` stays responsive.

use super::mount_table;
use super::open_drive::OpenDrive;
use larder_core::{Error, Result};
use larder_device::origin_file::OriginFile;
use larder_fuse::{
    FolderCommand, FuseMount, FuseOptions, LocalUsers, MountContent, PassedMount, RequestMetrics,
};
use larder_system::actor::group_id;
use larder_system::source::{MountSource, Scope};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Wake;
use std::time::Duration;
use tokio::sync::Notify;

/// How long to wait for a mount to shut down after it was unmounted.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The group whose members can enter the mounts that root makes.
const SERVICE_GROUP: &str = "larder";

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

/// The mounts of this process's drive. Dropping it unmounts them all.
pub struct Mounts {
    state: Mutex<MountState>,
    /// Notified when an unmount has completed.
    unmounted: Condvar,
    /// Held while a mount is added or its projects change. Either may wait for the server.
    changing: Mutex<()>,
    /// Counts the requests of all mounts.
    request_metrics: Arc<RequestMetrics>,
    /// Handles commands that users send through a mount.
    command_handler: FolderCommand,
    users: Arc<Users>,
}

/// Tracks the commands that need the process, and announces when a command or mount has ended.
#[derive(Default)]
struct Users {
    commands: AtomicUsize,
    released: Notify,
}

impl Wake for Users {
    fn wake(self: Arc<Self>) {
        self.released.notify_one();
    }
}

/// Keeps the process from exiting for lack of mounts.
pub struct KeepAlive(Arc<Users>);

impl Drop for KeepAlive {
    fn drop(&mut self) {
        self.0.commands.fetch_sub(1, Ordering::SeqCst);
        self.0.released.notify_one();
    }
}

#[derive(Default)]
struct MountState {
    mounts: BTreeMap<Scope, FuseMount>,
    /// The number of unmounts in progress. Applications that use a mount get a few seconds to
    /// finish, and then their writes are committed.
    unmounting: usize,
    /// True if the process is shutting down and accepts no more mounts.
    is_shutting_down: bool,
}

/// A guard for an unmount in progress. The process does not exit while the guard exists.
struct UnmountGuard<'a>(&'a Mounts);

impl Drop for UnmountGuard<'_> {
    fn drop(&mut self) {
        self.0.state.lock().unmounting -= 1;
        self.0.unmounted.notify_all();
        self.0.users.released.notify_one();
    }
}

impl Mounts {
    /// Creates an empty set of mounts. `command_handler` handles the commands that users send
    /// through them.
    pub fn new(command_handler: FolderCommand) -> Self {
        Self {
            state: Mutex::default(),
            unmounted: Condvar::new(),
            changing: Mutex::default(),
            request_metrics: Arc::default(),
            command_handler,
            users: Arc::default(),
        }
    }

    /// Returns the request counters, accumulated over all current and past mounts.
    pub fn request_metrics(&self) -> &Arc<RequestMetrics> {
        &self.request_metrics
    }

    /// Mounts the part of `opened` that `source` selects at `dir`. Returns true if the mount is
    /// read-only, which it always is if the server does not allow this device to write.
    ///
    /// # Errors
    /// - `Invalid` for an unknown option.
    /// - `Unsupported` if FUSE is not available.
    /// - `Conflict` if the process is shutting down.
    /// - Errors from [`OpenDrive::prepare_mount`].
    /// - Errors from mount(2), or from [`larder_fuse::bind_mount`] if `source` is already mounted.
    pub fn add(
        &self,
        opened: &OpenDrive,
        source: &Path,
        dir: &Path,
        options: &[String],
    ) -> Result<bool> {
        let mut options = parse_options(source, options)?;
        let scope = MountSource::parse(source).scope;
        self.while_adding(|| {
            options.read_only |= opened.prepare_mount(&scope)?;
            let is_read_only = options.read_only;

            let mut state = self.state.lock();
            if let Some(existing) = self.first_mount_point(&mut state, &scope)? {
                return larder_fuse::bind_mount(&existing, dir, &options).map(|()| is_read_only);
            }
            let (content, options) = self.content(opened, &scope, dir, options)?;
            let mount = larder_fuse::spawn(content, dir, &options)?;
            state.mounts.insert(scope.clone(), mount);
            Ok(is_read_only)
        })
    }

    /// Serves a mount of `source` that root created for this process at `dir`, which must not
    /// contain symlinks.
    ///
    /// # Errors
    /// - `Conflict` if the process is shutting down, or if root created another mount concurrently.
    /// - `Exists` if this process has already mounted `source` for its own user.
    /// - Errors from [`validate_options`], and from serving the mount.
    pub fn adopt(
        &self,
        opened: &OpenDrive,
        source: &Path,
        passed: PassedMount,
        dir: PathBuf,
        options: &[String],
    ) -> Result<()> {
        let scope = MountSource::parse(source).scope;
        self.while_adding(|| {
            let options = validate_options(opened, source, options)?;

            let mut state = self.state.lock();
            if let Some(existing) = self.first_mount_point(&mut state, &scope)? {
                let message = format!("the drive is already mounted at {}", existing.display());
                if state.mounts.get(&scope).is_some_and(FuseMount::is_passed) {
                    return Err(Error::conflict(message));
                }
                let hint = format!("run `larder umount {}` first", existing.display());
                return Err(Error::exists(message).with_hint(hint));
            }

            let (content, options) = self.content(opened, &scope, &dir, options)?;
            let mount = larder_fuse::serve_passed(content, passed, dir, &options)?;
            state.mounts.insert(scope.clone(), mount);
            Ok(())
        })
    }

    /// Runs `add`, and keeps the process from exiting for lack of mounts in the meantime.
    fn while_adding<T>(&self, add: impl FnOnce() -> Result<T>) -> Result<T> {
        let _alive = self.keep_alive()?;
        let _changing = self.changing.lock();
        add()
    }

    /// Keeps the process running until the result is dropped. Blocks while a mount is being made.
    ///
    /// # Errors
    /// `Conflict` if the process is already shutting down.
    pub fn keep_alive(&self) -> Result<KeepAlive> {
        let state = self.state.lock();
        if state.is_shutting_down {
            return Err(shutting_down_error());
        }
        self.users.commands.fetch_add(1, Ordering::SeqCst);
        Ok(KeepAlive(self.users.clone()))
    }

    /// Waits until the result of [`Mounts::shut_down_if_empty`] may have changed. Only one task may
    /// wait.
    pub async fn released(&self) {
        self.users.released.notified().await;
    }

    /// Returns what a new mount shows, and its complete options.
    fn content(
        &self,
        opened: &OpenDrive,
        scope: &Scope,
        dir: &Path,
        mut options: FuseOptions,
    ) -> Result<(MountContent, FuseOptions)> {
        options.requests = self.request_metrics.clone();
        options.on_close = Some(self.users.clone().into());
        options.command = Some(self.command_handler);
        let content = opened.mount_content(scope, dir, &mut options)?;
        Ok((content, options))
    }

    /// Returns one of the mount points of `scope`, or `None` if it is not mounted. First waits for
    /// the mounts that were just unmounted to shut down, so that the next mount sees everything
    /// written through them.
    fn first_mount_point(
        &self,
        state: &mut MutexGuard<'_, MountState>,
        scope: &Scope,
    ) -> Result<Option<PathBuf>> {
        let mount_points = match state.mounts.get(scope) {
            Some(mount) => mount.mount_points()?,
            None => Vec::new(),
        };
        // A mount that has no mount points left was unmounted externally.
        if mount_points.is_empty()
            && let Some((guard, old)) = self.begin_unmount(state, scope)
        {
            MutexGuard::unlocked(state, || {
                old.wait(Some(SHUTDOWN_TIMEOUT));
                drop(old);
                drop(guard);
            });
        }
        self.unmounted
            .wait_while(state, |state| state.unmounting > 0);
        if state.is_shutting_down {
            return Err(shutting_down_error());
        }
        Ok(mount_points.into_iter().next())
    }

    /// Takes a mount so that it can be unmounted without holding the lock. Unmounting can take a
    /// while, and `status` should stay responsive.
    fn begin_unmount(
        &self,
        state: &mut MountState,
        scope: &Scope,
    ) -> Option<(UnmountGuard<'_>, FuseMount)> {
        let mount = state.mounts.remove(scope)?;
        state.unmounting += 1;
        Some((UnmountGuard(self), mount))
    }

    /// Returns true if all projects are mounted.
    pub fn shows_all_projects(&self) -> bool {
        self.state.lock().mounts.contains_key(&Scope::AllProjects)
    }

    /// Brings the mount of all projects up to date with the projects of `opened`, and closes the
    /// views of the past that are no longer mounted.
    pub fn update_projects(&self, opened: &OpenDrive) -> Result<()> {
        let _changing = self.changing.lock();
        let mut mounted_alone = Vec::new();
        let mut all_projects = None;
        for (scope, mount) in &self.state.lock().mounts {
            match scope {
                Scope::Project(id) => mounted_alone.push(id.clone()),
                Scope::AllProjects => {
                    let dir = mount.mountpoint().to_owned();
                    all_projects = mount.project_folders().map(|folders| (folders, dir));
                }
                Scope::Default => {}
            }
        }

        if let Some(device) = opened.device() {
            device.forget_past(&mounted_alone);
        }
        match all_projects {
            Some((folders, dir)) => folders.set(opened.project_folders(&dir)?),
            None => Ok(()),
        }
    }

    /// Returns, for each mount point, the number of entries that the mount hides in the underlying
    /// folder. Returns `None` if no mount hides any.
    pub fn hidden(&self) -> Option<BTreeMap<String, usize>> {
        let mut hidden = BTreeMap::new();
        for mount in self.state.lock().mounts.values() {
            for mount_point in mount.mount_points().unwrap_or_default() {
                if let Some(entries) = mount.hidden_entries(&mount_point)
                    && entries > 0
                {
                    hidden.insert(mount_point.display().to_string(), entries);
                }
            }
        }
        (!hidden.is_empty()).then_some(hidden)
    }

    /// Returns the mount points, with symlinks resolved, and what each of them shows.
    pub fn list(&self) -> Vec<(Scope, PathBuf)> {
        let mut mount_points = Vec::new();
        for (scope, mount) in &self.state.lock().mounts {
            let dirs = mount.mount_points().unwrap_or_default();
            mount_points.extend(dirs.into_iter().map(|dir| (scope.clone(), dir)));
        }
        mount_points
    }

    /// If no mount or [`KeepAlive`] is left and `may_exit` agrees, starts shutting down and returns
    /// true. Once this has returned true, no more mounts can be added.
    pub fn shut_down_if_empty(&self, may_exit: impl FnOnce() -> bool) -> bool {
        let mut state = self.state.lock();
        // A mount may have been unmounted externally.
        state
            .mounts
            .retain(|_, mount| !mount.wait(Some(Duration::ZERO)));
        let has_commands = self.users.commands.load(Ordering::SeqCst) > 0;
        if state.mounts.is_empty() && state.unmounting == 0 && !has_commands && may_exit() {
            state.is_shutting_down = true;
            self.users.released.notify_one();
        }
        state.is_shutting_down
    }

    /// Returns the number of files whose writers [`Mounts::remove`] would cut off.
    pub fn count_written_files(&self, dir: &Path) -> Result<usize> {
        for mount in self.state.lock().mounts.values() {
            if mount.mount_points()? == [dir] {
                return Ok(mount.count_written_files());
            }
        }
        Ok(0)
    }

    /// Unmounts the mount whose only mount point is `dir`. Returns false if there is none.
    pub fn remove(&self, dir: &Path) -> Result<bool> {
        let mut state = self.state.lock();
        let mut found = None;
        for (scope, mount) in &state.mounts {
            match &mount.mount_points()?[..] {
                [only] if only == dir => found = Some(scope.clone()),
                several if several.iter().any(|other| other == dir) => return Ok(false),
                _ => {}
            }
        }

        let Some((_guard, mount)) = found.and_then(|scope| self.begin_unmount(&mut state, &scope))
        else {
            // Another caller may already be unmounting it, and will receive the result.
            let was_unmounting = state.unmounting > 0;
            self.unmounted
                .wait_while(&mut state, |state| state.unmounting > 0);
            return Ok(was_unmounting);
        };
        drop(state);
        mount.unmount()?;
        Ok(true)
    }

    /// Commits everything that was written through the mounts so far.
    pub fn save(&self) -> Result<()> {
        let mut outcome = Ok(());
        for mount in self.state.lock().mounts.values() {
            let saved = mount.save();
            outcome = outcome.and(saved);
        }
        outcome
    }

    /// Unmounts everything and stops accepting mounts. Returns once all writes are committed.
    pub fn shut_down(&self) -> Result<()> {
        let mut state = self.state.lock();
        state.is_shutting_down = true;
        let mounts = std::mem::take(&mut state.mounts);
        state.unmounting += 1;
        let guard = UnmountGuard(self);

        let outcome = MutexGuard::unlocked(&mut state, || {
            let mut outcome = Ok(());
            for mount in mounts.into_values() {
                let unmounted = mount.unmount();
                outcome = outcome.and(unmounted);
            }
            drop(guard);
            outcome
        });
        // A command may still be unmounting one of them.
        self.unmounted
            .wait_while(&mut state, |state| state.unmounting > 0);
        outcome
    }
}

fn shutting_down_error() -> Error {
    Error::conflict("the process that has the drive open is shutting down")
        .with_hint("try again in a moment")
}

/// Parses and validates the options for a mount of `source` that root creates or changes.
///
/// # Errors
/// `Invalid` for an unknown option, or for a writable mount when the server does not allow this
/// device to write; errors from [`OpenDrive::prepare_mount`].
pub fn validate_options(
    opened: &OpenDrive,
    source: &Path,
    options: &[String],
) -> Result<FuseOptions> {
    let parsed = parse_options(source, options)?;
    let is_read_only = opened.prepare_mount(&MountSource::parse(source).scope)?;
    if is_read_only && !parsed.read_only {
        return Err(Error::invalid(
            "this drive is read-only here: mount it with -o ro",
        ));
    }
    Ok(parsed)
}

/// Creates the mount point directory if it does not exist, and [protects](protect_mount_point) the
/// new directory.
pub fn create_mount_point(dir: &Path) -> Result<()> {
    // Try `create_dir` first. `create_dir_all` calls stat(2) on an existing directory, which blocks
    // if a mount there does not respond.
    match std::fs::create_dir(dir) {
        Ok(()) => {}
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => std::fs::create_dir_all(dir)
            .map_err(|e| Error::io(format!("mount point {}", dir.display()), e))?,
        // Leave other errors to the mount call, which can report them more precisely.
        Err(_) => return Ok(()),
    }

    protect_mount_point(dir);
    Ok(())
}

/// Makes writes to `dir` fail whenever nothing is mounted there. A failure is only logged, because
/// some file systems have no modes, and the mount call reports an unusable folder.
pub fn protect_mount_point(dir: &Path) {
    if let Err(error) = larder_fuse::protect_mount_point(dir) {
        tracing::debug!(%error, "cannot protect the mount point");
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

/// Remounts `opened` wherever one of this user's mount processes died, with the same options as
/// before. This process has the drive open, so no other process can remount it at the same time.
pub fn remount_dead_mounts(mounts: &Mounts, opened: &OpenDrive) {
    for mount in mount_table::abandoned(opened.data()) {
        let mut options = mount.remount_options();
        options.push(REPLACE_DEAD_OPTION.to_owned());
        match mounts.add(opened, &mount.source, &mount.dir, &options) {
            Ok(_) => tracing::info!(dir = %mount.dir.display(), "remounted after a crash"),
            Err(error) => tracing::warn!(%error, "cannot remount after a crash"),
        }
    }
}

/// Parses options as passed on by mount(8), skipping those meant for mount(8) itself.
///
/// Without `allow_other`, root's mount admits the group `larder`, but only if the kernel checks
/// permissions. In a mount of a server's project, that takes `default_permissions`. Otherwise,
/// anyone who could enter the mount would have the user's full access.
///
/// # Errors
/// `Invalid` for an unknown option, and errors from [`OriginFile::read`].
pub fn parse_options(source: &Path, options: &[String]) -> Result<FuseOptions> {
    let is_mirror = OriginFile::read(&MountSource::parse(source).data)?.is_some();
    let mut parsed = FuseOptions {
        source: source.display().to_string(),
        supervised: true,
        default_permissions: !is_mirror,
        ..Default::default()
    };

    for option in options {
        let option = option.trim();
        match option {
            "" => {}
            "allow_other" => parsed.users = LocalUsers::All,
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

    if parsed.users == LocalUsers::Mounter
        && parsed.default_permissions
        && rustix::process::getuid().is_root()
        && larder_fuse::may_mount()
        && let Some(group) = group_id(SERVICE_GROUP)
    {
        parsed.users = LocalUsers::Group(group);
    }
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(options: &str) -> Result<FuseOptions> {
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
        assert!(!defaults.suid && !defaults.dev && defaults.users == LocalUsers::All);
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
