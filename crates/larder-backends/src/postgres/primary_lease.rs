//! One term as a drive's primary, with its lease and its WAL tail rows. A term that has ended never
//! resumes.
//!
//! A row counts as stored only after a commit by this process has succeeded. Seeing the row is not
//! enough, because a commit whose session was terminated becomes visible before the synchronous
//! standby has it. A statement with an unknown outcome is therefore sent again, which rewrites the
//! drive's row.

use super::connection::{
    Connection, Database, Driver, Params, RETRY_DELAY, SHORT_TIMEOUT, with_timeout,
};
use larder_core::{Error, Result};
use larder_store::log::backup::{PendingRow, TailRow, TailStore};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tokio_postgres::Row;

/// The timeout for a statement that reads or deletes a batch of rows (about 8 MiB).
const LONG_TIMEOUT: Duration = Duration::from_secs(15);
/// The lowest tolerated throughput in bytes per second. The timeout of an append is extended by the
/// time that its bytes would take at this rate.
const MIN_BYTES_PER_S: u64 = 512 << 10;
/// The timeout for releasing the drive. If the release fails, the next primary waits for the lease
/// to expire.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

// In these statements, `$1` is the drive's name and `token` is the primary's fencing token. `beat`
// is the heartbeat counter, and `stop` is the log position at which a row or the WAL tail ends.

/// Renews the lease, unless the WAL tail ends before `$3`, which means that the database has been
/// rolled back.
const RENEW: &str = "UPDATE larder_drives SET beat = beat + 1 \
    WHERE name = $1 AND token = $2 AND stop >= $3 RETURNING true";
/// Inserts the row for the positions `$3..$4`, provided that the WAL tail ends at `$3`, or already
/// ends at `$4` because this is a retry.
const APPEND: &str = "WITH owned AS (
        UPDATE larder_drives SET stop = $4, beat = beat + 1
        WHERE name = $1 AND token = $2 AND stop IN ($3, $4) RETURNING name
    ), added AS (
        INSERT INTO larder_tail (drive, start, stop, body) SELECT name, $3, $4, $5::bytea FROM owned
        ON CONFLICT DO NOTHING
    ) SELECT true FROM owned";
/// Moves the end of the WAL tail from `$3` to `$4` without inserting a row.
const RESET: &str = "UPDATE larder_drives SET stop = $4, beat = beat + 1
    WHERE name = $1 AND token = $2 AND stop IN ($3, $4) RETURNING true";
/// Deletes the oldest WAL tail rows and returns their count. It does not lock the drive's row, so
/// appends can continue. This is safe because a statement that still sees this primary's token must
/// have started before the next failover, so the next primary will find the deleted bytes in the
/// backup.
const TRIM: &str = "WITH owned AS (
        SELECT name FROM larder_drives WHERE name = $1 AND token = $2
    ), deleted AS (
        DELETE FROM larder_tail WHERE drive = $1 AND EXISTS (SELECT FROM owned)
        AND stop <= least($3, (SELECT min(stop) FROM larder_tail WHERE drive = $1) + 8388608) RETURNING true
    ) SELECT (SELECT count(*) FROM deleted) FROM owned";
/// Reads about 8 MiB of rows that end after the position `$2`.
const READ_ROWS: &str = "SELECT start, stop, body FROM larder_tail WHERE drive = $1 AND stop > $2
    AND stop <= (SELECT min(stop) FROM larder_tail WHERE drive = $1 AND stop > $2) + 8388608 ORDER BY stop";
const RELEASE: &str =
    "UPDATE larder_drives SET token = '', beat = beat + 1 WHERE name = $1 AND token = $2";
/// Returns a row if a standby was ready to succeed the epoch `$2` within the last `$3` seconds.
const FIND_STANDBY: &str = "SELECT true FROM larder_standbys
    WHERE drive = $1 AND generation = $2 AND seen > now() - make_interval(secs => $3)";

/// The timing of a lease. Defaults are given in parentheses.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTimes {
    /// The interval between renewals (3 s).
    pub renew_interval: Duration,
    /// How long the primary may serve requests after sending a successful renewal (8 s).
    pub valid_for: Duration,
    /// How long other servers must see no renewal before they take over (10 s). Must be longer than
    /// `valid_for`.
    pub take_over_after: Duration,
    /// How long the primary keeps trying to reach the database before it steps down (30 s).
    pub give_up_after: Duration,
}

