//! Sandboxes this process before it decodes untrusted input. Afterward it can only compute, use a
//! limited amount of memory, and write to descriptors that are already open.
//!
//! The sandbox is a seccomp filter, which needs no privileges, user namespaces or helper binary,
//! and therefore works in containers too. External tools such as ffmpeg have to load their
//! libraries, so they may also read installed software, as enforced by Landlock. Both filters list
//! what is allowed, so they also hold for root.
//!
//! Sources: seccomp(2), landlock(7).

use landlock::{
    ABI, Access, AccessFs, CompatLevel, Compatible, Ruleset, RulesetAttr, RulesetCreatedAttr,
    RulesetError, path_beneath_rules,
};
use rustix::fs::{Mode, fchmod};
use rustix::process::{
    Resource, Rlimit, Signal, geteuid, set_parent_process_death_signal, setrlimit,
};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};
use std::collections::BTreeMap;
use std::io;

/// The limit on data memory, in bytes.
pub(crate) const MAX_MEMORY_BYTES: u64 = 256 << 20;
/// The limit for external tools on a machine that can afford it. A HEIC image takes 6 bytes per
/// pixel, and phones have cameras of 50 megapixels.
pub(crate) const MAX_TOOL_MEMORY_BYTES: u64 = 384 << 20;
/// The CPU time limit, in seconds.
const MAX_CPU_TIME_S: u64 = 10;
/// The user and group ID of `nobody`.
const NOBODY: u32 = 65_534;

/// The system calls needed to allocate memory, write, and run threads.
const DECODER_SYSCALLS: &[libc::c_long] = &[
    libc::SYS_brk,
    libc::SYS_munmap,
    libc::SYS_mremap,
    libc::SYS_madvise,
    libc::SYS_mprotect,
    libc::SYS_futex,
    libc::SYS_sched_yield,
    libc::SYS_sched_getaffinity,
    libc::SYS_set_robust_list,
    libc::SYS_rseq,
    libc::SYS_rt_sigprocmask,
    libc::SYS_clock_gettime,
    libc::SYS_clock_nanosleep,
    libc::SYS_getrandom,
    libc::SYS_sigaltstack,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigreturn,
    libc::SYS_write,
    libc::SYS_exit,
    libc::SYS_exit_group,
];

/// The system calls that an external tool also needs, in order to start and to read files.
const TOOL_SYSCALLS: &[libc::c_long] = &[
    libc::SYS_execve,
    libc::SYS_set_tid_address,
    libc::SYS_read,
    libc::SYS_readv,
    libc::SYS_pread64,
    libc::SYS_writev,
    libc::SYS_lseek,
    libc::SYS_close,
    libc::SYS_fstat,
    libc::SYS_newfstatat,
    libc::SYS_statx,
    libc::SYS_faccessat,
    libc::SYS_faccessat2,
    libc::SYS_readlinkat,
    libc::SYS_getdents64,
    libc::SYS_getcwd,
    libc::SYS_ppoll,
    libc::SYS_pselect6,
    libc::SYS_nanosleep,
    libc::SYS_restart_syscall,
    libc::SYS_gettimeofday,
    libc::SYS_clock_getres,
    libc::SYS_getrusage,
    libc::SYS_getpid,
    libc::SYS_gettid,
    libc::SYS_getuid,
    libc::SYS_geteuid,
    libc::SYS_getgid,
    libc::SYS_getegid,
    libc::SYS_uname,
    libc::SYS_sysinfo,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_arch_prctl,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_access,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_stat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_readlink,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_poll,
];

/// Allows a system call if the bits `mask` of one argument equal `value`.
#[derive(Clone, Copy)]
struct Rule {
    call: libc::c_long,
    /// The index of the argument, starting at 0.
    argument: u8,
    mask: i32,
    value: i32,
}

const DECODER_RULES: &[Rule] = &[
    // Only threads, because a child process could outlive this one.
    Rule {
        call: libc::SYS_clone,
        argument: 0,
        mask: libc::CLONE_THREAD,
        value: libc::CLONE_THREAD,
    },
    // No shared or stack mappings, because they would not count toward the memory limit.
    Rule {
        call: libc::SYS_mmap,
        argument: 3,
        mask: libc::MAP_SHARED | libc::MAP_GROWSDOWN,
        value: 0,
    },
];

