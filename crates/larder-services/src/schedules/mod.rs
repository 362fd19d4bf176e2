//! Schedules: makes, lists, changes and removes them. `runs` gives each run to the device or the server that
//! carries it out.
//!
//! The time of the next run is stored. It is computed again if the clock was set back, or if the rules of a
//! time zone have changed.

mod runs;

pub use runs::{ClaimedRun, RunClaim, RunReport};

use crate::callers::{Caller, SERVER};
use crate::records::{
    FolderPair, Precondition, Prepared, REMOVED_AT_ONCE, RecordChanges, RecordPage, Records, Schedule,
    ScheduledRun, ScheduledTask, ServerTask, Token, TokenKind, UnknownFields, Versioned,
};
use crate::tokens::Tokens;
use crate::{ServiceParts, retry};
use jiff::tz::TimeZone;
use larder_core::{Error, ErrorKind, HOUR_NS, Result, Timestamp};
use larder_drive::{Clock, Drive};
use larder_policy::schedule::Timing;
use larder_store::catalog::{RecordCursor, RecordRange};
use std::sync::Arc;

/// The most schedules of a user, and of the server.
const SCHEDULES_MAX: u64 = 100;
/// The longest path of a folder, in bytes. Source: PATH_MAX of Linux.
const PATH_MAX_BYTES: usize = 4096;
/// A run is not repeated if the clock is set back over its time by less than this.
const SET_BACK_NS: i64 = HOUR_NS;

/// A schedule to make.
#[derive(Clone, Debug)]
pub struct NewSchedule {
    /// Its task.
    pub task: ScheduledTask,
    /// When it runs; `None` for a device that watches its folder, and runs on each change.
    pub timing: Option<Timing>,
    /// The name of the time zone, such as `Europe/Berlin`.
    pub time_zone: String,
}

/// The schedules of devices and of the server, with their runs.
pub struct Schedules {
    records: Records,
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    tokens: Arc<Tokens>,
}

impl Schedules {
    pub(crate) fn new(parts: &ServiceParts, tokens: &Arc<Tokens>) -> Arc<Self> {
        Arc::new(Self {
            records: parts.records.clone(),
            home: parts.home.clone(),
            clock: parts.clock.clone(),
            random: parts.random,
            tokens: tokens.clone(),
        })
    }

    /// Prepares a schedule: of the user of `by`, or of the server.
    ///
    /// # Errors
    /// `Invalid` for an unknown time zone, a bad path, and a task of the server without a time; `NotFound`
    /// for a device that the user does not have; `Denied` for a task of the server if `by` is not an admin,
    /// and if there are 100 schedules; errors of the catalog.
    pub fn make(&self, by: &Caller, new: &NewSchedule) -> Result<Prepared<Schedule>> {
        let NewSchedule { task, timing, time_zone } = new.clone();
        let zone = TimeZone::get(&time_zone).ok().filter(|zone| !zone.is_unknown());
        let zone = zone.and_then(|zone| zone.iana_name().map(str::to_owned)).ok_or_else(|| {
            Error::invalid(format!("unknown time zone {time_zone:?}: expected a name such as Europe/Berlin"))
        })?;
        let mut changes = RecordChanges::default();
        let user = match &task {
            ScheduledTask::Sync(folders) => {
                check_paths(folders)?;
                // Expected, so that no schedule is made for a device or a user who is being removed.
                changes.expect(&self.own_device(by, &folders.device)?);
                changes.expect(&self.records.user(&by.user)?);
                by.user.clone()
            }
            ScheduledTask::Server(_) => {
                by.must_be_admin()?;
                if timing.is_none() {
                    return Err(Error::invalid("a task of the server needs a time"));
                }
                SERVER.to_owned()
            }
        };
        let guard = self.records.guard(&guard_of(&user))?;
        if guard.record.count >= SCHEDULES_MAX {
            return Err(Error::denied(format!("there are {SCHEDULES_MAX} schedules: remove one first")));
        }
        let now = self.clock.now();
        let schedule = Schedule {
            id: Token::new_id(self.random),
            user,
            task,
            timing,
            time_zone: zone,
            made: now,
            is_enabled: false,
            next_run: None,
            begun_until: now,
            run: None,
            last: None,
            other: UnknownFields::new(),
        };
        let schedule = enabled(schedule, now);
        changes.put(&schedule, Precondition::Absent);
        changes.count(&guard, guard.record.count + 1);
        changes.note(by.event("schedule-made", &schedule.id));
        Ok(Prepared { value: schedule, changes, records: self.records.clone() })
    }

