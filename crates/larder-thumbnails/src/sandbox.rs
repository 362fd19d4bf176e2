//! Sandboxes this process before it decodes untrusted input. Afterward it can only compute, use a limited
//! amount of memory, and write to descriptors that are already open.
//!
//! The sandbox is a seccomp filter, which needs no privileges, user namespaces or helper binary, and
//! therefore works in containers too. External tools such as ffmpeg have to load their libraries, so they may
//! also read installed software, as enforced by Landlock.
//!
//! Sources: seccomp(2), landlock(7), `include/uapi/linux/{seccomp,filter,audit,landlock}.h`.

use rustix::fd::AsRawFd;
use rustix::fs::{Mode, OFlags, open};
use rustix::process::{Resource, Rlimit, setrlimit};
use std::io;

/// The limit on data memory, in bytes.
const MAX_MEMORY_BYTES: u64 = 256 << 20;
/// The CPU time limit, in seconds.
const MAX_CPU_TIME_S: u64 = 10;
/// The wall clock limit, in seconds. It is higher than the CPU limit because the process may have to wait for
/// a CPU on a busy machine.
const MAX_WALL_TIME_S: u32 = 60;

/// The system calls needed to allocate memory, write, and run threads. All others fail with EPERM.
const DECODER_SYSCALLS: [libc::c_long; 21] = [
    libc::SYS_brk,
    libc::SYS_mmap,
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

/// The system calls with which an external tool could use the network or interfere with another process.
const DENIED_SYSCALLS: [libc::c_long; 18] = [
    libc::SYS_socket,
    libc::SYS_socketpair,
    libc::SYS_io_uring_setup,
    libc::SYS_kill,
    libc::SYS_tkill,
    libc::SYS_tgkill,
    libc::SYS_rt_sigqueueinfo,
    libc::SYS_rt_tgsigqueueinfo,
    libc::SYS_pidfd_open,
    libc::SYS_ptrace,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_shmget,
    libc::SYS_msgget,
    libc::SYS_semget,
    libc::SYS_keyctl,
    libc::SYS_unshare,
    libc::SYS_setns,
];

/// The system calls that modify a file without opening it, which the first Landlock ABI does not cover. The
/// last three are fchmodat2, setxattrat and removexattrat.
const FILE_CHANGE_SYSCALLS: &[libc::c_long] = &[
    libc::SYS_truncate,
    libc::SYS_fchmodat,
    libc::SYS_fchownat,
    libc::SYS_utimensat,
    libc::SYS_setxattr,
    libc::SYS_lsetxattr,
    libc::SYS_removexattr,
    libc::SYS_lremovexattr,
    452,
    463,
    466,
];
/// The legacy variants of the system calls in `FILE_CHANGE_SYSCALLS`.
#[cfg(target_arch = "x86_64")]
const LEGACY_FILE_CHANGE_SYSCALLS: &[libc::c_long] = &[
    libc::SYS_chmod,
    libc::SYS_chown,
    libc::SYS_lchown,
    libc::SYS_utime,
    libc::SYS_utimes,
    libc::SYS_futimesat,
];
#[cfg(target_arch = "aarch64")]
const LEGACY_FILE_CHANGE_SYSCALLS: &[libc::c_long] = &[];

/// The directories with binaries, their libraries, and the font configuration that documents may need.
const READABLE_DIRS: [&str; 5] = ["/usr", "/lib", "/lib64", "/etc/fonts", "/var/cache/fontconfig"];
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

/// The lowest system call number of the x32 ABI.
const X32_SYSCALL_BIT: u32 = 0x4000_0000;
/// LANDLOCK_RULE_PATH_BENEATH.
const PATH_BENEATH: u32 = 1;
/// Offsets of the fields of `seccomp_data`.
const NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;
const FIRST_ARGUMENT_OFFSET: u32 = 16;
const SECOND_ARGUMENT_OFFSET: u32 = 24;
/// F_SETOWN and F_SETOWN_EX, with which a descriptor sends signals to another process. Source: fcntl(2).
const SET_OWNER: [u32; 2] = [8, 15];

/// The system calls that create a process, other than `clone` and `clone3`, which also create threads.
#[cfg(target_arch = "x86_64")]
const FORK_SYSCALLS: &[libc::c_long] = &[libc::SYS_fork, libc::SYS_vfork];
#[cfg(target_arch = "aarch64")]
const FORK_SYSCALLS: &[libc::c_long] = &[];

/// Sandboxes all threads of this process for the rest of its life, which is limited to one minute.
///
/// # Errors
/// Errors from the kernel. The process must not continue in that case.
pub(crate) fn enter_for_decoder() -> io::Result<()> {
    set_limits()?;
    let default_action = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
    install_filter(&filter(&DECODER_SYSCALLS, libc::SECCOMP_RET_ALLOW, default_action))
}

/// Sandboxes this process so that it can only read and execute installed software, with the same time limits
/// as [`enter_for_decoder`].
///
/// # Errors
/// Same as [`enter_for_decoder`], and `Unsupported` on kernels without Landlock.
pub(crate) fn enter_for_tool() -> io::Result<()> {
    set_limits()?;
    restrict_files()?;
    let listed_action = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
    install_filter(&filter(
        &[&DENIED_SYSCALLS, FILE_CHANGE_SYSCALLS, LEGACY_FILE_CHANGE_SYSCALLS].concat(),
        listed_action,
        libc::SECCOMP_RET_ALLOW,
    ))
}

/// Limits memory and time, and prevents an executed binary from gaining privileges.
fn set_limits() -> io::Result<()> {
    let set_limits = |resource, max| setrlimit(resource, Rlimit { current: Some(max), maximum: Some(max) });
    set_limits(Resource::Data, MAX_MEMORY_BYTES)?;
    set_limits(Resource::Cpu, MAX_CPU_TIME_S)?;
    set_limits(Resource::Core, 0)?;
    // SAFETY: both calls take only integer arguments.
    let outcome = unsafe {
        libc::alarm(MAX_WALL_TIME_S);
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    };
    check_syscall(outcome.into()).map(drop)
}

fn check_syscall(outcome: libc::c_long) -> io::Result<i32> {
    if outcome < 0 { Err(io::Error::last_os_error()) } else { Ok(outcome as i32) }
}

/// Installs `filter` as the seccomp filter for all threads.
fn install_filter(filter: &[libc::sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_ptr().cast_mut() };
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

/// Builds a BPF program that returns `listed_action` for the system calls in `calls`, and `default_action`
/// for the rest. Creating a process is always denied, because the child could outlive this one.
fn filter(calls: &[libc::c_long], listed_action: u32, default_action: u32) -> Vec<libc::sock_filter> {
    let instruction = |code: u32, k, jt, jf| libc::sock_filter { code: code as u16, jt, jf, k };
    let load = |at| instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, at, 0, 0);
    let jump = |code, value, if_true, if_not| {
        instruction(libc::BPF_JMP | code | libc::BPF_K, value, if_true, if_not)
    };
    let ret = |value| instruction(libc::BPF_RET | libc::BPF_K, value, 0, 0);
    let reject = ret(libc::SECCOMP_RET_ERRNO | libc::EPERM as u32);
    // System call numbers mean different things on other architectures.
    let mut filter = vec![load(ARCHITECTURE_OFFSET), jump(libc::BPF_JEQ, ARCHITECTURE, 1, 0), reject];
    filter.extend([load(NUMBER_OFFSET), jump(libc::BPF_JGE, X32_SYSCALL_BIT, 0, 1), reject]);
    // The arguments of `clone3` cannot be inspected. Reporting it as missing makes libraries fall back to
    // `clone`.
    let not_implemented = ret(libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32);
    filter.extend([jump(libc::BPF_JEQ, libc::SYS_clone3 as u32, 0, 1), not_implemented]);
    filter.extend([jump(libc::BPF_JEQ, libc::SYS_clone as u32, 0, 4), load(FIRST_ARGUMENT_OFFSET)]);
    let permit = ret(libc::SECCOMP_RET_ALLOW);
    filter.extend([jump(libc::BPF_JSET, libc::CLONE_THREAD as u32, 0, 1), permit, reject]);
    // Deny `prlimit64` on other processes.
    filter.extend([jump(libc::BPF_JEQ, libc::SYS_prlimit64 as u32, 0, 4), load(FIRST_ARGUMENT_OFFSET)]);
    filter.extend([jump(libc::BPF_JEQ, 0, 0, 1), ret(default_action), reject]);
    filter.extend([jump(libc::BPF_JEQ, libc::SYS_fcntl as u32, 0, 5), load(SECOND_ARGUMENT_OFFSET)]);
    filter.extend([jump(libc::BPF_JEQ, SET_OWNER[0], 2, 0), jump(libc::BPF_JEQ, SET_OWNER[1], 1, 0)]);
    filter.extend([ret(default_action), reject]);
    for call in FORK_SYSCALLS {
        filter.extend([jump(libc::BPF_JEQ, *call as u32, 0, 1), reject]);
    }
    for call in calls {
        filter.extend([jump(libc::BPF_JEQ, *call as u32, 0, 1), ret(listed_action)]);
    }
    filter.push(ret(default_action));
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

/// Restricts file access to reading and executing installed software. Descriptors that are already open are
/// unaffected.
fn restrict_files() -> io::Result<()> {
    let ruleset = Ruleset { handled: ALL_RIGHTS };
    // SAFETY: the call reads `ruleset`.
    let rules = check_syscall(unsafe {
        libc::syscall(libc::SYS_landlock_create_ruleset, &raw const ruleset, size_of::<Ruleset>(), 0)
    })?;
    let folders = READABLE_DIRS.map(|folder| (folder, EXECUTE | READ_FILE | READ_FOLDER));
    for (path, allowed) in folders.into_iter().chain([(LINKER_CACHE, READ_FILE)]) {
        // Not every system has all of these paths.
        let Ok(parent) = open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()) else { continue };
        let rule = PathBeneath { allowed, parent: parent.as_raw_fd() };
        // SAFETY: the call reads `rule`, whose descriptor is open.
        check_syscall(unsafe {
            libc::syscall(libc::SYS_landlock_add_rule, rules, PATH_BENEATH, &raw const rule, 0)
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

    #[expect(clippy::disallowed_methods, reason = "the environment marks the child process")]
    fn is_child() -> bool {
        std::env::var(CHILD).is_ok()
    }

    /// Returns the 1-based number of the first check that failed, or 0 if all passed.
    fn first_failed_check() -> i32 {
        let is_rejected = |error: io::Error| error.raw_os_error() == Some(libc::EPERM);
        let attempts = [
            File::open("/proc/self/status").err().is_some_and(is_rejected),
            UdpSocket::bind("127.0.0.1:0").err().is_some_and(is_rejected),
            Command::new("/bin/true").spawn().is_err(),
            Vec::<u8>::new().try_reserve_exact(MAX_MEMORY_BYTES as usize).is_err(),
            std::thread::spawn(|| vec![1_u8; 1 << 20]).join().is_ok_and(|bytes| bytes[7] == 1),
        ];
        attempts.iter().position(|passed| !passed).map_or(0, |at| at as i32 + 1)
    }

    #[test]
    fn a_confined_process_can_only_compute() {
        if is_child() {
            exit(if enter_for_decoder().is_ok() { first_failed_check() } else { -1 });
        }
        assert_eq!(run_as_child("a_confined_process_can_only_compute"), Some(0));
    }

    #[test]
    fn a_confined_program_reads_only_programs_for_a_while() {
        if is_child() {
            let max = |resource| rustix::process::getrlimit(resource).maximum;
            // SAFETY: these calls take only integers and a path that does not exist.
            let is_rejected = |call, [first, second]: [usize; 2]| unsafe {
                libc::syscall(call, first, second, 0, 0) < 0
                    && io::Error::last_os_error().raw_os_error() == Some(libc::EPERM)
            };
            let path = c"/no such file".as_ptr() as usize;
            let parent = std::os::unix::process::parent_id() as usize;
            let attempts = [
                enter_for_tool().is_ok(),
                File::open("/usr/bin/env").is_ok(),
                File::open("/etc/passwd").is_err(),
                File::create("/tmp/larder-confined").is_err(),
                UdpSocket::bind("127.0.0.1:0").is_err(),
                Command::new("/usr/bin/env").spawn().is_err(),
                [Resource::Data, Resource::Cpu].map(max) == [Some(256 << 20), Some(10)],
                is_rejected(libc::SYS_truncate, [path, 0]),
                is_rejected(libc::SYS_fchmodat, [0, path]),
                is_rejected(libc::SYS_prlimit64, [parent, 0]),
                is_rejected(libc::SYS_fcntl, [1, libc::F_SETOWN as usize]),
                !is_rejected(libc::SYS_fcntl, [1, libc::F_GETFL as usize]),
            ];
            exit(attempts.iter().position(|passed| !passed).map_or(0, |at| at as i32 + 1));
        }
        assert_eq!(run_as_child("a_confined_program_reads_only_programs_for_a_while"), Some(0));
    }

    /// Runs a test of this module in another process, and returns its exit code.
    fn run_as_child(test: &str) -> Option<i32> {
        let mut child = Command::new(std::env::current_exe().expect("the test binary has a path"));
        child.args(["--exact", &format!("sandbox::tests::{test}"), "--nocapture"]).env(CHILD, "1");
        child.output().expect("the child exits").status.code()
    }
}
