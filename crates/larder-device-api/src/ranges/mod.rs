//! Grants ranges of node IDs to devices, so that they can create nodes while offline.
//!
//! Each range is granted to only one device. The number of ranges is finite, so each user receives
//! a limited number per hour.

mod gap;

use crate::Service;
use gap::{Gap, has_nodes};
use http::{Response, StatusCode, request};
use larder_api_common::{Body, Failure, Incoming, MAX_BODY_BYTES, response};
use larder_core::{DAY_NS, Error, ErrorKind, NodeId, ProjectNumber, RANGE_BITS, Result, Timestamp};
use larder_device_proto::WireIdRange;
use larder_drive::{Actor, Drive, Frontend};
use larder_services::Caller;
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings;
use larder_store::{Durability, Expect, Op};
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The number of ranges. Range 0 belongs to the server.
const RANGE_COUNT: u32 = 1 << (u64::BITS - RANGE_BITS);
/// Seconds per range. The next range granted is never lower than the number of these periods since
/// [`EPOCH_SECS`].
///
/// A server restored from a backup has forgotten the ranges that it granted after the backup, and
/// this rule stops it from granting them again. The exception is a range that was granted ahead of
/// time because several were requested within a minute. At this rate, the ranges last for 34 years.
const SECS_PER_RANGE: i64 = 64;
/// IDs are also accepted from this many ranges after the last known one, which is 36 hours' worth.
/// Those ranges may have been granted ahead of time by a server that was then restored from a
/// backup.
const MAX_FORGOTTEN_RANGES: u32 = 2048;
/// How far the clock may be ahead of known time and still determine which ranges are granted.
///
/// Known time is the drive's own clock, which is protected against wall clock jumps. It lags behind
/// after an old backup is restored, so the wall clock must be allowed some lead. A lead of this
/// size skips fewer ranges than `gap::MIN_GAP_RANGES`, so granting simply continues in sequence.
const MAX_CLOCK_LEAD_NS: i64 = 2 * 365 * DAY_NS;
/// 2026-01-01T00:00:00Z, in seconds of Unix time.
const EPOCH_SECS: i64 = 1_767_225_600;
/// Number of ranges that one user's devices can receive per hour of uptime. At that rate,
/// exhausting all ranges takes at least 30 years. A device requests a range each time it starts.
const RANGES_PER_HOUR: u32 = 64;
const HOUR: Duration = Duration::from_secs(3600);
/// Expired quota windows are pruned once this many users are being tracked.
const PRUNE_THRESHOLD: usize = 1024;
/// Maximum number of attempts when racing with concurrent grants.
const MAX_ATTEMPTS: usize = 256;

/// The request body, which has no fields yet.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RangeRequest {}

/// Validates the body of a range request.
pub(crate) async fn read_request(head: &request::Parts, body: Incoming) -> Result<(), Failure> {
    response::read_json(&head.headers, body, MAX_BODY_BYTES)
        .await
        .map(|RangeRequest {}| ())
}

/// Grants a range to the calling device.
pub(crate) async fn grant(
    service: Arc<Service>,
    quotas: Arc<RangeQuotas>,
    caller: Caller,
) -> Result<Response<Body>, Failure> {
    let shared = service.clone();
    let range = service
        .queue
        .call_checked::<_, Error>(move || reuse_or_grant(&shared, &quotas, &caller))
        .await?;
    Ok(response::json(StatusCode::OK, &WireIdRange { range }))
}

/// The number of ranges that each user received recently in each project.
#[derive(Default)]
pub(crate) struct RangeQuotas(Mutex<HashMap<(ProjectNumber, String), QuotaWindow>>);

/// A user's current one-hour quota window.
struct QuotaWindow {
    started_at: Duration,
    granted: u32,
}

impl RangeQuotas {
    /// Counts a range against the quota of `user`. `now` is the machine's uptime.
    ///
    /// # Errors
    /// `Unavailable` if the user's quota for this hour is exhausted.
    fn charge(&self, project: ProjectNumber, user: &str, now: Duration) -> Result<()> {
        let mut windows = self.0.lock();
        if windows.len() >= PRUNE_THRESHOLD {
            windows.retain(|_, window| now.saturating_sub(window.started_at) < HOUR);
        }

        let window = windows
            .entry((project, user.to_owned()))
            .or_insert(QuotaWindow {
                started_at: now,
                granted: 0,
            });
        let elapsed = now.saturating_sub(window.started_at);
        if elapsed >= HOUR {
            *window = QuotaWindow {
                started_at: now,
                granted: 0,
            };
        } else if window.granted >= RANGES_PER_HOUR {
            let message = format!(
                "{user}'s devices have used all {RANGES_PER_HOUR} id ranges allowed per hour"
            );
            return Err(Error::unavailable(message).with_retry_after(Some(HOUR - elapsed)));
        }

        window.granted += 1;
        Ok(())
    }

    /// Refunds a range to the quota of `user`, after the grant has failed.
    fn refund(&self, project: ProjectNumber, user: &str) {
        if let Some(window) = self.0.lock().get_mut(&(project, user.to_owned())) {
            window.granted = window.granted.saturating_sub(1);
        }
    }
}

