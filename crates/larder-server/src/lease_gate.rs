//! Holds back responses until they are known to survive a failover. Only a cluster of several
//! servers needs this.
//!
//! A response is checked after it has been produced. First, every commit that it might reflect must
//! be stored where the next primary will find it. Then the lease must still be valid. Together,
//! these guarantee that the response was true at some moment during its request.
//!
//! WebSockets, event streams and listings keep producing data after their headers, so each of their
//! writes is checked too, and they are closed when the lease expires. A file's content is fixed
//! before its headers are sent, so it is not held back.

use axum::body::{Body, HttpBody};
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use larder_core::{ErrorKind, Result};
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::AbortHandle;

/// The error message for requests that are rejected because the server holds no lease.
pub const NO_LEASE: &str = "this server cannot confirm that it is the primary";
/// How often a connection checks whether the lease has been regained.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The primary's lease, which gives it the right to respond to requests.
pub trait Lease: Send + Sync {
    /// Returns how much longer no other server can become primary, or zero if there is no lease.
    /// Never blocks.
    fn remaining(&self) -> Duration;

    /// Returns true if the next primary would have every commit made so far. Never blocks.
    fn is_stored(&self) -> bool;

    /// Blocks until the next primary would have every commit made so far.
    ///
    /// # Errors
    /// `Unavailable` if that will never happen.
    fn wait_stored(&self) -> Result<()>;
}

/// The check that all of a server's responses must pass.
pub struct LeaseGate {
    lease: Arc<dyn Lease>,
    /// The number of calls to `wait_stored` that have been started. Only one such wait runs at a
    /// time, and it covers all responses produced before it started.
    waits_started: AtomicU64,
    /// The sequence number of the last successful wait.
    last_successful_wait: Arc<tokio::sync::Mutex<u64>>,
}

impl LeaseGate {
    /// Creates the gate for `lease`.
    pub fn new(lease: Arc<dyn Lease>) -> Self {
        Self {
            lease,
            waits_started: AtomicU64::new(0),
            last_successful_wait: Arc::default(),
        }
    }

    /// Runs `pending` to produce a response while the lease is valid, and releases the response
    /// once it passes the check. A request that is waiting for the database fails when the lease
    /// expires, so that its client can move on to the next primary.
    pub(crate) async fn guard_response(
        &self,
        pending: impl Future<Output = Response>,
        is_api: bool,
    ) -> Response {
        let response = tokio::select! {
            biased;
            () = self.lease_expired() => return no_lease_response(is_api),
            response = pending => response,
        };
        if self.wait_for_release().await {
            response
        } else {
            no_lease_response(is_api)
        }
    }

    /// Waits until everything produced before this call may be sent to clients. Returns false if it
    /// must not be sent.
    pub async fn wait_for_release(&self) -> bool {
        let mut is_stored = self.lease.is_stored();
        if !is_stored {
            is_stored = tokio::select! {
                is_stored = self.wait_until_stored() => is_stored,
                () = self.lease_expired() => false,
            };
        }
        is_stored && self.has_lease()
    }

    fn has_lease(&self) -> bool {
        !self.lease.remaining().is_zero()
    }

    async fn wait_until_stored(&self) -> bool {
        let waits_started_before = self.waits_started.load(Ordering::SeqCst);
        let mut last_successful_wait = self.last_successful_wait.clone().lock_owned().await;
        // A wait that started after this call also covers this call's commits.
        if *last_successful_wait > waits_started_before {
            return true;
        }
        let number = self.waits_started.fetch_add(1, Ordering::SeqCst) + 1;
        let lease = self.lease.clone();
        let waited = tokio::task::spawn_blocking(move || {
            let stored = lease.wait_stored();
            if stored.is_ok() {
                *last_successful_wait = number;
            }
            stored
        });
        matches!(waited.await, Ok(Ok(())))
    }

    async fn lease_expired(&self) {
        while self.has_lease() {
            tokio::time::sleep(self.lease.remaining()).await;
        }
    }
}

