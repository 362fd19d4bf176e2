//! Measures eviction and reads of evicted files, beside other clients of the same bucket.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use larder_engines::s3::{S3, S3Credentials};
use larder_store::log::copy::Objects;
use larder_testkit::bucket::Bucket;

use super::site::{Site, output};
use super::{SMALL_TIME, longest, probed, rate, timed_ms, upload};
use crate::contender::Server;
use crate::http::Http;
use crate::machine::{MIB, fresh_bytes, fresh_seed};
use crate::table::{Table, median};
use crate::work_webdav::{SMALL_BYTES, check};

/// The files of each kind whose latency is measured.
const FILES: usize = 21;
/// Their names and lengths. Larder fetches the first MiB of a file before it sends a byte.
const KINDS: [(&str, u64); 2] = [("file", 2 * MIB), ("chunk", 128 << 10)];
/// The last segment is never evicted, so this much follows the files that are read.
const SEGMENT_BYTES: u64 = 256 * MIB;
/// The time after which a mount is aborted.
const MOUNT_LIMIT: Duration = Duration::from_secs(300);
/// The contender that uses the bucket directly.
const CLIENT: &str = "S3 client";

/// Measures eviction, and the reads after it.
pub fn reads(site: &Site, table: &mut Table) -> io::Result<()> {
    let large = fresh_bytes(site.options.size_bytes / 2);
    let length = large.len() as u64;
    let s3 = client(site).map_err(io::Error::other)?;
    let mut server = site.start("drive", &site.copy_flags())?;
    let mut http = Http::connect(&server)?;
    let files = KINDS.into_iter().flat_map(|(kind, length)| {
        (0..FILES).map(move |file| (format!("{kind}-{file}"), fresh_bytes(length)))
    });
    for (name, bytes) in files.chain([("large".into(), large.clone()), ("small".into(), vec![1])]) {
        http.put(&format!("/{name}"), &bytes)?.success("PUT")?;
        s3.put(&name, bytes.into()).map_err(io::Error::other)?;
    }
    upload(&server, SEGMENT_BYTES)?;
    for round in 0..site.options.rounds {
        site.run("drive", "copy send")?;
        site.options.prepare_machine()?;
        evict(site, &server, length, table)?;
        // This empties its cache of chunks.
        drop(server);
        server = site.start("drive", &site.copy_flags())?;
        site.options.prepare_machine()?;
        let mut http = Http::connect(&server)?;
        let get = |name: &str, range| timed_ms(|| s3.get(name, range).map_err(io::Error::other));
        table.record("cold_byte", "larder", median_ms("file", |name| first_byte(&mut http, name))?);
        table.record("cold_byte", CLIENT, median_ms("file", |name| get(name, Some(0..1)))?);
        let ours = median_ms("chunk", |name| timed_ms(|| http.get(&format!("/{name}"), &mut |_| Ok(()))))?;
        let theirs = median_ms("chunk", |name| get(name, None))?;
        table.record("cold_chunk", "larder", ours);
        table.record("cold_chunk", CLIENT, theirs);
        table.record("cold_extra", "larder", ours - theirs);
        let started = Instant::now();
        table.record("cold_read", "larder", rate(http.get("/large", &mut |_| Ok(()))?, started));
        check(&server, "/large", &large)?;
        if let Err(error) = rclone_reads(site, &format!("rclone-{round}"), length, table) {
            table.note(format!("cold: {error}"));
        }
    }
    Ok(())
}

fn client(site: &Site) -> larder_core::Result<S3> {
    let key = S3Credentials { id: Bucket::KEY_ID.into(), secret: Bucket::SECRET.into(), session_token: None };
    S3::new(&site.bucket.url("plain").parse()?, key)
}

/// Evicts everything, while a small file is read again and again.
fn evict(site: &Site, server: &Server, least_bytes: u64, table: &mut Table) -> io::Result<()> {
    let before = occupied_bytes(site)?;
    let mut http = Http::connect(server)?;
    let (ms, reads) = probed(
        || timed_ms(|| site.run("drive", "copy evict")),
        || http.get("/small", &mut |_| Ok(())).map(drop),
    )?;
    let evicted = before.saturating_sub(occupied_bytes(site)?);
    // A block stays for the header of each chunk.
    if evicted < least_bytes / 10 * 9 {
        return Err(io::Error::other(format!("only {evicted} bytes were evicted: reads would not be cold")));
    }
    table.record("evict", "larder", evicted as f64 / 1000.0 / ms);
    table.record("evict_pause", "larder", longest(&reads));
    Ok(())
}

fn occupied_bytes(site: &Site) -> io::Result<u64> {
    let printed = output(Command::new("du").args(["-s", "-B1"]).arg(site.place("drive")?))?;
    printed.split('\t').next().unwrap_or_default().parse().map_err(io::Error::other)
}

/// Returns the median of what `read` returns for the names of the files of a kind.
fn median_ms(kind: &str, mut read: impl FnMut(&str) -> io::Result<f64>) -> io::Result<f64> {
    Ok(median(&(0..FILES).map(|file| read(&format!("{kind}-{file}"))).collect::<io::Result<Vec<_>>>()?))
}

/// Downloads a file, and returns the milliseconds until its first byte.
fn first_byte(http: &mut Http, name: &str) -> io::Result<f64> {
    let started = Instant::now();
    let mut first = None;
    http.get(&format!("/{name}"), &mut |_| {
        first.get_or_insert_with(|| started.elapsed());
        Ok(())
    })?;
    Ok(first.unwrap_or_default().as_secs_f64() * 1000.0)
}

fn rclone_reads(site: &Site, name: &str, length: u64, table: &mut Table) -> io::Result<()> {
    site.options.prepare_machine()?;
    let mut cat = site.rclone()?;
    cat.args(["cat", &format!(":s3:{}/plain/large", Bucket::NAME)]).stdout(Stdio::null());
    let started = Instant::now();
    output(&mut cat)?;
    table.record("cold_read", CLIENT, rate(length, started));
    let mount = site.mount_rclone(name, "plain")?;
    mount.allow(MOUNT_LIMIT);
    let open = |name: &str| File::open(mount.folder.join(name));
    table.record(
        "cold_byte",
        mount.name,
        median_ms("file", |name| timed_ms(|| open(name)?.read_exact(&mut [0])))?,
    );
    site.options.prepare_machine()?;
    let started = Instant::now();
    let read = io::copy(&mut io::BufReader::with_capacity(MIB as usize, open("large")?), &mut io::sink())?;
    table.record("cold_read", mount.name, rate(read, started));
    drop(mount);
    fs::remove_dir_all(site.place(name)?)
}

/// Measures small files that one program writes into a mount, each with `fsync`.
pub fn mounted_writes(site: &Site, table: &mut Table) -> io::Result<()> {
    // One after the other, because rclone uploads for long afterwards.
    for is_ours in [true, false] {
        let mount = if is_ours { site.mount_larder("drive")? } else { site.mount_rclone("rclone", "plain")? };
        mount.allow(MOUNT_LIMIT);
        for _ in 0..site.options.rounds {
            let started = Instant::now();
            let mut files = 0.0;
            while started.elapsed() < SMALL_TIME {
                let mut file = File::create(mount.folder.join(fresh_seed().to_string()))?;
                file.write_all(&fresh_bytes(SMALL_BYTES as u64))?;
                file.sync_all()?;
                files += 1.0;
            }
            table.record("copy_mounted", mount.name, files / started.elapsed().as_secs_f64());
        }
    }
    Ok(())
}
