//! Opens and closes the connection to the kernel: with mount(2) if this process may call it, otherwise with
//! the setuid program `fusermount3`.
//!
//! fuser's own mounting is not used. It does not distinguish a busy mount point from a missing one, and it
//! puts the source into an option string without escaping commas.

use crate::FuseOptions;
use crate::mount::mountinfo::DeviceNumber;
use crate::mount::point::Point;
use larder_core::{Error, ErrorKind, Result};
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{FsMountFlags, FsOpenFlags, FsPickFlags, MountAttrFlags, MountFlags, UnmountFlags};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SocketFlags, SocketType,
};
use std::ffi::CString;
use std::io::IoSliceMut;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// The setuid program that mounts for ordinary users.
const FUSERMOUNT: &str = "fusermount3";
/// The bit of CAP_SYS_ADMIN in the mask of `/proc/self/status`. Source: capabilities(7).
const SYS_ADMIN_BIT: u32 = 21;

/// Checks that this process can mount through FUSE.
///
/// # Errors
/// `Unsupported`, in one line that says how to fix it.
pub fn is_available() -> Result<()> {
    match rustix::fs::open("/dev/fuse", OFlags::RDWR, Mode::empty()) {
        Ok(_) => {}
        Err(Errno::ACCESS | Errno::PERM) => {
            return Err(Error::unsupported("no access to /dev/fuse: run `chmod 666 /dev/fuse` as root"));
        }
        Err(_) => {
            return Err(Error::unsupported(
                "there is no /dev/fuse: run `modprobe fuse` as root, or start the container with \
                 `--device /dev/fuse --cap-add SYS_ADMIN`",
            ));
        }
    }
    if may_mount() {
        return Ok(());
    }
    if rustix::process::geteuid().is_root() {
        let what =
            "root may not mount here: start the container with `--cap-add SYS_ADMIN --device /dev/fuse`";
        return Err(Error::unsupported(what));
    }
    match Command::new(FUSERMOUNT).arg("-V").stdout(Stdio::null()).stderr(Stdio::null()).status() {
        Ok(status) if status.success() => Ok(()),
        _ => Err(Error::unsupported("fusermount3 is missing: run `apt-get install fuse3` as root")),
    }
}

/// Returns true if this process may call mount(2).
pub fn may_mount() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("CapEff:")).map(str::trim);
    mask.and_then(|mask| u64::from_str_radix(mask, 16).ok())
        .is_some_and(|mask| mask >> SYS_ADMIN_BIT & 1 == 1)
}

/// Mounts with mount(2). Requires [`may_mount`].
pub(crate) fn mount_directly(point: &Point, options: &FuseOptions) -> Result<OwnedFd> {
    let what = || format!("mount at {}", point.path().display());
    let flags = OFlags::RDWR | OFlags::CLOEXEC;
    let device = rustix::fs::open("/dev/fuse", flags, Mode::empty())
        .map_err(|e| Error::io("open /dev/fuse", e.into()))?;
    let user = rustix::process::getuid().as_raw();
    let group = rustix::process::getgid().as_raw();
    let fd = device.as_raw_fd();
    let mut data = format!("fd={fd},rootmode=40000,user_id={user},group_id={group}");
    if options.allow_other {
        data.push_str(",allow_other");
    }
    if options.default_permissions {
        data.push_str(",default_permissions");
    }
    let data = CString::new(data).expect("mount options have no NUL");
    let source = options.source.as_str();
    rustix::mount::mount(source, point.held(), "fuse.larder", flags_of(options), data.as_c_str())
        .map_err(|e| Error::io(what(), e.into()))?;
    if options.read_only
        && let Err(error) = allow_writes_elsewhere(point.path())
    {
        tracing::warn!(%error, "remount failed");
    }
    Ok(device)
}

/// Makes the file system at `mountpoint` writable, so that other places of it can be. This place stays
/// read-only. The other order would fail whenever a program tried to write in between.
fn allow_writes_elsewhere(mountpoint: &Path) -> std::io::Result<()> {
    let point = Point::open(mountpoint)?;
    let context = rustix::mount::fspick(CWD, point.held(), FsPickFlags::FSPICK_CLOEXEC)?;
    rustix::mount::fsconfig_set_flag(&context, "rw")?;
    Ok(rustix::mount::fsconfig_reconfigure(&context)?)
}