/// Returns the device's previous range if it is still unused and recent enough, and otherwise
/// grants a new one.
fn reuse_or_grant(service: &Service, quotas: &RangeQuotas, caller: &Caller) -> Result<u32> {
    let drive = &service.drive;
    if let Some(device) = caller.token() {
        let record = drive
            .catalog()
            .record(RawTable::Settings, &settings::device_range(&device.id))?;
        let range = parse_range(record.as_deref())?;
        let was_granted = range > 0;
        if was_granted && range >= min_range_now(drive) && !has_nodes(drive, range)? {
            return Ok(range);
        }
    }
    quotas.charge(service.number, &caller.user, drive.clock().monotonic())?;
    // Refund failed grants. A device keeps retrying while the disk is full, and must get a range as
    // soon as there is space.
    grant_new(drive, caller).inspect_err(|_| quotas.refund(service.number, &caller.user))
}

fn grant_new(drive: &Drive, caller: &Caller) -> Result<u32> {
    let actor = Actor::new(Frontend::Api, 0, 0, caller.user.as_str());
    let device_key = caller
        .token()
        .map(|device| settings::device_range(&device.id));

    for _ in 0..MAX_ATTEMPTS {
        let grant = Grant::next(drive)?;
        let record = |key, value| Op::SetRecord {
            table: RawTable::Settings,
            key,
            value: Some(value),
        };
        let mut ops = vec![record(grant.key.to_vec(), grant.new_value)];
        if let Some(key) = &device_key {
            ops.push(record(key.clone(), grant.range.to_string().into_bytes()));
        }

        let expect = vec![Expect::Record(
            RawTable::Settings,
            grant.key.to_vec(),
            grant.old_value,
        )];
        match drive.commit(&actor, expect, ops, Durability::Power) {
            Ok(_) => return Ok(grant.range),
            Err(error) if error.kind() == ErrorKind::Conflict => {}
            Err(error) => return Err(error),
        }
    }
    Err(Error::unavailable(
        "too many devices are requesting id ranges at the same time",
    ))
}

/// Parses a record that contains a range of ids. Returns 0 if the record is missing.
///
/// # Errors
/// `Corrupt` if it is not a number.
fn parse_range(record: Option<&[u8]>) -> Result<u32> {
    let Some(record) = record else { return Ok(0) };
    let number = std::str::from_utf8(record)
        .ok()
        .and_then(|text| text.parse().ok());
    number.ok_or_else(|| Error::corrupt("damaged record of granted id ranges"))
}

/// A free range, and the update to the record that grants it. The record must still have its old
/// value when the update is committed.
struct Grant {
    range: u32,
    key: &'static [u8],
    old_value: Option<Vec<u8>>,
    new_value: Vec<u8>,
}

impl Grant {
    fn next(drive: &Drive) -> Result<Self> {
        let record = |key| drive.catalog().record(RawTable::Settings, key);
        let old_value = record(settings::LAST_RANGE)?;
        let lowest = min_range_now(drive);
        let last = parse_range(old_value.as_deref())?;

        let skipped = record(settings::SKIPPED_RANGES)?;
        if let Some(gap) = Gap::find(drive, skipped.as_deref(), lowest..last)? {
            let new_value = gap.encode_rest();
            return Ok(Self {
                range: gap.next,
                key: settings::SKIPPED_RANGES,
                old_value: skipped,
                new_value,
            });
        }

        let mut range = (last + 1).max(lowest);
        // Skip ranges that a device has used but the server has forgotten granting.
        while range < RANGE_COUNT && has_nodes(drive, range)? {
            range += 1;
        }
        if range >= RANGE_COUNT {
            return Err(Error::new(
                ErrorKind::NoSpace,
                "no id ranges are left: all have been granted",
            ));
        }

        Ok(Self {
            range,
            key: settings::LAST_RANGE,
            old_value,
            new_value: range.to_string().into_bytes(),
        })
    }
}

/// Returns the lowest range that may be granted now.
fn min_range_now(drive: &Drive) -> u32 {
    let known_time = drive.retention().known_now();
    let clock = drive.now();
    let is_plausible = (0..=MAX_CLOCK_LEAD_NS).contains(&clock.0.saturating_sub(known_time.0));
    min_range_at(if is_plausible { clock } else { known_time })
}

/// Returns the lowest range that may be granted at `now`, or 0 if the clock is out of bounds.
fn min_range_at(now: Timestamp) -> u32 {
    let range = (now.0 / 1_000_000_000 - EPOCH_SECS) / SECS_PER_RANGE;
    u32::try_from(range)
        .ok()
        .filter(|range| *range < RANGE_COUNT)
        .unwrap_or(0)
}

/// The ID ranges that have been granted, as far as the server can tell.
pub(crate) struct GrantedRanges {
    last: u32,
}

impl GrantedRanges {
    /// Returns all ranges up to the current time.
    ///
    /// # Errors
    /// `Corrupt` if the record is damaged; errors from the catalog.
    pub(crate) fn load(drive: &Drive) -> Result<Self> {
        let last = parse_range(
            drive
                .catalog()
                .record(RawTable::Settings, settings::LAST_RANGE)?
                .as_deref(),
        )?;
        // A server restored from a backup has forgotten the ranges that it granted after the
        // backup, so all ranges up to the current time count as granted.
        Ok(GrantedRanges {
            last: last.max(min_range_now(drive)),
        })
    }

    /// Returns true if a node could have been created with this ID. In the server's own range, that
    /// is true of every ID that it has ever assigned, because a device may still have a node that
    /// the server no longer remembers.
    ///
    /// # Errors
    /// `Corrupt` for damaged data, and catalog errors.
    pub(crate) fn contains(&self, drive: &Drive, id: NodeId) -> Result<bool> {
        match id.0 >> RANGE_BITS {
            0 => drive.catalog().was_id_assigned(id),
            range => Ok(range <= u64::from(self.last) + u64::from(MAX_FORGOTTEN_RANGES)),
        }
    }
}
