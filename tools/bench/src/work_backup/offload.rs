//! Measures offloading and reads of offloaded files, compared with other clients of the same
//! bucket.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use larder_backends::s3::{S3, S3Credentials};
use larder_store::log::backup::ObjectStore;
use larder_testkit::bucket::Bucket;

use super::environment::Environment;
use super::{SMALL_WRITES_DURATION, longest, rate, run_with_probe, timed_ms, upload};
use crate::contender::{Server, output};
use crate::http::Connection;
use crate::machine::{MIB, fresh_bytes, fresh_seed};
use crate::table::{Table, median};
use crate::work_webdav::{SMALL_BYTES, verify_download};

/// Number of files of each kind used to measure latency.
const FILES: usize = 21;
/// The name and file size of each kind. Larder fetches the first MiB of a file before it sends any
/// data.
const KINDS: [(&str, u64); 2] = [("file", 2 * MIB), ("chunk", 128 << 10)];
/// Padding written after the test files, because the last segment is never offloaded.
const SEGMENT_BYTES: u64 = 256 * MIB;
/// The time after which a mount is aborted.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(300);
/// The contender that uses the bucket directly.
const S3_CLIENT: &str = "S3 client";

/// Measures offloading, then reads of the offloaded files.
pub fn reads(env: &Environment, table: &mut Table) -> io::Result<()> {
    let large = fresh_bytes(env.options.size_bytes / 2);
    let length = large.len() as u64;
    let s3 = client(env).map_err(io::Error::other)?;
    let mut server = env.start("drive", &env.backup_flags())?;
    let mut http = Connection::connect(&server)?;
    let files = KINDS.into_iter().flat_map(|(kind, length)| {
        (0..FILES).map(move |file| (format!("{kind}-{file}"), fresh_bytes(length)))
    });
    for (name, bytes) in files.chain([("large".into(), large.clone()), ("small".into(), vec![1])]) {
        http.put(&format!("/{name}"), &bytes)?.success("PUT")?;
        s3.put(&name, bytes.into()).map_err(io::Error::other)?;
    }
    upload(&server, SEGMENT_BYTES)?;
    for round in 0..env.options.rounds {
        env.run("drive", "backup run")?;
        env.options.prepare_machine()?;
        offload(env, &server, length, table)?;
        // Restarting the server empties its chunk cache.
        drop(server);
        server = env.start("drive", &env.backup_flags())?;
        env.options.prepare_machine()?;
        let mut http = Connection::connect(&server)?;
        let get = |name: &str, range| timed_ms(|| s3.get(name, range).map_err(io::Error::other));
        table.record(
            "cold_byte",
            "larder",
            median_ms("file", |name| first_byte(&mut http, name))?,
        );
        table.record(
            "cold_byte",
            S3_CLIENT,
            median_ms("file", |name| get(name, Some(0..1)))?,
        );
        let ours = median_ms("chunk", |name| {
            timed_ms(|| http.get(&format!("/{name}"), &mut |_| Ok(())))
        })?;
        let theirs = median_ms("chunk", |name| get(name, None))?;
        table.record("cold_chunk", "larder", ours);
        table.record("cold_chunk", S3_CLIENT, theirs);
        table.record("cold_extra", "larder", ours - theirs);
        let started = Instant::now();
        table.record(
            "cold_read",
            "larder",
            rate(http.get("/large", &mut |_| Ok(()))?, started),
        );
        verify_download(&server, "/large", &large)?;
        if let Err(error) = rclone_reads(env, &format!("rclone-{round}"), length, table) {
            table.note(format!("cold: {error}"));
        }
    }
    Ok(())
}

fn client(env: &Environment) -> larder_core::Result<S3> {
    let key = S3Credentials {
        id: Bucket::KEY_ID.into(),
        secret: Bucket::SECRET.into(),
        session_token: None,
    };
    S3::new(&env.bucket.url("plain").parse()?, key)
}

