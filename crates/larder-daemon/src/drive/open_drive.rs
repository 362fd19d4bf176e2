//! Opens the data directory, which only one process at a time can do. Other modules use `control::client` for
//! that, which deals with a process that has it open already. Mounts must end before `close`.

use crate::actor;
use crate::config::StoreSettings;
use crate::config::copy_record::DriveCopy;
use crate::config::data_directory::{holds_drive, keep_owner, keep_private, make_private};
use crate::config::key_file::read_key;
use crate::config::options::{MountPolicy, PausedReads};
use crate::config::paths::SERVICE_DATA;
use crate::drive::copy_sender::CopySender;
use crate::drive::lease::OwnedStore;
use crate::drive::mounts::parse_options;
use crate::drive::seat;
use crate::remote::address::RemoteAddress;
use crate::remote::session::{MirrorParts, MirrorSettings, RemoteSession};
use larder_core::{Error, ErrorKind, ProjectNumber, Result};
use larder_drive::maintenance::{GcReport, Maintenance, ScrubReport, TaskProgress};
use larder_drive::{Clock, Drive, DriveParts, DriveSettings};
use larder_engines::postgres::Ownership;
use larder_http::lease_gate::LeaseGate;
use larder_policy::Rate;
use larder_store::catalog::HeldContent;
use larder_store::log::copy::LogCopy;
use larder_store::log::{self, LogStore};
use larder_store::{Capacity, CapacityStore, KvCatalog, ProjectStore, Projects};
use larder_sync::PublishSettings;
use larder_sync::evictor::{self, Evictor};
use larder_team::{Team, TeamParts, TeamSettings};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

/// Identifies the boot. While it stays the same, everything that was written is still there. Source:
/// random(4).
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

pub struct OpenDrive {
    pub drive: Arc<Drive>,
    /// Chunks and the log.
    pub store: Arc<LogStore>,
    /// Garbage collection, scrub, rebuild and statistics.
    pub maintenance: Maintenance,
    settings: StoreSettings,
    /// The people of a server, once they were needed.
    team: Mutex<Option<Arc<Team>>>,
    /// Keeps a mirror in sync; `None` for a drive that mirrors no server.
    sync: Option<RemoteSession>,
    /// Keeps a mirror within its size limit; `None` for a drive that mirrors no server.
    evictor: Option<Evictor>,
    /// Keeps the copy up to date, in a process that keeps running.
    sender: Mutex<Option<CopySender>>,
    /// True after `larder copy stop`.
    has_left_copy: AtomicBool,
}

impl OpenDrive {
    /// Opens the drive of `settings`, and creates it if there is none.
    ///
    /// # Errors
    /// `Conflict` if another process has it open; `Invalid` for a bad key file; errors of the store.
    pub fn open(settings: &StoreSettings) -> Result<Self> {
        let data = &settings.data;
        prepare_directory(data)?;
        if ownership(settings).is_none() {
            seat::check_alone(data)?;
        }
        let copy =
            settings.copy.clone().map_or_else(|| DriveCopy::remembered(data), |copy| Ok(Some(copy)))?;
        let settings = StoreSettings { copy, ..settings.clone() };
        let address = RemoteAddress::read(data)?;
        let limit = address.is_some().then(|| cache_limit_bytes(&settings)).transpose()?;
        let tuned = limit.map_or_else(Default::default, evictor::log_settings);
        let store = open_store(&settings, tuned)?;
        let clock = Clock::system();
        let catalog = Arc::new(KvCatalog::open(store.kv(), clock.now(), actor::ids())?);
        let projects = Arc::new(Projects::open(catalog.clone(), store.clone(), store.leases().clone())?);
        let chunks = projects.chunks(ProjectNumber::HOME);
        let parts = DriveParts { chunks, catalog: catalog.clone(), clock, random: crate::random::fill };
        let tuning = DriveSettings {
            history_ns: settings.history_ns,
            chunk_cache_bytes: settings.cache_bytes,
            data: Some(data.clone()),
            local_name: actor::name_of,
            ..DriveSettings::default()
        };
        let jobs = |drive: &Arc<Drive>| Maintenance {
            drive: drive.clone(),
            store: store.clone(),
            catalog: catalog.clone(),
            projects: projects.clone(),
            lock: Arc::default(),
        };
        let (maintenance, sync, evictor) = match address.zip(limit) {
            None => (jobs(&Drive::open(parts, tuning)?), None, None),
            Some((address, limit)) => {
                let room = Arc::new(Capacity::new(limit));
                let parts =
                    DriveParts { chunks: Arc::new(CapacityStore::own(store.clone(), room.clone())), ..parts };
                let fetched = Arc::new(CapacityStore::fetched(store.clone(), room.clone()));
                let parts = MirrorParts { kept: catalog.clone(), drive: parts, fetched };
                let how = MirrorSettings {
                    drive: tuning,
                    fetch: settings.fetching,
                    policy: settings.conflicts,
                    keeps_pinned: settings.keeps_pinned,
                };
                let (drive, sync) = RemoteSession::open(&address, parts, how)?;
                if let (Some(fetch), Some(names)) = (drive.fetching(), &settings.indexers) {
                    fetch.set_indexers(names.clone());
                }
                let maintenance = jobs(&drive);
                let evictor = Evictor::start(room, &maintenance, settings.history_ns)?;
                (maintenance, Some(sync), Some(evictor))
            }
        };
        let drive = maintenance.drive.clone();
        if let Err(error) = drive.retention().note_time() {
            tracing::debug!(%error, "start time not recorded");
        }
        let team = Mutex::default();
        let sender = Mutex::default();
        let has_left_copy = AtomicBool::new(false);
        Ok(Self { drive, store, maintenance, settings, team, sync, evictor, sender, has_left_copy })
    }

