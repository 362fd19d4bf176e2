//! Measures how quickly Larder reacts to events such as a rule change, a revocation or a signal.
//! The system tests check that these reactions happen, but do not time them.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use larder_core::{DrivePath, NodeKind};
use larder_policy::selective_sync::{MAX_RULES, Rules};

use crate::contender::{Server, ServerKind, output};
use crate::device::{self, Device};
use crate::http::{Body, Connection, run_on};
use crate::machine::{MIB, sleep, wait_until};
use crate::options::Options;
use crate::slow_link::SlowLink;
use crate::table::Table;
use crate::work_remote::{make_folder, put};
use crate::work_upload::field;
use crate::work_watchers::add_member;

/// Timeout for a reaction.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a read or a download to reach the point where it has to wait.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The file that every server starts with.
const FILE: &str = "film";
const FILE_BYTES: u64 = 8 * MIB;
/// Changes on the server. Half of them add a file, and half replace one.
const CHANGES: u64 = 100;
const BLOCKED_READERS: usize = 4;

const FLOOD_TIME: Duration = Duration::from_secs(3);
const FLOOD_CONNECTIONS: usize = 8;
/// Nesting depth of the folder that the flood lists.
const FLOOD_DEPTH: usize = 1000;
/// Number of shared locks on that folder, and of files in it.
const FLOOD_LOCKS: usize = 100;
const SHARED_LOCK: &[u8] = b"<lockinfo xmlns=\"DAV:\"><lockscope><shared/></lockscope>\
                             <locktype><write/></locktype></lockinfo>";

type Workload = fn(&Fixture) -> io::Result<Duration>;

/// The workloads, each with the id of its row.
const WORKLOADS: [(&str, Workload); 9] = [
    ("latency_placement", apply_many_rules),
    ("latency_rule", change_rule),
    ("latency_changes", change_files),
    ("latency_revoke", revoke_device),
    ("latency_limit", lift_limit),
    ("latency_offline", read_offline),
    ("latency_exit", exit_with_blocked_reads),
    ("latency_parcel", download_parcel),
    ("latency_flood", put_during_flood),
];

/// Runs the `latency` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    for round in 0..options.rounds {
        eprintln!("latency: round {} of {}", round + 1, options.rounds);
        for (row, workload) in WORKLOADS {
            let fixture = Fixture::start(options, format!("{row}-{round}"))?;
            match workload(&fixture) {
                Ok(time) => table.record(row, "larder", time.as_secs_f64() * 1000.0),
                Err(error) => table.fail(format!("{row} failed: {error}")),
            }
        }
    }
    Ok(())
}

/// A new server for one measurement.
struct Fixture<'a> {
    options: &'a Options,
    /// The name of the server's folder in the scratch folder.
    name: String,
    server: Server,
}

impl Fixture<'_> {
    fn start(options: &Options, name: String) -> io::Result<Fixture<'_>> {
        let dir = options.scratch.join(&name);
        let server = Server::start(ServerKind::Larder, &options.larder, &dir, &[])?;
        put(&server, &format!("/{FILE}"), FILE_BYTES)?;
        Ok(Fixture {
            options,
            name,
            server,
        })
    }

    /// Starts a device that reaches the server through `port`. Also returns the path of [`FILE`] in
    /// its mount, where the file's attributes are cached but its content is not.
    fn mount(&self, port: u16) -> io::Result<(Device, PathBuf)> {
        let device = Device::start(self.options, &format!("{}/device", self.name), port)?;
        device.mounted.arm_watchdog(2 * TIMEOUT);
        let file = device.mounted.folder.join(FILE);
        fs::metadata(&file)?;
        Ok((device, file))
    }

    /// Runs a `larder` command as the operator of the server.
    fn run_on_server(&self, arguments: &[&str]) -> io::Result<String> {
        let dir = self.options.scratch.join(&self.name);
        let mut command = device::command(&self.options.larder, &dir);
        output(command.arg("--data").arg(dir.join("data")).args(arguments))
    }

    /// Returns the id of the only device.
    fn device_id(&self) -> io::Result<String> {
        let devices = self.run_on_server(&["access", "list", "--json"])?;
        Ok(field(&devices, "id")?.to_owned())
    }
}

