//! Benchmarks a device that mounts a server's project: time to first listing, reads, pushes,
//! fetches and memory use. The `published` module covers device-hosted files.

mod published;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::contender::{PASSWORD, Server, ServerKind, find_executable};
use crate::device::{Device, LoggedInDevice, rclone};
use crate::git;
use crate::http::{Body, Connection};
use crate::machine::{
    MIB, cpu_seconds, fill, fresh_bytes, fresh_seed, memory, page_aligned, reset_peak, sleep,
    wait_until,
};
use crate::mounting::Mounted;
use crate::options::Options;
use crate::slow_link::{PacketLoss, SlowLink};
use crate::table::Table;
use crate::work_webdav::start;

/// Files in the large project.
const LARGE_PROJECT_FILES: usize = 1_000_000;
/// Files per folder in the large project.
const FOLDER_FILES: usize = 1000;
/// The round-trip time to the distant server.
const RTT: Duration = Duration::from_millis(40);
/// The bandwidth of the slow link: 100 Mbit/s.
const SLOW_LINK_BYTES_PER_S: f64 = 12_500_000.0;
/// Bytes read over the slow link.
const SLOW_LINK_READ_BYTES: u64 = 64 * MIB;
/// The number of files fetched at once, and their size in bytes.
const FETCH_WORKLOAD: (usize, u64) = (100, 16 * MIB);
/// Timeout after which the watchdog aborts a workload.
const WORK_TIMEOUT: Duration = Duration::from_secs(300);
/// Time allowed for a device to store a file's last chunks after the read has finished.
const STORE_TIME: Duration = Duration::from_secs(1);
/// The size of one `read`.
const BLOCK_BYTES: usize = 1 << 20;

/// One round of a workload.
type Workload = fn(&Options, &Server, &mut Table, usize) -> io::Result<()>;

/// Runs the `remote` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let Some(server) = start(options, ServerKind::Larder, &[], table)? else {
        return Ok(());
    };
    let workloads: [(&str, Workload); 9] = [
        ("read", read),
        ("held", published::read),
        ("line", slow_link),
        // `git::clone` runs first, because `git::status` leaves its files in the project.
        ("git", git::clone),
        ("git", git::status),
        ("push", push),
        ("fetch", fetch),
        // These run last, because the other workloads need a small project.
        ("crowd", large_project),
        ("publish", published::start),
    ];
    for (name, work) in workloads {
        let rounds = if options.includes_workload(name) {
            options.rounds
        } else {
            0
        };
        for round in 0..rounds {
            eprintln!("remote: {name}, round {} of {rounds}", round + 1);
            if let Err(error) = work(options, &server, table, round) {
                table.fail(format!("remote: {name}: a round stopped early: {error}"));
            }
        }
    }
    Ok(())
}

/// Uploads `len` incompressible bytes.
pub fn put(server: &Server, path: &str, len: u64) -> io::Result<()> {
    let body = Body::Generated {
        length: len,
        fill: &mut |block| fill(fresh_seed(), block),
    };
    Connection::connect(server)?
        .request("PUT", path, "", body)?
        .success("PUT")
        .map(drop)
}

/// Creates a folder on the server.
pub fn make_folder(server: &Server, path: &str) -> io::Result<()> {
    Connection::connect(server)?
        .request("MKCOL", path, "", Body::Empty)?
        .success("MKCOL")
        .map(drop)
}

/// Reads a whole file and returns the elapsed seconds.
fn read_through(path: &Path, expected_bytes: u64) -> io::Result<f64> {
    let mut buffer = Vec::new();
    let block = page_aligned(&mut buffer, BLOCK_BYTES);
    let start = Instant::now();
    let mut file = File::open(path)?;
    let mut bytes = 0;
    loop {
        match file.read(block)? {
            0 if bytes == expected_bytes => return Ok(start.elapsed().as_secs_f64()),
            0 => {
                return Err(io::Error::other(format!(
                    "{}: ends after {bytes} bytes",
                    path.display()
                )));
            }
            read => bytes += read as u64,
        }
    }
}

/// Drops the kernel's cached pages of a file, so that the mount must read it again.
fn evict_pages(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    // SAFETY: the descriptor is open, and the call does not modify this process's memory.
    match unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) } {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(error)),
    }
}

