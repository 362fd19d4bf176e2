//! Tests that a server frozen by SIGSTOP blocks nothing outside its mount, such as `larder status`,
//! listings elsewhere or `umount -l`.

#![cfg(target_os = "linux")]

mod changes;

use crate::support;
use crate::support::process::{self, freeze, signal, spawn_blocked, thread_state};
use crate::support::remote::{ENDLESS_READ_DEADLINE, MIB, RemoteWorld, errno, names};
use crate::support::server::{Server, TestEnv};
use crate::support::{missing_requirement, skip};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::JoinHandle;

/// Time limit of a mount in these tests, in seconds.
const MOUNT_TIMEOUT_SECS: u64 = 280;
/// Command timeout, in seconds. A command that takes longer is considered hung.
const COMMAND_TIMEOUT_SECS: u64 = 60;

/// Runs a command that must return, whatever its result.
#[track_caller]
fn run_without_hanging(program: &str, arguments: &[&str]) -> i32 {
    let output = process::run(
        Command::new(program).args(arguments).current_dir("/"),
        COMMAND_TIMEOUT_SECS,
    );
    assert!(output.status.is_some(), "{program} hangs: {output}");
    output.code()
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("the temporary path is UTF-8")
}

#[test]
fn frozen_server_is_reported_and_can_resume() {
    if let Some(reason) = missing_requirement(true, &["umount"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(MOUNT_TIMEOUT_SECS);
    let server = env.start();
    let file = env.project_root().join("f");
    fs::write(&file, "before").expect("the file is written");
    freeze(server.id());
    assert_eq!(run_without_hanging("ls", &[path_str(&env.data_dir())]), 0);
    let status = env.run(&["status"], COMMAND_TIMEOUT_SECS);
    assert!(
        status.code() == 75 && status.stderr.contains("kill -CONT"),
        "{status}"
    );
    signal(server.id(), libc::SIGCONT);
    assert_eq!(
        fs::read_to_string(&file).expect("the server resumed"),
        "before"
    );
    fs::write(&file, "after").expect("the file is written");
    assert_eq!(
        fs::read_to_string(&file).expect("the file is read"),
        "after"
    );
}

#[test]
fn frozen_server_can_be_unmounted() {
    if let Some(reason) = missing_requirement(true, &["umount"]) {
        return skip(&reason);
    }
    if !support::is_root() {
        return skip("umount(8) needs root");
    }
    let env = TestEnv::new().with_mount(MOUNT_TIMEOUT_SECS);
    let server = env.start();
    fs::write(env.project_root().join("f"), "before").expect("the file is written");
    freeze(server.id());
    assert_eq!(
        run_without_hanging("umount", &["-l", path_str(&env.mount_point())]),
        0
    );
    assert!(!support::watchdog::is_mounted(&env.mount_point()));
    run_without_hanging("df", &[]);
    signal(server.id(), libc::SIGCONT);
}

/// Returns the threads of a process that wait in the kernel and cannot be interrupted.
fn stuck_threads(process: i32) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{process}/task"));
    let threads = threads
        .into_iter()
        .flatten()
        .flatten()
        .map(|thread| thread.path().display().to_string());
    let thread_name =
        |thread: String| fs::read_to_string(format!("{thread}/comm")).unwrap_or(thread);
    threads
        .filter(|thread| thread_state(thread) == Some('D'))
        .map(thread_name)
        .collect()
}

/// Asserts that no thread of a process stays in uninterruptible sleep. A thread that is only
/// waiting for the disk resumes soon.
#[track_caller]
fn assert_nothing_stuck(process: i32) {
    assert!(
        support::eventually(|| stuck_threads(process).is_empty()),
        "{:?}",
        stuck_threads(process)
    );
}

/// Reads a file in a thread, retrying after each timeout until the read returns anything else.
/// Returns once the read is blocked.
#[track_caller]
fn spawn_blocked_reader(path: PathBuf) -> JoinHandle<()> {
    let file = File::open(path).expect("the file opens");
    spawn_blocked(move || while errno(file.read_at(&mut [0; 4096], 0)) == Some(libc::ETIMEDOUT) {})
}

/// Pauses all downloads during a read of `name`, so that this process's reads wait from now on,
/// while changes still arrive. Returns the first reader.
fn pause_own_reads(world: &RemoteWorld, name: &str) -> JoinHandle<()> {
    world.proxy.pause_at(Some(world.wait_until_idle()));
    let reader = spawn_blocked_reader(world.file(name));
    let pause = || world.device.json(&["pause", "--all"], 30);
    assert!(support::eventually(|| pause()["files"] == 1));

    world.proxy.pause_at(None);
    reader
}

/// Number of changes on the server, each of which adds a file or replaces a file's content.
const CHANGES: usize = 100;

/// Asserts that a device exits after it got SIGTERM.
#[track_caller]
fn assert_exits(device: &Server) {
    assert!(
        support::eventually(|| !device.is_alive()),
        "{:?}",
        stuck_threads(device.id())
    );
}

#[test]
fn changes_appear_while_reads_wait() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let file_name = |number: usize| format!("f{number:03}");
    (0..CHANGES)
        .step_by(2)
        .for_each(|number| world.put(&file_name(number), &world.random_bytes(300_000)));
    let device = world.mount();
    assert_eq!(names(&world.device.project_root()).len(), CHANGES / 2);
    let _first_reader = pause_own_reads(&world, &file_name(CHANGES - 2));
    // Many reads wait, each with locked pages in the kernel, while other files are open for
    // writing.
    let waiting = (0..CHANGES)
        .step_by(10)
        .map(|number| world.file(&file_name(number)));
    let writing = (2..CHANGES)
        .step_by(20)
        .map(|number| world.file(&file_name(number)));
    let open = |path| {
        std::fs::File::options()
            .write(true)
            .open(path)
            .expect("the file opens")
    };
    let writing: Vec<std::fs::File> = writing.map(open).collect();
    let waiting: Vec<_> = waiting.map(spawn_blocked_reader).collect();
    let mut client = world.server().client();
    for number in 0..CHANGES {
        client.ok(
            "PUT",
            &format!("/dav/home/{}", file_name(number)),
            &[],
            &vec![7; 1000 + number],
        );
    }
    let size = |number: usize| {
        std::fs::metadata(world.file(&file_name(number))).map_or(0, |file| file.len())
    };
    let all_visible = || {
        names(&world.device.project_root()).len() == CHANGES
            && (0..CHANGES).all(|n| size(n) == 1000 + n as u64)
    };
    assert!(
        support::eventually(all_visible),
        "{:?}",
        (0..CHANGES).map(size).collect::<Vec<_>>()
    );
    assert!(
        waiting.iter().all(|reader| !reader.is_finished()),
        "a reader did not wait"
    );
    assert_nothing_stuck(device.id());

    signal(device.id(), libc::SIGTERM);
    drop(writing);
    assert_exits(&device);
    assert!(
        support::eventually(|| waiting.iter().all(|reader| reader.is_finished())),
        "a reader hangs"
    );
    assert!(!support::watchdog::is_mounted(&world.device.mount_point()));
}