/// Waits until `is_done` returns true, and returns the time since `start`.
fn time_until(start: Instant, is_done: impl FnMut() -> bool) -> io::Result<Duration> {
    if wait_until(TIMEOUT, is_done) {
        Ok(start.elapsed())
    } else {
        Err(io::Error::other(format!("no reaction within {TIMEOUT:?}")))
    }
}

fn fails_with<T>(result: io::Result<T>, kind: ErrorKind) -> bool {
    result.is_err_and(|error| error.kind() == kind)
}

fn change_rule(fixture: &Fixture) -> io::Result<Duration> {
    let (_device, file) = fixture.mount(fixture.server.port)?;
    let id = fixture.device_id()?;

    let start = Instant::now();
    fixture.run_on_server(&["rules", "--device", &id, "add", "exclude", FILE])?;
    time_until(start, || {
        fails_with(fs::metadata(&file), ErrorKind::NotFound)
    })
}

fn change_files(fixture: &Fixture) -> io::Result<Duration> {
    const OLD_BYTES: u64 = 1000;
    const NEW_BYTES: u64 = 2000;

    for number in (0..CHANGES).step_by(2) {
        put(&fixture.server, &format!("/{number}"), OLD_BYTES)?;
    }
    let (device, _) = fixture.mount(fixture.server.port)?;
    let stat = |number: u64| fs::metadata(device.mounted.folder.join(number.to_string()));
    // Cache the old attributes in the kernel, so that the device has to invalidate them.
    for number in (0..CHANGES).step_by(2) {
        stat(number)?;
    }

    for number in 0..CHANGES {
        put(&fixture.server, &format!("/{number}"), NEW_BYTES)?;
    }
    time_until(Instant::now(), || {
        (0..CHANGES).all(|number| stat(number).is_ok_and(|file| file.len() == NEW_BYTES))
    })
}

fn revoke_device(fixture: &Fixture) -> io::Result<Duration> {
    let (_device, file) = fixture.mount(fixture.server.port)?;
    let path = format!("/api/tokens/{}", fixture.device_id()?);
    let mut owner = Connection::connect(&fixture.server)?;

    let start = Instant::now();
    owner
        .request("DELETE", &path, "", Body::Empty)?
        .success("DELETE")?;
    time_until(start, || {
        fails_with(fs::read(&file), ErrorKind::PermissionDenied)
    })
}

fn lift_limit(fixture: &Fixture) -> io::Result<Duration> {
    // The link only counts bytes.
    let link = SlowLink::start(fixture.server.port, Duration::ZERO, None)?;
    let (device, file) = fixture.mount(link.port)?;
    device.run(&["limit", &device.folder(), "--down", "64KiB/s"])?;
    device.run(&["fetch", &file.display().to_string()])?;
    sleep(SETTLE_TIME);
    if link.take_traffic().down_bytes > FILE_BYTES / 2 {
        return Err(io::Error::other("the download was not limited"));
    }

    let start = Instant::now();
    device.run(&["limit", &device.folder(), "--down", "off"])?;
    let mut received_bytes = 0;
    time_until(start, || {
        received_bytes += link.take_traffic().down_bytes;
        received_bytes >= MIB
    })
}

fn read_offline(fixture: &Fixture) -> io::Result<Duration> {
    let (device, file) = fixture.mount(fixture.server.port)?;
    device.run(&["pause", &device.mount_point()])?;

    time_until(Instant::now(), || {
        fails_with(fs::read(&file), ErrorKind::TimedOut)
    })
}

