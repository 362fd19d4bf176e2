//! A mount that root makes for a server that may not mount. Root passes the connection to the kernel over a
//! socket.
//!
//! Root also passes a socket to a supervisor of its own, which unmounts at the server's request, and mounts
//! again after the server's death ([`crate::supervise`]).
//!
//! See `docs/decisions/0053-root-mounts-an-unprivileged-server-serves.md`.

use crate::FuseOptions;
use crate::mount::mount_stack::{self, Attached};
use crate::mount::point::Point;
use crate::mount::supervisor::{SupervisedMount, Supervisor};
use crate::mount::{attach, mountinfo};
use larder_core::{Error, Result};
use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags,
};
use std::ffi::OsString;
use std::io::{IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

/// The connection, the socket of the supervisor, and the hidden folder if it is known.
const DESCRIPTORS_MAX: usize = 3;

/// A mount that no server serves yet.
pub struct PassedMount {
    connection: OwnedFd,
    supervisor: OwnedFd,
    bare: Option<OwnedFd>,
}

/// A mount that root makes, and the server that gets it.
pub struct MountRequest<'a> {
    /// The id of the process that will serve the mount.
    pub server: u32,
    /// The mount point.
    pub dir: &'a Path,
    /// The mount options.
    pub options: &'a FuseOptions,
    /// The arguments with which this program mounts again after the server's death.
    pub again: Vec<OsString>,
}

impl PassedMount {
    /// Mounts as root. Also returns the mount point without symbolic links. Programs that access the mount
    /// wait until a server takes over.
    ///
    /// # Errors
    /// Errors of [`crate::spawn`].
    pub fn mount(request: MountRequest<'_>) -> Result<(Self, PathBuf)> {
        let failed = |e| Error::io(format!("mount point {}", request.dir.display()), e);
        let point = Point::open(request.dir).map_err(failed)?;
        let Attached { connection, bare } = mount_stack::mount(&point, request.options)?;
        let mountpoint = point.path().to_path_buf();
        let started = mountinfo::mounted_at(&mountpoint).map_err(failed).and_then(|entry| {
            let (device, source) = entry.map(|entry| (entry.device, entry.source)).unwrap_or_default();
            attach::widen_read_ahead(device);
            let MountRequest { server, again, .. } = request;
            let mountpoint = mountpoint.clone();
            Supervisor::start(&SupervisedMount { server, minor: device.minor, source, mountpoint, again })
        });
        let supervisor = started.inspect_err(|_| drop(attach::unmount(&mountpoint, true)))?;
        Ok((Self { connection, supervisor: supervisor.socket, bare }, mountpoint))
    }

    /// Unmounts a mount that no server took over.
    pub fn give_up(self) {
        drop(self.connection);
        let supervisor = Supervisor::of_root(self.supervisor);
        supervisor.unmount();
        supervisor.end();
    }

    /// Sends `line` together with the mount.
    pub fn send(&self, socket: BorrowedFd<'_>, line: &[u8]) -> std::io::Result<()> {
        let all = [Some(&self.connection), Some(&self.supervisor), self.bare.as_ref()];
        let descriptors: Vec<BorrowedFd<'_>> = all.into_iter().flatten().map(AsFd::as_fd).collect();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        let sent = rustix::io::retry_on_intr(|| {
            rustix::net::sendmsg(socket, &[IoSlice::new(line)], &mut control, SendFlags::NOSIGNAL)
        })?;
        // If the socket is full, the rest of the line follows without the descriptors.
        let mut rest = &line[sent..];
        while !rest.is_empty() {
            rest = &rest[rustix::net::send(socket, rest, SendFlags::NOSIGNAL)?..];
        }
        Ok(())
    }

    /// Reads the available part of a line into `bytes`. A mount that came with it is stored in `passed`.
    pub fn receive(
        socket: BorrowedFd<'_>,
        bytes: &mut [u8],
        passed: &mut Option<PassedMount>,
    ) -> std::io::Result<usize> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut bytes = [IoSliceMut::new(bytes)];
        let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
        let read = rustix::net::recvmsg(socket, &mut bytes, &mut control, flags)?.bytes;
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(mut descriptors) = message
                && let (Some(connection), Some(supervisor)) = (descriptors.next(), descriptors.next())
            {
                *passed = Some(PassedMount { connection, supervisor, bare: descriptors.next() });
            }
        }
        Ok(read)
    }

    pub(crate) fn into_parts(self) -> (Attached, Supervisor) {
        let attached = Attached { connection: self.connection, bare: self.bare };
        (attached, Supervisor::of_root(self.supervisor))
    }
}

/// Returns the process id and the user id of the peer of a socket, as the kernel reports them. Source:
/// unix(7).
pub fn peer(socket: BorrowedFd<'_>) -> std::io::Result<(u32, u32)> {
    let peer = rustix::net::sockopt::socket_peercred(socket)?;
    let process = u32::try_from(peer.pid.as_raw_nonzero().get()).map_err(|_| Errno::SRCH)?;
    Ok((process, peer.uid.as_raw()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_line_arrives_with_its_descriptors() {
        let (client, server) = UnixStream::pair().expect("the sockets are created");
        let null = || OwnedFd::from(std::fs::File::open("/dev/null").expect("/dev/null opens"));
        let passed = PassedMount { connection: null(), supervisor: null(), bare: None };
        passed.send(client.as_fd(), b"mount\n").expect("the message is sent");
        let mut bytes = [0; 64];
        let mut received = None;
        let read =
            PassedMount::receive(server.as_fd(), &mut bytes, &mut received).expect("the mount is received");
        assert_eq!(&bytes[..read], b"mount\n");
        assert!(received.expect("the mount is received").bare.is_none());
        let (process, user) = peer(client.as_fd()).expect("the peer has credentials");
        assert_eq!((process, user), (std::process::id(), rustix::process::getuid().as_raw()));
    }
}