impl Default for LeaseTimes {
    fn default() -> Self {
        Self {
            renew_interval: Duration::from_secs(3),
            valid_for: Duration::from_secs(8),
            take_over_after: Duration::from_secs(10),
            give_up_after: Duration::from_secs(30),
        }
    }
}

/// Counters for the current term as primary.
#[derive(Clone, Copy, Debug, Default)]
pub struct PrimaryStatus {
    /// The number of WAL tail rows stored.
    pub rows: u64,
    /// The total size of those rows in bytes.
    pub bytes: u64,
    /// The total time spent storing them.
    pub wait_time: Duration,
    /// The number of failed statements, most of which were retried.
    pub failures: u64,
}

/// Another server, from which this one has taken over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Predecessor {
    /// The server's host name.
    pub host: String,
    /// True if the server released the drive. Otherwise, its lease expired.
    pub has_released: bool,
}

/// A takeover that the database has confirmed.
pub(super) struct Takeover {
    pub id: String,
    pub epoch: u32,
    pub token: String,
    pub initial_end: i64,
    pub predecessor: Option<Predecessor>,
    /// When the takeover statement was sent, according to [`boot_time`].
    pub sent_at: Duration,
    pub times: LeaseTimes,
}

/// The primary role for a drive. The lease is renewed in the background until the role is lost,
/// released or dropped.
pub struct PrimaryLease {
    driver: Arc<Driver>,
    lease: Arc<LeaseState>,
}

struct LeaseState {
    database: Arc<Database>,
    takeover: Takeover,
    /// When the last successful renewal was sent, in nanoseconds of [`boot_time`].
    renewed_ns: AtomicU64,
    /// True if a renewal has failed, and none has succeeded since.
    is_unreachable: AtomicBool,
    has_standby: AtomicBool,
    /// A lower bound on the position at which the stored rows end.
    tail_end: AtomicI64,
    /// Why the term ended, once it has.
    end_reason: std::sync::OnceLock<String>,
    counts: Mutex<PrimaryStatus>,
    /// Each kind of statement has its own connection, so that none is queued behind another's large
    /// transfer.
    renewals: Connection,
    appends: Connection,
    others: Connection,
}

impl PrimaryLease {
    pub(super) fn start(driver: Arc<Driver>, database: &Arc<Database>, takeover: Takeover) -> Self {
        let lease = Arc::new(LeaseState {
            database: database.clone(),
            renewed_ns: (takeover.sent_at.as_nanos() as u64).into(),
            is_unreachable: AtomicBool::new(false),
            has_standby: AtomicBool::new(false),
            tail_end: takeover.initial_end.into(),
            takeover,
            end_reason: std::sync::OnceLock::new(),
            counts: Mutex::default(),
            renewals: Connection::new(database),
            appends: Connection::new(database),
            others: Connection::new(database),
        });
        let _detached = driver.spawn(lease.clone().renew_loop());
        let _detached = driver.spawn(lease.clone().watch_standbys());
        Self { driver, lease }
    }

    /// Returns how much longer no other server can become primary, or zero if the lease has
    /// expired. Never blocks. An expired lease is regained if the database becomes reachable again
    /// before another server takes over.
    pub fn remaining(&self) -> Duration {
        let valid = if self.lease.end_reason.get().is_some() {
            Duration::ZERO
        } else {
            self.lease.takeover.times.valid_for
        };
        valid.saturating_sub(self.lease.age())
    }

    /// Returns the drive's id, which is the same for all primaries unless the database loses the
    /// drive.
    pub fn drive_id(&self) -> &str {
        &self.lease.takeover.id
    }

    /// Returns the previous primary, unless there was none or this server has only restarted.
    pub fn predecessor(&self) -> Option<&Predecessor> {
        self.lease.takeover.predecessor.as_ref()
    }

    /// Returns true if a standby has reported within [`LeaseTimes::take_over_after`] that it is
    /// ready. Never blocks: the database is asked once per [`LeaseTimes::renew_interval`].
    pub fn has_standby(&self) -> bool {
        self.lease.has_standby.load(Ordering::Relaxed)
    }

    /// Returns the reason if this server has permanently lost the primary role.
    pub fn end_reason(&self) -> Option<&str> {
        self.lease.end_reason.get().map(String::as_str)
    }

    /// Returns the counters. Does not wait for the database.
    pub fn status(&self) -> PrimaryStatus {
        PrimaryStatus {
            failures: self.lease.database.failures.load(Ordering::Relaxed),
            ..*self.lease.counts.lock()
        }
    }

