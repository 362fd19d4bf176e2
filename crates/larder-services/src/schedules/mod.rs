//! Creates, lists, updates and removes schedules. `runs` hands each run to the device or server
//! that executes it.
//!
//! The time of the next run is stored, and recomputed if the clock is set back or the time zone
//! rules change.

mod runs;

pub use runs::{ClaimedRun, RunClaim, RunReport};

use crate::callers::{Caller, SERVER};
use crate::records::{
    FolderPair, Precondition, Prepared, REMOVAL_BATCH_SIZE, RecordChanges, RecordPage, Records,
    Schedule, ScheduledRun, ScheduledTask, ServerTask, Token, TokenKind, UnknownFields, Versioned,
};
use crate::tokens::Tokens;
use crate::{SharedDeps, retry};
use jiff::tz::TimeZone;
use larder_core::{Error, ErrorKind, HOUR_NS, Result, Timestamp};
use larder_drive::{Clock, Drive};
use larder_policy::schedule::Timing;
use larder_store::catalog::{RecordCursor, RecordRange};
use std::sync::Arc;

/// The maximum number of schedules per user. The server's own schedules have the same limit.
const MAX_SCHEDULES: u64 = 100;
/// The maximum length of a folder path in bytes, matching `PATH_MAX` on Linux.
const MAX_PATH_BYTES: usize = 4096;
/// If the clock is set back by less than this, a run that has already started is not repeated.
const CLOCK_SETBACK_TOLERANCE_NS: i64 = HOUR_NS;

/// The parameters of a new schedule.
#[derive(Clone, Debug)]
pub struct ScheduleSpec {
    /// The task to run.
    pub task: ScheduledTask,
    /// When the schedule runs, or `None` if the device watches its folder and syncs on every
    /// change.
    pub timing: Option<Timing>,
    /// The name of the time zone, such as `Europe/Berlin`.
    pub time_zone: String,
}

/// Manages the schedules of devices and of the server, and their runs.
///
/// If schedules are restricted to admins, changes by other users fail with `Denied`.
pub struct Schedules {
    records: Records,
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    tokens: Arc<Tokens>,
    is_admin_only: bool,
}