const TOOL_RULES: &[Rule] = &[
    // Only F_DUPFD, F_GETFD, F_SETFD and F_GETFL, which are 0 to 3. Other commands can send
    // signals.
    Rule {
        call: libc::SYS_fcntl,
        argument: 1,
        mask: !3,
        value: 0,
    },
    // The first Landlock ABI checks opening for writing, but lets O_RDONLY | O_TRUNC empty a file.
    // So allow an open only if it does not truncate, or if it is write-only and therefore checked.
    Rule {
        call: libc::SYS_openat,
        argument: 2,
        mask: libc::O_TRUNC,
        value: 0,
    },
    Rule {
        call: libc::SYS_openat,
        argument: 2,
        mask: libc::O_WRONLY | libc::O_RDWR,
        value: libc::O_WRONLY,
    },
    #[cfg(target_arch = "x86_64")]
    Rule {
        call: libc::SYS_open,
        argument: 1,
        mask: libc::O_TRUNC,
        value: 0,
    },
    #[cfg(target_arch = "x86_64")]
    Rule {
        call: libc::SYS_open,
        argument: 1,
        mask: libc::O_WRONLY | libc::O_RDWR,
        value: libc::O_WRONLY,
    },
];

/// The directories with binaries, their libraries, and the font configuration that documents may
/// need.
const READABLE_DIRS: [&str; 5] = [
    "/usr",
    "/lib",
    "/lib64",
    "/etc/fonts",
    "/var/cache/fontconfig",
];
/// The dynamic linker's cache, which a binary needs in order to start.
const LINKER_CACHE: &str = "/etc/ld.so.cache";
/// The first version of Landlock, from Linux 5.13. The seccomp filter covers what later versions
/// add, such as truncation, `ioctl` and sockets.
const LANDLOCK_ABI: ABI = ABI::V1;

/// Sandboxes all threads of this process for the rest of its life.
///
/// # Errors
/// Errors from the kernel. The process must not continue in that case.
pub(crate) fn enter_for_decoder() -> io::Result<()> {
    set_limits(MAX_MEMORY_BYTES)?;
    restrict_syscalls(DECODER_SYSCALLS, DECODER_RULES).map_err(io::Error::other)
}

/// Like [`enter_for_decoder`], but the process can still read and execute installed software, and
/// may use `memory_bytes`.
///
/// # Errors
/// Same as [`enter_for_decoder`].
pub(crate) fn enter_for_tool(memory_bytes: u64) -> io::Result<()> {
    set_limits(memory_bytes)?;
    restrict_files().map_err(io::Error::other)?;

    let calls = [DECODER_SYSCALLS, TOOL_SYSCALLS].concat();
    let rules = [DECODER_RULES, TOOL_RULES].concat();
    restrict_syscalls(&calls, &rules).map_err(io::Error::other)
}

/// Returns false if Landlock is unavailable, so that [`enter_for_tool`] can never succeed.
pub(crate) fn supports_tools() -> bool {
    deny_all_files().is_ok()
}

/// Gives up root, and limits memory and CPU time.
fn set_limits(memory_bytes: u64) -> io::Result<()> {
    if geteuid().is_root() {
        // This is only a second line of defense. It fails in a container that has a single user.
        let _ = become_nobody();
    }

    // Die with the parent, because only the parent enforces the wall clock limit. This must come
    // after the change of user, which clears the death signal.
    set_parent_process_death_signal(Some(Signal::KILL))?;

    limit(Resource::Data, memory_bytes, memory_bytes)?;
    // Keep the soft limit below the hard one, so that the process dies of SIGXCPU. The hard limit
    // sends SIGKILL, which the parent could not tell from an out-of-memory kill.
    limit(Resource::Cpu, MAX_CPU_TIME_S, MAX_CPU_TIME_S + 1)?;
    limit(Resource::Core, 0, 0)?;
    // A tool's input is a file in memory, which must not grow.
    limit(Resource::Fsize, 0, 0)
}

fn limit(resource: Resource, soft: u64, hard: u64) -> io::Result<()> {
    let limit = Rlimit {
        current: Some(soft),
        maximum: Some(hard),
    };
    Ok(setrlimit(resource, limit)?)
}

fn become_nobody() -> io::Result<()> {
    // A tool may reopen its output pipe by path, which needs write permission.
    fchmod(io::stdout(), Mode::from_raw_mode(0o622))?;

    // The safe wrappers in rustix would change only the calling thread.
    // SAFETY: the calls take only integers and an empty list.
    unsafe {
        check_status(libc::setgroups(0, std::ptr::null()))?;
        check_status(libc::setgid(NOBODY))?;
        check_status(libc::setuid(NOBODY))
    }
}

