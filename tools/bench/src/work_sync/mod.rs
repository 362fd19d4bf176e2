//! Benchmarks folder sync with `larder sync`, `rclone bisync` and nextcloudcmd, each against its
//! own Larder server. The `devices` workload compares Larder with Syncthing.

mod client;
mod devices;
mod syncthing;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::contender::{Process, Server, ServerKind, output};
use crate::http::{Body, Connection};
use crate::machine::{MIB, fill, fresh_bytes, fresh_seed, wait_until};
use crate::options::Options;
use crate::table::{Table, p99};
use crate::work_upload::field;
use crate::work_webdav::{SMALL_BYTES, start, verify_download};
use client::Client;

/// Small files in the tree.
pub const FILES: usize = 20_000;
/// Number and size of the files in the unchanged tree.
pub const UNCHANGED_FILES: usize = 100_000;
const UNCHANGED_FILE_BYTES: usize = 16;
/// Files that `larder copy` uploads. The target is a count, so this does not shrink with `--size`.
const COPIED_FILES: usize = 1000;
/// Timeout for strace to attach to the server.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// Files in each folder.
const FOLDER_FILES: usize = 100;
/// Number of files edited and renamed on each side.
const EDITS: usize = 100;
const RENAMES: usize = 50;
/// Changes to a watched folder per round, and the timeout for each change to arrive.
const WATCHED_CHANGES: usize = 20;
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// A workload, which starts with an empty folder.
type Workload = fn(&Options, &Server, &Client, &mut Table) -> io::Result<()>;

/// Runs the `sync` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let workloads: [(&str, Workload, &[&'static str]); 4] = [
        (
            "changed",
            changed,
            &["larder", "rclone bisync", "nextcloudcmd"],
        ),
        ("unchanged", unchanged, &["larder", "rclone bisync"]),
        ("watched", watched, &["larder"]),
        ("flushes", flushes, &["larder"]),
    ];
    for round in 0..options.rounds {
        for (name, work, contenders) in workloads
            .into_iter()
            .filter(|(name, ..)| options.includes_workload(name))
        {
            eprintln!("sync: {name}, round {} of {}", round + 1, options.rounds);
            for contender in contenders
                .iter()
                .copied()
                .filter(|contender| options.includes_contender(contender))
            {
                let Some(server) = start(options, ServerKind::Larder, &[], table)? else {
                    return Ok(());
                };
                let result = match Client::new(options, contender, &server)? {
                    Some(client) => work(options, &server, &client, table),
                    None => Err(io::Error::other("not installed")),
                };
                if let Err(error) = result {
                    table.fail(format!("sync: {contender}: a round stopped early: {error}"));
                }
            }
        }

        if options.includes_workload("devices") {
            eprintln!("sync: devices, round {} of {}", round + 1, options.rounds);
            devices::run(options, table);
        }
    }
    Ok(())
}

/// Returns the path of a small file.
fn path(number: usize) -> String {
    format!("{}/{number}", number / FOLDER_FILES)
}

/// Creates small files with new content.
fn make_files(folder: &Path, files: usize, length: usize) -> io::Result<()> {
    let mut bytes = vec![0; length];
    for number in 0..files {
        if number % FOLDER_FILES == 0 {
            fs::create_dir_all(folder.join((number / FOLDER_FILES).to_string()))?;
        }
        fill(fresh_seed(), &mut bytes);
        fs::write(folder.join(path(number)), &bytes)?;
    }
    Ok(())
}

/// Syncs small files and one large file, then changes on both sides, then a single-byte change.
fn changed(
    options: &Options,
    server: &Server,
    client: &Client,
    table: &mut Table,
) -> io::Result<()> {
    let files = options.count(FILES);
    make_files(&client.folder, files, SMALL_BYTES)?;
    let large = client.folder.join("large");
    fs::write(&large, fresh_bytes(options.size_bytes))?;
    options.prepare_machine()?;
    table.record(
        "sync_first",
        client.name,
        client.run(options, true)?.seconds,
    );
    if client.name == "larder" {
        change_both_sides(server, client, files)?;
        options.prepare_machine()?;
        table.record(
            "sync_edits",
            client.name,
            client.run(options, false)?.seconds,
        );
    }
    let file = File::options().read(true).write(true).open(large)?;
    let mut byte = [0];
    let middle = options.size_bytes / 2;
    file.read_exact_at(&mut byte, middle)?;
    file.write_all_at(&[!byte[0]], middle)?;
    drop(file);
    options.prepare_machine()?;
    let sync_run = client.run(options, false)?;
    table.record("sync_byte", client.name, sync_run.seconds);
    if client.name == "larder" {
        let sent_bytes: f64 = field(&sync_run.output, "sent_bytes")?
            .parse()
            .map_err(io::Error::other)?;
        table.record("sync_byte_sent", client.name, sent_bytes / MIB as f64);
    }
    Ok(())
}

