//! Takes the rights of this process away, before it reads what a stranger may have made. From then on it can
//! compute, use some memory, and write to what it has open.
//!
//! A filter of system calls does that: it needs no privileges, no user namespaces and no program, so it works
//! in containers, too. ffmpeg has to open its libraries, so it may read programs, which Landlock decides.
//! Sources: seccomp(2), landlock(7), `include/uapi/linux/{seccomp,filter,audit,landlock}.h`.

use rustix::fd::AsRawFd;
use rustix::fs::{Mode, OFlags, open};
use rustix::process::{Resource, Rlimit, setrlimit};
use std::io;

/// The most memory for data, in bytes.
const MEMORY_MAX_BYTES: u64 = 256 << 20;
/// The most time on a processor, in seconds.
const TIME_MAX_S: u64 = 10;
/// The most time until the process ends, in seconds. On a busy machine, it waits for a processor.
const LIFE_MAX_S: u32 = 60;

/// The calls that allocate memory, write, and begin and end threads. All others fail with EPERM.
const ALLOWED: [libc::c_long; 21] = [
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

/// The calls with which a program could use a network, or reach another process.
const REFUSED: [libc::c_long; 18] = [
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

/// The calls that change a file without opening it, which the first version of Landlock does not see. The
/// last three are fchmodat2, setxattrat and removexattrat.
const CHANGES: &[libc::c_long] = &[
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
/// Their earlier forms.
#[cfg(target_arch = "x86_64")]
const OLD_CHANGES: &[libc::c_long] = &[
    libc::SYS_chmod,
    libc::SYS_chown,
    libc::SYS_lchown,
    libc::SYS_utime,
    libc::SYS_utimes,
    libc::SYS_futimesat,
];
#[cfg(target_arch = "aarch64")]
const OLD_CHANGES: &[libc::c_long] = &[];

/// The folders of programs, their libraries, and the lists of fonts, which a document may need.
const PROGRAMS: [&str; 5] = ["/usr", "/lib", "/lib64", "/etc/fonts", "/var/cache/fontconfig"];
/// The list of libraries, without which a program does not start.
const LIBRARIES: &str = "/etc/ld.so.cache";
/// LANDLOCK_ACCESS_FS_EXECUTE, READ_FILE and READ_DIR.
const EXECUTE: u64 = 1;
const READ_FILE: u64 = 1 << 2;
const READ_FOLDER: u64 = 1 << 3;
/// All rights of the first version of Landlock.
const ALL_RIGHTS: u64 = (1 << 13) - 1;

/// AUDIT_ARCH_X86_64 and AUDIT_ARCH_AARCH64.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: u32 = 0xc000_00b7;

/// Calls of the x32 interface have numbers from this one on.
const X32_FROM: u32 = 0x4000_0000;
/// LANDLOCK_RULE_PATH_BENEATH.
const PATH_BENEATH: u32 = 1;
/// Offsets of the fields of `seccomp_data`.
const NUMBER_AT: u32 = 0;
const ARCHITECTURE_AT: u32 = 4;
const FIRST_ARGUMENT_AT: u32 = 16;
const SECOND_ARGUMENT_AT: u32 = 24;
/// F_SETOWN and F_SETOWN_EX, with which a descriptor sends signals to another process. Source: fcntl(2).
const SET_OWNER: [u32; 2] = [8, 15];

/// The calls that begin a process, besides those that can begin threads, too.
#[cfg(target_arch = "x86_64")]
const FORKS: &[libc::c_long] = &[libc::SYS_fork, libc::SYS_vfork];
#[cfg(target_arch = "aarch64")]
const FORKS: &[libc::c_long] = &[];

/// Confines all threads of this process until it ends, which takes a minute at most.
///
/// # Errors
/// Errors of the kernel. The process must then not go on.
pub(crate) fn begin() -> io::Result<()> {
    limit()?;
    let others = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
    allow(&filter(&ALLOWED, libc::SECCOMP_RET_ALLOW, others))
}

/// Confines this process to reading and running programs, for the same time.
///
/// # Errors
/// Same as [`begin`], and `Unsupported` on kernels without Landlock.
pub(crate) fn to_programs() -> io::Result<()> {
    limit()?;
    restrict_files()?;
    let listed = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
    allow(&filter(&[&REFUSED, CHANGES, OLD_CHANGES].concat(), listed, libc::SECCOMP_RET_ALLOW))
}

/// Limits memory and time, and rules out that a program has more rights than this one.
fn limit() -> io::Result<()> {
    let limit = |resource, most| setrlimit(resource, Rlimit { current: Some(most), maximum: Some(most) });
    limit(Resource::Data, MEMORY_MAX_BYTES)?;
    limit(Resource::Cpu, TIME_MAX_S)?;
    limit(Resource::Core, 0)?;
    // SAFETY: both calls take numbers only.
    let outcome = unsafe {
        libc::alarm(LIFE_MAX_S);
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    };
    checked(outcome.into()).map(drop)
}

fn checked(outcome: libc::c_long) -> io::Result<i32> {
    if outcome < 0 { Err(io::Error::last_os_error()) } else { Ok(outcome as i32) }
}

/// Makes `filter` decide about the system calls of all threads.
fn allow(filter: &[libc::sock_filter]) -> io::Result<()> {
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
    checked(outcome).map(drop)
}

/// Returns a program that compares the number of a call with each listed one. No process can begin another
/// one, which would outlive it.
fn filter(calls: &[libc::c_long], listed: u32, others: u32) -> Vec<libc::sock_filter> {
    let step = |code: u32, k, jt, jf| libc::sock_filter { code: code as u16, jt, jf, k };
    let load = |at| step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, at, 0, 0);
    let skip =
        |code, value, if_true, if_not| step(libc::BPF_JMP | code | libc::BPF_K, value, if_true, if_not);
    let answer = |value| step(libc::BPF_RET | libc::BPF_K, value, 0, 0);
    let refuse = answer(libc::SECCOMP_RET_ERRNO | libc::EPERM as u32);
    // In another architecture, the numbers have other meanings.
    let mut filter = vec![load(ARCHITECTURE_AT), skip(libc::BPF_JEQ, ARCHITECTURE, 1, 0), refuse];
    filter.extend([load(NUMBER_AT), skip(libc::BPF_JGE, X32_FROM, 0, 1), refuse]);
    // The arguments of the newer call cannot be checked. Without it, libraries use the older one.
    let is_missing = answer(libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32);
    filter.extend([skip(libc::BPF_JEQ, libc::SYS_clone3 as u32, 0, 1), is_missing]);
    filter.extend([skip(libc::BPF_JEQ, libc::SYS_clone as u32, 0, 4), load(FIRST_ARGUMENT_AT)]);
    let allow = answer(libc::SECCOMP_RET_ALLOW);
    filter.extend([skip(libc::BPF_JSET, libc::CLONE_THREAD as u32, 0, 1), allow, refuse]);
    // Only its own limits.
    filter.extend([skip(libc::BPF_JEQ, libc::SYS_prlimit64 as u32, 0, 4), load(FIRST_ARGUMENT_AT)]);
    filter.extend([skip(libc::BPF_JEQ, 0, 0, 1), answer(others), refuse]);
    filter.extend([skip(libc::BPF_JEQ, libc::SYS_fcntl as u32, 0, 5), load(SECOND_ARGUMENT_AT)]);
    filter.extend([skip(libc::BPF_JEQ, SET_OWNER[0], 2, 0), skip(libc::BPF_JEQ, SET_OWNER[1], 1, 0)]);
    filter.extend([answer(others), refuse]);
    for call in FORKS {
        filter.extend([skip(libc::BPF_JEQ, *call as u32, 0, 1), refuse]);
    }
    for call in calls {
        filter.extend([skip(libc::BPF_JEQ, *call as u32, 0, 1), answer(listed)]);
    }
    filter.push(answer(others));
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

/// Allows only to read and run programs. What is open stays open.
fn restrict_files() -> io::Result<()> {
    let ruleset = Ruleset { handled: ALL_RIGHTS };
    // SAFETY: the call reads `ruleset`.
    let rules = checked(unsafe {
        libc::syscall(libc::SYS_landlock_create_ruleset, &raw const ruleset, size_of::<Ruleset>(), 0)
    })?;
    let folders = PROGRAMS.map(|folder| (folder, EXECUTE | READ_FILE | READ_FOLDER));
    for (path, allowed) in folders.into_iter().chain([(LIBRARIES, READ_FILE)]) {
        // Some systems lack one of them.
        let Ok(parent) = open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()) else { continue };
        let rule = PathBeneath { allowed, parent: parent.as_raw_fd() };
        // SAFETY: the call reads `rule`, whose descriptor is open.
        checked(unsafe {
            libc::syscall(libc::SYS_landlock_add_rule, rules, PATH_BENEATH, &raw const rule, 0)
        })?;
    }
    // SAFETY: the call takes numbers only.
    checked(unsafe { libc::syscall(libc::SYS_landlock_restrict_self, rules, 0) }).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::net::UdpSocket;
    use std::process::{Command, exit};

    /// Marks the process that gives its rights away.
    const CHILD: &str = "LARDER_CONFINED";

    #[expect(clippy::disallowed_methods, reason = "the environment marks the child process")]
    fn is_child() -> bool {
        std::env::var(CHILD).is_ok()
    }

    /// Returns a number that names what was possible, and 0 if nothing was.
    fn possible() -> i32 {
        let is_refused = |error: io::Error| error.raw_os_error() == Some(libc::EPERM);
        let attempts = [
            File::open("/proc/self/status").err().is_some_and(is_refused),
            UdpSocket::bind("127.0.0.1:0").err().is_some_and(is_refused),
            Command::new("/bin/true").spawn().is_err(),
            Vec::<u8>::new().try_reserve_exact(MEMORY_MAX_BYTES as usize).is_err(),
            std::thread::spawn(|| vec![1_u8; 1 << 20]).join().is_ok_and(|bytes| bytes[7] == 1),
        ];
        attempts.iter().position(|is_right| !is_right).map_or(0, |at| at as i32 + 1)
    }

    #[test]
    fn a_confined_process_can_only_compute() {
        if is_child() {
            exit(if begin().is_ok() { possible() } else { -1 });
        }
        assert_eq!(as_child("a_confined_process_can_only_compute"), Some(0));
    }

    #[test]
    fn a_confined_program_reads_only_programs_for_a_while() {
        if is_child() {
            let most = |resource| rustix::process::getrlimit(resource).maximum;
            // SAFETY: these calls take numbers, and a path that does not exist.
            let is_refused = |call, [first, second]: [usize; 2]| unsafe {
                libc::syscall(call, first, second, 0, 0) < 0
                    && io::Error::last_os_error().raw_os_error() == Some(libc::EPERM)
            };
            let path = c"/no such file".as_ptr() as usize;
            let parent = std::os::unix::process::parent_id() as usize;
            let attempts = [
                to_programs().is_ok(),
                File::open("/usr/bin/env").is_ok(),
                File::open("/etc/passwd").is_err(),
                File::create("/tmp/larder-confined").is_err(),
                UdpSocket::bind("127.0.0.1:0").is_err(),
                Command::new("/usr/bin/env").spawn().is_err(),
                [Resource::Data, Resource::Cpu].map(most) == [Some(256 << 20), Some(10)],
                is_refused(libc::SYS_truncate, [path, 0]),
                is_refused(libc::SYS_fchmodat, [0, path]),
                is_refused(libc::SYS_prlimit64, [parent, 0]),
                is_refused(libc::SYS_fcntl, [1, libc::F_SETOWN as usize]),
                !is_refused(libc::SYS_fcntl, [1, libc::F_GETFL as usize]),
            ];
            exit(attempts.iter().position(|is_right| !is_right).map_or(0, |at| at as i32 + 1));
        }
        assert_eq!(as_child("a_confined_program_reads_only_programs_for_a_while"), Some(0));
    }

    /// Runs a test of this module in another process, and returns its exit code.
    fn as_child(test: &str) -> Option<i32> {
        let mut child = Command::new(std::env::current_exe().expect("the program has a path"));
        child.args(["--exact", &format!("confined::tests::{test}"), "--nocapture"]).env(CHILD, "1");
        child.output().expect("the child ends").status.code()
    }
}
