//! A server that may become the primary of a drive. It takes over only once the current primary's
//! lease is over, which means that the primary has released the drive, is known to be dead, or has
//! not updated its row for long enough. That time is measured on this machine, starting from the
//! response that first showed the row.

use super::connection::{Connection, Database, Driver, Params, SHORT_TIMEOUT};
use super::primary_lease::{LeaseTimes, Predecessor, PrimaryLease, Takeover, boot_time};
use super::url::PostgresUrl;
use larder_core::{Error, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_postgres::Row;

/// The schema version that this release supports. A later release may extend the schema while
/// earlier releases are running, and raises `oldest` in `larder_schema` only if they must stop.
const SCHEMA_VERSION: i32 = 1;
const HAS_TABLES: &str = "SELECT to_regclass('larder_schema') IS NOT NULL";
/// Releases before 0.1.0 did not have this table. The next primary adds it.
const HAS_STANDBYS_TABLE: &str = "SELECT to_regclass('larder_standbys') IS NOT NULL";
/// Creates the tables. The advisory lock makes it safe for two servers to start at once.
/// Compression is disabled for the `body` column, because encrypted data does not compress.
///
/// In `larder_drives`, `mark` is the fingerprint, `generation` the epoch, `seat` the instance lock,
/// `beat` the heartbeat, and `stop` the log position at which the WAL tail ends.
/// `larder_standbys` says when a standby was last ready to succeed the primary of an epoch. It is a
/// table of its own, so that a standby never locks the row that each append updates.
const CREATE_TABLES: &str = "DO $$ BEGIN
    PERFORM pg_advisory_xact_lock(4918);
    CREATE TABLE IF NOT EXISTS larder_schema AS SELECT 1 AS version, 1 AS oldest;
    CREATE TABLE IF NOT EXISTS larder_drives (
        name text PRIMARY KEY, id text NOT NULL DEFAULT gen_random_uuid(),
        mark text NOT NULL DEFAULT '', generation bigint NOT NULL DEFAULT 0,
        token text NOT NULL DEFAULT '', host text NOT NULL DEFAULT '', seat text NOT NULL DEFAULT '',
        beat bigint NOT NULL DEFAULT 0, stop bigint NOT NULL DEFAULT 0
    ) WITH (fillfactor = 50);
    IF to_regclass('larder_tail') IS NULL THEN
        CREATE TABLE larder_tail (
            drive text REFERENCES larder_drives ON DELETE CASCADE, start bigint NOT NULL, stop bigint,
            body bytea NOT NULL, PRIMARY KEY (drive, stop)
        );
        ALTER TABLE larder_tail ALTER body SET STORAGE EXTERNAL;
    END IF;
    CREATE TABLE IF NOT EXISTS larder_standbys (
        drive text PRIMARY KEY REFERENCES larder_drives ON DELETE CASCADE,
        generation bigint NOT NULL, seen timestamptz NOT NULL
    );
END $$";
const OLDEST_SUPPORTED_VERSION: &str = "SELECT max(oldest) FROM larder_schema";
const ADD_DRIVE: &str = "INSERT INTO larder_drives (name) VALUES ($1) ON CONFLICT DO NOTHING";
const READ_DRIVE: &str =
    "SELECT mark, generation, token, host, seat, beat, stop FROM larder_drives WHERE name = $1";
/// Makes this server the primary, provided that the drive's row is unchanged since it was read. The
/// statement is idempotent, so it can be retried if the response is lost.
const TAKE_OVER: &str = "UPDATE larder_drives
    SET generation = $4, token = $5, mark = $6, host = $7, seat = $8, beat = beat + 1
    WHERE name = $1 AND (token = $2 AND beat = $3 OR token = $5) RETURNING id, stop";
const REPORT_READY: &str = "INSERT INTO larder_standbys VALUES ($1, $2, now())
    ON CONFLICT (drive) DO UPDATE SET generation = $2, seen = now()";

/// Describes a server that wants to become the primary of a drive.
#[derive(Clone, Debug)]
pub struct ServerIdentity {
    /// The server's host name, for display.
    pub host: String,
    /// A fingerprint of the server's backup and keys that does not reveal them. It must be the same
    /// on all servers of a drive.
    pub fingerprint: String,
    /// Identifies this server's instance lock, which is something that only one live process can
    /// hold, such as a locked file within one boot. If the recorded primary has the same value,
    /// that process must be dead, so there is no need to wait for its lease to expire.
    pub instance_lock: String,
    /// The lease timing, which must be the same on all servers of a drive.
    pub times: LeaseTimes,
}

/// The state of a drive's primary, according to the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrimaryState {
    /// The host name of the most recent primary, or empty if there has never been one.
    pub host: String,
    /// True if there is no primary with a valid lease.
    pub is_vacant: bool,
    /// True once a primary has stored the drive in its backup.
    pub has_backup: bool,
}

