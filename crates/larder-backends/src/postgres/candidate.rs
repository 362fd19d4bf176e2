//! A server that may become the owner of a drive. It takes over only when the lease of the owner has ended:
//! the owner has released the drive, or is known to be dead, or has not changed its row for long enough. That
//! time is measured here, from the answer that first showed the row.

use super::connection::{Connection, Database, Driver, SHORT_WAIT, Values};
use super::ownership::{LeaseTimes, Ownership, TakeOver, boot_time};
use super::url::PostgresUrl;
use larder_core::{Error, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_postgres::Row;

/// The version of the tables that this release knows. A later release may add to them while earlier ones
/// run. It raises `oldest` in `larder_schema` only if they must stop.
const VERSION: i32 = 1;
const HAS_TABLES: &str = "SELECT to_regclass('larder_schema') IS NOT NULL";
/// The lock lets two servers start at once. Bodies are sealed, so they cannot be compressed.
const MAKE_TABLES: &str = "DO $$ BEGIN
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
END $$";
const OLDEST: &str = "SELECT max(oldest) FROM larder_schema";
const ADD_DRIVE: &str = "INSERT INTO larder_drives (name) VALUES ($1) ON CONFLICT DO NOTHING";
const READ_DRIVE: &str =
    "SELECT mark, generation, token, host, seat, beat, stop FROM larder_drives WHERE name = $1";
/// Succeeds if the row is as it was seen, and again if the first answer was lost.
const TAKE_OVER: &str = "UPDATE larder_drives
    SET generation = $4, token = $5, mark = $6, host = $7, seat = $8, beat = beat + 1
    WHERE name = $1 AND (token = $2 AND beat = $3 OR token = $5) RETURNING id, stop";

/// Describes a server that wants to own a drive.
#[derive(Clone, Debug)]
pub struct Applicant {
    /// The name of its machine, for people.
    pub host: String,
    /// Stands for its copy and its keys, without revealing them. All servers of a drive have the same.
    pub mark: String,
    /// Names something that only one living process can hold, such as a locked file during one boot. An
    /// owner with the same seat is dead, so its lease need not be waited for.
    pub seat: String,
    /// The same for all servers of a drive.
    pub times: LeaseTimes,
}

/// What a database says about the owner of a drive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnerState {
    /// The machine of the last owner; empty if there was none.
    pub host: String,
    /// True if its lease has ended.
    pub is_vacant: bool,
    /// True once an owner has stored the drive in its copy.
    pub has_copy: bool,
}

#[derive(Clone, PartialEq, Eq)]
struct DriveRow {
    generation: i64,
    /// Empty once the owner has released the drive.
    token: String,
    /// Counts the renewals of leases.
    beat: i64,
}

/// A row, and since when it is known.
struct SeenRow {
    row: DriveRow,
    since: Duration,
    is_vacant: bool,
}

/// Watches the owner of a drive, and takes over from it. All calls block.
pub struct Candidate {
    driver: Arc<Driver>,
    database: Arc<Database>,
    connection: Arc<Connection>,
    applicant: Applicant,
    last: Option<SeenRow>,
}

impl Candidate {
    /// Creates a candidate for the drive at `url`, without using the network.
    ///
    /// # Errors
    /// `Invalid` if the file with the trusted certificates cannot be read.
    pub fn new(url: &PostgresUrl, applicant: Applicant) -> Result<Self> {
        let database = Arc::new(Database::new(url)?);
        let connection = Arc::new(Connection::new(&database));
        Ok(Self { driver: Arc::new(Driver::new()?), database, connection, applicant, last: None })
    }

