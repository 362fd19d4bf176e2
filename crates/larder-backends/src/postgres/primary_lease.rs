//! One take-over of a drive: its lease, and its rows of the tail. Once it has ended, it never begins again.
//!
//! A row counts as stored only when a commit of this process has succeeded. It is not enough to see the row:
//! a commit whose session was ended is visible before the synchronous standby has it. So a statement whose
//! outcome is unknown is sent again, and then writes the row of the drive once more.

use super::connection::{Connection, Database, Driver, RETRY_PAUSE, SHORT_WAIT, Values, within};
use larder_core::{Error, Result};
use larder_store::log::copy::{StoredRow, TailRow, TailStore};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tokio_postgres::Row;

/// Maximum time for a statement that reads or deletes many rows: some 8 MiB.
const LONG_WAIT: Duration = Duration::from_secs(15);
/// A row has a second more for each of this many bytes.
const SLOWEST_BYTES_S: u64 = 512 << 10;
/// Maximum time for a release. Without one, the next owner waits for the end of the lease.
const RELEASE_WAIT: Duration = Duration::from_secs(2);

/// A database that was set back has an earlier `stop`.
const RENEW: &str =
    "UPDATE larder_drives SET beat = beat + 1 WHERE name = $1 AND token = $2 AND stop >= $3 RETURNING true";
/// The fence, the order and the bytes in one statement.
const APPEND: &str = "WITH owned AS (
        UPDATE larder_drives SET stop = $4, beat = beat + 1
        WHERE name = $1 AND token = $2 AND stop IN ($3, $4) RETURNING name
    ), added AS (
        INSERT INTO larder_tail (drive, start, stop, body) SELECT name, $3, $4, $5::bytea FROM owned
        ON CONFLICT DO NOTHING
    ) SELECT true FROM owned";
const RESET: &str = "UPDATE larder_drives SET stop = $4, beat = beat + 1
    WHERE name = $1 AND token = $2 AND stop IN ($3, $4) RETURNING true";
/// Deletes the oldest rows, and says how many. It locks no drive, so appends go on. If it sees the own
/// token, it began before the next take-over, whose owner finds these bytes in the copy.
const TRIM: &str = "WITH owned AS (
        SELECT name FROM larder_drives WHERE name = $1 AND token = $2
    ), deleted AS (
        DELETE FROM larder_tail WHERE drive = $1 AND EXISTS (SELECT FROM owned)
        AND stop <= least($3, (SELECT min(stop) FROM larder_tail WHERE drive = $1) + 8388608) RETURNING true
    ) SELECT (SELECT count(*) FROM deleted) FROM owned";
const READ_ROWS: &str = "SELECT start, stop, body FROM larder_tail WHERE drive = $1 AND stop > $2
    AND stop <= (SELECT min(stop) FROM larder_tail WHERE drive = $1 AND stop > $2) + 8388608 ORDER BY stop";
const RELEASE: &str = "UPDATE larder_drives SET token = '', beat = beat + 1 WHERE name = $1 AND token = $2";

/// The times of a lease. The defaults are in brackets.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTimes {
    /// Interval of renewals (3 s).
    pub renew: Duration,
    /// How long the owner may answer after it has sent a renewal that succeeded (8 s).
    pub valid: Duration,
    /// How long others see no renewal before they take over (10 s). It must be longer than `valid`.
    pub take_over: Duration,
    /// How long the owner tries to reach the database before it ends (30 s).
    pub give_up: Duration,
}

impl Default for LeaseTimes {
    fn default() -> Self {
        let [renew, valid, take_over, give_up] = [3, 8, 10, 30].map(Duration::from_secs);
        Self { renew, valid, take_over, give_up }
    }
}

/// What an owner has done since its take-over.
#[derive(Clone, Copy, Debug, Default)]
pub struct OwnershipStatus {
    /// Rows that were stored.
    pub rows: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The time that they took.
    pub waited: Duration,
    /// Statements that failed, most of which were repeated.
    pub failures: u64,
}

/// A take-over that the database has confirmed.
pub(super) struct TakeOver {
    pub id: String,
    pub generation: u32,
    pub token: String,
    pub stop: i64,
    /// When it was sent, by [`boot_time`].
    pub sent: Duration,
    pub times: LeaseTimes,
}

/// The ownership of a drive. It renews its lease until it ends, or is dropped.
pub struct Ownership {
    driver: Arc<Driver>,
    lease: Arc<Lease>,
}