/// Returns the response that replaces one that failed the check. The requested change may still
/// have been applied.
fn no_lease_response(is_api: bool) -> Response {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    let mut response = if is_api {
        larder_api_common::problem(status, ErrorKind::Unavailable, NO_LEASE).map(Body::new)
    } else {
        (status, format!("{NO_LEASE}\n")).into_response()
    };
    response
        .headers_mut()
        .insert(header::RETRY_AFTER, HeaderValue::from_static("2"));
    // A new connection may reach the primary.
    response
        .headers_mut()
        .insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// The lease check for one connection.
pub(crate) struct ConnectionGate {
    gate: Arc<LeaseGate>,
    /// True if the most recent response is live, meaning that it is still being produced while it
    /// is sent.
    is_live: AtomicBool,
}

impl ConnectionGate {
    pub(crate) fn new(gate: &Arc<LeaseGate>) -> Arc<Self> {
        Arc::new(Self {
            gate: gate.clone(),
            is_live: AtomicBool::new(false),
        })
    }

    /// Records whether the response that will be sent next is live.
    ///
    /// Bytes of an earlier live response may still be unsent. A successful response has passed the
    /// check, which covers those bytes too, so it clears the flag. An error response may come from
    /// a failed check, so it leaves the flag unchanged.
    pub(crate) fn record_response(&self, response: &Response) {
        let has_length = response.body().size_hint().exact().is_some()
            || response.headers().contains_key(header::CONTENT_LENGTH);
        if !has_length || response.status() == StatusCode::SWITCHING_PROTOCOLS {
            self.is_live.store(true, Ordering::SeqCst);
        } else if response.status().is_success() {
            self.is_live.store(false, Ordering::SeqCst);
        }
    }
}

/// Bytes that are waiting to pass the check.
struct PendingWrite {
    bytes: usize,
    is_released: Pin<Box<dyn Future<Output = bool> + Send>>,
}

/// The socket of a connection.
enum GatedSocket<S> {
    Plain(S),
    /// A socket that a separate task closes when the lease expires. A separate task is needed
    /// because the task that uses the socket may be waiting for the store instead of polling the
    /// socket.
    Watched(Arc<Mutex<WatchedSocket<S>>>, AbortHandle),
}

struct WatchedSocket<S> {
    socket: Option<S>,
    /// Wakes the task that last used the socket.
    waker: Waker,
}

impl<S: Unpin> GatedSocket<S> {
    fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        call: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match self {
            Self::Plain(socket) => call(Pin::new(socket), context),
            Self::Watched(watched, _) => {
                let mut watched = watched.lock();
                watched.waker.clone_from(context.waker());
                match &mut watched.socket {
                    Some(socket) => call(Pin::new(socket), context),
                    None => Poll::Ready(Err(io::Error::other(NO_LEASE))),
                }
            }
        }
    }
}

impl<S> Drop for GatedSocket<S> {
    fn drop(&mut self) {
        if let Self::Watched(watched, task) = self {
            task.abort();
            watched.lock().socket = None;
        }
    }
}

/// Closes the socket of a live response once the lease has expired.
async fn close_on_lease_expiry<S>(
    connection_gate: Arc<ConnectionGate>,
    watched: Arc<Mutex<WatchedSocket<S>>>,
) {
    connection_gate.gate.lease_expired().await;
    // Without a live response the socket stays open, because the lease may be regained.
    while !connection_gate.is_live.load(Ordering::SeqCst) {
        tokio::time::sleep(LEASE_POLL_INTERVAL).await;
        connection_gate.gate.lease_expired().await;
    }
    let mut watched = watched.lock();
    watched.socket = None;
    watched.waker.wake_by_ref();
}

/// A connection whose live responses must pass the lease check. The writer must keep offering the
/// same bytes until they are accepted.
pub(crate) struct GatedStream<S> {
    socket_state: GatedSocket<S>,
    gate: Option<Arc<ConnectionGate>>,
    is_vectored: bool,
    /// How many of the upcoming bytes have already passed the check.
    released_bytes: usize,
    pending_write: Option<PendingWrite>,
}

impl<S: AsyncWrite + Send + 'static> GatedStream<S> {
    pub(crate) fn new(socket: S, gate: Option<Arc<ConnectionGate>>) -> Self {
        let is_vectored = socket.is_write_vectored();
        let socket_state = match gate.clone() {
            None => GatedSocket::Plain(socket),
            Some(connection_gate) => {
                let watched = WatchedSocket {
                    socket: Some(socket),
                    waker: Waker::noop().clone(),
                };
                let watched = Arc::new(Mutex::new(watched));
                GatedSocket::Watched(
                    watched.clone(),
                    tokio::spawn(close_on_lease_expiry(connection_gate, watched)).abort_handle(),
                )
            }
        };
        Self {
            socket_state,
            gate,
            is_vectored,
            released_bytes: 0,
            pending_write: None,
        }
    }
}

impl<S> GatedStream<S> {
    fn live_gate(&self) -> Option<Arc<LeaseGate>> {
        self.gate
            .as_ref()
            .filter(|connection_gate| connection_gate.is_live.load(Ordering::SeqCst))
            .map(|connection_gate| connection_gate.gate.clone())
    }

