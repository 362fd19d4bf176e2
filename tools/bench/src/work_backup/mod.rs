//! Benchmarks a drive with its backup in Garage (an S3-compatible object store) and its WAL tail in
//! PostgreSQL. Both backends run on this machine, so they compete with the server under test for
//! CPU and disk.

mod environment;
mod failover;
pub mod large;
mod offload;

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::contender::Server;
use crate::http::{Body, Connection, run_concurrently};
use crate::machine::{MIB, cpu_seconds, fill, fresh_bytes, fresh_seed};
use crate::options::Options;
use crate::startup::{FOLDER_FILES, fill_files};
use crate::table::Table;
use crate::work_webdav::{CLIENTS, SMALL_BYTES};
use environment::Environment;

/// The baseline contender: Larder without a bucket or a database.
const BASELINE: &str = "without a backup";
/// Duration of the small-file write workload.
const SMALL_WRITES_DURATION: Duration = Duration::from_secs(2);
/// Number of files in the drive that is restored.
pub const RESTORED_FILES: usize = 300_000;

type Workload = fn(&Environment, &mut Table) -> io::Result<()>;

/// Runs the `growth` benchmarks. Each workload gets a new bucket.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let workloads: [(&str, Workload); 7] = [
        ("writes", writes),
        ("cold", offload::reads),
        ("mounted", offload::mounted_writes),
        ("restore", restore),
        ("tail", failover::writes),
        ("bulk", failover::large_upload),
        ("takeover", failover::failovers),
    ];
    for (name, work) in workloads
        .into_iter()
        .filter(|(name, _)| options.includes_workload(name))
    {
        let started = Instant::now();
        if let Err(error) = Environment::new(options, name).and_then(|env| work(&env, table)) {
            table.fail(format!("{name} stopped early: {error}"));
        }
        eprintln!("  {name} took {:.0} s", started.elapsed().as_secs_f64());
    }
    Ok(())
}

fn writes(env: &Environment, table: &mut Table) -> io::Result<()> {
    let length = env.options.size_bytes / 2;
    let servers = [
        ("larder", env.start("copy", &env.backup_flags())?),
        (BASELINE, env.start("plain", &[])?),
    ];
    for _ in 0..env.options.rounds {
        for (name, server) in &servers {
            // Pending backup uploads would slow down the next step.
            let flush_backup = || {
                if *name == BASELINE {
                    Ok(())
                } else {
                    env.run("copy", "backup run").map(drop)
                }
            };
            env.options.prepare_machine()?;
            let cpu_before = cpu_seconds(server.process.id());
            let started = Instant::now();
            table.record("copy_put", name, upload(server, length)?);
            flush_backup()?;
            if *name != BASELINE {
                table.record("copy_sent", name, rate(length, started));
            }
            let cpu = cpu_seconds(server.process.id()) - cpu_before;
            table.record("copy_cpu", name, cpu * (1024 * MIB) as f64 / length as f64);
            env.options.prepare_machine()?;
            table.record("copy_small", name, small_files(server)?);
            flush_backup()?;
        }
    }
    Ok(())
}

fn restore(env: &Environment, table: &mut Table) -> io::Result<()> {
    let files = env.options.names_or_scaled(RESTORED_FILES);
    let server = env.start("lost", &env.backup_flags())?;
    let mut http = Connection::connect(&server)?;
    for folder in 0..files.div_ceil(FOLDER_FILES) {
        http.request("MKCOL", &format!("/f{folder}/"), "", Body::Empty)?
            .success("MKCOL")?;
    }
    fill_files(&server, "", files)?;
    env.run("lost", "backup run")?;
    server.process.kill();
    table.note(format!("restore: {files} files of {SMALL_BYTES} bytes"));
    let mut flags = env.backup_flags();
    flags[0] = "--restore-from".into();
    flags.push("--take-over".into());
    for round in 0..env.options.rounds {
        env.options.prepare_machine()?;
        let started = Instant::now();
        let name = format!("new-{round}");
        let server = env.start(&name, &flags)?;
        // Older builds open by themselves, and reject this command. If a newer one stays closed, the
        // read fails.
        let _ = env.run(&name, "admin dismiss restored");
        Connection::connect(&server)?.get("/f0/file-0", &mut |_| Ok(()))?;
        table.record("restore", "larder", started.elapsed().as_secs_f64());
        let last = files - 1;
        Connection::connect(&server)?.get(
            &format!("/f{}/file-{last}", last / FOLDER_FILES),
            &mut |_| Ok(()),
        )?;
        server.process.kill();
    }
    Ok(())
}

/// Uploads a new file and returns the throughput in MiB/s.
fn upload(server: &Server, length: u64) -> io::Result<f64> {
    let started = Instant::now();
    let body = Body::Generated {
        length,
        fill: &mut |block| fill(fresh_seed(), block),
    };
    Connection::connect(server)?
        .request("PUT", &format!("/large-{}", fresh_seed()), "", body)?
        .success("PUT")?;
    Ok(rate(length, started))
}

fn put_small(http: &mut Connection) -> io::Result<()> {
    http.put(
        &format!("/small-{}", fresh_seed()),
        &fresh_bytes(SMALL_BYTES as u64),
    )?
    .success("PUT")
    .map(drop)
}

/// Writes small files over several connections and returns the rate in files per second.
fn small_files(server: &Server) -> io::Result<f64> {
    let files = AtomicUsize::new(0);
    let seconds = run_concurrently(server, CLIENTS, |_, http| {
        let started = Instant::now();
        while started.elapsed() < SMALL_WRITES_DURATION {
            put_small(http)?;
            files.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    })?;
    Ok(files.into_inner() as f64 / seconds)
}

/// Runs `work` on another thread and calls `probe` repeatedly until `work` finishes. Returns the
/// result of `work` and the duration of each probe in milliseconds.
fn run_with_probe<T: Send>(
    work: impl FnOnce() -> io::Result<T> + Send,
    mut probe: impl FnMut() -> io::Result<()>,
) -> io::Result<(T, Vec<f64>)> {
    std::thread::scope(|scope| {
        let work = scope.spawn(work);
        let mut times = Vec::new();
        loop {
            let is_last = work.is_finished();
            times.push(timed_ms(&mut probe)?);
            if is_last {
                return Ok((
                    work.join()
                        .map_err(|_| io::Error::other("a workload panicked"))??,
                    times,
                ));
            }
            crate::machine::sleep(Duration::from_millis(5));
        }
    })
}

fn timed_ms<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<f64> {
    let started = Instant::now();
    work()?;
    Ok(started.elapsed().as_secs_f64() * 1000.0)
}

/// Returns the throughput since `started` in MiB/s.
fn rate(bytes: u64, started: Instant) -> f64 {
    bytes as f64 / MIB as f64 / started.elapsed().as_secs_f64()
}

fn longest(times: &[f64]) -> f64 {
    times.iter().copied().fold(0.0, f64::max)
}
