//! Opens a data directory and assembles its drive.
//!
//! Only one process at a time can have a data directory open. Other modules go through
//! `control::client`, which handles the case where another process already has it open. All mounts
//! must be shut down before `close` is called.

use crate::config::StoreSettings;
use crate::config::backup_record::DriveBackup;
use crate::config::key_file::read_key;
use crate::drive::backup_limit::BackupLimit;
use crate::drive::backup_sender::BackupSender;
use crate::drive::damaged_files::DamagedFiles;
use crate::drive::fill_level::FillLevel;
use crate::drive::health_record::HealthRecord;
use crate::drive::instance_lock;
use crate::drive::lease::PrimaryStore;
use crate::drive::restore_hold::RestoreHold;
use crate::drive::shown_folders::ShownFolders;
use crate::drive::startup_mount::StartupMount;
use crate::migrate::{self, Migrations};
use crate::space::SpaceMeter;
use larder_backends::postgres::PrimaryLease;
use larder_bandwidth::limiter::Limiter;
use larder_core::{Error, ErrorKind, ProjectNumber, Result, Timestamp};
use larder_device::device::{Device, DeviceSettings};
use larder_device::origin_file::OriginFile;
use larder_drive::actor::OwnerAccount;
use larder_drive::maintenance::{DamagedFile, GcReport, Maintenance, SpaceReport, TaskProgress};
use larder_drive::{Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend, Thinning, is_purged};
use larder_server::lease_gate::LeaseGate;
use larder_services::{Services, ServicesDeps, ServicesSettings};
use larder_store::catalog::HostedContent;
use larder_store::log::backup::{LogBackup, TailStore, TrustedTime};
use larder_store::log::{self, LogStore};
use larder_store::{ChunkStore, KvCatalog, ProjectStore, Projects};
use larder_sync::evictor;
use larder_system::actor;
use larder_system::data_directory::{check_owner, contains_drive, create_private, ensure_private};
use larder_system::directory_format;
use larder_system::paths::{SERVICE_DATA, check_service_disk};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

/// The file that contains the ID of the current boot. As long as the ID is unchanged, the machine
/// has not rebooted, so writes that were not yet synced to disk cannot have been lost. Source:
/// random(4).
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// An open data directory: the drive, its store, and the background workers that keep it in sync
/// and backed up.
pub struct OpenDrive {
    /// The `home` project of a server. On a device, this drive has no files, and holds the device's
    /// settings.
    pub drive: Arc<Drive>,
    /// The log store, which holds chunks and commits.
    pub store: Arc<LogStore>,
    /// Garbage collection, scrub, rebuild and statistics.
    pub maintenance: Maintenance,
    pub(crate) settings: StoreSettings,
    /// The folders that a server shows in place.
    pub(crate) shown_folders: ShownFolders,
    /// The mount that a server was started with.
    pub(crate) startup_mount: StartupMount,
    /// Keeps a restored server closed to its clients.
    pub(crate) restore_hold: RestoreHold,
    /// The server's user and project services, opened on first use.
    services: Mutex<Option<Arc<Services>>>,
    /// The mirrored projects. `None` on a server.
    device: Option<Arc<Device>>,
    /// The account that a server's mounts make changes as.
    pub(super) owner: OwnerAccount,
    /// Keeps the backup up to date. Only set in a long-running process.
    backup_sender: Mutex<Option<BackupSender>>,
    /// Only set in a listening server.
    backup_limit: Mutex<Option<BackupLimit>>,
    /// The settings of the backup, which `larder backup stop` and `restart` change.
    backup: Mutex<Option<Arc<DriveBackup>>>,
    space_meter: SpaceMeter,
    /// What a server remembers about its health. `None` if the drive is a mirror.
    health_record: Option<HealthRecord>,
    damaged_files: DamagedFiles,
    /// `None` for a mirror and for a view of a restore point, which migrate no catalog.
    pub(crate) migrations: Option<Migrations>,
}