    fn own_device(&self, by: &Caller, id: &str) -> Result<Versioned<Token>> {
        let device = self.tokens.find(by, id)?;
        let is_own = device.record.user == by.user && device.record.kind == TokenKind::Device;
        is_own.then_some(device).ok_or_else(|| Error::not_found(format!("you have no device {id}")))
    }

    /// Returns a page of the schedules of the caller's user, or of the server's own, in no useful order.
    ///
    /// # Errors
    /// `Denied` for the server's schedules if `by` is not an admin; `Corrupt` for a damaged record; errors of
    /// the catalog.
    pub fn list(
        &self,
        by: &Caller,
        of_server: bool,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Schedule>> {
        if of_server {
            by.must_be_admin()?;
        }
        let user = if of_server { SERVER } else { by.user.as_str() };
        self.records.list(Some(Schedule::BY_USER), of_user(user), after, limit)
    }

    /// Returns a schedule of the caller's user, and for an admin also one of the server.
    fn schedule(&self, by: &Caller, id: &str) -> Result<Versioned<Schedule>> {
        let found: Option<Versioned<Schedule>> = self.records.find(id.as_bytes())?;
        let is_seen = |user: &str| user == by.user || (user == SERVER && by.must_be_admin().is_ok());
        let seen = found.filter(|kept| is_seen(&kept.record.user));
        seen.ok_or_else(|| Error::not_found(format!("there is no schedule {id}")))
    }

    /// Enables or disables a schedule. Disabling it also cancels its run. Returns the changed schedule.
    ///
    /// # Errors
    /// `NotFound` for an unknown schedule, and for one of another user; errors of the catalog.
    pub fn switch(&self, by: &Caller, id: &str, is_enabled: bool) -> Result<Schedule> {
        retry(|| {
            let Versioned { version, record: schedule } = self.schedule(by, id)?;
            if schedule.is_enabled == is_enabled {
                return self.records.wait_durable().map(|()| schedule);
            }
            let event = if is_enabled { "schedule-enabled" } else { "schedule-disabled" };
            let mut changes = RecordChanges::default();
            let schedule = if is_enabled {
                enabled(schedule, self.clock.now())
            } else {
                let last = runs::note_cancelled(by, &schedule, &mut changes).or(schedule.last);
                Schedule { is_enabled, next_run: None, run: None, last, ..schedule }
            };
            changes.put(&schedule, Precondition::Version(version));
            changes.note(by.event(event, id));
            self.records.commit(changes)?;
            Ok(schedule)
        })
    }

    /// Prepares a run of a schedule that begins now, also outside of its window. Changes nothing if the
    /// schedule is running.
    ///
    /// # Errors
    /// Errors of [`Schedules::switch`]; `Denied` for a disabled one.
    pub fn hurry(&self, by: &Caller, id: &str) -> Result<Prepared<Schedule>> {
        let Versioned { version, record: mut schedule } = self.schedule(by, id)?;
        if !schedule.is_enabled {
            return Err(Error::denied(format!("schedule {id} is disabled: enable it first")));
        }
        let mut changes = RecordChanges::default();
        let is_running = schedule.run.as_ref().is_some_and(|run| run.lease.is_some());
        if !is_running {
            let now = self.clock.now();
            schedule.run = Some(ScheduledRun { lease: None, began: now, failures: 0, until: now });
            changes.put(&schedule, Precondition::Version(version));
        }
        Ok(Prepared { value: schedule, changes, records: self.records.clone() })
    }

    /// Removes a schedule, which also cancels its run.
    ///
    /// # Errors
    /// `NotFound`, as for [`Schedules::switch`]; errors of the catalog.
    pub fn remove(&self, by: &Caller, id: &str) -> Result<()> {
        retry(|| {
            let schedule = self.schedule(by, id)?;
            let mut changes = RecordChanges::default();
            runs::note_cancelled(by, &schedule.record, &mut changes);
            changes.note(by.event("schedule-removed", id));
            self.forget_schedules(changes, &[schedule])
        })
    }

    /// Removes all schedules of a user.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn end_schedules_of(&self, user: &str) -> Result<()> {
        retry(|| {
            let all: Vec<Versioned<Schedule>> = self.records.all(Some(Schedule::BY_USER), &of_user(user))?;
            let mut parts = all.chunks(REMOVED_AT_ONCE);
            parts.try_for_each(|part| self.forget_schedules(RecordChanges::default(), part))
        })
    }