/// Changes the flags of a mount point. Requires [`may_mount`].
pub(crate) fn remount(mountpoint: &Path, options: &FuseOptions) -> Result<()> {
    let failed = |e| Error::io(format!("remount {}", mountpoint.display()), e);
    let point = Point::open(mountpoint).map_err(failed)?;
    if !point.is_own_mount(&options.source).map_err(failed)? {
        let what = format!("{} is not a mount of {} by this user", mountpoint.display(), options.source);
        return Err(Error::denied(what));
    }
    match rustix::mount::mount_remount(point.held(), flags_of(options) | MountFlags::BIND, c"") {
        Ok(()) => Ok(()),
        Err(Errno::PERM) => {
            Err(Error::denied("only root can change the options of a mount: unmount it first"))
        }
        Err(Errno::BUSY) => {
            let what = format!("{} has files that are open for writing", mountpoint.display());
            Err(Error::new(ErrorKind::Locked, what))
        }
        Err(errno) => Err(failed(errno.into())),
    }
}

fn flags_of(options: &FuseOptions) -> MountFlags {
    // Reads set no access times: a commit for each file would take longer than reading a small one.
    let mut flags = MountFlags::NOATIME;
    flags.set(MountFlags::RDONLY, options.read_only);
    flags.set(MountFlags::NOSUID, !options.suid);
    flags.set(MountFlags::NODEV, !options.dev);
    flags.set(MountFlags::NOEXEC, !options.exec);
    flags.set(MountFlags::SYNCHRONOUS, options.sync);
    flags
}

/// Mounts with `fusermount3`, which sends the connection back over a socket. Source: fuse3's
/// util/fusermount.c.
pub(crate) fn mount_by_program(mountpoint: &Path, options: &FuseOptions) -> Result<OwnedFd> {
    let failed = |e: Errno| Error::io("socket for fusermount3", e.into());
    // Not close-on-exec, because the program inherits its end by number.
    let (ours, theirs) =
        rustix::net::socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::empty(), None)
            .map_err(failed)?;
    let mut list = format!("fsname={},subtype=larder,noatime", escaped(&options.source));
    // `fusermount3` never grants set-id bits and device nodes to users.
    let words = [
        ("allow_other", options.allow_other),
        ("default_permissions", options.default_permissions),
        ("ro", options.read_only),
        ("noexec", !options.exec),
        ("sync", options.sync),
    ];
    for (word, wanted) in words {
        if wanted {
            list.push(',');
            list.push_str(word);
        }
    }
    let child = Command::new(FUSERMOUNT)
        .args(["-o", &list, "--"])
        .arg(mountpoint)
        .env("_FUSE_COMMFD", theirs.as_raw_fd().to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|e| Error::io("run fusermount3", e))?;
    drop(theirs);
    let received = receive(&ours);
    let output = child.wait_with_output().map_err(|e| Error::io("run fusermount3", e))?;
    match received.map_err(failed)? {
        Some(device) => Ok(device),
        None => Err(Error::denied(format!("mount at {}: {}", mountpoint.display(), complaint(&output)))),
    }
}

fn escaped(source: &str) -> String {
    source.replace('\\', "\\\\").replace(',', "\\,")
}

fn complaint(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if text.contains("user_allow_other") {
        format!("{text}; add the line user_allow_other to /etc/fuse.conf")
    } else {
        text
    }
}