fn exit_with_blocked_reads(fixture: &Fixture) -> io::Result<Duration> {
    let (mut device, file) = fixture.mount(fixture.server.port)?;
    let _suspended = fixture.server.process.suspend()?;

    thread::scope(|scope| {
        let readers = [(); BLOCKED_READERS].map(|()| scope.spawn(|| fs::read(&file)));
        sleep(SETTLE_TIME);
        if readers.iter().any(thread::ScopedJoinHandle::is_finished) {
            return Err(io::Error::other("a read did not block"));
        }

        let start = Instant::now();
        device.mounted.terminate();
        Ok(start.elapsed())
    })
}

fn download_parcel(fixture: &Fixture) -> io::Result<Duration> {
    let mut owner = Connection::connect(&fixture.server)?;
    let parcel = format!(r#"{{"path":"{FILE}","parcel":true}}"#);
    let created = owner.post_json("/api/projects/home/shares", &parcel)?;
    let link = format!("/s/{}/{FILE}", field(&created, "token")?);

    let mut guest = Connection::connect_with(&fixture.server, None)?;
    guest.get(&link, &mut |_| Ok(()))?;
    time_until(Instant::now(), || {
        let response = owner.request("PROPFIND", &format!("/{FILE}"), "Depth: 0\r\n", Body::Empty);
        response.is_ok_and(|response| response.status == 404)
    })
}

/// Returns the time of the owner's slowest PUT.
fn put_during_flood(fixture: &Fixture) -> io::Result<Duration> {
    let server = &fixture.server;
    let folder = make_expensive_folder(server)?;
    let mut owner = Connection::connect(server)?;
    let member = add_member(&mut owner, "member")?;
    let connections = (0..FLOOD_CONNECTIONS)
        .map(|_| Connection::connect_with(server, Some(&member)))
        .collect::<io::Result<_>>()?;

    thread::scope(|scope| {
        let flood = scope.spawn(|| run_on(connections, |_, http| list_repeatedly(http, &folder)));
        let mut slowest = Duration::ZERO;
        while !flood.is_finished() {
            let start = Instant::now();
            owner.put("/note", b"a line")?.success("PUT")?;
            slowest = slowest.max(start.elapsed());
        }

        flood
            .join()
            .map_err(|_| io::Error::other("the flood panicked"))??;
        Ok(slowest)
    })
}

/// Creates a deeply nested folder whose listing repeats every lock for every file. Returns its
/// path.
fn make_expensive_folder(server: &Server) -> io::Result<String> {
    let mut folder = String::from("/");
    for _ in 0..FLOOD_DEPTH {
        folder += "d/";
        make_folder(server, &folder)?;
    }
    for number in 0..FLOOD_LOCKS {
        put(server, &format!("{folder}{number}"), 0)?;
    }

    let mut owner = Connection::connect(server)?;
    for _ in 0..FLOOD_LOCKS {
        owner
            .request("LOCK", &folder, "", Body::Bytes(SHARED_LOCK))?
            .success("LOCK")?;
    }
    Ok(folder)
}

fn list_repeatedly(http: &mut Connection, folder: &str) -> io::Result<()> {
    let start = Instant::now();
    while start.elapsed() < FLOOD_TIME {
        http.request("PROPFIND", folder, "Depth: 1\r\n", Body::Empty)?
            .success("PROPFIND")?;
    }
    Ok(())
}

/// Returns the mean time that the largest rule set takes for a path that no rule matches.
fn apply_many_rules(_: &Fixture) -> io::Result<Duration> {
    const REPETITIONS: u32 = 1000;
    let rule = |number| match number % 20 {
        0 => format!("exclude *-{number}.bak\n"),
        _ => format!("exclude Projects/customer-{number}/old\n"),
    };
    let text: String = (0..MAX_RULES).map(rule).collect();
    let rules: Rules = text.parse().map_err(io::Error::other)?;
    let path = DrivePath::parse("Projects/customer-77/reports/2024/march/numbers.ods");
    let path = path.map_err(io::Error::other)?;

    let start = Instant::now();
    for _ in 0..REPETITIONS {
        std::hint::black_box(rules.placement(&path, NodeKind::File));
    }
    Ok(start.elapsed() / REPETITIONS)
}