    /// Returns how many of the `offered` bytes may be written.
    fn poll_released(
        &mut self,
        context: &mut Context<'_>,
        offered: usize,
    ) -> Poll<io::Result<usize>> {
        let Some(gate) = self.live_gate() else {
            self.pending_write = None;
            return Poll::Ready(Ok(offered));
        };

        if self.released_bytes == 0 {
            let pending_write = self.pending_write.get_or_insert_with(|| PendingWrite {
                bytes: offered,
                is_released: Box::pin(async move { gate.wait_for_release().await }),
            });
            let is_released = ready!(pending_write.is_released.as_mut().poll(context));
            let bytes = pending_write.bytes;
            self.pending_write = None;
            if !is_released {
                return Poll::Ready(Err(io::Error::other(NO_LEASE)));
            }
            self.released_bytes = bytes;
        }

        Poll::Ready(Ok(self.released_bytes.min(offered)))
    }

    fn record_written(&mut self, polled: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = polled {
            self.released_bytes = self.released_bytes.saturating_sub(bytes);
        }
        polled
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for GatedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut()
            .socket_state
            .poll(context, |socket, context| socket.poll_read(context, buffer))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for GatedStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let released = ready!(this.poll_released(context, bytes.len()))?;
        let polled = this.socket_state.poll(context, |socket, context| {
            socket.poll_write(context, &bytes[..released])
        });
        this.record_written(polled)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let total = parts.iter().map(|part| part.len()).sum();
        let released = ready!(this.poll_released(context, total))?;
        let polled = this.socket_state.poll(context, |socket, context| {
            // If only some bytes are released, write from the first part alone, because a vectored
            // write cannot be told where to stop.
            if released < total
                && let Some(first) = parts.iter().find(|part| !part.is_empty())
            {
                socket.poll_write(context, &first[..released.min(first.len())])
            } else {
                socket.poll_write_vectored(context, parts)
            }
        });
        this.record_written(polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.is_vectored
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().socket_state.poll(context, S::poll_flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().socket_state.poll(context, S::poll_shutdown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::sync::mpsc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// A drive that always has a commit in flight. Each message on the channel lets one call to
    /// `wait_stored` succeed.
    struct BusyDrive {
        has_lease: AtomicBool,
        stores: Mutex<mpsc::Receiver<()>>,
    }

    impl Lease for BusyDrive {
        fn remaining(&self) -> Duration {
            Duration::from_millis(self.has_lease.load(Ordering::SeqCst).into())
        }

        fn is_stored(&self) -> bool {
            false
        }

        fn wait_stored(&self) -> Result<()> {
            self.stores
                .lock()
                .recv()
                .map_err(|_| larder_core::Error::unavailable("fenced"))
        }
    }

    fn busy_drive() -> (Arc<BusyDrive>, Arc<LeaseGate>, mpsc::Sender<()>) {
        let (store, stores) = mpsc::channel();
        let drive = Arc::new(BusyDrive {
            has_lease: true.into(),
            stores: Mutex::new(stores),
        });
        (drive.clone(), Arc::new(LeaseGate::new(drive)), store)
    }

    #[tokio::test]
    async fn response_needs_the_lease_and_a_wait_that_started_later() {
        let (drive, gate, store) = busy_drive();
        let [mut first, mut second, mut third] = [0; 3].map(|_| Box::pin(gate.wait_for_release()));
        assert_eq!(
            [&mut first, &mut second, &mut third].map(FutureExt::now_or_never),
            [None; 3]
        );
        store.send(()).expect("the drive waits");
        assert!(first.await && (&mut second).now_or_never().is_none());
        store.send(()).expect("the drive waits");
        assert!(second.await && third.await, "they share a wait");
        let mut waiting = Box::pin(gate.wait_for_release());
        assert!((&mut waiting).now_or_never().is_none());
        drive.has_lease.store(false, Ordering::SeqCst);
        assert!(!waiting.await);
    }

    #[tokio::test]
    async fn live_socket_sends_only_stored_data_and_closes_with_the_lease() {
        let (drive, gate, store) = busy_drive();
        let connection_gate = ConnectionGate::new(&gate);
        let (near, mut far) = tokio::io::duplex(64);
        let mut stream = GatedStream::new(near, Some(connection_gate.clone()));
        connection_gate.record_response(&"a file".into_response());
        assert!(stream.write(b"a file").now_or_never().is_some());
        connection_gate.record_response(&StatusCode::SWITCHING_PROTOCOLS.into_response());
        assert!(stream.write(b"early").now_or_never().is_none());
        store.send(()).expect("the drive waits");
        assert_eq!(
            stream.write(b"early, late").await.expect("it is written"),
            "early".len()
        );
        drive.has_lease.store(false, Ordering::SeqCst);
        let mut received = String::new();
        far.read_to_string(&mut received)
            .await
            .expect("the socket is closed even though nobody polls it");
        assert_eq!(received, "a fileearly");
        assert!(stream.read(&mut [0]).await.is_err() && stream.write(b", late").await.is_err());
    }
}
