//! A standby server. It watches the primary through the database, keeps its data directory nearly
//! up to date with the backup, and takes over when there is no primary.
//!
//! A standby does not open a port. It never takes over a drive that it could not serve, for example
//! because the bucket is unreachable or its keys do not match.

use super::sd_notify;
use crate::backup::start;
use crate::backup::status::is_disk_full;
use crate::config::StoreSettings;
use crate::config::backup::BackupConfig;
use crate::config::backup_record::DriveBackup;
use crate::drive::instance_lock::{BLOCKED_PREFIX, InstanceLock};
use crate::drive::open_drive::log_deps;
use larder_backends::postgres::{Candidate, LeaseTimes, PostgresUrl, ServerIdentity};
use larder_core::{Error, Result, Stop};
use larder_drive::Worker;
use larder_store::log::LogDeps;
use larder_store::log::backup::Standby;
use larder_store::workers;
use larder_system::actor;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How often the primary's status is polled. This adds to the duration of a failover.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to back off after a database or bucket error.
const ERROR_BACKOFF: Duration = Duration::from_secs(1);
/// How often the data directory catches up with the backup.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(5);
/// How long a standby waits before taking over if the database has lost its data. The primary needs
/// this time to notice, and to upload the acknowledged writes that now exist only on its disk.
const LOST_DATABASE_DELAY: Duration = Duration::from_secs(10);

/// Everything that a server needs to run as a standby.
pub struct StandbyPlan {
    pub store: StoreSettings,
    pub backup: BackupConfig,
    pub database: PostgresUrl,
    pub instance_lock: Arc<InstanceLock>,
    /// Until this time, the standby lets other servers take over first.
    pub earliest_takeover: Instant,
}

/// Publishes the server's state to its instance lock file, to systemd and to the log.
pub fn report_state(instance_lock: &InstanceLock, state: &str) {
    let state = state.replace('\n', " ");
    instance_lock.set_state(&state);
    sd_notify::notify(&format!("STATUS={state}"));
    if state.starts_with(BLOCKED_PREFIX) {
        tracing::warn!(state, "cannot take over");
    } else {
        tracing::info!(state, "role changed");
    }
}

/// Blocks until this server has become the primary, and returns the backup with its WAL tail.
/// Returns `None` if `stop` is set first.
///
/// # Errors
/// - `Invalid` if the backup or a key does not belong to the drive.
/// - `Denied` if the database or the bucket rejects this server.
/// - `Unsupported` if this server needs to be upgraded.
pub fn wait_until_primary(plan: &StandbyPlan, stop: &Stop) -> Result<Option<DriveBackup>> {
    // The watch is started inside the loop, so that a transient failure to start is retried too.
    let mut watch = None;
    let mut reported = String::new();
    loop {
        let step = stop.scope(|| match &mut watch {
            Some(watch) => PrimaryWatch::step(watch),
            None => watch.insert(PrimaryWatch::start(plan)?).step(),
        });
        let (state, pause) = match step {
            Ok(Step::TakenOver(backup)) => return Ok(Some(*backup)),
            Ok(Step::Following(host)) => (format!("standby; the primary is {host}"), POLL_INTERVAL),
            Ok(Step::NoPrimary) => ("standby; there is no primary".to_owned(), POLL_INTERVAL),
            Err(error) if error.is_transient() => {
                (format!("{BLOCKED_PREFIX}: {error}"), ERROR_BACKOFF)
            }
            Err(error) => return Err(error),
        };

        if state != reported {
            report_state(&plan.instance_lock, &state);
            reported = state;
        }
        let should_continue = stop.pause(pause);
        if !should_continue {
            return Ok(None);
        }
    }
}

/// The outcome of one poll of the database.
enum Step {
    /// The server with this host name is the primary.
    Following(String),
    NoPrimary,
    TakenOver(Box<DriveBackup>),
}

struct PrimaryWatch<'a> {
    plan: &'a StandbyPlan,
    backup: DriveBackup,
    deps: LogDeps,
    candidate: Candidate,
    has_seen_primary: bool,
    /// When this standby first saw that the database no longer knows the primary.
    database_lost_at: Option<Instant>,
    following: Arc<Following>,
    follower: Worker<Stop>,
}

/// What the watch shares with the thread that follows the backup.
#[derive(Default)]
struct Following {
    /// True while another server is the primary and the database confirms that the backup exists.
    is_enabled: AtomicBool,
    /// True if the last attempt to catch up succeeded, and the disk has room for a primary's writes.
    is_ready: AtomicBool,
}

