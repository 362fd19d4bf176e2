//! The supervisor of a mount: a small process that does what the server cannot do itself. It must never hold
//! the connection to the kernel, so that the mount fails as soon as its server is gone.
//!
//! A killed server can hang. A thread that notifies the kernel waits, uninterruptibly, for a request that the
//! server itself would have to answer. As long as this thread exists, so do the connection and the lock of
//! the data directory. The supervisor then aborts the connection, and the mount stays in place, dead.
//!
//! A server that may not mount gets its supervisor from root ([`crate::PassedMount`]). This one also unmounts
//! at the server's request, and mounts again after its death.
//!
//! See `docs/decisions/0051-dead-mounts-stay-until-covered.md`.

use crate::mount::attach::Switch;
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
/// The interval at which the supervisor checks whether the server hangs in its death.
const CHECK_INTERVAL: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
/// Time limit for root's supervisor to end.
const END_WAIT: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };
/// The longest pause between two attempts to mount again.
const AGAIN_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The server's message that it has finished with the mount.
const END: &[u8] = &[0];
/// The server's request to unmount.
const UNMOUNT: &[u8] = &[0, 0];

/// A supervised mount.
pub(crate) struct SupervisedMount {
    /// The id of the process that serves it.
    pub(crate) server: u32,
    /// The minor device number.
    pub(crate) minor: u32,
    /// The source in the table of mounts.
    pub(crate) source: PathBuf,
    /// The first mount point.
    pub(crate) mountpoint: PathBuf,
    /// The arguments with which this program mounts again once the server is back. The mount point follows
    /// them. Empty if the server mounts and unmounts by itself.
    pub(crate) again: Vec<OsString>,
}

/// A supervisor, as the server sees it.
pub(crate) struct Supervisor {
    pub(super) socket: OwnedFd,
    /// `None` if root started the process for this server.
    child: Option<Mutex<Child>>,
}

impl Supervisor {
    /// Starts this program again as the supervisor of `mount`.
    pub(crate) fn start(mount: &SupervisedMount) -> Result<Self> {
        let failed = |e: std::io::Error| Error::io("start the supervisor of the mount", e);
        let (socket, theirs) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)
                .map_err(|e| failed(e.into()))?;
        // Opened now, because another mount may have the number later.
        let switch = Switch::open(mount.minor).map_or(Stdio::null(), |switch| switch.0.into());
        let child = Command::new("/proc/self/exe")
            .arg0(NAME)
            .args([mount.server.to_string(), mount.minor.to_string()])
            .args([&mount.source, &mount.mountpoint])
            .args(&mount.again)
            .current_dir("/")
            .stdin(theirs)
            .stdout(switch)
            .stderr(Stdio::null())
            .process_group(0)
            .spawn();
        Ok(Self { socket, child: Some(Mutex::new(child.map_err(failed)?)) })
    }

    /// Returns the supervisor that root started, from its `socket`.
    pub(crate) fn of_root(socket: OwnedFd) -> Self {
        Self { socket, child: None }
    }

    /// Returns true if root started the process, which then mounts and unmounts for this server.
    pub(crate) fn is_of_root(&self) -> bool {
        self.child.is_none()
    }

    /// Asks the process to unmount. The server notices when its connection ends.
    pub(crate) fn unmount(&self) {
        let _ = rustix::net::send(&self.socket, UNMOUNT, SendFlags::NOSIGNAL);
    }

    /// Ends the process, which first aborts the connection if that still exists. May be called again.
    pub(crate) fn end(&self) {
        let _ = rustix::net::send(&self.socket, END, SendFlags::NOSIGNAL);
        let mut closed = [PollFd::new(&self.socket, PollFlags::empty())];
        let _ = retry_on_intr(|| poll(&mut closed, Some(&END_WAIT)));
        let _ = rustix::net::shutdown(&self.socket, Shutdown::Both);
        if let Some(child) = &self.child {
            let _ = child.lock().wait();
        }
    }
}

