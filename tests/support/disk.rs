//! A disk that can become full, and can grow.

use super::process::{ok, run};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Initial size of the disk: less than a segment on a larger disk.
pub const DISK_MIB: u64 = 160;
/// Size of the disk after it has grown.
pub const LARGER_MIB: u64 = 224;

/// Free space that is left on a full disk, and number of attempts to fill it while programs write to it.
const SLACK_BYTES: u64 = 64 << 10;
const FILL_ATTEMPTS: u32 = 20;

/// A small disk. Dropping it unmounts it.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a small disk at `path`. Only root can.
    pub fn mount(path: PathBuf) -> SmallDisk {
        Self::of_size(path, DISK_MIB)
    }

    /// Does the same for a disk of another size.
    pub fn of_size(path: PathBuf, size_mib: u64) -> SmallDisk {
        std::fs::create_dir_all(&path).expect("the mount point is created");
        let options = format!("size={size_mib}m,mode=0700");
        ok("mount", &["-t", "tmpfs", "-o", &options, "larder-small-disk", text(&path)], 20);
        SmallDisk(path)
    }

    /// Makes the disk larger.
    pub fn grow(&self) {
        assert!(self.resize(LARGER_MIB << 20), "a disk grows");
    }

    /// Shrinks the disk to its contents plus a few pages, so that it can grow again. Returns false if that
    /// failed, because a program may be writing.
    pub fn fill(&self) -> bool {
        (0..FILL_ATTEMPTS).any(|_| {
            let shown = ok("df", &["--output=used", "-B1", text(&self.0)], 20).stdout;
            let used: u64 = shown
                .lines()
                .nth(1)
                .and_then(|line| line.trim().parse().ok())
                .expect("the text has a number");
            self.resize((used + SLACK_BYTES).min(LARGER_MIB << 20))
        })
    }

    fn resize(&self, bytes: u64) -> bool {
        let options = format!("remount,size={bytes}");
        run(Command::new("mount").args(["-o", &options]).arg(&self.0), 20).code() == 0
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        run(Command::new("umount").arg("-l").arg(&self.0), 20);
    }
}

/// Returns a path as an argument.
pub fn text(path: &Path) -> &str {
    path.to_str().expect("test paths are UTF-8")
}
