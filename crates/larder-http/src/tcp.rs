//! Asks the kernel about a TCP connection, for clients and servers alike. See tcp(7).

use larder_core::LineSample;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

/// How much unsent data the kernel accepts. By default it takes megabytes, which a rate limit could
/// no longer hold back.
const MAX_UNSENT_BYTES: libc::c_int = 128 << 10;

/// Takes the [`LineSample`]s of one connection.
pub struct LineSampler {
    peer: IpAddr,
    /// The acknowledged bytes that earlier samples have reported.
    reported_bytes: u64,
}

impl LineSampler {
    /// Creates the sampler of `socket`, which is connected to `peer`. Also shortens the socket's
    /// send queue, so that a limit that follows from the samples takes effect quickly.
    pub fn new(socket: BorrowedFd<'_>, peer: IpAddr) -> Self {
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
        Self {
            peer,
            reported_bytes: 0,
        }
    }

    /// Returns the current state of `socket`, or `None` if the kernel has no round-trip time.
    pub fn sample(&mut self, socket: BorrowedFd<'_>) -> Option<LineSample> {
        let info = tcp_info(socket);
        if info.tcpi_rtt == 0 {
            return None;
        }

        let acknowledged_bytes = info.tcpi_bytes_acked.saturating_sub(self.reported_bytes);
        self.reported_bytes = info.tcpi_bytes_acked;
        Some(LineSample {
            peer: self.peer,
            round_trip: Duration::from_micros(info.tcpi_rtt.into()),
            min_round_trip: Duration::from_micros(info.tcpi_min_rtt.min(info.tcpi_rtt).into()),
            acknowledged_bytes,
        })
    }
}

/// Returns what the kernel knows about a connection. Fields that it does not report are zero.
pub(crate) fn tcp_info(socket: BorrowedFd<'_>) -> libc::tcp_info {
    // SAFETY: the struct has only integers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut len = size_of_val(&info) as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes.
    unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            (&raw mut info).cast(),
            &raw mut len,
        );
    }
    info
}