impl OpenDrive {
    /// Opens the drive described by `settings`, creating it if it does not exist.
    ///
    /// # Errors
    /// `Conflict` if another process has the drive open, `Invalid` for a bad key file, and store
    /// errors.
    pub fn open(settings: &StoreSettings) -> Result<Self> {
        let data = &settings.data;
        prepare_directory(data)?;
        larder_device::migrate::device_directory(data)?;
        RestoreHold::remove_unused(data)?;
        if primary_lease(settings).is_none() {
            instance_lock::check_standalone(data)?;
        }

        let backup = match &settings.backup {
            Some(backup) => Some(backup.clone()),
            None => DriveBackup::load(data)?,
        };
        let settings = StoreSettings {
            backup,
            ..settings.clone()
        };

        let mut mirror = None;
        if let Some(origin) = OriginFile::read(data)? {
            mirror = Some((origin, cache_limit_bytes(&settings)?));
        }
        let mut log_settings = match &mirror {
            Some((_, cache_limit)) => evictor::log_settings(*cache_limit),
            None => Default::default(),
        };
        let max_cache_bytes = u64::from(crate::memory::cache_mib()) << 20;
        log_settings.index_cache_bytes = log_settings.index_cache_bytes.min(max_cache_bytes);

        if let Some((origin, _)) = &mirror {
            let deps = log_deps(&settings)?;
            let merge = || larder_device::migrate::merge_stores(data, origin, log_settings, &deps);
            crate::startup::with_progress("Upgrading the cache", merge)?;
        }

        // A standby never gets here, because it opens the drive only after it has taken over.
        let is_primary = mirror.is_none() && !is_view(&settings);
        let is_new = !contains_drive(data);
        if is_primary && let Err(error) = migrate::directory::migrate(data) {
            tracing::debug!(%error, "failed to migrate the data directory");
        }

        let store = open_store(&settings, log_settings)?;
        if is_primary
            && is_new
            && let Err(error) = directory_format::SERVER.record(data)
        {
            tracing::debug!(%error, "failed to record the format of the data directory");
        }

        // The servers of a cluster replace their directories with the primary's state.
        let can_be_copy = is_primary && primary_lease(&settings).is_none();
        let opened = Self::assemble(settings, store, mirror)?;
        if can_be_copy {
            opened.restore_hold.close_if_copied(&opened.settings.data)?;
        }
        Ok(opened)
    }

    /// Opens a server's drive in a store that the caller has opened, for example with other log
    /// settings. `settings.backup` must be the backup of that store.
    pub fn with_store(settings: StoreSettings, store: Arc<LogStore>) -> Result<Self> {
        Self::assemble(settings, store, None)
    }

