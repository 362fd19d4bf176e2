//! Opens and maintains the drives of projects. A project has only one `Drive` instance, because two
//! instances would have separate lock tables.

mod hosted;
mod quota;
mod restores;

use crate::ServicesDeps;
use crate::cache::Cache;
use crate::callers::SERVER;
use crate::hosts::HostDevices;
use crate::records::{ProjectRecord, Records, Versioned, unknown_project};
use larder_core::{ChunkId, DAY_NS, DrivePath, NodeId, ProjectNumber, Result, Role, existing};
use larder_drive::desktop_trash::Trash;
use larder_drive::{
    Actor, Clock, Drive, DriveDeps, FileChanges, Frontend, Losses, NO_QUOTA, ProjectSettings,
    is_in_tree,
};
use larder_store::catalog::moves::{self, Forwarding};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{HostedContent, RawTable, records};
use larder_store::{Durability, Op, ProjectStore};
use parking_lot::Mutex;
use quota::{PayerQuota, QuotaShare};
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::Notify;

/// The maximum number of successive moves through which a restore follows a file.
const MAX_FOLLOWED_MOVES: usize = 8;

/// Like [`larder_drive::LossObserver`], for all projects.
type ProjectLossObserver = Arc<dyn Fn(ProjectNumber, Losses) + Send + Sync>;
/// Like [`larder_drive::FileObserver`], for all projects.
type ProjectFileObserver = Arc<dyn Fn(ProjectNumber, FileChanges) + Send + Sync>;

/// The drives of all projects, with their quotas. Code outside this crate gets a drive only through
/// [`crate::Access`].
pub struct Drives {
    /// A self-reference that lets each drive query its shared quota.
    this: Weak<Self>,
    records: Records,
    store: Arc<dyn ProjectStore>,
    home: Arc<Drive>,
    /// The retention period of projects that have not set their own, from the server's settings.
    default_history_ns: i64,
    clock: Clock,
    random: fn(&mut [u8]),
    hosts: Arc<HostDevices>,
    /// The open drives, excluding `home`.
    open_drives: Mutex<HashMap<ProjectNumber, Arc<Drive>>>,
    quota_shares: Cache<ProjectNumber, Arc<QuotaShare>>,
    loss_observer: OnceLock<ProjectLossObserver>,
    file_observer: OnceLock<ProjectFileObserver>,
    old_trash_arrivals: Notify,
}

