//! Tests that a server that is stopped blocks no program outside of its mount: not `larder status`, not a
//! listing elsewhere, not `umount -l`.

#![cfg(target_os = "linux")]

mod changes;

use crate::support;
use crate::support::process::{self, signal};
use crate::support::remote::{MIB, World, errno, names};
use crate::support::server::{Place, Server};
use crate::support::{lacking, skip};
use larder_testkit::load::assert_within;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Time limit of a mount in these tests, in seconds.
const LIMIT_S: u64 = 280;
/// Time limit of a command, in seconds; one that takes longer hangs.
const RETURNS_S: u64 = 60;

/// Runs a command that must return, whatever its result.
#[track_caller]
fn returns(program: &str, arguments: &[&str]) -> i32 {
    let done = process::run(Command::new(program).args(arguments).current_dir("/"), RETURNS_S);
    assert!(done.status.is_some(), "{program} hangs: {done}");
    done.code()
}

/// Stops a server, and waits until each of its threads has stopped. Until then, a thread might still accept a
/// request, which would then wait for it.
fn stop(server: i32) {
    signal(server, libc::SIGSTOP);
    let threads = || fs::read_dir(format!("/proc/{server}/task")).expect("the server runs");
    let runs = |thread: std::io::Result<fs::DirEntry>| {
        let stat = fs::read_to_string(thread.expect("the entry is readable").path().join("stat"))
            .unwrap_or_default();
        !stat.rsplit(')').next().is_some_and(|rest| rest.trim_start().starts_with('T'))
    };
    let mut looks = 0;
    while threads().any(runs) {
        assert!(looks < RETURNS_S * 10, "does not stop");
        looks += 1;
        assert_eq!(returns("sleep", &["0.1"]), 0);
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a temporary folder has a plain name")
}

#[test]
fn a_stopped_server_is_named_and_can_resume() {
    if let Some(why) = lacking(true, &["umount"]) {
        return skip(&why);
    }
    let place = Place::new().mounted(LIMIT_S);
    let server = place.start();
    let file = place.mount().join("f");
    fs::write(&file, "before").expect("the file is written");
    stop(server.id());
    assert_eq!(returns("ls", &[text(&place.data())]), 0);
    let status = place.run(&["status"], RETURNS_S);
    assert!(status.code() == 75 && status.stderr.contains("kill -CONT"), "{status}");
    signal(server.id(), libc::SIGCONT);
    assert_eq!(fs::read_to_string(&file).expect("the server resumed"), "before");
    fs::write(&file, "after").expect("the file is written");
    assert_eq!(fs::read_to_string(&file).expect("the file is read"), "after");
}

#[test]
fn a_stopped_server_can_be_unmounted() {
    if let Some(why) = lacking(true, &["umount"]) {
        return skip(&why);
    }
    if !support::is_root() {
        return skip("umount(8) needs root");
    }
    let place = Place::new().mounted(LIMIT_S);
    let server = place.start();
    fs::write(place.mount().join("f"), "before").expect("the file is written");
    stop(server.id());
    assert_eq!(returns("umount", &["-l", text(&place.mount())]), 0);
    assert!(!support::watchdog::is_mounted(&place.mount()));
    returns("df", &[]);
    signal(server.id(), libc::SIGCONT);
}

/// Returns the threads of a process that wait in the kernel and cannot be interrupted.
fn stuck(process: i32) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{process}/task"));
    let threads = threads.into_iter().flatten().flatten().map(|thread| thread.path().display().to_string());
    let named = |thread: String| fs::read_to_string(format!("{thread}/comm")).unwrap_or(thread);
    threads.filter(|thread| state(thread) == Some('D')).map(named).collect()
}

/// Asserts that no thread of a process stays in this state. One that waits for the disk continues soon.
#[track_caller]
fn assert_nothing_stuck(process: i32) {
    assert!(support::soon(|| stuck(process).is_empty()), "{:?}", stuck(process));
}

/// Returns the state of a thread, as in ps(1).
fn state(thread: &str) -> Option<char> {
    let stat = fs::read_to_string(format!("{thread}/stat")).ok()?;
    stat.rsplit(')').next()?.trim_start().chars().next()
}

/// Runs `work`, which has to wait for the server, on a thread of its own. Returns once it waits.
#[track_caller]
fn start_waiting<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let (started, is_started) = std::sync::mpsc::channel();
    let worker = std::thread::spawn(move || {
        let thread = rustix::thread::gettid().as_raw_nonzero();
        started.send(format!("/proc/self/task/{thread}")).expect("the test waits");
        work()
    });
    let thread = is_started.recv().expect("the thread starts");
    assert!(support::soon(|| matches!(state(&thread), Some('S' | 'D'))), "it needs what is not there");
    worker
}