    /// Builds the drive on top of `store`. A device passes its origin file, and the size
    /// limit of its cache in bytes.
    fn assemble(
        settings: StoreSettings,
        store: Arc<LogStore>,
        mirror: Option<(OriginFile, u64)>,
    ) -> Result<Self> {
        // Reject the records of a newer release before `KvCatalog::open` can write to it.
        let read_only = KvCatalog::open_for_salvage(store.kv());
        // If the check itself fails, continue, so that a damaged drive can be opened for repair.
        if let Err(error) = larder_services::check_record_format(&read_only)
            && error.kind() == ErrorKind::Unsupported
        {
            store.close()?;
            return Err(error);
        }

        let clock = Clock::system();
        let catalog = Arc::new(KvCatalog::open(store.kv(), clock.now(), actor::ids())?);
        let leases = store.leases().clone();
        let projects = Arc::new(match &mirror {
            Some(_) => Projects::open_cache(catalog.clone(), store.clone(), leases)?,
            None => Projects::open(catalog.clone(), store.clone(), leases)?,
        });

        let chunks = projects.chunks(ProjectNumber::HOME);
        let deps = DriveDeps {
            chunks,
            catalog: catalog.clone(),
            clock,
            random: larder_system::random::fill,
        };
        let drive_settings = DriveSettings {
            history_ns: settings.history_ns,
            chunk_cache_bytes: settings.cache_bytes,
            data_dir: Some(settings.data.clone()),
            local_name: actor::user_name,
            ..DriveSettings::default()
        };
        let owner = drive_settings.owner.clone();
        let drive = Drive::open(deps, drive_settings)?;

        let maintenance = Maintenance {
            drive: drive.clone(),
            store: store.clone(),
            catalog,
            projects,
            lock: Arc::default(),
        };
        let device = match mirror {
            Some((origin, cache_bytes)) => {
                let settings = DeviceSettings {
                    data: settings.data.clone(),
                    cache_bytes,
                    fetching: settings.fetching,
                    conflicts: settings.conflicts,
                    fetch_pinned: settings.fetch_pinned,
                    log_deps: log_deps(&settings)?,
                };
                Some(Arc::new(Device::open(
                    origin,
                    &settings,
                    maintenance.clone(),
                )?))
            }
            None => None,
        };

        if let Err(error) = drive.retention().record_time() {
            tracing::debug!(%error, "failed to record the start time");
        }
        if let Some(backup) = store.backup()
            && let Some(DriveBackup { deps, .. }) = &settings.backup
        {
            backup.set_trusted_clock(trusted_clock(&drive, deps.settings.retention_ns));
        }

        let health_record = match &device {
            Some(_) => None,
            None => Some(HealthRecord::open(
                &settings.data,
                store.clone(),
                drive.clock().clone(),
            )),
        };

        let is_view = is_view(&settings);
        let migrations = (device.is_none() && !is_view).then(|| Migrations::of(&drive));
        if let (Some(migrations), Some(health)) = (&migrations, &health_record)
            && let Some(earlier) = migrations.earlier_scrub(&drive)
        {
            health.update(|state| {
                state.last_scrub.get_or_insert(earlier);
            });
        }

        Ok(Self {
            drive,
            store,
            maintenance,
            restore_hold: RestoreHold::open(&settings.data, is_view),
            backup: Mutex::new(settings.backup.clone().map(Arc::new)),
            settings,
            services: Mutex::default(),
            device,
            owner,
            backup_sender: Mutex::default(),
            backup_limit: Mutex::default(),
            space_meter: SpaceMeter::default(),
            shown_folders: ShownFolders::default(),
            startup_mount: StartupMount::default(),
            health_record,
            damaged_files: DamagedFiles::default(),
            migrations,
        })
    }

    /// Opens an existing drive.
    ///
    /// # Errors
    /// `NotFound` if there is no drive, and errors from [`OpenDrive::open`].
    pub fn open_existing(settings: &StoreSettings) -> Result<Self> {
        instance_lock::check_standalone(&settings.data)?;
        if !contains_drive(&settings.data) {
            check_service_disk(&settings.data)?;
            let message = format!(
                "no drive found in {}: create one with `larder up`",
                settings.data.display()
            );
            let error = Error::not_found(message);
            // The service may have a drive, but only root can look inside its directory.
            let has_service = Path::new(SERVICE_DATA).exists();
            return Err(if has_service {
                error.with_hint("use sudo to access the system service's drive")
            } else {
                error
            });
        }
        Self::open(settings)
    }

    /// Returns a token that changes whenever the data directory is restored from a backup.
    ///
    /// The token is the creation time of the lock file, or empty if the file system does not record
    /// creation times. The servers of a cluster all use the drive's ID instead.
    pub fn restore_token(&self) -> String {
        if let Some(primary_lease) = self.primary_lease() {
            return primary_lease.drive_id().to_owned();
        }
        let lock = std::fs::metadata(self.settings.data.join("lock"));
        let created = lock.and_then(|lock| lock.created()).ok();
        let created = created.and_then(|created| created.duration_since(UNIX_EPOCH).ok());
        created
            .map(|created| format!("{:x}", created.as_nanos()))
            .unwrap_or_default()
    }

    /// Returns the server's user and project services, opening them on first use.
    ///
    /// # Errors
    /// `Unsupported` if the drive is a mirror, and store errors.
    pub fn services(&self) -> Result<Arc<Services>> {
        self.services_with(ServicesSettings::default())
    }

