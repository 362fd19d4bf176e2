//! Benchmarks published files, whose content stays on the host device. The server, the host device
//! and the reader all run on this machine and share its CPU cores.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{FOLDER_FILES, RTT, put, read_through};
use crate::contender::{Process, Server};
use crate::device::{Device, LoggedInDevice};
use crate::http::{Body, Connection};
use crate::machine::{MIB, fresh_bytes, memory, sleep, wait_until};
use crate::options::Options;
use crate::slow_link::SlowLink;
use crate::table::Table;

/// Timeout for publishing or rescanning the files.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(7200);
/// Interval for polling the status of a published folder. Each poll costs about 10 ms of CPU time.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for a read.
const READ_TIMEOUT: Duration = Duration::from_secs(300);

/// A host device that publishes its `files` folder in the project.
struct HostDevice {
    device: LoggedInDevice,
    /// The name of the published folder in the project.
    folder_name: String,
}

impl HostDevice {
    /// Logs in on `port`. `name` is used for both the device's folder and the folder in the
    /// project.
    fn new(options: &Options, name: &str, port: u16) -> io::Result<HostDevice> {
        let device = LoggedInDevice::start(options, name, port)?;
        fs::create_dir_all(device.dir.join("files"))?;
        Ok(HostDevice {
            device,
            folder_name: name.to_owned(),
        })
    }

    fn files(&self) -> PathBuf {
        self.device.dir.join("files")
    }

    fn data(&self) -> PathBuf {
        self.device.dir.join("data")
    }

    /// Publishes the folder unless it is published already, and starts the device's process.
    fn publish(&self, options: &Options) -> io::Result<Process> {
        if !self.data().exists() {
            let mut command = self.device.command(options);
            command
                .arg("publish")
                .arg(self.files())
                .arg(format!("home/{}", self.folder_name));
            let added = command.arg("--data").arg(self.data()).output()?;
            if !added.status.success() {
                return Err(io::Error::other(String::from_utf8_lossy(&added.stderr)));
            }
        }

        let mut command = self.device.command(options);
        command.args(["folders", "start", "--foreground"]);
        command.arg("--data").arg(self.data());
        Process::start(command, &self.device.dir.join("log"))
    }

    /// Waits until the whole folder has been scanned for changes. Returns the seconds since
    /// `start`.
    fn wait_for_scan(&self, options: &Options, start: Instant) -> io::Result<f64> {
        while start.elapsed() < PUBLISH_TIMEOUT {
            let mut status = self.device.command(options);
            let status = status
                .args(["status", "--json", "--data"])
                .arg(self.data())
                .output()?;
            if String::from_utf8_lossy(&status.stdout).contains("\"complete\":true") {
                return Ok(start.elapsed().as_secs_f64());
            }
            sleep(POLL_INTERVAL);
        }
        Err(io::Error::other("the folder was not scanned in time"))
    }
}

/// Publishes a new file of `--size` bytes through `port` and waits until the server lists it.
/// Returns the process and the file's path in the project.
fn publish_file(
    options: &Options,
    server: &Server,
    name: &str,
    port: u16,
) -> io::Result<(Process, PathBuf)> {
    let host = HostDevice::new(options, name, port)?;
    fs::write(host.files().join("film"), fresh_bytes(options.size_bytes))?;
    let process = host.publish(options)?;
    let path = Path::new(name).join("film");
    let mut http = Connection::connect(server)?;
    let is_listed = || {
        let found = http.request(
            "PROPFIND",
            &format!("/{name}/film"),
            "Depth: 0\r\n",
            Body::Empty,
        );
        found.is_ok_and(|response| response.status == 207)
    };
    if wait_until(READ_TIMEOUT, is_listed) {
        Ok((process, path))
    } else {
        Err(io::Error::other("the file was not published in time"))
    }
}

/// Measures cold reads of a server-stored file and a device-hosted file, then the time to first
/// byte of a device-hosted file over a high-latency link.
pub fn read(options: &Options, server: &Server, table: &mut Table, round: usize) -> io::Result<()> {
    let stored = format!("stored-{round}");
    put(server, &format!("/{stored}"), options.size_bytes)?;
    let (host_process, hosted) =
        publish_file(options, server, &format!("owner-{round}"), server.port)?;
    let device = Device::start(options, &format!("device-held-{round}"), server.port)?;
    let mib = options.size_bytes as f64 / MIB as f64;
    for (contender, path) in [
        ("from the server", Path::new(&stored)),
        ("larder", hosted.as_path()),
    ] {
        options.prepare_machine()?;
        device.mounted.arm_watchdog(READ_TIMEOUT);
        let seconds = read_through(&device.mounted.folder.join(path), options.size_bytes)?;
        table.record("held_read", contender, mib / seconds);
    }
    drop((device, host_process));

    let link = || SlowLink::start(server.port, RTT, None);
    let (_far, hosted) =
        publish_file(options, server, &format!("far-owner-{round}"), link()?.port)?;
    let device = Device::start(options, &format!("device-far-held-{round}"), link()?.port)?;
    device.mounted.arm_watchdog(READ_TIMEOUT);
    let file = device.mounted.folder.join(hosted);
    fs::metadata(&file)?;
    options.prepare_machine()?;
    let start = Instant::now();
    File::open(&file)?.read_exact_at(&mut [0], 0)?;
    table.record(
        "held_first_byte",
        "larder",
        start.elapsed().as_secs_f64() / RTT.as_secs_f64(),
    );
    Ok(())
}

/// Publishes many small files, then restarts `larder publish` once the server lists all of them.
/// Runs only in the first round, because it takes minutes.
pub fn start(
    options: &Options,
    server: &Server,
    table: &mut Table,
    round: usize,
) -> io::Result<()> {
    if round > 0 {
        return Ok(());
    }
    let host = HostDevice::new(options, "many", server.port)?;
    let files = options.names();
    for number in 0..files {
        let folder = host.files().join((number / FOLDER_FILES).to_string());
        if number % FOLDER_FILES == 0 {
            fs::create_dir(&folder)?;
        }
        fs::write(folder.join(number.to_string()), number.to_string())?;
    }
    let began = Instant::now();
    let process = host.publish(options)?;
    let scan_s = host.wait_for_scan(options, began)?;
    let push = ["push", "--wait", "--timeout", "7200", "--data"];
    let pushed = host
        .device
        .command(options)
        .args(push)
        .arg(host.data())
        .output()?;
    if !pushed.status.success() {
        return Err(io::Error::other(
            String::from_utf8_lossy(&pushed.stderr).trim().to_owned(),
        ));
    }
    let push_s = began.elapsed().as_secs_f64();
    table.note(format!(
        "publish: {files} new files compared in {scan_s:.0} s, and sent after {push_s:.0} s"
    ));
    drop(process);
    options.prepare_machine()?;
    let restarted_at = Instant::now();
    let process = host.publish(options)?;
    table.record(
        "publish_start",
        "larder",
        host.wait_for_scan(options, restarted_at)?,
    );
    table.record("publish_rss", "larder", memory(process.id()).peak_mib);
    Ok(())
}
