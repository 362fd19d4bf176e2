//! Measures folder sync: `larder sync`, `rclone bisync` and nextcloudcmd, each with a Larder server of its
//! own.

mod client;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::contender::{Kind, Server};
use crate::http::{Body, Http};
use crate::machine::{MIB, fill, fresh_bytes, fresh_seed, wait_until};
use crate::options::Options;
use crate::table::{Table, p99};
use crate::work_upload::field;
use crate::work_webdav::{SMALL_BYTES, start};
use client::Client;

/// Small files in the tree.
const FILES: usize = 20_000;
/// Files in the tree that does not change, and their length.
const KNOWN_FILES: usize = 100_000;
const KNOWN_BYTES: usize = 16;
/// Files in each folder.
const FOLDER_FILES: usize = 100;
/// Files that are edited, and renamed, on each side.
const EDITS: usize = 100;
const RENAMES: usize = 50;
/// Changes of a watched folder in each round, and the longest time until each arrives.
const WATCHED: usize = 20;
const ARRIVAL_MAX: Duration = Duration::from_secs(60);

/// A kind of work, which gets an empty folder.
type Work = fn(&Options, &Server, &Client, &mut Table) -> io::Result<()>;

/// Runs the part about folder sync.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let works: [(&str, Work, &[&'static str]); 3] = [
        ("changed", changed, &["larder", "rclone bisync", "nextcloudcmd"]),
        ("unchanged", unchanged, &["larder", "rclone bisync"]),
        ("watched", watched, &["larder"]),
    ];
    for round in 0..options.rounds {
        for (name, work, contenders) in works.into_iter().filter(|(name, ..)| options.wants(name)) {
            eprintln!("sync: {name}, round {} of {}", round + 1, options.rounds);
            for contender in contenders.iter().copied().filter(|contender| options.takes(contender)) {
                let Some(server) = start(options, Kind::Larder, &[], table)? else { return Ok(()) };
                let done = match Client::new(options, contender, &server)? {
                    Some(client) => work(options, &server, &client, table),
                    None => Err(io::Error::other("not installed")),
                };
                if let Err(error) = done {
                    table.note(format!("sync: {contender}: a round ended early: {error}"));
                }
            }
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

/// Synchronises small files and a large one, then changes on both sides, and then a single byte.
fn changed(options: &Options, server: &Server, client: &Client, table: &mut Table) -> io::Result<()> {
    let files = options.count(FILES);
    make_files(&client.folder, files, SMALL_BYTES)?;
    let large = client.folder.join("large");
    fs::write(&large, fresh_bytes(options.size_bytes))?;
    options.prepare_machine()?;
    table.record("sync_first", client.name, client.run(options, true)?.seconds);
    if client.name == "larder" {
        change_both_sides(server, client, files)?;
        options.prepare_machine()?;
        table.record("sync_edits", client.name, client.run(options, false)?.seconds);
    }
    let file = File::options().read(true).write(true).open(large)?;
    let mut byte = [0];
    let middle = options.size_bytes / 2;
    file.read_exact_at(&mut byte, middle)?;
    file.write_all_at(&[!byte[0]], middle)?;
    drop(file);
    options.prepare_machine()?;
    let done = client.run(options, false)?;
    table.record("sync_byte", client.name, done.seconds);
    if client.name == "larder" {
        let sent_bytes: f64 = field(&done.output, "sent_bytes")?.parse().map_err(io::Error::other)?;
        table.record("sync_byte_sent", client.name, sent_bytes / MIB as f64);
    }
    Ok(())
}

/// Edits and renames files in the local folder, and others at the server.
fn change_both_sides(server: &Server, client: &Client, files: usize) -> io::Result<()> {
    // A small tree has fewer of them.
    let [edits, renames] = [EDITS, RENAMES].map(|count| count.min(files / 6));
    let mut http = Http::connect(server)?;
    for number in 0..edits {
        fs::write(client.folder.join(path(number)), "edited here")?;
        http.put(&format!("/tree/{}", path(edits + number)), b"edited there")?.success("PUT")?;
    }
    for number in (2 * edits..).take(renames) {
        let here = client.folder.join(path(number));
        fs::rename(here, client.folder.join(format!("renamed-{number}")))?;
        let there = number + renames;
        http.copy_or_move("MOVE", &format!("/tree/{}", path(there)), &format!("/tree/renamed-{there}"))?;
    }
    Ok(())
}

/// Synchronises a tree twice that the server has already. Only the second run counts.
fn unchanged(options: &Options, _: &Server, client: &Client, table: &mut Table) -> io::Result<()> {
    make_files(&client.folder, options.count(KNOWN_FILES), KNOWN_BYTES)?;
    client.send(options)?;
    client.run(options, true)?;
    options.prepare_machine()?;
    let done = client.run(options, false)?;
    table.record("sync_again", client.name, done.seconds);
    if client.name == "larder" {
        table.record("sync_rss", client.name, done.peak_mib);
    }
    Ok(())
}

/// Creates files in a watched folder, and waits until the server and the folder of another device have each.
fn watched(options: &Options, server: &Server, client: &Client, table: &mut Table) -> io::Result<()> {
    let other = Client::new(options, "larder", server)?;
    let other = other.ok_or_else(|| io::Error::other("not installed"))?;
    let _running = [client.watch(options)?, other.watch(options)?];
    let mut http = Http::connect(server)?;
    let [mut there, mut back] = [Vec::new(), Vec::new()];
    for number in 0..WATCHED {
        let name = format!("watched-{number}");
        let start = Instant::now();
        fs::write(client.folder.join(&name), &name)?;
        let is_there = || {
            let found = http.ask("PROPFIND", &format!("/tree/{name}"), "Depth: 0\r\n", Body::Empty);
            found.is_ok_and(|answer| answer.status == 207)
        };
        let arrived = wait_until(ARRIVAL_MAX, is_there);
        there.push(start.elapsed().as_secs_f64());
        if !arrived || !wait_until(ARRIVAL_MAX, || other.folder.join(&name).exists()) {
            return Err(io::Error::other(format!("{name} did not arrive")));
        }
        back.push(start.elapsed().as_secs_f64());
    }
    table.record("sync_there", "larder", p99(&there));
    table.record("sync_back", "larder", p99(&back));
    Ok(())
}
