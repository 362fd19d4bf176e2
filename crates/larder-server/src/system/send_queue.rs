//! Waits for the kernel to send the bytes that were written to a TCP socket.

use rustix::ioctl::{Getter, Opcode, ioctl};
use rustix::net::{Shutdown, getpeername, shutdown};
use std::ffi::c_int;
use std::os::fd::BorrowedFd;
use std::time::Duration;

/// Gets the number of bytes that have not been sent yet. Source: `include/uapi/linux/sockios.h`.
const SIOCOUTQNSD: Opcode = 0x894b;
/// How often the queue is checked. There is no event to wait for: a half-closed socket is always
/// writable.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Half-closes `socket`, and waits until everything has been sent or the peer is gone.
pub(crate) async fn drain(socket: BorrowedFd<'_>) {
    // This fails only if the peer is gone.
    let _ = shutdown(socket, Shutdown::Write);
    while has_unsent_bytes(socket) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn has_unsent_bytes(socket: BorrowedFd<'_>) -> bool {
    // SAFETY: this opcode writes one `int`.
    let unsent = unsafe { ioctl(socket, Getter::<SIOCOUTQNSD, c_int>::new()) };
    // A connection reset does not clear the count, but it makes `getpeername` fail.
    unsent.is_ok_and(|bytes| bytes > 0) && getpeername(socket).is_ok()
}
