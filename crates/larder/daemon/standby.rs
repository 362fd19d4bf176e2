//! A server that waits for its turn: it watches the owner of the drive in the database, keeps its data
//! directory close to the copy, and takes over. It opens no port, and takes nothing over that it cannot serve
//! because the bucket is away or the keys are others.

use super::sd_notify;
use crate::actor;
use crate::config::StoreSettings;
use crate::config::copy::CopyConfig;
use crate::config::copy_record::DriveCopy;
use crate::copy::start;
use crate::drive::open_drive::log_parts;
use crate::drive::seat::{BLOCKED, Seat};
use larder_core::{Error, Result, Stop};
use larder_drive::Worker;
use larder_engines::postgres::{Applicant, Candidate, LeaseTimes, PostgresUrl};
use larder_store::log::LogParts;
use larder_store::log::copy::Standby;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Interval at which the owner is looked at. A hand-over takes this much longer.
const WATCH_PERIOD: Duration = Duration::from_millis(200);
/// The pause after the database or the bucket has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// Interval at which the data directory follows the copy.
const FOLLOW_PERIOD: Duration = Duration::from_secs(5);

/// What a server needs to wait for its turn.
pub struct StandbyPlan {
    pub store: StoreSettings,
    pub copy: CopyConfig,
    pub database: PostgresUrl,
    pub seat: Arc<Seat>,
    /// Until this time, it leaves the drive to others.
    pub earliest: Instant,
}

/// Says what the server is doing: in its seat, to systemd, and in the log.
pub fn report(seat: &Seat, state: &str) {
    let state = state.replace('\n', " ");
    seat.show(&state);
    sd_notify::notify(&format!("STATUS={state}"));
    if state.starts_with(BLOCKED) {
        tracing::warn!(state, "cannot take over");
    } else {
        tracing::info!(state, "role changed");
    }
}

/// Blocks until this server has taken over, and returns the copy with its tail; `None` if it was stopped.
///
/// # Errors
/// `Invalid` if the copy or a key is not the drive's; `Denied` if the database or the bucket refuses this
/// server; `Unsupported` if it needs an upgrade.
pub fn await_turn(plan: &StandbyPlan, stop: &Stop) -> Result<Option<DriveCopy>> {
    let mut watch = None;
    let mut reported = String::new();
    loop {
        let step = stop.during(|| match &mut watch {
            Some(watch) => OwnerWatch::step(watch),
            None => watch.insert(OwnerWatch::begin(plan)?).step(),
        });
        let (state, pause) = match step {
            Ok(Step::TakenOver(copy)) => return Ok(Some(*copy)),
            Ok(Step::Owner(host)) => (format!("standby; the owner is {host}"), WATCH_PERIOD),
            Ok(Step::Vacant) => ("standby; the drive has no owner".to_owned(), WATCH_PERIOD),
            Err(error) if error.is_passing() => (format!("{BLOCKED}: {error}"), FAILURE_PAUSE),
            Err(error) => return Err(error),
        };
        if state != reported {
            report(&plan.seat, &state);
            reported = state;
        }
        if !stop.pause(pause) {
            return Ok(None);
        }
    }
}

enum Step {
    Owner(String),
    Vacant,
    TakenOver(Box<DriveCopy>),
}

struct OwnerWatch<'a> {
    plan: &'a StandbyPlan,
    copy: DriveCopy,
    parts: LogParts,
    candidate: Candidate,
    has_seen_owner: bool,
    /// True while another server owns the drive, and the database has confirmed its copy.
    follows: Arc<AtomicBool>,
    follower: Worker<Stop>,
}

impl<'a> OwnerWatch<'a> {
    fn begin(plan: &'a StandbyPlan) -> Result<Self> {
        let copy = start::prepare(&plan.store, &plan.copy)?;
        let copy = copy.ok_or_else(|| Error::invalid("--drive needs --copy"))?;
        let parts = log_parts(&plan.store)?;
        let applicant = Applicant {
            host: actor::host_name(),
            mark: mark(&copy, &parts),
            seat: plan.seat.name().to_owned(),
            times: LeaseTimes::default(),
        };
        let candidate = Candidate::new(&plan.database, applicant)?;
        let follows = Arc::<AtomicBool>::default();
        let standby = Standby::new(&plan.store.data, &parts, &copy.parts);
        let is_wanted = follows.clone();
        let run = move |stop: &Stop| follow(standby, &is_wanted, stop);
        let follower = Worker::spawn("larder-follow", &Arc::default(), run)?;
        Ok(Self { plan, copy, parts, candidate, has_seen_owner: false, follows, follower })
    }

    fn step(&mut self) -> Result<Step> {
        let owner = self.candidate.watch()?;
        self.follows.store(owner.has_copy && !owner.is_vacant, Ordering::Relaxed);
        if !owner.is_vacant {
            self.has_seen_owner = true;
            return Ok(Step::Owner(owner.host));
        }
        if !self.has_seen_owner && Instant::now() < self.plan.earliest {
            return Ok(Step::Vacant);
        }
        let url = &self.copy.record.url;
        let standby = Standby::new(&self.plan.store.data, &self.parts, &self.copy.parts);
        let generation = standby.last_generation().map_err(|error| error.about(url))?;
        if owner.has_copy && generation == 0 {
            return Err(Error::invalid(format!("the copy of this drive is not at {url}")));
        }
        let Some(ownership) = self.candidate.take_over(generation, crate::random::array())? else {
            return Ok(Step::Vacant);
        };
        self.follower.end();
        Ok(Step::TakenOver(Box::new(DriveCopy { tail: Some(Arc::new(ownership)), ..self.copy.clone() })))
    }
}

/// Returns what all servers of a drive have in common. Each may reach the bucket at another endpoint.
fn mark(copy: &DriveCopy, parts: &LogParts) -> String {
    let mut mark = blake3::Hasher::new_derive_key("larder: mark of a drive in its database");
    mark.update(&copy.record.key).update(&parts.key.unwrap_or_default());
    let place = copy.record.url.split('?').next().unwrap_or_default();
    mark.update(place.as_bytes()).finalize().to_string()
}

fn follow(mut standby: Standby, is_wanted: &AtomicBool, stop: &Stop) {
    let mut is_failing = false;
    let mut pause = WATCH_PERIOD;
    while stop.pause(pause) {
        if !is_wanted.load(Ordering::Relaxed) {
            continue;
        }
        let followed = stop.during(|| standby.follow());
        if let Err(error) = &followed
            && !is_failing
            && !stop.is_set()
        {
            tracing::warn!(%error, "cannot follow the copy");
        }
        is_failing = followed.is_err();
        pause = FOLLOW_PERIOD;
    }
}
