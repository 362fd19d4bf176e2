//! Sandboxes this process before it decodes untrusted input. Afterward it can only compute, use a
//! limited amount of memory, and write to descriptors that are already open.
//!
//! The sandbox is a seccomp filter, which needs no privileges, user namespaces or helper binary,
//! and therefore works in containers too. External tools such as ffmpeg have to load their
//! libraries, so they may also read installed software, as enforced by Landlock. Both filters list
//! what is allowed, so they also hold for root.
//!
//! Sources: seccomp(2), landlock(7), `include/uapi/linux/{seccomp,filter,audit,landlock}.h`.

use rustix::fd::AsRawFd;
use rustix::fs::{Mode, OFlags, fchmod, open};
use rustix::process::{
    Resource, Rlimit, Signal, geteuid, set_parent_process_death_signal, setrlimit,
};
use std::io;

/// The limit on data memory, in bytes.
pub(crate) const MAX_MEMORY_BYTES: u64 = 256 << 20;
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
    argument: u32,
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
    // Shared mappings and stacks do not count toward the memory limit.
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
/// LANDLOCK_ACCESS_FS_EXECUTE, READ_FILE and READ_DIR.
const EXECUTE: u64 = 1;
const READ_FILE: u64 = 1 << 2;
const READ_FOLDER: u64 = 1 << 3;
/// All access rights in the first Landlock ABI.
const ALL_RIGHTS: u64 = (1 << 13) - 1;

/// AUDIT_ARCH_X86_64 and AUDIT_ARCH_AARCH64.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: u32 = 0xc000_00b7;

/// LANDLOCK_RULE_PATH_BENEATH.
const PATH_BENEATH: u32 = 1;
/// Offsets of the fields of `seccomp_data`.
const NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;
const FIRST_ARGUMENT_OFFSET: u32 = 16;
/// LANDLOCK_CREATE_RULESET_VERSION.
const QUERY_VERSION: u32 = 1;

/// Sandboxes all threads of this process for the rest of its life.
///
/// # Errors
/// Errors from the kernel. The process must not continue in that case.
pub(crate) fn enter_for_decoder() -> io::Result<()> {
    set_limits()?;
    install_filter(&filter(DECODER_SYSCALLS, DECODER_RULES))
}

/// Like [`enter_for_decoder`], but the process can still read and execute installed software.
///
/// # Errors
/// Same as [`enter_for_decoder`].
pub(crate) fn enter_for_tool() -> io::Result<()> {
    set_limits()?;
    restrict_files()?;
    install_filter(&filter(
        &[DECODER_SYSCALLS, TOOL_SYSCALLS].concat(),
        &[DECODER_RULES, TOOL_RULES].concat(),
    ))
}

/// Returns false if the kernel lacks Landlock, so that [`enter_for_tool`] can never succeed.
pub(crate) fn supports_tools() -> bool {
    // SAFETY: the call takes only integer arguments.
    let version = check_syscall(unsafe {
        libc::syscall(libc::SYS_landlock_create_ruleset, 0, 0, QUERY_VERSION)
    });
    !version
        .is_err_and(|error| matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EOPNOTSUPP)))
}

/// Gives up root, limits memory and CPU time, and prevents an executed binary from gaining
/// privileges.
fn set_limits() -> io::Result<()> {
    if geteuid().is_root() {
        // This is only a second line of defense. It fails in a container that has a single user.
        let _ = become_nobody();
    }
    // The parent enforces the wall clock limit. This must come after the change of user, which
    // resets it.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let limit = |resource, soft, hard| {
        setrlimit(
            resource,
            Rlimit {
                current: Some(soft),
                maximum: Some(hard),
            },
        )
    };
    limit(Resource::Data, MAX_MEMORY_BYTES, MAX_MEMORY_BYTES)?;
    // The soft limit sends SIGXCPU, which the parent can tell from the SIGKILL of a machine without
    // memory.
    limit(Resource::Cpu, MAX_CPU_TIME_S, MAX_CPU_TIME_S + 1)?;
    limit(Resource::Core, 0, 0)?;
    // A tool's input is a file in memory, which must not grow.
    limit(Resource::Fsize, 0, 0)?;
    // SAFETY: the call takes only integer arguments.
    check_syscall(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) }.into()).map(drop)
}

fn become_nobody() -> io::Result<()> {
    // A tool may reopen its output pipe by path, which needs write permission.
    fchmod(io::stdout(), Mode::from_raw_mode(0o622))?;
    // SAFETY: the calls take only integers and an empty list.
    unsafe {
        check_syscall(libc::setgroups(0, std::ptr::null()).into())?;
        check_syscall(libc::setgid(NOBODY).into())?;
        check_syscall(libc::setuid(NOBODY).into()).map(drop)
    }
}