    /// Opens an existing drive.
    ///
    /// # Errors
    /// `NotFound` if there is none; errors from [`OpenDrive::open`].
    pub fn existing(settings: &StoreSettings) -> Result<Self> {
        seat::check_alone(&settings.data)?;
        if !holds_drive(&settings.data) {
            let what = format!("{} holds no drive: `larder up` makes one", settings.data.display());
            let error = Error::not_found(what);
            // Others than root cannot look into it.
            let has_service = Path::new(SERVICE_DATA).exists();
            return Err(if has_service {
                error.advise("use sudo for the drive of the service")
            } else {
                error
            });
        }
        Self::open(settings)
    }

    /// Returns a text that changes when the data directory is restored from a copy: the time at which its
    /// lock file was made. It is empty if the file system does not record that time.
    /// Servers that take turns share one text.
    pub fn copy_mark(&self) -> String {
        if let Some(ownership) = self.ownership() {
            return ownership.drive_id().to_owned();
        }
        let lock = std::fs::metadata(self.settings.data.join("lock"));
        let made = lock.and_then(|lock| lock.created()).ok();
        let made = made.and_then(|made| made.duration_since(UNIX_EPOCH).ok());
        made.map(|made| format!("{:x}", made.as_nanos())).unwrap_or_default()
    }

    /// Returns the people of this server.
    ///
    /// # Errors
    /// `Unsupported` for a drive that mirrors a server; errors of the store.
    pub fn team(&self) -> Result<Arc<Team>> {
        self.team_with(TeamSettings::default())
    }

    /// Does the same for a server. The settings apply only if this is the first call. The retention of events
    /// comes from the settings of the store.
    ///
    /// # Errors
    /// Errors of [`OpenDrive::team`].
    pub fn team_with(&self, settings: TeamSettings) -> Result<Arc<Team>> {
        if self.sync.is_some() {
            let what = "this drive mirrors a server's project: users and devices are managed at that server";
            return Err(Error::unsupported(what));
        }
        let mut team = self.team.lock();
        if let Some(team) = &*team {
            return Ok(team.clone());
        }
        let parts = TeamParts {
            store: self.maintenance.projects.clone(),
            home: self.drive.clone(),
            clock: self.drive.clock().clone(),
            random: crate::random::fill,
        };
        let settings = TeamSettings { audit_ns: self.settings.audit_ns, ..settings };
        Ok(team.insert(Team::open(parts, settings)?).clone())
    }