    /// Like [`OpenDrive::services`], but with explicit settings, which only apply if the services
    /// are not open yet. The audit log retention always comes from the store settings.
    ///
    /// # Errors
    /// The same as for [`OpenDrive::services`].
    pub fn services_with(&self, settings: ServicesSettings) -> Result<Arc<Services>> {
        if self.is_device() {
            let message =
                "this drive mirrors a server's project: manage users and devices on that server";
            return Err(Error::unsupported(message));
        }
        let mut services = self.services.lock();
        if let Some(services) = &*services {
            return Ok(services.clone());
        }
        let deps = ServicesDeps {
            store: self.maintenance.projects.clone(),
            home: self.drive.clone(),
            clock: self.drive.clock().clone(),
            random: larder_system::random::fill,
        };
        let settings = ServicesSettings {
            audit_retention_ns: self.settings.audit_ns,
            time_zone: jiff::tz::TimeZone::system(),
            ..settings
        };

        if let Some(migrations) = &self.migrations {
            migrations.before_services(&self.drive)?;
        }
        let opened = Services::open(deps, settings)?;
        if let Some(migrations) = &self.migrations {
            migrations.finish(&opened);
        }
        Ok(services.insert(opened).clone())
    }

    /// Retries a migration that has failed, and converts what upgraded devices have sent since.
    pub(crate) fn continue_migrations(&self) {
        if let (Some(migrations), Some(services)) = (&self.migrations, self.open_services()) {
            migrations.finish(&services);
            migrations.convert_late_trash(&services);
        }
    }

    /// Returns the services if they are already open.
    pub(crate) fn open_services(&self) -> Option<Arc<Services>> {
        self.services.lock().clone()
    }

    /// Returns the drives of a server's projects that are open, starting with `home`.
    pub(crate) fn open_drives(&self) -> Vec<Arc<Drive>> {
        match self.open_services() {
            Some(services) => services.drives().open_drives(),
            None => vec![self.drive.clone()],
        }
    }

    /// Stores the current time and the last uses of tokens and sessions. A server defers these
    /// writes so that an idle disk can sleep. Failures are only logged.
    pub fn store_deferred_records(&self) {
        let Some(services) = self.open_services() else {
            return;
        };
        services.callers().store_uses();
        if let Err(error) = self.drive.retention().record_time() {
            tracing::debug!(%error, "failed to record the time");
        }
    }

    /// Returns how full a server's drive is.
    pub(crate) fn fill_level(&self) -> Result<FillLevel> {
        if self
            .backup()
            .is_some_and(|(_, backup)| backup.record.offloads())
        {
            FillLevel::of_offloading(&self.drive, &self.store)
        } else {
            FillLevel::of_disk(&self.drive, self.data())
        }
    }

    /// Returns true if [`OpenDrive::thin_histories`] would remove anything.
    pub(crate) fn can_thin_histories(&self) -> Result<bool> {
        let mut is_possible = false;
        self.for_each_to_thin(|drive, thinning| {
            is_possible = is_possible || drive.can_thin_histories(thinning)?;
            Ok(())
        })?;
        Ok(is_possible)
    }

    /// Thins out the largest histories of all projects if a server is about to run out of space.
    /// Returns true if any version was removed, which a garbage collection then frees.
    pub(crate) fn thin_histories(&self) -> Result<bool> {
        // The commits create no nodes, so the UID and GID of 0 do not matter.
        let actor = Actor::new(Frontend::Api, 0, 0, "larder");
        let mut versions = 0;
        self.for_each_to_thin(|drive, thinning| {
            versions += drive.thin_histories(&actor, thinning)?;
            Ok(())
        })?;

        if versions > 0 {
            tracing::warn!(versions, "disk nearly full; histories thinned");
        }
        Ok(versions > 0)
    }

    /// Calls `visit` with each project's drive, unless there is room enough. Its errors are only
    /// logged, so that one project cannot keep the others from freeing space.
    fn for_each_to_thin(
        &self,
        mut visit: impl FnMut(&Drive, Thinning) -> Result<()>,
    ) -> Result<()> {
        let Some(min_freed_bytes) = self.fill_level()?.min_thinned_bytes() else {
            return Ok(());
        };
        // An unreadable record may have made an old version current again.
        self.store.check_complete()?;

        let thinning = Thinning {
            min_freed_bytes,
            utc_offset_ns: larder_system::clock::utc_offset_ns(),
        };
        self.services()?.drives().for_each_drive(|drive| {
            if let Err(error) = visit(drive, thinning) {
                tracing::error!(%error, "failed to thin a project's histories");
            }
            Ok(())
        })
    }