/// Reads a file, and repeats the read after each timeout, until it ends in another way. Returns once the read
/// is waiting.
#[track_caller]
fn read_on(path: PathBuf) -> JoinHandle<()> {
    let file = File::open(path).expect("the file opens");
    start_waiting(move || while errno(file.read_at(&mut [0; 4096], 0)) == Some(libc::ETIMEDOUT) {})
}

/// Number of changes by the server, each of which adds a file or replaces a content.
const CHANGES: usize = 100;
/// Maximum time until a device shows them on an idle machine.
const SHOWN_WITHIN: Duration = Duration::from_secs(1);
/// Maximum time for a process to exit after SIGTERM on an idle machine.
const ENDS_WITHIN: Duration = Duration::from_secs(5);

/// Asserts that a device ends in the promised time. It got SIGTERM at `asked`.
#[track_caller]
fn assert_ends(device: &Server, asked: Instant) {
    assert!(support::soon(|| !device.lives()), "{:?}", stuck(device.id()));
    assert_within(asked.elapsed(), ENDS_WITHIN, "the end of the device");
}

#[test]
fn changes_appear_while_reads_wait() {
    let Some(world) = World::with(&["--paused-reads", "wait"]) else { return };
    let own = |number: usize| format!("f{number:03}");
    (0..CHANGES).step_by(2).for_each(|number| world.put(&own(number), &world.random_bytes(300_000)));
    let device = world.mount();
    assert_eq!(names(&world.device.mount()).len(), CHANGES / 2);
    world.device.run(&["pause", "--all"], 30).ok();
    // Many reads wait, each with locked pages in the kernel, while other files are open for writing.
    let waiting = (0..CHANGES).step_by(10).map(|number| world.file(&own(number)));
    let writing = (2..CHANGES).step_by(20).map(|number| world.file(&own(number)));
    let open = |path| std::fs::File::options().write(true).open(path).expect("the file opens");
    let writing: Vec<std::fs::File> = writing.map(open).collect();
    let waiting: Vec<_> = waiting.map(read_on).collect();
    let mut client = world.server().client();
    for number in 0..CHANGES {
        client.ok("PUT", &format!("/dav/home/{}", own(number)), &[], &vec![7; 1000 + number]);
    }
    let size = |number: usize| std::fs::metadata(world.file(&own(number))).map_or(0, |file| file.len());
    let show =
        || names(&world.device.mount()).len() == CHANGES && (0..CHANGES).all(|n| size(n) == 1000 + n as u64);
    let changed = Instant::now();
    assert!(support::soon(show), "{:?}", (0..CHANGES).map(size).collect::<Vec<_>>());
    assert_within(changed.elapsed(), SHOWN_WITHIN, "showing the changes");
    assert!(waiting.iter().all(|reader| !reader.is_finished()), "a reader did not wait");
    assert_nothing_stuck(device.id());

    let asked = Instant::now();
    signal(device.id(), libc::SIGTERM);
    drop(writing);
    assert_ends(&device, asked);
    assert!(support::soon(|| waiting.iter().all(|reader| reader.is_finished())), "a reader hangs");
    assert!(!support::watchdog::is_mounted(&world.device.mount()));
}

#[test]
fn a_device_ends_in_time_while_reads_wait() {
    // The reads would wait much longer than the device may take.
    let Some(world) = World::with(&["--reader-deadline", "100"]) else { return };
    world.put("f", &world.random_bytes(MIB));
    world.put("g", b"small");
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["f", "g"]);
    assert_eq!(world.read("g").expect("the file is read"), b"small");
    stop(world.server().id());
    let readers: Vec<_> = (0..4).map(|_| read_on(world.file("f"))).collect();
    fs::write(world.file("g"), "written here").expect("the file is written");
    assert_eq!(world.read("g").expect("the file is read"), b"written here");
    assert!(readers.iter().all(|reader| !reader.is_finished()));
    assert_nothing_stuck(device.id());
    let asked = Instant::now();
    signal(device.id(), libc::SIGTERM);
    assert_ends(&device, asked);
    assert!(support::soon(|| readers.iter().all(|reader| reader.is_finished())), "a reader hangs");
    assert!(!support::watchdog::is_mounted(&world.device.mount()));
    signal(world.server().id(), libc::SIGCONT);
}

