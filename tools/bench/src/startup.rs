//! Measures Larder's recovery time after `kill -9` and its memory use, with a million files and
//! 10 GiB of data. After each restart, the last file acknowledged before the kill must exist. Also
//! measures how fast a lost index is rebuilt.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::contender::{Server, ServerKind};
use crate::http::{Body, Connection, run_concurrently};
use crate::machine::{fill, fresh_seed, memory, reset_peak};
use crate::memory::flood;
use crate::options::Options;
use crate::table::Table;
use crate::work_webdav::{CLIENTS, SMALL_BYTES};

/// The number of files.
pub const FILES: usize = 1_000_000;
/// Files per folder.
pub const FOLDER_FILES: usize = 1000;
/// Number of connections that populate the store. Higher than elsewhere, because setup is not
/// measured.
const SETUP_CONNECTIONS: usize = 32;
/// Files written before each kill, so that the log has records after the last checkpoint.
const TAIL_FILES: usize = 5000;
/// The amount of stored data, as a multiple of `--size`.
pub const SIZE_FACTOR: u64 = 10;

/// Runs the `start` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    if !options.includes_contender("larder") {
        return Ok(());
    }
    let dir = options.scratch.join("start");
    fs::create_dir_all(&dir)?;
    let boot = |dir: &Path| Server::start(ServerKind::Larder, &options.larder, dir, &[]);
    let mut server = boot(&dir)?;
    let files = options.count(FILES);
    reset_peak(server.process.id());
    let large_bytes =
        (options.size_bytes * SIZE_FACTOR).saturating_sub((files * SMALL_BYTES) as u64);
    flood(&server, "/large", large_bytes)?;
    let large_peak_mib = memory(server.process.id()).peak_mib;
    drop(server);
    if let Some(speeds) = rebuild(options, &dir, table)? {
        table.record("rebuild_large", "larder", speeds.rebuild / speeds.disk);
    }
    server = boot(&dir)?;
    let start = Instant::now();
    for folder in 0..files.div_ceil(FOLDER_FILES) {
        Connection::connect(&server)?
            .request("MKCOL", &format!("/f{folder}/"), "", Body::Empty)?
            .success("MKCOL")?;
    }
    fill_files(&server, "", files)?;
    let rate = files as f64 / start.elapsed().as_secs_f64();
    table.note(format!(
        "start: uploaded {files} files of {SMALL_BYTES} bytes over {SETUP_CONNECTIONS} connections at \
         {rate:.0} files/s"
    ));
    table.record(
        "rss_million",
        "larder",
        memory(server.process.id()).peak_mib.max(large_peak_mib),
    );
    for round in 0..options.rounds {
        for (id, is_cold) in [("start_warm", false), ("start_cold", true)] {
            fill_files(
                &server,
                &format!("-tail-{round}-{is_cold}"),
                options.count(TAIL_FILES),
            )?;
            server.process.kill();
            if is_cold && let Err(error) = options.prepare_cold() {
                table.note(format!("cold start skipped: {error}"));
                server = boot(&dir)?;
                continue;
            }
            let start = Instant::now();
            server = boot(&dir)?;
            table.record(id, "larder", start.elapsed().as_secs_f64());
            // The last file that was acknowledged before the kill must exist.
            let last = options.count(TAIL_FILES) - 1;
            let path = format!(
                "/f{}/file-{last}-tail-{round}-{is_cold}",
                last / FOLDER_FILES
            );
            Connection::connect(&server)?.get(&path, &mut |_| Ok(()))?;
        }
    }
    let mut listing = Vec::new();
    Connection::connect(&server)?.propfind("/f0/", b"", &mut listing)?;
    table.record(
        "rss_restarted",
        "larder",
        memory(server.process.id()).current_mib,
    );
    drop(server);
    if let Some(speeds) = rebuild(options, &dir, table)? {
        table.record("rebuild_million", "larder", speeds.rebuild);
    }
    Ok(())
}

/// How fast the log is read with empty kernel caches, in MiB/s.
struct Speeds {
    disk: f64,
    rebuild: f64,
}

/// Reads the log of the stopped server in `dir`, and then times a start without an index. Returns
/// `None` if the kernel's caches cannot be emptied.
fn rebuild(options: &Options, dir: &Path, table: &mut Table) -> io::Result<Option<Speeds>> {
    if let Err(error) = options.prepare_cold() {
        table.note(format!("index rebuild skipped: {error}"));
        return Ok(None);
    }
    let mut buffer = vec![0; 1 << 20];
    let mut mib = 0.0;
    let start = Instant::now();
    for segment in fs::read_dir(dir.join("data/segments"))? {
        let mut file = File::open(segment?.path())?;
        while let read @ 1.. = file.read(&mut buffer)? {
            mib += read as f64 / f64::from(1 << 20);
        }
    }
    let disk = mib / start.elapsed().as_secs_f64();
    fs::remove_dir_all(dir.join("data/index"))?;
    options.prepare_cold()?;
    let start = Instant::now();
    let _server = Server::start(ServerKind::Larder, &options.larder, dir, &[])?;
    Ok(Some(Speeds {
        disk,
        rebuild: mib / start.elapsed().as_secs_f64(),
    }))
}

/// Uploads small files into the folders `/fN`, which must exist. Their names end with `suffix`.
pub fn fill_files(server: &Server, suffix: &str, files: usize) -> io::Result<()> {
    let next = AtomicUsize::new(0);
    let clients = if suffix.is_empty() {
        SETUP_CONNECTIONS
    } else {
        CLIENTS
    };
    run_concurrently(server, clients, |_, http| {
        let mut bytes = [0; SMALL_BYTES];
        loop {
            let n = next.fetch_add(1, Ordering::Relaxed);
            if n >= files {
                return Ok(());
            }
            fill(fresh_seed(), &mut bytes);
            http.put(&format!("/f{}/file-{n}{suffix}", n / FOLDER_FILES), &bytes)?
                .success("PUT")?;
        }
    })
    .map(drop)
}
