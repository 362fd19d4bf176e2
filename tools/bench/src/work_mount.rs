//! Benchmarks mounts with plain system calls. In each round, the contenders take turns.

pub mod cores;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::machine::{MIB, OffsetRng, fill, fresh_bytes, fresh_seed, page_aligned};
use crate::mounting::{ALL, Mounted};
use crate::options::Options;
use crate::table::Table;

/// The size of one sequential `read` or `write`.
const BLOCK_BYTES: usize = 1 << 20;
/// The size of one random access, and of a small file.
const SMALL_BYTES: usize = 4096;
/// Small files per round.
pub const FILES: usize = 10_000;
/// Random accesses per round.
const ACCESSES: usize = 50_000;
/// Time limit for a loop of small operations. A slow contender's rate is based on the operations
/// that it completed.
const LOOP_TIME_LIMIT: Duration = Duration::from_secs(20);
/// Timeout after which the watchdog aborts a workload.
const WORK_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs the `mount` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let mut mounts = Vec::new();
    for name in ALL
        .into_iter()
        .filter(|name| options.includes_contender(name))
    {
        match Mounted::start(options, name) {
            Ok(Some(mounted)) => mounts.push(mounted),
            Ok(None) => table.note(format!(
                "{name} skipped: a required binary is not installed"
            )),
            Err(error) if name == "larder" => return Err(error),
            Err(error) => table.note(error.to_string()),
        }
    }
    for round in 0..options.rounds {
        eprintln!("mount: round {} of {}", round + 1, options.rounds);
        for mounted in &mounts {
            if let Err(error) = one_round(options, mounted, table) {
                table.fail(format!("{}: a round stopped early: {error}", mounted.name));
            }
            mounted.disarm_watchdog();
        }
    }
    drop(mounts);
    if options.includes_workload("cores") && options.includes_contender("larder") {
        for _ in 0..options.rounds {
            cores::run(options, table)?;
        }
    }
    Ok(())
}

fn one_round(options: &Options, mounted: &Mounted, table: &mut Table) -> io::Result<()> {
    let file = mounted.folder.join("large.bin");
    if options.includes_workload("sequential") || options.includes_workload("random") {
        mounted.arm_watchdog(WORK_TIMEOUT);
        sequential(options, mounted.name, &file, table)?;
        if options.includes_workload("random") {
            mounted.arm_watchdog(WORK_TIMEOUT);
            random_reads(options, mounted.name, &file, table)?;
            mounted.arm_watchdog(WORK_TIMEOUT);
            random_writes(options, mounted.name, &file, table)?;
        }
        mounted.arm_watchdog(WORK_TIMEOUT);
        fs::remove_file(&file)?;
    }
    if options.includes_workload("files") {
        mounted.arm_watchdog(WORK_TIMEOUT);
        small_files(options, mounted, table)?;
    }
    Ok(())
}

fn sequential(
    options: &Options,
    name: &'static str,
    file: &Path,
    table: &mut Table,
) -> io::Result<()> {
    let mib = options.size_bytes as f64 / MIB as f64;
    let bytes = fresh_bytes(options.size_bytes);
    options.prepare_machine()?;
    let start = Instant::now();
    let mut writer = File::create(file)?;
    bytes
        .chunks(BLOCK_BYTES)
        .try_for_each(|block| writer.write_all(block))?;
    writer.sync_all()?;
    drop(writer);
    table.record("seq_write", name, mib / start.elapsed().as_secs_f64());
    table.record("seq_read_warm", name, mib / read_back(file, None)?);
    if let Err(error) = options.prepare_cold() {
        table.note(format!("cold rows skipped: {error}"));
        return Ok(());
    }
    table.record("seq_read_cold", name, mib / read_back(file, None)?);
    read_back(file, Some(&bytes)).map(drop)
}

/// Reads all of `file` in large blocks and returns the elapsed seconds. Verifies the content
/// against `expected`, if given.
fn read_back(file: &Path, expected: Option<&[u8]>) -> io::Result<f64> {
    let mut buffer = Vec::new();
    let block = page_aligned(&mut buffer, BLOCK_BYTES);
    let start = Instant::now();
    let mut reader = File::open(file)?;
    let mut at = 0;
    loop {
        let n = reader.read(block)?;
        if n == 0 {
            break;
        }
        if let Some(expected) = expected
            && expected.get(at..at + n) != Some(&block[..n])
        {
            return Err(io::Error::other(format!(
                "{}: wrong bytes after offset {at}",
                file.display()
            )));
        }
        at += n;
    }
    if expected.is_some_and(|expected| expected.len() != at) {
        return Err(io::Error::other(format!(
            "{}: ends after {at} bytes",
            file.display()
        )));
    }
    Ok(start.elapsed().as_secs_f64())
}