/// Returns how many of `files` each side edits and renames. A small tree gets fewer changes.
pub fn edits_and_renames(files: usize) -> [usize; 2] {
    [EDITS, RENAMES].map(|count| count.min(files / 6))
}

/// Edits and renames some files locally and others on the server.
fn change_both_sides(server: &Server, client: &Client, files: usize) -> io::Result<()> {
    let [edits, renames] = edits_and_renames(files);
    let mut http = Connection::connect(server)?;
    for number in 0..edits {
        fs::write(client.folder.join(path(number)), "edited here")?;
        http.put(&format!("/tree/{}", path(edits + number)), b"edited there")?
            .success("PUT")?;
    }
    for number in (2 * edits..).take(renames) {
        let local_path = client.folder.join(path(number));
        fs::rename(local_path, client.folder.join(format!("renamed-{number}")))?;
        let remote_number = number + renames;
        http.copy_or_move(
            "MOVE",
            &format!("/tree/{}", path(remote_number)),
            &format!("/tree/renamed-{remote_number}"),
        )?;
    }
    Ok(())
}

/// Syncs a tree that the server already has, twice. Only the second run is measured.
fn unchanged(options: &Options, _: &Server, client: &Client, table: &mut Table) -> io::Result<()> {
    make_files(
        &client.folder,
        options.count(UNCHANGED_FILES),
        UNCHANGED_FILE_BYTES,
    )?;
    client.upload_with_larder(options)?;
    client.run(options, true)?;
    options.prepare_machine()?;
    let sync_run = client.run(options, false)?;
    table.record("sync_again", client.name, sync_run.seconds);
    if client.name == "larder" {
        table.record("sync_rss", client.name, sync_run.peak_mib);
    }
    Ok(())
}

/// Counts the server's flushes during a `larder copy` of small files. This uses strace, because the
/// server's metrics count only the flushes of its log.
fn flushes(
    options: &Options,
    server: &Server,
    client: &Client,
    table: &mut Table,
) -> io::Result<()> {
    make_files(&client.folder, COPIED_FILES, SMALL_BYTES)?;
    let log = client.device.dir.join("strace");
    let mut strace = Command::new("strace");
    strace.args([
        "-f",
        "-e",
        "trace=fsync,fdatasync",
        "-p",
        &server.process.id().to_string(),
    ]);
    let strace = Process::start(strace, &log)?;
    if !wait_until(ATTACH_TIMEOUT, || {
        fs::read_to_string(&log).is_ok_and(|text| text.contains("attached"))
    }) {
        return Err(io::Error::other("strace did not attach to the server"));
    }
    output(
        client
            .device
            .command(options)
            .arg("copy")
            .arg(&client.folder)
            .arg("home"),
    )?;
    drop(strace);
    for path in (0..COPIED_FILES).map(path) {
        verify_download(
            server,
            &format!("/tree/{path}"),
            &fs::read(client.folder.join(&path))?,
        )?;
    }
    table.record(
        "copy_flushes",
        "larder",
        fs::read_to_string(log)?.matches("sync(").count() as f64,
    );
    Ok(())
}

/// Creates files in a watched folder, and times how long each takes to reach the server and another
/// device.
fn watched(
    options: &Options,
    server: &Server,
    client: &Client,
    table: &mut Table,
) -> io::Result<()> {
    let other = Client::new(options, "larder", server)?;
    let other = other.ok_or_else(|| io::Error::other("not installed"))?;
    let _running = [client.watch(options)?, other.watch(options)?];
    let mut http = Connection::connect(server)?;
    let [mut server_latencies, mut device_latencies] = [Vec::new(), Vec::new()];
    for number in 0..WATCHED_CHANGES {
        let name = format!("watched-{number}");
        let start = Instant::now();
        fs::write(client.folder.join(&name), &name)?;
        let is_on_server = || {
            let found = http.request(
                "PROPFIND",
                &format!("/tree/{name}"),
                "Depth: 0\r\n",
                Body::Empty,
            );
            found.is_ok_and(|response| response.status == 207)
        };
        let arrived = wait_until(ARRIVAL_TIMEOUT, is_on_server);
        server_latencies.push(start.elapsed().as_secs_f64());
        if !arrived || !wait_until(ARRIVAL_TIMEOUT, || other.folder.join(&name).exists()) {
            return Err(io::Error::other(format!("{name} did not arrive")));
        }
        device_latencies.push(start.elapsed().as_secs_f64());
    }
    table.record("sync_there", "larder", p99(&server_latencies));
    table.record("sync_back", "larder", p99(&device_latencies));
    Ok(())
}
