//! Measures Larder's recovery time after `kill -9` and its memory use, with a million files and 10 GiB of
//! data. After each restart, the last file acknowledged before the kill must exist.

use std::io;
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
const FILES: usize = 1_000_000;
/// Files per folder.
pub const FOLDER_FILES: usize = 1000;
/// Number of connections that populate the store. Higher than elsewhere, because setup is not measured.
const SETUP_CONNECTIONS: usize = 32;
/// Files written before each kill, so that the log has records after the last checkpoint.
const TAIL_FILES: usize = 5000;
/// The amount of stored data, as a multiple of `--size`.
const SIZE_FACTOR: u64 = 10;

/// Runs the `start` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    if !options.includes_contender("larder") {
        return Ok(());
    }
    let dir = options.scratch.join("start");
    std::fs::create_dir_all(&dir)?;
    let boot = |dir: &Path| Server::start(ServerKind::Larder, &options.larder, dir, &[]);
    let mut server = boot(&dir)?;
    let files = options.count(FILES);
    reset_peak(server.process.id());
    let large_bytes = (options.size_bytes * SIZE_FACTOR).saturating_sub((files * SMALL_BYTES) as u64);
    flood(&server, "/large", large_bytes)?;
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
    table.record("rss_million", "larder", memory(server.process.id()).peak_mib);
    for round in 0..options.rounds {
        for (id, is_cold) in [("start_warm", false), ("start_cold", true)] {
            fill_files(&server, &format!("-tail-{round}-{is_cold}"), options.count(TAIL_FILES))?;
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
            let path = format!("/f{}/file-{last}-tail-{round}-{is_cold}", last / FOLDER_FILES);
            Connection::connect(&server)?.get(&path, &mut |_| Ok(()))?;
        }
    }
    let mut listing = Vec::new();
    Connection::connect(&server)?.propfind("/f0/", b"", &mut listing)?;
    table.record("rss_restarted", "larder", memory(server.process.id()).current_mib);
    Ok(())
}

/// Uploads small files into the folders `/fN`, which must exist. Their names end with `suffix`.
pub fn fill_files(server: &Server, suffix: &str, files: usize) -> io::Result<()> {
    let next = AtomicUsize::new(0);
    let clients = if suffix.is_empty() { SETUP_CONNECTIONS } else { CLIENTS };
    run_concurrently(server, clients, |_, http| {
        let mut bytes = [0; SMALL_BYTES];
        loop {
            let n = next.fetch_add(1, Ordering::Relaxed);
            if n >= files {
                return Ok(());
            }
            fill(fresh_seed(), &mut bytes);
            http.put(&format!("/f{}/file-{n}{suffix}", n / FOLDER_FILES), &bytes)?.success("PUT")?;
        }
    })
    .map(drop)
}
