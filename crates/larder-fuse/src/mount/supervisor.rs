//! The mount supervisor, a small helper process that does what the server cannot do itself. It must
//! never hold the FUSE connection, so that the mount fails as soon as its server is gone.
//!
//! A killed server can hang, because a thread that is notifying the kernel waits uninterruptibly
//! for a request that only the server could handle. That thread keeps the connection open and the
//! data directory locked. The supervisor then aborts the connection, which leaves a dead mount in
//! place.
//!
//! An unprivileged server gets its supervisor from root ([`crate::PassedMount`]). That supervisor
//! also unmounts at the server's request, and remounts after the server dies.
//!
//! See `docs/decisions/0051-keep-dead-mounts.md`.

use crate::mount::attach::AbortFile;
use crate::mount::mount_stack;
use crate::mount::mountinfo::{self, DeviceNumber};
use crate::procfs;
use larder_core::{Error, Result};
use larder_policy::Retry;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{AddressFamily, SendFlags, Shutdown, SocketFlags, SocketType};
use std::ffi::OsString;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

/// The first argument of the process (`argv[0]`), which marks it as a supervisor.
const NAME: &str = "larder-mount-supervisor";
/// How often the supervisor checks whether the server is stuck exiting.
const CHECK_INTERVAL: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};
/// How long to wait for root's supervisor to exit.
const EXIT_TIMEOUT: Timespec = Timespec {
    tv_sec: 5,
    tv_nsec: 0,
};
/// Maximum delay between remount attempts.
const MAX_REMOUNT_DELAY: Duration = Duration::from_secs(10);

/// The server's message that it has finished with the mount.
const DONE: &[u8] = &[0];
/// The server's request to unmount.
const UNMOUNT: &[u8] = &[0, 0];

/// A supervised mount.
pub(crate) struct SupervisedMount {
    /// The id of the process that serves the mount.
    pub(crate) server_pid: u32,
    /// The minor device number.
    pub(crate) minor: u32,
    /// The source shown in the mount table.
    pub(crate) source: PathBuf,
    /// The first mount point.
    pub(crate) mountpoint: PathBuf,
    /// The arguments with which this binary is run to remount once the server is back. The mount
    /// point is appended. Empty if the server mounts and unmounts by itself.
    pub(crate) remount_args: Vec<OsString>,
}

/// The server's handle to its supervisor.
pub(crate) struct Supervisor {
    pub(super) socket: OwnedFd,
    /// `None` if root started the process for this server.
    child: Option<Mutex<Child>>,
}

impl Supervisor {
    /// Re-executes this binary as the supervisor of `mount`.
    pub(crate) fn start(mount: &SupervisedMount) -> Result<Self> {
        let to_error = |e: std::io::Error| Error::io("start the mount supervisor", e);
        let (socket, theirs) = rustix::net::socketpair(
            AddressFamily::UNIX,
            SocketType::SEQPACKET,
            SocketFlags::CLOEXEC,
            None,
        )
        .map_err(|e| to_error(e.into()))?;

        // Open the abort file now, because another mount may reuse the device number later.
        let abort_file = match AbortFile::open(mount.minor) {
            Some(abort_file) => abort_file.0.into(),
            None => Stdio::null(),
        };

        let child = Command::new("/proc/self/exe")
            .arg0(NAME)
            .args([mount.server_pid.to_string(), mount.minor.to_string()])
            .args([&mount.source, &mount.mountpoint])
            .args(&mount.remount_args)
            .current_dir("/")
            .stdin(theirs)
            .stdout(abort_file)
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .map_err(to_error)?;
        Ok(Self {
            socket,
            child: Some(Mutex::new(child)),
        })
    }

    /// Returns the supervisor that root started, from its `socket`.
    pub(crate) fn from_root(socket: OwnedFd) -> Self {
        Self {
            socket,
            child: None,
        }
    }

    /// Returns true if root started the process, which then mounts and unmounts for this server.
    pub(crate) fn is_started_by_root(&self) -> bool {
        self.child.is_none()
    }

    /// Asks the supervisor to unmount, without waiting. The unmount closes the FUSE connection,
    /// which tells the server that it is done.
    pub(crate) fn unmount(&self) {
        let _ = rustix::net::send(&self.socket, UNMOUNT, SendFlags::NOSIGNAL);
    }

    /// Stops the supervisor, which first aborts the connection if it is still open. Idempotent.
    pub(crate) fn shut_down(&self) {
        let _ = rustix::net::send(&self.socket, DONE, SendFlags::NOSIGNAL);
        // With no events requested, the poll waits for the supervisor to close its end.
        let mut closed = [PollFd::new(&self.socket, PollFlags::empty())];
        let _ = retry_on_intr(|| poll(&mut closed, Some(&EXIT_TIMEOUT)));
        let _ = rustix::net::shutdown(&self.socket, Shutdown::Both);
        if let Some(child) = &self.child {
            let _ = child.lock().wait();
        }
    }
}

