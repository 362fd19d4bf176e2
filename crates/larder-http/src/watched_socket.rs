//! Detects that a client has left while it waits for an answer, so that the work for it can end.
//!
//! A client that has left and one that only sends nothing more, but still reads, look the same: both sent a
//! FIN. Only data shows the difference, because the system of a client that has left resets the connection.
//! So the start of the answer, which all answers share, is sent early. Source: RFC 9293 § 3.6.1.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Interval, MissedTickBehavior};
use tokio_rustls::server::TlsStream;

/// Interval of the checks while a client waits.
const CHECK: Duration = Duration::from_millis(100);
/// The common start of all answers. Its bytes are sent one by one, so that the server also detects a client
/// that reads the first ones and then leaves.
const START: &[u8] = b"HTTP/1.";

/// A stream over a TCP connection.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Unpin {
    /// Returns the TCP connection.
    fn tcp(&self) -> &TcpStream;
}

impl Transport for TcpStream {
    fn tcp(&self) -> &TcpStream {
        self
    }
}

impl Transport for TlsStream<TcpStream> {
    fn tcp(&self) -> &TcpStream {
        self.get_ref().0
    }
}

/// True while the client of a connection waits for an answer. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct AnswerWait(Arc<AtomicBool>);

impl AnswerWait {
    /// Marks the client as waiting until the result is dropped. A function that awaits the answer would make
    /// the future of each request twice as large, and hyper moves that.
    pub(crate) fn begin(&self) -> WaitingClient<'_> {
        self.0.store(true, Ordering::Relaxed);
        WaitingClient(&self.0)
    }

    /// Returns true while the client waits.
    pub(crate) fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A client that waits for an answer until this is dropped.
pub(crate) struct WaitingClient<'a>(&'a AtomicBool);

impl Drop for WaitingClient<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// A connection that fails if its client leaves while it waits for an answer.
pub(crate) struct WatchedSocket<S> {
    inner: S,
    wait: AnswerWait,
    checks: Interval,
    /// Number of checks that found that the client sends nothing more.
    silent_checks: u32,
    /// Number of bytes of [`START`] that were sent before the answer was there.
    early_bytes: usize,
}

impl<S: Transport> WatchedSocket<S> {
    /// Watches `inner` during each `wait`. Must be called within a tokio runtime.
    pub(crate) fn new(inner: S, wait: AnswerWait) -> Self {
        let mut checks = tokio::time::interval(CHECK);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { inner, wait, checks, silent_checks: 0, early_bytes: 0 }
    }

    /// Checks the connection. If the client sends nothing more, the next byte of [`START`] is sent at the
    /// 1st, 2nd, 4th, 8th check and so on.
    ///
    /// # Errors
    /// `ConnectionReset` if the client has left; errors from sending.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let mut polled = [PollFd::new(self.inner.tcp(), PollFlags::RDHUP)];
        retry_on_intr(|| poll(&mut polled, Some(&Timespec::default())))?;
        let state = polled[0].revents();
        if state.intersects(PollFlags::ERR | PollFlags::HUP) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        if !state.contains(PollFlags::RDHUP) {
            return Ok(());
        }
        self.silent_checks += 1;
        if self.silent_checks.is_power_of_two()
            && let Some(byte) = START.get(self.early_bytes..=self.early_bytes)
            && let Poll::Ready(sent) = Pin::new(&mut self.inner).poll_write(context, byte)
        {
            self.early_bytes += sent?;
        }
        Ok(())
    }

    /// Returns how many of the next `length` bytes were sent early, and so must not be sent again.
    fn skip(&mut self, length: usize) -> usize {
        let skipped = self.early_bytes.min(length);
        self.early_bytes -= skipped;
        self.silent_checks = 0;
        skipped
    }
}

impl<S: Transport> AsyncRead for WatchedSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_read(context, buffer)
    }
}

