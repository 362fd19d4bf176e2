//! Lets root mount on behalf of an unprivileged server. Root passes the FUSE connection to the
//! server over a Unix socket.
//!
//! Root also passes a socket to a root-owned supervisor, which unmounts at the server's request and
//! remounts after the server dies ([`crate::supervise`]).
//!
//! See `docs/decisions/0053-unprivileged-server.md`.

use crate::FuseOptions;
use crate::mount::mount_point::MountPoint;
use crate::mount::mount_stack::{self, Attached};
use crate::mount::supervisor::{SupervisedMount, Supervisor};
use crate::mount::{attach, mountinfo};
use larder_core::{Error, Result};
use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags,
};
use std::ffi::OsString;
use std::io::{IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

/// Maximum number of file descriptors that are passed with a mount: the FUSE connection, the
/// supervisor's socket, and the hidden folder if it is known.
const MAX_DESCRIPTORS: usize = 3;

/// A mount made by root that no server is serving yet.
pub struct PassedMount {
    connection: OwnedFd,
    supervisor: OwnedFd,
    underlying: Option<OwnedFd>,
}

/// Describes a mount for root to make, and the server that will receive it.
pub struct MountRequest<'a> {
    /// The id of the process that will serve the mount.
    pub server_pid: u32,
    /// The mount point.
    pub dir: &'a Path,
    /// The mount options.
    pub options: &'a FuseOptions,
    /// The arguments with which this binary is run to remount after the server dies.
    pub remount_args: Vec<OsString>,
}

impl PassedMount {
    /// Mounts as root, and also returns the mount point with symlinks resolved. Access to the mount
    /// blocks until a server takes it over.
    ///
    /// # Errors
    /// Same as [`crate::spawn`].
    pub fn mount(request: MountRequest<'_>) -> Result<(Self, PathBuf)> {
        let to_error = |e| Error::io(format!("mount point {}", request.dir.display()), e);
        let point = MountPoint::open(request.dir).map_err(to_error)?;
        let Attached {
            connection,
            underlying,
        } = mount_stack::mount(&point, request.options)?;

        let mountpoint = point.path().to_path_buf();
        let started = mountinfo::mounted_at(&mountpoint)
            .map_err(to_error)
            .and_then(|entry| {
                let (device, source) = entry
                    .map(|entry| (entry.device, entry.source))
                    .unwrap_or_default();
                attach::raise_read_ahead(device);
                Supervisor::start(&SupervisedMount {
                    server_pid: request.server_pid,
                    minor: device.minor,
                    source,
                    mountpoint: mountpoint.clone(),
                    remount_args: request.remount_args,
                })
            });
        if started.is_err() {
            let _ = attach::unmount_lazily(&mountpoint);
        }
        let supervisor = started?;

        let mount = Self {
            connection,
            supervisor: supervisor.socket,
            underlying,
        };
        Ok((mount, mountpoint))
    }

    /// Unmounts a mount that no server took over.
    pub fn abandon(self) {
        drop(self.connection);
        let supervisor = Supervisor::from_root(self.supervisor);
        supervisor.unmount();
        supervisor.shut_down();
    }

    /// Sends a request `line` over the socket, with the mount's file descriptors attached.
    pub fn send(&self, socket: BorrowedFd<'_>, line: &[u8]) -> std::io::Result<()> {
        let all = [
            Some(&self.connection),
            Some(&self.supervisor),
            self.underlying.as_ref(),
        ];
        let descriptors: Vec<BorrowedFd<'_>> = all.into_iter().flatten().map(AsFd::as_fd).collect();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        let sent = rustix::io::retry_on_intr(|| {
            rustix::net::sendmsg(
                socket,
                &[IoSlice::new(line)],
                &mut control,
                SendFlags::NOSIGNAL,
            )
        })?;
        // If the socket is full, the rest of the line follows without the descriptors.
        let mut rest = &line[sent..];
        while !rest.is_empty() {
            let sent = rustix::net::send(socket, rest, SendFlags::NOSIGNAL)?;
            rest = &rest[sent..];
        }
        Ok(())
    }

    /// Reads as much of a request line as is available into `bytes`, without blocking. If a mount
    /// is attached, it is stored in `passed`.
    pub fn receive(
        socket: BorrowedFd<'_>,
        bytes: &mut [u8],
        passed: &mut Option<PassedMount>,
    ) -> std::io::Result<usize> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut bytes = [IoSliceMut::new(bytes)];
        let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
        let read = rustix::net::recvmsg(socket, &mut bytes, &mut control, flags)?.bytes;
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(mut descriptors) = message
                && let (Some(connection), Some(supervisor)) =
                    (descriptors.next(), descriptors.next())
            {
                *passed = Some(PassedMount {
                    connection,
                    supervisor,
                    underlying: descriptors.next(),
                });
            }
        }
        Ok(read)
    }

    pub(crate) fn into_parts(self) -> (Attached, Supervisor) {
        let attached = Attached {
            connection: self.connection,
            underlying: self.underlying,
        };
        (attached, Supervisor::from_root(self.supervisor))
    }
}

/// Returns the process, user and group id of the peer of a socket, as the kernel reports them.
/// Source: unix(7).
pub fn credentials(socket: BorrowedFd<'_>) -> std::io::Result<(u32, u32, u32)> {
    let credentials = rustix::net::sockopt::socket_peercred(socket)?;
    let pid = u32::try_from(credentials.pid.as_raw_nonzero().get()).map_err(|_| Errno::SRCH)?;
    Ok((pid, credentials.uid.as_raw(), credentials.gid.as_raw()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_line_arrives_with_its_descriptors() {
        let (client, server) = UnixStream::pair().expect("the sockets are created");
        let null = || OwnedFd::from(std::fs::File::open("/dev/null").expect("/dev/null opens"));
        let passed = PassedMount {
            connection: null(),
            supervisor: null(),
            underlying: None,
        };
        passed
            .send(client.as_fd(), b"mount\n")
            .expect("the message is sent");
        let mut bytes = [0; 64];
        let mut received = None;
        let read = PassedMount::receive(server.as_fd(), &mut bytes, &mut received)
            .expect("the mount is received");
        assert_eq!(&bytes[..read], b"mount\n");
        assert!(
            received
                .expect("the mount is received")
                .underlying
                .is_none()
        );
        let (process, user, _) = credentials(client.as_fd()).expect("the peer has credentials");
        assert_eq!(
            (process, user),
            (std::process::id(), rustix::process::getuid().as_raw())
        );
    }
}
