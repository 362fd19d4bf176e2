//! The standby process, which answers for a server that is stopped, so that `df` does not hang.
//!
//! `df` queries every file system. The kernel passes the query on and caches no answer, so a server that got
//! SIGSTOP would block it. Therefore the server starts its own program once more, under another name and with
//! a second descriptor of the same connection. While the server runs, the standby only watches and takes no
//! requests. If the server is stopped and requests are pending, the standby answers them:
//!
//! - statfs(2) gets the last known numbers,
//! - stat(2) of the root gets an answer that the kernel does not cache,
//! - closing a file succeeds, and is passed on to the server for when it continues,
//! - everything else gets ETIMEDOUT. Such a request was not carried out.
//!
//! If the server dies, the standby keeps the mount in place and answers all requests but the two of `df` with
//! ENOTCONN. So nothing is written into the folder below, and fusermount3, which checks a mount point before
//! it mounts, lets a user cover the dead mount with a new one. The standby ends when the mount is covered or
//! unmounted.
//!
//! A server that may not mount gets its standby from root ([`crate::PassedMount`]). This standby also
//! unmounts at the server's request. After the server's death it runs this program with the arguments that it
//! was given, until the mount is replaced.
//!
//! A dying server can hang with its socket still open. If one of its threads is invalidating a page, it waits
//! uninterruptibly for a read that the server itself would have to answer, and the kernel keeps the
//! connection as long as one thread exists. So the standby also checks the state of the server process. If
//! only such threads are left, it aborts the connection, and the mount stays in place, dead.
//!
//! The format of requests, little-endian on all supported machines (`include/uapi/linux/fuse.h`):
//!
//! | offset | bytes | content |
//! |---|---|---|
//! | 0 | 4 | total length |
//! | 4 | 4 | operation |
//! | 8 | 8 | request id, which the reply repeats |
//! | 16 | 8 | node |
//! | 40 | 8 | for a release: the handle |
//!
//! A reply consists of its length (4 bytes), a negative errno or 0 (4), the request id (8), and the result.

use crate::mount::mount_stack;
use crate::mount::supervised_mount::SupervisedMount;
use crate::statfs::{STATFS_BLOCK_BYTES, statfs_numbers};
use larder_drive::Usage;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::{AsRawFd, BorrowedFd, OwnedFd};
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::path::PathBuf;
use std::process::ExitCode;

/// The first argument of the process (`argv[0]`), which marks it as a standby process.
pub(crate) const NAME: &str = "larder-mount-stands-in";
/// The interval at which the standby checks for pending requests.
const CHECK_INTERVAL: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
/// The number of consecutive checks that must find the server stopped with requests pending, or dead.
const CHECKS_MIN: u32 = 2;
/// The size of the buffer for requests: the longest write and its headers. The kernel refuses smaller
/// buffers.
const REQUEST_MAX_BYTES: usize = (1 << 20) + 4096;
/// FUSE_DEV_IOC_CLONE, `_IOR(229, 0, u32)`.
const CLONE: rustix::ioctl::Opcode = rustix::ioctl::opcode::read::<u32>(229, 0);

const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const RELEASEDIR: u32 = 29;
const INTERRUPT: u32 = 36;
const DESTROY: u32 = 38;
const BATCH_FORGET: u32 = 42;
const STATX: u32 = 52;

