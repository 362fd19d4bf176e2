//! Fills a drive that is many times larger than its disk, then browses, searches, streams, scrubs
//! and compacts it. The disk is a loop device, so this requires root. Every byte read is verified.

use std::fs::File;
use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use super::environment::Environment;
use super::{longest, rate, timed_ms};
use crate::contender::{Server, output};
use crate::http::{Body, Connection};
use crate::machine::{MIB, fill, sleep};
use crate::options::Options;
use crate::table::Table;
use crate::work_webdav::verify_download;

/// Files per folder.
const FOLDER_FILES: u64 = 100;
/// Number of files that fill the disk, chosen so that a segment holds parts of several files.
const FILES_PER_DISK: u64 = 64;
/// Only one in this many files is kept, which leaves segments empty enough to be compacted.
const KEPT_STEP: u64 = 5;
/// Maximum attempts for an upload, one second apart, while the server is out of space.
const MAX_ATTEMPTS: u32 = 120;

/// The generated files.
struct Files {
    count: u64,
    length: u64,
    /// Number of incompressible bytes at the start of each file. The rest is zeros.
    stored_bytes: u64,
}

impl Files {
    fn path(file: u64) -> String {
        format!("/f{}/film-{file}.mkv", file / FOLDER_FILES)
    }

    fn content(&self, file: u64) -> Vec<u8> {
        let mut bytes = vec![0; self.length as usize];
        fill(file + 1, &mut bytes[..self.stored_bytes as usize]);
        bytes
    }

    /// Reads every file whose number is a multiple of `step`, and returns the throughput in MiB/s.
    fn read(&self, server: &Server, step: u64) -> io::Result<f64> {
        let mut ms = 0.0;
        for file in (0..self.count).step_by(step as usize) {
            let expected = self.content(file);
            ms += timed_ms(|| verify_download(server, &Self::path(file), &expected))?;
        }
        Ok((self.count.div_ceil(step) * self.length) as f64 / MIB as f64 / ms * 1000.0)
    }
}

/// Runs the `large` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let [disk, drive, stored] = options.large_sizes();
    let length = (disk / FILES_PER_DISK).min(64 * MIB);
    let count = drive.div_ceil(length);
    let files = Files {
        count,
        length,
        stored_bytes: (stored / count).min(length),
    };
    let [disk_mib, drive_mib, stored_mib] = [disk, drive, stored].map(|bytes| bytes / MIB);
    table.note(format!(
        "large: {count} files totaling {drive_mib} MiB, of which {stored_mib} MiB are nonzero, on a \
         {disk_mib} MiB disk"
    ));
    let env = Environment::new(options, "large")?;
    let image = env.dir("disk")?.join("image");
    File::create(&image)?.set_len(disk)?;
    output(
        Command::new("mkfs.ext4")
            .args(["-q", "-m", "0", "-b", "4096"])
            .arg(&image),
    )?;
    output(
        Command::new("mount")
            .args(["-o", "loop"])
            .arg(&image)
            .arg(env.dir("drive")?),
    )?;
    let flags = [
        env.backup_flags(),
        vec!["--drive-size".into(), "100TiB".into()],
    ]
    .concat();
    let server = env.start("drive", &flags)?;
    write(&server, &files, table)?;
    env.run("drive", "backup run")?;
    browse(&server, &files, table)?;
    // Read twice the disk's capacity, sampled from across the drive.
    table.record(
        "large_stream",
        "larder",
        files.read(&server, (stored / disk / 2).max(1))?,
    );
    table.record(
        "large_scrub",
        "larder",
        timed_ms(|| env.run("drive", "admin scrub --rate off"))? / 1000.0,
    );
    let mut http = Connection::connect(&server)?;
    for file in (0..count).filter(|file| file % KEPT_STEP != 0) {
        http.request("DELETE", &Files::path(file), "", Body::Empty)?
            .success("DELETE")?;
    }
    let started = Instant::now();
    for command in ["deleted --purge", "admin gc", "backup run"] {
        table.note(format!(
            "large: `larder {command}`: {}",
            env.run("drive", command)?
        ));
    }
    table.record("large_compact", "larder", started.elapsed().as_secs_f64());
    table.record("large_kept", "larder", files.read(&server, KEPT_STEP)?);
    env.run("drive", "admin scrub --rate off")?;
    table.note(format!(
        "large: `larder backup status`: {}",
        env.run("drive", "backup status")?
    ));
    Ok(())
}

fn write(server: &Server, files: &Files, table: &mut Table) -> io::Result<()> {
    for folder in 0..files.count.div_ceil(FOLDER_FILES) {
        Connection::connect(server)?
            .request("MKCOL", &format!("/f{folder}/"), "", Body::Empty)?
            .success("MKCOL")?;
    }
    let started = Instant::now();
    let mut rejections = 0;
    for file in 0..files.count {
        let content = files.content(file);
        let mut tries = 1..MAX_ATTEMPTS;
        while let Err(error) = Connection::connect(server)?
            .put(&Files::path(file), &content)
            .and_then(|response| response.success("PUT"))
        {
            tries
                .next()
                .ok_or_else(|| io::Error::other(format!("file {file}: {error}")))?;
            rejections += 1;
            sleep(Duration::from_secs(1));
        }
    }
    table.record(
        "large_write",
        "larder",
        rate(files.count * files.length, started),
    );
    table.record("large_refusals", "larder", rejections.into());
    Ok(())
}

fn browse(server: &Server, files: &Files, table: &mut Table) -> io::Result<()> {
    let mut http = Connection::connect(server)?;
    let mut listing = Vec::new();
    let mut times = Vec::new();
    for folder in 0..files.count.div_ceil(FOLDER_FILES) {
        times.push(timed_ms(|| {
            http.propfind(&format!("/f{folder}/"), b"", &mut listing)
        })?);
    }
    table.record("large_browse", "larder", longest(&times));
    let name = format!("film-{}.mkv", files.count - 1);
    let started = Instant::now();
    let found = http.read_text(&format!("/api/projects/home/search?q={name}"))?;
    table.record(
        "large_search",
        "larder",
        started.elapsed().as_secs_f64() * 1000.0,
    );
    if found.contains(&name) && String::from_utf8_lossy(&listing).contains(&name) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{name} is missing from the listing or the search results"
    )))
}
