//! Measures what a device with many projects costs beside a device with one, how its projects
//! share a bandwidth limit, and what a move between projects takes.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use crate::contender::{Server, ServerKind, output};
use crate::device::{Device, LoggedInDevice};
use crate::http::{Body, Connection};
use crate::machine::{MIB, fresh_bytes, memory, sleep, wait_until};
use crate::options::Options;
use crate::slow_link::SlowLink;
use crate::table::Table;

const PROJECTS: usize = 20;
/// The contenders, each with its number of projects.
const CONTENDERS: [(&str, usize); 2] = [("larder", PROJECTS), ("one project", 1)];
/// Long enough for the connections of the startup to be closed.
const IDLE_TIME: Duration = Duration::from_secs(75);
/// The size of the file that each project transfers.
const FILE_BYTES: u64 = 32 * MIB;
const LIMIT_MIB_PER_S: u64 = 16;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of subfolders in a moved folder, at the default size.
const MOVED_FOLDERS: usize = 100;
const FILES_PER_FOLDER: usize = 100;
const MOVED_FILE_BYTES: u64 = 2_000_000;
const HOME_RTT: Duration = Duration::from_millis(30);
/// 50 Mbit/s down and 10 Mbit/s up.
const HOME_BYTES_PER_S: [f64; 2] = [6.25e6, 1.25e6];
/// A device has caught up once its link has been idle for this long.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// Runs the `projects` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    measure_moves(options, table)?;
    measure_costs(options, table)?;
    measure_limits(options, table)
}

/// Returns the number of files in a moved folder.
pub fn moved_files(options: &Options) -> usize {
    options.count(MOVED_FOLDERS).max(1) * FILES_PER_FOLDER
}

/// Moves online-only folders to another project over a home connection. The traffic includes what
/// a connected device needs to catch up.
fn measure_moves(options: &Options, table: &mut Table) -> io::Result<()> {
    let mut server = start_server(options, "server-moves", 2)?;
    server.url_prefix = "/dav".to_owned();
    let mut owner = Connection::connect(&server)?;
    for folder in ["/home/trip", "/home/trip/0"] {
        let response = owner.request("MKCOL", folder, "", Body::Empty)?;
        response.success("MKCOL")?;
    }
    for number in 0..FILES_PER_FOLDER {
        let path = format!("/home/trip/0/{number}.jpg");
        let response = owner.put(&path, &fresh_bytes(MOVED_FILE_BYTES))?;
        response.success("PUT")?;
    }
    for number in 1..options.count(MOVED_FOLDERS) {
        owner.copy_or_move("COPY", "/home/trip/0", &format!("/home/trip/{number}"))?;
    }

    let link = SlowLink::start(server.port, HOME_RTT, Some(HOME_BYTES_PER_S))?;
    let device = Device::start(options, "mover", link.port)?;
    let settled_traffic = || {
        sleep(QUIET_TIME);
        if !wait_until(TRANSFER_TIMEOUT, || link.idle_time() >= QUIET_TIME) {
            return Err(io::Error::other("the device does not catch up"));
        }
        Ok(link.take_traffic())
    };

    for round in 0..options.rounds {
        for frontend in ["mount", "WebDAV"] {
            let [from, to] = [0, 1].map(|end| format!("{}/{frontend}-{round}", project_name(end)));
            Connection::connect(&server)?.copy_or_move(
                "COPY",
                "/home/trip",
                &format!("/{from}"),
            )?;
            settled_traffic()?;

            let start = Instant::now();
            if frontend == "mount" {
                let mount_point = &device.mounted.mount_point;
                fs::rename(mount_point.join(from), mount_point.join(to))?;
            } else {
                let mut client = Connection::connect_through(&server, link.port)?;
                client.copy_or_move("MOVE", &format!("/{from}"), &format!("/{to}"))?;
            }
            let seconds = start.elapsed().as_secs_f64();

            let traffic = settled_traffic()?;
            let traffic_mib = (traffic.down_bytes + traffic.up_bytes) as f64 / MIB as f64;
            let [time_row, traffic_row] = match frontend {
                "mount" => ["projects_mv", "projects_mv_traffic"],
                _ => ["projects_move", "projects_move_traffic"],
            };
            table.record(time_row, "larder", seconds);
            table.record(traffic_row, "larder", traffic_mib);
        }
    }
    Ok(())
}