/// Runs the standby process, if this process is one. A program that sets [`crate::FuseOptions::standby`] must
/// call this first, and exit with the returned code. `jitter` returns a random number for the pause before a
/// retry.
pub fn standby(jitter: fn() -> u32) -> Option<ExitCode> {
    let mut arguments = std::env::args_os();
    if arguments.next()? != NAME {
        return None;
    }
    let mut number = || arguments.next()?.to_str()?.parse::<u32>().ok();
    let server = number()?;
    let minor = number()?;
    let source = PathBuf::from(arguments.next()?);
    let mountpoint = PathBuf::from(arguments.next()?);
    let supervised = SupervisedMount { minor, source, mountpoint, again: arguments.collect() };
    let _ = rustix::thread::set_name(c"mount-stand-in");
    let ended = watch_server(server, &supervised, jitter);
    if supervised.is_of_another() && supervised.places().is_empty() {
        // The server may not unmount them.
        mount_stack::sweep(&supervised.mountpoint);
    }
    Some(if ended.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Watches the server until it is gone or the connection ends. Standard input is the socket to the server;
/// standard output is the connection to the kernel.
fn watch_server(server: u32, supervised: &SupervisedMount, jitter: fn() -> u32) -> rustix::io::Result<()> {
    let device = second_descriptor(rustix::stdio::stdout())?;
    let nothing = rustix::fs::open("/dev/null", OFlags::RDWR, rustix::fs::Mode::empty())?;
    rustix::stdio::dup2_stdout(&nothing)?;
    let mut usage = Usage::default();
    let mut buffer = vec![0; REQUEST_MAX_BYTES];
    let mut stopped_checks = 0;
    let mut dead_checks = 0;
    loop {
        match next_message(&mut usage)? {
            ServerMessage::Usage => continue,
            ServerMessage::Leave => {
                supervised.take_away();
                continue;
            }
            ServerMessage::End => {
                let lives = has_requests(&device).is_ok();
                drop(device);
                supervised.clean_up(lives);
                return Ok(());
            }
            ServerMessage::Death if supervised.is_of_another() => {
                return std::thread::scope(|scope| {
                    scope.spawn(|| supervised.mount_again(jitter));
                    hold_place(&device, supervised, &mut buffer, &usage)
                });
            }
            ServerMessage::Death => return hold_place(&device, supervised, &mut buffer, &usage),
            ServerMessage::Nothing => {}
        }
        dead_checks = if is_dead(server) { dead_checks + 1 } else { 0 };
        if dead_checks >= CHECKS_MIN {
            drop(device);
            supervised.cut();
            if supervised.is_of_another() {
                supervised.mount_again(jitter);
            }
            return Ok(());
        }
        if !has_requests(&device)? || !is_stopped(server) {
            stopped_checks = 0;
            continue;
        }
        stopped_checks += 1;
        if stopped_checks >= CHECKS_MIN {
            while let Some(len) = read_request(&device, &mut buffer)? {
                answer(&device, &buffer[..len], &usage, ServerState::Stopped)?;
            }
        }
    }
}

/// Answers for a dead server until its mount is gone or covered by others.
fn hold_place(
    device: &OwnedFd,
    supervised: &SupervisedMount,
    buffer: &mut [u8],
    usage: &Usage,
) -> rustix::io::Result<()> {
    loop {
        let mut events = [PollFd::new(device, PollFlags::IN)];
        let is_quiet = poll(&mut events, Some(&CHECK_INTERVAL))? == 0;
        if events[0].revents().contains(PollFlags::ERR) {
            return Ok(());
        }
        while let Some(len) = read_request(device, buffer)? {
            answer(device, &buffer[..len], usage, ServerState::Gone)?;
        }
        if is_quiet && supervised.places().is_empty() {
            return Ok(());
        }
    }
}

/// Opens a second descriptor of the connection for non-blocking reads. One made by dup(2) would share that
/// flag with the server's.
fn second_descriptor(connection: BorrowedFd<'_>) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let device = rustix::fs::open("/dev/fuse", flags, rustix::fs::Mode::empty())?;
    let mut number = u32::try_from(connection.as_raw_fd()).map_err(|_| Errno::BADF)?;
    // SAFETY: the call reads one u32, the descriptor of a connection, and attaches `device` to it
    unsafe { rustix::ioctl::ioctl(&device, rustix::ioctl::Updater::<CLONE, u32>::new(&mut number)) }?;
    Ok(device)
}

/// A message from the server, or its absence.
enum ServerMessage {
    Nothing,
    /// New numbers for statfs(2).
    Usage,
    /// The server asks for the mount to be unmounted.
    Leave,
    /// The server has finished with the mount.
    End,
    /// The server has closed its socket without a message.
    Death,
}

/// Waits for a message from the server, for at most [`CHECK_INTERVAL`].
fn next_message(usage: &mut Usage) -> rustix::io::Result<ServerMessage> {
    let server = rustix::stdio::stdin();
    let mut events = [PollFd::new(&server, PollFlags::IN)];
    if poll(&mut events, Some(&CHECK_INTERVAL))? == 0 {
        return Ok(ServerMessage::Nothing);
    }
    let mut record = [0; 24];
    match rustix::io::read(server, &mut record) {
        Ok(24) => {
            let number =
                |i: usize| u64::from_le_bytes(record[i..i + 8].try_into().expect("the range has 8 bytes"));
            *usage = Usage { used_bytes: number(0), available_bytes: number(8), nodes: number(16) };
            Ok(ServerMessage::Usage)
        }
        Ok(2) => Ok(ServerMessage::Leave),
        Ok(1) => Ok(ServerMessage::End),
        Ok(0) | Err(Errno::CONNRESET) => Ok(ServerMessage::Death),
        Ok(_) | Err(Errno::INTR) => Ok(ServerMessage::Nothing),
        Err(error) => Err(error),
    }
}

/// Returns true if requests are pending, and an error once the connection has ended.
fn has_requests(device: &OwnedFd) -> rustix::io::Result<bool> {
    let mut events = [PollFd::new(device, PollFlags::IN)];
    poll(&mut events, Some(&Timespec::default()))?;
    if events[0].revents().contains(PollFlags::ERR) {
        return Err(Errno::NODEV);
    }
    Ok(events[0].revents().contains(PollFlags::IN))
}

/// Returns true if the process was stopped by SIGSTOP. A process stopped by a debugger does not count.
/// Source: proc_pid_stat(5).
pub fn is_stopped(process: u32) -> bool {
    state(process) == Some(b'T')
}

/// Returns true if the process has ended, except for threads that hang in the kernel.
fn is_dead(process: u32) -> bool {
    matches!(state(process), Some(b'Z' | b'X'))
}

fn state(process: u32) -> Option<u8> {
    let stat = std::fs::read(format!("/proc/{process}/stat")).ok()?;
    let name_end = stat.iter().rposition(|byte| *byte == b')')?;
    stat.get(name_end + 2).copied()
}

fn read_request(device: &OwnedFd, buffer: &mut [u8]) -> rustix::io::Result<Option<usize>> {
    match rustix::io::read(device, buffer) {
        Ok(len) => Ok(Some(len)),
        Err(Errno::AGAIN | Errno::INTR | Errno::NOENT) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The state of the server for which a request is answered.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ServerState {
    Stopped,
    Gone,
}

fn answer(device: &OwnedFd, request: &[u8], usage: &Usage, state: ServerState) -> rustix::io::Result<()> {
    let number = |at: usize| {
        request.get(at..at + 8).map(|b| u64::from_le_bytes(b.try_into().expect("the range has 8 bytes")))
    };
    let (Some(head), Some(unique), Some(node)) = (number(0), number(8), number(16)) else { return Ok(()) };
    let (error, body) = match (head >> 32) as u32 {
        FORGET | BATCH_FORGET | INTERRUPT => return Ok(()),
        STATFS => (0, statfs_reply(usage)),
        // `df` requests the attributes of the root before it requests the usage.
        GETATTR if node == 1 => (0, root_reply()),
        STATX if node == 1 => (0, root_statx_reply()),
        RELEASE if state == ServerState::Stopped => {
            let handle = number(40).unwrap_or_default();
            pass_on(node, handle);
            (0, Vec::new())
        }
        RELEASE | RELEASEDIR | DESTROY => (0, Vec::new()),
        _ if state == ServerState::Gone => (-libc::ENOTCONN, Vec::new()),
        _ => (-libc::ETIMEDOUT, Vec::new()),
    };
    let len = 16 + body.len() as u32;
    let reply = [&len.to_le_bytes()[..], &error.to_le_bytes(), &unique.to_le_bytes(), &body].concat();
    match rustix::io::write(device, &reply) {
        // The request was interrupted in the meantime.
        Err(Errno::NOENT) => Ok(()),
        done => done.map(drop),
    }
}

/// Returns a `struct fuse_statfs_out`.
fn statfs_reply(usage: &Usage) -> Vec<u8> {
    let mut body = Vec::with_capacity(80);
    statfs_numbers(usage).iter().for_each(|number| body.extend_from_slice(&number.to_le_bytes()));
    for number in [STATFS_BLOCK_BYTES, 255, STATFS_BLOCK_BYTES] {
        body.extend_from_slice(&number.to_le_bytes());
    }
    body.resize(80, 0);
    body
}

/// Returns a `struct fuse_attr_out` for a folder that its owner may change and all may read. The kernel may
/// not cache it.
fn root_reply() -> Vec<u8> {
    let user = rustix::process::getuid().as_raw();
    let group = rustix::process::getgid().as_raw();
    let mut body = vec![0; 16];
    body.extend_from_slice(&1_u64.to_le_bytes());
    // Size, blocks, three times and their nanoseconds.
    body.resize(body.len() + 5 * 8 + 3 * 4, 0);
    for number in [libc::S_IFDIR | 0o755, 2, user, group, 0, STATFS_BLOCK_BYTES, 0] {
        body.extend_from_slice(&number.to_le_bytes());
    }
    body
}

/// Returns a `struct fuse_statx_out` with the same answer, for programs that also ask for the birth time.
fn root_statx_reply() -> Vec<u8> {
    let user = rustix::process::getuid().as_raw();
    let group = rustix::process::getgid().as_raw();
    let mode = libc::S_IFDIR | 0o755;
    let mut body = vec![0; 32];
    // The zeros are attributes such as "immutable".
    for number in [libc::STATX_BASIC_STATS, STATFS_BLOCK_BYTES, 0, 0, 2, user, group, mode] {
        body.extend_from_slice(&number.to_le_bytes());
    }
    body.extend_from_slice(&1_u64.to_le_bytes());
    // Sizes, times and devices.
    body.resize(288, 0);
    body
}

/// Asks the server to close a handle when it continues, because the kernel will not ask again.
fn pass_on(node: u64, handle: u64) {
    let message = [node.to_le_bytes(), handle.to_le_bytes()].concat();
    // If the socket is full, hundreds are waiting. Then the file stays open until the unmount.
    let _ = rustix::net::send(rustix::stdio::stdin(), &message, rustix::net::SendFlags::DONTWAIT);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ordinary_process_is_not_a_standby() {
        assert!(standby(|| 0).is_none());
        assert!(!is_stopped(std::process::id()) && !is_dead(std::process::id()));
    }

    #[test]
    fn the_statfs_reply_has_the_layout_of_the_kernel() {
        let usage = Usage { used_bytes: 4096, available_bytes: 8192, nodes: 5 };
        let body = statfs_reply(&usage);
        assert_eq!(body.len(), 80);
        assert_eq!(body[..24], [3_u64.to_le_bytes(), 2_u64.to_le_bytes(), 2_u64.to_le_bytes()].concat());
        assert_eq!(
            body[40..52],
            [4096_u32.to_le_bytes(), 255_u32.to_le_bytes(), 4096_u32.to_le_bytes()].concat()
        );
    }

    #[test]
    fn the_statx_reply_has_the_layout_of_the_kernel() {
        let body = root_statx_reply();
        let number = |at: usize| u32::from_le_bytes(body[at..at + 4].try_into().expect("4 bytes"));
        // Mask, link count, mode and inode number. Source: struct fuse_statx in include/uapi/linux/fuse.h.
        assert_eq!([32, 48, 60, 64].map(number), [0x7ff, 2, 0o40_755, 1]);
        assert_eq!(body.len(), 288);
    }
}
