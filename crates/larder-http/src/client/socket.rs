//! A TCP socket that reports what the kernel knows about its line. See tcp(7).

use super::watchdog::{Watchdog, Watched};
use crate::tcp::LineSampler;
use larder_core::LineSample;
use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Collects what the kernel knows about the connections of a client, as of their last write.
#[derive(Default)]
pub struct TcpMonitor(Mutex<Option<LineSample>>);

impl TcpMonitor {
    /// Returns the latest sample, with the bytes that were acknowledged on all connections since
    /// the previous call. Returns `None` before the first write.
    pub fn take_sample(&self) -> Option<LineSample> {
        let mut latest = self.0.lock();
        let sample = *latest;
        latest.as_mut()?.acknowledged_bytes = 0;
        sample
    }

    /// Returns the shortest recent round-trip time, which is zero before the first write.
    pub fn min_round_trip(&self) -> Duration {
        let latest = *self.0.lock();
        latest.map_or(Duration::ZERO, |sample| sample.min_round_trip)
    }

    fn record(&self, mut sample: LineSample) {
        let mut latest = self.0.lock();
        sample.acknowledged_bytes += latest.map_or(0, |earlier| earlier.acknowledged_bytes);
        *latest = Some(sample);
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
    /// `None` if the connection was closed at once.
    sampler: Option<LineSampler>,
}

impl Socket {
    pub(super) fn new(
        socket: TcpStream,
        quick_ack: bool,
        monitor: Arc<TcpMonitor>,
        watchdog: Option<Arc<Watchdog>>,
    ) -> Self {
        let peer = socket.peer_addr().ok();
        let sampler = peer.map(|peer| LineSampler::new(socket.as_fd(), peer.ip()));

        // SAFETY: `watched` is dropped before `socket`.
        let watched = watchdog.map(|watchdog| unsafe { watchdog.watch(socket.as_raw_fd()) });
        Self {
            watched,
            socket,
            quick_ack,
            monitor,
            sampler,
        }
    }

    fn record_write(&mut self) {
        if let Some(watched) = &self.watched {
            watched.record_write();
        }

        if let Some(sampler) = &mut self.sampler
            && let Some(sample) = sampler.sample(self.socket.as_fd())
        {
            self.monitor.record(sample);
        }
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
