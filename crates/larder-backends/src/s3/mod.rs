//! A client for S3-compatible object stores. It uses only PUT, GET and DELETE on single objects.
//!
//! A request's URL contains its signature and session token, so it must never appear in an error or
//! a log message.

mod exchange;
mod rejection;
mod url;

pub use url::S3Url;

use base64::Engine;
use bytes::Bytes;
use exchange::{Deadline, S3Response, UploadBody};
use http::header::{CONTENT_LENGTH, RANGE, USER_AGENT};
use http::{Method, Request};
use larder_core::{Error, Result, stop};
use larder_http::client::HttpClient;
use larder_store::log::backup::{ObjectStore, UploadLimit};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use rusty_s3::{Bucket, Credentials, S3Action};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use tokio::runtime::{Handle, Runtime};

/// How long a request may go without making progress.
const DEFAULT_STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// A GET that has no response after this fraction of the stall timeout (3 s) is repeated, because a
/// new request usually reaches a healthier server. The wait doubles each time, so that a slow store
/// still works.
const FIRST_GET_TIMEOUT_DIVISOR: u32 = 5;
/// How long a call keeps retrying without making progress.
const DEFAULT_RETRY_TIME: Duration = Duration::from_secs(30);
/// The retry time until the store has been seen to work, and again after a call has given up. This
/// reports a wrong endpoint quickly, and keeps readers from piling up during a long outage.
const OUTAGE_RETRY_TIME: Duration = Duration::from_secs(1);
/// The delay before the first retry. Each further delay is four times as long, up to the maximum.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
/// How often a waiting call checks whether it has been canceled.
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a signature is valid. The clocks of this machine and of the store may differ by this
/// much.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// The number of runtime threads for network I/O and TLS.
const THREADS: usize = 2;

/// The credentials for an object store.
#[derive(Clone)]
pub struct S3Credentials {
    /// The access key id.
    pub id: String,
    /// The secret access key.
    pub secret: String,
    /// The session token, for temporary credentials.
    pub session_token: Option<String>,
}

/// A client for the objects under a prefix in a bucket. It can be used from any thread that may
/// block, and dropped on any thread.
///
/// Calls return early when the thread's work is [canceled](stop). A range that extends past the end
/// of an object is truncated.
pub struct S3 {
    url: S3Url,
    signer: Bucket,
    credentials: Credentials,
    client: HttpClient,
    stall_timeout: Duration,
    retry_time: Duration,
    /// True if a call has succeeded, and no call has run out of retries since.
    is_working: AtomicBool,
    upload_limit: Mutex<Option<UploadLimit>>,
    handle: Handle,
    /// `None` only during drop.
    runtime: Option<Runtime>,
}

/// The operation that a request performs.
enum Action {
    /// `md5` is base64-encoded. MD5 is used because all stores verify it, whereas some reject the
    /// cheaper checksums.
    Put {
        body: Bytes,
        md5: String,
    },
    Get(Option<Range<u64>>),
    Delete,
}

impl S3 {
    /// Creates a client without connecting.
    ///
    /// # Errors
    /// `Unavailable` if a thread cannot be started, or if HTTPS is needed and the system has no
    /// trusted CAs.
    pub fn new(url: &S3Url, credentials: S3Credentials) -> Result<Self> {
        let signer = url.signer()?;
        let client = exchange::new_client(signer.base_url().scheme() == "https")?;

        let S3Credentials {
            id,
            secret,
            session_token,
        } = credentials;
        let credentials = match session_token {
            Some(token) => Credentials::new_with_token(id, secret, token),
            None => Credentials::new(id, secret),
        };

        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("s3")
            .enable_all()
            .build()
            .map_err(|error| Error::io("start the S3 client", error))?;
        let handle = runtime.handle().clone();

        Ok(Self {
            url: url.clone(),
            signer,
            credentials,
            client,
            stall_timeout: DEFAULT_STALL_TIMEOUT,
            retry_time: DEFAULT_RETRY_TIME,
            is_working: AtomicBool::new(false),
            upload_limit: Mutex::default(),
            handle,
            runtime: Some(runtime),
        })
    }

    /// Sets how long a request may go without making progress. The default is 15 s.
    pub fn with_stall_timeout(mut self, stall_timeout: Duration) -> Self {
        self.stall_timeout = stall_timeout;
        self
    }

    /// Sets how long a call keeps retrying without making progress. The default is 30 s.
    pub fn with_retry_time(mut self, retry_time: Duration) -> Self {
        self.retry_time = retry_time;
        self
    }

