//! Measures how accurately Larder enforces a rate limit in each direction, and how fairly streams
//! share the limit.
//!
//! Downloads are counted over a time window that starts after the initial burst. Uploads send a
//! fixed amount and are timed until the response arrives, because data buffered in the sender's
//! kernel has not reached the server yet.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::contender::{Server, ServerKind};
use crate::http::{Body, Connection, run_concurrently};
use crate::machine::{MIB, fill, fresh_bytes, fresh_seed, sleep};
use crate::options::Options;
use crate::table::Table;
use crate::work_webdav::{CLIENTS, start};

/// Rates in bytes per second, their spelling on the command line, and the duration of one
/// measurement in seconds.
const RATES: [(u64, &str, u64); 4] = [
    (64 << 10, "64KiB", 32),
    (MIB, "1MiB", 12),
    (10 * MIB, "10MiB", 10),
    (100 * MIB, "100MiB", 8),
];
/// The delay before download rates are measured, which lets the initial burst pass.
const WINDOW_START: Duration = Duration::from_secs(1);

/// Runs the `throttle` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let mut worst_error = 0.0_f64;
    let mut worst_share = 1.0_f64;
    for (rate, rate_text, seconds) in RATES {
        for flag in ["--limit-down", "--limit-up"] {
            let flags = [flag.to_owned(), format!("{rate_text}/s")];
            let Some(server) = start(options, ServerKind::Larder, &flags, table)? else {
                return Ok(());
            };
            let is_download = flag == "--limit-down";
            if is_download {
                Connection::connect(&server)?
                    .put("/large.bin", &fresh_bytes(options.size_bytes))?
                    .success("PUT")?;
            }
            for streams in [1, CLIENTS] {
                let rates = if is_download {
                    download(&server, streams, seconds)?
                } else {
                    upload(&server, streams, rate * seconds)?
                };
                let error = (rates.iter().sum::<f64>() / rate as f64 - 1.0) * 100.0;
                let fastest = rates.iter().copied().fold(0.0, f64::max);
                let share = rates.iter().copied().fold(f64::INFINITY, f64::min) / fastest;
                table.note(format!(
                    "throttle: {flag} {rate_text}/s, {streams} streams: {error:+.1} %, shares {share:.2}"
                ));
                worst_error = worst_error.max(error.abs());
                worst_share = worst_share.min(share);
            }
        }
    }
    table.record("throttle_error", "larder", worst_error);
    table.record("throttle_share", "larder", worst_share);
    Ok(())
}

/// Returns the download rate of each stream in bytes per second.
fn download(server: &Server, streams: usize, seconds: u64) -> io::Result<Vec<f64>> {
    let counters: Vec<AtomicU64> = (0..streams).map(|_| AtomicU64::new(0)).collect();
    let is_done = AtomicBool::new(false);
    let read = || {
        counters
            .iter()
            .map(|c| c.load(Ordering::Relaxed))
            .collect::<Vec<_>>()
    };
    let mut rates = Vec::new();
    std::thread::scope(|scope| {
        let clients = scope.spawn(|| {
            run_concurrently(server, streams, |stream, http| {
                while !is_done.load(Ordering::Relaxed) {
                    let count = &mut |block: &[u8]| {
                        counters[stream].fetch_add(block.len() as u64, Ordering::Relaxed);
                        if is_done.load(Ordering::Relaxed) {
                            Err(io::Error::from(io::ErrorKind::Interrupted))
                        } else {
                            Ok(())
                        }
                    };
                    match http.get("/large.bin", count) {
                        Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
                        other => other?,
                    };
                }
                Ok(())
            })
        });
        sleep(WINDOW_START);
        let before = read();
        let start = Instant::now();
        sleep(Duration::from_secs(seconds));
        let after = read();
        let elapsed = start.elapsed().as_secs_f64();
        is_done.store(true, Ordering::Relaxed);
        rates = after
            .iter()
            .zip(&before)
            .map(|(a, b)| (a - b) as f64 / elapsed)
            .collect();
        clients
            .join()
            .map_err(|_| io::Error::other("a client thread panicked"))?
    })?;
    Ok(rates)
}

/// Splits an upload of `total` bytes evenly across the streams. Returns the rate of each in bytes
/// per second.
fn upload(server: &Server, streams: usize, total: u64) -> io::Result<Vec<f64>> {
    let length = total / streams as u64;
    let nanoseconds: Vec<AtomicU64> = (0..streams).map(|_| AtomicU64::new(0)).collect();
    run_concurrently(server, streams, |stream, http| {
        let start = Instant::now();
        let body = Body::Generated {
            length,
            fill: &mut |block| fill(fresh_seed(), block),
        };
        http.request("PUT", &format!("/up-{streams}-{stream}"), "", body)?
            .success("PUT")?;
        nanoseconds[stream].store(start.elapsed().as_nanos() as u64, Ordering::Relaxed);
        Ok(())
    })?;
    Ok(nanoseconds
        .iter()
        .map(|ns| length as f64 * 1e9 / ns.load(Ordering::Relaxed) as f64)
        .collect())
}
