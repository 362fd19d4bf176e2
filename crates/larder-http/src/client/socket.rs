//! A TCP socket that reports what the kernel knows about its line. See tcp(7).

use super::watchdog::{Watchdog, Watched, tcp_info};
use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// How much unsent data the kernel accepts. By default it takes megabytes, which a rate limit could
/// no longer hold back.
const MAX_UNSENT_BYTES: libc::c_int = 128 << 10;

/// The kernel's statistics for the connections of a client, as of its last write.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpStats {
    /// The smoothed round-trip time of the connection that was written to.
    pub round_trip: Duration,
    /// The shortest recent round-trip time of that connection.
    pub min_round_trip: Duration,
    /// The bytes that have been acknowledged on all connections.
    pub acknowledged_bytes: u64,
}

/// Collects the [`TcpStats`] of a client.
#[derive(Default)]
pub struct TcpMonitor(Mutex<TcpStats>);

impl TcpMonitor {
    /// Returns the latest statistics, which are zero before the first write.
    pub fn stats(&self) -> TcpStats {
        *self.0.lock()
    }
}

pub(super) struct Socket {
    /// Declared first, so that it is dropped before the socket.
    watched: Option<Watched>,
    socket: TcpStream,
    /// Whether to acknowledge received data before waiting for more. Garage, an S3-compatible
    /// store, holds back the end of a response until its beginning is acknowledged (Nagle's
    /// algorithm), and Linux delays that acknowledgment by 40 ms.
    quick_ack: bool,
    monitor: Arc<TcpMonitor>,
    /// The acknowledged bytes that `monitor` has counted.
    counted_bytes: u64,
}

impl Socket {
    pub(super) fn new(
        socket: TcpStream,
        quick_ack: bool,
        monitor: Arc<TcpMonitor>,
        watchdog: Option<Arc<Watchdog>>,
    ) -> Self {
        // SAFETY: the value is an int, as the option requires. A failure only costs latency.
        unsafe {
            libc::setsockopt(
                socket.as_raw_fd(),
                libc::IPPROTO_TCP,
                libc::TCP_NOTSENT_LOWAT,
                std::ptr::from_ref(&MAX_UNSENT_BYTES).cast(),
                size_of::<libc::c_int>() as libc::socklen_t,
            );
        }

        // SAFETY: `watched` is dropped before `socket`.
        let watched = watchdog.map(|watchdog| unsafe { watchdog.watch(socket.as_raw_fd()) });
        Self {
            watched,
            socket,
            quick_ack,
            monitor,
            counted_bytes: 0,
        }
    }

    fn record_write(&mut self) {
        if let Some(watched) = &self.watched {
            watched.record_write();
        }

        let info = tcp_info(self.socket.as_fd());
        if info.tcpi_rtt == 0 {
            return;
        }

        let mut stats = self.monitor.0.lock();
        stats.round_trip = Duration::from_micros(info.tcpi_rtt.into());
        stats.min_round_trip = Duration::from_micros(info.tcpi_min_rtt.min(info.tcpi_rtt).into());
        stats.acknowledged_bytes += info.tcpi_bytes_acked.saturating_sub(self.counted_bytes);
        self.counted_bytes = info.tcpi_bytes_acked;
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        let read = Pin::new(&mut self.socket).poll_read(context, buffer);
        let has_ended = read.is_ready() && buffer.remaining() == room;
        if has_ended && self.watched.as_ref().is_some_and(Watched::is_closed) {
            let message = "the network has dropped the connection";
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                message,
            )));
        }

        if self.quick_ack && read.is_pending() {
            // The kernel resets this option on its own, so it is set before every wait. A failure
            // only costs latency.
            let _ = rustix::net::sockopt::set_tcp_quickack(&self.socket, true);
        }
        read
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.record_write();
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(context, slices);
        self.record_write();
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
