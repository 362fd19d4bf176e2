//! Benchmarks WebDAV. In each round, the servers take turns handling the same requests.
//!
//! All servers stay running throughout. The disk is synced before each timed step, so that no
//! contender pays for the previous one's dirty data.

mod locks;
mod tls;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::contender::{ALL, Server, ServerKind, find_executable};
use crate::http::{Body, Connection, run_concurrently};
use crate::machine::{MIB, fill, fresh_bytes, fresh_seed, memory, reset_peak, sync_disk};
use crate::options::Options;
use crate::table::Table;

/// Number of connections in the concurrent workloads.
pub const CLIENTS: usize = 8;
/// The size of a small file.
pub const SMALL_BYTES: usize = 4096;
/// Small downloads per round.
const SMALL_GETS: usize = 20_000;
/// Time limit for the small downloads. A slow contender's rate is based on the downloads that it
/// completed.
const GETS_TIME_LIMIT: Duration = Duration::from_secs(10);
/// Small uploads per round.
const SMALL_PUTS: usize = 4000;
/// Entries in the smaller folder that is listed.
pub const SHORT_LISTING: usize = 10_000;
/// Entries in the larger folder that is listed.
pub const LONG_LISTING: usize = 100_000;
/// Files in the folder that is copied and moved. Their sizes add up to `--size`.
const TREE_FILES: u64 = 64;

/// Requests the properties that file managers and rclone use.
const PROPFIND: &[u8] =
    b"<?xml version=\"1.0\" encoding=\"utf-8\"?><D:propfind xmlns:D=\"DAV:\"><D:prop><D:displayname/>\
<D:getlastmodified/><D:getcontentlength/><D:resourcetype/><D:getetag/></D:prop></D:propfind>";

/// Runs the `webdav` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let mut servers = Vec::new();
    for kind in ALL {
        if let Some(server) = start(options, kind, &[], table)? {
            servers.push(server);
        }
    }
    for server in &servers {
        prepare(options, server)?;
    }
    for round in 0..options.rounds {
        eprintln!("webdav: round {} of {}", round + 1, options.rounds);
        for server in &servers {
            let name = server.kind.name();
            if let Err(error) = run_round(options, server, round, table) {
                table.fail(format!("{name}: a round stopped early: {error}"));
            }
        }
    }
    drop(servers);

    if options.includes_workload("tls") {
        tls::run(options, table)?;
    }
    Ok(())
}

/// Returns the program of `kind` if it is selected and installed. Adds a note if it is not
/// installed.
fn executable(options: &Options, kind: ServerKind, table: &mut Table) -> Option<PathBuf> {
    if !options.includes_contender(kind.name()) {
        return None;
    }
    if kind == ServerKind::Larder {
        return Some(options.larder.clone());
    }

    let found = find_executable(kind.executable(), &options.tools);
    if found.is_none() {
        table.note(format!("{} skipped: not installed", kind.name()));
    }
    found
}

