//! Holds back what a server says while it may be untrue. Only a drive with several servers needs this.
//!
//! An answer passes after it is made: first all that it may show has to be stored where the next owner finds
//! it, and then the lease has to hold. So the answer was true at a moment during its request. Sockets, event
//! streams and listings go on after their head, so each of their writes passes, too, and they end with the
//! lease. The content of a file was fixed before its head, and is not held back.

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

/// Why a request is refused.
pub const NO_LEASE: &str = "this server cannot confirm that it owns the drive";
/// Interval at which a connection looks whether the lease has come back.
const CLOSED_CHECK: Duration = Duration::from_millis(500);

/// What the owner of a drive knows about its right to answer.
pub trait Lease: Send + Sync {
    /// Returns how long no other server can own the drive; zero without a lease. Never blocks.
    fn left(&self) -> Duration;

    /// Returns true if the next owner would have every commit so far. Never blocks.
    fn is_stored(&self) -> bool;

    /// Waits until it would.
    ///
    /// # Errors
    /// `Unavailable` if that will not happen.
    fn wait_stored(&self) -> Result<()>;
}

/// The gate that all answers of a server pass.
pub struct LeaseGate {
    lease: Arc<dyn Lease>,
    /// The number of waits that have begun. One runs at a time, for all answers that were made before it.
    begun: AtomicU64,
    /// The number of the last one that has succeeded.
    succeeded: Arc<tokio::sync::Mutex<u64>>,
}

impl LeaseGate {
    /// Creates the gate for `lease`.
    pub fn new(lease: Arc<dyn Lease>) -> Self {
        Self { lease, begun: AtomicU64::new(0), succeeded: Arc::default() }
    }

    /// Makes an answer while the lease holds, and lets it pass. A request that waits for the database ends
    /// with the lease, so that its client can turn to the next owner.
    pub(crate) async fn answer(&self, making: impl Future<Output = Response>, is_of_api: bool) -> Response {
        let made = tokio::select! {
            biased;
            () = self.closed() => return refusal(is_of_api),
            made = making => made,
        };
        if self.pass().await { made } else { refusal(is_of_api) }
    }

    /// Returns true once what was made before this call may be shown, and false if it must not be.
    pub async fn pass(&self) -> bool {
        let is_stored = self.lease.is_stored()
            || tokio::select! {
                is_stored = self.stored() => is_stored,
                () = self.closed() => false,
            };
        is_stored && self.is_open()
    }

    fn is_open(&self) -> bool {
        !self.lease.left().is_zero()
    }

    async fn stored(&self) -> bool {
        let earlier = self.begun.load(Ordering::SeqCst);
        let mut succeeded = self.succeeded.clone().lock_owned().await;
        if *succeeded > earlier {
            return true;
        }
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let lease = self.lease.clone();
        let waited = tokio::task::spawn_blocking(move || lease.wait_stored().map(|()| *succeeded = number));
        matches!(waited.await, Ok(Ok(())))
    }

    async fn closed(&self) {
        while self.is_open() {
            tokio::time::sleep(self.lease.left()).await;
        }
    }
}

/// Returns the answer in place of one that has not passed. A change that was requested may have happened.
fn refusal(is_of_api: bool) -> Response {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    let mut response = if is_of_api {
        larder_api::problem(status, ErrorKind::Unavailable, NO_LEASE).map(Body::new)
    } else {
        (status, format!("{NO_LEASE}\n")).into_response()
    };
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("2"));
    // The next connection may reach the owner.
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// The gate of one connection.
pub(crate) struct ConnectionGate {
    gate: Arc<LeaseGate>,
    /// True if the last answer is still being made while it is sent.
    is_live: AtomicBool,
}

impl ConnectionGate {
    pub(crate) fn new(gate: &Arc<LeaseGate>) -> Arc<Self> {
        Arc::new(Self { gate: gate.clone(), is_live: AtomicBool::new(false) })
    }

