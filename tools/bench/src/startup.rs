//! Measures how soon Larder answers after `kill -9`, and how much memory it uses, with a million files and 10
//! GiB. After each start, the last file that was acknowledged before the kill must be there.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::contender::{Kind, Server};
use crate::http::{Body, Http, run_concurrently};
use crate::machine::{fill, fresh_seed, memory, reset_peak};
use crate::memory::flood;
use crate::options::Options;
use crate::table::Table;
use crate::work_webdav::{CLIENTS, SMALL_BYTES};

/// The number of files.
const FILES: usize = 1_000_000;
/// Files per folder.
pub const FOLDER_FILES: usize = 1000;
/// Connections that fill the store. There are more than elsewhere because filling is not measured.
const FILLERS: usize = 32;
/// Files written before each kill, so that the log has records after the last checkpoint.
const TAIL_FILES: usize = 5000;
/// The amount of stored data, as a multiple of `--size`.
const TIMES: u64 = 10;

/// Runs the start part.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    if !options.takes("larder") {
        return Ok(());
    }
    let place = options.scratch.join("start");
    std::fs::create_dir_all(&place)?;
    let boot = |place: &Path| Server::start(Kind::Larder, &options.larder, place, &[]);
    let mut server = boot(&place)?;
    let files = options.count(FILES);
    reset_peak(server.process.id());
    let large = (options.size_bytes * TIMES).saturating_sub((files * SMALL_BYTES) as u64);
    flood(&server, "/large", large)?;
    let start = Instant::now();
    for folder in 0..files.div_ceil(FOLDER_FILES) {
        Http::connect(&server)?.ask("MKCOL", &format!("/f{folder}/"), "", Body::Empty)?.success("MKCOL")?;
    }
    fill_files(&server, "", files)?;
    let rate = files as f64 / start.elapsed().as_secs_f64();
    table.note(format!(
        "start: uploaded {files} files of {SMALL_BYTES} bytes over {FILLERS} connections at {rate:.0} files/s"
    ));
    table.record("rss_million", "larder", memory(server.process.id()).peak_mib);
    for round in 0..options.rounds {
        for (id, cold) in [("start_warm", false), ("start_cold", true)] {
            fill_files(&server, &format!("-tail-{round}-{cold}"), options.count(TAIL_FILES))?;
            server.process.kill();
            if cold && let Err(error) = options.empty_caches() {
                table.note(format!("cold start skipped: {error}"));
                server = boot(&place)?;
                continue;
            }
            let start = Instant::now();
            server = boot(&place)?;
            table.record(id, "larder", start.elapsed().as_secs_f64());
            // The last file that was acknowledged before the kill must exist.
            let last = options.count(TAIL_FILES) - 1;
            let path = format!("/f{}/file-{last}-tail-{round}-{cold}", last / FOLDER_FILES);
            Http::connect(&server)?.get(&path, &mut |_| Ok(()))?;
        }
    }
    let mut listing = Vec::new();
    Http::connect(&server)?.propfind("/f0/", b"", &mut listing)?;
    table.record("rss_restarted", "larder", memory(server.process.id()).now_mib);
    Ok(())
}

/// Uploads small files into the folders `/fN`, which must exist. Their names end with `suffix`.
pub fn fill_files(server: &Server, suffix: &str, files: usize) -> io::Result<()> {
    let next = AtomicUsize::new(0);
    let clients = if suffix.is_empty() { FILLERS } else { CLIENTS };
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