    /// Purges expired history from all projects, and then collects garbage with
    /// [`Maintenance::collect_garbage`]. Also deletes the thumbnails of purged and replaced
    /// content.
    pub fn collect_garbage(
        &self,
        accept_clock: bool,
        progress: &dyn Fn(TaskProgress),
    ) -> Result<GcReport> {
        if accept_clock {
            self.drive.retention().accept_clock()?;
        }
        // Do not purge if the log is incomplete: an unreadable record may have restored data that
        // now looks deleted.
        self.store.check_complete()?;
        let purged = match &self.device {
            Some(device) => device.purge_history(),
            // Purge through the services even if `home` is the only project, because they apply
            // each project's own retention period.
            None => self.services()?.drives().maintain_projects(),
        };

        let mut collected = self.maintenance.collect_garbage(accept_clock, progress)?;
        self.forget_damaged_files();
        if let Err(error) = self.remove_stale_thumbnails() {
            tracing::warn!(%error, "failed to remove thumbnails");
        }
        self.space_meter.record_collection();
        // A migration may have been waiting for space.
        self.continue_migrations();

        // Check the purge last, so that one project cannot keep the others from freeing space.
        match purged {
            Ok(count) => collected.purged.count += count,
            Err(error) if error.kind().is_full() => {
                tracing::warn!(%error, "failed to purge history");
                collected.record_blocked_purge();
            }
            Err(error) => return Err(error.context("failed to purge history")),
        }
        Ok(collected)
    }