struct Lease {
    database: Arc<Database>,
    taken: TakeOver,
    /// When the last renewal that succeeded was sent, in nanoseconds of [`boot_time`].
    renewed_ns: AtomicU64,
    /// Where the rows stop at least.
    stop: AtomicI64,
    /// Why the ownership has ended.
    end: std::sync::OnceLock<String>,
    counts: Mutex<OwnershipStatus>,
    /// Each kind of statement has its own connection, so that none waits for the bytes of another.
    renewals: Connection,
    appends: Connection,
    others: Connection,
}

impl Ownership {
    pub(super) fn begin(driver: Arc<Driver>, database: &Arc<Database>, taken: TakeOver) -> Self {
        let lease = Arc::new(Lease {
            database: database.clone(),
            renewed_ns: (taken.sent.as_nanos() as u64).into(),
            stop: taken.stop.into(),
            taken,
            end: std::sync::OnceLock::new(),
            counts: Mutex::default(),
            renewals: Connection::new(database),
            appends: Connection::new(database),
            others: Connection::new(database),
        });
        drop(driver.start(lease.clone().renew_until_end()));
        Self { driver, lease }
    }

    /// Returns how long no other server can own the drive; zero without a lease. Never blocks. The lease
    /// comes back if the database does before another server takes over.
    pub fn lease_left(&self) -> Duration {
        let valid =
            if self.lease.end.get().is_some() { Duration::ZERO } else { self.lease.taken.times.valid };
        valid.saturating_sub(self.lease.age())
    }

    /// Returns a text that is the same for all owners, until the database loses the drive.
    pub fn drive_id(&self) -> &str {
        &self.lease.taken.id
    }

    /// Returns why the ownership has ended for good, if it has.
    pub fn end_reason(&self) -> Option<&str> {
        self.lease.end.get().map(String::as_str)
    }

    /// Returns what was counted. Never blocks.
    pub fn status(&self) -> OwnershipStatus {
        OwnershipStatus {
            failures: self.lease.database.failures.load(Ordering::Relaxed),
            ..*self.lease.counts.lock()
        }
    }

    /// Ends the ownership, and lets another server take over at once.
    ///
    /// # Errors
    /// `Unavailable` if the database is away. The ownership has ended all the same.
    pub fn release(&self) -> Result<()> {
        let lease = self.lease.clone();
        lease.end_for("the drive was released");
        self.driver.run(async move {
            let values: Values<'_> = &[&lease.database.url.name, &lease.taken.token];
            let released = lease.renewals.repeat(RELEASE, values, RELEASE_WAIT, Instant::now() + RETRY_PAUSE);
            within(RELEASE_WAIT, released).await.map(drop)
        })
    }
}

impl Drop for Ownership {
    fn drop(&mut self) {
        self.lease.end_for("the drive was closed");
    }
}

impl TailStore for Ownership {
    fn generation(&self) -> u32 {
        self.lease.taken.generation
    }

    fn stop(&self) -> u64 {
        self.lease.taken.stop.cast_unsigned()
    }

    fn each_row(&self, position: u64, visit: &mut dyn FnMut(TailRow) -> Result<()>) -> Result<()> {
        let mut position = signed(position);
        loop {
            let lease = self.lease.clone();
            let rows = self.driver.run(async move {
                let values: Values<'_> = &[&lease.database.url.name, &position];
                let rows = lease.others.repeat(READ_ROWS, values, LONG_WAIT, lease.last_attempt()).await?;
                // A later owner may have deleted rows, or added its own.
                lease.change(&lease.others, RENEW, &[&lease.stop()], SHORT_WAIT).await?;
                Ok(rows)
            })?;
            let Some(last) = rows.last() else { return Ok(()) };
            position = last.get("stop");
            for row in rows {
                let [start, stop] = ["start", "stop"].map(|name| row.get::<_, i64>(name).cast_unsigned());
                visit(TailRow { start, stop, body: row.get("body") })?;
            }
        }
    }

    fn reset(&self, position: u64) -> Result<()> {
        let position = signed(position);
        let lease = self.lease.clone();
        self.driver.run(async move {
            let before = lease.stop.fetch_min(position, Ordering::SeqCst);
            lease.trim(before).await?;
            lease.change(&lease.appends, RESET, &[&before, &position], SHORT_WAIT).await?;
            lease.stop.store(position, Ordering::SeqCst);
            Ok(())
        })
    }