    /// Takes the answer that is sent next. A success has passed, and so have all bytes before it.
    pub(crate) fn answered(&self, response: &Response) {
        let has_length = response.body().size_hint().exact().is_some()
            || response.headers().contains_key(header::CONTENT_LENGTH);
        if !has_length || response.status() == StatusCode::SWITCHING_PROTOCOLS {
            self.is_live.store(true, Ordering::SeqCst);
        } else if response.status().is_success() {
            self.is_live.store(false, Ordering::SeqCst);
        }
    }
}

/// Bytes that wait at the gate.
struct Passage {
    bytes: usize,
    has_passed: Pin<Box<dyn Future<Output = bool> + Send>>,
}

/// The socket of a connection.
enum Link<S> {
    Plain(S),
    /// A task closes it at the end of the lease. Its user may be waiting for the store, and not look at it.
    Watched(Arc<Mutex<WatchedSocket<S>>>, AbortHandle),
}

struct WatchedSocket<S> {
    socket: Option<S>,
    /// The task that has used it last.
    user: Waker,
}

impl<S: Unpin> Link<S> {
    fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        call: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match self {
            Self::Plain(socket) => call(Pin::new(socket), context),
            Self::Watched(watched, _) => {
                let mut watched = watched.lock();
                watched.user.clone_from(context.waker());
                call(Pin::new(watched.socket.as_mut().ok_or_else(|| io::Error::other(NO_LEASE))?), context)
            }
        }
    }
}

impl<S> Drop for Link<S> {
    fn drop(&mut self) {
        if let Self::Watched(watched, task) = self {
            task.abort();
            watched.lock().socket = None;
        }
    }
}

/// Closes the socket of a live answer once the lease has ended.
async fn close_with_lease<S>(own: Arc<ConnectionGate>, watched: Arc<Mutex<WatchedSocket<S>>>) {
    own.gate.closed().await;
    while !own.is_live.load(Ordering::SeqCst) {
        tokio::time::sleep(CLOSED_CHECK).await;
        own.gate.closed().await;
    }
    let mut watched = watched.lock();
    watched.socket = None;
    watched.user.wake_by_ref();
}

/// A connection whose live answers pass the gate. Its writer must offer the same bytes until they are taken.
pub(crate) struct GatedStream<S> {
    link: Link<S>,
    gate: Option<Arc<ConnectionGate>>,
    is_vectored: bool,
    /// How many of the next bytes have passed.
    passed_bytes: usize,
    passage: Option<Passage>,
}

impl<S: AsyncWrite + Send + 'static> GatedStream<S> {
    pub(crate) fn new(socket: S, gate: Option<Arc<ConnectionGate>>) -> Self {
        let is_vectored = socket.is_write_vectored();
        let link = match gate.clone() {
            None => Link::Plain(socket),
            Some(own) => {
                let watched = WatchedSocket { socket: Some(socket), user: Waker::noop().clone() };
                let watched = Arc::new(Mutex::new(watched));
                Link::Watched(watched.clone(), tokio::spawn(close_with_lease(own, watched)).abort_handle())
            }
        };
        Self { link, gate, is_vectored, passed_bytes: 0, passage: None }
    }
}

impl<S> GatedStream<S> {
    fn live_gate(&self) -> Option<Arc<LeaseGate>> {
        self.gate.as_ref().filter(|own| own.is_live.load(Ordering::SeqCst)).map(|own| own.gate.clone())
    }

    /// Returns how many of the `offered` bytes may be written.
    fn poll_passed(&mut self, context: &mut Context<'_>, offered: usize) -> Poll<io::Result<usize>> {
        let Some(gate) = self.live_gate() else {
            self.passage = None;
            return Poll::Ready(Ok(offered));
        };
        if self.passed_bytes == 0 {
            let passage = self.passage.get_or_insert_with(|| Passage {
                bytes: offered,
                has_passed: Box::pin(async move { gate.pass().await }),
            });
            let has_passed = ready!(passage.has_passed.as_mut().poll(context));
            let bytes = passage.bytes;
            self.passage = None;
            if !has_passed {
                return Poll::Ready(Err(io::Error::other(NO_LEASE)));
            }
            self.passed_bytes = bytes;
        }
        Poll::Ready(Ok(self.passed_bytes.min(offered)))
    }

