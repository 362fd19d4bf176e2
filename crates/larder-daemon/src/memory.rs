//! Finds out how much memory this process may use, and divides it between caches and thumbnail
//! decoders.
//!
//! The sizes follow the total memory rather than the free memory, so that they do not depend on
//! what else was running at startup.

use std::path::Path;

/// The chunk cache and the index cache each get the memory divided by this.
const CACHE_DIVISOR: u64 = 32;
/// The smallest default size of either cache.
const MIN_CACHE_MIB: u64 = 8;
/// The largest default size of either cache. The kernel's page cache makes use of any further
/// memory.
const MAX_CACHE_MIB: u64 = 64;

/// Returns the size of the index cache, and the default size of the chunk cache.
pub(crate) fn cache_mib() -> u32 {
    let limit_mib = limit_bytes() >> 20;
    (limit_mib / CACHE_DIVISOR).clamp(MIN_CACHE_MIB, MAX_CACHE_MIB) as u32
}

/// Returns the memory for all thumbnail decoders together.
pub(crate) fn decoder_bytes() -> u64 {
    limit_bytes() / 2
}

fn limit_bytes() -> u64 {
    lowest_limit(|path| std::fs::read_to_string(path).unwrap_or_default()).unwrap_or(u64::MAX)
}

/// Returns the machine's memory in bytes, or a lower limit of this process's control group or its
/// ancestors. `read` returns the text of a file, which is empty if the file is missing.
///
/// Sources: proc_meminfo(5), cgroups(7).
fn lowest_limit(read: impl Fn(&Path) -> String) -> Option<u64> {
    let meminfo = read(Path::new("/proc/meminfo"));
    let total = meminfo
        .split_whitespace()
        .skip_while(|word| *word != "MemTotal:")
        .nth(1);
    let total_kib = total.and_then(|total| total.parse::<u64>().ok());
    let mut limits = vec![total_kib.map(|kib| kib << 10)];

    for line in read(Path::new("/proc/self/cgroup")).lines() {
        // A line is `ID:CONTROLLERS:GROUP`. Version 2 of cgroups lists no controllers.
        let (mount, group, files) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", group, &["memory.max", "memory.high"][..]),
            [_, "memory", group] => (
                "/sys/fs/cgroup/memory",
                group,
                &["memory.limit_in_bytes"][..],
            ),
            _ => continue,
        };

        // The last ancestor is the mount point, where a container sees its own group.
        for ancestor in Path::new(group.trim_start_matches('/')).ancestors() {
            for file in files {
                let text = read(&Path::new(mount).join(ancestor).join(file));
                limits.push(text.trim().parse().ok());
            }
        }
    }
    limits.into_iter().flatten().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_memory_limit_applies() {
        for (groups, file, limit, expected) in [
            ("0::/a/b", "a/b/memory.max", "max\n", 4096),
            ("0::/a/b", "a/b/memory.max", "5000\n", 4096),
            ("0::/a/b", "a/b/memory.max", "100\n", 100),
            ("0::/a/b", "a/memory.high", "100\n", 100),
            ("0::/a/b", "a/c/memory.max", "100\n", 4096),
            ("0::/", "memory.max", "100\n", 100),
            (
                "5:cpu:/\n4:memory:/docker/1\n0::/",
                "memory/memory.limit_in_bytes",
                "100\n",
                100,
            ),
        ] {
            let read = |path: &Path| match path.to_str() {
                Some("/proc/meminfo") => "MemTotal:   4 kB\nMemFree:   1 kB\n".to_owned(),
                Some("/proc/self/cgroup") => groups.to_owned(),
                _ if path == Path::new("/sys/fs/cgroup").join(file) => limit.to_owned(),
                _ => String::new(),
            };
            assert_eq!(lowest_limit(read), Some(expected), "{file}: {limit}");
        }
        assert_eq!(lowest_limit(|_| String::new()), None);
    }
}