/// Runs the supervisor if this process was started as one, and returns `None` otherwise. A binary
/// that sets [`crate::FuseOptions::supervised`] must call this first, and exit with the returned
/// code. `jitter` returns a random number for retry delays.
pub fn supervise(jitter: fn() -> u32) -> Option<ExitCode> {
    let mut arguments = std::env::args_os();
    if arguments.next()? != NAME {
        return None;
    }

    let server_pid = arguments.next()?.to_str()?.parse().ok()?;
    let minor = arguments.next()?.to_str()?.parse().ok()?;
    let source = arguments.next()?.into();
    let mountpoint = arguments.next()?.into();
    let mount = SupervisedMount {
        server_pid,
        minor,
        source,
        mountpoint,
        remount_args: arguments.collect(),
    };

    // Use a different name from the server, so that killing the server by name does not hit both.
    let _ = rustix::thread::set_name(c"mount-superv");

    // `Supervisor::start` passes these two descriptors as the standard streams.
    let socket = rustix::stdio::stdin();
    let abort_file = rustix::stdio::stdout();
    let has_died = mount.watch(socket, abort_file);

    let is_started_by_root = !mount.remount_args.is_empty();
    if is_started_by_root {
        if has_died {
            mount.remount(jitter);
        }
        if mount.mount_points().is_empty() {
            // Remove the dead mounts that the server's mount had covered, because the unprivileged
            // server is not allowed to unmount them.
            mount_stack::remove_dead_mounts(&mount.mountpoint);
        }
    }
    Some(ExitCode::SUCCESS)
}

impl SupervisedMount {
    /// Waits until the server at `socket` is done with the mount or has died, then aborts the
    /// connection through `abort_file`. Returns true if the server died.
    fn watch(&self, socket: BorrowedFd<'_>, abort_file: BorrowedFd<'_>) -> bool {
        let mut message = [0; 64];
        let has_died = loop {
            let mut events = [PollFd::new(&socket, PollFlags::IN)];
            // Check before polling, so that a clean exit is not mistaken for a crash: a server that
            // exited cleanly before the check has sent `DONE`, which the poll then sees.
            let is_dead = procfs::is_dead(self.server_pid);
            let timed_out = poll(&mut events, Some(&CHECK_INTERVAL)) == Ok(0);
            if timed_out {
                if is_dead {
                    // Without an abort file, only an unmount can close the connection.
                    if AbortFile::open(self.minor).is_none() {
                        self.unmount();
                    }
                    break true;
                }
                continue;
            }

            match rustix::net::recv(socket, &mut message[..], rustix::net::RecvFlags::DONTWAIT) {
                Ok((len, _)) if message[..len] == *DONE => break false,
                Ok((len, _)) if message[..len] == *UNMOUNT => self.unmount(),
                // The server's end was closed without a `DONE` message.
                Ok((0, _)) => break true,
                // Ignore unknown messages and spurious wakeups.
                Ok(_) | Err(Errno::INTR | Errno::AGAIN) => {}
                Err(_) => break true,
            }
        };

        // This has no effect if the connection is already closed.
        let _ = rustix::io::write(abort_file, b"1");
        has_died
    }

    fn unmount(&self) {
        for mountpoint in self.mount_points() {
            let _ = crate::unmount(&mountpoint);
        }
    }

    /// Returns the mount points that no other mount covers.
    fn mount_points(&self) -> Vec<PathBuf> {
        mountinfo::mount_points(DeviceNumber::fuse(self.minor), &self.source).unwrap_or_default()
    }

    /// Retries the remount command until it has replaced the dead mount at every mount point,
    /// skipping those that were covered or unmounted. The command fails while no server is running.
    /// Calls `jitter` for each delay.
    fn remount(&self, jitter: fn() -> u32) {
        let mut retry = Retry::new(MAX_REMOUNT_DELAY);
        loop {
            for mountpoint in self.mount_points() {
                let mut command = Command::new("/proc/self/exe");
                command
                    .args(&self.remount_args)
                    .arg(mountpoint)
                    .env_remove("NOTIFY_SOCKET");
                command
                    .stdin(Stdio::null())
                    .stdout(Stdio::null())
                    .stderr(Stdio::null());
                let _ = command.status();
            }
            if self.mount_points().is_empty() {
                return;
            }
            let pause = Timespec::try_from(retry.next_delay(jitter())).expect("the pause is short");
            // Without descriptors, the poll only sleeps.
            let _ = poll(&mut [], Some(&pause));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixDatagram;

    /// Watches the process `server_pid`, which has sent `messages` and keeps its socket open.
    /// Returns true if it is considered dead.
    fn watch(server_pid: u32, messages: &[&[u8]]) -> bool {
        let (ours, theirs) = UnixDatagram::pair().expect("the sockets are created");
        for message in messages {
            ours.send(message).expect("the message is sent");
        }
        let (mut aborts, abort_file) = std::io::pipe().expect("the pipe is created");
        let (source, mountpoint) = Default::default();
        let mount = SupervisedMount {
            server_pid,
            minor: u32::MAX,
            source,
            mountpoint,
            remount_args: Vec::new(),
        };
        let has_died = mount.watch(theirs.as_fd(), abort_file.as_fd());
        drop(abort_file);
        assert_eq!(
            aborts.read(&mut [0; 2]).expect("the pipe is read"),
            1,
            "the connection is aborted"
        );
        has_died
    }

    #[test]
    fn an_ordinary_process_is_not_a_supervisor() {
        assert!(supervise(|| 0).is_none());
    }

    #[test]
    fn aborts_the_connection_of_a_server_stuck_exiting() {
        // Until it is reaped, the process looks like a server that has one stuck thread left.
        let mut server = Command::new("true").spawn().expect("the process starts");
        assert!(watch(server.id(), &[]));
        assert!(!watch(server.id(), &[UNMOUNT, DONE]), "it exited cleanly");
        server.wait().expect("the process has exited");
    }
}
