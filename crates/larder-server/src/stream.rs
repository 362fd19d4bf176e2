//! The byte stream between a client and hyper. It applies bandwidth limits, validates message
//! framing, counts bytes and closes stalled connections.
//!
//! "Up" means from the client, and "down" means to the client. A message with an ambiguous length
//! is replaced by a few bytes that hyper rejects, so the client gets a 400 and the connection
//! closes before anything acts on the message.

use super::connection_account::ConnectionAccount;
use super::connection_pool::{ConnectionSlot, Pause};
use super::counters::HttpCounters;
use super::framing::Framing;
use larder_bandwidth::connection::ConnectionShare;
use larder_http::tcp::LineSampler;
use larder_policy::{Direction, StreamClass};
use std::future::Future;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// The minimum number of bytes that a peer must send per timeout period while it is in the middle
/// of a message. A slower peer is treated as stalled.
const MIN_PROGRESS_BYTES: usize = 1024;
/// A write of this size belongs to a transfer that can fill a queue.
const LARGE_WRITE_BYTES: usize = 64 << 10;
/// How long a paused transfer is kept open. Many video players stop reading when paused, and never
/// reconnect. Only a few transfers may pause, because each one holds part of the memory budget.
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// How long to keep draining a rejected message. Closing a socket with unread data resets the
/// connection, and the peer may never see the response. See RFC 9112 § 9.6. Apache and nginx also
/// use 30 s.
const LINGER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the peer may stay silent while its message is being drained, as in Apache.
const LINGER_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of the buffer used for draining.
const LINGER_BUFFER_BYTES: usize = 16 << 10;

/// The bytes that hyper receives in place of the rest of an ambiguous message. A NUL is invalid
/// anywhere in a request head. The empty line terminates the head, because hyper validates a head
/// that arrives in several reads only once it is complete.
const POISON: &[u8] = b"\0\r\n\r\n";

/// Holds a connection's slot until its socket is closed, and counts the connection as open.
pub(crate) struct OpenSocket {
    counters: Arc<HttpCounters>,
    /// True once the connection no longer carries HTTP.
    upgraded: AtomicBool,
    /// True while a write is blocked on the peer.
    writing: AtomicBool,
    /// True while a request body is still being received.
    receiving: AtomicBool,
    _slot: Arc<ConnectionSlot>,
}

impl OpenSocket {
    /// Counts a connection that took `slot`.
    pub(crate) fn new(slot: Arc<ConnectionSlot>, counters: Arc<HttpCounters>) -> Self {
        counters.connections.fetch_add(1, Ordering::Relaxed);
        Self {
            counters,
            upgraded: AtomicBool::new(false),
            writing: AtomicBool::new(false),
            receiving: AtomicBool::new(false),
            _slot: slot,
        }
    }

    /// Marks the end of HTTP on this connection, so that the framing is no longer checked.
    pub(crate) fn mark_upgraded(&self) {
        self.upgraded.store(true, Ordering::Release);
    }

    /// Returns true once the connection no longer carries HTTP.
    pub(crate) fn is_upgraded(&self) -> bool {
        self.upgraded.load(Ordering::Acquire)
    }

    /// Returns true while a write is blocked on the peer.
    pub(crate) fn is_writing(&self) -> bool {
        self.writing.load(Ordering::Relaxed)
    }

    /// Returns true while a request body is still being received.
    pub(crate) fn is_receiving(&self) -> bool {
        self.receiving.load(Ordering::Relaxed)
    }
}