#[derive(Clone, PartialEq, Eq)]
struct DriveRow {
    epoch: i64,
    /// Empty once the primary has released the drive.
    token: String,
    /// A heartbeat counter, incremented by each lease renewal.
    heartbeat: i64,
}

/// A row, and the time at which it was first seen in this state.
struct ObservedRow {
    row: DriveRow,
    since: Duration,
    is_vacant: bool,
    /// The primary that the row names, unless that was this server.
    predecessor: Option<Predecessor>,
}

/// Watches a drive's primary and takes over when its lease expires. All calls block.
pub struct Candidate {
    driver: Arc<Driver>,
    database: Arc<Database>,
    connection: Arc<Connection>,
    identity: ServerIdentity,
    last_observed: Option<ObservedRow>,
    /// When this server last reported that it is ready, according to [`boot_time`].
    reported_at: Option<Duration>,
}

impl Candidate {
    /// Creates a candidate for the drive at `url`, without using the network.
    ///
    /// # Errors
    /// `Invalid` if the file with the trusted certificates cannot be read.
    pub fn new(url: &PostgresUrl, identity: ServerIdentity) -> Result<Self> {
        let database = Arc::new(Database::new(url)?);
        let connection = Arc::new(Connection::new(&database));
        Ok(Self {
            driver: Arc::new(Driver::new()?),
            database,
            connection,
            identity,
            last_observed: None,
            reported_at: None,
        })
    }

    /// Polls the state of the drive's primary, creating the tables on first use of a database.
    /// After a failed poll, the wait for the primary's lease to expire starts over, because the
    /// primary may have been unable to reach the database too, or the database may have been rolled
    /// back.
    ///
    /// # Errors
    /// `Unavailable` if the database is unreachable; `Denied` if it rejects the user; `Invalid` if
    /// the drive has a different [`ServerIdentity::fingerprint`]; `Unsupported` if the schema
    /// requires a newer release.
    pub fn poll(&mut self) -> Result<PrimaryState> {
        let last_observed = self.last_observed.take();
        let connection = self.connection.clone();
        let name = self.database.url.name.clone();
        let is_first = last_observed.is_none();
        let drive = self.driver.run(async move {
            if is_first {
                ensure_schema(&connection).await?;
            }
            let mut rows = connection
                .query(READ_DRIVE, &[&name], SHORT_TIMEOUT)
                .await?;
            if let Some(row) = rows.pop() {
                return Ok(row);
            }
            connection.query(ADD_DRIVE, &[&name], SHORT_TIMEOUT).await?;
            query_one(&connection, READ_DRIVE, &[&name]).await
        })?;

        let has_backup = drive.get::<_, i64>("stop") > 0;
        if has_backup && drive.get::<_, &str>("mark") != self.identity.fingerprint {
            let message = format!(
                "{}: this drive uses a different backup or different keys",
                self.database.url
            );
            let hint = "give all of its servers the same --backup and keys; a separate drive \
                        needs its own ?name=";
            return Err(Error::invalid(message).with_hint(hint));
        }

        let row = DriveRow {
            epoch: drive.get("generation"),
            token: drive.get("token"),
            heartbeat: drive.get("beat"),
        };
        let now = boot_time();
        let since = match last_observed {
            Some(observed) if observed.row == row => observed.since,
            _ => now,
        };
        let is_released = row.token.is_empty();
        let is_primary_dead = drive.get::<_, &str>("seat") == self.identity.instance_lock;
        let has_lease_expired = now - since >= self.identity.times.take_over_after;
        let is_vacant = is_released || is_primary_dead || has_lease_expired;

        let host: String = drive.get("host");
        let predecessor = (!host.is_empty() && !is_primary_dead).then(|| Predecessor {
            host: host.clone(),
            has_released: is_released,
        });
        self.last_observed = Some(ObservedRow {
            row,
            since,
            is_vacant,
            predecessor,
        });
        Ok(PrimaryState {
            host,
            is_vacant,
            has_backup,
        })
    }

