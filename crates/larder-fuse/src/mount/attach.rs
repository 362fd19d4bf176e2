//! Opens and closes the FUSE connection, using mount(2) if this process is allowed to, and the
//! setuid helper `fusermount3` otherwise.
//!
//! fuser's own mount support is not used, because it does not distinguish a busy mount point from a
//! missing one, and does not escape commas in the source.

use crate::mount::mount_point::MountPoint;
use crate::mount::mountinfo::DeviceNumber;
use crate::{FuseOptions, LocalUsers};
use larder_core::{Error, ErrorKind, Result};
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, FsPickFlags, MountAttrFlags, MountFlags, UnmountFlags,
};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SocketFlags, SocketType,
};
use std::ffi::CString;
use std::io::IoSliceMut;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// The setuid helper that mounts for unprivileged users.
const FUSERMOUNT: &str = "fusermount3";
/// The bit of CAP_SYS_ADMIN in the mask of `/proc/self/status`. Source: capabilities(7).
const SYS_ADMIN_BIT: u32 = 21;
/// Attaches a new descriptor of `/dev/fuse` to an existing connection. Source: `linux/fuse.h`.
const FUSE_DEV_IOC_CLONE: libc::Ioctl = libc::_IOR::<u32>(229, 0);

/// Checks that this process can mount through FUSE.
///
/// # Errors
/// `Unsupported`, with a one-line message that explains the fix.
pub fn is_available() -> Result<()> {
    match rustix::fs::open("/dev/fuse", OFlags::RDWR, Mode::empty()) {
        Ok(_) => {}
        Err(Errno::ACCESS | Errno::PERM) => {
            return Err(Error::unsupported(
                "no access to /dev/fuse: run `chmod 666 /dev/fuse` as root",
            ));
        }
        Err(_) => {
            return Err(Error::unsupported(
                "/dev/fuse does not exist: run `modprobe fuse` as root, or start the container \
                 with `--device /dev/fuse --cap-add SYS_ADMIN`",
            ));
        }
    }

    if may_mount() {
        return Ok(());
    }
    if rustix::process::geteuid().is_root() {
        let message = "root is not allowed to mount here: start the container with \
                       `--cap-add SYS_ADMIN --device /dev/fuse`";
        return Err(Error::unsupported(message));
    }

    let status = Command::new(FUSERMOUNT)
        .arg("-V")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    match status {
        Ok(status) if status.success() => Ok(()),
        _ => Err(Error::unsupported(
            "fusermount3 is missing: run `apt-get install fuse3` as root",
        )),
    }
}

/// Returns true if this process may call mount(2).
pub fn may_mount() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .map(str::trim);
    mask.and_then(|mask| u64::from_str_radix(mask, 16).ok())
        .is_some_and(|mask| mask & (1 << SYS_ADMIN_BIT) != 0)
}

/// Returns true if each thread can have its own descriptor for `connection`. This is not possible
/// under qemu-user, or if root has passed the connection to a user who may not open `/dev/fuse`.
pub(crate) fn can_clone(connection: &OwnedFd) -> bool {
    let Ok(clone) = rustix::fs::open("/dev/fuse", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())
    else {
        return false;
    };
    let original = connection.as_raw_fd();
    // SAFETY: the ioctl reads one 32-bit descriptor number from its argument.
    unsafe { libc::ioctl(clone.as_raw_fd(), FUSE_DEV_IOC_CLONE, &raw const original) == 0 }
}

/// Mounts with mount(2). Requires [`may_mount`].
pub(crate) fn mount_directly(point: &MountPoint, options: &FuseOptions) -> Result<OwnedFd> {
    let context = || format!("mount at {}", point.path().display());
    let flags = OFlags::RDWR | OFlags::CLOEXEC;
    let device = rustix::fs::open("/dev/fuse", flags, Mode::empty())
        .map_err(|e| Error::io("open /dev/fuse", e.into()))?;

    let fd = device.as_raw_fd();
    // The root mode is `S_IFDIR`, in octal.
    let mut data = format!("fd={fd},rootmode=40000,{}", options.users.mount_options());
    if options.default_permissions {
        data.push_str(",default_permissions");
    }
    let data = CString::new(data).expect("mount options have no NUL");

    let source = options.source.as_str();
    rustix::mount::mount(
        source,
        point.fd_path(),
        "fuse.larder",
        mount_flags(options),
        data.as_c_str(),
    )
    .map_err(|e| Error::io(context(), e.into()))?;

    if options.read_only
        && let Err(error) = allow_writes_elsewhere(point.path())
    {
        tracing::warn!(%error, "remount failed");
    }
    Ok(device)
}

