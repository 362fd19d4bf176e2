//! A small disk that tests can fill up and grow.

use super::process::{ok, run};
use rustix::mount::{MountFlags, mount_remount};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Initial size of the disk. It is smaller than a single log segment would be on a larger disk.
pub const DISK_MIB: u64 = 160;
/// Size of the disk after it has grown.
pub const GROWN_DISK_MIB: u64 = 224;

/// The free space that remains on a "full" disk.
const SLACK_BYTES: u64 = 64 << 10;
const FILL_ATTEMPTS: u32 = 20;

/// A small disk. Dropping it unmounts it.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a small disk at `path`. Requires root.
    pub fn mount(path: PathBuf) -> SmallDisk {
        Self::with_size(path, DISK_MIB)
    }

    /// Mounts a disk of `size_mib` MiB at `path`. Requires root.
    pub fn with_size(path: PathBuf, size_mib: u64) -> SmallDisk {
        std::fs::create_dir_all(&path).expect("the mount point is created");
        let options = format!("size={size_mib}m,mode=0700");
        ok(
            "mount",
            &[
                "-t",
                "tmpfs",
                "-o",
                &options,
                "larder-small-disk",
                text(&path),
            ],
            20,
        );
        SmallDisk(path)
    }

    /// Mounts the file system in `image` at `path`, on a loop device of fixed size. Requires root.
    pub fn from_image(path: PathBuf, image: &Path) -> SmallDisk {
        std::fs::create_dir_all(&path).expect("the mount point is created");
        ok("mount", &["-o", "loop", text(image), text(&path)], 20);
        ok("chmod", &["700", text(&path)], 20);
        SmallDisk(path)
    }

    /// Returns the number of read requests of a loop device, and their bytes. Source: Linux,
    /// Documentation/block/stat.rst.
    pub fn reads(&self) -> (u64, u64) {
        let device = ok("mountpoint", &["-d", text(&self.0)], 20).stdout;
        let stat = std::fs::read_to_string(format!("/sys/dev/block/{}/stat", device.trim()));
        let stat = stat.expect("the disk is a block device");
        let fields: Vec<u64> = stat
            .split_whitespace()
            .flat_map(str::parse::<u64>)
            .collect();
        (fields[0], fields[2] * 512)
    }

    /// Makes the disk larger.
    pub fn grow(&self) {
        self.resize(GROWN_DISK_MIB << 20).expect("the disk grows");
    }

    /// Fills the disk by shrinking it to its contents plus a few pages, so that it can grow again
    /// later. Returns false on failure, which can happen while another process is writing.
    pub fn fill(&self) -> bool {
        (0..FILL_ATTEMPTS).any(|_| {
            let disk = rustix::fs::statvfs(&self.0).expect("the disk has a size");
            let used = (disk.f_blocks - disk.f_bfree) * disk.f_frsize;
            self.resize((used + SLACK_BYTES).min(GROWN_DISK_MIB << 20))
                .is_ok()
        })
    }

    /// Avoids mount(8), which depends on a mount table that other tests keep changing.
    fn resize(&self, bytes: u64) -> rustix::io::Result<()> {
        mount_remount(&self.0, MountFlags::empty(), format!("size={bytes}"))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        run(Command::new("umount").arg("-l").arg(&self.0), 20);
    }
}

/// Converts a path to a string, for use as a command argument.
pub fn text(path: &Path) -> &str {
    path.to_str().expect("test paths are UTF-8")
}
