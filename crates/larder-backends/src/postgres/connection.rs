//! Runs statements on whichever database host accepts writes. A statement that fails may still have
//! taken effect, or may even take effect later. Every statement must therefore be safe to run
//! twice, and safe to run after a statement that was issued later.

use super::tls_stream::{Connector, PlainPassword};
use super::url::PostgresUrl;
use larder_core::{Error, Result};
use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};
use tokio_postgres::types::ToSql;
use tokio_postgres::{AsyncMessage, Client, Config, Row, Statement};

/// The timeout for connecting to one host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a small statement. It is short enough that a lease can still be renewed after
/// one statement hangs.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before a statement is retried.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Session settings that override the database's defaults. Commits wait for the disk and the
/// synchronous standby. The timeouts let the database detect clients that have given up or
/// disappeared, whose sessions would otherwise exhaust its connections and might hold the lock on a
/// drive's row.
const SESSION_SETTINGS: &str =
    "SET synchronous_commit = on; SET default_transaction_isolation = 'read committed';
    SET client_min_messages = warning; SET lock_timeout = 3000; SET statement_timeout = 0;
    SET tcp_keepalives_idle = 4; SET tcp_keepalives_interval = 1; SET tcp_keepalives_count = 4;
    SET tcp_user_timeout = 8000";

/// The parameters of a statement.
pub(super) type Params<'a> = &'a [&'a (dyn ToSql + Sync)];

/// The runtime thread that drives the connections. It can be used and dropped from any other
/// thread.
pub(super) struct Driver(Option<Runtime>);

impl Driver {
    pub(super) fn new() -> Result<Self> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder
            .worker_threads(1)
            .thread_name("larder-postgres")
            .enable_all()
            .build();
        Ok(Self(Some(
            runtime.map_err(|e| Error::io("starting a thread", e))?,
        )))
    }

    /// Starts `work`, and returns a function that waits for its result.
    pub(super) fn spawn<T, F>(&self, work: F) -> impl FnOnce() -> Result<T> + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel();
        if let Some(runtime) = &self.0 {
            runtime.spawn(async move {
                let result = work.await;
                let _ = sender.send(result);
            });
        }
        move || {
            receiver
                .recv()
                .unwrap_or_else(|_| Err(Error::internal("a database task panicked")))
        }
    }

    /// Waits for the result of `work`.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let wait = self.spawn(work);
        wait()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// A database's hosts, and the name of a drive in that database.
pub(super) struct Database {
    pub url: PostgresUrl,
    tls: Connector,
    /// The host that the next connection tries first.
    preferred_host: AtomicUsize,
    /// The number of statements that have failed.
    pub failures: AtomicU64,
}

impl Database {
    pub(super) fn new(url: &PostgresUrl) -> Result<Self> {
        Ok(Self {
            tls: Connector::new(url)?,
            url: url.clone(),
            preferred_host: 0.into(),
            failures: 0.into(),
        })
    }