    fn append(&self, row: TailRow) -> StoredRow<'_> {
        let lease = self.lease.clone();
        Box::new(self.driver.start(async move {
            let started = Instant::now();
            let bytes = row.body.len() as u64;
            let limit = SHORT_WAIT + Duration::from_secs(bytes / SLOWEST_BYTES_S);
            let stop = signed(row.stop);
            let stored =
                lease.change(&lease.appends, APPEND, &[&signed(row.start), &stop, &row.body], limit).await;
            // No later row could follow this one.
            stored.map_err(|error| lease.end_for(&error.to_string()))?;
            lease.stop.store(stop, Ordering::SeqCst);
            let mut counts = lease.counts.lock();
            counts.rows += 1;
            counts.bytes += bytes;
            counts.waited += started.elapsed();
            Ok(())
        }))
    }

    fn trim(&self, position: u64) -> Result<()> {
        let lease = self.lease.clone();
        self.driver.run(async move { lease.trim(signed(position)).await })
    }
}

impl Lease {
    async fn renew_until_end(self: Arc<Self>) -> Result<()> {
        let LeaseTimes { renew, give_up, .. } = self.taken.times;
        let mut is_away = false;
        while self.end.get().is_none() {
            // The timer stands still while the machine is suspended, so it is short.
            tokio::time::sleep(RETRY_PAUSE.min(renew)).await;
            if self.age() < renew || self.end.get().is_some() {
                continue;
            }
            let sent = boot_time();
            let values: Values<'_> = &[&self.database.url.name, &self.taken.token, &self.stop()];
            match self.renewals.query(RENEW, values, SHORT_WAIT).await {
                Ok(rows) => {
                    self.owned(rows)?;
                    self.renewed(sent);
                    if std::mem::take(&mut is_away) {
                        tracing::info!("lease renewed again");
                    }
                }
                Err(error) if self.age() >= give_up => return Err(self.end_for(&error.to_string())),
                Err(error) if !std::mem::replace(&mut is_away, true) => {
                    tracing::warn!(%error, "lease not renewed")
                }
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Runs a statement that also renews the lease. Its first values are the name and the token.
    async fn change(
        &self,
        connection: &Connection,
        sql: &'static str,
        more: Values<'_>,
        limit: Duration,
    ) -> Result<()> {
        let sent = boot_time();
        self.as_owner(connection, sql, more, limit).await?;
        self.renewed(sent);
        Ok(())
    }

    async fn trim(&self, position: i64) -> Result<()> {
        while self.as_owner(&self.others, TRIM, &[&position], LONG_WAIT).await?.get::<_, i64>(0) > 0 {}
        Ok(())
    }

    /// Runs a statement that returns a row only for the owner.
    async fn as_owner(
        &self,
        connection: &Connection,
        sql: &'static str,
        more: Values<'_>,
        limit: Duration,
    ) -> Result<Row> {
        if let Some(reason) = self.end.get() {
            return Err(self.end_for(reason));
        }
        let first: Values<'_> = &[&self.database.url.name, &self.taken.token];
        self.owned(connection.repeat(sql, &[first, more].concat(), limit, self.last_attempt()).await?)
    }

    fn owned(&self, mut rows: Vec<Row>) -> Result<Row> {
        rows.pop().ok_or_else(|| self.end_for("another server owns the drive, or its database was set back"))
    }

    fn last_attempt(&self) -> Instant {
        Instant::now() + self.taken.times.give_up
    }

    fn stop(&self) -> i64 {
        self.stop.load(Ordering::SeqCst)
    }

    fn renewed(&self, sent: Duration) {
        self.renewed_ns.fetch_max(sent.as_nanos() as u64, Ordering::SeqCst);
    }

    /// Returns the time since the last renewal that succeeded was sent.
    fn age(&self) -> Duration {
        let renewed = Duration::from_nanos(self.renewed_ns.load(Ordering::SeqCst));
        boot_time().saturating_sub(renewed)
    }

    /// Ends the ownership, and returns the error with the first reason for that.
    fn end_for(&self, reason: &str) -> Error {
        Error::unavailable(self.end.get_or_init(|| reason.to_owned()))
    }
}

/// Returns the time since the boot. Unlike `Instant`, it goes on while the machine is suspended.
pub(super) fn boot_time() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().expect("the boot is in the past")
}

fn signed(position: u64) -> i64 {
    i64::try_from(position).unwrap_or(i64::MAX)
}
