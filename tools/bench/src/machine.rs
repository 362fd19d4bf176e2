//! System helpers: kernel caches, process memory, incompressible data, free ports and mounts.
//!
//! This module does no timing itself. The workload modules call it before and between timed steps.

use std::ffi::CString;
use std::fs;
use std::io;
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// One mebibyte.
pub const MIB: u64 = 1 << 20;
/// The size of a memory page.
const PAGE_BYTES: usize = 4 << 10;
/// Interval for polling the state of another process.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

static NEXT_SEED: AtomicU64 = AtomicU64::new(1);

/// Returns a seed that is unique in this run.
pub fn fresh_seed() -> u64 {
    NEXT_SEED.fetch_add(1, Ordering::Relaxed)
}

/// Fills `out` with incompressible bytes. The same seed gives the same bytes (splitmix64, about 6
/// GiB/s).
pub fn fill(seed: u64, out: &mut [u8]) {
    let mut state = seed.wrapping_mul(0xD6E8_FEB8_6659_FD93);
    let mut next = || {
        state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = state;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    };
    for block in out.chunks_mut(8) {
        let word = next().to_le_bytes();
        block.copy_from_slice(&word[..block.len()]);
    }
}

/// Returns `length` incompressible bytes that are unique in this run.
pub fn fresh_bytes(length: u64) -> Vec<u8> {
    let mut bytes = vec![0; length as usize];
    fill(fresh_seed(), &mut bytes);
    bytes
}

/// Returns a page-aligned slice of `length` bytes within `memory`, like the buffers of cat(1) and
/// cp(1).
///
/// glibc may place a large buffer 16 bytes past a page boundary. Some AMD processors copy cached
/// pages into such a buffer at an eighth of the speed: 2.3 instead of 18 GiB/s on the benchmark
/// machine.
pub fn page_aligned(memory: &mut Vec<u8>, length: usize) -> &mut [u8] {
    memory.resize(length + PAGE_BYTES, 0);
    let start = memory.as_ptr().align_offset(PAGE_BYTES);
    &mut memory[start..start + length]
}

/// Generates pseudo-random offsets for reads and writes.
pub struct OffsetRng(u64);

impl OffsetRng {
    /// Creates a generator. The same seed gives the same sequence.
    pub fn new(seed: u64) -> OffsetRng {
        OffsetRng(seed.wrapping_mul(2).wrapping_add(1))
    }

    /// Returns a number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound.max(1)
    }
}

/// Writes all dirty data of the file system that contains `path` to its disk.
pub fn sync_disk(path: &Path) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    let folder = fs::File::open(path)?;
    // SAFETY: the descriptor is open for the duration of the call.
    match unsafe { libc::syncfs(folder.as_raw_fd()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Syncs the disk of `path`, and makes `bytes` of memory available by touching and freeing them.
///
/// A virtual machine returns free pages to its host within seconds (free page reporting). The next
/// access to them takes 2 s per GiB instead of 0.2 s. Without this step, a result would depend on
/// what ran before it.
pub fn prepare(path: &Path, bytes: u64) -> io::Result<()> {
    sync_disk(path)?;
    let length = bytes as usize;
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_POPULATE;
    // SAFETY: the mapping is new, nothing refers to it, and it is unmapped completely.
    unsafe {
        let memory = libc::mmap(std::ptr::null_mut(), length, protection, flags, -1, 0);
        if memory == libc::MAP_FAILED || libc::munmap(memory, length) != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Drops the kernel's page, dentry and inode caches.
///
/// # Errors
/// Returns the kernel's error, typically because only root may drop caches. Callers then skip the
/// cold-cache rows.
pub fn drop_caches(path: &Path) -> io::Result<()> {
    sync_disk(path)?;
    fs::write("/proc/sys/vm/drop_caches", "3")
}

/// Raises the open file limit of this process and its future children to the hard limit.
pub fn raise_open_files() -> io::Result<()> {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: both calls access only `limit`, which outlives them.
    let raised = unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) == 0 && {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) == 0
        }
    };
    if raised {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Returns a free port on the loopback interface.
pub fn free_port() -> io::Result<u16> {
    Ok(TcpListener::bind(("127.0.0.1", 0))?.local_addr()?.port())
}

/// Polls `done` until it returns true or `timeout` has passed. Returns its last result.
pub fn wait_until(timeout: Duration, mut done: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while start.elapsed() < timeout {
        if done() {
            return true;
        }
        sleep(POLL_INTERVAL);
    }
    done()
}

/// Blocks the thread for `time`.
pub fn sleep(time: Duration) {
    #[expect(
        clippy::disallowed_methods,
        reason = "other processes send no events when they start, stop or make progress"
    )]
    std::thread::sleep(time);
}

/// Memory of a process and its descendants, in MiB.
pub struct Memory {
    /// The current resident memory.
    pub current_mib: f64,
    /// The peak since [`reset_peak`]. For several processes, this is the sum of their peaks.
    pub peak_mib: f64,
}

/// Returns the resident memory of `root` and its descendants.
pub fn memory(root: u32) -> Memory {
    let mut sum = Memory {
        current_mib: 0.0,
        peak_mib: 0.0,
    };
    for pid in process_tree(root) {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        sum.current_mib += field_mib(&status, "VmRSS:");
        sum.peak_mib += field_mib(&status, "VmHWM:");
    }
    sum
}

/// Returns the peak resident memory of one process in MiB, or 0 if the process has exited.
pub fn peak_mib(pid: u32) -> f64 {
    field_mib(
        &fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default(),
        "VmHWM:",
    )
}

/// Resets the peak of `root` and its descendants to their current resident memory.
pub fn reset_peak(root: u32) {
    for pid in process_tree(root) {
        // This fails harmlessly for a process that has just exited.
        let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
    }
}

/// Returns the CPU time that `root` and its descendants have used, in seconds.
pub fn cpu_seconds(root: u32) -> f64 {
    // SAFETY: the call only reads a system constant.
    let ticks_per_second = unsafe { libc::sysconf(libc::_SC_CLK_TCK) };
    let mut ticks = 0;
    for pid in process_tree(root) {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // User time plus system time.
        ticks += stat_field(&stat, 14) + stat_field(&stat, 15);
    }
    ticks as f64 / ticks_per_second as f64
}

/// Returns a number from `/proc/PID/stat`, or 0 if it is missing. `field` counts from 1, as proc(5)
/// does.
fn stat_field(stat: &str, field: usize) -> u64 {
    // The command name, field 2, may contain spaces and parentheses.
    let rest = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    rest.split_whitespace()
        .nth(field - 3)
        .and_then(|n| n.parse().ok())
        .unwrap_or(0)
}

fn field_mib(status: &str, field: &str) -> f64 {
    let line = status
        .lines()
        .find(|line| line.starts_with(field))
        .unwrap_or_default();
    let kib: f64 = line
        .split_whitespace()
        .nth(1)
        .and_then(|n| n.parse().ok())
        .unwrap_or(0.0);
    kib / 1024.0
}

/// Returns the ids of `root` and its descendants.
fn process_tree(root: u32) -> Vec<u32> {
    let mut pairs = Vec::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry
            .file_name()
            .to_str()
            .and_then(|n| n.parse::<u32>().ok())
        else {
            continue;
        };
        let stat = fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        pairs.push((pid, stat_field(&stat, 4)));
    }
    let mut pids = vec![root];
    let mut index = 0;
    while index < pids.len() {
        let parent = u64::from(pids[index]);
        pids.extend(
            pairs
                .iter()
                .filter(|(_, ppid)| *ppid == parent)
                .map(|(pid, _)| *pid),
        );
        index += 1;
    }
    pids
}