fn measure_costs(options: &Options, table: &mut Table) -> io::Result<()> {
    let mut running = Vec::new();
    for (name, count) in CONTENDERS {
        let server = start_server(options, &format!("server-{count}"), count)?;
        let LoggedInDevice { dir } =
            LoggedInDevice::start(options, &format!("device-{count}"), server.port)?;
        let mut mount = |row| {
            let start = Instant::now();
            let device = LoggedInDevice { dir: dir.clone() }.mount(options, server.port);
            table.record(row, name, start.elapsed().as_secs_f64() * 1000.0);
            device
        };

        let mut device = mount("projects_first_mount")?;
        for _ in 0..options.rounds {
            device.run(&["push", &device.mount_point(), "--wait"])?;
            drop(device);
            device = mount("projects_mount")?;
        }
        running.push((name, device, server));
    }

    sleep(IDLE_TIME);
    let sockets = output(Command::new("ss").args(["-Htnp", "state", "established"]))?;
    for (name, device, _) in &running {
        let pid = device.mounted.pid();
        let connections = sockets.matches(&format!("pid={pid},")).count();
        table.record("projects_memory", name, memory(pid).current_mib);
        table.record("projects_connections", name, connections as f64);
    }
    Ok(())
}

/// Uploads a file to each project from one device, and then reads the files on another.
fn measure_limits(options: &Options, table: &mut Table) -> io::Result<()> {
    let server = start_server(options, "server-limits", PROJECTS)?;
    let limit = format!("{LIMIT_MIB_PER_S}MiB/s");

    let writer = Device::start(options, "writer", server.port)?;
    writer.run(&["limit", &writer.mount_point(), "--up", &limit])?;
    writer.run(&["pause", &writer.mount_point()])?;
    for number in 0..PROJECTS {
        let project = writer.mounted.mount_point.join(project_name(number));
        fs::write(project.join("file"), fresh_bytes(FILE_BYTES))?;
    }
    writer.run(&["resume", &writer.mount_point()])?;
    let (error, share) = transfer_in_all_projects(&writer, |project| {
        writer.run(&["push", &project.display().to_string(), "--wait"])?;
        Ok(())
    })?;
    table.record("projects_up_error", "larder", error);
    table.record("projects_up_share", "larder", share);
    drop(writer);

    let reader = Device::start(options, "reader", server.port)?;
    reader.run(&["limit", &reader.mount_point(), "--down", &limit])?;
    let (error, share) =
        transfer_in_all_projects(&reader, |project| fs::read(project.join("file")).map(drop))?;
    table.record("projects_down_error", "larder", error);
    table.record("projects_down_share", "larder", share);
    Ok(())
}

/// Runs `transfer` in all projects at once. Returns the deviation of the total rate from the limit
/// in percent, and the mean rate of the slowest project divided by that of the fastest.
fn transfer_in_all_projects(
    device: &Device,
    transfer: impl Fn(&Path) -> io::Result<()> + Sync,
) -> io::Result<(f64, f64)> {
    device.mounted.arm_watchdog(TRANSFER_TIMEOUT);
    let start = Instant::now();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for number in 0..PROJECTS {
            let project = device.mounted.mount_point.join(project_name(number));
            let transfer = &transfer;
            threads.push(scope.spawn(move || transfer(&project).map(|()| start.elapsed())));
        }

        let mut times = Vec::new();
        for thread in threads {
            times.push(thread.join().expect("a transfer does not panic")?);
        }
        times.sort();

        let (fastest, slowest) = (times[0], times[PROJECTS - 1]);
        let rate = (PROJECTS as u64 * FILE_BYTES) as f64 / slowest.as_secs_f64();
        let error = (rate / (LIMIT_MIB_PER_S * MIB) as f64 - 1.0).abs() * 100.0;
        Ok((error, fastest.div_duration_f64(slowest)))
    })
}

/// Starts a server whose owner has `count` projects.
fn start_server(options: &Options, name: &str, count: usize) -> io::Result<Server> {
    let dir = options.scratch.join(name);
    let server = Server::start(ServerKind::Larder, &options.larder, &dir, &[])?;

    let mut owner = Connection::connect(&server)?;
    owner
        .request("DELETE", "/api/projects/private", "", Body::Empty)?
        .success("DELETE")?;
    for number in 1..count {
        let name = project_name(number);
        owner.post_json("/api/projects", &format!(r#"{{"name":"{name}"}}"#))?;
    }
    Ok(server)
}

fn project_name(number: usize) -> String {
    match number {
        0 => "home".to_owned(),
        _ => format!("project-{number}"),
    }
}