#[test]
fn a_device_killed_while_reads_wait_can_mount_again() {
    let Some(world) = World::with(&["--paused-reads", "wait"]) else { return };
    world.put("f", &world.random_bytes(MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["f"]);
    world.device.run(&["pause", "--all"], 30).ok();
    let reader = read_on(world.file("f"));
    let len = 2 * MIB;
    world.put("f", &world.random_bytes(len));
    let size = || std::fs::metadata(world.file("f")).expect("the file exists").len();
    assert!(support::soon(|| size() == len), "it does not show");
    signal(device.id(), libc::SIGKILL);
    let point = world.device.mount();
    assert!(support::soon(|| reader.is_finished()), "it hangs");
    assert!(support::watchdog::is_mounted(&point), "the folder below the mount is exposed");
    drop(device);
    let device = world.mount();
    assert_eq!(names(&point), ["f"]);
    world.end(device);
}

/// An ext4 file system in a file on a tmpfs that is too small for it. Dropping it unmounts both.
struct FailingDisk {
    host: PathBuf,
    point: PathBuf,
}

impl FailingDisk {
    fn mount(host: PathBuf, point: PathBuf) -> FailingDisk {
        let image = host.join("image");
        [&host, &point]
            .into_iter()
            .for_each(|folder| std::fs::create_dir_all(folder).expect("the mount point is created"));
        process::ok("mount", &["-t", "tmpfs", "-o", "size=96m", "tmpfs", text(&host)], RETURNS_S);
        let disk = FailingDisk { host, point };
        std::fs::File::create(&image).and_then(|file| file.set_len(256 << 20)).expect("the image is created");
        process::ok("mkfs.ext4", &["-q", "-F", text(&image)], RETURNS_S);
        process::ok("mount", &["-o", "loop", text(&image), text(&disk.point)], RETURNS_S);
        disk
    }

    /// From now on, every write to a new block fails.
    fn fail(&self) {
        let mut filler = std::fs::File::create(self.host.join("filler")).expect("the file is created");
        while filler.write_all(&[1; 4096]).is_ok() {}
    }
}

impl Drop for FailingDisk {
    fn drop(&mut self) {
        for point in [&self.point, &self.host] {
            let _ = process::run(Command::new("umount").arg("-l").arg(point), RETURNS_S);
        }
    }
}

#[test]
fn a_failing_disk_blocks_no_program_and_is_reported() {
    if let Some(why) = lacking(true, &["mkfs.ext4", "mount", "umount", "df", "ls"]) {
        return skip(&why);
    }
    if !support::is_root() {
        return skip("only root can mount a disk that fails");
    }
    let place = Place::new().mounted(LIMIT_S);
    let disk = FailingDisk::mount(place.path("host"), place.data());
    let server = place.start();
    fs::write(place.mount().join("before"), "kept").expect("the file is written");
    disk.fail();
    // The first writes may still fit into the kernel's memory. But fsync must not succeed once the disk has
    // failed.
    let synced = |number: u32| {
        let mut file = std::fs::File::create(place.mount().join(format!("f{number}")))?;
        file.write_all(&[7; 100_000])?;
        file.sync_all()
    };
    assert!((0..1000).any(|number| synced(number).is_err()), "the failed disk accepted every write");
    assert!(synced(1000).is_err(), "durable on a disk that failed");
    let put = server.client().send("PUT", "/dav/home/put", &[], b"x").expect("the server answers");
    assert!(matches!(put.status, 500..=599), "{} {}", put.status, put.text());
    returns("df", &[text(&place.mount())]);
    returns("df", &[]);
    returns("ls", &["-l", text(&place.mount())]);
    assert_eq!(returns("ls", &["/"]), 0);
    assert_eq!(returns("umount", &["-l", text(&place.mount())]), 0);
    server.kill();
    place.assert_no_panic();
}

#[test]
fn half_written_files_do_not_delay_the_end_or_get_lost() {
    let Some(world) = World::impatient() else { return };
    let old = world.random_bytes(4 * MIB);
    let at = MIB as usize;
    ["changed", "longer"].iter().for_each(|name| world.put(name, &old));
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["changed", "longer"]);
    let open = |name| std::fs::File::options().write(true).open(world.file(name)).expect("the file opens");
    let changed = open("changed");
    let longer = open("longer");
    stop(world.server().id());
    // The data around these writes is only at the server.
    changed.write_all_at(b"half-written", MIB).expect("bytes were accepted");
    longer.write_all_at(b"at the end", 5 * MIB).expect("bytes were accepted");
    let asked = Instant::now();
    signal(device.id(), libc::SIGTERM);
    assert_ends(&device, asked);
    let log = world.device.log();
    assert!(log.contains("changed (kept 1)"), "{log}");
    drop((changed, longer, device));
    signal(world.server().id(), libc::SIGCONT);

    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["changed", "changed (kept 1)", "longer"]);
    // A read fails if the machine pauses for longer than this mount waits for the server.
    let read = |name| {
        let mut content = None;
        support::soon(|| {
            content = world.read(name).ok();
            content.is_some()
        });
        content.expect("the file is read")
    };
    assert!(read("longer") == [&old[..], &vec![0; at], b"at the end"].concat());
    assert!(read("changed") == old);
    let kept = read("changed (kept 1)");
    assert_eq!(kept.len(), old.len());
    assert_eq!(&kept[at..at + 12], b"half-written");
    // The chunk around the write is missing; all others are there.
    assert!(kept[..16] == old[..16] && kept[3 * at..] == old[3 * at..]);
    world.end(device);
}