/// Detaches every mount at or below `folder`, even if it no longer responds.
pub fn detach_mounts(folder: &Path) {
    for (mount_point, _) in mounts() {
        if Path::new(&mount_point).starts_with(folder)
            && let Ok(mount_point) = CString::new(Path::new(&mount_point).as_os_str().as_bytes())
        {
            // SAFETY: `mount_point` is a NUL-terminated string; a failure leaves the mount as it
            // was.
            unsafe { libc::umount2(mount_point.as_ptr(), libc::MNT_DETACH) };
        }
    }
}

/// Returns all mount points with their minor device numbers.
pub fn mounts() -> Vec<(String, u32)> {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let parse = |line: &str| {
        let mut fields = line.split(' ').skip(2);
        let minor = fields.next()?.split_once(':')?.1.parse().ok()?;
        Some((fields.nth(1)?.to_owned(), minor))
    };
    table.lines().filter_map(parse).collect()
}

/// Returns the directory that lists the kernel's FUSE connections. If fusectl is not mounted,
/// mounts it under `scratch`.
pub fn fuse_control(scratch: &Path) -> io::Result<PathBuf> {
    let standard = Path::new("/sys/fs/fuse/connections");
    if mounts()
        .iter()
        .any(|(mount_point, _)| Path::new(mount_point) == standard)
    {
        return Ok(standard.to_owned());
    }
    let private = scratch.join("fuse-connections");
    if !private.is_dir() {
        fs::create_dir(&private)?;
        let text = |bytes: &[u8]| CString::new(bytes).map_err(io::Error::other);
        let kind = text(b"fusectl")?;
        let mount_point = text(private.as_os_str().as_bytes())?;
        // SAFETY: all pointers are NUL-terminated strings that outlive the call; no data is passed.
        if unsafe {
            libc::mount(
                kind.as_ptr(),
                mount_point.as_ptr(),
                kind.as_ptr(),
                0,
                std::ptr::null(),
            )
        } != 0
        {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(private)
}

/// Describes the machine and its load for the report header.
pub fn describe() -> String {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let info = read("/proc/cpuinfo");
    let model = info
        .lines()
        .find_map(|l| l.strip_prefix("model name"))
        .unwrap_or("unknown processor");
    format!(
        "{} × {}, {:.0} GiB, Linux {}, load {}",
        info.matches("processor\t").count(),
        model.trim_start_matches([' ', '\t', ':']).trim(),
        field_mib(&read("/proc/meminfo"), "MemTotal:") / 1024.0,
        read("/proc/sys/kernel/osrelease").trim(),
        read("/proc/loadavg")
            .split(' ')
            .take(3)
            .collect::<Vec<_>>()
            .join(" "),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_fields_are_parsed_after_the_command_name() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 100 200 3 4 31 12 5 6 20 0";
        assert_eq!(
            [4, 14, 15].map(|field| stat_field(stat, field)),
            [1, 31, 12]
        );
        assert_eq!(stat_field("", 14), 0);
    }
}
