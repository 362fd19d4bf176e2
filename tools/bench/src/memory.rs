//! Measures Larder's peak memory while uploading and downloading ten times `--size` over several
//! streams. The peak is reset in between, so that uploads and downloads get separate rows.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::contender::{Server, ServerKind};
use crate::http::{Body, run_concurrently};
use crate::machine::{MIB, fill, fresh_seed, memory, reset_peak};
use crate::options::Options;
use crate::table::Table;
use crate::work_webdav::{CLIENTS, start};

/// The amount of data, as a multiple of `--size`.
pub const SIZE_FACTOR: u64 = 10;
/// Files that each stream writes in sequence.
const FILES_PER_STREAM: u64 = 5;

/// Runs the `memory` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let Some(server) = start(options, ServerKind::Larder, &[], table)? else {
        return Ok(());
    };
    let total = options.size_bytes * SIZE_FACTOR;
    let pid = server.process.id();
    reset_peak(pid);
    let seconds = flood(&server, "/flood", total)?;
    table.record("rss_in", "larder", memory(pid).peak_mib);
    table.note(format!(
        "memory: upload at {:.0} MiB/s over {CLIENTS} streams",
        (total / MIB) as f64 / seconds
    ));
    reset_peak(pid);
    let received = AtomicU64::new(0);
    let seconds = run_concurrently(&server, CLIENTS, |stream, http| {
        (0..FILES_PER_STREAM).try_for_each(|file| {
            let bytes = http.get(&format!("/flood-{stream}-{file}"), &mut |_| Ok(()))?;
            received.fetch_add(bytes, Ordering::Relaxed);
            Ok(())
        })
    })?;
    table.record("rss_out", "larder", memory(pid).peak_mib);
    table.note(format!(
        "memory: download at {:.0} MiB/s over {CLIENTS} streams",
        (total / MIB) as f64 / seconds
    ));
    match received.into_inner() {
        bytes if bytes == total => Ok(()),
        bytes => Err(io::Error::other(format!(
            "received {bytes} of {total} bytes"
        ))),
    }
}

/// Uploads `total` incompressible bytes as files named `path-STREAM-FILE`. Returns the elapsed
/// seconds.
pub fn flood(server: &Server, path: &str, total: u64) -> io::Result<f64> {
    let length = total / CLIENTS as u64 / FILES_PER_STREAM;
    run_concurrently(server, CLIENTS, |stream, http| {
        for file in 0..FILES_PER_STREAM {
            let remainder = if stream == 0 && file == 0 {
                total - length * CLIENTS as u64 * FILES_PER_STREAM
            } else {
                0
            };
            let body = Body::Generated {
                length: length + remainder,
                fill: &mut |block| fill(fresh_seed(), block),
            };
            http.request("PUT", &format!("{path}-{stream}-{file}"), "", body)?
                .success("PUT")?;
        }
        Ok(())
    })
}