    /// Purges old history of all projects, and then collects garbage, as [`Maintenance::collect`] does.
    pub fn collect(&self, accept_clock: bool, progress: &dyn Fn(TaskProgress)) -> Result<GcReport> {
        if !self.maintenance.projects.has_others()? {
            return self.maintenance.collect(accept_clock, progress);
        }
        if accept_clock {
            self.drive.retention().accept_clock()?;
        }
        // A record that cannot be read may have restored what now seems deleted.
        self.store.check_complete()?;
        let purged = self.team()?.drives().maintain_projects().unwrap_or_else(|error| {
            tracing::warn!(%error, "history not purged");
            0
        });
        let mut collected = self.maintenance.collect(accept_clock, progress)?;
        collected.purged.count += purged;
        Ok(collected)
    }

    /// Verifies all stored data, as [`Maintenance::scrub`] does. A running server has its devices heal it.
    pub fn scrub(&self, rate: Option<Rate>, progress: &dyn Fn(TaskProgress)) -> Result<ScrubReport> {
        let team = self.team.lock().clone();
        self.maintenance.scrub(rate, progress, &|project, id| {
            team.iter().for_each(|team| team.drives().heal(project, id));
        })
    }

    /// Returns the data directory.
    pub fn data(&self) -> &Path {
        &self.settings.data
    }

    /// Returns the settings with which the drive was opened.
    pub fn settings(&self) -> &StoreSettings {
        &self.settings
    }

    /// Returns the copy of the drive with its settings, if it has one.
    pub fn copy(&self) -> Option<(&LogCopy, &DriveCopy)> {
        let copy = self.store.copy().zip(self.settings.copy.as_ref());
        copy.filter(|_| !self.has_left_copy.load(Ordering::Relaxed))
    }

    /// Returns the take-over by which this server owns the drive, if it takes turns with others.
    pub fn ownership(&self) -> Option<&Arc<Ownership>> {
        ownership(&self.settings)
    }

    /// Returns a gate for the answers of such a server.
    pub fn lease_gate(&self) -> Option<Arc<LeaseGate>> {
        let owned = OwnedStore { store: self.store.clone(), ownership: self.ownership()?.clone() };
        Some(Arc::new(LeaseGate::new(Arc::new(owned))))
    }

    /// Returns true if the drive only shows the past of its copy.
    pub fn is_view(&self) -> bool {
        self.copy().is_some_and(|(_, copy)| copy.record.view.is_some())
    }

    /// Keeps the copy up to date from now on, if there is one.
    pub fn start_sending(&self) -> Result<()> {
        if self.copy().is_some() {
            *self.sender.lock() = Some(CopySender::start(self.store.clone())?);
        }
        Ok(())
    }

    /// Notes that the store has left its copy.
    pub fn forget_copy(&self) {
        self.has_left_copy.store(true, Ordering::Relaxed);
        self.sender.lock().take();
    }

    /// Returns the options for a mount of this drive: `options`, and `ro` if the server does not let this
    /// device write.
    pub fn mount_options(&self, options: &[String]) -> Vec<String> {
        let read_only = self.sync.as_ref().is_some_and(|sync| !sync.is_writable());
        options.iter().cloned().chain(read_only.then(|| "ro".into())).collect()
    }

    /// Returns the options for a mount of `source` that root makes or changes.
    ///
    /// # Errors
    /// `Invalid` for an unknown option, and for a writable mount if the server does not let this device
    /// write.
    pub fn checked_options(&self, source: &Path, options: &[String]) -> Result<larder_fuse::FuseOptions> {
        let parsed = parse_options(source, options)?;
        if !parsed.read_only && parse_options(source, &self.mount_options(options))?.read_only {
            return Err(Error::invalid("this drive is read-only here: mount it with -o ro"));
        }
        Ok(parsed)
    }

    /// Changes the policies that are given, if this is a mirror of a server's project.
    pub fn set_mount_policy(&self, policy: MountPolicy) {
        if let Some((fetch, reads)) = self.drive.fetching().zip(policy.paused_reads) {
            fetch.set_pause_holds_readers(reads == PausedReads::Wait);
        }
        if let Some((sync, conflicts)) = self.sync.as_ref().zip(policy.conflicts) {
            sync.pusher.set_policy(conflicts.into());
        }
    }