/// Makes the file system at `mountpoint` writable while this mount point stays read-only, so that
/// bind mounts of it can be writable. Mounting read-write first and then restricting the mount
/// would fail if a process started writing in between.
fn allow_writes_elsewhere(mountpoint: &Path) -> std::io::Result<()> {
    let point = MountPoint::open(mountpoint)?;
    let context = rustix::mount::fspick(CWD, point.fd_path(), FsPickFlags::FSPICK_CLOEXEC)?;
    rustix::mount::fsconfig_set_flag(&context, "rw")?;
    Ok(rustix::mount::fsconfig_reconfigure(&context)?)
}

/// Changes the flags of a mount point. Requires [`may_mount`].
pub(crate) fn remount(mountpoint: &Path, options: &FuseOptions) -> Result<()> {
    let to_error = |e| Error::io(format!("remount {}", mountpoint.display()), e);
    let point = MountPoint::open(mountpoint).map_err(to_error)?;
    if !point.is_own_mount(&options.source).map_err(to_error)? {
        let message = format!(
            "{} is not a mount of {} by this user",
            mountpoint.display(),
            options.source
        );
        return Err(Error::denied(message));
    }

    let flags = mount_flags(options) | MountFlags::BIND;
    match rustix::mount::mount_remount(point.fd_path(), flags, c"") {
        Ok(()) => Ok(()),
        Err(Errno::PERM) => Err(Error::denied(
            "only root can change the options of a mount: unmount it first",
        )),
        Err(Errno::BUSY) => {
            let message = format!(
                "{} has files that are open for writing",
                mountpoint.display()
            );
            Err(Error::new(ErrorKind::Locked, message))
        }
        Err(errno) => Err(to_error(errno.into())),
    }
}