    /// Reads who owns the drive. The first use of a database makes its tables. After a failure, the wait for
    /// a silent owner begins again: the owner could not reach the database either, or that was set back.
    ///
    /// # Errors
    /// `Unavailable` if the database is away; `Denied` if it refuses the user; `Invalid` if the drive has
    /// another mark; `Unsupported` if the tables need a later release.
    pub fn watch(&mut self) -> Result<OwnerState> {
        let last = self.last.take();
        let connection = self.connection.clone();
        let name = self.database.url.name.clone();
        let is_first = last.is_none();
        let found = self.driver.run(async move {
            if is_first {
                prepare(&connection).await?;
            }
            if let Some(row) = connection.query(READ_DRIVE, &[&name], SHORT_WAIT).await?.pop() {
                return Ok(row);
            }
            connection.query(ADD_DRIVE, &[&name], SHORT_WAIT).await?;
            one(&connection, READ_DRIVE, &[&name]).await
        })?;
        let has_copy = found.get::<_, i64>("stop") > 0;
        if has_copy && found.get::<_, &str>("mark") != self.applicant.mark {
            let what = format!("{}: this drive has another copy, or other keys", self.database.url);
            let advice = "give all its servers the same --copy and keys; another drive needs another ?name=";
            return Err(Error::invalid(what).advise(advice));
        }
        let row = DriveRow {
            generation: found.get("generation"),
            token: found.get("token"),
            beat: found.get("beat"),
        };
        let now = boot_time();
        let since = last.filter(|last| last.row == row).map_or(now, |last| last.since);
        let is_vacant = row.token.is_empty()
            || found.get::<_, &str>("seat") == self.applicant.seat
            || now - since >= self.applicant.times.take_over;
        self.last = Some(SeenRow { row, since, is_vacant });
        Ok(OwnerState { host: found.get("host"), is_vacant, has_copy })
    }

    /// Takes over, with a generation above that of the database and above `last_generation`. Returns `None`
    /// unless the last [`Candidate::watch`] found the drive vacant, and it still is.
    ///
    /// # Errors
    /// `Unavailable` if the database is away; `Unsupported` if the tables need a later release.
    pub fn take_over(&mut self, last_generation: u32, token: [u8; 16]) -> Result<Option<Ownership>> {
        let Some(SeenRow { row, .. }) = self.last.take_if(|last| last.is_vacant) else { return Ok(None) };
        let generation = u32::try_from(row.generation.max(last_generation.into()) + 1);
        let generation = generation.map_err(|_| Error::unsupported("the drive has had too many owners"))?;
        let token = format!("{:032x}", u128::from_be_bytes(token));
        let connection = self.connection.clone();
        let name = self.database.url.name.clone();
        let Applicant { host, mark, seat, times } = self.applicant.clone();
        let taken = self.driver.run(async move {
            prepare(&connection).await?;
            let sent = boot_time();
            let number = i64::from(generation);
            let values: Values<'_> = &[&name, &row.token, &row.beat, &number, &token, &mark, &host, &seat];
            let mut rows =
                connection.repeat(TAKE_OVER, values, SHORT_WAIT, Instant::now() + times.give_up).await?;
            Ok(rows.pop().map(|row| TakeOver {
                id: row.get("id"),
                generation,
                token,
                stop: row.get("stop"),
                sent,
                times,
            }))
        })?;
        Ok(taken.map(|taken| Ownership::begin(self.driver.clone(), &self.database, taken)))
    }
}

/// Makes the tables if there are none, and checks that this release can use them.
async fn prepare(connection: &Connection) -> Result<()> {
    if !one(connection, HAS_TABLES, &[]).await?.get::<_, bool>(0) {
        connection.query(MAKE_TABLES, &[], SHORT_WAIT).await?;
    }
    if one(connection, OLDEST, &[]).await?.get::<_, Option<i32>>(0) > Some(VERSION) {
        return Err(
            Error::unsupported("the database needs a later release of Larder").advise("upgrade this server")
        );
    }
    Ok(())
}

async fn one(connection: &Connection, sql: &'static str, values: Values<'_>) -> Result<Row> {
    let row = connection.query(sql, values, SHORT_WAIT).await?.pop();
    row.ok_or_else(|| Error::unavailable("the drive was removed from its database"))
}