#[test]
fn device_exits_while_reads_are_blocked() {
    let Some(world) = RemoteWorld::with_mount_args(&ENDLESS_READ_DEADLINE) else {
        return;
    };
    world.put("f", &world.random_bytes(MIB));
    world.put("g", b"small");
    let device = world.mount();
    assert_eq!(names(&world.device.project_root()), ["f", "g"]);
    assert_eq!(world.read("g").expect("the file is read"), b"small");
    freeze(world.server().id());
    let readers: Vec<_> = (0..4)
        .map(|_| spawn_blocked_reader(world.file("f")))
        .collect();
    fs::write(world.file("g"), "written here").expect("the file is written");
    assert_eq!(world.read("g").expect("the file is read"), b"written here");
    assert!(readers.iter().all(|reader| !reader.is_finished()));
    assert_nothing_stuck(device.id());
    signal(device.id(), libc::SIGTERM);
    assert_exits(&device);
    assert!(
        support::eventually(|| readers.iter().all(|reader| reader.is_finished())),
        "a reader hangs"
    );
    assert!(!support::watchdog::is_mounted(&world.device.mount_point()));
    signal(world.server().id(), libc::SIGCONT);
}

#[test]
fn waiting_read_fails_once_the_device_knows_that_the_server_is_gone() {
    let Some(world) = RemoteWorld::with_clock(&ENDLESS_READ_DEADLINE) else {
        return;
    };
    world.put("f", &world.random_bytes(MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.project_root()), ["f"]);

    freeze(world.server().id());
    let started = world.clock().now();
    world.assert_read_times_out("f");
    let waited = world.clock().now() - started;
    assert!(waited.as_secs() < 3600, "the read waited for its deadline");

    signal(world.server().id(), libc::SIGCONT);
    assert!(support::eventually(|| world.read("f").is_ok()));
    world.shut_down(device);
}

#[test]
fn a_device_killed_while_reads_wait_can_mount_again() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("f", &world.random_bytes(MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.project_root()), ["f"]);
    let reader = pause_own_reads(&world, "f");
    let len = 2 * MIB;
    world.put("f", &world.random_bytes(len));
    let size = || {
        std::fs::metadata(world.file("f"))
            .expect("the file exists")
            .len()
    };
    assert!(
        support::eventually(|| size() == len),
        "the change is not visible"
    );
    signal(device.id(), libc::SIGKILL);
    let mount_point = world.device.project_root();
    assert!(
        support::eventually(|| reader.is_finished()),
        "the reader hangs"
    );
    assert!(
        support::watchdog::is_mounted(&mount_point),
        "the folder below the mount is exposed"
    );
    drop(device);
    let device = world.mount();
    assert_eq!(names(&mount_point), ["f"]);
    world.shut_down(device);
}

/// An ext4 file system in a file on a tmpfs that is too small for it. Dropping it unmounts both.
struct FailingDisk {
    host: PathBuf,
    mount_point: PathBuf,
}

