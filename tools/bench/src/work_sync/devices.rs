//! Compares folder sync between two devices: two watched folders with a Larder server between them,
//! and two Syncthing instances that connect directly.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use super::client::{Client, RUN_TIMEOUT};
use super::{ARRIVAL_TIMEOUT, FILES, make_files, path, syncthing};
use crate::contender::{Process, ServerKind, find_executable, output};
use crate::machine::{cpu_seconds, fresh_bytes, sleep, wait_until};
use crate::options::Options;
use crate::table::{Table, median};
use crate::work_webdav::{SMALL_BYTES, start};

/// New files per round. There are only a few, because Syncthing waits 10 s before it scans each one.
const CHANGES: usize = 5;
/// A contender is idle if its processes together use less CPU time than this in one second.
const IDLE_CPU_SECONDS: f64 = 0.05;
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// A device that is set up, but not running yet.
pub struct SyncDevice {
    /// The synced folder.
    pub folder: PathBuf,
    /// The command that keeps the folder in sync.
    pub command: Command,
    /// The file for the command's output.
    pub log: PathBuf,
}

/// Runs one round for each selected contender.
pub fn run(options: &Options, table: &mut Table) {
    for (name, work) in [
        ("larder", run_larder as fn(&Options, &mut Table) -> _),
        ("syncthing", run_syncthing),
    ] {
        if options.includes_contender(name)
            && let Err(error) = work(options, table)
        {
            table.fail(format!("sync: {name}: a round stopped early: {error}"));
        }
    }
}

fn run_larder(options: &Options, table: &mut Table) -> io::Result<()> {
    let Some(server) = start(options, ServerKind::Larder, &[], table)? else {
        return Ok(());
    };
    let set_up = || {
        let client = Client::new(options, "larder", &server)?;
        let client = client.ok_or_else(|| io::Error::other("not installed"))?;
        io::Result::Ok(SyncDevice {
            command: client.watch_command(options),
            log: client.device.dir.join("output"),
            folder: client.folder,
        })
    };
    let devices = [set_up()?, set_up()?];
    measure(options, "larder", devices, Some(&server.process), table)
}

fn run_syncthing(options: &Options, table: &mut Table) -> io::Result<()> {
    let executable = find_executable("syncthing", &options.tools)
        .ok_or_else(|| io::Error::other("not installed"))?;
    let version = output(Command::new(&executable).arg("--version"))?;
    table.note(version.split(' ').take(2).collect::<Vec<_>>().join(" "));

    let devices = syncthing::set_up(&executable, &options.scratch)?;
    measure(options, "syncthing", devices, None, table)
}

/// Times the first sync of a tree from the first device to the second, and then single new files.
fn measure(
    options: &Options,
    name: &'static str,
    devices: [SyncDevice; 2],
    server: Option<&Process>,
    table: &mut Table,
) -> io::Result<()> {
    let [from, to] = devices.each_ref().map(|device| device.folder.clone());
    let files = options.count(FILES);
    make_files(&from, files, SMALL_BYTES)?;
    fs::write(from.join("large"), fresh_bytes(options.size_bytes))?;
    let tree: Vec<String> = (0..files).map(path).chain(["large".into()]).collect();
    options.prepare_machine()?;

    let start = Instant::now();
    let mut running = Vec::new();
    for device in devices {
        running.push(Process::start(device.command, &device.log)?);
    }
    for file in &tree {
        wait_for_file(&to.join(file), RUN_TIMEOUT, &mut running)?;
    }
    let seconds = start.elapsed().as_secs_f64();
    for file in &tree {
        verify(&from, &to, file)?;
    }
    table.record("devices_first", name, seconds);

    let mut latencies = Vec::new();
    for number in 0..CHANGES {
        wait_until_idle(&running, server)?;
        let file = format!("new-{number}");
        let bytes = fresh_bytes(SMALL_BYTES as u64);

        let start = Instant::now();
        fs::write(from.join(&file), bytes)?;
        wait_for_file(&to.join(&file), ARRIVAL_TIMEOUT, &mut running)?;
        latencies.push(start.elapsed().as_secs_f64());
        verify(&from, &to, &file)?;
    }
    table.record("devices_change", name, median(&latencies));
    Ok(())
}

/// Waits until `file` exists. Both contenders rename a file into place only when it is complete.
fn wait_for_file(file: &Path, timeout: Duration, running: &mut [Process]) -> io::Result<()> {
    wait_until(timeout, || {
        file.exists() || running.iter_mut().any(Process::has_exited)
    });
    if !file.exists() {
        let message = format!("{} did not arrive", file.display());
        return Err(io::Error::other(message));
    }
    Ok(())
}

fn verify(from: &Path, to: &Path, file: &str) -> io::Result<()> {
    if fs::read(from.join(file))? != fs::read(to.join(file))? {
        return Err(io::Error::other(format!("the copy of {file} differs")));
    }
    Ok(())
}

fn wait_until_idle(running: &[Process], server: Option<&Process>) -> io::Result<()> {
    let ids: Vec<u32> = running.iter().chain(server).map(Process::id).collect();
    let used_seconds = || ids.iter().copied().map(cpu_seconds).sum::<f64>();
    let start = Instant::now();
    while start.elapsed() < IDLE_TIMEOUT {
        let before = used_seconds();
        sleep(Duration::from_secs(1));
        if used_seconds() - before < IDLE_CPU_SECONDS {
            return Ok(());
        }
    }
    Err(io::Error::other("the devices did not become idle"))
}