fn random_reads(
    options: &Options,
    name: &'static str,
    file: &Path,
    table: &mut Table,
) -> io::Result<()> {
    let blocks = options.size_bytes / SMALL_BYTES as u64;
    let mut rng = OffsetRng::new(fresh_seed());
    let mut block = [0; SMALL_BYTES];
    for (id, is_cold) in [("random_read", false), ("random_read_cold", true)] {
        if is_cold && options.prepare_cold().is_err() {
            continue;
        }
        let reader = File::open(file)?;
        let rate = measure_rate(options.count(ACCESSES), |_| {
            reader.read_exact_at(&mut block, rng.below(blocks) * SMALL_BYTES as u64)
        })?;
        table.record(id, name, rate);
    }
    Ok(())
}

fn random_writes(
    options: &Options,
    name: &'static str,
    file: &Path,
    table: &mut Table,
) -> io::Result<()> {
    let blocks = options.size_bytes / SMALL_BYTES as u64;
    let mut rng = OffsetRng::new(fresh_seed());
    let mut block = [0; SMALL_BYTES];
    // Warm the cache for every contender, because the preceding cold reads dropped it.
    read_back(file, None)?;
    options.prepare_machine()?;
    let writer = File::options().write(true).open(file)?;
    let mut done = 0;
    let start = Instant::now();
    let rate = measure_rate(options.count(ACCESSES), |n| {
        done = n + 1;
        block[..8].copy_from_slice(&n.to_le_bytes());
        writer.write_all_at(&block, rng.below(blocks) * SMALL_BYTES as u64)
    })?;
    table.record("random_write", name, rate);
    writer.sync_all()?;
    table.record(
        "random_write_fsync",
        name,
        done as f64 / start.elapsed().as_secs_f64(),
    );
    Ok(())
}

fn small_files(options: &Options, mounted: &Mounted, table: &mut Table) -> io::Result<()> {
    let name = mounted.name;
    let files = options.count(FILES);
    let folder = mounted.folder.join("small");
    fs::create_dir(&folder)?;
    options.prepare_machine()?;
    let mut paths: Vec<PathBuf> = (0..files)
        .map(|n| folder.join(format!("file-{n:05}.txt")))
        .collect();
    let mut bytes = [0; SMALL_BYTES];
    let mut created = 0;
    let rate = measure_rate(files, |n| {
        fill(fresh_seed(), &mut bytes);
        created = n + 1;
        File::create_new(&paths[n])?.write_all(&bytes)
    })?;
    table.record("create", name, rate);
    mounted.arm_watchdog(WORK_TIMEOUT);
    // On the second pass, no file has changed since its last stat.
    for id in ["stat", "stat_again"] {
        let rate = measure_rate(created, |n| match fs::metadata(&paths[n])?.len() {
            len if len == SMALL_BYTES as u64 => Ok(()),
            len => Err(io::Error::other(format!(
                "{}: unexpected length of {len} bytes",
                paths[n].display()
            ))),
        })?;
        table.record(id, name, rate);
    }
    for (id, with_attributes) in [("list", false), ("list_long", true)] {
        let start = Instant::now();
        let mut listed = 0;
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            listed +=
                usize::from(!with_attributes || entry.metadata()?.len() == SMALL_BYTES as u64);
        }
        table.record(id, name, listed as f64 / start.elapsed().as_secs_f64());
        if listed != created {
            return Err(io::Error::other(format!(
                "listed {listed} of {created} files"
            )));
        }
    }

    mounted.arm_watchdog(WORK_TIMEOUT);
    let rate = measure_rate(created, |n| {
        let renamed = paths[n].with_extension("old");
        fs::rename(&paths[n], &renamed)?;
        paths[n] = renamed;
        Ok(())
    })?;
    table.record("rename", name, rate);

    mounted.arm_watchdog(WORK_TIMEOUT);
    let rate = measure_rate(created, |n| fs::remove_file(&paths[n]))?;
    table.record("delete", name, rate);
    read_after_write(mounted, &paths[..created], table)?;
    mounted.arm_watchdog(WORK_TIMEOUT);
    fs::remove_dir_all(&folder)
}

/// Writes the files once more and reads each of them, without a stat in between.
fn read_after_write(mounted: &Mounted, paths: &[PathBuf], table: &mut Table) -> io::Result<()> {
    let mut bytes = [0; SMALL_BYTES];
    let mut written = 0;
    mounted.arm_watchdog(WORK_TIMEOUT);
    measure_rate(paths.len(), |n| {
        fill(fresh_seed(), &mut bytes);
        written = n + 1;
        File::create(&paths[n])?.write_all(&bytes)
    })?;
    mounted.arm_watchdog(WORK_TIMEOUT);
    let rate = measure_rate(written, |n| File::open(&paths[n])?.read_exact(&mut bytes))?;
    table.record("small_read", mounted.name, rate);
    Ok(())
}

/// Runs `work` up to `count` times, for at most [`LOOP_TIME_LIMIT`]. Returns the rate per second.
fn measure_rate(count: usize, mut work: impl FnMut(usize) -> io::Result<()>) -> io::Result<f64> {
    let start = Instant::now();
    let mut done = 0;
    while done < count && start.elapsed() < LOOP_TIME_LIMIT {
        work(done)?;
        done += 1;
    }
    Ok(done as f64 / start.elapsed().as_secs_f64())
}