/// Offloads everything while repeatedly reading a small file.
fn offload(
    env: &Environment,
    server: &Server,
    min_bytes: u64,
    table: &mut Table,
) -> io::Result<()> {
    let before = occupied_bytes(env)?;
    let mut http = Connection::connect(server)?;
    let (ms, reads) = run_with_probe(
        || timed_ms(|| env.run("drive", "backup offload")),
        || http.get("/small", &mut |_| Ok(())).map(drop),
    )?;
    let offloaded = before.saturating_sub(occupied_bytes(env)?);
    // Expect only 90% of the bytes to be freed, because one block per chunk stays on disk for the
    // chunk's header.
    if offloaded < min_bytes / 10 * 9 {
        return Err(io::Error::other(format!(
            "only {offloaded} bytes were offloaded: reads would not be cold"
        )));
    }
    table.record("evict", "larder", offloaded as f64 / 1000.0 / ms);
    table.record("evict_pause", "larder", longest(&reads));
    Ok(())
}

fn occupied_bytes(env: &Environment) -> io::Result<u64> {
    let printed = output(
        Command::new("du")
            .args(["-s", "-B1"])
            .arg(env.dir("drive")?),
    )?;
    printed
        .split('\t')
        .next()
        .unwrap_or_default()
        .parse()
        .map_err(io::Error::other)
}

/// Calls `read` with the name of each file of this kind, and returns the median result.
fn median_ms(kind: &str, mut read: impl FnMut(&str) -> io::Result<f64>) -> io::Result<f64> {
    Ok(median(
        &(0..FILES)
            .map(|file| read(&format!("{kind}-{file}")))
            .collect::<io::Result<Vec<_>>>()?,
    ))
}

/// Downloads a file and returns the time to first byte in milliseconds.
fn first_byte(http: &mut Connection, name: &str) -> io::Result<f64> {
    let started = Instant::now();
    let mut first = None;
    http.get(&format!("/{name}"), &mut |_| {
        first.get_or_insert_with(|| started.elapsed());
        Ok(())
    })?;
    Ok(first.unwrap_or_default().as_secs_f64() * 1000.0)
}

fn rclone_reads(env: &Environment, name: &str, length: u64, table: &mut Table) -> io::Result<()> {
    env.options.prepare_machine()?;
    let mut cat = env.rclone()?;
    cat.args(["cat", &format!(":s3:{}/plain/large", Bucket::NAME)])
        .stdout(Stdio::null());
    let started = Instant::now();
    output(&mut cat)?;
    table.record("cold_read", S3_CLIENT, rate(length, started));
    let mount = env.mount_rclone(name, "plain")?;
    mount.arm_watchdog(MOUNT_TIMEOUT);
    let open = |name: &str| File::open(mount.folder.join(name));
    table.record(
        "cold_byte",
        mount.name,
        median_ms("file", |name| timed_ms(|| open(name)?.read_exact(&mut [0])))?,
    );
    env.options.prepare_machine()?;
    let started = Instant::now();
    let read = io::copy(
        &mut io::BufReader::with_capacity(MIB as usize, open("large")?),
        &mut io::sink(),
    )?;
    table.record("cold_read", mount.name, rate(read, started));
    drop(mount);
    fs::remove_dir_all(env.dir(name)?)
}

/// Measures a single writer that creates small files in a mount and calls `fsync` on each.
pub fn mounted_writes(env: &Environment, table: &mut Table) -> io::Result<()> {
    // Do not interleave the contenders, because rclone keeps uploading long after the writes
    // finish.
    for is_ours in [true, false] {
        let mount = if is_ours {
            env.mount_larder("drive")?
        } else {
            env.mount_rclone("rclone", "plain")?
        };
        mount.arm_watchdog(MOUNT_TIMEOUT);
        for _ in 0..env.options.rounds {
            let started = Instant::now();
            let mut files = 0.0;
            while started.elapsed() < SMALL_WRITES_DURATION {
                let mut file = File::create(mount.folder.join(fresh_seed().to_string()))?;
                file.write_all(&fresh_bytes(SMALL_BYTES as u64))?;
                file.sync_all()?;
                files += 1.0;
            }
            table.record(
                "copy_mounted",
                mount.name,
                files / started.elapsed().as_secs_f64(),
            );
        }
    }
    Ok(())
}