    /// Removes schedules of one user with `changes`, which it commits.
    fn forget_schedules(&self, mut changes: RecordChanges, schedules: &[Versioned<Schedule>]) -> Result<()> {
        let Some(first) = schedules.first() else { return Ok(()) };
        let guard = self.records.guard(&guard_of(&first.record.user))?;
        schedules.iter().for_each(|schedule| changes.remove(schedule));
        changes.count(&guard, guard.record.count.saturating_sub(schedules.len() as u64));
        self.records.commit(changes)
    }

    /// Returns true if an enabled schedule runs this task of the server.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn is_scheduled(&self, task: ServerTask) -> Result<bool> {
        let all: Vec<Versioned<Schedule>> = self.records.all(Some(Schedule::BY_USER), &of_user(SERVER))?;
        let wanted = ScheduledTask::Server(task);
        Ok(all.iter().any(|kept| kept.record.is_enabled && kept.record.task == wanted))
    }

    /// Computes the next runs again, and removes the schedules of devices that were removed. Call it after
    /// the clock was set back. [`crate::Team::sweep`] does the same.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn renew_all(&self) -> Result<()> {
        self.records.each(|kept: Versioned<Schedule>| {
            let is_usable = match kept.record.task.device() {
                Some(device) => self.records.has_token(device.as_bytes())?,
                None => true,
            };
            let done = if is_usable {
                self.renew_schedule(kept)
            } else {
                self.forget_schedules(RecordChanges::default(), &[kept])
            };
            match done {
                // It was changed meanwhile, so it is up to date.
                Err(error) if error.kind() == ErrorKind::Conflict => Ok(()),
                done => done,
            }
        })
    }

    fn renew_schedule(&self, kept: Versioned<Schedule>) -> Result<()> {
        let renewed = runs::renewed(kept.record.clone(), self.clock.now());
        if renewed == kept.record {
            return Ok(());
        }
        let mut changes = RecordChanges::default();
        changes.put(&renewed, Precondition::Version(kept.version));
        self.records.commit(changes)
    }
}

/// Returns a schedule that runs from now on.
fn enabled(schedule: Schedule, now: Timestamp) -> Schedule {
    let schedule = Schedule { is_enabled: true, begun_until: now, next_run: Some(now), ..schedule };
    // Only a device that watches its folder begins at once.
    runs::renewed(schedule, now)
}

fn check_paths(folders: &FolderPair) -> Result<()> {
    for (name, path) in [("local_path", &folders.local_path), ("remote_path", &folders.remote_path)] {
        if path.is_empty() || path.len() > PATH_MAX_BYTES || path.contains(char::is_control) {
            let rule = "expected 1 to 4096 bytes of text without control characters";
            return Err(Error::invalid(format!("{name}: {rule}")));
        }
    }
    Ok(())
}

/// Returns the name of the guard that counts the schedules of `user`.
fn guard_of(user: &str) -> String {
    format!("schedules/{user}")
}

fn of_user(user: &str) -> RecordRange {
    RecordRange::Is(user.as_bytes().to_vec())
}