fn receive(socket: &OwnedFd) -> rustix::io::Result<Option<OwnedFd>> {
    let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let mut bytes = [IoSliceMut::new(&mut byte)];
    rustix::io::retry_on_intr(|| {
        rustix::net::recvmsg(socket, &mut bytes, &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    let device = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    Ok(device)
}

/// Calls umount(2) for `mountpoint`, a path without symbolic links. Fails if a part of the path has become a
/// link, so that a user who can rename a folder above it cannot redirect this to another mount.
pub(crate) fn unmount_at(mountpoint: &Path, flags: UnmountFlags) -> rustix::io::Result<()> {
    let flags = flags | UnmountFlags::NOFOLLOW;
    let (Some(parent), Some(name)) = (mountpoint.parent(), mountpoint.file_name()) else {
        return rustix::mount::unmount(mountpoint, flags);
    };
    let folder = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let folder = rustix::fs::open(parent, folder, Mode::empty())?;
    let held = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
    match std::fs::read_link(&held) {
        Ok(real) if real == parent => rustix::mount::unmount(held.join(name), flags),
        _ => Err(Errno::INVAL),
    }
}

/// Unmounts. If `lazily` is true, a mount in use is detached, and ends with its last user.
///
/// # Errors
/// `Conflict` if the mount is in use.
pub(crate) fn unmount(mountpoint: &Path, lazily: bool) -> Result<()> {
    let flags = if lazily { UnmountFlags::DETACH } else { UnmountFlags::empty() };
    match unmount_at(mountpoint, flags) {
        Ok(()) => Ok(()),
        Err(Errno::PERM) => unmount_by_program(mountpoint, lazily),
        Err(Errno::BUSY) => Err(Error::conflict(format!("{} is in use", mountpoint.display()))),
        Err(errno) => Err(Error::io(format!("unmount {}", mountpoint.display()), errno.into())),
    }
}

fn unmount_by_program(mountpoint: &Path, lazily: bool) -> Result<()> {
    let mut command = Command::new(FUSERMOUNT);
    command.arg("-u");
    if lazily {
        command.arg("-z");
    }
    let output = command.arg("--").arg(mountpoint).output().map_err(|e| Error::io("run fusermount3", e))?;
    if output.status.success() {
        return Ok(());
    }
    let what = format!("unmount {}: {}", mountpoint.display(), complaint(&output));
    Err(if what.contains("busy") { Error::conflict(what) } else { Error::denied(what) })
}

/// The switch that aborts a connection: all pending requests fail, and from then on the mount answers
/// ENOTCONN.
pub(crate) struct Switch(pub(super) OwnedFd);

impl Switch {
    /// Opens the switch of connection `minor`. Returns `None` without the necessary rights, and for users
    /// other than root also if `fusectl` is not mounted. systemd mounts it.
    pub(crate) fn open(minor: u32) -> Option<Self> {
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        let path = format!("{minor}/abort");
        let mounted = Path::new("/sys/fs/fuse/connections").join(&path);
        let opened = rustix::fs::open(mounted, flags, Mode::empty());
        opened.or_else(|_| rustix::fs::openat(connections()?, path, flags, Mode::empty())).ok().map(Self)
    }

    pub(crate) fn cut(&self) {
        if let Err(error) = rustix::io::write(&self.0, b"1") {
            tracing::warn!(%error, "aborting the connection failed");
        }
    }
}

/// Mounts `fusectl` where no path leads to it. Only root may.
fn connections() -> rustix::io::Result<OwnedFd> {
    let context = rustix::mount::fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    rustix::mount::fsconfig_create(&context)?;
    rustix::mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
}

/// Raises the kernel's read-ahead to the size of one reply. Only root may.
pub(crate) fn widen_read_ahead(device: DeviceNumber) {
    let DeviceNumber { major, minor } = device;
    let setting = format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb");
    if let Err(error) = std::fs::write(&setting, crate::mount::kernel::READ_AHEAD_KB.to_string()) {
        tracing::debug!(%error, setting, "raising the read-ahead failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_unmounted_through_a_symbolic_link() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let real = folder.path().join("real");
        let link = folder.path().join("link");
        std::fs::create_dir_all(real.join("point")).expect("folder created");
        std::os::unix::fs::symlink(&real, &link).expect("the link is made");
        let mount = || rustix::mount::mount("none", real.join("point"), "tmpfs", MountFlags::empty(), None);
        if mount() == Err(Errno::PERM) {
            return;
        }
        assert_eq!(unmount_at(&link.join("point"), UnmountFlags::empty()), Err(Errno::INVAL));
        let real = real.canonicalize().expect("the path exists");
        assert_eq!(unmount_at(&real.join("point"), UnmountFlags::empty()), Ok(()));
        assert_eq!(unmount_at(&real.join("point"), UnmountFlags::empty()), Err(Errno::INVAL));
    }

    #[test]
    fn a_comma_in_the_source_does_not_end_the_option() {
        assert_eq!(escaped(r"a,b\c"), r"a\,b\\c");
    }
}
