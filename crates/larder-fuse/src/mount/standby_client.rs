//! The server's connection to its standby process. Messages have no type: `standby` recognises them by their
//! length.

use crate::mount::standby::NAME;
use crate::mount::supervised_mount::SupervisedMount;
use larder_core::{Error, Result};
use larder_drive::Usage;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, Shutdown, SocketFlags, SocketType};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// Time limit for root's standby process to unmount at the end.
const END_WAIT: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };

/// The standby process, and the socket to it.
pub(crate) struct StandbyClient {
    socket: OwnedFd,
    /// `None` if root started the process for this server.
    child: Option<Mutex<Child>>,
}

impl StandbyClient {
    /// Starts this program again as the standby process for a `connection` that the process `server` serves.
    pub(crate) fn start(connection: OwnedFd, server: u32, supervised: &SupervisedMount) -> Result<Self> {
        let failed = |e: std::io::Error| Error::io("start the standby process", e);
        let (ours, theirs) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)
                .map_err(|e| failed(e.into()))?;
        // Its name differs from the server's, so that signals sent to the server by name do not stop both.
        let child = Command::new("/proc/self/exe")
            .arg0(NAME)
            .args([server.to_string(), supervised.minor.to_string()])
            .args([&supervised.source, &supervised.mountpoint])
            .args(&supervised.again)
            .current_dir("/")
            .stdin(Stdio::from(theirs))
            .stdout(Stdio::from(connection))
            .stderr(Stdio::null())
            .process_group(0)
            .spawn();
        Ok(Self { socket: ours, child: Some(Mutex::new(child.map_err(failed)?)) })
    }

    /// Creates the connection to a standby process that root started, from its `socket`.
    pub(crate) fn of_root(socket: OwnedFd) -> Self {
        Self { socket, child: None }
    }

    /// Returns true if root started the process, which then mounts and unmounts for this server.
    pub(crate) fn is_of_root(&self) -> bool {
        self.child.is_none()
    }

    /// Returns the socket, which root passes to the server.
    pub(crate) fn into_socket(self) -> OwnedFd {
        self.socket
    }

    /// Asks root's process to unmount. The server notices when its connection ends.
    pub(crate) fn take_away(&self) {
        let _ = rustix::net::send(&self.socket, &[0_u8; 2][..], SendFlags::NOSIGNAL);
    }

    /// Sends the current usage, with which the process answers statfs(2) while the server is stopped.
    pub(crate) fn send_usage(&self, usage: &Usage) {
        let numbers = [usage.used_bytes, usage.available_bytes, usage.nodes];
        let record: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
        // If the socket is full, the process keeps older numbers, which are good enough.
        let _ = rustix::net::send(&self.socket, &record, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
    }

    /// Calls `release` with the node and the handle of each file that was closed while the server was
    /// stopped. Returns when the process has ended.
    pub(crate) fn listen(&self, release: impl Fn(u64, u64)) {
        let mut message = [0; 16];
        while let Ok((_, 16)) = rustix::io::retry_on_intr(|| {
            rustix::net::recv(&self.socket, &mut message[..], RecvFlags::empty())
        }) {
            let number =
                |i: usize| u64::from_le_bytes(message[i..i + 8].try_into().expect("the range has 8 bytes"));
            release(number(0), number(8));
        }
    }

    /// Ends the process, because the server has finished with the mount.
    pub(crate) fn end(&self) {
        let _ = rustix::net::send(&self.socket, &[0_u8][..], SendFlags::NOSIGNAL);
        if self.is_of_root() {
            // The mount is gone once the process closes its end of the socket.
            let mut events = [PollFd::new(&self.socket, PollFlags::empty())];
            let _ = rustix::io::retry_on_intr(|| poll(&mut events, Some(&END_WAIT)));
        }
        let _ = rustix::net::shutdown(&self.socket, Shutdown::Both);
        if let Some(child) = &self.child {
            let _ = child.lock().wait();
        }
    }
}