impl<S: Transport> AsyncWrite for WatchedSocket<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match this.skip(bytes.len()) {
            0 => Pin::new(&mut this.inner).poll_write(context, bytes),
            skipped => Poll::Ready(Ok(skipped)),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match this.skip(parts.iter().map(|part| part.len()).sum()) {
            0 => Pin::new(&mut this.inner).poll_write_vectored(context, parts),
            skipped => Poll::Ready(Ok(skipped)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    /// hyper flushes whenever it polls a request, and only once all earlier answers are written.
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // Ends after one check: the next tick is in the future, and wakes the task.
        while this.wait.is_on() && this.checks.poll_tick(context).is_ready() {
            this.check(context)?;
        }
        Pin::new(&mut this.inner).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Request, Response};
    use hyper::body::Incoming;
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use parking_lot::Mutex;
    use std::convert::Infallible;
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener};
    use std::sync::mpsc;
    use tokio::runtime::Runtime;
    use tokio::sync::oneshot;

    /// Maximum time to wait for any event.
    const PATIENCE: Duration = Duration::from_secs(30);

    /// A client that waits for the answer to its only request.
    struct Exchange {
        client: std::net::TcpStream,
        /// Completes the answer. It is closed if the request is dropped.
        answer: oneshot::Sender<()>,
        runtime: Runtime,
    }

    /// Sends a request, and returns once the service works on it.
    fn exchange() -> Exchange {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().expect("the runtime starts");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = listener.local_addr().expect("the address is bound");
        let mut client = std::net::TcpStream::connect(address).expect("the server accepts");
        client.set_read_timeout(Some(PATIENCE)).expect("timeout was set");
        client
            .write_all(b"GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
            .expect("the data is sent");
        let (socket, _) = listener.accept().expect("the connection is accepted");
        socket.set_nonblocking(true).expect("socket mode was changed");
        let (answer, answered) = oneshot::channel();
        let (begun, begins) = mpsc::channel();
        runtime.spawn(serve(socket, answered, begun));
        begins.recv_timeout(PATIENCE).expect("the request was read");
        Exchange { client, answer, runtime }
    }

    async fn serve(socket: std::net::TcpStream, answered: oneshot::Receiver<()>, begun: mpsc::Sender<()>) {
        let wait = AnswerWait::default();
        let socket = TcpStream::from_std(socket).expect("within a runtime");
        let socket = WatchedSocket::new(socket, wait.clone());
        let answered = Mutex::new(Some(answered));
        let service = service_fn(|_: Request<Incoming>| {
            let _ = begun.send(());
            let answered = answered.lock().take();
            let wait = wait.clone();
            async move {
                if let Some(answered) = answered {
                    let _waiting = wait.begin();
                    let _ = answered.await;
                }
                Ok::<_, Infallible>(Response::new("done".to_owned()))
            }
        });
        let mut builder = http1::Builder::new();
        let _ = builder.half_close(true).serve_connection(TokioIo::new(socket), service).await;
    }

    #[test]
    fn the_work_for_a_client_that_left_ends() {
        let Exchange { mut client, mut answer, runtime } = exchange();
        // The FIN comes after bytes that are not read.
        client.write_all(b"GET").expect("the data is sent");
        drop(client);
        let dropped = runtime.block_on(async { tokio::time::timeout(PATIENCE, answer.closed()).await });
        dropped.expect("the request was dropped");
    }

    #[test]
    fn a_client_that_sends_nothing_more_gets_its_whole_answer() {
        let Exchange { mut client, answer, runtime } = exchange();
        client.shutdown(Shutdown::Write).expect("the connection is half closed");
        let mut received = vec![0; 2];
        client.read_exact(&mut received).expect("the start comes before the answer is there");
        answer.send(()).expect("the request was not dropped");
        client.read_to_end(&mut received).expect("the rest is read");
        let text = String::from_utf8_lossy(&received);
        assert!(text.starts_with("HTTP/1.1 200 OK\r\n") && text.ends_with("\r\n\r\ndone"), "{text}");
        drop(runtime);
    }
}