    /// Returns the latest measurement of where the space went, and starts a new one if it is due.
    /// Waits half a second at most. Returns `None` for a mirror, and before the first measurement
    /// has finished.
    pub fn space(&self) -> Option<SpaceReport> {
        if self.is_device() {
            return None;
        }

        // Only log an error, so that `larder status` still works on a damaged drive.
        self.try_space().unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to measure the disk usage");
            None
        })
    }

    fn try_space(&self) -> Result<Option<SpaceReport>> {
        let has_projects = self.maintenance.projects.has_other_projects()?;
        let services = if has_projects {
            Some(self.services()?)
        } else {
            None
        };

        let maintenance = self.maintenance.clone();
        let measure = move || {
            if let Some(services) = services {
                let drives = services.drives();
                return maintenance
                    .measure_space(&drives.deleted_projects()?, &drives.superseded_files()?);
            }

            let files = maintenance.drive.history().superseded_files()?;
            let superseded = files.into_iter().map(|id| (ProjectNumber::HOME, id));
            maintenance.measure_space(&Default::default(), &superseded.collect())
        };
        self.space_meter
            .report(self.store.log_bytes()?, self.store.has_offloaded(), measure)
    }

    /// Returns the folder of the thumbnail cache.
    pub fn thumbnails_folder(&self) -> PathBuf {
        self.data().join("thumbnails")
    }

    fn remove_stale_thumbnails(&self) -> Result<()> {
        let folder = self.thumbnails_folder();
        if !folder.exists() {
            return Ok(());
        }
        let drives = self.services()?.drives().by_id_offset()?;
        // The callback returns true to keep a thumbnail. If a lookup fails, it returns false,
        // because a thumbnail can be generated again.
        larder_thumbnails::remove_stale(&folder, &|key| {
            let Some(drive) = drives.get(&key.project) else {
                return false;
            };
            let Ok(file) = drive.catalog().node(key.node) else {
                return false;
            };
            file.manifest_root()
                .is_some_and(|root| root.digest() == key.digest)
                && matches!(is_purged(drive.catalog(), &file), Ok(false))
        })
    }

    /// Returns what the server remembers about its health.
    ///
    /// # Errors
    /// `Unsupported` if the drive is a mirror.
    pub(crate) fn health_record(&self) -> Result<&HealthRecord> {
        self.health_record.as_ref().ok_or_else(|| {
            Error::unsupported("this drive mirrors a server's project")
                .with_hint("run this on the server")
        })
    }

    /// Returns the files that use damaged chunks, from a cache if possible. Returns `None` if
    /// chunks are damaged, but their files are not known yet.
    pub(crate) fn damaged_files(&self) -> Result<Option<Arc<[DamagedFile]>>> {
        self.damaged_files.get(&self.maintenance)
    }

    /// Clears the cache of damaged files, after a job that may have changed them.
    pub(crate) fn forget_damaged_files(&self) {
        self.damaged_files.invalidate();
    }

    /// Returns the data directory.
    pub fn data(&self) -> &Path {
        &self.settings.data
    }

    /// Returns the settings with which the drive was opened.
    pub fn settings(&self) -> &StoreSettings {
        &self.settings
    }

    /// Returns the drive's backup and its settings, if it has one.
    pub fn backup(&self) -> Option<(&LogBackup, Arc<DriveBackup>)> {
        Some((self.store.backup()?, self.backup.lock().clone()?))
    }

    /// Returns this server's lease as the primary, if it is part of a cluster.
    pub fn primary_lease(&self) -> Option<&Arc<PrimaryLease>> {
        primary_lease(&self.settings)
    }

    /// Returns a gate that only lets responses through while this server holds the primary's lease.
    /// `None` outside a cluster.
    pub fn lease_gate(&self) -> Option<Arc<LeaseGate>> {
        let lease = PrimaryStore {
            store: self.store.clone(),
            primary_lease: self.primary_lease()?.clone(),
        };
        Some(Arc::new(LeaseGate::new(Arc::new(lease))))
    }

    /// Returns true if the drive is only a point-in-time view of its backup.
    pub fn is_point_in_time_view(&self) -> bool {
        self.backup()
            .is_some_and(|(_, backup)| backup.record.view.is_some())
    }

    /// Starts the thread that keeps the backup up to date, if the drive has a backup.
    pub fn start_backup(&self) -> Result<()> {
        if self.backup().is_some() {
            *self.backup_sender.lock() = Some(BackupSender::start(self.store.clone())?);
        }
        Ok(())
    }

    /// Charges the backup to the limit for the data that the server sends.
    pub(crate) fn limit_backup(&self, limiter: &Arc<Limiter>) {
        *self.backup_limit.lock() = Some(BackupLimit::new(limiter.clone()));
        if let Some((_, backup)) = self.backup() {
            self.apply_backup_limit(&backup);
        }
    }

    /// Applies the server's bandwidth limit to a backup.
    pub(crate) fn apply_backup_limit(&self, backup: &DriveBackup) {
        if let Some(limit) = &*self.backup_limit.lock() {
            limit.apply_to(&*backup.deps.objects);
        }
    }

    /// Lets the backup ignore the bandwidth limit for as long as it is urgent.
    pub(crate) fn set_backup_urgent(&self, is_urgent: bool) {
        if let Some(limit) = &*self.backup_limit.lock() {
            limit.set_lifted(is_urgent);
        }
    }

    /// Records that the store now has another backup. With `None`, stops the backup thread.
    pub fn set_backup(&self, backup: Option<DriveBackup>) {
        let is_stopped = backup.is_none();
        *self.backup.lock() = backup.map(Arc::new);
        if is_stopped {
            self.backup_sender.lock().take();
        }
    }

    /// Sets up handling of device-hosted content for a drive that this process has opened without
    /// running an HTTP server. A process that runs the server always has this set up.
    pub fn enable_hosted_content(&self) -> Result<()> {
        if !self.is_device() && HostedContent::any_exists(self.drive.catalog())? {
            // Opening the services is what sets it up.
            self.services()?;
        }
        Ok(())
    }

    /// Returns true if the data directory mirrors a server's projects.
    pub(crate) fn is_device(&self) -> bool {
        self.device.is_some()
    }

    /// Returns the mirrored projects, or `None` on a server.
    pub fn device(&self) -> Option<&Device> {
        self.device.as_deref()
    }

    /// Like [`OpenDrive::device`], for a task that has to own the device.
    pub(crate) fn shared_device(&self) -> Option<&Arc<Device>> {
        self.device.as_ref()
    }

    /// Stops everything that could block waiting for a server. Must be called before mounts are
    /// shut down.
    pub fn cancel_waits(&self) {
        self.store.leases().shortage().shut_down();
        if let Some(device) = &self.device {
            device.stop();
        }
        if let Some(services) = &*self.services.lock() {
            services.drives().stop_fetching();
        }
        self.drive.stop_fetching();
    }

    /// Makes all data durable, spends up to a few seconds on a final backup, and closes the store.
    pub fn close(&self) -> Result<()> {
        self.set_backup_urgent(true);
        self.cancel_waits();
        self.space_meter.stop();
        self.shown_folders.stop();
        self.store_deferred_records();
        if let Some(device) = &self.device {
            device.mark_if_all_sent();
        }

        let backup_sender = self.backup_sender.lock().take();
        // Skip the final backup in a cluster: the next primary reads the rest from the WAL tail,
        // and must not be kept waiting.
        if let Some(backup_sender) = backup_sender
            && let Some((_, backup)) = self.backup()
            && backup.primary_lease.is_none()
        {
            backup_sender.finish();
        }
        let closed = self.store.close();
        // This comes last, because the final backup and checkpoint can run into disk errors too.
        if let Some(record) = &self.health_record {
            record.refresh();
        }
        closed
    }
}

