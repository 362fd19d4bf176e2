//! Compares resumable uploads with a plain PUT of the same size to the same server. Each upload
//! uses new data, which is read back and deleted outside the timed section.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::contender::{Server, ServerKind};
use crate::http::{Body, Connection, run_concurrently};
use crate::machine::{MIB, fresh_bytes};
use crate::options::Options;
use crate::table::Table;
use crate::work_webdav::{start, verify_download};

/// Connections that send chunks.
const CONNECTIONS: usize = 4;
/// The destination of all uploads, and its name as encoded in the tus protocol.
const PATH: &str = "/file";
const NAME_IN_BASE64: &str = "ZmlsZQ==";

/// Uploads bytes to [`PATH`] and returns the elapsed seconds.
type Upload = fn(&Server, &[u8]) -> io::Result<f64>;

/// Runs the `upload` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let Some(server) = start(options, ServerKind::Larder, &[], table)? else {
        return Ok(());
    };
    for round in 0..options.rounds {
        eprintln!("upload: round {} of {}", round + 1, options.rounds);
        let plain_put_rate = rate(options, &server, put)?;
        for (row, upload) in [
            ("upload_chunks", upload_in_chunks as Upload),
            ("upload_tus", upload_with_tus as Upload),
        ] {
            table.record(row, "larder", rate(options, &server, upload)?);
            table.record(row, "plain PUT", plain_put_rate);
        }
    }
    Ok(())
}

/// Returns the rate of an upload of new data, in MiB/s.
fn rate(options: &Options, server: &Server, upload: Upload) -> io::Result<f64> {
    let bytes = fresh_bytes(options.size_bytes);
    options.prepare_machine()?;
    let seconds = upload(server, &bytes)?;
    verify_download(server, PATH, &bytes)?;
    Connection::connect(server)?
        .request("DELETE", PATH, "", Body::Empty)?
        .success("DELETE")?;
    Ok(options.size_bytes as f64 / MIB as f64 / seconds)
}

fn put(server: &Server, bytes: &[u8]) -> io::Result<f64> {
    let start = Instant::now();
    Connection::connect(server)?
        .put(PATH, bytes)?
        .success("PUT")?;
    Ok(start.elapsed().as_secs_f64())
}

fn upload_in_chunks(server: &Server, bytes: &[u8]) -> io::Result<f64> {
    let start = Instant::now();
    let start_request = format!(
        "{{\"file_name\":\"{}\",\"total_size\":{}}}",
        &PATH[1..],
        bytes.len()
    );
    let start_response =
        Connection::connect(server)?.post_json("/api/sync/upload/start", &start_request)?;
    let id = field(&start_response, "upload_id")?;
    let chunk_bytes: usize = field(&start_response, "chunk_size")?
        .parse()
        .map_err(io::Error::other)?;
    let next = AtomicUsize::new(0);
    run_concurrently(server, CONNECTIONS, |_, http| {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let Some(chunk) = bytes.chunks(chunk_bytes).nth(number) else {
                return Ok(());
            };
            let path = format!("/api/sync/upload/{id}/chunk/{number}");
            let headers = "Content-Type: application/octet-stream\r\n";
            http.request("POST", &path, headers, Body::Bytes(chunk))?
                .success("a chunk")?;
        }
    })?;
    Ok(start.elapsed().as_secs_f64())
}

fn upload_with_tus(server: &Server, bytes: &[u8]) -> io::Result<f64> {
    let start = Instant::now();
    let mut http = Connection::connect(server)?;
    let length = bytes.len();
    let creation_headers = format!(
        "Tus-Resumable: 1.0.0\r\nUpload-Length: {length}\r\nUpload-Metadata: filename {NAME_IN_BASE64}\r\n"
    );
    http.request("POST", "/api/tus", &creation_headers, Body::Empty)?
        .success("a creation")?;
    let url = http
        .location
        .take()
        .ok_or_else(|| io::Error::other("the upload has no URL"))?;
    let headers = "Tus-Resumable: 1.0.0\r\nUpload-Offset: 0\r\n\
                   Content-Type: application/offset+octet-stream\r\n";
    http.request("PATCH", &url, headers, Body::Bytes(bytes))?
        .success("PATCH")?;
    Ok(start.elapsed().as_secs_f64())
}

/// Extracts the string (without quotes) or number in the field `name` from compact JSON.
pub fn field<'a>(json: &'a str, name: &str) -> io::Result<&'a str> {
    let value = json
        .split_once(&format!("\"{name}\":"))
        .map(|(_, rest)| rest.trim_start_matches('"'));
    let value = value.and_then(|rest| rest.split(['"', ',', '}']).next());
    value.ok_or_else(|| io::Error::other(format!("no {name} in {json}")))
}