impl FailingDisk {
    fn mount(host: PathBuf, mount_point: PathBuf) -> FailingDisk {
        let image = host.join("image");
        [&host, &mount_point].into_iter().for_each(|folder| {
            std::fs::create_dir_all(folder).expect("the mount point is created")
        });
        process::ok(
            "mount",
            &["-t", "tmpfs", "-o", "size=96m", "tmpfs", path_str(&host)],
            COMMAND_TIMEOUT_SECS,
        );
        let disk = FailingDisk { host, mount_point };
        std::fs::File::create(&image)
            .and_then(|file| file.set_len(256 << 20))
            .expect("the image is created");
        process::ok(
            "mkfs.ext4",
            &["-q", "-F", path_str(&image)],
            COMMAND_TIMEOUT_SECS,
        );
        process::ok(
            "mount",
            &["-o", "loop", path_str(&image), path_str(&disk.mount_point)],
            COMMAND_TIMEOUT_SECS,
        );
        disk
    }

    /// From now on, every write to a new block fails.
    fn fail(&self) {
        let mut filler =
            std::fs::File::create(self.host.join("filler")).expect("the file is created");
        while filler.write_all(&[1; 4096]).is_ok() {}
    }
}

impl Drop for FailingDisk {
    fn drop(&mut self) {
        for mount_point in [&self.mount_point, &self.host] {
            let _ = process::run(
                Command::new("umount").arg("-l").arg(mount_point),
                COMMAND_TIMEOUT_SECS,
            );
        }
    }
}

#[test]
fn failing_disk_is_reported_and_blocks_nothing() {
    if let Some(reason) = missing_requirement(true, &["mkfs.ext4", "mount", "umount", "df", "ls"]) {
        return skip(&reason);
    }
    if !support::is_root() {
        return skip("only root can mount a disk that fails");
    }
    let env = TestEnv::new().with_mount(MOUNT_TIMEOUT_SECS);
    let disk = FailingDisk::mount(env.path("host"), env.data_dir());
    let server = env.start();
    fs::write(env.project_root().join("before"), "kept").expect("the file is written");
    disk.fail();
    // The first writes may still fit into the kernel's memory. But fsync must not succeed once the
    // disk has failed.
    let write_and_sync = |number: u32| {
        let mut file = std::fs::File::create(env.project_root().join(format!("f{number}")))?;
        file.write_all(&[7; 100_000])?;
        file.sync_all()
    };
    assert!(
        (0..1000).any(|number| write_and_sync(number).is_err()),
        "the failed disk accepted every write"
    );
    assert!(
        write_and_sync(1000).is_err(),
        "fsync succeeded on a failed disk"
    );
    let put = server
        .client()
        .send("PUT", "/dav/home/put", &[], b"x")
        .expect("the server responds");
    assert!(
        matches!(put.status, 500..=599),
        "{} {}",
        put.status,
        put.text()
    );
    run_without_hanging("df", &[path_str(&env.project_root())]);
    run_without_hanging("df", &[]);
    run_without_hanging("ls", &["-l", path_str(&env.project_root())]);
    assert_eq!(run_without_hanging("ls", &["/"]), 0);
    assert_eq!(
        run_without_hanging("umount", &["-l", path_str(&env.mount_point())]),
        0
    );
    server.kill();
    env.assert_no_panic();
}

#[test]
fn half_written_files_neither_delay_shutdown_nor_get_lost() {
    let Some(world) = RemoteWorld::with_mount_args(&ENDLESS_READ_DEADLINE) else {
        return;
    };
    let old = world.random_bytes(4 * MIB);
    let offset = MIB as usize;
    ["changed", "longer"]
        .iter()
        .for_each(|name| world.put(name, &old));
    let device = world.mount();
    assert_eq!(names(&world.device.project_root()), ["changed", "longer"]);
    let open = |name| {
        std::fs::File::options()
            .write(true)
            .open(world.file(name))
            .expect("the file opens")
    };
    let changed = open("changed");
    let longer = open("longer");
    freeze(world.server().id());
    // The data around these writes is only on the server.
    changed
        .write_all_at(b"half-written", MIB)
        .expect("bytes were accepted");
    longer
        .write_all_at(b"at the end", 5 * MIB)
        .expect("bytes were accepted");
    signal(device.id(), libc::SIGTERM);
    assert_exits(&device);
    let log = world.device.log();
    assert!(log.contains("changed (incomplete 1)"), "{log}");
    drop((changed, longer, device));
    signal(world.server().id(), libc::SIGCONT);

    let device = world.mount();
    assert_eq!(
        names(&world.device.project_root()),
        ["changed", "changed (incomplete 1)", "longer"]
    );
    let read = |name| world.read(name).expect("the file is read");
    assert!(read("longer") == [&old[..], &vec![0; offset], b"at the end"].concat());
    assert!(read("changed") == old);
    let kept = read("changed (incomplete 1)");
    assert_eq!(kept.len(), old.len());
    assert_eq!(&kept[offset..offset + 12], b"half-written");
    // The chunk around the write is missing; all others are there.
    assert!(kept[..16] == old[..16] && kept[3 * offset..] == old[3 * offset..]);
    world.shut_down(device);
}