    /// Prepares a drive that no server serves for files whose content only devices have. A server is always
    /// prepared.
    pub fn fetch_held(&self) -> Result<()> {
        if self.sync.is_none() && HeldContent::is_any(self.drive.catalog())? {
            self.team()?;
        }
        Ok(())
    }

    /// Publishes a local folder in the project that this drive mirrors, until the drive is closed.
    ///
    /// # Errors
    /// `Invalid` for a drive that mirrors no server; errors from starting threads.
    pub fn publish(&self, settings: PublishSettings) -> Result<()> {
        self.sync.as_ref().ok_or_else(|| Error::invalid("this drive mirrors no server"))?.publish(settings)
    }

    /// Lets a mirror exchange chunks with its peers, if the settings allow that. Must run on a tokio runtime,
    /// and after [`OpenDrive::publish`].
    pub fn meet_peers(&self) -> Result<()> {
        let Some((sync, port)) = self.sync.as_ref().zip(self.settings.peer_port) else { return Ok(()) };
        sync.meet_peers(&self.maintenance, self.data(), port)
    }

    /// Returns what keeps a mirror in sync; `None` for a drive that mirrors no server.
    pub fn sync(&self) -> Option<&RemoteSession> {
        self.sync.as_ref()
    }

    /// Returns what keeps a mirror within its size limit; `None` for a drive that mirrors no server.
    pub fn evictor(&self) -> Option<&Evictor> {
        self.evictor.as_ref()
    }

    /// Stops everything that may wait for a server. Must run before mounts end.
    pub fn stop_waiting(&self) {
        self.store.leases().shortage().end();
        // The evictor stops first, because fetches may be waiting for free space.
        if let Some(evictor) = &self.evictor {
            evictor.end();
        }
        if let Some(sync) = &self.sync {
            sync.end();
        }
        if let Some(team) = &*self.team.lock() {
            team.drives().stop_fetching();
        }
        self.drive.stop_fetching();
    }

    /// Makes all data durable, sends it to the copy if that takes only seconds, and closes the store.
    pub fn close(&self) -> Result<()> {
        self.stop_waiting();
        let sender = self.sender.lock().take();
        // The next owner gets the rest from the tail, and must not wait.
        if let Some(sender) = sender.filter(|_| self.copy().is_some_and(|(_, copy)| copy.tail.is_none())) {
            sender.finish();
        }
        self.store.close()
    }
}

fn ownership(settings: &StoreSettings) -> Option<&Arc<Ownership>> {
    settings.copy.as_ref()?.tail.as_ref()
}

/// Returns the size limit of a mirror's log.
fn cache_limit_bytes(settings: &StoreSettings) -> Result<u64> {
    settings.cache_size_bytes.map_or_else(|| evictor::default_limit_bytes(&settings.data), Ok)
}

/// Creates a data directory, or checks that this process may use it.
///
/// # Errors
/// `Denied` if it is another user's, or is open to others.
pub fn prepare_directory(data: &Path) -> Result<()> {
    make_private(data)?;
    keep_owner(data)?;
    keep_private(data)
}

/// Returns what a store needs from the program.
///
/// # Errors
/// `Invalid` for a bad key file.
pub fn log_parts(settings: &StoreSettings) -> Result<log::LogParts> {
    let key = settings.encryption_key.as_ref().map(|file| read_key(file, "--encryption-key")).transpose()?;
    let boot_id = std::fs::read_to_string(BOOT_ID).unwrap_or_default().trim().to_string();
    Ok(log::LogParts { boot_id, random: crate::random::fill, key, trace: None })
}

/// Opens the store, with its copy if it has one.
fn open_store(settings: &StoreSettings, tuned: log::LogSettings) -> Result<Arc<LogStore>> {
    let data = &settings.data;
    let parts = log_parts(settings)?;
    let store = match settings.copy.clone() {
        Some(copy) => {
            LogStore::open_with_copy(data, tuned, &parts, copy.parts, copy.tail.map(|tail| tail as _))
        }
        None => LogStore::open(data, tuned, &parts),
    };
    store.map_err(|error| match error.kind() {
        ErrorKind::Conflict => {
            error.advise("`larder up` or another command runs already: end it, or choose a drive with --data")
        }
        _ => error,
    })
}
