//! Fills a drive that is many times as large as its disk, and then uses it: browse, search, stream, scrub,
//! compact. The disk is a loop device, so this needs root. Each byte that is read is compared.

use std::fs::File;
use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use super::site::{Site, output};
use super::{longest, rate, timed_ms};
use crate::contender::Server;
use crate::http::{Body, Http};
use crate::machine::{MIB, fill, pause};
use crate::options::Options;
use crate::table::Table;
use crate::work_webdav::check;

/// Files in a folder.
const FOLDER_FILES: u64 = 100;
/// How many files fill the disk. So a segment has parts of several.
const FILES_PER_DISK: u64 = 64;
/// One of this many files is not deleted, which leaves segments empty enough to be compacted.
const KEPT_STEP: u64 = 5;
/// How often an upload is repeated while the server has no room, with a second between.
const TRIES_MAX: u32 = 120;

/// The generated files.
struct Files {
    count: u64,
    length: u64,
    /// The bytes at the start of each that do not compress. Zeros follow.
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

    /// Reads every file whose number is a multiple of `step`, and returns the MiB a second.
    fn read(&self, server: &Server, step: u64) -> io::Result<f64> {
        let mut ms = 0.0;
        for file in (0..self.count).step_by(step as usize) {
            let expected = self.content(file);
            ms += timed_ms(|| check(server, &Self::path(file), &expected))?;
        }
        Ok((self.count.div_ceil(step) * self.length) as f64 / MIB as f64 / ms * 1000.0)
    }
}

/// Runs the large part.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let [disk, drive, stored] = options.large_sizes();
    let length = (disk / FILES_PER_DISK).min(64 * MIB);
    let count = drive.div_ceil(length);
    let files = Files { count, length, stored_bytes: (stored / count).min(length) };
    let [disk_mib, drive_mib, stored_mib] = [disk, drive, stored].map(|bytes| bytes / MIB);
    table.note(format!(
        "large: {count} files with {drive_mib} MiB, of which {stored_mib} are not zeros, on {disk_mib} MiB"
    ));
    let site = Site::new(options, "large")?;
    let image = site.place("disk")?.join("image");
    File::create(&image)?.set_len(disk)?;
    output(Command::new("mkfs.ext4").args(["-q", "-m", "0", "-b", "4096"]).arg(&image))?;
    output(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(site.place("drive")?))?;
    let server = site.start("drive", &site.copy_flags())?;
    write(&server, &files, table)?;
    site.run("drive", "copy send")?;
    browse(&server, &files, table)?;
    // Twice the disk, from all over the drive.
    table.record("large_stream", "larder", files.read(&server, (stored / disk / 2).max(1))?);
    table.record("large_scrub", "larder", timed_ms(|| site.run("drive", "admin scrub --rate off"))? / 1000.0);
    let mut http = Http::connect(&server)?;
    for file in (0..count).filter(|file| file % KEPT_STEP != 0) {
        http.ask("DELETE", &Files::path(file), "", Body::Empty)?.success("DELETE")?;
    }
    let started = Instant::now();
    for command in ["deleted --purge", "admin gc", "copy send"] {
        table.note(format!("large: `larder {command}`: {}", site.run("drive", command)?));
    }
    table.record("large_compact", "larder", started.elapsed().as_secs_f64());
    table.record("large_kept", "larder", files.read(&server, KEPT_STEP)?);
    site.run("drive", "admin scrub --rate off")?;
    table.note(format!("large: `larder copy status`: {}", site.run("drive", "copy status")?));
    Ok(())
}

fn write(server: &Server, files: &Files, table: &mut Table) -> io::Result<()> {
    for folder in 0..files.count.div_ceil(FOLDER_FILES) {
        Http::connect(server)?.ask("MKCOL", &format!("/f{folder}/"), "", Body::Empty)?.success("MKCOL")?;
    }
    let started = Instant::now();
    let mut refusals = 0;
    for file in 0..files.count {
        let content = files.content(file);
        let mut tries = 1..TRIES_MAX;
        while let Err(error) =
            Http::connect(server)?.put(&Files::path(file), &content).and_then(|answer| answer.success("PUT"))
        {
            tries.next().ok_or_else(|| io::Error::other(format!("file {file}: {error}")))?;
            refusals += 1;
            pause(Duration::from_secs(1));
        }
    }
    table.record("large_write", "larder", rate(files.count * files.length, started));
    table.record("large_refusals", "larder", refusals.into());
    Ok(())
}

fn browse(server: &Server, files: &Files, table: &mut Table) -> io::Result<()> {
    let mut http = Http::connect(server)?;
    let mut listing = Vec::new();
    let mut times = Vec::new();
    for folder in 0..files.count.div_ceil(FOLDER_FILES) {
        times.push(timed_ms(|| http.propfind(&format!("/f{folder}/"), b"", &mut listing))?);
    }
    table.record("large_browse", "larder", longest(&times));
    let name = format!("film-{}.mkv", files.count - 1);
    let started = Instant::now();
    let found = http.read_text(&format!("/api/projects/home/search?q={name}"))?;
    table.record("large_search", "larder", started.elapsed().as_secs_f64() * 1000.0);
    if found.contains(&name) && String::from_utf8_lossy(&listing).contains(&name) {
        return Ok(());
    }
    Err(io::Error::other(format!("{name} is not listed, or not found")))
}