fn read(options: &Options, server: &Server, table: &mut Table, round: usize) -> io::Result<()> {
    let name = format!("read-{round}");
    let mib = options.size_bytes as f64 / MIB as f64;
    put(server, &format!("/{name}"), options.size_bytes)?;
    if let Some(curl) = find_executable("curl", &options.tools) {
        options.prepare_machine()?;
        let url = format!("http://127.0.0.1:{}/dav/home/{name}", server.port);
        let start = Instant::now();
        let user = format!("admin:{PASSWORD}");
        let status = Command::new(curl)
            .args(["-sf", "-u", &user, "-o", "/dev/null", &url])
            .status()?;
        if status.success() {
            table.record("remote_cold", "curl", mib / start.elapsed().as_secs_f64());
        }
    }
    if let Some(peer) = rclone(options, &format!("rclone-{round}"), server.port)? {
        options.prepare_machine()?;
        peer.arm_watchdog(WORK_TIMEOUT);
        let seconds = read_through(&peer.folder.join(&name), options.size_bytes)?;
        table.record("remote_cold", "rclone mount", mib / seconds);
        peer.disarm_watchdog();
    }
    let device = Device::start(options, &format!("device-read-{round}"), server.port)?;
    options.prepare_machine()?;
    device.mounted.arm_watchdog(WORK_TIMEOUT);
    let file = device.mounted.folder.join(&name);
    let processes = [
        ("device_cpu", device.mounted.pid()),
        ("server_cpu", server.process.id()),
    ];
    let before = processes.map(|(_, pid)| cpu_seconds(pid));
    table.record(
        "remote_cold",
        "larder",
        mib / read_through(&file, options.size_bytes)?,
    );
    sleep(STORE_TIME);
    for ((row, pid), before) in processes.into_iter().zip(before) {
        table.record(row, "larder", (cpu_seconds(pid) - before) * 1024.0 / mib);
    }
    evict_pages(&file)?;
    table.record(
        "remote_again",
        "larder",
        mib / read_through(&file, options.size_bytes)?,
    );
    drop(device);
    if let Some(local) = Mounted::start(options, "larder")? {
        local.arm_watchdog(WORK_TIMEOUT);
        let file = local.folder.join(&name);
        let mut local_file = File::create(&file)?;
        fresh_bytes(options.size_bytes)
            .chunks(BLOCK_BYTES)
            .try_for_each(|block| local_file.write_all(block))?;
        local_file.sync_all()?;
        evict_pages(&file)?;
        read_through(&file, options.size_bytes)?;
        evict_pages(&file)?;
        table.record(
            "remote_again",
            "local mount",
            mib / read_through(&file, options.size_bytes)?,
        );
        fs::remove_file(&file)?;
    }
    Ok(())
}

fn slow_link(
    options: &Options,
    server: &Server,
    table: &mut Table,
    round: usize,
) -> io::Result<()> {
    let name = format!("line-{round}");
    let distant_name = format!("far-{round}");
    put(server, &format!("/{name}"), SLOW_LINK_READ_BYTES)?;
    put(server, &format!("/{distant_name}"), options.size_bytes)?;
    let link = SlowLink::start(server.port, RTT, Some([SLOW_LINK_BYTES_PER_S; 2]))?;
    let device = Device::start(options, &format!("device-line-{round}"), link.port)?;
    device.mounted.arm_watchdog(WORK_TIMEOUT);
    let loss = PacketLoss::start(link.port);
    if let Err(error) = &loss {
        table.note(format!("no packets were dropped: nft: {error}"));
    }
    let seconds = read_through(&device.mounted.folder.join(&name), SLOW_LINK_READ_BYTES)?;
    table.record(
        "line_read",
        "larder",
        SLOW_LINK_READ_BYTES as f64 / seconds / SLOW_LINK_BYTES_PER_S,
    );
    drop(loss);
    drop(device);
    // Without a bandwidth limit, only the round-trip time counts.
    let link = SlowLink::start(server.port, RTT, None)?;
    let device = Device::start(options, &format!("device-far-{round}"), link.port)?;
    device.mounted.arm_watchdog(WORK_TIMEOUT);
    let file = device.mounted.folder.join(&distant_name);
    fs::metadata(&file)?;
    // Wait until the device has finished its initial requests.
    options.prepare_machine()?;
    let start = Instant::now();
    File::open(&file)?.read_exact_at(&mut [0], 0)?;
    table.record(
        "first_byte",
        "larder",
        start.elapsed().as_secs_f64() / RTT.as_secs_f64(),
    );
    Ok(())
}