    async fn connect(&self) -> Result<Session> {
        let hosts = &self.url.hosts;
        let preferred_host = self.preferred_host.load(Ordering::Relaxed);
        let mut first_error = None;
        for attempt in 0..hosts.len() {
            let host = (preferred_host + attempt) % hosts.len();
            match with_timeout(CONNECT_TIMEOUT, self.connect_to(&hosts[host], host)).await {
                Ok(session) => {
                    self.preferred_host.store(host, Ordering::Relaxed);
                    return Ok(session);
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.expect("a URL has a host"))
    }

    async fn connect_to(&self, config: &Config, host: usize) -> Result<Session> {
        let (client, mut connection) = config
            .connect(self.tls.clone())
            .await
            .map_err(convert_error)?;

        let has_warned = Arc::new(AtomicBool::new(false));
        let warned = has_warned.clone();
        let task = tokio::spawn(async move {
            while let Some(Ok(message)) =
                std::future::poll_fn(|cx| connection.poll_message(cx)).await
            {
                if let AsyncMessage::Notice(_) = message {
                    warned.store(true, Ordering::SeqCst);
                }
            }
        });

        let session = Session {
            client,
            task: task.abort_handle(),
            host,
            has_warned,
            prepared: HashMap::new(),
        };
        session
            .client
            .batch_execute(SESSION_SETTINGS)
            .await
            .map_err(convert_error)?;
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
    async fn query(&mut self, sql: &'static str, params: Params<'_>) -> Result<Vec<Row>> {
        if !self.prepared.contains_key(sql) {
            self.prepared
                .insert(sql, self.client.prepare(sql).await.map_err(convert_error)?);
        }
        self.has_warned.store(false, Ordering::SeqCst);
        let rows = self
            .client
            .query(&self.prepared[sql], params)
            .await
            .map_err(convert_error)?;
        // If a commit is canceled while waiting for the standby, PostgreSQL sends a warning but
        // reports success.
        if self.has_warned.load(Ordering::SeqCst) {
            return Err(Error::unavailable("the database did not confirm a commit"));
        }
        Ok(rows)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Abort the connection's task, which could otherwise wait forever for a response from a
        // host that is gone.
        self.task.abort();
    }
}

/// A lazily established connection that runs one statement at a time.
pub(super) struct Connection {
    database: Arc<Database>,
    session: tokio::sync::Mutex<Option<Session>>,
}

impl Connection {
    pub(super) fn new(database: &Arc<Database>) -> Self {
        Self {
            database: database.clone(),
            session: None.into(),
        }
    }

    /// Runs a statement in its own transaction, with a timeout of `time_limit`.
    pub(super) async fn query(
        &self,
        sql: &'static str,
        params: Params<'_>,
        time_limit: Duration,
    ) -> Result<Vec<Row>> {
        let mut idle_session = self.session.lock().await;
        let database = &self.database;
        let attempt = async {
            let mut session = match idle_session.take() {
                Some(session) => session,
                None => database.connect().await?,
            };
            let rows = with_timeout(time_limit, session.query(sql, params)).await;
            if rows.is_ok() {
                *idle_session = Some(session);
            } else {
                // Try another host next. A replaced database primary still accepts connections, but
                // its commits never complete.
                database
                    .preferred_host
                    .store(session.host + 1, Ordering::Relaxed);
            }
            rows
        };

        attempt.await.map_err(|error| {
            database.failures.fetch_add(1, Ordering::Relaxed);
            error.context(&database.url)
        })
    }

    /// Like `query`, but retries after failures until `deadline`.
    pub(super) async fn query_with_retry(
        &self,
        sql: &'static str,
        params: Params<'_>,
        time_limit: Duration,
        deadline: Instant,
    ) -> Result<Vec<Row>> {
        loop {
            match self.query(sql, params, time_limit).await {
                Ok(rows) => return Ok(rows),
                Err(error) if Instant::now() >= deadline => {
                    return Err(Error::unavailable(error.to_string()));
                }
                Err(error) => tracing::debug!(%error, "retrying statement"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

pub(super) async fn with_timeout<T>(
    time_limit: Duration,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    timeout(time_limit, work)
        .await
        .unwrap_or_else(|_| Err(Error::unavailable("the database is not responding")))
}

/// Source: the PostgreSQL documentation, "Error Codes".
const ACCESS_DENIED_CODES: [&str; 4] = [
    "28000", // invalid_authorization_specification
    "28P01", // invalid_password
    "3D000", // invalid_catalog_name
    "42501", // insufficient_privilege
];

fn convert_error(error: tokio_postgres::Error) -> Error {
    let io_error =
        std::error::Error::source(&error).and_then(|source| source.downcast_ref::<io::Error>());
    if io_error
        .and_then(io::Error::get_ref)
        .is_some_and(|cause| cause.is::<PlainPassword>())
    {
        return Error::denied(PlainPassword.to_string())
            .with_hint("use scram-sha-256 in pg_hba.conf, or add sslmode=verify-full to the URL");
    }
    match error.as_db_error() {
        Some(rejection) if ACCESS_DENIED_CODES.contains(&rejection.code().code()) => {
            Error::denied(rejection.message())
        }
        Some(rejection) => Error::unavailable(rejection.message()),
        None => Error::unavailable("the database cannot be reached").with_source(error),
    }
}
