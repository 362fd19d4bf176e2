//! Runs statements at the host of a database that accepts writes. A statement that fails may have happened,
//! and may even happen later. So each one must do no harm if it runs twice, or after the next one.

use super::tls_stream::Connector;
use super::url::PostgresUrl;
use larder_core::{Error, Result};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};
use tokio_postgres::types::ToSql;
use tokio_postgres::{AsyncMessage, Client, Config, Row, Statement};

/// Maximum time for one host to accept a connection.
const CONNECT_WAIT: Duration = Duration::from_secs(2);
/// Maximum time for a statement with few bytes. After one that hangs, there is time to renew a lease.
pub(super) const SHORT_WAIT: Duration = Duration::from_secs(3);
/// The pause before a statement is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Settings of each session, whatever the defaults of the database are. A commit waits for the disk and for
/// the synchronous standby. The database notices by itself that a client has given up or is gone: such
/// sessions would use up its connections, and might keep the lock on the row of a drive.
const SESSION: &str = "SET synchronous_commit = on; SET default_transaction_isolation = 'read committed';
    SET client_min_messages = warning; SET lock_timeout = 3000; SET statement_timeout = 0;
    SET tcp_keepalives_idle = 4; SET tcp_keepalives_interval = 1; SET tcp_keepalives_count = 4;
    SET tcp_user_timeout = 8000";

/// The parameters of a statement.
pub(super) type Values<'a> = &'a [&'a (dyn ToSql + Sync)];

/// The thread on which connections work. It may be used and dropped on any other thread.
pub(super) struct Driver(Option<Runtime>);

impl Driver {
    pub(super) fn new() -> Result<Self> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("larder-postgres").enable_all().build();
        Ok(Self(Some(runtime.map_err(|e| Error::io("starting a thread", e))?)))
    }

    /// Starts `work`, and returns a function that waits for its result.
    pub(super) fn start<T, F>(&self, work: F) -> impl FnOnce() -> Result<T> + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel();
        if let Some(runtime) = &self.0 {
            runtime.spawn(async move { drop(sender.send(work.await)) });
        }
        move || receiver.recv().unwrap_or_else(|_| Err(Error::internal("a call of the database crashed")))
    }

    /// Waits for the result of `work`.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        self.start(work)()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// The hosts of a database, and the name of a drive there.
pub(super) struct Database {
    pub url: PostgresUrl,
    tls: Connector,
    /// The host that the next connection tries first.
    first: AtomicUsize,
    /// The statements that have failed.
    pub failures: AtomicU64,
}

impl Database {
    pub(super) fn new(url: &PostgresUrl) -> Result<Self> {
        Ok(Self { tls: url.tls.connector()?, url: url.clone(), first: 0.into(), failures: 0.into() })
    }

    async fn connect(&self) -> Result<Session> {
        let hosts = &self.url.hosts;
        let first = self.first.load(Ordering::Relaxed);
        let mut failure = None;
        for host in (first..first + hosts.len()).map(|host| host % hosts.len()) {
            match within(CONNECT_WAIT, self.connect_to(&hosts[host], host)).await {
                Ok(session) => {
                    self.first.store(host, Ordering::Relaxed);
                    return Ok(session);
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.expect("a URL has a host"))
    }

    async fn connect_to(&self, config: &Config, host: usize) -> Result<Session> {
        let (client, mut connection) = config.connect(self.tls.clone()).await.map_err(failed)?;
        let has_warned = Arc::new(AtomicBool::new(false));
        let warned = has_warned.clone();
        let task = tokio::spawn(async move {
            while let Some(Ok(message)) = std::future::poll_fn(|cx| connection.poll_message(cx)).await {
                warned.fetch_or(matches!(message, AsyncMessage::Notice(_)), Ordering::SeqCst);
            }
        });
        let session =
            Session { client, task: task.abort_handle(), host, has_warned, prepared: HashMap::new() };
        session.client.batch_execute(SESSION).await.map_err(failed)?;
        Ok(session)
    }
}

struct Session {
    client: Client,
    task: AbortHandle,
    host: usize,
    has_warned: Arc<AtomicBool>,
    prepared: HashMap<&'static str, Statement>,
}

impl Session {
    async fn query(&mut self, sql: &'static str, values: Values<'_>) -> Result<Vec<Row>> {
        if !self.prepared.contains_key(sql) {
            self.prepared.insert(sql, self.client.prepare(sql).await.map_err(failed)?);
        }
        self.has_warned.store(false, Ordering::SeqCst);
        let rows = self.client.query(&self.prepared[sql], values).await.map_err(failed)?;
        // If a commit is cancelled while it waits for the standby, PostgreSQL warns, and reports success.
        if self.has_warned.load(Ordering::SeqCst) {
            return Err(Error::unavailable("the database has not confirmed a commit"));
        }
        Ok(rows)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // It would wait for ever for the answer of a host that is gone.
        self.task.abort();
    }
}

/// A connection that is made when it is needed. It runs one statement at a time.
pub(super) struct Connection {
    database: Arc<Database>,
    session: tokio::sync::Mutex<Option<Session>>,
}

impl Connection {
    pub(super) fn new(database: &Arc<Database>) -> Self {
        Self { database: database.clone(), session: None.into() }
    }

    /// Runs a statement in a transaction of its own, and waits for it at most for `limit`.
    pub(super) async fn query(
        &self,
        sql: &'static str,
        values: Values<'_>,
        limit: Duration,
    ) -> Result<Vec<Row>> {
        let mut kept = self.session.lock().await;
        let database = &self.database;
        let attempt = async {
            let mut session = match kept.take() {
                Some(session) => session,
                None => database.connect().await?,
            };
            let rows = within(limit, session.query(sql, values)).await;
            if rows.is_ok() {
                *kept = Some(session);
            } else {
                // A primary that was replaced still accepts connections, but its commits never end.
                database.first.store(session.host + 1, Ordering::Relaxed);
            }
            rows
        };
        attempt.await.map_err(|error| {
            database.failures.fetch_add(1, Ordering::Relaxed);
            error.about(&database.url)
        })
    }

    /// Does the same, and repeats the statement after a failure until `end`.
    pub(super) async fn repeat(
        &self,
        sql: &'static str,
        values: Values<'_>,
        limit: Duration,
        end: Instant,
    ) -> Result<Vec<Row>> {
        loop {
            match self.query(sql, values, limit).await {
                Ok(rows) => return Ok(rows),
                Err(error) if Instant::now() >= end => return Err(Error::unavailable(error.to_string())),
                Err(error) => tracing::debug!(%error, "statement is repeated"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

pub(super) async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(limit, work).await.unwrap_or_else(|_| Err(Error::unavailable("the database does not answer")))
}

/// Source of the codes: the documentation of PostgreSQL, "Error Codes".
fn failed(error: tokio_postgres::Error) -> Error {
    match error.as_db_error() {
        Some(refusal) if ["28000", "28P01", "3D000", "42501"].contains(&refusal.code().code()) => {
            Error::denied(refusal.message())
        }
        Some(refusal) => Error::unavailable(refusal.message()),
        None => Error::unavailable("the database cannot be reached").with_source(error),
    }
}