fn check_status(status: libc::c_int) -> io::Result<()> {
    if status < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// Allows `calls` and whatever matches one of `rules`. All other system calls fail with EPERM,
/// including those of the x32 ABI, whose numbers have an extra bit set. A system call of another
/// architecture, such as i386, kills the process.
fn restrict_syscalls(calls: &[libc::c_long], rules: &[Rule]) -> seccompiler::Result<()> {
    // The arguments of `clone3` cannot be inspected. Reporting it as missing makes libraries fall
    // back to `clone`. This takes a separate filter, because a filter has only two actions.
    let clone3 = BTreeMap::from([(libc::SYS_clone3, Vec::new())]);
    let not_implemented = SeccompAction::Errno(libc::ENOSYS as u32);
    install_filter(clone3.clone(), not_implemented, SeccompAction::Allow)?;

    // The second filter must allow `clone3`, or its EPERM would replace the first filter's ENOSYS.
    // The call still fails, because the kernel applies the strictest action of all filters.
    let mut allowed = clone3;
    allowed.extend(calls.iter().map(|call| (*call, Vec::new())));
    for rule in rules {
        let condition = SeccompCondition::new(
            rule.argument,
            SeccompCmpArgLen::Dword,
            SeccompCmpOp::MaskedEq(rule.mask.cast_unsigned().into()),
            rule.value.cast_unsigned().into(),
        )?;
        let alternatives = allowed.entry(rule.call).or_default();
        alternatives.push(SeccompRule::new(vec![condition])?);
    }

    let not_permitted = SeccompAction::Errno(libc::EPERM as u32);
    install_filter(allowed, SeccompAction::Allow, not_permitted)
}

/// Installs a seccomp filter for all threads, and prevents an executed binary from gaining
/// privileges. A system call in `calls` matches if it has no rules, or if one of them applies.
fn install_filter(
    calls: BTreeMap<libc::c_long, Vec<SeccompRule>>,
    on_match: SeccompAction,
    otherwise: SeccompAction,
) -> seccompiler::Result<()> {
    let architecture = std::env::consts::ARCH.try_into()?;
    let filter = SeccompFilter::new(calls, otherwise, on_match, architecture)?;
    seccompiler::apply_filter_all_threads(&BpfProgram::try_from(filter)?)
}

/// Restricts file access to reading and executing installed software. Descriptors that are already
/// open are unaffected, and paths that this system lacks are skipped.
fn restrict_files() -> Result<(), RulesetError> {
    let read_and_execute = AccessFs::ReadFile | AccessFs::ReadDir | AccessFs::Execute;
    deny_all_files()?
        .create()?
        .add_rules(path_beneath_rules(READABLE_DIRS, read_and_execute))?
        .add_rules(path_beneath_rules([LINKER_CACHE], AccessFs::ReadFile))?
        .restrict_self()?;
    Ok(())
}

/// Returns a ruleset that grants no access to files. Fails if Landlock is unavailable, where the
/// library's default would silently leave the process unrestricted.
fn deny_all_files() -> Result<Ruleset, RulesetError> {
    Ruleset::default()
        .set_compatibility(CompatLevel::HardRequirement)
        .handle_access(AccessFs::from_all(LANDLOCK_ABI))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::net::UdpSocket;
    use std::process::{Command, exit};

    /// The environment variable that marks the sandboxed child process.
    const CHILD: &str = "LARDER_CONFINED";
    const X32_SYSCALL_BIT: libc::c_long = 0x4000_0000;

    #[expect(
        clippy::disallowed_methods,
        reason = "the environment marks the child process"
    )]
    fn is_child() -> bool {
        std::env::var(CHILD).is_ok()
    }

    /// Returns the 1-based number of the first check that failed, or 0 if all passed.
    fn first_failed_check() -> i32 {
        let is_rejected = |error: io::Error| error.raw_os_error() == Some(libc::EPERM);
        let attempts = [
            File::open("/proc/self/status")
                .err()
                .is_some_and(is_rejected),
            UdpSocket::bind("127.0.0.1:0")
                .err()
                .is_some_and(is_rejected),
            Command::new("/bin/true").spawn().is_err(),
            Vec::<u8>::new()
                .try_reserve_exact(MAX_MEMORY_BYTES as usize)
                .is_err(),
            std::thread::spawn(|| vec![1_u8; 1 << 20])
                .join()
                .is_ok_and(|bytes| bytes[7] == 1),
        ];
        attempts
            .iter()
            .position(|passed| !passed)
            .map_or(0, |at| at as i32 + 1)
    }

    #[test]
    fn a_confined_process_can_only_compute() {
        if is_child() {
            exit(if enter_for_decoder().is_ok() {
                first_failed_check()
            } else {
                -1
            });
        }
        assert_eq!(run_as_child("a_confined_process_can_only_compute"), Some(0));
    }

    #[test]
    fn a_confined_tool_can_only_read_installed_software() {
        if is_child() {
            // SAFETY: these calls take only integers and a path that does not exist.
            let is_rejected = |call, [first, second, third, fourth]: [usize; 4]| unsafe {
                libc::syscall(call, first, second, third, fourth, 0, 0) < 0
                    && io::Error::last_os_error().raw_os_error() == Some(libc::EPERM)
            };
            let path = c"/no such file".as_ptr() as usize;
            let user_map = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
            let has_all_users = user_map.contains(&u32::MAX.to_string());
            // Without the filter, these calls fail with an error other than EPERM, or have no
            // effect.
            let bad = usize::MAX;
            let changes = [
                libc::SYS_fchmod,
                libc::SYS_fchown,
                libc::SYS_fsetxattr,
                libc::SYS_ftruncate,
            ];
            let others = [
                libc::SYS_truncate,
                libc::SYS_fchmodat,
                libc::SYS_ioctl,
                libc::SYS_prlimit64,
            ];
            let attempts = [
                enter_for_tool(MAX_MEMORY_BYTES).is_ok(),
                File::open("/usr/bin/env").is_ok(),
                File::open("/etc/passwd").is_err(),
                File::create("/tmp/larder-confined").is_err(),
                UdpSocket::bind("127.0.0.1:0").is_err(),
                Command::new("/usr/bin/env").spawn().is_err(),
                Vec::<u8>::new()
                    .try_reserve_exact(MAX_MEMORY_BYTES as usize)
                    .is_err(),
                !geteuid().is_root() || !has_all_users,
                changes
                    .into_iter()
                    .chain(others)
                    .all(|call| is_rejected(call, [bad, 0, 0, 0])),
                is_rejected(libc::SYS_openat, [0, path, libc::O_TRUNC as usize, 0]),
                is_rejected(
                    libc::SYS_mmap,
                    [0, 0, 0, (libc::MAP_SHARED | libc::MAP_ANONYMOUS) as usize],
                ),
                is_rejected(libc::SYS_fcntl, [1, libc::F_SETOWN as usize, 0, 0]),
                !is_rejected(libc::SYS_fcntl, [1, libc::F_GETFL as usize, 0, 0]),
                is_rejected(X32_SYSCALL_BIT | libc::SYS_getpid, [0; 4]),
                is_rejected(X32_SYSCALL_BIT | libc::SYS_clone3, [0; 4]),
            ];
            exit(
                attempts
                    .iter()
                    .position(|passed| !passed)
                    .map_or(0, |at| at as i32 + 1),
            );
        }
        assert_eq!(
            run_as_child("a_confined_tool_can_only_read_installed_software"),
            Some(0)
        );
    }

    #[test]
    fn tools_do_not_run_without_landlock() {
        if is_child() {
            let landlock = BTreeMap::from([(libc::SYS_landlock_create_ruleset, Vec::new())]);
            let not_implemented = SeccompAction::Errno(libc::ENOSYS as u32);
            install_filter(landlock, not_implemented, SeccompAction::Allow)
                .expect("the kernel has seccomp");

            assert!(!supports_tools());
            assert!(enter_for_tool(MAX_MEMORY_BYTES).is_err());
            enter_for_decoder().expect("the built-in decoders need only seccomp");
            exit(first_failed_check());
        }
        assert_eq!(run_as_child("tools_do_not_run_without_landlock"), Some(0));
    }

    /// Runs a test of this module in another process, and returns its exit code.
    fn run_as_child(test: &str) -> Option<i32> {
        let mut child = Command::new(std::env::current_exe().expect("the test binary has a path"));
        child
            .args(["--exact", &format!("sandbox::tests::{test}"), "--nocapture"])
            .env(CHILD, "1");
        child.output().expect("the child exits").status.code()
    }
}
