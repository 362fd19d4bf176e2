//! Measures a drive with a copy in Garage, and with its tail in PostgreSQL. The engines run on this machine,
//! so they take processor time and disk from the server that is measured.

mod cold;
pub mod large;
mod owner;
mod site;

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::contender::Server;
use crate::http::{Body, Http, run_concurrently};
use crate::machine::{MIB, cpu_seconds, fill, fresh_bytes, fresh_seed};
use crate::options::Options;
use crate::start::{FOLDER_FILES, fill_files};
use crate::table::Table;
use crate::work_webdav::{CLIENTS, SMALL_BYTES};
use site::Site;

/// The contender that is the same program without a bucket and a database.
const PLAIN: &str = "without a copy";
/// How long small files are written.
const SMALL_TIME: Duration = Duration::from_secs(2);
/// The files of the drive that is restored.
const RESTORED_FILES: usize = 300_000;

type Work = fn(&Site, &mut Table) -> io::Result<()>;

/// Runs the growth part. Each work has a new bucket.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let works: [(&str, Work); 6] = [
        ("writes", writes),
        ("cold", cold::reads),
        ("mounted", cold::mounted_writes),
        ("restore", restore),
        ("tail", owner::writes),
        ("takeover", owner::take_overs),
    ];
    for (name, work) in works.into_iter().filter(|(name, _)| options.wants(name)) {
        let started = Instant::now();
        if let Err(error) = Site::new(options, name).and_then(|site| work(&site, table)) {
            table.note(format!("{name} ended early: {error}"));
        }
        eprintln!("  {name} took {:.0} s", started.elapsed().as_secs_f64());
    }
    Ok(())
}

fn writes(site: &Site, table: &mut Table) -> io::Result<()> {
    let length = site.options.size_bytes / 2;
    let servers = [("larder", site.start("copy", &site.copy_flags())?), (PLAIN, site.start("plain", &[])?)];
    for _ in 0..site.options.rounds {
        for (name, server) in &servers {
            // What is still being sent would slow down the next step.
            let send = || if *name == PLAIN { Ok(()) } else { site.run("copy", "copy send").map(drop) };
            site.options.prepare_machine()?;
            let cpu_before = cpu_seconds(server.process.id());
            let started = Instant::now();
            table.record("copy_put", name, upload(server, length)?);
            send()?;
            if *name != PLAIN {
                table.record("copy_sent", name, rate(length, started));
            }
            let cpu = cpu_seconds(server.process.id()) - cpu_before;
            table.record("copy_cpu", name, cpu * (1024 * MIB) as f64 / length as f64);
            site.options.prepare_machine()?;
            table.record("copy_small", name, small_files(server)?);
            send()?;
        }
    }
    Ok(())
}

fn restore(site: &Site, table: &mut Table) -> io::Result<()> {
    let files = site.options.names_of(RESTORED_FILES);
    let server = site.start("lost", &site.copy_flags())?;
    let mut http = Http::connect(&server)?;
    for folder in 0..files.div_ceil(FOLDER_FILES) {
        http.ask("MKCOL", &format!("/f{folder}/"), "", Body::Empty)?.success("MKCOL")?;
    }
    fill_files(&server, "", files)?;
    site.run("lost", "copy send")?;
    server.process.kill();
    table.note(format!("restore: {files} files of {SMALL_BYTES} bytes"));
    let mut flags = site.copy_flags();
    flags[0] = "--from".into();
    for round in 0..site.options.rounds {
        site.options.prepare_machine()?;
        let started = Instant::now();
        let server = site.start(&format!("new-{round}"), &flags)?;
        Http::connect(&server)?.get("/f0/file-0", &mut |_| Ok(()))?;
        table.record("restore", "larder", started.elapsed().as_secs_f64());
        let last = files - 1;
        Http::connect(&server)?.get(&format!("/f{}/file-{last}", last / FOLDER_FILES), &mut |_| Ok(()))?;
        server.process.kill();
    }
    Ok(())
}

/// Uploads a new file, and returns the MiB a second.
fn upload(server: &Server, length: u64) -> io::Result<f64> {
    let started = Instant::now();
    let body = Body::Generated { length, make: &mut |block| fill(fresh_seed(), block) };
    Http::connect(server)?.ask("PUT", &format!("/large-{}", fresh_seed()), "", body)?.success("PUT")?;
    Ok(rate(length, started))
}

fn put_small(http: &mut Http) -> io::Result<()> {
    http.put(&format!("/small-{}", fresh_seed()), &fresh_bytes(SMALL_BYTES as u64))?.success("PUT").map(drop)
}

/// Writes small files over several connections, and returns the files a second.
fn small_files(server: &Server) -> io::Result<f64> {
    let files = AtomicUsize::new(0);
    let seconds = run_concurrently(server, CLIENTS, |_, http| {
        let started = Instant::now();
        while started.elapsed() < SMALL_TIME {
            put_small(http)?;
            files.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    })?;
    Ok(files.into_inner() as f64 / seconds)
}

/// Runs `work` on another thread, and repeats `probe` until it ends. Returns the result of `work`, and the
/// milliseconds that each probe took.
fn probed<T: Send>(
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
                return Ok((work.join().map_err(|_| io::Error::other("a work panicked"))??, times));
            }
            crate::machine::pause(Duration::from_millis(5));
        }
    })
}

fn timed_ms<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<f64> {
    let started = Instant::now();
    work()?;
    Ok(started.elapsed().as_secs_f64() * 1000.0)
}

/// Returns the MiB a second.
fn rate(bytes: u64, started: Instant) -> f64 {
    bytes as f64 / MIB as f64 / started.elapsed().as_secs_f64()
}

fn longest(times: &[f64]) -> f64 {
    times.iter().copied().fold(0.0, f64::max)
}