/// Starts `kind` if it is selected and installed. Adds a note if it is not installed.
pub fn start(
    options: &Options,
    kind: ServerKind,
    flags: &[String],
    table: &mut Table,
) -> io::Result<Option<Server>> {
    let Some(executable) = executable(options, kind, table) else {
        return Ok(None);
    };

    let name = kind.name();
    let dir = options.scratch.join(format!("{name}-{}", fresh_seed()));
    std::fs::create_dir_all(&dir)?;
    match Server::start(kind, &executable, &dir, flags) {
        Ok(server) => Ok(Some(server)),
        Err(error) if kind != ServerKind::Larder => {
            table.note(error.to_string());
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

fn prepare(options: &Options, server: &Server) -> io::Result<()> {
    if options.includes_workload("propfind") {
        for (folder, entries) in [("/list10k/", SHORT_LISTING), ("/list100k/", LONG_LISTING)] {
            populate(server, folder, options.count(entries))?;
        }
    }
    if options.includes_workload("copy") {
        let mut http = Connection::connect(server)?;
        http.request("MKCOL", "/tree/", "", Body::Empty)?
            .success("MKCOL")?;
        for file in 0..TREE_FILES {
            let bytes = fresh_bytes(options.size_bytes / TREE_FILES);
            http.put(&format!("/tree/{file:03}.bin"), &bytes)?
                .success("PUT")?;
        }
    }
    Ok(())
}

/// Creates a folder of `entries` tiny files: directly on disk if the server stores plain files,
/// otherwise by PUT.
fn populate(server: &Server, folder: &str, entries: usize) -> io::Result<()> {
    if let Some(files) = &server.files {
        let folder = files.join(folder.trim_matches('/'));
        std::fs::create_dir_all(&folder)?;
        return (0..entries)
            .try_for_each(|n| std::fs::write(folder.join(format!("entry-{n:06}.txt")), b"text"));
    }
    Connection::connect(server)?
        .request("MKCOL", folder, "", Body::Empty)?
        .success("MKCOL")?;
    let next = AtomicUsize::new(0);
    run_concurrently(server, 4 * CLIENTS, |_, http| {
        loop {
            let n = next.fetch_add(1, Ordering::Relaxed);
            if n >= entries {
                return Ok(());
            }
            http.put(&format!("{folder}entry-{n:06}.txt"), b"text")?
                .success("PUT")?;
        }
    })?;
    Ok(())
}

fn run_round(
    options: &Options,
    server: &Server,
    round: usize,
    table: &mut Table,
) -> io::Result<()> {
    if options.includes_workload("put") || options.includes_workload("get") {
        bench_large_file(options, server, round, table)?;
    }
    if options.includes_workload("small") {
        bench_small_files(options, server, round, table)?;
    }
    if options.includes_workload("locks") {
        locks::run(options, server, round, table)?;
    }
    if options.includes_workload("propfind") {
        bench_listings(options, server, table)?;
    }
    if options.includes_workload("copy") {
        bench_copy_and_move(options, server, table)?;
    }
    Ok(())
}

fn bench_large_file(
    options: &Options,
    server: &Server,
    round: usize,
    table: &mut Table,
) -> io::Result<()> {
    let name = server.kind.name();
    let mib = options.size_bytes as f64 / MIB as f64;
    let path = format!("/large-{round}.bin");
    let bytes = fresh_bytes(options.size_bytes);
    options.prepare_machine()?;
    let start = Instant::now();
    Connection::connect(server)?
        .put(&path, &bytes)?
        .success("PUT")?;
    let response_seconds = start.elapsed().as_secs_f64();
    sync_disk(&options.scratch)?;
    let synced_seconds = start.elapsed().as_secs_f64();
    table.record("put", name, mib / response_seconds);
    // Larder's data is already durable when it responds, so its `put_synced` row uses the same time
    // as its `put` row.
    table.record(
        "put_synced",
        name,
        mib / if server.kind == ServerKind::Larder {
            response_seconds
        } else {
            synced_seconds
        },
    );
    verify_download(server, &path, &bytes)?;
    drop(bytes);
    if options.includes_workload("get") {
        let start = Instant::now();
        Connection::connect(server)?.get(&path, &mut |_| Ok(()))?;
        table.record("get", name, mib / start.elapsed().as_secs_f64());
    }
    Connection::connect(server)?
        .request("DELETE", &path, "", Body::Empty)?
        .success("DELETE")
        .map(drop)
}

/// Downloads a file and compares every byte. This also warms the caches for the first timed
/// download.
pub fn verify_download(server: &Server, path: &str, expected: &[u8]) -> io::Result<()> {
    let mut offset = 0;
    let length = Connection::connect(server)?.get(path, &mut |block| {
        if expected.get(offset..offset + block.len()) != Some(block) {
            return Err(io::Error::other(format!(
                "{path}: wrong bytes after offset {offset}"
            )));
        }
        offset += block.len();
        Ok(())
    })?;
    if length == expected.len() as u64 {
        Ok(())
    } else {
        Err(io::Error::other(format!(
            "{path}: received {length} bytes, expected {}",
            expected.len()
        )))
    }
}

fn bench_small_files(
    options: &Options,
    server: &Server,
    round: usize,
    table: &mut Table,
) -> io::Result<()> {
    let name = server.kind.name();
    let folder = format!("/small-{round}/");
    Connection::connect(server)?
        .request("MKCOL", &folder, "", Body::Empty)?
        .success("MKCOL")?;
    let puts = options.count(SMALL_PUTS);
    let gets = options.count(SMALL_GETS);
    options.prepare_machine()?;
    let rejected = AtomicUsize::new(0);
    let start = Instant::now();
    let response_seconds = run_concurrently(server, CLIENTS, |client, http| {
        let mut bytes = [0; SMALL_BYTES];
        for n in (client..puts).step_by(CLIENTS) {
            fill(fresh_seed(), &mut bytes);
            if http.put(&format!("{folder}file-{n:05}"), &bytes)?.status >= 300 {
                rejected.fetch_add(1, Ordering::Relaxed);
            }
        }
        Ok(())
    })?;
    sync_disk(&options.scratch)?;
    let synced_seconds = start.elapsed().as_secs_f64();
    let rejected = rejected.into_inner();
    let stored = (puts - rejected) as f64;
    table.record("small_put", name, stored / response_seconds);
    table.record(
        "small_put_synced",
        name,
        stored
            / if server.kind == ServerKind::Larder {
                response_seconds
            } else {
                synced_seconds
            },
    );
    if rejected > 0 {
        table.fail(format!(
            "{name} rejected small PUTs ({rejected} of {puts} in this round): its rate excludes them"
        ));
    }
    let next = AtomicUsize::new(0);
    let completed = AtomicUsize::new(0);
    let start = Instant::now();
    let seconds = run_concurrently(server, CLIENTS, |_, http| {
        while start.elapsed() < GETS_TIME_LIMIT {
            let n = next.fetch_add(1, Ordering::Relaxed);
            if n >= gets {
                break;
            }
            http.get(&format!("{folder}file-{:05}", n % puts), &mut |_| Ok(()))?;
            completed.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    })?;
    table.record("small_get", name, completed.into_inner() as f64 / seconds);
    Connection::connect(server)?
        .request("DELETE", &folder, "", Body::Empty)?
        .success("DELETE")
        .map(drop)
}

fn bench_listings(options: &Options, server: &Server, table: &mut Table) -> io::Result<()> {
    let name = server.kind.name();
    for (id, folder, entries) in [
        ("list_10k", "/list10k/", SHORT_LISTING),
        ("list_100k", "/list100k/", LONG_LISTING),
    ] {
        let entries = options.count(entries);
        let mut response = Vec::with_capacity(entries * 1024);
        let pid = server.process.id();
        reset_peak(pid);
        let before = memory(pid);
        let mut http = Connection::connect(server)?;
        let start = Instant::now();
        http.propfind(folder, PROPFIND, &mut response)?;
        let seconds = start.elapsed().as_secs_f64();
        let response_tags = response.windows(9).filter(|w| w == b"response>").count();
        // There is one response element for the folder and one for each entry. Both tags of an
        // element usually match, but Apache's opening tag has attributes, so only its closing tag
        // does.
        if response_tags != entries + 1 && response_tags != 2 * (entries + 1) {
            return Err(io::Error::other(format!(
                "{folder}: {response_tags} response tags for {entries} entries"
            )));
        }
        table.record(id, name, entries as f64 / seconds);
        if id == "list_100k" {
            table.record(
                "list_growth",
                name,
                (memory(pid).peak_mib - before.current_mib).max(0.0),
            );
        }
    }
    Ok(())
}

fn bench_copy_and_move(options: &Options, server: &Server, table: &mut Table) -> io::Result<()> {
    let name = server.kind.name();
    options.prepare_machine()?;
    let mut http = Connection::connect(server)?;
    for (id, method, from, to) in [
        ("copy", "COPY", "/tree/", "/copied/"),
        ("move", "MOVE", "/copied/", "/moved/"),
    ] {
        let start = Instant::now();
        http.copy_or_move(method, from, to)?;
        table.record(id, name, start.elapsed().as_secs_f64() * 1000.0);
    }
    http.request("DELETE", "/moved/", "", Body::Empty)?
        .success("DELETE")?;
    sync_disk(&options.scratch)
}