    fn written(&mut self, polled: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = polled {
            self.passed_bytes = self.passed_bytes.saturating_sub(bytes);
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
        self.get_mut().link.poll(context, |socket, context| socket.poll_read(context, buffer))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for GatedStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let passed = ready!(this.poll_passed(context, bytes.len()))?;
        let polled = this.link.poll(context, |socket, context| socket.poll_write(context, &bytes[..passed]));
        this.written(polled)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let total = parts.iter().map(|part| part.len()).sum();
        let passed = ready!(this.poll_passed(context, total))?;
        let polled = this.link.poll(context, |socket, context| {
            match parts.iter().find(|part| passed < total && !part.is_empty()) {
                Some(first) => socket.poll_write(context, &first[..passed.min(first.len())]),
                None => socket.poll_write_vectored(context, parts),
            }
        });
        this.written(polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.is_vectored
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().link.poll(context, S::poll_flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().link.poll(context, S::poll_shutdown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::sync::mpsc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// A drive that always has a commit in flight. Each message stores those so far.
    struct BusyDrive {
        has_lease: AtomicBool,
        stores: Mutex<mpsc::Receiver<()>>,
    }

    impl Lease for BusyDrive {
        fn left(&self) -> Duration {
            Duration::from_millis(self.has_lease.load(Ordering::SeqCst).into())
        }

        fn is_stored(&self) -> bool {
            false
        }

        fn wait_stored(&self) -> Result<()> {
            self.stores.lock().recv().map_err(|_| larder_core::Error::unavailable("fenced"))
        }
    }

    fn busy() -> (Arc<BusyDrive>, Arc<LeaseGate>, mpsc::Sender<()>) {
        let (store, stores) = mpsc::channel();
        let drive = Arc::new(BusyDrive { has_lease: true.into(), stores: Mutex::new(stores) });
        (drive.clone(), Arc::new(LeaseGate::new(drive)), store)
    }

    #[tokio::test]
    async fn an_answer_needs_a_wait_that_began_after_it_and_the_lease() {
        let (drive, gate, store) = busy();
        let [mut first, mut second, mut third] = [0; 3].map(|_| Box::pin(gate.pass()));
        assert_eq!([&mut first, &mut second, &mut third].map(FutureExt::now_or_never), [None; 3]);
        store.send(()).expect("the drive waits");
        assert!(first.await && (&mut second).now_or_never().is_none());
        store.send(()).expect("the drive waits");
        assert!(second.await && third.await, "they share a wait");
        let mut waiting = Box::pin(gate.pass());
        assert!((&mut waiting).now_or_never().is_none());
        drive.has_lease.store(false, Ordering::SeqCst);
        assert!(!waiting.await);
    }

    #[tokio::test]
    async fn a_socket_sends_only_what_is_stored_and_ends_with_the_lease() {
        let (drive, gate, store) = busy();
        let own = ConnectionGate::new(&gate);
        let (near, mut far) = tokio::io::duplex(64);
        let mut stream = GatedStream::new(near, Some(own.clone()));
        own.answered(&"a file".into_response());
        assert!(stream.write(b"a file").now_or_never().is_some());
        own.answered(&StatusCode::SWITCHING_PROTOCOLS.into_response());
        assert!(stream.write(b"early").now_or_never().is_none());
        store.send(()).expect("the drive waits");
        assert_eq!(stream.write(b"early, late").await.expect("it is written"), "early".len());
        drive.has_lease.store(false, Ordering::SeqCst);
        let mut received = String::new();
        far.read_to_string(&mut received).await.expect("the socket is closed while its user is busy");
        assert_eq!(received, "a fileearly");
        assert!(stream.read(&mut [0]).await.is_err() && stream.write(b", late").await.is_err());
    }
}