    /// Steps down as primary, so that another server can take over immediately.
    ///
    /// # Errors
    /// `Unavailable` if the database is unreachable. The server has stepped down regardless.
    pub fn release(&self) -> Result<()> {
        let lease = self.lease.clone();
        lease.step_down("the drive was released");
        self.driver.run(async move {
            let params: Params<'_> = &[&lease.database.url.name, &lease.takeover.token];
            let released = lease.renewals.query_with_retry(
                RELEASE,
                params,
                RELEASE_TIMEOUT,
                Instant::now() + RETRY_DELAY,
            );
            with_timeout(RELEASE_TIMEOUT, released).await.map(drop)
        })
    }
}

impl Drop for PrimaryLease {
    fn drop(&mut self) {
        self.lease.step_down("the drive was closed");
    }
}

impl TailStore for PrimaryLease {
    fn epoch(&self) -> u32 {
        self.lease.takeover.epoch
    }

    fn initial_end(&self) -> u64 {
        self.lease.takeover.initial_end.cast_unsigned()
    }

    fn is_available(&self) -> bool {
        self.end_reason().is_none() && !self.lease.is_unreachable.load(Ordering::Relaxed)
    }

    fn for_each_row(
        &self,
        position: u64,
        visit: &mut dyn FnMut(TailRow) -> Result<()>,
    ) -> Result<()> {
        let mut position = to_signed(position);
        loop {
            let lease = self.lease.clone();
            let rows = self.driver.run(async move {
                let params: Params<'_> = &[&lease.database.url.name, &position];
                let rows = lease
                    .others
                    .query_with_retry(READ_ROWS, params, LONG_TIMEOUT, lease.retry_deadline())
                    .await?;
                // Confirm that we are still primary, because a newer primary may have deleted rows
                // or added its own.
                lease
                    .execute_and_renew(&lease.others, RENEW, &[&lease.tail_end()], SHORT_TIMEOUT)
                    .await?;
                Ok(rows)
            })?;

            let Some(last) = rows.last() else {
                return Ok(());
            };
            position = last.get("stop");
            for row in rows {
                visit(TailRow {
                    start: row.get::<_, i64>("start").cast_unsigned(),
                    end: row.get::<_, i64>("stop").cast_unsigned(),
                    body: row.get("body"),
                })?;
            }
        }
    }

    fn reset(&self, position: u64) -> Result<()> {
        let position = to_signed(position);
        let lease = self.lease.clone();
        self.driver.run(async move {
            // If the end moves backward, lower `tail_end` first, so that a concurrent renewal does
            // not mistake the reset for a rollback.
            let old_end = lease.tail_end.fetch_min(position, Ordering::SeqCst);
            lease.trim(old_end).await?;
            lease
                .execute_and_renew(&lease.appends, RESET, &[&old_end, &position], SHORT_TIMEOUT)
                .await?;
            lease.tail_end.store(position, Ordering::SeqCst);
            Ok(())
        })
    }

    fn append(&self, row: TailRow) -> PendingRow<'_> {
        let lease = self.lease.clone();
        Box::new(self.driver.spawn(async move {
            let started = Instant::now();
            let bytes = row.body.len() as u64;
            let time_limit = SHORT_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_S);
            let tail_end = to_signed(row.end);
            let stored = lease
                .execute_and_renew(
                    &lease.appends,
                    APPEND,
                    &[&to_signed(row.start), &tail_end, &row.body],
                    time_limit,
                )
                .await;
            // Step down on failure, because no later row could follow this one.
            stored.map_err(|error| lease.step_down(&error.to_string()))?;
            lease.tail_end.store(tail_end, Ordering::SeqCst);
            let mut counts = lease.counts.lock();
            counts.rows += 1;
            counts.bytes += bytes;
            counts.wait_time += started.elapsed();
            Ok(())
        }))
    }

    fn trim(&self, position: u64) -> Result<()> {
        let lease = self.lease.clone();
        self.driver
            .run(async move { lease.trim(to_signed(position)).await })
    }
}