impl Drives {
    pub(crate) fn new(
        deps: &ServicesDeps,
        records: &Records,
        hosts: &Arc<HostDevices>,
    ) -> Arc<Self> {
        tidy_trash(&deps.home);
        let drives = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            records: records.clone(),
            store: deps.store.clone(),
            home: deps.home.clone(),
            default_history_ns: deps.home.retention().history_ns(),
            clock: deps.clock.clone(),
            random: deps.random,
            hosts: hosts.clone(),
            open_drives: Mutex::default(),
            quota_shares: Cache::default(),
            loss_observer: OnceLock::new(),
            file_observer: OnceLock::new(),
            old_trash_arrivals: Notify::new(),
        });
        drives.attach_restore_hooks(ProjectNumber::HOME, &deps.home);
        drives
    }

    /// Returns the drive of a project if it is open and available without waiting.
    pub(crate) fn get_if_open(&self, number: ProjectNumber) -> Option<Arc<Drive>> {
        if number == ProjectNumber::HOME {
            return Some(self.home.clone());
        }
        // Do not wait for the lock, because the thread that holds it may be opening a drive, which
        // is slow.
        self.open_drives.try_lock()?.get(&number).cloned()
    }

    /// Returns the drive of an active or deleted project, opening it on first use.
    ///
    /// # Errors
    /// `NotFound` for an unknown project, or once its purge has begun; store errors.
    pub(crate) fn open(&self, number: ProjectNumber) -> Result<Arc<Drive>> {
        if number == ProjectNumber::HOME {
            return Ok(self.home.clone());
        }
        let mut drives = self.open_drives.lock();
        if let Some(drive) = drives.get(&number) {
            return Ok(drive.clone());
        }

        // Read the record while holding the lock. A purge first marks the record and then takes
        // this lock, so this cannot miss a purge that has already closed the drive. Otherwise,
        // opening the drive could create a root folder in a purged project.
        let project = self.records.project(number)?.record;
        if project.is_purged {
            return Err(unknown_project());
        }

        let deps = DriveDeps {
            chunks: self.store.chunks(number),
            catalog: self.store.catalog(number, self.clock.now())?,
            clock: self.clock.clone(),
            random: self.random,
        };
        let shared_quota = PayerQuota {
            drives: self.this.clone(),
            project: number,
        };
        let settings = ProjectSettings {
            history_ns: self.effective_history_ns(&project),
            shared_quota: Some(Arc::new(shared_quota)),
        };
        let drive = self.home.open_sibling(deps, settings)?;

        self.apply_settings(&drive, &project);
        self.attach_observers(number, &drive);
        self.attach_restore_hooks(number, &drive);
        if !project.is_deleted() {
            self.hosts.attach_drive(number, &drive)?;
        } else if HostedContent::any_exists(drive.catalog())? {
            // Device-hosted content can list other projects' chunks, so reads must be checked.
            // Start checking now, because members may read as soon as the project is restored.
            self.store.enable_read_checks(number);
        }

        drives.insert(number, drive.clone());
        // A commit may open the other projects that share the quota.
        drop(drives);
        tidy_trash(&drive);
        Ok(drive)
    }

    /// Calls `observer` for the commits of every project, like
    /// [`larder_drive::Commits::observe_losses`]. Only the first observer takes effect.
    pub fn observe_losses(&self, observer: ProjectLossObserver) {
        let _ = self.loss_observer.set(observer);
        self.attach_observers_everywhere();
    }

    /// Like [`Drives::observe_losses`], for [`larder_drive::Commits::observe_files`].
    pub(crate) fn observe_files(&self, observer: ProjectFileObserver) {
        let _ = self.file_observer.set(observer);
        self.attach_observers_everywhere();
    }

    fn attach_observers_everywhere(&self) {
        self.attach_observers(ProjectNumber::HOME, &self.home);
        for (number, drive) in self.open_drives.lock().iter() {
            self.attach_observers(*number, drive);
        }
    }

    fn attach_observers(&self, number: ProjectNumber, drive: &Drive) {
        if let Some(observer) = self.file_observer.get().cloned() {
            drive
                .commits()
                .observe_files(Box::new(move |files| observer(number, files)));
        }
        if let Some(observer) = self.loss_observer.get().cloned() {
            drive
                .commits()
                .observe_losses(Box::new(move |losses| observer(number, losses)));
        }
    }

    fn attach_restore_hooks(&self, number: ProjectNumber, drive: &Drive) {
        let drives = self.this.clone();
        let probe = move |user: &str, forwarding: &Forwarding| match drives.upgrade() {
            Some(drives) => drives.can_follow(user, *forwarding),
            None => Ok(true),
        };
        drive.commits().set_forwarding_probe(Box::new(probe));

        let drives = self.this.clone();
        drive
            .commits()
            .set_restore_hook(Box::new(move |catalog, state, describe| {
                match drives.upgrade() {
                    Some(drives) => restores::inherit_records(
                        &drives.records,
                        (number, catalog),
                        state,
                        describe,
                    ),
                    None => Ok(Vec::new()),
                }
            }));
    }

    /// Returns true if `user` can edit moved files at their address, or wherever they went from
    /// there.
    fn can_follow(&self, user: &str, mut forwarding: Forwarding) -> Result<bool> {
        // Whoever has no account works on the server's own machine.
        let has_account = self.records.account(user)?.is_some();
        for _ in 0..MAX_FOLLOWED_MOVES {
            let project = existing(self.records.project(forwarding.project))?;
            if project.is_none_or(|project| project.record.is_deleted()) {
                break;
            }

            let drive = self.open(forwarding.project)?;
            if is_in_tree(drive.catalog(), forwarding.copy)? {
                let member = self.records.member(forwarding.project, user)?;
                return Ok(
                    !has_account || member.is_some_and(|member| member.record.role != Role::Viewer)
                );
            }
            match moves::forwarding(drive.catalog(), forwarding.copy)? {
                Some(next) => forwarding = next,
                None => break,
            }
        }
        Ok(false)
    }

    /// Returns the signal that a device has moved something into an old trash folder, which the
    /// server then migrates. A device may have made the change long before its upgrade.
    pub fn old_trash_arrivals(&self) -> &Notify {
        &self.old_trash_arrivals
    }

    /// Repairs a damaged chunk from one of the project's devices, if any of them has it.
    pub fn heal(&self, number: ProjectNumber, id: &ChunkId) {
        // A project that cannot be opened has no devices.
        if let Ok(drive) = self.open(number) {
            drive.hosted().heal(id);
        }
    }

    /// Closes the drive of a project whose purge has begun. It is not opened again.
    pub(crate) fn close_purged(&self, number: ProjectNumber) {
        // Release the lock before dropping the drive.
        let closed = self.open_drives.lock().remove(&number);
        drop(closed);
    }

    /// Releases the resources that a deleted project uses to read device-hosted content.
    pub(crate) fn release_fetcher(&self, number: ProjectNumber) {
        let mut drives = self.open_drives.lock();
        let has_hosted_content = drives
            .get(&number)
            .is_some_and(|drive| drive.hosted().is_enabled());
        let closed = if has_hosted_content {
            drives.remove(&number)
        } else {
            None
        };
        drop(drives);
        if let Some(drive) = closed {
            drive.stop_fetching();
        }
    }

    /// Lets a restored project read device-hosted content again.
    ///
    /// # Errors
    /// Errors from [`crate::HostDevices::attach_drive`].
    pub(crate) fn resume_fetching(&self, number: ProjectNumber) -> Result<()> {
        let open_drive = self.open_drives.lock().get(&number).cloned();
        if let Some(drive) = open_drive {
            self.hosts.attach_drive(number, &drive)?;
        }
        Ok(())
    }

    /// Applies changed settings to the drive of a project, if it is open.
    ///
    /// # Errors
    /// `NotFound` for an unknown project; `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn reload_settings(&self, number: ProjectNumber) -> Result<()> {
        // Read under the lock, so that the drive ends up with the later of two concurrent changes.
        let drives = self.open_drives.lock();
        let drive = if number == ProjectNumber::HOME {
            Some(&self.home)
        } else {
            drives.get(&number)
        };
        if let Some(drive) = drive {
            self.apply_settings(drive, &self.records.project(number)?.record);
        }
        Ok(())
    }

    /// Returns the drives that are open, starting with `home`.
    pub fn open_drives(&self) -> Vec<Arc<Drive>> {
        let mut drives = vec![self.home.clone()];
        drives.extend(self.open_drives.lock().values().cloned());
        drives
    }

    /// Aborts all reads that are waiting for a device. Call this before shutting down the
    /// frontends.
    pub fn stop_fetching(&self) {
        self.home.stop_fetching();
        for drive in self.open_drives.lock().values() {
            drive.stop_fetching();
        }
    }

    fn apply_settings(&self, drive: &Drive, project: &ProjectRecord) {
        drive
            .quota()
            .set_limit(project.quota_bytes.unwrap_or(NO_QUOTA));
        drive
            .retention()
            .set_history_ns(self.effective_history_ns(project));
    }

    /// Purges expired history in all projects except `home`, and removes the settings that those
    /// projects keep for deleted devices. Returns the number of nodes and versions dropped. Call
    /// this before each garbage collection; the collection itself purges `home`.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; store errors. A failure in one project does not stop maintenance
    /// of the others.
    pub fn maintain_projects(&self) -> Result<usize> {
        let mut count = 0;
        // Shortening a retention period takes effect after a delay, which may have passed by now.
        let mut outcome = self.reload_settings(ProjectNumber::HOME);
        tidy_trash(&self.home);
        self.records.for_each(|stored: Versioned<ProjectRecord>| {
            let project = stored.record;
            if project.number != ProjectNumber::HOME && !project.is_purged {
                match self.maintain(&project) {
                    Ok(purged) => count += purged,
                    Err(error) => outcome = Err(error),
                }
            }
            Ok(())
        })?;
        outcome.map(|()| count)
    }

    /// Permanently removes deleted files and folders in all projects, except items that an
    /// application may still be reading. Returns the number removed, not counting the contents of
    /// deleted folders. `on_purged` receives the number and ID of each affected project.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; store errors.
    pub fn purge_deleted(
        &self,
        actor: &Actor,
        on_purged: impl Fn(ProjectNumber, &str),
    ) -> Result<usize> {
        let root = DrivePath::default();
        let mut count = 0;
        self.for_each_project(|project, drive| {
            let purged = drive.history().purge_deleted_in(actor, &root);
            // A purge that was interrupted may have removed some files.
            if !matches!(purged, Ok(0)) {
                on_purged(project.number, &project.id);
            }
            count += purged?;
            Ok(())
        })?;
        Ok(count)
    }

    /// Calls `visit` with the drive of each project, including deleted projects that can still be
    /// restored.
    pub fn for_each_drive(&self, mut visit: impl FnMut(&Arc<Drive>) -> Result<()>) -> Result<()> {
        self.for_each_project(|_, drive| visit(&drive))
    }

    /// Calls `visit` with the record and the drive of each project that has not been purged.
    pub fn for_each_project(
        &self,
        mut visit: impl FnMut(&ProjectRecord, Arc<Drive>) -> Result<()>,
    ) -> Result<()> {
        self.records.for_each(|stored: Versioned<ProjectRecord>| {
            let project = stored.record;
            if project.is_purged {
                Ok(())
            } else {
                visit(&project, self.open(project.number)?)
            }
        })
    }

    /// Returns the drives that [`Drives::for_each_drive`] visits, by the [`id_offset`] of their
    /// project.
    pub fn by_id_offset(&self) -> Result<HashMap<u64, Arc<Drive>>> {
        let mut drives = HashMap::new();
        self.for_each_project(|project, drive| {
            drives.insert(id_offset(project.number, &project.id), drive);
            Ok(())
        })?;
        Ok(drives)
    }

    /// Returns the deleted files of all projects that are earlier versions of current files.
    pub fn superseded_files(&self) -> Result<HashSet<(ProjectNumber, NodeId)>> {
        let mut superseded = HashSet::new();
        self.for_each_project(|project, drive| {
            let files = drive.history().superseded_files()?;
            superseded.extend(files.into_iter().map(|id| (project.number, id)));
            Ok(())
        })?;
        Ok(superseded)
    }

    /// Returns the projects that have been deleted.
    pub fn deleted_projects(&self) -> Result<HashSet<ProjectNumber>> {
        let mut deleted = HashSet::new();
        self.records.for_each(|stored: Versioned<ProjectRecord>| {
            let project = stored.record;
            if project.is_deleted() {
                deleted.insert(project.number);
            }
            Ok(())
        })?;
        Ok(deleted)
    }

    fn maintain(&self, project: &ProjectRecord) -> Result<usize> {
        let drive = self.open(project.number)?;
        // Shortening a retention period takes effect after a delay, which may have passed by now.
        self.reload_settings(project.number)?;
        self.remove_deleted_devices(&drive)?;

        tidy_trash(&drive);
        Ok(drive.retention().purge_history()?.count)
    }

    /// Removes the rules and ID ranges of deleted devices. In `home`, this already happens when the
    /// device is deleted.
    fn remove_deleted_devices(&self, drive: &Drive) -> Result<()> {
        let range_key_prefix = settings::device_range("");
        let mut ops = Vec::new();
        for table in [RawTable::Rules, RawTable::Settings] {
            for record in records(drive.catalog(), table) {
                let (key, _) = record?;
                let device = if table == RawTable::Rules {
                    Some(&key[..])
                } else {
                    key.strip_prefix(&range_key_prefix[..])
                };
                if let Some(device) = device
                    && !self.records.has_token(device)?
                {
                    ops.push(Op::SetRecord {
                        table,
                        key,
                        value: None,
                    });
                }
            }
        }

        if !ops.is_empty() {
            let actor = server_actor();
            drive.commit(&actor, Vec::new(), ops, Durability::Process)?;
        }
        Ok(())
    }

    /// Returns the history retention period currently in effect for a project.
    pub(crate) fn effective_history_ns(&self, project: &ProjectRecord) -> i64 {
        let project_ns = project
            .history_days
            .map(|days| i64::from(days).saturating_mul(DAY_NS));
        let configured_ns = project_ns.unwrap_or(self.default_history_ns);
        match project.former_history {
            Some(former) if self.home.retention().accepted_now() < former.applies_until => {
                configured_ns.max(former.retention_ns)
            }
            _ => configured_ns,
        }
    }
}

/// Returns the actor for commits that the server makes on its own behalf.
pub(crate) fn server_actor() -> Actor {
    let (uid, gid) = (0, 0);
    Actor::new(Frontend::Api, uid, gid, SERVER)
}

/// Returns a number that identifies a project without revealing how many projects exist. Added to
/// the project's node IDs, it makes them unique across projects.
pub fn id_offset(number: ProjectNumber, id: &str) -> u64 {
    if number == ProjectNumber::HOME {
        return 0;
    }
    let hash = blake3::hash(id.as_bytes());
    u64::from_be_bytes(
        hash.as_bytes()[..8]
            .try_into()
            .expect("the range has 8 bytes"),
    )
}

/// Prunes the trash of the server's own mounts. After a failure, such as on a full disk, the next
/// maintenance tries again.
fn tidy_trash(drive: &Drive) {
    if let Err(error) = Trash::of(drive).prune() {
        tracing::warn!(%error, "failed to tidy the trash");
    }
}