fn check_syscall(outcome: libc::c_long) -> io::Result<i32> {
    if outcome < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(outcome as i32)
    }
}

/// Installs `filter` as the seccomp filter for all threads.
fn install_filter(filter: &[libc::sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_ptr().cast_mut(),
    };
    // SAFETY: the call reads `program` and the filter, which live until it returns.
    let outcome = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            libc::SECCOMP_FILTER_FLAG_TSYNC,
            &raw const program,
        )
    };
    check_syscall(outcome).map(drop)
}

/// Builds a BPF program that allows `calls` and whatever matches one of `rules`. All other system
/// calls fail with EPERM.
fn filter(calls: &[libc::c_long], rules: &[Rule]) -> Vec<libc::sock_filter> {
    let instruction = |code: u32, k, jt, jf| libc::sock_filter {
        code: code as u16,
        jt,
        jf,
        k,
    };
    let load = |at| instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, at, 0, 0);
    let and = |mask| instruction(libc::BPF_ALU | libc::BPF_AND | libc::BPF_K, mask, 0, 0);
    let skip_unless =
        |value, count| instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, value, 0, count);
    let ret = |value| instruction(libc::BPF_RET | libc::BPF_K, value, 0, 0);
    let allow = ret(libc::SECCOMP_RET_ALLOW);
    // The arguments of `clone3` cannot be inspected. Reporting it as missing makes libraries fall
    // back to `clone`.
    let not_implemented = ret(libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32);
    let mut checks = vec![
        load(NUMBER_OFFSET),
        skip_unless(libc::SYS_clone3 as u32, 1),
        not_implemented,
    ];
    for call in calls {
        checks.extend([skip_unless(*call as u32, 1), allow]);
    }
    for Rule {
        call,
        argument,
        mask,
        value,
    } in rules
    {
        checks.extend([load(NUMBER_OFFSET), skip_unless(*call as u32, 4)]);
        checks.extend([
            load(FIRST_ARGUMENT_OFFSET + 8 * argument),
            and(*mask as u32),
        ]);
        checks.extend([skip_unless(*value as u32, 1), allow]);
    }
    // System call numbers mean different things on other architectures.
    let length = u8::try_from(checks.len()).expect("a jump can skip all checks");
    let mut filter = vec![load(ARCHITECTURE_OFFSET), skip_unless(ARCHITECTURE, length)];
    filter.extend(checks);
    filter.push(ret(libc::SECCOMP_RET_ERRNO | libc::EPERM as u32));
    filter
}

/// `landlock_ruleset_attr`.
#[repr(C)]
struct Ruleset {
    handled: u64,
}

/// `landlock_path_beneath_attr`.
#[repr(C, packed)]
struct PathBeneath {
    allowed: u64,
    parent: i32,
}

/// Restricts file access to reading and executing installed software. Descriptors that are already
/// open are unaffected.
fn restrict_files() -> io::Result<()> {
    let ruleset = Ruleset {
        handled: ALL_RIGHTS,
    };
    // SAFETY: the call reads `ruleset`.
    let rules = check_syscall(unsafe {
        libc::syscall(
            libc::SYS_landlock_create_ruleset,
            &raw const ruleset,
            size_of::<Ruleset>(),
            0,
        )
    })?;
    let folders = READABLE_DIRS.map(|folder| (folder, EXECUTE | READ_FILE | READ_FOLDER));
    for (path, allowed) in folders.into_iter().chain([(LINKER_CACHE, READ_FILE)]) {
        // Not every system has all of these paths.
        let Ok(parent) = open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()) else {
            continue;
        };
        let rule = PathBeneath {
            allowed,
            parent: parent.as_raw_fd(),
        };
        // SAFETY: the call reads `rule`, whose descriptor is open.
        check_syscall(unsafe {
            libc::syscall(
                libc::SYS_landlock_add_rule,
                rules,
                PATH_BENEATH,
                &raw const rule,
                0,
            )
        })?;
    }
    // SAFETY: the call takes only integer arguments.
    check_syscall(unsafe { libc::syscall(libc::SYS_landlock_restrict_self, rules, 0) }).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::net::UdpSocket;
    use std::process::{Command, exit};

    /// The environment variable that marks the sandboxed child process.
    const CHILD: &str = "LARDER_CONFINED";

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
                enter_for_tool().is_ok(),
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

    /// Runs a test of this module in another process, and returns its exit code.
    fn run_as_child(test: &str) -> Option<i32> {
        let mut child = Command::new(std::env::current_exe().expect("the test binary has a path"));
        child
            .args(["--exact", &format!("sandbox::tests::{test}"), "--nocapture"])
            .env(CHILD, "1");
        child.output().expect("the child exits").status.code()
    }
}
