//! Measures uploads that can be resumed beside a plain PUT of as much data to the same server. Each upload
//! has new data, which is read back and deleted outside the measured time.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::contender::{Kind, Server};
use crate::http::{Body, Http, run_concurrently};
use crate::machine::{MIB, fresh_bytes};
use crate::options::Options;
use crate::table::Table;
use crate::work_webdav::{check, start};

/// Connections that send chunks.
const CONNECTIONS: usize = 4;
/// The file to which all uploads go, and its name as the tus protocol sends it.
const PATH: &str = "/file";
const NAME_IN_BASE64: &str = "ZmlsZQ==";

/// Uploads bytes to [`PATH`], and returns the seconds.
type Upload = fn(&Server, &[u8]) -> io::Result<f64>;

/// Runs the part about uploads.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let Some(server) = start(options, Kind::Larder, &[], table)? else { return Ok(()) };
    for round in 0..options.rounds {
        eprintln!("upload: round {} of {}", round + 1, options.rounds);
        let plain = rate(options, &server, put)?;
        for (row, upload) in [("upload_chunks", in_chunks as Upload), ("upload_tus", by_tus as Upload)] {
            table.record(row, "larder", rate(options, &server, upload)?);
            table.record(row, "plain PUT", plain);
        }
    }
    Ok(())
}

/// Returns the rate of an upload of new data, in MiB/s.
fn rate(options: &Options, server: &Server, upload: Upload) -> io::Result<f64> {
    let bytes = fresh_bytes(options.size_bytes);
    options.prepare_machine()?;
    let seconds = upload(server, &bytes)?;
    check(server, PATH, &bytes)?;
    Http::connect(server)?.ask("DELETE", PATH, "", Body::Empty)?.success("DELETE")?;
    Ok(options.size_bytes as f64 / MIB as f64 / seconds)
}

fn put(server: &Server, bytes: &[u8]) -> io::Result<f64> {
    let start = Instant::now();
    Http::connect(server)?.put(PATH, bytes)?.success("PUT")?;
    Ok(start.elapsed().as_secs_f64())
}

fn in_chunks(server: &Server, bytes: &[u8]) -> io::Result<f64> {
    let start = Instant::now();
    let new = format!("{{\"file_name\":\"{}\",\"total_size\":{}}}", &PATH[1..], bytes.len());
    let started = Http::connect(server)?.post_json("/api/sync/upload/start", &new)?;
    let id = field(&started, "upload_id")?;
    let chunk_bytes: usize = field(&started, "chunk_size")?.parse().map_err(io::Error::other)?;
    let next = AtomicUsize::new(0);
    run_concurrently(server, CONNECTIONS, |_, http| {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let Some(chunk) = bytes.chunks(chunk_bytes).nth(number) else { return Ok(()) };
            let path = format!("/api/sync/upload/{id}/chunk/{number}");
            let headers = "Content-Type: application/octet-stream\r\n";
            http.ask("POST", &path, headers, Body::Bytes(chunk))?.success("a chunk")?;
        }
    })?;
    Ok(start.elapsed().as_secs_f64())
}

fn by_tus(server: &Server, bytes: &[u8]) -> io::Result<f64> {
    let start = Instant::now();
    let mut http = Http::connect(server)?;
    let length = bytes.len();
    let new = format!(
        "Tus-Resumable: 1.0.0\r\nUpload-Length: {length}\r\nUpload-Metadata: filename {NAME_IN_BASE64}\r\n"
    );
    http.ask("POST", "/api/tus", &new, Body::Empty)?.success("a creation")?;
    let address = http.location.take().ok_or_else(|| io::Error::other("the upload has no address"))?;
    let headers = "Tus-Resumable: 1.0.0\r\nUpload-Offset: 0\r\n\
                   Content-Type: application/offset+octet-stream\r\n";
    http.ask("PATCH", &address, headers, Body::Bytes(bytes))?.success("PATCH")?;
    Ok(start.elapsed().as_secs_f64())
}

/// Returns a text without quotes, or a number, of an object in JSON without spaces.
pub fn field<'a>(json: &'a str, name: &str) -> io::Result<&'a str> {
    let value = json.split_once(&format!("\"{name}\":")).map(|(_, rest)| rest.trim_start_matches('"'));
    let value = value.and_then(|rest| rest.split(['"', ',', '}']).next());
    value.ok_or_else(|| io::Error::other(format!("no {name} in {json}")))
}