/// Runs the supervisor, if this process is one. A program that sets [`crate::FuseOptions::supervised`] must
/// call this first, and exit with the returned code. `jitter` returns a random number for the pause before a
/// retry.
pub fn supervise(jitter: fn() -> u32) -> Option<ExitCode> {
    let mut arguments = std::env::args_os();
    if arguments.next()? != NAME {
        return None;
    }
    let server = arguments.next()?.to_str()?.parse().ok()?;
    let minor = arguments.next()?.to_str()?.parse().ok()?;
    let source = arguments.next()?.into();
    let mountpoint = arguments.next()?.into();
    let mount = SupervisedMount { server, minor, source, mountpoint, again: arguments.collect() };
    // Not the name of the server, so that a signal to that by name does not reach both.
    let _ = rustix::thread::set_name(c"mount-superv");
    let has_died = mount.watch(rustix::stdio::stdin(), rustix::stdio::stdout());
    if !mount.again.is_empty() {
        if has_died {
            mount.mount_again(jitter);
        }
        if mount.places().is_empty() {
            // The server may not unmount the dead mounts that its own has covered.
            mount_stack::sweep(&mount.mountpoint);
        }
    }
    Some(ExitCode::SUCCESS)
}

impl SupervisedMount {
    /// Waits until the server at `socket` has finished with the mount, or has died, and then aborts the
    /// connection with `switch`. Returns true if the server has died.
    fn watch(&self, socket: BorrowedFd<'_>, switch: BorrowedFd<'_>) -> bool {
        let mut message = [0; 64];
        let has_died = loop {
            let mut events = [PollFd::new(&socket, PollFlags::IN)];
            // Looked at first: a server that has ended in order has sent its message by then.
            let is_dead = procfs::is_dead(self.server);
            if poll(&mut events, Some(&CHECK_INTERVAL)) == Ok(0) {
                if is_dead {
                    // Without a switch, only an unmount can end the connection.
                    if Switch::open(self.minor).is_none() {
                        self.unmount();
                    }
                    break true;
                }
                continue;
            }
            match rustix::net::recv(socket, &mut message[..], rustix::net::RecvFlags::DONTWAIT) {
                Ok((len, _)) if message[..len] == *END => break false,
                Ok((len, _)) if message[..len] == *UNMOUNT => self.unmount(),
                Ok((1.., _)) | Err(Errno::INTR | Errno::AGAIN) => {}
                Ok(_) | Err(_) => break true,
            }
        };
        // It has no effect on a connection that has ended.
        let _ = rustix::io::write(switch, b"1");
        has_died
    }

    fn unmount(&self) {
        for place in self.places() {
            let _ = crate::unmount(&place);
        }
    }

    /// Returns the mount points that no other mount covers.
    fn places(&self) -> Vec<PathBuf> {
        mountinfo::places(DeviceNumber::of_fuse(self.minor), &self.source).unwrap_or_default()
    }

    /// Runs the command that replaces a dead mount until it has succeeded at each mount point. Those that
    /// another mount covers, and that a user unmounted, are left out. The command fails while no server is
    /// running. Calls `jitter` for each pause.
    fn mount_again(&self, jitter: fn() -> u32) {
        let mut retry = Retry::new(AGAIN_PAUSE_MAX);
        loop {
            for place in self.places() {
                let mut command = Command::new("/proc/self/exe");
                command.args(&self.again).arg(place).env_remove("NOTIFY_SOCKET");
                command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
                let _ = command.status();
            }
            if self.places().is_empty() {
                return;
            }
            let pause = Timespec::try_from(retry.next_delay(jitter())).expect("the pause is short");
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

    /// Watches the process `server`, which has sent `messages` and keeps its socket open. Returns true if it
    /// counts as dead.
    fn watch(server: u32, messages: &[&[u8]]) -> bool {
        let (ours, theirs) = UnixDatagram::pair().expect("the sockets are created");
        for message in messages {
            ours.send(message).expect("the message is sent");
        }
        let (mut cuts, switch) = std::io::pipe().expect("the pipe is created");
        let (source, mountpoint) = Default::default();
        let mount = SupervisedMount { server, minor: u32::MAX, source, mountpoint, again: Vec::new() };
        let has_died = mount.watch(theirs.as_fd(), switch.as_fd());
        drop(switch);
        assert_eq!(cuts.read(&mut [0; 2]).expect("the pipe is read"), 1, "the connection is aborted");
        has_died
    }

    #[test]
    fn an_ordinary_process_is_not_a_supervisor() {
        assert!(supervise(|| 0).is_none());
    }

    #[test]
    fn a_server_that_hangs_in_its_death_loses_its_connection() {
        // Until it is waited for, it is in the same state as a server of which one thread is left.
        let mut server = Command::new("true").spawn().expect("the process starts");
        assert!(watch(server.id(), &[]));
        assert!(!watch(server.id(), &[UNMOUNT, END]), "it has ended in order");
        server.wait().expect("the process has ended");
    }
}