    /// Performs an action, retrying transient failures. Returns `None` if the object does not
    /// exist.
    fn call(&self, name: &str, action: &Action) -> Result<Option<Bytes>> {
        let key = self.url.key(name)?;
        let was_working = self.is_working.load(Ordering::Relaxed);
        let retry_time = if was_working {
            self.retry_time
        } else {
            self.retry_time.min(OUTAGE_RETRY_TIME)
        };
        let mut first_timeout = match action {
            Action::Get(_) if was_working => self.stall_timeout / FIRST_GET_TIMEOUT_DIVISOR,
            _ => self.stall_timeout,
        };

        let mut delay = FIRST_RETRY_DELAY;
        // Time spent transferring does not count, or a slow connection would never get a second
        // attempt.
        let mut idle_time = Duration::ZERO;
        let found = loop {
            stop::check()?;
            let deadline = Deadline::new(first_timeout, self.stall_timeout);
            let (error, is_transient) = match self.attempt(&key, action, &deadline) {
                Ok(S3Response::Success(body)) => break Some(body),
                Ok(S3Response::Rejected(rejection)) if rejection.is_missing() => break None,
                Ok(S3Response::Rejected(rejection)) => (
                    rejection.to_error(self.url.region()),
                    rejection.is_transient(),
                ),
                Err(error) => (error, true),
            };

            stop::check()?;
            idle_time += deadline.idle_time();
            let is_outage = is_transient && idle_time >= retry_time;
            if is_outage {
                self.is_working.store(false, Ordering::Relaxed);
            }
            if is_outage || !is_transient {
                return Err(error.context(format_args!("bucket {}", self.signer.name())));
            }

            tracing::debug!(%error, name, "retrying request");
            // Unlike `thread::sleep`, this wait can be canceled.
            self.block_on(async move { tokio::time::sleep(delay).await }, None)?;
            idle_time += delay;
            delay = MAX_RETRY_DELAY.min(delay * 4);
            if deadline.has_passed() {
                first_timeout = self.stall_timeout.min(first_timeout * 2);
            }
        };

        self.is_working.store(true, Ordering::Relaxed);
        Ok(found)
    }

    fn attempt(&self, key: &str, action: &Action, deadline: &Deadline) -> Result<S3Response> {
        let credentials = Some(&self.credentials);
        let mut request =
            Request::builder().header(USER_AGENT, concat!("larder/", env!("CARGO_PKG_VERSION")));
        let mut upload = Bytes::new();
        let mut wanted = None;

        let url = match action {
            Action::Put { body, md5 } => {
                upload = body.clone();
                request = request
                    .method(Method::PUT)
                    .header(CONTENT_LENGTH, body.len())
                    .header("content-md5", md5);
                let mut put = self.signer.put_object(credentials, key);
                put.headers_mut().insert("content-md5", md5.as_str());
                put.sign(SIGNATURE_LIFETIME)
            }
            Action::Get(range) => {
                if let Some(range) = range {
                    request =
                        request.header(RANGE, format!("bytes={}-{}", range.start, range.end - 1));
                    wanted = Some(range.clone());
                }
                self.signer
                    .get_object(credentials, key)
                    .sign(SIGNATURE_LIFETIME)
            }
            Action::Delete => {
                request = request.method(Method::DELETE);
                self.signer
                    .delete_object(credentials, key)
                    .sign(SIGNATURE_LIFETIME)
            }
        };

        let pacer = self.upload_limit.lock().as_ref().map(|limit| limit());
        let request = request.uri(url.as_str()).body(UploadBody::new(
            upload,
            deadline,
            pacer,
            self.client.monitor().clone(),
        ));
        let request = request
            .map_err(|error| Error::unavailable("cannot build the request").with_source(error))?;
        self.block_on(
            exchange::exchange(self.client.clone(), request, wanted),
            Some(deadline),
        )?
    }

    /// Runs `work` on the client's runtime until it completes, is canceled or misses its deadline.
    fn block_on<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
        deadline: Option<&Deadline>,
    ) -> Result<T> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let task = self.handle.spawn(async move {
            let result = work.await;
            // The caller may have given up.
            let _ = sender.send(result);
        });

        let error = loop {
            match receiver.recv_timeout(CANCEL_POLL_INTERVAL) {
                Ok(result) => return Ok(result),
                Err(RecvTimeoutError::Disconnected) => {
                    break Error::internal("a request task panicked");
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
            if deadline.is_some_and(Deadline::has_passed) {
                break Error::unavailable("the store is not responding");
            }
            if let Err(error) = stop::check() {
                break error;
            }
        };

        task.abort();
        Err(error)
    }
}

impl ObjectStore for S3 {
    fn put(&self, name: &str, body: Bytes) -> Result<()> {
        let md5 = base64::engine::general_purpose::STANDARD.encode(Md5::digest(&body));
        let stored = self.call(name, &Action::Put { body, md5 })?;
        stored
            .map(drop)
            .ok_or_else(|| Error::unavailable("the store responded to an upload with 404"))
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        if range.as_ref().is_some_and(Range::is_empty) {
            return Err(Error::invalid("cannot read an empty range of an object"));
        }
        self.call(name, &Action::Get(range))
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.call(name, &Action::Delete).map(drop)
    }

    fn limit_uploads(&self, limit: UploadLimit) {
        *self.upload_limit.lock() = Some(limit);
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        // Waiting for the threads would panic if this is dropped inside a task of another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
