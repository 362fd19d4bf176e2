//! Benchmarks WebDAV locking. Each client repeatedly saves its own document the way office
//! applications do: lock, write with the lock token, and unlock.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::{CLIENTS, SMALL_BYTES};
use crate::contender::Server;
use crate::http::{Body, Connection, run_concurrently};
use crate::machine::{fill, fresh_seed};
use crate::options::Options;
use crate::table::Table;

/// Saved documents per round.
const SAVES: usize = 4000;
/// Time limit for a round. A slow contender's rate is based on the saves that it completed.
const TIME_LIMIT: Duration = Duration::from_secs(20);
/// Requests an exclusive lock.
const LOCK: &[u8] =
    b"<?xml version=\"1.0\" encoding=\"utf-8\"?><D:lockinfo xmlns:D=\"DAV:\"><D:lockscope><D:exclusive/>\
</D:lockscope><D:locktype><D:write/></D:locktype><D:owner>bench</D:owner></D:lockinfo>";

/// Runs one round. For a contender that does not support locks, adds a note instead of a result.
pub(super) fn run(
    options: &Options,
    server: &Server,
    round: usize,
    table: &mut Table,
) -> io::Result<()> {
    let name = server.kind.name();
    let folder = format!("/locked-{round}/");
    let mut http = Connection::connect(server)?;
    http.request("MKCOL", &folder, "", Body::Empty)?
        .success("MKCOL")?;
    let path = |client: usize| format!("{folder}document-{client}");
    for client in 0..CLIENTS {
        http.put(&path(client), b"text")?.success("PUT")?;
    }
    if let Err(error) = save(&mut http, &path(0)) {
        table.note(format!("{name} has no row for locks: {error}"));
    } else {
        options.prepare_machine()?;
        let saves = options.count(SAVES);
        let next = AtomicUsize::new(0);
        let saved = AtomicUsize::new(0);
        let start = Instant::now();
        let seconds = run_concurrently(server, CLIENTS, |client, http| {
            while start.elapsed() < TIME_LIMIT && next.fetch_add(1, Ordering::Relaxed) < saves {
                save(http, &path(client))?;
                saved.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        })?;
        table.record("locked_put", name, saved.into_inner() as f64 / seconds);
    }
    Connection::connect(server)?
        .request("DELETE", &folder, "", Body::Empty)?
        .success("DELETE")
        .map(drop)
}

/// Locks a document, writes new content, and unlocks it.
fn save(http: &mut Connection, path: &str) -> io::Result<()> {
    let headers = "Depth: 0\r\nTimeout: Second-600\r\nContent-Type: application/xml\r\n";
    http.request("LOCK", path, headers, Body::Bytes(LOCK))?
        .success("LOCK")?;
    let token = http
        .lock_token
        .take()
        .ok_or_else(|| io::Error::other("LOCK: no token"))?;
    let mut bytes = [0; SMALL_BYTES];
    fill(fresh_seed(), &mut bytes);
    http.request(
        "PUT",
        path,
        &format!("If: ({token})\r\n"),
        Body::Bytes(&bytes),
    )?
    .success("PUT")?;
    http.request(
        "UNLOCK",
        path,
        &format!("Lock-Token: {token}\r\n"),
        Body::Empty,
    )?
    .success("UNLOCK")
    .map(drop)
}