fn push(options: &Options, server: &Server, table: &mut Table, round: usize) -> io::Result<()> {
    let device = Device::start(options, &format!("device-push-{round}"), server.port)?;
    device.mounted.arm_watchdog(WORK_TIMEOUT);
    for (row, megabytes) in [("push_5", 5), ("push_50", 50)] {
        let bytes = fresh_bytes(megabytes * 1_000_000);
        options.prepare_machine()?;
        let start = Instant::now();
        fs::write(device.mounted.folder.join(format!("{row}-{round}")), &bytes)?;
        device.run(&["push", &device.folder(), "--wait"])?;
        table.record(row, "larder", start.elapsed().as_secs_f64());
    }
    Ok(())
}

fn fetch(options: &Options, server: &Server, table: &mut Table, round: usize) -> io::Result<()> {
    let (files, bytes) = FETCH_WORKLOAD;
    make_folder(server, &format!("/fetch-{round}/"))?;
    (0..files).try_for_each(|n| put(server, &format!("/fetch-{round}/{n}"), bytes))?;
    let device = Device::start(options, &format!("device-fetch-{round}"), server.port)?;
    device.mounted.arm_watchdog(WORK_TIMEOUT);
    let folder = device.mounted.folder.join(format!("fetch-{round}"));
    fs::read_dir(&folder)?.for_each(drop);
    reset_peak(device.mounted.pid());
    let start = Instant::now();
    device.run(&["fetch", &folder.display().to_string()])?;
    let path = folder.display().to_string();
    let is_done = || {
        let status = device.run(&["status", &path, "--json"]).unwrap_or_default();
        !["\"active\"", "\"queued\""]
            .iter()
            .any(|state| status.contains(state))
    };
    if !wait_until(WORK_TIMEOUT, is_done) {
        return Err(io::Error::other("the files were not fetched in time"));
    }
    let rate = (files as u64 * bytes / MIB) as f64 / start.elapsed().as_secs_f64();
    table.record("fetch_rss", "larder", memory(device.mounted.pid()).peak_mib);
    table.note(format!("fetch: {files} files at {rate:.0} MiB/s"));
    Ok(())
}

/// Returns the number of files in the large project, whose folders are all full.
pub fn large_project_files(options: &Options) -> usize {
    options
        .count(LARGE_PROJECT_FILES)
        .next_multiple_of(FOLDER_FILES)
}

fn large_project(
    options: &Options,
    server: &Server,
    table: &mut Table,
    round: usize,
) -> io::Result<()> {
    let folders = large_project_files(options) / FOLDER_FILES;
    if round == 0 {
        make_folder(server, "/crowd/")?;
        make_folder(server, "/crowd/0/")?;
        for n in 0..FOLDER_FILES {
            Connection::connect(server)?
                .put(&format!("/crowd/0/file-{n}"), b"one of many")?
                .success("PUT")?;
        }
        (1..folders).try_for_each(|n| {
            Connection::connect(server)?.copy_or_move("COPY", "/crowd/0/", &format!("/crowd/{n}/"))
        })?;
    }
    let prepared = LoggedInDevice::start(options, &format!("device-crowd-{round}"), server.port)?;
    let start = Instant::now();
    let device = prepared.mount(options, server.port)?;
    device.mounted.arm_watchdog(WORK_TIMEOUT);
    let listed = fs::read_dir(device.mounted.folder.join("crowd"))?.count();
    table.record("crowd_listed", "larder", start.elapsed().as_secs_f64());
    table.record("crowd_rss", "larder", memory(device.mounted.pid()).peak_mib);
    if listed != folders {
        return Err(io::Error::other(format!(
            "listed {listed} of {folders} folders"
        )));
    }
    let start = Instant::now();
    for n in 0..folders {
        let listed = fs::read_dir(device.mounted.folder.join(format!("crowd/{n}")))?.count();
        if listed != FOLDER_FILES {
            return Err(io::Error::other(format!(
                "listed {listed} of {FOLDER_FILES} files"
            )));
        }
    }
    table.record(
        "crowd_known",
        "larder",
        memory(device.mounted.pid()).peak_mib,
    );
    let files = folders * FOLDER_FILES;
    table.note(format!(
        "crowd: {files} names listed in {:.1} s",
        start.elapsed().as_secs_f64()
    ));
    Ok(())
}
