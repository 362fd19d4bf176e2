//! Grants ranges of node ids to devices, which create nodes while they are offline.
//!
//! Each range is granted to one device only. The number of ranges is finite, so each user receives a limited
//! number per hour.

mod gap;

use crate::Service;
use gap::{Gap, range_with_nodes};
use http::{Response, StatusCode, request};
use larder_api::{BODY_BYTES, Body, Failure, Incoming, answer};
use larder_core::{DAY_NS, Error, ErrorKind, NodeId, ProjectNumber, RANGE_BITS, Result, Timestamp};
use larder_drive::{Actor, Door, Drive};
use larder_protocol::WireRange;
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings;
use larder_store::{Durability, Expect, Op};
use larder_team::Caller;
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The number of ranges. Range 0 belongs to the server.
const RANGES: u32 = 1 << (u64::BITS - RANGE_BITS);
/// Seconds per range. The next range is never lower than the number of such periods since [`SINCE_S`]. A
/// server restored from a backup has forgotten the ranges it granted since, and this rule keeps it from
/// granting them again. The exception is a range that was granted ahead of time, because several were
/// requested within a minute. All ranges last for 34 years.
const RANGE_S: i64 = 64;
/// The number of ranges after the last known one whose ids are accepted, too: 36 hours' worth. They may have
/// been granted ahead of time, and a server restored from a backup has forgotten that.
const FORGOTTEN_MAX: u32 = 2048;
/// The most by which the clock may be ahead of known time and still decide which ranges are granted.
/// Known time stays behind after the restore of an old backup. A clock that is wrong by this much skips fewer
/// ranges than a stretch of skipped ones has, so they are granted in sequence: none is lost.
const AHEAD_MAX_NS: i64 = 2 * 365 * DAY_NS;
/// 2026-01-01T00:00:00Z, in seconds of Unix time.
const SINCE_S: i64 = 1_767_225_600;
/// Ranges that one user's devices can receive in an hour of uptime. Using up all ranges takes at least 30
/// years. A device requests one each time it starts.
const RANGES_AN_HOUR: u32 = 64;
const HOUR: Duration = Duration::from_secs(3600);
/// The number of remembered users at which expired hours are dropped.
const USERS_MAX: usize = 1024;
/// The most attempts against concurrent grants.
const TRIES: usize = 256;

/// The request body, which has no fields yet.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RangeRequest {}

/// Checks the body of a request for a range.
pub(crate) async fn read_request(head: &request::Parts, body: Incoming) -> Result<(), Failure> {
    answer::value(&head.headers, body, BODY_BYTES).await.map(|RangeRequest {}| ())
}

/// Grants a range to the calling device.
pub(crate) async fn grant(
    service: Arc<Service>,
    quotas: Arc<RangeQuotas>,
    caller: Caller,
) -> Result<Response<Body>, Failure> {
    let asked = service.clone();
    let range = service.lane.change::<_, Error>(move || last_or_next(&asked, &quotas, &caller)).await?;
    Ok(answer::json(StatusCode::OK, &WireRange { range }))
}

/// The number of ranges that each user received recently in each project.
#[derive(Default)]
pub(crate) struct RangeQuotas(Mutex<HashMap<(ProjectNumber, String), QuotaWindow>>);

/// The current hour of a user.
struct QuotaWindow {
    since: Duration,
    given: u32,
}

impl RangeQuotas {
    /// Counts a range for `user`. `now` is the time since the machine started.
    ///
    /// # Errors
    /// `Unavailable` if the user's ranges for this hour are used up.
    fn take(&self, project: ProjectNumber, user: &str, now: Duration) -> Result<()> {
        let mut hours = self.0.lock();
        if hours.len() >= USERS_MAX {
            hours.retain(|_, hour| now.saturating_sub(hour.since) < HOUR);
        }
        let hour = hours.entry((project, user.to_owned())).or_insert(QuotaWindow { since: now, given: 0 });
        let passed = now.saturating_sub(hour.since);
        if passed >= HOUR {
            *hour = QuotaWindow { since: now, given: 0 };
        } else if hour.given >= RANGES_AN_HOUR {
            let what = format!("the devices of {user} used all {RANGES_AN_HOUR} id ranges of this hour");
            return Err(Error::unavailable(what).with_retry_after(Some(HOUR - passed)));
        }
        hour.given += 1;
        Ok(())
    }

    /// Takes a range back from the count of `user`, who did not get it.
    fn give_back(&self, project: ProjectNumber, user: &str) {
        if let Some(hour) = self.0.lock().get_mut(&(project, user.to_owned())) {
            hour.given = hour.given.saturating_sub(1);
        }
    }
}