    /// Reports that this server could succeed the primary that [`Candidate::poll`] last found.
    /// See [`PrimaryLease::has_standby`]. Writes at most once per [`LeaseTimes::renew_interval`].
    ///
    /// # Errors
    /// `Unavailable` if the database is unreachable.
    pub fn report_ready(&mut self) -> Result<()> {
        let now = boot_time();
        let interval = self.identity.times.renew_interval;
        let is_due = self.reported_at.is_none_or(|at| now - at >= interval);
        let Some(observed) = self.last_observed.as_ref().filter(|_| is_due) else {
            return Ok(());
        };

        self.reported_at = Some(now);
        let connection = self.connection.clone();
        let name = self.database.url.name.clone();
        let epoch = observed.row.epoch;
        self.driver.run(async move {
            // Without the table, the primary is of a release that does not look for standbys.
            if !is_true(&connection, HAS_STANDBYS_TABLE).await? {
                return Ok(());
            }
            let values: Params<'_> = &[&name, &epoch];
            connection
                .query(REPORT_READY, values, SHORT_TIMEOUT)
                .await
                .map(drop)
        })
    }

    /// Becomes the primary, with an epoch greater than both the database's epoch and `last_epoch`.
    /// Returns `None` unless the last [`Candidate::poll`] found the drive vacant and it still is.
    ///
    /// # Errors
    /// `Unavailable` if the database is unreachable; `Unsupported` if the schema requires a newer
    /// release.
    pub fn take_over(&mut self, last_epoch: u32, token: [u8; 16]) -> Result<Option<PrimaryLease>> {
        let vacant = self.last_observed.take_if(|observed| observed.is_vacant);
        let Some(ObservedRow {
            row, predecessor, ..
        }) = vacant
        else {
            return Ok(None);
        };

        let epoch = u32::try_from(row.epoch.max(last_epoch.into()) + 1);
        let epoch = epoch.map_err(|_| Error::unsupported("the drive has run out of epochs"))?;
        let token = format!("{:032x}", u128::from_be_bytes(token));
        let connection = self.connection.clone();
        let name = self.database.url.name.clone();
        let ServerIdentity {
            host,
            fingerprint,
            instance_lock,
            times,
        } = self.identity.clone();

        let takeover = self.driver.run(async move {
            ensure_schema(&connection).await?;
            if !is_true(&connection, HAS_STANDBYS_TABLE).await? {
                connection.query(CREATE_TABLES, &[], SHORT_TIMEOUT).await?;
            }

            let sent_at = boot_time();
            let signed_epoch = i64::from(epoch);
            let values: Params<'_> = &[
                &name,
                &row.token,
                &row.heartbeat,
                &signed_epoch,
                &token,
                &fingerprint,
                &host,
                &instance_lock,
            ];
            let deadline = Instant::now() + times.give_up_after;
            let mut rows = connection
                .query_with_retry(TAKE_OVER, values, SHORT_TIMEOUT, deadline)
                .await?;
            Ok(rows.pop().map(|row| Takeover {
                id: row.get("id"),
                epoch,
                token,
                initial_end: row.get("stop"),
                predecessor,
                sent_at,
                times,
            }))
        })?;

        Ok(takeover
            .map(|takeover| PrimaryLease::start(self.driver.clone(), &self.database, takeover)))
    }
}

/// Creates the tables in a new database, and checks that this release supports the schema.
async fn ensure_schema(connection: &Connection) -> Result<()> {
    if !is_true(connection, HAS_TABLES).await? {
        connection.query(CREATE_TABLES, &[], SHORT_TIMEOUT).await?;
    }

    let oldest_supported: Option<i32> = query_one(connection, OLDEST_SUPPORTED_VERSION, &[])
        .await?
        .get(0);
    if oldest_supported.is_some_and(|oldest| oldest > SCHEMA_VERSION) {
        return Err(
            Error::unsupported("the database needs a newer release of Larder")
                .with_hint("upgrade this server"),
        );
    }
    Ok(())
}

async fn is_true(connection: &Connection, sql: &'static str) -> Result<bool> {
    Ok(query_one(connection, sql, &[]).await?.get(0))
}

async fn query_one(connection: &Connection, sql: &'static str, values: Params<'_>) -> Result<Row> {
    let row = connection.query(sql, values, SHORT_TIMEOUT).await?.pop();
    row.ok_or_else(|| Error::unavailable("the drive was removed from its database"))
}
