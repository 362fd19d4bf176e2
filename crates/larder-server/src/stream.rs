//! The byte stream between a client and hyper. It limits the rate, guards the message framing, counts bytes,
//! and closes stalled connections.
//!
//! Up is the direction from clients, down that to clients. If the length of a message is ambiguous, the
//! message is replaced by a few bytes that hyper rejects. The client then gets a 400 and the connection ends
//! before anything acts on the message.

use super::connection_account::ConnectionAccount;
use super::connection_pool::ConnectionSlot;
use super::counts::HttpCounts;
use super::framing::Framing;
use crate::bandwidth::shaper::StreamShare;
use larder_policy::StreamClass;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// Minimum number of bytes that a peer must send within each timeout, in the middle of a message.
const PROGRESS_MIN_BYTES: usize = 1024;

/// Time in which the rest of a refused message is read. If a socket is closed with unread bytes, the
/// connection is reset and the peer may never see the answer. Source: RFC 9112 § 9.6; 30 s as in Apache and
/// nginx.
const LINGER: Duration = Duration::from_secs(30);
/// Maximum time in which the peer sends nothing, as in Apache.
const LINGER_PAUSE: Duration = Duration::from_secs(2);
/// Bytes that are read at once in that time.
const LINGER_BYTES: usize = 16 << 10;

/// Replaces an ambiguous message. A NUL is invalid anywhere in a head. The empty line ends the head, because
/// hyper checks a head that arrives in pieces only once it is complete.
const POISON: &[u8] = b"\0\r\n\r\n";

/// Keeps the slot of a connection until its socket is closed, and counts the connection.
pub(crate) struct OpenSocket {
    counts: Arc<HttpCounts>,
    /// True once the connection no longer carries HTTP.
    upgraded: AtomicBool,
    /// True while the peer has not accepted all that was written.
    writing: AtomicBool,
    /// True while the body of a message has not arrived as a whole.
    receiving: AtomicBool,
    _slot: Arc<ConnectionSlot>,
}

impl OpenSocket {
    /// Counts a connection that took `slot`.
    pub(crate) fn new(slot: Arc<ConnectionSlot>, counts: Arc<HttpCounts>) -> Self {
        counts.connections.fetch_add(1, Ordering::Relaxed);
        Self {
            counts,
            upgraded: AtomicBool::new(false),
            writing: AtomicBool::new(false),
            receiving: AtomicBool::new(false),
            _slot: slot,
        }
    }

    /// Marks the end of HTTP on this connection, so that the framing is no longer checked.
    pub(crate) fn upgrade(&self) {
        self.upgraded.store(true, Ordering::Release);
    }

    /// Returns true while the peer has not accepted all that was written.
    pub(crate) fn is_writing(&self) -> bool {
        self.writing.load(Ordering::Relaxed)
    }

    /// Returns true while the body of a message has not arrived as a whole.
    pub(crate) fn is_receiving(&self) -> bool {
        self.receiving.load(Ordering::Relaxed)
    }
}