fn mount_flags(options: &FuseOptions) -> MountFlags {
    // Do not update access times, because a commit per file would cost more than reading a small
    // file.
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
pub(crate) fn mount_with_fusermount(mountpoint: &Path, options: &FuseOptions) -> Result<OwnedFd> {
    let to_error = |e: Errno| Error::io("socket for fusermount3", e.into());
    // The sockets are not close-on-exec, because `fusermount3` inherits its end by descriptor
    // number.
    let (ours, theirs) = rustix::net::socketpair(
        AddressFamily::UNIX,
        SocketType::STREAM,
        SocketFlags::empty(),
        None,
    )
    .map_err(to_error)?;

    let mut option_list = format!(
        "fsname={},subtype=larder,noatime",
        escape_source(&options.source)
    );
    // `suid` and `dev` are omitted, because `fusermount3` never allows them for unprivileged users.
    let toggles = [
        ("allow_other", options.users == LocalUsers::All),
        ("default_permissions", options.default_permissions),
        ("ro", options.read_only),
        ("noexec", !options.exec),
        ("sync", options.sync),
    ];
    for (option, is_enabled) in toggles {
        if is_enabled {
            option_list.push(',');
            option_list.push_str(option);
        }
    }

    let child = Command::new(FUSERMOUNT)
        .args(["-o", &option_list, "--"])
        .arg(mountpoint)
        .env("_FUSE_COMMFD", theirs.as_raw_fd().to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|e| Error::io("run fusermount3", e))?;
    drop(theirs);

    let received = receive_fd(&ours);
    let output = child
        .wait_with_output()
        .map_err(|e| Error::io("run fusermount3", e))?;
    match received.map_err(to_error)? {
        Some(device) => Ok(device),
        None => Err(Error::denied(format!(
            "mount at {}: {}",
            mountpoint.display(),
            stderr_message(&output)
        ))),
    }
}

fn escape_source(source: &str) -> String {
    source.replace('\\', "\\\\").replace(',', "\\,")
}

fn stderr_message(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if text.contains("user_allow_other") {
        format!("{text}; add the line user_allow_other to /etc/fuse.conf")
    } else {
        text
    }
}

fn receive_fd(socket: &OwnedFd) -> rustix::io::Result<Option<OwnedFd>> {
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

/// Calls umount(2) on `mountpoint`, which must not contain symlinks. Fails if a path component has
/// become a symlink, so that a user who can rename an ancestor cannot redirect the call to another
/// mount.
pub(crate) fn unmount_at(mountpoint: &Path, flags: UnmountFlags) -> rustix::io::Result<()> {
    let flags = flags | UnmountFlags::NOFOLLOW;
    let (Some(parent), Some(name)) = (mountpoint.parent(), mountpoint.file_name()) else {
        return rustix::mount::unmount(mountpoint, flags);
    };

    let open_flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let folder = rustix::fs::open(parent, open_flags, Mode::empty())?;
    let fd_path = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
    match std::fs::read_link(&fd_path) {
        Ok(real) if real == parent => rustix::mount::unmount(fd_path.join(name), flags),
        _ => Err(Errno::INVAL),
    }
}

/// Unmounts a mount that is not in use.
///
/// # Errors
/// `Conflict` if the mount is busy.
pub(crate) fn unmount(mountpoint: &Path) -> Result<()> {
    unmount_with_flags(mountpoint, UnmountFlags::empty())
}

/// Detaches a mount even if it is busy. The mount is released once no process uses it any more.
pub(crate) fn unmount_lazily(mountpoint: &Path) -> Result<()> {
    unmount_with_flags(mountpoint, UnmountFlags::DETACH)
}

fn unmount_with_flags(mountpoint: &Path, flags: UnmountFlags) -> Result<()> {
    match unmount_at(mountpoint, flags) {
        Ok(()) => Ok(()),
        Err(Errno::PERM) => unmount_with_fusermount(mountpoint, flags),
        Err(Errno::BUSY) => Err(Error::conflict(format!(
            "{} is in use",
            mountpoint.display()
        ))),
        Err(errno) => Err(Error::io(
            format!("unmount {}", mountpoint.display()),
            errno.into(),
        )),
    }
}

fn unmount_with_fusermount(mountpoint: &Path, flags: UnmountFlags) -> Result<()> {
    let mut command = Command::new(FUSERMOUNT);
    command.arg("-u");
    if flags.contains(UnmountFlags::DETACH) {
        command.arg("-z");
    }
    let output = command
        .arg("--")
        .arg(mountpoint)
        .output()
        .map_err(|e| Error::io("run fusermount3", e))?;
    if output.status.success() {
        return Ok(());
    }
    let message = format!(
        "unmount {}: {}",
        mountpoint.display(),
        stderr_message(&output)
    );
    Err(if message.contains("busy") {
        Error::conflict(message)
    } else {
        Error::denied(message)
    })
}

/// The `abort` control file of a FUSE connection. Aborting fails all pending requests, and later
/// accesses get ENOTCONN.
pub(crate) struct AbortFile(pub(super) OwnedFd);

impl AbortFile {
    /// Opens the abort file of connection `minor`. Returns `None` if permission is denied or, for
    /// non-root users, if `fusectl` is not mounted. systemd normally mounts it.
    pub(crate) fn open(minor: u32) -> Option<Self> {
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        let path = format!("{minor}/abort");
        let mounted = Path::new("/sys/fs/fuse/connections").join(&path);
        let opened = rustix::fs::open(mounted, flags, Mode::empty());
        opened
            .or_else(|_| rustix::fs::openat(mount_fusectl()?, path, flags, Mode::empty()))
            .ok()
            .map(Self)
    }

    pub(crate) fn abort(&self) {
        if let Err(error) = rustix::io::write(&self.0, b"1") {
            tracing::warn!(%error, "failed to abort the connection");
        }
    }
}

/// Creates a detached `fusectl` mount. Requires root.
fn mount_fusectl() -> rustix::io::Result<OwnedFd> {
    let context = rustix::mount::fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    rustix::mount::fsconfig_create(&context)?;
    rustix::mount::fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )
}

/// Raises the kernel's read-ahead to the size of one reply. Requires root.
pub(crate) fn raise_read_ahead(device: DeviceNumber) {
    let DeviceNumber { major, minor } = device;
    let setting = format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb");
    if let Err(error) = std::fs::write(&setting, crate::mount::kernel::READ_AHEAD_KB.to_string()) {
        tracing::debug!(%error, setting, "failed to raise the read-ahead");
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
        std::os::unix::fs::symlink(&real, &link).expect("the link is created");
        let mount = || {
            rustix::mount::mount(
                "none",
                real.join("point"),
                "tmpfs",
                MountFlags::empty(),
                None,
            )
        };
        if mount() == Err(Errno::PERM) {
            return;
        }
        assert_eq!(
            unmount_at(&link.join("point"), UnmountFlags::empty()),
            Err(Errno::INVAL)
        );
        let real = real.canonicalize().expect("the path exists");
        assert_eq!(
            unmount_at(&real.join("point"), UnmountFlags::empty()),
            Ok(())
        );
        assert_eq!(
            unmount_at(&real.join("point"), UnmountFlags::empty()),
            Err(Errno::INVAL)
        );
    }

    #[test]
    fn escapes_commas_in_the_source() {
        assert_eq!(escape_source(r"a,b\c"), r"a\,b\\c");
    }
}