impl LeaseState {
    async fn renew_loop(self: Arc<Self>) -> Result<()> {
        let LeaseTimes {
            renew_interval,
            give_up_after,
            ..
        } = self.takeover.times;

        while self.end_reason.get().is_none() {
            // Sleep in short intervals and check the lease's age each time, because the sleep timer
            // stops while the machine is suspended.
            tokio::time::sleep(RETRY_DELAY.min(renew_interval)).await;
            if self.age() < renew_interval || self.end_reason.get().is_some() {
                continue;
            }

            let sent_at = boot_time();
            let params: Params<'_> = &[
                &self.database.url.name,
                &self.takeover.token,
                &self.tail_end(),
            ];
            match self.renewals.query(RENEW, params, SHORT_TIMEOUT).await {
                Ok(rows) => {
                    self.require_primary(rows)?;
                    self.record_renewal(sent_at);
                }
                Err(error) if self.age() >= give_up_after => {
                    return Err(self.step_down(&error.to_string()));
                }
                Err(error) => {
                    let was_unreachable = self.is_unreachable.swap(true, Ordering::Relaxed);
                    if !was_unreachable {
                        tracing::warn!(%error, "lease renewal failed");
                    }
                }
            }
        }
        Ok(())
    }

    async fn watch_standbys(self: Arc<Self>) -> Result<()> {
        let times = self.takeover.times;
        let epoch = i64::from(self.takeover.epoch);
        let max_age_s = times.take_over_after.as_secs_f64();
        loop {
            tokio::time::sleep(times.renew_interval).await;
            if self.end_reason.get().is_some() {
                return Ok(());
            }

            // Without the database, no standby can take over either.
            let params: Params<'_> = &[&self.database.url.name, &epoch, &max_age_s];
            let found = self.others.query(FIND_STANDBY, params, SHORT_TIMEOUT).await;
            let has_standby = found.is_ok_and(|rows| !rows.is_empty());
            self.has_standby.store(has_standby, Ordering::Relaxed);
        }
    }

    /// Runs a statement that also renews the lease. The drive name and token are passed as its
    /// first two parameters.
    async fn execute_and_renew(
        &self,
        connection: &Connection,
        sql: &'static str,
        extra_params: Params<'_>,
        time_limit: Duration,
    ) -> Result<()> {
        let sent_at = boot_time();
        self.query_as_primary(connection, sql, extra_params, time_limit)
            .await?;
        self.record_renewal(sent_at);
        Ok(())
    }

    async fn trim(&self, position: i64) -> Result<()> {
        loop {
            let deleted_rows: i64 = self
                .query_as_primary(&self.others, TRIM, &[&position], LONG_TIMEOUT)
                .await?
                .get(0);
            if deleted_rows == 0 {
                return Ok(());
            }
        }
    }

    /// Runs a statement that returns a row only if this server is still primary.
    async fn query_as_primary(
        &self,
        connection: &Connection,
        sql: &'static str,
        extra_params: Params<'_>,
        time_limit: Duration,
    ) -> Result<Row> {
        if let Some(reason) = self.end_reason.get() {
            return Err(self.step_down(reason));
        }
        let common_params: Params<'_> = &[&self.database.url.name, &self.takeover.token];
        let params = [common_params, extra_params].concat();
        let rows = connection
            .query_with_retry(sql, &params, time_limit, self.retry_deadline())
            .await?;
        self.require_primary(rows)
    }

    fn require_primary(&self, mut rows: Vec<Row>) -> Result<Row> {
        rows.pop().ok_or_else(|| {
            self.step_down("another server is the primary, or the database was rolled back")
        })
    }

    fn retry_deadline(&self) -> Instant {
        Instant::now() + self.takeover.times.give_up_after
    }

    fn tail_end(&self) -> i64 {
        self.tail_end.load(Ordering::SeqCst)
    }

    fn record_renewal(&self, sent_at: Duration) {
        self.renewed_ns
            .fetch_max(sent_at.as_nanos() as u64, Ordering::SeqCst);
        let was_unreachable = self.is_unreachable.swap(false, Ordering::Relaxed);
        if was_unreachable {
            tracing::info!("lease renewal succeeded again");
        }
    }

    /// Returns the time since the last successful renewal was sent.
    fn age(&self) -> Duration {
        let renewed_at = Duration::from_nanos(self.renewed_ns.load(Ordering::SeqCst));
        boot_time().saturating_sub(renewed_at)
    }

    /// Ends the term, and returns an error with the first reason that was recorded.
    fn step_down(&self, reason: &str) -> Error {
        Error::unavailable(self.end_reason.get_or_init(|| reason.to_owned()))
    }
}

/// Returns the time since boot. Unlike `Instant`, this keeps running while the machine is
/// suspended.
pub(super) fn boot_time() -> Duration {
    clock_gettime(ClockId::Boottime)
        .try_into()
        .expect("the time since boot is not negative")
}

fn to_signed(position: u64) -> i64 {
    i64::try_from(position).unwrap_or(i64::MAX)
}