impl Drop for OpenSocket {
    fn drop(&mut self) {
        self.counts.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A connection with limits and checks.
pub(crate) struct LimitedStream<S> {
    inner: S,
    account: Arc<ConnectionAccount>,
    /// Version of the account that `up` and `down` belong to.
    account_version: usize,
    up: StreamShare,
    down: StreamShare,
    framing: Option<Framing>,
    socket: Arc<OpenSocket>,
    /// Rest of [`POISON`] to deliver, once a message was refused.
    poison: Option<&'static [u8]>,
    read_stall: StallTimer,
    write_stall: StallTimer,
    /// Bytes received since the peer last made enough progress.
    progress_bytes: usize,
    closing: CloseStep,
}

/// The steps of closing a connection.
enum CloseStep {
    Open,
    /// Drops the rest of a refused body while the client still sends it. KIO gives up without reading the
    /// answer if it sees the end of our side before that.
    DropsBody(Box<[u8]>),
    Closes,
    /// Drops the bytes after an ambiguous message.
    DropsRest(Box<[u8]>),
}

impl<S> LimitedStream<S> {
    /// Wraps `inner`, which carries HTTP/1 until [`OpenSocket::upgrade`] is called. Reads and writes fail
    /// if the peer stalls for `timeout`.
    pub(crate) fn new(
        inner: S,
        account: Arc<ConnectionAccount>,
        socket: Arc<OpenSocket>,
        timeout: Duration,
    ) -> Self {
        let mut account_version = 0;
        let limits =
            account.changed(&mut account_version).expect("the first call returns the current limits");
        Self {
            inner,
            account,
            account_version,
            up: StreamShare::new(limits.up.clone()),
            down: StreamShare::new(limits.down.clone()),
            framing: Some(Framing::default()),
            socket,
            poison: None,
            read_stall: StallTimer::new(timeout),
            write_stall: StallTimer::new(timeout),
            progress_bytes: 0,
            closing: CloseStep::Open,
        }
    }

    /// Charges what moves next to the present account.
    fn update_account(&mut self) {
        if let Some(limits) = self.account.changed(&mut self.account_version) {
            self.up.enter(&limits.up);
            self.down.enter(&limits.down);
        }
    }
}

/// A timer that runs while the stream waits for the peer.
struct StallTimer {
    timer: Pin<Box<Sleep>>,
    timeout: Duration,
    running: bool,
}

impl StallTimer {
    fn new(timeout: Duration) -> Self {
        Self { timer: Box::pin(tokio::time::sleep(timeout)), timeout, running: false }
    }

    /// Stops the timer, because the peer made progress or need not.
    fn end(&mut self) {
        self.running = false;
    }

    /// Waits for the peer. Returns an error after the timeout.
    fn poll<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        if !self.running {
            self.running = true;
            self.timer.as_mut().reset(Instant::now() + self.timeout);
        }
        ready!(self.timer.as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LimitedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(poison) = &mut this.poison {
            give(poison, buffer);
            return Poll::Ready(Ok(()));
        }
        if this.socket.upgraded.load(Ordering::Acquire) {
            this.framing = None;
        }
        let inside_body = this.framing.as_ref().is_some_and(Framing::inside_body);
        // Bodies are charged before they are read, and heads afterwards: a connection that waits for a
        // request must not queue for bandwidth.
        let wanted = if inside_body { buffer.remaining() } else { 0 };
        this.update_account();
        let Poll::Ready(allowed) = this.up.poll_allowed(context, StreamClass::Bulk, wanted) else {
            this.read_stall.end();
            return Poll::Pending;
        };
        let allowed = if inside_body { allowed } else { buffer.remaining() };
        let before = buffer.filled().len();
        let polled = if allowed >= buffer.remaining() {
            Pin::new(&mut this.inner).poll_read(context, buffer)
        } else {
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(allowed));
            let polled = Pin::new(&mut this.inner).poll_read(context, &mut part);
            let got = part.filled().len();
            buffer.advance(got);
            polled
        };
        match polled {
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            Poll::Pending if inside_body => return this.read_stall.poll(context),
            Poll::Pending => {
                this.read_stall.end();
                return Poll::Pending;
            }
        }
        let got = buffer.filled().len() - before;
        this.progress_bytes += got;
        if this.progress_bytes >= PROGRESS_MIN_BYTES {
            this.read_stall.end();
            this.progress_bytes = 0;
        }
        this.up.moved(got);
        this.socket.counts.received_bytes.fetch_add(got as u64, Ordering::Relaxed);
        if let Some(framing) = &mut this.framing {
            let fed = framing.feed(&buffer.filled()[before..]);
            this.socket.receiving.store(framing.inside_body(), Ordering::Relaxed);
            if let Err(fine) = fed {
                buffer.set_filled(before + fine);
                give(this.poison.insert(POISON), buffer);
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Copies as much of `poison` as fits into `buffer`. An empty rest reads as the end of the stream.
fn give(poison: &mut &'static [u8], buffer: &mut ReadBuf<'_>) {
    let (now, later) = poison.split_at(poison.len().min(buffer.remaining()));
    buffer.put_slice(now);
    *poison = later;
}

impl<S: AsyncWrite + Unpin> LimitedStream<S> {
    fn written(
        &mut self,
        polled: Poll<io::Result<usize>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        self.socket.writing.store(polled.is_pending(), Ordering::Relaxed);
        match polled {
            Poll::Pending => self.write_stall.poll(context),
            Poll::Ready(Ok(bytes)) => {
                self.write_stall.end();
                self.down.moved(bytes);
                self.socket.counts.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
                Poll::Ready(Ok(bytes))
            }
            failed => failed,
        }
    }

    /// Limits the time in which the peer accepts nothing of what the layers below still have to send.
    fn accepted(&mut self, polled: Poll<io::Result<()>>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if polled.is_pending() {
            return self.write_stall.poll(context);
        }
        self.write_stall.end();
        polled
    }
}

impl<S: AsyncRead + Unpin> LimitedStream<S> {
    /// Returns space for bytes to drop, and starts both timers for [`LimitedStream::poll_linger`]. They are
    /// free, because nothing else is read or written.
    fn begin_to_linger(&mut self) -> Box<[u8]> {
        self.read_stall.timer.as_mut().reset(Instant::now() + LINGER_PAUSE);
        self.write_stall.timer.as_mut().reset(Instant::now() + LINGER);
        vec![0; LINGER_BYTES].into()
    }

    /// Reads and drops bytes until the peer closes its side or sends nothing more, or until [`LINGER`] has
    /// passed.
    fn poll_linger(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while self.write_stall.timer.as_mut().poll(context).is_pending() {
            let (CloseStep::DropsBody(space) | CloseStep::DropsRest(space)) = &mut self.closing else {
                break;
            };
            let allowed = ready!(self.up.poll_allowed(context, StreamClass::Bulk, space.len()));
            let mut buffer = ReadBuf::new(&mut space[..allowed.min(LINGER_BYTES)]);
            match Pin::new(&mut self.inner).poll_read(context, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                    let got = buffer.filled().len();
                    self.up.moved(got);
                    self.socket.counts.received_bytes.fetch_add(got as u64, Ordering::Relaxed);
                    self.read_stall.timer.as_mut().reset(Instant::now() + LINGER_PAUSE);
                }
                Poll::Ready(_) => break,
                Poll::Pending => {
                    ready!(self.read_stall.timer.as_mut().poll(context));
                    break;
                }
            }
        }
        Poll::Ready(())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for LimitedStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.update_account();
        let allowed = ready!(this.down.poll_allowed(context, StreamClass::Bulk, bytes.len()));
        let polled = Pin::new(&mut this.inner).poll_write(context, &bytes[..allowed.min(bytes.len())]);
        this.written(polled, context)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let total = parts.iter().map(|part| part.len()).sum();
        this.update_account();
        let allowed = ready!(this.down.poll_allowed(context, StreamClass::Bulk, total));
        let polled = if allowed >= total {
            Pin::new(&mut this.inner).poll_write_vectored(context, parts)
        } else {
            let first = parts.iter().find(|part| !part.is_empty()).map_or(&[][..], |part| part);
            Pin::new(&mut this.inner).poll_write(context, &first[..allowed.min(first.len())])
        };
        this.written(polled, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.inner).poll_flush(context);
        this.accepted(polled, context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            match this.closing {
                CloseStep::Open => {
                    let is_complete = this.framing.as_ref().is_none_or(Framing::between_messages);
                    this.closing = if is_complete || this.poison.is_some() {
                        CloseStep::Closes
                    } else {
                        CloseStep::DropsBody(this.begin_to_linger())
                    };
                }
                CloseStep::DropsBody(_) => {
                    ready!(this.poll_linger(context));
                    this.closing = CloseStep::Closes;
                }
                CloseStep::Closes => {
                    // TLS sends a last message.
                    let polled = Pin::new(&mut this.inner).poll_shutdown(context);
                    ready!(this.accepted(polled, context))?;
                    if this.poison.is_none() {
                        return Poll::Ready(Ok(()));
                    }
                    this.closing = CloseStep::DropsRest(this.begin_to_linger());
                }
                CloseStep::DropsRest(_) => return this.poll_linger(context).map(Ok),
            }
        }
    }
}