/// Returns the device's last range again if it contains no node and is still recent enough; otherwise grants
/// a new one.
fn last_or_next(service: &Service, quotas: &RangeQuotas, caller: &Caller) -> Result<u32> {
    let drive = &service.drive;
    if let Some(device) = caller.token() {
        let own = drive.catalog().record(RawTable::Settings, &settings::range_of(&device.id))?;
        let range = range_in(own.as_deref())?;
        if range > 0 && range >= due_now(drive) && range_with_nodes(drive, range)? != Some(range) {
            return Ok(range);
        }
    }
    quotas.take(service.number, &caller.user, drive.clock().monotonic())?;
    // A device asks again and again while the disk is full. It must get a range as soon as there is space.
    next(drive, caller).inspect_err(|_| quotas.give_back(service.number, &caller.user))
}

fn next(drive: &Drive, caller: &Caller) -> Result<u32> {
    let actor = Actor::new(Door::Api, 0, 0, caller.user.as_str());
    let own = caller.token().map(|device| settings::range_of(&device.id));
    for _ in 0..TRIES {
        let grant = Grant::next(drive)?;
        let record = |key, value| Op::SetRecord { table: RawTable::Settings, key, value: Some(value) };
        let given = own.clone().map(|own| record(own, grant.range.to_string().into_bytes()));
        let ops = [record(grant.key.to_vec(), grant.after)].into_iter().chain(given).collect();
        let expect = vec![Expect::Record(RawTable::Settings, grant.key.to_vec(), grant.before)];
        match drive.commit(&actor, expect, ops, Durability::Power) {
            Ok(_) => return Ok(grant.range),
            Err(error) if error.kind() == ErrorKind::Conflict => {}
            Err(error) => return Err(error),
        }
    }
    Err(Error::unavailable("too many devices request id ranges at the same time"))
}

/// Parses a record that contains a range of ids. Returns 0 if the record is missing.
///
/// # Errors
/// `Corrupt` if it is not a number.
fn range_in(record: Option<&[u8]>) -> Result<u32> {
    let Some(record) = record else { return Ok(0) };
    let number = std::str::from_utf8(record).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| Error::corrupt("damaged record of granted id ranges"))
}

/// A free range, and the record that must be unchanged when it is granted.
struct Grant {
    range: u32,
    key: &'static [u8],
    before: Option<Vec<u8>>,
    after: Vec<u8>,
}

impl Grant {
    fn next(drive: &Drive) -> Result<Self> {
        let record = |key| drive.catalog().record(RawTable::Settings, key);
        let before = record(settings::LAST_RANGE)?;
        let due = due_now(drive);
        let last = range_in(before.as_deref())?;
        let skipped = record(settings::SKIPPED_RANGES)?;
        if let Some(stretch) = Gap::find(drive, skipped.as_deref(), due..last)? {
            let after = stretch.encode_rest();
            return Ok(Self { range: stretch.next, key: settings::SKIPPED_RANGES, before: skipped, after });
        }
        let mut range = (last + 1).max(due);
        // A device has used it, which the server had forgotten.
        while range < RANGES && range_with_nodes(drive, range)? == Some(range) {
            range += 1;
        }
        if range >= RANGES {
            return Err(Error::new(ErrorKind::NoSpace, "no id ranges are left: all are given away"));
        }
        Ok(Self { range, key: settings::LAST_RANGE, before, after: range.to_string().into_bytes() })
    }
}

/// Returns the lowest range that may be granted now.
fn due_now(drive: &Drive) -> u32 {
    let known = drive.retention().known_now();
    let clock = drive.now();
    let is_plausible = (0..=AHEAD_MAX_NS).contains(&clock.0.saturating_sub(known.0));
    due(if is_plausible { clock } else { known })
}

/// Returns the lowest range that may be granted at `now`, or 0 if the clock is out of bounds.
fn due(now: Timestamp) -> u32 {
    let range = (now.0 / 1_000_000_000 - SINCE_S) / RANGE_S;
    u32::try_from(range).ok().filter(|range| *range < RANGES).unwrap_or(0)
}

/// The ids that were granted, as far as the server knows.
pub(crate) struct Ranges(u32);

impl Ranges {
    /// Returns all ranges up to the current time.
    ///
    /// # Errors
    /// `Corrupt` if the record is damaged; errors from the catalog.
    pub(crate) fn given(drive: &Drive) -> Result<Self> {
        // A server restored from a backup does not remember the ranges it granted since.
        let last = range_in(drive.catalog().record(RawTable::Settings, settings::LAST_RANGE)?.as_deref())?;
        Ok(Ranges(last.max(due_now(drive))))
    }

    /// Returns true if a node may have been created with this id. For the server's own range, these are all
    /// ids it has assigned: a device may still have a node that the server no longer remembers.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; errors from the catalog.
    pub(crate) fn contain(&self, drive: &Drive, id: NodeId) -> Result<bool> {
        match id.0 >> RANGE_BITS {
            0 => drive.catalog().was_given(id),
            range => Ok(range <= u64::from(self.0) + u64::from(FORGOTTEN_MAX)),
        }
    }
}