impl<'a> PrimaryWatch<'a> {
    fn start(plan: &'a StandbyPlan) -> Result<Self> {
        let backup = start::prepare(&plan.store, &plan.backup)?;
        let backup = backup.ok_or_else(|| Error::invalid("--cluster requires --backup"))?;

        let deps = log_deps(&plan.store)?;
        let identity = ServerIdentity {
            host: actor::host_name(),
            fingerprint: fingerprint(&backup, &deps),
            instance_lock: plan.instance_lock.name().to_owned(),
            times: LeaseTimes::default(),
        };
        let candidate = Candidate::new(&plan.database, identity)?;

        let following = Arc::<Following>::default();
        let standby = Standby::new(&plan.store.data, &deps, &backup.deps);
        let (data, shared) = (plan.store.data.clone(), following.clone());
        let run = move |stop: &Stop| follow_backup(standby, &data, &shared, stop);
        let follower = Worker::spawn("larder-follow", &Arc::default(), run)?;

        Ok(Self {
            plan,
            backup,
            deps,
            candidate,
            has_seen_primary: false,
            database_lost_at: None,
            following,
            follower,
        })
    }

    fn step(&mut self) -> Result<Step> {
        let primary = self.candidate.poll()?;
        self.following
            .is_enabled
            .store(primary.has_backup && !primary.is_vacant, Ordering::Relaxed);
        if !primary.is_vacant {
            self.has_seen_primary = true;
            self.database_lost_at = None;
            // A report that fails must not delay a takeover. The primary raises the problem.
            if self.following.is_ready.load(Ordering::Relaxed)
                && let Err(error) = self.candidate.report_ready()
            {
                tracing::warn!(%error, "cannot tell the primary that this standby is ready");
            }
            return Ok(Step::Following(primary.host));
        }

        if !self.has_seen_primary && Instant::now() < self.plan.earliest_takeover {
            return Ok(Step::NoPrimary);
        }
        // An empty host means that the database knows of no primary, not even a former one.
        let is_database_lost = self.has_seen_primary && primary.host.is_empty();
        if is_database_lost {
            let lost_at = self.database_lost_at.get_or_insert_with(Instant::now);
            if lost_at.elapsed() < LOST_DATABASE_DELAY {
                return Ok(Step::NoPrimary);
            }
        }

        let url = &self.backup.record.url;
        let standby = Standby::new(&self.plan.store.data, &self.deps, &self.backup.deps);
        let epoch = standby.latest_epoch().map_err(|error| error.context(url))?;
        let is_location_empty = epoch == 0;
        if primary.has_backup && is_location_empty {
            return Err(Error::invalid(format!(
                "this drive's backup is not at {url}"
            )));
        }

        let Some(primary_lease) = self
            .candidate
            .take_over(epoch, larder_system::random::array())?
        else {
            return Ok(Step::NoPrimary);
        };
        self.follower.shut_down();
        Ok(Step::TakenOver(Box::new(DriveBackup {
            primary_lease: Some(Arc::new(primary_lease)),
            ..self.backup.clone()
        })))
    }
}

/// Returns a fingerprint of the keys and backup location, which all of a drive's servers must
/// share. The endpoint is excluded, because each server may reach the bucket through a different
/// one.
fn fingerprint(backup: &DriveBackup, deps: &LogDeps) -> String {
    let mut fingerprint = blake3::Hasher::new_derive_key("larder: mark of a drive in its database");
    fingerprint
        .update(&backup.record.key)
        .update(&deps.key.unwrap_or_default());
    let location = backup.record.url.split('?').next().unwrap_or_default();
    fingerprint
        .update(location.as_bytes())
        .finalize()
        .to_string()
}

/// Keeps the data directory caught up with the backup while that is enabled, until `stop` is set.
/// Polls more often until the first attempt, so that it starts promptly.
fn follow_backup(mut standby: Standby, data: &Path, following: &Following, stop: &Stop) {
    let mut is_failing = false;
    let mut pause = POLL_INTERVAL;
    while workers::idle(|| stop.pause(pause)) {
        if !following.is_enabled.load(Ordering::Relaxed) {
            continue;
        }
        let followed = stop.scope(|| standby.catch_up());
        if let Err(error) = &followed
            && !is_failing
            && !stop.is_set()
        {
            tracing::warn!(%error, "cannot follow the backup");
        }
        is_failing = followed.is_err();

        let is_ready = !is_failing && !is_disk_full(data);
        following.is_ready.store(is_ready, Ordering::Relaxed);
        pause = FOLLOW_INTERVAL;
    }
}