impl Drop for OpenSocket {
    fn drop(&mut self) {
        self.counters.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A connection with limits and checks.
pub(crate) struct LimitedStream<S> {
    inner: S,
    account: Arc<ConnectionAccount>,
    /// Version of the account that `up` and `down` belong to.
    account_version: usize,
    up: ConnectionShare,
    down: ConnectionShare,
    /// Set if the limit `auto` applies to the connection.
    sampler: Option<LineSampler>,
    /// True if the last write was cut short or had to wait.
    has_backlog: bool,
    /// `None` once the connection no longer carries HTTP.
    framing: Option<Framing>,
    socket: Arc<OpenSocket>,
    /// The remainder of [`POISON`] to deliver, once a message has been rejected.
    poison: Option<&'static [u8]>,
    read_stall: StallTimer,
    write_stall: StallTimer,
    /// Bytes received since the peer last made enough progress.
    progress_bytes: usize,
    close_step: CloseStep,
}

/// The steps of closing a connection, in order. The draining steps are usually skipped, and each
/// holds a scratch buffer.
enum CloseStep {
    Open,
    /// Draining the rest of a rejected body while the client is still sending it. KDE's WebDAV
    /// client (KIO) gives up without reading the response if our side closes first.
    DrainingBody(Box<[u8]>),
    Closing,
    /// Draining the bytes that follow an ambiguous message.
    DrainingRest(Box<[u8]>),
}

impl<S> LimitedStream<S> {
    /// Wraps `inner`, which carries HTTP/1 until [`OpenSocket::mark_upgraded`] is called. Reads and
    /// writes fail if the peer stalls for `timeout`.
    pub(crate) fn new(
        inner: S,
        sampler: Option<LineSampler>,
        account: Arc<ConnectionAccount>,
        socket: Arc<OpenSocket>,
        timeout: Duration,
    ) -> Self {
        let mut account_version = 0;
        let limits = account
            .limits_if_changed(&mut account_version)
            .expect("the first call returns the current limits");
        // Clients are more urgent than the backup, which shares the server's limits.
        let [up, down] = [Direction::Up, Direction::Down].map(|direction| {
            let limiter = account.limiter.clone();
            ConnectionShare::new(limiter, &limits, direction, StreamClass::Requested)
        });
        Self {
            inner,
            account,
            account_version,
            up,
            down,
            sampler,
            has_backlog: false,
            framing: Some(Framing::default()),
            socket,
            poison: None,
            read_stall: StallTimer::new(timeout),
            write_stall: StallTimer::new(timeout),
            progress_bytes: 0,
            close_step: CloseStep::Open,
        }
    }

    /// Charges subsequent traffic to the connection's current account.
    fn update_account(&mut self) {
        if let Some(limits) = self.account.limits_if_changed(&mut self.account_version) {
            self.up.switch_to(&limits);
            self.down.switch_to(&limits);
        }
    }
}

/// Waits for as long as a client may stall: for `timeout`, plus [`MAX_PAUSE`] if `account` allows
/// the transfer to pause.
pub(crate) async fn stall_limit(account: &ConnectionAccount, timeout: Duration) {
    let mut timer = StallTimer::new(timeout);
    let _timed_out = std::future::poll_fn(|context| timer.poll::<()>(account, context)).await;
}

/// A timer that runs while the stream waits for the peer.
struct StallTimer {
    timer: Pin<Box<Sleep>>,
    timeout: Duration,
    running: bool,
    /// Set once the timeout has been extended by [`MAX_PAUSE`].
    pause: Option<Pause>,
}

impl StallTimer {
    fn new(timeout: Duration) -> Self {
        Self {
            timer: Box::pin(tokio::time::sleep(timeout)),
            timeout,
            running: false,
            pause: None,
        }
    }

    /// Stops the timer, because the peer has made progress or is not expected to.
    fn stop(&mut self) {
        self.running = false;
        self.pause = None;
    }

    /// Waits for the peer. Returns an error after the timeout, unless `account` allows a pause.
    fn poll<T>(
        &mut self,
        account: &ConnectionAccount,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if !self.running {
            self.running = true;
            self.timer.as_mut().reset(Instant::now() + self.timeout);
        }
        ready!(self.timer.as_mut().poll(context));
        if self.pause.is_none()
            && let Some(pause) = account.begin_pause()
        {
            self.pause = Some(pause);
            self.timer.as_mut().reset(Instant::now() + MAX_PAUSE);
            ready!(self.timer.as_mut().poll(context));
        }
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
            put_poison(poison, buffer);
            return Poll::Ready(Ok(()));
        }
        if this.socket.is_upgraded() {
            this.framing = None;
        }

        let inside_body = this.framing.as_ref().is_some_and(Framing::is_inside_body);
        // Bandwidth for a body is requested before it is read, but a request head is charged
        // afterward, because a connection that is only waiting for a request must not queue for
        // bandwidth.
        let wanted = if inside_body { buffer.remaining() } else { 0 };
        this.update_account();
        let Poll::Ready(granted) = this.up.poll_allowed(context, wanted) else {
            // Waiting for bandwidth is not a stall of the peer.
            this.read_stall.stop();
            return Poll::Pending;
        };
        let allowed = if inside_body {
            granted
        } else {
            buffer.remaining()
        };

        let before = buffer.filled().len();
        let polled = if allowed >= buffer.remaining() {
            Pin::new(&mut this.inner).poll_read(context, buffer)
        } else {
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(allowed));
            let polled = Pin::new(&mut this.inner).poll_read(context, &mut part);
            let read_bytes = part.filled().len();
            buffer.advance(read_bytes);
            polled
        };
        match polled {
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            Poll::Pending if inside_body => return this.read_stall.poll(&this.account, context),
            // Only a body can stall here. hyper has its own timeout for request heads.
            Poll::Pending => {
                this.read_stall.stop();
                return Poll::Pending;
            }
        }

        let read_bytes = buffer.filled().len() - before;
        this.progress_bytes += read_bytes;
        if this.progress_bytes >= MIN_PROGRESS_BYTES {
            this.read_stall.stop();
            this.progress_bytes = 0;
        }
        this.up.record_transferred(read_bytes);
        this.socket
            .counters
            .received_bytes
            .fetch_add(read_bytes as u64, Ordering::Relaxed);

        if let Some(framing) = &mut this.framing {
            let fed = framing.feed(&buffer.filled()[before..]);
            this.socket
                .receiving
                .store(framing.is_inside_body(), Ordering::Relaxed);
            if let Err(valid_bytes) = fed {
                buffer.set_filled(before + valid_bytes);
                let poison = this.poison.insert(POISON);
                put_poison(poison, buffer);
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Copies as much of `poison` as fits into `buffer`. Once it is used up, reads report the end of
/// the stream.
fn put_poison(poison: &mut &'static [u8], buffer: &mut ReadBuf<'_>) {
    let (now, later) = poison.split_at(poison.len().min(buffer.remaining()));
    buffer.put_slice(now);
    *poison = later;
}

impl<S: AsyncWrite + AsRawFd + Unpin> LimitedStream<S> {
    /// Returns how many of the `wanted` bytes may be written now.
    fn poll_write_allowed(&mut self, context: &mut Context<'_>, wanted: usize) -> Poll<usize> {
        self.update_account();

        // SAFETY: `inner` owns the socket.
        let socket = unsafe { BorrowedFd::borrow_raw(self.inner.as_raw_fd()) };
        if let Some(sampler) = &mut self.sampler
            && let Some(mut sample) = sampler.sample(socket)
        {
            // Small responses fill no queue, so their delay has other causes and must not lower
            // the limit.
            if !self.has_backlog && wanted < LARGE_WRITE_BYTES {
                sample.acknowledged_bytes = 0;
            }
            self.down.observe_line(sample);
        }

        self.down.poll_allowed(context, wanted)
    }

    fn finish_write(
        &mut self,
        polled: Poll<io::Result<usize>>,
        wanted: usize,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        self.socket
            .writing
            .store(polled.is_pending(), Ordering::Relaxed);
        self.has_backlog = !matches!(polled, Poll::Ready(Ok(bytes)) if bytes == wanted);
        match polled {
            Poll::Pending => self.write_stall.poll(&self.account, context),
            Poll::Ready(Ok(bytes)) => {
                self.write_stall.stop();
                self.down.record_transferred(bytes);
                self.socket
                    .counters
                    .sent_bytes
                    .fetch_add(bytes as u64, Ordering::Relaxed);
                Poll::Ready(Ok(bytes))
            }
            failed => failed,
        }
    }

    /// Applies the stall timeout to flushing data that lower layers have buffered.
    fn finish_flush(
        &mut self,
        polled: Poll<io::Result<()>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if polled.is_pending() {
            return self.write_stall.poll(&self.account, context);
        }
        self.write_stall.stop();
        polled
    }
}

impl<S: AsyncRead + Unpin> LimitedStream<S> {
    /// Returns a scratch buffer, and starts both timers for [`LimitedStream::poll_linger`]. The
    /// stall timers can be reused because nothing else is read or written at this point.
    fn start_linger(&mut self) -> Box<[u8]> {
        self.read_stall
            .timer
            .as_mut()
            .reset(Instant::now() + LINGER_IDLE_TIMEOUT);
        self.write_stall
            .timer
            .as_mut()
            .reset(Instant::now() + LINGER_TIMEOUT);
        vec![0; LINGER_BUFFER_BYTES].into()
    }

    /// Reads and drops bytes until the peer closes its side or sends nothing more, or until
    /// [`LINGER_TIMEOUT`] has passed.
    fn poll_linger(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // Here `write_stall` holds the overall deadline, and `read_stall` the idle deadline.
        while self.write_stall.timer.as_mut().poll(context).is_pending() {
            let (CloseStep::DrainingBody(scratch) | CloseStep::DrainingRest(scratch)) =
                &mut self.close_step
            else {
                break;
            };

            let allowed = ready!(self.up.poll_allowed(context, scratch.len()));
            let mut buffer = ReadBuf::new(&mut scratch[..allowed.min(LINGER_BUFFER_BYTES)]);
            match Pin::new(&mut self.inner).poll_read(context, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                    let read_bytes = buffer.filled().len();
                    self.up.record_transferred(read_bytes);
                    self.socket
                        .counters
                        .received_bytes
                        .fetch_add(read_bytes as u64, Ordering::Relaxed);
                    self.read_stall
                        .timer
                        .as_mut()
                        .reset(Instant::now() + LINGER_IDLE_TIMEOUT);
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

impl<S: AsyncRead + AsyncWrite + AsRawFd + Unpin> AsyncWrite for LimitedStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let allowed = ready!(this.poll_write_allowed(context, bytes.len()));
        let polled =
            Pin::new(&mut this.inner).poll_write(context, &bytes[..allowed.min(bytes.len())]);
        this.finish_write(polled, bytes.len(), context)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let total = parts.iter().map(|part| part.len()).sum();
        let allowed = ready!(this.poll_write_allowed(context, total));
        let polled = if allowed >= total {
            Pin::new(&mut this.inner).poll_write_vectored(context, parts)
        } else {
            let first = parts
                .iter()
                .find(|part| !part.is_empty())
                .map_or(&[][..], |part| part);
            Pin::new(&mut this.inner).poll_write(context, &first[..allowed.min(first.len())])
        };
        this.finish_write(polled, total, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.inner).poll_flush(context);
        this.finish_flush(polled, context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let was_ambiguous = this.poison.is_some();
        loop {
            match this.close_step {
                CloseStep::Open => {
                    let is_complete = this
                        .framing
                        .as_ref()
                        .is_none_or(Framing::is_between_messages);
                    this.close_step = if is_complete || was_ambiguous {
                        CloseStep::Closing
                    } else {
                        CloseStep::DrainingBody(this.start_linger())
                    };
                }
                CloseStep::DrainingBody(_) => {
                    ready!(this.poll_linger(context));
                    this.close_step = CloseStep::Closing;
                }
                CloseStep::Closing => {
                    // TLS still has to send its closing message.
                    let polled = Pin::new(&mut this.inner).poll_shutdown(context);
                    ready!(this.finish_flush(polled, context))?;
                    if !was_ambiguous {
                        return Poll::Ready(Ok(()));
                    }
                    this.close_step = CloseStep::DrainingRest(this.start_linger());
                }
                CloseStep::DrainingRest(_) => return this.poll_linger(context).map(Ok),
            }
        }
    }
}