fn primary_lease(settings: &StoreSettings) -> Option<&Arc<PrimaryLease>> {
    settings.backup.as_ref()?.primary_lease.as_ref()
}

/// Returns true if `settings` are those of a view of a restore point.
fn is_view(settings: &StoreSettings) -> bool {
    let backup = settings.backup.as_ref();
    backup.is_some_and(|backup| backup.record.view.is_some())
}

/// Returns the size limit of a mirror's log.
fn cache_limit_bytes(settings: &StoreSettings) -> Result<u64> {
    match settings.cache_size_bytes {
        Some(bytes) => Ok(bytes),
        None => evictor::default_limit_bytes(&settings.data),
    }
}

/// Creates a data directory, or checks that this process may use an existing one.
///
/// # Errors
/// `Denied` if the directory belongs to another user, or is accessible to other users;
/// `Unsupported` if a newer release has written it.
pub fn prepare_directory(data: &Path) -> Result<()> {
    check_service_disk(data)?;
    migrate::directory::check(data)?;
    create_private(data)?;
    check_owner(data)?;
    ensure_private(data)
}

/// Collects the store's dependencies on the environment: the boot ID, randomness and the encryption
/// key.
///
/// # Errors
/// `Invalid` for a bad key file.
pub fn log_deps(settings: &StoreSettings) -> Result<log::LogDeps> {
    let key = match &settings.encryption_key {
        Some(file) => Some(read_key(file, "--encryption-key")?),
        None => None,
    };
    let boot_id = std::fs::read_to_string(BOOT_ID_PATH)
        .unwrap_or_default()
        .trim()
        .to_string();
    Ok(log::LogDeps {
        boot_id,
        random: larder_system::random::fill,
        key,
        trace: None,
    })
}

/// Returns the clock that the backup uses to expire restore points after `retention_ns`. The
/// drive's history expires by the same clock, which guards against a wrong system time.
fn trusted_clock(
    drive: &Arc<Drive>,
    retention_ns: i64,
) -> impl Fn() -> TrustedTime + Send + Sync + use<> {
    // The drive owns the store, which owns this clock, so a strong reference would be a cycle.
    let drive = Arc::downgrade(drive);
    move || match drive.upgrade() {
        Some(drive) => TrustedTime {
            earliest: drive.retention().accepted_now_for(retention_ns),
            latest: drive.retention().known_now().max(drive.now()),
        },
        // The drive has been dropped, so let nothing expire.
        None => TrustedTime {
            earliest: Timestamp(0),
            latest: Clock::system().now(),
        },
    }
}

/// Opens the store, along with its backup if it has one.
fn open_store(settings: &StoreSettings, log_settings: log::LogSettings) -> Result<Arc<LogStore>> {
    let data = &settings.data;
    let deps = log_deps(settings)?;
    let store = match settings.backup.clone() {
        Some(backup) => LogStore::open_with_backup(
            data,
            log_settings,
            &deps,
            backup.deps,
            backup
                .primary_lease
                .map(|lease| lease as Arc<dyn TailStore>),
        ),
        None => LogStore::open(data, log_settings, &deps),
    };
    store.map_err(|error| match error.kind() {
        ErrorKind::Conflict => error.with_hint(
            "`larder up` or another command is already running: stop it, or choose another drive \
             with --data",
        ),
        _ => error,
    })
}
