//! The client of S3 stores. It needs PUT, GET and DELETE of single objects, and nothing else.
//!
//! The URL of a request contains its signature and the session token, so it must never be in an error or in
//! the log.

mod exchange;
mod refusal;
mod url;

pub use url::S3Url;

use base64::Engine;
use bytes::Bytes;
use exchange::{Answer, Deadline, Upload};
use http::header::{CONTENT_LENGTH, RANGE, USER_AGENT};
use http::{Method, Request};
use larder_core::{Error, Result, stop};
use larder_gate::client::HttpClient;
use larder_store::log::copy::Objects;
use md5::{Digest, Md5};
use rusty_s3::{Bucket, Credentials, S3Action};
use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use tokio::runtime::{Handle, Runtime};

/// How long a request may make no progress.
const STALL: Duration = Duration::from_secs(15);
/// The pauses before a request is sent again. They are few and short, because callers try again, too.
const PAUSES: [Duration; 3] =
    [Duration::from_millis(50), Duration::from_millis(200), Duration::from_millis(800)];
/// How often a call that waits checks whether it was cancelled.
const LOOK: Duration = Duration::from_millis(50);
/// How long a signature is valid. The clocks of this machine and of the store may differ by this much.
const SIGNATURE_LIFE: Duration = Duration::from_secs(15 * 60);
/// Threads that move bytes and run TLS.
const THREADS: usize = 2;

/// An access key of a store.
#[derive(Clone)]
pub struct S3Credentials {
    /// The id of the key.
    pub id: String,
    /// The secret of the key.
    pub secret: String,
    /// The token of a temporary key.
    pub session_token: Option<String>,
}

/// The objects below a prefix of a bucket. Any thread that may block can use it, and any thread can drop it.
///
/// Calls end when their work is [cancelled](stop). A range ends where its object does.
pub struct S3 {
    url: S3Url,
    signer: Bucket,
    credentials: Credentials,
    client: HttpClient,
    stall: Duration,
    handle: Handle,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
}

/// What a request asks for.
enum Action {
    /// `md5` is in Base64. All stores check it, while some refuse the cheaper checksums.
    Put {
        body: Bytes,
        md5: String,
    },
    Get(Option<Range<u64>>),
    Delete,
}

impl S3 {
    /// Creates a client. It does not connect yet.
    ///
    /// # Errors
    /// `Unavailable` if no thread can be started, or if HTTPS is needed and the machine trusts no
    /// certificate.
    pub fn new(url: &S3Url, credentials: S3Credentials) -> Result<Self> {
        let signer = url.signer()?;
        let client = exchange::new_client(signer.base_url().scheme() == "https")?;
        let S3Credentials { id, secret, session_token } = credentials;
        let credentials = match session_token {
            Some(token) => Credentials::new_with_token(id, secret, token),
            None => Credentials::new(id, secret),
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("s3")
            .enable_all()
            .build()
            .map_err(|error| Error::io("start the client of the bucket", error))?;
        let handle = runtime.handle().clone();
        Ok(Self {
            url: url.clone(),
            signer,
            credentials,
            client,
            stall: STALL,
            handle,
            runtime: Some(runtime),
        })
    }

    /// Sets how long a request may make no progress, in place of 15 s.
    pub fn with_stall(mut self, stall: Duration) -> Self {
        self.stall = stall;
        self
    }

    /// Carries out an action, and repeats it after faults that may pass. Returns `None` if the object does
    /// not exist.
    fn call(&self, name: &str, action: &Action) -> Result<Option<Bytes>> {
        let key = self.url.key(name)?;
        let started = Instant::now();
        let mut pauses = PAUSES.into_iter();
        loop {
            stop::check()?;
            let (error, is_passing) = match self.attempt(&key, action) {
                Ok(Answer::Done(body)) => return Ok(Some(body)),
                Ok(Answer::Refused(refusal)) if refusal.is_missing() => return Ok(None),
                Ok(Answer::Refused(refusal)) => (refusal.error(self.url.region()), refusal.is_passing()),
                Err(error) => (error, true),
            };
            stop::check()?;
            // So a store that says nothing costs a caller 20 s at most.
            let has_time = started.elapsed() < self.stall / 3;
            let Some(pause) = pauses.next().filter(|_| is_passing && has_time) else {
                return Err(error.about(format_args!("bucket {}", self.signer.name())));
            };
            tracing::debug!(%error, name, "request is sent again");
            self.wait(async move { tokio::time::sleep(pause).await }, None)?;
        }
    }

    fn attempt(&self, key: &str, action: &Action) -> Result<Answer> {
        let deadline = Deadline::new(self.stall);
        let credentials = Some(&self.credentials);
        let mut request =
            Request::builder().header(USER_AGENT, concat!("larder/", env!("CARGO_PKG_VERSION")));
        let mut upload = Bytes::new();
        let mut wanted = None;
        let url = match action {
            Action::Put { body, md5 } => {
                upload = body.clone();
                request =
                    request.method(Method::PUT).header(CONTENT_LENGTH, body.len()).header("content-md5", md5);
                let mut put = self.signer.put_object(credentials, key);
                put.headers_mut().insert("content-md5", md5.as_str());
                put.sign(SIGNATURE_LIFE)
            }
            Action::Get(range) => {
                if let Some(range) = range {
                    request = request.header(RANGE, format!("bytes={}-{}", range.start, range.end - 1));
                    wanted = Some(range.clone());
                }
                self.signer.get_object(credentials, key).sign(SIGNATURE_LIFE)
            }
            Action::Delete => {
                request = request.method(Method::DELETE);
                self.signer.delete_object(credentials, key).sign(SIGNATURE_LIFE)
            }
        };
        let request = request.uri(url.as_str()).body(Upload::new(upload, &deadline));
        let request =
            request.map_err(|error| Error::unavailable("no request can be made").with_source(error))?;
        self.wait(exchange::exchange(self.client.clone(), request, wanted), Some(&deadline))?
    }

    /// Runs `work` on the threads of the client, until it ends, is cancelled or misses its deadline.
    fn wait<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
        deadline: Option<&Deadline>,
    ) -> Result<T> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let task = self.handle.spawn(async move { drop(sender.send(work.await)) });
        let error = loop {
            match receiver.recv_timeout(LOOK) {
                Ok(result) => return Ok(result),
                Err(RecvTimeoutError::Disconnected) => break Error::internal("a request has panicked"),
                Err(RecvTimeoutError::Timeout) => {}
            }
            if deadline.is_some_and(Deadline::has_passed) {
                break Error::unavailable("the store does not answer");
            }
            if let Err(error) = stop::check() {
                break error;
            }
        };
        task.abort();
        Err(error)
    }
}

impl Objects for S3 {
    fn put(&self, name: &str, body: Bytes) -> Result<()> {
        let md5 = base64::engine::general_purpose::STANDARD.encode(Md5::digest(&body));
        let stored = self.call(name, &Action::Put { body, md5 })?;
        stored.map(drop).ok_or_else(|| Error::unavailable("the store answers an upload with 404"))
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        if range.as_ref().is_some_and(Range::is_empty) {
            return Err(Error::invalid("an empty range of an object cannot be read"));
        }
        self.call(name, &Action::Get(range))
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.call(name, &Action::Delete).map(drop)
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        // To wait for the threads would panic in a task of another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