impl Schedules {
    pub(crate) fn new(deps: &SharedDeps, tokens: &Arc<Tokens>, is_admin_only: bool) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            home: deps.home.clone(),
            clock: deps.clock.clone(),
            random: deps.random,
            tokens: tokens.clone(),
            is_admin_only,
        })
    }

    /// Returns true if the caller manages the schedules of other users.
    fn manages_all(&self, caller: &Caller) -> bool {
        self.is_admin_only && caller.manages_all_tokens()
    }

    /// Checks that the caller may change schedules.
    ///
    /// # Errors
    /// `Denied`.
    pub fn require_manager(&self, caller: &Caller) -> Result<()> {
        if self.is_admin_only && !self.manages_all(caller) {
            return Err(Error::denied(
                "only admins may manage schedules on this server",
            ));
        }
        Ok(())
    }

    /// Prepares a new schedule for the caller's user or for the server.
    ///
    /// # Errors
    /// `Invalid` for an unknown time zone, a bad path, or a server task without a time; `NotFound`
    /// if the user has no such device; `Denied` for a server task if `caller` is not an admin, or
    /// if there are already 100 schedules; catalog errors.
    pub fn create(&self, caller: &Caller, spec: &ScheduleSpec) -> Result<Prepared<Schedule>> {
        self.require_manager(caller)?;
        let ScheduleSpec {
            task,
            timing,
            time_zone,
        } = spec.clone();
        let zone = TimeZone::get(&time_zone)
            .ok()
            .filter(|zone| !zone.is_unknown())
            .and_then(|zone| zone.iana_name().map(str::to_owned))
            .ok_or_else(|| {
                Error::invalid(format!(
                    "unknown time zone {time_zone:?}: expected a name such as Europe/Berlin"
                ))
            })?;

        let mut changes = RecordChanges::default();
        let user = match &task {
            ScheduledTask::Sync(folders) => {
                check_paths(folders)?;
                // These preconditions prevent creating a schedule for a device or user that is
                // being removed.
                let device = self.managed_device(caller, &folders.device)?;
                changes.require_unchanged(&device);
                changes.require_unchanged(&self.records.user(&device.record.user)?);
                device.record.user
            }
            ScheduledTask::Server(_) => {
                caller.require_admin()?;
                if timing.is_none() {
                    return Err(Error::invalid("a server task needs a time"));
                }
                SERVER.to_owned()
            }
        };

        let guard = self.records.guard(&guard_name(&user))?;
        if guard.record.count >= MAX_SCHEDULES {
            return Err(Error::denied(format!(
                "there are already {MAX_SCHEDULES} schedules: remove one first"
            )));
        }

        let now = self.clock.now();
        let schedule = Schedule {
            id: Token::new_id(self.random),
            user,
            task,
            timing,
            time_zone: zone,
            created_at: now,
            is_enabled: false,
            next_run: None,
            started_up_to: now,
            current_run: None,
            last_run: None,
            unknown_fields: UnknownFields::new(),
        };
        let schedule = enable(schedule, now);

        changes.put(&schedule, Precondition::Absent);
        changes.set_count(&guard, guard.record.count + 1);
        changes.audit(caller.audit_event("schedule-made", &schedule.id));
        Ok(Prepared {
            value: schedule,
            changes,
            records: self.records.clone(),
        })
    }

    fn managed_device(&self, caller: &Caller, id: &str) -> Result<Versioned<Token>> {
        let device = self.tokens.find(caller, id)?;
        let is_managed = (device.record.user == caller.user || self.manages_all(caller))
            && device.record.kind == TokenKind::Device;
        if !is_managed {
            return Err(Error::not_found(format!("you have no device {id}")));
        }
        Ok(device)
    }

    /// Returns a page of schedules, in no particular order: the server's own if `for_server` is
    /// true, and otherwise the schedules that the caller manages.
    ///
    /// # Errors
    /// `Denied` for the server's schedules if the caller is not an admin; `Corrupt` for a damaged
    /// record; catalog errors.
    pub fn list(
        &self,
        caller: &Caller,
        for_server: bool,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Schedule>> {
        if for_server {
            caller.require_admin()?;
            return self
                .records
                .list(Some(Schedule::BY_USER), user_range(SERVER), after, limit);
        }
        if self.manages_all(caller) {
            let mut page: RecordPage<Schedule> =
                self.records
                    .list(Some(Schedule::BY_USER), RecordRange::All, after, limit)?;
            page.items.retain(|schedule| schedule.user != SERVER);
            return Ok(page);
        }
        let own = user_range(&caller.user);
        self.records
            .list(Some(Schedule::BY_USER), own, after, limit)
    }

    /// Returns one of the user's schedules. Admins can also access the server's schedules.
    fn schedule(&self, caller: &Caller, id: &str) -> Result<Versioned<Schedule>> {
        let found: Option<Versioned<Schedule>> = self.records.find(id.as_bytes())?;
        let is_visible = |user: &str| {
            let is_managed = if user == SERVER {
                caller.require_admin().is_ok()
            } else {
                self.manages_all(caller)
            };
            user == caller.user || is_managed
        };
        let visible = found.filter(|stored| is_visible(&stored.record.user));
        visible.ok_or_else(|| Error::not_found(format!("there is no schedule {id}")))
    }

    /// Enables or disables a schedule. Disabling it also cancels its run. Returns the changed
    /// schedule.
    ///
    /// # Errors
    /// `NotFound` for an unknown schedule, or one that belongs to another user; catalog errors.
    pub fn set_enabled(&self, caller: &Caller, id: &str, is_enabled: bool) -> Result<Schedule> {
        self.require_manager(caller)?;

        retry(|| {
            let Versioned {
                version,
                record: schedule,
            } = self.schedule(caller, id)?;
            if schedule.is_enabled == is_enabled {
                // The commit that made this change may not be durable yet.
                self.records.wait_durable()?;
                return Ok(schedule);
            }

            let event = if is_enabled {
                "schedule-enabled"
            } else {
                "schedule-disabled"
            };
            let mut changes = RecordChanges::default();
            let schedule = if is_enabled {
                enable(schedule, self.clock.now())
            } else {
                let canceled_run = runs::audit_cancellation(caller, &schedule, &mut changes);
                Schedule {
                    is_enabled,
                    next_run: None,
                    current_run: None,
                    last_run: canceled_run.or(schedule.last_run),
                    ..schedule
                }
            };

            changes.put(&schedule, Precondition::Version(version));
            changes.audit(caller.audit_event(event, id));
            self.records.commit(changes)?;
            Ok(schedule)
        })
    }

    /// Prepares an immediate run of a schedule, even outside its time window. Changes nothing if
    /// the schedule is already running.
    ///
    /// # Errors
    /// Errors from [`Schedules::set_enabled`]; `Denied` if the schedule is disabled.
    pub fn run_now(&self, caller: &Caller, id: &str) -> Result<Prepared<Schedule>> {
        self.require_manager(caller)?;
        let Versioned {
            version,
            record: mut schedule,
        } = self.schedule(caller, id)?;
        if !schedule.is_enabled {
            return Err(Error::denied(format!(
                "schedule {id} is disabled: enable it first"
            )));
        }

        let mut changes = RecordChanges::default();
        let is_running = schedule
            .current_run
            .as_ref()
            .is_some_and(|run| run.lease_id.is_some());
        if !is_running {
            // A run without a lease is waiting to be claimed as soon as it is due.
            let now = self.clock.now();
            schedule.current_run = Some(ScheduledRun {
                lease_id: None,
                started_at: now,
                failures: 0,
                due_at: now,
            });
            changes.put(&schedule, Precondition::Version(version));
        }

        Ok(Prepared {
            value: schedule,
            changes,
            records: self.records.clone(),
        })
    }

    /// Removes a schedule, which also cancels its run.
    ///
    /// # Errors
    /// `NotFound`, as for [`Schedules::set_enabled`]; catalog errors.
    pub fn remove(&self, caller: &Caller, id: &str) -> Result<()> {
        self.require_manager(caller)?;
        retry(|| {
            let schedule = self.schedule(caller, id)?;
            let mut changes = RecordChanges::default();
            runs::audit_cancellation(caller, &schedule.record, &mut changes);
            changes.audit(caller.audit_event("schedule-removed", id));
            self.remove_schedules(changes, &[schedule])
        })
    }

    /// Removes all schedules of a user.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn remove_for_user(&self, user: &str) -> Result<()> {
        retry(|| {
            let all: Vec<Versioned<Schedule>> = self
                .records
                .all(Some(Schedule::BY_USER), &user_range(user))?;
            for batch in all.chunks(REMOVAL_BATCH_SIZE) {
                self.remove_schedules(RecordChanges::default(), batch)?;
            }
            Ok(())
        })
    }

    /// Adds the removal of one user's schedules to `changes`, and commits.
    fn remove_schedules(
        &self,
        mut changes: RecordChanges,
        schedules: &[Versioned<Schedule>],
    ) -> Result<()> {
        let Some(first) = schedules.first() else {
            return Ok(());
        };
        let guard = self.records.guard(&guard_name(&first.record.user))?;
        for schedule in schedules {
            changes.remove(schedule);
        }
        changes.set_count(
            &guard,
            guard.record.count.saturating_sub(schedules.len() as u64),
        );
        self.records.commit(changes)
    }

    /// Returns true if an enabled schedule runs this server task.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn is_scheduled(&self, task: ServerTask) -> Result<bool> {
        let all: Vec<Versioned<Schedule>> = self
            .records
            .all(Some(Schedule::BY_USER), &user_range(SERVER))?;
        let wanted = ScheduledTask::Server(task);
        Ok(all
            .iter()
            .any(|stored| stored.record.is_enabled && stored.record.task == wanted))
    }

    /// Recomputes the next run of every schedule, and removes the schedules of devices that no
    /// longer exist. Call this after the clock has been set back. [`crate::Services::sweep`] also
    /// calls it.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn reschedule_all(&self) -> Result<()> {
        self.records.for_each(|stored: Versioned<Schedule>| {
            let runner_exists = match stored.record.task.device() {
                Some(device) => self.records.has_token(device.as_bytes())?,
                None => true,
            };
            let result = if runner_exists {
                self.reschedule(stored)
            } else {
                self.remove_schedules(RecordChanges::default(), &[stored])
            };
            match result {
                // The schedule was updated concurrently, so it is up to date.
                Err(error) if error.kind() == ErrorKind::Conflict => Ok(()),
                result => result,
            }
        })
    }

    fn reschedule(&self, stored: Versioned<Schedule>) -> Result<()> {
        let renewed = runs::with_next_run(stored.record.clone(), self.clock.now());
        if renewed == stored.record {
            return Ok(());
        }
        let mut changes = RecordChanges::default();
        changes.put(&renewed, Precondition::Version(stored.version));
        self.records.commit(changes)
    }
}

/// Returns the schedule, enabled as of `now`.
fn enable(schedule: Schedule, now: Timestamp) -> Schedule {
    let schedule = Schedule {
        is_enabled: true,
        started_up_to: now,
        next_run: Some(now),
        ..schedule
    };
    // A watched folder keeps `now` as its next run. For any other schedule, the next run is
    // computed from its timing.
    runs::with_next_run(schedule, now)
}

fn check_paths(folders: &FolderPair) -> Result<()> {
    for (name, path) in [
        ("local_path", &folders.local_path),
        ("remote_path", &folders.remote_path),
    ] {
        if path.is_empty() || path.len() > MAX_PATH_BYTES || path.contains(char::is_control) {
            let rule = "expected 1 to 4096 bytes of text without control characters";
            return Err(Error::invalid(format!("{name}: {rule}")));
        }
    }
    Ok(())
}

/// Returns the name of the guard record that counts the schedules of `user`.
fn guard_name(user: &str) -> String {
    format!("schedules/{user}")
}

fn user_range(user: &str) -> RecordRange {
    RecordRange::Exact(user.as_bytes().to_vec())
}
